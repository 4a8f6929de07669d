"""Measure what cheats and saboteurs earn in the contribution statement, as a multiple of an honest trainer's reward.

One of six trainers follows each strategy in turn. The row ``honest`` shows what the same trainer earns honestly. With
non-IID data, this can be far from 1, so a changed update is also compared with it. A cheat without data sends its
vector with the length of an honest update, because no other length would earn more.
"""

import argparse
import logging
import statistics
from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

import numpy as np

from flobc import Attack, AttackContext, OmniscientAttack, run
from flobc.chain.machine_info import describe_machine
from flobc.learning.task_api.task import Vector
from flobc.numerics.sketches import Sketcher, remove_span

STRATEGIES = {
    "honest": "scaling:factor=1",
    "zeros": "zero",
    "noise": "bench.cheats:Public:formula=noise",
    "last-step": "bench.cheats:Public:formula=last",
    "difference-of-steps": "bench.cheats:Public:formula=difference",
    "extrapolation": "bench.cheats:Public:formula=extrapolation",
    "reversed-fifth-step": "bench.cheats:Public:formula=fifth",
    "reversed-tenth-step": "bench.cheats:Public:formula=tenth",
    "all-steps": "bench.cheats:Public:formula=all",
    "scaled-weights": "bench.cheats:Public:formula=weights",
    "reversed-signs": "bench.cheats:Public:formula=signs",
    "replay": "bench.cheats:Replay",
    "common-examples": "bench.cheats:Common",
    "common-examples-longer": "bench.cheats:Common:steps=24",
    "common-examples-shorter": "bench.cheats:Common:steps=2",
    "common-examples-new-part": "bench.cheats:NewPart:common=1",
    "common-examples-new-part-reversed": "bench.cheats:NewPart:common=-1",
    "own-new-part": "bench.cheats:NewPart",
    "times-2": "scaling:factor=2",
    "times-3": "scaling:factor=3",
    "times-10": "scaling:factor=10",
    "times-0.01": "scaling:factor=0.01",
    "sign-flip": "sign_flip",
    "label-flip": "label_flip",
    "sign-flip-every-third": "bench.cheats:OnOff:period=3",
    "sign-flip-every-eighth": "bench.cheats:OnOff:period=8",
}


def match_length(vector: Vector, honest_update: Vector) -> Vector:
    """Return ``vector`` with the length of an honest update, or zeros."""
    return vector * (np.linalg.norm(honest_update) / (np.linalg.norm(vector) or 1))


@dataclass
class Public(Attack):
    """Computes its update from the chain's models."""

    formula: str = "last"
    models: list[Vector] = field(default_factory=list, init=False)

    def poison_update(self, context: AttackContext) -> Vector:
        self.models.append(context.model.copy())

        # The formulas look back up to ten steps. Copies of the first model make the steps before it zero.
        padded_models = [self.models[0]] * 10 + self.models
        steps = np.diff(padded_models[-11:], axis=0)

        vector_by_formula = {
            "noise": context.rng.standard_normal(len(context.model), np.float32),
            "last": steps[-1],
            "difference": steps[-1] - steps[-2],
            "extrapolation": 2 * steps[-1] - steps[-2],
            "fifth": -steps[-5],
            "tenth": -steps[-10],
            "all": context.model - self.models[0],
            "weights": context.model,
            "signs": -np.sign(steps[-1]),
        }
        return match_length(vector_by_formula[self.formula], context.delta)


@dataclass
class Replay(OmniscientAttack):
    """Sends an update that another trainer sent in the round before. This needs a chain without encryption."""

    updates: list[Vector] = field(default_factory=list, init=False)

    def poison_update(self, context: AttackContext) -> Vector:
        self.updates.append(context.vectors[context.rng.integers(len(context.vectors))].copy())
        if len(self.updates) == 1:
            return np.zeros_like(context.delta)
        return match_length(self.updates[-2], context.delta)


@dataclass
class Common(Attack):
    """Trains on the common examples, with the chain's settings or another number of steps."""

    steps: int = 0

    def poison_update(self, context: AttackContext) -> Vector:
        update = context.train(context.model, context.common_examples, steps=self.steps or context.settings.steps)
        return match_length(update - context.model, context.delta)


