"""The ledger's stores in Redis: certified blocks, core states, steps, and models in chunks.

Keys of blocks, after the chain's prefix::

    head            "HEIGHT HEADER_DIGEST"; missing if the chain has only its genesis
    block:HEIGHT    SHA-256 of the rest, then the encoded entry
    body:...        a paged value (``large_values.py``), written before the head refers to it
    first           height of the oldest block; missing if no block was deleted
    checkpoints     hash: height -> SHA-256 of the rest, then the encoded checkpoint
    model:..., step:...   paged values by digest
    models          hash: height -> the encoded ``ModelEntry``
"""

import dataclasses
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, nullcontext, suppress
from dataclasses import dataclass
from hashlib import sha256

import numpy as np

from flobc.adapters.redis.client import RETRY_DELAY_S, RedisCommands
from flobc.adapters.redis.large_values import PagedValues
from flobc.errors import DataError, RemoteProtocolError, TransientError
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.task import Vector
from flobc.ports.stores import (
    CheckpointStore,
    ModelEntry,
    ModelIndex,
    ModelStore,
    PrunedBlocks,
    StateStore,
    StepStore,
    require_state,
)
from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import EMPTY_BODY, Block, Body, Header, compute_header_digest
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.merkle import compute_step_digest
from flobc.protocol.roles.log_checkpoint import Checkpoint
from flobc.protocol.versions import PROTOCOL_VERSION

PAGE_BYTES = 512 * 1024
_APPENDED = 1
_BEHIND = 0
_BODY_LOST = -1

# Stores a block's entry and moves the head, if the head is still the block's parent and the body is stored.
# KEYS: 1 the head, 2 the block's entry, 3 the hash that lists the complete bodies.
# ARGV: 1 the genesis's head, 2 the parent's head, 3 the new head, 4 the entry with its checksum, 5 the body's name.
_APPEND = f"""
local head = redis.call('GET', KEYS[1]) or ARGV[1]
if head ~= ARGV[2] then return {_BEHIND} end
if redis.call('HEXISTS', KEYS[3], ARGV[5]) == 0 then return {_BODY_LOST} end
redis.call('SET', KEYS[2], ARGV[4])
redis.call('SET', KEYS[1], ARGV[3])
return {_APPENDED}
"""

# Deletes a block's entry if it is the oldest one, and returns 1 if it did.
# KEYS: 1 the oldest block's height, 2 the block's entry.
# ARGV: 1 the block's height, 2 the next height.
_DROP = """
if (redis.call('GET', KEYS[1]) or '1') ~= ARGV[1] then return 0 end
redis.call('UNLINK', KEYS[2]) -- first, because a full server refuses SET unless the script has already freed something
redis.call('SET', KEYS[1], ARGV[2])
return 1
"""

# Moves the head over a gap, unless another replica has moved it, and returns 1 if it did.
# KEYS: 1 the head, 2 the oldest block's height.
# ARGV: 1 the genesis's head, 2 the expected head, 3 the new head, 4 the height after the new head.
_BEGIN = """
local head = redis.call('GET', KEYS[1]) or ARGV[1]
if head ~= ARGV[2] then return 0 end
redis.call('SET', KEYS[1], ARGV[3])
redis.call('SET', KEYS[2], ARGV[4])
return 1
"""


@dataclass(frozen=True)
class _Entry:
    """An encoded block with an empty body, and the SHA-256 of the encoded body, which is stored separately."""

    block: bytes
    body: bytes


@dataclass(frozen=True)
class EncodedBlock:
    """A block as it is stored: the encoded block with an empty body, and the encoded body."""

    without_body: bytes
    body: bytes


MAX_DIGITS = 20
"""Number of digits of the largest possible height."""


