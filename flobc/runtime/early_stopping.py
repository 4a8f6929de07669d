"""End the training of services when the validators' median has stopped improving (``FLOBC_PATIENCE``).

Theory of operation: the rule needs only certified headers, so each service applies it for itself, and all reach the end
with the same block. Validators then stop voting, trainers stop training, and ledgers report the end. It is no rule of
the chain: with a greater patience, the services continue.

A service must have seen the best model's block. Trainers and ledgers read earlier headers again when they start. A
validator has none, so it keeps its count in a file. A service that misses headers counts from the next one, which can
only delay its own end.
"""

import logging
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.chain.best_model import describe_patience
from flobc.chain.local_system_directory import load_plateau
from flobc.ports.telemetry import Meter
from flobc.protocol.best_model import Plateau, apply_header, get_monitored
from flobc.protocol.blocks import Header
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis

logger = logging.getLogger(__name__)

ReadHeaders = Callable[[int, int], Iterable[Header]]
"""Yields the certified headers that are still stored, from the first height to the one before the second."""


class EarlyStopping:
    """Counts the rounds since the best model. One thread adds headers, and any may ask for the end.

    Args:
        genesis: The chain.
        meter: Receives ``flobc_stopped_early``.
        patience: After how many measured rounds without a better model the training ends; 0 means never.
        monitor: ``loss``, or the name of the chain's metric.
        path: The file that keeps the count for a restart, or None.
        read_headers: Gives the headers that the service has not seen.

    Raises:
        UsageError: If the chain has no such metric.
    """

    def __init__(
        self,
        genesis: Genesis,
        meter: Meter,
        patience: int = 0,
        monitor: str = "loss",
        *,
        path: Path | None = None,
        read_headers: ReadHeaders = lambda _first, _end: (),
    ) -> None:
        self._metric = get_monitored(genesis, monitor)
        self._meter = meter
        self._patience = patience
        self._path = path
        self._read_headers = read_headers
        self._num_unmeasured = 0

        stored = None if path is None else load_plateau(path)
        self._plateau = stored if stored is not None and stored.metric == monitor else Plateau(monitor)
        self._show()

    def has_ended(self, height: int) -> bool:
        """Return whether the training ends with the block of this height."""
        plateau = self._plateau
        return plateau.exhausts(self._patience) and plateau.height <= height

    def describe(self) -> str:
        """Return why the training has ended, as a clause."""
        return describe_patience(self._metric.name, self._patience)

    def add(self, header: Header) -> None:
        """Count a certified header, after those before it. One that was counted already changes nothing.

        Raises:
            FlobcError: If earlier headers cannot be read now. The call can be repeated.
        """
        if not self._patience or header.height <= self._plateau.height:
            return

        plateau = self._plateau
        if header.height > plateau.height + 1:
            for earlier in self._read_headers(plateau.height + 1, header.height):
                plateau = apply_header(plateau, earlier, self._metric)
        self._plateau = apply_header(plateau, header, self._metric)

        self._show()
        self._warn_if_unmeasured(header)
        if self._path is not None:
            with suppress(OSError):  # other parts report a full disk
                write_atomically(self._path, [encode(self._plateau)], fsync=False)

    def _show(self) -> None:
        if self._patience:
            self._meter.set("flobc_stopped_early", int(self._plateau.exhausts(self._patience)))

    def _warn_if_unmeasured(self, header: Header) -> None:
        if self._plateau.merit is None and header.loss is not None:
            self._num_unmeasured += 1
            if self._num_unmeasured == self._patience + 1:
                logger.warning(
                    "The training cannot stop early, because too few validators report the %s; monitor the loss.",
                    self._metric.name,
                )
