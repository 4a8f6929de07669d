"""The certified rounds since a validator last stored its whole vectors, and the models that follow from them.

Theory of operation: a large model, its moments and its residual are far larger than a round's updates. So a validator
keeps them in memory, and stores them only now and then, as a *checkpoint*. Its *journal* has the blocks since then, and
their updates and steps stay on disk. Any reader of the directory gets a model from the checkpoint and the steps. The
moments and the residual follow only from aggregating the updates again, which the validator does after a restart.
"""

import logging
import threading
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.adapters.filesystem.atomic_files import read_regular, write_atomically
from flobc.adapters.filesystem.stores import MAX_BLOCK_BYTES, FileModels, FileSteps
from flobc.errors import DataError, RemoteProtocolError
from flobc.node.retention import CHECKPOINT_ROUNDS, is_large
from flobc.protocol.blocks import Block, Header
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.params import ChainParams

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

LATE_ROUNDS = 3
"""A validator that is late by up to this many blocks computes their vectors, instead of fetching them."""

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class CertifiedRound:
    """A certified block, with the header of its parent and the params of its round."""

    block: Block
    parent: Header
    params: ChainParams


class Journal:
    """The rounds after a validator's checkpoint. They are files only if the chain has large vectors. Thread-safe.

    Args:
        directory: The validator's directory. Damaged rounds in it, and those of other chains, are ignored.
        genesis: The chain.

    Attributes:
        rounds: The rounds, oldest first.
    """

    def __init__(self, directory: Path, genesis: Genesis) -> None:
        self._folder = directory / "journal"
        self._has_files = is_large(genesis.model.size)
        # Only a validator that is far behind, or that cannot write its checkpoint, reaches this limit.
        self._max_rounds = 2 * CHECKPOINT_ROUNDS if self._has_files else LATE_ROUNDS
        self._lock = threading.Lock()

        paths = sorted(self._folder.glob("*.round"))
        intact_rounds = filter(None, map(_read_round, paths))
        self.rounds = tuple(certified for certified in intact_rounds if certified.parent.chain == get_chain_id(genesis))

    def append(self, certified: CertifiedRound) -> None:
        """Add a round, and drop the oldest rounds if there are too many. A failure to write is only logged.

        A round that is not newer than the last one is ignored, because a restarted validator reads the log again.
        """
        height = certified.block.height
        with self._lock:
            if self.rounds and height <= self.rounds[-1].block.height:
                return
            self.rounds = (*self.rounds, certified)
        self.drop_through(height - self._max_rounds)

        if not self._has_files:
            return
        try:
            write_atomically(self._get_path(height), [encode(certified)])
        except OSError as error:
            logger.error(
                "Cannot store block %d (%s), so a restart needs another validator's model; free disk space.",
                height,
                error,
            )

    def drop_through(self, height: int) -> None:
        """Delete the rounds up to this height."""
        with self._lock:
            dropped = [certified for certified in self.rounds if certified.block.height <= height]
            self.rounds = self.rounds[len(dropped) :]

        if not self._has_files:
            return
        for certified in dropped:
            with suppress(OSError):  # the next start finds the file, and tries again
                self._get_path(certified.block.height).unlink()

    def _get_path(self, height: int) -> Path:
        return self._folder / f"{height:020d}.round"


def _read_round(path: Path) -> CertifiedRound | None:
    """Return the round in a file, or None if the file is missing or damaged."""
    try:
        data = read_regular(path, MAX_BLOCK_BYTES)
        return None if data is None else decode(CertifiedRound, data)
    except (DataError, RemoteProtocolError) as error:
        logger.warning("The file %s is damaged (%s), so the models after it cannot be computed here.", path, error)
        return None


class ValidatorModels(FileModels):
    """The vectors in a validator's directory. ``get`` also computes the models of the rounds in its journal.

    Args:
        directory: The validator's directory, which other processes may write meanwhile.
        genesis: The chain, which says how steps are encoded.
    """

    def __init__(self, directory: Path, genesis: Genesis) -> None:
        super().__init__(directory / "models")
        self._validator_directory = directory
        self._genesis = genesis

    def get(self, digest: bytes) -> Vector | None:
        """Return a stored vector or a model that follows from the journal, of shape (D,), or None.

        Raises:
            DataError: If its file, or a step that leads to it, is damaged.
        """
        stored = super().get(digest)
        if stored is not None:
            return stored

        # Go back from the wanted model to a stored one.
        step_digests: list[bytes] = []
        origin = digest
        for certified in reversed(Journal(self._validator_directory, self._genesis).rounds):
            header = certified.block.header
            if header.model == origin and header.model_step is not None:
                step_digests.insert(0, header.model_step)
                origin = certified.parent.model
                if (model := super().get(origin)) is not None:
                    return self._apply_steps(model, step_digests, digest)
        return None

    def _apply_steps(self, model: Vector, step_digests: list[bytes], digest: bytes) -> Vector | None:
        """Overwrite ``model`` with the one that these steps lead to, and check it. Return None if a step is missing."""
        from flobc.node.step_replay import StepReplay  # noqa: PLC0415 - it loads numpy

        steps = map(FileSteps(self._validator_directory / "steps").get, step_digests)
        failure = f"The steps in {self._validator_directory} do not lead to model {digest.hex()[:12]}; fetch it again."
        return StepReplay(self._genesis).apply(model, steps, digest, failure=failure, overwrite=True)
