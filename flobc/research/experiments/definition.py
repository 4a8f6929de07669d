"""The definition of an experiment as a tree of pydantic models: simulations, measures, charts and claims."""

import re
from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Annotated

from pydantic import BeforeValidator, Field, PlainValidator

from flobc.adapters.filesystem.text_files import load_text
from flobc.config.directories import PACKAGE_DATA
from flobc.config.file_validation import FileModel, parsed, read_model, require_text
from flobc.config.value_types import ValueType, choice, number, switch, text, whole
from flobc.config.yaml_loader import Located, Node, SourceFile, nest, parse_document
from flobc.errors import UsageError
from flobc.research.experiments.measures import BASELINE_MEASURES, LEAKAGE_MEASURES, MEASURES
from flobc.research.experiments.privacy_attacks.registry import PRIVACY_ATTACKS
from flobc.research.experiments.privacy_attacks.threat_models import POSITIONS
from flobc.research.simulation.scenario import TrainerAttack
from flobc.text.did_you_mean import suggest

CHARTS = ("curves", "trust", "points", "heat_map", "images")
VARIES = ("grid", "one_at_a_time")
MAX_SEEDS = 1_000
_NUMBER = re.compile(r"(\d+(?:\.\d+)?) ?(%|[a-zA-Z/]*)")
_NAME = ValueType("NAME", "a name", str)
_MEASURE = choice(*MEASURES)


def _join_lines(value: object) -> str:
    return " ".join(require_text(value, "sentences").split())


def _get_map_node(value: Located) -> Node:
    if not isinstance(value, dict):
        raise ValueError("must be a map of keys.")
    return value.node


def _get_node(value: Located) -> Node:
    if isinstance(value, dict):
        raise ValueError("must be a value or a list, not a map; use points instead.")
    return value.node


Prose = Annotated[str, BeforeValidator(_join_lines)]
"""One or more sentences, as one line."""
Name = Annotated[str, parsed(_NAME)]
Choices = dict[str, Name]
"""The name of a point for some axes. ``_check_choices`` checks that they exist."""
# Parts of scenarios stay YAML nodes. They are checked when they are merged, and errors must still name their lines.
ScenarioPart = Annotated[Node, PlainValidator(_get_map_node)]
ScenarioValue = Annotated[Node, PlainValidator(_get_node)]


class Point(FileModel):
    """One value of an axis.

    Attributes:
        name: How tables, charts and claims name the point.
        at: Its position, if the axis has numbers.
        centralised: Replaces the federation by a single trainer that has all shards. With ``kept``, the optimizer keeps
            its state through all rounds, and only the last model is tested. With ``restarted``, the optimizer starts
            again in each round, as in a federation. ``best`` trains this way for three times as long, and keeps the
            model with the lowest validation loss. With ``per_site``, each site does that alone, on its own examples.
        leakage: A privacy attack on the finished chain.
        position: The party that makes this privacy attack.
        worst_of: Attacks by trainers, usually one attack with several factors. Each is run, and the point shows the one
            that does the most harm.
        simulation: The point's changes to the scenario.
    """

    name: Name
    at: Annotated[float | None, parsed(number())] = None
    centralised: Annotated[str | None, parsed(choice("kept", "restarted", "best", "per_site"))] = None
    leakage: Annotated[str | None, parsed(choice(*PRIVACY_ATTACKS))] = None
    position: Annotated[str | None, parsed(choice(*POSITIONS))] = None
    worst_of: tuple[TrainerAttack, ...] = ()
    simulation: ScenarioPart | None = None


class Axis(FileModel):
    """A varied quantity: either ``points``, or the ``values`` of one ``key`` of the scenario."""

    name: Name
    key: Annotated[str | None, parsed(text("a key of a scenario, such as run.sync"))] = None
    values: tuple[ScenarioValue, ...] = ()
    points: tuple[Point, ...] = ()

    @property
    def is_numeric(self) -> bool:
        """Whether every point has a number as its position on the axis."""
        return all(point.at is not None for point in self.points)


