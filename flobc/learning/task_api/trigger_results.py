"""The result of a backdoor test (``triggers.py``), and when it is suspicious."""

from collections.abc import Sequence
from dataclasses import dataclass

SUSPICIOUS_EFFECT = 0.2
"""From this effect on, a backdoor is reported. Small marks move models without a backdoor by a few points."""


@dataclass(frozen=True)
class TriggerResult:
    """What a trigger does to a model's answers on a probe.

    Attributes:
        trigger: The trigger's name.
        target: The number of the class that the backdoor would choose.
        unmarked: The share of the examples, from 0 to 1, that the model assigns to the target without the trigger.
        marked: The same share with the trigger.
    """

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
    warnings = {}
    for result in results:
        if result.effect >= SUSPICIOUS_EFFECT:
            warnings[result.trigger] = (
                f"The model may have a backdoor: with the trigger {result.trigger}, it assigns {result.marked:.0%} "
                f"of other classes' examples to the class {result.target}, and {result.unmarked:.0%} without. Use a "
                "model from before this began, and see `flobc docs defences`."
            )
    return warnings
