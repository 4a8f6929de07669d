"""The examples on which a validator trains its reference: its own, made alike to other validators' (JOINT-3).

Theory of operation: a validator that lacks a class fills up each class to 20 examples with the chain's common
examples. Every validator then repeats or leaves out examples until its classes have the agreed shares. So all judge an
update by all classes, and a liar finds no honest validator that agrees with it. The backstop compares losses
on these examples too, but the losses and metrics that people see never use them.

Common examples come from the creator of the chain, and wrong ones would mislead all validators at once. So a validator
that needs them first tests them on the classes that it has. It trains a model without some of its own examples. If the
model fits the common examples of these classes clearly worse than those, the validator uses its shard as it is.
It also does so if they lack the classes of much of its own data, or give these classes almost no share.
"""

import math
from dataclasses import replace
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import TransientError
from flobc.host.process_pool import WorkerDied
from flobc.learning.learners.port import Learner
from flobc.learning.task_api.common_examples import EXAMPLES_PER_CLASS, CommonExamples, read_arrays
from flobc.learning.task_api.task import Examples, Indices, TrainSettings, concatenate
from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.learning.task_api.validation_budget import sample_evenly
from flobc.numerics.handles import Model, read_vector
from flobc.protocol.genesis import Genesis

_TEST_STEPS = 40
"""This many steps tell a few classes apart, and cost about one round."""
_TEST_EXAMPLES = 512
"""The steps use at most this many examples, which are read into memory."""
_HELD_OUT_PER_CLASS = 20
"""More examples of a class would hardly sharpen the comparison with 20 common ones."""
_DEVIATIONS = 3.0
"""True common examples exceed this in about one of 1,000 tests."""
_MAX_UNCOVERED_PART = 0.25
"""At most this part of a shard may have classes that the common examples lack. A site may have a rare one alone."""
_NEGLIGIBLE_SHARE = 0.01
"""A smaller share is negligible, so a rare outcome is not. With over ten classes, the bound falls in proportion."""


class ReferenceData:
    """Draws the examples for one validator's references.

    Args:
        learner: Has the validator's own examples, and trains the model that tests the common ones.
        genesis: The chain, which has the settings of this training.
        common: The chain's common examples, or None to use the shard as it is.

    Attributes:
        refusal: Why the validator does not use the common examples, as a clause, or None.
    """

    def __init__(self, learner: Learner, genesis: Genesis, common: CommonExamples | None) -> None:
        self._learner = learner
        self.refusal = None if common is None else _find_refusal(learner, genesis, common)
        self._common = None if self.refusal else common

    @property
    def has_common_examples(self) -> bool:
        """Whether the validator uses common examples."""
        return self._common is not None

    def draw(self, count: int, seed: int) -> Learner:
        """Return a learner with about ``count`` examples in the agreed shares, or without common examples the own."""
        shard = self._learner.rows
        if self._common is None or shard is None:
            return self._learner
        return self._learner.with_examples(_draw(shard, self._common, _fill_classes(shard, self._common), count, seed))


def _lacks_class(shard: Examples, common: CommonExamples) -> bool:
    return not np.isin(common.classes, shard.labels).all()


def _fill_classes(shard: Examples, common: CommonExamples) -> list[Indices]:
    """Return the shard's rows for each class of ``common``, with common examples added to the small classes.

    The common examples are numbered after the shard's own, so their rows begin at ``len(shard)``.
    """
    own_labels = shard.labels.ravel()
    common_labels = common.examples.labels.ravel()
    # A validator that has all classes has not tested the common examples, so it takes none.
    min_per_class = EXAMPLES_PER_CLASS if _lacks_class(shard, common) else 0

    rows_by_class = []
    for label in common.classes:
        own_rows = np.flatnonzero(own_labels == label)
        common_rows = len(shard) + np.flatnonzero(common_labels == label)
        num_missing = max(0, min_per_class - len(own_rows))
        rows_by_class.append(np.concatenate([own_rows, common_rows[:num_missing]]))
    return rows_by_class


def _draw(shard: Examples, common: CommonExamples, rows_by_class: list[Indices], count: int, seed: int) -> Examples:
    """Return a sample of about ``count`` of these rows, in random order, in which classes have the agreed shares."""
    rng = np.random.default_rng(seed)

    # The sample comes from a pool, in which each class is repeated or cut until it has its share.
    pool_size = max(len(shard), len(common.examples))
    repeated_rows = [
        np.resize(rng.permutation(class_rows), max(1, round(share * pool_size)))
        for class_rows, share in zip(rows_by_class, common.shares, strict=True)
    ]
    # A class that only this validator knows has no agreed share, so it keeps all its rows.
    uncovered_rows = np.flatnonzero(~np.isin(shard.labels.ravel(), common.classes))
    pool_rows = np.concatenate([*repeated_rows, uncovered_rows])

    # Row numbers are sampled in place of features, because a shard may be larger than the memory.
    labels = np.concatenate([shard.labels.ravel(), common.examples.labels.ravel()])
    pool = Examples(features=pool_rows, labels=labels[pool_rows])
    sampled_rows = np.asarray(sample_evenly(pool, count, seed).features)

    sample = _read_rows(shard, common, sampled_rows)
    return sample[rng.permutation(len(sample))]


