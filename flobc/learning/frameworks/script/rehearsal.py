"""Checks before round 1 that the numbers which validators certify are those of the chain's model on unseen data."""

from __future__ import annotations

from collections.abc import Callable
from itertools import chain

import numpy as np

from flobc.errors import UsageError
from flobc.learning.frameworks.script.messages import Description, Reply
from flobc.learning.task_api.capabilities import REHEARSAL_MOVE
from flobc.learning.task_api.split_overlap import count_copies
from flobc.learning.task_api.task import ModelInfo, Vector
from flobc.protocol.chain_metric import ACCURACY

_FAR = -4.0
"""This move changes most signs. A metric that counts right answers may not notice a small one."""


def move_weights(first: Vector, description: Description, distance: float = REHEARSAL_MOVE) -> Vector:
    """Return a model, of shape (D,), whose trained weights have moved by up to this share of their values."""
    layout = ModelInfo(description.tensors).layout
    trained_end = max(stop for tensor, _, stop in layout if tensor.kind == "train")

    noise = distance * np.random.default_rng(0).random(len(first), np.float32)
    noise[trained_end:] = 0
    return np.where(first == 0, noise, first * (1 + noise))


def validate_evaluation(
    name: str, description: Description, first: Vector, evaluate: Callable[[Vector], Reply]
) -> None:
    """Check that a script's validation measures the weights that it is given.

    Args:
        name: The script's name, for the message.
        description: Its first message.
        first: Its first model, float32 of shape (D,).
        evaluate: Lets it evaluate a model.

    Raises:
        UsageError: The loss, or the chain's metric, stays the same however far the weights move.
    """
    before = evaluate(first)
    unmoved = ["loss"]
    # A metric such as Dice may be 0 for all untrained models, so it is suspect only if a copy takes part.
    if before.has_run_copy:
        unmoved.append((description.metric or ACCURACY).name)

    for distance in (REHEARSAL_MOVE, _FAR):
        after = evaluate(move_weights(first, description, distance)).figures
        unmoved = [each for each in unmoved if each in after and after[each] == before.figures.get(each)]
        if not unmoved:
            return

    raise UsageError(
        f"The {unmoved[0]} that {name} measures does not depend on the chain's weights, so blocks would state that of "
        "another model; evaluate the model that flobc.federate gets, not its moving average or another copy."
    )


def validate_split(name: str, trainer: Description, validator: Description) -> None:
    """Check that a site's trainer leaves out the examples of its validator.

    Raises:
        UsageError: The two copies of the script ``name`` have split the data differently.
    """
    scored = set(chain.from_iterable(validator.held_out))
    held_out = set(chain.from_iterable(trainer.held_out))
    has_more_ranks = len(validator.held_out) > len(trainer.held_out)  # and so has read more examples
    if not held_out or scored <= held_out or (has_more_ranks and held_out <= scored):
        return

    raise UsageError(
        f"The trainer and the validator of {name} hold out different examples, so the validator may score on training "
        "data; split the data alike for both roles, with a fixed seed, such as numpy.random.default_rng(0), "
        "and draw any random validation patches in the main process, not in workers."
    )


def describe_overlap(name: str, description: Description) -> str | None:
    """Return a warning if a script validates on its own training examples. On a single graph, masks separate them."""
    count = count_copies(description.trained, description.held_out[0])
    if count < 2:
        return None
    return (
        f"At least {count:,} validation examples of {name} are also training examples, so the metrics in blocks are "
        "too good; keep them out of the training data."
    )
