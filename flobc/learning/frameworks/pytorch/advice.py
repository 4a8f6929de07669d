"""What a ``TorchTask`` tells its user if the metrics that it shows are missing or could mislead."""

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.dataset_batches import has_random_transforms
from flobc.learning.frameworks.pytorch.objective_checks import OutputMeaning
from flobc.learning.frameworks.pytorch.objectives import Objective
from flobc.learning.frameworks.pytorch.predictions import DECLARE, Kind
from flobc.learning.task_api.task import DatasetExamples, Examples
from flobc.protocol.chain_metric import ACCURACY, ChainMetric

_NO_MASK_METRIC = "Blocks state no accuracy of pixels, because it hides missed regions; add metrics=['dice']."


def validate_no_pixel_accuracy(meaning: OutputMeaning) -> None:
    """Check that an accuracy which the user has not asked for may enter a block.

    Raises:
        UsageError: It would be the accuracy of single pixels.
    """
    if meaning.has_clear_masks:
        raise UsageError(_NO_MASK_METRIC)


def advise_on_default_metric(
    objective: Objective, meaning: OutputMeaning, chain_metric: ChainMetric | None, predicted: Kind | None
) -> list[str]:
    """Return which metric to add to a task that names none, unless the default one suits it.

    Args:
        objective: The task's loss.
        meaning: What the trial step has shown about the model's outputs.
        chain_metric: The metric that the loss implies.
        predicted: What the model has predicted on the test set, or None if its outputs could not be read.
    """
    if meaning.has_unclear_flags:
        return ["The accuracy counts each flag, and hides missed rare ones; add metrics=['f1_micro']."]
    if objective.correct is not None:
        return []
    if meaning.has_masks and chain_metric == ACCURACY:
        return [_NO_MASK_METRIC]
    if predicted is None:
        return [f"Only the loss is shown; for a metric, give the task metrics=[function], or {DECLARE}."]
    return []


def advise_on_test_set(test: Examples) -> list[str]:
    """Return a warning if the test set is augmented at random."""
    if isinstance(test, DatasetExamples) and has_random_transforms(test):
        return [
            "The test set has random transforms, so its metrics come from a single draw; give validation and test "
            "datasets without augmentation."
        ]
    return []
