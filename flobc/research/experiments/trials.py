"""The trials of an experiment: each is one simulation with one seed, identified by a digest of all its inputs.

::

    DIR/experiment.yaml   the experiment      DIR/runs.jsonl       seconds, memory and machine of each trial's run
    DIR/trials/            results             DIR/failures.jsonl   trials that failed, with the reason
"""

import dataclasses
import functools
import hashlib
import itertools
import json
from collections.abc import Iterable, Iterator
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import remove_unfinished, write_atomically
from flobc.adapters.filesystem.directory_locks import list_contents
from flobc.adapters.filesystem.text_files import load_json, load_json_lines
from flobc.chain.run_directory import settings_to_json
from flobc.config.yaml_loader import Node, SourceFile, build_data, build_node, merge, write_node
from flobc.errors import UsageError
from flobc.learning.data.download import SOURCES
from flobc.learning.data.mnist_files import find_image_set
from flobc.learning.user_code.task_code import compute_code_digest
from flobc.research.attacks.byzantine_validators import VALIDATOR_ATTACKS
from flobc.research.attacks.registry import ATTACKS, compute_attack_digest
from flobc.research.experiments.definition import Experiment, Part, Point
from flobc.research.experiments.measures import Record, TrialResult
from flobc.research.simulation.scenario_loader import SimulationSpec, check_simulation
from flobc.text.formatting import show_count
from flobc.version import __version__

FORMAT = 6
"""Increase this when the content of records changes, so that older records are not reused."""
_QUICK_ROUNDS = 3
_MACHINE_SETTINGS = ("data_directory", "workers", "device")


@dataclass(frozen=True)
class Trial:
    """One simulation of a part of an experiment.

    Attributes:
        part: The name of the part.
        points: The name of each axis, with the name of the trial's point on it.
        seed: The seed of the run.
        text: The whole scenario, as YAML.
        centralised: The points' ``centralised``, if one has it.
        leakage: The points' privacy attack, if one has it.
        position: The party that makes this attack. Trials that differ only in it have the same digest, because an
            attack is measured from all positions at once.
        digest: Identifies everything that the result depends on, and names the result's file.
        data_set: The directory of the public data set that the task reads; None if the task has its own data.
        attack: The attack that this trial tries, if its point has ``worst_of``.
    """

    part: str
    points: tuple[tuple[str, str], ...]
    seed: int
    text: str
    centralised: str | None
    leakage: str | None
    position: str | None
    digest: str
    data_set: Path | None = None
    attack: str | None = None

    @property
    def name(self) -> str:
        """The name that users see, such as ``sync/bsp/seed-1``."""
        words = [self.part, *(point for _, point in self.points)]
        if self.attack is not None:
            words.append(self.attack)
        return "/".join([*words, f"seed-{self.seed}"])


@dataclass(frozen=True)
class Overrides:
    """Values that replace those of an experiment's file.

    Attributes:
        seeds: The number of seeds of every part.
        quick: Whether to run few rounds and, by default, one seed.
        data_directory: Where the data sets are.
        rounds: The number of rounds of every simulation.
    """

    seeds: int | None = None
    quick: bool = False
    data_directory: Path | None = None
    rounds: int | None = None


def list_trials(name: str, experiment: Experiment, overrides: Overrides) -> list[Trial]:
    """Return every trial of every part.

    Raises:
        UsageError: If a simulation is invalid. The message names the file ``name``, the line and the key.
    """
    return [trial for part in experiment.parts for trial in _iterate_trials(name, experiment, part, overrides)]


def list_combinations(part: Part) -> list[tuple[Point, ...]]:
    """Return the combinations of points to measure.

    Each combination has one point of every axis, in the order of the axes.
    """
    points_by_axis = [axis.points for axis in part.axes]
    if part.vary == "grid":
        return list(itertools.product(*points_by_axis))

    first_points = tuple(axis_points[0] for axis_points in points_by_axis)
    combinations = [first_points]
    for index, axis_points in enumerate(points_by_axis):
        for point in axis_points[1:]:
            combinations.append((*first_points[:index], point, *first_points[index + 1 :]))
    return combinations


def count_seeds(experiment: Experiment, part: Part, overrides: Overrides) -> int:
    """Return the number of seeds per point."""
    if overrides.seeds:
        return overrides.seeds
    if overrides.quick:
        return 1
    return part.seeds or experiment.seeds


def _iterate_attacks(part: Part) -> Iterator[tuple[tuple[Point, ...], str | None]]:
    """Yield each combination of points with each attack of its ``worst_of``, or with None if it has none."""
    for points in list_combinations(part):
        attacks: list[str | None] = [attack for point in points for attack in point.worst_of]
        for attack in attacks or [None]:
            yield points, attack


