"""Measure what scores are worth if validators see only the sums of small random groups of updates.

Each round, the trainers are divided into random groups. Validators score the mean of a group, and all its members get
this score. A group of one trainer is today's protocol, with the same rules for scores, trust, weights and aggregation.
Only the messages are left out: each round, all updates arrive, and all validators are honest.

``silent`` is an attack of this study: the attackers take part in their groups, but never publish what is needed to open
the sum. So all updates of such a group are lost.

Some runs use *adapted* rules, because a sum hides a long update, and dilutes a bad score. In these runs, the norm bound
is tighter, and trust changes faster.
"""

from __future__ import annotations

import dataclasses
import math
import statistics
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field
from functools import cached_property
from itertools import pairwise

import numpy as np

from bench.study_cells import Record, format_columns
from bench.study_runs import compute_settings_digest
from flobc.chain.genesis import build_federation
from flobc.chain.node_shards import build_shards
from flobc.config.parameters import change_settings
from flobc.config.run_settings import RunSettings, get_preset
from flobc.learning.attacks import Attack, parse_attack
from flobc.learning.attacks.poisoning import AttackerKnowledge, OmniscientAttack
from flobc.learning.batched_task import judge_many, train_many
from flobc.learning.model_spec import build_layout
from flobc.learning.pytorch.determinism import one_thread
from flobc.learning.task import Vector
from flobc.learning.tasks import get_task
from flobc.node.aggregation import build_rule
from flobc.node.learning_engine import to_micros
from flobc.node.seeds import derive_bits, derive_seed
from flobc.numerics.aggregation_rules import apply_rule
from flobc.numerics.vectors import build_candidate
from flobc.protocol.individual_scoring import compute_score
from flobc.protocol.parameter_fields import PPM, compute_lower_median
from flobc.protocol.params import ChainParams
from flobc.protocol.trust import Scored, Standing, compute_weights
from flobc.protocol.trust_policies import admit_genesis, credit, effective_trust

TASK = "digits:mlp"
SHARDING = "dirichlet:0.5"
ROUNDS = 25
LAST = 5
VALIDATORS = 4
SIZES = (1, 2, 3, 5)
TRAINERS = (10, 30)
ATTACKERS = (1, 2, 3)
NONE = ""
SILENT = "silent"
ATTACKS = (NONE, "sign_flip", "scaling:factor=3", "scaling", "alie:z=1.5", "free_rider", "gaussian:std=10", SILENT)
ADAPTED_ATTACKS = ("sign_flip", "scaling:factor=3", "scaling", "gaussian:std=10")
ADAPTED_NORM_FACTOR = 1_500_000
CLEAR = 0.95
"""Attackers are recognised when this share of all pairs of an attacker and an honest trainer is in the right order."""
_DISCOUNT_ONE = 1 << 16
_NORM_ONE = 1 << 24
SCORED_ALONE = {"scoring": "alone", "weight_by": "equal", "max_weight": 500_000, "server_optimizer": "none"}


@dataclass(frozen=True)
class GroupCell:
    """One run. The trainers with the highest numbers attack."""

    task: str
    rounds: int
    trainers: int
    attackers: int
    attack: str
    size: int
    seed: int
    adapted: bool = False

    def build_settings(self) -> RunSettings:
        """Return settings without the attack, which this study applies itself. Each sum is scored alone."""
        preset = change_settings(get_preset("default"), SCORED_ALONE)
        sizes = {"trainers": self.trainers, "validators": VALIDATORS, "rounds": self.rounds}
        params = self._adapt(preset.params) if self.adapted else preset.params
        return dataclasses.replace(preset, task=self.task, seed=self.seed, partition=SHARDING, params=params, **sizes)

    def _adapt(self, params: ChainParams) -> ChainParams:
        trust = dataclasses.replace(params.trust, rate_ppm=params.trust.rate_ppm * self.size)
        aggregation = dataclasses.replace(params.aggregation, norm_factor_ppm=ADAPTED_NORM_FACTOR)
        return dataclasses.replace(params, trust=trust, aggregation=aggregation)

    def describe(self) -> Record:
        """Return everything that the result depends on, as JSON data."""
        return {"study": "groups", "settings": compute_settings_digest(self.build_settings()), **asdict(self)}


def list_cells(task: str, rounds: int, seeds: Sequence[int]) -> list[GroupCell]:
    """Return a cell for each attack by three trainers, and for sign flips by fewer, with all group sizes and seeds."""
    kinds = [("sign_flip", attackers, False) for attackers in ATTACKERS[:-1]]
    kinds += [(attack, ATTACKERS[-1] if attack else 0, False) for attack in ATTACKS]
    kinds += [(attack, ATTACKERS[-1], True) for attack in ADAPTED_ATTACKS]
    return [
        GroupCell(task, rounds, trainers, attackers, attack, size, seed, adapted)
        for seed in seeds
        for trainers in TRAINERS
        for attack, attackers, adapted in kinds
        for size in SIZES
        if size > 1 or not adapted
    ]


