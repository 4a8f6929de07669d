"""The gRPC client that reads from validators, and what it shares with ``ledger_client.py``.

An empty list item takes a few bytes on the wire, but about a hundred in memory. A malicious server could therefore
exhaust a reader's memory with a single block. ``require_block_layout`` checks the lengths of all lists before a block
is decoded. A block that passes this check needs about six times its encoded size in memory.
"""

import random
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any

from flobc.adapters.grpc.connections import Addresses, Connections, ServerCalls, Timeouts, TlsSettings
from flobc.adapters.grpc.generated import blobs_pb2
from flobc.adapters.grpc.hedged_requests import ask
from flobc.adapters.grpc.resumable_downloads import (
    Download,
    Downloads,
    ModelDownload,
    PayloadDownload,
    StepDownload,
    decode_answer,
    download_object,
    ignore_piece,
)
from flobc.adapters.grpc.streaming import DIGEST_BYTES
from flobc.adapters.grpc.stubs import BlobsStub
from flobc.errors import DataError, RemoteProtocolError
from flobc.ports.ledger_client import OnPiece
from flobc.ports.stores import MAX_MODEL_BYTES, Payload
from flobc.ports.telemetry import NO_PEER_REPORTS, PeerReports
from flobc.protocol.configuration import Configuration
from flobc.protocol.encoding import find_end
from flobc.protocol.genesis import Genesis
from flobc.protocol.joint_scoring import MAX_PASSES
from flobc.protocol.roles.log_checkpoint import Checkpoint, resume

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector


NUM_DECISIONS_AT = 112
HEADER_BYTES = 249
"""Size of a block's header up to the loss, which is the first field that varies in size."""
SEAL_BYTES = 168
DECISION_BYTES = 133
VOTE_BYTES = 41
CODEC_AT = 82
AFTER_CODEC_BYTES = 56
"""Offset of the codec's name in an update header, and size of the fields from there to those of a masked update."""
SIGNATURE_BYTES = 64
EVIDENCE_BYTES = 2 * 32
"""Lower bound for the size of evidence. It consists of two records, and each contains a key."""


