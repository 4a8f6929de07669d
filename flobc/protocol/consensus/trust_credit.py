"""Hand a round's decisions to the trust policy (ROUND-12)."""

from __future__ import annotations

import math
from collections.abc import Mapping
from functools import partial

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

    ``evidence`` is that of the scoring phase, by position. Without it, only acceptance and rejection are evidence.
    """
    core = state.core
    decisions = body.decisions
    differing = set(state.params.scoring.known_to_differ)
    # TRUST-25. With 0 in place of a usual update's evidence, trust that was lost before a plan would hardly return.
    evidence = {
        index: max(value, PPM) if decisions[index].trainer in differing else value for index, value in evidence.items()
    }
    results = [
        replace_fields(item, evidence_ppm=evidence.get(index, PPM if item.accepted else -MAX_EVIDENCE))
        for index, item in describe_judged(state.params, body).items()
        if item.trainer not in core.convicted
    ]
    failed = partial(Update, fault=True, accepted=False, used=False, scores_ppm={}, stated_loss=math.nan)
    results += [failed(key, core.height, -SCORE_ONE, discount=0) for key in core.convicted]
    trainers = Lazy(describe_trainers, core.trust, core.trainers)
    return credit(state.params.trust, core.trust, tuple(results), core.height + 1, trainers=trainers)
