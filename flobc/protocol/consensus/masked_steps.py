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
"""A validator gives up at most one of so many parts of its progress. Learning two new digits took a 15th (ADR 71)."""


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
    believed = excesses[-1 - count_doubted(len(state.validators))]
    return sum(min(excess, believed) for excess in excesses) > 0


def _lowers_total_loss(state: ChainState, done: ScoringPass) -> bool:
    """Return whether a model's total loss is at most the parent's, at a price that all but d validators accept."""
    share = 0 if done.backstop is Backstop.SHORT_STEP else state.params.scoring.lone_validator_ppm
    change = objections = 0
    for key, own in done.measurements.items():
        parent, model = read_loss(own.parent), read_loss(own.model)
        lowest = min(parent, read_loss(state.core.lowest_losses.get(key, own.parent)))
        ceiling = lowest + (read_loss(own.constant) - lowest) * share // (CEILING_DIVISOR * PPM)
        change += model - parent
        objections += model > max(parent, ceiling)
    doubted = count_doubted(len(state.validators))
    return change <= 0 and objections <= doubted < len(done.measurements) - objections


def end_masked_round(core: CoreState, last: ScoringPass) -> CoreState:
    """Return the core state after the last pass of a round with masked updates."""
    lowest = dict(core.lowest_losses)
    for key, own in last.measurements.items():
        lowest[key] = min(lowest.get(key, own.parent), own.parent, key=read_loss)
    # Only a step of full length may cost some validators anything. So a refusal must not keep the next ones short.
    backoff = 1 if last.backstop is Backstop.NO_STEP else core.backoff
    return replace(core, lowest_losses=dict(sorted(lowest.items())), backoff=backoff)
