"""Recognise data that has trained a model, from facts that its run, the model and its block already have.

The user's own run knows the part of each example. For any other model, the division into training, validation and test
is repeated here, because it is deterministic. The data is then recognised if its training rows give exactly the means
in the encoding, or if its validation examples give exactly the loss that validators have stated. Both also confirm the
division. Equal rounded means or an equal number of training examples do not, and are only a suspicion.
"""

import math
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field, replace
from itertools import combinations, islice
from pathlib import Path

import numpy as np
import numpy.typing as npt
import torch
from torch.nn import functional

from flobc.errors import UsageError
from flobc.learning.data.data_files import list_files
from flobc.learning.data.disclosure import is_derived_from, is_protected_fit
from flobc.learning.data.division import TRAIN, Division, KnownParts
from flobc.learning.data.loaded_data import LoadedData, build_data_options
from flobc.learning.data.loader import load_own
from flobc.learning.data.table_encoding import is_fitted_to, read_encoding
from flobc.learning.data.task_uri import TaskUri, has_time, list_classes
from flobc.learning.frameworks.pytorch.batches import EVALUATION_BATCH
from flobc.learning.task_api.task import Examples, Splits
from flobc.learning.tasks.exported_model import ExportedModel
from flobc.learning.tasks.rare_classes import compute_class_weights
from flobc.learning.tasks.survival import compute_cox_loss

_LOSS_TOLERANCE = 2e-6
"""A relative difference of some roundings in float32, as another order of the examples causes."""
_MAX_DIVISIONS = 70
"""There are this many ways to give some of eight validators one more example.

Each further try could match by chance.
"""


@dataclass(frozen=True)
class Training:
    """What is known of a model's training. The numbers come from its block, if that is at hand.

    Attributes:
        options: The options of the model's task.
        claims: The trainers' numbers of examples.
        losses: The validators' losses of the model.
        parts: The part of each example, if the model's run is at hand.
    """

    options: TaskUri
    claims: tuple[int, ...] = ()
    losses: tuple[float, ...] = ()
    parts: KnownParts = field(default_factory=dict)


@dataclass
class Overlap:
    """Which data has trained a model.

    Attributes:
        trained: The data that was recognised, with its division, by name.
        suspected: The names of data that only has the same number of training examples, or the same rounded means.
        unknown: The names of all other data.
    """

    trained: dict[str, Splits] = field(default_factory=dict)
    suspected: list[str] = field(default_factory=list)
    unknown: list[str] = field(default_factory=list)

    def list_warnings(self) -> Iterator[str]:
        """Yield a sentence about the data that has trained the model, and one about suspected data."""
        if self.trained:
            yield (
                f"{', '.join(self.trained)} trained this model, so the metrics of all examples are biased; use "
                "those of the test examples."
            )
        if self.suspected:
            yield (
                f"{', '.join(self.suspected)} may have trained this model, because it has the same number of training "
                "examples or the same means. FLoBC cannot tell which were tested, so these metrics may be too good."
            )


def find_overlap(model: ExportedModel, training: Training | None, data: Path) -> Overlap:
    """Examine the data as a whole, as a run divides it, and else each of its files, as each site of a study does.

    Args:
        model: The exported model.
        training: What is known of its training. Without it, nothing is recognised.
        data: The file or folder on which the model is measured.
    """
    if training is None:
        return Overlap(unknown=[data.name])

    files = list_files(data)
    has_separate_files = files not in ([], [data])
    whole_overlap = _examine(model, training, [data], may_have_grown=not has_separate_files)
    if whole_overlap.trained or not has_separate_files:
        return whole_overlap

    file_overlap = _examine(model, training, files, may_have_grown=True)
    return file_overlap if file_overlap.trained or file_overlap.suspected else whole_overlap


