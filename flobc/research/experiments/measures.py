"""The measures of experiments. A measure computes one number from a trial's record."""

import dataclasses
import itertools
import math
import statistics
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from operator import attrgetter
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

from flobc.analysis.absences import compute_attendance
from flobc.analysis.problem_notices import NoticeWatch
from flobc.chain.annotations import SiteNodes
from flobc.chain.round_observers import Observer, RoundReport
from flobc.chain.run_directory import Stores
from flobc.config.run_parameters import ResolvedSettings
from flobc.errors import UsageError
from flobc.learning.data.partitioning import BY_SITE
from flobc.learning.data.site_results import iterate_models_alone, train_alone
from flobc.learning.learners.port import Learner, Workload
from flobc.learning.learners.shards import Shards
from flobc.learning.task_api.task import Task, TrainSettings, Vector, concatenate
from flobc.learning.tasks.registry import get_workload
from flobc.node.seeds import derive_seed
from flobc.preparation.node_learners import open_learners
from flobc.preparation.run_sites import list_sites
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.messages import Treatment
from flobc.report.confidence_intervals import NOT_NEGATIVE, PERCENT, Range
from flobc.report.traffic import compute_traffic
from flobc.research.attacks.poisoning import Backdoor, require_examples
from flobc.research.attacks.registry import build_attacks, read_attacks
from flobc.research.experiments.privacy_attacks.evaluation import attack_chain
from flobc.research.simulation.result_files import list_rounds
from flobc.research.simulation.run_result import RunResult
from flobc.research.simulation.runner import run_trial
from flobc.research.simulation.scenario_loader import SimulationSpec, prepare_simulation, read_simulation
from flobc.version import __version__

Record = dict[str, Any]

LAST_ROUNDS = 5
"""``settled_accuracy`` is the mean accuracy of this many last rounds, because the accuracy of one model fluctuates."""
BASELINE_MEASURES = {
    "rounds_to_baseline": "final_accuracy",
    "time_to_baseline": "settled_accuracy",
    "accuracy_gain": "settled_accuracy",
    "equal_work_accuracy": "trainings",
}
"""Measures that compare with the part's baseline. Their target is this measure of the baseline with the same seed."""
TARGET_MEASURES = ("target_round", "target_s", "rounds_to_baseline", "time_to_baseline")
"""Measures whose value can be ``MISSED``."""
MISSED = math.inf
"""The rounds or the time to a target that a trial never reaches. Leaving such a trial out would flatter the mean."""
_STALL_FACTOR = 3
"""A chain has stalled if it has waited this many times as long as its longest round took. One more timeout can double
a round."""
_PERCENT = 100
_POINTS = "points"
_MINUTE_MS = 60_000


class RoundTest(NamedTuple):
    """The test of one round's model: when its block was certified, and its accuracy in percent."""

    height: int
    virtual_ms: int
    accuracy: float


@dataclass(frozen=True)
class TrialResult:
    """The result of one trial.

    Attributes:
        record: What ``measure`` returned.
        seconds: The processor time of the run that produced the record, if it is known.
        memory_bytes: The peak memory of that run, if it is known.
        position: Selects an attacker's results, if the trial measures leakage.
        attack: The attack that was selected as the worst, if the trial's point has ``worst_of``.
        has_fixed_time: Whether the trial was meant to run until its time limit.
    """

    record: Record
    seconds: float | None = None
    memory_bytes: int | None = None
    position: str | None = None
    attack: str | None = None
    has_fixed_time: bool = False

    @property
    def has_chain(self) -> bool:
        """Whether a chain ran. Pooled training has no blocks, virtual time or traffic."""
        return "network_bytes" in self.record

    @property
    def has_curve(self) -> bool:
        """Whether each round's model was tested. Most kinds of pooled training test only their result."""
        return bool(len(self.get_column("height")) == self.record["height"])

    @property
    def has_stopped(self) -> bool:
        """Whether the chain ended before its last round or, if the time is fixed, stalled before the time was over."""
        if not self.has_fixed_time or self.record["status"] != "time over":
            return bool(self.record["status"] != "finished")

        times_ms = [0, *self.get_column("virtual_ms")]
        longest_round_ms = max((end - start for start, end in itertools.pairwise(times_ms)), default=0)
        since_last_block_ms = self.record["virtual_ms"] - times_ms[-1]
        return bool(since_last_block_ms > _STALL_FACTOR * longest_round_ms)

    def get_column(self, name: str) -> list[Any]:
        """Return one value per round."""
        column: list[Any] = self.record["rounds"].get(name, [])
        return column

    def list_tests(self) -> list[RoundTest]:
        """Return the tests of all rounds whose model was tested. A chain without blocks has that of its first model."""
        heights = self.get_column("height") or [0]
        times_ms = self.get_column("virtual_ms") or [0]
        accuracies = self.get_column("test_accuracy") or [self.record.get("first_accuracy")]
        return [
            RoundTest(height, virtual_ms, round(_PERCENT * accuracy, _DIGITS))  # unrounded, 100 * 0.57 is below 57
            for height, virtual_ms, accuracy in zip(heights, times_ms, accuracies, strict=True)
            if accuracy is not None
        ]


