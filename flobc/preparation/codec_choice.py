"""Choose the codec that ``auto`` stands for, and give the reason.

``auto`` takes a lossy codec only for the kinds of chain in which it was measured to cost less than a point of accuracy.
All other chains get ``int16``.
"""

from dataclasses import dataclass, replace
from math import prod

from flobc.protocol.genesis import ModelSpec
from flobc.protocol.params import AUTO, COORDINATE_RULES, RULES, ChainParams

COMPRESS_FROM = 500_000
"""From this number of trained parameters on, an update of ``int16`` has a megabyte, and ``auto`` compresses more."""
_BASE_PER_ADAPTER = 10
"""From this ratio on, an adapter in ``int16`` is smaller than the whole model in ``sign``."""
_DENSITY_SHIFT = 3
"""``sparse`` sends an eighth of the coordinates. With fewer, a ResNet is further behind after ten rounds."""


@dataclass(frozen=True)
class CodecChoice:
    """Params that name a codec, and a clause that says why it was chosen. That is empty if the user chose the codec."""

    params: ChainParams
    reason: str


def choose_codec(params: ChainParams, trained: int, *, frozen: int = 0, is_cnn_with_sgd: bool = False) -> CodecChoice:
    """Return the params with a real codec in place of ``auto``.

    Args:
        params: The chain's params. If they name a codec, it stays.
        trained: The number of the model's trained parameters.
        frozen: The number of its frozen parameters.
        is_cnn_with_sgd: Whether the model ``is_convolutional``, and is known to be trained with SGD.

    Examples:
        >>> [choose_codec(ChainParams(), trained).params.codec for trained in (50_000, 11_000_000)]
        ['int16', 'sign']
        >>> choose_codec(ChainParams(), 11_000_000, is_cnn_with_sgd=True).params.codec
        'sparse'
    """
    if params.codec != AUTO:
        return CodecChoice(params, "")

    reason = _explain_int16(params, trained, frozen)
    if reason:
        return CodecChoice(replace(params, codec="int16"), reason)
    if is_cnn_with_sgd:
        sparse_params = replace(params, codec="sparse", density_shift=_DENSITY_SHIFT)
        return CodecChoice(sparse_params, "it is a large convolutional network, and SGD's updates are uneven")
    return CodecChoice(replace(params, codec="sign"), "it is large, and two bits for each weight suffice")


def _explain_int16(params: ChainParams, trained: int, frozen: int) -> str:
    """Return why a chain gets no lossy codec, or "" if it may have one."""
    if trained < COMPRESS_FROM:
        return "updates of less than a megabyte need no compression"
    if params.privacy.noise:
        return "lossy codecs were not measured with differential privacy"
    if reason := _explain_rule(params.aggregation.rule):
        return reason
    if frozen >= _BASE_PER_ADAPTER * trained:
        return "the trained part of the model is small beside its frozen part"
    return ""


def _explain_rule(rule: str) -> str:
    """Return why an aggregation rule gets no lossy codec, or "" if it may have one."""
    if rule in COORDINATE_RULES:
        return f"the aggregator {rule} compares the updates at each coordinate"
    if rule not in RULES:
        return "an aggregator from a plug-in may need each coordinate"
    return ""


def describe_lossy_change(old: ChainParams, new: ChainParams) -> str | None:
    """Return a warning if a plan changes to an aggregation rule that does not suit the lossy codec, or None."""
    reason = _explain_rule(new.aggregation.rule)
    if not reason or new.codec not in ("sign", "sparse") or new.aggregation.rule == old.aggregation.rule:
        return None
    return (
        f"This plan may cost accuracy: {reason}, but the chain's codec {new.codec} is lossy, and cannot change. "
        "Choose geometric_median or multi_krum, or start another chain with --codec int16 (`flobc docs compression`)."
    )


def is_convolutional(model: ModelSpec) -> bool:
    """Return whether the kernels of convolutions over images or volumes have nine tenths of the trained parameters.

    The remaining tenth allows for an output layer. It is too small for a table whose rows would compete for the few
    entries of ``sparse``.
    """
    kernels = [tensor for tensor in model.tensors if tensor.kind == "train" and len(tensor.shape) >= 4]
    kernel_parameters = sum(prod(tensor.shape) for tensor in kernels)
    return 10 * kernel_parameters >= 9 * model.count("train")