class RedisBlocks:
    """Certified blocks in Redis. Several ledgers may append at once; Redis accepts the first block at each height.

    Every method may raise TransientError.
    """

    def __init__(self, client: RedisCommands, genesis_header_digest: bytes) -> None:
        self._client = client
        self._genesis_head = _format_head(0, genesis_header_digest)
        self._bodies = PagedValues(client, "body", PAGE_BYTES)
        self._append = client.prepare(_APPEND)
        self._drop = client.prepare(_DROP)
        self._begin = client.prepare(_BEGIN)

    def append(self, block: Block) -> bool:
        """Append the block if the newest block is its parent.

        Returns:
            True if this call stored the block, and False if the newest stored block is not its parent.

        Raises:
            TransientError: If Redis is unreachable, or has lost the block's body or its answer. After a lost answer,
                the block may be stored or not.
        """
        parent_head = _format_head(block.height - 1, block.header.parent)
        if self._read_head() != parent_head.encode():
            return False

        # The body comes first, so that the head never refers to a block that is not complete.
        body = encode(block.body)
        body_digest = sha256(body).digest()
        body_name = _format_body_name(block.height, body_digest)
        self._bodies.put(body_name, body)

        # The script compares the head again, because another replica may have moved it meanwhile.
        encoded_entry = encode(dataclasses.replace(block, body=EMPTY_BODY)) + body_digest
        entry_with_checksum = sha256(encoded_entry).digest() + encoded_entry
        new_head = _format_head(block.height, compute_header_digest(block.header))
        complete_bodies_key = self._bodies.held
        keys = [self._client.key("head"), self._get_key(block.height), complete_bodies_key]
        outcome = self._append(keys, [self._genesis_head, parent_head, new_head, entry_with_checksum, body_name])

        if outcome == _BODY_LOST:
            raise TransientError(
                f"Redis at {self._client.address} lost the body of block {block.height} before its head was written; "
                "append the block again.",
                RETRY_DELAY_S,
            )
        if outcome == _BEHIND:
            self._forget_unused_body(block.height, body_digest)
        return bool(outcome == _APPENDED)

    def get(self, height: int) -> Block | None:
        """Return the block at this height, or None.

        Raises:
            DataError: If it is damaged, or missing below the head.
        """
        stored = self.get_encoded(height)
        if stored is None:
            return None

        try:
            return dataclasses.replace(decode(Block, stored.without_body), body=decode(Body, stored.body))
        except RemoteProtocolError as error:
            raise self._build_damage_error(height, str(error)) from error

    def get_encoded(self, height: int) -> EncodedBlock | None:
        """Return the bytes of the block at this height, or None.

        Raises:
            DataError: If they are damaged, or missing below the head.
        """
        entry = self._read_entry(height)
        if entry is None:
            return None

        data = self._bodies.get(_format_body_name(height, entry.body))
        if data is None:
            raise self._build_damage_error(height, "its body is missing")
        if sha256(data).digest() != entry.body:
            raise self._build_damage_error(height, "its body has another digest")
        return EncodedBlock(entry.block, bytes(data))

    @property
    def height(self) -> int:
        """The newest block's height.

        Raises:
            DataError: If the head is damaged.
        """
        return self._parse_height(self._client.call("GET", self._client.key("head")))

    @property
    def first(self) -> int:
        """The height of the oldest stored block, or of the next block to append if there is none."""
        return int(self._client.call("GET", self._client.key("first")) or 1)

    def drop(self, height: int) -> None:
        """Delete the oldest block if it has this height."""
        try:
            entry = self._read_entry(height)
        except DataError:
            entry = None  # the body cannot be deleted, because only the damaged entry had its name

        is_dropped = self._drop([self._client.key("first"), self._get_key(height)], [height, height + 1])
        if is_dropped and entry is not None:
            self._bodies.forget(_format_body_name(height, entry.body))

    def begin(self, parent: Header) -> None:
        """Make the store continue after the block with the header ``parent``, and delete all stored blocks.

        This does nothing if the store has already reached that block's height.
        """
        head = self._read_head()
        height = self._parse_height(head)
        if height >= parent.height:
            return

        for old_height in range(self.first, height + 1):
            self.drop(old_height)

        keys = [self._client.key("head"), self._client.key("first")]
        new_head = _format_head(parent.height, compute_header_digest(parent))
        self._begin(keys, [self._genesis_head, head, new_head, parent.height + 1])

    def _read_head(self) -> bytes:
        head: bytes | None = self._client.call("GET", self._client.key("head"))
        return head or self._genesis_head.encode()

    def _parse_height(self, head: bytes | None) -> int:
        number, _, digest = (self._genesis_head.encode() if head is None else head).partition(b" ")
        if not number.isdigit() or len(number) > MAX_DIGITS or len(digest) != 64:
            raise DataError(
                f"The chain's head in Redis at {self._client.address} is damaged; rebuild the store from the log."
            )
        return int(number)

    def _get_key(self, height: int) -> str:
        return self._client.key("block", height)

    def _read_entry(self, height: int) -> _Entry | None:
        """Return a block without its body, or None if the store does not cover this height.

        Raises:
            DataError: If the entry is damaged, or missing between the oldest and the newest block.
        """
        if height < 1:
            return None

        data, head, first = self._client.call(
            "MGET", self._get_key(height), self._client.key("head"), self._client.key("first")
        )
        if data is None:
            if int(first or 1) <= height <= self._parse_height(head):
                raise self._build_damage_error(height, "it is missing, but the head refers to it")
            return None

        checksum, encoded_entry = data[:32], data[32:]
        if sha256(encoded_entry).digest() != checksum:
            raise self._build_damage_error(height, "it has another digest")
        return _Entry(encoded_entry[:-32], encoded_entry[-32:])

    def _forget_unused_body(self, height: int, digest: bytes) -> None:
        """Delete the body that this replica wrote, because another replica stored its block first.

        Keep the body if the other replica's block uses it.
        """
        entry = self._read_entry(height)
        if entry is not None and entry.body != digest:
            self._bodies.forget(_format_body_name(height, digest))

    def _build_damage_error(self, height: int, why: str) -> DataError:
        return DataError(
            f"Block {height} in Redis at {self._client.address} is damaged ({why}); rebuild the store from the log."
        )


