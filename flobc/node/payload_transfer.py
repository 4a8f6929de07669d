"""Transfer of payloads over the updates topic: a signed header, then its chunks with their Merkle proofs (WIRE-12).

Theory of operation: ``build_records`` splits a payload into records. On the other side, the ``Receiver`` takes the
topic's records in any order, lets the ``Assembler`` put payloads together, stores complete ones and reports their
headers to the validator.

Anyone may write to this topic. So a record is decoded only if a member has signed it, or if it is a chunk of an update
that is being received (WIRE-17). Only headers that the validator wants are accepted, and only chunks that match a
signed header's Merkle root are kept. The number of open updates per trainer is bounded, so a flood from one trainer
displaces only its own updates. ``get_positions`` gives the offsets from which to read again after a restart.
"""

import logging
from collections import OrderedDict, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from flobc.errors import RemoteProtocolError
from flobc.ports.scheduler import Scheduler
from flobc.ports.stores import Payload, PayloadStore
from flobc.ports.topics import Entry
from flobc.protocol.consensus.authentication import identify
from flobc.protocol.consensus.state import build_identity_key
from flobc.protocol.merkle import (
    chunk_digest,
    leaf_hash,
    payload_root,
    proofs_from_hashes,
    verify_inclusion,
)
from flobc.protocol.messages import (
    Presence,
    Record,
    Request,
    UpdateChunk,
    UpdateHeader,
    compute_update_id,
    decode_record,
    encode_record,
    get_chunk_update,
    verify_header,
)

MAX_OPEN_UPDATES = 8
"""How many incomplete updates of one trainer a receiver keeps. If there are more, it drops the oldest."""
MAX_FINISHED_UPDATES = 64
"""How many delivered updates of one trainer a receiver remembers, so that it does not deliver them twice."""
MAX_VARIANTS = 2
"""How many different updates with the same trainer, base height and k a receiver accepts."""
RETRY_MS = 2_000

logger = logging.getLogger(__name__)


def build_records(payload: Payload) -> Iterator[bytes]:
    """Yield the records that carry a payload, in the order in which to send them."""
    yield encode_record(payload.header)

    update = compute_update_id(payload.header)
    digests = payload.chunk_digests or map(chunk_digest, payload.chunks)
    hashes = [leaf_hash(digest) for digest in digests]
    for index, proof in enumerate(proofs_from_hashes(hashes)):
        yield encode_record(UpdateChunk(update, index, proof, payload.chunks[index]))


@dataclass
class _Unfinished:
    header: UpdateHeader
    chunks: dict[int, bytes] = field(default_factory=dict)
    size_bytes: int = 0


class Assembler:
    """Puts payloads together from records that arrive in any order, some of them forged.

    ``wants`` returns whether validators can still vote on an update. All other updates are ignored. Each chunk is
    checked against the signed Merkle root on arrival, so forged chunks take no memory. A sender may repeat records
    after a restart, but each update is delivered only once.

    Attributes:
        num_taken: How many headers and chunks were not ignored.
    """

    def __init__(self, wants: Callable[[UpdateHeader], bool]) -> None:
        self.num_taken = 0
        self._wants = wants
        self._open: dict[bytes, OrderedDict[bytes, _Unfinished]] = {}  # by trainer, then by update id
        self._trainers: dict[bytes, bytes] = {}  # of each open update
        self._finished: dict[bytes, deque[bytes]] = {}  # update ids by trainer

    def take(self, record: UpdateHeader | UpdateChunk) -> Payload | None:
        """Add a record. Return the payload that this record completes, or None."""
        if isinstance(record, UpdateHeader):
            return self._take_header(record)
        trainer = self._trainers.get(record.update)
        return None if trainer is None else self._take_chunk(self._open[trainer][record.update], record)

    def is_open(self, update: bytes) -> bool:
        """Return whether an update is incomplete and waits for more chunks."""
        return update in self._trainers

    def keep_only(self, wants: Callable[[UpdateHeader], bool]) -> None:
        """Drop incomplete updates that ``wants`` rejects."""
        for trainer_updates in list(self._open.values()):
            for update, unfinished in list(trainer_updates.items()):
                if not wants(unfinished.header):
                    self._forget(unfinished.header.trainer, update)

    def _take_header(self, header: UpdateHeader) -> Payload | None:
        """Start to collect an update's chunks, unless the update is known or unwanted.

        If its trainer then has too many incomplete updates, the oldest is dropped. A payload is returned only if the
        update has no chunks, and so is complete at once.
        """
        update_id = compute_update_id(header)
        if (
            update_id in self._trainers
            or update_id in self._finished.get(header.trainer, ())
            or not self._wants(header)
        ):
            return None

        self.num_taken += 1
        trainer_updates = self._open.setdefault(header.trainer, OrderedDict())
        trainer_updates[update_id] = _Unfinished(header)
        self._trainers[update_id] = header.trainer
        if len(trainer_updates) > MAX_OPEN_UPDATES:
            self._forget(header.trainer, next(iter(trainer_updates)))
        return self._finish(trainer_updates[update_id], update_id)

    def _take_chunk(self, unfinished: _Unfinished, chunk: UpdateChunk) -> Payload | None:
        """Add a chunk unless it is repeated, too large or forged. Return the payload if it is now complete, or None."""
        header = unfinished.header
        fits_signed_size = unfinished.size_bytes + len(chunk.payload) <= header.size_bytes
        if chunk.index in unfinished.chunks or not fits_signed_size:
            return None

        leaf = chunk_digest(chunk.payload)
        if not verify_inclusion(leaf, chunk.index, header.num_chunks, chunk.proof, header.payload_root):
            return None

        self.num_taken += 1
        unfinished.chunks[chunk.index] = chunk.payload
        unfinished.size_bytes += len(chunk.payload)
        return self._finish(unfinished, chunk.update)

    def _finish(self, unfinished: _Unfinished, update: bytes) -> Payload | None:
        """Return the update's payload if all its chunks have arrived, and otherwise None.

        An update whose chunks do not add up to the signed size is dropped.
        """
        header = unfinished.header
        if len(unfinished.chunks) < header.num_chunks:
            return None

        self._forget(header.trainer, update)
        if unfinished.size_bytes != header.size_bytes:
            return None

        self._finished.setdefault(header.trainer, deque(maxlen=MAX_FINISHED_UPDATES)).append(update)
        return Payload(header, tuple(unfinished.chunks[index] for index in range(header.num_chunks)))

    def _forget(self, trainer: bytes, update: bytes) -> None:
        queue = self._open[trainer]
        del queue[update]
        del self._trainers[update]
        if not queue:
            del self._open[trainer]


