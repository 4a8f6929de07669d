"""Archive a chain: append its new blocks to an object store as parts, before its ledgers delete them.

Theory of operation: an archive is a folder or bucket with parts. Each part is an export that can be verified alone.
Its name has the heights of its first and last block, and it begins with the last block of the part before::

    00000001-00001000.flobc.zip   00001000-00002000.flobc.zip   00002000-00002345.flobc.zip

A part ends with the log record that certifies its last block, and contains the checkpoint of this block. The next part
reads the log from this checkpoint on, so the work depends only on the number of new blocks.

The last part of each call also has the best model so far, if the source keeps it (CHAIN-35).

Parts never change, and each appears as a whole or not at all. So any number of processes may archive the same chain at
once: at worst, two parts contain the same blocks.
"""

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
from flobc.ports.object_store import PART_NAME, ObjectStore
from flobc.ports.stores import Payload
from flobc.protocol.best_model import BestModel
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


def open_object_store(address: str) -> ObjectStore:
    """Return the object store at ``s3://BUCKET/PREFIX`` or in a folder.

    Raises:
        UsageError: The address of a bucket cannot be used.
    """
    if not address.startswith(BUCKET):
        return FolderStore(Path(address).expanduser())

    from flobc.adapters.s3 import BucketStore  # noqa: PLC0415 - an optional package

    return BucketStore(address)


def is_archive(address: str) -> bool:
    """Return whether there is an archive in a folder. An address in a bucket always counts as one."""
    if address.startswith(BUCKET):
        return True
    path = Path(address).expanduser()
    return path.is_dir() and any(PART_NAME.fullmatch(item.name) for item in path.iterdir())


def get_part_name(first: int, height: int) -> str:
    """Return the name of the part with the blocks from ``first`` to ``height``."""
    return f"{first:08d}-{height:08d}.flobc.zip"


def list_parts(store: ObjectStore) -> list[Segment]:
    """Return the parts of the archive in an object store, in the order of their names. Other files are ignored.

    Raises:
        TransientError: The store does not answer.
        UsageError: The store cannot be listed.
    """
    parts = []
    for name in store.list_names():
        match = PART_NAME.fullmatch(name)
        if match:
            parts.append(Segment(first=int(match[1]), height=int(match[2]), open=partial(_open_part, store, name)))
    return parts


def _open_part(store: ObjectStore, name: str) -> ExportReader:
    reader = ExportReader(f"{store.name}/{name}", partial(store.open, name))
    expected = get_part_name(reader.first, reader.height)
    if name != expected:
        reader.close()
        raise DataError(f"{reader.name} has other blocks than its name says; rename it to {expected}.")
    return reader


def find_tip(store: ObjectStore, first: int | None = None) -> Segment | None:
    """Return the part at which an archive is continued, or None if it is empty.

    This is the part with the newest block. But if parts were lost, and a source still has their blocks because its
    oldest one is ``first``, it is the part before the gap.

    Raises:
        UsageError: The store cannot be listed.
    """
    tip = None
    for part in sorted(list_parts(store), key=lambda part: part.first):
        if tip is not None and first is not None and first <= tip.height + 1 < part.first:
            break
        if tip is None or part.height > tip.height:
            tip = part
    return tip


def list_other_files(store: ObjectStore) -> tuple[str, ...]:
    """Return the paths of the files in an object store that are not parts.

    Raises:
        TransientError: The store does not answer.
        UsageError: The store cannot be listed.
    """
    names = list_files(Path(store.name)) if isinstance(store, FolderStore) else store.list_names()
    return tuple(f"{store.name}/{name}" for name in names if not PART_NAME.fullmatch(name))


