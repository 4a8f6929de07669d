"""CHAIN-59: no client can take the calls, the memory or the threads that another one needs."""

import asyncio
import threading
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, closing
from types import SimpleNamespace
from typing import Any

import grpc
import pytest

from flobc.adapters.grpc import Timeouts
from flobc.adapters.grpc.fair_shares import STORE_THREADS, Client, FairLimit, FairQueue, ShareExceeded
from flobc.adapters.grpc.generated import ledger_pb2
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.grpc.ledger_server import MAX_OLDER_MODELS, LedgerServer
from flobc.adapters.grpc.stubs import LedgerStub
from flobc.ports.ledger_client import TrainerNotice
from flobc.ports.telemetry import Meter, PeerReports
from flobc.runtime.connection_monitor import ConnectionMonitor
from tests.support.dialogue import digest
from tests.support.served_chain import ServedChain, drop_body
from tests.support.waiting import NEVER_S, PATIENCE_S, finish, start, wait_until

NO_RETRY = Timeouts(call_s=PATIENCE_S, stream_s=PATIENCE_S, retry_s=0)
CHAIN = ServedChain()
(BLOCK,) = CHAIN.grow()
CALLS = 8


class OpenCalls(Meter):
    def __init__(self) -> None:
        self.count = 0.0
        self.codes: list[str] = []

    def add(self, name: str, amount: float = 1, **labels: str) -> None:
        if name == "flobc_grpc_requests_open":
            self.count += amount
        elif name == "flobc_grpc_requests_total":
            self.codes.append(labels["code"])


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


def serve(
    stack: ExitStack, states: Any = CHAIN.states, models: Any = CHAIN.models, **more: Any
) -> tuple[grpc.Channel, LedgerClient]:
    """Start a ledger, and return a stranger's channel and a member's client."""
    server = LedgerServer(CHAIN.genesis, CHAIN.blocks, states, models, **more)
    stack.callback(server.stop, 0)
    address = server.start("127.0.0.1:0")
    # Without probing, the stranger's window stays small, so what it does not read stays at the server.
    channel = stack.enter_context(grpc.insecure_channel(address, options=[("grpc.http2.bdp_probe", 0)]))
    return channel, stack.enter_context(closing(LedgerClient([address], timeouts=NO_RETRY)))


@pytest.mark.parametrize(
    ("method", "request_data"),
    [
        ("/flobc.v1.Ledger/Follow", ledger_pb2.FollowRequest(from_height=99).SerializeToString()),
        ("/flobc.v1.Ledger/GetHead", None),
        ("/grpc.health.v1.Health/Watch", b""),
        ("/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo", None),
    ],
)
def test_a_stranger_with_all_calls_loses_one_to_a_member_and_is_named(
    stack: ExitStack, monkeypatch: pytest.MonkeyPatch, method: str, request_data: bytes | None
) -> None:
    """Without data, the stranger never sends its request."""
    monkeypatch.setattr("flobc.adapters.grpc.servers.MAX_CALLS", CALLS)
    monitor = ConnectionMonitor(Meter(), {})
    channel, member = serve(stack, reports=monitor)
    ended = threading.Event()
    stack.callback(ended.set)

    def send() -> Iterator[bytes]:
        if request_data is None:
            ended.wait(NEVER_S)
        else:
            yield request_data

    calls = [channel.stream_stream(method)(send()) for _ in range(CALLS + 1)]
    wait_until(lambda: any(call.done() for call in calls))
    assert member.get_head() == drop_body(BLOCK)

    assert next(call for call in calls if call.done()).code() is grpc.StatusCode.RESOURCE_EXHAUSTED
    (warning,) = monitor.list_warnings()
    assert "The client at 127.0.0.1 has the largest share" in warning


