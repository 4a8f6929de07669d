"""Measure what searched attacks cost under the default rules, and whom the notices name.

It needs Fashion-MNIST and the extra ``operator``. Each part takes some minutes. Seeds below 1600 were used for tuning.
"""

import argparse
import itertools
import json
import statistics
import tempfile
from collections import defaultdict
from typing import Any

import flobc
from flobc.analysis.lost_weight import read_update_shares
from flobc.analysis.problem_notices import NoticeWatch
from flobc.learning.tasks.registry import get_workload
from flobc.research.attacks.adaptive import Adaptive
from flobc.research.experiments.attack_search.runs import LAST_ROUNDS, Outcome, Run, Simulator
from flobc.research.simulation.run_result import RunResult
from flobc.research.simulation.runner import run_trial
from flobc.research.simulation.scenario_loader import read_simulation

SEARCH_SEED = 1601
NOTICE_SEEDS = range(1601, 1621)
ATTACKS_PER_SEED = 4
SPOILED_POINTS = 10
FINE_TUNING: dict[str, Any] = {
    "run": {
        "task": "bench.support.small_adapter:task",
        "trainers": 6,
        "validators": 4,
        "rounds": 10,
        "encryption": False,
    },
    "data": {"partition": "dirichlet:0.5"},
}
FEW_CLASSES = {
    "run": {"task": "fashion-mnist:small", "trainers": 10, "validators": 4, "rounds": 20, "encryption": False},
    "training": {"steps": 8, "batch_size": 32},
    "data": {"partition": "label:2", "validator_partition": "label:3"},
}
SEARCHES = {"fine-tuning": (FINE_TUNING, "34%", "25%"), "liar": (FEW_CLASSES, "30%", "25%")}
"""Each chain, with its shares of attackers and of lying validators."""

HONEST_ROUNDS = 300
HONEST_VALIDATORS = (1, 2, 4, 4)
"""Each honest chain runs with each of these numbers of validators. The repeated 4 gets a second seed."""
SGD = {"optimizer": "sgd", "learning_rate": 0.2, "steps": 4}
SMALL_SHARDS = {"run": {"task": "digits:mlp", "trainers": 10}, "attacks": {"trainers": ["absent@[4,5,6,7,8,9]"]}}
LARGE_SHARDS = {"run": {"task": "fashion-mnist:small", "trainers": 4}, "training": {"steps": 8, "batch_size": 32}}
HONEST_CHAINS: dict[str, dict[str, Any]] = {
    "small shards, Adam": SMALL_SHARDS,
    "small shards, SGD": SMALL_SHARDS | {"training": SGD},
    "large shards": LARGE_SHARDS,
    "large shards, own mix of labels": LARGE_SHARDS | {"data": {"partition": "dirichlet:0.5"}},
    "late joiners": {
        "run": {"task": "digits:mlp", "trainers": 6, "admission": "open"},
        "training": SGD,
        "churn": {"events": [{"at": "100s", "what": "join", "trainers": [4, 5]}]},
    },
}


def search(part: str, trials: int, seeds: int) -> None:
    """Print the worst attack that the search finds."""
    chain, attackers, liars = SEARCHES[part]
    with tempfile.TemporaryDirectory() as out:
        found = flobc.search_attacks(
            chain, out=out, attackers=attackers, lying_validators=liars, trials=trials, seeds=seeds, seed=SEARCH_SEED
        )

    worst = max(row["lost"] for row in found.trials)
    print(f"{found.lost:.1f} points lost with {seeds} other seeds, and {worst:.1f} in the worst trial")
    print(found.attack, found.validator_attack)


def compute_accuracy(outcome: Outcome) -> float:
    """Return the accuracy by which a search judges a run, in percent."""
    return 100 * statistics.mean(test["accuracy"] for test in outcome.tests[-LAST_ROUNDS:])


def list_named(outcome: Outcome) -> set[int]:
    """Return the trainers with the notice ``lost_weight`` or ``slowed``."""
    return {number for number in range(6) if f"The updates of trainer-{number} " in " ".join(outcome.notices)}


