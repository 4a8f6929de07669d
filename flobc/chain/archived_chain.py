"""Read a chain as a whole, although its older blocks are only in an archive.

Theory of operation: the *rest* is a reader of the newest blocks, such as ledgers or a stopped system. What it lacks
comes from the archive's parts. Ledgers archive blocks before they delete them, so whatever the rest loses during a long
reading is in a new part by then. Nothing is trusted here: callers check what they read, as with any other reader.
"""

import itertools
import threading
from bisect import bisect_left
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from functools import cached_property
from typing import TYPE_CHECKING

from flobc.chain.archive import list_parts
from flobc.chain.readers import ChainReader, SeenBlock
from flobc.chain.readers.export import get_model_entry
from flobc.chain.verification import describe_span
from flobc.chain.verify_segments import Segment
from flobc.errors import DataError, FlobcError, TransientError, UsageError, VerificationError
from flobc.ports.object_store import ObjectStore
from flobc.ports.pulse import Pulse
from flobc.ports.stores import Payload
from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import EMPTY_BODY, Block
from flobc.protocol.roles.log_checkpoint import Checkpoint
from flobc.text.warning_once import warn_once

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

_MODELS = get_model_entry(b"").partition("/")[0] + "/"


def join_archive(rest: ChainReader, store: ObjectStore | None = None) -> ChainReader:
    """Return a reader of the chain with its archived blocks, which closes ``rest``; or ``rest`` if it has no archive.

    An archive that cannot be read or has a gap causes a warning, so that the newest blocks can still be looked at. It
    fails their verification, by ``archive_fault``.

    Args:
        rest: The chain's newest blocks.
        store: The archive, which may be empty. By default, it is the one that the servers of ``rest`` offer.
    """
    found_store = store or rest.get_archive()
    if found_store is None:
        return rest

    try:
        archive = ArchiveParts(found_store)
        if not archive.parts:
            return rest
        if archive.height + 1 >= rest.first or rest.block(archive.height + 1) is not None:
            return ArchivedChain(rest, archive, store)
        _leave_out(rest, _report_gap(found_store, range(archive.height + 1, rest.first)))
    except FlobcError as error:
        _leave_out(rest, error)
    return rest


def _leave_out(reader: ChainReader, fault: FlobcError) -> None:
    warn_once(f"Archived blocks of {reader.name} are left out: {fault}")
    if reader.first > 1:
        reader.archive_fault = fault


def _report_gap(store: ObjectStore, heights: range) -> VerificationError:
    return VerificationError(
        heights[0], "CHAIN-8", f"{store.name} lacks {describe_span(heights)}; add the missing part of the archive"
    )


def open_archive(store: ObjectStore) -> ChainReader:
    """Open the chain of an archive, from its last gap on.

    Raises:
        UsageError: The archive is empty, or cannot be listed.
        DataError: A part is damaged.
    """
    archive = ArchiveParts(store)
    if not archive.parts:
        raise UsageError(f"There is no archive in {store.name} yet; write one with: flobc chain archive")
    chain = ArchivedChain(archive.parts[-1].open(), archive, store)
    chain.name = store.name
    return chain


def _split_at_last_gap(store: ObjectStore) -> tuple[range, list[Segment]]:
    """Return an archive's last gap, and the parts after it, oldest first, without those that add no block."""
    gap = range(0)
    parts: list[Segment] = []
    for part in sorted(list_parts(store), key=lambda part: (part.first, -part.height)):
        if parts and part.first > parts[-1].height + 1:
            gap = range(parts[-1].height + 1, part.first)
            parts.clear()
        if not parts or part.height > parts[-1].height:
            parts.append(part)
    return gap, parts