@dataclass(frozen=True)
class ArchiveReport:
    """What was archived.

    Attributes:
        chain: The chain id.
        height: The newest block in the archive.
        parts: The names of the new parts.
        blocks: The number of new blocks in them.
        lost: Heights that are missing in the archive, because the source deleted these blocks too early.
        is_late: Whether the source had already deleted, or would soon have deleted, blocks that were not archived.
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
    """Write the blocks that an archive lacks, as one part or several.

    Args:
        source: The chain, which must have its log.
        store: The folder or bucket of the archive. It may be empty.
        payloads: Whether to also store the updates that the source still has.
        progress: Called after each part with its height and the source's newest height.

    Returns:
        The new parts, and whether the archive came too late for some blocks.

    Raises:
        UsageError: The archive belongs to another chain, or cannot be written.
        VerificationError: The source has other blocks than the archive.
        DataError: The source is damaged, or lacks a part of the log.
        TransientError: A server is unreachable.
    """
    newest_part = find_tip(store, source.first)
    with ExitStack() as stack:
        tip = _ArchiveTip(height=0, checkpoint=None)
        is_late = False
        if newest_part is not None:
            last_part = stack.enter_context(closing(newest_part.open()))
            _require_continued(last_part, source, store)
            tip = _ArchiveTip(last_part.height, last_part.end, last_part)
            is_late = _is_late(source, tip.height)
        old_height = tip.height

        # Ledgers keep only recent models, so these are read before the slow work on the blocks.
        best = source.read_kept_best()
        models = _read_newest_and_best(source, best) if tip.height < source.height else {}

        part_names = []
        lost_heights = range(0)
        while tip.height < source.height:
            part = _Part(source, tip, models, best, payloads=payloads)
            name = get_part_name(part.first, part.height)
            with store.writing(name) as file:
                write_export(part, file, payloads=payloads, best_model=True)

            part_names.append(name)
            lost_heights = lost_heights or part.lost
            tip = _ArchiveTip(part.height, part.end)
            if progress is not None:
                progress(part.height, source.height)

    return ArchiveReport(
        chain=get_chain_id(source.genesis),
        height=tip.height,
        parts=tuple(part_names),
        blocks=tip.height - old_height - len(lost_heights),
        lost=lost_heights,
        is_late=is_late,
    )


def _require_continued(last_part: ChainReader, source: ChainReader, store: ObjectStore) -> None:
    """Check that the source continues an archive: its chain id and blocks agree with the archive's newest part."""
    archive_chain_id = get_chain_id(last_part.genesis)
    source_chain_id = get_chain_id(source.genesis)
    if archive_chain_id != source_chain_id:
        raise UsageError(
            f"The archive in {store.name} belongs to chain {archive_chain_id.hex()[:12]}, not to chain "
            f"{source_chain_id.hex()[:12]}; choose another place."
        )

    height = min(last_part.height, source.height)
    if height < max(last_part.first, source.first) - 1:
        # The two have no header in common that could be compared.
        return
    if get_header_digest(last_part, height) != get_header_digest(source, height):
        raise VerificationError(
            height,
            "CHAIN-8",
            f"{source.name} has another block than the archive in {store.name}; verify both, and archive the valid one",
        )


def _is_late(source: ChainReader, archived_height: int) -> bool:
    """Return whether the source has deleted old blocks, and more than half of its remaining ones are not archived."""
    return source.first > 1 and source.height - archived_height > (source.height - source.first + 1) // 2


def _read_newest_and_best(source: ChainReader, best: BestModel | None) -> dict[bytes, Vector]:
    """Return the newest model, its server optimiser's moments and the best model, as far as the source has them."""
    head = source.block(source.height)
    digests = [] if head is None else list(list_public_vectors(source.genesis.params, head.header))
    if best is not None:
        digests.append(best.block.header.model)
    models = {digest: source.model(digest) for digest in digests}
    return {digest: vector for digest, vector in models.items() if vector is not None}


@dataclass(frozen=True)
class _ArchiveTip:
    """The newest archived block: its height and checkpoint, and the stored part that may have its model."""

    height: int
    checkpoint: Checkpoint | None
    part: ChainReader | None = None