class Chart(FileModel):
    """A chart. ``x`` names an axis of the part; for curves it is ``round``, ``time`` or ``bytes``.

    ``lines`` names the axis whose points become lines, ``panels`` the axis whose points become panels. In a heat map
    and for images, ``y`` names the axis for the rows. ``only`` selects one point of each other axis.
    """

    kind: Annotated[str, parsed(choice(*CHARTS))]
    title: Annotated[str, parsed(text("a title"))]
    measure: Annotated[str | None, parsed(_MEASURE)] = None
    x: Name | None = None
    y: Name | None = None
    lines: Name | None = None
    panels: Name | None = None
    only: Choices = Field(default_factory=dict)
    scale: Annotated[str, parsed(choice("linear", "log", "log_log"))] = "linear"
    until: Annotated[float | None, parsed(number(above=True))] = None
    """For curves over time: virtual seconds at which the chart ends."""


class Part(FileModel):
    """A set of trials. With ``vary: grid``, it has every combination of points.

    With ``one_at_a_time``, one axis varies and all others stay at their first point.
    """

    name: Name
    title: Annotated[str, parsed(text("a title"))] = ""
    vary: Annotated[str, parsed(choice(*VARIES))] = "grid"
    seeds: Annotated[int | None, parsed(whole(1, MAX_SEEDS))] = None
    target: Annotated[float | None, parsed(number(above=True))] = None
    """Test accuracy in percent that ``target_round`` and ``target_s`` refer to."""
    baseline: Choices = Field(default_factory=dict)
    """The points with which ``BASELINE_MEASURES`` compare a trial. On all other axes, they keep the trial's points."""
    fixed_time: Annotated[bool, parsed(switch(True, False))] = False
    """Whether every simulation is meant to run until its ``time_limit``. If not, reaching the limit is a failure."""
    simulation: ScenarioPart | None = None
    axes: tuple[Axis, ...] = ()
    measures: tuple[Annotated[str, parsed(_MEASURE)], ...] = ()
    charts: tuple[Chart, ...] = ()

    def get_axis(self, name: str) -> Axis:
        """Return the axis with this name, which must exist."""
        return next(axis for axis in self.axes if axis.name == name)


class Claim(FileModel):
    """A published or wanted property, and how to check it.

    The checked value is ``measure`` at the points ``of``. ``less`` names other points. For each seed, the value there
    is subtracted from the value at ``of``. ``over`` names an axis. Every point of this axis is checked.

    A claim has one of four conditions. ``at_most`` and ``at_least`` are bounds for the value. ``highest`` and
    ``lowest`` name the point of the axis ``over`` that must have the highest or lowest value.
    """

    claim: Prose
    source: Prose = "ours"
    published: Prose = ""
    differs: Prose = ""
    """Why our setting differs from the published one, or why our result must differ."""
    part: Name
    measure: Annotated[str, parsed(_MEASURE)]
    of: Choices = Field(default_factory=dict)
    less: Choices | None = None
    over: Name | None = None
    at_most: Annotated[float | None, parsed(number(-1e9))] = None
    at_least: Annotated[float | None, parsed(number(-1e9))] = None
    highest: Name | None = None
    lowest: Name | None = None


class Experiment(FileModel):
    """A question, the simulations that answer it, and the claims to check."""

    title: Annotated[str, parsed(text("a title"))]
    question: Prose
    notes: tuple[Prose, ...] = ()
    seeds: Annotated[int, parsed(whole(1, MAX_SEEDS))] = 5
    first_seed: Annotated[int, parsed(whole(0, 2**31))] = 1
    """Lets a report use other seeds than those with which its rules were tuned."""
    simulation: ScenarioPart | None = None
    quick: ScenarioPart | None = None
    """Changes that ``--quick`` makes to every simulation."""
    parts: tuple[Part, ...] = ()
    answer: tuple[Claim, ...] = ()
    """The claims with which the report opens. They are checked like all others, so a new run can refute them."""
    paper: tuple[Claim, ...] = ()


def build_point(path: str, node: Node) -> Point:
    """Return the point for one value of the scenario key ``path``.

    If the value is a number, it is also the position.
    """
    name = str(node.value) if isinstance(node.value, str) else "+".join(str(item.value) for item in node.value)
    match = _NUMBER.fullmatch(name)
    # The values come from a checked file, and a node is not what the field ``simulation`` reads.
    return Point.model_construct(name=name, at=float(match[1]) if match else None, simulation=nest(path, node))


