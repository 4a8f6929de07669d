"""A trainer's stores on disk: updates that the chain may still use, residuals, the last signed header, and a model."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular, remove_unfinished, write_atomically
from flobc.adapters.filesystem.key_files import claim_unused
from flobc.adapters.filesystem.record_log import FileLastHeader
from flobc.adapters.filesystem.stores import (
    MAX_BLOCK_BYTES,
    FileModels,
    FilePayloads,
    decode_model,
    encode_model,
)
from flobc.errors import DataError, RemoteProtocolError
from flobc.learning.task_api.task import Vector
from flobc.node.topic_threads import find_last_headers
from flobc.ports.stores import MAX_MODEL_BYTES, ModelStore, Payload
from flobc.ports.topics import Topic
from flobc.protocol.blocks import Header
from flobc.protocol.encoding import decode, encode
from flobc.protocol.identity import Identity
from flobc.protocol.messages import compute_update_id
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import TrainerSettings

_SIGNED = "signed"
"""Name of the folder with the last header that each trainer signed on each chain."""
_CACHED_BYTES = 64 * 1024 * 1024

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class TrainerStorage:
    """The stores of one trainer. The file ``finished`` exists once its script has reached its end."""

    spool: FilePayloads
    signed: FileLastHeader
    residuals: ModelStore | None = None
    finished: Path | None = None

    def store(self, payload: Payload) -> bool:
        """Store an update before it is sent, or finish storing it. Return False if the disk does not take it."""
        update = compute_update_id(payload.header)
        try:
            # The header comes last. If a crash left only the header, the trainer could neither send this update nor
            # sign another one (ROUND-2).
            if self.spool.get(update) is None:
                self.spool.put(update, payload)
            self.signed.save(payload.header)
        except OSError as error:
            base = payload.header.base_height
            logger.error("Cannot store an update from base %d (%s), so it is not sent; free disk space.", base, error)
            return False
        return True


def open_storage(settings: TrainerSettings, chain: bytes, identity: Identity, index: int) -> TrainerStorage:
    """Return a trainer's stores. Each trainer of a process has its own spool."""
    name = "spool" if settings.trainers_per_process == 1 else f"spool-{index}"
    (settings.data / name).mkdir(parents=True, exist_ok=True)
    signed = FileLastHeader(settings.data / _SIGNED, chain, identity.public_key)
    residuals = settings.data / "residuals" / identity.public_key.hex()[:16]
    for directory in (settings.data / name, residuals):
        remove_unfinished(directory)
    # A power failure can only leave an older residual in a reused file, which is no worse than losing it.
    store = _CachedResiduals if settings.trainers_per_process == 1 else FileModels
    finished = settings.data / f"finished-{chain.hex()[:16]}-{identity.public_key.hex()[:16]}"
    return TrainerStorage(FilePayloads(settings.data / name), signed, store(residuals, flush=False), finished)


class _CachedResiduals(FileModels):
    """Also keeps the newest residual in memory, unless it is large. Its file is then read only after a restart."""

    _newest: tuple[bytes, Vector] | None = None

    def put(self, digest: bytes, model: Vector) -> None:
        self._newest = (digest, model) if model.nbytes <= _CACHED_BYTES else None
        super().put(digest, model)

    def get(self, digest: bytes) -> Vector | None:
        newest = self._newest
        return newest[1] if newest is not None and newest[0] == digest else super().get(digest)


class SavedModelFiles:
    """A ``SavedModel`` in a folder. Its reader checks the digest, so nothing is flushed to disk."""

    def __init__(self, directory: Path) -> None:
        self._header = directory / "header"
        self._model = directory / "model"
        remove_unfinished(directory)

    def save(self, header: Header, model: Vector) -> None:
        """Replace the model. **Raises** OSError."""
        self._model.unlink(missing_ok=True)  # first, so that the disk never needs room for two
        write_atomically(self._model, [encode_model(model)], flush=False)
        write_atomically(self._header, [encode(header)], flush=False)

    def load(self) -> tuple[Header, Vector] | None:
        """Return the header and the model, or None. **Raises** DataError, OSError."""
        header = read_regular(self._header, MAX_BLOCK_BYTES)
        model = read_regular(self._model, MAX_MODEL_BYTES)
        if header is None or model is None:
            return None
        try:
            return decode(Header, header), decode_model(model, self._model)
        except RemoteProtocolError as error:
            raise DataError(f"The file {self._header} is damaged ({error}).") from error


def list_used(settings: TrainerSettings, keeps: Sequence[TrainerStorage]) -> list[FileLastHeader]:
    """Return the stores of those of a process's trainers whose key may have signed an update before this start."""
    pairs = zip(settings.list_indices(), keeps, strict=True)
    return [keep.signed for index, keep in pairs if not claim_unused(settings.get_key_path(index), keep.signed.trainer)]


def recall_headers(signed: Sequence[FileLastHeader], chain: bytes, updates: Topic, loop: EventLoop) -> bool:
    """Restore the last signed headers from the updates topic, for trainers whose store is empty.

    This reads whole partitions, which takes long on a busy chain. Return False if the loop stops.
    """
    lost = {each.trainer: each for each in signed if each.load() is None}

    def read_back() -> None:
        for trainer, header in find_last_headers(updates, chain, lost, loop.stopping).items():
            logger.info(
                "recovered the header of its update from base %d; if the rest was lost, this trainer misses that round",
                header.base_height,
            )
            lost[trainer].save(header)

    return not lost or loop.wait_for("Kafka", read_back)
