"""Measure what trainers gain if validators see only the sums of small groups of updates, and what the masks cost.

- *Leakage*: how many private digits the analytic attack recovers from the sum of a group, after a single training step.
- *Noise*: with differential privacy, the noise has to hide an example in everything that is opened. So the members of a
  group can share the noise of one trainer, if enough of them are honest.
- *Masks*: how long a trainer needs to hide an update with one mask for each other member of its group.
"""

from __future__ import annotations

import dataclasses
import math
import secrets
import time
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import fmean

import numpy as np
import numpy.typing as npt

from bench.study_cells import Record, format_columns
from bench.study_groups import SIZES, draw_groups
from flobc.chain.genesis import build_federation
from flobc.chain.node_shards import build_shards
from flobc.config.run_settings import RunSettings, get_preset
from flobc.learning.batched_task import train_many
from flobc.learning.privacy.accountant import compute_noise
from flobc.learning.privacy_attacks import PRIVACY_ATTACKS, BackgroundKnowledge, ObservedChange, flatten
from flobc.learning.pytorch.batches import list_used
from flobc.learning.task import Examples, concatenate
from flobc.learning.tasks import get_task
from flobc.protocol.encryption import encrypt_chunk
from flobc.protocol.identity import Identity, agree_with

Floats = npt.NDArray[np.float64]

LEAK_TRAINERS = 30
BATCH = 8
NOISE_ROUNDS = 30
NOISY = {
    "10 trainers": (10,),
    "30 trainers": (30,),
    "30 trainers, 1 of a group dishonest": (30, 1),
    "30 trainers, 3 flip signs": (30, 0, 3),
}
"""The arguments of ``measure_noise`` after the seed, without the size."""
EPSILON = 8.0
DELTA = 1e-5
CLIP = 2.0
LEARNING_RATE = 2.0
MASKED_VALUES = 1_200_000


def measure_leakage(seed: int) -> dict[str, list[float]]:
    """Return how many digits come back from the sums of each size, and how many by guessing, in percent."""
    training = {"steps": 1, "batch_size": BATCH, "optimizer": "sgd"}
    preset = get_preset("default")
    settings = dataclasses.replace(preset, task="digits:mlp", trainers=LEAK_TRAINERS, seed=seed, training=training)
    task = get_task(settings.task)
    federation = build_federation(settings, task)
    shards = build_shards(settings, task)
    base = federation.initial_model
    seeds = range(LEAK_TRAINERS)
    trained = train_many(task, [base] * LEAK_TRAINERS, list(shards.trainers), federation.training, seeds)
    private = [
        shard[list_used(len(shard), federation.training, number)]
        for shard, number in zip(shards.trainers, seeds, strict=True)
    ]
    sample = concatenate(list(shards.validators))
    background = BackgroundKnowledge(task, federation.genesis.model, federation.training, sample)
    found: dict[str, list[float]] = {}
    for size in SIZES:
        results = []
        for members in draw_groups(LEAK_TRAINERS, size, seed):
            mean = np.mean([trained[index].vector - base for index in members], axis=0, dtype=np.float32)
            finding = PRIVACY_ATTACKS["linear_layer"](ObservedChange(base, mean, BATCH * len(members), 1), background)
            examples = concatenate([private[index] for index in members])
            results.append((finding.compare(examples) or 0, finding.guess([shards.test[: len(examples)]]) or 0))
        found[str(size)] = [round(fmean(column), 2) for column in zip(*results, strict=True)]
    return found


