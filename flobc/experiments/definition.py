"""The definition of an experiment as a tree of frozen dataclasses: simulations, measures, charts and claims."""

from __future__ import annotations

import dataclasses
import re
import sysconfig
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import flobc
from flobc.config.parameters import PARAMETERS
from flobc.config.value_types import ValueType, choice, number, switch, text, whole
from flobc.config.yaml_fields import custom, key, keys, listed, read_plain, read_record, sections
from flobc.config.yaml_loader import Node, SourceFile, list_items, load_text, nest, parse_document, require_tree
from flobc.did_you_mean import suggest
from flobc.errors import UsageError
from flobc.experiments.metrics import BASELINE_MEASURE, LEAKAGE_MEASURES, MEASURES
from flobc.experiments.privacy_attacks.threat_models import POSITIONS
from flobc.learning.privacy_attacks import PRIVACY_ATTACKS

CHARTS = ("curves", "trust", "points", "heat_map", "images")
VARIES = ("grid", "one_at_a_time")
MAX_SEEDS = 1_000
_NUMBER = re.compile(r"(\d+(?:\.\d+)?) ?(?:%|[a-zA-Z/]*)")
_NAME = ValueType("NAME", "a name", str)
_MEASURE = choice(*MEASURES)


def _read_prose(source: SourceFile, path: str, node: Node) -> str:
    """Return a text of one or more sentences as one line."""
    return " ".join(source.read_text(path, node, "sentences").split())


def _read_choices(source: SourceFile, path: str, node: Node) -> tuple[tuple[str, str], ...]:
    """Return pairs of axis name and point name. ``_check_choices`` checks later that they exist."""
    require_tree(source, path, node)
    return tuple(
        (str(name.value), read_plain(source, f"{path}.{name.value}", value, _NAME)) for name, value in list_items(node)
    )


def tree() -> Any:
    """Return a field for a part of a scenario, which is kept as a YAML node."""
    return custom(require_tree, None)


def prose(default: Any = dataclasses.MISSING) -> Any:
    """Return a field for sentences."""
    return custom(_read_prose, default)


@dataclass(frozen=True, eq=False)
class Point:
    """One value of an axis. ``at``: its position, if the axis has numbers. ``simulation``: its changes to the scenario.

    ``centralised`` replaces the federation by a single trainer that has all shards. With ``kept``, the optimizer keeps
    its state through all rounds, and only the last model is tested. With ``restarted``, the optimizer starts again in
    each round, as in a federation.

    ``leakage`` names a privacy attack on the finished chain, and ``position`` the party that attacks.

    ``worst_of`` lists attacks by trainers, usually one attack with several factors. Each is run, and the point shows
    the one that does the most harm.
    """

    name: str = key(_NAME)
    at: float | None = key(number(), None)
    centralised: str | None = key(choice("kept", "restarted"), None)
    leakage: str | None = key(choice(*PRIVACY_ATTACKS), None)
    position: str | None = key(choice(*POSITIONS), None)
    worst_of: tuple[str, ...] = keys(PARAMETERS["attack"].kind)
    simulation: Node | None = tree()


@dataclass(frozen=True, eq=False)
class Axis:
    """A varied quantity: either ``points``, or the ``values`` of one ``key`` of the scenario."""

    name: str = key(_NAME)
    key_: str | None = key(text("a key of a scenario, such as run.sync"), None)
    values: tuple[Node, ...] = listed(lambda _source, _path, node: node, "values")
    points: tuple[Point, ...] = sections(Point)

    @property
    def numbers(self) -> bool:
        """Whether every point has a number as its position on the axis."""
        return all(point.at is not None for point in self.points)


@dataclass(frozen=True, kw_only=True)
class Chart:
    """A chart. ``x`` names an axis of the part; for curves it is ``round`` or ``time``.

    ``lines`` names the axis whose points become lines, ``panels`` the axis whose points become panels. In a heat map
    and for images, ``y`` names the axis for the rows. ``only`` selects one point of each other axis.
    """

    kind: str = key(choice(*CHARTS))
    title: str = key(text("a title"))
    measure: str | None = key(_MEASURE, None)
    x: str | None = key(_NAME, None)
    y: str | None = key(_NAME, None)
    lines: str | None = key(_NAME, None)
    panels: str | None = key(_NAME, None)
    only: tuple[tuple[str, str], ...] = custom(_read_choices, ())
    scale: str = key(choice("linear", "log", "log_log"), "linear")
    until: float | None = key(number(above=True), None)
    """For curves over time: virtual seconds at which the chart ends."""