def test_a_client_with_many_short_calls_is_named(stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("flobc.adapters.grpc.servers.FLOOD_CALLS", 3)
    monkeypatch.setattr("flobc.adapters.grpc.fair_shares.RATE_WINDOW_S", NEVER_S)
    monitor = ConnectionMonitor(Meter(), {})
    channel, member = serve(stack, reports=monitor)
    for _ in range(2):
        LedgerStub(channel).GetHead(ledger_pb2.GetHeadRequest())
    assert monitor.list_warnings() == []

    member.get_head()  # on another connection of the same host
    assert "The client at 127.0.0.1 has the largest share" in monitor.list_warnings()[0]


def test_a_stranger_that_reads_nothing_holds_bounded_memory(stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
    size_bytes = 8 << 20
    monkeypatch.setattr("flobc.adapters.grpc.servers.MAX_HELD_BYTES", 2 * size_bytes)
    meter = OpenCalls()
    limited = threading.Event()
    reports = PeerReports()
    reports.on_overload = lambda _: limited.set()  # type: ignore[method-assign]
    channel, member = serve(stack, {digest("large"): bytes(size_bytes)}, meter=meter, reports=reports)

    calls = [LedgerStub(channel).GetState(ledger_pb2.GetStateRequest(digest=digest("large"))) for _ in range(6)]
    wait_until(lambda: sum(call.done() for call in calls) == 4)
    assert meter.count == 2
    assert limited.is_set()

    assert member.get_block(1) == BLOCK
    wait_until(lambda: meter.count == 1)


def test_an_unread_answer_counts_until_its_client_leaves(stack: ExitStack, monkeypatch: pytest.MonkeyPatch) -> None:
    """Even a single answer counts while it is sent, and after its call has ended, the host gets no further one."""
    monkeypatch.setattr("flobc.adapters.grpc.servers.MAX_UNREAD_CALLS", 1)
    monkeypatch.setattr("flobc.adapters.grpc.streaming.SLOW_READER_S", 0.05)
    notices = [TrainerNotice(bytes(32), "", "", "long" * 500_000)]
    channel, _ = serve(stack, get_notices=lambda _: notices)

    def is_refused() -> bool:
        call = LedgerStub(channel).GetHead.future(ledger_pb2.GetHeadRequest())
        return call.code() is grpc.StatusCode.RESOURCE_EXHAUSTED

    request = ledger_pb2.ListNoticesRequest(trainers=[bytes(32)]).SerializeToString()
    unread_call = channel.unary_stream("/flobc.v1.Ledger/ListNotices")(request)
    wait_until(is_refused)

    unread_call.cancel()
    wait_until(lambda: not is_refused())


def test_a_cancelled_download_is_no_error_of_the_server(stack: ExitStack, caplog: pytest.LogCaptureFixture) -> None:
    """Hedged requests cancel downloads, which must neither raise the alert GrpcErrors nor fill the log."""
    meter = OpenCalls()
    channel, _ = serve(stack, {digest("large"): bytes(32 << 20)}, meter=meter)
    for _ in range(10):
        call = LedgerStub(channel).GetState(ledger_pb2.GetStateRequest(digest=digest("large")))
        next(call)
        next(call)
        call.cancel()

    wait_until(lambda: len(meter.codes) == 10)
    assert set(meter.codes) == {"CANCELLED"}
    assert "Traceback" not in caplog.text


def test_cancelled_requests_for_older_models_leave_threads_for_others(stack: ExitStack) -> None:
    """A computation continues after its client has left, so it must keep its place."""
    may_end = threading.Event()
    asked = []

    def compute(name: bytes) -> None:
        asked.append(name)
        may_end.wait(NEVER_S)

    meter = OpenCalls()
    channel, member = serve(stack, models=SimpleNamespace(get=compute), meter=meter)
    stack.callback(may_end.set)

    for batch in range(2):
        requests = [ledger_pb2.GetModelRequest(digest=digest(f"{batch} {place}")) for place in range(MAX_OLDER_MODELS)]
        calls = list(map(LedgerStub(channel).GetModel, requests))
        wait_until(lambda: meter.count == len(asked) == MAX_OLDER_MODELS)
        assert member.get_head() == drop_body(BLOCK)
        for call in calls:
            call.cancel()
        wait_until(lambda: meter.count == 0)
    assert len(asked) == MAX_OLDER_MODELS


def test_a_member_does_not_wait_behind_the_queued_work_of_a_stranger(stack: ExitStack) -> None:
    """Each read of the stranger ends only when the test allows it."""
    allowed = threading.Semaphore(0)
    num_calls = 5 * STORE_THREADS

    def read(name: bytes) -> bytes | None:
        if name != BLOCK.header.state:
            allowed.acquire()
        return CHAIN.states.get(name)

    meter = OpenCalls()
    channel, member = serve(stack, SimpleNamespace(get=read), meter=meter)
    stack.callback(allowed.release, num_calls)
    stub = LedgerStub(channel)
    calls = [stub.GetState(ledger_pb2.GetStateRequest(digest=digest(number))) for number in range(num_calls)]
    wait_until(lambda: meter.count == len(calls))

    state = start(member.get_state, BLOCK.header.state)
    wait_until(lambda: meter.count == len(calls) + 1)
    allowed.release(2)
    assert finish(state.result) == CHAIN.states.get(BLOCK.header.state)


def test_invalid_request_that_is_no_protobuf(stack: ExitStack) -> None:
    channel, _ = serve(stack)
    with pytest.raises(grpc.RpcError) as caught:
        channel.unary_unary("/flobc.v1.Ledger/ListBlocks")(b"\xff")
    assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT


def test_requests_for_old_states_do_not_displace_the_newest_tree(stack: ExitStack) -> None:
    chain = ServedChain()
    *older, newest = (block.header for block in chain.grow(4))
    reads = []
    _, member = serve(stack, SimpleNamespace(get=lambda name: reads.append(name) or chain.states.get(name)))
    for header in (newest, *older, newest):
        assert member.get_state_proof(header, chain.genesis.trainers) is not None
    assert reads.count(newest.state) == 1


MEMBER = Client("member", "10.0.0.1", "1")
STRANGERS = {
    "connections": [Client("member", "10.0.0.2", str(port)) for port in range(4)],
    "hosts": [Client("stranger", f"10.0.1.{host}", "1") for host in range(4)],
}


@pytest.mark.parametrize("many", STRANGERS)
def test_more_connections_or_hosts_gain_no_larger_share(many: str) -> None:
    async def play() -> None:
        limited: list[Client] = []
        limit = FairLimit(4, limited.append)

        async def hold(client: Client) -> None:
            async with limit.hold(client, 1):
                await asyncio.Event().wait()

        tasks = [asyncio.create_task(hold(client)) for client in STRANGERS[many]]
        await asyncio.sleep(0)
        async with AsyncExitStack() as held:
            for _ in range(2):
                await held.enter_async_context(limit.hold(MEMBER, 1))
            with pytest.raises(ShareExceeded):
                await held.enter_async_context(limit.hold(MEMBER, 1))

        assert limited == [*STRANGERS[many][:2], MEMBER]
        for task in tasks[:2]:
            with pytest.raises(ShareExceeded):
                await task

    asyncio.run(play())


@pytest.mark.parametrize("many", STRANGERS)
def test_waiting_clients_take_turns_and_a_cancelled_call_leaves_the_queue(many: str) -> None:
    async def play() -> list[Client]:
        queue = FairQueue(1)
        served = []

        async def work(client: Client) -> None:
            await queue.acquire(client)
            served.append(client)
            queue.release()

        await queue.acquire(MEMBER)
        cancelled, *tasks = (asyncio.create_task(work(client)) for client in (*STRANGERS[many], MEMBER))
        await asyncio.sleep(0)
        cancelled.cancel()
        queue.release()
        await asyncio.gather(*tasks)
        return served

    assert asyncio.run(play()).index(MEMBER) <= 1
