"""Follow the chain on one thread for all viewers. Each block is examined once and added to the index."""

import asyncio
import json
import logging
import sqlite3
import threading
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass

from flobc.analysis.absences import compute_attendance
from flobc.analysis.problem_notices import Notice, NoticeWatch
from flobc.analysis.site_table import SiteTable
from flobc.chain.annotations import SiteNodes
from flobc.chain.node_names import read_names
from flobc.chain.readers import ChainReader, SeenBlock
from flobc.errors import DataError, FlobcError, VerificationError
from flobc.explorer.sqlite_index import Index, IndexedBlock
from flobc.protocol.blocks import Block, compute_header_digest
from flobc.protocol.consensus.state import CoreState
from flobc.protocol.roles.light_client import LightClient, require_body, require_certified


def find_defect(client: LightClient, block: Block, parent: bytes, height: int) -> str | None:
    """Return what is wrong with a block, or None (CHAIN-6..CHAIN-8).

    Args:
        client: A light client that stays at the genesis, so that it can also check the blocks after a defective one.
        block: The block as the source serves it.
        parent: The digest of the header at ``height`` - 1.
        height: The height at which the source serves the block, whatever its header claims.
    """
    try:
        client.require_link(block.header, block.certificate, parent, height)
        require_body(block)
    except VerificationError as error:
        # Leave out the height, because the page shows it.
        return str(error).removeprefix(f"height {error.height} breaks ")
    return None


MISSING_BODY = "its body is not available"
"""The beginning of the one defect that proves nothing against a block."""
RETRY_S = 1.0
BATCH = 64
"""Number of blocks that are added in one transaction during catch-up.

One transaction per block would be much slower.
"""

