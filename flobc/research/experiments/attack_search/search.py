"""Search for the attack that harms a chain most.

Theory of operation: the baseline is the chain with its attackers absent. Each trial is the same chain with one
proposed attack, and all trials have the same seed, so that they differ only in the attack. The search prefers attacks
that are lucky with this seed. So the worst few are repeated with other seeds, and only those results count.

``search.json`` holds every proposal and every outcome, and is replaced after each run. No run is computed twice, so the
same call resumes a search, or extends it by more trials.
"""

import hashlib
import shlex
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import remove_unfinished
from flobc.adapters.filesystem.directory_locks import list_contents, lock_directory
from flobc.adapters.filesystem.text_files import load_json
from flobc.config.attack_notation import AttackSpec
from flobc.config.parameters import PARAMETERS, Given, read_values, spell
from flobc.config.run_parameters import ResolvedSettings
from flobc.config.value_types import accept_plain, expand_path, share, whole
from flobc.config.yaml_loader import build_node, merge, parse_document, write_node
from flobc.errors import FlobcError, UsageError
from flobc.learning.learners.port import Workload
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.task import Task
from flobc.learning.tasks.registry import get_workload
from flobc.learning.user_code.task_code import compute_code_digest
from flobc.numerics.thread_pool import available_cores
from flobc.preparation.node_learners import open_learners
from flobc.preparation.resolve import resolve
from flobc.protocol.parameter_fields import PPM
from flobc.report.writer import build_json, write_files
from flobc.research.experiments.attack_search.findings import (
    WORST,
    Comparison,
    Finding,
    choose_metric,
    show_damage,
    write_report,
)
from flobc.research.experiments.attack_search.proposals import (
    Adversary,
    Point,
    load_trainer_family,
    load_validator_family,
)
from flobc.research.experiments.attack_search.runs import Outcome, Run, Simulator, Workers
from flobc.research.simulation.scenario import find_key
from flobc.research.simulation.scenario_loader import SimulationSpec, check_simulation, load_scenario_text
from flobc.text.formatting import show_count
from flobc.version import __version__

STATE = "search.json"
NUM_CONFIRMED = 3
"""This many of the worst trials are repeated with other seeds. With 3 seeds, this costs as much as 12 trials."""
LIES = ("collusion", "adaptive", "inflation", "deflation")
"""The default attacks of validators. The first helps in the known attacks."""


@dataclass(frozen=True)
class AttackSearchResult:
    """What ``search_attacks`` returns. `flobc docs attack-search` describes the columns of its tables.

    Attributes:
        unit: What the damage is measured in: points of accuracy, or the task's first metric.
        lost: The mean damage of the worst attack, with seeds that the search did not use.
        lost_in_search: The damage of the same attack in the search.
        attack: The trainers' attack, as for ``--attack``.
        validator_attack: The validators' attack, or no text if they are honest.
        noticed: How many of its runs with other seeds gave a notice.
        command: The command line that repeats the worst of these runs. It lacks a task that was given as an object.
        trials: One row per trial.
        confirmations: One row per run with another seed.
    """

    unit: str
    lost: float
    lost_in_search: float
    attack: str
    validator_attack: str
    noticed: int
    command: str
    trials: list[dict[str, Any]]
    confirmations: list[dict[str, Any]]


@dataclass(frozen=True)
class SearchOptions:
    """The arguments of ``search_attacks`` that concern the search. Shares are in parts per million."""

    attackers_ppm: int
    lying_ppm: int
    families: Sequence[str]
    validator_families: Sequence[str]
    trials: int
    seeds: int
    workers: int


