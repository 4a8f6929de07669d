"""A trainer's stores on disk: updates that the chain may still use, residuals, the last signed header, and a model."""

from __future__ import annotations

import logging
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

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
from flobc.node.trainer import TrainerSpec
from flobc.ports.stores import MAX_MODEL_BYTES, ModelStore, Payload
from flobc.ports.topics import Topic
from flobc.protocol.blocks import Header
from flobc.protocol.encoding import decode, encode
from flobc.protocol.messages import UpdateHeader, compute_update_id
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import TrainerSettings

_SIGNED = "signed"
"""Name of the folder with the last header that each trainer signed on each chain."""
_CACHED_BYTES = 64 * 1024 * 1024

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class TrainerStorage:
    """The stores of one trainer.

    Attributes:
        spool: Its signed updates, for as long as the chain may use them.
        signed: The last header that it signed (ROUND-2).
        residuals: What the codec left out of its updates, by update id. Without it, there is no error feedback.
        finished: A file that exists once its script has reached its end.
    """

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

    def is_own(self, header: UpdateHeader, chain: bytes) -> bool:
        """Return whether an update in the spool is this trainer's, and for the chain with this id."""
        return header.chain == chain and header.trainer == self.signed.trainer

    def list_spooled(self, chain: bytes) -> list[Payload]:
        """Return this trainer's updates in the spool for the chain with this id, oldest base first."""
        payloads = [self.spool.get(compute_update_id(header)) for header in self.spool.list_headers()]
        return [payload for payload in payloads if payload is not None and self.is_own(payload.header, chain)]

    def restore(self, spec: TrainerSpec, spooled: Sequence[Payload]) -> TrainerSpec:
        """Return a trainer that starts now, and remembers what it signed and whether it finished before a restart."""
        signed = [payload.header for payload in spooled]
        last = self.signed.load()
        if last is not None:
            signed.insert(0, last)

        return replace(
            spec,
            signed=signed,
            residuals=self.residuals,
            started_ms=time.time_ns() // 1_000_000,
            has_finished=self.finished is not None and self.finished.exists(),
        )

    def mark_finished(self) -> None:
        """Record that the trainer's script has reached its end."""
        if self.finished is not None:
            with suppress(OSError):  # other parts report a full disk
                self.finished.touch()


class StoredTrainer(NamedTuple):
    """A trainer with its stores."""

    spec: TrainerSpec
    storage: TrainerStorage


def open_trainer(settings: TrainerSettings, chain: bytes, spec: TrainerSpec) -> StoredTrainer:
    """Open a trainer's stores for the chain with this id. Each trainer of a process has its own spool.

    The caller must have locked the data directory, because unfinished files of a killed process are deleted.
    """
    key = spec.identity.public_key
    is_alone = settings.trainers_per_process == 1
    spool = settings.data / ("spool" if is_alone else f"spool-{spec.index}")
    residuals = settings.data / "residuals" / key.hex()[:16]

    spool.mkdir(parents=True, exist_ok=True)
    remove_unfinished(spool)
    remove_unfinished(residuals)

    residual_store = _CachedResiduals if is_alone else FileModels
    storage = TrainerStorage(
        spool=FilePayloads(spool),
        signed=FileLastHeader(settings.data / _SIGNED, chain, key),
        # A power failure can only leave an older residual in a reused file, which is no worse than losing it.
        residuals=residual_store(residuals, fsync=False),
        finished=settings.data / f"finished-{chain.hex()[:16]}-{key.hex()[:16]}",
    )
    return StoredTrainer(spec, storage)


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
        """Replace the model.

        Raises:
            OSError: If the disk does not take it.
        """
        self._model.unlink(missing_ok=True)  # first, so that the disk never needs room for two
        write_atomically(self._model, [encode_model(model)], fsync=False)
        write_atomically(self._header, [encode(header)], fsync=False)

    def load(self) -> tuple[Header, Vector] | None:
        """Return the header and the model, or None if one of the two is missing.

        Raises:
            DataError: If a file is damaged.
            OSError: If a file cannot be read.
        """
        header = read_regular(self._header, MAX_BLOCK_BYTES)
        model = read_regular(self._model, MAX_MODEL_BYTES)
        if header is None or model is None:
            return None

        try:
            return decode(Header, header), decode_model(model, self._model)
        except RemoteProtocolError as error:
            raise DataError(f"The file {self._header} is damaged ({error}).") from error


def list_used_keys(settings: TrainerSettings, trainers: Sequence[StoredTrainer]) -> list[FileLastHeader]:
    """Return the header stores of those trainers whose key may have signed an update before this start."""
    used = []
    for spec, storage in trainers:
        if not claim_unused(settings.get_key_path(spec.index), spec.identity.public_key):
            used.append(storage.signed)
    return used


def recall_headers(signed: Sequence[FileLastHeader], chain: bytes, updates: Topic, loop: EventLoop) -> bool:
    """Restore the last signed headers from the updates topic, for trainers whose store is empty.

    This reads whole partitions, which takes long on a busy chain.

    Args:
        signed: The stores of the trainers' last headers. Those that are empty get what is found.
        chain: The chain's id. Headers of other chains are ignored.
        updates: The updates topic, whose read position this moves.
        loop: Waits for Kafka while it is unreachable.

    Returns:
        False if the loop stopped while it waited.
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
