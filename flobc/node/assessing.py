"""Measure a validator's losses for one pass of joint scoring (JOINT-3).

**Theory of operation.** All validators evaluate the same models, each on its own shard. The engine builds the models,
so validators in one process share them. A model without one update is the round's mean minus this update's part, so it
costs one pass over the update and no new aggregation. These models are built and evaluated in batches of limited size.
The memory therefore does not grow with the number of trainers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress

import numpy as np

from flobc.errors import NotHeld
from flobc.learning.many import judge_many
from flobc.learning.task import Evaluation, Examples, Vector
from flobc.node.aggregation import get_inputs
from flobc.node.engine import LearningEngine
from flobc.numerics.similarity import find_copies, find_replays, take_sketch
from flobc.protocol.blocks import FACTOR_ONE, Backstop
from flobc.protocol.joint_scoring import encode_loss, list_probed
from flobc.protocol.messages import Losses, Mark
from flobc.protocol.roles.duties import Assess
from flobc.protocol.trust import WEIGHT_ONE

BATCH_BYTES = 1 << 25
"""The models of one batch take at most this much memory, unless a single model is larger."""
MOST_AT_ONCE = 64


def assess(
    engine: LearningEngine, duty: Assess, shard: Examples, evaluate: Callable[[bytes, Vector], Evaluation]
) -> Losses:
    """Return the losses that a pass asks of one validator.

    ``evaluate`` returns the result of a model, given with its digest, on ``shard``. It may remember results, because
    the round's model is the next round's parent.

    **Raises** NotHeld if a payload, the parent model or one of its moments is not available.
    """
    body, current = duty.scoring.body, duty.scoring.current
    parent = engine.get_model(duty.parent.model)
    built = engine.build_round(get_inputs(body), duty.parent, restart=current.backstop is not Backstop.NONE)
    parent_loss = encode_loss(evaluate(duty.parent.model, parent).loss)
    model_loss = encode_loss(evaluate(built.result.model, built.aggregated.model).loss)
    probed = list_probed(current.probes)

    def build(task: tuple[int, Vector, float] | None) -> Vector:
        if task is None:
            return built.mean
        place, start, weight = task
        item = body.decisions[place]
        factor = weight * item.discount * item.clip / FACTOR_ONE**2
        return engine.build_probe(built, start, item.update, body.headers[place], factor)

    tasks: list[tuple[int, Vector, float] | None] = [
        *((place, built.mean, current.probes[place] / WEIGHT_ONE) for place in probed),
        *((place, parent, 1.0) for place in duty.solo),
        *([] if built.mean is built.aggregated.model else [None]),
    ]
    size = max(1, min(BATCH_BYTES // parent.nbytes, MOST_AT_ONCE))
    losses = [
        encode_loss(found.loss)
        for start in range(0, len(tasks), size)
        for found in judge_many(engine.task, [build(task) for task in tasks[start : start + size]], shard)
    ]
    mean_loss = model_loss if built.mean is built.aggregated.model else losses.pop()
    marks = () if duty.scoring.number else engine.get_marks(built, lambda: _find_marks(engine, duty, probed))
    return Losses(parent_loss, mean_loss, model_loss, tuple(losses[: len(probed)]), tuple(losses[len(probed) :]), marks)


def _find_marks(engine: LearningEngine, duty: Assess, probed: Sequence[int]) -> tuple[Mark, ...]:
    body, trained = duty.scoring.body, engine.coding.layout.trained
    sketches = np.stack([engine.get_sketch(body.decisions[place].update, body.headers[place]) for place in probed])
    marks = np.where(find_copies(sketches), Mark.COPY, Mark.NONE)
    with suppress(NotHeld):  # a validator that has just started may lack the older model; the others' marks suffice
        if duty.previous_model is not None:
            before, after = (
                take_sketch(engine.get_model(it), trained) for it in (duty.previous_model, duty.parent.model)
            )
            shares = np.array([duty.scoring.current.weights[place] for place in probed]) / WEIGHT_ONE
            marks[find_replays(sketches, np.subtract(after / 2, before / 2, dtype=np.float32), shares)] = (
                Mark.REPLAY
            )  # halves cannot overflow
    return tuple(map(Mark, marks.tolist()))
