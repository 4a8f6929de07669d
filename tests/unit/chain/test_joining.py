"""Joining a running chain (CHAIN-9): invitations as files, requests, and what becomes of them."""

import json
import stat
from collections.abc import Iterator
from concurrent.futures import Future
from dataclasses import dataclass, replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from flobc.adapters.filesystem.key_files import create_key_file
from flobc.adapters.memory_stores import MemoryBlocks, MemoryModels
from flobc.chain import member_requests
from flobc.chain.block_checks import read_certified_state
from flobc.chain.invitations import (
    Invited,
    build_join,
    create_invitation,
    find_join,
    find_join_refusal,
    load_invitation,
)
from flobc.chain.member_requests import send_requests
from flobc.cli.main import main
from flobc.errors import DataError, TransientError, UsageError, VerificationError
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import apply_record
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Join, encode_record, read_record, verify_message
from tests.support.dialogue import OPERATOR, Chain, build_genesis, build_params, identity
from tests.support.joining import wait_for_admission
from tests.support.memory_peers import MemoryLedgerPeer
from tests.support.memory_stores import MemoryStates
from tests.support.selection import slow_except
from tests.support.services import TASK, ServiceSimulation, SilentUpdates
from tests.support.settings import make_settings
from tests.support.waiting import wait_until

NEWCOMER = identity("newcomer")
INVITE = build_genesis(params=build_params(mode="invite"))


def invite(path: Path, genesis: Genesis = INVITE, max_joins: int = 1, until: int = 100) -> Join:
    create_invitation(path, build_initial_state(genesis), OPERATOR, max_joins, until)
    join = find_join(genesis, NEWCOMER, "joiner", path)
    assert join is not None
    return join


def test_an_invitation_file_makes_a_join_that_the_chain_takes(tmp_path: Path) -> None:
    path = tmp_path / "invitation"
    join = invite(path)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600, "it holds a secret"
    assert verify_message(join)
    state = apply_record(build_initial_state(INVITE), encode_record(join))
    assert NEWCOMER.public_key in state.core.trainers


def test_a_member_needs_no_join_and_an_open_chain_no_invitation(tmp_path: Path) -> None:
    member = Identity.from_seed(bytes(32))
    genesis = replace(INVITE, trainers=tuple(sorted((*INVITE.trainers, member.public_key))))
    assert find_join(genesis, member, "joiner", tmp_path / "no invitation") is None
    open_chain = build_genesis(params=build_params(mode="open"))
    join = find_join(open_chain, NEWCOMER, "joiner", None)
    assert join is not None
    assert NEWCOMER.public_key in apply_record(build_initial_state(open_chain), encode_record(join)).core.trainers


def test_invalid_requests_to_join_are_refused_with_the_reason(tmp_path: Path) -> None:
    path = tmp_path / "invitation"
    invite(path)
    other = build_genesis(params=build_params(mode="invite"), salt="other")
    for genesis, file, sentence in (
        (INVITE, tmp_path / "nothing", "There is no invitation"),
        (other, path, "is for chain"),
    ):
        with pytest.raises(UsageError, match=sentence):
            find_join(genesis, NEWCOMER, "joiner", file)

    # A plan may change these, so a trainer reports them and waits.
    for genesis, sentence in (
        (build_genesis(), "is not on its allowlist"),
        (INVITE, "needs an invitation"),
        (replace(INVITE, validators=(NEWCOMER.public_key,), names={}), "is a validator of this chain"),
    ):
        join = find_join(genesis, NEWCOMER, "joiner", None)
        assert join is not None
        assert sentence in (find_join_refusal(build_initial_state(genesis), join) or "")


@pytest.mark.parametrize("change", ["secret", "invitation", "format", "empty", "cut"])
def test_invalid_a_damaged_invitation_is_refused_and_never_quoted(tmp_path: Path, change: str) -> None:
    path = tmp_path / "invitation"
    invite(path)
    data = json.loads(path.read_text())
    secret = data["secret"]
    if change in data:
        data[change] = data[change][:-2] + ("00" if data[change][-2:] != "00" else "11")
        path.write_text(json.dumps(data))
    else:
        path.write_text("" if change == "empty" else path.read_text()[:-40])

    with pytest.raises(DataError, match="is not an invitation, or is damaged") as caught:
        load_invitation(path, INVITE)
    assert secret[:16] not in str(caught.value)


