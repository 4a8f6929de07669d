"""Hand a round's decisions to the trust policy (ROUND-12)."""

from __future__ import annotations

import math
from collections.abc import Mapping

from flobc.protocol.blocks import Body
from flobc.protocol.consensus.rule_inputs import describe_judged, describe_trainers
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.context import Lazy, Update
from flobc.protocol.encoding import replace_fields
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import MAX_EVIDENCE
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.trust import TrustState
from flobc.protocol.trust_policies import credit


def credit_round(state: ChainState, body: Body, evidence: Mapping[int, int]) -> TrustState:
    """Return the trust after the open round. A convicted trainer is treated as if it had sent only one faulty update.

    Args:
        state: The state at the closing record.
        body: The round's final decisions.
        evidence: The evidence of the scoring phase in 1e-6, by the position of the decision. For an update without any,
            only its acceptance or rejection is evidence.
    """
    core = state.core
    known_to_differ = set(state.params.scoring.known_to_differ)

    judged_updates = []
    for index, update in describe_judged(state.params, body).items():
        if update.trainer in core.convicted:
            continue
        if index not in evidence:
            evidence_ppm = PPM if update.accepted else -MAX_EVIDENCE
        elif update.trainer in known_to_differ:
            # A trainer whose data is declared to differ gets at least the evidence of a usual update (TRUST-25). With a
            # floor of 0, the trust that it lost before a plan declared this would hardly return.
            evidence_ppm = max(evidence[index], PPM)
        else:
            evidence_ppm = evidence[index]
        judged_updates.append(replace_fields(update, evidence_ppm=evidence_ppm))
    judged_updates += [_describe_conviction(trainer, core.height) for trainer in core.convicted]

    trainers = Lazy(describe_trainers, core.trust, core.trainers)
    return credit(state.params.trust, core.trust, tuple(judged_updates), core.height + 1, trainers=trainers)


def _describe_conviction(trainer: bytes, base_height: int) -> Update:
    """Return the faulty update that stands for a trainer's equivocation."""
    return Update(
        trainer=trainer,
        base_height=base_height,
        score_ppm=-SCORE_ONE,
        discount=0,
        fault=True,
        accepted=False,
        used=False,
        scores_ppm={},
        stated_loss=math.nan,
    )