class _Cursor:
    """Steps through the bytes of an encoded block without decoding it."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._at = 0

    def skip(self, size_bytes: int) -> None:
        self._at += size_bytes
        if self._at > len(self._data):
            raise DataError(f"the block ends after {len(self._data)} bytes, in the middle of a list")

    def read_length(self) -> int:
        self.skip(4)
        return int.from_bytes(self._data[self._at - 4 : self._at], "big")

    def is_present(self) -> bool:
        """Read the marker of an optional value."""
        self.skip(1)
        return bool(self._data[self._at - 1])

    def skip_optional(self, size_bytes: int) -> None:
        if self.is_present():
            self.skip(size_bytes)

    def skip_configuration(self) -> None:
        """Skip an optional configuration. It is safe to decode, because its only list has items of 32 bytes."""
        if self.is_present():
            try:
                self._at = find_end(Configuration, self._data, self._at)
            except RemoteProtocolError as error:
                raise DataError(f"the block's next configuration is damaged ({error})") from error

    @property
    def left_bytes(self) -> int:
        return len(self._data) - self._at


def require_block_layout(data: bytes) -> None:
    """Check the lengths of all lists in an encoded block, so that it is safe to decode.

    Raises:
        DataError: If a list does not fit into the data, or does not match the number of decisions.
    """
    cursor = _Cursor(data)
    _skip_header(cursor)
    cursor.skip(cursor.read_length() * SEAL_BYTES)  # the certificate

    num_decisions = cursor.read_length()
    cursor.skip(num_decisions * DECISION_BYTES)
    mismatch = f"the block's {num_decisions} decisions differ in number from its update headers or votes"

    # The update headers: one for each decision.
    if cursor.read_length() != num_decisions:
        raise DataError(mismatch)
    for _ in range(num_decisions):
        _skip_update_header(cursor)

    # The votes: one list for each decision. The header states the number of decisions too, but a body may be empty.
    decisions_in_header = int.from_bytes(data[NUM_DECISIONS_AT : NUM_DECISIONS_AT + 4], "big")
    if cursor.read_length() != num_decisions or num_decisions not in (0, decisions_in_header):
        raise DataError(mismatch)
    for _ in range(num_decisions):
        cursor.skip(cursor.read_length() * VOTE_BYTES)

    num_evidence = cursor.read_length()
    if num_evidence * EVIDENCE_BYTES > cursor.left_bytes:
        raise DataError("the block claims more evidence than fits into its size")
    for _ in range(2 * num_evidence):  # each piece of evidence has two records
        cursor.skip(cursor.read_length())

    _require_passes(cursor, num_decisions)


def _skip_header(cursor: _Cursor) -> None:
    """Advance the cursor past an encoded ``Header``. The steps follow the order of its fields."""
    cursor.skip(HEADER_BYTES)
    cursor.skip_optional(8)  # the loss
    cursor.skip_optional(8)  # the metric
    cursor.skip(1 + 2 * DIGEST_BYTES)  # the backstop, the root of the passes, and the summary
    cursor.skip(cursor.read_length())  # the rule's name

    cursor.skip(8)  # the optimiser's steps
    cursor.skip(cursor.read_length() * DIGEST_BYTES)  # its moments
    cursor.skip_optional(DIGEST_BYTES)  # the residual
    cursor.skip_optional(DIGEST_BYTES)  # the step
    cursor.skip(cursor.read_length() * DIGEST_BYTES)  # the state of a plug-in
    cursor.skip_optional(DIGEST_BYTES)  # the unmasking of a masked sum

    cursor.skip(cursor.read_length() * DIGEST_BYTES)  # the validators
    cursor.skip(8)  # the height of the last reconfiguration
    cursor.skip_configuration()


def _skip_update_header(cursor: _Cursor) -> None:
    """Advance the cursor past an encoded ``UpdateHeader``. The steps follow the order of its fields."""
    cursor.skip(CODEC_AT)
    cursor.skip(cursor.read_length())  # the codec's name
    cursor.skip(AFTER_CODEC_BYTES)
    if cursor.is_present():  # only in a masked update
        cursor.skip(cursor.read_length() * DIGEST_BYTES)  # the share digests
        cursor.skip(cursor.read_length() * 8)  # the peaks
    cursor.skip_optional(8)  # the loss
    cursor.skip(SIGNATURE_BYTES)


def _require_passes(cursor: _Cursor, num_decisions: int) -> None:
    """Check that a block has few scoring passes, and that none of their lists is longer than its decisions."""

    def skip_list(longest: int = num_decisions) -> None:
        length = cursor.read_length()
        if length > longest:
            raise DataError(f"a scoring pass lists {length} values for the block's {num_decisions} decisions")
        cursor.skip(length * 4)

    num_passes = cursor.read_length()
    if num_passes > MAX_PASSES:
        raise DataError(f"the block claims {num_passes} scoring passes, but a round has at most {MAX_PASSES}")

    for _ in range(num_passes):
        cursor.skip(1)  # the backstop
        skip_list()  # the weights
        for _ in range(cursor.read_length()):  # one measurement for each validator
            cursor.skip(DIGEST_BYTES + 2 * 4)  # the validator's key, and the fields ``parent`` and ``model``
            skip_list()  # the scores
            skip_list()  # the novelties
            cursor.skip(4 + 8)  # the loss of a constant answer, and the metric
            skip_list(longest=2)  # the losses with common examples


DEFAULT_TIMEOUTS = Timeouts()


OpenStream = Callable[[ServerCalls, int], Any]
"""Opens a server's stream from a given piece or chunk on."""


def _download[T](
    servers: Connections, kind: str, digest: bytes, create: Callable[[], Download[T]], open_stream: OpenStream
) -> T | None:
    """Return a checked value from the fastest server that has it, or None.

    Args:
        servers: The servers to ask.
        kind: The kind of value, such as ``model``.
        digest: The digest that identifies the value.
        create: Returns a new, empty download of the value.
        open_stream: Requests the value from one server.
    """
    if len(digest) != DIGEST_BYTES:
        return None

    downloads = Downloads(create)

    def attempt(calls: ServerCalls) -> T:
        return downloads.run(calls.address, partial(open_stream, calls))

    return ask(servers, kind, digest.hex()[:12], attempt, downloads.count_bytes)


def download_model(
    servers: Connections, digest: bytes, genesis: Genesis | None, open_stream: OpenStream
) -> Vector | None:
    """Return a checked model, or None. With a ``genesis``, refuse a vector that is too long for its chain."""
    max_bytes = MAX_MODEL_BYTES if genesis is None else 4 * genesis.model.longest_size  # float32
    return _download(servers, "model", digest, partial(ModelDownload, digest, max_bytes), open_stream)