def test_invalid_invitations_by_other_keys_or_on_other_chains(tmp_path: Path) -> None:
    path = tmp_path / "invitation"
    with pytest.raises(UsageError, match="admission is 'allowlist'"):
        create_invitation(path, build_initial_state(build_genesis()), OPERATOR, 1, 10)
    with pytest.raises(UsageError, match="The operator of this chain is"):
        create_invitation(path, build_initial_state(INVITE), NEWCOMER, 1, 10)
    assert not path.exists()

    create_invitation(path, build_initial_state(INVITE), OPERATOR, 1, 10)
    before = path.read_bytes()
    with pytest.raises(UsageError, match="an invitation is never overwritten"):
        create_invitation(path, build_initial_state(INVITE), OPERATOR, 1, 10)
    assert path.read_bytes() == before


def test_the_commands_write_and_check_invitations(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    operator = tmp_path / "operator"
    public = create_key_file(operator).public_key
    params = build_params(mode="invite")
    genesis = replace(INVITE, params=replace(params, admission=replace(params.admission, operator=public)))
    (tmp_path / "genesis").write_bytes(encode(genesis))

    common = ["--genesis", str(tmp_path), "--key", str(operator), "--out", str(tmp_path / "out")]
    assert main(["ops", "member", "invite", *common, "--until-height", "9", "--max-uses", "3", "--json"]) == 0
    made = json.loads(capsys.readouterr().out)
    invitation = load_invitation(tmp_path / "out", genesis).invitation
    assert (invitation.max_joins, invitation.expires_height) == (3, 9) == (made["max_joins"], made["until_height"])
    assert made["invite_key"] == invitation.invite_key.hex()

    for arguments, sentence in (
        (["ops", "member", "invite", *common, "--until-height", "9"], "never overwritten"),
        (["ops", "member", "invite", *common, "--until-height", "soon"], "--until-height must be a whole number"),
        (["ops", "member", "invite", *common], "needs --until-height"),
    ):
        assert main(arguments) == 2
        assert sentence in capsys.readouterr().err


@dataclass
class Waiting:
    """A chain that moves while a trainer waits for it, on a virtual clock."""

    chain: Chain
    now_s: float = 0.0
    admits_after_s: float = 12.0

    def __post_init__(self) -> None:
        self.blocks = MemoryBlocks(build_initial_state(self.chain.genesis).head_digest)
        self.states = MemoryStates()
        self.ledger = MemoryLedgerPeer(self.chain.genesis, self.blocks, self.states, MemoryModels())
        self.sent: list[float] = []

    def append(self, key: bytes, value: bytes) -> Future[None]:
        """Take a request as the updates topic does. Only the last one arrives."""
        self.sent.append(self.now_s)
        answer: Future[None] = Future()
        answer.set_result(None)
        return answer

    def wait(self, delay_s: float) -> None:
        before_s, self.now_s = self.now_s, self.now_s + delay_s
        if before_s < self.admits_after_s <= self.now_s:
            self.chain.send(self.join)
        if int(before_s) < int(self.now_s):
            self.make_block()

    def make_block(self) -> None:
        self.chain.close_round()
        state = encode(self.chain.state.core)
        block = self.chain.commit()
        self.states.put(block.header.state, state)
        assert self.blocks.append(block)

    def ask(self, join: Join, timeout_s: float = 60) -> int:
        self.join = join
        with pytest.MonkeyPatch.context() as patched:
            patched.setattr(member_requests, "time", SimpleNamespace(monotonic=lambda: self.now_s, sleep=self.wait))
            return wait_for_admission(self.chain.genesis, self.ledger, self, join, timeout_s)  # type: ignore[arg-type]


def test_a_request_is_made_again_until_a_certified_state_has_the_trainer(tmp_path: Path) -> None:
    simulation = Waiting(Chain(params=build_params(mode="invite")))
    height = simulation.ask(invite(tmp_path / "invitation", simulation.chain.genesis))
    assert simulation.sent == [number * member_requests.RESEND_S for number in range(12)]
    assert height == 12, "the round that was open when it was let in makes the first block that says so"
    assert NEWCOMER.public_key in read_certified_state(simulation.chain.genesis, simulation.ledger).core.trainers
    assert simulation.ask(simulation.join) == height
    assert len(simulation.sent) == 12, "an admitted trainer sends no request"


def test_invalid_an_unusable_invitation_is_reported(tmp_path: Path) -> None:
    """CHAIN-9: expired, used up, or no room."""
    simulation = Waiting(Chain(params=build_params(mode="invite")), admits_after_s=1e9)
    with pytest.raises(UsageError, match="expired at height 3"):
        simulation.ask(invite(tmp_path / "expiring", simulation.chain.genesis, until=3))

    used = load_invitation_for(simulation, tmp_path / "used")
    simulation.chain.send(build_join(simulation.chain.genesis, identity("somebody"), "joiner", used))
    simulation.make_block()
    with pytest.raises(UsageError, match="1 joins are used up"):
        simulation.ask(build_join(simulation.chain.genesis, NEWCOMER, "joiner", used))

    with pytest.raises(TransientError, match="did not accept 1 of 1 requests within"):
        simulation.ask(invite(tmp_path / "good", simulation.chain.genesis), timeout_s=3)

    full = Waiting(Chain(params=build_params(mode="invite", max_trainers=3)))
    with pytest.raises(UsageError, match="the chain has 3 trainers"):
        full.ask(invite(tmp_path / "full", full.chain.genesis))


def test_a_request_that_kafka_does_not_acknowledge_ends_in_one_sentence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(member_requests, "ACKNOWLEDGED_S", 0.01)
    simulation = Waiting(Chain(params=build_params(mode="open")))
    join = build_join(simulation.chain.genesis, NEWCOMER, "joiner", None)
    with pytest.raises(TransientError, match="Kafka did not acknowledge the request in time"):
        send_requests(simulation.chain.genesis, simulation.ledger, SilentUpdates(), [join], lambda *_: False, 60)  # type: ignore[arg-type]


def load_invitation_for(simulation: Waiting, path: Path) -> Invited:
    create_invitation(path, build_initial_state(simulation.chain.genesis), OPERATOR, 1, 100)
    return load_invitation(path, simulation.chain.genesis)


def test_invalid_a_ledger_that_lies_is_not_believed() -> None:
    """CHAIN-6: a head without its certificate proves nothing about the members."""
    simulation = Waiting(Chain(params=build_params(mode="open")))
    simulation.make_block()
    block = simulation.blocks._blocks[1]
    simulation.blocks._blocks[1] = replace(block, certificate=block.certificate[:2])
    with pytest.raises(VerificationError, match="CHAIN-6"):
        read_certified_state(simulation.chain.genesis, simulation.ledger)
    other = build_genesis(params=build_params(mode="open"), salt="other")
    simulation.blocks._blocks[1] = block
    with pytest.raises(VerificationError, match="CHAIN-1"):
        read_certified_state(other, simulation.ledger)


@pytest.fixture
def simulation(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[ServiceSimulation]:
    params = build_params("bsp", round_timeout_ms=1_000, mode=request.param)
    params = replace(params, admission=replace(params.admission, operator=OPERATOR.public_key))
    made = ServiceSimulation(
        make_settings(task=TASK, trainers=2, validators=4, params=params, chunk_size=4, seed=3), tmp_path
    )
    yield made
    made.stop()


@pytest.mark.parametrize("simulation", slow_except(["invite", "open"], "invite"), indirect=True)
def test_a_trainer_service_joins_by_itself_and_its_work_counts(simulation: ServiceSimulation, tmp_path: Path) -> None:
    """CHAIN-9: only the trainer itself has to act."""
    path = tmp_path / "invitation" if simulation.genesis.params.admission.mode == "invite" else None
    if path is not None:
        create_invitation(path, build_initial_state(simulation.genesis), OPERATOR, 1, 100)
    simulation.start()
    simulation.start_newcomer(NEWCOMER, find_join(simulation.genesis, NEWCOMER, "joiner", path), shard=1)

    def counts() -> bool:
        simulation.require_no_error()
        accepted = (decision for block in simulation.get_blocks() for decision in block.accepted)
        return any(decision.trainer == NEWCOMER.public_key and decision.weight for decision in accepted)

    wait_until(counts, "an accepted update of the newcomer")


@pytest.mark.slow
@pytest.mark.parametrize("simulation", ["open"], indirect=True)
def test_a_trainer_service_repeats_its_request_while_no_validator_answers(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """CHAIN-9: no validator runs at first, so no block can prompt the trainer."""
    monkeypatch.setattr("flobc_trainer.service.REJOIN_MS", 20)
    updates = simulation.open_topics().updates

    def count_requests() -> int:
        updates.seek(dict.fromkeys(range(updates.partitions), 0))
        return sum(isinstance(read_record(entry.value), Join) for entry in updates.read(0.0))

    simulation.start_newcomer(NEWCOMER, find_join(simulation.genesis, NEWCOMER, "joiner", None), shard=1)
    wait_until(lambda: count_requests() >= 3, "a third request")
    simulation.start()
    wait_until(lambda: NEWCOMER.public_key in simulation.followers[2].state.core.trainers, "the admission")
