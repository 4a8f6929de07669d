"""Draw random values and random nodes. The same seed and labels always give the same draw."""

from __future__ import annotations

import math
from dataclasses import dataclass
from statistics import NormalDist
from typing import Any

from flobc.config.value_types import ValueType, duration, number, rate, share, whole
from flobc.config.yaml_fields import Read, custom, plain, read_plain, read_record
from flobc.config.yaml_loader import Node, SourceFile, is_list, is_plain
from flobc.node.seeds import derive_bits
from flobc.protocol.parameter_fields import PPM

_BITS = 64
_FLOAT_BITS = 52
_NORMAL = NormalDist()


@dataclass(frozen=True)
class Constant:
    """A distribution that always gives the same value."""

    value: int


@dataclass(frozen=True)
class Uniform:
    """A uniform distribution: all values between two bounds are equally likely."""

    from_: int
    to: int


@dataclass(frozen=True)
class Exponential:
    """An exponential distribution, for example of the times between independent events."""

    mean: int


@dataclass(frozen=True)
class Lognormal:
    """A lognormal distribution.

    Half of all values are below ``median``. ``sigma``: standard deviation of the logarithms.
    """

    median: int
    sigma: float


@dataclass(frozen=True)
class Pareto:
    """A Pareto distribution, which is heavy-tailed: P(X > x) = (least / x)^alpha, cut off at ``maximum``."""

    minimum: int
    alpha: float
    maximum: int


Distribution = Constant | Uniform | Exponential | Lognormal | Pareto


def _find_quantile(distribution: Distribution, share: float) -> float:
    """Return the value below which ``share`` of all draws lie."""
    match distribution:
        case Uniform(minimum, maximum):
            return minimum + (maximum - minimum) * share
        case Exponential(mean):
            return -mean * math.log1p(-share)
        case Lognormal(median, sigma):
            return median * math.exp(sigma * _NORMAL.inv_cdf(share))
        case Pareto(minimum, alpha, maximum):
            return min(float(minimum * (1 - share) ** (-1 / alpha)), maximum)
    return distribution.value


def draw(distribution: Distribution, seed: int, *labels: object) -> int:
    """Return a whole number from ``distribution``; the same seed and labels give the same number."""
    return round(_find_quantile(distribution, draw_share(seed, *labels)))


def draw_share(seed: int, *labels: object) -> float:
    """Return a number strictly between 0 and 1; the same seed and labels give the same number."""
    # Adding one half excludes 0 and 1, where logarithms are undefined.
    return ((derive_bits(seed, *labels) >> (_BITS - _FLOAT_BITS)) + 0.5) / (1 << _FLOAT_BITS)


def is_drawn(probability_ppm: int, seed: int, *labels: object) -> bool:
    """Return whether an event of this probability occurs; the same seed and labels give the same answer."""
    return probability_ppm > 0 and derive_bits(seed, *labels) % PPM < probability_ppm


def distribution_of(kind: ValueType, default: Distribution) -> Any:
    """Return a field that accepts one value, or a distribution such as ``{uniform: {from: 1s, to: 2s}}``."""

    def read(source: SourceFile, path: str, node: Node) -> Distribution:
        if is_plain(node):
            return Constant(read_plain(source, path, node, kind))
        shapes = _build_shapes(kind)
        keys = list(source.read_map(path, node, tuple(shapes)))
        if len(keys) != 1:
            raise source.build_error(path, f"must be {kind.expected}, or one of {', '.join(shapes)}.")
        name, value = keys[0]
        distribution: Distribution = read_record(source, f"{path}.{name}", value, *shapes[name])
        if isinstance(distribution, Uniform) and distribution.to < distribution.from_:
            raise source.build_error(f"{path}.{name}", "has a 'to' below its 'from'; exchange them.")
        if isinstance(distribution, Pareto) and distribution.maximum < distribution.minimum:
            raise source.build_error(f"{path}.{name}", "has a 'most' below its 'least'; exchange them.")
        return distribution

    return custom(read, default)


def times(default_ms: int, min_ms: int = 0) -> Any:
    """Return a field for a distribution of durations."""
    return distribution_of(duration(min_ms), Constant(default_ms))


def rates(default: int) -> Any:
    """Return a field for a distribution of bandwidths."""
    return distribution_of(rate(), Constant(default))


def _build_shapes(kind: ValueType) -> dict[str, tuple[type[Any], dict[str, Read]]]:
    """Return each distribution's class by name, with a reader for each of its keys. Drawn values are of ``kind``."""
    bound = plain(kind)
    return {
        "uniform": (Uniform, {"from_": bound, "to": bound}),
        "exponential": (Exponential, {"mean": bound}),
        "lognormal": (Lognormal, {"median": bound, "sigma": plain(number())}),
        "pareto": (Pareto, {"minimum": bound, "alpha": plain(number(above=True)), "maximum": bound}),
    }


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
    wanted = max(1, (count * share_ppm + PPM // 2) // PPM)
    ranked = sorted(range(count), key=lambda number: (derive_bits(seed, *labels, number), number))
    return tuple(sorted(ranked[:wanted]))


def members() -> Any:
    """Return a field that selects nodes: ``all``, ``30%``, or a list such as [0, 3]."""
    percent = share(1)
    some = ValueType(
        "NODES",
        "all, a share such as 30%, or a list of numbers such as [0, 3]",
        lambda given: PPM if given == "all" else percent.parse(given),
        choices=("all",),
        units=("%",),
    )

    def read(source: SourceFile, path: str, node: Node) -> NodeSelection:
        if is_list(node):
            items = source.read_list(path, node, "numbers")
            numbers = tuple(read_plain(source, key_path, item, whole(0)) for key_path, item in items)
            if not numbers:
                raise source.build_error(path, "names no node; give numbers or a share, or leave it out.")
            return NodeSelection(numbers)
        return NodeSelection(share_ppm=read_plain(source, path, node, some))

    return custom(read, NodeSelection())
