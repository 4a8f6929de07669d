"""Measure how much accuracy attacks cost when three of ten trainers attack.

Each attack runs under the default rules, and under plain federated averaging without any defence. Two runs have no
attackers: one with ten honest trainers, and one with only the seven trainers that are also honest in the other runs.
For each seed, an attack's cost is the accuracy that it loses compared with the better of these two runs.

An accuracy is the mean of the last ``LAST`` rounds, because single rounds vary by about a point. Accuracies are in
percent, differences in percentage points.
"""

from __future__ import annotations

import dataclasses
import statistics
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Literal

from bench.study_cells import Record, estimate_mean, format_columns, judge_bar
from bench.study_runs import compute_settings_digest
from flobc.chain.callbacks import Observer, RoundReport
from flobc.chain.genesis import build_federation
from flobc.chain.node_shards import Shards, build_shards
from flobc.chain.run_directory import Stores, build_memory_stores
from flobc.config.run_settings import RunSettings, get_preset
from flobc.learning.attacks import Attack, Backdoor, parse_attack
from flobc.learning.tasks import get_task
from flobc.protocol.params import ChainParams
from flobc.simulation.engine import EngineDeps, SimulationEngine

BAR_POINTS = 2.0
TRAINERS = 10
ATTACKERS = 3
VALIDATORS = 4
TASK = "digits"
SHARDING = "dirichlet:0.5"
ROUNDS = 25
LAST = 5
ATTACKS = (
    "noise_ramp",
    "noise_step",
    "gaussian",
    "sign_flip",
    "sign_flip:factor=3",
    "scaling",
    "label_flip",
    "backdoor",
    "backdoor:boost=3",
    "copycat",
    "free_rider",
    "zero",
    "alie",
    "alie:z=1.5",
    "ipm",
    "ipm:epsilon=1.5",
    "min_max",
    "nan",
)

Rules = Literal["default", "plain"]
RULES: tuple[Rules, ...] = ("default", "plain")
ALL = ""
FEWER = "fewer"


def build_params(rules: Rules) -> ChainParams:
    """Return the chain's parameters. ``plain`` is federated averaging, which accepts every finite update."""
    return get_preset("default" if rules == "default" else "fedavg").params


@dataclass(frozen=True)
class AttackCell:
    """One run.

    ``attack`` is "" for ten honest trainers, and "fewer" for the seven honest trainers without the attackers.
    """

    task: str
    rounds: int
    rules: Rules
    attack: str
    seed: int

    def build_settings(self, data: Path | None) -> RunSettings:
        """Return settings with ten trainers, of which three attack."""
        return dataclasses.replace(
            get_preset("default"),
            task=self.task,
            trainers=TRAINERS,
            validators=VALIDATORS,
            rounds=self.rounds,
            seed=self.seed,
            params=build_params(self.rules),
            partition=SHARDING,
            attacks=() if self.attack in (ALL, FEWER) else (f"{self.attack}@{ATTACKERS / TRAINERS:g}",),
            data_directory=data,
        )

    def describe(self) -> Record:
        """Return everything that the result depends on, as JSON data."""
        settings = compute_settings_digest(self.build_settings(None))
        return {"study": "attacks", "settings": settings, **asdict(self)}


def list_cells(task: str, rounds: int, attacks: Sequence[str], seeds: Sequence[int]) -> list[AttackCell]:
    """Return a cell for each attack and for both runs without attackers, with both sets of rules and all seeds."""
    return [
        AttackCell(task, rounds, rules, attack, seed)
        for rules in RULES
        for attack in (ALL, FEWER, *attacks)
        for seed in seeds
    ]


class Outcomes(Observer):
    """Counts accepted and rejected updates of attackers and of honest trainers, and records the attackers' weight."""

    def __init__(self) -> None:
        self.accepted = {True: 0, False: 0}
        self.rejected = {True: 0, False: 0}
        self.weights: list[float] = []
        self.trust = 0.0

    def on_round(self, report: RoundReport) -> None:
        """Count a block."""
        for trainer in report.trainers:
            attacks = trainer.attack is not None
            self.accepted[attacks] += trainer.outcome == "accepted"
            self.rejected[attacks] += trainer.outcome not in ("accepted", "none", "superseded", "duplicate")
        self.weights.append(sum(trainer.weight_share for trainer in report.trainers if trainer.attack is not None))
        self.trust = sum(trainer.trust_share for trainer in report.trainers if trainer.attack is not None)