def search_attacks(
    scenario: Path | str | Mapping[str, Any] | None = None,
    *,
    out: Path | str,
    task: Task | str | None = None,
    attackers: float | str = 0.3,
    lying_validators: float | str = 0,
    families: str | Sequence[str] = (),
    validator_families: str | Sequence[str] = (),
    trials: int = 50,
    seeds: int = 3,
    workers: int = 1,
    **parameters: Any,
) -> AttackSearchResult:
    """Search the attack options for the one that harms a chain most, and write a report.

    Args:
        scenario: The chain, as for ``run``, but without attacks. Default: an empty scenario.
        out: The directory of the report. A search that is there is resumed.
        task: A name or an object, as for ``run``. It replaces the task that the scenario names.
        attackers: The share of the trainers that attack, such as ``0.3`` or ``"30%"``.
        lying_validators: The share of the validators that lie.
        families: The trainers' attacks to search, as ``NAME`` or ``module:Class``. Options that follow as
            ``:key=value`` stay fixed. Default: ``adaptive``, and ``false_statistics`` if the model has statistics.
        validator_families: The same for lying validators. Default: ``collusion``, ``adaptive``, ``inflation`` and
            ``deflation``.
        trials: How many attacks to try.
        seeds: With how many other seeds the worst trials are repeated. These follow the chain's seed.
        workers: How many runs are computed at a time; 0 means one per core. Only 1 gives a repeatable search.
        **parameters: Parameters as for ``run``. They replace those of the scenario.

    Returns:
        The worst attack and what it costs, and all trials.

    Raises:
        UsageError: If an argument is invalid, or ``out`` holds other files or another search.
        DataError: If data is missing.
        FlobcError: If the chain stops without any attack.

    Examples:
        >>> from flobc import search_attacks
        >>> chain = {"task": "digits:softmax", "preset": "fedavg", "rounds": 2}
        >>> found = search_attacks(out="search", families="sign_flip:claim=20", trials=1, seeds=1, **chain)
        >>> found.attack, found.lost > 50
        ('sign_flip:claim=20,factor=1.0@0.3', True)
    """
    options = SearchOptions(
        attackers_ppm=accept_plain(share(1)).read("attackers", spell(attackers)),
        lying_ppm=accept_plain(share()).read("lying_validators", spell(lying_validators)),
        families=[families] if isinstance(families, str) else families,
        validator_families=[validator_families] if isinstance(validator_families, str) else validator_families,
        trials=whole(1).read("trials", spell(trials)),
        seeds=whole(1).read("seeds", spell(seeds)),
        workers=whole(0).read("workers", spell(workers)),
    )

    if isinstance(task, str):
        parameters["task"] = task
        task = None
    workload = None if task is None else as_workload(task)
    chain = load_chain(scenario, read_values(parameters), workload)

    return run_search(chain, workload, options, expand_path(str(out)))


def load_chain(
    scenario: Path | str | Mapping[str, Any] | None, given: Given, workload: Workload | None
) -> SimulationSpec:
    """Load the chain that a search attacks.

    Args:
        scenario: A file's path or a dictionary, or None for an empty scenario.
        given: Parameters that replace the scenario's.
        workload: A task object, or None for the task that the parameters name.

    Returns:
        A simulation whose text includes the parameters, so that the text alone repeats a run.

    Raises:
        UsageError: If the scenario is invalid or has attacks, or a parameter has no key in a scenario.
    """
    if scenario is None:
        # Check the parameters first, so that errors name options instead of the lines of a generated scenario.
        resolve(given, workload, purpose="simulation")
    source, root = parse_document(*load_scenario_text({} if scenario is None else scenario))

    sections: dict[str, dict[str, str]] = {}
    for parameter, value in given.items():
        key = find_key(parameter)
        if key is None:
            raise UsageError(f"A search takes no {PARAMETERS[parameter].flag}; leave it out.")
        section, _, field = key.partition(".")
        sections.setdefault(section, {})[field] = PARAMETERS[parameter].show(value)
    root = merge(root, build_node(sections))

    simulation = check_simulation(source, root, workload=workload)
    attacks = simulation.scenario.attacks
    source.require(not (attacks.trainers or attacks.validators), "attacks", "are chosen by the search; leave them out.")
    return SimulationSpec(simulation.scenario, simulation.settings, simulation.workload, write_node(root))


def run_search(
    chain: SimulationSpec,
    workload: Workload | None,
    options: SearchOptions,
    directory: Path,
    announce: Callable[[str], None] = lambda _: None,
) -> AttackSearchResult:
    """Run or resume a search, repeat its worst trials with other seeds, and write the report.

    Args:
        chain: The result of ``load_chain``.
        workload: A task object, or None for the task that ``chain`` names.
        options: The adversary, and how long to search.
        directory: Where the search's state and report are stored.
        announce: A function that is called with a sentence about each finished run.

    Raises:
        UsageError: If the options are invalid, or ``directory`` holds other files or another search.
        DataError: If data is missing.
        FlobcError: If the chain stops without any attack.
    """
    settings = chain.settings
    if _count_attackers(options.attackers_ppm, settings.trainers) == settings.trainers:
        raise UsageError("All trainers would attack, so there is no baseline; lower the share of attackers.")
    adversary = _build_adversary(settings, workload or get_workload(settings.task), options)

    simulator = Simulator(chain.text, workload)
    with lock_directory(directory):
        if list_contents(directory) and not (directory / STATE).is_file():
            raise UsageError(f"{directory} is not empty and holds no search; choose another --out.")
        remove_unfinished(directory)
        state = _State(directory, _compute_digest(chain, adversary, options))

        with closing(Workers(simulator, options.workers or available_cores())) as workers:
            search = _Search(adversary, options, settings.seed, state, workers, announce)
            trials = search.search()
            findings = search.confirm(_choose_worst(trials))

        worst_finding = findings[0]
        write_files(directory, {WORST: simulator.write_scenario(worst_finding.worst.run)})
        write_report(directory, _describe_chain(settings, options), trials, findings)

    return AttackSearchResult(
        unit=worst_finding.found.metric.unit,
        lost=worst_finding.damage,
        lost_in_search=worst_finding.found.damage,
        attack=worst_finding.found.run.attack,
        validator_attack=worst_finding.found.run.validator_attack,
        noticed=worst_finding.noticed,
        command=shlex.join(["flobc", "run", "--scenario", str(directory / WORST)]),
        trials=[comparison.to_row() for comparison in trials],
        confirmations=[comparison.to_row() for finding in findings for comparison in finding.repeated],
    )


