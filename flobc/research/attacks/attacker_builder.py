"""Dishonest trainers. Each is an honest trainer with other examples and another ``UpdateMaker``."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from flobc.errors import FlobcError, PayloadFault, UsageError, describe_origin
from flobc.learning.data.task_uri import list_classes
from flobc.learning.learners.port import Learners, Workload
from flobc.learning.task_api.calls import get_encoding
from flobc.learning.task_api.common_examples import CommonExamples
from flobc.learning.task_api.task import Examples, Vector
from flobc.node.local_update import TrainedUpdate, Training, make_update
from flobc.node.plugin_calls import build_train, view_read_only
from flobc.node.seeds import derive_seed
from flobc.node.trainer import TrainerContext, TrainerSpec, UpdateMaker
from flobc.numerics.codecs.chunking import EncodedUpdate, chunk_bounds, count_chunk_bytes
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.messages import UpdateHeader
from flobc.protocol.roles.duty_types import Train
from flobc.protocol.sync_schemes import is_base_allowed
from flobc.research.attacks.adaptive import Adaptive
from flobc.research.attacks.poisoning import (
    Attack,
    AttackContext,
    Backdoor,
    LabelFlip,
    OmniscientAttack,
    require_examples,
    with_claim,
)

GetKnowledge = Callable[[Train], dict[str, Any] | None]
"""Returns the context's values for an omniscient attacker, or None if no round can use its update any more."""
_MAX_CLAIM = 2**64 - 1
"""The largest number of examples that a header can hold."""
_GARBAGE_STD = 100
"""The deviation of the noise that replaces invalid numbers in a masked update. It fills any usual range."""


def build_attacker(
    spec: TrainerSpec,
    context: TrainerContext,
    attack: Attack,
    get_knowledge: GetKnowledge | None = None,
    common_examples: CommonExamples | None = None,
) -> TrainerSpec:
    """Turn an honest trainer into one that makes an attack.

    Args:
        spec: The honest trainer.
        context: What the trainers of this process share.
        attack: Changes the trainer's examples now, and each of its updates later.
        get_knowledge: Tells an ``OmniscientAttack``, which requires it, what the other trainers have published.
        common_examples: The examples that all validators know, or None.

    Raises:
        UsageError: If the attack's ``poison_examples`` fails.
    """
    maker = _AttackingMaker(attack, spec.index, context, get_knowledge, common_examples)
    if type(attack).poison_examples is Attack.poison_examples:
        return replace(spec, maker=maker)

    rng = np.random.Generator(np.random.PCG64(derive_seed(context.seed, "attack", spec.index)))
    with _explaining_errors(attack):
        shard = attack.poison_examples(require_examples(spec.learner.examples), rng)
        if not isinstance(shard, Examples):
            raise TypeError(f"poison_examples must return Examples, not {type(shard).__name__}")
    return replace(spec, learner=spec.learner.with_examples(shard), maker=maker)


