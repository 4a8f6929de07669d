"""The backstop's rule for a sum of masked updates (MASK-14).

**Theory of operation.** Without scores, the backstop alone stands between a sum and the model, and it meets the same
harm in every round. The usual rule, that a few validators stay within their limits, then fails in two ways.

- Garbage leaves some validators within their limits by chance, and adds up.
- A site with classes of its own raises the other sites' losses a little while it lowers its own a lot. This is refused
  at every length, so the chain never learns these classes.

So the validators' losses are also added up. A step that lowers this *total* is taken, and a short step only then. One
validator can claim any gain. So the others bound what it may cost them, over the whole life of the chain.
"""

from __future__ import annotations

from dataclasses import replace

from flobc.protocol.blocks import Backstop, ScoringPass
from flobc.protocol.consensus.state import ChainState, CoreState
from flobc.protocol.joint_scoring import RecentLosses, compute_limit, count_doubted, read_loss
from flobc.protocol.parameter_fields import PPM

CEILING_DIVISOR = 8
"""A validator gives up at most its progress divided by this number. Learning two new digits took a 15th (ADR 71)."""


def is_masked_step_refused(state: ChainState, done: ScoringPass, recent: RecentLosses, *, is_regression: bool) -> bool:
    """Return whether validators object to the model of a pass. ``is_regression`` is the answer of JOINT-8."""
    if not state.params.scoring.max_regression_ppm or _lowers_total_loss(state, done):
        return False
    return is_regression or done.backstop is Backstop.SHORT_STEP or _exceeds_total_limit(state, done, recent)


def _exceeds_total_limit(state: ChainState, done: ScoringPass, recent: RecentLosses) -> bool:
    """Return whether a model's total loss is above the total of the limits. No d validators can cause this alone."""
    has_statistics = state.genesis.model.has_statistics
    excesses = sorted(
        read_loss(own.model) - compute_limit(state.params.scoring, recent[key], has_statistics=has_statistics)
        for key, own in done.measurements.items()
    )

    # The d largest excesses may be lies, so they count only as much as the next one.
    doubted = count_doubted(len(state.validators))
    believed = excesses[-(doubted + 1)]
    return sum(min(excess, believed) for excess in excesses) > 0


def _lowers_total_loss(state: ChainState, done: ScoringPass) -> bool:
    """Return whether a model's total loss is at most the parent's, at a price that all but d validators accept."""
    share_ppm = 0 if done.backstop is Backstop.SHORT_STEP else state.params.scoring.lone_validator_ppm

    total_change = 0
    objections = 0
    for key, own in done.measurements.items():
        parent_loss = read_loss(own.parent)
        model_loss = read_loss(own.model)
        total_change += model_loss - parent_loss

        lowest_loss = min(parent_loss, read_loss(state.core.lowest_losses.get(key, own.parent)))
        progress = read_loss(own.constant) - lowest_loss
        ceiling = lowest_loss + progress * share_ppm // (CEILING_DIVISOR * PPM)
        if model_loss > parent_loss and model_loss > ceiling:
            objections += 1

    approvals = len(done.measurements) - objections
    doubted = count_doubted(len(state.validators))
    return total_change <= 0 and objections <= doubted and approvals > doubted


def end_masked_round(core: CoreState, last: ScoringPass) -> CoreState:
    """Return the core state after the last pass of a round with masked updates."""
    lowest = dict(core.lowest_losses)
    for key, own in last.measurements.items():
        lowest[key] = min(lowest.get(key, own.parent), own.parent, key=read_loss)

    # A short step gets no ceiling, so it could never learn one site's own classes. After a round without a step, the
    # next one therefore starts again with the plain step (backoff 1).
    backoff = 1 if last.backstop is Backstop.NO_STEP else core.backoff
    return replace(core, lowest_losses=dict(sorted(lowest.items())), backoff=backoff)
