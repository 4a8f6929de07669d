"""A trainer's stores on disk: updates that the chain may still use, residuals, the last signed header, and a model."""

import logging
import threading
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import NamedTuple

from flobc.adapters.filesystem.atomic_files import make_private, read_regular, remove_unfinished, write_atomically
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
from flobc.node.retention import is_large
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
        """Return ``spec`` with what the trainer stored before a restart, and with the current time as its start.

        The trainer gets back its residuals, whether its script had finished, and the headers that it signed: the last
        one in the header store, and those of the ``spooled`` updates.
        """
        signed_headers = [payload.header for payload in spooled]
        last_header = self.signed.load()
        if last_header is not None:
            signed_headers.insert(0, last_header)

        return replace(
            spec,
            signed=signed_headers,
            residuals=self.residuals,
            started_ms=time.time_ns() // 1_000_000,
            has_finished=self.finished is not None and self.finished.exists(),
        )

    def close(self) -> None:
        """Store what is only in memory."""
        if isinstance(self.residuals, HeldResiduals):
            self.residuals.save()

    def mark_finished(self) -> None:
        """Record that the trainer's script has reached its end."""
        if self.finished is not None:
            with suppress(OSError):  # other parts report a full disk
                self.finished.touch()


class StoredTrainer(NamedTuple):
    """A trainer with its stores."""

    spec: TrainerSpec
    storage: TrainerStorage


def open_trainer(settings: TrainerSettings, chain_id: bytes, spec: TrainerSpec) -> StoredTrainer:
    """Open a trainer's stores for one chain. Each trainer of a process has its own spool of signed updates.

    The caller must have locked the data directory, because unfinished files of a killed process are deleted.
    """
    key = spec.identity.public_key
    is_only_trainer = settings.trainers_per_process == 1
    spool_directory = settings.data / ("spool" if is_only_trainer else f"spool-{spec.index}")
    residuals_directory = make_private(settings.data / "residuals") / key.hex()[:16]

    make_private(spool_directory)
    remove_unfinished(spool_directory)
    remove_unfinished(residuals_directory)

    storage = TrainerStorage(
        spool=FilePayloads(spool_directory),
        signed=FileLastHeader(settings.data / _SIGNED, chain_id, key),
        # The residuals of many trainers would not fit into memory.
        residuals=HeldResiduals(residuals_directory)
        if is_only_trainer
        else FileModels(residuals_directory, fsync=False),
        finished=settings.data / f"finished-{chain_id.hex()[:16]}-{key.hex()[:16]}",
    )
    return StoredTrainer(spec, storage)


class HeldResiduals(FileModels):
    """Keeps in memory the residual that a trainer uses, and its newest one. Thread-safe.

    A large residual gets a file only when a newer one replaces it, or with ``save``. So a trainer that is killed loses
    it. That costs a part of one update, while writing it would delay every round.
    """

    def __init__(self, directory: Path) -> None:
        # Files are not flushed. At worst, a power failure leaves an older residual in a reused file, which is no
        # worse than losing the residual.
        super().__init__(directory, fsync=False)
        self._lock = threading.Lock()
        self._in_memory: dict[bytes, Vector] = {}
        self._in_use: frozenset[bytes] = frozenset()  # the digests of the last ``keep_only``

    def put(self, digest: bytes, model: Vector) -> None:
        """Add the newest residual, and move the older ones that are not in use from memory to files."""
        with self._lock:
            unused_digests = self._in_memory.keys() - self._in_use
            evicted = {key: self._in_memory.pop(key) for key in unused_digests}
            self._in_memory[digest] = model

        self._write(evicted)
        if not is_large(len(model)):
            super().put(digest, model)

    def get(self, digest: bytes) -> Vector | None:
        """Return a residual, or None."""
        residual = self._in_memory.get(digest)
        return super().get(digest) if residual is None else residual

    def keep_only(self, digests: frozenset[bytes]) -> None:
        """Delete all residuals except these."""
        with self._lock:
            self._in_use = digests
            self._in_memory = {key: residual for key, residual in self._in_memory.items() if key in digests}
        super().keep_only(digests)

    def save(self) -> None:
        """Store the residuals that are only in memory. A failure is only logged."""
        try:
            self._write(self._in_memory.copy())
        except OSError as error:
            logger.warning("Cannot store the residual of an update (%s), so it is lost; free disk space.", error)

    def _write(self, residuals: dict[bytes, Vector]) -> None:
        for digest, residual in residuals.items():
            if not self.has(digest):
                super().put(digest, residual)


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


def claim_keys(settings: TrainerSettings, trainers: Sequence[StoredTrainer]) -> list[FileLastHeader]:
    """Mark the trainers' keys as used, by deleting the marks on disk that say that a key has never signed.

    Returns:
        The header stores of the trainers whose key had no such mark, and so may have signed before this start.
    """
    header_stores = []
    for spec, storage in trainers:
        was_unused = claim_unused(settings.get_key_path(spec.index), spec.identity.public_key)
        if not was_unused:
            header_stores.append(storage.signed)
    return header_stores


def restore_last_headers(
    header_stores: Sequence[FileLastHeader], chain_id: bytes, updates: Topic, loop: EventLoop
) -> bool:
    """Restore the last signed headers from the updates topic, for trainers whose header store is empty.

    This reads whole partitions, which takes long on a busy chain.

    Args:
        header_stores: The stores of the trainers' last headers. An empty one gets the header that is found.
        chain_id: The chain's id. Headers of other chains are ignored.
        updates: The updates topic, whose read position this moves.
        loop: The service's event loop, through which this waits while Kafka is unreachable.

    Returns:
        True when the search is complete, or False if the loop was stopped while this waited for Kafka.
    """
    empty_stores = {store.trainer: store for store in header_stores if store.load() is None}
    if not empty_stores:
        return True

    def read_back() -> None:
        for trainer, header in find_last_headers(updates, chain_id, empty_stores, loop.stopping).items():
            logger.info(
                "recovered the header of its update from base %d; if the rest was lost, this trainer misses that round",
                header.base_height,
            )
            empty_stores[trainer].save(header)

    return loop.wait_for("Kafka", read_back)
