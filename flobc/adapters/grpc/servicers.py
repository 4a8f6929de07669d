"""A validator's service Blobs of proto/flobc/v1. It works with any implementation of the stores."""

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import grpc

from flobc.adapters.grpc.fair_shares import run_in_turn
from flobc.adapters.grpc.generated import blobs_pb2, pieces_pb2
from flobc.adapters.grpc.streaming import (
    MAX_CHUNK_BYTES,
    SharedReads,
    SharedSteps,
    answering,
    hold_answer,
    refuse,
    require_digest,
    require_first,
    require_found,
    send,
    send_model,
    send_object,
    send_step,
)
from flobc.ports.stores import LazyVector, PayloadStore, Readable
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis
from flobc.protocol.roles.log_checkpoint import Checkpoint

if TYPE_CHECKING:
    from flobc.learning.task_api.task import Vector


GetCheckpoint = Callable[[], Checkpoint | None]


class EncodedCheckpoints:
    """Answers calls with the newest checkpoint. Each one is encoded once, because that takes long for a large chain."""

    def __init__(self, get_checkpoint: GetCheckpoint) -> None:
        self._get_checkpoint = get_checkpoint
        self._lock = threading.Lock()
        self._checkpoint: Checkpoint | None = None
        self._data = b""

    async def send(self, context: grpc.aio.ServicerContext, response: Callable[..., Any]) -> None:
        """Stream the newest checkpoint in messages of the class ``response``."""
        await send_object(context, response, await run_in_turn(self._read), "the checkpoint")

    def _read(self) -> bytes:
        """Return the newest checkpoint, encoded. Raise NotFoundError if there is none yet."""
        checkpoint = require_found(self._get_checkpoint(), "a checkpoint yet")
        with self._lock:
            if checkpoint != self._checkpoint:
                self._data = encode(checkpoint)
                self._checkpoint = checkpoint
            return self._data


class BlobServicer:
    """The gRPC service Blobs. Its .proto file defines the names of the methods.

    The decorator ``answering`` turns errors into gRPC statuses.
    """

    def __init__(
        self,
        genesis: Genesis,
        payloads: PayloadStore,
        models: Readable[Vector | LazyVector],
        steps: Readable[bytes] | None,
        get_checkpoint: GetCheckpoint,
        may_read: Callable[[bytes, bytes], bool],
    ) -> None:
        self._genesis = genesis
        self._checkpoints = EncodedCheckpoints(get_checkpoint)
        self._may_read = may_read
        self._payloads = SharedReads(payloads.get)
        self._models = SharedReads["Vector | LazyVector"](models.get)
        self._steps = SharedSteps(steps, keeps_last=False)  # only a few ledgers ask

    @answering
    async def GetPayload(self, request: blobs_pb2.GetPayloadRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream a payload: its header, then its chunks."""
        update = require_digest("update's id", request.update)
        payload = require_found(await self._payloads.get(update), f"the payload of update {update.hex()[:12]}")
        if max(map(len, payload.chunks), default=0) > MAX_CHUNK_BYTES:
            message = f"A chunk of this payload is above {MAX_CHUNK_BYTES} bytes; gRPC cannot transfer it."
            await refuse(context, grpc.StatusCode.RESOURCE_EXHAUSTED, message)
        require_first(request.first_chunk, len(payload.chunks), "chunk")

        async with hold_answer(payload.header.size_bytes, message_bytes=MAX_CHUNK_BYTES):
            await send(context, blobs_pb2.GetPayloadResponse(header=encode(payload.header)))
            for chunk in payload.chunks[request.first_chunk :]:
                await send(context, blobs_pb2.GetPayloadResponse(chunk=chunk))

    @answering
    async def GetModel(self, request: blobs_pb2.BlobsGetModelRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream a model."""
        digest = require_digest("model's digest", request.digest)
        # A model that the client may not read gets the same answer as a missing one, NOT_FOUND. It may be a public
        # model whose certificate this server has not seen yet.
        readable_model = await self._models.get(digest) if self._may_read(digest, request.credential) else None
        model = require_found(readable_model, f"model {digest.hex()[:12]}")

        contents = pieces_pb2.ModelContents(digest=digest, size=model.size, chunk_size=self._genesis.model.chunk_size)
        await send_model(context, blobs_pb2.BlobsGetModelResponse, model, contents, request.first_piece)

    @answering
    async def GetStep(self, request: blobs_pb2.BlobsGetStepRequest, context: grpc.aio.ServicerContext) -> None:
        """Stream a step."""
        step = await self._steps.get(request.digest)
        await send_step(context, blobs_pb2.BlobsGetStepResponse, step, request.first_piece)

    @answering
    async def GetCheckpoint(
        self, request: blobs_pb2.BlobsGetCheckpointRequest, context: grpc.aio.ServicerContext
    ) -> None:
        """Stream a recent checkpoint."""
        await self._checkpoints.send(context, blobs_pb2.BlobsGetCheckpointResponse)
