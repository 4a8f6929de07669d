"""What a node can check and keep without the whole log: headers, checkpoints and its part of a state."""

import hashlib
from dataclasses import replace

import pytest

from flobc.errors import RemoteProtocolError, VerificationError
from flobc.protocol.blocks import BLOCK_VERSION, EMPTY_BODY, Block, compute_decisions_root, compute_header_digest
from flobc.protocol.consensus.state import build_closed_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.consensus.state_proofs import StateTree, read_state_proof
from flobc.protocol.encoding import compute_digest, decode, encode
from flobc.protocol.messages import Fault, OptimizerState
from flobc.protocol.roles import light_client
from flobc.protocol.roles.light_client import LightClient, require_body, require_certified
from flobc.protocol.roles.log_checkpoint import CheckpointKeeper, LockKeeper, resume
from flobc.protocol.roles.optimizer_access import list_public_vectors
from tests.support.dialogue import HEIGHT, WRONG_DIGESTS, Chain, build_params, digest, identity
from tests.support.reconfiguration import NEWCOMERS, ChangingChain


class History:
    """Blocks 302 to 306, of which 303 and 305 each replace a validator, with the steps that made them."""

    def __init__(self):
        self.chain = ChangingChain(params=build_params("bsp")).skip_to(HEIGHT)
        first = self.chain.state
        self.chain.play_round()
        for newcomer in NEWCOMERS[:2]:
            self.chain.carry_out(self.chain.build_plan([*self.chain.validators[1:], newcomer]))
            self.chain.play_round()

        self.steps = list(fold_log(first, self.chain.log))
        self.blocks = {block.height: decode(Block, encode(block)) for block in self.chain.blocks}
        self.cores = {step.closed.height: step.after.core for step in self.steps if step.closed}
        self.reconfigurations = tuple(self.blocks[height].certified_header for height in (303, 305))

    def find(self, height):
        return self.blocks[height].certified_header

    def build_client(self, height):
        client = LightClient(self.chain.genesis, self.find)
        client.jump(self.blocks[height].header, self.blocks[height].certificate)
        return client


@pytest.fixture(scope="module")
def history():
    return History()


def test_a_client_accepts_only_the_child_of_its_head(history):
    """CHAIN-8."""
    client = history.build_client(303)
    block = history.blocks[304]
    for height in (303, 305):
        with pytest.raises(VerificationError, match=f"at height 304 claims to be block {height}"):
            client.accept(history.blocks[height].header, history.blocks[height].certificate)
    for parent in WRONG_DIGESTS:
        words = f"names parent {block.header.parent.hex()[:12]}, but block 303 is {parent.hex()[:12]}$"
        with pytest.raises(VerificationError, match=words):
            client.require_link(block.header, block.certificate, parent, 304)

    client.accept(block.header, block.certificate)
    assert client.head_digest == compute_header_digest(block.header)


@pytest.mark.parametrize("height", [303, 304])
def test_invalid_jump_to_a_block_that_is_not_later(history, height):
    """CHAIN-8."""
    with pytest.raises(VerificationError, match="must come after the newest accepted block, 304"):
        history.build_client(304).jump(history.blocks[height].header, history.blocks[height].certificate)


@pytest.mark.parametrize("height", [303, 305])
def test_invalid_block_in_place_of_another(history, height):
    """CHAIN-8."""
    client = history.build_client(306)
    assert require_certified(client, history.blocks[304], 304) == history.blocks[304]
    with pytest.raises(VerificationError, match=f"stored at this height is block {height}"):
        require_certified(client, history.blocks[height], 304)


@pytest.mark.parametrize("answer", [None, 303, 306])
def test_invalid_answer_for_the_block_that_appointed_the_validators(history, answer):
    """CHAIN-17."""
    client = LightClient(history.chain.genesis, lambda height: answer and history.find(answer))
    with pytest.raises(VerificationError, match="block 305, which appointed validators, is missing"):
        client.find_configuration(history.blocks[306].header)


@pytest.mark.parametrize("configured_at", [306, 307])
def test_a_client_fetches_nothing_for_a_header_that_appoints_itself(history, configured_at):
    """CHAIN-17: a source could otherwise lead it in a circle."""
    client = LightClient(history.chain.genesis, lambda height: pytest.fail("it has fetched a header"))
    block = history.blocks[306]
    with pytest.raises(VerificationError):
        client.require_certified(replace(block.header, configured_at=configured_at), block.certificate)


