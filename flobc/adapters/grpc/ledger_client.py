"""The gRPC client that reads a chain from ledgers."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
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
from flobc.adapters.grpc.connections import Connections, ServerCalls, Timeouts, TlsSettings
from flobc.adapters.grpc.generated import ledger_pb2
from flobc.adapters.grpc.hedged_requests import ask, ask_all
from flobc.adapters.grpc.ledger_archive import LedgerArchive
from flobc.adapters.grpc.merged_streams import MergedStreams
from flobc.adapters.grpc.resumable_downloads import decode_answer, download_object, ignore_piece
from flobc.adapters.grpc.step_announcements import StepAnnouncements
from flobc.adapters.grpc.streaming import DIGEST_BYTES, MAX_ATTACHED_BYTES, MAX_BLOCK_BYTES, MAX_HEIGHT
from flobc.adapters.grpc.stubs import LedgerStub
from flobc.errors import DataError, NotFoundError, UsageError
from flobc.ports.ledger_client import MAX_KEYS, MAX_PAGE, MAX_STUDY_BYTES, FollowedBlock, OnPiece, TrainerNotice
from flobc.ports.pulse import Pulse
from flobc.ports.telemetry import NO_PEER_REPORTS, PeerReports
from flobc.protocol.best_model import BestModel, choose_best
from flobc.protocol.blocks import EMPTY_BODY, Block, CertifiedHeader, Header, compute_header_digest
from flobc.protocol.consensus.state import compute_state_digest
from flobc.protocol.consensus.state_proofs import StateProof, read_state_proof
from flobc.protocol.genesis import Genesis, decode_genesis, get_chain_id
from flobc.protocol.roles.light_client import LightClient, require_certified
from flobc.protocol.roles.log_checkpoint import Checkpoint, resume
from flobc.protocol.versions import has_other_version
from flobc.text.formatting import show_text

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector

_SUMMARY_BYTES = 1 << 20
_LEAF_BYTES = 1 << 14
"""Far above the sizes in an honest proof, which is decoded before it can be checked."""
_MAX_GENESIS_BYTES = 1 << 24
"""A genesis is decoded unchecked too. With ten thousand named trainers, one has a tenth of this size."""
_PULSE_S = 3.0
"""A ledger that needs longer for its pulse counts as unreachable, so that a page soon shows a frozen one."""
_MAX_AGE_S = 1e10
_MAX_LACKS = 1_000
_MAX_NOTICES = 16 * MAX_KEYS
"""More than there are kinds of notices for all trainers of one request."""
_USUAL_LAG = 2
"""Honest ledgers can differ by this many blocks, if rounds are shorter than a request."""


class LedgerClient:
    """Reads a chain from one or more ledgers, none of which can hold it back. Implements the port ``LedgerPeer``.

    The client checks digests, heights and encodings, and skips a server whose answer is wrong. After ``pin_genesis``,
    it also checks certificates and proofs to choose among several servers (CHAIN-58). The answers of an only server
    need no choice, so the caller must check them in any case.

    Methods return None if no reachable server has the item. They raise TransientError if no server is reachable for
    some seconds, and DataError or VerificationError if all answers are wrong.

    Args:
        addresses: The ledgers as HOST:PORT.
        tls: The files for mutual TLS, or None for plain connections.
        timeouts: How long to wait for answers, streams and unreachable servers.
        reports: Learns which ledgers were left, and why.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        tls: TlsSettings | None = None,
        timeouts: Timeouts = DEFAULT_TIMEOUTS,
        reports: PeerReports = NO_PEER_REPORTS,
    ) -> None:
        self._servers = Connections(tuple(dict.fromkeys(addresses)), LedgerStub, tls, timeouts, reports)
        self._name = ",".join(addresses)
        self._call_s = timeouts.call_s
        self._stream_s = timeouts.stream_s

        self._genesis: Genesis | None = None
        # By address. They exist only after ``pin_genesis``, and only if there are several ledgers to choose from.
        self._light_clients: dict[str, LightClient] = {}

    def pin_genesis(self, genesis: Genesis) -> None:
        """From now on, skip each ledger whose answer this genesis does not prove."""
        if genesis == self._genesis:
            return
        self._genesis = genesis

        # Each ledger gets its own light client, so that a liar cannot make another ledger's blocks look unproven.
        addresses = self._servers.addresses
        if len(addresses) > 1:
            self._light_clients = {
                address: LightClient(genesis, partial(self._find_reconfiguration, address)) for address in addresses
            }

    def get_head(self) -> Block | None:
        """Return the newest certified block of all ledgers with an empty body, or None if there is only the genesis."""
        heads = ask_all(self._servers, "the head", self._fetch_head)
        heights = {address: 0 if head is None else head.height for address, head in heads.items()}
        newest_address = max(heights, key=heights.__getitem__)

        for address, height in heights.items():
            if height + _USUAL_LAG < heights[newest_address]:
                details = f"It is at block {height}, and {newest_address} at block {heights[newest_address]}."
                self._servers.report(address, "behind", details)
        return heads[newest_address]

    def get_block(self, height: int) -> Block | None:
        """Return the block at this height with its body, or None."""
        if not 1 <= height <= MAX_HEIGHT:
            return None
        request = ledger_pb2.GetBlockRequest(height=height)

        def attempt(calls: ServerCalls) -> Block:
            data = download_object(partial(calls.GetBlock, request), self._stream_s, MAX_BLOCK_BYTES)
            require_block_layout(data)
            block = _require_height(decode_answer(Block, data), height)
            if self._light_clients:
                require_certified(self._light_clients[calls.address], block, height)
            return block

        return ask(self._servers, "block", str(height), attempt)

    def list_blocks(self, height: int, limit: int = 0) -> list[Block]:
        """Return one page of consecutive blocks from ``height`` on, with empty bodies.

        A page has at most ``limit`` blocks. With a ``limit`` of 0, the server chooses the size. An empty page means
        that no server has a block at ``height`` yet.
        """
        _check_start(height)

        def attempt(calls: ServerCalls) -> list[Block]:
            page = self._fetch_page(calls, height, limit)
            if not page:
                raise NotFoundError(f"The ledger has no block {height}.")
            for block in page:
                self._check(calls, block)
            return page

        return ask(self._servers, "blocks from", f"{height} on", attempt) or []

    def follow(self, height: int) -> Iterator[Block]:
        """Yield each certified block from ``height`` on, with an empty body, as soon as any ledger has it.

        If a stream breaks, the client continues it by itself. The iteration ends when the client is closed.
        """
        for followed in self._merge_streams(height, keys=(), announcements=None):
            yield followed.block

    def follow_as_trainer(
        self, height: int, keys: Sequence[bytes], on_next_step: Callable[[int, bytes], None]
    ) -> Iterator[FollowedBlock]:
        """Yield the blocks of ``follow`` with their states, and announce their steps (see ``LedgerPeer``)."""
        announcements = StepAnnouncements(self._servers, height, on_next_step)
        for followed in self._merge_streams(height, keys, announcements):
            announcements.check(followed.block.header)
            yield followed

    def get_state(self, digest: bytes) -> bytes | None:
        """Return the encoded core state with this digest, already checked, or None."""
        if len(digest) != DIGEST_BYTES:
            return None
        request = ledger_pb2.GetStateRequest(digest=digest)

        def attempt(calls: ServerCalls) -> bytes:
            state = download_object(partial(calls.GetState, request), self._stream_s)
            if compute_state_digest(state) != digest:
                raise DataError("it has another digest")
            return state

        return ask(self._servers, "state", digest.hex()[:12], attempt)

    def get_state_proof(self, header: Header, keys: Sequence[bytes]) -> StateProof | None:
        """Return the entries for ``keys`` in a header's state, with their proof; None if no server has it.

        The caller must check the proof (CHAIN-47).
        """
        request = ledger_pb2.GetStateProofRequest(digest=header.state, keys=keys)

        def attempt(calls: ServerCalls) -> StateProof:
            max_bytes = _SUMMARY_BYTES + len(keys) * _LEAF_BYTES
            data = download_object(partial(calls.GetStateProof, request), self._stream_s, max_bytes)
            proof = decode_answer(StateProof, data)
            if self._light_clients:
                read_state_proof(proof, header, keys)
            return proof

        return ask(self._servers, "a part of state", header.state.hex()[:12], attempt)

    def list_notices(self, trainers: Sequence[bytes]) -> list[TrainerNotice]:
        """Return a server's notices about these trainers."""

        def attempt(calls: ServerCalls) -> list[TrainerNotice]:
            notices = []
            for first in range(0, len(trainers), MAX_KEYS):
                request = ledger_pb2.ListNoticesRequest(trainers=trainers[first : first + MAX_KEYS])
                for item in calls.ListNotices(request, timeout=self._call_s).notices[:_MAX_NOTICES]:
                    notices.append(TrainerNotice(item.trainer, item.kind, item.cause, item.message))
            return notices

        return ask(self._servers, "the notices", "", attempt) or []

    def get_pulse(self) -> Pulse:
        """Return what a server says about the chain's pace."""

        def attempt(calls: ServerCalls) -> Pulse:
            try:
                answer = calls.GetPulse(ledger_pb2.GetPulseRequest(), timeout=min(self._call_s, _PULSE_S))
            except grpc.RpcError as error:
                if error.code() is grpc.StatusCode.UNIMPLEMENTED:
                    raise NotFoundError("This ledger's release has no pulse.") from error
                raise

            if not (0 <= answer.age_s < _MAX_AGE_S and 0 <= answer.round_s < _MAX_AGE_S):
                raise DataError("Its times are impossible.")
            lacks = show_text(answer.lacks[:_MAX_LACKS])
            round_s = answer.round_s if answer.HasField("round_s") else None
            return Pulse(True, answer.age_s, round_s, lacks, answer.is_quiet, answer.is_over)

        return ask(self._servers, "the pulse", "", attempt) or Pulse()

    def get_model(self, digest: bytes) -> Vector | None:
        """Return the model with this digest, already checked, as a vector of shape (D,), or None."""

        def open_stream(calls: ServerCalls, first: int) -> Any:
            return calls.GetModel(ledger_pb2.GetModelRequest(digest=digest, first_piece=first), timeout=self._stream_s)

        return download_model(self._servers, digest, self._genesis, open_stream)

    def get_step(self, digest: bytes, size_bytes: int, on_piece: OnPiece = ignore_piece) -> bytes | None:
        """Return the step with this digest and size, already checked, or None."""
        return download_step(self._servers, digest, size_bytes, ledger_pb2.GetStepRequest, on_piece)

    def get_genesis(self) -> Genesis | None:
        """Return the servers' genesis. The caller must check that its digest is the expected chain id.

        Raises:
            DataError: If the servers have different ones, because nothing shows which is the right one.
        """
        request = ledger_pb2.GetGenesisRequest()

        def attempt(calls: ServerCalls) -> bytes:
            data = download_object(partial(calls.GetGenesis, request), self._stream_s, _MAX_GENESIS_BYTES)
            # Malformed bytes raise DataError, so that the other replicas count. A genesis of another protocol version
            # is no wrong answer, because all replicas would send it; ``decode_genesis`` reports it below.
            if not has_other_version(data):
                decode_answer(Genesis, data)
            return data

        answers = ask_all(self._servers, "the genesis", attempt)
        geneses = {address: decode_genesis(data, self._name) for address, data in answers.items()}
        if len(set(answers.values())) > 1:
            chains = ", ".join(
                f"{address} has {get_chain_id(genesis).hex()[:12]}" for address, genesis in geneses.items()
            )
            raise DataError(f"The ledgers serve different chains ({chains}); name only those of the expected one.")
        return next(iter(geneses.values()), None)

    def get_best(self) -> BestModel | None:
        """Return the headers that name the best model of all ledgers, or None. The caller must check them."""

        def attempt(calls: ServerCalls) -> BestModel:
            answer = calls.GetBest(ledger_pb2.GetBestRequest(), timeout=self._call_s)
            block = _decode_certified(answer.block)
            child = _decode_certified(answer.child)

            if self._light_clients:
                self._check(calls, block)  # an export of the model needs this certificate too
                block_digest = compute_header_digest(block.header)
                light_client = self._light_clients[calls.address]
                light_client.require_link(child.header, child.certificate, block_digest, block.height + 1)
            return BestModel(block.certified_header, child.certified_header)

        candidates = ask_all(self._servers, "the best model", attempt).values()

        best = None
        for candidate in sorted(candidates, key=lambda model: model.height):
            best = candidate if best is None else choose_best(best, candidate.block, candidate.child)
        return best

    def get_study(self, check: Callable[[bytes], object] = lambda _: None) -> bytes | None:
        """Return the content of the chain's ``study.json``, or None. The caller must check it.

        Args:
            check: Raises DataError for an invalid answer. If there are several ledgers, its ledger is then skipped.
        """
        request = ledger_pb2.GetStudyRequest()

        def attempt(calls: ServerCalls) -> bytes:
            proof = download_object(partial(calls.GetStudy, request), self._stream_s, MAX_STUDY_BYTES)
            if self._light_clients:
                check(proof)
            return proof

        proofs = ask_all(self._servers, "the study", attempt)
        return next(iter(proofs.values()), None)

    def get_checkpoint(self) -> Checkpoint | None:
        """Return the newest of the checkpoints at which the ledgers' chains begin, or None. The caller must check it.

        An older checkpoint would make the reader depend on the ledgers that claim older blocks, and may withhold them.
        """
        request = ledger_pb2.GetCheckpointRequest()

        def attempt(calls: ServerCalls) -> Checkpoint:
            checkpoint = download_checkpoint(partial(calls.GetCheckpoint, request), self._stream_s)
            if self._light_clients:
                resume(self._light_clients[calls.address].genesis, checkpoint)  # raises if it is not proved
            return checkpoint

        checkpoints = ask_all(self._servers, "a checkpoint", attempt).values()
        return max(checkpoints, key=lambda checkpoint: checkpoint.height, default=None)

    def get_archive(self) -> LedgerArchive:
        """Return the ledgers' archive, which may be empty. It uses this client's connections."""
        return LedgerArchive(self._servers)

    def close(self) -> None:
        """Close all connections; a running ``follow`` ends."""
        self._servers.close()

    def _check(self, calls: ServerCalls, block: Block) -> None:
        """Raise VerificationError if there is a choice of ledgers, and this one's header is not certified."""
        if self._light_clients:
            self._light_clients[calls.address].require_certified(block.header, block.certificate)

    def _fetch_head(self, calls: ServerCalls) -> Block | None:
        """Return one ledger's newest block with an empty body, or None if the ledger has only the genesis."""
        try:
            head = _decode_certified(calls.GetHead(ledger_pb2.GetHeadRequest(), timeout=self._call_s).block)
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.NOT_FOUND:  # this is an answer too: the ledger is at the genesis
                return None
            raise
        self._check(calls, head)
        return head

    def _fetch_page(self, calls: ServerCalls, height: int, limit: int) -> list[Block]:
        request = ledger_pb2.ListBlocksRequest(from_height=height, limit=limit)
        page = calls.ListBlocks(request, timeout=self._call_s).blocks[: limit or MAX_PAGE]
        return [_require_height(_decode_certified(data), height + index) for index, data in enumerate(page)]

    def _find_reconfiguration(self, address: str, height: int) -> CertifiedHeader | None:
        """Fetch an unchecked reconfiguration from one ledger: from its blocks, or else from its checkpoint."""
        calls = ServerCalls(address, self._servers.get_stub(address))
        with suppress(grpc.RpcError):  # the ledger has deleted the block, or fails again below
            if page := self._fetch_page(calls, height, 1):
                return page[0].certified_header

        start = partial(calls.GetCheckpoint, ledger_pb2.GetCheckpointRequest())
        try:
            return download_checkpoint(start, self._stream_s).find_reconfiguration(height)
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.NOT_FOUND:
                return None
            raise

    def _merge_streams(
        self, height: int, keys: Sequence[bytes], announcements: StepAnnouncements | None
    ) -> MergedStreams:
        """Return the blocks of all ledgers from ``height`` on. Only a trainer has ``announcements``."""
        _check_start(height)

        def check(calls: ServerCalls, followed: FollowedBlock) -> None:
            self._check(calls, followed.block)
            if self._light_clients and followed.state:
                _require_state(followed, keys)

        def read_height(calls: ServerCalls) -> int:
            head = self._fetch_head(calls)
            return 0 if head is None else head.height

        open_stream = partial(self._open_stream, keys=keys, announcements=announcements)
        return MergedStreams(self._servers, height, open_stream=open_stream, check=check, read_height=read_height)

    def _open_stream(
        self, calls: ServerCalls, height: int, *, keys: Sequence[bytes], announcements: StepAnnouncements | None
    ) -> Iterator[FollowedBlock]:
        """Yield one ledger's consecutive blocks, and pass on at most one announcement of a step before each block."""
        request = ledger_pb2.FollowRequest(from_height=height, for_trainer=announcements is not None, keys=keys)
        call = calls.Follow(request, timeout=self._stream_s)

        is_announced = False
        try:
            for response in call:
                if announcements is not None and response.next_step and not is_announced:
                    is_announced = True
                    announcements.add(calls.address, height, response.next_step)
                    continue

                if len(response.state) > MAX_ATTACHED_BYTES:
                    raise DataError(f"its state has {len(response.state)} bytes, above {MAX_ATTACHED_BYTES}")
                block = _require_height(_decode_certified(response.block), height)
                yield FollowedBlock(block, response.state)

                height += 1
                is_announced = False
        finally:
            call.cancel()


def _check_start(height: int) -> None:
    if not 1 <= height <= MAX_HEIGHT:
        raise UsageError(f"Cannot start at block {height}; the first block is block 1.")


def _decode_certified(data: bytes) -> Block:
    require_block_layout(data)
    block = decode_answer(Block, data)
    if block.body != EMPTY_BODY:
        raise DataError("it has a body")
    return block


def _require_height(block: Block, height: int) -> Block:
    if block.height != height:
        raise DataError(f"it is block {block.height} instead of block {height}")
    return block


def _require_state(followed: FollowedBlock, keys: Sequence[bytes]) -> None:
    """Check that a certified header proves the state, or the part of it, that came with its block."""
    header = followed.block.header
    if keys:
        read_state_proof(decode_answer(StateProof, followed.state), header, keys)
    elif compute_state_digest(followed.state) != header.state:
        raise DataError("its state has another digest")
