"""Summarise a block or a trainer as one row, for progress output, results, reports and ``RunResult.history``.

A decided update is one of three things. It is *accepted*; or it is *rejected* for a fault, a low score or low trust; or
it is valid but *unused*, because a newer one took its place, or because the aggregation rule or the backstop *left it
out*.
"""

import statistics
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from flobc.old_formats.changes import FormerReason
from flobc.protocol.blocks import FACTOR_ONE, Backstop, Block, Decision, Header, Reason, compute_header_digest
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import SCORE_ONE, Genesis, has_scores
from flobc.protocol.messages import Treatment
from flobc.protocol.trust import WEIGHT_ONE
from flobc.protocol.trust_policies import compute_trust_shares

_REASONS: dict[Reason | FormerReason, str] = {
    **{reason: reason.value for reason in FormerReason},
    Reason.LOW_SCORE: "rejected for its score",
    Reason.FAULT: "rejected for a fault",
    Reason.SUPERSEDED: "replaced by a newer update",
    Reason.LOW_TRUST: "rejected for low trust",
    Reason.BACKSTOP: "left out by the backstop",
    Reason.TOO_FEW: "left out, because too few updates were usable",
    Reason.NOT_UNMASKED: "left out, because the round's sum could not be unmasked",
}
_TREATMENTS = {
    Treatment.UNUSED: "has no weight",
    Treatment.USED: "used",
    Treatment.SHORTENED: "used, but shortened",
    Treatment.REWEIGHTED: "used, but reweighted by the rule",
    Treatment.PER_COORDINATE: "used per coordinate",
    Treatment.LEFT_OUT: "left out by the rule",
    Treatment.TOO_LONG: "left out by the rule for its length",
    Treatment.UNDISCLOSED: "given to a plug-in rule",
}
BACKSTOPS = {
    Backstop.NONE: "did not act",
    Backstop.PLAIN_STEP: "step without the server optimiser",
    Backstop.SHORT_STEP: "shorter step",
    Backstop.NO_STEP: "no step",
}
"""What each level of the backstop means.

``flobc/explorer/static/chain.js`` has the same words as these three tables.
"""


@dataclass(frozen=True)
class BlockSummary:
    """One block. Values that were not measured are None.

    Attributes:
        height: the block's height.
        closing: why its round closed, such as ``complete`` or ``deadline``.
        backstop: the level of the backstop; ``none`` if it did not act.
        metric_name: the name of the chain's metric, or None if it has none.
        metric: the validators' median of this metric, for the model that the round started from.
        loss: the validators' median loss of that model.
        accepted: the number of accepted updates.
        rejected: the number of rejected updates by reason.
        unused: the number of all other updates.
        mean_staleness: by how many blocks the base models of accepted updates were older than the round's model.
        max_staleness: the largest such number.
        payload_bytes: the size of the payloads of all its updates.
        log_bytes: what the round added to the log; 0 if the log was not read.
        decided_s: seconds from the start of the round until the last update had the median validator's vote.
        head: the digest of its header, in hexadecimal.
        test: the loss and the metrics of the block's own model on the test set, by name.
    """

    height: int
    closing: str
    backstop: str
    metric_name: str | None
    metric: float | None
    loss: float | None
    accepted: int
    rejected: dict[str, int]
    unused: int
    mean_staleness: float
    max_staleness: int
    payload_bytes: int
    log_bytes: int
    decided_s: float | None
    head: str
    test: dict[str, float] = field(default_factory=dict)

    @property
    def num_rejected(self) -> int:
        """The number of rejected updates."""
        return sum(self.rejected.values())

    def to_row(self) -> dict[str, Any]:
        """Return the columns of CSV and JSON files. Each test result is a column such as ``test_loss``."""
        row = asdict(self)
        test = {"accuracy": None, "loss": None} | row.pop("test")
        return row | {f"test_{name}": value for name, value in test.items()}


