"""CHAIN-58: beside an honest server, no other one holds a client back. All timeouts but the short ones never end."""

import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from flobc.adapters.grpc import BlobClient, BlobServer, Timeouts, hedged_requests
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.adapters.grpc.streaming import PIECE_BYTES
from flobc.adapters.prometheus import Metrics
from flobc.chain.block_checks import read_certified_state
from flobc.chain.readers.remote_ledgers import LedgerReader
from flobc.errors import DataError, TransientError, VerificationError
from flobc.node.light_follower import LightFollower
from flobc.ops.doctor.local_system import check_health_issues
from flobc.ops.doctor.target import fetch_study
from flobc.ports.telemetry import Meter, PeerFault, PeerReports
from flobc.protocol.blocks import Block
from flobc.protocol.messages import compute_update_id
from flobc.runtime.connection_monitor import ConnectionMonitor
from flobc.runtime.problems import ProblemFile
from tests.support.payloads import build_payload
from tests.support.ports import Proxy
from tests.support.scraping import add_up, scrape
from tests.support.served_chain import SIZE, Flaky, ServedChain, build_model, drop_body
from tests.support.waiting import NEVER_S, finish, start, wait_until

TIMEOUTS = Timeouts(call_s=NEVER_S, stream_s=NEVER_S, retry_s=NEVER_S, hedge_s=0.05, lag_s=0.1)
PATIENT = replace(TIMEOUTS, hedge_s=NEVER_S, lag_s=NEVER_S)
"""With these, a busy machine cannot make a server look slow."""
CHAIN = ServedChain()
BLOCKS = CHAIN.grow(5)
MADE_UP = replace(BLOCKS[-1], header=replace(BLOCKS[-1].header, height=99, state=bytes(32)), certificate=())


class Blocks:
    """The chain's first blocks, as far as ``height``. ``change`` can forge them."""

    def __init__(self, height: int, change: Callable[[Block], Block] = lambda block: block) -> None:
        self.height = height
        self._change = change

    def get(self, height: int) -> Block | None:
        return self._change(BLOCKS[height - 1]) if 1 <= height <= self.height else None


class Reports(PeerReports):
    def __init__(self) -> None:
        self.left: list[tuple[str, PeerFault]] = []

    def on_server_left(self, address: str, fault: PeerFault) -> None:
        self.left.append((address, fault))


class Calls(Meter):
    """Counts the calls that a server has begun."""

    count = 0

    def add(self, name: str, amount: float = 1, **labels: str) -> None:
        self.count += name == "flobc_grpc_requests_open" and amount > 0


class Ledgers:
    """Starts ledgers and clients, and ends them after the test."""

    def __init__(self, stack: ExitStack) -> None:
        self.stack = stack
        self.servers: dict[str, LedgerServer] = {}
        self.reports = Reports()

    def serve(
        self, blocks: Any = CHAIN.blocks, states: Any = CHAIN.states, models: Any = CHAIN.models, **more: Any
    ) -> str:
        server = LedgerServer(more.pop("genesis", CHAIN.genesis), blocks, states, models, **more)
        self.stack.callback(server.stop, 0)
        address = server.start("127.0.0.1:0")
        self.servers[address] = server
        return address

    def cut_off(self, address: str, after_bytes: int) -> Proxy:
        """Return a proxy that forwards only so much, and then keeps the connection open."""
        return self.stack.enter_context(closing(Proxy(address, after_bytes)))

    def connect(self, *addresses: str, timeouts: Timeouts = TIMEOUTS) -> LedgerClient:
        client = self.stack.enter_context(closing(LedgerClient(addresses, None, timeouts, self.reports)))
        client.pin_genesis(CHAIN.genesis)
        return client

    def follow(self, *addresses: str, timeouts: Timeouts = TIMEOUTS) -> LightFollower:
        scheduler: Any = SimpleNamespace(post=lambda work: work())
        client = self.connect(*addresses, timeouts=timeouts)
        follower = LightFollower(CHAIN.genesis, client, scheduler, CHAIN.genesis.trainers[:1])
        self.stack.callback(follower.stop, 0)
        follower.start()
        return follower

    def serve_stalling_states(self) -> str:
        states = Flaky(CHAIN.states)
        states.gate.clear()
        address = self.serve(states=states)
        self.stack.callback(states.gate.set)
        return address


@pytest.fixture
def ledgers() -> Iterator[Ledgers]:
    with ExitStack() as stack:
        yield Ledgers(stack)


def drop_seals(block: Block) -> Block:
    return replace(block, certificate=())


