"""Writing certified blocks: in order, after state and model, despite failures and other ledgers."""

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from numpy.typing import NDArray

from flobc.adapters.memory_stores import MemoryBlocks
from flobc.adapters.redis.stores import LedgerStores
from flobc.chain.model_history import SHORTEST_INTERVAL, ModelHistory
from flobc.errors import StoreFullError, TransientError
from flobc.ports.topics import Entry, Topic
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.quorum import get_quorum
from flobc.runtime.event_loop import EventLoop, Topics
from flobc_ledger.pruning import Pruner
from flobc_ledger.recorder import GROW_MS, RETRY_MS, Recorder
from flobc_ledger.service import LedgerService
from tests.support.dialogue import Chain
from tests.support.hand_scheduler import HandScheduler
from tests.support.memory_stores import LedgerModels, MemoryCheckpoints, MemoryModelIndex, MemoryStates, MemorySteps
from tests.support.memory_topics import MemoryBroker
from tests.support.stepped_chain import SteppedChain

ROUNDS = 2 * SHORTEST_INTERVAL + 4


HELD = SteppedChain("sign", 4)
"""The steps, models and residuals of both chains below, which begin alike."""


def play(rounds: int) -> Chain:
    chain = Chain()
    chain.genesis = HELD.genesis
    chain.state = build_initial_state(chain.genesis)
    for height in range(1, rounds + 1):
        header = HELD.headers[height] if height <= HELD.height else HELD.grow()
        chain.close_round()
        chain.commit(header.model, model_step=header.model_step, optimizer=header.optimizer)
    return chain


SHORT, LONG = play(3), play(ROUNDS)
INITIAL = SHORT.genesis.initial_model


@dataclass
class Simulation:
    """Stores that note in which order they are written to, and fail when they are told to."""

    chain: Chain = SHORT
    writes: list[tuple[str, bytes]] = field(default_factory=list)
    recorded: list[int] = field(default_factory=list)
    calls: int = 0
    fail_at: frozenset[int] = frozenset()
    fetched: list[bytes] = field(default_factory=list)
    missing: frozenset[bytes] = frozenset()

    def __post_init__(self) -> None:
        self.blocks = MemoryBlocks(build_initial_state(self.chain.genesis).head_digest)
        self.states, self.models = MemoryStates(), LedgerModels()
        self.checkpoints, self.steps, self.index = MemoryCheckpoints(), MemorySteps(), MemoryModelIndex()

    @property
    def stores(self) -> LedgerStores:
        stores = (self.blocks, self.states, self.models, self.checkpoints, self.steps, self.index)
        return LedgerStores(*(Watched(self, store) for store in stores))

    @property
    def unwatched(self) -> LedgerStores:
        return LedgerStores(self.blocks, self.states, self.models, self.checkpoints, self.steps, self.index)

    def build_recorder(self, loop: EventLoop, on_recorded: Callable[[int], None], **callbacks: Any) -> Recorder:
        models = ModelHistory(self.chain.genesis, self.stores, self)
        return Recorder(self.stores, models, loop, on_recorded, **callbacks)

    def has_model(self, block: Block) -> bool:
        """Whether a block's model follows from the stores alone."""
        unrelated = SteppedChain()
        return ModelHistory(self.chain.genesis, self.unwatched, unrelated).get(block.header.model) is not None

    def open_pruner(self, log: Topic) -> Pruner:
        """A ledger's pruner, whose own calls never fail."""
        return Pruner(self.chain.genesis, self.unwatched, log, lambda: None)

    def get_model(self, digest: bytes) -> NDArray[np.float32] | None:
        return self._fetch(digest, HELD.vectors)

    def get_step(self, digest: bytes, size_bytes: int, on_piece: object = None) -> bytes | None:
        return self._fetch(digest, HELD.steps)

    def _fetch(self, digest: bytes, held: dict[bytes, Any]) -> Any:
        self.count()
        self.fetched.append(digest)
        return None if digest in self.missing else held[digest]

    def count(self) -> None:
        self.calls += 1
        if self.calls in self.fail_at:
            raise TransientError("the store is away", 0.1)

    def require_complete(self) -> None:
        """Every block is there, in its place, with its state; the newest ones with their models."""
        assert self.blocks.height == len(self.chain.blocks)
        for block in self.chain.blocks:
            assert self.blocks.get(block.height) == block
            assert self.states.get(block.header.state) is not None
        assert self.has_model(self.chain.blocks[-1])
        assert self.models.get(self.chain.genesis.initial_model) is not None


