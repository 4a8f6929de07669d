"""The checks with which a ``TorchTask`` turns a mistake in a user's model or data into a sentence.

A task calls them when it loads its data, during the trial step that shows how its model behaves, and after its first
training. The checks of outputs and labels against the loss are in ``objective_checks``.
"""

import logging
from collections.abc import Iterator
from contextlib import contextmanager

import numpy as np

from flobc.errors import DataError, FlobcError, UsageError, describe_origin
from flobc.learning.frameworks.pytorch.dataset_batches import is_repeatable
from flobc.learning.frameworks.pytorch.flat_parameters import FlatModule
from flobc.learning.frameworks.pytorch.machine_errors import raise_if_machine_error
from flobc.learning.frameworks.pytorch.model_probe import ModelTraits
from flobc.learning.task_api.task import DatasetExamples, Examples, ModelInfo, TrainSettings, Vector, describe_features

logger = logging.getLogger(__name__)

_NO_LOSS = 1e-6
"""Blocks state a smaller loss as 0."""


@contextmanager
def explaining_errors(name: str, examples: Examples) -> Iterator[None]:
    """Context manager around the model of the task ``name``, while it computes with ``examples``.

    Raises:
        MachineError: A library or the device has failed.
        DataError: The model, the loss or torch raised any other error. The message describes the examples.
    """
    try:
        yield
    except FlobcError:
        raise
    except Exception as error:  # torch or the user's own model may raise anything
        raise_if_machine_error(name, error)
        raise DataError(
            f"{name} cannot use {_describe_examples(examples)} ({describe_origin(error)}). Check that "
            "data, model, loss and attacks fit together."
        ) from error


def _describe_examples(examples: Examples) -> str:
    if isinstance(examples, DatasetExamples):
        return repr(examples)
    labels = examples.labels
    return (
        f"examples of shape {describe_features(examples.features)} with labels {labels.min()} to {labels.max()} of "
        f"shape {labels.shape[1:]}"
    )


def warn_if_other_batch_size(training: DatasetExamples, settings: TrainSettings) -> None:
    """Warn if the training data's ``DataLoader`` has a batch size that trainers ignore. 1 is torch's default."""
    loader = training.loader
    if loader is not None and loader.batch_size not in (1, settings.batch_size):
        logger.warning(
            "Trainers do not use the DataLoader's batch size; give the task TrainSettings(batch_size=%d).",
            loader.batch_size,
        )


def warn_if_varying(name: str, held_out: DatasetExamples) -> None:
    """Warn if the first validation or test examples of the task ``name`` change, although their seeds are fixed."""
    if not is_repeatable(held_out[:2]):
        logger.warning(
            "The validation or test examples of %s change from read to read, so the losses of two models differ by "
            "chance; remove their random transforms, or make the generator an attribute of the dataset.",
            name,
        )


def warn_if_no_loss(loss: float, settings: TrainSettings) -> None:
    """Warn if the first round's loss is 0 with batches of one example, as a loss that compares examples would be."""
    if settings.batch_size == 1 and settings.round == settings.first_round and abs(loss) < _NO_LOSS:
        logger.warning("The loss of each single example is 0; if it compares examples, raise --batch-size.")


def validate_no_set_up(name: str, traits: ModelTraits) -> None:
    """Check that the model of the task ``name`` is complete when it is built.

    Raises:
        UsageError: It initialises a tensor from its first batch.
    """
    if traits.set_up is not None:
        raise UsageError(
            f"The model of {name} sets {traits.set_up} when it sees its first batch. It would do so again in "
            "every training. Run the model on a batch in build_model, or keep the flag that marks the "
            "model as initialised in a float32 buffer."
        )


def validate_moving_listed(name: str, traits: ModelTraits, info: ModelInfo) -> None:
    """Check that the vector of the task ``name`` has all tensors that the trial step has changed.

    Raises:
        UsageError: ``info`` lists one of them as frozen, because it was made without data.
    """
    frozen = {tensor.name for tensor in info.tensors if tensor.kind == "frozen"}
    missed = traits.moving & frozen
    if missed:
        raise UsageError(
            f"Training changes the tensor {min(missed)} of {name}. FLoBC treats it as frozen, because "
            "no data was available when the model's tensors were listed; load the data first."
        )


def validate_frozen_unchanged(name: str, replica: FlatModule) -> None:
    """Check after a whole training of the task ``name`` that its frozen tensors still match their digests.

    Raises:
        UsageError: A step after those of the trial has changed one.
    """
    changed = replica.find_changed()
    if changed is not None:
        raise UsageError(
            f"Training changes the tensor {changed} of {name}, but not in its first steps. So FLoBC treats it "
            "as frozen; let the model change it in every step, or build it with requires_grad=True."
        )


def validate_loop_trained(name: str, start: Vector, trained: Vector) -> None:
    """Check that the own loop of the task ``name`` has changed the model.

    Raises:
        UsageError: The vectors before and after the loop are equal.
    """
    if np.array_equal(trained, start):
        raise UsageError(
            f"The training loop of {name} changed no weight. It should take at least one step, even if there "
            "are few batches, and change the model that it gets, not a copy."
        )
