"""Rebuild the lost store of a ledger from the log, from another ledger, from a run's directory or from an export.

Theory of operation: ``read_recorded`` yields each block with its core state from the source. Certificates, bodies
and states are checked before anything is written, so the source need not be trusted. Every step is idempotent: after
Ctrl-C, a crash or an outage, the same command continues where it stopped.
"""

import logging
from collections.abc import Callable, Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.grpc import BlobClient
from flobc.adapters.kafka import KafkaSettings
from flobc.adapters.redis.stores import LedgerStores
from flobc.chain.best_model import read_pruned_best
from flobc.chain.block_checks import require_same
from flobc.chain.genesis_file import require_usable
from flobc.chain.local_system_directory import find_model, is_system_directory, load_best, load_plan
from flobc.chain.model_history import build_entry
from flobc.chain.readers import ChainReader, open_chain
from flobc.chain.readers.remote_ledgers import open_kafka_log
from flobc.chain.round_observers import Progress
from flobc.chain.run_directory import load_genesis
from flobc.errors import DataError, RemoteProtocolError, UsageError, VerificationError
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.protocol.best_model import BestModel, choose_best, have_same_validators
from flobc.protocol.blocks import Block, Header
from flobc.protocol.consensus.state import decode_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.roles.light_client import LightClient, require_body
from flobc.protocol.roles.log_checkpoint import Checkpoint
from flobc.protocol.roles.optimizer_access import list_public_vectors

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Recorded:
    """A block with the encoded core state to which its header commits."""

    block: Block
    state: bytes


def read_recorded(reader: ChainReader) -> Iterator[Recorded]:
    """Yield every block with its core state (CHAIN-10).

    Ledgers store blocks and states. For other sources, blocks and states are computed from the log.

    Raises:
        DataError: A block, a state or a part of the log is missing.
        VerificationError: A stored block differs from the log.
    """
    oldest_block = reader.block(reader.first) if reader.height else None
    if oldest_block is not None and reader.state(oldest_block.header.state) is not None:
        yield from _read_served(reader)
    else:
        yield from _read_replayed(reader)


def _read_replayed(reader: ChainReader) -> Iterator[Recorded]:
    """Yield every block with its core state by replaying the log, and compare each with the stored block, if any."""
    state = reader.begin()
    closed_state = encode(state.core)
    for step in fold_log(state, reader.records()):
        state = step.after
        if step.is_recovery and step.before.height < state.height:
            raise DataError(
                f"The log lacks the blocks before block {state.height + 1}, because Kafka was lost. Rebuild from "
                "another ledger, or start this ledger with an empty store, which then begins at that block."
            )

        block = step.committed
        if block is not None:
            stored = reader.block(block.height) if block.height <= reader.height else None
            if stored is not None:
                require_same(block, stored)
            yield Recorded(block, closed_state)
        if step.closed is not None:  # a header commits to the state at which its round closed
            closed_state = encode(state.core)

    if state.height < reader.height:
        raise DataError(
            f"The log is incomplete: it ends at block {state.height}, but blocks up to {reader.height} are stored. "
            "Rebuild from a source with the whole log, or from another ledger."
        )


def _read_served(reader: ChainReader) -> Iterator[Recorded]:
    """Yield every block with its core state from a ledger, which stores both."""
    for height in range(reader.first, reader.height + 1):
        block = reader.block(height)
        if block is None:
            raise VerificationError(height, "CHAIN-8", "the ledger has later blocks, but not this block")

        state = reader.state(block.header.state)
        if state is None:
            raise DataError(f"The ledger has no state of block {height}; rebuild from another ledger, or from the log.")
        yield Recorded(block, state)


def open_rebuild_source(path: Path) -> ChainReader:
    """Open the source of a rebuild: an export, a run's directory or a system's directory.

    If the source is a system, only its Kafka must be running. If the log lacks its beginning, a validator must run too,
    and only the newest blocks are restored.

    Raises:
        DataError: There is no chain.
        TransientError: Kafka is needed and does not answer.
    """
    if not (path.is_dir() and is_system_directory(path)):
        return open_chain(path)

    genesis = require_usable(load_genesis(path), str(path))
    plan = load_plan(path)

    def fetch_checkpoint() -> Checkpoint | None:
        with closing(BlobClient(plan.validators, genesis=genesis)) as peers:
            return peers.get_checkpoint()

    return open_kafka_log(
        KafkaSettings(plan.kafka, "rebuild"),
        genesis,
        fetch_model=lambda digest: find_model(path, genesis, digest),
        fetch_checkpoint=fetch_checkpoint,
        best=load_best(path),
    )