def _build_adversary(settings: ResolvedSettings, workload: Workload, options: SearchOptions) -> Adversary:
    """Return the families to search. This loads the data, so that mistakes are found before anything is written."""
    if options.validator_families and not options.lying_ppm:
        raise UsageError("An attack by validators needs validators that lie; add --lying-validators 25%.")

    trainer_families = [load_trainer_family(text) for text in options.families or ["adaptive"]]
    validator_families = []
    if options.lying_ppm:
        validator_families = [load_validator_family(text) for text in options.validator_families or LIES]

    open_learners(settings, workload)  # before the model, because some tasks build it from examples
    # By default, also search false running statistics if the model has any.
    if not options.families and any(tensor.kind in ("buffer", "variance") for tensor in workload.model_info().tensors):
        trainer_families.append(load_trainer_family("false_statistics"))
    return Adversary(tuple(trainer_families), tuple(validator_families))


def _count_attackers(share_ppm: int, nodes: int) -> int:
    return AttackSpec("", share_ppm / PPM).count_attackers(nodes) if share_ppm else 0


def _compute_digest(chain: SimulationSpec, adversary: Adversary, options: SearchOptions) -> str:
    """Return a digest of what the outcome of a trial depends on."""
    code = compute_code_digest(chain.settings.task)
    inputs = (__version__, chain.scenario, chain.settings, code, adversary, options.attackers_ppm, options.lying_ppm)
    return hashlib.sha256(repr(inputs).encode()).hexdigest()


def _describe_chain(settings: ResolvedSettings, options: SearchOptions) -> str:
    attackers = _count_attackers(options.attackers_ppm, settings.trainers)
    liars = _count_attackers(options.lying_ppm, settings.validators)
    return (
        f"The task is `{settings.task}`, with the preset `{settings.preset}`, the partition `{settings.partition}` and "
        f"{show_count(settings.rounds, 'round')}. Attacking trainers: {attackers} of {settings.trainers}. Lying "
        f"validators: {liars} of {settings.validators}."
    )


def _choose_worst(trials: Sequence[Comparison]) -> list[Comparison]:
    """Return the ``NUM_CONFIRMED`` most damaging trials, but prefer the worst trial of each family.

    The second worst trial of a family is often nearly the same attack as its worst.
    """
    trial_by_run: dict[Run, Comparison] = {}
    for trial in trials:
        trial_by_run.setdefault(trial.run, trial)
    worst_first = sorted(trial_by_run.values(), key=lambda trial: (-trial.damage, trial.number))

    worst_by_group: dict[str, Comparison] = {}
    other_trials = []
    for trial in worst_first:
        if trial.group in worst_by_group:
            other_trials.append(trial)
        else:
            worst_by_group[trial.group] = trial
    return [*worst_by_group.values(), *other_trials][:NUM_CONFIRMED]


class _State:
    """The proposals and outcomes in a directory.

    Raises:
        UsageError: If they belong to another search.
    """

    def __init__(self, directory: Path, digest: str) -> None:
        self._directory = directory
        self._digest = digest
        self.points: list[Point] = []
        self.outcomes: dict[Run, Outcome] = {}

        was_stored = load_json(directory / STATE, self._read, "delete the directory and repeat the command")
        if not was_stored:
            self.save()

    def _read(self, data: Mapping[str, Any]) -> bool:
        """Take the proposals and outcomes from the stored file, and return True to show that the file exists.

        The file of another search is ignored if it has no finished trial, and otherwise raises ``UsageError``.
        """
        if data["digest"] != self._digest:
            if len(data["outcomes"]) <= 1:  # no trial has finished, usually because of a mistake that is fixed now
                return True
            raise UsageError(
                f"{self._directory} holds a search with another chain, adversary or code; choose another --out."
            )

        self.points = list(data["points"])
        self.outcomes = {Run(**run): Outcome(**outcome) for run, outcome in data["outcomes"]}
        return True

    def save(self) -> None:
        """Replace the file."""
        outcomes = [(asdict(run), asdict(outcome)) for run, outcome in self.outcomes.items()]
        data = {"digest": self._digest, "points": self.points, "outcomes": outcomes}
        write_files(self._directory, {STATE: build_json(data)})


