"""Follows a chain during a load test, and finds updates that were lost or decided twice.

``BlockArrivals`` records when each block arrives. ``DeliveryCheck`` records all updates that are published in Kafka.
``DecisionLog`` records the blocks' decisions, and finds the status of each published update.
"""

import enum
import logging
import math
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from flobc.chain.readers import ChainReader
from flobc.errors import FlobcError, TransientError, VerificationError
from flobc.ports.topics import Topic
from flobc.protocol.blocks import Backstop, Block, Closing, compute_header_digest
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import short_id
from flobc.protocol.messages import (
    Presence,
    UpdateChunk,
    UpdateHeader,
    compute_update_id,
    read_record,
    verify_header,
    verify_message,
)
from flobc.protocol.sync_schemes import SyncParams, is_base_allowed

logger = logging.getLogger(__name__)

WHOLE_ROUNDS = 3
"""An update was published in time if at least this many rounds were left before it became too old."""
READ_S = 0.5
RETRY_S = 1.0
STOP_S = 5.0


class DeliveryStatus(enum.Enum):
    """What became of a completely published update.

    - DECIDED: exactly one block decides it (ROUND-12).
    - OVERTAKEN: another update of its trainer, from the same or a newer base, was used (ROUND-3).
    - LATE: it was published so late that a correct chain may leave it undecided (SYNC-11).
    - OPEN: it may still be decided.
    - LOST: none of the above applies, which is an error.
    """

    DECIDED = "decided"
    OVERTAKEN = "overtaken"
    LATE = "late"
    OPEN = "open"
    LOST = "lost"


@dataclass
class Published:
    """An update in the topic. ``at_height`` is the chain's height when the last chunk was read, or None before that.

    ``follows_leave`` tells whether its trainer had just left, so that its round may not have waited for it.
    """

    header: UpdateHeader
    chunks: set[int] = field(default_factory=set)
    at_height: int | None = None
    follows_leave: bool = False


@dataclass(frozen=True)
class _BlockFacts:
    """What a load test needs of one block: the trainers with a decided or an accepted update, and its work."""

    decided: frozenset[bytes]
    accepted: tuple[bytes, ...]
    closing: Closing
    passes: int
    is_shortened: bool