Compute = Callable[[TrialResult, float | None], float | None]
"""Gets a trial's result and its target. Returns a number, ``MISSED``, or None if the trial has no such number."""


@dataclass(frozen=True)
class Measure:
    """A number about a trial.

    Attributes:
        title: The text of table headings and chart axes.
        unit: The unit, or an empty string for a count.
        compute: Computes the number. Its target is the part's target accuracy in percent, or for one of
            ``BASELINE_MEASURES`` the baseline's value.
        timed: Whether the number depends on the machine and is therefore not reproducible.
    """

    title: str
    unit: str
    compute: Compute
    timed: bool = False

    @property
    def possible(self) -> Range:
        """The range of possible values."""
        return {"%": PERCENT, _POINTS: (-100.0, 100.0)}.get(self.unit, NOT_NEGATIVE)

    @property
    def label(self) -> str:
        """Title and unit."""
        return f"{self.title} ({self.unit})" if self.unit else self.title


def _of_tests(choose: Callable[[list[RoundTest]], float]) -> Compute:
    """Return a function that applies ``choose`` to a trial's tests, or returns None if there are no tests."""

    def compute(trial: TrialResult, _: float | None) -> float | None:
        tests = trial.list_tests()
        return choose(tests) if tests else None

    return compute


def _of_curve(compute: Compute) -> Compute:
    """Return ``compute`` for trials that have tested each round. Other trials have no value."""
    return lambda trial, target: compute(trial, target) if trial.has_curve else None


def _of_chain(compute: Compute) -> Compute:
    """Return ``compute`` for trials with a chain. Other trials have no value."""
    return lambda trial, target: compute(trial, target) if trial.has_chain else None


def _until_target(read: Callable[[RoundTest], float], num_rounds: int = 1) -> Compute:
    """Return a function that applies ``read`` to the first test at the target, or returns ``MISSED`` if there is none.

    A test is at the target if the mean accuracy of the ``num_rounds`` tests that end with it is at least the target.
    Without a target or without tests, the function returns None.
    """

    def compute(trial: TrialResult, target: float | None) -> float | None:
        tests = trial.list_tests()
        if target is None or not tests:
            return None

        for end in range(num_rounds, len(tests) + 1):
            window = tests[end - num_rounds : end]
            if statistics.fmean(test.accuracy for test in window) >= target:
                return read(window[-1])
        return MISSED

    return _of_curve(compute)


def _ratio(value: Callable[[TrialResult], float | None], count: Callable[[TrialResult], float]) -> Compute:
    """Return a function that divides ``value`` by ``count``. It returns None if ``value`` is None or ``count`` is 0."""

    def compute(trial: TrialResult, _: float | None) -> float | None:
        numerator = value(trial)
        denominator = count(trial)
        return None if numerator is None or not denominator else numerator / denominator

    return compute


def _per_round(value: Callable[[TrialResult], float | None]) -> Compute:
    return _ratio(value, lambda trial: trial.record["height"])


def _of_record(name: str, factor: int = 1) -> Compute:
    """Return a function that reads one value of the record, if it has it, and multiplies it by ``factor``."""

    def compute(trial: TrialResult, _: float | None) -> float | None:
        value = trial.record.get(name)
        return None if value is None else factor * float(value)

    return compute


