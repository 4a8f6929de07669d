"""Checks before round 1 that the numbers which validators certify are those of the chain's model on unseen data."""

from collections.abc import Callable
from itertools import chain

import numpy as np

from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.script.messages import Description, Reply
from flobc.learning.task_api.capabilities import REHEARSAL_MOVE
from flobc.learning.task_api.split_overlap import count_copies
from flobc.learning.task_api.task import ModelInfo, Vector
from flobc.protocol.chain_metric import ACCURACY

_LARGE_MOVE = -4.0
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
        description: The script's first message.
        first: The script's first model, float32 of shape (D,).
        evaluate: A function that lets the script evaluate a model.

    Raises:
        UsageError: The loss, or the chain's metric, stays the same however far the weights move.
    """
    first_reply = evaluate(first)
    unchanged_metrics = ["loss"]
    # A metric such as Dice may be 0 for all untrained models. So an unchanged metric is suspect only if the script has
    # also run a copy of its model.
    if first_reply.has_run_copy:
        unchanged_metrics.append((description.metric or ACCURACY).name)

    for distance in (REHEARSAL_MOVE, _LARGE_MOVE):
        try:
            moved_metrics = evaluate(move_weights(first, description, distance)).figures
        except DataError:  # such as for a negative variance; so the validation does read the weights
            return
        unchanged_metrics = [
            metric
            for metric in unchanged_metrics
            if metric in moved_metrics and moved_metrics[metric] == first_reply.figures.get(metric)
        ]
        if not unchanged_metrics:
            return

    raise UsageError(
        f"The {unchanged_metrics[0]} that {name} measures does not depend on the chain's weights, so blocks would "
        "state that of another model; evaluate the model that flobc.federate gets, not its moving average or another "
        "copy."
    )


def validate_split(name: str, trainer: Description, validator: Description) -> None:
    """Check that a site's trainer leaves out the examples of its validator.

    Raises:
        UsageError: The two copies of the script ``name`` have split the data differently.
    """
    validator_examples = set(chain.from_iterable(validator.held_out))
    trainer_examples = set(chain.from_iterable(trainer.held_out))
    has_more_ranks = len(validator.held_out) > len(trainer.held_out)  # and so has read more examples
    if (
        not trainer_examples
        or validator_examples <= trainer_examples
        or (has_more_ranks and trainer_examples <= validator_examples)
    ):
        return

    raise UsageError(
        f"The trainer and the validator of {name} hold out different examples, so the validator may score on training "
        "data; split the data alike for both roles, with a fixed seed, such as numpy.random.default_rng(0), "
        "and draw any random validation patches in the main process, not in workers."
    )


def describe_overlap(name: str, description: Description) -> str | None:
    """Return a warning if a script validates on its own training examples. On a single graph, masks separate them."""
    num_copies = count_copies(description.trained, description.held_out[0])
    if num_copies < 2:
        return None
    return (
        f"At least {num_copies:,} validation examples of {name} are also training examples, so the metrics in "
        "blocks are too good; keep them out of the training data. If these are whole series of which the model "
        "holds out a part, give flobc.federate training=NUMBER of windows."
    )
