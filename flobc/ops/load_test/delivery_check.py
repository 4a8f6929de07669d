"""Follows a chain during a load test, and finds updates that were lost or decided twice.

``BlockArrivals`` records when each block arrives. ``DeliveryCheck`` records all updates that are published in Kafka.
``DecisionLog`` records the blocks' decisions, and finds the status of each published update.
"""

from __future__ import annotations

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
STOP_S = 10.0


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


class DecisionLog:
    """Records the decisions of the blocks after ``height``. ``params`` are those in force at that height."""

    def __init__(self, genesis: Genesis, height: int = 0, params: SyncParams | None = None) -> None:
        self.params = params or genesis.params.sync
        self.height = height
        self._shortened: set[int] = set()
        self._closings: dict[int, Closing] = {}
        self._passes: dict[int, int] = {}
        self._decided: dict[bytes, int] = {}
        self._last_used: dict[bytes, int] = {}
        self._trainers: dict[int, frozenset[bytes]] = {}
        self._accepted: dict[int, list[bytes]] = {}

    def add(self, block: Block) -> None:
        """Add the next block, with its body. **Raises** VerificationError if it decides an update again."""
        for decision in block.body.decisions:
            before = self._decided.setdefault(decision.update, block.height)
            if before != block.height:
                raise VerificationError(
                    block.height,
                    "ROUND-12",
                    f"it decides update {decision.update.hex()[:12]} again, after block {before}",
                )
        updates = [decision.update for decision in block.body.decisions]
        if len(set(updates)) != len(updates):
            raise VerificationError(block.height, "ROUND-12", "it decides an update twice")
        self._passes[block.height] = len(block.body.passes)
        if block.header.backstop is not Backstop.NONE:
            self._shortened.add(block.height)
        self._closings[block.height] = block.header.closing
        self._trainers[block.height] = frozenset(decision.trainer for decision in block.body.decisions)
        self._accepted[block.height] = [decision.trainer for decision in block.accepted]
        for decision in block.accepted:
            self._last_used[decision.trainer] = max(decision.base_height, self._last_used.get(decision.trainer, -1))
        self.height = block.height
        if block.header.next_configuration is not None:
            self.params = block.header.next_configuration.params.sync

    def list_trainers(self, first: int, last: int) -> frozenset[bytes]:
        """Return the trainers whose updates the blocks from ``first`` to ``last`` decide."""
        return frozenset().union(*(self._trainers.get(height, frozenset()) for height in range(first, last + 1)))

    def count_joining_blocks(self, first: int, ready: int, trainers: int) -> int | None:
        """Return how many blocks after ``ready`` this many trainers had taken part, counted from block ``first`` on.

        Return None if they have not yet.
        """
        heights = range(ready + 1, self.height + 1)
        return next((last - ready for last in heights if len(self.list_trainers(first, last)) >= trainers), None)

    def count_accepted(self, first: int, last: int) -> int:
        """Return the number of updates that the blocks from ``first`` to ``last`` accept."""
        return sum(len(self._accepted.get(height, ())) for height in range(first, last + 1))

    def count_passes(self, first: int, last: int) -> int:
        """Return the number of passes of joint scoring in the blocks from ``first`` to ``last``."""
        return sum(self._passes.get(height, 0) for height in range(first, last + 1))

    def count_shortened(self, first: int, last: int) -> int:
        """Return in how many of the blocks from ``first`` to ``last`` the backstop shortened or cancelled the step."""
        return len(self._shortened.intersection(range(first, last + 1)))

    def count_deadlines(self, first: int, last: int) -> int:
        """Return how many of the blocks from ``first`` to ``last`` were closed by their deadline."""
        return sum(self._closings.get(height) is Closing.DEADLINE for height in range(first, last + 1))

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

    def _was_in_time(self, published: Published) -> bool:
        header = published.header
        if self.params.scheme == "bsp":
            # A complete round waits for each trainer of the block before it, unless that trainer has left (SYNC-21).
            was_awaited = header.trainer in self._accepted.get(header.base_height, ()) and not published.follows_leave
            return was_awaited and self._closings.get(header.base_height + 1) is Closing.COMPLETE
        last = header.base_height + self.params.max_staleness
        seen = self.height if published.at_height is None else published.at_height
        return last - seen >= WHOLE_ROUNDS