class ArchiveParts:
    """The consecutive parts of an archive. One is open at a time, because blocks are mostly read in order."""

    def __init__(self, store: ObjectStore) -> None:
        self.store = store
        self.gap, self.parts = _split_at_last_gap(store)
        self._lock = threading.Lock()
        self._open: tuple[Segment, ChainReader] | None = None

    @property
    def height(self) -> int:
        """The height of the newest archived block, or 0."""
        return self.parts[-1].height if self.parts else 0

    def refresh(self) -> None:
        """Add the parts that were written since."""
        _, parts = _split_at_last_gap(self.store)
        with self._lock:
            self.parts += [part for part in parts if part.height > self.height]

    def find_block(self, height: int) -> Block | None:
        """Return a block, also from a part that was written just now, or None."""
        if height > self.height:
            self.refresh()
        return self.read(height, lambda part: part.block(height))

    def read[T](self, height: int, read: Callable[[ChainReader], T]) -> T | None:
        """Return what ``read`` finds in the part with this block, or None if no part has the block."""
        if not self.parts or not self.parts[0].first <= height <= self.height:
            return None

        part = self.parts[bisect_left(self.parts, height, key=lambda part: part.height)]
        with self._lock:
            if self._open is None or self._open[0] is not part:
                self.close()
                self._open = part, part.open()
            return read(self._open[1])

    def find_model(self, digest: bytes) -> Vector | None:
        """Return a model that any part has, or None."""
        height = self._heights_by_model.get(get_model_entry(digest))
        return None if height is None else self.read(height, lambda part: part.model(digest))

    @cached_property
    def _heights_by_model(self) -> dict[str, int]:
        """The last height of a part that has each model. Verification asks for the models of all blocks."""
        heights: dict[str, int] = {}
        for part in self.parts:
            with closing(part.open()) as reader:
                heights |= {name: part.height for name in reader.list_files() if name.startswith(_MODELS)}
        return heights

    def close(self) -> None:
        """Close the open part."""
        if self._open is not None:
            self._open[1].close()
            self._open = None


