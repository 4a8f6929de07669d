"""The rules of spec/AGG.md once more, one coordinate at a time in Python's integers and fractions: slow and obvious."""

from fractions import Fraction
from math import frexp, isqrt
from struct import pack, unpack

ONE = 1 << 20


def discounted(update: list[int], discount: int) -> list[int]:
    """AGG-6."""
    return [(q * discount + 32768) >> 16 for q in update]


def get_unit(column: list[float]) -> Fraction:
    """AGG-5: of numbers below 2^e the unit is 2^(e - 30), and e at least -94."""
    exponent = max((frexp(abs(value))[1] for value in column if value), default=-94)
    return Fraction(2) ** (max(exponent, -94) - 30)


def count_units(values: list[float], unit: Fraction) -> list[int]:
    """AGG-5: the nearest integers, ties to even."""
    return [round(Fraction(value) / unit) for value in values]


def clip_statistic(column: list[float], weights: list[int]) -> list[float]:
    """AGG-16."""
    used = sorted(value for value, weight in zip(column, weights, strict=True) if weight)
    kept = used[(len(used) - 1) // 2 : len(used) // 2 + 1] or [0]
    return [min(max(value, kept[0]), kept[-1]) for value in column]


def leave_out_far(lengths: list[int], weights: list[int]) -> list[int]:
    """AGG-31: weights, 0 for those that take no part."""
    known = sorted(length for length, weight in zip(lengths, weights, strict=True) if weight)
    median = known[(len(known) - 1) // 2] if known else 0
    return [0 if median and length > 1024 * median else weight for length, weight in zip(lengths, weights, strict=True)]


def add(value: float, step: int, unit: Fraction, minimum: float = -(2.0**127)) -> float:
    """AGG-20: float64 addition, then one rounding to float32; subnormal results are 0."""
    total = min(max(value + float(step * unit), minimum), 2.0**127)
    rounded = unpack("<f", pack("<f", total))[0]
    return rounded if abs(total) >= 2.0**-126 else 0.0


def get_metric_unit(norm: int) -> Fraction:
    """AGG-23."""
    return Fraction(2) ** (norm.bit_length() - 49)


def mean_step(column: list[int], weights: list[int]) -> int:
    """AGG-20."""
    return (sum(w * u for w, u in zip(weights, column, strict=True)) + ONE // 2) >> 20


def median_step(column: list[int], weights: list[int]) -> int:
    """AGG-21."""
    mass = sum(weights)
    below = {value: sum(w for u, w in zip(column, weights, strict=True) if u <= value) for value in column}
    lower = min(value for value in column if 2 * below[value] >= mass)
    upper = min(value for value in column if 2 * below[value] > mass)
    return (((lower + upper + 1) >> 1) * mass + ONE // 2) >> 20


def trimmed_step(column: list[int], weights: list[int], trim_ppm: int) -> int:
    """AGG-22."""
    mass = sum(weights)
    cut = mass * trim_ppm // 10**6
    total = position = 0
    for value, weight in sorted(zip(column, weights, strict=True)):
        left = max(position, cut)
        right = min(position + weight, mass - cut)
        total += value * max(0, right - left)
        position += weight
    kept = mass - 2 * cut
    mean = (Fraction(total, kept) + Fraction(1, 2)).__floor__()
    return (mean * mass + ONE // 2) >> 20


def distance(a: list[int], b: list[int]) -> int:
    """AGG-23."""
    return sum((x - y) ** 2 for x, y in zip(a, b, strict=True))


def krum_order(updates: list[list[int]], weights: list[int], keys: list[bytes], byzantine: int) -> list[int]:
    """AGG-24."""
    count = len(updates)

    def score(i: int) -> int:
        others = sorted(distance(updates[i], updates[j]) for j in range(count) if j != i)
        return sum(others[: count - byzantine - 2])

    return sorted(range(count), key=lambda i: (score(i), -weights[i], keys[i]))


def encode_block(values: list[float], bits: int) -> tuple[list[int], int]:
    """AGG-14: mantissas and exponent."""
    peak = max(abs(value) for value in values)
    if peak < 2.0**-95:
        return [0] * len(values), 0
    exponent = frexp(peak)[1] + 127
    limit = (1 << bits) - 1
    unit = Fraction(2) ** (exponent - 127 - bits)
    return [min(max(round(Fraction(value) / unit), -limit), limit) for value in values], exponent


def norm(blocks: list[tuple[list[int], int]], bits: int) -> int:
    """AGG-8: from the mantissas and exponents of all blocks."""
    total = sum(Fraction(2) ** (2 * (e - 127 - bits)) * sum(m * m for m in mantissas) for mantissas, e in blocks if e)
    return isqrt((total * 2**48).__floor__())


def _distances(updates: list[list[int]], shares: list[int], total: int) -> list[int]:
    center = [sum(share * u for share, u in zip(shares, column, strict=True)) for column in zip(*updates, strict=True)]
    return [isqrt(sum((total * u - c) ** 2 for u, c in zip(update, center, strict=True))) for update in updates]


def geometric_median_shares(updates: list[list[int]], weights: list[int]) -> list[int]:
    """AGG-27."""
    shares = [weight * ONE // sum(weights) for weight in weights]
    for _ in range(8):
        total = sum(shares)
        lengths = [max(total, length) for length in _distances(updates, shares, total)]
        pulls = [w * max(lengths) * ONE // length for w, length in zip(weights, lengths, strict=True)]
        shares = [pull * ONE // sum(pulls) for pull in pulls]
    return shares


def centered_clipping_shares(updates: list[list[int]], weights: list[int]) -> list[int]:
    """AGG-28."""
    shares = [0] * len(weights)
    mass = sum(weights)
    for _ in range(3):
        lengths = _distances(updates, shares, ONE)
        bound = sorted(lengths)[(len(lengths) - 1) // 2]
        scales = [65536 if length <= bound else bound * 65536 // length for length in lengths]
        left = 65536 * mass - sum(w * s for w, s in zip(weights, scales, strict=True))
        shares = [(c * left + ONE * w * s) // (65536 * mass) for c, w, s in zip(shares, weights, scales, strict=True)]
    return shares


def excesses(updates: list[list[float]], norms: list[int], byzantine: int) -> list[int]:
    """AGG-37, from the trained coordinates."""
    offset = 2**22 // isqrt(len(updates[0]))
    totals = [0] * len(updates)
    for column in zip(*updates, strict=True):
        sizes = [round(abs(value) * (2**49 / norm)) if norm else 0 for value, norm in zip(column, norms, strict=True)]
        usual = sorted(sizes, reverse=True)[byzantine]
        for at, size in enumerate(sizes):
            totals[at] += max(0, size - 2 * usual) ** 2 // (usual + offset)
    return totals
