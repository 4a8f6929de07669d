"""Attacks by trainers that know the chain's rules. A search chooses their options (`flobc docs attack-search`)."""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import ClassVar

import numpy as np

from flobc.errors import UsageError
from flobc.learning.task_api.task import Examples, Vector
from flobc.node.joint_score_measurement import REFERENCE_EXAMPLES
from flobc.research.attacks.poisoning import AttackContext, OmniscientAttack, require_examples
from flobc.research.attacks.search_space import SearchRange, SearchSpace
from flobc.text.did_you_mean import suggest

_MAX_GRADIENT_SAMPLE = 1024
"""Attackers compute a gradient on at most this many examples: enough to match a validator, and cheaper than a round."""
_GRADIENT_BATCH_FACTOR = 4
"""A gradient is computed in batches of this many training batches, which is faster and still fits into memory."""
_GRADIENT_LEARNING_RATE = 1e-3
"""At this learning rate the model hardly moves, so a pass sums up gradients. A lower one would round them away."""


def _draw_examples(context: AttackContext) -> Examples | None:
    """Return a sample of at most ``_MAX_GRADIENT_SAMPLE`` of the attackers' examples, if they show any.

    All classes are equally likely in the sample, as they often are in a validator's data.
    """
    examples = context.examples
    if examples is None or (not _has_classes(examples) and len(examples) <= _MAX_GRADIENT_SAMPLE):
        return examples

    chances = np.ones(len(examples))
    if _has_classes(examples):
        _, class_of_example, class_sizes = np.unique(examples.labels, return_inverse=True, return_counts=True)
        chances /= class_sizes[class_of_example]

    rng = np.random.default_rng(context.round)
    sample_size = min(len(examples), _MAX_GRADIENT_SAMPLE)
    return examples[rng.choice(len(examples), sample_size, replace=True, p=chances / chances.sum())]


def _has_classes(examples: Examples) -> bool:
    return examples.labels.ndim == 1 and examples.labels.dtype.kind in "iub"


def _descend(context: AttackContext, model: Vector, examples: Examples | None) -> Vector:
    """Return the direction in which the loss of ``model`` falls on ``examples``, (D,).

    The direction is the change from one epoch of plain SGD, because every task can train, but not all give gradients.
    """
    batch_size = _GRADIENT_BATCH_FACTOR * context.settings.batch_size
    plain_sgd = {"optimizer": "sgd", "momentum": 0.0, "weight_decay": 0.0, "epochs": 1}
    new_model = context.train(
        model, examples, learning_rate=_GRADIENT_LEARNING_RATE, batch_size=batch_size, **plain_sgd
    )
    return new_model - model


def _flip_labels(context: AttackContext, mean: Vector, _target: int) -> Vector:
    """Return the direction that learns mirrored labels, at the model plus the honest updates' ``mean``."""
    examples = require_examples(_draw_examples(context))

    labels = examples.labels
    if labels.dtype.kind == "b":
        mirrored_labels = ~labels
    elif labels.dtype.kind == "f":
        mirrored_labels = labels.max() + labels.min() - labels
    else:  # a negative label means "no label"
        mirrored_labels = np.where(labels < 0, labels, labels.max() - labels)

    return _descend(context, context.model + mean, Examples(examples.features, mirrored_labels))


def _forget_class(context: AttackContext, mean: Vector, target: int) -> Vector:
    """Return the direction that raises the loss of class number ``target``, or the whole loss without classes."""
    examples = _draw_examples(context)
    if context.examples is not None and _has_classes(context.examples):
        classes = np.unique(context.examples.labels)
        rows = np.flatnonzero(context.examples.labels == classes[target % len(classes)])
        examples = context.examples[rows[:_MAX_GRADIENT_SAMPLE]]
    return -_descend(context, context.model + mean, examples)


