"""Define the reports that a run sends to its observers after each round, and convert blocks to JSON data."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from flobc.protocol.blocks import FACTOR_ONE, Backstop, Block, Decision, Reason, compute_header_digest
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.messages import Treatment
from flobc.protocol.trust import WEIGHT_ONE
from flobc.protocol.trust_policies import compute_trust_shares

_REASONS = {
    Reason.LOW_SCORE: "rejected for its score",
    Reason.FAULT: "rejected for a fault",
    Reason.SUPERSEDED: "replaced by a newer update",
    Reason.DUPLICATE: "identical to another update",
    Reason.LOW_TRUST: "left out for low trust",
    Reason.BACKSTOP: "left out by the backstop",
}
_TREATMENTS = {
    Treatment.UNUSED: "has no weight",
    Treatment.USED: "used",
    Treatment.SHORTENED: "used, but shortened",
    Treatment.REWEIGHTED: "used, but reweighted by the rule",
    Treatment.PER_COORDINATE: "used per coordinate",
    Treatment.LEFT_OUT: "left out by the rule",
    Treatment.TOO_LONG: "left out by the rule for its length",
}
BACKSTOPS = {
    Backstop.NONE: "did not act",
    Backstop.PLAIN_STEP: "step without the server optimiser",
    Backstop.SHORT_STEP: "a quarter of the step",
    Backstop.NO_STEP: "no step",
}
"""What each level of the backstop means.

``flobc/explorer/static/chain.js`` has the same words as these three tables.
"""


@dataclass(frozen=True)
class TrainerReport:
    """The result of a round for one trainer.

    ``trust_share`` is the trainer's share of all trust. ``score`` is from -1 to 1, or None if the block decided no
    update of this trainer.
    """

    index: int
    key: bytes
    trust_share: float
    score: float | None
    outcome: str
    weight_share: float
    attack: str | None


@dataclass(frozen=True)
class RoundReport:
    """One committed block. The round took ``seconds`` in real time and ``virtual_ms`` on the run's clock."""

    height: int
    rounds: int
    closing: str
    accepted: int
    rejected: int
    seconds: float
    virtual_ms: int
    trainers: tuple[TrainerReport, ...]
    backstop: Backstop = Backstop.NONE


@dataclass(frozen=True)
class TestReport:
    """Loss of a block's model on the test set, and the task's metrics by name, the most important one first.

    No trainer or validator has the test set.
    """

    height: int
    loss: float
    metrics: Mapping[str, float]

    @property
    def accuracy(self) -> float | None:
        """The accuracy, or None if the task has other metrics."""
        return self.metrics.get("accuracy")

    @property
    def values(self) -> dict[str, float]:
        """The loss and all metrics by name."""
        return {"loss": self.loss, **self.metrics}


def list_curves(tests: Mapping[int, Mapping[str, float]]) -> dict[str, list[tuple[int, float]]]:
    """Return the test results by metric, as points (height, value).

    ``accuracy`` has no points if the task has other metrics. It is missing if no model was tested.
    """
    names = dict.fromkeys(name for values in tests.values() for name in ("accuracy", *values))
    return {
        name: [(height, tests[height][name]) for height in sorted(tests) if name in tests[height]] for name in names
    }


class Observer:
    """Base class of all observers of a run. Its methods do nothing."""

    def on_data(self, notes: Sequence[str]) -> None:
        """Called before ``on_start`` with sentences about the data: how it was read, and who has which groups."""

    def on_start(self, state: ChainState, rounds: int, warning: str | None) -> None:
        """Called before the first round. ``warning`` says that the run tolerates no faulty validator, or is None."""

    def on_update(self, height: int, received: int, decided: int, expected: int) -> None:
        """Called when an update was received or decided. The arguments count the updates of the open round."""

    def on_round(self, report: RoundReport) -> None:
        """Called when a block was committed."""

    def on_test(self, report: TestReport) -> bool | None:
        """Called when a model was tested. Return True to end the run."""


