"""Frozen tensors that a model's code computes, such as a table of sines. Their last bits differ by machine (CHAIN-19).

Theory of operation: the maker of a chain computes them once. Their bytes travel as a second vector beside the first
model, and every export gets these bytes. A node must know whether it has the chain's model before it can fetch
anything, and a site even before it consents. So the genesis also has a *sketch* of each: a few sums, which change
little if the tensor does, and are compared with the same tolerance (ADR 115).
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np
import numpy.typing as npt

from flobc.learning.task_api.task import ModelInfo, Vector, compute_tensor_digest
from flobc.learning.task_api.tolerance import are_close
from flobc.protocol.genesis import STORED_DTYPES, ModelSpec, TensorSpec, count_stored_bytes

_SKETCH_SIZE = 128
"""With 512 bytes for each tensor, the genesis of a model with a thousand still fits into a proposal."""
_BLOCK_ROWS = 2048
"""A block of this many rows is summed at a time, and takes 2 MiB."""


def compute_sketch(values: npt.NDArray[np.floating]) -> bytes:
    """Return the count sketch of finite numbers of any shape: sums with fixed random signs, as float32.

    Up to 128 numbers are their own sketch, except for the signs. The source is Charikar et al., 2002.
    """
    flat = values.reshape(-1)
    block_size = min(_BLOCK_ROWS * _SKETCH_SIZE, flat.size + -flat.size % _SKETCH_SIZE)
    # NumPy keeps the raw stream of a bit generator the same in all versions, but not the numbers of its distributions.
    signs = np.where(np.random.PCG64(0).random_raw(block_size) & np.uint64(1), 1.0, -1.0)

    sums = np.zeros(_SKETCH_SIZE)
    for start in range(0, flat.size, max(1, block_size)):
        block = flat[start : start + block_size]
        padded = np.pad(block, (0, block_size - block.size))
        sums += (padded * signs).reshape(-1, _SKETCH_SIZE).sum(axis=0)
    return sums[: flat.size].astype("<f4").tobytes()


def are_sketches_close(received: bytes, built: bytes, dtype: str = "float32") -> bool:
    """Return whether two results of ``compute_sketch`` are those of close arrays, which were computed in ``dtype``."""
    if len(received) != len(built):
        return False
    return are_close(np.frombuffer(received, "<f4"), np.frombuffer(built, "<f4"), dtype=dtype)


def decode_values(data: bytes, dtype: str) -> npt.NDArray[np.floating]:
    """Return the little-endian elements of a real tensor as a flat array. NumPy lacks bfloat16, which is widened."""
    if dtype == "bfloat16":
        return (np.frombuffer(data, "<u2").astype(np.uint32) << 16).view(np.float32)
    return np.frombuffer(data, np.dtype(dtype).newbyteorder("<"))


def are_values_close(tensor: TensorSpec, received: bytes, built: bytes) -> bool:
    """Return whether two versions of a stored tensor's little-endian elements differ only by rounding."""
    dtype = STORED_DTYPES[tensor.dtype]
    return are_close(decode_values(received, dtype), decode_values(built, dtype), dtype=dtype)


def pack_computed(info: ModelInfo) -> Vector | None:
    """Return the bytes of a model's computed tensors as the vector that a chain stores, or None if it has none."""
    parts = [tensor.values + bytes(-len(tensor.values) % 4) for tensor in info.tensors if tensor.values]
    return np.frombuffer(b"".join(parts), "<f4") if parts else None


def unpack_computed(model: ModelSpec, vector: Vector) -> Iterator[tuple[TensorSpec, bytes]]:
    """Yield each tensor in the result of ``pack_computed``, with its little-endian elements."""
    data = vector.astype("<f4", copy=False).data.cast("B")
    start = 0
    for tensor in model.stored_tensors:
        size_bytes = count_stored_bytes(tensor)
        yield tensor, bytes(data[start : start + size_bytes])
        start += size_bytes + -size_bytes % 4


def find_invalid_tensor(model: ModelSpec, vector: Vector, info: ModelInfo) -> str | None:
    """Return the name of a tensor in a chain's stored vector that lacks its digest or is not a party's own, or None.

    The maker of a genesis can list an honest sketch beside the digest of any tensor, and only the values show that.
    """
    built = {tensor.name: tensor.values for tensor in info.tensors if tensor.values}
    own_digests = {tensor.name: tensor.digest for tensor in info.tensors}
    for tensor, values in unpack_computed(model, vector):
        if compute_tensor_digest(tensor.dtype, tensor.shape, values) != tensor.digest:
            return tensor.name

        is_equal = own_digests.get(tensor.name) == tensor.digest
        if not (is_equal or (tensor.name in built and are_values_close(tensor, values, built[tensor.name]))):
            return tensor.name
    return None
