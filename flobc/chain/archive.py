"""Archive a chain: append its new blocks to an object store as parts, before its ledgers delete them.

**Theory of operation.** An archive is a folder or bucket with parts. Each part is an export that can be verified alone.
Its name has the heights of its first and last block, and it begins with the last block of the part before::

    00000001-00001000.flobc.zip   00001000-00002000.flobc.zip   00002000-00002345.flobc.zip

A part ends with the log record that certifies its last block, and contains the checkpoint of this block. The next part
reads the log from this checkpoint on, so the work depends only on the number of new blocks.

Parts never change, and each appears as a whole or not at all. So any number of processes may archive the same chain at
once: at worst, two parts contain the same blocks.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.adapters.filesystem.object_store import FolderStore
from flobc.chain.block_checks import read_certified_block
from flobc.chain.export import write_export
from flobc.chain.inventory import list_files
from flobc.chain.readers import ChainReader
from flobc.chain.readers.export import ExportReader
from flobc.chain.round_observers import Progress
from flobc.chain.verify_segments import Segment, get_header_digest
from flobc.errors import DataError, TransientError, UsageError, VerificationError
from flobc.ports.object_store import ObjectStore
from flobc.ports.stores import Payload
from flobc.protocol.blocks import Block, Reconfigurations, compute_header_digest
from flobc.protocol.certificates import require_quorum
from flobc.protocol.consensus.state import decode_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import compute_digest
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.messages import Seal
from flobc.protocol.roles.log_checkpoint import Checkpoint, CheckpointKeeper
from flobc.protocol.roles.optimizer_access import list_public_vectors

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

PART_BLOCKS = 1_000
"""Most new blocks in a part. It limits the memory and disk that writing and verifying a part need."""
BUCKET = "s3://"
_NAME = re.compile(r"(\d{8,19})-(\d{8,19})\.flobc\.zip")


def open_object_store(address: str) -> ObjectStore:
    """Return the object store at ``s3://BUCKET/PREFIX`` or in a folder. **Raises** UsageError."""
    if not address.startswith(BUCKET):
        return FolderStore(Path(address).expanduser())
    from flobc.adapters.s3 import BucketStore  # noqa: PLC0415 - an optional package

    return BucketStore(address)


def is_archive(address: str) -> bool:
    """Return whether there is an archive in a folder. An address in a bucket always counts as one."""
    if address.startswith(BUCKET):
        return True
    path = Path(address).expanduser()
    return path.is_dir() and any(_NAME.fullmatch(item.name) for item in path.iterdir())


def get_part_name(first: int, height: int) -> str:
    """Return the name of the part with the blocks from ``first`` to ``height``."""
    return f"{first:08d}-{height:08d}.flobc.zip"


def list_parts(store: ObjectStore) -> list[Segment]:
    """Return the parts of the archive in an object store, in the order of their names. Other files are ignored.

    **Raises** TransientError, UsageError.
    """
    matches = ((name, _NAME.fullmatch(name)) for name in store.list_names())
    return [Segment(int(match[1]), int(match[2]), partial(_open_part, store, name)) for name, match in matches if match]


def _open_part(store: ObjectStore, name: str) -> ExportReader:
    reader = ExportReader(f"{store.name}/{name}", partial(store.open, name))
    if name != (expected := get_part_name(reader.first, reader.height)):
        reader.close()
        raise DataError(f"{reader.name} has other blocks than its name says; rename it to {expected}.")
    return reader


def list_other_files(store: ObjectStore) -> tuple[str, ...]:
    """Return the paths of the files in an object store that are no parts. **Raises** TransientError, UsageError."""
    names = list_files(Path(store.name)) if isinstance(store, FolderStore) else store.list_names()
    return tuple(f"{store.name}/{name}" for name in names if not _NAME.fullmatch(name))


@dataclass(frozen=True)
class ArchiveReport:
    """What was archived.

    - ``height``: the newest block in the archive.
    - ``parts``, ``blocks``: the names of the new parts, and how many new blocks they have.
    - ``lost``: heights that are missing in the archive, because the source deleted these blocks too early.
    - ``is_late``: whether the source had already deleted, or would soon have deleted, blocks that were not archived.
    """

    chain: bytes
    height: int
    parts: tuple[str, ...]
    blocks: int
    lost: range
    is_late: bool