def read_header_metrics(genesis: Genesis, header: Header) -> dict[str, float]:
    """Return the validators' loss and metric of the parent's model by name, as far as the header states them."""
    stated = {"loss": header.loss, genesis.metric_name: header.metric}
    return {name: value / SCORE_ONE for name, value in stated.items() if value is not None}


def read_score(genesis: Genesis, decision: Decision) -> float | None:
    """Return an update's score from -1 to 1, or None if the chain has no scores."""
    return decision.score / SCORE_ONE if has_scores(genesis) else None


def summarize_block(
    genesis: Genesis, block: Block, log_bytes: int = 0, test: Mapping[str, float] | None = None
) -> BlockSummary:
    """Return the summary of a block.

    Args:
        genesis: The chain's genesis, which names its metric.
        block: A block with its body.
        log_bytes: What the block's round added to the log.
        test: The loss and the metrics of the block's model on the test set, by name.
    """
    header = block.header
    metrics = read_header_metrics(genesis, header)
    staleness = [decision.staleness for decision in block.accepted]
    rejected = Counter(map(describe_outcome, block.rejected))
    median_vote_times_ms = [
        statistics.median_low(vote.elapsed_ms for vote in update_votes.votes)
        for update_votes in block.body.votes
        if update_votes.votes
    ]

    return BlockSummary(
        height=block.height,
        closing=header.closing.name.lower(),
        backstop=header.backstop.name.lower(),
        metric_name=None if genesis.metric is None else genesis.metric.name,
        metric=metrics.get(genesis.metric_name),
        loss=metrics.get("loss"),
        accepted=len(staleness),
        rejected=dict(sorted(rejected.items())),
        unused=len(block.body.decisions) - len(staleness) - rejected.total(),
        mean_staleness=sum(staleness) / len(staleness) if staleness else 0.0,
        max_staleness=max(staleness, default=0),
        payload_bytes=sum(update.size_bytes for update in block.body.headers),
        log_bytes=log_bytes,
        decided_s=max(median_vote_times_ms) / 1000 if median_vote_times_ms else None,
        head=compute_header_digest(header).hex(),
        test=dict(test or {}),
    )


@dataclass(frozen=True)
class TrainerSummary:
    """One trainer after some blocks. Shares and weights are from 0 to 1.

    Attributes:
        key: its public key.
        trust_share: its share of all trust.
        mean_weight: its mean share of a block's aggregate.
        accepted: the number of its accepted updates.
        rejected: the number of its rejected updates.
        last_outcome: how the newest block decided its update; see ``describe_outcome``.
        last_score: that update's score from -1 to 1, or None if there is no such update or no score.
        last_weight: that update's share of the aggregate.
    """

    key: bytes
    trust_share: float
    mean_weight: float
    accepted: int
    rejected: int
    last_outcome: str
    last_score: float | None
    last_weight: float

    def to_row(self) -> dict[str, Any]:
        """Return the columns of CSV and JSON files: the key in hexadecimal, and the values about all blocks."""
        return {
            "key": self.key.hex(),
            "trust_share": self.trust_share,
            "mean_weight": self.mean_weight,
            "accepted": self.accepted,
            "rejected": self.rejected,
        }