def _format_head(height: int, digest: bytes) -> str:
    return f"{height} {digest.hex()}"


def _format_body_name(height: int, digest: bytes) -> str:
    return f"{height}:{digest.hex()}"


class RedisModels:
    """Models in chunks. Each key holds ``chunk_size`` coordinates as little-endian float32.

    Several replicas may write at once. A replica that lags behind may call ``keep_only`` and delete models that another
    replica has just stored. It stores them again when it reaches their block. Every method may raise TransientError.
    """

    def __init__(self, client: RedisCommands, chunk_size: int, version: int = PROTOCOL_VERSION) -> None:
        self._address = client.address
        self._chunk_size = chunk_size
        self._version = version
        self._values = PagedValues(client, "model", 4 * chunk_size)

    def put(self, digest: bytes, model: Vector) -> None:
        """Store a model of shape (D,). Readers see it once its last chunk is stored."""
        self._values.put(digest.hex(), np.ascontiguousarray(model, dtype="<f4").data.cast("B"))

    def get(self, digest: bytes) -> Vector | None:
        """Return a model of shape (D,), or None.

        Raises:
            DataError: If its chunks do not match its digest.
        """
        data = self._values.get(digest.hex())
        if data is None:
            return None

        if len(data) % 4 == 0:  # a whole number of float32 values
            model = np.frombuffer(data, dtype="<f4").astype(np.float32, copy=False)
            if compute_model_digest(model, self._chunk_size, self._version) == digest:
                return model
        raise DataError(
            f"The model {digest.hex()} in Redis at {self._address} is damaged: its chunks have another Merkle root; "
            "fetch it from another ledger or a validator."
        )

    def has(self, digest: bytes) -> bool:
        """Return whether all chunks of a model are stored, without reading them."""
        return self._values.has(digest.hex())

    def keep_only(self, digests: frozenset[bytes]) -> None:
        """Delete all models except these. Also delete the incomplete models of crashed writers."""
        self._values.keep_only(frozenset(digest.hex() for digest in digests))


class RedisSteps:
    """Encoded steps by digest; otherwise like ``RedisModels``."""

    def __init__(self, client: RedisCommands) -> None:
        self._address = client.address
        self._values = PagedValues(client, "step", PAGE_BYTES)

    def put(self, digest: bytes, step: bytes) -> None:
        """Store a step."""
        self._values.put(digest.hex(), step)

    def get(self, digest: bytes) -> bytes | None:
        """Return a step, or None.

        Raises:
            DataError: If it does not match its digest.
        """
        data = self._values.get(digest.hex())
        if data is None:
            return None

        step = bytes(data)
        if compute_step_digest(step) != digest:
            raise DataError(
                f"The step {digest.hex()} in Redis at {self._address} is damaged: its digest is wrong; fetch it from "
                "another ledger or a validator."
            )
        return step

    def has(self, digest: bytes) -> bool:
        """Return whether a whole step is stored, without reading it."""
        return self._values.has(digest.hex())

    def keep_only(self, digests: frozenset[bytes]) -> None:
        """Delete all steps except these."""
        self._values.keep_only(frozenset(digest.hex() for digest in digests))