class DecisionLog:
    """Records the decisions of consecutive blocks. Ranges of heights include both ends.

    Args:
        genesis: The chain's genesis.
        height: The height before the first block that is added.
        params: The rules of synchronisation in force at that height; by default those of the genesis.
    """

    def __init__(self, genesis: Genesis, height: int = 0, params: SyncParams | None = None) -> None:
        self.params = params or genesis.params.sync
        self.height = height
        self._blocks: dict[int, _BlockFacts] = {}
        self._decided: dict[bytes, int] = {}  # the deciding block's height, by update
        self._last_used: dict[bytes, int] = {}  # the newest base of an accepted update, by trainer

    def add(self, block: Block) -> None:
        """Add the next block, with its body.

        Raises:
            VerificationError: If it decides an update again.
        """
        for decision in block.body.decisions:
            deciding_height = self._decided.setdefault(decision.update, block.height)
            if deciding_height != block.height:
                raise VerificationError(
                    block.height,
                    "ROUND-12",
                    f"it decides update {decision.update.hex()[:12]} again, after block {deciding_height}",
                )
        updates = [decision.update for decision in block.body.decisions]
        if len(set(updates)) != len(updates):
            raise VerificationError(block.height, "ROUND-12", "it decides an update twice")

        self._blocks[block.height] = _BlockFacts(
            decided=frozenset(decision.trainer for decision in block.body.decisions),
            accepted=tuple(decision.trainer for decision in block.accepted),
            closing=block.header.closing,
            passes=len(block.body.passes),
            is_shortened=block.header.backstop is not Backstop.NONE,
        )
        for decision in block.accepted:
            self._last_used[decision.trainer] = max(decision.base_height, self._last_used.get(decision.trainer, -1))

        self.height = block.height
        if block.header.next_configuration is not None:
            self.params = block.header.next_configuration.params.sync

    def list_trainers(self, first: int, last: int) -> frozenset[bytes]:
        """Return the trainers whose updates the blocks from ``first`` to ``last`` decide."""
        return frozenset(trainer for block in self._list_blocks(first, last) for trainer in block.decided)

    def count_joining_blocks(self, first: int, ready: int, trainers: int) -> int | None:
        """Return how many blocks it took until all trainers had taken part, or None if they have not yet.

        Args:
            first: The height from which a trainer's update counts as taking part.
            ready: The chain's height when the trainers were ready. The blocks are counted from there.
            trainers: The number of trainers that must have taken part.
        """
        for last in range(ready + 1, self.height + 1):
            if len(self.list_trainers(first, last)) >= trainers:
                return last - ready
        return None

    def count_accepted(self, first: int, last: int) -> int:
        """Return the number of updates that the blocks from ``first`` to ``last`` accept."""
        return sum(len(block.accepted) for block in self._list_blocks(first, last))

    def count_passes(self, first: int, last: int) -> int:
        """Return the number of passes of joint scoring in the blocks from ``first`` to ``last``."""
        return sum(block.passes for block in self._list_blocks(first, last))

    def count_shortened(self, first: int, last: int) -> int:
        """Return in how many of the blocks from ``first`` to ``last`` the backstop shortened or cancelled the step."""
        return sum(block.is_shortened for block in self._list_blocks(first, last))

    def count_deadlines(self, first: int, last: int) -> int:
        """Return how many of the blocks from ``first`` to ``last`` were closed by their deadline."""
        return sum(block.closing is Closing.DEADLINE for block in self._list_blocks(first, last))

    def judge(self, update: bytes, published: Published) -> DeliveryStatus:
        """Return what became of a completely published update."""
        header = published.header
        if update in self._decided:
            return DeliveryStatus.DECIDED
        if header.base_height <= self._last_used.get(header.trainer, -1):
            return DeliveryStatus.OVERTAKEN
        if header.base_height > self.height or is_base_allowed(self.params, header.base_height, self.height):
            return DeliveryStatus.OPEN
        return DeliveryStatus.LOST if self._was_in_time(published) else DeliveryStatus.LATE

    def _list_blocks(self, first: int, last: int) -> list[_BlockFacts]:
        return [self._blocks[height] for height in range(first, last + 1) if height in self._blocks]

    def _was_in_time(self, published: Published) -> bool:
        """Return whether a correct chain had to decide this update."""
        header = published.header
        if self.params.scheme == "bsp":
            base = self._blocks.get(header.base_height)
            child = self._blocks.get(header.base_height + 1)
            if base is None or child is None:
                return False
            # A complete round waits for each trainer of the block before it, unless that trainer has left (SYNC-21).
            was_awaited = header.trainer in base.accepted and not published.follows_leave
            return was_awaited and child.closing is Closing.COMPLETE

        # In the other schemes, enough rounds must have been left before the update became too stale.
        last_usable_height = header.base_height + self.params.max_staleness
        published_height = self.height if published.at_height is None else published.at_height
        return last_usable_height - published_height >= WHOLE_ROUNDS


