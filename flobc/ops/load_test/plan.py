"""Load plans: which ratios of trainers to validators are measured, how often, and for how long."""

from __future__ import annotations

import dataclasses
import re
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from flobc.config.parameters import PARAMETERS, Given
from flobc.config.value_types import ValueType, number, text, whole
from flobc.config.yaml_fields import (
    custom,
    key,
    list_reads,
    plain,
    read_plain,
    read_record,
    read_values,
    section,
    sections,
)
from flobc.config.yaml_loader import Node, SourceFile, load_text, parse_document
from flobc.errors import UsageError

MIN_FIT = 3
"""How many points are needed to fit the curve, which has two parameters."""
_COUNT = whole(1, 10**6)
_SECONDS = number(above=True)
_LEDGERS = "ledgers"
_SYSTEM: dict[str, ValueType] = {
    _LEDGERS: whole(1, 100),
    **{
        name: item.kind
        for name, item in PARAMETERS.items()
        if not item.run_only and name not in ("trainers", "validators")  # the steps set these
    },
}


@dataclass(frozen=True, order=True)
class LoadStep:
    """One ratio of trainers to validators that is measured, given as the numbers of both."""

    trainers: int = key(_COUNT)
    validators: int = key(_COUNT)

    @property
    def name(self) -> str:
        """The ratio, such as ``7:3``."""
        return f"{self.trainers}:{self.validators}"


@dataclass(frozen=True)
class Window:
    """The length of a phase of the load test. Either ``seconds`` or ``rounds`` is set."""

    seconds: float | None = key(_SECONDS, None)
    rounds: int | None = key(_COUNT, None)


@dataclass(frozen=True)
class Drain:
    """After a step, the load test stops the trainers and waits until no block has arrived for ``quiet_s``.

    It waits at most ``timeout_s``.
    """

    quiet_s: float = key(_SECONDS, 5.0)
    timeout_s: float = key(_SECONDS, 120.0)


def _read_window(source: SourceFile, path: str, node: Node) -> Window:
    window = read_record(source, path, node, Window)
    if (window.seconds is None) == (window.rounds is None):
        raise source.build_error(path, "needs either seconds or rounds, not both.")
    return window


def _read_system(source: SourceFile, path: str, node: Node) -> tuple[tuple[str, str], ...]:
    """Return options of ``flobc up`` as written in the plan."""
    given = source.read_map(path, node, tuple(_SYSTEM))
    items = [(name, value) for name, value in given]
    for name, value in items:
        read_plain(source, f"{path}.{name}", value, _SYSTEM[name])
    return tuple((name, str(value.value)) for name, value in items)


@dataclass(frozen=True)
class LoadPlan:
    """What ``flobc ops load-test`` does.

    ``system`` contains options of ``flobc up``, for systems that the load test starts itself. If a machine uses more
    than ``max_machine_share`` of its processors, the result is marked, because the machine may have limited the
    throughput. ``source`` is the text of the plan file.
    """

    name: str = key(text("a name"))
    steps: tuple[LoadStep, ...] = sections(LoadStep)
    repeats: int = key(_COUNT, 3)
    warm_up: Window = custom(_read_window, Window(rounds=5))
    measure: Window = custom(_read_window, Window(seconds=60))
    drain: Drain = section(Drain)
    ready_timeout_s: float = key(_SECONDS, 300.0)
    max_machine_share: float = key(number(above=True, maximum=1), 0.8)
    system: tuple[tuple[str, str], ...] = custom(_read_system, ())
    source: str = ""

    @property
    def given(self) -> Given:
        """Parameters by name, for the systems that the load test starts itself."""
        return {name: _SYSTEM[name].parse(text) for name, text in self.system if name != _LEDGERS}

    @property
    def ledgers(self) -> int:
        """The number of ledgers in each system that the load test starts itself."""
        return int(dict(self.system).get(_LEDGERS, 1))

    def describe(self) -> dict[str, Any]:
        """Return the plan as JSON data. Files that mean the same plan give the same data."""
        data = dataclasses.asdict(self)
        del data["source"]
        return data


def parse_ratio(text: str, nodes: int) -> LoadStep:
    """Divide ``nodes`` into trainers and validators by the ratio ``T:V``.

    **Raises** UsageError when that is impossible.
    """
    match = re.fullmatch(r"(\d{1,6}):(\d{1,6})", text)
    if match is None or not int(match[1]) or not int(match[2]):
        raise UsageError(f"must be TRAINERS:VALIDATORS, such as 7:3, not {text!r}.")
    trainers = int(match[1])
    validators = int(match[2])
    share, rest = divmod(nodes, trainers + validators)
    if rest or not share:
        raise UsageError(
            f"does not divide {nodes} nodes evenly: {nodes} is not a multiple of {trainers} + {validators}; give "
            "another ratio or number of nodes."
        )
    return LoadStep(trainers * share, validators * share)


def load_load_plan(path: Path) -> LoadPlan:
    """Read a plan file. **Raises** DataError when it cannot be read, UsageError that names the first invalid key."""
    return read_plan(path.name, load_text(path, "plan", "docs/load.md"))


def read_plan(name: str, text: str) -> LoadPlan:
    """Read a plan from text. ``name`` is the plan's name if the text does not contain one. **Raises** UsageError."""
    source, root = parse_document(name, text, "plan", "docs/load.md")
    values = read_values(
        source, "", root, {**list_reads(LoadPlan), "nodes": plain(whole(2, 10**6)), "ratios": _read_ratios}
    )
    nodes = values.pop("nodes", None)
    ratios = values.pop("ratios", None)
    if ("steps" in values) == (ratios is not None):
        raise source.build_error("", "needs either steps (with trainers and validators) or nodes with ratios.")
    if (nodes is None) != (ratios is None):
        raise source.build_error("", 'needs both nodes and ratios, such as nodes: 10 and ratios: ["7:3", "6:4"].')
    for key_path, ratio in ratios or ():
        try:
            values["steps"] = (*values.get("steps", ()), parse_ratio(ratio, nodes))
        except UsageError as error:
            raise source.build_error(key_path, str(error)) from error
    steps = values.get("steps", ())
    if not steps:
        raise source.build_error("steps", "must have at least one ratio.")
    if len(set(steps)) < len(steps):
        raise source.build_error("", "has the same ratio twice; use repeats to measure each several times.")
    return LoadPlan(**{"name": Path(name).stem, **values}, source=text)


def _read_ratios(source: SourceFile, path: str, node: Node) -> list[tuple[str, str]]:
    items = source.read_list(path, node, "ratios")
    return [(key_path, source.read_text(key_path, item, "a ratio such as 7:3")) for key_path, item in items]