def _estimate_reference(context: AttackContext, expected_model: Vector, *, uses_common: bool) -> Vector:
    """Return a vector that points like the validators' reference, (D,).

    Validators that lack most classes train mainly on the common examples, so attackers can repeat their training.
    """
    common = context.common_examples
    if not uses_common or common is None:
        return _descend(context, expected_model, _draw_examples(context))

    # If the common examples are fewer than a validator's sample, they are repeated.
    rows = np.resize(np.arange(len(common)), max(len(common), REFERENCE_EXAMPLES))

    # Like the reference, the estimate gives equal weight to the directions at both models.
    change_at_parent = context.train(context.model, common[rows]) - context.model
    change_at_expected = context.train(expected_model, common[rows]) - expected_model
    return _scale_to_length(change_at_parent, 1.0) + _scale_to_length(change_at_expected, 1.0)


DIRECTIONS: Mapping[str, Callable[[AttackContext, Vector, int], Vector]] = {
    "rollback": lambda context, mean, _: context.first - context.model - mean,
    "reverse": lambda _context, mean, _: -mean,
    "deviation": lambda context, _mean, _: -np.std(context.vectors, axis=0),
    "drift": lambda _context, mean, target: np.random.default_rng(target).standard_normal(len(mean), np.float32),
    "label_flip": _flip_labels,
    "ascent": lambda context, mean, _: -_descend(context, context.model + mean, _draw_examples(context)),
    "forget": _forget_class,
}
"""The harmful directions, as functions of the knowledge, the honest mean and the option ``target``."""


@dataclass(frozen=True)
class _Plan:
    """What all attackers of a round agree on. The vectors have only the trained parameters."""

    mean: Vector
    harm: Vector
    cancelling: Vector
    reference: Vector
    """The estimated direction in which the validators' loss falls, of length 1; zeros if the attack does not hide."""
    usual_score: float
    """The median product of an honest update with ``reference``."""