class DeliveryCheck:
    """Reads a chain's published updates in a thread; use it as a context manager.

    Args:
        topic: The chain's topic of updates. It is closed at the end.
        get_height: Returns the chain's height now, which says how early an update was published.
        from_start: Whether updates that were published before now count too.
    """

    def __init__(self, topic: Topic, get_height: Callable[[], int], *, from_start: bool) -> None:
        self._topic = topic
        self._get_height = get_height
        self._lock = threading.Lock()
        self._updates: dict[bytes, Published] = {}
        self._chunks: dict[bytes, set[int]] = defaultdict(set)
        self._leaves: set[tuple[bytes, int]] = set()
        self._positions: dict[int, int] = {} if from_start else topic.ends()
        self._stopped = False
        self._is_asked = threading.Event()
        self._caught_up = threading.Event()
        self._failure: FlobcError | None = None
        self._topic.seek(self._positions)
        self._thread = threading.Thread(target=self._read, name="flobc-delivery-check", daemon=True)

    def __enter__(self) -> DeliveryCheck:
        self._thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._stopped = True
        self._thread.join(STOP_S)
        self._topic.close(0)

    def catch_up(self, timeout_s: float) -> None:
        """Wait until the topic has been read to its current end.

        Raises:
            TransientError: If that takes longer than ``timeout_s``.
            DataError: If records are missing.
        """
        self._caught_up.clear()
        self._is_asked.set()
        if not self._caught_up.wait(timeout_s):
            raise TransientError(f"Timed out after {timeout_s:.0f} s reading updates from Kafka; see its log.", READ_S)
        if self._failure is not None:
            raise self._failure

    def count_statuses(
        self, decisions: DecisionLog, find_name: Callable[[bytes], str] = short_id
    ) -> Counter[DeliveryStatus]:
        """Return, for each status, the number of completely published updates. Log each lost one.

        Args:
            decisions: What the blocks have decided so far.
            find_name: Returns the name of a trainer's key. It is called only for lost updates.
        """
        with self._lock:
            complete_updates = {update: each for update, each in self._updates.items() if each.at_height is not None}

        counts: Counter[DeliveryStatus] = Counter()
        for update, published in complete_updates.items():
            status = decisions.judge(update, published)
            counts[status] += 1
            if status is DeliveryStatus.LOST:
                logger.warning(
                    "No block decides update %d of %s from base %d, which Kafka had at height %s.",
                    published.header.k,
                    find_name(published.header.trainer),
                    published.header.base_height,
                    published.at_height,
                )
        return counts

    def note(self, values: Iterable[bytes]) -> None:
        """Add records of the topic. Unknown records are ignored."""
        height = self._get_height()
        with self._lock:
            for value in values:
                self._note_one(value, height)

    def _note_one(self, value: bytes, height: int) -> None:
        """Record one header, chunk or trainer's leave. If an update is now complete, store the chain's ``height``."""
        record = read_record(value)
        if isinstance(record, Presence) and record.status.has_left and verify_message(record):
            self._leaves |= {(record.trainer, record.height), (record.trainer, record.height + 1)}

        if isinstance(record, UpdateHeader) and verify_header(record):
            update = compute_update_id(record)
            self._updates.setdefault(update, Published(record, self._chunks[update]))
        elif isinstance(record, UpdateChunk):
            update = record.update
            self._chunks[update].add(record.index)
        else:
            return

        published = self._updates.get(update)
        if published is None or published.at_height is not None:
            return
        if len(published.chunks) >= published.header.num_chunks:
            published.at_height = height
            published.follows_leave = (published.header.trainer, published.header.base_height) in self._leaves

    def _read(self) -> None:
        """Read the topic in the background. When ``catch_up`` asks, signal once the topic's current end is read."""
        awaited_ends: dict[int, int] | None = None
        while not self._stopped:
            try:
                entries = self._topic.read(READ_S)
                if self._is_asked.is_set():
                    self._is_asked.clear()
                    awaited_ends = self._topic.ends()
            except TransientError as error:
                time.sleep(min(error.delay_s, READ_S))
                continue
            except FlobcError as error:
                self._failure = error
                self._caught_up.set()
                return

            self.note(entry.value for entry in entries)
            self._positions |= {entry.partition: entry.offset + 1 for entry in entries}
            if awaited_ends is not None and self._has_reached(awaited_ends):
                awaited_ends = None
                self._caught_up.set()

    def _has_reached(self, ends: dict[int, int]) -> bool:
        return all(self._positions.get(partition, 0) >= end for partition, end in ends.items())


@dataclass(frozen=True)
class AnnouncedBlock:
    """A block that a ledger announced. ``at_s`` is the time at which it arrived, by ``time.monotonic``."""

    height: int
    at_s: float
    decided: int
    digest: bytes


