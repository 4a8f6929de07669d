"""Frozen tensors that a model's code computes, such as a table of sines. Their last bits differ by machine (CHAIN-19).

Theory of operation: the maker of a chain computes them once. Their bytes travel as a second vector beside the first
model, and every export gets these bytes. A node must know whether it has the chain's model before it can fetch
anything, and a site even before it consents. So the genesis also has a *sketch* of each: a few sums, which change
little if the tensor does, and are compared with the same tolerance.
"""

from collections.abc import Iterator

import numpy as np
import numpy.typing as npt

from flobc.learning.task_api.task import ModelInfo, Vector, compute_tensor_digest
from flobc.learning.task_api.tolerance import are_close
from flobc.protocol.genesis import STORED_DTYPES, ModelSpec, TensorSpec, count_stored_bytes
from flobc.protocol.parameter_fields import divide_up

_SKETCH_SIZE = 128
"""With 512 bytes for each tensor, the genesis of a model with a thousand still fits into a proposal."""
_BLOCK_ROWS = 2048
"""A block of this many rows is summed at a time, and takes 2 MiB."""


def compute_sketch(values: npt.NDArray[np.floating]) -> bytes:
    """Return the count sketch of finite numbers of any shape: sums with fixed random signs, as float32.

    Up to 128 numbers are their own sketch, except for the signs. The source is Charikar et al., 2002.
    """
    flat = values.reshape(-1)
    num_rows = min(_BLOCK_ROWS, divide_up(flat.size, _SKETCH_SIZE))
    block_size = num_rows * _SKETCH_SIZE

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


def count_padded_bytes(size_bytes: int) -> int:
    """Return the bytes that a tensor takes in the stored vector, where it is padded to whole float32 coordinates."""
    return 4 * divide_up(size_bytes, 4)


def pack_computed(info: ModelInfo) -> Vector | None:
    """Return the bytes of a model's computed tensors as the vector that a chain stores, or None if it has none.

    The vector is float32 of shape (stored_size,), but only its bytes have a meaning.
    """
    stored_values = [tensor.values for tensor in info.tensors if tensor.values]
    if not stored_values:
        return None

    padded_values = [values.ljust(count_padded_bytes(len(values)), b"\0") for values in stored_values]
    return np.frombuffer(b"".join(padded_values), "<f4")


def unpack_computed(model: ModelSpec, vector: Vector) -> Iterator[tuple[TensorSpec, bytes]]:
    """Yield each tensor in the result of ``pack_computed``, with its little-endian elements."""
    data = vector.astype("<f4", copy=False).data.cast("B")
    start = 0
    for tensor in model.stored_tensors:
        size_bytes = count_stored_bytes(tensor)
        yield tensor, bytes(data[start : start + size_bytes])
        start += count_padded_bytes(size_bytes)


def find_invalid_tensor(model: ModelSpec, vector: Vector, info: ModelInfo) -> str | None:
    """Check the values of a chain's computed tensors against their digests, and against a party's own values.

    The maker of a genesis can list an honest sketch beside the digest of any tensor, and only the values show that.

    Args:
        model: The chain's model.
        vector: The chain's computed tensors from ``pack_computed``, of shape (model.stored_size,).
        info: The model that the party has built.

    Returns:
        The name of the first tensor that fails a check, or None.
    """
    own_values = {tensor.name: tensor.values for tensor in info.tensors if tensor.values}
    own_digests = {tensor.name: tensor.digest for tensor in info.tensors}

    for tensor, values in unpack_computed(model, vector):
        if compute_tensor_digest(tensor.dtype, tensor.shape, values) != tensor.digest:
            return tensor.name
        if own_digests.get(tensor.name) == tensor.digest:
            continue
        if tensor.name not in own_values or not are_values_close(tensor, values, own_values[tensor.name]):
            return tensor.name
    return None
