"""Read the chain of a stopped system from the files in the system's directory.

Theory of operation: Redis's files have what the ledgers served: blocks, states, checkpoints and the newest models.
Reading them needs no consensus rule, so every later release can do it. Kafka's files add the log and older payloads
for callers that ask for them. No server is started and no file changed.

After a crash, Redis can lack the newest blocks. The validators' last seals show this, and the missing blocks are then
computed from the log. If there is no log, the reader says where its chain ends.
"""

import functools
from collections.abc import Iterator
from contextlib import closing, suppress
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path

from flobc.adapters.filesystem.object_store import FolderStore
from flobc.adapters.kafka.segment_reader import StoredTopic
from flobc.adapters.redis.stored_keys import StoredKeys
from flobc.adapters.redis.stores import RedisBlocks, RedisCheckpoints, RedisModelIndex, RedisStates, get_prefix
from flobc.adapters.redis.stores import build_stores as build_redis_stores
from flobc.chain.genesis_file import require_usable
from flobc.chain.local_system_directory import (
    ARCHIVE,
    find_model,
    find_payload,
    find_sealed_height,
    is_served,
    load_encoded_best,
    load_validator_keys,
    open_secrets,
)
from flobc.chain.model_history import ModelHistory
from flobc.chain.readers.base import ChainReader, build_start_state
from flobc.chain.readers.export import ExportReader
from flobc.chain.readers.kafka_log_and_payloads import TopicPayloads, read_topic
from flobc.chain.readers.remote_ledgers import SystemReader
from flobc.chain.run_directory import load_genesis, load_stored_genesis
from flobc.errors import DataError, RemoteProtocolError, TransientError
from flobc.learning.task_api.task import Vector
from flobc.old_formats.layouts import decode_stored
from flobc.ports.object_store import PART_NAME
from flobc.ports.stores import Payload
from flobc.ports.topics import get_topic_names
from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import Block, Body
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.roles.log_checkpoint import Checkpoint, CheckpointKeeper
from flobc.protocol.versions import is_current_protocol, name_source
from flobc.text.warning_once import warn_once


@dataclass(frozen=True)
class _ReplayedBlocks:
    """What the log has beyond Redis's newest block.

    Attributes:
        blocks: The encoded blocks by height.
        states: Their encoded core states by digest.
        start: The checkpoint of the first of them, if blocks are missing between Redis's and these.
    """

    blocks: dict[int, bytes] = field(default_factory=dict)
    states: dict[bytes, bytes] = field(default_factory=dict)
    start: Checkpoint | None = None


