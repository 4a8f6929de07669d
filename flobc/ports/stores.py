"""Ports: the log of consensus records, and the stores of blocks, payloads, models, steps, seals and core states."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Protocol, overload

from flobc.errors import DataError, LocalProtocolError
from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import Block, Header
from flobc.protocol.consensus.state import compute_state_digest
from flobc.protocol.encoding import U64, Digest
from flobc.protocol.identity import Identity, PublicKey
from flobc.protocol.messages import Seal, UpdateHeader
from flobc.protocol.roles.log_checkpoint import Checkpoint

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector


class RecordLog(Protocol):
    """An append-only sequence of byte records. Their order is the order of the chain."""

    def append(self, record: bytes) -> int:
        """Append a record. Once this returns, a crash does not lose it.

        Args:
            record: The encoded record, which begins with its type (WIRE-10).

        Returns:
            Its offset, counted from 0.

        Raises:
            LocalProtocolError: If the record is empty.
            OSError: If the disk is full. After either error, nothing was appended.
        """

    def read(self, start: int = 0) -> Iterator[bytes]:
        """Yield the records from offset ``start`` to the current end."""

    def __len__(self) -> int:
        """The number of records."""


def require_record(record: bytes) -> None:
    """Check that a record may enter a log (WIRE-10).

    Raises:
        LocalProtocolError: If it is empty. In a file, an empty record would look like the zeros that a power failure
            can leave behind.
    """
    if not record:
        raise LocalProtocolError("WIRE-10", "a record with a type byte", "no bytes")


class BlockStore(Protocol):
    """A store of certified blocks by height, from 1 on.

    A block is appended only if it follows the newest stored block.
    """

    def append(self, block: Block) -> bool:
        """Append the next block.

        Args:
            block: A certified block with its body. The store checks only its parent.

        Returns:
            False if its parent is not the newest block. Another process has then already appended a block.
        """

    def get(self, height: int) -> Block | None:
        """Return the block at this height, or None."""

    @property
    def height(self) -> int:
        """The newest block's height, 0 if there is none."""


class PrunedBlocks(BlockStore, Protocol):
    """A store of certified blocks from which the oldest can be deleted."""

    @property
    def first(self) -> int:
        """The height of the oldest stored block, or of the next block to append if there is none."""

    def drop(self, height: int) -> None:
        """Delete the oldest block if it has this height. Otherwise another process has already deleted it."""

    def begin(self, parent: Header) -> None:
        """Continue after the block with the header ``parent``, as if all blocks up to there were appended and dropped.

        Does nothing if the store has this block or a newer one.
        """


class LazyChunks(Sequence[bytes]):
    """Chunks that are loaded whenever they are read, so that a large payload need not fit into memory."""

    @abstractmethod
    def load(self, index: int) -> bytes:
        """Return the chunk at ``index``, which is at least 0 and below ``len(self)``. Thread-safe."""

    @overload
    def __getitem__(self, index: int) -> bytes: ...
    @overload
    def __getitem__(self, index: slice) -> Sequence[bytes]: ...
    def __getitem__(self, index: int | slice) -> bytes | Sequence[bytes]:
        indices = range(len(self))[index]
        return self.load(indices) if isinstance(indices, int) else [self.load(position) for position in indices]


class LazyVector(ABC):
    """A vector that is read piece by piece, so that serving it takes no copy in memory.

    Attributes:
        size: How many numbers it has.
    """

    size: int

    @abstractmethod
    def read(self, start: int, count: int) -> bytes:
        """Return at most ``count`` bytes of the vector as little-endian float32, from byte ``start`` on."""


MAX_MODEL_BYTES = 1 << 32
"""Longest model or payload that stores and peers read. A node holds about six copies of it."""


@dataclass(frozen=True)
class Payload:
    """An update as it is published.

    Attributes:
        header: Its signed header.
        chunks: Its encoded chunks, which match the header's Merkle root.
        chunk_digests: The digests of the chunks, if the sender has already computed them for the root; otherwise empty.
    """

    header: UpdateHeader
    chunks: Sequence[bytes]
    chunk_digests: tuple[bytes, ...] = field(default=(), compare=False, repr=False)


class PayloadStore(Protocol):
    """A store of payloads by update id. Payloads are immutable, so storing one twice is harmless."""

    def put(self, update: bytes, payload: Payload) -> None:
        """Store a payload."""

    def get(self, update: bytes) -> Payload | None:
        """Return the payload of an update, or None if it is not stored."""

    def list_headers(self) -> list[UpdateHeader]:
        """Return the headers of all stored payloads, oldest base first."""

    def drop(self, updates: Collection[bytes]) -> None:
        """Delete these payloads, if they are stored. The models made from them can then no longer be recomputed."""