class ArchivedChain(ChainReader):
    """A chain's archive and its newest blocks as one chain. ``join_archive`` and ``open_archive`` return it.

    Raises:
        DataError: The archive belongs to another chain, or its oldest part is damaged.
    """

    is_excerpt = True

    def __init__(self, rest: ChainReader, archive: ArchiveParts, store: ObjectStore | None) -> None:
        with closing(archive.parts[0].open()) as oldest:
            if oldest.genesis != rest.genesis:
                raise DataError(f"{oldest.name} belongs to another chain; move it out of this archive.")

        self._has_older_blocks = oldest.first < rest.first
        beginning = oldest if self._has_older_blocks else rest
        super().__init__(rest.name, rest.genesis, rest.height, beginning.checkpoint)
        self.has_log = rest.has_log
        self.is_served = rest.is_served
        self.has_states = rest.has_states
        self.lost = beginning.lost
        self.end = rest.end
        self.keys = rest.keys
        self.secrets = rest.secrets

        self._rest = rest
        self._archive = archive
        self._store = store
        self._oldest_log_id = _get_log_id(oldest)
        self._last_read_height = 0
        if archive.gap and archive.gap != oldest.lost:
            _leave_out(self, _report_gap(archive.store, archive.gap))

    def block(self, height: int) -> Block | None:
        """Return the block at this height, or None."""
        self._last_read_height = height
        if height < self.first:
            return None
        if height >= self._rest.first or height > self._archive.height:
            try:
                block = self._rest.block(height)
            except TransientError:  # ledgers may have just deleted it
                self._archive.refresh()
                if height > self._archive.height:
                    raise
            else:
                if block is not None or height >= self._rest.first:
                    return block
        return self._archive.find_block(height)

    def model(self, digest: bytes) -> Vector | None:
        """Return a model of shape (D,), or None."""
        model = self._rest.model(digest)
        return self._archive.find_model(digest) if model is None else model

    def payload(self, update: bytes) -> Payload | None:
        """Return an update's payload, or None. The archive is searched only beside the block that was read last."""
        payload = self._rest.payload(update)
        return payload or self._archive.read(self._last_read_height, lambda part: part.payload(update))

    def state(self, digest: bytes) -> bytes | None:
        """Return a core state of the newest blocks, or None."""
        return self._rest.state(digest)

    def tests(self) -> dict[int, dict[str, float]]:
        """Return the test results by height. Only a run has them, and so the parts of its archive."""
        results = self._rest.tests()
        for part in self._archive.parts if results else ():
            results |= self._archive.read(part.height, lambda reader: reader.tests()) or {}
        return results

    @cached_property
    def study_proof(self) -> bytes | None:
        """The encoded proof of the chain's study, or None."""
        return self._rest.study_proof

    def choose_study_proof(self, check: Callable[[bytes], object]) -> bytes | None:
        """Return ``study_proof``, after the rest has chosen among its servers."""
        self.study_proof = self._rest.choose_study_proof(check)
        return self.study_proof

    def get_log_id(self) -> bytes:
        """Return the id of the log's topic. It is empty if the records come from several, whose offsets differ."""
        log_id = self._rest.get_log_id()
        return log_id if not self._has_older_blocks or log_id == self._oldest_log_id else b""

    def records_from(self, offset: int) -> Iterator[bytes]:
        """Yield the log's records from this offset on."""
        if self.get_log_id() and offset >= self._rest.get_log_start():
            return self._rest.records_from(offset)
        return super().records_from(offset)

    def records(self) -> Iterator[bytes]:
        """Yield the log's records: those of each part up to where the next one begins, and then those of the rest."""
        if not self._has_older_blocks or not self.has_log:
            yield from self._rest.records()
            return

        parts = self._archive.parts
        for index, part in enumerate(parts):  # ``refresh`` may append to the list
            with closing(part.open()) as reader:
                if part is parts[-1] and part.height < self.height:
                    self._archive.refresh()
                if part is not parts[-1]:
                    with closing(parts[index + 1].open()) as following:
                        yield from _read_records_before(reader, following.checkpoint)
                elif reader.end is not None and self._rest_has_records_after(reader.end):
                    yield from _read_records_before(reader, reader.end)
                    yield from self._rest.records_from(reader.end.offset)
                    return
                else:
                    yield from _read_records_before(reader, self._rest.checkpoint)
                    yield from self._rest.records()
                    return

    def _rest_has_records_after(self, checkpoint: Checkpoint) -> bool:
        return checkpoint.log_id == self._rest.get_log_id() and checkpoint.offset >= self._rest.get_log_start()

    def _open_again(self) -> ChainReader:
        return join_archive(self._rest.reopen(), self._store)

    def read_height(self) -> int:
        """Return the height of the newest block that is stored now."""
        return self._rest.read_height()

    def read_block(self, height: int) -> Block | None:
        """Return a block that is stored now, or None."""
        return self.block(height) if height <= self.height else self._rest.read_block(height)

    def read_headers(self, height: int, limit: int) -> list[Block]:
        """Return up to ``limit`` consecutive blocks from ``height`` on, with empty bodies."""
        if height >= self._rest.first:
            with suppress(DataError):  # ledgers may have just deleted the first of them
                return self._rest.read_headers(height, limit)

        blocks = map(self.block, range(height, min(height + limit, self.height + 1)))
        return [replace(block, body=EMPTY_BODY) for block in itertools.takewhile(bool, blocks) if block is not None]

    def read_pulse(self) -> Pulse:
        """Return the pulse of the newest blocks."""
        return self._rest.read_pulse()

    def read_kept_best(self) -> BestModel | None:
        """Return the unchecked headers of the best model, or None."""
        return self._rest.read_kept_best() or self._archive.read(self._archive.height, lambda it: it.read_kept_best())

    def follow(self, height: int, *, bodies: bool = True, states: bool = False) -> Iterator[SeenBlock]:
        """Yield the archived blocks, which have no states, and then follow the rest."""
        while height < self._rest.first:
            block = self.require_block(height)
            yield SeenBlock(block if bodies else replace(block, body=EMPTY_BODY))
            height += 1
        yield from self._rest.follow(height, bodies=bodies, states=states)

    def close(self) -> None:
        """Close the open part and the rest. This ends a running ``follow``."""
        super().close()
        self._archive.close()
        self._rest.close()


def _get_log_id(part: ChainReader) -> bytes:
    checkpoint = part.checkpoint or part.end
    return b"" if checkpoint is None else checkpoint.log_id


def _read_records_before(part: ChainReader, following: Checkpoint | None) -> Iterator[bytes]:
    """Yield a part's records up to the checkpoint from which others continue; all of them if that is in another log."""
    if following is None or following.log_id != _get_log_id(part):
        return part.records()
    return itertools.islice(part.records(), max(0, following.offset - part.get_log_start()))
