"""Read, check and compare the single updates that validators have received. Each result is computed only once."""

import hashlib
from collections.abc import Callable, Collection, Sequence
from functools import partial
from typing import NamedTuple

import numpy as np

from flobc.errors import NotFoundError
from flobc.learning.task_api.task import Vector
from flobc.node.aggregation import CheckedPayload, UpdateEngine
from flobc.node.certified_models import CertifiedModels
from flobc.node.mapped_vectors import release
from flobc.node.memo import ByteBoundedMemo
from flobc.numerics.codecs.chunking import EncodedSource
from flobc.numerics.directions import Reference
from flobc.numerics.flat_vectors import NORM_BITS
from flobc.numerics.numba_support import Float64s
from flobc.numerics.thread_pool import spread
from flobc.ports.stores import Payload
from flobc.protocol.messages import Fault, UpdateHeader

READABLE_BYTES = 128 * 1024 * 1024
"""At most this much of decrypted updates stays in memory. Each is read to check, to add and to score it."""
KNOWN_FAULTS = 1 << 16
"""The faults of this many updates are remembered, which is more than a round can have."""


class _Readable(NamedTuple):
    """An update's chunks as its trainer encoded them."""

    size_bytes: int
    chunks: Sequence[bytes]


class ReceivedUpdates:
    """The updates of the open rounds, with caches by their ids. Thread-safe.

    Args:
        arithmetic: Decrypts and decodes payloads.
        models: Has the models from which the updates start.
        load_payload: Returns the payload of the update with an id, or None if it is not available.
        cache_bytes: The size of the cache for candidates. That for decrypted chunks is smaller.
        decoded_bytes: If a round's dense updates fit into this, they stay decoded for the other validators.
    """

    def __init__(
        self,
        arithmetic: UpdateEngine,
        models: CertifiedModels,
        load_payload: Callable[[bytes], Payload | None],
        cache_bytes: int,
        decoded_bytes: int,
    ) -> None:
        self._arithmetic = arithmetic
        self._models = models
        self._load_payload = load_payload
        self._decoded_bytes = decoded_bytes

        self._readable = ByteBoundedMemo[_Readable](
            min(cache_bytes // 2, READABLE_BYTES), lambda readable: readable.size_bytes, minimum=0
        )
        self._checked = ByteBoundedMemo[CheckedPayload](
            cache_bytes, lambda checked: 0 if checked.candidate is None else checked.candidate.nbytes, minimum=1
        )
        self._faults = ByteBoundedMemo[Fault](KNOWN_FAULTS, lambda _: 1)
        # Validators in one process are at nearly the same pass, so only the newest one is kept.
        self._opened_updates = ByteBoundedMemo[EncodedSource](0, lambda _: 1, minimum=int(decoded_bytes > 0))

    def remember_own(self, update: bytes, chunks: Sequence[bytes], candidate: Vector | None) -> None:
        """Cache an update that this process encoded itself, so that its validators need not decrypt or decode it.

        Args:
            update: The update's id.
            chunks: Its chunks before encryption.
            candidate: The model (D,) that validators score, or None if it was not computed.
        """
        self._readable.put(update, _Readable(sum(map(len, chunks)), chunks))
        if candidate is not None:
            self._checked.put(update, CheckedPayload(candidate, Fault.NONE))

    def remember_faultless(self, update: bytes) -> None:
        """Note that an honest trainer in this process made an update, so that ``find_fault`` need not decode it."""
        self._faults.put(update, Fault.NONE)

    def check(
        self, base: bytes, update: bytes, header: UpdateHeader, recipients: Sequence[bytes] = ()
    ) -> CheckedPayload:
        """Decode an update, and return its candidate or its objective fault (ROUND-8).

        Args:
            base: The digest of the model from which the update starts.
            update: The update's id.
            header: Its signed header.
            recipients: The reading keys of all validators, which are needed to judge an encrypted update (PRIV-6).

        Raises:
            NotFoundError: If the base or the payload is not stored.
        """

        def compute() -> CheckedPayload:
            return self._arithmetic.check(header, self._models.get(base), lambda: self.read(update, header, recipients))

        return self._checked.get(update, compute)

    def find_fault(self, update: bytes, header: UpdateHeader, recipients: Sequence[bytes] = ()) -> Fault:
        """Return an update's objective fault, without building a candidate; otherwise like ``check`` (ROUND-8)."""
        read = partial(self.read, update, header, recipients)
        return self._faults.get(update, lambda: self._arithmetic.check(header, None, read).fault)

    def compute_cosines(self, headers: Sequence[UpdateHeader], reference: Reference) -> Float64s:
        """Return the cosine of each accepted update with a reference, and its novelty if the reference has a new part.

        For an update u, the reference r and its new part n, these are u.r / (|u| |r|) and u.n / (|u| |r|). Both are 0
        if u or r has no length.

        Returns:
            One row for each update, with one or two columns.

        Raises:
            NotFoundError: If a payload is not stored.
            LocalProtocolError: If a payload is faulty.
        """
        cache_key = hashlib.sha256(b"".join(header.update_id for header in headers)).digest()
        open_updates = partial(self._arithmetic.open_updates, headers, self.read, self._decoded_bytes)
        with spread():  # over all threads of the pool
            products = self._arithmetic.multiply(self._opened_updates.get(cache_key, open_updates), reference)

        # The reference stays valid. Only its mapped pages leave this process's memory.
        for direction in reference.directions:
            release(direction.mantissas)

        lengths = reference.length * np.array([[header.norm] for header in headers], np.float64) / 2**NORM_BITS
        cosines: Float64s = np.divide(products, lengths, out=np.zeros_like(products), where=lengths > 0)
        return cosines

    def read_boxes(self, header: UpdateHeader) -> bytes:
        """Return the chunk of a masked update that has the validators' boxes (MASK-7).

        Raises:
            NotFoundError: If the payload is not stored.
        """
        return bytes(self.read(header.update_id, header)[0])

    def read(self, update: bytes, header: UpdateHeader, recipients: Sequence[bytes] = ()) -> Sequence[bytes]:
        """Return the readable chunks of an update.

        Only updates that a quorum has accepted are read without ``recipients``. So a cached result is right for both.
        """

        def load() -> _Readable:
            payload = self._load_payload(update)
            if payload is None:
                raise NotFoundError(
                    f"The payload of update {update.hex()[:12]} is not stored here; fetch it from a validator."
                )
            return _Readable(header.size_bytes, self._arithmetic.read(Payload(header, payload.chunks), recipients))

        return self._readable.get(update, load).chunks

    def end_scoring(self) -> None:
        """Free the decoded updates of the last pass."""
        self._opened_updates.clear()

    def drop(self, updates: Collection[bytes]) -> None:
        """Evict these updates."""
        self._checked.drop(lambda key: key in updates)
        self._faults.drop(lambda key: key in updates)
        self._readable.drop(lambda key: key in updates)
