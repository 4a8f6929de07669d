"""The interface through which all code reads a chain, wherever the chain is stored."""

import itertools
import threading
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TYPE_CHECKING

from flobc.adapters.filesystem.stores import encode_model
from flobc.errors import DataError, FlobcError, RemoteProtocolError
from flobc.ports.object_store import ObjectStore
from flobc.ports.pulse import STOPPED, Pulse
from flobc.ports.stores import Payload
from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import EMPTY_BODY, Block, CertifiedHeader
from flobc.protocol.configuration import Configuration, get_first_configuration
from flobc.protocol.consensus.state import ChainState, CoreState, build_initial_state, decode_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.identity import Identity
from flobc.protocol.roles.light_client import LightClient
from flobc.protocol.roles.log_checkpoint import Checkpoint, resume
from flobc.protocol.versions import is_current_protocol

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

STUDY = "study.json"
"""The name of a study's proof in a directory, an export and a model's folder."""
POLL_S = 0.5
"""Time between two checks of stored files for new blocks."""
PAUSE_FACTOR = 4
MAX_PAUSE_S = 5.0
"""After each check, wait 4 times as long as the check took, at most 5 s.

Each check starts at the beginning of the log. Without this pause, a long log would keep a CPU core busy.
"""


@dataclass(frozen=True)
class SeenBlock:
    """A block that ``ChainReader.follow`` yields. It has not been verified.

    Attributes:
        block: the block. Its body is empty if it was not asked for, or is ``missing``.
        core: the core state to which the header commits, or None if it was not asked for or is not available.
        missing: why the body that was asked for is not available; otherwise None.
    """

    block: Block
    core: CoreState | None = None
    missing: str | None = None