PAGE = "`flobc docs experiments`"
_SUFFIX = ".yaml"
_MEASURES_OF_TARGET = ("target_round", "target_s")
_REQUIRED_CHART_KEYS = {
    "curves": ("x",),
    "trust": (),
    "points": ("measure", "x"),
    "heat_map": ("measure", "x", "y"),
    "images": ("y",),
}
"""Required keys of each kind of chart."""
_UNUSED_CHART_KEYS = {
    "curves": ("measure", "y"),
    "trust": ("measure", "x", "y", "lines"),
    "points": ("y",),
    "heat_map": ("lines",),
    "images": ("measure", "x", "lines"),
}
"""Keys that each kind of chart does not use."""
CURVE_XS = ("round", "time", "bytes")


@dataclass(frozen=True, eq=False)
class ExperimentFile:
    """An experiment with its name and its file's text."""

    name: str
    text: str
    experiment: Experiment


def list_experiments() -> dict[str, Path]:
    """Return the shipped experiments by name."""
    paths = {path.stem: path for path in (PACKAGE_DATA / "examples" / "experiments").glob(f"*{_SUFFIX}")}
    return dict(sorted(paths.items()))


def load_experiment(given: str) -> ExperimentFile:
    """Load an experiment for ``run_experiment``. This function is provisional.

    Args:
        given: The name of a shipped experiment, or the path of a YAML file.

    Returns:
        The checked experiment, with its name and the text of its file.

    Raises:
        UsageError: If the name is unknown, or the file is invalid.
        DataError: If the file cannot be read.

    Examples:
        >>> from flobc import load_experiment
        >>> load_experiment("byzantine").name
        'byzantine'
    """
    is_path = given.endswith((_SUFFIX, ".yml")) or "/" in given
    path = Path(given) if is_path else _find_shipped(given)
    return read_experiment(path.name, load_text(path, "experiment", PAGE))


def _find_shipped(name: str) -> Path:
    shipped_paths = list_experiments()
    if name not in shipped_paths:
        available_text = (
            f"There are {', '.join(shipped_paths)}" if shipped_paths else "None came with this installation"
        )
        raise UsageError(
            f"There is no experiment {name!r}{suggest(name, shipped_paths)} {available_text}. "
            "The path of a YAML file works too."
        )
    return shipped_paths[name]


def read_experiment(name: str, text: str) -> ExperimentFile:
    """Parse and check the text of the experiment file ``name``.

    Raises:
        UsageError: If the experiment is invalid. The message names the file, line and key.
    """
    source, root = parse_document(name, text, "experiment", PAGE)
    experiment = read_model(Experiment, source, root)

    source.require(experiment.parts, "parts", "must have at least one part.")
    _check_names(source, "parts", (part.name for part in experiment.parts))
    parts = tuple(_check_part(source, f"parts.{index}", part) for index, part in enumerate(experiment.parts))
    experiment = experiment.model_copy(update={"parts": parts})

    for key, claims in (("answer", experiment.answer), ("paper", experiment.paper)):
        for index, claim in enumerate(claims):
            _check_claim(source, f"{key}.{index}", claim, experiment)
    return ExperimentFile(Path(name).stem, text, experiment)


def _check_names(source: SourceFile, path: str, names: Iterable[str]) -> None:
    seen_names: set[str] = set()
    for index, name in enumerate(names):
        item_path = f"{path}.{index}"
        source.require(
            name not in seen_names, item_path, f"has the name {name!r}, which another item has too; rename one."
        )
        source.require(
            "/" not in name, item_path, f"has the name {name!r}, but names must not contain a slash; remove it."
        )
        seen_names.add(name)