@dataclass(frozen=True, eq=False)
class Part:
    """A set of trials. With ``vary: grid``, it has every combination of points.

    With ``one_at_a_time``, one axis varies and all others stay at their first point.
    """

    name: str = key(_NAME)
    title: str = key(text("a title"), "")
    vary: str = key(choice(*VARIES), "grid")
    seeds: int | None = key(whole(1, MAX_SEEDS), None)
    target: float | None = key(number(above=True), None)
    """Test accuracy in percent that ``target_round`` and ``target_s`` refer to."""
    baseline: tuple[tuple[str, str], ...] = custom(_read_choices, ())
    """The points with which ``rounds_to_baseline`` compares a trial. On all other axes, it keeps the trial's points."""
    fixed_time: bool = key(switch(True, False), False)
    """Whether every simulation is meant to run until its ``time_limit``. If not, reaching the limit is a failure."""
    simulation: Node | None = tree()
    axes: tuple[Axis, ...] = sections(Axis)
    measures: tuple[str, ...] = keys(_MEASURE)
    charts: tuple[Chart, ...] = sections(Chart)

    def get_axis(self, name: str) -> Axis:
        """Return the axis with this name, which must exist."""
        return next(axis for axis in self.axes if axis.name == name)


@dataclass(frozen=True, kw_only=True)
class Claim:
    """A published or wanted property, and how to check it.

    The checked value is ``measure`` at the points ``of``. ``less`` names other points. For each seed, the value there
    is subtracted from the value at ``of``. ``over`` names an axis. Every point of this axis is checked.

    A claim has one of four conditions. ``at_most`` and ``at_least`` are bounds for the value. ``highest`` and
    ``lowest`` name the point of the axis ``over`` that must have the highest or lowest value.
    """

    claim: str = prose()
    source: str = prose()
    published: str = prose("")
    differs: str = prose("")
    """Why our setting differs from the published one, or why our result must differ."""
    part: str = key(_NAME)
    measure: str = key(_MEASURE)
    of: tuple[tuple[str, str], ...] = custom(_read_choices, ())
    less: tuple[tuple[str, str], ...] | None = custom(_read_choices, None)
    over: str | None = key(_NAME, None)
    at_most: float | None = key(number(-1e9), None)
    at_least: float | None = key(number(-1e9), None)
    highest: str | None = key(_NAME, None)
    lowest: str | None = key(_NAME, None)


@dataclass(frozen=True, eq=False)
class Experiment:
    """A question, the simulations that answer it, and the claims to check."""

    title: str = key(text("a title"))
    question: str = prose()
    notes: tuple[str, ...] = listed(_read_prose, "sentences")
    seeds: int = key(whole(1, MAX_SEEDS), 5)
    simulation: Node | None = tree()
    quick: Node | None = tree()
    """Changes that ``--quick`` makes to every simulation."""
    parts: tuple[Part, ...] = sections(Part)
    paper: tuple[Claim, ...] = sections(Claim)


def build_point(path: str, node: Node) -> Point:
    """Return the point for one value of the scenario key ``path``.

    If the value is a number, it is also the position.
    """
    name = str(node.value) if isinstance(node.value, str) else "+".join(str(item.value) for item in node.value)
    match = _NUMBER.fullmatch(name)
    return Point(name=name, at=float(match[1]) if match else None, simulation=nest(path, node))


PAGE = "docs/experiments.md"
_SUFFIX = ".yaml"
_TARGETED = ("target_round", "target_s")
_NEEDED = {
    "curves": ("x",),
    "trust": (),
    "points": ("measure", "x"),
    "heat_map": ("measure", "x", "y"),
    "images": ("y",),
}
"""Required keys of each kind of chart."""
_IGNORED = {
    "curves": ("measure", "y"),
    "trust": ("measure", "x", "y", "lines"),
    "points": ("y",),
    "heat_map": ("lines",),
    "images": ("measure", "x", "lines"),
}
"""Keys that each kind of chart does not use."""
CURVE_XS = ("round", "time")


@dataclass(frozen=True, eq=False)
class ExperimentFile:
    """An experiment with its name and its file's text."""

    name: str
    text: str
    experiment: Experiment


def find_folders() -> list[Path]:
    """Return the directories of the shipped experiments, in the source tree or in the installed package."""
    roots = [Path(flobc.__file__).parent.parent / "examples", Path(sysconfig.get_path("data")) / "share" / "flobc"]
    return [folder / "experiments" for folder in roots if (folder / "experiments").is_dir()]


