"""Compare the contribution statement with exact Shapley values, and check that a free rider ranks last.

The players of a round's game are its scored updates. A coalition's value is the fall of the loss on the pooled
validation data if the model takes the weighted mean of the coalition's updates. The exact Shapley values need 2^n
evaluations per round, and are summed over all rounds. In the ``partial`` game, the weights of a coalition are not
scaled up to the round's total, so a small coalition takes a short step.
"""

import argparse
import math
import statistics
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import numpy as np
from scipy.stats import spearmanr

from flobc import RunSettings, run
from flobc.chain.machine_info import describe_machine
from flobc.chain.model_replay import ModelReplay
from flobc.config.run_parameters import ResolvedSettings
from flobc.learning.task_api.calls import evaluate_many
from flobc.learning.task_api.task import Examples, Vector
from flobc.node.aggregation import UpdateEngine
from flobc.node.payload_encryption import PayloadReader
from flobc.numerics.codecs.chunking import decode_update
from flobc.preparation.data_shards import build_shards
from flobc.protocol.blocks import FACTOR_ONE, Block
from flobc.protocol.trust import WEIGHT_ONE
from flobc.research.simulation.run_result import RunResult

PARTITIONS = ("dirichlet:0.5", "quantity:0.3", "label:2")
GAMES = ("mean", "partial")


def build_settings(options: argparse.Namespace, **parameters: object) -> RunSettings:
    """Return the default settings for the benchmark's task, changed by ``parameters``."""
    common = {"validators": 4, "rounds": options.rounds, "workers": 1}
    if options.data_dir is not None:
        common["data_dir"] = str(options.data_dir)
    return RunSettings(task="fashion-mnist:small", **common | parameters)


def compute_shapley(values: list[float], players: int) -> list[float]:
    """Return each player's Shapley value. ``values`` has each coalition's value at the index of its bit mask."""
    shapley = []
    for player in range(players):
        bit = 1 << player
        without_player = [mask for mask in range(1 << players) if not mask & bit]
        weighted_gains = [
            (values[mask | bit] - values[mask]) / (players * math.comb(players - 1, mask.bit_count()))
            for mask in without_player
        ]
        shapley.append(sum(weighted_gains))
    return shapley


def list_rounds(result: RunResult) -> Iterator[tuple[Block, Vector, list[Vector]]]:
    """Yield each scored block, its parent's model, and its scored updates after discount and clipping."""
    reader = result.open_chain()
    engine = UpdateEngine(reader.genesis, PayloadReader(reader.genesis, reader.keys, reader.secrets))
    replay = ModelReplay(reader)

    parent = np.array(result.prepared.initial_model)
    for block in result.blocks:
        updates = []
        for index in block.body.scored:
            item = block.body.decisions[index]
            chunks = engine.read(reader.payload(item.update))
            update = decode_update(chunks, engine.layout, engine.codec, reader.genesis.model.chunk_size).update
            updates.append(update * np.float32(item.discount * item.clip / FACTOR_ONE**2))
        if updates:
            yield block, parent, updates

        replay.advance(block)
        parent = np.array(replay.vectors[block.header.model])


def measure_exact(result: RunResult, settings: ResolvedSettings) -> dict[str, Counter[bytes]]:
    """Return each trainer's exact Shapley values, summed over all rounds, for each game."""
    task = result.prepared.workload.row_task
    shards = list(build_shards(settings, task).validators)
    features = np.concatenate([shard.features for shard in shards])
    pooled = Examples(features, np.concatenate([shard.labels for shard in shards]))

    totals: dict[str, Counter[bytes]] = {game: Counter() for game in GAMES}
    for block, parent, updates in list_rounds(result):
        indices = block.body.scored
        weights = np.array([max(block.body.decisions[index].weight, 1) for index in indices]) / WEIGHT_ONE
        members = (np.arange(1, 1 << len(indices))[:, None] >> np.arange(len(indices))) & 1  # (coalitions, players)
        partial = members * weights

        for game, factors in (("mean", partial / partial.sum(axis=1, keepdims=True)), ("partial", partial)):
            models = [parent, *(parent + factors.astype(np.float32) @ np.stack(updates))]
            losses = [evaluation.loss for evaluation in evaluate_many(task, models, pooled)]
            shapley = compute_shapley([losses[0] - loss for loss in losses], len(indices))
            for index, value in zip(indices, shapley, strict=True):
                totals[game][block.body.decisions[index].trainer] += value
    return totals


def measure_correlations(settings: RunSettings) -> dict[str, float]:
    """Return Spearman's correlation of the statement with the exact values of each game, and the size of its errors."""
    result = run(settings)
    exact = measure_exact(result, result.prepared.settings)

    keys = [result.prepared.trainers[row["trainer"]].public_key for row in result.contribution]
    stated = [row["contribution"] for row in result.contribution]
    correlations = {f"{game} game": float(spearmanr(stated, [exact[game][key] for key in keys])[0]) for game in GAMES}

    misses = [abs(row["contribution"] - exact["mean"][key]) for row, key in zip(result.contribution, keys, strict=True)]
    return correlations | {
        "spread of the exact values": statistics.pstdev(exact["mean"].values()),
        "mean distance from the exact values": statistics.fmean(misses),
        "mean standard error": statistics.fmean(row["error"] for row in result.contribution),
    }


def print_free_riders(options: argparse.Namespace) -> None:
    """Print the rank of one free rider among ten trainers, for each seed."""
    for seed in options.seeds:
        settings = build_settings(options, trainers=10, partition="dirichlet:0.5", attack=[options.attack], seed=seed)
        rows = run(settings).contribution

        rider = next(row for row in rows if row["attack"])
        median = statistics.median(row["contribution"] for row in rows if not row["attack"])
        print(
            f"seed {seed}: the free rider has rank {rider['rank']} of {len(rows)} and the contribution "
            f"{rider['contribution']:.3f}; the honest median is {median:.3f}",
            flush=True,
        )


def print_correlations(options: argparse.Namespace) -> None:
    """Print the rank correlations for six trainers, for each way to divide the data."""
    for partition in PARTITIONS:
        rows = [
            measure_correlations(build_settings(options, trainers=6, partition=partition, seed=seed))
            for seed in options.seeds
        ]
        for name in rows[0]:
            values = [each[name] for each in rows]
            seeds = ", ".join(f"{value:.2f}" for value in values)
            print(f"{partition}, {name}: {statistics.fmean(values):.2f} ({seeds})", flush=True)


def main() -> None:
    """Run the parts of the benchmark that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--only", choices=("free-rider", "shapley"), help="run only this part")
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--seeds", type=int, nargs="+", default=[1, 2, 3])
    parser.add_argument("--attack", default="free_rider@0.1", help="the free rider, as for flobc run")
    parser.add_argument("--data-dir", type=Path, help="the folder that contains Fashion-MNIST")
    options = parser.parse_args()

    print(describe_machine(), flush=True)
    if options.only != "shapley":
        print_free_riders(options)
    if options.only != "free-rider":
        print_correlations(options)


if __name__ == "__main__":
    main()