def _check_part(source: SourceFile, path: str, part: Part) -> Part:
    """Check a part, and return it with the ``values`` of its axes turned into points."""
    source.require(part.axes, f"{path}.axes", "must have at least one axis.")
    _check_names(source, f"{path}.axes", (axis.name for axis in part.axes))
    axes = tuple(_check_axis(source, f"{path}.axes.{index}", axis) for index, axis in enumerate(part.axes))
    part = part.model_copy(update={"axes": axes})

    _check_leakage(source, path, part)
    # A baseline selects points only on the axes that it names. The other axes keep each trial's own points.
    unnamed_axes = [axis.name for axis in axes if axis.name not in part.baseline]
    _check_choices(source, f"{path}.baseline", part.baseline, part, unnamed_axes)
    worst_of_axes = [axis for axis in axes if any(point.worst_of for point in axis.points)]
    source.require(len(worst_of_axes) <= 1, f"{path}.axes", "have worst_of on several axes; keep it on one of them.")

    for index, name in enumerate(part.measures):
        _check_target(source, f"{path}.measures.{index}", name, part)
    for index, chart in enumerate(part.charts):
        _check_chart(source, f"{path}.charts.{index}", chart, part)
    return part


def _check_axis(source: SourceFile, path: str, axis: Axis) -> Axis:
    """Check an axis, and return it with a point for each of its ``values``."""
    has_key = axis.key is not None
    has_values = bool(axis.values)
    has_points = bool(axis.points)
    source.require(has_key == has_values, path, "has only one of key and values; give both, or give points.")
    source.require(has_key != has_points, path, "needs either points, or a key with values.")

    if axis.key is None:
        _check_names(source, f"{path}.points", (point.name for point in axis.points))
        return axis

    points = tuple(build_point(axis.key, node) for node in axis.values)
    _check_names(source, f"{path}.values", (point.name for point in points))

    # Numbers with different units are no positions: 500ms would lie beyond 2s.
    matches = (_NUMBER.fullmatch(point.name) for point in points)
    units = {match[2] for match in matches if match and float(match[1])}
    if len(units) > 1:
        points = tuple(point.model_copy(update={"at": None}) for point in points)
    return axis.model_copy(update={"points": points})


def _check_leakage(source: SourceFile, path: str, part: Part) -> None:
    """Check that either every trial of a part has a privacy attack and an attacker's position, or none has."""
    points = [point for axis in part.axes for point in axis.points]
    has_leakage_key = any(point.leakage is not None or point.position is not None for point in points)
    has_leakage_measure = any(name in LEAKAGE_MEASURES for name in part.measures)
    if not has_leakage_key and not has_leakage_measure:
        return

    for key in ("leakage", "position"):
        has_axis = any(all(getattr(point, key) is not None for point in axis.points) for axis in part.axes)
        sentence = f"measures leakage, so it needs an axis whose points all have the key {key}; add it."
        source.require(has_axis, path, sentence)


def _check_target(source: SourceFile, path: str, measure: str | None, part: Part) -> None:
    """Check that the part has the ``target`` or the ``baseline`` that ``measure`` needs, if it needs one."""
    sentence = f"is {measure}, which requires a target; add the key target to the part."
    source.require(measure not in _MEASURES_OF_TARGET or part.target is not None, path, sentence)

    sentence = f"is {measure}, which requires a baseline; add the key baseline to the part."
    source.require(measure not in BASELINE_MEASURES or part.baseline, path, sentence)


