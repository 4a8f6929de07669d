"""The arithmetic of single blocks in torch, for any device. Each row of a tensor is one block of 256 coordinates.

The codec gives the bytes of ``numerics/codecs/signs.py``, which explains it. So each line is one operation that
IEEE 754 rounds correctly, or a sum of integers. Do not compile these functions, and do not use ``alpha=``: both fuse a
product with a sum. Do not divide by a Python number either, because CUDA multiplies by its inverse instead.
"""

import torch
from torch import Tensor

from flobc.numerics.codecs.levels import LARGEST_LEVEL, MAX_GAIN
from flobc.numerics.codecs.quantization import MIN_PATTERN
from flobc.numerics.codecs.signs import BLOCK, LEVEL_BYTES, SPLITS
from flobc.numerics.directions import LARGEST_MANTISSA, SMALLEST_PEAK
from flobc.numerics.flat_vectors import LARGEST, SMALLEST

_TINY = float(MIN_PATTERN.view("float32"))


def encode_blocks(values: Tensor) -> tuple[Tensor, Tensor]:
    """Return the bytes of each block, and what they leave out (AGG-34). All magnitudes must be below 2^127."""
    values = torch.where(values.abs() >= _TINY, values, 0)
    magnitudes = values.abs()

    # The magnitudes become integers of 15 bits. A float32 has its exponent, plus 127, above 23 bits of mantissa.
    exponents = (magnitudes.amax(1, keepdim=True).view(torch.int32) >> 23).clamp(min=int(MIN_PATTERN) >> 23)
    unit = ((exponents - 14) << 23).view(torch.float32)
    sizes = (magnitudes * ((268 - exponents) << 23).view(torch.float32)).int()

    border, low_level, high_level = _find_levels(sizes, unit.double())
    is_high = sizes >= border
    is_negative = values < 0
    has_sign = is_negative & (is_high | (low_level != 0))  # a coordinate that is sent as 0 has no sign

    sent = torch.where(is_high, _widen(high_level), _widen(low_level))
    levels = torch.cat([low_level, high_level], 1).view(torch.uint8)
    encoded = torch.cat([levels, _pack_bits(is_high), _pack_bits(has_sign)], 1)
    return encoded, torch.where(is_negative, values + sent, values - sent)


def _find_levels(sizes: Tensor, unit: Tensor) -> tuple[Tensor, Tensor, Tensor]:
    """Return the size from which on a coordinate is high, and the bfloat16 bits of both levels (AGG-34, AGG-38)."""

    def add(numbers: Tensor) -> Tensor:
        return numbers.sum(1, keepdim=True).double()

    # The clamps change only blocks of zeros, whose border and levels are then 1, 0 and 0.
    total = add(sizes)
    energy = add(sizes * sizes)
    has_zero = (sizes == 0).any(1, keepdim=True)
    middle = energy / total.clamp(min=1)
    for _ in range(SPLITS):
        border = middle.ceil().clamp(min=1).int()
        is_high = sizes >= border
        high_sum = add(sizes * is_high)
        num_high = add(is_high)
        high = high_sum / num_high.clamp(min=1)
        low = torch.where(has_zero, 0, (total - high_sum) / (BLOCK - num_high).clamp(min=1))
        middle = (low + high) * 0.5

    kept_energy = low * low * (BLOCK - num_high) + high * high * num_high
    gain = (energy / kept_energy.clamp(min=1)).clamp(1, MAX_GAIN)
    low_level, high_level = (
        ((gain * mean * unit).clamp(max=LARGEST_LEVEL).float().view(torch.int32) >> 16).short() for mean in (low, high)
    )

    are_equal = (low_level >= high_level) & (total > 0)
    return torch.where(are_equal, 0, border), torch.where(are_equal, 0, low_level), high_level


def add_blocks(model: Tensor, encoded: Tensor) -> Tensor:
    """Return a model's blocks plus the encoded ones, within the range of a model (AGG-50)."""
    levels = _widen(encoded[:, :LEVEL_BYTES].contiguous().view(torch.int16))
    is_high, is_negative = _unpack_bits(encoded[:, LEVEL_BYTES:]).chunk(2, 1)
    magnitudes = torch.where(is_high, levels[:, 1:], levels[:, :1])

    total = (model + torch.where(is_negative, -magnitudes, magnitudes)).clamp(-LARGEST, LARGEST)
    return torch.where(total.abs() >= SMALLEST, total, 0)


def round_blocks(values: Tensor) -> tuple[Tensor, Tensor, Tensor]:
    """Return a direction's mantissas, each block's largest magnitude, and the sum of the rounded numbers' squares."""
    peaks = values.abs().amax(1, keepdim=True)
    mantissas = (values * torch.where(peaks >= SMALLEST_PEAK, LARGEST_MANTISSA / peaks, 0)).round()
    squares = mantissas.square().sum(1, keepdim=True) * (peaks.double() / LARGEST_MANTISSA).square()
    return mantissas.to(torch.int8), peaks, squares.sum()


def _widen(levels: Tensor) -> Tensor:
    """Return the values of bfloat16 bits as float32."""
    return (levels.int() << 16).view(torch.float32)


def _pack_bits(bits: Tensor) -> Tensor:
    places = torch.arange(8, dtype=torch.uint8, device=bits.device)
    return (bits.view(torch.uint8).view(len(bits), -1, 8) << places).sum(2, dtype=torch.uint8)


def _unpack_bits(packed: Tensor) -> Tensor:
    places = torch.arange(8, dtype=torch.uint8, device=packed.device)
    return (packed.unsqueeze(2) & (torch.ones_like(places) << places)).flatten(1).bool()
