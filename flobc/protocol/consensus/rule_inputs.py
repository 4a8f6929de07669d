"""Describe updates and trainers for the context of a rule (CHAIN-48)."""

import math
from collections.abc import Mapping, Sequence

from flobc.protocol.blocks import Body, Reason
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.context import Trainer, Update
from flobc.protocol.messages import Fault, UpdateHeader
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import ChainParams
from flobc.protocol.sync_schemes import compute_discount
from flobc.protocol.trust import TrustState


def describe_updates(params: ChainParams, body: Body, *, is_scored: bool = True) -> list[Update]:
    """Return what a rule may know of each update in a round, in the order of the decisions.

    Args:
        params: The params of the round.
        body: The round's decisions, with their update headers and votes.
        is_scored: Whether the round already has its scores when the rule runs.
    """
    has_scores = is_scored and params.scoring.mode != "none"

    updates = []
    for index, (decision, header) in enumerate(zip(body.decisions, body.headers, strict=True)):
        is_faulty = decision.reason is Reason.FAULT
        scores = {vote.validator: vote.score for vote in body.votes[index].votes} if has_scores else None
        update = Update(
            trainer=decision.trainer,
            base_height=decision.base_height,
            score_ppm=decision.score if has_scores or is_faulty else 0,
            discount=decision.discount,
            # The norm bound depends on other trainers' norms, so an update above it is only rejected.
            fault=is_faulty and decision.fault is not Fault.NORM_BOUND,
            accepted=not decision.is_rejected,
            # Also without any weight. Otherwise a trainer without trust could never earn some.
            used=decision.reason is Reason.ACCEPTED or decision.is_held_back,
            staleness=decision.staleness,
            examples=header.num_examples,
            scores_ppm=scores,
            stated_loss=_read_loss(params, header),
        )
        updates.append(update)
    return updates


def describe_judged(params: ChainParams, body: Body) -> dict[int, Update]:
    """Return what a rule may know of a closed round's updates, by the index of their decision.

    Superseded updates are left out if no validator has scored them.
    """
    updates = describe_updates(params, body)
    scores_all = params.scoring.mode == "alone"
    return {
        index: updates[index]
        for index, decision in enumerate(body.decisions)
        if scores_all or decision.is_scored or decision.is_rejected
    }


def describe_arrival(params: ChainParams, height: int, header: UpdateHeader) -> Update:
    """Return an update of the open round after the block ``height``. It is not judged yet."""
    staleness = max(0, height - header.base_height)
    return Update(
        trainer=header.trainer,
        base_height=header.base_height,
        discount=compute_discount(params.sync, staleness),
        staleness=staleness,
        examples=header.num_examples,
        stated_loss=_read_loss(params, header),
    )


def describe_arrivals(params: ChainParams, height: int, headers: Sequence[UpdateHeader]) -> list[Update]:
    """Return ``describe_arrival`` of each header, in an order that does not depend on theirs."""
    ordered = sorted(headers, key=lambda header: (header.trainer, header.base_height, header.k))
    return [describe_arrival(params, height, header) for header in ordered]


def describe_trainers(trust: TrustState, trainers: Mapping[bytes, TrainerEntry]) -> dict[bytes, Trainer]:
    """Return all trainers in ascending order of key."""
    entries = sorted(trust.entries.items())
    return {key: Trainer(entry.trust, entry.probation, trainers[key].num_examples) for key, entry in entries}


def _read_loss(params: ChainParams, header: UpdateHeader) -> float | None:
    if not params.publish_loss:
        return None
    return math.nan if header.loss is None else header.loss / PPM