class ChainReader(ABC):
    """Reads a chain: its genesis, log and blocks, and the payloads and models that were not deleted.

    A subclass overrides the methods for what its location stores. By default, they find nothing.

    A reader is a snapshot: ``height`` and ``checkpoint`` stay as they were when it was opened, even if the chain grows
    or is pruned. Only ``follow``, ``follow_blocks``, ``reopen`` and the methods named ``read_...`` see the chain as it
    is now.

    Nothing that a reader returns is trusted; ``verify_chain`` checks it. Every method that reads raises DataError if
    the data is damaged, and TransientError if a server does not answer. Data that is not stored is not an error.

    Args:
        name: where the chain is stored, for messages.
        genesis: the chain's genesis.
        height: the height of the newest stored block, or 0. Blocks below it may be missing.
        checkpoint: where blocks and records begin if older ones were deleted; None if the whole chain is stored.

    Attributes:
        keys: keys of validators that are stored beside the chain. They decrypt its updates.
        secrets: secrets of encrypted updates, by update id, that the owner of a key has passed on.
        end: in a part of an archive, the checkpoint of the newest block, at which the next part begins.
        lost: in a part of an archive, the heights before it that were deleted before anything archived them.
        archive_fault: why archived blocks before the first one are left out, if they should be there.
        torn_bytes: the size of an incomplete record at the log's end. Known after ``records`` was read to the end.
    """

    has_log = True
    """Whether this kind of location stores the log. Ledgers do not, and neither do exports from them."""
    is_excerpt = False
    """Whether the chain may have grown after ``height`` was read. If so, the log can contain later blocks too."""
    is_served = False
    """Whether servers send the models, which they may have to compute first."""
    has_states = False
    """Whether this kind of location stores the core state of each block. Otherwise they are computed from the log."""
    checkpoint: Checkpoint | None = None

    def __init__(self, name: str, genesis: Genesis, height: int, checkpoint: Checkpoint | None = None) -> None:
        self.name = name
        self.genesis = genesis
        self.height = height
        if checkpoint is not None:  # a subclass may read it only when it is needed
            self.checkpoint = checkpoint

        self.keys: Sequence[Identity] = ()
        self.secrets: Mapping[bytes, bytes] = {}
        self.end: Checkpoint | None = None
        self.lost = range(0)
        self.archive_fault: FlobcError | None = None
        self.torn_bytes = 0
        self._closed = threading.Event()

    def records(self) -> Iterator[bytes]:
        """Yield the log's records in order, from the checkpoint on if there is one."""
        return iter(())

    def block(self, height: int) -> Block | None:
        """Return the block at this height with its body, or None if it is not stored."""
        return None

    def payload(self, update: bytes) -> Payload | None:
        """Return the payload of the update with this id, or None if it is not stored."""
        return None

    @abstractmethod
    def model(self, digest: bytes) -> Vector | None:
        """Return the model with this digest as a float32 vector of shape (D,), or None if it is not stored."""

    def has_model(self, digest: bytes) -> bool:
        """Return whether a model may be stored. A subclass that must read it to find out says yes."""
        return True

    def encoded_model(self, digest: bytes) -> memoryview | None:
        """Return a stored model as little-endian float32 bytes, or None."""
        model = self.model(digest)
        return None if model is None else encode_model(model)

    def state(self, digest: bytes) -> bytes | None:
        """Return the encoded core state with this digest, or None if it is not stored.

        States can be computed again from a complete log.
        """
        return None

    def tests(self) -> dict[int, dict[str, float]]:
        """Return the loss and the metrics of each tested model by name, by the height of its block.

        Values that are not finite are left out. Nobody signs these results, so a study's chain has none (CHAIN-46).
        """
        return {}

    def list_former_best(self) -> dict[int, bytes]:
        """Return the best models of former validators, as far as they are known. See ``ModelIndex``."""
        return {}

    def get_archive(self) -> ObjectStore | None:
        """Return the archive that this location's servers offer, or None. ``join_archive`` adds its blocks."""
        return None

    def list_files(self) -> Iterable[str]:
        """Return the paths of all files at this location, if it has the layout of an export (CHAIN-41)."""
        return ()

    def has_other_bytes(self) -> bool:
        """Return whether this location is one file, which may hold more than its entries."""
        return False

    @cached_property
    def study_proof(self) -> bytes | None:
        """The unchecked content of ``study.json``, or None. ``flobc.study_proof.chain_study`` checks and reads it."""
        return None

    def choose_study_proof(self, check: Callable[[bytes], object]) -> bytes | None:
        """Return ``study_proof``. If servers have different ones, first drop those for which ``check`` raises."""
        return self.study_proof

    @abstractmethod
    def _open_again(self) -> ChainReader:
        """Return a new reader of whatever is stored at the same location now."""

    @property
    def first(self) -> int:
        """The height of the oldest block that is surely stored."""
        return 1 if self.checkpoint is None else self.checkpoint.height

    def begin(self) -> ChainState:
        """Return the state of the chain before the first of ``records``.

        Raises:
            VerificationError: The checkpoint is not proved.
        """
        return build_start_state(self.genesis, self.checkpoint)

    @cached_property
    def light_client(self) -> LightClient:
        """Checks any header of this chain. It fetches the reconfigurations that it needs from this reader."""
        return LightClient(self.genesis, self.find_reconfiguration)

    def find_reconfiguration(self, height: int) -> CertifiedHeader | None:
        """Return the unchecked reconfiguration at this height, even if it is newer than this snapshot, or None."""
        if self.checkpoint is not None and height < self.checkpoint.height:
            return self.checkpoint.find_reconfiguration(height)
        block = self.block(height) if height <= self.height else self.read_block(height)
        return None if block is None else block.certified_header

    def find_configuration(self) -> Configuration:
        """Return the validators and params that are in force after the newest stored block.

        Raises:
            VerificationError: A reconfiguration is not certified.
        """
        block = self.block(self.height) if self.height > 0 else None
        if block is None or not (block.header.configured_at or block.header.next_configuration):
            return get_first_configuration(self.genesis)

        self.light_client.require_certified(block.header, block.certificate)
        return self.light_client.get_configuration(block.height + 1)

    def get_log_id(self) -> bytes:
        """Return the id of the log's topic, to which the offsets of checkpoints refer; empty for logs in files."""
        return b""

    def get_log_start(self) -> int:
        """Return the offset of the oldest record. It can be before the checkpoint's."""
        return 0 if self.checkpoint is None else self.checkpoint.offset

    def records_from(self, offset: int) -> Iterator[bytes]:
        """Yield the log's records from this offset on. It must not be before ``get_log_start``."""
        return itertools.islice(self.records(), offset - self.get_log_start(), None)

    def has_block(self, block: Block) -> bool:
        """Return whether exactly this block is stored. A subclass may compare bytes, which is faster than decoding."""
        return self.block(block.height) == block

    def require_block(self, height: int) -> Block:
        """Return the unchecked block at this height.

        Raises:
            DataError: The block is not stored.
        """
        block = self.block(height)
        if block is None:
            raise DataError(f"Block {height} is missing in {self.name}; use another ledger or copy of the chain.")
        return block

    def reopen(self) -> ChainReader:
        """Open a snapshot of the chain as it is now.

        Returns:
            A new reader, which the caller must close. This reader is unchanged.

        Raises:
            DataError: The chain is gone, or another chain has replaced it.
        """
        reader = self._open_again()
        if reader.genesis != self.genesis:
            reader.close()
            raise DataError(
                f"{self.name} has chain {get_chain_id(reader.genesis).hex()[:12]}, not chain "
                f"{get_chain_id(self.genesis).hex()[:12]}; check the path or the addresses, and start again."
            )
        return reader

    def read_height(self) -> int:
        """Return the height of the newest block that is stored now."""
        with closing(self.reopen()) as reader:
            return reader.height

    def read_first(self) -> int:
        """Return the height of the oldest block that is stored now.

        Raises:
            VerificationError: A ledger names a block that is not certified.
        """
        with closing(self.reopen()) as reader:
            return reader.first

    def read_block(self, height: int) -> Block | None:
        """Return a block that is stored now, with its body, or None. Several threads may call this at once."""
        with closing(self.reopen()) as reader:
            return reader.block(height)

    def read_headers(self, height: int, limit: int) -> list[Block]:
        """Return up to ``limit`` consecutive blocks from ``height`` on, with certificates and empty bodies."""
        headers = []
        with closing(self.reopen()) as reader:
            for number in range(height, min(height + limit, reader.height + 1)):
                block = reader.block(number)
                if block is None:
                    break
                headers.append(replace(block, body=EMPTY_BODY))
        return headers

    def read_core(self, block: Block) -> CoreState | None:
        """Return a block's stored core state, or None if it is missing or damaged. Web pages can do without it."""
        try:
            data = self.state(block.header.state)
            return None if data is None else decode_state(data, block.header.state)
        except DataError, RemoteProtocolError:
            return None

    def read_kept_best(self) -> BestModel | None:
        """Return the unchecked headers of the best model, if they are kept apart from the blocks."""
        return None

    def read_pulse(self) -> Pulse:
        """Return whether and how fast the chain grows now. Any thread may call this."""
        return STOPPED

    def read_tests(self) -> dict[int, dict[str, float]]:
        """Return ``tests`` as they are stored now."""
        with closing(self.reopen()) as reader:
            return reader.tests()

    def follow(self, height: int, *, bodies: bool = True, states: bool = False) -> Iterator[SeenBlock]:
        """Yield the stored blocks in order, and then each new one, until another thread closes this reader.

        Args:
            height: the first block to yield; not below ``read_first()``.
            bodies: whether to read the bodies. Without them, a ledger needs no request per block.
            states: whether to add the core state of each block to its body. A chain of an earlier protocol version
                has none, because only its own rules can compute them.

        Raises:
            DataError: A block is missing, or another chain has replaced the stored files.
            TransientError: No ledger answers. The caller can follow again from the next height.
        """
        replay = _StateReplay()
        states = states and is_current_protocol(self.genesis.version)
        while not self._closed.is_set():
            start_s = time.thread_time()
            with closing(self.reopen()) as reader:
                needs_cores = bodies and states and reader.height >= height
                cores = replay.advance(reader) if needs_cores and not reader.has_states else {}
                for number in range(max(height, reader.first), reader.height + 1):
                    block = reader.require_block(number)
                    core = reader.read_core(block) if needs_cores and reader.has_states else cores.pop(number, None)
                    yield SeenBlock(block if bodies else replace(block, body=EMPTY_BODY), core)
                height = max(height, reader.height + 1)

            pause_s = min(PAUSE_FACTOR * (time.thread_time() - start_s), MAX_PAUSE_S)
            self._closed.wait(max(POLL_S, pause_s))

    def follow_blocks(self, height: int) -> Iterator[Block]:
        """Yield the blocks of ``follow`` with their bodies.

        Raises:
            DataError: A block is missing, or only its body.
        """
        for seen in self.follow(height):
            if seen.missing is not None:
                raise DataError(f"Block {seen.block.height} is missing at {self.name}: {seen.missing}.")
            yield seen.block

    def close(self) -> None:
        """Close all files and connections. This ends a running ``follow``."""
        self._closed.set()


def build_start_state(genesis: Genesis, checkpoint: Checkpoint | None) -> ChainState:
    """Return the state at a checkpoint, or else at the genesis.

    Raises:
        VerificationError: The checkpoint is not proved.
    """
    return build_initial_state(genesis) if checkpoint is None else resume(genesis, checkpoint)


class _StateReplay:
    """Computes core states from a growing log, because files do not store them."""

    def __init__(self) -> None:
        self._state: ChainState | None = None
        self._records = 0
        self._cores: dict[int, CoreState] = {}

    def advance(self, reader: ChainReader) -> dict[int, CoreState]:
        """Apply the records added since the last call. Return the core states of the reader's new blocks by height."""
        if self._state is None:
            self._state = reader.begin()

        for step in fold_log(self._state, itertools.islice(reader.records(), self._records, None)):
            self._records += 1
            self._state = step.after
            if step.closed is not None:
                self._cores[step.closed.height] = step.after.core

        # A round closes before its block is stored, so the newest state may have to wait for the next call.
        return {height: self._cores.pop(height) for height in list(self._cores) if height <= reader.height}
