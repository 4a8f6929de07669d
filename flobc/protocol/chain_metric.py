"""The metric that blocks state beside the loss (CHAIN-39, ROUND-18). No decision on an update depends on it."""

from dataclasses import dataclass

from flobc.errors import UsageError

NO_METRIC = -1
"""How a report encodes that it has no value."""
_LONGEST_NAME = 64
"""Names become titles of columns, and labels in Prometheus."""


@dataclass(frozen=True)
class ChainMetric:
    """The metric that validators measure on their own data, and that blocks state.

    Args:
        name: The name under which it is shown.
        higher_is_better: Its direction. If this is None, the metric cannot choose a best model.

    Examples:
        >>> from flobc import ChainMetric
        >>> ChainMetric("hd95", higher_is_better=False).name
        'hd95'
    """

    name: str
    higher_is_better: bool | None


ACCURACY = ChainMetric("accuracy", higher_is_better=True)
ROC_AUC = ChainMetric("roc_auc", higher_is_better=True)


def validate_metric(metric: ChainMetric | None) -> None:
    """Check the name of a chain's metric (CHAIN-39).

    Raises:
        UsageError: The name is empty, too long or reserved, or has control characters.
    """
    if metric is None:
        return

    name = metric.name
    has_control_characters = any(character < " " for character in name)
    if not 0 < len(name) <= _LONGEST_NAME or name in ("loss", "height") or has_control_characters:
        raise UsageError(
            f"The chain's metric cannot be called {name!r}; give it a name of 1 to {_LONGEST_NAME} printable "
            "characters, other than loss and height."
        )


def read_metric(stated: int) -> int | None:
    """Return the metric of a report in 1e-6 units, or None if it states none."""
    return None if stated == NO_METRIC else stated
