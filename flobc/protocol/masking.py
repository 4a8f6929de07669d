"""The secrets of secure aggregation: seeds, their masks, and the validators' shares of them (MASK-5..MASK-7, MASK-10).

Theory of operation: each two trainers of a *cohort* agree on a seed. One adds its mask to its update and the other
subtracts it, so the masks cancel in the sum. If a trainer's update does not arrive, its masks with the others remain in
the sum. So each trainer gives the validators shares of all its seeds, and they open exactly those that remain.

That alone would expose an update that arrives late, because all its masks are then known. So each trainer also adds the
mask of an *own* seed, which validators open only for the updates in the sum. For no trainer are all seeds ever opened.

This is the protocol of Bonawitz and others (CCS 2017, doi 10.1145/3133956.3133982), with the committee of Ma and others
(IEEE S&P 2023, arXiv 2308.09883). spec/MASK.md lists the differences.
"""

import hashlib
import math
import struct
from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass

from flobc.protocol.encoding import I32, U16, U32, U64, Digest, Key, tagged
from flobc.protocol.encryption import apply_key_stream
from flobc.protocol.genesis import ModelSpec, place_tensors
from flobc.protocol.identity import Identity
from flobc.protocol.parameter_fields import divide_up
from flobc.protocol.secret_sharing import SCALAR_BYTES, derive_scalar, split_secret

SEGMENTS_PER_KIND = 64
"""Each segment takes 8 bytes of an update's header, and a batch of votes must have room for a whole cohort's."""
HEADROOM_BITS = 2
"""The next range is at least 4 times the largest number of the last updates, so that values are seldom clipped."""
MAX_CHANGE = 4
"""A range changes by at most a factor of 2^4, because one round says little about a small tensor."""
_BITS_PER_CHANGE = 7
"""Nine changes then fit into a peak. One sum in 128 asks for half the range, which the headroom absorbs."""
MAX_EXPONENT = 60
FIRST_EXPONENT = 1
"""The first range of trained tensors is 2. Few updates are larger, and four trainers still resolve steps of 0.0001."""
FIRST_STATISTICS_EXPONENT = 10
"""Running variances can move by hundreds in the first round, and have 16 more bits."""


@dataclass(frozen=True)
class CohortTrainer:
    """A trainer's masking key, and its weight: the integer that stands for a whole range in its update (MASK-3)."""

    masking_key: Key
    levels: U16


@dataclass(frozen=True)
class Cohort:
    """What all trainers must agree on before they mask an update from one base (MASK-3).

    ``validators`` has each validator's masking key. Both maps are in ascending order of key. The range of segment i
    is 2^``exponents[i]``.
    """

    trainers: dict[Key, CohortTrainer]
    validators: dict[Key, Key]
    exponents: tuple[I32, ...]

    def get_masking_key(self, member: bytes) -> bytes | None:
        """Return the masking key of a trainer or validator, or None if it is not in the cohort."""
        if member in self.trainers:
            return self.trainers[member].masking_key
        return self.validators.get(member)


@dataclass(frozen=True)
class Seeds:
    """The seeds whose masks were added to some numbers, and those whose masks were subtracted."""

    added: tuple[Digest, ...]
    subtracted: tuple[Digest, ...]

    def negate(self) -> Seeds:
        """Return the seeds whose masks remove these."""
        return Seeds(self.subtracted, self.added)

    def expand(self, part: int, size_bytes: int) -> Iterator[tuple[int, bytes]]:
        """Yield one part of each seed's mask, after its sign: 1 or -1 (MASK-5)."""
        zeros = bytes(size_bytes)
        for sign, seeds in ((1, self.added), (-1, self.subtracted)):
            for seed in seeds:
                yield sign, apply_key_stream(_derive_key("Mask", seed), part, zeros)


@dataclass(frozen=True)
class Unmasking:
    """All that is needed to turn a round's masked updates into their weighted mean (MASK-11).

    Attributes:
        seeds: The seeds whose masks do not cancel in the sum.
        exponents: The cohort's ranges, as powers of two.
        divisor: The number by which the sum is divided, the D of MASK-8.
        peaks: The open sum of the trainers' peaks, for each segment.
    """

    seeds: Seeds
    exponents: tuple[I32, ...]
    divisor: U32
    peaks: tuple[U64, ...]


@dataclass(frozen=True)
class Party:
    """A trainer or validator in the round after one base: its signing key, and its private masking key.

    ``base`` is the digest of the base's header. It commits to the model and the cohort, so masks cancel only between
    trainers that saw the same ones.
    """

    key: bytes
    masking: Identity
    base: bytes
    cohort: Cohort