def _of_trainers(name: str, choose: Callable[[str], bool], combine: Callable[[list[float]], float]) -> Compute:
    """Return a function that applies ``combine`` to the column ``name`` of some trainers.

    ``choose`` selects trainers by the name of their attack, which is empty for honest trainers.
    """

    def compute(trial: TrialResult, _: float | None) -> float | None:
        columns = trial.record["trainers"]
        values = [value for value, attack in zip(columns[name], columns["attack"], strict=True) if choose(attack)]
        return _PERCENT * combine(values) if values else None

    return compute


def _of_leakage(*names: str) -> Compute:
    """Return a function that reads what was ``found`` or ``guessed`` from the trial's position.

    With two names, it subtracts the second value from the first.
    """

    def compute(trial: TrialResult, _: float | None) -> float | None:
        leakage = trial.record.get("leakage", {})
        values = [leakage.get(name, {}).get(trial.position) for name in names]
        return None if None in values else float(values[0] - sum(values[1:]))

    return compute


def _get_seconds(test: RoundTest) -> float:
    return test.virtual_ms / 1000


def _compute_attackers_weight(trial: TrialResult, _: float | None) -> float | None:
    """Return the attackers' share of all weight that entered the model, in percent.

    This is not a mean over blocks. That would fall with each block that takes no step, so attackers who stall a chain
    would look weak. The result is None without attackers or steps, and for a median or a plug-in's step, which have no
    true weights.
    """
    sum_attackers = _of_trainers("mean_weight", choose=bool, combine=sum)  # only attackers have an attack's name
    attackers_percent = sum_attackers(trial, None)
    total_weight = sum(trial.record["trainers"]["mean_weight"])
    if attackers_percent is None or not total_weight or trial.record.get("has_nominal_weights"):
        return None
    return min(_PERCENT, attackers_percent / total_weight)


def _compute_gain(trial: TrialResult, baseline: float | None) -> float | None:
    accuracy = MEASURES["settled_accuracy"].compute(trial, None)
    return None if accuracy is None or baseline is None else accuracy - baseline


def _list_decided(trial: TrialResult) -> list[int]:
    """Return how many updates each block has decided."""
    columns = (trial.get_column(name) for name in ("accepted", "rejected", "unused"))
    return [accepted + sum(rejected.values()) + unused for accepted, rejected, unused in zip(*columns, strict=True)]


def _list_trainings(trial: TrialResult) -> list[int]:
    """Return how many trainings each round has used or wasted."""
    return [sum(counts) for counts in zip(_list_decided(trial), trial.get_column("lost"), strict=True)]


def _test_at_equal_work(trial: TrialResult, trainings: float | None) -> float | None:
    """Return the accuracy of the last tested model that needed at most ``trainings`` trainings in all.

    Return None if ``trainings`` is None, the whole run had fewer trainings, or no such model was tested.
    """
    cumulative_trainings = list(itertools.accumulate(_list_trainings(trial)))
    if trainings is None or not cumulative_trainings or cumulative_trainings[-1] < trainings:
        return None

    trainings_by_height = dict(zip(trial.get_column("height"), cumulative_trainings, strict=True))
    accuracies = [test.accuracy for test in trial.list_tests() if trainings_by_height[test.height] <= trainings]
    return accuracies[-1] if accuracies else None


def _kilobytes_per_round(column: str) -> Compute:
    return _of_chain(_per_round(lambda trial: sum(trial.get_column(column)) / 1000))


def _find_best(tests: Sequence[RoundTest]) -> RoundTest:
    return max(tests, key=lambda test: test.accuracy)


def _count_rejected(trial: TrialResult) -> int:
    return sum(sum(counts.values()) for counts in trial.get_column("rejected"))


