"""Measure how well a chain's first model serves each site, and find the sites that it does not serve (STUDY-35).

If a trained model fits all sites but one, that site's updates undo what the others like. Their validators outvote its
own, so it loses its weight although it needs the training most. A site with a mistake looks exactly the same, so only
the members can decide, and they must do so before round 1.
"""

import logging
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from statistics import fmean, median_high

import numpy as np

from flobc.errors import TransientError
from flobc.learning.learners.port import Learner
from flobc.learning.task_api.task import Evaluation, Examples, Vector
from flobc.text.formatting import show_count

logger = logging.getLogger(__name__)

_FEWEST_EXAMPLES = 20
"""With fewer, a model fits a site well or badly by chance."""
_FEWEST_VALIDATED = 50
"""With fewer validation examples, the training examples are measured, although the model may know them by heart."""
MOST_EXAMPLES = 256
"""They give a fit to about 5 points."""
_SHUFFLES = 4
"""A single shuffle would add as much noise to a fit as the examples do."""
_TRAINED_PERCENT = 30
"""The usual fit from which a model counts as trained. One with random weights reaches about 10."""
_FAR_RATIO = 5
"""Sites with other classes or rotated images reach less than this part of the usual fit, and those with only their own
mix of labels more."""
_NOISE_PERCENT = 200
"""Divided by the root of the number of examples, this is about three standard errors of a fit."""


PROTECT = "If the data is right, protect its weight"
ACCEPT = "Let the validators' scores decide"
LEAVE_OUT = "Train without that data"
"""What ``--known-to-differ``, ``--accept-sites`` and ``--leave-out`` mean for such a site."""


@dataclass(frozen=True)
class Fit:
    """How much of a guess's error a model avoids on a site's ``examples``, from 0 to 100 ``percent``."""

    percent: int
    examples: int


def choose_examples(train: Examples, validation: Examples) -> Examples:
    """Return the examples of one site on which its fit is measured."""
    examples = validation if len(validation) >= min(_FEWEST_VALIDATED, len(train)) else train
    return examples[np.sort(np.random.default_rng(0).permutation(len(examples))[:MOST_EXAMPLES])]


def measure_fit(learner: Learner, vector: Vector, num_trained: int) -> Fit | None:
    """Return a model's fit to a site, or None if its examples are too few or the task gives no usable loss.

    The fit is the better of two measures, because each alone misjudges ordinary sites. The part of a constant answer's
    loss that the model avoids is 0 as soon as a few examples have a class that it has never seen. Cohen's kappa is 0 at
    a site with only one class.

    Args:
        learner: Has the result of ``choose_examples``, or a validation partition without rows.
        vector: The model, float32 of shape (D,).
        num_trained: How many of its first coordinates are trained. With all of them 0, it ignores its input.
    """
    constant_model = np.array(vector)
    constant_model[:num_trained] = 0
    measured = learner.evaluate(vector)
    if measured.examples < _FEWEST_EXAMPLES:
        return None

    try:
        with np.errstate(all="ignore"):  # a task may divide by a norm
            constant_loss = learner.evaluate(constant_model).loss
        kappa = _measure_kappa(learner, vector, measured, constant_loss)
    except TransientError:
        raise
    except Exception as error:  # a user's task may raise anything for such a model, or for made-up examples
        logger.info("The first model of %s cannot be compared with a guess: %s", learner.workload.name, error)
        return None

    if not 0 < constant_loss < math.inf or math.isnan(measured.loss):
        return None
    return Fit(round(100 * min(1, max(0, kappa, 1 - measured.loss / constant_loss))), measured.examples)


def _measure_kappa(learner: Learner, vector: Vector, measured: Evaluation, constant_loss: float) -> float:
    """Return the part of the errors on shuffled labels that a model avoids on the true ones, or 0 if it is unknown."""
    examples = learner.rows
    if math.isnan(measured.accuracy) or examples is None or not constant_loss > 0:
        return 0
    shuffles = np.random.default_rng(0).permuted(np.tile(np.arange(len(examples)), (_SHUFFLES, 1)), axis=1)
    shuffled = [
        learner.with_examples(Examples(examples.features, examples.labels[rows])).evaluate(vector) for rows in shuffles
    ]
    chance = fmean(each.accuracy for each in shuffled)
    kappa = (measured.accuracy - chance) / (1 - chance) if chance < 1 else 0

    # With few inputs, random weights can point the right way by luck. They are never sure, so shuffling costs them
    # hardly any loss.
    return min(kappa, (fmean(each.loss for each in shuffled) - measured.loss) / constant_loss)


def find_unserved(fits: Mapping[str, Fit]) -> list[str]:
    """Return the sorted names of the sites that a model serves far worse than at least half of all sites.

    >>> find_unserved({"east": Fit(80, 256), "north": Fit(55, 256), "west": Fit(4, 256)})
    ['west']
    >>> find_unserved({"east": Fit(9, 256), "north": Fit(12, 256), "west": Fit(0, 256)})  # it is not trained yet
    []
    """
    usual = median_high(fit.percent for fit in fits.values()) if fits else 0
    if usual < _TRAINED_PERCENT:
        return []
    return sorted(
        name
        for name, fit in fits.items()
        if _FAR_RATIO * fit.percent <= usual and (usual - fit.percent) * math.sqrt(fit.examples) >= _NOISE_PERCENT
    )


def describe_unserved(fits: Mapping[str, Fit], undecided: Sequence[str]) -> str:
    """Return the sentences that say how badly the first model serves these sites, and why somebody must decide."""
    unserved = find_unserved(fits)
    usual = median_high(fit.percent for name, fit in fits.items() if name not in unserved)
    figures = ", ".join(f"{fits[name].percent} % at {name}" for name in undecided)
    return (
        f"The first model serves {', '.join(undecided)} far worse than the other sites. Of the error of a guess, it "
        f"avoids {figures}, but typically {usual} % at {show_count(len(fits) - len(unserved), 'other site')}. Such a "
        "site can lose its weight, so that the model never learns its data. Check its codes, units and labels."
    )
