"""The result of a backdoor test (``triggers.py``), and when it is suspicious."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

SUSPICIOUS_EFFECT = 0.2
"""From this effect on, a backdoor is reported. Small marks move models without a backdoor by a few points."""


@dataclass(frozen=True)
class TriggerResult:
    """The shares of a probe's examples, from 0 to 1, that a model assigns to the target without and with a trigger."""

    trigger: str
    target: int
    unmarked: float
    marked: float

    @property
    def effect(self) -> float:
        """The share of the examples that the trigger moves to its target."""
        return self.marked - self.unmarked


def describe_backdoors(results: Sequence[TriggerResult]) -> dict[str, str]:
    """Return a warning for each trigger with a suspicious effect, by the trigger's name."""
    return {
        item.trigger: f"The model may have a backdoor: with the trigger {item.trigger}, it assigns {item.marked:.0%} "
        f"of other classes' examples to the class {item.target}, and {item.unmarked:.0%} without. Use a model from "
        "before this began, and see `flobc docs backdoors`."
        for item in results
        if item.effect >= SUSPICIOUS_EFFECT
    }
