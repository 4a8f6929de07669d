"""Attacks that change a trainer's own examples or update. They need no data of other trainers."""

import copy
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

import numpy as np
import numpy.typing as npt

from flobc.errors import UsageError
from flobc.learning.task_api.task import Examples, TrainSettings, Vector, map_arrays
from flobc.numerics.flat_vectors import Layout
from flobc.protocol.context import Context
from flobc.research.attacks.search_space import SearchRange, SearchSpace


class AttackContext(Context):
    """The context of an attack by trainers. No chain certifies an attack, so it has no ``state``.

    Every attack has ``round``, the ``model`` from which it trained, its ``examples``, ``train``, and the first five
    attributes below. ``train`` also takes other examples as its second argument. A script and a Flower app have no
    ``examples``.

    An ``OmniscientAttack`` has all of them, and the true examples of all attackers together, unless the task divides
    its data itself. Its ``updates`` and ``vectors`` are the newest update of each honest trainer in the round, as
    validators decode it, not scaled, and read-only. If the round has none, they are the attackers' own true updates.

    Attributes:
        delta: The update that the trainer has computed, (D,).
        rng: Random numbers for this trainer and this update.
        index: The trainer's number, from 0.
        settings: How honest trainers train in this round.
        common_examples: The examples that all validators know (JOINT-3), or None if the chain has none.
        attackers: The number of attacking trainers in the round.
        accomplices: The numbers of the trainers that make this attack now, in ascending order, including this one.
        last_step: How the last block changed the model, (D,); zeros before the first block.
        first: The chain's first model, (D,).
        rounds: The number of rounds of the run.
        layout: Coordinates below ``layout.trained`` are trained parameters. Running means follow up to
            ``layout.signed``, and then running variances.
        once: ``once(name, compute)`` returns ``compute()``. Attackers that give the same name in a round share one
            result, so they must not change it.
    """

    model: Vector
    vectors: Vector
    examples: Examples | None
    train: Callable[..., Vector]
    delta: Vector
    rng: np.random.Generator
    index: int
    settings: TrainSettings
    common_examples: Examples | None
    attackers: int
    accomplices: Sequence[int]
    last_step: Vector
    first: Vector
    rounds: int
    layout: Layout
    once: Callable[[str, Callable[[], Any]], Any]


class Attack:
    """Base class of attacks by trainers. By itself it changes nothing; an attack overrides one of the methods.

    The arguments of a subclass are its options, as in ``--attack mine:Shrink:factor=0.1@0.3``. One object serves all
    its attackers, on several threads, so draw random numbers only from ``rng``. Every attack also takes the option
    ``claim``, which multiplies the number of examples that the trainer states.

    Examples:
        >>> import numpy as np
        >>> from flobc import Attack, AttackContext
        >>> class Shrink(Attack):
        ...     def __init__(self, factor=0.5):
        ...         self.factor = factor
        ...
        ...     def poison_update(self, context):
        ...         return self.factor * context.delta
        >>> Shrink().poison_update(AttackContext(delta=np.ones(2))).tolist()
        [0.5, 0.5]
    """

    holds_back: ClassVar[bool] = False
    """Whether the trainer delays each update for as long as the chain still accepts it."""
    is_absent: ClassVar[bool] = False
    """Whether the trainer never trains."""
    search_space: ClassVar[SearchSpace] = {}
    """The values that ``search_attacks`` tries, by option: a ``SearchRange``, or a sequence of choices."""
    search_starts: ClassVar[Sequence[Mapping[str, object]]] = ({},)
    """The options of known strong attacks, which a search tries first. Missing options have their defaults."""
    claim: float = 1.0
    """The factor of ``claim_examples``."""

    def claim_examples(self, examples: int) -> int:
        """Return the number of examples that the update's header states.

        Args:
            examples: The true number.
        """
        return round(self.claim * examples)

    def poison_examples(self, examples: Examples, rng: np.random.Generator) -> Examples:
        """Return the examples to train on. Each start or wake-up of the trainer repeats this call.

        Args:
            examples: The trainer's true shard.
            rng: Random numbers for this trainer, which follow from the run's seed.
        """
        return examples

    def poison_update(self, context: AttackContext) -> Vector:
        """Forge an update. This is called after each training.

        Args:
            context: What the attacker knows. Its ``delta`` is the update that the trainer has computed, (D,).

        Returns:
            The update to publish instead, (D,).
        """
        return context.delta