class DeliveryCheck:
    """Reads a chain's published updates in a thread; use it as a context manager.

    Without ``from_start`` it ignores updates that were published before it started to read.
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

        **Raises** TransientError on a timeout, DataError when records are missing.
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
            complete = {update: each for update, each in self._updates.items() if each.at_height is not None}

        counts: Counter[DeliveryStatus] = Counter()
        for update, published in complete.items():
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
        if (
            published is not None
            and published.at_height is None
            and len(published.chunks) >= published.header.num_chunks
        ):
            published.at_height = height
            published.follows_leave = (published.header.trainer, published.header.base_height) in self._leaves

    def _read(self) -> None:
        stop_height: dict[int, int] | None = None
        while not self._stopped:
            try:
                entries = self._topic.read(READ_S)
                if self._is_asked.is_set():
                    self._is_asked.clear()
                    stop_height = self._topic.ends()
            except TransientError as error:
                time.sleep(min(error.delay_s, READ_S))
                continue
            except FlobcError as error:
                self._failure = error
                self._caught_up.set()
                return
            self.note(entry.value for entry in entries)
            self._positions |= {entry.partition: entry.offset + 1 for entry in entries}
            if stop_height is not None and all(
                self._positions.get(partition, 0) >= end for partition, end in stop_height.items()
            ):
                stop_height = None
                self._caught_up.set()


RETRY_S = 1.0
STOP_S = 5.0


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
        is_so: Callable[[Sequence[AnnouncedBlock]], bool],
        what: str,
        silence_s: float,
        timeout_s: float = math.inf,
    ) -> None:
        """Wait until ``is_so`` returns True.

        ``is_so`` is called after each new block, and gets all blocks that arrived since ``wait`` was called.

        **Raises** TransientError after ``silence_s`` without a block, or after ``timeout_s`` in total. **Raises**
        VerificationError when the chain is inconsistent.
        """
        first = self.height + 1
        heard_s = began_s = time.monotonic()
        while not is_so(blocks := self.list_blocks(first)):
            if time.monotonic() > began_s + timeout_s:
                raise TransientError(
                    f"Timed out after {timeout_s:.0f} s waiting for {what}, although blocks arrived; see the "
                    "services' logs.",
                    RETRY_S,
                )
            heard_s = blocks[-1].at_s if blocks else heard_s
            with self._condition:
                if self._failure is not None:
                    raise self._failure
                if first - self._first + len(blocks) == len(self._blocks):
                    self._condition.wait(max(0.0, heard_s + silence_s - time.monotonic()))
            if time.monotonic() > heard_s + silence_s and len(self.list_blocks(first)) == len(blocks):
                raise TransientError(
                    f"No block arrived for {silence_s:.0f} s after block {self.height} while waiting for {what}; see "
                    "the services' logs.",
                    RETRY_S,
                )

    def wait_for_silence(self, quiet_s: float, timeout_s: float) -> None:
        """Wait until no block has arrived for ``quiet_s``. **Raises** TransientError after ``timeout_s``."""
        until_s = time.monotonic() + timeout_s
        with self._condition:
            heard_s = time.monotonic()
            while time.monotonic() < heard_s + quiet_s:
                count = len(self._blocks)
                self._condition.wait(heard_s + quiet_s - time.monotonic())
                if self._failure is not None:
                    raise self._failure
                heard_s = time.monotonic() if len(self._blocks) > count else heard_s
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
        seen = AnnouncedBlock(
            block.height, time.monotonic(), block.header.num_decisions, compute_header_digest(block.header)
        )
        with self._condition:
            expected = self._first + len(self._blocks)
            parent = self._blocks[-1].digest if self._blocks else block.header.parent
            if block.height != expected or block.header.parent != parent:
                raise VerificationError(
                    block.height,
                    "CHAIN-8",
                    f"the ledger sent this block after block {expected - 1}, but the next block is {expected}",
                )
            self._blocks.append(seen)
            self._condition.notify_all()

    def _fail(self, error: FlobcError) -> None:
        with self._condition:
            self._failure = error
            self._condition.notify_all()