class LocalStateStore(Protocol):
    """The states that trainers keep for themselves from one training to the next."""

    def read(self, trainer: int, number: int, k: int = 0) -> bytes:
        """Return the state with which a training starts.

        Args:
            trainer: The trainer's number.
            number: The training's round.
            k: The training's number within that round, from 0.

        Returns:
            What the last training before this one left, or no bytes if there was none.

        Raises:
            DataError: If the state cannot be read.
        """

    def write(self, trainer: int, number: int, k: int, state: bytes) -> None:
        """Store the state that a training leaves.

        Args:
            trainer: The trainer's number.
            number: The training's round.
            k: The training's number within that round, from 0.
            state: The state, as the task encoded it.

        Raises:
            DataError: If the state cannot be written.
        """


class Readable[V](Protocol):
    """Something that gives values by digest."""

    def get(self, digest: bytes, /) -> V | None:
        """Return the value with this digest, or None if it is not stored."""


class DigestStore[V](Readable[V], Protocol):
    """A store of large values that never change, each under a name of 32 bytes."""

    def put(self, digest: bytes, value: V, /) -> None:
        """Store a value."""

    def has(self, digest: bytes, /) -> bool:
        """Return whether a value is stored, without reading it."""

    def keep_only(self, digests: frozenset[bytes], /) -> None:
        """Delete all values except these."""


type ModelStore = DigestStore[Vector]
"""Models, moments and residuals (float32[D]). A model's digest is its Merkle root (AGG-3)."""
type StepStore = DigestStore[bytes]
"""Encoded steps, by the digest in their block's header (AGG-50)."""


@dataclass(frozen=True)
class ModelEntry:
    """What a block's header says about its model: ``Header.vectors`` and ``Header.model_step``."""

    height: U64
    vectors: tuple[Digest, ...]
    step: Digest | None

    @property
    def model(self) -> bytes:
        """The model's digest."""
        return self.vectors[0]


class ModelIndex(Protocol):
    """The entries of the newest blocks. They tell which steps lead from a stored model to a later one."""

    def put(self, entry: ModelEntry) -> None:
        """Store an entry."""

    def list_entries(self) -> list[ModelEntry]:
        """Return all intact entries in ascending order of height."""

    def drop(self, below: int) -> None:
        """Delete the entries with lower heights."""

    def put_best(self, best: BestModel) -> None:
        """Store which model is best, unless a higher one is stored. A slower ledger must not undo a faster one."""

    def get_best(self) -> BestModel | None:
        """Return which model is best, or None if nothing intact is stored."""

    def put_former_best(self, height: int, model: bytes) -> None:
        """Store the digest of the model that was best until other validators measured the block at this height."""

    def list_former_best(self) -> dict[int, bytes]:
        """Return what ``put_former_best`` has stored."""


class SealStore(Protocol):
    """A store of each validator's last seal (ROUND-15).

    Only one seal is written at a time, also by several processes.
    """

    def save(self, seal: Seal) -> None:
        """Store a seal durably. Once this returns, a power failure does not lose it.

        Args:
            seal: The signed seal, which must not have been sent yet.

        Raises:
            LocalProtocolError: If the store has a different seal for this height, or a seal for a greater height. Then
                another process uses the same key and directory.
            OSError: If the disk does not take it.
        """

    def load(self, validator: bytes) -> Seal | None:
        """Return the validator's last seal, or None if it never sealed."""


class ReadingKeyStore(Protocol):
    """A store of a validator's private reading keys for one chain, by number (PRIV-7).

    Several processes may read it, but only one of them creates and deletes keys.
    """

    def create(self, number: int) -> PublicKey:
        """Return the public key with this number. If there is none, create a random key and store it durably."""

    def load(self) -> list[Identity]:
        """Return all stored keys, newest first."""

    def drop(self, below: int) -> None:
        """Delete the keys whose numbers are lower than this."""


class SecretStore(Protocol):
    """A store of the secrets with which updates of one chain were encrypted (PRIV-8)."""

    def put(self, header: UpdateHeader, secret: bytes) -> None:
        """Store an update's secret. A power failure can still lose it before ``flush``."""

    def flush(self) -> None:
        """Write all secrets to disk durably."""

    def forget(self, is_forgotten: Callable[[bytes, int], bool]) -> None:
        """Delete the secrets of the updates for whose trainer and base height ``is_forgotten`` returns True."""


