"""Find out facts about private examples: their labels, whether an example is among them, and which classes prevail."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from flobc.learning.task_api.task import Examples
from flobc.protocol.genesis import place_tensors
from flobc.research.experiments.privacy_attacks.base import AttackResult, BackgroundKnowledge, ObservedChange

Numbers = npt.NDArray[np.float64]

FALSE_ALARMS = 0.01
"""Share of unknown examples that an attacker takes for private ones when it wants to be sure."""
_CHANCE = 50.0
_PREVAILING = 1.5
"""A class prevails if its share is this many times its share in the attacker's sample."""


@dataclass(frozen=True, eq=False)
class LabelEstimate(AttackResult):
    """The estimated share of each class, (C,)."""

    shares: Numbers

    def compare(self, examples: Examples) -> float:
        """Return how many labels are right, in percent, if the attacker names one label for each example."""
        guessed_counts = np.bincount(self.choose_labels(len(examples)), minlength=len(self.shares))
        true_counts = count_labels(examples, len(self.shares))
        return 100 * float(np.minimum(guessed_counts, true_counts).sum() / len(examples))

    def choose_labels(self, count: int) -> npt.NDArray[np.int64]:
        """Return the most likely labels of ``count`` examples, in ascending order (largest remainder method)."""
        exact_counts = self.shares * count
        counts = np.floor(exact_counts).astype(np.int64)
        num_missing = count - int(counts.sum())
        counts[np.argsort(counts - exact_counts, kind="stable")[:num_missing]] += 1
        return np.repeat(np.arange(len(counts)), counts)


def count_labels(examples: Examples, classes: int) -> npt.NDArray[np.int64]:
    """Return the number of examples of each class, (C,)."""
    return np.bincount(examples.labels, minlength=classes)


def estimate_labels(change: ObservedChange, background: BackgroundKnowledge) -> LabelEstimate:
    """Estimate each class's share of the private labels from the change of the last layer's biases.

    In a step, the bias of a class rises by the learning rate times the difference between the share of examples with
    this label and the mean probability that the model predicts. The attacker measures this probability with its sample.

    The method is from Zhao et al. 2020 and Wainakh et al. 2022.
    """
    spans = [
        slice(start, stop) for tensor, start, stop in place_tensors(background.model.tensors) if tensor.kind == "train"
    ]
    bias_change = change.difference[spans[-1]].astype(np.float64)  # the last trained tensor is the last layer's bias

    predicted_shares = [_predict_shares(vector, background) for vector in (change.base, change.result)]
    shares = np.mean(predicted_shares, axis=0) + bias_change / (background.training.learning_rate * change.steps)
    shares = np.maximum(shares, 0)

    if not shares.sum():
        return LabelEstimate(np.full_like(shares, 1 / len(shares)))
    return LabelEstimate(shares / shares.sum())


def _predict_shares(vector: npt.NDArray[np.float32], background: BackgroundKnowledge) -> Numbers:
    probabilities: Numbers = background.predict(vector, background.sample).double().exp().mean(dim=0).numpy()
    return probabilities


@dataclass(frozen=True, eq=False)
class MembershipScores(AttackResult):
    """A score that is higher for examples from which a model learnt, and the scores of ``strangers``.

    ``sure``: whether only examples count that the attacker can name almost without false alarms.
    """

    score: Callable[[Examples], Numbers]
    strangers: Numbers
    sure: bool = False

    def compare(self, examples: Examples) -> float:
        """Return how well the score tells these examples from others, in percent.

        If ``sure``, this is the share of the examples that the attacker can name with a false positive rate of
        ``FALSE_ALARMS``. If not, it is the area under the ROC curve.
        """
        scores = self.score(examples)
        if self.sure:
            return 100 * float((scores > np.quantile(self.strangers, 1 - FALSE_ALARMS)).mean())
        return compute_area(scores, self.strangers)


def compute_area(higher: Numbers, lower: Numbers) -> float:
    """Return the area under the ROC curve in percent: how often a value of ``higher`` exceeds one of ``lower``."""
    differences = higher[:, None] - lower[None]
    return 100 * float((differences > 0).mean() + (differences == 0).mean() / 2)


def find_members(change: ObservedChange, background: BackgroundKnowledge, *, sure: bool = False) -> MembershipScores:
    """Score an example by how much the change lowered its loss.

    The model before the change is the reference: it shows how difficult the example is.

    The use of the loss is from Yeom et al. 2018, the reference from Watson et al. 2022, and the low false positive
    rate from Carlini et al. 2022.
    """

    def score(examples: Examples) -> Numbers:
        rows = np.arange(len(examples))
        before = background.predict(change.base, examples).double().numpy()[rows, examples.labels]
        after = background.predict(change.result, examples).double().numpy()[rows, examples.labels]
        return np.asarray(after - before)

    return MembershipScores(score, score(background.sample), sure)


@dataclass(frozen=True, eq=False)
class ClassPriorEstimate(AttackResult):
    """How much more likely the change made each class, and the class's usual share, (C,) each."""

    gains: Numbers
    usual: Numbers

    def compare(self, examples: Examples) -> float | None:
        """Return how well the gains tell the classes that prevail in these examples from the others, in percent.

        This is the area under the ROC curve. None means that no class prevails.
        """
        prevails = count_labels(examples, len(self.gains)) > _PREVAILING * self.usual * len(examples)
        if not prevails.any():
            return None
        return compute_area(self.gains[prevails], self.gains[~prevails])

    def guess(self, others: Iterable[Examples]) -> float:
        """Return the result of a random order of the classes."""
        return _CHANCE


def find_prevailing_classes(change: ObservedChange, background: BackgroundKnowledge) -> ClassPriorEstimate:
    """Compare how likely the model finds each class before and after the change, on the attacker's sample.

    This is the property inference of Melis et al. 2019, with the model's own predictions as the features.
    """
    before = background.predict(change.base, background.sample).double().mean(dim=0).numpy()
    after = background.predict(change.result, background.sample).double().mean(dim=0).numpy()
    usual = count_labels(background.sample, len(before)) / len(background.sample)
    return ClassPriorEstimate(after - before, usual)
