"""Load plans: which ratios of trainers to validators are measured, how often, and for how long."""

import dataclasses
import re
from pathlib import Path
from typing import Annotated, Any, Self

from pydantic import model_validator

from flobc.adapters.filesystem.text_files import load_text
from flobc.config.file_validation import FileModel, build_model, parsed, read_model
from flobc.config.parameters import Given, list_options, read_values
from flobc.config.run_parameters import RESTART_PARAMETERS
from flobc.config.value_types import ValueType, number, text, whole
from flobc.config.yaml_loader import SourceFile, parse_document
from flobc.errors import UsageError

MIN_FIT = 3
"""How many points are needed to fit the curve, which has two parameters."""
_COUNT = whole(1, 10**6)
_SECONDS = number(above=True)
_LEDGERS = "ledgers"
_SYSTEM: dict[str, ValueType] = {
    _LEDGERS: whole(1, 100),
    **{
        item.name: item.kind
        for item in list_options("system")
        # The steps set the first three, and nothing may end or slow the measured training.
        if item.name not in ("trainers", "validators", "rounds", *RESTART_PARAMETERS)
    },
}


class LoadStep(FileModel):
    """One ratio of trainers to validators that is measured, given as the numbers of both."""

    trainers: Annotated[int, parsed(_COUNT)]
    validators: Annotated[int, parsed(_COUNT)]

    @property
    def name(self) -> str:
        """The ratio, such as ``7:3``."""
        return f"{self.trainers}:{self.validators}"


class Window(FileModel):
    """The length of a phase of the load test. Either ``seconds`` or ``rounds`` is set."""

    seconds: Annotated[float | None, parsed(_SECONDS)] = None
    rounds: Annotated[int | None, parsed(_COUNT)] = None

    @model_validator(mode="after")
    def _check_one_is_set(self) -> Self:
        if (self.seconds is None) == (self.rounds is None):
            raise ValueError("needs either seconds or rounds, not both.")
        return self


class Drain(FileModel):
    """After the last step, the load test stops the trainers and waits until no block has arrived for ``quiet_s``.

    It waits at most ``timeout_s``.
    """

    quiet_s: Annotated[float, parsed(_SECONDS)] = 5.0
    timeout_s: Annotated[float, parsed(_SECONDS)] = 120.0


def _keep_text(kind: ValueType) -> ValueType:
    """Return a kind that checks a value, but keeps it as it is written."""

    def parse(given: str) -> str:
        kind.parse(given)
        return given

    return dataclasses.replace(kind, parse=parse)


_SystemOptions = build_model("SystemOptions", {name: _keep_text(kind) for name, kind in _SYSTEM.items()})


class SystemOptions(_SystemOptions):  # type: ignore[misc,valid-type]  # mypy cannot follow a generated base class
    """Options of ``flobc up`` as the plan writes them, for a system that the load test starts itself."""


class _PlanSettings(FileModel):
    """What a plan and its file have in common."""

    name: Annotated[str, parsed(text("a name"))] = ""
    steps: tuple[LoadStep, ...] = ()
    repeats: Annotated[int, parsed(_COUNT)] = 3
    warm_up: Window = Window(rounds=5)
    measure: Window = Window(seconds=60)
    drain: Drain = Drain()
    ready_timeout_s: Annotated[float, parsed(_SECONDS)] = 300.0
    max_machine_share: Annotated[float, parsed(number(above=True, maximum=1))] = 0.8
    """If a machine uses more of its processors, the result is marked, because the machine may have been the limit."""
    system: SystemOptions = SystemOptions()


class _PlanFile(_PlanSettings):
    """A plan's file, which may give ``nodes`` and ``ratios`` instead of ``steps``."""

    nodes: Annotated[int | None, parsed(whole(2, 10**6))] = None
    ratios: tuple[Annotated[str, parsed(text("a ratio such as 7:3"))], ...] = ()


