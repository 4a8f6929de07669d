"""What a rule knows of a round: the one argument of every rule (CHAIN-48)."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from flobc.protocol.parameter_fields import PPM


@dataclass(frozen=True)
class Update:
    """What the chain knows of one update. ``Context.vectors`` has its numbers.

    While a round is open, no update is judged, so each counts as accepted and used.

    Attributes:
        trainer: The public key of its trainer.
        base_height: The height of the model from which it was trained.
        score_ppm: Its ``score`` in whole millionths, as the chain keeps it.
        discount: The factor by which the chain scales it down for being late, in 2^-16.
        fault: Whether validators found a fault in it, or its trainer signed two updates in place of one.
        accepted: Whether it was not rejected.
        used: Whether it counts for the model, with the weight that its trainer's trust gives it, which may be 0.
        evidence_ppm: For a trust policy, how far it speaks for its trainer. A usual update has 1,000,000 (JOINT-7).
        staleness: By how many blocks it is late.
        examples: The number of examples that its trainer states.
        scores_ppm: Its ``scores`` in whole millionths, or None if there are none.
        stated_loss: Its ``loss``, or None if the chain publishes none.
    """

    trainer: bytes
    base_height: int
    score_ppm: int = 0
    discount: int = 1 << 16
    fault: bool = False
    accepted: bool = True
    used: bool = True
    evidence_ppm: int = 0
    staleness: int = 0
    examples: int = 0
    scores_ppm: Mapping[bytes, int] | None = None
    stated_loss: float | None = None

    @property
    def score(self) -> float:
        """The score on which the validators agreed.

        Raises:
            AttributeError: The chain's scoring has given no score when this rule runs.
        """
        self._require_scores()
        return self.score_ppm / PPM

    @property
    def scores(self) -> dict[bytes, float]:
        """Each validator's own score, by its public key.

        Raises:
            AttributeError: The chain's scoring has given no score when this rule runs.
        """
        return {validator: score / PPM for validator, score in self._require_scores().items()}

    @property
    def loss(self) -> float:
        """The mean training loss that its trainer states, or NaN.

        Raises:
            AttributeError: The chain does not have ``publish_loss``.
        """
        if self.stated_loss is None:
            raise AttributeError("trainers state their loss only on a chain with publish_loss")
        return self.stated_loss

    def _require_scores(self) -> Mapping[bytes, int]:
        if self.scores_ppm is None:
            raise AttributeError("this chain's scoring has given no score when this rule runs")
        return self.scores_ppm


@dataclass(frozen=True)
class Trainer:
    """What the chain knows of one trainer.

    Attributes:
        trust_ppm: Its ``trust`` in whole millionths.
        probation: How many used updates it still needs to end its probation.
        examples: The number of examples in its last accepted update, or 0.
    """

    trust_ppm: int
    probation: int = 0
    examples: int = 0

    @property
    def trust(self) -> float:
        """Its trust: 1 at the genesis, and possibly negative under ``penalty``.

        Under the policies ``none`` and ``flobc``, all trust sums to 1,000.
        """
        return self.trust_ppm / PPM


class Lazy(partial[Any]):
    """A value of a context that is computed only if the rule reads it."""


class Context:
    """What a plug-in knows of a round. It has what the nodes that run it have (`flobc docs plugins`).

    To test a plug-in, build a context from the attributes that it reads.

    Args:
        **values: Any of the attributes below. Reading one that was not given raises AttributeError.

    Attributes:
        round: The number of the round, from 1.
        updates: The round's updates.
        state: A dictionary that the chain keeps and certifies for this rule, at first empty. It may hold numbers,
            texts, bytes, numpy arrays, and lists, tuples and dictionaries of these.
        seed: A seed for random numbers, which is the same on all nodes and new in each round.
        params: The chain's params for this kind of rule, such as ``round_timeout_ms``.
        trainers: All trainers, by public key.
        active: The keys of the trainers that a scheme can wait for, or that a selection can draw.
        count: How many trainers ``participation`` asks a selection for.
        arrivals_ms: How long the first update of each trainer in the last block took to arrive.
        model: The model before the round, float32 of shape (D,), read-only.
        vectors: A row for each update, float32 of shape (n, D). Late and overlong ones are already scaled down.
        trained: How many of the D coordinates are trained. Running statistics, such as BatchNorm's, follow them. An
            aggregation rule gets and returns only the trained ones, and the chain averages the others.
        weights: The weights from trust and sizes, float64 of shape (n,). They sum to 1, unless all are 0.
        examples: The node's own data.
        evaluate: ``evaluate(model)`` returns the ``Evaluation`` of a model on the node's own data.
        train: ``train(model, **settings)`` returns a model after a round's training on the node's own data. The
            keywords replace those of the round's ``TrainSettings``.

    Examples:
        >>> import numpy as np
        >>> from flobc import Context
        >>> def with_momentum(context):
        ...     context.state["step"] = 0.5 * context.state.get("step", 0) + context.vectors.mean(axis=0)
        ...     return context.state["step"]
        >>> with_momentum(Context(vectors=np.ones((3, 2)), state={"step": 2})).tolist()
        [2.0, 2.0]
    """

    round: int
    updates: Sequence[Update]
    state: dict[Any, Any]
    seed: int
    params: Any
    trainers: Mapping[bytes, Trainer]
    active: Sequence[bytes]
    count: int
    arrivals_ms: Sequence[int]
    model: Any
    vectors: Any
    trained: int
    weights: Any
    examples: Any
    evaluate: Callable[[Any], Any]
    train: Callable[..., Any]

    def __init__(self, **values: Any) -> None:
        self._values = values

    if not TYPE_CHECKING:  # or type checkers would accept any name

        def __getattr__(self, name: str) -> Any:
            values = vars(self).get("_values", {})
            if name not in values:
                others = ", ".join(sorted({*values, *vars(self)} - {"_values"}))
                raise AttributeError(f"the context of this kind of plug-in has no {name}, only {others}")

            value = values[name]
            if isinstance(value, Lazy):
                value = value()
            setattr(self, name, value)  # Python then finds it without calling this method again
            return value