MEASURES: dict[str, Measure] = {
    "final_accuracy": Measure("test accuracy of the last round", "%", _of_tests(lambda tests: tests[-1].accuracy)),
    "settled_accuracy": Measure(
        f"test accuracy, mean of the last {LAST_ROUNDS} rounds",
        "%",
        _of_tests(lambda tests: statistics.fmean(test.accuracy for test in tests[-LAST_ROUNDS:])),
    ),
    "best_accuracy": Measure("best test accuracy", "%", _of_curve(_of_tests(lambda tests: _find_best(tests).accuracy))),
    "best_round": Measure("round of the best", "", _of_curve(_of_tests(lambda tests: _find_best(tests).height))),
    "worst_site_accuracy": Measure("accuracy at the worst honest site", "%", _of_record("worst_site", _PERCENT)),
    "accuracy_gain": Measure("above the baseline", _POINTS, _compute_gain),
    "equal_work_accuracy": Measure("test accuracy after as many trainings as the baseline", "%", _test_at_equal_work),
    "trainings": Measure("trainings in all", "", lambda trial, _: sum(_list_trainings(trial)) or None),
    "rounds_to_baseline": Measure("rounds to the baseline's final accuracy", "", _until_target(attrgetter("height"))),
    "time_to_baseline": Measure(
        "virtual time to the baseline's settled accuracy", "s", _of_chain(_until_target(_get_seconds, LAST_ROUNDS))
    ),
    "target_round": Measure("first round at the target", "", _until_target(attrgetter("height"))),
    "target_s": Measure("virtual time to the target", "s", _of_chain(_until_target(_get_seconds))),
    "virtual_s": Measure("virtual time in all", "s", _of_chain(lambda trial, _: trial.record["virtual_ms"] / 1000)),
    "rounds_per_minute": Measure(
        "rounds a virtual minute",
        "1/min",
        _ratio(lambda trial: _MINUTE_MS * trial.record["height"], lambda trial: trial.record["virtual_ms"]),
    ),
    "height": Measure("blocks", "", _of_chain(_of_record("height"))),
    "accepted": Measure(
        "updates accepted a round", "", _of_chain(_per_round(lambda trial: sum(trial.get_column("accepted"))))
    ),
    "rejected_share": Measure(
        "updates rejected",
        "%",
        _ratio(lambda trial: _PERCENT * _count_rejected(trial), lambda trial: sum(_list_decided(trial))),
    ),
    "payload_kb": Measure("payload a round", "kB", _kilobytes_per_round("payload_bytes")),
    "bits_per_parameter": Measure("bits a parameter in one update and one step", "", _of_record("bits_per_parameter")),
    "log_kb": Measure("log a round", "kB", _kilobytes_per_round("log_bytes")),
    "backdoor_success": Measure("backdoor success", "%", _of_record("backdoor", _PERCENT)),
    "attackers_trust": Measure("attackers' share of trust", "%", _of_trainers("trust_share", bool, sum)),
    "attackers_weight": Measure("attackers' share of the steps' weight", "%", _compute_attackers_weight),
    "highest_trust": Measure("highest trust share", "%", _of_trainers("trust_share", lambda _: True, max)),
    "lowest_trust": Measure("lowest trust share", "%", _of_trainers("trust_share", lambda _: True, min)),
    "lowest_honest_trust": Measure(
        "lowest trust share of an honest trainer", "%", _of_trainers("trust_share", lambda name: not name, min)
    ),
    "stopped": Measure("chains that stopped early", "%", _of_chain(lambda trial, _: _PERCENT * trial.has_stopped)),
    "warned": Measure("runs that end with a notice", "%", _of_record("warned", _PERCENT)),
    "mistake_found": Measure("runs in which the mistaken site stands out", "%", _of_record("mistake_found", _PERCENT)),
    "healthy_named": Measure("runs in which a healthy site stands out", "%", _of_record("healthy_named", _PERCENT)),
    "evidence": Measure("keys convicted", "", _of_record("evidence")),
    "found": Measure("private data found", "%", _of_leakage("found")),
    "guessed": Measure("found by guessing", "%", _of_leakage("guessed")),
    "advantage": Measure("more than guessing", _POINTS, _of_leakage("found", "guessed")),
    "seconds": Measure("processor time", "s", lambda trial, _: trial.seconds, timed=True),
    "seconds_per_round": Measure("processor time a round", "s", _per_round(lambda trial: trial.seconds), timed=True),
    "memory_mib": Measure("most memory", "MiB", _ratio(lambda trial: trial.memory_bytes, lambda _: 2**20), timed=True),
}


MAX_FOLLOWED = 20
"""With more trainers than this, a record does not list each trainer's trust by round."""
_DIGITS = 6
_ROUND_NAMES = (
    "height",
    "virtual_ms",
    "closing",
    "test_accuracy",
    "test_loss",
    "metric",
    "loss",
    "accepted",
    "rejected",
    "unused",
    "payload_bytes",
    "log_bytes",
    "mean_staleness",
    "max_staleness",
    "awake",
    "late",
    "lost",
    "trainer_bytes",
)
_TRAINER_NAMES = ("examples", "training_ms", "trust_share", "mean_weight", "accepted", "rejected", "late", "attack")