def draw_groups(trainers: int, size: int, *labels: object) -> list[list[int]]:
    """Divide the trainers into random groups of at least ``size``. ``labels`` stand for the parent block's digest."""
    order = sorted(range(trainers), key=lambda index: derive_bits(0, "groups", *labels, index))
    count = max(1, trainers // size)
    borders = [trainers * group // count for group in range(count + 1)]
    return [order[start:stop] for start, stop in pairwise(borders)]


@dataclass
class GroupedTraining:
    """A federation whose validators see only the sums of groups."""

    cell: GroupCell
    bound: int = 0
    history: dict[str, list[float]] = field(
        default_factory=lambda: {"accuracy": [], "order": [], "trust": [], "lost": []}
    )

    def __post_init__(self) -> None:
        settings = self.cell.build_settings()
        self.task = get_task(self.cell.task)
        self.federation = build_federation(settings, self.task)
        self.params = settings.params
        self.layout = build_layout(self.federation.genesis.model)
        self.model = self.federation.initial_model
        self.last_step = np.zeros_like(self.model)
        self.keys = [identity.public_key for identity in self.federation.trainers]
        self.trust = admit_genesis(self.params.trust, self.keys)
        self.honest = range(self.cell.trainers - self.cell.attackers)
        shards = build_shards(settings, self.task)
        self.validators = list(shards.validators)
        self.test = shards.test
        self.shards = list(shards.trainers)
        for index in range(len(self.honest), self.cell.trainers):
            self.shards[index] = self.attack.poison_examples(self.shards[index], self._draw("poison", index))
        self.unit_loss = compute_lower_median([loss for loss, _ in self._report([self.model])[0]])

    @cached_property
    def attack(self) -> Attack:
        """The attack. It changes nothing if the attackers are silent."""
        return Attack() if self.cell.attack in (NONE, SILENT) else parse_attack(self.cell.attack).attack

    def run_round(self, height: int) -> None:
        """Train, score the groups, and compute the next model and the next trust."""
        updates = self._train(height)
        groups = draw_groups(self.cell.trainers, self.cell.size, self.cell.seed, height)
        if self.cell.attack == SILENT:
            groups = [members for members in groups if all(index in self.honest for index in members)]
        means = [np.mean([updates[index] for index in members], axis=0, dtype=np.float32) for members in groups]
        norms = [round(float(np.linalg.norm(mean.astype(np.float64))) * _NORM_ONE) for mean in means]
        scores = [
            score if not self.bound or norm <= self.bound else -PPM
            for score, norm in zip(self._score(means), norms, strict=True)
        ]
        accepted = [score >= -self.params.scoring.accept_tolerance for score in scores]
        weights = self._weigh([members if used else [] for members, used in zip(groups, accepted, strict=True)])
        if any(weights):
            self._move(means, weights, norms)
        results = [
            Scored(self.keys[index], height - 1, score, _DISCOUNT_ONE, fault=False, accepted=used, used=used)
            for members, score, used in zip(groups, scores, accepted, strict=True)
            for index in members
        ]
        self.trust = credit(self.params.trust, self.trust, results, height)
        self._limit_norms(norms, scores, accepted)
        used = {index for members, is_used in zip(groups, accepted, strict=True) if is_used for index in members}
        self._record(1 - len(used.intersection(self.honest)) / len(self.honest))

    def _train(self, height: int) -> list[Vector]:
        seeds = [derive_seed(self.cell.seed, "train", index, height - 1, 0) for index in range(self.cell.trainers)]
        starts = [self.model] * self.cell.trainers
        trained = train_many(self.task, starts, self.shards, self.federation.training, seeds)
        updates = [result.vector - self.model for result in trained]
        known = AttackerKnowledge([updates[index] for index in self.honest], self.cell.attackers, self.last_step)
        for index in range(len(self.honest), self.cell.trainers):
            rng = self._draw("attack", index, height)
            if isinstance(self.attack, OmniscientAttack):
                updates[index] = self.attack.forge(updates[index], known, rng, index)
            else:
                updates[index] = self.attack.poison_update(updates[index], rng, index)
        return updates

    def _draw(self, *labels: object) -> np.random.Generator:
        return np.random.default_rng(derive_seed(self.cell.seed, *labels))

    def _report(self, models: Sequence[Vector]) -> list[list[tuple[int, int]]]:
        """Return, for each model, the (loss, accuracy) that each validator measures."""
        found = [map(to_micros, judge_many(self.task, models, shard)) for shard in self.validators]
        return [list(reports) for reports in zip(*found, strict=True)]

    def _score(self, means: Sequence[Vector]) -> list[int]:
        scoring = self.params.scoring
        candidates = [build_candidate(self.model, mean, self.layout, scoring.probe_shift) for mean in means]
        base, *reports = self._report([self.model, *candidates])
        return [
            compute_lower_median(
                [compute_score(scoring, self.unit_loss, *pair) for pair in zip(base, report, strict=True)]
            )
            for report in reports
        ]

    def _weigh(self, groups: Sequence[Sequence[int]]) -> list[int]:
        """Return the weight of each group: the sum of its members' weights."""
        trust = effective_trust(self.params.trust, self.trust, self.keys)
        standings = [Standing(trust[key], 1) for key in self.keys]
        members = [index for group in groups for index in group]
        weights = compute_weights(self.params.weights, [standings[index] for index in members], standings)
        by_trainer = dict(zip(members, weights, strict=True))
        return [sum(by_trainer[index] for index in group) for group in groups]

    def _move(self, means: Sequence[Vector], weights: Sequence[int], norms: Sequence[int]) -> None:
        used = [at for at, weight in enumerate(weights) if weight]
        result = apply_rule(
            build_rule(self.params.aggregation, len(used)),
            self.model,
            [means[at] for at in used],
            weights=[weights[at] for at in used],
            discounts=[_DISCOUNT_ONE] * len(used),
            norms=[norms[at] for at in used],
            layout=self.layout,
        )
        self.last_step = result.model - self.model
        self.model = result.model

    def _limit_norms(self, norms: Sequence[int], scores: Sequence[int], accepted: Sequence[bool]) -> None:
        """Compute the norm bound of the next round from the sums that were accepted or too long (ROUND-7)."""
        counted = [norm for norm, score, used in zip(norms, scores, accepted, strict=True) if used or score == -PPM]
        if counted:
            median = compute_lower_median(counted)
            self.bound = max(median * self.params.aggregation.norm_factor_ppm // PPM, self.bound // 2, 1)

    def _record(self, lost: float) -> None:
        trust = [self.trust.entries[key].trust for key in self.keys]
        honest = trust[: len(self.honest)]
        attackers = trust[len(self.honest) :]
        pairs = [(bad < good) + (bad == good) / 2 for bad in attackers for good in honest]
        self.history["accuracy"].append(round(self.task.evaluate(self.model, self.test).accuracy, 6))
        self.history["order"].append(round(statistics.fmean(pairs), 4) if pairs else 0.5)
        self.history["trust"].append(round(statistics.fmean(attackers or honest) / statistics.fmean(honest), 4))
        self.history["lost"].append(round(lost, 4))


def measure_cell(cell: GroupCell) -> Record:
    """Run a federation. Return its accuracy, how well trust tells attackers apart, and the honest updates lost."""
    started = time.monotonic()
    run = GroupedTraining(cell)
    with one_thread():  # the model is small, so more threads would only wait for each other
        for height in range(1, cell.rounds + 1):
            run.run_round(height)
    return {**run.history, "seconds": round(time.monotonic() - started, 1)}


def find_first_order(result: Record) -> float:
    """Return the first round in which trust tells attackers from honest trainers, or infinity."""
    return next((height for height, share in enumerate(result["order"], start=1) if share >= CLEAR), math.inf)


MEASURES: dict[str, Callable[[Sequence[Record]], float]] = {
    "test accuracy %, mean of the last rounds": lambda found: (
        100 * statistics.fmean(accuracy for result in found for accuracy in result["accuracy"][-LAST:])
    ),
    "rounds until attackers have the least trust, median": lambda found: statistics.median_high(
        map(find_first_order, found)
    ),
    "trust of attackers, as % of the honest trainers' trust": lambda found: (
        100 * statistics.fmean(share for result in found for share in result["trust"])
    ),
    "rejected or lost updates of honest trainers, %": lambda found: (
        100 * statistics.fmean(share for result in found for share in result["lost"])
    ),
}
"""What the report shows of the runs that differ only in their seeds."""


def report(cells: Sequence[GroupCell], results: Sequence[Record]) -> str:
    """Return a table for each measure, with a line for each attack and a column for each group size."""
    found: dict[tuple[int, int, str, bool], dict[int, list[Record]]] = {}
    for cell, result in zip(cells, results, strict=True):
        line = found.setdefault((cell.trainers, cell.attackers, cell.attack, cell.adapted), {})
        line.setdefault(cell.size, []).append(result)
    tables = []
    for name, measure_runs in MEASURES.items():
        lines = [("trainers, attackers, attack", *(f"groups of {size}" for size in SIZES))]
        for (trainers, attackers, attack, adapted), by_size in sorted(found.items()):
            values = [f"{measure_runs(by_size[size]):.1f}" if size in by_size else "-" for size in SIZES]
            rules = ", adapted" if adapted else ""
            lines.append((f"{trainers}, {attackers}, {attack or 'none'}{rules}", *values))
        tables.append(f"{name}\n{format_columns(lines)}")
    return "\n\n".join(tables)