def list_experiments() -> dict[str, Path]:
    """Return the shipped experiments by name."""
    paths = {path.stem: path for folder in reversed(find_folders()) for path in folder.glob(f"*{_SUFFIX}")}
    return dict(sorted(paths.items()))


def load_experiment(given: str) -> ExperimentFile:
    """Load an experiment. ``given`` is the name of a shipped experiment or the path of a file.

    **Raises** UsageError for an unknown name or an invalid file, DataError if the file cannot be read.
    """
    if given.endswith((_SUFFIX, ".yml")) or "/" in given:
        path = Path(given)
    else:
        known = list_experiments()
        if given not in known:
            names = f"There are {', '.join(known)}" if known else "None came with this installation"
            raise UsageError(
                f"There is no experiment {given!r}{suggest(given, known)} {names}. The path of a YAML file works too."
            )
        path = known[given]
    return read_experiment(path.name, load_text(path, "experiment", PAGE))


def read_experiment(name: str, text: str) -> ExperimentFile:
    """Like ``load_experiment``, but parse ``text``. **Raises** UsageError that names the file, line and key."""
    source, root = parse_document(name, text, "experiment", PAGE)
    experiment = read_record(source, "", root, Experiment)
    source.require(experiment.parts, "parts", "must have at least one part.")
    _check_names(source, "parts", (part.name for part in experiment.parts))
    parts = tuple(_check_part(source, f"parts.{index}", part) for index, part in enumerate(experiment.parts))
    experiment = dataclasses.replace(experiment, parts=parts)
    for index, claim in enumerate(experiment.paper):
        _check_claim(source, f"paper.{index}", claim, experiment)
    return ExperimentFile(Path(name).stem, text, experiment)


def _check_names(source: SourceFile, path: str, names: Iterable[str]) -> None:
    seen: set[str] = set()
    for index, name in enumerate(names):
        at = f"{path}.{index}"
        has = f"has the name {name!r}"
        source.require(name not in seen, at, f"{has}, which another item has too; rename one.")
        source.require("/" not in name, at, f"{has}, but names must not contain a slash; remove it.")
        seen.add(name)


def _check_part(source: SourceFile, path: str, part: Part) -> Part:
    source.require(part.axes, f"{path}.axes", "must have at least one axis.")
    _check_names(source, f"{path}.axes", (axis.name for axis in part.axes))
    axes = tuple(_check_axis(source, f"{path}.axes.{index}", axis) for index, axis in enumerate(part.axes))
    part = dataclasses.replace(part, axes=axes)
    _check_leakage(source, path, part)
    others = [axis.name for axis in axes if axis.name not in dict(part.baseline)]
    _check_choices(source, f"{path}.baseline", part.baseline, part, others)
    searched = [axis for axis in axes if any(point.worst_of for point in axis.points)]
    source.require(len(searched) <= 1, f"{path}.axes", "have worst_of on several axes; keep it on one of them.")
    for index, name in enumerate(part.measures):
        _check_target(source, f"{path}.measures.{index}", name, part)
    for index, chart in enumerate(part.charts):
        _check_chart(source, f"{path}.charts.{index}", chart, part)
    return part


def _check_axis(source: SourceFile, path: str, axis: Axis) -> Axis:
    has_key = axis.key_ is not None
    has_values = bool(axis.values)
    has_points = bool(axis.points)
    source.require(has_key == has_values, path, "has only one of key and values; give both, or give points.")
    source.require(has_key != has_points, path, "needs either points, or a key with values.")
    points = axis.points if axis.key_ is None else tuple(build_point(axis.key_, node) for node in axis.values)
    _check_names(source, f"{path}.{'points' if axis.points else 'values'}", (point.name for point in points))
    return dataclasses.replace(axis, points=points)


def _check_leakage(source: SourceFile, path: str, part: Part) -> None:
    """Check that every trial has both an attack and a position, or that no trial has either."""
    attacked, seen = (
        any(all(getattr(point, name) is not None for point in axis.points) for axis in part.axes)
        for name in ("leakage", "position")
    )
    has_some = any(
        point.leakage is not None or point.position is not None for axis in part.axes for point in axis.points
    )
    sentence = "measures leakage, so it needs an axis whose points all have the key {}; add it."
    needed = has_some or any(name in LEAKAGE_MEASURES for name in part.measures)
    source.require(attacked or not needed, path, sentence.format("leakage"))
    source.require(seen or not needed, path, sentence.format("position"))