def _examine(model: ExportedModel, training: Training, paths: Sequence[Path], *, may_have_grown: bool) -> Overlap:
    """Divide the data at each path as the training would have, and sort it into recognised, suspected and unknown.

    Data that ``may_have_grown`` is recognised even if the model's run knows only some of its training examples.
    """
    options = build_data_options(replace(training.options, schema=""), None)
    options = replace(
        options,
        encoding=model.encoding,
        encode_picture=model.pretrained_encoder,
        division=Division(known_parts=training.parts),
    )

    overlap = Overlap()
    for path in paths:
        try:
            data = load_own(path, options)
            are_known = [key in training.parts for key, part in data.parts.items() if part == TRAIN]
            is_known = any(are_known) and (may_have_grown or all(are_known))
            has_trained = (
                is_known or _gives_encoding(data, training.options) or _gives_loss(model, training, data.splits)
            )
        except UsageError:  # the training could not have read or divided it in this form
            overlap.unknown.append(path.name)
            continue

        if has_trained:
            overlap.trained[path.name] = data.splits
        elif len(data.splits.train) in (*training.claims, sum(training.claims)) or _gives_rounded_means(
            data, training.options
        ):
            overlap.suspected.append(path.name)
        else:
            overlap.unknown.append(path.name)
    return overlap


def _gives_encoding(data: LoadedData, options: TaskUri) -> bool:
    if data.training is None or options.schema:  # a schema may be of a table that trained nothing
        return False
    encoding = read_encoding(data.encoding, "The model")
    return is_derived_from(encoding, data.training) and is_fitted_to(encoding, data.training)


def _gives_rounded_means(data: LoadedData, options: TaskUri) -> bool:
    if data.training is None or options.schema:
        return False
    return is_protected_fit(read_encoding(data.encoding, "The model"), data.training)


def _gives_loss(model: ExportedModel, training: Training, splits: Splits) -> bool:
    """Return whether the validation examples give a loss that validators have stated, however they were divided."""
    stated_losses = list(training.losses)
    if not any(stated_losses) or not len(splits.validation):
        return False
    losses = _compute_losses(model.score_examples(splits.validation), model, training.options, splits)

    # One validator had all examples, or all had equal parts, of which any may have had one example more.
    part_size, num_larger = divmod(len(losses), len(stated_losses))
    choices_of_larger = islice(combinations(stated_losses, num_larger), _MAX_DIVISIONS)
    pooled_means = [(part_size * sum(stated_losses) + sum(larger)) / len(losses) for larger in choices_of_larger]
    if _is_among(losses, stated_losses + pooled_means):
        return True

    # Or each validator had the examples of one site.
    groups = splits.validation_groups
    return groups is not None and all(_is_among(losses[groups == name], stated_losses) for name in np.unique(groups))


def _is_among(losses: npt.NDArray[np.float64], means: Sequence[float]) -> bool:
    return any(mean and math.isclose(losses.mean(), mean, rel_tol=_LOSS_TOLERANCE) for mean in means)


def _compute_losses(
    scored: Examples, model: ExportedModel, options: TaskUri, splits: Splits
) -> npt.NDArray[np.float64]:
    """Return each example's loss as a validator computes it."""
    outputs = torch.tensor(scored.features).double()
    labels = torch.tensor(scored.labels)
    # Cox's loss exists only per batch, so each example gets its batch's loss. This is right if one validator had all.
    if has_time(model.encoding):
        batches = zip(torch.split(outputs, EVALUATION_BATCH), torch.split(labels, EVALUATION_BATCH), strict=True)
        return torch.cat([compute_cox_loss(*batch).expand(len(batch[1])) for batch in batches]).numpy()

    classes = list_classes(model.encoding)
    if not classes:
        return (outputs.flatten() - labels.flatten()).square().numpy()

    weights = None
    if options.class_weight:
        weights = torch.tensor(compute_class_weights(options.class_weight, classes, splits.train.labels)).double()
    return functional.cross_entropy(outputs, labels.long(), weights, reduction="none").numpy()
