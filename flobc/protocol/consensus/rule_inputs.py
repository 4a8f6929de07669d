"""Describe updates and trainers for the context of a rule (CHAIN-48)."""

from __future__ import annotations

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
    """Return an item for each decision. They have scores only if the round ``is_scored`` when the rule runs."""
    is_scored = is_scored and params.scoring.mode != "none"
    return [
        Update(
            trainer=item.trainer,
            base_height=item.base_height,
            score_ppm=item.score if is_scored or item.reason is Reason.FAULT else 0,
            discount=item.discount,
            # The norm bound depends on other trainers' norms, so an update above it is only rejected.
            fault=item.reason is Reason.FAULT and item.fault is not Fault.NORM_BOUND,
            accepted=not item.is_rejected,
            used=item.weight > 0 or item.is_held_back,
            staleness=item.staleness,
            examples=header.num_examples,
            scores_ppm={vote.validator: vote.score for vote in body.votes[index].votes} if is_scored else None,
            stated_loss=_read_loss(params, header),
        )
        for index, (item, header) in enumerate(zip(body.decisions, body.headers, strict=True))
    ]


def describe_judged(params: ChainParams, body: Body) -> dict[int, Update]:
    """Return a closed round's updates by position, without the copies and superseded ones that no validator scored."""
    pairs = enumerate(zip(body.decisions, describe_updates(params, body), strict=True))
    scores_all = params.scoring.mode == "alone"
    return {index: update for index, (item, update) in pairs if scores_all or item.is_scored or item.is_rejected}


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