FORGET_EVERY = 256
"""After this many blocks, the index deletes the blocks that the source has deleted."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class FollowerStatus:
    """The explorer's progress.

    Attributes:
        height: The newest indexed block.
        target: The source's height at the explorer's last request, or None before its first answer.
        trouble: Why no blocks arrive, or None.
    """

    height: int
    target: int | None
    trouble: str | None

    @property
    def word(self) -> str:
        """One of ``live``, ``catching up`` and ``reconnecting``."""
        if self.trouble is not None:
            return "reconnecting"
        return "live" if self.target is not None and self.height >= self.target else "catching up"


@dataclass(frozen=True)
class Findings:
    """What ``NoticeWatch`` says after the newest indexed block, as for ``flobc status`` and ``flobc doctor``."""

    notices: Sequence[Notice] = ()
    site_table: SiteTable | None = None
    is_converged: bool = False


class Indexer:
    """Adds the blocks that a reader follows to the index. ``on_change`` is called on its thread after each step."""

    def __init__(
        self,
        reader: ChainReader,
        index: Index,
        on_change: Callable[[FollowerStatus], None],
        sites: Sequence[SiteNodes] = (),
    ) -> None:
        self._on_change = on_change
        self._reader = reader
        self._index = index
        self._client = reader.light_client

        self._parent_digest: bytes | None = None
        self._target_height: int | None = None
        self._trouble: str | None = None
        self._pending_blocks: list[IndexedBlock] = []
        self._is_index_confirmed = index.height == 0

        self._watch = NoticeWatch(reader.genesis.params, sites=sites)
        self.findings = Findings()

        self.core: CoreState | None = None
        """The newest valid core state that the source has given."""
        self.names: Mapping[bytes, str] = reader.genesis.names
        """The names of the nodes that are known so far. A new name makes a new mapping."""

        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="flobc-explorer", daemon=True)

    @property
    def condition(self) -> FollowerStatus:
        """The current progress."""
        return FollowerStatus(self._index.height, self._target_height, self._trouble)

    def start(self) -> None:
        """Continue after the last indexed block."""
        self._thread.start()

    def stop(self, timeout_s: float) -> None:
        """Stop the thread. Close the source first, because the thread may be waiting for the next block."""
        self._stopping.set()
        if self._thread.is_alive():
            self._thread.join(timeout_s)

    def _run(self) -> None:
        while not self._stopping.is_set():
            try:
                self._follow()
            except FlobcError as error:
                self._report_trouble(str(error))
            except sqlite3.Error as error:
                self._report_trouble(f"Cannot write the explorer's index ({error}); check the free disk space.")
            except Exception as error:  # keep the thread alive: it reports the error
                self._report_trouble(
                    f"The explorer cannot process the next block ({error!r}); please report this bug.", error
                )
            self._stopping.wait(RETRY_S)

    def _report_trouble(self, trouble: str, defect: Exception | None = None) -> None:
        if not self._stopping.is_set():
            if trouble != self._trouble:
                logger.warning("cannot follow the chain: %s", trouble, exc_info=defect)
            self._trouble = trouble
            self._on_change(self.condition)

    def _follow(self) -> None:
        """Follow the chain until an error occurs. The blocks received before the error are still indexed."""
        source_height = self._reader.read_height()
        if not self._is_index_confirmed:
            self._confirm_index()
            # Names normally arrive with the state of a new block, but a chain that has ended has no new blocks.
            with closing(self._reader.reopen()) as reader:
                self._add_names(read_names(reader))
                self._recall(reader)
            self._is_index_confirmed = True

        self._target_height = source_height  # from now on, pages may say that the index is up to date
        if self._index.height >= self._target_height:
            self._trouble = None
        self._on_change(self.condition)

        first_height = max(self._index.height + 1, self._reader.read_first())
        if first_height > self._index.height + 1:
            self._index.clear()  # the source has deleted the next block, and the index must not have gaps
        self._pending_blocks = []
        # If the parent is unknown, the certificate alone proves the first block.
        self._parent_digest = self._read_head_digest() if first_height == self._index.height + 1 else None

        try:
            for height, seen_block in enumerate(self._reader.follow(first_height, states=True), first_height):
                if self._stopping.is_set():
                    return
                self._process_block(height, seen_block)
        finally:
            self._flush()

    def _recall(self, reader: ChainReader) -> None:
        """Read the last blocks of a stored index again, and its state, because notices follow from them."""
        height = self._index.height
        with suppress(VerificationError, DataError):  # the verdict says so
            self._watch.catch_up(self._client, reader.block, height)
            if height and (block := reader.block(height)) is not None:
                self.core = reader.read_core(require_certified(self._client, block, height))
        self._update_findings()

    def _update_findings(self) -> None:
        watch = self._watch
        notices = watch.list_notices()
        if self.core is not None:
            params = self._client.get_configuration(self._index.height + 1).params
            notices += compute_attendance(params, self.core).list_notices()
        table = watch.build_table(self._reader.genesis.metric_name)
        self.findings = Findings(notices, table, bool(watch.find_convergence()))

    def _confirm_index(self) -> None:
        """Clear the stored index if the source's chain does not contain the newest indexed block."""
        height = self._index.height
        certified_headers = [] if height < self._reader.read_first() else self._reader.read_headers(height, 1)
        if not certified_headers or compute_header_digest(certified_headers[0].header) != self._read_head_digest():
            logger.warning("the source has no block %d, or another one; rebuilding the index", height)
            self._index.clear()
        else:
            # Checking the header makes the light client learn its validators. A defect is already in the index.
            with suppress(VerificationError):
                self._client.require_certified(certified_headers[0].header, certified_headers[0].certificate)

    def _read_head_digest(self) -> bytes:
        """Return the digest of the newest indexed header, or of the genesis if there is none."""
        row = self._index.select_one("SELECT digest FROM blocks WHERE height = ?", self._index.height)
        return self._client.head_digest if row is None else bytes(row["digest"])

    def _process_block(self, height: int, seen_block: SeenBlock) -> None:
        """Check a block and queue it for the index. The queue is written when full, or after the catch-up."""
        if seen_block.missing is not None:
            defect: str | None = f"{MISSING_BODY}: {seen_block.missing}"
        else:
            parent = self._parent_digest or seen_block.block.header.parent
            defect = find_defect(self._client, seen_block.block, parent, height)
        self._parent_digest = compute_header_digest(seen_block.block.header)
        if defect is not None:
            logger.warning("block %d is invalid: %s", height, defect, extra={"height": height})

        core = seen_block.core if defect is None else None  # do not use the state in an invalid block
        if core is not None:
            self.core = core
            self._add_names(core.names)

        target = self._target_height or 0
        configuration = self._client.get_configuration(height)
        self._pending_blocks.append(IndexedBlock(height, seen_block.block, core, defect, configuration))

        if height >= target or len(self._pending_blocks) >= BATCH:
            self._flush()
        if height % FORGET_EVERY == 0:
            self._index.forget_before(self._reader.read_first())
        if height == target:
            # Move the target, so that the blocks which were made during the catch-up are added in batches too.
            self._target_height = max(height, self._reader.read_height())

    def _add_names(self, names: Mapping[bytes, str]) -> None:
        if not names.keys() <= self.names.keys():
            self.names = {**self.names, **names}

    def _flush(self) -> None:
        """Add the waiting blocks to the index and notify listeners."""
        if self._pending_blocks and not self._stopping.is_set():
            valid_blocks = {entry.height: entry.block for entry in self._pending_blocks if entry.defect is None}
            for height in valid_blocks:  # one by one, because the table of sites sums all blocks
                self._watch.catch_up(self._client, valid_blocks.get, height)
            self._index.add(self._pending_blocks)
            self._update_findings()
            self._pending_blocks = []
            self._trouble = None
            self._on_change(self.condition)


