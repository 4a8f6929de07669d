"""Decide which of a Flower app's metrics are its loss, its accuracy and its number of examples.

Flower leaves the names to the app. Validators score updates by the loss, so a wrong guess, such as one term of the loss
for the whole, makes them reject honest updates. Only usual names count, or those that the user gives.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from flobc.errors import UsageError

_PREFIXES = ("", "eval_", "val_", "valid_", "validation_", "test_", "centralized_")
_LOSSES = tuple(prefix + word for word in ("loss", "total_loss", "logloss", "log_loss") for prefix in _PREFIXES)
_ACCURACIES = tuple(prefix + word for word in ("accuracy", "acc") for prefix in _PREFIXES)
_TRAINING_LOSSES = ("train_loss", "train_logloss", *_LOSSES)
_RESERVED = ("loss", "accuracy", "height", "accepted", "rejected", "seconds")
"""Names that have a special meaning in the results of a run."""

Metrics = Mapping[str, float]


@dataclass(frozen=True)
class MetricNames:
    """The names that the user gave for the loss and the accuracy of an evaluation. Empty ones mean the usual names."""

    loss: str = ""
    accuracy: str = ""

    def find_loss(self, metrics: Metrics) -> str | None:
        """Return the name of the loss, or None.

        Raises:
            UsageError: Several metrics could be the loss.
        """
        if self.loss:
            return self.loss if self.loss in metrics else None

        usual_name = _find_first(metrics, _LOSSES)
        candidate_names = _list_matching(metrics, r"\w*loss")
        if usual_name is None and len(candidate_names) > 1:
            raise UsageError(
                f"Validators score updates by one loss, but the app returns {', '.join(candidate_names)}; "
                f'choose one, as in --task "flower:PATH loss-metric={candidate_names[0]}".'
            )
        return usual_name or next(iter(candidate_names), None)

    def is_guessed(self, loss: str) -> bool:
        """Return whether a result of :meth:`find_loss` is neither the user's name nor a usual one."""
        return not self.loss and _normalise(loss) not in _LOSSES

    def find_accuracy(self, metrics: Metrics) -> str | None:
        """Return the name of the accuracy, or None."""
        if self.accuracy:
            return self.accuracy if self.accuracy in metrics else None
        return _find_first(metrics, _ACCURACIES)

    def rename(self, metrics: Metrics) -> dict[str, float]:
        """Return ``loss`` (NaN if there is none), ``accuracy`` if there is one, and the others by the app's names.

        The number of examples is left out.

        Raises:
            UsageError: The accuracy that the user has named is missing, or several metrics could be the loss.
        """
        loss_name = self.find_loss(metrics)
        accuracy_name = self.find_accuracy(metrics)
        if self.accuracy and accuracy_name is None:
            raise UsageError(
                f"The app's evaluation has no metric {self.accuracy!r}; give accuracy-metric one of: "
                f"{', '.join(metrics)}."
            )

        renamed = {"loss": float("nan") if loss_name is None else metrics[loss_name]}
        if accuracy_name is not None:
            renamed["accuracy"] = metrics[accuracy_name]

        special_names = (loss_name, accuracy_name, _find_count(metrics))
        for name, value in metrics.items():
            if name not in special_names:
                renamed[f"app_{name}" if name in _RESERVED else name] = value
        return renamed


def count_examples(metrics: Metrics) -> int:
    """Return the number of examples that an app reports, or 1."""
    name = _find_count(metrics)
    return 1 if name is None else int(metrics[name] or 1)


def find_training_loss(metrics: Metrics) -> float:
    """Return the loss that an app reports for its training, or NaN. It has no effect on scores."""
    name = _find_first(metrics, _TRAINING_LOSSES)
    return float("nan") if name is None else metrics[name]


def _find_count(metrics: Metrics) -> str | None:
    others = _list_matching(metrics, "examples")
    return _find_first(metrics, ["num_examples"]) or (others[0] if len(others) == 1 else None)


def _normalise(name: str) -> str:
    return re.sub(r"[-/ ]", "_", name.lower())


def _find_first(names: Iterable[str], wanted: Sequence[str]) -> str | None:
    by_plain_name = {_normalise(name): name for name in names}
    return next((by_plain_name[name] for name in wanted if name in by_plain_name), None)


def _list_matching(names: Iterable[str], word: str) -> list[str]:
    return [name for name in names if any(re.fullmatch(word, part) for part in _normalise(name).split("_"))]
