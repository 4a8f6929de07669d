"""A ledger's gRPC server: the service Ledger of proto/flobc/v1. It works with any implementation of the stores."""

import asyncio
import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, NoReturn

import grpc

from flobc.adapters.grpc.connections import TlsSettings
from flobc.adapters.grpc.fair_shares import FairQueue, get_client, hold_memory, run_in_turn
from flobc.adapters.grpc.generated import ledger_pb2, pieces_pb2
from flobc.adapters.grpc.servers import ServiceServer
from flobc.adapters.grpc.servicers import EncodedCheckpoints, GetCheckpoint
from flobc.adapters.grpc.step_relay import StepRelay
from flobc.adapters.grpc.streaming import (
    ARCHIVE_RANGE_BYTES,
    MAX_ATTACHED_BYTES,
    CertifiedBlocks,
    SharedReads,
    SharedSteps,
    answering,
    hold_answer,
    refuse,
    require_digest,
    require_found,
    require_height,
    send_model,
    send_object,
    send_step,
)
from flobc.adapters.grpc.stubs import LEDGER, add_service
from flobc.errors import DataError, NotFoundError, TransientError, UsageError
from flobc.ports.ledger_client import MAX_PAGE, TrainerNotice
from flobc.ports.object_store import PART_NAME, ObjectStore
from flobc.ports.pulse import Pulse
from flobc.ports.step_prefetch import StepPrefetch
from flobc.ports.stores import BlockStore, Readable, StateStore
from flobc.ports.telemetry import NO_PEER_REPORTS, NO_TRACES, SILENCE, Meter, PeerReports, Tracer
from flobc.protocol.best_model import BestModel
from flobc.protocol.blocks import EMPTY_BODY, Block, Header, find_update_proof
from flobc.protocol.consensus.state import build_initial_state, decode_state
from flobc.protocol.consensus.state_proofs import StateTree
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import Genesis

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector


DEFAULT_PAGE = 100
MAX_PAGE_BYTES = 2 * 1024 * 1024
MAX_OLDER_MODELS = 4
"""Further requests for other models than the newest wait, because each is computed from its steps."""
KEPT_TREES = 2
"""The trees of this many newest states stay in memory. A request for an older one does not displace them."""

GetNotices = Callable[[bytes], Sequence[TrainerNotice]]
GetPulse = Callable[[], Pulse]
GetBest = Callable[[], BestModel | None]