def archive_chain(
    source: ChainReader, store: ObjectStore, *, payloads: bool = False, progress: Progress | None = None
) -> ArchiveReport:
    """Write the blocks that the archive in ``store`` lacks, as one part or several.

    ``payloads`` also stores the updates that the source still has. ``progress`` is called with (height done, newest
    height).

    **Raises**

    - UsageError if the archive belongs to another chain, or cannot be written.
    - VerificationError if the source has other blocks than the archive.
    - DataError if the source is damaged or lacks a part of the log; TransientError if a server is unreachable.
    """
    newest = max(list_parts(store), key=lambda segment: segment.height, default=None)
    with ExitStack() as stack:
        before = None if newest is None else stack.enter_context(closing(newest.open()))
        if before is not None:
            _require_continued(before, source, store)
        height = 0 if before is None else before.height
        is_late = before is not None and _is_late(source, height)
        joint = _Joint(height, None if before is None else before.end, before)
        names = []
        lost = range(0)
        # Ledgers soon delete this model, so it is read before everything else.
        models = _read_newest_model(source) if height < source.height else {}
        while joint.height < source.height:
            part = _Part(source, joint, models, payloads)
            names.append(get_part_name(part.first, part.height))
            with store.writing(names[-1]) as file:
                write_export(part, file, payloads=payloads)
            lost = lost or part.lost
            joint = _Joint(part.height, part.end)
            if progress is not None:
                progress(part.height, source.height)
    blocks = joint.height - height - len(lost)
    return ArchiveReport(get_chain_id(source.genesis), joint.height, tuple(names), blocks, lost, is_late)


def _require_continued(before: ChainReader, source: ChainReader, store: ObjectStore) -> None:
    """Check that the source is the chain whose newest part is ``before``."""
    actual = get_chain_id(before.genesis)
    chain = get_chain_id(source.genesis)
    if actual != chain:
        raise UsageError(
            f"The archive in {store.name} belongs to chain {actual.hex()[:12]}, not to chain {chain.hex()[:12]}; "
            "choose another place."
        )
    height = min(before.height, source.height)
    if height < max(before.first, source.first) - 1:
        return
    if get_header_digest(before, height) != get_header_digest(source, height):
        raise VerificationError(
            height,
            "CHAIN-8",
            f"{source.name} has another block than the archive in {store.name}; verify both, and archive the valid one",
        )


def _is_late(source: ChainReader, height: int) -> bool:
    """Return whether the source has deleted blocks, and more than half of the others are not archived yet."""
    return source.first > 1 and source.height - height > (source.height - source.first + 1) // 2


def _read_newest_model(source: ChainReader) -> dict[bytes, Vector]:
    """Return the newest block's model and the moments of the server optimiser, as far as the source has them."""
    head = source.block(source.height)
    digests = () if head is None else list_public_vectors(source.genesis.params, head.header)
    models = {digest: source.model(digest) for digest in digests}
    return {digest: vector for digest, vector in models.items() if vector is not None}


@dataclass(frozen=True)
class _Joint:
    """The newest archived block: its height and checkpoint, and the part that may have its model."""

    height: int
    end: Checkpoint | None
    before: ChainReader | None = None