FAULTY: dict[str, tuple[Callable[[Ledgers], str], PeerFault]] = {
    "a made-up head": (lambda each: each.serve(SimpleNamespace(height=99, get={99: MADE_UP}.get)), "wrong"),
    "no certificates": (lambda each: each.serve(Blocks(5, drop_seals)), "wrong"),
    "stale": (lambda each: each.serve(Blocks(1)), "behind"),
    "empty": (lambda each: each.serve(Blocks(0)), "behind"),
    "frozen": (lambda each: each.cut_off(each.serve(), 0).address, "slow"),
    "no states": (lambda each: each.serve(states={}), "missing"),
    "stalling states": (Ledgers.serve_stalling_states, "slow"),
}


@pytest.mark.parametrize("name", FAULTY)
def test_a_trainer_gets_each_block_beside_a_faulty_ledger_and_names_it(ledgers: Ledgers, name: str) -> None:
    serve_faulty, fault = FAULTY[name]
    faulty = serve_faulty(ledgers)
    blocks = Blocks(2)
    honest = ledgers.serve(blocks)

    follower = ledgers.follow(faulty, honest, timeouts=PATIENT if fault in ("wrong", "missing") else TIMEOUTS)
    for height in range(2, 6):
        blocks.height = height
        ledgers.servers[honest].notify(height)
        wait_until(lambda height=height: follower.state.height >= height)

    assert follower.state.head == drop_body(BLOCKS[-1])
    wait_until(lambda: (faulty, fault) in ledgers.reports.left)
    assert (honest, "wrong") not in ledgers.reports.left


def test_no_state_is_requested_for_a_head_without_a_certificate(
    ledgers: Ledgers, caplog: pytest.LogCaptureFixture
) -> None:
    states = Flaky(CHAIN.states)
    follower = ledgers.follow(ledgers.serve(SimpleNamespace(height=99, get={99: MADE_UP}.get), states))
    wait_until(lambda: "CHAIN-6" in caplog.text)
    assert not states.called.is_set()
    assert not follower.caught_up


@pytest.mark.parametrize("fault", ["stale", "loses its store", "has no store"])
def test_a_trainer_leaves_a_faulty_replica_behind_one_address(ledgers: Ledgers, fault: str) -> None:
    """Like a Service of Kubernetes, the proxy chooses a replica only when a connection begins."""
    store = Flaky(Blocks(1))
    outage = TransientError("no answer from Redis", delay_s=1)
    store.error = outage if fault == "has no store" else None
    faulty = ledgers.serve(store)
    balancer = ledgers.cut_off(faulty, after_bytes=0)
    balancer.release()

    timeouts = replace(PATIENT, retry_s=0.2, stream_s=0.3 if fault == "stale" else NEVER_S)
    follower = ledgers.follow(balancer.address, timeouts=timeouts)
    wait_until(lambda: balancer.received > 0 if store.error else follower.state.height == 1)
    balancer.target = ledgers.serve()
    if fault == "loses its store":
        store.error = outage
        ledgers.servers[faulty].notify(2)

    wait_until(lambda: follower.state.height == len(BLOCKS))


def test_each_block_comes_from_whichever_ledger_has_it_first(ledgers: Ledgers) -> None:
    stores = {ledgers.serve(blocks): blocks for blocks in (Blocks(0), Blocks(0))}
    followed = ledgers.connect(*stores).follow(1)
    for height, address in enumerate([*stores, *stores], 1):
        stores[address].height = height
        ledgers.servers[address].notify(height)
        assert finish(next, followed) == drop_body(BLOCKS[height - 1])


def test_an_idle_chain_costs_one_call_at_each_ledger_and_leaves_none(ledgers: Ledgers) -> None:
    meters = (Calls(), Calls())
    addresses = [ledgers.serve(meter=meter) for meter in meters]
    followed = start(next, ledgers.connect(*addresses).follow(6), None)
    wait_until(lambda: all(meter.count for meter in meters))

    time.sleep(5 * TIMEOUTS.lag_s)
    assert [meter.count for meter in meters] == [1, 1]
    assert not followed.done()
    assert ledgers.reports.left == []


def test_a_stale_ledger_cannot_hide_that_the_other_one_is_unreachable(ledgers: Ledgers) -> None:
    stopped = ledgers.serve()
    ledgers.servers[stopped].stop(0)
    client = ledgers.connect(ledgers.serve(Blocks(1)), stopped, timeouts=replace(TIMEOUTS, retry_s=0.05))
    start(next, client.follow(2), None)
    wait_until(lambda: ledgers.reports.left == [(stopped, "unreachable")])


