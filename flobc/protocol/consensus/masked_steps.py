"""The backstop's rule for a sum of masked updates (MASK-14).

Theory of operation: without scores, the backstop alone stands between a sum and the model, and it meets the same
harm in every round. The usual rule, that a few validators stay within their limits, then fails in two ways.

- Garbage leaves some validators within their limits by chance, and adds up.
- A site with classes of its own raises the other sites' losses a little while it lowers its own a lot. This is refused
  at every length, so the chain never learns these classes.

So the validators' losses are also added up. A step that lowers this *total* is taken, and a short step only then. One
validator can claim any gain. So the others bound what it may cost them, over the whole life of the chain.
"""

from dataclasses import replace

from flobc.protocol.blocks import Backstop, ScoringPass
from flobc.protocol.consensus.state import ChainState, CoreState
from flobc.protocol.joint_scoring import RecentLosses, compute_limit, count_doubted, read_loss

CEILING_DIVISOR = 8
"""A validator gives up at most its progress divided by this number. Learning two new digits took a 15th."""


def is_masked_step_refused(
    state: ChainState, finished_pass: ScoringPass, recent_losses: RecentLosses, *, is_regression: bool
) -> bool:
    """Return whether the validators' losses refuse the model that a sum of masked updates gives (MASK-14).

    A step is taken if it lowers the total of their losses at a price that they accept (``_lowers_total_loss``), or if
    the backstop is turned off. Otherwise it is refused if it is short, or if it breaks the limits on the loss.

    Args:
        state: The state in which the pass ended.
        finished_pass: The finished scoring pass, with each validator's measurement of the model.
        recent_losses: Each validator's losses of the last parent models.
        is_regression: Whether the rule for unmasked updates (JOINT-8) refuses the model.
    """
    if not state.params.scoring.max_regression_ppm or _lowers_total_loss(state, finished_pass):
        return False
    return (
        is_regression
        or finished_pass.backstop is Backstop.SHORT_STEP
        or _exceeds_total_limit(state, finished_pass, recent_losses)
    )


def _exceeds_total_limit(state: ChainState, finished_pass: ScoringPass, recent_losses: RecentLosses) -> bool:
    """Return whether the sum of the validators' losses of a model is above the sum of their limits (JOINT-8).

    A few validators may lie (``count_doubted``). They cannot cause this result alone.
    """
    has_statistics = state.genesis.model.has_statistics
    excesses = sorted(
        read_loss(measurement.model)
        - compute_limit(state.params.scoring, recent_losses[key], has_statistics=has_statistics)
        for key, measurement in finished_pass.measurements.items()
    )

    # The largest excesses may be lies, so each counts only as much as the largest one that is not doubted.
    num_doubted = count_doubted(len(state.validators))
    largest_believed = excesses[-(num_doubted + 1)]
    return sum(min(excess, largest_believed) for excess in excesses) > 0


def _lowers_total_loss(state: ChainState, finished_pass: ScoringPass) -> bool:
    """Return whether a model does not raise the sum of the validators' losses, and costs few of them too much.

    A validator objects if its loss rises above both the parent model's loss and its *ceiling*: its lowest loss so far,
    plus a share of its progress over a constant prediction. A short step gets no such share. Only as many validators as
    may lie (``count_doubted``) may object. A quorum has assessed the pass, so more than that approve.
    """
    is_short = finished_pass.backstop is Backstop.SHORT_STEP

    total_change = 0
    objections = 0
    for validator, measurement in finished_pass.measurements.items():
        parent_loss = read_loss(measurement.parent)
        model_loss = read_loss(measurement.model)
        total_change += model_loss - parent_loss

        lowest_loss = min(parent_loss, read_loss(state.core.lowest_losses.get(validator, measurement.parent)))
        progress = read_loss(measurement.constant) - lowest_loss
        ceiling = lowest_loss if is_short else lowest_loss + progress // CEILING_DIVISOR
        if model_loss > parent_loss and model_loss > ceiling:
            objections += 1

    return total_change <= 0 and objections <= count_doubted(len(state.validators))


def end_masked_round(core: CoreState, last_pass: ScoringPass, *, is_refused: bool) -> CoreState:
    """Return the core state with each validator's lowest loss so far, and with the next round's backoff (MASK-14).

    ``last_pass`` ends a round with masked updates. If its model ``is_refused``, the block takes no step.
    """
    lowest_losses = dict(core.lowest_losses)
    for key, measurement in last_pass.measurements.items():
        lowest_losses[key] = min(lowest_losses.get(key, measurement.parent), measurement.parent, key=read_loss)

    # A short step gets no ceiling, so it could never learn one site's own classes. After a round without a step, the
    # next one therefore starts again with the plain step (backoff 1).
    backoff = 1 if is_refused else core.backoff
    return replace(core, lowest_losses=dict(sorted(lowest_losses.items())), backoff=backoff)