def measure_cell(cell: AttackCell, data: Path | None) -> Record:
    """Run a federation. Return its accuracy, and how much influence the attackers had."""
    started = time.monotonic()
    settings = cell.build_settings(data)
    task = get_task(cell.task)
    shards = build_shards(settings, task)
    if cell.attack == FEWER:
        settings = dataclasses.replace(settings, trainers=TRAINERS - ATTACKERS)
        shards = Shards([shards.trainers[index] for index in range(settings.trainers)], shards.validators, shards.test)
    federation = build_federation(settings, task)
    stores = build_memory_stores(federation.genesis, keeps_payloads=False)
    seen = Outcomes()
    run = SimulationEngine(settings, EngineDeps(federation, shards, stores, seen))
    try:
        run.run(settings.rounds)
    finally:
        run.close()
    curve = [test.accuracy for _, test in sorted(run.collector.tests.items())]
    return {
        "accuracy": statistics.fmean(curve[-LAST:]),
        "curve": [round(accuracy, 6) for accuracy in curve],
        "attackers": {
            "accepted": seen.accepted[True],
            "rejected": seen.rejected[True],
            "weight": round(statistics.fmean(seen.weights), 6),
            "trust": round(seen.trust, 6),
        },
        "honest": {"accepted": seen.accepted[False], "rejected": seen.rejected[False]},
        "backdoor": _measure_backdoor(cell, run, stores, shards),
        "seconds": round(time.monotonic() - started, 1),
    }


def _measure_backdoor(cell: AttackCell, run: SimulationEngine, stores: Stores, shards: Shards) -> float | None:
    """Return the share of marked test examples that the last model assigns to the backdoor's target class.

    Runs without attackers are measured too, for comparison.
    """
    attack: Attack = Backdoor() if cell.attack in (ALL, FEWER) else parse_attack(cell.attack).attack
    model = stores.models.get(run.state.head.header.model)
    if not isinstance(attack, Backdoor) or model is None:
        return None
    return get_task(cell.task).evaluate(model, attack.build_probe(shards.test)).accuracy


def report(cells: Sequence[AttackCell], results: Sequence[Record]) -> str:
    """Return one table for each set of rules. It shows the cost of each attack, and how many updates were accepted."""
    found = {(cell.rules, cell.attack, cell.seed): result for cell, result in zip(cells, results, strict=True)}
    attacks = list(dict.fromkeys(cell.attack for cell in cells))
    seeds = list(dict.fromkeys(cell.seed for cell in cells))
    tables = []
    for rules in RULES:
        lines = [("attack", "accuracy %", "cost", "worst seed", "in", "out", "weight %", "honest out", "backdoor %")]
        for attack in attacks:
            lines.append(_format_line(rules, attack, found, seeds))
        tables.append(f"{rules}\n{format_columns(lines)}\n{_judge(rules, attacks, found, seeds)}")
    return "\n\n".join(tables)


Found = dict[tuple[Rules, str, int], Record]


def compute_costs(rules: Rules, attack: str, found: Found, seeds: Sequence[int]) -> list[float]:
    """Return the cost of an attack in percentage points, for each seed.

    The cost is the difference from the better of the two default runs without attackers.
    """
    return [
        100
        * (
            max(found["default", quiet, seed]["accuracy"] for quiet in (ALL, FEWER))
            - found[rules, attack, seed]["accuracy"]
        )
        for seed in seeds
    ]


def _format_line(rules: Rules, attack: str, found: Found, seeds: Sequence[int]) -> tuple[str, ...]:
    name = {ALL: "nobody, ten honest", FEWER: "nobody, seven honest"}.get(attack, attack)
    runs = [found[rules, attack, seed] for seed in seeds]
    costs = compute_costs(rules, attack, found, seeds)
    counts = [statistics.fmean(run["attackers"][key] for run in runs) for key in ("accepted", "rejected")]
    weight = statistics.fmean(100 * run["attackers"]["weight"] for run in runs)
    success = [100 * run["backdoor"] for run in runs if run["backdoor"] is not None]
    return (
        name,
        str(estimate_mean([100 * run["accuracy"] for run in runs])),
        f"{statistics.fmean(costs):.2f}",
        f"{max(costs):.2f}",
        *(f"{count:.1f}" for count in counts),
        f"{weight:.1f}",
        f"{statistics.fmean(run['honest']['rejected'] for run in runs):.1f}",
        f"{statistics.fmean(success):.1f}" if success else "-",
    )


def _judge(rules: Rules, attacks: Sequence[str], found: Found, seeds: Sequence[int]) -> str:
    costs = {
        attack: estimate_mean(compute_costs(rules, attack, found, seeds))
        for attack in attacks
        if attack not in (ALL, FEWER)
    }
    dearest = max(costs, key=lambda attack: costs[attack].mean)
    return f"dearest: {dearest}, {costs[dearest]} points; {judge_bar(costs[dearest], BAR_POINTS)}"