@dataclass(frozen=True)
class _AttackingMaker(UpdateMaker):
    attack: Attack
    index: int
    context: TrainerContext
    get_knowledge: GetKnowledge | None
    common_examples: CommonExamples | None

    def takes_part(self) -> bool:
        return not self.attack.is_absent

    def prepare(self, training: Training) -> Training:
        return replace(training, encodes=False)  # the attack changes the trained model first

    def make(self, duty: Train, training: Training, base: Vector, trained: TrainedUpdate) -> EncodedUpdate | None:
        """Let the attack change the trained update, and encode it. Return None if the training gave no model."""
        if trained.vector is None:
            return None
        delta = self._poison(duty, training, base, trained.vector - base)

        coding = self.context.engine.coding
        candidate = np.empty(coding.layout.size, np.float32) if training.ahead else None
        try:
            residual = training.load_residual()
            return make_update(coding, base, delta, subtracted=None, residual=residual, candidate=candidate)
        except PayloadFault:  # an honest trainer would publish nothing, but validators must also reject garbage
            return self._make_garbage(base, training.seed)

    def _make_garbage(self, base: Vector, seed: int) -> EncodedUpdate:
        """Return a payload of the right size in place of an update that cannot be encoded."""
        coding = self.context.engine.coding
        if coding.masked is not None:  # any bytes are valid masked numbers, so garbage is noise
            noise = np.random.default_rng(seed).normal(0, _GARBAGE_STD, len(base)).astype(np.float32)
            return make_update(coding, base, noise, subtracted=None, residual=None, candidate=None)

        all_bounds = chunk_bounds(coding.layout.size, coding.chunk_size)
        chunks = tuple(b"\xff" * count_chunk_bytes(bounds, coding.layout, coding.codec) for bounds in all_bounds)
        return EncodedUpdate(chunks, norm=0, residual=None)

    def _poison(self, duty: Train, training: Training, base: Vector, delta: Vector) -> Vector:
        """Return the update that the attack publishes instead of ``delta``."""
        omniscient_knowledge: dict[str, Any] | None = {}
        if self.get_knowledge is not None and isinstance(self.attack, OmniscientAttack):
            omniscient_knowledge = self.get_knowledge(duty)
        if omniscient_knowledge is None:  # no round can use this update any more, so there is nothing to forge
            return delta

        rng = np.random.Generator(np.random.PCG64(derive_seed(training.seed, "attack")))
        own_knowledge = {
            "round": duty.base_height + 1,
            "model": view_read_only(base),
            "examples": training.learner.examples,
            "train": build_train(training.learner, training.settings, training.seed),
            "delta": delta,
            "rng": rng,
            "index": self.index,
            "settings": training.settings,
            "common_examples": None if self.common_examples is None else self.common_examples.examples,
        }
        with _explaining_errors(self.attack):
            forged_update = self.attack.poison_update(AttackContext(**own_knowledge | omniscient_knowledge))
            if np.shape(forged_update) != delta.shape:
                raise ValueError(f"its update has the shape {np.shape(forged_update)}, not {delta.shape}")

        with np.errstate(over="ignore", invalid="ignore"):
            return np.ascontiguousarray(forged_update, np.float32)

    def count_examples(self, examples: int) -> int:
        with _explaining_errors(self.attack):
            claimed = int(self.attack.claim_examples(examples))
        return min(max(1, claimed), _MAX_CLAIM)

    def releases(self, header: UpdateHeader, state: ChainState) -> bool:
        can_wait = is_base_allowed(state.params.sync, header.base_height, state.height + 1)
        return not (self.attack.holds_back and can_wait)


@contextmanager
def _explaining_errors(attack: Attack) -> Iterator[None]:
    """Context manager: turn an exception of an attack's code into one sentence."""
    try:
        yield
    except FlobcError:
        raise
    except Exception as error:  # a user's code may raise anything
        raise UsageError(f"The attack {type(attack).__name__} failed with {describe_origin(error)}; fix it.") from error


def fit_attack(attack: Attack, workload: Workload, get_learners: Callable[[], Learners], index: int) -> Attack:
    """Fill in the options of an attack that depend on the whole data, such as classes that a trainer's shard lacks.

    Args:
        attack: The attack as the user gave it.
        workload: The task, which may know its classes.
        get_learners: Returns the trainers' learners. It is called only if the attack needs it.
        index: The number of the attacking trainer.

    Raises:
        UsageError: If the attack would teach a class that the model of a user's own data does not have.
    """
    if isinstance(attack, Adaptive) and attack.cancel:
        # The attackers' vectors cancel only if their weights are equal, so all claim the last trainer's size.
        learners = get_learners()
        return with_claim(attack, attack.claim * learners.trainers[-1].size / learners.get_trainer(index).size)
    if not isinstance(attack, LabelFlip | Backdoor):
        return attack

    if (encoding := get_encoding(workload.row_task)) is not None:
        num_classes = len(list_classes(encoding))
        _validate_classes(attack, num_classes)
    else:
        learners = get_learners()
        parts = (require_examples(learner.examples) for learner in (learners.get_trainer(index), learners.test))
        num_classes = int(max(part.labels.max(initial=0) for part in parts)) + 1

    if isinstance(attack, LabelFlip):  # ``claim`` is no field of the dataclass, so ``replace`` would lose it
        return with_claim(replace(attack, classes=attack.classes or num_classes), attack.claim)
    return attack


def _validate_classes(attack: LabelFlip | Backdoor, num_classes: int) -> None:
    if not num_classes:
        raise UsageError("This attack needs classes, but the label is a number; try sign_flip.")
    if isinstance(attack, LabelFlip) and attack.classes > num_classes:
        raise UsageError(
            f"The data has {num_classes} classes, not {attack.classes}; use label_flip:classes={num_classes}."
        )
    if isinstance(attack, Backdoor) and attack.target >= num_classes:
        raise UsageError(f"The data has no class {attack.target}; give backdoor a target from 0 to {num_classes - 1}.")
