"""Recover examples from the change of a linear layer, and compare the reconstructions with the originals."""

from dataclasses import dataclass

import numpy as np

from flobc.learning.task_api.task import Examples, Vector
from flobc.protocol.genesis import ModelSpec, place_tensors
from flobc.research.experiments.privacy_attacks.base import (
    AttackResult,
    BackgroundKnowledge,
    ObservedChange,
    Table,
    flatten,
)

_MIN_CHANGE = 1e-6


@dataclass(frozen=True, eq=False)
class Reconstruction(AttackResult):
    """Guesses of private examples, (M, F), and the attacker's ``sample`` of similar examples, (N, F).

    Similar examples are common, so a similar guess proves nothing. An example counts as recovered if one of the guesses
    is more similar to it than the whole sample.
    """

    guesses: Table
    sample: Table

    def compare(self, examples: Examples) -> float:
        """Return how many of the examples were recovered, in percent."""
        best_guess = _compute_likeness(examples, self.guesses).max(axis=1, initial=-1)
        best_known = _compute_likeness(examples, self.sample).max(axis=1)
        return 100 * float((best_guess > best_known).mean())

    def find_closest(self, examples: Examples) -> Table:
        """Return the most similar guess for each example, (N, F), or zeros if there are no guesses."""
        if not len(self.guesses):
            return np.zeros_like(flatten(examples))
        closest: Table = self.guesses[_compute_likeness(examples, self.guesses).argmax(axis=1)]
        return closest


def _compute_likeness(examples: Examples, rows: Table) -> Table:
    """Return the correlation of each example with each row, (N, M)."""
    likeness: Table = _standardise(flatten(examples)) @ _standardise(rows).T
    return likeness


def _standardise(rows: Table) -> Table:
    centred = rows - rows.mean(axis=1, keepdims=True)
    lengths: Table = np.linalg.norm(centred, axis=1, keepdims=True)
    scaled: Table = np.divide(centred, lengths, out=np.zeros_like(centred), where=lengths > 0)
    return scaled


def invert_linear_layer(change: ObservedChange, background: BackgroundKnowledge) -> Reconstruction:
    """Divide the change of the first layer's weights by the change of its biases.

    For each neuron, the result is a mixture of the examples that activated it, often of a single one. If the first
    layer is not linear, nothing is recovered.

    The method is from Phong et al. 2018, and proposition 3.1 of Geiping et al. 2020.
    """
    sample = flatten(background.sample)
    layer = find_linear_layer(background.model, change.difference, sample.shape[1])
    if layer is None:
        return Reconstruction(sample[:0], sample)

    weights, biases = layer
    has_bias_changed = np.abs(biases) > _MIN_CHANGE
    return Reconstruction(weights[has_bias_changed] / biases[has_bias_changed, None], sample)


def find_linear_layer(model: ModelSpec, vector: Vector, inputs: int) -> tuple[Table, Table] | None:
    """Return the weights and biases of the first linear layer with this number of inputs, or None.

    Their shapes are (outputs, inputs) and (outputs,).
    """
    spans = {tensor.name: slice(start, stop) for tensor, start, stop in place_tensors(model.tensors)}

    for tensor, start, stop in place_tensors(model.tensors):
        bias_span = spans.get(f"{tensor.name.removesuffix('weight')}bias")
        if len(tensor.shape) == 2 and tensor.shape[1] == inputs and bias_span is not None:
            return vector[start:stop].reshape(tensor.shape), vector[bias_span]
    return None