def _check_target(source: SourceFile, path: str, measure: str | None, part: Part) -> None:
    sentence = f"is {measure}, which requires a target; add the key target to the part."
    source.require(measure not in _TARGETED or part.target is not None, path, sentence)
    sentence = f"is {measure}, which requires a baseline; add the key baseline to the part."
    source.require(measure != BASELINE_MEASURE or part.baseline, path, sentence)


def _check_chart(source: SourceFile, path: str, chart: Chart, part: Part) -> None:
    kind = f"a chart of the kind {chart.kind}"
    for name in _NEEDED[chart.kind]:
        source.require(getattr(chart, name) is not None, path, f"is {kind} and lacks the key {name}; add it.")
    for name in _IGNORED[chart.kind]:
        source.require(getattr(chart, name) is None, f"{path}.{name}", f"has no effect on {kind}; leave it out.")
    _check_target(source, f"{path}.measure", chart.measure, part)
    used: list[str] = []
    for name in ("x", "y", "lines", "panels"):
        value = getattr(chart, name)
        if value is None or (name == "x" and chart.kind == "curves"):
            continue
        _require_axis(source, f"{path}.{name}", value, part)
        sentence = f"is {value}, which the chart already shows; choose another axis."
        source.require(value not in used, f"{path}.{name}", sentence)
        used.append(value)
    if chart.kind == "curves":
        sentence = f"must be {' or '.join(CURVE_XS)} for curves, not {chart.x!r}."
        source.require(chart.x in CURVE_XS, f"{path}.x", sentence)
    _check_choices(source, f"{path}.only", chart.only, part, used)


def _check_claim(source: SourceFile, path: str, claim: Claim, experiment: Experiment) -> None:
    parts = {part.name: part for part in experiment.parts}
    sentence = f"is {claim.part!r}, but there is no such part{suggest(claim.part, parts)}"
    source.require(claim.part in parts, f"{path}.part", sentence)
    part = parts[claim.part]
    _check_target(source, f"{path}.measure", claim.measure, part)
    wanted = [name for name in ("at_most", "at_least", "highest", "lowest") if getattr(claim, name) is not None]
    source.require(len(wanted) == 1, path, "needs exactly one of at_most, at_least, highest and lowest.")
    used = [] if claim.over is None else [claim.over]
    for axis in used:
        _require_axis(source, f"{path}.over", axis, part)
    if wanted[0] in ("highest", "lowest"):
        sentence = f"has the key {wanted[0]}, so it must have the key over and must not have the key less."
        source.require(used and claim.less is None, path, sentence)
        _require_point(source, f"{path}.{wanted[0]}", getattr(claim, wanted[0]), part.get_axis(used[0]))
    _check_choices(source, f"{path}.of", claim.of, part, used)
    if claim.less is not None:
        # ``less`` may select one point of the axis ``over``
        left = [name for name in used if name not in dict(claim.less)]
        _check_choices(source, f"{path}.less", claim.less, part, left)


def _check_choices(
    source: SourceFile, path: str, choices: tuple[tuple[str, str], ...], part: Part, used: list[str]
) -> None:
    """Check that one point is selected for every axis that is not in ``used``.

    Axes in ``used`` are shown with all their points. With ``one_at_a_time``, the first point of an axis is the default.
    """
    for name, point in choices:
        at = f"{path}.{name}"
        _require_axis(source, at, name, part)
        source.require(name not in used, at, "is an axis that is shown with all its points; leave it out here.")
        _require_point(source, at, point, part.get_axis(name))
    for axis in part.axes if part.vary == "grid" else ():
        sentence = f"must select a point of the axis {axis.name!r}; add it."
        source.require(axis.name in used or axis.name in dict(choices), path, sentence)


def _require_axis(source: SourceFile, path: str, name: str, part: Part) -> None:
    names = [axis.name for axis in part.axes]
    if name not in names:
        raise source.build_error(path, f"names the axis {name!r}{suggest(name, names)} There are {', '.join(names)}.")


def _require_point(source: SourceFile, path: str, name: str, axis: Axis) -> None:
    names = [point.name for point in axis.points]
    if name not in names:
        sentence = f"names {name!r}{suggest(name, names)} The axis {axis.name} has {', '.join(names)}."
        raise source.build_error(path, sentence)