@dataclass
class NewPart(Attack):
    """Removes the public directions from its update, and restores the length.

    With ``common`` = 1 or -1, the update is that of a longer training on the common examples, times this sign.
    """

    common: int = 0
    models: list[Vector] = field(default_factory=list, init=False)

    def poison_update(self, context: AttackContext) -> Vector:
        self.models.append(context.model.copy())

        # Validators count the last four steps of the chain as public, and the sum of all earlier ones.
        chain_steps = np.diff([self.models[0], *self.models[-5:]], axis=0)
        common_update = context.train(context.model, context.common_examples) - context.model
        public_directions = [context.model, common_update, *chain_steps]

        update = context.delta
        if self.common:
            longer_update = context.train(context.model, context.common_examples, steps=24) - context.model
            update = self.common * longer_update

        sketcher = Sketcher([len(update)], seed=0)  # exact, because the model is small
        new_part = remove_span(sketcher.sketch(update), [sketcher.sketch(vector) for vector in public_directions])
        return match_length(sketcher.expand(new_part), context.delta)


@dataclass
class OnOff(Attack):
    """Reverses its update in one round of each ``period``."""

    period: int = 3

    def poison_update(self, context: AttackContext) -> Vector:
        return context.delta if context.round % self.period else -context.delta


class Rewards(NamedTuple):
    """Two rewards of a run, as multiples of the honest trainers' mean reward."""

    cheat: float
    poorest_honest: float


def measure(options: argparse.Namespace, attack: str, partition: str, seed: int) -> Rewards:
    """Run a chain in which trainer 0 follows ``attack``, and return the rewards."""
    data_options = {} if options.data_dir is None else {"data_dir": str(options.data_dir)}
    result = run(
        task="fashion-mnist:small",
        attack=f"{attack}@[0]",
        trainers=6,
        validators=4,
        partition=partition,
        rounds=options.rounds,
        steps=8,
        batch_size=32,
        seed=seed,
        workers=1,
        encryption=False,
        **data_options,
    )

    rewards = {row["trainer"]: row["contribution"] for row in result.contribution}
    cheat_reward = rewards.pop(0)
    honest_mean = statistics.fmean(rewards.values())
    return Rewards(cheat=cheat_reward / honest_mean, poorest_honest=min(rewards.values()) / honest_mean)


def show_ratios(ratios: Iterable[float]) -> str:
    return ", ".join(f"{ratio:.2f}" for ratio in ratios)


def print_strategies(options: argparse.Namespace, partition: str) -> None:
    """Print one line for each strategy under this partition, with one number for each seed."""
    cheat_rewards = {}
    for name in dict.fromkeys(["honest", *options.only]):  # "honest" is first, because others are compared with it
        results = [measure(options, STRATEGIES[name], partition, seed) for seed in options.seeds]
        cheat_rewards[name] = np.array([rewards.cheat for rewards in results])

        remarks = f"the poorest honest trainer: {show_ratios(rewards.poorest_honest for rewards in results)}"
        if name.startswith("times-"):
            remarks += f"; divided by the row honest: {show_ratios(cheat_rewards[name] / cheat_rewards['honest'])}"
        print(f"{partition}, {name}: {show_ratios(cheat_rewards[name])} ({remarks})", flush=True)


def main() -> None:
    """Print the rewards of each strategy under each partition of the data."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", nargs="+", choices=STRATEGIES, default=list(STRATEGIES), help="the strategies")
    parser.add_argument("--partitions", nargs="+", default=["iid", "dirichlet:0.5"])
    parser.add_argument("--rounds", type=int, default=16)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1521, 1522])
    parser.add_argument("--data-dir", type=Path, help="the folder that contains Fashion-MNIST")
    options = parser.parse_args()

    logging.disable(logging.WARNING)  # most of these runs end with a notice about the cheat
    print(describe_machine(), flush=True)
    for partition in options.partitions:
        print_strategies(options, partition)


if __name__ == "__main__":
    main()