def require_sealing(seal: Seal, last: Seal | None) -> None:
    """Check that a validator whose last seal is ``last`` may make ``seal`` (ROUND-15).

    Raises:
        LocalProtocolError: If it has sealed another header of this chain, at the same or a greater height.
    """
    if last is None or last.chain != seal.chain:
        return

    if last.height >= seal.height and last.header != seal.header:
        actual = f"a new seal for height {seal.height} after one for height {last.height}"
        raise LocalProtocolError("ROUND-15", "one seal per height, in ascending order", actual)


class StateStore(Protocol):
    """A store of encoded core states, by the SHA-256 digest in the block's header (CHAIN-8)."""

    def put(self, digest: bytes, state: bytes) -> None:
        """Store an encoded state. Storing the same state twice is harmless."""

    def get(self, digest: bytes) -> bytes | None:
        """Return the encoded state with this digest, or None if it is not stored.

        Raises:
            DataError: If the stored data has another digest.
        """

    def drop(self, digest: bytes) -> None:
        """Delete a state, if it is stored."""


class CheckpointStore(Protocol):
    """A store of checkpoints by height."""

    def put(self, checkpoint: Checkpoint) -> None:
        """Store a checkpoint."""

    def get(self, height: int) -> Checkpoint | None:
        """Return the checkpoint at this height, or None.

        Raises:
            DataError: If it is damaged.
        """

    def list_heights(self) -> list[int]:
        """Return the heights of all checkpoints in ascending order."""

    def drop(self, height: int) -> None:
        """Delete a checkpoint, if it is stored."""


def require_state(digest: bytes, state: bytes, location: object) -> None:
    """Check a state that a store has read.

    Args:
        digest: The digest under which it was stored.
        state: Its encoded bytes.
        location: The file or server from which they came, for the message.

    Raises:
        DataError: If the bytes have another digest.
    """
    if compute_state_digest(state) != digest:
        raise DataError(
            f"The state {digest.hex()} in {location} is damaged: its digest is wrong. Fetch it from another ledger."
        )


@dataclass(frozen=True)
class Usage:
    """How much of a store is in use. ``limit_bytes`` is 0 if the store has no limit."""

    store: str
    used_bytes: int
    limit_bytes: int

    @property
    def free_bytes(self) -> int:
        """What still fits into a store that has a limit."""
        return max(0, self.limit_bytes - self.used_bytes)

    @property
    def is_full(self) -> bool:
        """Whether so little is free that writes may fail at any time: 5 % of the limit, or 1 GiB if that is less."""
        return self.limit_bytes > 0 and self.free_bytes <= min(self.limit_bytes // 20, 1 << 30)


@dataclass(frozen=True)
class ReadingStores:
    """What a validator stores to read encrypted updates.

    Attributes:
        keys: Its private reading keys (PRIV-7).
        secrets: The secrets of the updates that it has read, or None if it keeps no secrets (PRIV-8).
        payloads: Its payloads, which are only needed here to forget updates.
        drop_sessions: Makes all readers forget the session secrets that deleted keys have opened (PRIV-7).
        release_updates: Called before keys or updates are deleted. It stores the vectors that the validator could
            otherwise restore only from settled updates, or raises TransientError.
    """

    keys: ReadingKeyStore
    secrets: SecretStore | None = None
    payloads: PayloadStore | None = None
    drop_sessions: Callable[[], None] = field(default=lambda: None)
    release_updates: Callable[[], None] = field(default=lambda: None)

    def drop_keys(self, below: int) -> None:
        """Delete the reading keys with lower numbers, after all secrets were stored durably.

        Raises:
            OSError: If the secrets cannot be flushed, or a key cannot be deleted.
            TransientError: If the validator still needs the updates that these keys open.
        """
        self.release_updates()
        if self.secrets is not None:
            self.secrets.flush()
        self.keys.drop(below)
        self.drop_sessions()

    def forget(self, is_forgotten: Callable[[bytes, int], bool]) -> None:
        """Delete the secrets and payloads of some updates.

        Args:
            is_forgotten: Returns whether to delete an update, given its trainer's key and its base height.

        Raises:
            OSError: If the disk fails.
            TransientError: If the validator still needs settled updates.
        """
        self.release_updates()
        if self.secrets is not None:
            self.secrets.forget(is_forgotten)
        if self.payloads is not None:
            headers = self.payloads.list_headers()
            self.payloads.drop([item.update_id for item in headers if is_forgotten(item.trainer, item.base_height)])
