"""Compute a validator's score of an update, by comparing the model without and with the update (ROUND-6)."""

from math import isqrt

from flobc.protocol.genesis import SCORE_ONE, Genesis
from flobc.protocol.messages import UpdateHeader
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import ScoringParams

LOSS_LIMIT = 9 * 10**18
"""The largest loss that counts, in 1e-6 units, and minus the smallest one.

Losses outside of these limits are replaced by the limit, and losses that are not finite by the largest loss.
"""

_SCORED_SQUARE = 1 << 30
"""Mean square of the numbers in a private update when it is scored, in 2^-48. So their size is about 2^-9."""
_MIN_TOLERANCE = 500
_NOISY_TOLERANCE = 1_350
_TOLERANCE_PER_EXAMPLE = 65
"""Fitted so that at least 95 % of honest updates are accepted, although they are mostly noise near convergence."""


def find_probe_shift(genesis: Genesis, norm: int) -> int:
    """Return how many times an update with this norm is halved before it is scored (ROUND-6, PRIV-18).

    The harm of noise grows with the square of the noise, but the benefit of an update grows linearly. So the effect of
    a private update can only be seen if it is scored at a small size.
    """
    shift = genesis.params.scoring.probe_shift
    if genesis.params.privacy.noise:
        while (norm >> shift) ** 2 > _SCORED_SQUARE * genesis.model.count("train"):
            shift += 1
    return shift


def compute_tolerance(genesis: Genesis, params: ScoringParams, header: UpdateHeader) -> int:
    """Return how far below 0 the score of an acceptable update may lie, in 1e-6 units (ROUND-10, PRIV-18).

    If the noise is large compared with the number of examples, many honest updates increase the loss a little.
    """
    noise = genesis.params.privacy.noise
    if not noise:
        return params.accept_tolerance

    # The tolerance is for an update of the largest scored size, and shrinks with the update's length.
    scored_norm = header.norm >> find_probe_shift(genesis, header.norm)
    length_ppm = isqrt(scored_norm**2 * PPM**2 // (_SCORED_SQUARE * genesis.model.count("train")))
    tolerance = _NOISY_TOLERANCE - _TOLERANCE_PER_EXAMPLE * header.num_examples * PPM // noise
    return max(_MIN_TOLERANCE, tolerance) * length_ppm // PPM


def compute_score(params: ScoringParams, unit_loss: int, base: tuple[int, int], candidate: tuple[int, int]) -> int:
    """Return a validator's score of an update in 1e-6 units. It is positive if the update improves the model.

    - Metric ``accuracy``: the score is the difference of the accuracies.
    - Metric ``loss``: the score is the decrease of the loss, divided by the largest of ``loss_floor`` and the absolute
      values of ``unit_loss`` and the base's loss. The negative logarithm of a density can be negative.

    Scores are clipped to +-1,000,000. They are rounded to the nearest multiple of ``score_step``, so that they reveal
    less about a validator's shard. Halves are rounded away from zero.

    The divisor is never below ``unit_loss``, because the base's own loss becomes tiny as the model improves. If scores
    were divided by such a small loss, every honest update that overfits slightly would look like an attack.

    Args:
        params: The chain's params for scoring.
        unit_loss: The loss of the untrained model, in 1e-6 units.
        base: The loss and the accuracy of the model without the update, on the validator's shard, in 1e-6 units.
        candidate: The same for the model with the update.
    """
    base_loss, base_accuracy = base
    candidate_loss, candidate_accuracy = candidate

    if params.metric == "accuracy":
        raw_score = candidate_accuracy - base_accuracy
    else:
        decrease = _limit(base_loss) - _limit(candidate_loss)
        divisor = max(abs(_limit(base_loss)), abs(_limit(unit_loss)), params.loss_floor)
        raw_score = _round_ratio(SCORE_ONE * decrease, divisor)

    step = params.score_step
    limit = SCORE_ONE // step * step
    return max(-limit, min(limit, _round_ratio(raw_score, step) * step))


def _limit(loss: int) -> int:
    return max(-LOSS_LIMIT, min(loss, LOSS_LIMIT))


def _round_ratio(numerator: int, denominator: int) -> int:
    """Return the ratio rounded to the nearest integer, halves away from zero; ``denominator`` must be positive."""
    magnitude = (2 * abs(numerator) + denominator) // (2 * denominator)
    return magnitude if numerator >= 0 else -magnitude