def _check_chart(source: SourceFile, path: str, chart: Chart, part: Part) -> None:
    """Check that a chart has exactly the keys of its kind, and that each axis of the part is shown once or fixed."""
    kind_text = f"a chart of the kind {chart.kind}"
    for key in _REQUIRED_CHART_KEYS[chart.kind]:
        source.require(getattr(chart, key) is not None, path, f"is {kind_text} and lacks the key {key}; add it.")
    for key in _UNUSED_CHART_KEYS[chart.kind]:
        source.require(getattr(chart, key) is None, f"{path}.{key}", f"has no effect on {kind_text}; leave it out.")
    _check_target(source, f"{path}.measure", chart.measure, part)

    is_over_time = chart.kind == "curves" and chart.x == "time"
    source.require(chart.until is None or is_over_time, f"{path}.until", "only ends curves over time; leave it out.")
    has_scale = chart.kind in ("curves", "points")
    source.require(
        chart.scale == "linear" or has_scale, f"{path}.scale", f"has no effect on {kind_text}; leave it out."
    )

    shown_axes: list[str] = []
    for key in ("x", "y", "lines", "panels"):
        axis_name = getattr(chart, key)
        if axis_name is None or (key == "x" and chart.kind == "curves"):  # the x of curves is no axis of the part
            continue
        _require_axis(source, f"{path}.{key}", axis_name, part)
        sentence = f"is {axis_name}, which the chart already shows; choose another axis."
        source.require(axis_name not in shown_axes, f"{path}.{key}", sentence)
        shown_axes.append(axis_name)

    if chart.kind == "curves":
        sentence = f"must be {' or '.join(CURVE_XS)} for curves, not {chart.x!r}."
        source.require(chart.x in CURVE_XS, f"{path}.x", sentence)
    elif chart.scale != "linear":
        is_positive = all((point.at or 0) > 0 for point in part.get_axis(str(chart.x)).points)
        sentence = f"is {chart.scale}, but not every point of the axis {chart.x} is a number above 0; leave it out."
        source.require(is_positive, f"{path}.scale", sentence)
    _check_choices(source, f"{path}.only", chart.only, part, shown_axes)


def _check_claim(source: SourceFile, path: str, claim: Claim, experiment: Experiment) -> None:
    """Check that a claim has exactly one condition, and that the part, axes and points that it names exist."""
    parts = {part.name: part for part in experiment.parts}
    sentence = f"is {claim.part!r}, but there is no such part{suggest(claim.part, parts)}"
    source.require(claim.part in parts, f"{path}.part", sentence)
    part = parts[claim.part]
    _check_target(source, f"{path}.measure", claim.measure, part)

    conditions = [name for name in ("at_most", "at_least", "highest", "lowest") if getattr(claim, name) is not None]
    source.require(len(conditions) == 1, path, "needs exactly one of at_most, at_least, highest and lowest.")
    condition = conditions[0]

    shown_axes = []
    if claim.over is not None:
        _require_axis(source, f"{path}.over", claim.over, part)
        shown_axes.append(claim.over)

    if condition in ("highest", "lowest"):
        sentence = f"has the key {condition}, so it must have the key over and must not have the key less."
        source.require(shown_axes and claim.less is None, path, sentence)
        _require_point(source, f"{path}.{condition}", getattr(claim, condition), part.get_axis(shown_axes[0]))

    _check_choices(source, f"{path}.of", claim.of, part, shown_axes)
    if claim.less is not None:
        # ``less`` may select one point of the axis ``over``
        still_shown_axes = [name for name in shown_axes if name not in claim.less]
        _check_choices(source, f"{path}.less", claim.less, part, still_shown_axes)


def _check_choices(source: SourceFile, path: str, choices: Choices, part: Part, shown_axes: list[str]) -> None:
    """Check that ``choices`` selects one existing point on every axis that is not in ``shown_axes``.

    The ``shown_axes`` appear with all their points. With ``one_at_a_time``, an axis may be left out, because its first
    point is the default.
    """
    for name, point in choices.items():
        choice_path = f"{path}.{name}"
        _require_axis(source, choice_path, name, part)
        source.require(
            name not in shown_axes, choice_path, "is an axis that is shown with all its points; leave it out here."
        )
        _require_point(source, choice_path, point, part.get_axis(name))

    if part.vary == "grid":
        for axis in part.axes:
            sentence = f"must select a point of the axis {axis.name!r}; add it."
            source.require(axis.name in shown_axes or axis.name in choices, path, sentence)


def _require_axis(source: SourceFile, path: str, name: str, part: Part) -> None:
    names = [axis.name for axis in part.axes]
    if name not in names:
        raise source.build_error(path, f"names the axis {name!r}{suggest(name, names)} There are {', '.join(names)}.")


def _require_point(source: SourceFile, path: str, name: str, axis: Axis) -> None:
    names = [point.name for point in axis.points]
    if name not in names:
        sentence = f"names {name!r}{suggest(name, names)} The axis {axis.name} has {', '.join(names)}."
        raise source.build_error(path, sentence)
