"""The gRPC client that reads a chain from ledgers."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

import grpc

from flobc.adapters.grpc.clients import (
    DEFAULT_TIMEOUTS,
    download_checkpoint,
    download_model,
    download_step,
    require_block_layout,
)
from flobc.adapters.grpc.connections import Connections, Failures, Timeouts, TlsSettings
from flobc.adapters.grpc.generated import ledger_pb2
from flobc.adapters.grpc.resumable_downloads import (
    decode_answer,
    download_object,
)
from flobc.adapters.grpc.streaming import DIGEST_BYTES, MAX_BLOCK_BYTES, MAX_HEIGHT
from flobc.adapters.grpc.stubs import LedgerStub
from flobc.errors import DataError, UsageError
from flobc.ports.ledger_client import MAX_KEYS, MAX_STUDY_BYTES, TrainerNotice
from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import EMPTY_BODY, Block, UpdateProof
from flobc.protocol.consensus.state import compute_state_digest
from flobc.protocol.consensus.state_proofs import StateProof
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis, decode_genesis
from flobc.protocol.merkle import verify_inclusion
from flobc.protocol.roles.log_checkpoint import Checkpoint
from flobc.protocol.versions import has_other_version

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

_SUMMARY_BYTES = 1 << 20
_LEAF_BYTES = 1 << 14
"""Far above the sizes in an honest proof, which is decoded before it can be checked."""


class LedgerClient:
    """Reads a chain from one or more ledger replicas. Implements the port ``LedgerPeer``.

    The client checks digests, heights and encodings, and skips a server whose answer is wrong. The caller must check
    certificates. Methods return None if no reachable server has the item. They raise TransientError if no server is
    reachable for some seconds, and DataError if all answers are wrong.

    Args:
        addresses: The replicas as HOST:PORT. The one that answered last is asked first.
        tls: The files for mutual TLS, or None for plain connections.
        timeouts: How long to wait for answers, streams and unreachable servers.
    """

    def __init__(
        self, addresses: Sequence[str], tls: TlsSettings | None = None, timeouts: Timeouts = DEFAULT_TIMEOUTS
    ) -> None:
        self._servers: Connections[LedgerStub] = Connections(addresses, LedgerStub, tls, timeouts)
        self._name = ",".join(addresses)
        self._call_s = timeouts.call_s
        self._stream_s = timeouts.stream_s

    def get_head(self) -> Block | None:
        """Return the newest certified block with an empty body, or None if the chain has only its genesis."""
        request = ledger_pb2.GetHeadRequest()
        return self._servers.ask(
            "the head", lambda stub: _decode_certified(stub.GetHead(request, timeout=self._call_s).block)
        )

    def get_block(self, height: int) -> Block | None:
        """Return the block at this height with its body, or None."""
        if not 1 <= height <= MAX_HEIGHT:
            return None
        request = ledger_pb2.GetBlockRequest(height=height)

        def attempt(stub: LedgerStub) -> Block:
            data = download_object(partial(stub.GetBlock, request), self._stream_s, MAX_BLOCK_BYTES)
            require_block_layout(data)
            return _require_height(decode_answer(Block, data), height)

        return self._servers.ask(f"block {height}", attempt)

    def list_blocks(self, height: int, limit: int = 0) -> list[Block]:
        """Return one page of consecutive blocks from ``height`` on, with empty bodies.

        A page has at most ``limit`` blocks. With a ``limit`` of 0, the server chooses the size. An empty page means
        that there is no block at ``height`` yet.
        """
        _check_start(height)
        request = ledger_pb2.ListBlocksRequest(from_height=height, limit=limit)

        def attempt(stub: LedgerStub) -> list[Block]:
            page = stub.ListBlocks(request, timeout=self._call_s).blocks
            return [_require_height(_decode_certified(data), height + index) for index, data in enumerate(page)]

        return self._servers.ask(f"blocks from {height} on", attempt) or []

    def follow(self, height: int) -> Iterator[Block]:
        """Yield each certified block from ``height`` on, with an empty body, and wait for further blocks.

        If a stream breaks, the client continues at the next height by itself. The iteration ends when the client is
        closed.
        """
        _check_start(height)
        retry = self._servers.start_retry()

        while not self._servers.closed:
            failures = Failures(f"blocks from {height} on")
            for address, stub in self._servers.in_turn():
                try:
                    for block in self._follow_one(stub, height):
                        retry.reset()
                        self._servers.prefer(address)
                        yield block
                        height += 1
                except (grpc.RpcError, DataError) as error:
                    if isinstance(error, grpc.RpcError) and error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
                        # no new block during the whole stream, which is not a failure
                        retry.reset()
                    failures.record(address, error)
                else:
                    failures.record_end(address)

            if self._servers.closed:
                return
            if not retry.pause() and not self._servers.closed:  # ``close`` also ends the pause
                raise failures.build_error()

    def distrust(self) -> None:
        """Report that the last answer was invalid. From now on, the server at the next address is asked first."""
        self._servers.distrust()

    def get_state(self, digest: bytes) -> bytes | None:
        """Return the encoded core state with this digest, already checked, or None."""
        if len(digest) != DIGEST_BYTES:
            return None
        request = ledger_pb2.GetStateRequest(digest=digest)

        def attempt(stub: LedgerStub) -> bytes:
            state = download_object(partial(stub.GetState, request), self._stream_s)
            if compute_state_digest(state) != digest:
                raise DataError("it has another digest")
            return state

        return self._servers.ask(f"state {digest.hex()[:12]}", attempt)

    def get_state_proof(self, digest: bytes, keys: Sequence[bytes]) -> StateProof | None:
        """Return the entries for ``keys`` in the state with this digest, with their proof; None if no server has it.

        The caller must check the proof (CHAIN-47).
        """
        request = ledger_pb2.GetStateProofRequest(digest=digest, keys=keys)

        def attempt(stub: LedgerStub) -> StateProof:
            max_bytes = _SUMMARY_BYTES + len(keys) * _LEAF_BYTES
            data = download_object(partial(stub.GetStateProof, request), self._stream_s, max_bytes)
            return decode_answer(StateProof, data)

        return self._servers.ask(f"a part of state {digest.hex()[:12]}", attempt)

    def list_notices(self, trainers: Sequence[bytes]) -> list[TrainerNotice]:
        """Return a server's notices about these trainers."""

        def attempt(stub: LedgerStub) -> list[TrainerNotice]:
            notices = []
            for first in range(0, len(trainers), MAX_KEYS):
                request = ledger_pb2.ListNoticesRequest(trainers=trainers[first : first + MAX_KEYS])
                for item in stub.ListNotices(request, timeout=self._call_s).notices:
                    notices.append(TrainerNotice(item.trainer, item.kind, item.cause, item.message))
            return notices

        return self._servers.ask("the notices", attempt) or []

    def get_model(self, digest: bytes) -> Vector | None:
        """Return the model with this digest, already checked, as a vector of shape (D,), or None."""

        def request(stub: LedgerStub, first: int) -> Any:
            return stub.GetModel(ledger_pb2.GetModelRequest(digest=digest, first_piece=first), timeout=self._stream_s)

        return download_model(self._servers, digest, request)

    def get_step(self, digest: bytes, size_bytes: int) -> bytes | None:
        """Return the step with this digest and size, already checked, or None."""
        return download_step(self._servers, digest, size_bytes, ledger_pb2.GetStepRequest)

    def get_proof(self, height: int, update: bytes) -> UpdateProof | None:
        """Return a block's decision on an update, with its proof. Return None if the block does not decide the update.

        The client has already checked that the decision belongs to the block's header. The caller must check that a
        certificate confirms this header.
        """
        if not 1 <= height <= MAX_HEIGHT or len(update) != DIGEST_BYTES:
            return None
        request = ledger_pb2.GetProofRequest(height=height, update=update)

        def attempt(stub: LedgerStub) -> UpdateProof:
            proof = decode_answer(UpdateProof, stub.GetProof(request, timeout=self._call_s).proof)
            if proof.header.height != height or proof.decision.update != update or not _is_included(proof):
                raise DataError("it proves something else")
            return proof

        return self._servers.ask(f"the proof of update {update.hex()[:12]}", attempt)

    def get_genesis(self) -> Genesis | None:
        """Return a server's genesis. The caller must check that its digest is the expected chain id."""
        request = ledger_pb2.GetGenesisRequest()

        def attempt(stub: LedgerStub) -> bytes:
            data = download_object(partial(stub.GetGenesis, request), self._stream_s)
            # Malformed bytes raise DataError, so that the next replica is asked. A genesis of another protocol version
            # is no wrong answer, because all replicas would send it; ``decode_genesis`` reports it below.
            if not has_other_version(data):
                decode_answer(Genesis, data)
            return data

        data = self._servers.ask("the genesis", attempt)
        return None if data is None else decode_genesis(data, self._name)

    def get_best(self) -> BestModel | None:
        """Return the headers that name the best model, or None. The caller must check them."""

        def attempt(stub: LedgerStub) -> BestModel:
            answer = stub.GetBest(ledger_pb2.GetBestRequest(), timeout=self._call_s)
            block = _decode_certified(answer.block)
            child = _decode_certified(answer.child)
            return BestModel(block.certified_header, child.certified_header)

        return self._servers.ask("the best model", attempt)

    def get_study(self) -> bytes | None:
        """Return the content of the chain's ``study.json``, or None. The caller must check it."""
        request = ledger_pb2.GetStudyRequest()
        return self._servers.ask(
            "the study", lambda stub: download_object(partial(stub.GetStudy, request), self._stream_s, MAX_STUDY_BYTES)
        )

    def get_checkpoint(self) -> Checkpoint | None:
        """Return the checkpoint from which to read a server's chain, or None. The caller must check it."""
        request = ledger_pb2.GetCheckpointRequest()
        return self._servers.ask(
            "a checkpoint", lambda stub: download_checkpoint(partial(stub.GetCheckpoint, request), self._stream_s)
        )

    def close(self) -> None:
        """Close all connections; a running ``follow`` ends."""
        self._servers.close()

    def _follow_one(self, stub: LedgerStub, height: int) -> Iterator[Block]:
        call = stub.Follow(ledger_pb2.FollowRequest(from_height=height), timeout=self._stream_s)
        try:
            for index, response in enumerate(call):
                yield _require_height(_decode_certified(response.block), height + index)
        finally:
            call.cancel()


def _check_start(height: int) -> None:
    if not 1 <= height <= MAX_HEIGHT:
        raise UsageError(f"Cannot start at block {height}; the first block is block 1.")


def _decode_certified(data: bytes) -> Block:
    block = decode_answer(Block, data)
    if block.body != EMPTY_BODY:
        raise DataError("it has a body")
    return block


def _require_height(block: Block, height: int) -> Block:
    if block.height != height:
        raise DataError(f"it is block {block.height} instead of block {height}")
    return block


def _is_included(proof: UpdateProof) -> bool:
    header = proof.header
    inclusion = proof.inclusion
    leaf = encode(proof.decision)
    return verify_inclusion(leaf, inclusion.index, header.num_decisions, inclusion.path, header.decisions_root)