class LedgerServicer:
    """The gRPC service Ledger. Its .proto file defines the names of the methods.

    The decorator ``answering`` turns errors into gRPC statuses.
    """

    def __init__(
        self,
        genesis: Genesis,
        blocks: BlockStore,
        states: StateStore,
        models: Readable[Vector],
        steps: Readable[bytes] | None,
        certified: CertifiedBlocks,
        relay: StepRelay,
        get_checkpoint: GetCheckpoint,
        *,
        get_best: GetBest,
        study: bytes | None,
        get_notices: GetNotices,
        get_pulse: GetPulse,
        archive: ObjectStore | None,
    ) -> None:
        self._genesis = genesis
        self._encoded_genesis = encode(genesis)
        self._genesis_header = build_initial_state(genesis).head.header

        self._blocks = blocks
        self._states = states
        self._trees = SharedReads(self._read_tree)
        self._kept_trees: list[StateTree] = []  # ``_trees`` holds them only weakly
        self._models = SharedReads(models.get)
        self._steps = SharedSteps(steps)
        self._older_models = FairQueue(MAX_OLDER_MODELS)
        self._certified = certified
        self._relay = relay

        self._get_notices = get_notices
        self._get_pulse = get_pulse
        self._checkpoints = EncodedCheckpoints(get_checkpoint)
        self._get_best = get_best
        self._study = study
        self._archive = archive

    @answering
    async def GetHead(
        self, request: ledger_pb2.GetHeadRequest, context: grpc.aio.ServicerContext
    ) -> ledger_pb2.GetHeadResponse:
        """Answer with the newest header and certificate."""
        height = await self._certified.read_head()
        block = require_found(await self._certified.get(height) if height > 0 else None, "any block but the genesis")
        return ledger_pb2.GetHeadResponse(block=block)

    @answering
    async def GetBlock(self, request: ledger_pb2.GetBlockRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream a block with its body."""
        height = require_height(request.height)
        data = await run_in_turn(lambda: encode(self._read_block(height)))
        await send_object(context, ledger_pb2.GetBlockResponse, data, "the block")

    @answering
    async def ListBlocks(
        self, request: ledger_pb2.ListBlocksRequest, context: grpc.aio.ServicerContext
    ) -> ledger_pb2.ListBlocksResponse:
        """Answer with a page of headers and certificates."""
        height = require_height(request.from_height)
        if request.limit > MAX_PAGE:
            raise UsageError(f"A page has at most {MAX_PAGE} blocks, not {request.limit}; ask for several pages.")

        head_height = await self._certified.read_head()
        stop_height = min(head_height + 1, height + (request.limit or DEFAULT_PAGE))

        page = []
        size_bytes = 0
        async with hold_memory(MAX_PAGE_BYTES):
            while height < stop_height and size_bytes < MAX_PAGE_BYTES:
                block = await self._certified.get(height)
                if block is None:
                    await self._refuse_gap(context, height)
                page.append(block)
                size_bytes += len(block)
                height += 1

        next_height = height if height <= head_height else 0  # 0 tells the client that this is the last page
        return ledger_pb2.ListBlocksResponse(blocks=page, next_height=next_height)

    @answering
    async def Follow(self, request: ledger_pb2.FollowRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream headers and certificates one at a time, so that no queue grows for a slow client."""
        height = require_height(request.from_height)
        for key in request.keys:  # they are not copied, because the call can stay open for ever
            require_digest("key", key)
        attaches_states = request.for_trainer
        self._certified.notify(height)

        while await self._wait_for_block(context, height, announces_step=request.for_trainer):
            block = await self._certified.get(height)
            if block is None:
                await self._refuse_gap(context, height)

            state = b""
            if attaches_states and height == self._certified.head:
                state = await self._read_attachment(decode(Block, block).header, request.keys)
            if len(state) > MAX_ATTACHED_BYTES:  # later states will be as large, so the stream stops attaching them
                attaches_states = False
                state = b""

            async with hold_answer(len(state)):
                await context.write(ledger_pb2.FollowResponse(block=block, state=state))
            height += 1

        await refuse(context, grpc.StatusCode.UNAVAILABLE, "This server is stopping; continue at another server.")

    @answering
    async def GetModel(self, request: ledger_pb2.GetModelRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream a model."""
        match request.WhichOneof("model"):
            case "digest":
                digest = require_digest("model's digest", request.digest)
            case "height":
                digest = (await self._read_header(request.height)).model
            case _:
                raise UsageError("The request names no model; send its digest or a height.")

        # An older model must be computed, so only a few are at once. It stays in memory for this call alone.
        newest_header = await self._read_header(await self._certified.read_head())
        is_older = digest != newest_header.model
        read = self._read_older_model if is_older else self._models.get
        model = require_found(await read(digest), f"model {digest.hex()[:12]}")

        contents = pieces_pb2.ModelContents(digest=digest, size=model.size, chunk_size=self._genesis.model.chunk_size)
        response = ledger_pb2.GetModelResponse
        await send_model(context, response, model, contents, request.first_piece, is_shared=not is_older)

    @answering
    async def GetStep(self, request: ledger_pb2.GetStepRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream a step from the store. If its block is not stored yet, relay the step from the ledger's download."""
        response = ledger_pb2.GetStepResponse
        prefetch = self._relay.find(request.digest)
        if prefetch is not None and prefetch.height > self._certified.head:
            await self._relay.send(context, response, prefetch, request.first_piece)
        else:
            await send_step(context, response, await self._steps.get(request.digest), request.first_piece)

    @answering
    async def GetProof(
        self, request: ledger_pb2.GetProofRequest, context: grpc.aio.ServicerContext
    ) -> ledger_pb2.GetProofResponse:
        """Answer with a block's decision on an update, and the proof that the block includes this decision."""
        update = require_digest("update's id", request.update)
        height = require_height(request.height)
        proof = require_found(
            await run_in_turn(lambda: find_update_proof(self._read_block(height), update)),
            f"a decision of block {request.height} on update {update.hex()[:12]}",
        )
        return ledger_pb2.GetProofResponse(proof=encode(proof))

    @answering
    async def GetState(self, request: ledger_pb2.GetStateRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream an encoded core state."""
        match request.WhichOneof("state"):
            case "digest":
                digest = require_digest("state's digest", request.digest)
            case "height":
                digest = (await self._read_header(request.height)).state
            case _:
                raise UsageError("The request names no state; send its digest or a height.")

        state = require_found(await run_in_turn(lambda: self._states.get(digest)), f"state {digest.hex()[:12]}")
        await send_object(context, ledger_pb2.GetStateResponse, state, "the state")

    @answering
    async def GetStateProof(self, request: ledger_pb2.GetStateProofRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream what a state has about some keys, with the proof."""
        digest = require_digest("state's digest", request.digest)
        keys = [require_digest("key", key) for key in request.keys]
        await send_object(context, ledger_pb2.GetStateProofResponse, await self._prove(digest, keys), "the proof")

    @answering
    async def ListNotices(
        self, request: ledger_pb2.ListNoticesRequest, context: grpc.aio.ServicerContext
    ) -> ledger_pb2.ListNoticesResponse:
        """Answer with the notices about some trainers."""
        trainers = dict.fromkeys(require_digest("trainer's key", key) for key in request.trainers)
        return ledger_pb2.ListNoticesResponse(
            notices=[item._asdict() for key in trainers for item in self._get_notices(key)]
        )

    @answering
    async def GetPulse(
        self, request: ledger_pb2.GetPulseRequest, context: grpc.aio.ServicerContext
    ) -> ledger_pb2.GetPulseResponse:
        """Answer with the chain's pace."""
        pulse = self._get_pulse()
        if pulse.age_s is None:
            raise NotFoundError("This server does not follow the log.")
        return ledger_pb2.GetPulseResponse(
            age_s=pulse.age_s, round_s=pulse.round_s, lacks=pulse.lacks, is_quiet=pulse.is_quiet, is_over=pulse.is_over
        )

    @answering
    async def GetGenesis(self, request: ledger_pb2.GetGenesisRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream block 0."""
        await send_object(context, ledger_pb2.GetGenesisResponse, self._encoded_genesis, "the genesis")

    @answering
    async def GetCheckpoint(self, request: ledger_pb2.GetCheckpointRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream the checkpoint from which to read the chain."""
        await self._checkpoints.send(context, ledger_pb2.GetCheckpointResponse)

    @answering
    async def GetBest(
        self, request: ledger_pb2.GetBestRequest, context: grpc.aio.ServicerContext
    ) -> ledger_pb2.GetBestResponse:
        """Return the blocks that name the best model."""
        best = require_found(await run_in_turn(self._get_best), "a best model yet")
        block = Block(best.block.header, best.block.certificate, EMPTY_BODY)
        child = Block(best.child.header, best.child.certificate, EMPTY_BODY)
        return ledger_pb2.GetBestResponse(block=encode(block), child=encode(child))

    @answering
    async def GetStudy(self, request: ledger_pb2.GetStudyRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream the proof of the chain's study."""
        await send_object(context, ledger_pb2.GetStudyResponse, require_found(self._study, "a study"), "the study")

    @answering
    async def ListArchive(self, request: ledger_pb2.ListArchiveRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream the names of the archive's parts."""
        names = await run_in_turn(self._list_archive)
        await send_object(context, ledger_pb2.ListArchiveResponse, "\n".join(names).encode(), "the list")

    @answering
    async def ReadArchive(
        self, request: ledger_pb2.ReadArchiveRequest, context: grpc.aio.ServicerContext
    ) -> ledger_pb2.ReadArchiveResponse:
        """Answer with a range of a part of the archive. No other file can be read."""
        if not PART_NAME.fullmatch(request.name):
            raise UsageError("The request names no part of an archive; send a name that ListArchive gives.")
        if request.length_bytes > ARCHIVE_RANGE_BYTES:
            raise UsageError(f"A range has at most {ARCHIVE_RANGE_BYTES} bytes; ask for several.")

        async with hold_memory(request.length_bytes):
            return await run_in_turn(partial(self._read_archive, request))

    def _list_archive(self) -> list[str]:
        with self._using_archive() as archive:
            return require_found(list(filter(PART_NAME.fullmatch, archive.list_names())) or None, "archived blocks")

    def _read_archive(self, request: ledger_pb2.ReadArchiveRequest) -> ledger_pb2.ReadArchiveResponse:
        with self._using_archive() as archive, archive.open(request.name) as file:
            size_bytes = file.seek(0, os.SEEK_END)
            file.seek(min(request.first_byte, size_bytes))
            return ledger_pb2.ReadArchiveResponse(size_bytes=size_bytes, data=file.read(request.length_bytes))

    @contextmanager
    def _using_archive(self) -> Iterator[ObjectStore]:
        try:
            yield require_found(self._archive, "an archive")
        except UsageError as error:  # the store refuses this ledger, which is no mistake of the client
            raise TransientError(str(error), delay_s=0.0) from error

    async def _read_older_model(self, digest: bytes) -> Vector | None:
        """Return a model when it is this client's turn. A client that leaves cannot stop the computation."""
        await self._older_models.acquire(get_client())
        return await asyncio.shield(self._older_models.start(self._models.get(digest)))

    async def _wait_for_block(self, context: grpc.aio.ServicerContext, height: int, *, announces_step: bool) -> bool:
        """Wait for a block, and announce its step if that is known earlier. Return False if the server stops first."""
        if announces_step:
            await self._certified.wait_for(height, or_until=partial(self._relay.get_digest, height))
            digest = self._relay.get_digest(height)
            if digest is not None and height > self._certified.head:
                await context.write(ledger_pb2.FollowResponse(next_step=digest))
        return await self._certified.wait_for(height)

    async def _read_attachment(self, header: Header, keys: Sequence[bytes]) -> bytes:
        """Return what to attach to a block: the encoded state proof for ``keys``, or the whole state without keys.

        The result is empty if the state is missing or damaged.
        """
        try:
            if keys:
                return await self._prove(header.state, keys)
            return await run_in_turn(lambda: self._states.get(header.state)) or b""
        except NotFoundError, DataError:  # the client then asks for it, and learns the reason
            return b""

    async def _prove(self, digest: bytes, keys: Sequence[bytes]) -> bytes:
        """Return the encoded proof for ``keys`` in the state with this digest.

        The caller never holds the state's tree, so a slow client cannot keep it in memory.
        """
        tree = require_found(await self._trees.get(digest), f"state {digest.hex()[:12]}")

        if tree not in self._kept_trees:
            oldest_first = sorted((*self._kept_trees, tree), key=lambda kept_tree: kept_tree.summary.core.height)
            self._kept_trees = oldest_first[-KEPT_TREES:]

        return await run_in_turn(lambda: encode(tree.prove(keys)))

    def _read_tree(self, digest: bytes) -> StateTree | None:
        state = self._states.get(digest)
        return None if state is None else StateTree(decode_state(state, digest))

    def _read_block(self, height: int) -> Block:
        return require_found(self._blocks.get(height), f"block {height}")

    async def _read_header(self, height: int) -> Header:
        if height == 0:
            return self._genesis_header
        data = require_found(await self._certified.get(height), f"block {height}")
        return decode(Block, data).header

    async def _refuse_gap(self, context: grpc.aio.ServicerContext, height: int) -> NoReturn:
        message = f"Block {height} is missing at this server, which has later ones; use another server."
        await refuse(context, grpc.StatusCode.DATA_LOSS, message)


class LedgerServer(ServiceServer):
    """Serves a chain's blocks, states, models and steps.

    Args:
        genesis: The chain's genesis, which clients can fetch too.
        blocks: The certified blocks. Other replicas may add to them.
        states: The encoded core states, by digest.
        models: The models by digest.
        tls: The files for mutual TLS, or None for plain connections.
        meter: Where to record the metrics ``flobc_grpc_*``.
        tracer: Starts a span for each call that comes with a trace.
        get_checkpoint: Returns the checkpoint at which readers start, or None.
        steps: The encoded steps by digest, or None if the chain has none.
        get_best: Returns the headers that name the best model, or None.
        study: The content of the chain's ``study.json``, if it belongs to a study.
        get_notices: Returns the notices about the trainer with a key. It runs on the server's thread.
        get_pulse: Returns the chain's pace, also on that thread.
        archive: The archive that the ledger writes, or None.
        reports: Learns which clients fill the server.
    """

    def __init__(
        self,
        genesis: Genesis,
        blocks: BlockStore,
        states: StateStore,
        models: Readable[Vector],
        tls: TlsSettings | None = None,
        meter: Meter = SILENCE,
        tracer: Tracer = NO_TRACES,
        get_checkpoint: GetCheckpoint = lambda: None,
        *,
        steps: Readable[bytes] | None = None,
        get_best: GetBest = lambda: None,
        study: bytes | None = None,
        get_notices: GetNotices = lambda _: (),
        get_pulse: GetPulse = Pulse,
        archive: ObjectStore | None = None,
        reports: PeerReports = NO_PEER_REPORTS,
    ) -> None:
        super().__init__(LEDGER.full_name, tls, meter, tracer, reports)
        self._blocks = blocks
        self._certified = CertifiedBlocks(blocks)
        self._relay = StepRelay(self._certified.wake_followers)
        self._build_servicer = partial(
            LedgerServicer,
            genesis,
            blocks,
            states,
            models,
            steps,
            get_checkpoint=get_checkpoint,
            get_best=get_best,
            study=study,
            get_notices=get_notices,
            get_pulse=get_pulse,
            archive=archive,
        )

    def notify(self, height: int) -> None:
        """Tell followers that the store has the block at ``height``. Any thread may call this; it never blocks.

        Without this call, followers get the block up to a second later.
        """
        if self._loop is not None:
            self._loop.call_soon_threadsafe(self._certified.notify, height)

    def relay_step(self, prefetch: StepPrefetch) -> None:
        """Tell trainers of a step that is being fetched, and forward its new pieces. Any thread may call this."""
        if self._loop is not None:
            with suppress(RuntimeError):  # the server has stopped since, and its loop is closed
                self._loop.call_soon_threadsafe(self._relay.on_progress, prefetch)

    def _add_to(self, server: grpc.aio.Server) -> None:
        # Each start has a new event loop, so it needs new events and tasks.
        self._certified = CertifiedBlocks(self._blocks)
        self._relay = StepRelay(self._certified.wake_followers)
        add_service(LEDGER, self._build_servicer(self._certified, self._relay), server)

    def _before_stop(self) -> None:
        self._certified.stop()

    async def _run_in_background(self) -> None:
        await self._certified.watch()