def test_a_silent_ledger_cannot_hide_that_the_next_block_was_deleted(ledgers: Ledgers) -> None:
    """The error makes a trainer jump to the newest block."""
    pruned = ledgers.serve(SimpleNamespace(height=5, get={5: BLOCKS[4]}.get))
    with pytest.raises(DataError, match="Block 2 is missing"):
        finish(next, ledgers.connect(ledgers.serve(Blocks(1)), pruned).follow(2))


def test_a_ledger_cannot_end_the_stream_by_claiming_a_deleted_block(ledgers: Ledgers) -> None:
    blocks = Blocks(1)
    liar = ledgers.serve(SimpleNamespace(height=99, get={99: MADE_UP}.get))
    honest = ledgers.serve(blocks)
    block = start(next, ledgers.connect(liar, honest).follow(2))

    time.sleep(5 * TIMEOUTS.lag_s)
    blocks.height = 2
    ledgers.servers[honest].notify(2)
    assert finish(block.result) == drop_body(BLOCKS[1])


def forge_body(block: Block) -> Block:
    first, *others = block.body.decisions
    return replace(block, body=replace(block.body, decisions=(replace(first, score=7), *others)))


@pytest.mark.parametrize("blocks", [Blocks(1), Blocks(5, drop_seals), Blocks(5, forge_body)])
def test_commands_read_the_newest_certified_chain(ledgers: Ledgers, blocks: Blocks) -> None:
    addresses = (ledgers.serve(blocks), ledgers.serve())
    with closing(LedgerReader(addresses, ledger=LedgerClient(addresses, timeouts=PATIENT))) as reader:
        assert reader.height == 5
        assert [reader.block(height) for height in range(1, 6)] == BLOCKS

    assert ledgers.connect(*addresses).list_blocks(2) == list(map(drop_body, BLOCKS[1:]))
    with closing(LedgerClient(addresses, timeouts=PATIENT)) as client:
        assert read_certified_state(CHAIN.genesis, client).height == 5


def test_a_head_is_not_reported_silently_while_a_ledger_does_not_answer(
    ledgers: Ledgers, caplog: pytest.LogCaptureFixture
) -> None:
    frozen = ledgers.cut_off(ledgers.serve(), 0).address
    assert finish(ledgers.connect(ledgers.serve(Blocks(1)), frozen).get_head) == drop_body(BLOCKS[0])
    assert f"The server at {frozen} was too slow" in caplog.text


def test_the_broken_rule_is_named_if_all_ledgers_lie(ledgers: Ledgers) -> None:
    client = ledgers.connect(*(ledgers.serve(Blocks(5, drop_seals)) for _ in range(2)))
    with pytest.raises(VerificationError, match="CHAIN-6"):
        client.get_block(2)


def test_ledgers_of_different_chains_are_named_if_no_genesis_is_trusted(ledgers: Ledgers) -> None:
    other = ledgers.serve(genesis=replace(CHAIN.genesis, salt=bytes(32)))
    with pytest.raises(DataError, match=f"different chains.*{other}"):
        ledgers.connect(other, ledgers.serve(), timeouts=PATIENT).get_genesis()


@pytest.mark.parametrize("lie", [b"forged", None])
def test_a_study_is_neither_replaced_nor_hidden(ledgers: Ledgers, lie: bytes | None) -> None:
    def check(proof: bytes) -> None:
        if proof != b"true":
            raise DataError("it is forged")

    addresses = (ledgers.serve(study=lie), ledgers.serve(study=b"true"))
    with closing(LedgerReader(addresses, ledger=LedgerClient(addresses, timeouts=PATIENT))) as reader:
        assert reader.choose_study_proof(check) == reader.study_proof == b"true"


def test_the_doctor_believes_no_made_up_study(ledgers: Ledgers) -> None:
    """For a study, it would not print the command that continues without lost trainers."""
    client = ledgers.connect(ledgers.serve(study=b"made up"), ledgers.serve(), timeouts=PATIENT)
    assert fetch_study(client, CHAIN.genesis) is None


def test_a_model_that_stalls_halfway_comes_from_the_other_ledger(ledgers: Ledgers) -> None:
    stalling = ledgers.cut_off(ledgers.serve(), 2 * SIZE).address
    model = finish(ledgers.connect(stalling, ledgers.serve()).get_model, BLOCKS[-1].header.model)
    np.testing.assert_array_equal(model, build_model(5))
    assert ledgers.reports.left == [(stalling, "slow")]