MIN_GAP_S = 0.5
"""Shortest time between two events. Without it, a fast chain would update pages faster than viewers can read."""
KEEP_ALIVE_INTERVAL_S = 15.0
"""Time between two keep-alive comments. Without them, proxies would close idle connections."""
RETRY_MS = 2_000


def encode_event(data: object) -> bytes:
    """Return a server-sent event with JSON data."""
    return f"data: {json.dumps(data)}\n\n".encode()


class EventBroadcaster:
    """Sends the newest event to all streams. A slow client skips older events. The hub runs on one event loop.

    ``on_viewers`` is called with the new number of viewers whenever this number changes.
    """

    def __init__(self, render: Callable[[], object], on_viewers: Callable[[int], None] = lambda _: None) -> None:
        self._render = render
        self._on_viewers = on_viewers
        self._changed = asyncio.Event()
        self._streams: set[asyncio.Event] = set()
        self._newest_event = b""
        self._loop: asyncio.AbstractEventLoop | None = None
        self._closed = False

    @property
    def streams(self) -> int:
        """The number of viewers."""
        return len(self._streams)

    async def run(self) -> None:
        """Render an event after each change, until cancelled."""
        self._loop = asyncio.get_running_loop()
        while True:
            await self._changed.wait()
            self._changed.clear()
            if self._streams:
                self._publish()
            await asyncio.sleep(MIN_GAP_S)

    def notify(self) -> None:
        """Announce a change; safe to call from any thread."""
        if self._loop is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._changed.set)

    def close(self) -> None:
        """End all streams; safe to call from any thread."""
        self._closed = True
        if self._loop is not None and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self._wake)

    async def stream(self) -> AsyncIterator[bytes]:
        """Yield the current state and then each change, until the hub closes or the viewer disconnects."""
        has_news = asyncio.Event()
        self._streams.add(has_news)
        self._on_viewers(len(self._streams))

        try:
            yield f"retry: {RETRY_MS}\n\n".encode()
            yield encode_event(self._render())
            while not self._closed:
                try:
                    async with asyncio.timeout(KEEP_ALIVE_INTERVAL_S):
                        await has_news.wait()
                except TimeoutError:
                    yield b": still here\n\n"
                    continue
                has_news.clear()
                if not self._closed:
                    yield self._newest_event
        finally:
            self._streams.discard(has_news)
            self._on_viewers(len(self._streams))

    def _publish(self) -> None:
        self._newest_event = encode_event(self._render())
        self._wake()

    def _wake(self) -> None:
        for woken in self._streams:
            woken.set()