class OfflineReader(ChainReader):
    """Reads the chain of a system that ``flobc up`` started and that is not running now.

    Raises:
        DataError: The directory has no chain, or its blocks are lost in both Redis's and Kafka's files.
    """

    has_states = True

    def __init__(self, root: Path) -> None:
        super().__init__(str(root), require_usable(load_stored_genesis(root), str(root)), height=0)
        self._root = root
        self._has_rules = is_current_protocol(self.genesis.version)
        updates_topic = get_topic_names(self.genesis).updates
        self._topic_payloads = TopicPayloads(lambda: _open_topic(root, updates_topic), self.genesis.version)
        self.keys = load_validator_keys(root)
        self.secrets = open_secrets(root, self.genesis)

        self._redis: StoredKeys | None = None
        self._first = 1
        self._replayed = _ReplayedBlocks()
        try:
            self._open_redis()
        except DataError as error:
            if self._has_rules and not self.has_log:
                self._begin_after_archive()
            if not (self._has_rules and self.has_log):
                raise
            warn_once(f"{error} The blocks are computed from Kafka's files instead.")

        if self.height == 0 and not self.has_log:
            self._begin_after_archive()

        sealed_height = find_sealed_height(root, get_chain_id(self.genesis))
        if self.height < max(sealed_height, 1):
            self._complete(sealed_height)

    def _open_redis(self) -> None:
        """Learn which blocks Redis's files have."""
        redis = StoredKeys(self._root / "redis", get_prefix(self.genesis))
        blocks = _open_blocks(redis)
        height = blocks.height

        # The chain is read from a checkpoint. A crash while pruning can leave some blocks below the oldest one.
        if blocks.first > 1:
            starts = [start for start in RedisCheckpoints(redis).list_heights() if blocks.first <= start <= height]
            if not starts:
                raise DataError(
                    f"Redis's files in {redis.address} have no checkpoint for their oldest block; start the system "
                    f"with: flobc up --dir {self._root}"
                )
            self._first = starts[0]

        self._redis = redis
        self.height = height

    def _begin_after_archive(self) -> None:
        """Without Redis's blocks, begin at the archive's end, after which ledgers delete nothing from the log."""
        names = FolderStore(self._root / ARCHIVE).list_names()
        parts = {int(match[2]): name for name in names if (match := PART_NAME.fullmatch(name))}
        if not parts or self._log is None:
            return

        with closing(ExportReader(self._root / ARCHIVE / parts[max(parts)])) as part:
            end = part.end
        if end is not None and end.log_id == self._log.topic_id and end.offset >= self._log.starts()[0]:
            self._redis = None
            self.checkpoint = end
            self.has_log = True
            self._first = end.height
            self.height = end.height - 1

    def _complete(self, sealed_height: int) -> None:
        """Add the blocks that Redis lacks from the log, or say that they are missing."""
        is_lost = self.height < sealed_height - 1  # a validator seals a block only after the one before was certified
        if not self._has_rules:
            self._warn_if_behind(sealed_height)
        elif self._log is not None and self.has_log:
            start = None if self.checkpoint is None else encode(self.checkpoint)
            self._replayed = _replay_log(self._root, self._log.topic_id, self._log.ends()[0], start, self.height)
            self.height = max(self._replayed.blocks, default=self.height)
            if self._replayed.start is not None:
                self.checkpoint = self._replayed.start
                self._first = self._replayed.start.height

            if self.height < sealed_height - 1:
                raise DataError(
                    f"The files of Redis and Kafka in {self.name} end at block {self.height}, but a validator has "
                    f"already sealed block {sealed_height}: the newest records are lost. Restore the directory from a "
                    "backup."
                )
        elif self.height == 0 and self._log is None and not is_lost:
            raise TransientError(
                f"Redis has no block in {self.name}, and Kafka's files have no topic; start the system again.",
                delay_s=0,
            )
        elif self.height == 0:
            raise DataError(
                f"Redis's files in {self.name} have no block, and Kafka's files lack the log's beginning; restore the "
                f"directory from a backup, or start the system with: flobc up --dir {self._root}"
            )
        else:
            self._warn_if_behind(sealed_height)

    def _warn_if_behind(self, sealed_height: int) -> None:
        if self.height < sealed_height:
            remedy = (
                "Kafka's files lack the records of the rest."
                if self._has_rules
                else f"Only {name_source(self.genesis.version)} can compute the rest, from Kafka's files."
            )
            warn_once(
                f"The chain in {self.name} is shown only up to block {self.height}, where Redis's files end, but a "
                f"validator has already sealed block {sealed_height}. {remedy}"
            )

    def _decode[T](self, kind: type[T], data: bytes, what: str) -> T:
        try:
            return decode_stored(kind, data, self.genesis.version)
        except RemoteProtocolError as error:
            raise DataError(f"{what} in {self.name} is damaged ({error}); restore it from a backup.") from error

    @property
    def first(self) -> int:
        """The height of the oldest block that can be verified."""
        return self._first

    @cached_property
    def checkpoint(self) -> Checkpoint | None:  # type: ignore[override]
        """Where blocks and records begin if older ones were deleted."""
        data = (
            None if self._redis is None or self._first == 1 else RedisCheckpoints(self._redis).get_encoded(self._first)
        )
        return None if data is None else self._decode(Checkpoint, data, f"Checkpoint {self._first}")

    @cached_property
    def _log(self) -> StoredTopic | None:
        try:
            return self._open_log()
        except TransientError:  # Kafka's files are gone, or the system used another broker
            return None

    def _open_log(self) -> StoredTopic:
        return _open_topic(self._root, get_topic_names(self.genesis).log)

    @cached_property
    def has_log(self) -> bool:  # type: ignore[override]
        """Whether Kafka's files have the log from the oldest block on."""
        if self._log is None:
            return False
        if self.checkpoint is None:
            return self._log.starts()[0] == 0
        return self.checkpoint.log_id == self._log.topic_id and self.checkpoint.offset >= self._log.starts()[0]

    def get_log_id(self) -> bytes:
        """Return the id of the log's topic."""
        return b"" if self._log is None else self._log.topic_id

    def get_log_start(self) -> int:
        """Return the offset of the oldest record."""
        return super().get_log_start() if self._log is None else self._log.starts()[0]

    def records(self) -> Iterator[bytes]:
        """Yield the log's records."""
        return self.records_from(0 if self.checkpoint is None else self.checkpoint.offset)

    def records_from(self, offset: int) -> Iterator[bytes]:
        """Yield the log's records from this offset on."""
        if self._log is None or not self.has_log:
            return iter(())
        return read_topic(self._open_log(), offset, self._log.ends()[0])

    def block(self, height: int) -> Block | None:
        """Return the block at this height, or None."""
        what = f"Block {height}"
        if height in self._replayed.blocks:
            return self._decode(Block, self._replayed.blocks[height], what)

        stored = None if self._redis is None or height < self._first else _open_blocks(self._redis).get_encoded(height)
        if stored is None:
            return None
        return replace(self._decode(Block, stored.without_body, what), body=self._decode(Body, stored.body, what))

    def state(self, digest: bytes) -> bytes | None:
        """Return the core state of a stored block, or None. Only the chain's own rules can interpret it."""
        if not self._has_rules:
            return None
        stored = None if self._redis is None else RedisStates(self._redis).get(digest)
        return stored or self._replayed.states.get(digest)

    def payload(self, update: bytes) -> Payload | None:
        """Return an update's payload from a validator's folder or from Kafka's files, or None."""
        payload = find_payload(self._root, self.genesis, update)
        return self._topic_payloads.get(update) if payload is None and self._log is not None else payload

    def model(self, digest: bytes) -> Vector | None:
        """Return a model of shape (D,) from a validator's folder or from Redis's files, or None."""
        model = find_model(self._root, self.genesis, digest)
        if model is not None or self._redis is None:
            return model

        stores = build_redis_stores(self._redis, self.genesis)
        history = ModelHistory(self.genesis, stores, _NoValidators())
        if self._has_rules or stores.models.has(digest):
            return history.get(digest)

        # An earlier version may have encoded its steps otherwise. The model's digest decides whether it has not.
        with suppress(DataError):
            return history.get(digest)
        return None

    def read_kept_best(self) -> BestModel | None:
        """Return the best model's headers from Redis's files, or else those that ``flobc down`` stored, or None."""
        stored = None if self._redis is None else RedisModelIndex(self._redis).get_encoded_best()
        data = stored or load_encoded_best(self._root)
        return None if data is None else self._decode(BestModel, data, "The best model's proof")

    def _open_again(self) -> ChainReader:
        return open_system(self._root)