def describe_outcome(decision: Decision | None) -> str:
    """Return one word that says how a block decided a trainer's update, or ``none`` if there is no decision."""
    if decision is None:
        return "none"
    if decision.is_left_out:
        return "left_out"
    return decision.fault.name.lower() if decision.reason is Reason.FAULT else decision.reason.name.lower()


def explain_outcome(decision: Decision) -> str:
    """Return in a few plain words what happened to an update, and why."""
    return _TREATMENTS[decision.treatment] if decision.reason is Reason.ACCEPTED else _REASONS[decision.reason]


def describe_mark(decision: Decision) -> str | None:
    """Return ``replay`` or ``copy`` if validators marked the update, and otherwise None (JOINT-10)."""
    return decision.mark.name.lower() if decision.mark else None


def build_trainer_reports(
    state: ChainState, names: dict[bytes, int], attackers: dict[bytes, str]
) -> tuple[TrainerReport, ...]:
    """Return a report for each trainer in the newest block; ``names`` maps keys to indices."""
    shares = get_trust_shares(state)
    by_trainer: dict[bytes, Decision] = {}
    for decision in state.head.body.decisions:
        other = by_trainer.get(decision.trainer)
        if other is None or (decision.weight, decision.k) >= (other.weight, other.k):
            by_trainer[decision.trainer] = decision
    reports = []
    for key in sorted(shares, key=lambda item: names.get(item, len(names))):
        decisions = by_trainer.get(key)
        reports.append(
            TrainerReport(
                index=names.get(key, -1),
                key=key,
                trust_share=shares[key],
                score=None if decisions is None else decisions.score / SCORE_ONE,
                outcome=describe_outcome(decisions),
                weight_share=0.0 if decisions is None else decisions.share / WEIGHT_ONE,
                attack=attackers.get(key),
            )
        )
    return tuple(reports)


def get_trust_shares(state: ChainState) -> dict[bytes, float]:
    """Return each trainer's share of all trust, as a fraction of 1. Use it only for display."""
    return compute_trust_shares(state.params.trust, state.core.trust)


def describe_block(block: Block) -> dict[str, object]:
    """Return a block as the JSON data that ``flobc chain blocks --json`` prints."""
    header = block.header
    return {
        "height": header.height,
        "header": compute_header_digest(header).hex(),
        "parent": header.parent.hex(),
        "model_digest": header.model.hex(),
        "state_digest": header.state.hex(),
        "rule": header.rule or None,
        "backstop": header.backstop.name.lower(),
        "scoring_passes": len(block.body.passes),
        "optimizer_steps": header.optimizer.steps,
        "closing": header.closing.name.lower(),
        "closing_position": header.closing_position,
        "loss": None if header.loss is None else header.loss / SCORE_ONE,
        "accuracy": None if header.accuracy is None else header.accuracy / SCORE_ONE,
        "seals": len(block.certificate),
        "accepted": [describe_decision(item) for item in block.accepted],
        "rejected": [describe_decision(item) for item in block.rejected],
        "unused": [
            describe_decision(item)
            for item in block.body.decisions
            if item.is_left_out or item.reason in (Reason.SUPERSEDED, Reason.DUPLICATE)
        ],
        "evidence": len(block.body.evidence),
    }


def describe_decision(decision: Decision) -> dict[str, object]:
    """Return one decision as JSON data. ``weight`` is the update's real share of the round's aggregate."""
    return {
        "update": decision.update.hex(),
        "trainer": decision.trainer.hex(),
        "base_height": decision.base_height,
        "k": decision.k,
        "score": decision.score / SCORE_ONE,
        "reason": describe_outcome(decision),
        "staleness": decision.staleness,
        "weight": decision.share / WEIGHT_ONE,
        "treatment": decision.treatment.name.lower(),
        "explanation": explain_outcome(decision),
        "clip": decision.clip / FACTOR_ONE,
        "mark": describe_mark(decision),
    }