def _refuse_seed(name: str, scenario: Node) -> None:
    """Raise UsageError if a trial's scenario has a seed, which the experiment's seeds would replace."""
    source = SourceFile(name)
    build_data(source, scenario)
    source.require("run.seed" not in source.lines, "run.seed", "has no effect in an experiment; use first_seed.")


def _iterate_trials(name: str, experiment: Experiment, part: Part, overrides: Overrides) -> Iterator[Trial]:
    """Yield a part's trials: one for each combination of points, each attack of ``worst_of``, and each seed.

    ``name`` is the name of the experiment's file, for messages.
    """
    seeds = range(experiment.first_seed, experiment.first_seed + count_seeds(experiment, part, overrides))

    for points, attack in _iterate_attacks(part):
        scenario = _merge_scenario(experiment, part, points, attack, overrides)
        _refuse_seed(name, scenario)
        centralised = _find_first(point.centralised for point in points)
        leakage = _find_first(point.leakage for point in points)

        for seed in seeds:
            node = merge(scenario, build_node({"run": {"seed": seed}}))
            simulation = check_simulation(SourceFile(name), node, data_directory=overrides.data_directory)
            if centralised:
                point_name = "/".join(point.name for point in points)
                _validate_centralised(f"{name}: the point {point_name}", centralised, simulation)

            yield Trial(
                part=part.name,
                points=tuple((axis.name, point.name) for axis, point in zip(part.axes, points, strict=True)),
                seed=seed,
                text=write_node(node),
                centralised=centralised,
                leakage=leakage,
                position=_find_first(point.position for point in points),
                digest=compute_digest(simulation, centralised, leakage),
                data_set=find_data_set(simulation),
                attack=attack,
            )


def _validate_centralised(subject: str, kind: str, simulation: SimulationSpec) -> None:
    """Raise UsageError if training without a chain cannot follow the scenario. ``subject`` names the point."""
    if simulation.settings.params.privacy.noise:
        raise UsageError(
            f"{subject} is centralised, so it would train without differential privacy; give dp_epsilon only to the "
            "other points, or use trainers: 1."
        )

    training = simulation.settings.training
    if kind == "kept" and (training.warmup_rounds or training.schedule != "constant"):
        raise UsageError(
            f"{subject} has centralised: kept, which trains at one rate, so it cannot follow a warm-up or a schedule; "
            "use centralised: restarted."
        )


def _merge_scenario(
    experiment: Experiment, part: Part, points: tuple[Point, ...], attack: str | None, overrides: Overrides
) -> Node:
    """Return a trial's scenario without its seed. Each piece replaces values of the pieces before it."""
    pieces = [experiment.simulation, part.simulation, *(point.simulation for point in points)]
    if attack is not None:
        pieces.append(build_node({"attacks": {"trainers": [attack]}}))
    if overrides.quick:
        pieces += [build_node({"run": {"rounds": _QUICK_ROUNDS}}), experiment.quick]
    if overrides.rounds is not None:
        pieces.append(build_node({"run": {"rounds": overrides.rounds}}))

    return functools.reduce(merge, filter(None, pieces), build_node({}))


def _find_first(values: Iterable[str | None]) -> str | None:
    return next((value for value in values if value is not None), None)


def find_data_set(simulation: SimulationSpec) -> Path | None:
    """Return the directory of the task's public data set, which may not exist yet; None if the task needs no files."""
    name = simulation.settings.task.partition(":")[0]
    directory = simulation.settings.data_directory
    if name not in SOURCES or directory is None:
        return None
    return find_image_set(name, directory) or directory / name


def compute_digest(simulation: SimulationSpec, centralised: str | None, leakage: str | None = None) -> str:
    """Return a digest of everything that a trial's result depends on, except the machine."""
    settings = settings_to_json(simulation.settings)
    for name in (*_MACHINE_SETTINGS, "preset"):
        del settings[name]

    scenario = simulation.scenario
    scenario_sections = (
        scenario.network,
        scenario.speeds,
        scenario.churn,
        scenario.partitions,
        scenario.clocks,
        scenario.attacks,
    )
    # The params already contain the digests of rules.
    code_digests = [
        compute_code_digest(simulation.settings.task),
        *(compute_attack_digest(text, ATTACKS) for text in scenario.attacks.trainers),
        *(compute_attack_digest(text, VALIDATOR_ATTACKS) for text in scenario.attacks.validators),
    ]

    data: dict[str, Any] = {
        "format": FORMAT,
        "version": __version__,
        "settings": settings,
        "params": dataclasses.asdict(simulation.settings.params),
        "run": [scenario.run.invited, scenario.run.time_limit],
        "simulation": [repr(part) for part in scenario_sections],
        "centralised": centralised,
    }
    # These keys are added only if they apply, so that they do not change the digests of other trials.
    if leakage is not None:
        data["leakage"] = leakage
    if any(code_digests):
        data["code"] = [digest.hex() for digest in code_digests]

    text = json.dumps(data, sort_keys=True, default=bytes.hex)
    return hashlib.sha256(text.encode()).hexdigest()[:32]


