"""All codecs by name."""

from flobc.errors import UsageError
from flobc.numerics.codecs.quantization import INT16, BlockCodec, Float32Codec
from flobc.numerics.codecs.signs import SignCodec
from flobc.numerics.codecs.sparsification import DEFAULT_SHIFT, SparseCodec

type Codec = BlockCodec | Float32Codec | SignCodec | SparseCodec

_WITHOUT_OPTIONS = {codec.name: codec for codec in (Float32Codec(), INT16, SignCodec())}
CODEC_NAMES = (*_WITHOUT_OPTIONS, "sparse")


def get_codec(name: str, density_shift: int = DEFAULT_SHIFT) -> Codec:
    """Return the codec with this name. ``sparse`` keeps 2^-``density_shift`` of the numbers.

    Raises:
        UsageError: No codec has this name.

    Examples:
        >>> get_codec("sparse", 5).count_bytes(1_000_000), get_codec("int16").count_bytes(1_000_000)
        (36137, 2003907)
    """
    if name not in CODEC_NAMES:
        raise UsageError(f"There is no codec {name!r}; choose one of {', '.join(CODEC_NAMES)}.")
    return SparseCodec(density_shift) if name == "sparse" else _WITHOUT_OPTIONS[name]


def get_step_codec(update_codec: Codec) -> Codec:
    """Return the codec of a chain's steps (AGG-50).

    Sparse updates have their entries at different coordinates, and the server's momentum adds those of earlier rounds.
    So a sparse step has twice the density of an update, but at most a half. Every other codec stays the same.

    >>> get_step_codec(get_codec("sparse", 3)).shift, get_step_codec(get_codec("sign")).name
    (2, 'sign')
    """
    if isinstance(update_codec, SparseCodec):
        return SparseCodec(max(1, update_codec.shift - 1))
    return update_codec