def test_a_client_fetches_each_reconfiguration_once_and_a_limited_number(history, monkeypatch):
    """CHAIN-13, CHAIN-17."""
    fetched = []
    client = LightClient(history.chain.genesis, lambda height: fetched.append(height) or history.find(height))
    monkeypatch.setattr(light_client, "MAX_RECONFIGURATIONS", 2)
    for height in (306, 306, 304, 302):
        assert (
            client.find_configuration(history.blocks[height].header).validators
            == history.blocks[height].header.validators
        )
    client.learn(history.reconfigurations[:1], known=())
    assert (fetched, client.reconfigurations) == ([305, 303], history.reconfigurations)

    monkeypatch.setattr(light_client, "MAX_RECONFIGURATIONS", 1)
    with pytest.raises(VerificationError, match=r"block 303, .* is missing"):
        history.build_client(306)


def test_a_client_learns_a_reconfiguration_after_those_that_it_knows(history):
    """CHAIN-17."""
    client = history.build_client(303)
    client.learn(history.reconfigurations[1:])
    assert client.reconfigurations == history.reconfigurations


@pytest.mark.parametrize("height", range(302, 307))
def test_a_state_from_a_block_has_the_configuration_of_its_time(history, height):
    """CHAIN-17, CHAIN-20: although its reader knows later ones."""
    block = history.blocks[height]
    step = next(step for step in history.steps if step.committed == block)
    after = history.build_client(306).build_state(block, history.cores[height])
    assert (after.configuration, after.reconfigurations) == (step.after.configuration, step.after.reconfigurations)
    assert after.head == replace(block, body=EMPTY_BODY)

    parent = step.before.head.certified_header
    closed = build_closed_state(history.chain.genesis, history.reconfigurations, parent, block, history.cores[height])
    assert (closed.configuration, closed.reconfigurations) == (step.before.configuration, step.before.reconfigurations)
    assert (closed.closed.template, closed.closed.body) == (step.before.closed.template, step.before.closed.body)


def test_invalid_parent_or_core_state_of_a_block(history):
    """CHAIN-8, CHAIN-20."""
    block = history.blocks[304]

    def build(header):
        changed = replace(block, header=header)
        build_closed_state(
            history.chain.genesis, history.reconfigurations, history.find(303), changed, history.cores[304]
        )

    for changes in ({"height": 303}, {"height": 305}, *({"parent": other} for other in WRONG_DIGESTS)):
        with pytest.raises(VerificationError, match="CHAIN-8"):
            build(replace(block.header, **changes))
    for other in WRONG_DIGESTS:
        with pytest.raises(VerificationError, match="CHAIN-20"):
            build(replace(block.header, state=other))


@pytest.mark.parametrize("version", [BLOCK_VERSION - 1, BLOCK_VERSION + 1])
def test_invalid_version_of_a_block(history, version):
    """CHAIN-8."""
    with pytest.raises(VerificationError, match=f"has version {version}"):
        require_body(replace(history.blocks[302], version=version))


@pytest.mark.parametrize("changes", [{"base_height": HEIGHT - 1}, {"k": 1}, {"trainer": digest("trainer")}])
def test_invalid_decision_that_misnames_its_update(history, changes):
    """CHAIN-7."""
    block = history.blocks[302]
    *others, last = block.body.decisions
    body = replace(block.body, decisions=(*others, replace(last, **changes)))
    header = replace(block.header, decisions_root=compute_decisions_root(body.decisions))
    with pytest.raises(VerificationError, match=f"CHAIN-7: the decision on update {last.update.hex()[:12]} names"):
        require_body(replace(block, header=header, body=body))


def test_a_checkpoint_is_handed_out_when_its_next_block_is_certified(history):
    """CHAIN-20."""
    keeper = CheckpointKeeper(b"log")
    for offset, step in enumerate(history.steps, start=1):
        keeper.take(step, offset)
    checkpoint = keeper.newest
    closing = history.steps[checkpoint.offset - 1]
    assert (checkpoint.height, closing.closed.height, keeper.last.height) == (305, 305, 306)
    assert checkpoint.last_record == hashlib.sha256(closing.record).digest()
    assert [keeper.last.find_reconfiguration(height) for height in range(302, 307)] == [
        history.find(height) if height in (303, 305) else None for height in range(302, 307)
    ]

    with pytest.raises(VerificationError):
        resume(history.chain.genesis, replace(checkpoint, certificate=()))


