"""Call the plug-ins that read updates: aggregation rules (AGG-36) and scores (JOINT-11).

An aggregation rule's state can be as large as many models. So its bytes are cut into *pages* of a model's size, and the
header names their digests. Nodes then store, fetch, export and delete them exactly like the optimiser's moments.
"""

import hashlib
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from flobc.learning.learners.port import Learner
from flobc.learning.task_api.task import Examples, TrainSettings, Vector
from flobc.numerics.flat_vectors import UpdateRows
from flobc.numerics.handles import read_vector
from flobc.numerics.numba_support import Float32s
from flobc.protocol.blocks import Body, Header
from flobc.protocol.consensus.rule_inputs import describe_updates
from flobc.protocol.context import Context
from flobc.protocol.encoding import tagged
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import MAX_PLUGIN_SCORE, MAX_TRAINERS, ChainParams
from flobc.protocol.plugin_rules import build_rule_error, call_rule
from flobc.text.warning_once import warn_once

_ROUNDING = 1e-5
"""Weights that were divided by their sum in float32 exceed 1 by less than this."""
_UPDATES_PER_PAGE = 7
"""In a ready, the digest of a page takes the room of this many updates' shares (WIRE-11)."""


@dataclass(frozen=True)
class PluginRound:
    """The round after the block ``parent``, whose model is ``model`` (D,). ``load`` returns a page by its digest."""

    params: ChainParams
    body: Body
    parent: Header
    model: Vector
    load: Callable[[bytes], Vector]

    def read_state(self) -> bytes:
        """Return the aggregation rule's state before the round."""
        return join_pages([self.load(digest) for digest in self.parent.rule_state])

    def describe(self, rows: UpdateRows, indices: Sequence[int], *, is_scored: bool) -> dict[str, Any]:
        """Return the values of a plug-in's ``Context``, with the updates in the order of their trainers.

        Args:
            rows: The decoded updates.
            indices: The positions in the round's body of the decisions from which ``rows`` were made.
            is_scored: Whether the plug-in may see the updates' scores.
        """
        updates = describe_updates(self.params, self.body, is_scored=is_scored)
        index_of_row = [indices[position] for position in rows.positions]
        row_order = sorted(range(len(index_of_row)), key=lambda row: updates[index_of_row[row]].trainer)
        ordered_indices = [index_of_row[row] for row in row_order]

        decisions = [self.body.decisions[index] for index in ordered_indices]
        weights = np.array([decision.weight for decision in decisions], np.float64)
        seed = hashlib.sha256(tagged("RuleSeed", b"".join(decision.update for decision in decisions))).digest()

        return {
            "round": self.parent.height + 1,
            "updates": tuple(updates[index] for index in ordered_indices),
            "seed": int.from_bytes(seed[:4]),
            "model": view_read_only(self.model),
            "vectors": rows.read_matrix(row_order),
            "weights": weights / (weights.sum() or 1),  # all weights may be 0
            "trained": rows.layout.trained,
        }


class PluginAggregator:
    """A user's aggregation rule, as ``RuleSpec.plugin`` for one round. After the call, ``pages`` has its new state."""

    def __init__(self, plugin_round: PluginRound) -> None:
        self._round = plugin_round
        self.pages: list[Vector] = []

    def __call__(self, rows: UpdateRows) -> Float32s | list[int] | None:
        """Return the aggregate of the trained coordinates (T,), a new weight for each row, or None.

        Raises:
            UsageError: If the rule fails, or its result or its state is invalid.
        """
        params = self._round.params
        model = self._round.model
        decisions = self._round.body.decisions
        indices = [index for index, decision in enumerate(decisions) if decision.is_aggregated]

        is_scored = params.scoring.mode != "joint"  # joint scores follow from this rule's result
        values = self._round.describe(rows, indices, is_scored=is_scored)

        # Running statistics are not weights: momentum would drive a variance to 0, and they would distort every norm.
        trained = rows.layout.trained
        trained_values = {"model": values["model"][:trained], "vectors": values["vectors"][:, :trained]}
        context = Context(**(values | trained_values))

        # The digests of the state's pages must fit into the room that the updates' shares leave in a ready.
        max_bytes = (MAX_TRAINERS - len(indices)) // _UPDATES_PER_PAGE * model.nbytes
        result, state = aggregate_by_plugin(params.aggregation.rule, context, self._round.read_state(), max_bytes)
        self.pages = _cut_pages(state, len(model))

        if not isinstance(result, dict):
            return result

        # The rule has returned a weight for each trainer. Turn these into integer weights, in the order of the rows.
        trainers = [decisions[indices[position]].trainer for position in rows.positions]
        return [math.floor(rows.mass * result[trainer]) for trainer in trainers]