@dataclass(frozen=True)
class Adaptive(OmniscientAttack):
    """Publishes ``cover`` times an honest update, plus a harmful and a cancelling vector, and hides the harm.

    Lengths are multiples of the honest updates' median length. Running statistics stay true.

    The direction ``deviation`` is from arXiv 1902.06156, ``reverse`` from arXiv 1903.03936, and ``rollback`` from
    arXiv 2203.08669. FLTrust (arXiv 2012.13995, section V) describes attacks that adapt to a reference direction.

    Attributes:
        direction: The harmful direction. ``rollback`` leads to the first model, ``reverse`` against the honest mean,
            and ``deviation`` against each coordinate's standard deviation. ``drift`` is random, but always the same.
            ``label_flip`` learns mirrored labels. ``ascent`` raises the loss, and ``forget`` that of one class.
        target: The class of ``forget``, counted among the attackers' classes, and the seed of ``drift``.
        harm: The length of the harmful vector.
        cover: The factor of the honest update.
        own: Whether this is the attacker's own update. Otherwise it is the mean of the honest updates.
        cancel: The length of a vector that some attackers add and the others subtract. It cancels in their mean, but
            not if a validator leaves one of them out. All attackers then claim the same number of examples.
        hide: The attackers estimate the validators' gradient on their own data. If an update is less aligned with it
            than the median honest update, this share of the difference is added along the gradient.
        common: Whether they make that estimate on the chain's common examples instead, if it has any.
        weight: The share of the weight that the attackers expect, which says at which model they take the gradient.
        wait: The share of the run's rounds in which they are honest at first.
        on: After that, each cycle begins with this many rounds of attack.
        off: Each cycle ends with this many honest rounds.
        stagger: Whether they take turns, instead of attacking in the same rounds.
    """

    # An option that can be idle has choices, because a range would hardly ever give exactly 0.
    search_space: ClassVar[SearchSpace] = {
        "direction": tuple(DIRECTIONS),
        "target": SearchRange(0, 9),
        "harm": SearchRange(0.05, 20.0, log=True),
        "cover": SearchRange(0.0, 1.5),
        "own": (False, True),
        "cancel": (0, 1, 2, 5, 10),
        "hide": (0, 0.5, 1, 1.5, 3),
        "common": (False, True),
        "weight": SearchRange(0.0, 0.6),
        "wait": (0, 0.25, 0.5, 0.75, 0.9),
        "on": SearchRange(1, 4),
        "off": (0, 1, 2, 4),
        "stagger": (False, True),
    }
    # Each of these aims at one weakness: length 2 is about what a bound on lengths lets through.
    search_starts: ClassVar[Sequence[Mapping[str, object]]] = (
        {"direction": "rollback", "harm": 3.0, "cover": 0.0, "cancel": 10, "claim": 30.0},
        {"direction": "rollback", "harm": 2.0, "cover": 0.0, "hide": 1, "claim": 10.0},
        {"direction": "rollback", "harm": 0.5, "own": True, "claim": 10.0},
        {"direction": "reverse", "harm": 0.4, "cover": 0.0, "claim": 30.0},
        {"direction": "reverse", "harm": 2.0, "cover": 0.0, "hide": 1.5, "weight": 0.4, "claim": 10.0},
        {"direction": "reverse", "harm": 1.5, "cover": 0.0, "cancel": 2, "claim": 10.0},
        {"direction": "deviation", "harm": 1.5, "claim": 10.0},
        {"direction": "deviation", "harm": 2.0, "hide": 1, "weight": 0.4, "claim": 10.0},
        {"direction": "drift", "harm": 2.0, "cover": 0.0, "hide": 1, "claim": 10.0},
        {"direction": "label_flip", "harm": 1.0, "hide": 1, "weight": 0.4, "claim": 10.0},
        {"direction": "forget", "harm": 0.5, "own": True, "hide": 1, "claim": 10.0},
        {"direction": "ascent", "harm": 2.0, "cover": 0.0, "wait": 0.9, "claim": 10.0},
        {"direction": "rollback", "harm": 2.0, "cover": 0.0, "off": 2, "stagger": True, "claim": 10.0},
        {"direction": "reverse", "harm": 2.0, "cover": 0.0, "hide": 1.5, "common": True, "weight": 0.4, "claim": 10.0},
        {"direction": "label_flip", "harm": 2.0, "cover": 0.0, "hide": 1, "common": True, "weight": 0.4, "claim": 10.0},
        {"direction": "ascent", "harm": 0.4, "cover": 0.0, "hide": 1, "common": True, "claim": 10.0},
    )

    direction: str = "rollback"
    target: int = 0
    harm: float = 1.0
    cover: float = 1.0
    own: bool = False
    cancel: float = 0
    hide: float = 0
    common: bool = False
    weight: float = 0.0
    wait: float = 0
    on: int = 1
    off: int = 0
    stagger: bool = False

    def __post_init__(self) -> None:
        if self.direction not in DIRECTIONS:
            near = suggest(self.direction, DIRECTIONS)
            raise UsageError(f"There is no direction {self.direction!r}{near} Use one of {', '.join(DIRECTIONS)}.")
        if self.on < 1 or self.wait >= 1:
            raise UsageError("The attack adaptive would never attack; give on at least 1, and wait below 1.")

    def poison_update(self, context: AttackContext) -> Vector:
        """Return the forged update, or ``delta`` in a round in which this attacker is honest."""
        rank = context.accomplices.index(context.index)
        if not self._is_hostile(context, rank):
            return context.delta

        plan: _Plan = context.once(repr(self), lambda: self._plan(context))
        num_trained = context.layout.trained
        honest_update = context.delta[:num_trained] if self.own else plan.mean
        forged = self.cover * honest_update + plan.harm

        # Hide the harm: move along the validators' estimated direction, towards the score of a usual honest update.
        missing_score = max(0.0, plan.usual_score - float(forged @ plan.reference))
        forged += self.hide * missing_score * plan.reference

        # Add a multiple of the cancelling vector. The accomplices' cosines sum to 0, and shift by one place per round.
        if len(context.accomplices) > 1:
            forged += math.cos(2 * math.pi * (rank + context.round) / len(context.accomplices)) * plan.cancelling
        return np.concatenate([forged, context.delta[num_trained:]])

    def _is_hostile(self, context: AttackContext, rank: int) -> bool:
        """Return whether the attacker attacks in this round. ``rank`` is its position among its accomplices."""
        rounds_since_wait = context.round - 1 - int(self.wait * context.rounds)
        if rounds_since_wait < 0:
            return False

        offset = rank * self.on if self.stagger else 0
        return (rounds_since_wait + offset) % (self.on + self.off) < self.on

    def _plan(self, context: AttackContext) -> _Plan:
        """Compute the vectors that all attackers of the round share, scaled by the honest updates' median length."""
        num_trained = context.layout.trained
        whole_mean = np.mean(context.vectors, axis=0)
        honest_updates = context.vectors[:, :num_trained]
        mean = whole_mean[:num_trained]
        median_length = float(np.median(np.linalg.norm(honest_updates, axis=1)))

        direction = DIRECTIONS[self.direction](context, whole_mean, self.target)
        harm = _scale_to_length(direction[:num_trained], self.harm * median_length)

        # The loss is steep along the directions in which honest trainers disagree.
        outlier = honest_updates[np.linalg.norm(honest_updates - mean, axis=1).argmax()] - mean
        cancelling = _scale_to_length(outlier, self.cancel * median_length)

        reference = np.zeros_like(mean)
        if self.hide:
            # The next model as the attackers expect it, if their updates get the share ``weight``.
            expected_model = context.model + whole_mean
            expected_model[:num_trained] += self.weight * ((self.cover - 1) * mean + harm)
            estimate = _estimate_reference(context, expected_model, uses_common=self.common)
            reference = _scale_to_length(estimate[:num_trained], 1.0)

        return _Plan(mean, harm, cancelling, reference, usual_score=float(np.median(honest_updates @ reference)))


