"""Read the chain of a stopped system from the files in the system's directory.

Theory of operation: the log determines the whole chain, and Kafka's files contain the log. So the blocks are
computed from the log again, as ledgers do; the Redis files are not needed. Payloads and models come from the
validators' folders, and older payloads from Kafka's files. No server is started and no file changed (ADR 23).
"""

import functools
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular
from flobc.adapters.kafka.segment_reader import StoredTopic
from flobc.chain.local_system_directory import (
    CHECKPOINT,
    find_model,
    find_payload,
    find_sealed_height,
    is_served,
    load_best,
    load_validator_keys,
    open_secrets,
)
from flobc.chain.readers.base import ChainReader, build_start_state
from flobc.chain.readers.kafka_log_and_payloads import TopicPayloads, read_topic
from flobc.chain.readers.remote_ledgers import SystemReader
from flobc.chain.run_directory import load_genesis, require_usable
from flobc.errors import DataError, RemoteProtocolError
from flobc.learning.task_api.task import Vector
from flobc.ports.stores import Payload
from flobc.ports.topics import get_topic_names
from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import compute_state_digest
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.roles.log_checkpoint import Checkpoint, CheckpointKeeper

_MAX_CHECKPOINT_BYTES = 1 << 28


class OfflineReader(ChainReader):
    """Reads the chain of a system that ``flobc up`` started and that is not running now.

    Raises:
        DataError: The directory has no chain, or Kafka's files are damaged or incomplete.
    """

    def __init__(self, root: Path) -> None:
        genesis = require_usable(load_genesis(root), str(root))
        self._root = root
        log = _open_topic(root, get_topic_names(genesis).log)
        self._start = log.starts()[0]
        self._end = log.ends()[0]
        self._log_id = log.topic_id

        chain = _replay_log(root, self._log_id, self._start, self._end)
        self._blocks = chain.blocks
        self._state = chain.state
        super().__init__(str(root), genesis, max(chain.blocks, default=0), chain.checkpoint)
        self._require_sealed()

        self.keys = load_validator_keys(root)
        self.secrets = open_secrets(root, self.genesis)
        self._topic_payloads = TopicPayloads(lambda: _open_topic(root, get_topic_names(self.genesis).updates))

    def _open_log(self) -> StoredTopic:
        return _open_topic(self._root, get_topic_names(self.genesis).log)

    def _require_sealed(self) -> None:
        """Check that the log has every block that a validator of this system saw."""
        sealed_height = find_sealed_height(self._root, get_chain_id(self.genesis))
        if self.height < sealed_height - 1:  # a validator seals a block only after the block before was certified
            raise DataError(
                f"Kafka's files in {self.name} end at block {self.height}, but a validator has already sealed block "
                f"{sealed_height}: the newest records are lost. Restore the directory from a backup."
            )

    def get_log_id(self) -> bytes:
        """Return the id of the log's topic."""
        return self._log_id

    def get_log_start(self) -> int:
        """Return the offset of the oldest record."""
        return self._start

    def records(self) -> Iterator[bytes]:
        """Yield the log's records."""
        return self.records_from(0 if self.checkpoint is None else self.checkpoint.offset)

    def records_from(self, offset: int) -> Iterator[bytes]:
        """Yield the log's records from this offset on."""
        return read_topic(self._open_log(), offset, self._end)

    def block(self, height: int) -> Block | None:
        """Return the block at this height, or None."""
        data = self._blocks.get(height)
        return None if data is None else decode(Block, data)

    def state(self, digest: bytes) -> bytes | None:
        """Return the core state of the newest block, or None if this is not its digest."""
        return self._state if compute_state_digest(self._state) == digest else None

    def payload(self, update: bytes) -> Payload | None:
        """Return an update's payload from a validator's folder or from Kafka's files, or None."""
        return find_payload(self._root, update) or self._topic_payloads.get(update)

    def model(self, digest: bytes) -> Vector | None:
        """Return a model of shape (D,) from a validator's folder, or None."""
        return find_model(self._root, self.genesis, digest)

    def read_kept_best(self) -> BestModel | None:
        """Return the headers that ``flobc down`` stored, or None."""
        return load_best(self._root)

    def _open_again(self) -> ChainReader:
        return open_system(self._root)


def open_system(root: Path) -> ChainReader:
    """Open a system's chain: at its services if it is running, else in its files.

    Raises:
        DataError: The directory has no chain, or its files are damaged.
        TransientError: The ledgers of a running system do not answer.
    """
    return SystemReader(root) if is_served(root) else OfflineReader(root)


def _open_topic(root: Path, name: str) -> StoredTopic:
    return StoredTopic(root / "kafka" / "data", name)


@dataclass(frozen=True)
class _ReplayedChain:
    """What the log of a stopped system gives.

    Attributes:
        checkpoint: Where the log begins, if it lacks older records.
        blocks: The encoded blocks by height.
        state: The encoded core state of the newest block.
    """

    checkpoint: Checkpoint | None
    blocks: dict[int, bytes]
    state: bytes


# The explorer opens the chain again for every page, so the result is cached until the log changes.
@functools.lru_cache(maxsize=1)
def _replay_log(root: Path, log_id: bytes, start: int, end: int) -> _ReplayedChain:
    """Compute the blocks from the records of the log, whose offsets are from ``start`` to below ``end``."""
    genesis = require_usable(load_genesis(root), str(root))
    checkpoint = _load_checkpoint(root, log_id, start) if start else None
    first_offset = 0 if checkpoint is None else checkpoint.offset
    records = read_topic(_open_topic(root, get_topic_names(genesis).log), first_offset, end)
    state = build_start_state(genesis, checkpoint)

    # A header commits to the state at which its round closed, not to the one at which it was certified.
    closed_core = state.core
    newest_core = state.core
    blocks: dict[int, bytes] = {}
    keeper = CheckpointKeeper(log_id)
    is_recovered = False
    for offset, step in enumerate(fold_log(state, records), first_offset + 1):
        keeper.take(step, offset)
        is_recovered |= step.is_recovery

        if step.committed is not None:
            if is_recovered:  # the log lacks the blocks before this one
                checkpoint = keeper.last
                blocks.clear()
                is_recovered = False
            blocks[step.committed.height] = encode(step.committed)
            newest_core = closed_core
        if step.closed is not None:
            closed_core = step.after.core

    return _ReplayedChain(checkpoint, blocks, encode(newest_core))


def _load_checkpoint(root: Path, log_id: bytes, start: int) -> Checkpoint:
    """Return the checkpoint that ``flobc down`` stored for this log."""
    data = read_regular(root / CHECKPOINT, _MAX_CHECKPOINT_BYTES)
    with suppress(RemoteProtocolError):
        checkpoint = None if data is None else decode(Checkpoint, data)
        if checkpoint is not None and checkpoint.offset >= start and checkpoint.log_id == log_id:
            return checkpoint

    raise DataError(
        f"The blocks of the stopped system in {root} cannot be read, because old records of its log were deleted and "
        f"it was not stopped with flobc down; start it with: flobc up --dir {root}"
    )