class BlockArrivals:
    """Records in a thread when each new block of a reader arrives. As a context manager, it closes the reader.

    It reconnects when a ledger is unreachable. A repeated, missing or unlinked block raises a VerificationError in the
    methods that wait.
    """

    def __init__(self, reader: ChainReader) -> None:
        self._reader = reader
        self._condition = threading.Condition()
        self._blocks: list[AnnouncedBlock] = []
        self._failure: FlobcError | None = None
        self._stopped = False
        self._first = reader.height + 1
        self._thread = threading.Thread(target=self._follow, name="flobc-watch", daemon=True)

    def __enter__(self) -> BlockArrivals:
        self._thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._stopped = True
        self._reader.close()  # otherwise the thread would block until the next block arrives
        self._thread.join(STOP_S)

    @property
    def height(self) -> int:
        """The height of the newest known block."""
        with self._condition:
            return self._first - 1 + len(self._blocks)

    def list_blocks(self, height: int) -> tuple[AnnouncedBlock, ...]:
        """Return all blocks that have arrived, starting at this height."""
        with self._condition:
            return tuple(self._blocks[max(0, height - self._first) :])

    def wait(
        self,
        is_done: Callable[[Sequence[AnnouncedBlock]], bool],
        what: str,
        silence_s: float,
        timeout_s: float = math.inf,
    ) -> None:
        """Wait until a condition holds.

        Args:
            is_done: The condition. It is called after each new block, with all blocks that arrived during this call.
            what: The awaited thing, for messages.
            silence_s: The longest time without a new block.
            timeout_s: The longest time in total.

        Raises:
            TransientError: If one of these times has passed.
            VerificationError: If a block is repeated, missing or unlinked.
        """
        first = self.height + 1
        began_s = time.monotonic()
        last_block_s = began_s
        while not is_done(blocks := self.list_blocks(first)):
            if time.monotonic() > began_s + timeout_s:
                raise TransientError(
                    f"Timed out after {timeout_s:.0f} s waiting for {what}, although blocks arrived; see the "
                    "services' logs.",
                    RETRY_S,
                )

            if blocks:
                last_block_s = blocks[-1].at_s
            with self._condition:
                if self._failure is not None:
                    raise self._failure
                # A block may have arrived while ``is_done`` ran, and its notification is then gone.
                if len(self.list_blocks(first)) == len(blocks):
                    self._condition.wait(max(0.0, last_block_s + silence_s - time.monotonic()))

            if time.monotonic() > last_block_s + silence_s and len(self.list_blocks(first)) == len(blocks):
                raise TransientError(
                    f"No block arrived for {silence_s:.0f} s after block {self.height} while waiting for {what}; see "
                    "the services' logs.",
                    RETRY_S,
                )

    def wait_for_silence(self, quiet_s: float, timeout_s: float) -> None:
        """Wait until no block has arrived for ``quiet_s``.

        Raises:
            TransientError: If blocks still arrive after ``timeout_s``.
            VerificationError: If a block is repeated, missing or unlinked.
        """
        until_s = time.monotonic() + timeout_s
        with self._condition:
            last_block_s = time.monotonic()
            while time.monotonic() < last_block_s + quiet_s:
                count = len(self._blocks)
                self._condition.wait(last_block_s + quiet_s - time.monotonic())
                if self._failure is not None:
                    raise self._failure
                if len(self._blocks) > count:
                    last_block_s = time.monotonic()
                if time.monotonic() > until_s:
                    raise TransientError(
                        f"Blocks still arrived {timeout_s:.0f} s after all trainers stopped; increase drain.timeout_s.",
                        RETRY_S,
                    )

    def _follow(self) -> None:
        while not self._stopped and self._failure is None:
            try:
                for seen in self._reader.follow(self.height + 1, bodies=False):
                    self._note(seen.block)
            except TransientError:
                time.sleep(RETRY_S)
            except FlobcError as error:
                self._fail(error)

    def _note(self, block: Block) -> None:
        """Record a block's arrival and wake the waiting threads. The block must follow the last one that arrived."""
        arrival = AnnouncedBlock(
            block.height, time.monotonic(), block.header.num_decisions, compute_header_digest(block.header)
        )
        with self._condition:
            expected_height = self._first + len(self._blocks)
            expected_parent = self._blocks[-1].digest if self._blocks else block.header.parent
            if block.height != expected_height or block.header.parent != expected_parent:
                raise VerificationError(
                    block.height,
                    "CHAIN-8",
                    f"the ledger sent this block after block {expected_height - 1}, but the next block is "
                    f"{expected_height}",
                )
            self._blocks.append(arrival)
            self._condition.notify_all()

    def _fail(self, error: FlobcError) -> None:
        with self._condition:
            self._failure = error
            self._condition.notify_all()