@dataclass(frozen=True)
class Dealing:
    """A trainer's secrets for one update: its seeds, all validators' boxes in one chunk, and their share digests."""

    seeds: Seeds
    boxes: bytes
    share_digests: tuple[bytes, ...]


def deal(trainer: Party, threshold: int) -> Dealing:
    """Derive the seeds that mask a trainer's update, and split each into secret shares for the validators (MASK-6).

    There is one seed for each trainer of the cohort, including this one. ``threshold`` shares determine a seed. Each
    validator's shares are encrypted in its *box*, and their digest lets anyone check them once they are published.
    """
    validators = trainer.cohort.validators
    seeds = {peer: _derive_seed(trainer, peer) for peer in trainer.cohort.trainers}
    shares_by_seed = [
        split_secret(seed, _derive_coefficients(trainer, peer, threshold - 1), len(validators))
        for peer, seed in seeds.items()
    ]

    boxes = []
    digests = []
    for place, (validator, masking_key) in enumerate(validators.items()):
        shares = [all_shares[place] for all_shares in shares_by_seed]
        shared_secret = trainer.masking.agree_with_key(masking_key)
        boxes.append(_apply_box_key(shared_secret + trainer.base + trainer.key + validator, b"".join(shares)))
        digests.append(compute_share_digest(shares, opened=[True] * len(shares)))

    signed_seeds = sort_seeds([(trainer.key, peer, seed) for peer, seed in seeds.items()])
    return Dealing(signed_seeds, b"".join(boxes), tuple(digests))


def sort_seeds(seeds: Sequence[tuple[bytes, bytes, bytes]]) -> Seeds:
    """Sort items (trainer, other trainer, seed) by sign. Of each pair, the trainer with the lower key adds the mask."""
    return Seeds(
        added=tuple(seed for trainer, other, seed in seeds if trainer <= other),
        subtracted=tuple(seed for trainer, other, seed in seeds if trainer > other),
    )


def _derive_seed(trainer: Party, other: bytes) -> bytes:
    if other == trainer.key:
        return derive_scalar("OwnSeed", trainer.masking.derive_secret(tagged("OwnSeed", trainer.base)))
    shared = trainer.masking.agree_with_key(trainer.cohort.trainers[other].masking_key)
    return derive_scalar("PairSeed", shared + trainer.base + b"".join(sorted((trainer.key, other))))


def _derive_coefficients(trainer: Party, other: bytes, count: int) -> list[bytes]:
    secret = trainer.masking.derive_secret(tagged("Coefficients", trainer.base + other))
    return [derive_scalar("Coefficient", secret + bytes([index])) for index in range(count)]


def list_opened(cohort: Cohort, trainer: bytes, listed: Collection[bytes]) -> list[bool]:
    """Return for each seed of a listed trainer whether it is opened, because its mask does not cancel (MASK-10)."""
    return [other == trainer or other not in listed for other in cohort.trainers]


def open_box(validator: Party, trainer: bytes, boxes: bytes, summed_trainers: Collection[bytes]) -> tuple[bytes, ...]:
    """Decrypt a validator's secret shares of a trainer's seeds, and return what it may publish of them.

    For each seed that the sum needs opened, the result has the share itself. For each other seed, it has only the
    share's hash. The result means nothing unless it gives the share digest in the update's header.

    Args:
        validator: The validator that opens its box.
        trainer: The key of the trainer that dealt the shares.
        boxes: The first chunk of this trainer's payload. It can be any bytes.
        summed_trainers: The trainers whose updates are in the sum.
    """
    cohort = validator.cohort
    size_bytes = SCALAR_BYTES * len(cohort.trainers)
    start = size_bytes * list(cohort.validators).index(validator.key)
    box = boxes[start : start + size_bytes].ljust(size_bytes, b"\0")

    shared_secret = validator.masking.agree_with_key(cohort.trainers[trainer].masking_key)
    plaintext = _apply_box_key(shared_secret + validator.base + trainer + validator.key, box)
    shares = [plaintext[offset : offset + SCALAR_BYTES] for offset in range(0, size_bytes, SCALAR_BYTES)]

    pairs = zip(shares, list_opened(cohort, trainer, summed_trainers), strict=True)
    return tuple(share if is_opened else _compute_leaf(share) for share, is_opened in pairs)