class TrustRecorder(Observer):
    """Records each trainer's share of all trust after each round. It is 0 while the trainer is no member."""

    def __init__(self, num_trainers: int) -> None:
        num_followed = num_trainers if num_trainers <= MAX_FOLLOWED else 0
        self.shares: list[list[float]] = [[] for _ in range(num_followed)]

    def on_round(self, report: RoundReport) -> None:
        """Record a round."""
        for index, shares in enumerate(self.shares):
            trainer = report.trainers.get(index)
            shares.append(0.0 if trainer is None else round(trainer.trust_share, _DIGITS))


LEAKAGE_MEASURES = ("found", "guessed", "advantage")


def measure(text: str, centralised: str | None, leakage: str | None, data_directory: Path | None) -> Record:
    """Run a trial and return its record.

    Args:
        text: The trial's whole scenario, as YAML.
        centralised: How to train without a chain, as in ``Point``, or None to run the chain.
        leakage: The name of a privacy attack on the finished chain, or None.
        data_directory: Where this machine stores data sets.

    Raises:
        UsageError: If the simulation is invalid.
        DataError: If data is missing.
        VerificationError: If the finished chain is invalid.
    """
    simulation = read_simulation("trial.yaml", text, data_directory=data_directory)
    workload = get_workload(simulation.settings.task)

    if centralised == "per_site":
        return measure_sites_alone(simulation, workload)
    if centralised is not None:
        return measure_central(simulation, workload, centralised)
    if leakage is None:
        return measure_simulation(simulation, workload)

    # Each attacker reads the stored chain, as the real party would.
    with TemporaryDirectory(prefix="flobc-trial-") as folder:
        record = measure_simulation(simulation, workload, Path(folder))
        prepared = prepare_simulation(simulation, workload)
        shards = _load_shards(simulation.settings, workload)
        record["leakage"] = attack_chain(Path(folder), prepared, shards, simulation.settings.seed, leakage)
    return record


def _load_shards(settings: ResolvedSettings, workload: Workload) -> Shards:
    shards = open_learners(settings, workload).loaded
    if shards is None:
        raise UsageError(f"{workload.name} reads its data itself, so it has no baselines and no privacy attacks.")
    return shards


def measure_simulation(simulation: SimulationSpec, workload: Workload, directory: Path | None = None) -> Record:
    """Run a simulation to its end and return its record. A chain that stops early is a valid result too.

    The chain is kept in ``directory``, or else in memory.
    """
    recorder = TrustRecorder(simulation.settings.trainers)
    result, stop_reason = run_trial(simulation, workload, directory=directory, observer=recorder)
    result.verify(full=False)

    if not stop_reason:
        status = "finished"
    elif result.virtual_ms >= simulation.scenario.run.time_limit:
        status = "time over"
    else:
        status = "stopped"  # no node could continue

    prepared = result.prepared
    vector = result.stores.models.get(result.state.head.header.model)
    attackers = {prepared.trainers[index].public_key for index in result.attacks}
    traffic = compute_traffic(prepared.genesis, len(prepared.genesis.validators))
    site_accuracies = None if vector is None or result.shards is None else result.shards.measure_sites(vector)

    return {
        **_describe_chain(result, recorder),
        "bits_per_parameter": traffic.bits_per_parameter,
        "status": status,
        "reason": stop_reason,
        "backdoor": None if vector is None else measure_backdoor(simulation, result.learners.test, vector),
        "worst_site": find_worst_site(simulation, result.site_nodes, site_accuracies),
        "evidence": len(result.state.core.convicted),
        **measure_notices(result.state, result.stores, result.site_nodes, workload.row_task, attackers),
    }


