"""Try to remove the masks of a single update, with all masking keys that a party holds (spec/MASK.md)."""

from collections.abc import Mapping

import numpy as np

from flobc.learning.task_api.task import Vector
from flobc.node.masked_updates import apply_masked_sum, build_masked_coding
from flobc.ports.stores import Payload
from flobc.protocol.blocks import FACTOR_ONE
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.identity import Identity
from flobc.protocol.masking import Cohort, Party, Seeds, Unmasking, deal, mask_peaks, open_box, sort_seeds
from flobc.protocol.secret_sharing import combine_shares


def remove_masks(state: ChainState, keys: Mapping[bytes, Identity], payload: Payload) -> Vector | None:
    """Try to unmask one update whose base is the head of ``state``.

    Args:
        state: The state in which the update's round began.
        keys: The private masking keys that the attacking party holds, by the member's public key.
        payload: The masked update.

    Returns:
        The update, (D,), in which running variances are never negative. None if it is not masked, or if these keys
        do not open it.
    """
    cohort = state.core.cohort
    header = payload.header
    if cohort is None or header.masking is None or not keys:
        return None

    seeds = _find_seeds(state, cohort, keys, payload)
    # The trainer has masked a 0 after its peaks. Only the right seeds turn this last number back into 0.
    if mask_peaks(header.masking.peaks, seeds.negate())[-1] != 0:
        return None

    unmasking = Unmasking(seeds, cohort.exponents, cohort.trainers[header.trainer].levels, ())
    zeros = np.zeros(state.genesis.model.size, np.float32)
    return apply_masked_sum(build_masked_coding(state.genesis), zeros, [payload.chunks], unmasking, FACTOR_ONE)


def _find_seeds(state: ChainState, cohort: Cohort, keys: Mapping[bytes, Identity], payload: Payload) -> Seeds:
    """Return the seeds of an update's masks, as well as ``keys`` can recover them.

    The trainer's own key gives them directly. Otherwise the validators in ``keys`` open all their shares, even those
    that the protocol would keep closed, and combine them. Too few shares give wrong seeds.
    """
    trainer = payload.header.trainer
    if trainer in keys:
        return deal(Party(trainer, keys[trainer], state.head_digest, cohort), state.quorum).seeds

    boxes = {}
    for number, key in enumerate(cohort.validators, 1):
        if key in keys:
            validator = Party(key, keys[key], state.head_digest, cohort)
            boxes[number] = open_box(validator, trainer, payload.chunks[0], [trainer])
    if not boxes:
        return sort_seeds([])

    seeds = []
    for position, other in enumerate(cohort.trainers):
        shares = {number: box[position] for number, box in boxes.items()}
        seeds.append((trainer, other, combine_shares(shares)))
    return sort_seeds(seeds)