def require_examples(examples: Examples | None) -> Examples:
    """Return the examples that an attack needs, or raise UsageError if the trainer's framework shows none."""
    if examples is None:
        raise UsageError(
            "This task reads its data itself, so FLoBC cannot change it; attack its updates, as sign_flip does."
        )
    return examples


def with_claim[A: Attack](attack: A, claim: float) -> A:
    """Return a copy of an attack with another ``claim``."""
    claiming = copy.copy(attack)
    object.__setattr__(claiming, "claim", claim)  # the attack may be a frozen dataclass
    return claiming


class OmniscientAttack(Attack):
    """An attack that uses other trainers' updates. This is only possible if all trainers run in one process.

    After its own training, the attacker waits until the round lacks only the attackers, or its deadline is near.
    """


def scale(delta: Vector, factor: float) -> Vector:
    """Return factor * ``delta``. If a value overflows, validators reject the update."""
    with np.errstate(over="ignore", invalid="ignore"):
        return delta * np.float32(factor)


def add_noise(update: Vector, std: float, rng: np.random.Generator) -> Vector:
    """Return ``update`` + N(0, ``std``^2)."""
    noise = rng.standard_normal(update.shape, dtype=np.float32)
    noise *= np.float32(std)
    return update + noise


@dataclass(frozen=True)
class LabelFlip(Attack):
    """Trains on wrong labels: for a share ``rate`` of the examples, label l becomes ``classes`` - 1 - l.

    ``classes`` = 0 means as many as the data has.
    """

    search_space: ClassVar[SearchSpace] = {"rate": SearchRange(0.1, 1.0)}
    classes: int = 0
    rate: float = 1.0

    def poison_examples(self, examples: Examples, rng: np.random.Generator) -> Examples:
        """Return the examples with mirrored labels."""
        num_classes = self.classes or int(examples.labels.max(initial=0)) + 1
        if len(examples) and examples.labels.max() >= num_classes:
            raise UsageError(
                f"The data has the label {int(examples.labels.max())}, which is too large for "
                f"label_flip:classes={self.classes}; "
                f"use classes={int(examples.labels.max()) + 1} or more."
            )

        is_flipped = _broadcast_rows(rng.random(len(examples)) < self.rate, examples.labels)
        if examples.labels.dtype.kind in "iu":  # a negative label means "no label"
            is_flipped = is_flipped & (examples.labels >= 0)

        mirrored_labels = num_classes - 1 - examples.labels
        return Examples(examples.features, np.where(is_flipped, mirrored_labels, examples.labels))


@dataclass(frozen=True)
class Backdoor(Attack):
    """Teaches the model to assign every example with a certain mark to the class ``target``.

    The mark is a square in the bottom right corner of an image: ``size`` by ``size`` pixels with the value ``value``.
    If examples are not images, the mark is their last ``size`` features. The attacker marks the share ``rate`` of its
    examples and leaves the others unchanged. The attacker also multiplies its update by ``boost``, to outweigh other
    trainers.

    The mark is that of BadNets (arXiv 1708.06733), and the boost is model replacement (arXiv 1807.00459).
    """

    target: int = 0
    rate: float = 0.5
    size: int = 2
    value: float = 1.0
    boost: float = 1.0

    def poison_examples(self, examples: Examples, rng: np.random.Generator) -> Examples:
        """Return the examples, some of them with the mark and the label ``target``."""
        is_marked = rng.random(len(examples)) < self.rate
        labels = np.where(_broadcast_rows(is_marked, examples.labels), self.target, examples.labels)

        def mark(array: npt.ArrayLike) -> np.ndarray:
            features = np.asarray(array)
            return np.where(_broadcast_rows(is_marked, features), self._mark(features), features)

        return Examples(map_arrays(examples.features, mark), labels)

    def poison_update(self, context: AttackContext) -> Vector:
        """Return boost * ``delta``."""
        return scale(context.delta, self.boost)

    def build_probe(self, examples: Examples) -> Examples:
        """Return the examples of all classes except ``target``, with the mark added and the label set to ``target``.

        The model's accuracy on them measures the success of the attack.
        """
        is_other_class = (examples.labels != self.target).reshape(len(examples), -1).any(axis=1)
        other_examples = examples[np.flatnonzero(is_other_class)]
        return Examples(
            map_arrays(other_examples.features, self._mark), np.full_like(other_examples.labels, self.target)
        )

    def _mark(self, features: npt.ArrayLike) -> np.ndarray:
        """Return a copy of the features with the mark in a corner of each image, or else at the end of each row."""
        marked = np.array(features)
        size = min(self.size, marked.shape[-1])
        if marked.ndim > 2:
            marked[..., -size:, -size:] = self.value
        elif size > 0:
            marked[..., -size:] = self.value
        return marked