@dataclass
class _Search:
    """The two phases of a search. Creating it computes the baseline, from which the metric follows."""

    adversary: Adversary
    options: SearchOptions
    seed: int
    state: _State
    workers: Workers
    announce: Callable[[str], None]

    def __post_init__(self) -> None:
        self._compute_baselines([self.seed])
        self._metric = choose_metric(self.state.outcomes[self._build_baseline(self.seed)])

    def search(self) -> list[Comparison]:
        """Run all trials, and return them."""
        for run in self._compute(self._propose()):
            finished = next(trial for trial in self._list_trials() if trial.run == run)
            self._announce_result("trial", finished)
        return self._list_trials()

    def confirm(self, trials: Sequence[Comparison]) -> list[Finding]:
        """Repeat trials with other seeds. Return the findings, the worst first."""
        seeds = range(self.seed + 1, self.seed + 1 + self.options.seeds)
        self._compute_baselines(seeds)

        trial_number_by_run = {self._build_run(trial.number, seed): trial.number for seed in seeds for trial in trials}
        for run in self._compute(trial_number_by_run):
            self._announce_result(f"seed {run.seed}, trial", self._compare(trial_number_by_run[run], run.seed))

        findings = []
        for trial in trials:
            repetitions = [self._compare(trial.number, seed) for seed in seeds]
            findings.append(Finding(trial, repetitions))
        return sorted(findings, key=lambda finding: -finding.damage)

    def _propose(self) -> Iterator[Run]:
        """Yield each trial's run. A new trial is proposed only when a worker is free, so from the newest results."""
        points = self.state.points
        for number in range(1, self.options.trials + 1):
            if number > len(points):
                results = [(points[trial.number - 1], trial.damage) for trial in self._list_trials()]
                points.append(self.adversary.propose(self.seed, number - 1, results))
            yield self._build_run(number, self.seed)

    def _compute(self, runs: Iterable[Run]) -> Iterator[Run]:
        """Compute the runs that have no outcome yet, and yield each when it is stored."""
        for run, outcome in self.workers.simulate(run for run in runs if run not in self.state.outcomes):
            self.state.outcomes[run] = outcome
            self.state.save()
            yield run

    def _compute_baselines(self, seeds: Iterable[int]) -> None:
        """Run the chain with absent attackers for each seed. Raise ``FlobcError`` if such a chain stops early."""
        runs = list(map(self._build_baseline, seeds))
        for run in self._compute(runs):
            self.announce(f"seed {run.seed}, attackers absent: {self.state.outcomes[run].seconds:.1f} s")

        for run in runs:
            outcome = self.state.outcomes[run]
            if outcome.stopped:
                raise FlobcError(f"There is no baseline, because the run without attackers failed. {outcome.stopped}")

    def _build_baseline(self, seed: int) -> Run:
        return Run(f"absent@{self.options.attackers_ppm / PPM:g}", validator_attack="", seed=seed)

    def _build_run(self, number: int, seed: int) -> Run:
        point = self.state.points[number - 1]
        attack = f"{self.adversary.spell(point, 'trainers')}@{self.options.attackers_ppm / PPM:g}"
        lie = self.adversary.spell(point, "validators")
        validator_attack = f"{lie}@{self.options.lying_ppm / PPM:g}" if lie else ""
        return Run(attack, validator_attack, seed, has_curve=seed != self.seed)

    def _compare(self, number: int, seed: int) -> Comparison:
        run = self._build_run(number, seed)
        group = self.adversary.name_group(self.state.points[number - 1])
        outcomes = self.state.outcomes
        return Comparison(number, group, run, outcomes[run], outcomes[self._build_baseline(seed)], self._metric)

    def _list_trials(self) -> list[Comparison]:
        """Return the finished trials."""
        numbers = range(1, min(len(self.state.points), self.options.trials) + 1)
        finished = [number for number in numbers if self._build_run(number, self.seed) in self.state.outcomes]
        return [self._compare(number, self.seed) for number in finished]

    def _announce_result(self, what: str, result: Comparison) -> None:
        outcome = result.attacked
        notes = [result.group, f"{outcome.seconds:.1f} s"]
        if outcome.notices:
            notes.append("notice")
        if outcome.stopped:
            notes.append(outcome.stopped)

        self.announce(f"{what} {result.number}: {show_damage(result.damage)} lost ({', '.join(notes)})")