class _Part(ChainReader):
    """The source's next blocks after a joint. ``records`` must be read after all blocks, and sets ``end``."""

    def __init__(self, source: ChainReader, joint: _Joint, models: dict[bytes, Vector], payloads: bool) -> None:
        super().__init__(source.name, source.genesis, 0, _find_start(source, joint))
        self.study_proof = source.study_proof
        self._source = source
        self._joint = joint
        self._models = models
        self._payloads = payloads
        self.lost = range(joint.height + 1, self.first)
        self.height = min(max(self.first - 1, joint.height) + PART_BLOCKS, source.height)
        self._digests: dict[int, bytes] = {}
        self._certificates: dict[int, tuple[Seal, ...]] = {}
        head = self.block(self.height)
        self._wanted = set() if head is None else set(list_public_vectors(self.genesis.params, head.header))
        if self.first == 1:
            self._wanted.add(self.genesis.initial_model)
        elif payloads and self.checkpoint is not None:
            self._wanted.update(list_public_vectors(self.genesis.params, self.checkpoint.block.header))

    def records(self) -> Iterator[bytes]:
        """Yield the records from the checkpoint to the one that certifies the last block.

        **Raises** VerificationError if a block of the source is not the one that the log certifies.
        """
        start = self.checkpoint
        offset = 0 if start is None else start.offset
        keeper = CheckpointKeeper(self._source.get_log_id())
        for step in fold_log(self.begin(), self._source.records_from(offset)):
            # If the log's offsets have gaps, this offset is too small. Then the next part only repeats some records.
            offset += 1
            keeper.take(step, offset)
            yield step.record
            if step.is_recovery and step.after.height >= self.height:
                return  # the log of this whole part was lost
            if step.committed is not None:
                self._require_read(step.committed, step.before.reconfigurations)
                if step.committed.height == self.height:
                    self.end = keeper.last or start
                    return
        raise DataError(
            f"The log of {self.name} ends before the record that certifies block {self.height}; archive the chain from "
            "a source with the whole log."
        )

    def _require_read(self, block: Block, known: Reconfigurations) -> None:
        if self._digests.get(block.height) != compute_header_digest(block.header) + compute_digest(block.body):
            raise VerificationError(
                block.height, "CHAIN-10", f"the block in {self.name} differs from the log; rebuild the ledger's store"
            )
        certificate = self._certificates[block.height]
        if certificate != block.certificate:  # a log that was restored may have the seals of another quorum
            require_quorum(self.genesis, known, block.header, certificate)

    def block(self, height: int) -> Block | None:
        """Return the source's block at this height, or None."""
        block = self._source.block(height)
        if block is not None:
            self._digests[height] = compute_header_digest(block.header) + compute_digest(block.body)
            self._certificates[height] = block.certificate
        elif self.first <= height < self._source.first:
            raise TransientError(f"{self.name} has just deleted block {height}; run the same command again.", 0.0)
        return block

    def payload(self, update: bytes) -> Payload | None:
        """Return the source's payload of an update, or None."""
        return self._source.payload(update)

    def model(self, digest: bytes) -> Vector | None:
        """Return a model that this part needs, or None."""
        if digest not in self._wanted:
            return None
        model = self._models.get(digest)
        model = self._source.model(digest) if model is None else model
        before = self._joint.before
        return before.model(digest) if model is None and before is not None else model

    def _open_again(self) -> ChainReader:
        return _Part(self._source, self._joint, self._models, self._payloads)

    def tests(self) -> dict[int, dict[str, float]]:
        """Return the test results by height."""
        return {height: value for height, value in self._source.tests().items() if self.first <= height <= self.height}


def _find_start(source: ChainReader, joint: _Joint) -> Checkpoint | None:
    """Return the checkpoint of the joint's block, or the source's first one if the source begins after the joint."""
    first = source.checkpoint
    end = joint.end
    is_in_log = end is not None and end.log_id == source.get_log_id() and end.offset >= source.get_log_start()
    if is_in_log and source.block(joint.height) is not None:
        return end  # ledgers may still have blocks and records before the checkpoint that they give to readers
    if joint.height < source.first:
        return first
    if first is not None and first.height == joint.height:
        return first
    offset = 0 if first is None else first.offset
    keeper = CheckpointKeeper(source.get_log_id())
    for step in fold_log(source.begin(), source.records()):
        offset += 1
        keeper.take(step, offset)
        if step.is_recovery and step.after.height >= joint.height:
            return _build_checkpoint(source, joint.height)
        if keeper.last is not None and keeper.last.height == joint.height:
            return keeper.last
    raise DataError(f"The log of {source.name} does not certify block {joint.height}; use a source with the whole log.")


def _build_checkpoint(source: ChainReader, height: int) -> Checkpoint:
    """Return the checkpoint of a block whose records were lost. The new log is read from its beginning (CHAIN-21).

    **Raises** DataError if the source lacks the block's state, VerificationError if a block is not certified.
    """
    block = read_certified_block(source, height)
    parent = read_certified_block(source, height - 1) if height > source.first else source.begin().head
    state = source.state(block.header.state)
    if state is None:
        raise DataError(f"{source.name} has neither the log nor the state of block {height}; archive from a ledger.")
    core = decode_state(state, block.header.state)
    known = tuple(item for item in source.light_client.reconfigurations if item.header.height < height)
    return Checkpoint(block, parent.header, parent.certificate, core, 0, source.get_log_id(), known)