def count_notices() -> None:
    """Print how many honest and spoiled fine-tunings get such a notice. The search's known attacks take turns."""
    simulator = Simulator(json.dumps(FINE_TUNING), None)
    attacks = itertools.cycle(Adaptive.search_starts)

    honest = 0
    spoiled = []
    for seed in NOTICE_SEEDS:
        plain = flobc.run(**FINE_TUNING["run"], **FINE_TUNING["data"], seed=seed, workers=1)
        honest += any(row["kind"] in ("lost_weight", "slowed") for row in plain.notices)

        baseline = compute_accuracy(simulator.simulate(Run("absent@0.34", "", seed, has_curve=False)))
        for options in itertools.islice(attacks, ATTACKS_PER_SEED):
            attack = "adaptive:" + ",".join(f"{name}={value}".lower() for name, value in options.items())
            outcome = simulator.simulate(Run(f"{attack}@0.34", "", seed, has_curve=False))
            lost = baseline - compute_accuracy(outcome)
            if lost >= SPOILED_POINTS:
                spoiled.append(list_named(outcome))
                print(f"seed {seed}, {attack}: {lost:.0f} points lost, named {sorted(spoiled[-1])}", flush=True)

    print(f"The notices name exactly the attackers in {spoiled.count({4, 5})} of {len(spoiled)} spoiled runs.")
    print(f"They appear in {honest} of {len(NOTICE_SEEDS)} honest runs.")


def list_accused(result: RunResult) -> set[bytes]:
    """Return the keys of the trainers that a notice has named at any point of a run."""
    watch = NoticeWatch(result.prepared.genesis.params)
    accused: set[bytes] = set()
    for block in result.blocks:
        watch.add(block)
        accused.update(key for notice in watch.list_notices() for key in notice.parties)
    return accused


def compute_smallest_share(result: RunResult) -> float:
    """Return the smallest part of its due share that any trainer got in the second half of a run."""
    due_shares: dict[bytes, float] = defaultdict(float)
    real_shares: dict[bytes, float] = defaultdict(float)
    for block in result.blocks[len(result.blocks) // 2 :]:
        for trainer, update in read_update_shares(result.prepared.genesis.params.weights, block).items():
            due_shares[trainer] += update.due
            real_shares[trainer] += update.real
    return min(real_shares[trainer] / due_shares[trainer] for trainer in due_shares)


def run_honest_chains() -> None:
    """Run long chains without an attacker, and print whether a trainer was ever accused or lost its share."""
    combinations = itertools.product(HONEST_VALIDATORS, HONEST_CHAINS)
    for seed, (validators, name) in zip(NOTICE_SEEDS, combinations, strict=True):
        chain = HONEST_CHAINS[name]
        run = chain["run"] | {"validators": validators, "rounds": HONEST_ROUNDS, "seed": seed, "encryption": False}
        simulation = read_simulation(name, json.dumps(chain | {"run": run}))
        result, _ = run_trial(simulation, get_workload(simulation.settings.task), tests_from=HONEST_ROUNDS)

        passes = statistics.mean(len(block.body.passes) for block in result.blocks)
        print(
            f"{name}, {validators} validators, seed {seed}: {len(result.blocks)} rounds of {passes:.2f} passes, "
            f"{len(list_accused(result))} accused, smallest share {compute_smallest_share(result):.2f}",
            flush=True,
        )


def main() -> None:
    """Run one part."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("part", choices=("honest", "notices", *SEARCHES))
    parser.add_argument("--trials", type=int, default=100, help="attacks that a search tries")
    parser.add_argument("--seeds", type=int, default=3, help="other seeds with which it repeats the worst")
    options = parser.parse_args()

    if options.part == "honest":
        run_honest_chains()
    elif options.part == "notices":
        count_notices()
    else:
        search(options.part, options.trials, options.seeds)


if __name__ == "__main__":
    main()
