"""Draw random values and random nodes. The same seed and labels always give the same draw."""

import math
from dataclasses import dataclass
from statistics import NormalDist
from typing import Annotated, Any, Self

from pydantic import BeforeValidator, Field, PlainValidator, TypeAdapter, ValidationInfo, model_validator

from flobc.config.file_validation import FileModel, parse_value, parsed
from flobc.config.value_types import ValueType, number, share, whole
from flobc.node.seeds import derive_bits
from flobc.protocol.parameter_fields import PPM

_BITS = 64
_FLOAT_BITS = 52
_NORMAL = NormalDist()


def _parse_quantity(value: object, info: ValidationInfo) -> Any:
    return value if info.context is None else parse_value(info.context["kind"], value)


Quantity = Annotated[int, BeforeValidator(_parse_quantity)]
"""A duration or a bandwidth, whichever the distribution draws. ``distribution_of`` tells the kind."""


class Constant(FileModel):
    """A distribution that always gives the same value."""

    value: int


class Uniform(FileModel):
    """A uniform distribution: all values between two bounds are equally likely."""

    from_: Quantity = Field(validation_alias="from")
    to: Quantity

    @model_validator(mode="after")
    def _check_order(self) -> Self:
        if self.to < self.from_:
            raise ValueError("has a 'to' below its 'from'; exchange them.")
        return self


class Exponential(FileModel):
    """An exponential distribution, for example of the times between independent events."""

    mean: Quantity


class Lognormal(FileModel):
    """A lognormal distribution.

    Half of all values are below ``median``. ``sigma``: standard deviation of the logarithms.
    """

    median: Quantity
    sigma: Annotated[float, parsed(number())]


class Pareto(FileModel):
    """A Pareto distribution, which is heavy-tailed: P(X > x) = (minimum / x)^alpha, cut off at ``maximum``."""

    minimum: Quantity
    alpha: Annotated[float, parsed(number(above=True))]
    maximum: Quantity

    @model_validator(mode="after")
    def _check_order(self) -> Self:
        if self.maximum < self.minimum:
            raise ValueError("has a 'maximum' below its 'minimum'; exchange them.")
        return self


Distribution = Constant | Uniform | Exponential | Lognormal | Pareto


def _find_quantile(distribution: Distribution, share: float) -> float:
    """Return the value below which ``share`` of all draws lie."""
    match distribution:
        case Uniform(from_=minimum, to=maximum):
            return minimum + (maximum - minimum) * share
        case Exponential(mean=mean):
            return -mean * math.log1p(-share)
        case Lognormal(median=median, sigma=sigma):
            return median * math.exp(sigma * _NORMAL.inv_cdf(share))
        case Pareto(minimum=minimum, alpha=alpha, maximum=maximum):
            return min(float(minimum * (1 - share) ** (-1 / alpha)), maximum)
    return distribution.value


def draw(distribution: Distribution, seed: int, *labels: object) -> int:
    """Return a whole number from ``distribution``; the same seed and labels give the same number."""
    return round(_find_quantile(distribution, draw_share(seed, *labels)))


def draw_share(seed: int, *labels: object) -> float:
    """Return a number strictly between 0 and 1; the same seed and labels give the same number."""
    bits = derive_bits(seed, *labels) >> (_BITS - _FLOAT_BITS)
    # Adding one half excludes 0 and 1, where logarithms are undefined.
    return (bits + 0.5) / (1 << _FLOAT_BITS)


def is_drawn(probability_ppm: int, seed: int, *labels: object) -> bool:
    """Return whether an event of this probability occurs; the same seed and labels give the same answer."""
    return probability_ppm > 0 and derive_bits(seed, *labels) % PPM < probability_ppm


class _NamedDistribution(FileModel):
    """A distribution as a file writes it: a map with one of these keys."""

    uniform: Uniform | None = None
    exponential: Exponential | None = None
    lognormal: Lognormal | None = None
    pareto: Pareto | None = None


def distribution_of(kind: ValueType) -> PlainValidator:
    """Return the annotation of a field for one value, or a distribution such as ``{uniform: {from: 1s, to: 2s}}``."""

    def validate(value: object, info: ValidationInfo) -> Any:
        if isinstance(value, Distribution):
            return value
        if not isinstance(value, dict):
            return Constant(value=parse_value(kind, value))

        context = {**(info.context or {}), "kind": kind}
        distributions = _NamedDistribution.model_validate(value, context=context).list_given()
        if len(distributions) != 1:
            raise ValueError(f"must be {kind.expected}, or one of {', '.join(_NamedDistribution.model_fields)}.")
        return next(iter(distributions.values()))

    return PlainValidator(validate)


@dataclass(frozen=True)
class NodeSelection:
    """A selection of nodes of one role: a list of node numbers, or a random share ``share_ppm`` of all nodes."""

    numbers: tuple[int, ...] = ()
    share_ppm: int = 0

    def __bool__(self) -> bool:
        return bool(self.numbers or self.share_ppm)

    def choose(self, count: int, seed: int, *labels: object) -> tuple[int, ...]:
        """Return the numbers of the selected nodes out of ``count`` nodes.

        The same seed and labels select the same nodes.
        """
        if not self.share_ppm:
            return tuple(sorted(set(self.numbers)))
        return choose_share(self.share_ppm, count, seed, *labels)


def choose_share(share_ppm: int, count: int, seed: int, *labels: object) -> tuple[int, ...]:
    """Return the numbers of a random share of ``count`` nodes, in ascending order. There is always at least one."""
    if share_ppm == PPM:
        return tuple(range(count))

    num_chosen = max(1, (count * share_ppm + PPM // 2) // PPM)  # rounded to the nearest number
    shuffled_numbers = sorted(range(count), key=lambda number: (derive_bits(seed, *labels, number), number))
    return tuple(sorted(shuffled_numbers[:num_chosen]))


_PERCENT = share(1)
_SOME_NODES = ValueType(
    "NODES",
    "all, a share such as 30%, or a list of numbers such as [0, 3]",
    lambda given: PPM if given == "all" else _PERCENT.parse(given),
    choices=("all",),
    units=("%",),
)
_NODE_NUMBERS = TypeAdapter(tuple[Annotated[int, parsed(whole(0))], ...])


def _validate_nodes(value: object) -> NodeSelection:
    if isinstance(value, NodeSelection):
        return value
    if not isinstance(value, list):
        return NodeSelection(share_ppm=parse_value(_SOME_NODES, value))
    if not value:
        raise ValueError("names no node; give numbers or a share, or leave it out.")
    return NodeSelection(_NODE_NUMBERS.validate_python(value))


Nodes = Annotated[NodeSelection, PlainValidator(_validate_nodes)]
"""A field that selects nodes: ``all``, ``30%``, or a list such as [0, 3]."""