class TrainerTotals:
    """Counts the updates and weights of all trainers in ``blocks``, and in the blocks that are added later."""

    def __init__(self, blocks: Iterable[Block] = ()) -> None:
        self._blocks = 0
        self._accepted: Counter[bytes] = Counter()
        self._rejected: Counter[bytes] = Counter()
        self._weights: Counter[bytes] = Counter()
        for block in blocks:
            self.add(block)

    def add(self, block: Block) -> None:
        """Count the next block."""
        self._blocks += 1
        for decision in block.accepted:
            self._accepted[decision.trainer] += 1
            self._weights[decision.trainer] += decision.share
        self._rejected.update(decision.trainer for decision in block.rejected)

    def summarize(self, state: ChainState, keys: Iterable[bytes]) -> list[TrainerSummary]:
        """Return a summary for each of these public keys. ``state`` is the state after the last counted block."""
        shares = get_trust_shares(state)
        # If the block decided several updates of a trainer, the one with the most weight stands for them.
        decisions_by_weight = sorted(state.head.body.decisions, key=lambda decision: (decision.weight, decision.k))
        decision_by_trainer = {decision.trainer: decision for decision in decisions_by_weight}

        summaries = []
        for key in keys:
            decision = decision_by_trainer.get(key)
            summaries.append(
                TrainerSummary(
                    key=key,
                    trust_share=shares.get(key, 0.0),
                    mean_weight=self._weights[key] / WEIGHT_ONE / max(1, self._blocks),
                    accepted=self._accepted[key],
                    rejected=self._rejected[key],
                    last_outcome=describe_outcome(decision),
                    last_score=None if decision is None else read_score(state.genesis, decision),
                    last_weight=0.0 if decision is None else decision.share / WEIGHT_ONE,
                )
            )
        return summaries

    def summarize_admitted(self, state: ChainState, keys: Sequence[bytes]) -> dict[int, TrainerSummary]:
        """Return ``summarize`` by the index in ``keys``, but only for the trainers that the chain has admitted."""
        admitted = get_trust_shares(state)
        return {index: item for index, item in enumerate(self.summarize(state, keys)) if item.key in admitted}


def describe_outcome(decision: Decision | None) -> str:
    """Return one word that says how a block decided a trainer's update, or ``none`` if there is no decision."""
    if decision is None:
        return "none"
    if decision.is_left_out:
        return "left_out"
    return decision.fault.name.lower() if decision.reason is Reason.FAULT else decision.reason.name.lower()


def explain_outcome(decision: Decision) -> str:
    """Return in a few plain words what happened to an update, and why."""
    return explain_reason(decision.reason) or _TREATMENTS[decision.treatment]


def explain_reason(reason: Reason | FormerReason) -> str | None:
    """Return in a few plain words why an update was not used, or None if it was accepted."""
    return _REASONS.get(reason)


def get_trust_shares(state: ChainState) -> dict[bytes, float]:
    """Return each trainer's share of all trust, as a fraction of 1. Use it only for display."""
    return compute_trust_shares(state.params.trust, state.core.trust)


def describe_block(genesis: Genesis, block: Block) -> dict[str, object]:
    """Return a block as the JSON data that ``flobc chain blocks --json`` prints."""
    header = block.header
    summary = summarize_block(genesis, block)

    return {
        "height": summary.height,
        "header": summary.head,
        "parent": header.parent.hex(),
        "model_digest": header.model.hex(),
        "step_digest": None if header.model_step is None else header.model_step.hex(),
        "state_digest": header.state.hex(),
        "rule": header.rule or None,
        "backstop": summary.backstop,
        "scoring_passes": len(block.body.passes),
        "optimizer_steps": header.optimizer.steps,
        "closing": summary.closing,
        "closing_position": header.closing_position,
        "loss": summary.loss,
        "metric_name": summary.metric_name,
        "metric": summary.metric,
        "seals": len(block.certificate),
        "accepted": [describe_decision(genesis, item) for item in block.accepted],
        "rejected": [describe_decision(genesis, item) for item in block.rejected],
        "unused": [
            describe_decision(genesis, item)
            for item in block.body.decisions
            if item.is_left_out or not (item.is_scored or item.is_rejected)
        ],
        "evidence": len(block.body.evidence),
    }


def describe_decision(genesis: Genesis, decision: Decision) -> dict[str, object]:
    """Return one decision as JSON data. ``weight`` is the update's real share of the round's aggregate."""
    return {
        "update": decision.update.hex(),
        "trainer": decision.trainer.hex(),
        "base_height": decision.base_height,
        "k": decision.k,
        "score": read_score(genesis, decision),
        "reason": describe_outcome(decision),
        "staleness": decision.staleness,
        "weight": decision.share / WEIGHT_ONE,
        "treatment": decision.treatment.name.lower(),
        "explanation": explain_outcome(decision),
        "clip": decision.clip / FACTOR_ONE,
    }
