"""Encode updates and apply steps for models that lie on a device, so that only the encoded bytes cross to it.

Theory of operation: nearly all of a large model lies in chunks that hold nothing but whole blocks of the codec
``sign``. The device does this *bulk*. The *tail* has the head, the running statistics and the last, short block, and
the host does it with the usual code. So a device repeats only the arithmetic of one block.

Certified bytes never come from a device: the host aggregates, and checks each encoded block as validators will.
"""

from collections.abc import Callable

import numpy as np

from flobc.numerics.codecs.chunking import EncodedUpdate, decode_chunks, encode_update
from flobc.numerics.codecs.quantization import compute_norm
from flobc.numerics.codecs.signs import BLOCK, SignCodec
from flobc.numerics.codecs.steps import StepCoding
from flobc.numerics.flat_vectors import NO_SUM, Layout, check_model
from flobc.numerics.handles import DeviceModel, Model, read_vector
from flobc.numerics.numba_support import Float32s
from flobc.numerics.thread_pool import for_each

_TRIAL_BLOCKS = 256


def _count_bulk(coding: StepCoding) -> int:
    """Return how many coordinates a device can do. The tail is never empty."""
    if not isinstance(coding.codec, SignCodec) or coding.chunk_size % BLOCK:
        return 0
    return (coding.layout.trained - coding.layout.head - 1) // coding.chunk_size * coding.chunk_size


def encode_placed(
    coding: StepCoding,
    trained: Model,
    base: Float32s,
    placed: Model,
    residual: Model | None,
    digest: Callable[[bytes], bytes] | None = None,
) -> EncodedUpdate | None:
    """Return what ``encode_update`` would, with the residual on the device, or None if the host must encode.

    Args:
        coding: The layout, the codec and the chunks of an update.
        trained: The model after the training.
        base: The model from which it has started, float32[D].
        placed: The same on the device.
        residual: What the codec left out of the previous update, anywhere.
        digest: A function that hashes a chunk.

    Raises:
        PayloadFault: Receivers would reject this update.
    """
    bulk = _count_bulk(coding)
    if not bulk or not isinstance(trained, DeviceModel):
        return None

    layout = coding.layout
    tail = encode_update(
        read_vector(trained[bulk:]),
        layout.cut(bulk, layout.size),
        coding.codec,
        coding.chunk_size,
        base=base[bulk:],
        residual=None if residual is None else read_vector(residual[bulk:]),
    )
    assert tail.residual is not None
    encoded = trained.encode_signs(placed, residual, read_vector(tail.residual))
    if encoded is None:
        return None

    blocks, new_residual = encoded
    chunk_bytes = coding.codec.count_bytes(coding.chunk_size)
    chunks = (*(blocks[start : start + chunk_bytes] for start in range(0, len(blocks), chunk_bytes)), *tail.chunks)
    norm = compute_norm(decode_chunks(chunks, layout, coding.codec, coding.chunk_size, NO_SUM))
    return EncodedUpdate(chunks, norm, new_residual, tuple(for_each(chunks, digest)) if digest else ())


def apply_placed(coding: StepCoding, parent: Model, step: bytes, model: Float32s) -> Model | None:
    """Return ``model`` on the device of ``parent``, from which a valid ``step`` leads to it, or else None."""
    bulk = _count_bulk(coding)
    if not bulk or not isinstance(parent, DeviceModel):
        return None
    return parent.add_signs(memoryview(step)[coding.find_bytes(0, bulk)], model[bulk:])


def computes_like_host(place: Callable[[Float32s], DeviceModel]) -> bool:
    """Return whether a device gives the host's bytes, on seeded numbers from the whole range of float32.

    It may not if it fuses a product with a sum, divides by multiplying, or treats subnormal numbers as 0.
    """
    rng = np.random.default_rng(0)
    size = _TRIAL_BLOCKS * BLOCK
    coding = StepCoding(Layout.uniform(size), SignCodec(), 4 * BLOCK)
    scales = np.repeat(2.0 ** rng.integers(-130, 20, _TRIAL_BLOCKS), BLOCK)
    zeros = np.repeat(rng.choice([0, 0, 0.3, 0.99], _TRIAL_BLOCKS), BLOCK)
    model, change, residual = (
        (rng.standard_normal(size) * scales * (rng.random(size) >= zeros)).astype(np.float32) for _ in range(3)
    )
    model = check_model(model, coding.layout)
    trained = model + change

    expected = encode_update(trained, coding.layout, coding.codec, coding.chunk_size, base=model, residual=residual)
    found = encode_placed(coding, place(trained), model, place(model), place(residual))
    step = b"".join(expected.chunks)
    stepped = coding.apply(model, step)
    applied = apply_placed(coding, place(model), step, stepped)
    if found is None or found.residual is None or expected.residual is None or applied is None:
        return False

    pairs = ((found.residual, expected.residual), (applied, stepped))
    return found.chunks == expected.chunks and all(
        read_vector(a).tobytes() == read_vector(b).tobytes() for a, b in pairs
    )