def test_only_block_1_needs_no_certificate_of_its_parent():
    """CHAIN-20."""
    chain = Chain()
    first = chain.state
    chain.play_round()
    chain.play_round()
    keeper = CheckpointKeeper()
    for offset, step in enumerate(fold_log(first, chain.log), start=1):
        keeper.take(step, offset)
    assert resume(chain.genesis, keeper.newest).head == first.head
    assert resume(chain.genesis, keeper.last).height == 1
    with pytest.raises(VerificationError):
        resume(chain.genesis, replace(keeper.last, certificate=()))


def test_a_validator_stores_a_locked_round_with_only_the_readys_for_its_header():
    """CHAIN-22."""
    chain = Chain().skip_to(HEIGHT)
    first = chain.state
    chain.close_round()
    for validator, model in [(3, "a"), (3, "b"), (3, "c"), (2, "d"), (2, "e"), (1, "f"), (2, "model"), (0, "model")]:
        chain.ready(validator, digest(model))
    chain.ready(1, digest("model"))
    for validator in range(3):
        chain.seal(validator, digest("model"))

    keeper = LockKeeper(first)
    progress = []
    for step in fold_log(first, chain.log):
        keeper.take(step)
        progress.append((keeper.progress, keeper.build() and keeper.build().progress))
    locked, certified = ((HEIGHT + 1, is_certified) for is_certified in (False, True))
    assert progress[-5:] == [((0, True), None), *[(locked, locked)] * 3, (certified, certified)]
    assert [ready.validator for ready in keeper.build().readys] == list(chain.state.validators[:3])


def test_a_trainers_part_of_the_state_has_its_newest_and_its_newest_accepted_update():
    """CHAIN-47."""
    chain = Chain(params=build_params("ssp", mode="invite")).skip_to(HEIGHT)
    secret = identity("secret")
    chain.join(identity("newcomer"), chain.invite(secret, expires_height=400), secret)
    chain.faults(chain.update(1, k=1), *[Fault.BAD_LENGTH] * 3)
    accepted = chain.update(1)
    chain.play_round()
    older, newest = (chain.update(1, k=k) for k in range(2))
    for update in (newest, older):
        chain.vote(0, update)

    core = chain.change_core(removed={digest("removed"): 0}).state.core
    tree = StateTree(core)
    header = replace(chain.state.head.header, summary=compute_digest(tree.summary))
    keys = [accepted.trainer, secret.public_key, digest("removed"), *WRONG_DIGESTS]
    part = read_state_proof(tree.prove(keys), header, keys)
    own_updates = {known.update for known in part.known.values() if known.trainer == accepted.trainer}
    assert (own_updates, list(part.pending)) == ({accepted.update_id, newest.update_id}, [newest.update_id])
    assert (part.invitations, part.removed) == (core.invitations, core.removed)

    for other in WRONG_DIGESTS:
        with pytest.raises(RemoteProtocolError, match="the summary of block"):
            read_state_proof(tree.prove(keys), replace(header, summary=other), keys)
    first, second, third = sorted({*core.trainers, *core.removed, *core.invitations})[:3]
    for proved, asked in (([first], second), ([first], third), ([second], first), ([], first)):
        with pytest.raises(RemoteProtocolError, match=f"a leaf for the key {asked.hex()[:12]}\\b"):
            read_state_proof(tree.prove(proved), header, [asked])


@pytest.mark.parametrize(
    ("payloads", "codec", "num_public"), [("open", "sign", 3), ("encrypted", "int16", 2), ("encrypted", "sign", 1)]
)
def test_which_vectors_of_a_block_anyone_may_read(history, payloads, codec, num_public):
    """PRIV-19: the model, the optimiser's moment, and the state of a plug-in."""
    header = replace(
        history.blocks[302].header, optimizer=OptimizerState(1, (digest("moment"),)), rule_state=(digest(),)
    )
    assert list_public_vectors(build_params(payloads=payloads, codec=codec), header) == header.vectors[:num_public]