def measure_notices(
    state: ChainState, stores: Stores, sites: Sequence[SiteNodes], task: Task | None, attackers: set[bytes]
) -> Record:
    """Return the entries of a trial's record that say whether the chain's notices point at the right sites.

    A site stands out if a notice names it, or if the table of sites has a finding for it. A task that simulates a
    mistake names the affected site in ``mistaken_site``. All other sites that do not attack are healthy.

    Returns:
        ``warned``: whether the chain ends with any notice. ``mistake_found``: whether the mistaken site stands out,
        or None if there is no such site. ``healthy_named``: whether a healthy site stands out.
    """
    blocks = (stores.blocks.get(height) for height in range(1, state.height + 1))
    watch = NoticeWatch(state.genesis.params, filter(None, blocks), sites)
    notices = watch.list_notices() + compute_attendance(state.params, state.core).list_notices()

    conspicuous_keys = {key for notice in notices for key in notice.parties}
    table = watch.build_table()
    if table is not None:
        conspicuous_keys |= {bytes.fromhex(row.trainer) for row in table.rows if row.finding}

    mistaken_keys = {site.trainer for site in sites if site.name == getattr(task, "mistaken_site", None)}
    return {
        "warned": bool(notices),
        "mistake_found": (mistaken_keys <= conspicuous_keys) if mistaken_keys else None,
        "healthy_named": bool(conspicuous_keys - mistaken_keys - attackers),
    }


def _describe_chain(result: RunResult, recorder: TrustRecorder) -> Record:
    """Return the entries of a trial's record that describe the chain: its head, and columns on rounds and trainers."""
    rounds = list_rounds(result)
    trainers = result.trainers
    first_test = result.tests.get(0)
    treatments = {decision.treatment for block in result.blocks for decision in block.accepted}

    lost_by_height = Counter(update.height for update in result.undecided_updates if update.reason != "open")
    for row in rounds:
        row["lost"] = lost_by_height[row["height"]]
        row["trainer_bytes"] = result.trainer_bytes[row["height"]] / len(trainers)

    return {
        "version": __version__,
        "head": result.state.head_digest.hex(),
        "height": result.state.height,
        "virtual_ms": result.virtual_ms,
        "network_bytes": result.network_bytes,
        "deviations": result.deviations,
        "has_nominal_weights": not treatments.isdisjoint((Treatment.PER_COORDINATE, Treatment.UNDISCLOSED)),
        "rounds": {name: [_get_rounded_value(row, name) for row in rounds] for name in _ROUND_NAMES},
        "trainers": {name: [_get_rounded_value(row, name) for row in trainers] for name in _TRAINER_NAMES},
        "trust": recorder.shares,
        "first_accuracy": None if first_test is None else first_test.accuracy,
    }


def _get_rounded_value(row: dict[str, Any], name: str) -> Any:
    value = row[name]
    return round(value, _DIGITS) if isinstance(value, float) else value


def find_worst_site(
    simulation: SimulationSpec, site_nodes: Sequence[SiteNodes], accuracies: list[float] | None
) -> float | None:
    """Return the lowest accuracy of ``Shards.measure_sites`` among the honest trainers, or None if there is none."""
    attackers = build_attacks(simulation.settings, [site.name for site in site_nodes])
    sites = enumerate(accuracies or ())
    honest_accuracies = [accuracy for index, accuracy in sites if index not in attackers and not math.isnan(accuracy)]
    return round(min(honest_accuracies), _DIGITS) if honest_accuracies else None


def measure_backdoor(simulation: SimulationSpec, test: Learner, vector: Vector) -> float | None:
    """Return the share of marked test examples that the last model assigns to the backdoor's target class.

    Without a backdoor, return None.
    """
    attacks = (spec.attack for spec in read_attacks(simulation.settings))
    attack = next((item for item in attacks if isinstance(item, Backdoor)), None)
    if attack is None:
        return None
    return round(
        test.with_examples(attack.build_probe(require_examples(test.examples))).evaluate(vector).accuracy, _DIGITS
    )