SOURCE = "experiment.yaml"
TRIALS = "trials"
RUNS = "runs.jsonl"
FAILURES = "failures.jsonl"


@dataclass(frozen=True)
class ResourceUsage:
    """Resources that one trial used on its machine. They are not part of the results, which must be reproducible."""

    trial: str
    seconds: float
    memory_bytes: int
    machine: str
    """Processor, system and versions."""
    host: str


@dataclass(frozen=True)
class Failure:
    """A trial that ended without a result."""

    trial: str
    name: str
    reason: str
    host: str | None


def has_trial(directory: Path, trial: Trial) -> bool:
    """Return whether an experiment's directory contains the result of a trial.

    Return False if there is no directory.
    """
    return (directory / TRIALS / f"{trial.digest}.json").is_file()


class TrialStore:
    """The files of one experiment.

    Args:
        directory: Where they are stored. It is created if needed.
        text: The experiment's file, of which the directory gets a copy.

    Raises:
        UsageError: If the directory contains other files.
    """

    def __init__(self, directory: Path, text: str) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        if not (directory / SOURCE).is_file() and list_contents(directory):
            raise UsageError(f"{directory} is not empty and holds no experiment; choose another --out.")

        write_atomically(directory / SOURCE, [text.encode()])
        (directory / TRIALS).mkdir(exist_ok=True)
        remove_unfinished(directory / TRIALS)

        self.directory = directory
        self._runs = {run.trial: run for run in load_json_lines(directory / RUNS, lambda data: ResourceUsage(**data))}
        self.failures: dict[str, Failure] = {}

    def describe_machines(self, digests: Iterable[str]) -> list[str]:
        """Return a description of each kind of machine that computed one of the trials with these digests.

        Unless one host computed them all, each description also has its numbers of trials and hosts.
        """
        hosts_by_machine: dict[str, list[str]] = {}
        for digest in digests:
            usage = self._runs.get(digest)
            if usage is not None:
                hosts_by_machine.setdefault(usage.machine, []).append(usage.host)

        distinct_hosts = {(machine, host) for machine, names in hosts_by_machine.items() for host in names}
        if len(distinct_hosts) == 1:
            return list(hosts_by_machine)
        return [
            f"{machine} ({show_count(len(names), 'trial')} on {show_count(len(set(names)), 'host')})"
            for machine, names in sorted(hosts_by_machine.items())
        ]

    def load(self, trial: Trial) -> TrialResult | None:
        """Return a trial's result, or None if the trial was not run.

        Raises:
            DataError: If its file is damaged.
        """

        def read(record: Record) -> TrialResult:
            if record["trial"] != trial.digest:
                raise ValueError(f"it belongs to the trial {record['trial']}")
            run = self._runs.get(trial.digest)
            if run is None:
                return TrialResult(record)
            return TrialResult(record, run.seconds, run.memory_bytes)

        return load_json(self._get_path(trial.digest), read, "delete it and repeat the command")

    def save(self, trial: Trial, record: Record, usage: ResourceUsage) -> None:
        """Store a trial's result.

        The trial's own file is written last, so if this file exists, the result is complete.
        """
        self._runs[usage.trial] = usage
        write_lines(self.directory / RUNS, [asdict(trial_usage) for _, trial_usage in sorted(self._runs.items())])
        if self.failures.pop(trial.digest, None) is not None:
            self.write_failures()

        write_atomically(self._get_path(trial.digest), [encode_record(trial, record)])

    def save_failure(self, trial: Trial, reason: str, host: str | None) -> None:
        """Store why a trial failed. The next run of the experiment tries the trial again."""
        self.failures[trial.digest] = Failure(trial.digest, trial.name, reason, host)
        self.write_failures()

    def write_failures(self) -> None:
        """Write the failures of this run to ``failures.jsonl``, in place of those of earlier runs."""
        path = self.directory / FAILURES
        if self.failures:
            write_lines(path, [asdict(failure) for _, failure in sorted(self.failures.items())])
        else:
            path.unlink(missing_ok=True)

    def _get_path(self, digest: str) -> Path:
        return self.directory / TRIALS / f"{digest}.json"


def encode_record(trial: Trial, record: Record) -> bytes:
    """Return the content of a trial's file: its result, and the scenario with which anyone can repeat the trial."""
    data = {"trial": trial.digest, "centralised": trial.centralised, "scenario": trial.text, **record}
    lines = ",\n".join(f'"{name}": {json.dumps(data[name], separators=(",", ":"))}' for name in data)
    return f"{{\n{lines}\n}}\n".encode()


def write_lines(path: Path, rows: list[dict[str, Any]]) -> None:
    """Write one JSON object per line."""
    write_atomically(path, ["".join(json.dumps(row, sort_keys=True) + "\n" for row in rows).encode()])
