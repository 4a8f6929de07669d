"""Hand a round's decisions to the trust policy (ROUND-12)."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from flobc.protocol.blocks import Decision, Reason
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import MAX_EVIDENCE
from flobc.protocol.messages import Fault
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.trust import Scored, TrustState
from flobc.protocol.trust_policies import credit


def credit_round(state: ChainState, decisions: Sequence[Decision], evidence: Mapping[int, int]) -> TrustState:
    """Return the trust after the open round. A convicted trainer is treated as if it had sent only one faulty update.

    With scoring alone, an update above the norm bound counts as rejected, not as a fault, because the bound depends on
    other trainers' norms.

    ``evidence`` is that of joint scoring, by position. Without it, only acceptance and rejection are evidence.
    """
    convicted = state.core.convicted
    differing = set(state.params.scoring.known_to_differ)
    # TRUST-25. With 0 in place of a usual update's evidence, trust that was lost before a plan would hardly return.
    evidence = {
        index: max(value, PPM) if decisions[index].trainer in differing else value for index, value in evidence.items()
    }
    results = [
        Scored(
            trainer=item.trainer,
            base_height=item.base_height,
            score=item.score,
            discount=item.discount,
            fault=item.reason is Reason.FAULT and item.fault is not Fault.NORM_BOUND,
            accepted=not item.is_rejected,
            used=item.weight > 0 or item.is_held_back,
            evidence=evidence.get(index, -MAX_EVIDENCE if item.is_rejected else PPM),
        )
        for index, item in enumerate(decisions)
        if item.trainer not in convicted
    ]
    results += [
        Scored(key, state.core.height, -SCORE_ONE, 0, fault=True, accepted=False, used=False) for key in convicted
    ]
    return credit(state.params.trust, state.core.trust, results, state.core.height + 1)