class Watched:
    """One store of a simulation, as its port shows it."""

    def __init__(self, simulation: Simulation, store: Any) -> None:
        self._simulation, self._store = simulation, store

    def __getattr__(self, name: str) -> Any:
        actual = getattr(self._store, name)
        self._simulation.count()
        if not callable(actual):
            return actual

        def call(*arguments: Any) -> Any:
            result = actual(*arguments)
            if name == "append" and result:
                block = arguments[0]
                self._simulation.writes.append(("block", block.header.state))
                assert self._simulation.states.get(block.header.state) is not None, "a block stands before its state"
                if block == self._simulation.chain.blocks[-1]:
                    assert self._simulation.has_model(block), "a block stands before its model"
            return result

        return call


class HandLoop(EventLoop):
    """A service's loop on a test's clock."""

    scheduler: Any

    def __init__(self) -> None:
        super().__init__()
        self.scheduler = HandScheduler()


@contextmanager
def hand_loop() -> Iterator[HandLoop]:
    loop = HandLoop()
    yield loop
    loop.stop()
    loop._executor.shutdown()


def build_service(simulation: Simulation, loop: HandLoop, **callbacks: Any) -> tuple[LedgerService, Callable[[], None]]:
    """A ledger at the beginning of its chain's log, and a function that lets it read the whole log."""
    log = MemoryBroker().open("log")
    for record in simulation.chain.log:
        log.append(b"", record)

    stores = simulation.stores
    models = ModelHistory(simulation.chain.genesis, stores, simulation)
    pruner = simulation.open_pruner(log)
    service = LedgerService(
        log, stores, models, pruner, pruner.find_start(), loop, on_recorded=simulation.recorded.append, **callbacks
    )
    return service, lambda: service._on_log(log.read(0.0))


def record_all(simulation: Simulation, seconds: int = 60) -> None:
    """One ledger's life, from the first record to the last."""
    with hand_loop() as loop:
        _, read = build_service(simulation, loop)
        read()
        loop.scheduler.advance(seconds * 1000)
        assert loop.failure is None


def test_blocks_are_written_in_order_after_their_state_and_model() -> None:
    simulation = Simulation(LONG)
    record_all(simulation)
    simulation.require_complete()
    assert simulation.recorded == [block.height for block in LONG.blocks]


def follow(loop: HandLoop, records: list[bytes], service: LedgerService, wait_ms: int) -> None:
    """Let a ledger see the records one by one, as a running one does."""
    for record in records:
        service._on_log([Entry(0, service._follower.offset, record)])
        loop.scheduler.advance(wait_ms)
        if service._recorder._fetching is not None:
            service._recorder._fetching.join()


def test_a_running_ledger_learns_each_step_from_the_locked_round_before_its_block() -> None:
    """ROUND-14."""
    simulation = Simulation(LONG)
    announced: list[tuple[int, bytes]] = []

    def note(height: int, step: bytes) -> None:
        state = service._follower.state
        assert len(state.closed.readys) >= get_quorum(len(state.validators))
        assert height == state.height + 1
        announced.append((height, step))

    with hand_loop() as loop:
        service, _ = build_service(simulation, loop, on_step_locked=note)
        service._on_ends({0: 0})
        follow(loop, LONG.log, service, RETRY_MS)
    assert announced == [(block.height, block.header.model_step) for block in LONG.blocks]


@pytest.mark.slow
@pytest.mark.parametrize("is_held", [True, False])
def test_a_running_ledger_fetches_steps_and_no_block_waits_for_the_optimisers_state(is_held: bool) -> None:
    """AGG-44, AGG-53."""
    headers = [block.header for block in LONG.blocks]
    residuals = [header.optimizer.residual for header in headers]
    simulation = Simulation(LONG, missing=frozenset(() if is_held else residuals))
    with hand_loop() as loop:
        follow(loop, LONG.log, build_service(simulation, loop)[0], RETRY_MS)
    simulation.require_complete()
    snapshots = headers[SHORTEST_INTERVAL - 1 :: SHORTEST_INTERVAL]
    states = {header.optimizer.residual for header in snapshots}
    assert set(simulation.fetched) == {INITIAL, *states, *(header.model_step for header in headers)}
    assert set(simulation.models._values) == {
        INITIAL,
        *(each.model for each in snapshots),
        *(states if is_held else ()),
    }
    assert all(map(simulation.has_model, LONG.blocks[-SHORTEST_INTERVAL:]))


def count_calls() -> int:
    simulation = Simulation()
    record_all(simulation)
    return simulation.calls


@pytest.mark.parametrize("call", range(1, count_calls() + 1))
def test_any_call_may_fail(call: int) -> None:
    simulation = Simulation(fail_at=frozenset({call}))
    record_all(simulation)
    simulation.require_complete()
    assert simulation.recorded == [1, 2, 3]