class _Begun(NamedTuple):
    """An update whose header has arrived, and where that header is in the topic."""

    header: UpdateHeader
    partition: int
    offset: int


class Receiver:
    """Receives payloads from the updates topic. All its methods run on the loop.

    It ignores all records but updates and requests, because anyone may write to this topic.

    Args:
        payloads: Stores each complete payload.
        scheduler: Runs the jobs that store.
        wants: Returns whether an update is needed now or after a restart.
        deliver: Called with the headers of updates whose payloads are stored, in the order of their arrival.
        relay: Called with each request of a member. A Presence waits while a payload of its trainer is being stored.
        on_begun: Called with each update's id and its first record.
        authenticate: Gets a record with its kind before it is decoded, and raises RemoteProtocolError unless a key
            that may send it has signed it.
        on_unused: Called with each record that adds nothing to a payload, and with its error if it has one.
    """

    def __init__(
        self,
        payloads: PayloadStore,
        scheduler: Scheduler,
        wants: Callable[[UpdateHeader], bool],
        deliver: Callable[[list[UpdateHeader]], None],
        relay: Callable[[Request], None],
        on_begun: Callable[[bytes, Entry], None] = lambda _update, _entry: None,
        *,
        authenticate: Callable[[type[Record], bytes], None] = lambda _kind, _record: None,
        on_unused: Callable[[bytes, RemoteProtocolError | None], None] = lambda _record, _error: None,
    ) -> None:
        self._payloads = payloads
        self._scheduler = scheduler
        self._wants = wants
        self._deliver = deliver
        self._relay = relay
        self._on_begun = on_begun
        self._authenticate = authenticate
        self._on_unused = on_unused

        self._assembler = Assembler(lambda _: True)  # ``_take_part`` asks ``wants`` first
        self._next_offsets: dict[int, int] = {}  # by partition
        self._begun: dict[bytes, _Begun] = {}
        self._stored: set[bytes] = set()
        self._variants: dict[bytes, set[bytes]] = {}
        self._storing: dict[bytes, Presence | None] = {}  # by trainer: what waits for its payload

    def take(self, entries: list[Entry]) -> None:
        """Process records of the topic. The payloads that they complete are stored in one job."""
        complete_payloads: list[Payload] = []
        for entry in entries:
            self._next_offsets[entry.partition] = entry.offset + 1
            try:
                record = self._read(entry.value)
            except RemoteProtocolError as error:
                self._on_unused(entry.value, error)
                continue

            part = record if isinstance(record, UpdateHeader | UpdateChunk) else None
            if part is None or not self._take_part(part, entry, complete_payloads):
                self._on_unused(entry.value, None)
            if isinstance(record, Request):
                self._take_request(record)

        if complete_payloads:
            self._store(complete_payloads)

    def _read(self, data: bytes) -> Record | None:
        """Authenticate a record, and then decode it. Return None for a chunk of an update that is not being received.

        Raises:
            RemoteProtocolError: The record is not authentic or not well encoded.
        """
        kind = identify(data, "updates")
        self._authenticate(kind, data)
        if kind is UpdateChunk and not self._assembler.is_open(get_chunk_update(data)):
            return None
        return decode_record(data)

    def _take_request(self, request: Request) -> None:
        """Relay a request, or hold it back if it is a Presence of a trainer whose update is being stored.

        A Presence must not overtake the update. Only the trainer's newest one is kept until the update is stored.
        """
        if not isinstance(request, Presence) or request.trainer not in self._storing:
            self._relay(request)
            return

        waiting = self._storing[request.trainer]
        if waiting is None or (request.height, request.number) > (waiting.height, waiting.number):
            self._storing[request.trainer] = request

    def forget_unwanted(self) -> None:
        """Drop all updates that ``wants`` no longer accepts."""
        self._assembler.keep_only(self._wants)
        self._begun = {
            update: begun
            for update, begun in self._begun.items()
            if self._is_held(update) and self._wants(begun.header)
        }
        self._stored &= self._begun.keys()

        # Rebuild the index of the different updates that have the same trainer, base height and k.
        self._variants = {}
        for update, begun in self._begun.items():
            self._variants.setdefault(build_identity_key(begun.header), set()).add(update)

    def get_positions(self) -> dict[int, int]:
        """Return the offsets, by partition, from which to read again after a restart.

        For each partition, this is the offset of the oldest update that is still needed, even if its payload is already
        stored. A power failure can damage stored payloads that were not flushed to disk, and it can hit all validators
        at once.
        """
        positions = dict(self._next_offsets)
        for update, begun in self._begun.items():
            if self._is_held(update):
                positions[begun.partition] = min(positions[begun.partition], begun.offset)
        return positions

    def _is_held(self, update: bytes) -> bool:
        """Return whether an update is stored or still being received. The assembler may have dropped it in a flood."""
        return update in self._stored or self._assembler.is_open(update)

    def _is_one_too_many(self, header: UpdateHeader) -> bool:
        """Return whether two other headers of the same trainer, base height and k are known.

        Two such headers are enough evidence against their trainer. A third would only take memory.
        """
        variants = self._variants.setdefault(build_identity_key(header), set())
        if len(variants) < MAX_VARIANTS:
            variants.add(compute_update_id(header))
        return compute_update_id(header) not in variants

    def _take_part(self, record: UpdateHeader | UpdateChunk, entry: Entry, complete_payloads: list[Payload]) -> bool:
        """Pass a header or a chunk to the assembler, and return whether the assembler has accepted it.

        If the record completes a payload, the payload is appended to ``complete_payloads``.
        """
        if isinstance(record, UpdateHeader):
            if self._is_held(record.update_id) or not self._wants(record) or self._is_one_too_many(record):
                return False
            if record.update_id not in self._begun:
                self._begun[record.update_id] = _Begun(record, entry.partition, entry.offset)
                self._on_begun(record.update_id, entry)

        num_taken_before = self._assembler.num_taken
        payload = self._assembler.take(record)
        if payload is not None:
            self._stored.add(compute_update_id(payload.header))
            self._storing.setdefault(payload.header.trainer, None)
            complete_payloads.append(payload)
        return self._assembler.num_taken > num_taken_before

    def _store(self, payloads: list[Payload]) -> None:
        """Store payloads on a worker, and deliver them. If the disk fails, try again while they are wanted."""

        def finish(are_stored: list[bool]) -> None:
            outcomes = list(zip(payloads, are_stored, strict=True))
            self._deliver([payload.header for payload, is_stored in outcomes if is_stored])

            unstored_payloads = [
                payload for payload, is_stored in outcomes if not is_stored and self._wants(payload.header)
            ]
            if unstored_payloads:
                self._scheduler.call_later(RETRY_MS, lambda: self._store(unstored_payloads))

            # Pass on the Presence records that have waited for these payloads.
            for payload in payloads:
                presence = self._storing.pop(payload.header.trainer, None)
                if presence is not None:
                    self._relay(presence)

        self._scheduler.submit("store", lambda: list(map(self._put, payloads)), duration_ms=0, done=finish)

    def _put(self, payload: Payload) -> bool:
        try:
            self._payloads.put(compute_update_id(payload.header), payload)
        except OSError as error:
            logger.error("Cannot store an update's payload, retrying: %s", error)
            return False
        return True


def is_genuine(payload: Payload) -> bool:
    """Return whether the trainer signed the header and the chunks match the header."""
    return verify_header(payload.header) and is_complete(payload)


def is_complete(payload: Payload) -> bool:
    """Return whether all chunks are present and hash to the header's root (ROUND-4).

    Validators do not vote on an incomplete payload. They do not penalise the trainer, because anyone could have sent
    the incomplete payload.
    """
    header = payload.header
    return (
        len(payload.chunks) == header.num_chunks
        and sum(map(len, payload.chunks)) == header.size_bytes
        and payload_root(payload.chunks) == header.payload_root
    )
