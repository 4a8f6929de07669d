"""One pass from a round's plain aggregate to its step, its new vectors and their digests (AGG-40 to AGG-52).

Theory of operation: the server optimiser, the codec and the hash all work on each chunk by itself. So they take turns
on one *tile* of whole chunks, which stays in the processor's cache, and each large vector is read and written once.
Tiles are independent, so the result does not depend on the number of threads.
"""

import enum
import io
from collections.abc import Sequence
from functools import partial
from typing import NamedTuple

import numpy as np

from flobc.learning.task_api.model_digest import hash_chunks
from flobc.learning.task_api.task import Vector
from flobc.numerics.codecs.steps import StepCoding
from flobc.numerics.numba_support import checked
from flobc.numerics.optimizer_state import MOMENTS
from flobc.numerics.server_optimizers import Moments, OptimizerSpec, apply_optimizer
from flobc.numerics.spare_arrays import allocate
from flobc.numerics.thread_pool import for_each, split_into_tiles
from flobc.protocol.merkle import merkle_root
from flobc.protocol.messages import OptimizerState


class StateMemory(enum.Enum):
    """Where the new moments and the new residual go."""

    NEW = "new arrays"
    OLD = "the arrays of the old ones"
    NONE = "nowhere, because only their digests are needed"


class LoadedOptimizer(NamedTuple):
    """The server optimiser with the moments and the residual (float32[D] each) from which it continues."""

    spec: OptimizerSpec
    moments: Moments
    residual: Vector | None


class Step(NamedTuple):
    """A round's encoded step, the digests of the model and the state that it leads to, and the vectors by digest."""

    encoded: bytes
    model: bytes
    state: OptimizerState
    vectors: dict[bytes, Vector]


def compute_step(
    coding: StepCoding, parent: Vector, plain: Vector, optimizer: LoadedOptimizer | None, memory: StateMemory
) -> Step:
    """Apply the server optimiser to a round's aggregate, encode the step, and hash all new vectors.

    Args:
        coding: How the chain's steps are encoded.
        parent: The model before the round, float32[D].
        plain: The parent plus the round's aggregate, float32[D]. It is overwritten with the next model.
        optimizer: None if the round restarts the optimiser. The target is then ``plain``, with no state (AGG-45).
        memory: Where the new moments and the new residual go.

    Raises:
        LocalProtocolError: If a vector has another shape, or the number of moments is wrong.
    """
    size = coding.layout.size
    old_state = _list_state(coding, optimizer)
    new_state = [] if memory is StateMemory.NONE else [_find_memory(vector, size, memory) for vector in old_state]
    step_buffer = io.BytesIO(bytes(coding.size_bytes))  # unlike a bytearray, it gives bytes without a copy

    def compute_tile(step_bytes: memoryview, tile: tuple[int, int]) -> list[list[bytes]]:
        """Write one tile of the step and of all new vectors. Return each vector's Merkle leaves, the model's first."""
        start, stop = tile
        encoded, state_parts = _take_step(coding, parent, plain, optimizer, start, stop)

        step_bytes[coding.find_bytes(start, stop)] = encoded
        for vector, part in zip(new_state, state_parts, strict=False):  # ``new_state`` is empty with StateMemory.NONE
            vector[start:stop] = part

        return [hash_chunks(part, coding.chunk_size) for part in (plain[start:stop], *state_parts)]

    with step_buffer.getbuffer() as step_bytes:
        leaves_by_tile = for_each(split_into_tiles(size, coding.chunk_size), partial(compute_tile, step_bytes))

    leaves_by_vector = zip(*leaves_by_tile, strict=True)
    model_digest, *state_digests = map(_compute_root, leaves_by_vector)

    vectors = dict(zip(state_digests, new_state, strict=False))
    vectors[model_digest] = plain
    return Step(step_buffer.getvalue(), model_digest, _describe_state(optimizer, state_digests), vectors)


def _list_state(coding: StepCoding, optimizer: LoadedOptimizer | None) -> list[Vector | None]:
    """Return the old moments, and then the old residual if the codec has one. A vector is None before its first step.

    Raises:
        LocalProtocolError: If a vector is not float32[D].
    """
    if optimizer is None:
        return []

    vectors: list[Vector | None] = list(optimizer.moments.vectors)
    if not vectors:
        vectors = [None] * MOMENTS[optimizer.spec.name]
    if coding.codec.error_feedback:
        vectors.append(optimizer.residual)

    for vector in vectors:
        if vector is not None:
            checked(vector, np.float32, coding.layout.size, "moment or residual")
    return vectors


def _find_memory(old: Vector | None, size: int, memory: StateMemory) -> Vector:
    if memory is StateMemory.OLD and old is not None and old.flags.writeable:
        return old
    return allocate(size, np.float32)


def _take_step(
    coding: StepCoding, parent: Vector, plain: Vector, optimizer: LoadedOptimizer | None, start: int, stop: int
) -> tuple[bytes, list[Vector]]:
    """Turn a tile of ``plain`` into the next model. Return the tile's encoded step, new moments and new residual."""
    coding = coding.cut(start, stop)
    parent = parent[start:stop]
    target = plain[start:stop]
    if optimizer is None:
        encoded, _ = coding.encode(target, parent, residual=None)
        return encoded, []

    old_moments = Moments(optimizer.moments.steps, tuple(vector[start:stop] for vector in optimizer.moments.vectors))
    moments = apply_optimizer(optimizer.spec, parent, target, old_moments, coding.layout)

    # The next model is the parent plus the encoded step, because that is all that other nodes receive.
    old_residual = None if optimizer.residual is None else optimizer.residual[start:stop]
    encoded, residual = coding.encode(target, parent, old_residual)

    state_parts = list(moments.vectors)
    if residual is not None:
        state_parts.append(residual)
    return encoded, state_parts


def _compute_root(leaves_by_tile: Sequence[list[bytes]]) -> bytes:
    return merkle_root([leaf for leaves in leaves_by_tile for leaf in leaves])


def _describe_state(optimizer: LoadedOptimizer | None, digests: list[bytes]) -> OptimizerState:
    """Return the state after a step, given the digests of its moments and then of its residual, if it has one."""
    if optimizer is None:
        return OptimizerState()

    num_moments = MOMENTS[optimizer.spec.name]
    steps = optimizer.moments.steps + 1 if num_moments else 0
    residual = digests[num_moments] if len(digests) > num_moments else None
    return OptimizerState(steps, tuple(digests[:num_moments]), residual)