@given(st.frozensets(st.integers(1, 90), max_size=40))
def test_any_calls_may_fail(calls: frozenset[int]) -> None:
    simulation = Simulation(fail_at=calls)
    record_all(simulation)
    simulation.require_complete()
    assert simulation.recorded == [1, 2, 3]


class SmallSteps(MemorySteps):
    """A store with room for some steps only; its server refuses any write beyond."""

    room = 4

    def put(self, digest: bytes, step: bytes) -> None:
        if not self.has(digest) and len(self._values) >= self.room:
            raise StoreFullError("no room left", 0.1)
        super().put(digest, step)


def test_in_a_full_store_old_steps_make_room(caplog: pytest.LogCaptureFixture) -> None:
    simulation = Simulation(LONG)
    simulation.steps = SmallSteps()
    with hand_loop() as loop:
        follow(loop, LONG.log, build_service(simulation, loop)[0], 2 * RETRY_MS)
    assert simulation.recorded == [block.height for block in LONG.blocks]
    simulation.require_complete()
    assert "it keeps only the newest" in caplog.text
    assert not {block.header.model for block in LONG.blocks} & set(simulation.fetched)


def test_a_store_with_room_again_keeps_as_many_steps_as_before() -> None:
    simulation = Simulation(LONG)
    simulation.steps = SmallSteps()
    half = len(LONG.log) // 2
    with hand_loop() as loop:
        service, _ = build_service(simulation, loop)
        follow(loop, LONG.log[:half], service, 2 * RETRY_MS)
        simulation.steps.room = 100
        follow(loop, LONG.log[half:], service, GROW_MS // 4)
    assert len(simulation.steps._values) >= SHORTEST_INTERVAL


def test_a_store_full_of_blocks_is_reported_and_used_again_when_it_has_room(caplog: pytest.LogCaptureFixture) -> None:
    simulation = Simulation()
    simulation.steps = SmallSteps()
    simulation.steps.room = 0
    with hand_loop() as loop:
        _, read = build_service(simulation, loop)
        read()
        loop.scheduler.advance(20 * RETRY_MS)
        assert 3 not in simulation.recorded
        assert "Blocks and trainers wait until Redis gets more memory" in caplog.text
        simulation.steps.room = 9
        loop.scheduler.advance(2 * RETRY_MS)
    assert simulation.recorded == [1, 2, 3]


def test_waits_for_the_newest_model_alone() -> None:
    """Trainers need it for the next block. An older model that no validator has any more is no update's base."""
    newest = SHORT.blocks[-1].header.model
    simulation = Simulation(missing=frozenset({*HELD.steps, *HELD.vectors} - {INITIAL}))
    with hand_loop() as loop:
        _, read = build_service(simulation, loop)
        read()
        loop.scheduler.advance(10 * RETRY_MS)
        assert simulation.recorded == [1, 2]
        simulation.missing -= {newest}
        loop.scheduler.advance(2 * RETRY_MS)
    assert simulation.recorded == [1, 2, 3]
    assert set(simulation.models._values) == {INITIAL, newest}


def test_a_restart_writes_nothing_twice_and_forgets_no_model() -> None:
    """The log is read from its beginning, and what is at its beginning is old: newer models must stay."""
    simulation = Simulation(LONG)
    record_all(simulation)
    held, writes, fetched = set(simulation.models._values), list(simulation.writes), len(simulation.fetched)
    record_all(simulation)
    simulation.require_complete()
    assert set(simulation.models._values) == held
    assert simulation.writes == writes
    assert len(simulation.fetched) == fetched


def test_a_restart_restores_the_newest_model_if_it_was_lost() -> None:
    simulation = Simulation()
    record_all(simulation)
    simulation.models.keep_only(frozenset())
    simulation.steps.keep_only(frozenset())
    record_all(simulation)
    simulation.require_complete()


def test_a_store_that_lost_blocks_gets_all_of_them_again() -> None:
    """Redis may forget its last second: continuing would leave a gap forever."""
    simulation = Simulation()
    events: list[str] = []
    first, second, third = simulation.chain.blocks
    with hand_loop() as loop:
        recorder = simulation.build_recorder(
            loop, simulation.recorded.append, on_behind=lambda: events.append("behind")
        )
        for block in (first, second):
            recorder.add(block, _find_state(block))
        loop.scheduler.run()

        simulation.blocks._blocks.pop(2)
        simulation.blocks._head = second.header.parent
        recorder.add(third, _find_state(third))
        loop.scheduler.advance(RETRY_MS)
        assert events == ["behind"]
        assert simulation.recorded == [1, 2]

        for block in (first, second, third):
            recorder.add(block, _find_state(block))
        loop.scheduler.advance(RETRY_MS)
    simulation.require_complete()


@given(st.lists(st.booleans(), max_size=60), st.frozensets(st.integers(1, 80), max_size=30))
def test_two_ledgers_on_one_store(turns: list[bool], calls: frozenset[int]) -> None:
    """Either may be first at any block, lag behind or meet a store that is away."""
    simulation = Simulation(fail_at=calls)
    other: list[int] = []
    with hand_loop() as first, hand_loop() as second:
        _, read = build_service(simulation, first)
        recorder = simulation.build_recorder(second, other.append)
        read()

        blocks = list(simulation.chain.blocks)
        for is_first in turns:
            if is_first:
                first.scheduler.advance(RETRY_MS)
            elif blocks:
                block = blocks.pop(0)
                recorder.add(block, _find_state(block))
                second.scheduler.advance(RETRY_MS)

        for block in blocks:
            recorder.add(block, _find_state(block))
        for loop in (first, second, first):
            loop.scheduler.advance(100 * RETRY_MS)
        assert first.failure is second.failure is None

    simulation.require_complete()
    assert simulation.recorded == other == [1, 2, 3]


def _build_states() -> dict[bytes, bytes]:
    simulation = Simulation()
    record_all(simulation)
    return simulation.states._states


STATES = _build_states()


def _find_state(block: Block) -> bytes:
    return STATES[block.header.state]


class LingeringBlocks(MemoryBlocks):
    """The other ledger is first at every block, after this one has read the height and before it appends."""

    def append(self, block: Block) -> bool:
        super().append(block)
        return False


def test_a_block_that_another_ledger_wrote_in_between_is_recorded_too() -> None:
    simulation = Simulation()
    simulation.blocks = LingeringBlocks(build_initial_state(simulation.chain.genesis).head_digest)
    record_all(simulation)
    assert simulation.recorded == [1, 2, 3]
    simulation.require_complete()


def test_real_threads_write_one_chain() -> None:
    """Two ledgers on loops of their own; nothing is lost and nothing stands twice."""
    simulation = Simulation(LONG)
    done = [threading.Event(), threading.Event()]

    def live(number: int) -> None:
        loop = EventLoop()
        broker = MemoryBroker()
        topics = Topics(broker.open("log"), broker.open("updates"))
        heights: list[int] = []

        def on_recorded(height: int) -> None:
            heights.append(height)
            if height == ROUNDS:
                loop.stop()

        models = ModelHistory(LONG.genesis, stores, HELD)
        pruner = simulation.open_pruner(topics.log)
        service = LedgerService(topics.log, stores, models, pruner, pruner.find_start(), loop, on_recorded=on_recorded)
        for record in LONG.log:
            topics.log.append(b"", record)

        service.run()
        assert heights == list(range(1, ROUNDS + 1))
        done[number].set()

    stores = replace(simulation.unwatched, blocks=_Locked(simulation.blocks))
    threads = [threading.Thread(target=live, args=(number,), daemon=True) for number in range(2)]
    for thread in threads:
        thread.start()
    assert all(event.wait(60) for event in done)
    assert [simulation.blocks.get(height) for height in range(1, ROUNDS + 1)] == LONG.blocks
    assert simulation.has_model(LONG.blocks[-1])


class _Locked:
    """A block store whose append is atomic, as the port asks."""

    def __init__(self, blocks: MemoryBlocks) -> None:
        self._blocks, self._lock = blocks, threading.Lock()

    def append(self, block: Block) -> bool:
        with self._lock:
            return self._blocks.append(block)

    def get(self, height: int) -> Block | None:
        return self._blocks.get(height)

    @property
    def height(self) -> int:
        return self._blocks.height


def test_says_when_it_has_read_all_that_was_there() -> None:
    simulation = Simulation()
    events: list[str] = []
    with hand_loop() as loop:
        service, read = build_service(simulation, loop, on_caught_up=lambda: events.append("caught up"))
        service._on_ends({0: 1})
        assert events == []
        read()
        service._on_log([])
    assert events == ["caught up"]
    assert simulation.recorded == []


def test_an_unreachable_store_is_retried_at_a_constant_rate() -> None:
    simulation = Simulation(SHORT, fail_at=frozenset(range(1, 10_000)))
    with hand_loop() as loop:
        service, read = build_service(simulation, loop)
        service._recorder.start()
        read()
        loop.scheduler.advance(20_000)
        assert simulation.calls <= 20_000 // RETRY_MS + 2
        simulation.fail_at = frozenset()
        loop.scheduler.advance(RETRY_MS)
    assert simulation.recorded == [1, 2, 3]