def _read_rows(shard: Examples, common: CommonExamples, rows: Indices) -> Examples:
    """Return the examples in these rows, the shard's own first. Rows are numbered as in ``_fill_classes``."""
    is_own = rows < len(shard)
    if is_own.all():
        return shard[rows]

    common_part = common.examples[rows[~is_own] - len(shard)]
    if not is_own.any():
        return common_part
    return concatenate([read_arrays(shard[rows[is_own]]), common_part])


def _find_refusal(learner: Learner, genesis: Genesis, common: CommonExamples) -> str | None:
    """Test common examples against a validator's own data, and return why it must not use them, or None.

    The test cannot find wrong examples of a class that the validator lacks, unless they resemble a class that it has.
    A validator with a single class often misses even exchanged labels.
    """
    shard = learner.rows
    if shard is None:
        return "the task divides its data itself"

    # The learning rate of a private chain is meant for clipped gradients, and a validator does not clip.
    is_private = genesis.params.privacy.noise
    settings = learner.workload.default_settings if is_private else decode_train_settings(genesis.training)
    settings = replace(settings, steps=_TEST_STEPS, epochs=None, schedule="constant")

    try:
        if shard.labels.shape[1:] != common.examples.labels.shape[1:]:
            return "their labels have another form than its own"
        if refusal := _find_share_refusal(shard, common):
            return refusal
        if not _lacks_class(shard, common):
            return None  # the validator uses only the class shares, so the examples need no test
        deviations = _compare_classes(learner, settings, shard, common)
    except TransientError, WorkerDied:
        raise
    except Exception as error:  # a user's task may raise anything for examples of another form
        return f"the task cannot train on them together with its own examples ({error})"

    if not deviations:
        return "it has too few examples of their classes to test them"

    # One wrong class shows in its own deviation. A smaller fault of all classes shows in their sum.
    worst_label = max(deviations, key=deviations.__getitem__)
    combined_deviation = sum(deviations.values()) / math.sqrt(len(deviations))
    if max(deviations[worst_label], combined_deviation) > _DEVIATIONS:
        return f"they do not resemble its own examples, least of all those of class {worst_label}"
    return None


def _find_share_refusal(shard: Examples, common: CommonExamples) -> str | None:
    """Return why the classes and their shares do not fit a validator's data, or None.

    A validator's own shares may be far from the true ones, so it refuses only those that would hide its data.
    """
    uncovered_part = np.isin(shard.labels, common.classes, invert=True).mean()
    if uncovered_part > _MAX_UNCOVERED_PART:
        return "they lack the classes of more than a quarter of its own examples"

    min_share = _NEGLIGIBLE_SHARE * min(1, 10 / len(common.classes))  # more than ten classes have smaller shares
    neglected_classes = common.classes[common.shares < min_share]
    neglected_part = np.isin(shard.labels, neglected_classes).mean()
    if neglected_part >= 0.5:
        return "they give almost no share to the classes of at least half of its own examples"
    return None


def _compare_classes(
    learner: Learner, settings: TrainSettings, shard: Examples, common: CommonExamples
) -> dict[Any, float]:
    """Train a test model, and return by label how much worse it fits the common examples than held-out own examples.

    The unit is the standard deviation that true common examples would show. Classes of which the shard has fewer than
    two examples are left out.

    Raises:
        ArithmeticError: If the training diverges.
    """
    rng = np.random.default_rng(0)
    held_out_rows = {}
    training_rows = []
    for label, rows in zip(common.classes.tolist(), _fill_classes(shard, common), strict=True):
        own_rows = rng.permutation(rows[rows < len(shard)])
        num_held_out = min(len(own_rows) // 2, _HELD_OUT_PER_CLASS)
        if num_held_out:
            held_out_rows[label] = own_rows[:num_held_out]
            training_rows.append(own_rows[num_held_out:])
        else:
            # The model also learns the classes that the shard lacks, so that it can assign a mislabelled example there.
            training_rows.append(rows)

    examples = _draw(shard, common, training_rows, _TEST_EXAMPLES, seed=0)
    model = learner.with_examples(examples).fit(learner.workload.initial_vector(0), settings, 0)
    if not np.isfinite(read_vector(model)).all():
        raise ArithmeticError("the training diverges")

    deviations = {}
    for label, rows in held_out_rows.items():
        common_rows = np.flatnonzero(common.examples.labels.ravel() == label)
        common_losses = _measure_losses(learner, model, common.examples[common_rows])
        own_losses = _measure_losses(learner, model, shard[rows])
        deviations[label] = _compare_ranks(common_losses, own_losses)
    return deviations


def _measure_losses(learner: Learner, model: Model, examples: Examples) -> npt.NDArray[np.float64]:
    """Return the loss of each example, of shape (N,). NaN counts as infinite."""
    losses = np.array(
        [learner.with_examples(examples[row : row + 1]).evaluate(model).loss for row in range(len(examples))]
    )
    return np.where(np.isnan(losses), np.inf, losses)


def _compare_ranks(tested: npt.NDArray[np.float64], own: npt.NDArray[np.float64]) -> float:
    """Return by how many standard deviations ``tested`` ranks above ``own`` (the U test of Mann and Whitney, 1947)."""
    surplus = (np.count_nonzero(tested[:, None] > own) - np.count_nonzero(tested[:, None] < own)) / 2
    return float(surplus / math.sqrt(len(tested) * len(own) * (len(tested) + len(own) + 1) / 12))