@dataclass(frozen=True)
class RebuildReport:
    """The contents of a store after a rebuild.

    Attributes:
        chain: The chain id.
        height: The height of the newest block.
        head: The digest of its header.
        written: The number of new blocks.
        found: The number of blocks that were stored before.
        models: The number of whole models that the rebuild wrote or found, without moments.
    """

    chain: bytes
    height: int
    head: bytes
    written: int
    found: int
    models: int


def rebuild(reader: ChainReader, stores: LedgerStores, progress: Progress | None = None) -> RebuildReport:
    """Write a chain into a ledger's stores.

    Args:
        reader: The source, which need not be trusted.
        stores: Stores that are empty, or contain the beginning of the same chain.
        progress: Called after each block with its height and the newest known height.

    Returns:
        What the stores contain now.

    Raises:
        UsageError: The store contains another chain, or a block that differs from the source's.
        VerificationError: The source is invalid.
        DataError: A part of the source is missing.
        TransientError: The source or the store is unreachable.
    """
    return _Rebuild(reader, stores, progress).run()


class _Rebuild:
    """Copies the chain from one source to one store.

    The newest model becomes the store's snapshot. The newest height is known only after the last block was read, so
    each block waits for the next one. The last block is stored right after its model.
    """

    def __init__(self, reader: ChainReader, stores: LedgerStores, progress: Progress | None) -> None:
        self._source = reader
        self._stores = stores
        self._progress = progress
        self._genesis: Genesis = reader.genesis
        self._light_client = LightClient(reader.genesis)

        self._stored_height = stores.blocks.height
        self._num_written = 0
        self._stored_model_digests: set[bytes] = set()
        self._moment_digests: set[bytes] = set()

    def run(self) -> RebuildReport:
        """Copy all blocks, states and models that the stores lack."""
        self._require_same_chain()
        first_parent = self._skip_to_source_start()
        for digest in self._genesis.first_vectors:
            self._put_model(digest)

        best = read_pruned_best(self._source)
        newest = None
        for recorded in read_recorded(self._source):
            self._check(recorded)
            parent = first_parent if newest is None else newest.block
            previous_best, best = best, choose_best(best, parent.certified_header, recorded.block.certified_header)
            if previous_best is not None and best is not None and not have_same_validators(previous_best, best):
                self._stores.index.put_former_best(recorded.block.height, previous_best.block.header.model)
                self._put_best_model(previous_best)

            # Writing lags one block behind, so that the last block can be stored after its model.
            if newest is not None:
                self._write(newest)
            newest = recorded
            if self._progress is not None:
                self._progress(recorded.block.height, max(recorded.block.height, self._source.height))

        if self._source.checkpoint is not None:
            self._stores.checkpoints.put(self._source.checkpoint)
        if newest is not None:
            self._put_snapshot(newest.block.header)
            self._write(newest)
        if best is not None:
            self._put_best(best)

        height = self._light_client.head.height
        return RebuildReport(
            chain=get_chain_id(self._genesis),
            height=height,
            head=self._light_client.head_digest,
            written=self._num_written,
            found=height - self._source.first + 1 - self._num_written,
            models=len(self._stored_model_digests - self._moment_digests),
        )

    def _skip_to_source_start(self) -> Block:
        """Move the light client and the store past the old blocks that the source has deleted, if there are any.

        Returns:
            The parent of the source's oldest block. This is block 0 if the source has the whole chain.

        Raises:
            UsageError: Blocks are missing between the store's newest block and the source's oldest one.
        """
        start_state = self._source.begin()
        parent = start_state.head
        # The reconfigurations tell the light client which validators may certify a header.
        self._light_client.learn(start_state.reconfigurations)
        if parent.height == 0:  # the source has the whole chain
            return parent

        # The headers before the parent are deleted, so the light client accepts it by its certificate alone.
        self._light_client.jump(parent.header, parent.certificate)
        if 0 < self._stored_height < parent.height:
            raise UsageError(
                f"The store ends at block {self._stored_height}, but the source begins at block {parent.height + 1}. "
                "Use a source with the blocks between them, or run the same command with --wipe to delete the store."
            )

        # An empty store must know the header to which its first block will link.
        self._stores.blocks.begin(parent.header)
        self._stored_height = self._stores.blocks.height
        return parent

    def _put_best(self, best: BestModel) -> None:
        """Write the best model, unless the store knows a better one (CHAIN-35)."""
        stored_best = self._stores.index.get_best()
        best = choose_best(stored_best, best.block, best.child) or best
        if best != stored_best:
            self._stores.index.put_best(best)
        self._put_best_model(best)

    def _put_best_model(self, best: BestModel) -> None:
        if not self._put_model(best.block.header.model):
            logger.warning(
                "The source does not have the best model, of height %d; to restore it, run the same command with "
                "another ledger or an export.",
                best.height,
            )

    def _put_snapshot(self, header: Header) -> None:
        """Write the newest block's model, which the source must have, and the server optimiser's state if it has it."""
        self._stores.index.put(build_entry(header))
        if not self._put_model(header.model):
            raise DataError(
                f"The source does not have the model {header.model.hex()[:12]} of the newest block {header.height}. "
                "All earlier blocks are written. Start a validator or ledger that has the model and run the same "
                "command again."
            )

        _model, *optimizer_state = list_public_vectors(self._genesis.params, header)
        for digest in optimizer_state:
            self._moment_digests.add(digest)
            self._put_model(digest)

    def _check(self, recorded: Recorded) -> None:
        """Check certificate, body and state of a block (CHAIN-6..CHAIN-8, CHAIN-10)."""
        block = recorded.block
        self._light_client.accept(block.header, block.certificate)
        require_body(block)

        try:
            decode_state(recorded.state, block.header.state)
        except RemoteProtocolError as error:
            raise VerificationError(
                block.height, error.rule, "the state in the source does not match the block's header"
            ) from error

    def _write(self, recorded: Recorded) -> None:
        """Append a block and its state to the store. If the store has this height, check that the blocks are equal."""
        block = recorded.block
        if block.height <= self._stored_height:
            self._require_equal(block)
            if not _is_stored(lambda: self._stores.states.get(block.header.state)):
                self._stores.states.put(block.header.state, recorded.state)
            return

        self._stores.states.put(block.header.state, recorded.state)
        if self._stores.blocks.append(block):
            self._stored_height = block.height
            self._num_written += 1
        else:  # a ledger may have written it in the meantime
            self._stored_height = self._stores.blocks.height
            self._require_equal(block)

    def _require_equal(self, block: Block) -> None:
        """Check that the store has exactly this block of the source at the block's height."""
        try:
            stored_block = self._stores.blocks.get(block.height)
        except DataError as error:
            raise UsageError(
                f"The store is damaged ({error}) Run the same command with --wipe to delete and rebuild it."
            ) from error

        if stored_block != block:
            raise UsageError(
                f"Block {block.height} in the store differs from block {block.height} in the source, so one of them is "
                "wrong. Verify both (flobc verify). If the store is wrong, run the same command with --wipe to delete "
                "and rebuild it."
            )

    def _require_same_chain(self) -> None:
        oldest_block = self._stores.blocks.get(self._stores.blocks.first) if self._stored_height else None
        chain_id = get_chain_id(self._genesis)
        if oldest_block is not None and oldest_block.header.chain != chain_id:
            raise UsageError(
                f"The store holds chain {oldest_block.header.chain.hex()[:12]}, not {chain_id.hex()[:12]}; choose "
                "another store."
            )

    def _put_model(self, digest: bytes) -> bool:
        """Write a model unless the store has it. Return whether the store has it now."""
        if digest in self._stored_model_digests:
            return True

        if not _is_stored(lambda: self._stores.models.get(digest)):
            model = self._source.model(digest)
            if model is None:
                return False
            if compute_model_digest(model, self._genesis.model.chunk_size) != digest:
                raise DataError(
                    f"The model {digest.hex()[:12]} in the source is damaged, because its content has another "
                    "digest; use another source."
                )
            self._stores.models.put(digest, model)

        self._stored_model_digests.add(digest)
        return True


def _is_stored(get: Callable[[], object]) -> bool:
    """Return whether the store has an undamaged value. A damaged value counts as missing, so it is written again."""
    try:
        return get() is not None
    except DataError:
        return False
