"""Keeps a validator's certified vectors: it decides when they are stored, deletes old ones, and serves them.

Theory of operation: with a large model, the newest vectors are only in the first worker's memory. A round's updates are
on the disk before the validator's ready, so a new worker can replay the journal. Checkpoints are written after a block,
while trainers train (:mod:`flobc.chain.validator_journal`).
"""

import logging
import threading
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.adapters.filesystem.stores import FilePayloads, FileSteps
from flobc.chain.validator_journal import (
    LATE_ROUNDS,
    CertifiedRound,
    Journal,
    ValidatorModels,
)
from flobc.errors import FlobcError, TransientError
from flobc.host.process_memory import FLOAT32_BYTES
from flobc.node.retention import CHECKPOINT_ROUNDS, is_large
from flobc.ports.stores import LazyVector
from flobc.protocol.blocks import Block, Header
from flobc.protocol.genesis import Genesis
from flobc.protocol.params import ChainParams
from flobc_validator import worker_jobs
from flobc_validator.requested_checkpoints import RequestedCheckpoints
from flobc_validator.scoring_pool import ScoringPool
from flobc_validator.worker_jobs import RETRY_S

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

logger = logging.getLogger(__name__)


class VectorKeeper:
    """The journal and the checkpoints of a validator. Thread-safe.

    Args:
        directory: The validator's directory.
        genesis: The chain.
        pool: The workers, of which the first has the newest vectors.

    Attributes:
        journal: The certified rounds whose vectors are not stored.
    """

    def __init__(self, directory: Path, genesis: Genesis, pool: ScoringPool) -> None:
        self._genesis = genesis
        self._pool = pool

        self._models = ValidatorModels(directory, genesis)
        self._steps = FileSteps(directory / "steps")
        self._payloads = FilePayloads(directory / "payloads")
        self.journal = Journal(directory, genesis)
        self._has_large_vectors = is_large(genesis.model.size)
        self._computed_model = b""  # the newest model whose vectors the first worker has computed
        self._disk_work = ThreadPoolExecutor(1, "flobc-disk")
        self._requested_checkpoints = RequestedCheckpoints()
        self._lock = threading.Lock()  # no disk work starts while ``close`` runs

    def on_certified(self, block: Block, parent: Header, params: ChainParams) -> None:
        """Register a block that was certified under ``params``, perhaps before this validator had aggregated it."""
        self.journal.append(CertifiedRound(block, parent, params))

    def keep_models(self, digests: frozenset[bytes]) -> None:
        """Delete all models and steps except these and those that the journal needs. Then start a due checkpoint."""
        rounds = self.journal.rounds
        checkpoints = [certified.parent for certified in rounds if self._is_stored(certified.parent)]
        recent_parents = [certified.parent for certified in rounds[-LATE_ROUNDS:]]  # late nodes may still fetch them
        needed_vectors = {digest for header in checkpoints + recent_parents for digest in header.vectors}

        self._models.keep_only(digests.union(needed_vectors))
        self._steps.keep_only(digests.union(_list_steps(rounds)))
        self._start_disk_work(partial(self._shorten_journal, digests))

    def drop_updates(self, updates: Collection[bytes]) -> None:
        """Make the workers evict these updates from their caches."""
        self._pool.drop_updates(updates)

    def on_scoring(self, updates: Sequence[bytes]) -> None:
        """Start to write these updates to the disk, so that ``on_aggregated`` need not wait for it."""
        if self._has_large_vectors:
            self._start_disk_work(partial(self._payloads.flush, updates))

    def on_aggregated(self, model: bytes, updates: Collection[bytes]) -> None:
        """Make sure that the vectors of a round that the first worker has aggregated survive a power failure.

        Raises:
            TransientError: If the disk does not take the round's updates.
        """
        self._computed_model = model
        try:
            if self._has_large_vectors:
                self._payloads.flush(updates)
        except OSError as error:
            raise TransientError(f"Cannot store the round's updates ({error}); free disk space.", RETRY_S) from error

    def get(self, digest: bytes) -> Vector | LazyVector | None:
        """Return a vector for another node, or None.

        A node that asks for a vector of the newest block usually needs the others too, so all are stored first. If
        clients ask too often, they get only the model, which follows from its steps.

        Raises:
            DataError: If the vector is damaged.
        """
        rounds = self.journal.rounds
        if rounds and digest in rounds[-1].block.header.vectors:
            self._store_requested_checkpoint(rounds[-1].block.header)
        return self._models.open(digest) or self._models.get(digest)

    def _store_requested_checkpoint(self, newest: Header) -> None:
        """Store the newest block's vectors if they are only in the worker's memory, and the rate limit allows it."""
        # A worker that lacks the vectors must not be called, because it may be waiting for the very node that asks.
        is_only_in_memory = newest.model == self._computed_model and not self._is_stored(newest)
        if is_only_in_memory and self._requested_checkpoints.admit(newest.height):
            with suppress(TransientError):  # with a full disk, the model still follows from its steps
                self.store_checkpoint()

    def store_checkpoint(self) -> None:
        """Store the vectors of the newest certified block, unless they are stored or cannot be computed here.

        Raises:
            TransientError: If they cannot be computed or stored now.
        """
        rounds = self.journal.rounds
        if rounds and not self._is_stored(rounds[-1].block.header):
            self._pool.call(worker_jobs.store_checkpoint, rounds)

    def catch_up(self) -> None:
        """Have the first worker compute the vectors of the newest certified block, unless they are small and stored."""
        rounds = self.journal.rounds
        if not rounds:
            return

        newest = rounds[-1].block.header
        needs_worker = self._has_large_vectors or not self._is_stored(newest)
        if needs_worker and self._pool.call(worker_jobs.catch_up, rounds):
            self._computed_model = newest.model

    def close(self) -> None:
        """Wait for the running disk work, and drop the rest. Close the pool first, which ends that work."""
        with self._lock:
            self._disk_work.shutdown(cancel_futures=True)

    def _is_stored(self, header: Header) -> bool:
        return all(map(self._models.has, header.vectors))

    def _shorten_journal(self, kept_digests: frozenset[bytes]) -> None:
        """Store a checkpoint if one is due, and drop the rounds up to the newest checkpoint from the journal.

        The models of dropped rounds can no longer be computed. So those in ``kept_digests``, such as the best model,
        are stored first.
        """
        rounds = self.journal.rounds
        if self._has_large_vectors:
            self._steps.flush(_list_steps(rounds[-1:]))
            rounds_since_checkpoint = rounds[self._count_covered(rounds) :]
            if self._is_checkpoint_due(rounds_since_checkpoint):
                self.store_checkpoint()

        covered_rounds = rounds[: self._count_covered(rounds)]  # counted again, because of a new checkpoint
        if not covered_rounds:
            return

        kept_models = kept_digests.intersection(certified.block.header.model for certified in covered_rounds)
        if self._has_large_vectors and not all(map(self._models.has, kept_models)):
            self._pool.call(worker_jobs.save, kept_models)
        self.journal.drop_through(covered_rounds[-1].block.height)

    def _count_covered(self, rounds: Sequence[CertifiedRound]) -> int:
        """Return how many of the journal's rounds lead up to the newest checkpoint."""
        counts = (count for count, certified in enumerate(rounds, 1) if self._is_stored(certified.block.header))
        return max(counts, default=0)

    def _is_checkpoint_due(self, rounds: Sequence[CertifiedRound]) -> bool:
        """Return whether a new checkpoint is due, given the rounds since the last one.

        It is due after ``CHECKPOINT_ROUNDS`` rounds, or once their updates take more space than a checkpoint.
        """
        if not rounds:
            return False

        update_bytes = sum(header.size_bytes for certified in rounds for header in certified.block.body.headers)
        checkpoint_bytes = len(rounds[-1].block.header.vectors) * FLOAT32_BYTES * self._genesis.model.size
        return len(rounds) >= CHECKPOINT_ROUNDS or update_bytes > checkpoint_bytes

    def _start_disk_work(self, work: Callable[[], None]) -> None:
        """Run ``work`` on a thread for which no round waits. A failure is logged; a later call makes up for it."""

        def attempt() -> None:
            try:
                work()
            except (FlobcError, OSError) as error:
                if not self._pool.is_closed:
                    logger.warning("This validator cannot store its model or updates now: %s", error)

        with self._lock:
            if not self._pool.is_closed:
                self._disk_work.submit(attempt)


def _list_steps(rounds: Sequence[CertifiedRound]) -> list[bytes]:
    return [step for certified in rounds if (step := certified.block.header.model_step) is not None]
