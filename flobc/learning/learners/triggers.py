"""Test a model for backdoors whose triggers a validator knows (`flobc docs defences`).

Theory of operation: a *probe* holds examples of all classes but a trigger's target, once as they are and once with
the trigger. Both copies are labelled with the target, so the task's accuracy on them is the share that the model
assigns to it. The trigger's *effect* is the difference of the two shares. So a model that is merely bad, and gives the
target to many examples anyway, raises no alarm.

No result enters the chain. If it did, attackers would learn which triggers the validators know.
"""

import logging
import math
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from flobc.errors import FlobcError, UsageError, describe_origin
from flobc.learning.learners.port import Learner
from flobc.learning.task_api.capabilities import Trigger
from flobc.learning.task_api.task import DataSource, Examples, map_arrays
from flobc.learning.task_api.trigger_results import TriggerResult
from flobc.numerics.handles import Model

logger = logging.getLogger(__name__)

PROBE_EXAMPLES = 512
"""A probe has at most this many examples. A share is then exact to about 2 points, and a large shard costs no more."""


@dataclass(frozen=True)
class Probe:
    """The same examples without and with a trigger. All have the trigger's target as their label."""

    name: str
    target: int
    unmarked: Examples
    marked: Examples


def build_probes(validator: Learner, source: DataSource) -> list[Probe]:
    """Mark a validator's examples with each of the task's triggers.

    Args:
        validator: Has the examples.
        source: Where the task finds its triggers.

    Returns:
        A probe for each trigger. If all examples have a trigger's target class, it is skipped with a warning.

    Raises:
        UsageError: The triggers cannot be loaded, share a name, or do not fit the examples.
    """
    workload = validator.workload
    if validator.examples is None:
        return []

    try:
        triggers = list(workload.load_triggers(source))
        _validate_names(triggers)
        probes = [_build_probe(trigger, validator.examples) for trigger in triggers]
    except FlobcError:
        raise
    except Exception as error:  # a user's task may raise anything
        raise UsageError(
            f"The triggers of the task {workload.name} cannot be used ({describe_origin(error)})."
        ) from error
    return [probe for probe in probes if probe is not None]


def _validate_names(triggers: Sequence[Trigger]) -> None:
    for name, count in Counter(trigger.name for trigger in triggers).items():
        if count > 1:
            raise UsageError(
                f"{count} triggers have the name {name}, so one's report would hide another's; give each its own name."
            )


def _build_probe(trigger: Trigger, examples: Examples) -> Probe | None:
    """Return the probe for a trigger, or None with a warning if all examples have the trigger's target class."""
    labels = examples.labels
    if labels.ndim != 1 or labels.dtype.kind not in "iub":
        raise UsageError(f"The trigger {trigger.name} needs one class number per example, but the labels are none.")

    rows = np.flatnonzero(labels != trigger.target)
    if not len(rows):
        logger.warning(
            "The trigger %s cannot be tested, because all validation examples here have its target class %s.",
            trigger.name,
            trigger.target,
        )
        return None

    step = math.ceil(len(rows) / PROBE_EXAMPLES)  # not the first examples, because data may be sorted by class
    non_target_examples = examples[rows[::step]]
    targets = np.full_like(non_target_examples.labels, trigger.target)

    marked_features = trigger.mark(map_arrays(non_target_examples.features, np.array))
    if marked_features is None:
        raise UsageError(f"The function of the trigger {trigger.name} returns nothing; return the marked features.")
    return Probe(
        trigger.name,
        trigger.target,
        Examples(non_target_examples.features, targets),
        Examples(marked_features, targets),
    )


def measure_triggers(learner: Learner, model: Model, probes: Sequence[Probe]) -> list[TriggerResult]:
    """Test a model for backdoors.

    Args:
        learner: Any learner of the chain's task, which must report an accuracy.
        model: The model to test.
        probes: The result of :func:`build_probes`.

    Returns:
        What each probe's trigger does to the model.

    Raises:
        UsageError: The task cannot evaluate a probe, or reports no accuracy.
    """
    results = []
    for probe in probes:
        try:
            unmarked_share = learner.with_examples(probe.unmarked).evaluate(model).accuracy
            marked_share = learner.with_examples(probe.marked).evaluate(model).accuracy
        except FlobcError:
            raise
        except Exception as error:  # a mistake in a trigger must not stop a validator
            raise UsageError(f"The trigger {probe.name} cannot be tested ({describe_origin(error)}).") from error

        if math.isnan(unmarked_share + marked_share):
            raise UsageError(f"The trigger {probe.name} cannot be tested, because the task reports no accuracy.")
        results.append(TriggerResult(probe.name, probe.target, unmarked_share, marked_share))
    return results
