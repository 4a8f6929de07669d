"""Keeps the best model at a validator, for ledgers that lose it or were away when it was made (CHAIN-35)."""

from contextlib import suppress
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.errors import RemoteProtocolError
from flobc.node.retention import Retention
from flobc.protocol.best_model import BestModel, choose_best
from flobc.protocol.blocks import CertifiedHeader
from flobc.protocol.encoding import decode, encode


class BestModelKeeper:
    """Tells ``retention`` the best model. It is also in ``path``, because a restart does not read old blocks again."""

    def __init__(self, path: Path, retention: Retention) -> None:
        self._path = path
        self._retention = retention
        self._best: BestModel | None = None

        with suppress(FileNotFoundError, RemoteProtocolError):  # then the other validators have it
            self._best = decode(BestModel, path.read_bytes())
            retention.on_block(self._best.block.header)
            retention.keep_best(self._best.height)

    def on_block(self, parent: CertifiedHeader, child: CertifiedHeader) -> None:
        """Compare the model of ``parent``, which the new block ``child`` has measured, with the best one.

        Raises:
            OSError: If the file cannot be written.
        """
        best = choose_best(self._best, parent, child)
        if best is not None and best is not self._best:
            write_atomically(self._path, [encode(best)], fsync=False)
            self._best = best
            self._retention.keep_best(best.height)