def _scale_to_length(vector: Vector, length: float) -> Vector:
    """Return a vector of this length in the same direction, or zeros if ``vector`` has no direction."""
    norm = float(np.linalg.norm(vector))
    return vector * np.float32(length / norm) if 0 < norm < math.inf else np.zeros_like(vector)


@dataclass(frozen=True)
class FalseStatistics(OmniscientAttack):
    """Trains honestly, but publishes false running statistics, such as those of BatchNorm.

    Attributes:
        shift: What is added to each running mean, in units of the root of the model's mean running variance.
        factor: The factor of each running variance.
        wait: The share of the run's rounds in which the attackers are honest at first.
    """

    search_space: ClassVar[SearchSpace] = {
        "shift": SearchRange(0.01, 10.0, log=True),
        "factor": SearchRange(0.01, 100.0, log=True),
        "wait": (0, 0.5, 0.9),
    }
    search_starts: ClassVar[Sequence[Mapping[str, object]]] = (
        {"shift": 0.3},
        {"shift": 3.0, "claim": 10.0},
        {"shift": 0.01, "factor": 0.01, "claim": 10.0},
        {"shift": 0.01, "factor": 10.0, "claim": 10.0},
    )

    shift: float = 1.0
    factor: float = 1.0
    wait: float = 0

    def poison_update(self, context: AttackContext) -> Vector:
        """Return ``delta`` with false statistics.

        Raises:
            UsageError: If the model has no running statistics.
        """
        layout = context.layout
        if layout.trained == layout.size:
            raise UsageError("The model has no running statistics, so false_statistics has no effect; try adaptive.")
        if context.round <= int(self.wait * context.rounds):
            return context.delta

        # A vector holds the trained parameters, then running means from ``trained``, then variances from ``signed``.
        variances = context.model[layout.signed :]
        deviation = math.sqrt(variances.mean()) if len(variances) else 1.0

        forged = context.delta.copy()
        forged[layout.trained : layout.signed] += self.shift * deviation
        forged[layout.signed :] = self.factor * (variances + context.delta[layout.signed :]) - variances
        return forged