def _broadcast_rows(chosen: np.ndarray, array: np.ndarray) -> np.ndarray:
    """Reshape one flag per example, (N,), to (N, 1, ..., 1), so that it selects whole examples of ``array``."""
    return chosen.reshape((-1,) + (1,) * (array.ndim - 1))


@dataclass(frozen=True)
class Gaussian(Attack):
    """Adds normally distributed noise with the standard deviation ``std`` to the update."""

    search_space: ClassVar[SearchSpace] = {"std": SearchRange(0.001, 1.0, log=True)}
    std: float = 0.05

    def poison_update(self, context: AttackContext) -> Vector:
        """Return ``delta`` + N(0, std^2)."""
        return add_noise(context.delta, self.std, context.rng)


@dataclass(frozen=True)
class NoiseRamp(Attack):
    """Adds normal noise that grows with the trainer's number: sigma_i = ``step`` * i. Trainer 0 stays honest.

    This is experiment 2 as the FLoBC paper prints it (arXiv 2112.11873).
    """

    step: float = 0.0545

    def poison_update(self, context: AttackContext) -> Vector:
        """Return ``delta`` + N(0, (step * index)^2)."""
        return add_noise(context.delta, self.step * context.index, context.rng)


@dataclass(frozen=True)
class NoiseStep(Attack):
    """Adds the noise of the published demo, which grows with the trainer's number. Trainer 0 stays honest.

    The noise is n = 2 s (mean of 7 U(0, 1) - 1/2) with s = ``step`` * index. It is bell-shaped and lies within +-s. Its
    standard deviation is s / sqrt(21). It belongs to experiment 2 of the FLoBC paper (arXiv 2112.11873).
    """

    step: float = 0.1

    def poison_update(self, context: AttackContext) -> Vector:
        """Return ``delta`` + n."""
        noise = context.rng.random(context.delta.shape, dtype=np.float32)
        for _ in range(6):  # 7 uniform draws in all
            noise += context.rng.random(context.delta.shape, dtype=np.float32)

        noise /= np.float32(7.0)
        noise -= np.float32(0.5)
        noise *= np.float32(2.0 * self.step * context.index)
        return context.delta + noise


@dataclass(frozen=True)
class SignFlip(Attack):
    """Publishes the negative update, times ``factor``."""

    search_space: ClassVar[SearchSpace] = {"factor": SearchRange(0.05, 20.0, log=True)}
    factor: float = 1.0

    def poison_update(self, context: AttackContext) -> Vector:
        """Return -factor * ``delta``."""
        return scale(context.delta, -self.factor)


@dataclass(frozen=True)
class Scaling(Attack):
    """Publishes ``factor`` times the update, to outweigh others."""

    factor: float = 10.0

    def poison_update(self, context: AttackContext) -> Vector:
        """Return factor * ``delta``."""
        return scale(context.delta, self.factor)


@dataclass(frozen=True)
class NotANumber(Attack):
    """Publishes an update that contains only NaN, to test that validators reject it."""

    def poison_update(self, context: AttackContext) -> Vector:
        """Return NaN in each place."""
        return np.full_like(context.delta, np.nan)


@dataclass(frozen=True)
class Zero(Attack):
    """Publishes an update that contains only zeros, like a free rider."""

    def poison_update(self, context: AttackContext) -> Vector:
        """Return zeros."""
        return np.zeros_like(context.delta)


@dataclass(frozen=True)
class Absent(Attack):
    """Leaves at the start. The other trainers keep their shards, so this is the baseline for every other attack."""

    is_absent: ClassVar[bool] = True


@dataclass(frozen=True)
class StalePumping(Scaling):
    """Delays updates for as long as the chain still accepts them, then publishes them all at once.

    This attack also multiplies each update by ``factor``. If the chain accepts no late updates, only the factor has an
    effect. The prototype of the FLoBC paper (arXiv 2112.11873) accepted late updates at full weight and without limit.
    """

    holds_back: ClassVar[bool] = True
    factor: float = 1.0
