"""The newest vectors in a scoring process: they follow the certified blocks, and are stored on request."""

import logging
from collections.abc import Iterable, Sequence

from flobc.chain.validator_journal import CertifiedRound
from flobc.errors import FlobcError, LocalProtocolError, NotFoundError, TransientError
from flobc.learning.task_api.task import Vector
from flobc.node.learning_engine import LearningEngine
from flobc.node.peer_fetching import FetchedModels, get_if_intact
from flobc.protocol.blocks import Header
from flobc.protocol.consensus.state import build_closed_round

logger = logging.getLogger(__name__)


class WorkingSet:
    """A model store that keeps vectors in memory, in front of the validator's disk.

    Args:
        stored: The vectors on disk and at other validators.
        writes_through: Whether each new vector goes to the disk at once, instead of staying in memory.
    """

    def __init__(self, stored: FetchedModels, *, writes_through: bool) -> None:
        self._stored = stored
        self._writes_through = writes_through
        self._vectors: dict[bytes, Vector] = {}
        self._kept: frozenset[bytes] = frozenset()

    def put(self, digest: bytes, model: Vector) -> None:
        """Add a vector of shape (D,)."""
        if self._writes_through:
            self._stored.put(digest, model)
        else:
            self._vectors[digest] = model

    def get(self, digest: bytes) -> Vector | None:
        """Return a vector from memory, from the disk or from another validator, or None."""
        if digest in self._vectors:
            return self._vectors[digest]

        vector = self._stored.get(digest)
        if vector is not None and digest in self._kept:
            self._vectors[digest] = vector
        return vector

    def has(self, digest: bytes) -> bool:
        """Return whether a vector is in memory or on disk."""
        return digest in self._vectors or self._stored.has(digest)

    def keep_only(self, digests: frozenset[bytes]) -> None:
        """Free the memory of all vectors except these, which stay once they are read. No file is deleted."""
        self._kept = frozenset() if self._writes_through else digests
        self._vectors = {digest: vector for digest, vector in self._vectors.items() if digest in digests}

    def save(self, digests: Iterable[bytes]) -> None:
        """Write vectors to disk. A vector is skipped if it is neither in memory nor follows from stored steps.

        Raises:
            OSError: If a vector cannot be written.
        """
        for digest in digests:
            if self._stored.has(digest):
                continue

            vector = self._vectors.get(digest)
            if vector is None:
                vector = get_if_intact(self._stored.local.get, digest)
            if vector is not None:
                self._stored.put(digest, vector)


class RoundFollower:
    """Computes the vectors of the newest certified block, from the newest ones that the validator has.

    Usually that finishes the round which the validator has just aggregated. After a restart, it replays the journal.
    A validator that was late also computes the rounds that it missed. It could fetch their vectors, but the updates
    that it has are much smaller, and fetching would make it late in every round.

    Args:
        engine: Aggregates the rounds.
        vectors: The engine's store.
    """

    def __init__(self, engine: LearningEngine, vectors: WorkingSet) -> None:
        self._engine = engine
        self._vectors = vectors
        self._head: Header | None = None
        self._unusable_height = 0  # of the last round whose replay has failed for good

    def catch_up(self, rounds: Sequence[CertifiedRound]) -> None:
        """Replay the journal's ``rounds`` to get the vectors of the newest block, and free all other vectors.

        If a replay fails, the vectors are fetched from other validators when they are needed.

        Raises:
            TransientError: If a replay has failed, but may succeed in the next call.
        """
        newest = rounds[-1].block.header
        if self._is_behind(newest):  # a later call has overtaken this one
            return

        try:
            for certified in self._list_missing(rounds):
                self._replay(certified)
        except FlobcError as error:
            logger.info("fetching the model of block %d instead of computing it: %s", newest.height, error)
            if isinstance(error, TransientError):
                raise
            self._unusable_height = certified.block.height
        finally:
            if self._head != newest:
                self._keep(newest)

    def store_checkpoint(self) -> None:
        """Store the vectors of the newest block, if the validator has them.

        Raises:
            OSError: If the disk does not take them.
        """
        if self._head is not None and self.has_vectors(self._head):
            self._vectors.save(self._head.vectors)

    def has_vectors(self, header: Header) -> bool:
        """Return whether all vectors of a block are in memory or on disk."""
        return all(map(self._vectors.has, header.vectors))

    def require_current(self, parent: Header) -> None:
        """Refuse work on a round whose block is certified, because the vectors of its parent may be overwritten.

        Raises:
            NotFoundError: If a block after ``parent`` is known.
        """
        if self._is_behind(parent):
            raise NotFoundError(f"The vectors of block {parent.height} have been replaced by newer ones.")

    def _list_missing(self, rounds: Sequence[CertifiedRound]) -> Sequence[CertifiedRound]:
        """Return the rounds to replay: those after the newest block whose vectors the validator has.

        There are none if a round on this way is missing from the journal, or has failed before.
        """
        child = rounds[-1].block.header
        if self.has_vectors(child):
            return ()

        for index, certified in reversed(list(enumerate(rounds))):
            is_gap = certified.block.header != child
            if is_gap or child.height == self._unusable_height:
                break
            if self.has_vectors(certified.parent):
                return rounds[index:]
            child = certified.parent
        return ()

    def _is_behind(self, header: Header) -> bool:
        return self._head is not None and header.height < self._head.height

    def _replay(self, certified: CertifiedRound) -> None:
        """Aggregate a certified round again, and keep only its vectors.

        Raises:
            NotFoundError: If a payload or a vector of the parent is not available.
            LocalProtocolError: If a payload is faulty, or the result differs from the block's.
        """
        header = certified.block.header
        self._vectors.keep_only(frozenset((*certified.parent.vectors, *header.vectors)))
        try:
            result = self._engine.advance(build_closed_round(certified.block, certified.params), certified.parent)
        finally:
            self._keep(header)

        if result != certified.block.result:
            raise LocalProtocolError("ROUND-13", f"the result of block {header.height}", "another one")

    def _keep(self, header: Header) -> None:
        self._head = header
        self._engine.release_vectors(frozenset(header.vectors))
