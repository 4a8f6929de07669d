"""Measure a validator's losses for one pass of joint scoring (JOINT-3).

**Theory of operation.** All validators evaluate the same models, each on its own shard. The engine builds the models,
so validators in one process share them. A model without one update is the round's mean minus this update's part, so it
costs one pass over the update and no new aggregation. These models are built and evaluated in batches of limited size.
The memory therefore does not grow with the number of trainers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

import numpy as np

from flobc.errors import DataError, NotFoundError, TransientError
from flobc.node.aggregation import get_inputs
from flobc.node.learning_engine import LearningEngine
from flobc.numerics.replay_detection import find_copies, find_replays
from flobc.protocol.blocks import FACTOR_ONE, Backstop
from flobc.protocol.joint_scoring import encode_loss, list_probed
from flobc.protocol.messages import Losses, Mark
from flobc.protocol.roles.duty_types import Assess
from flobc.protocol.trust import WEIGHT_ONE
from flobc.task_api.calls import judge_many
from flobc.task_api.task import Evaluation, Examples, Vector

BATCH_BYTES = 1 << 25
"""The models of one batch take at most this much memory, unless a single model is larger."""
MAX_AT_ONCE = 64
MAX_SKETCHED = 1 << 24
"""The sketches of a round have at most so many coordinates together. With over 1,024 updates, each is cut shorter."""


def assess(
    engine: LearningEngine, duty: Assess, shard: Examples, evaluate: Callable[[bytes, Vector], Evaluation]
) -> Losses:
    """Return the losses that a pass asks of one validator.

    ``evaluate`` returns the result of a model, given with its digest, on ``shard``. It may remember results, because
    the round's model is the next round's parent.

    **Raises** NotFoundError if a payload, the parent model or one of its moments is not available.
    """
    body = duty.scoring.body
    current = duty.scoring.current
    parent = engine.get_model(duty.parent.model)
    restart = current.backstop is not Backstop.NONE
    built = engine.build_round(duty.scoring.params, get_inputs(body), duty.parent, restart=restart)
    parent_loss = encode_loss(evaluate(duty.parent.model, parent).loss)
    model_loss = encode_loss(evaluate(built.aggregated.result.model, built.aggregated.model).loss)
    probed = list_probed(current.probes)
    size = max(1, min(BATCH_BYTES // parent.nbytes, MAX_AT_ONCE))
    # Large models use the same memory in turn, because new memory costs as much as building the model.
    memory = np.empty_like(parent) if size == 1 and probed else None

    def build_probe(index: int, start: Vector, weight: float) -> Vector:
        item = body.decisions[index]
        factor = weight * item.discount * item.clip / FACTOR_ONE**2
        return engine.build_probe(built, start, body.headers[index], factor, memory)

    # Each model is built only when its batch is evaluated.
    builders: list[Callable[[], Vector]] = [
        *(partial(build_probe, index, built.mean, current.probes[index] / WEIGHT_ONE) for index in probed),
        *(partial(build_probe, index, parent, 1.0) for index in duty.solo),
    ]
    is_mean_the_model = built.mean is built.aggregated.model
    if not is_mean_the_model:
        builders.append(lambda: built.mean)
    losses = [
        encode_loss(evaluation.loss)
        for start in range(0, len(builders), size)
        for evaluation in judge_many(engine.task, [build() for build in builders[start : start + size]], shard)
    ]
    mean_loss = model_loss if is_mean_the_model else losses.pop()
    marks = () if duty.scoring.number else engine.get_marks(built, lambda: _find_marks(engine, duty, probed))
    return Losses(parent_loss, mean_loss, model_loss, tuple(losses[: len(probed)]), tuple(losses[len(probed) :]), marks)


def _find_marks(engine: LearningEngine, duty: Assess, probed: Sequence[int]) -> tuple[Mark, ...]:
    body = duty.scoring.body
    width = MAX_SKETCHED // len(probed)
    # Each cut is copied, because a view would keep the whole sketch in memory.
    sketches = np.stack(
        [engine.get_sketch(body.decisions[at].update, body.headers[at])[:width].copy() for at in probed]
    )
    marks = np.where(find_copies(sketches), Mark.COPY, Mark.NONE)
    # A validator that has just started may not get the older model from any peer. The round must not wait for it.
    with suppress(NotFoundError, TransientError, DataError):
        after = engine.get_model_sketch(duty.parent.model)[:width]
        if duty.previous_model is not None:
            before = engine.get_model_sketch(duty.previous_model)[:width]
            last_step = np.subtract(after / 2, before / 2, dtype=np.float32)  # halves cannot overflow
            shares = np.array([duty.scoring.current.weights[index] for index in probed]) / WEIGHT_ONE
            marks[find_replays(sketches, last_step, shares)] = Mark.REPLAY
    return tuple(map(Mark, marks.tolist()))