def measure_central(simulation: SimulationSpec, workload: Workload, kind: str) -> Record:
    """Train one model on all shards together, without a chain, and return the trial's record.

    Args:
        simulation: The scenario, from which the data and the amount of training are taken.
        workload: What to train.
        kind: ``kept`` trains in one call, so that the optimizer keeps its state. ``restarted`` trains and tests once
            per round. ``best`` keeps the model with the lowest validation loss.
    """
    settings = simulation.settings
    prepared = prepare_simulation(simulation, workload)
    shards = _load_shards(settings, workload)
    task = shards.task
    distinct_shards = 1 if settings.partition == "shared" else settings.trainers
    examples = concatenate([shards.trainers[index] for index in range(min(distinct_shards, len(shards.trainers)))])

    # An optimizer keeps its state only within one call of ``train``.
    rounds_per_call = settings.rounds if kind == "kept" else 1
    training = _scale_training(prepared.settings.training, rounds_per_call, settings.trainers)
    settings_by_call = [training.at_round(height) for height in range(0, settings.rounds, rounds_per_call)]

    vector = prepared.initial_model
    if kind == "best":
        vector = train_alone(task, vector, examples, concatenate(list(shards.validators)), settings_by_call)
        tests = [task.evaluate(vector, shards.test)]
    else:
        tests = []
        calls = [(each, derive_seed(settings.seed, "central", call)) for call, each in enumerate(settings_by_call)]
        for vector in iterate_models_alone(task, prepared.initial_model, examples, calls):
            tests.append(task.evaluate(vector, shards.test))

    columns = {"test_accuracy": [test.accuracy for test in tests], "test_loss": [test.loss for test in tests]}
    site_nodes = list_sites(prepared, shards)
    return _describe_without_chain(simulation, site_nodes, columns, shards.measure_sites(vector))


def _scale_training(training: TrainSettings, rounds: int, trainers: int) -> TrainSettings:
    """Return settings for as much work as all trainers do in these rounds. An epoch already covers all shards."""
    return dataclasses.replace(
        training,
        epochs=None if training.epochs is None else training.epochs * rounds,
        steps=None if training.steps is None else training.steps * rounds * trainers,
    )


def measure_sites_alone(simulation: SimulationSpec, workload: Workload) -> Record:
    """Let each site train and test its own model, without a chain, and return the trial's record.

    The record's test accuracy is the mean over the sites, weighted by their numbers of training examples. A site
    without test examples is not in the mean.

    Raises:
        UsageError: If a site has no validation data of its own, or the test data cannot be divided by site.
    """
    settings = simulation.settings
    if settings.validator_partition != BY_SITE:
        raise UsageError(f"A site alone needs its own validation data; set data.validator_partition to {BY_SITE}.")

    prepared = prepare_simulation(simulation, workload)
    shards = _load_shards(settings, workload)
    task = shards.task
    settings_by_round = [prepared.settings.training.at_round(height) for height in range(settings.rounds)]

    accuracies = []
    for site in range(settings.trainers):
        vector = train_alone(
            task, prepared.initial_model, shards.trainers[site], shards.validators[site], settings_by_round
        )
        accuracy_at_each_site = shards.measure_sites(vector)
        if accuracy_at_each_site is None:
            raise UsageError(
                "A site alone is tested on its own kind of data; give the test set all groups and classes."
            )
        accuracies.append(accuracy_at_each_site[site])

    sizes = {site: len(shards.trainers[site]) for site, accuracy in enumerate(accuracies) if not math.isnan(accuracy)}
    mean = statistics.fmean([accuracies[site] for site in sizes], list(sizes.values())) if sizes else math.nan
    return _describe_without_chain(simulation, list_sites(prepared, shards), {"test_accuracy": [mean]}, accuracies)


def _describe_without_chain(
    simulation: SimulationSpec,
    site_nodes: Sequence[SiteNodes],
    columns: dict[str, list[float]],
    site_accuracies: list[float] | None,
) -> Record:
    """Return the record of a trial that trained without a chain. It has no virtual time, trainers or trust.

    Args:
        simulation: The trial's scenario.
        site_nodes: The names and keys of the sites, to tell which of them attack.
        columns: The test results by name, each with one value for each of the last rounds.
        site_accuracies: The accuracy at each site, or None if the test set cannot be divided by site.
    """
    last_height = simulation.settings.rounds
    num_tests = len(columns["test_accuracy"])

    return {
        "version": __version__,
        "status": "finished",
        "reason": "",
        "head": "",
        "height": last_height,
        "virtual_ms": 0,
        "rounds": {
            "height": list(range(last_height - num_tests + 1, last_height + 1)),
            "virtual_ms": [0] * num_tests,
            **{name: [round(value, _DIGITS) for value in values] for name, values in columns.items()},
        },
        "trainers": {name: [] for name in _TRAINER_NAMES},
        "trust": [],
        "worst_site": find_worst_site(simulation, site_nodes, site_accuracies),
    }