class _Part(ChainReader):
    """The source's next blocks after the archive's tip. ``records`` must be read after all blocks, and sets ``end``."""

    def __init__(
        self,
        source: ChainReader,
        tip: _ArchiveTip,
        models: dict[bytes, Vector],
        best: BestModel | None,
        *,
        payloads: bool,
    ) -> None:
        # The height depends on the checkpoint, so it is set below.
        super().__init__(source.name, source.genesis, height=0, checkpoint=_find_start(source, tip))
        self.study_proof = source.study_proof
        self.lost = range(tip.height + 1, self.first)
        self.height = min(max(self.first - 1, tip.height) + PART_BLOCKS, source.height)

        self._source = source
        self._tip = tip
        self._models = models
        self._best = best
        self._payloads = payloads

        # ``block`` notes what it has handed out, so that ``records`` can compare this with the log.
        self._digests: dict[int, bytes] = {}
        self._certificates: dict[int, tuple[Seal, ...]] = {}

        # A part holds its last model, and the first model or the one from which its updates are recomputed.
        head = self.block(self.height)
        self._wanted_digests = set() if head is None else set(list_public_vectors(self.genesis.params, head.header))
        self._wanted_digests.update(self.genesis.first_vectors[1:])  # an export of any model needs the computed tensors
        if best is not None and (self.height == source.height or self.first <= best.height < self.height):
            self._wanted_digests.add(best.block.header.model)
        former_best = source.list_former_best()
        self._wanted_digests.update(former_best[each] for each in former_best if self.first < each <= self.height)
        if self.first == 1:
            self._wanted_digests.add(self.genesis.initial_model)
        elif payloads and self.checkpoint is not None:
            self._wanted_digests.update(list_public_vectors(self.genesis.params, self.checkpoint.block.header))

    def records(self) -> Iterator[bytes]:
        """Yield the records from the checkpoint to the one that certifies the last block.

        Raises:
            VerificationError: A block of the source is not the one that the log certifies.
            DataError: The log ends before that record.
        """
        start_checkpoint = self.checkpoint
        offset = 0 if start_checkpoint is None else start_checkpoint.offset
        keeper = CheckpointKeeper(self._source.get_log_id())

        for step in fold_log(self.begin(), self._source.records_from(offset)):
            # If the log's offsets have gaps, this offset is too small. Then the next part only repeats some records.
            offset += 1
            keeper.take(step, offset)
            yield step.record

            if step.is_recovery and step.after.height >= self.height:
                return  # the log of this whole part was lost
            if step.committed is not None:
                self._require_same_as_read(step.committed, step.before.reconfigurations)
                if step.committed.height == self.height:
                    self.end = keeper.last or start_checkpoint
                    return

        raise DataError(
            f"The log of {self.name} ends before the record that certifies block {self.height}; archive the chain from "
            "a source with the whole log."
        )

    def _require_same_as_read(self, block: Block, reconfigurations: Reconfigurations) -> None:
        """Check that a block which the log certifies equals the one that was read from the source at that height."""
        if self._digests.get(block.height) != compute_header_digest(block.header) + compute_digest(block.body):
            raise VerificationError(
                block.height, "CHAIN-10", f"the block in {self.name} differs from the log; rebuild the ledger's store"
            )

        certificate = self._certificates[block.height]
        if certificate != block.certificate:  # a log that was restored may have the seals of another quorum
            require_quorum(self.genesis, reconfigurations, block.header, certificate)

    def block(self, height: int) -> Block | None:
        """Return the source's block at this height, or None."""
        block = self._source.block(height)
        if block is not None:
            self._digests[height] = compute_header_digest(block.header) + compute_digest(block.body)
            self._certificates[height] = block.certificate
        elif self.first <= height < self._source.first:
            raise TransientError(
                f"{self.name} has just deleted block {height}; run the same command again.", delay_s=0.0
            )
        return block

    def payload(self, update: bytes) -> Payload | None:
        """Return the source's payload of an update, or None."""
        return self._source.payload(update)

    def model(self, digest: bytes) -> Vector | None:
        """Return a model that this part needs, or None."""
        if digest not in self._wanted_digests:
            return None

        model = self._models.get(digest)
        if model is None:
            model = self._source.model(digest)
        if model is None and self._tip.part is not None:
            model = self._tip.part.model(digest)
        return model

    def read_kept_best(self) -> BestModel | None:
        """Return the unchecked headers of the source's best model, or None."""
        return self._best

    def _open_again(self) -> ChainReader:
        return _Part(self._source, self._tip, self._models, self._best, payloads=self._payloads)

    def tests(self) -> dict[int, dict[str, float]]:
        """Return the test results by height."""
        return {height: value for height, value in self._source.tests().items() if self.first <= height <= self.height}


def _find_start(source: ChainReader, tip: _ArchiveTip) -> Checkpoint | None:
    """Return the checkpoint at which the next part begins, or None if it begins at the genesis.

    This is the checkpoint of the newest archived block. If the source has already deleted that block, it is the
    source's oldest checkpoint.
    """
    # Ledgers may still have blocks and records before the checkpoint that they give to readers.
    tip_checkpoint = tip.checkpoint
    is_in_log = (
        tip_checkpoint is not None
        and tip_checkpoint.log_id == source.get_log_id()
        and tip_checkpoint.offset >= source.get_log_start()
    )
    if is_in_log and source.block(tip.height) is not None:
        return tip_checkpoint

    source_checkpoint = source.checkpoint
    if tip.height < source.first or (source_checkpoint is not None and source_checkpoint.height == tip.height):
        return source_checkpoint

    # Neither checkpoint fits, so replay the source's log up to the tip.
    offset = 0 if source_checkpoint is None else source_checkpoint.offset
    keeper = CheckpointKeeper(source.get_log_id())
    for step in fold_log(source.begin(), source.records()):
        offset += 1
        keeper.take(step, offset)
        if step.is_recovery and step.after.height >= tip.height:
            return _build_checkpoint(source, tip.height)
        if keeper.last is not None and keeper.last.height == tip.height:
            return keeper.last
    raise DataError(f"The log of {source.name} does not certify block {tip.height}; use a source with the whole log.")


def _build_checkpoint(source: ChainReader, height: int) -> Checkpoint:
    """Return the checkpoint of a block whose records were lost. The new log is read from its beginning (CHAIN-21)."""
    block = read_certified_block(source, height)
    parent = read_certified_block(source, height - 1) if height > source.first else source.begin().head

    state = source.state(block.header.state)
    if state is None:
        raise DataError(f"{source.name} has neither the log nor the state of block {height}; archive from a ledger.")
    core = decode_state(state, block.header.state)

    reconfigurations = tuple(item for item in source.light_client.reconfigurations if item.header.height < height)
    log_offset = 0
    return Checkpoint(block, parent.header, parent.certificate, core, log_offset, source.get_log_id(), reconfigurations)