class LoadPlan(_PlanSettings):
    """What ``flobc ops load-test`` does. ``source`` is the text of the plan file."""

    source: str = ""

    @property
    def given(self) -> Given:
        """Parameters by name, for a system that the load test starts itself."""
        return read_values({name: text for name, text in self.system.list_given().items() if name != _LEDGERS})

    @property
    def ledgers(self) -> int:
        """The number of ledgers in a system that the load test starts itself."""
        return int(self.system.ledgers or 1)

    def list_sweep(self, validators: int) -> list[tuple[int, LoadStep]]:
        """Return the repeat and step of each measurement in order, for a system that has this many validators now.

        Changing the validators takes far longer than a measurement. So all steps with the same number of them are
        measured together, the nearest number first. Among these, every second repeat runs backwards. So steps are
        reached from both sides, and a steady drift of the machine affects all about equally.
        """
        sweep = []
        for repeat in range(1, self.repeats + 1):
            steps = self.steps if repeat % 2 else self.steps[::-1]
            sweep += [(repeat, step) for step in steps]

        def by_distance(measurement: tuple[int, LoadStep]) -> tuple[int, int]:
            _, step = measurement
            return abs(step.validators - validators), step.validators

        return sorted(sweep, key=by_distance)

    def describe(self) -> dict[str, Any]:
        """Return the plan as JSON data. Files that mean the same plan give the same data."""
        return self.model_dump(exclude={"source", "system"}) | {"system": self.system.list_given()}


def parse_ratio(text: str, nodes: int) -> LoadStep:
    """Divide ``nodes`` into trainers and validators by the ratio ``T:V``.

    Raises:
        UsageError: If the text is no ratio, or does not divide the nodes evenly.
    """
    match = re.fullmatch(r"(\d{1,6}):(\d{1,6})", text)
    if match is None or not int(match[1]) or not int(match[2]):
        raise UsageError(f"must be TRAINERS:VALIDATORS, such as 7:3, not {text!r}.")

    trainers = int(match[1])
    validators = int(match[2])
    multiple, rest = divmod(nodes, trainers + validators)
    if rest or not multiple:
        raise UsageError(
            f"does not divide {nodes} nodes evenly: {nodes} is not a multiple of {trainers} + {validators}; give "
            "another ratio or number of nodes."
        )
    return LoadStep(trainers=trainers * multiple, validators=validators * multiple)


def load_load_plan(path: Path) -> LoadPlan:
    """Read a plan file.

    Raises:
        DataError: If it cannot be read.
        UsageError: If it is invalid. The message names the first invalid key.
    """
    return read_plan(path.name, load_text(path, "plan", "`flobc docs load-tests`"))


def read_plan(name: str, text: str) -> LoadPlan:
    """Read a plan from text. ``name`` is the plan's name if the text does not contain one.

    Raises:
        UsageError: If it is invalid. The message names the first invalid key.
    """
    source, root = parse_document(name, text, "plan", "`flobc docs load-tests`")
    file = read_model(_PlanFile, source, root)

    steps = _list_steps(source, file)
    source.require(steps, "steps", "must have at least one ratio.")
    source.require(
        len(set(steps)) == len(steps),
        "",
        "has the same ratio twice; use repeats, of which every second one runs backwards.",
    )

    values = {key: getattr(file, key) for key in _PlanSettings.model_fields}
    values |= {"name": file.name or Path(name).stem, "steps": steps, "source": text}
    return LoadPlan.model_construct(**values)


def _list_steps(source: SourceFile, file: _PlanFile) -> tuple[LoadStep, ...]:
    """Return the steps of a plan's file, which gives either ``steps``, or ``nodes`` with ``ratios``."""
    has_ratios = "ratios" in file.model_fields_set
    if ("steps" in file.model_fields_set) == has_ratios:
        raise source.build_error("", "needs either steps (with trainers and validators) or nodes with ratios.")
    if (file.nodes is not None) != has_ratios:
        raise source.build_error("", 'needs both nodes and ratios, such as nodes: 10 and ratios: ["7:3", "6:4"].')
    if file.nodes is None:
        return file.steps

    steps = []
    for index, ratio in enumerate(file.ratios):
        try:
            steps.append(parse_ratio(ratio, file.nodes))
        except UsageError as error:
            raise source.build_error(f"ratios.{index}", str(error)) from error
    return tuple(steps)