class _NoValidators:
    """The source of models in a stopped system. ``find_model`` has read the validators' folders before."""

    def get_model(self, *_: object) -> None:
        return None

    get_step = get_model


def open_system(root: Path) -> ChainReader:
    """Open a system's chain: at its services if it is running, else in its files.

    Raises:
        DataError: The directory has no chain, or its files are damaged.
        TransientError: The ledgers of a running system do not answer.
    """
    return SystemReader(root) if is_served(root) else OfflineReader(root)


def _open_blocks(redis: StoredKeys) -> RedisBlocks:
    return RedisBlocks(redis, genesis_header_digest=bytes(32))  # only a store that appends compares this digest


def _open_topic(root: Path, name: str) -> StoredTopic:
    return StoredTopic(root / "kafka" / "data", name)


# The explorer opens the chain again for every page, so the result is cached until the log changes.
@functools.lru_cache(maxsize=1)
def _replay_log(root: Path, log_id: bytes, end: int, start: bytes | None, stored_height: int) -> _ReplayedBlocks:
    """Compute the blocks above ``stored_height`` from the log, between an encoded checkpoint and the offset ``end``."""
    genesis = load_genesis(root)
    checkpoint = None if start is None else decode(Checkpoint, start)
    first_offset = 0 if checkpoint is None else checkpoint.offset
    records = read_topic(_open_topic(root, get_topic_names(genesis).log), first_offset, end)
    state = build_start_state(genesis, checkpoint)

    # A header commits to the state at which its round closed, not to the one at which it was certified.
    closed_core = state.core
    replayed = _ReplayedBlocks()
    height = stored_height
    keeper = CheckpointKeeper(log_id)
    for offset, step in enumerate(fold_log(state, records), first_offset + 1):
        keeper.take(step, offset)
        block = step.committed
        if block is not None and block.height > stored_height:
            if block.height > height + 1:  # the log was lost and begun again, so it lacks the blocks before this one
                replayed = _ReplayedBlocks(start=keeper.last)
            height = block.height
            replayed.blocks[height] = encode(block)
            replayed.states[block.header.state] = encode(closed_core)
        if step.closed is not None:
            closed_core = step.after.core
    return replayed