class RedisModelIndex:
    """Entries by height. Several replicas may write at once. Every method may raise TransientError."""

    def __init__(self, client: RedisCommands) -> None:
        self._client = client
        self._key = client.key("models")
        self._best_key = client.key("best")
        self._former_best_key = client.key("former-best")

    def put(self, entry: ModelEntry) -> None:
        """Store an entry."""
        self._client.call("HSET", self._key, entry.height, encode(entry))

    def list_entries(self) -> list[ModelEntry]:
        """Return all entries that can be decoded, in ascending order of height."""
        entries = self._decode_all(ModelEntry, self._key)  # a damaged entry only causes a new snapshot
        return sorted((entry for entry in entries if entry.vectors), key=lambda entry: entry.height)

    def drop(self, below: int) -> None:
        """Delete the entries with lower heights."""
        self._drop(self._key, below)

    def put_best(self, best: BestModel) -> None:
        """Store which model is best, unless a higher one is stored."""
        self._client.call("HSET", self._best_key, best.height, encode(best))
        self._drop(self._best_key, best.height)

    def get_best(self) -> BestModel | None:
        """Return which model is best, or None if nothing can be decoded."""
        candidates = self._decode_all(BestModel, self._best_key)  # without any, the comparison begins again
        return max(candidates, key=lambda best: best.height, default=None)

    def put_former_best(self, height: int, model: bytes) -> None:
        """Store the digest of the model that was best until other validators measured the block at this height."""
        self._client.call("HSET", self._former_best_key, height, model)

    def list_former_best(self) -> dict[int, bytes]:
        """Return what ``put_former_best`` has stored."""
        heights = self._client.call("HKEYS", self._former_best_key)
        return {int(height): self._client.call("HGET", self._former_best_key, height) for height in heights}

    def get_encoded_best(self) -> bytes | None:
        """Return the bytes of the highest entry that says which model is best, or None."""
        heights = self._client.call("HKEYS", self._best_key)
        return self._client.call("HGET", self._best_key, max(heights, key=int)) if heights else None

    def _decode_all[T](self, kind: type[T], key: str) -> Iterator[T]:
        for data in self._client.call("HVALS", key):
            with suppress(RemoteProtocolError):
                yield decode(kind, data)

    def _drop(self, key: str, below: int) -> None:
        old_heights = [height for height in self._client.call("HKEYS", key) if int(height) < below]
        if old_heights:
            self._client.call("HDEL", key, *old_heights)


class RedisStates:
    """Encoded core states by digest. Several replicas may write at once. Every method may raise TransientError."""

    def __init__(self, client: RedisCommands) -> None:
        self._client = client

    def put(self, digest: bytes, state: bytes) -> None:
        """Store an encoded state."""
        self._client.call("SET", self._client.key("state", digest.hex()), state)

    def get(self, digest: bytes) -> bytes | None:
        """Return the encoded state with this digest, or None.

        Raises:
            DataError: If the stored data is damaged.
        """
        state = self._client.call("GET", self._client.key("state", digest.hex()))
        if state is None:
            return None

        require_state(digest, state, f"Redis at {self._client.address}")
        return bytes(state)

    def drop(self, digest: bytes) -> None:
        """Delete a state, if it is stored."""
        self._client.call("UNLINK", self._client.key("state", digest.hex()))


class RedisCheckpoints:
    """Checkpoints by height. Several replicas may write at once. Every method may raise TransientError."""

    def __init__(self, client: RedisCommands) -> None:
        self._client = client
        self._key = client.key("checkpoints")

    def put(self, checkpoint: Checkpoint) -> None:
        """Store a checkpoint."""
        data = encode(checkpoint)
        self._client.call("HSET", self._key, checkpoint.height, sha256(data).digest() + data)

    def get(self, height: int) -> Checkpoint | None:
        """Return the checkpoint at this height, or None.

        Raises:
            DataError: If it is damaged.
        """
        data = self.get_encoded(height)
        return None if data is None else decode(Checkpoint, data)

    def get_encoded(self, height: int) -> bytes | None:
        """Return the bytes of the checkpoint at this height, or None.

        Raises:
            DataError: If they are damaged.
        """
        data: bytes | None = self._client.call("HGET", self._key, height)
        if data is None:
            return None

        checksum, encoded_checkpoint = data[:32], data[32:]
        if sha256(encoded_checkpoint).digest() != checksum:
            raise DataError(f"The checkpoint {height} in Redis at {self._client.address} is damaged; use another one.")
        return encoded_checkpoint

    def list_heights(self) -> list[int]:
        """Return the heights of all checkpoints in ascending order."""
        return sorted(int(height) for height in self._client.call("HKEYS", self._key))

    def drop(self, height: int) -> None:
        """Delete a checkpoint, if it is stored."""
        self._client.call("HDEL", self._key, height)


@dataclass(frozen=True)
class LedgerStores:
    """All stores of a ledger in Redis. Writes that depend on each other belong in one ``with in_order()``.

    Each read of ``models`` gives a new array, which the reader may overwrite.
    """

    blocks: PrunedBlocks
    states: StateStore
    models: ModelStore
    checkpoints: CheckpointStore
    steps: StepStore
    index: ModelIndex
    in_order: Callable[[], AbstractContextManager[None]] = nullcontext


def build_stores(client: RedisCommands, genesis: Genesis) -> LedgerStores:
    """Return the chain's stores in Redis. This does not connect to the server."""
    return LedgerStores(
        blocks=RedisBlocks(client, build_initial_state(genesis).head_digest),
        states=RedisStates(client),
        models=RedisModels(client, genesis.model.chunk_size, genesis.version),
        checkpoints=RedisCheckpoints(client),
        steps=RedisSteps(client),
        index=RedisModelIndex(client),
        in_order=client.on_one_connection,
    )


def get_prefix(genesis: Genesis) -> str:
    """Return the prefix of all keys of this chain in Redis."""
    return f"flobc:{get_chain_id(genesis).hex()[:16]}"
