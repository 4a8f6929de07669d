"""Mask a trainer's update, and add up masked updates (MASK-5..MASK-7, MASK-13). Verifiers share this code."""

from collections.abc import Sequence
from fractions import Fraction
from typing import NamedTuple

import numpy as np

from flobc.errors import PayloadFault
from flobc.learning.task_api.model_spec import build_layout
from flobc.learning.task_api.task import Vector
from flobc.numerics.masked_vectors import MaskedCoding
from flobc.numerics.thread_pool import for_each
from flobc.protocol.blocks import FACTOR_ONE
from flobc.protocol.encoding import tagged
from flobc.protocol.genesis import Genesis
from flobc.protocol.masking import (
    Party,
    Seeds,
    Unmasking,
    deal,
    encode_peak,
    list_segment_ends,
    mask_peaks,
)
from flobc.protocol.messages import MaskedFields
from flobc.protocol.update_protection import MASKED, get_protection


class MaskedUpdate(NamedTuple):
    """The payload of a masked update, its part of the header, and how many of its values had to be clipped."""

    chunks: tuple[bytes, ...]
    fields: MaskedFields
    clipped: int


def build_masked_coding(genesis: Genesis) -> MaskedCoding:
    """Return how a chain's masked updates are laid out."""
    return MaskedCoding(build_layout(genesis.model), genesis.model.chunk_size, list_segment_ends(genesis.model))


def find_masked_coding(genesis: Genesis) -> MaskedCoding | None:
    """Return how a chain's masked updates are laid out, or None if its updates have no masks."""
    return build_masked_coding(genesis) if get_protection(genesis.params) is MASKED else None


def mask_update(coding: MaskedCoding, update: Vector, trainer: Party, threshold: int) -> MaskedUpdate:
    """Round an update to integers, and add its masks (MASK-5..MASK-7).

    Never call this for two updates of one ``trainer``, because their difference would be visible.

    Args:
        coding: The layout of the chain's masked updates.
        update: Finite numbers of shape (D,).
        trainer: The trainer's keys, with the base and the cohort of this update.
        threshold: How many validators together can open the seeds of the masks.
    """
    cohort = trainer.cohort
    dealing = deal(trainer, threshold)

    rounding_generator = np.random.default_rng(list(trainer.masking.derive_secret(tagged("Rounding", trainer.base))))
    chunks, segment_maxima, num_clipped = coding.quantize(
        update, cohort.exponents, cohort.trainers[trainer.key].levels, rounding_generator
    )
    for_each(range(len(chunks)), lambda index: _add_masks(coding, index, chunks[index], dealing.seeds))

    # A *peak* encodes roughly how large the largest value in one segment of the update is. The peaks are masked too.
    peaks = []
    for segment, (maximum, exponent) in enumerate(zip(segment_maxima, cohort.exponents, strict=False)):
        # Each peak gets its own random number. The rounding's generator must not be used for this, because the sums of
        # peaks are public, and some outputs of that generator would let others predict the rest.
        secret = trainer.masking.derive_secret(tagged("Peak", trainer.base + bytes([segment])))
        peaks.append(encode_peak(maximum, exponent, int.from_bytes(secret[:8])))

    # The header has the peaks followed by a 0, which must be 0 again in the sum once the masks are removed.
    fields = MaskedFields(dealing.share_digests, mask_peaks([*peaks, 0], dealing.seeds))

    return MaskedUpdate((dealing.boxes, *map(bytes, chunks)), fields, num_clipped)


def _add_masks(coding: MaskedCoding, index: int, chunk: bytearray, seeds: Seeds) -> None:
    for sign, mask in seeds.expand(index + 1, len(chunk)):
        coding.add(index, chunk, mask, sign)


def validate_masked(coding: MaskedCoding, chunks: Sequence[bytes]) -> None:
    """Check a masked payload. Any bytes of the right length are numbers (MASK-7).

    Raises:
        PayloadFault: ``bad_length`` if the chunks do not fit the model.
    """
    if [len(chunks[index]) for index in range(1, len(chunks))] != coding.chunk_bytes:
        raise PayloadFault("bad_length", "a masked update whose chunks do not fit the model")


def open_chunk(coding: MaskedCoding, index: int, payloads: Sequence[Sequence[bytes]], seeds: Seeds) -> bytearray:
    """Return one chunk of the payloads' sum, without its masks.

    Args:
        coding: The layout of the chain's masked updates.
        index: The chunk's number, not counting a payload's first chunk, which has the boxes.
        payloads: The readable chunks of each update.
        seeds: The seeds of the masks that remain in the sum.

    Raises:
        PayloadFault: If this chunk of a payload has the wrong length.
    """
    total = bytearray(coding.chunk_bytes[index])
    for chunks in payloads:
        chunk = chunks[index + 1] if index + 1 < len(chunks) else b""
        if len(chunk) != len(total):
            raise PayloadFault("bad_length", f"a masked chunk of {len(chunk)} bytes, expected {len(total)}")
        coding.add(index, total, chunk)

    _add_masks(coding, index, total, seeds.negate())
    return total


def apply_masked_sum(
    coding: MaskedCoding, parent: Vector, payloads: Sequence[Sequence[bytes]], unmasking: Unmasking, clip: int
) -> Vector:
    """Return a model plus the weighted mean of masked updates (MASK-13).

    Args:
        coding: The layout of the chain's masked updates.
        parent: The model before the round, of shape (D,).
        payloads: The readable chunks of each update, which its trainer has weighted.
        unmasking: The seeds, ranges and divisor that open the sum.
        clip: The factor by which the mean is shortened, in 2^-16.

    Raises:
        PayloadFault: If a chunk has the wrong length.
    """
    model = parent.copy()
    factor = Fraction(clip, FACTOR_ONE * unmasking.divisor)

    def apply(index: int) -> None:
        coding.apply(index, open_chunk(coding, index, payloads, unmasking.seeds), unmasking.exponents, factor, model)

    for_each(range(len(coding.chunk_bytes)), apply)
    return model