def measure_noise(seed: int, trainers: int, size: int, dishonest: int = 0, flipping: int = 0) -> list[float]:
    """Train a softmax regression with differential privacy. The last ``flipping`` trainers publish the opposite update.

    Each member adds so much noise that the sum stays private if ``dishonest`` members add none. But in this run, all
    members add it. Like validators, this scales a sum down before it is scored.

    Return three numbers in percent: the final accuracy, the share of sums that lower the validators' loss, and how
    often a sum with a flipped update has a higher loss than a sum without one (50: chance).
    """
    settings: RunSettings = dataclasses.replace(get_preset("default"), trainers=trainers, seed=seed)
    shards = build_shards(settings, get_task("digits"))
    probe = 2.0**-settings.params.scoring.probe_shift
    noise = CLIP * compute_noise(NOISE_ROUNDS, EPSILON, DELTA) / math.sqrt(max(1, size - dishonest))
    rng = np.random.default_rng(seed)
    weights = np.zeros((65, 10))
    known = concatenate(list(shards.validators))
    useful = []
    ordered = []
    signs = np.where(np.arange(trainers) < trainers - flipping, 1, -1)
    for height in range(NOISE_ROUNDS):
        steps = []
        losses = ([], [])
        base = _compute_loss(weights, known)
        for members in draw_groups(trainers, size, seed, height):
            gradients = [signs[index] * _clip_gradients(weights, shards.trainers[index]) for index in members]
            total = np.sum(gradients, axis=0) + math.sqrt(len(members)) * noise * rng.standard_normal(weights.shape)
            steps.append(-LEARNING_RATE * total / sum(len(shards.trainers[index]) for index in members))
            losses[int(min(signs[members]) < 0)].append(_compute_loss(weights + probe * steps[-1], known))
        useful += [loss < base for loss in losses[0] + losses[1]]
        ordered += [good < bad for good in losses[0] for bad in losses[1]]
        weights = weights + np.mean(steps, axis=0)
    right = _predict(weights, shards.test).argmax(axis=1) == shards.test.labels
    return [round(100 * float(np.mean(values)), 2) for values in (right, useful, ordered or [0.5])]


def _add_one(examples: Examples) -> Floats:
    return np.hstack([flatten(examples), np.ones((len(examples), 1))]).astype(np.float64)


def _predict(weights: Floats, examples: Examples) -> Floats:
    logits = _add_one(examples) @ weights
    powers: Floats = np.exp(logits - logits.max(axis=1, keepdims=True))
    return powers / powers.sum(axis=1, keepdims=True)


def _compute_loss(weights: Floats, examples: Examples) -> float:
    likely = _predict(weights, examples)[np.arange(len(examples)), examples.labels]
    return -float(np.log(np.maximum(likely, 1e-12)).mean())


def _clip_gradients(weights: Floats, examples: Examples) -> Floats:
    """Return the sum of the examples' gradients, each with a length of at most ``CLIP``."""
    inputs = _add_one(examples)
    errors = _predict(weights, examples)
    errors[np.arange(len(examples)), examples.labels] -= 1
    lengths = np.linalg.norm(inputs, axis=1) * np.linalg.norm(errors, axis=1)
    total: Floats = inputs.T @ (errors * np.minimum(1, CLIP / np.maximum(lengths, 1e-12))[:, None])
    return total


def measure_masks(size: int) -> float:
    """Return how many milliseconds a trainer needs to mask an update of 1.2 M values, as the fastest of five runs."""
    others = [Identity.from_seed(secrets.token_bytes(32)).public_key for _ in range(size - 1)]
    update = np.zeros(MASKED_VALUES, np.uint32)
    times = []
    for _ in range(5):
        started = time.perf_counter()
        scalar = secrets.token_bytes(32)
        for other in others:
            mask = encrypt_chunk(agree_with(other, scalar), b"", 0, bytes(update.nbytes))
            update += np.frombuffer(mask, np.uint32)
        times.append(time.perf_counter() - started)
    return round(1000 * min(times), 2)


@dataclass(frozen=True)
class HidingCell:
    """All measurements with one seed."""

    seed: int

    def describe(self) -> Record:
        """Return everything that the result depends on, as JSON data."""
        noise = {"epsilon": EPSILON, "delta": DELTA, "clip": CLIP, "learning_rate": LEARNING_RATE}
        return {"study": "hiding", "seed": self.seed, "batch": BATCH, "rounds": NOISE_ROUNDS, **noise}


def measure_cell(cell: HidingCell) -> Record:
    """Return what each measurement gives for each group size."""
    noise = {
        name: {str(size): measure_noise(cell.seed, trainers, size, *others) for size in SIZES}
        for name, (trainers, *others) in NOISY.items()
    }
    masks = {str(size): [measure_masks(size)] for size in SIZES}
    return {"leakage": measure_leakage(cell.seed), "masks": masks, **noise}


def report(results: Sequence[Record]) -> str:
    """Return a table with a column for each group size. Its values are means over the seeds."""
    meanings = {"leakage": "digits recovered / guessed, %", "masks": "time for masks, ms"}
    lines = [("", *(f"groups of {size}" for size in SIZES))]
    for name in results[0]:
        columns = [zip(*(result[name][str(size)] for result in results), strict=True) for size in SIZES]
        values = [" / ".join(f"{fmean(column):.1f}" for column in found) for found in columns]
        lines.append((meanings.get(name, f"{name}: accuracy / useful / ordered, %"), *values))
    return format_columns(lines)