def test_a_ledger_that_lacked_a_model_is_asked_again_while_another_one_stalls(ledgers: Ledgers) -> None:
    name = BLOCKS[-1].header.model
    answers = iter([None, build_model(5)])
    late = ledgers.serve(models=SimpleNamespace(get=lambda _: next(answers)))
    client = ledgers.connect(late, ledgers.cut_off(ledgers.serve(), 2 * SIZE).address)
    np.testing.assert_array_equal(finish(client.get_model, name), build_model(5))


def test_a_model_larger_than_the_chains_is_refused_at_its_announcement(ledgers: Ledgers) -> None:
    liar = ledgers.serve(models={BLOCKS[0].header.model: np.zeros(SIZE + 1, np.float32)})
    with pytest.raises(DataError, match=f"{SIZE + 1} coordinates"):
        ledgers.connect(liar).get_model(BLOCKS[0].header.model)


def test_a_payload_that_stalls_comes_from_another_validator(ledgers: Ledgers) -> None:
    payload = build_payload(chunks=tuple(np.random.default_rng(1).bytes(100_000) for _ in range(20)))
    update = compute_update_id(payload.header)
    payloads: Any = {update: payload}
    server = BlobServer(CHAIN.genesis, payloads, {})
    ledgers.stack.callback(server.stop, 0)
    honest = server.start("127.0.0.1:0")

    stalling = [ledgers.cut_off(honest, after_bytes).address for after_bytes in (0, 1_000_000)]
    with closing(BlobClient([*stalling, honest], timeouts=TIMEOUTS)) as client:
        assert finish(client.get_payload, update) == payload


@pytest.mark.parametrize(("first_pieces", "second_pieces", "loser"), [(4, 4, 1), (3, 5, 1), (1, 7, 0)])
def test_after_a_trial_only_one_server_continues_a_long_download(
    ledgers: Ledgers, first_pieces: int, second_pieces: int, loser: int
) -> None:
    """The first server has a long lead, which only a much faster one is worth giving up."""
    addresses = ("first:1", "second:1")
    sent_bytes = {addresses[0]: 100 * PIECE_BYTES, addresses[1]: 0}
    started: dict[str, Any] = {}
    may_end = threading.Event()

    def attempt(calls: Any) -> str:
        started.setdefault(calls.address, calls)
        may_end.wait()
        return str(calls.address)

    servers = ledgers.connect(*addresses)._servers
    answer = start(hedged_requests.ask, servers, "model", "", attempt, sent_bytes.__getitem__)
    wait_until(lambda: len(started) == 2)
    sent_bytes.update({addresses[0]: (100 + first_pieces) * PIECE_BYTES, addresses[1]: second_pieces * PIECE_BYTES})

    wait_until(lambda: started[addresses[loser]].is_cancelled)
    assert not started[addresses[1 - loser]].is_cancelled
    may_end.set()
    finish(answer.result)


def test_a_liar_that_stretches_a_trial_gains_no_long_wait(ledgers: Ledgers) -> None:
    """The liar answers late while the honest server is frozen."""
    servers = ledgers.connect("liar:1", "frozen:1", timeouts=replace(TIMEOUTS, call_s=0.01))._servers
    is_second_asked = threading.Event()
    may_end = threading.Event()
    ledgers.stack.callback(may_end.set)

    def attempt(calls: Any) -> None:
        if calls.address == "frozen:1":
            is_second_asked.set()
            may_end.wait()
        is_second_asked.wait()
        time.sleep(0.01)

    finish(hedged_requests.ask, servers, "state", "", attempt)
    assert servers.patience_s == {"state": 0.01}


def test_a_ledger_that_was_left_is_named_in_log_metric_and_doctor(
    ledgers: Ledgers, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    liar = ledgers.serve(Blocks(5, drop_seals))
    with closing(Metrics()) as metrics:
        monitor = ConnectionMonitor(metrics, {}, ProblemFile(tmp_path / "nodes" / "trainer-0"))
        with closing(LedgerClient((liar, ledgers.serve()), None, PATIENT, monitor)) as client:
            read_certified_state(CHAIN.genesis, client)
        assert f"The server at {liar} gave a wrong answer" in caplog.text
        assert add_up(scrape(metrics), "flobc_grpc_servers_left_total", server=liar, fault="wrong") == 1

    monitor.report()
    (finding,) = check_health_issues(tmp_path)
    assert liar in str(finding)