def compute_share_digest(values: Sequence[bytes], opened: Sequence[bool]) -> bytes:
    """Return the digest of one validator's shares of an update. Each value is a share if ``opened``, or else a leaf."""
    leaves = (_compute_leaf(value) if is_share else value for value, is_share in zip(values, opened, strict=True))
    return hashlib.sha256(tagged("ShareList", b"".join(leaves))).digest()


def _compute_leaf(share: bytes) -> bytes:
    return hashlib.sha256(tagged("Share", share)).digest()


def _apply_box_key(secret: bytes, data: bytes) -> bytes:
    """Encrypt or decrypt a box. It needs no checksum of its own, because the trainer signs its share digest."""
    return apply_key_stream(_derive_key("Box", secret), 0, data)


def _derive_key(tag: str, body: bytes) -> bytes:
    return hashlib.sha512(tagged(tag, body)).digest()[:32]


def encode_peak(largest: float, exponent: int, random: int) -> int:
    """Return the peak of a segment with the range 2^``exponent``, whose largest magnitude is ``largest`` (MASK-7).

    A peak is 64 ``random`` bits, of which the lowest are 0: the fewer, the wider the range that the trainer needs. So
    a sum of peaks is as random as the one with the fewest zeros, and tells nothing about the others. A sum of the
    magnitudes would not do: beside the sum of the updates, it would be a second equation for a tensor of one number.

    This is the private maximum of Prio (Corrigan-Gibbs and Boneh, NSDI 2017, arXiv 1703.06255).

    >>> peaks = [encode_peak(largest, 1, random=0x9E3779B97F4A7C15) for largest in (0.0, 0.1, 0.9)]
    >>> [decode_peak(peak) for peak in peaks], decode_peak(sum(peaks) % 2**64)
    ([0, -2, 1], 1)
    """
    if not largest:
        return 0

    needed_exponent = math.ceil(math.log2(largest)) + HEADROOM_BITS
    change = max(-MAX_CHANGE, min(needed_exponent - exponent, MAX_CHANGE))
    zeros = 64 - _BITS_PER_CHANGE * (change + MAX_CHANGE + 1)
    return (random << zeros) % 2**64


def decode_peak(peak: int) -> int:
    """Return the change of a range's exponent for which a sum of peaks asks; 0 if no update has moved (MASK-12)."""
    if not peak:
        return 0

    lowest_one = peak & -peak
    zeros = lowest_one.bit_length() - 1
    return min((63 - zeros) // _BITS_PER_CHANGE - MAX_CHANGE, MAX_CHANGE)


def mask_peaks(peaks: Sequence[int], seeds: Seeds) -> tuple[int, ...]:
    """Return the numbers with part 0 of the seeds' masks, modulo 2^64 (MASK-7).

    >>> seeds = Seeds((bytes(32),), ())
    >>> mask_peaks(mask_peaks([7, 0], seeds), seeds.negate())
    (7, 0)
    """
    layout = struct.Struct(f"<{len(peaks)}Q")
    for sign, mask in seeds.expand(0, layout.size):
        peaks = [peak + sign * number for peak, number in zip(peaks, layout.unpack(mask), strict=True)]
    return tuple(peak % 2**64 for peak in peaks)


def list_segment_ends(model: ModelSpec) -> tuple[int, ...]:
    """Return the coordinate at which each segment of a model ends (MASK-7).

    A *segment* is a run of tensors of one kind that are quantised within the same range. Each tensor is its own
    segment, unless its kind has more than ``SEGMENTS_PER_KIND`` tensors.
    """
    places = place_tensors(model.tensors)
    ends: list[int] = []
    for kind in ("train", "buffer", "variance"):
        stops = [stop for tensor, _, stop in places if tensor.kind == kind]
        tensors_per_segment = max(1, divide_up(len(stops), SEGMENTS_PER_KIND))
        for first in range(0, len(stops), tensors_per_segment):
            segment_stops = stops[first : first + tensors_per_segment]
            ends.append(segment_stops[-1])
    return tuple(ends)


def build_first_cohort(model: ModelSpec) -> Cohort:
    """Return the cohort of the genesis: no members, and the first ranges (MASK-12)."""
    trained = model.count("train")
    exponents = (FIRST_EXPONENT if end <= trained else FIRST_STATISTICS_EXPONENT for end in list_segment_ends(model))
    return Cohort(trainers={}, validators={}, exponents=tuple(exponents))


def derive_masking_key(identity: Identity, entropy: bytes) -> Identity:
    """Return the masking key of a node whose process drew ``entropy`` when it started (MASK-2)."""
    return Identity.from_seed(identity.derive_secret(tagged("MaskingKey", entropy)))