def aggregate_by_plugin(
    name: str, context: Context, state: bytes, max_bytes: int
) -> tuple[Float32s | dict[bytes, float] | None, bytes]:
    """Call a user's aggregation rule, and check what it returns (AGG-36).

    Args:
        name: The rule's name in the chain's params.
        context: What the rule gets.
        state: Its encoded state before the round.
        max_bytes: The largest size of its new state.

    Returns:
        The result and the new state. The result is None, a vector like one update, or a weight for each trainer. The
        weights sum to at most 1.

    Raises:
        UsageError: If the rule fails, or its result or its state is invalid.
    """
    trainers = [update.trainer for update in context.updates]
    size = context.vectors.shape[1]
    result, state = call_rule(name, context, state, max_bytes)

    if result is None:
        return None, state
    if not isinstance(result, Mapping):
        return _read_finite(name, result, size, "like one update"), state

    if not result.keys() <= set(trainers):
        raise build_rule_error(name, "returned a dictionary whose keys are not the trainers of its updates")
    weights_in_order = [result.get(trainer, 0) for trainer in trainers]
    weights = _read_finite(name, weights_in_order, len(trainers), "with a weight for each trainer").tolist()

    # A sum that exceeds 1 only by rounding is scaled down to 1. A smaller sum stays as it is.
    total = max(math.fsum(weights), 1)
    if min(weights) < 0 or total > 1 + _ROUNDING:
        raise build_rule_error(name, "returned weights that are negative, or whose sum is above 1")
    return {trainer: weight / total for trainer, weight in zip(trainers, weights, strict=True)}, state


def score_by_plugin(plugin_round: PluginRound, rows: UpdateRows, **own: Any) -> tuple[int, ...]:
    """Call a user's scoring function, and return the score of each scored update in 1e-6 (JOINT-11).

    Args:
        plugin_round: The round, whose params name the function.
        rows: Its scored updates.
        **own: The part of the context that comes from the validator's data.

    Raises:
        UsageError: If the function fails, or does not return one number for each update.
    """
    name = plugin_round.params.scoring.mode
    scored_indices = plugin_round.body.scored
    context = Context(**plugin_round.describe(rows, scored_indices, is_scored=False), **own)
    trainers = [update.trainer for update in context.updates]

    result, _ = call_rule(name, context, plugin_round.read_state(), owner=plugin_round.params.aggregation.rule)
    scores = _read_numbers(name, result, np.float64, len(scored_indices), "with a score for each update")

    # Any trainer can send an update whose loss is huge or NaN, and that must not end the chain.
    limit = MAX_PLUGIN_SCORE // PPM
    if not (np.abs(scores) <= limit).all():
        warn_once(
            f"The rule {name.partition('#')[0]} gave a score that is cut off at +-{limit}; NaN counts as -{limit}."
        )
        scores = np.clip(np.nan_to_num(scores, nan=-limit), -limit, limit)

    score_by_trainer = dict(zip(trainers, scores.tolist(), strict=True))
    return tuple(round(score_by_trainer[plugin_round.body.decisions[index].trainer] * PPM) for index in scored_indices)


def build_train(learner: Learner, settings: TrainSettings, seed: int) -> Callable[..., Vector]:
    """Return the function ``Context.train`` of one node.

    Args:
        learner: Trains the model that a plug-in passes, on the node's data unless the plug-in passes other examples.
        settings: The settings in force, which the plug-in may change by keyword.
        seed: The seed of every such training.
    """

    def train(model: Vector, examples: Examples | None = None, **changes: Any) -> Vector:
        if "steps" in changes or "epochs" in changes:  # either one replaces both in the chain's settings
            changes = {"steps": None, "epochs": None, **changes}
        chosen = learner if examples is None else learner.with_examples(examples)
        return read_vector(chosen.fit(np.array(model, np.float32), replace(settings, **changes), seed))

    return train


def view_read_only(array: Float32s) -> Float32s:
    """Return a view through which a plug-in cannot change an array that others use too."""
    view = array.view()
    view.flags.writeable = False
    return view


def _read_numbers(name: str, result: object, dtype: type, size: int, meaning: str) -> Any:
    """Return the ``result`` of the rule ``name`` as a new array of the shape (size,), or raise UsageError.

    ``meaning`` ends the error message about a wrong shape, for example "with a score for each update".
    """
    try:
        with np.errstate(over="ignore"):
            numbers: Any = np.array(np.asarray(result).astype(dtype, casting="same_kind"), order="C")
    except (TypeError, ValueError, RuntimeError) as error:  # torch raises the last for a tensor with a gradient
        raise build_rule_error(name, f"returned a {type(result).__name__} that is not an array of numbers") from error
    if numbers.shape != (size,):
        raise build_rule_error(name, f"returned the shape {numbers.shape}, not ({size},) {meaning}")
    return numbers


def _read_finite(name: str, result: object, size: int, meaning: str) -> Any:
    numbers = _read_numbers(name, result, np.float32, size, meaning)
    if not np.isfinite(numbers).all():
        raise build_rule_error(name, "returned NaN or an infinite number")
    return numbers


def _cut_pages(state: bytes, size: int) -> list[Vector]:
    """Cut a rule's state into vectors of ``size`` float32 numbers. The last one is padded with zeros."""
    page_bytes = 4 * size
    starts = range(0, len(state), page_bytes)
    return [np.frombuffer(state[start : start + page_bytes].ljust(page_bytes, b"\0"), "<f4") for start in starts]


def join_pages(pages: Sequence[Vector]) -> bytes:
    """Return the padded bytes of a state from its pages, each float32[D]."""
    return b"".join(page.astype("<f4", copy=False).tobytes() for page in pages)
