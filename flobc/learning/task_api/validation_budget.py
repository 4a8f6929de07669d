"""How much a validator computes with a large model (JOINT-3)."""

import math

import numpy as np

from flobc.learning.task_api.task import DatasetExamples, Examples, Indices
from flobc.learning.task_api.train_settings import TrainSettings, decode_train_settings
from flobc.protocol.genesis import Genesis

LARGE_FROM = 1 << 23
"""From this many weights on, frozen ones included, passes through the model take most of a round.

ResNet-18 has more.
"""
SMALLEST_SAMPLE = 24
"""A handful of examples can put an honest trainer last. With this many, the attack search finds no collapse."""
_TRAINED_PER_SAMPLED = 8
"""A sampled example costs up to 3.5 trained ones in the first round, and 1.5 later. This keeps both below a half."""
LARGEST_SAMPLE = 128
"""Scoring does not grow with a round beyond this. It reaches the accuracy of 400 examples; 64 do not."""
_SAMPLE_FOR_EPOCHS = 64
"""A validator does not know the trainers' shards. This is the share of one with about 500 examples."""
_UNKNOWN_BATCH = 8
"""A script's step counts as this many examples, the transformers default."""
_FEWEST_STEPS = 1 + SMALLEST_SAMPLE // _UNKNOWN_BATCH
"""A warm-up may waste the first step."""
_MOST_STEPS = LARGEST_SAMPLE // _UNKNOWN_BATCH


def compute_sample_size(settings: TrainSettings, weights: int, *, is_private: bool = False) -> int | None:
    """Return how many examples a validator uses in a round, or None for all.

    Args:
        settings: The chain's training settings. Their ``validation_examples`` decide, unless they are 0.
        weights: The number of the model's weights, frozen ones included.
        is_private: Whether trainers train with differential privacy.

    Examples:
        >>> [compute_sample_size(TrainSettings(steps=40, batch_size=8), weights) for weights in (10**6, 10**9)]
        [None, 40]
        >>> compute_sample_size(TrainSettings(steps=1000, batch_size=8), 10**9)
        128
    """
    if settings.validation_examples:
        return settings.validation_examples
    if weights < LARGE_FROM:
        return None
    if settings.steps is None or is_private:  # a private step reads the whole shard
        return _SAMPLE_FOR_EPOCHS
    return min(max(SMALLEST_SAMPLE, settings.steps * settings.batch_size // _TRAINED_PER_SAMPLED), LARGEST_SAMPLE)


def get_sample_size(genesis: Genesis) -> int | None:
    """Return a chain's sample size. No plan changes it, because the backstop compares different rounds (JOINT-8)."""
    weights = sum(math.prod(tensor.shape) for tensor in genesis.model.tensors)
    settings = decode_train_settings(genesis.training)
    return compute_sample_size(settings, weights, is_private=bool(genesis.params.privacy.noise))


def describe_sample(size: int) -> str:
    """Return a note for people whose validators have more examples than they use."""
    doubt = f"; fewer than {SMALLEST_SAMPLE} may not show attacks" if size < SMALLEST_SAMPLE else ""
    return f"each validator scores on a sample of {size} of its examples (--validation-examples){doubt}"


def count_reference_steps(steps: int, validation_examples: int = 0) -> int:
    """Return a validator's steps in a loop with unknown batches, in which a trainer takes ``steps``.

    By default they are at most half as many: a validator trains twice in the first round, and its loop must last.

    >>> [count_reference_steps(steps) for steps in (1, 4, 20, 400)]
    [1, 2, 4, 16]
    """
    if validation_examples:
        return min(steps, math.ceil(validation_examples / _UNKNOWN_BATCH))
    return max(1, min(_FEWEST_STEPS, steps // 2), min(steps // _TRAINED_PER_SAMPLED, _MOST_STEPS))


def sample_evenly(examples: Examples, count: int | None, seed: int = 0) -> Examples:
    """Return a sample whose labels are distributed like those of all examples.

    Args:
        examples: A validator's shard.
        count: The size of the sample, or None for all examples. One example of each class that the sample would lack
            is added, but at most ``count`` more.
        seed: Decides which examples of a class are taken.
    """
    if count is None or len(examples) <= count:
        return examples
    return examples[choose_sample(examples, count, seed)]


def choose_sample(examples: Examples, count: int, seed: int = 0) -> Indices:
    """Return the ascending rows that :func:`sample_evenly` takes.

    Args:
        examples: More than ``count`` examples.
        count: The size of the sample, before missing classes are added.
        seed: Decides which examples of a class are taken.
    """
    if isinstance(examples, DatasetExamples):
        has_single_labels = examples.has_single_labels()
    else:
        has_single_labels = examples.labels[0].size == 1
    labels = examples.labels.ravel() if has_single_labels else np.zeros(len(examples))

    # Sort by label, cut into ``count`` equal parts, and take the middle of each.
    # The rows are shuffled first, because a file may be sorted by site or by time.
    shuffled_rows = np.random.RandomState(seed % 2**32).permutation(len(labels))
    rows_by_label = shuffled_rows[np.argsort(labels[shuffled_rows], kind="stable")]
    middles = (2 * np.arange(count) + 1) * len(labels) // (2 * count)
    rows: Indices = rows_by_label[middles]

    # Add one example of each class that the sample lacks.
    are_classes = labels.dtype.kind != "f" or np.isin(labels, (0, 1)).all()
    if are_classes:
        classes, first_positions = np.unique(labels[shuffled_rows], return_index=True)
        is_missing = ~np.isin(classes, labels[rows])
        added_rows = shuffled_rows[np.sort(first_positions[is_missing])[:count]]
        rows = np.concatenate([rows, added_rows])
    return np.sort(rows)