def download_step(
    servers: Connections, digest: bytes, size_bytes: int, request: Callable[..., Any], on_piece: OnPiece
) -> bytes | None:
    """Return a checked step, or None. ``request`` is the class of the service's request."""

    def open_stream(calls: ServerCalls, first: int) -> Any:
        return calls.GetStep(request(digest=digest, first_piece=first), timeout=servers.timeouts.stream_s)

    return _download(servers, "step", digest, partial(StepDownload, digest, size_bytes, on_piece), open_stream)


class BlobClient:
    """Fetches models, steps and payloads from one or more validators.

    Methods return None and raise errors in the same cases as those of ``LedgerClient``.

    Args:
        addresses: The validators as HOST:PORT, or a function that returns the current ones.
        tls: The files for mutual TLS, or None for plain connections.
        timeouts: How long to wait for answers, streams and unreachable servers.
        sign: Returns the credential for a model's digest, which each request for that model contains (PRIV-19).
        genesis: The chain. With it, the client skips a validator whose model is too large or whose checkpoint is false.
        reports: Learns which validators were left, and why.
    """

    def __init__(
        self,
        addresses: Addresses,
        tls: TlsSettings | None = None,
        timeouts: Timeouts = DEFAULT_TIMEOUTS,
        sign: Callable[[bytes], bytes] = lambda _digest: b"",
        *,
        genesis: Genesis | None = None,
        reports: PeerReports = NO_PEER_REPORTS,
    ) -> None:
        self._sign = sign
        self._genesis = genesis
        self._servers = Connections(addresses, BlobsStub, tls, timeouts, reports)
        self._stream_s = timeouts.stream_s

    def get_model(self, digest: bytes) -> Vector | None:
        """Return the model with this digest, already checked, as a vector of shape (D,), or None."""

        def open_stream(calls: ServerCalls, first: int) -> Any:
            request = blobs_pb2.BlobsGetModelRequest(digest=digest, first_piece=first, credential=self._sign(digest))
            return calls.GetModel(request, timeout=self._stream_s)

        return download_model(self._servers, digest, self._genesis, open_stream)

    def get_step(self, digest: bytes, size_bytes: int, on_piece: OnPiece = ignore_piece) -> bytes | None:
        """Return the step with this digest and size, already checked, or None."""
        return download_step(self._servers, digest, size_bytes, blobs_pb2.BlobsGetStepRequest, on_piece)

    def get_payload(self, update: bytes) -> Payload | None:
        """Return the payload of an update, with signature and Merkle root already checked, or None."""

        def open_stream(calls: ServerCalls, first: int) -> Any:
            request = blobs_pb2.GetPayloadRequest(update=update, first_chunk=first)
            return calls.GetPayload(request, timeout=self._stream_s)

        create = partial(PayloadDownload, update)
        return _download(self._servers, "the payload of update", update, create, open_stream)

    def get_checkpoint(self) -> Checkpoint | None:
        """Return a recent checkpoint of any validator, or None. The caller must check it.

        A random validator is asked first. Only the log can show that a checkpoint's offset is false, so a retry must
        be able to reach another validator.
        """
        request = blobs_pb2.BlobsGetCheckpointRequest()

        def attempt(calls: ServerCalls) -> Checkpoint:
            checkpoint = download_checkpoint(partial(calls.GetCheckpoint, request), self._stream_s)
            if self._genesis is not None and len(self._servers.addresses) > 1:
                resume(self._genesis, checkpoint)  # raises if it is not proved, so that another validator is asked
            return checkpoint

        self._servers.prefer(random.choice(self._servers.addresses))
        return ask(self._servers, "a checkpoint", "", attempt)

    def close(self) -> None:
        """Close all connections."""
        self._servers.close()


MAX_CHECKPOINT_BYTES = 1 << 24
"""Longest checkpoint that is decoded. With ten thousand trainers, one has about half this size."""


def download_checkpoint(start: Callable[..., Iterable[Any]], timeout_s: float) -> Checkpoint:
    """Return the checkpoint from the stream that ``start`` opens.

    Raises:
        DataError: If it is too large or malformed.
    """
    data = download_object(start, timeout_s, MAX_CHECKPOINT_BYTES)
    require_block_layout(data)  # a checkpoint starts with its block
    return decode_answer(Checkpoint, data)
