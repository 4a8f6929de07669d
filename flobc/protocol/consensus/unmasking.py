"""Open the sum of a round's masked updates, and nothing else (MASK-8..MASK-11).

Theory of operation: when a round ends, its accepted updates are its *list*. Two kinds of records follow:

1. Validators endorse the list. An honest one endorses only one list for a base, so a quorum can certify only one. Two
   lists would give two sums, and their difference a single update.
2. Only then they publish their shares of the seeds whose masks do not cancel in this list's sum. Each record is checked
   against digests that the trainers signed, so a validator cannot falsify a seed.

With a quorum of shares, the seeds enter the block's body, and the passes of ``scoring_phase.py`` begin. If the shares
do not come in time, or do not remove the masks, the round closes without a step.
"""

import hashlib
from collections.abc import Iterable, Sequence
from dataclasses import replace
from itertools import zip_longest

from flobc.errors import RemoteProtocolError
from flobc.protocol.blocks import Body, Closing, Reason
from flobc.protocol.consensus.scoring_phase import build_scoring_round, compute_subject
from flobc.protocol.consensus.state import ChainState, MaskedList, ScoringRound, get_active_trainers
from flobc.protocol.consensus.update_weights import hold_back, set_decisions
from flobc.protocol.encoding import tagged
from flobc.protocol.masking import (
    MAX_EXPONENT,
    Cohort,
    Seeds,
    Unmasking,
    compute_share_digest,
    list_opened,
    mask_peaks,
    sort_seeds,
)
from flobc.protocol.messages import Endorsement, SeedShares, UpdateHeader
from flobc.protocol.parameter_fields import PPM, divide_up
from flobc.protocol.params import ChainParams
from flobc.protocol.secret_sharing import combine_shares
from flobc.protocol.trust import WEIGHT_ONE


def start_unmasking(state: ChainState, cohort: Cohort, body: Body, closing: Closing) -> ScoringRound:
    """Fix which masked updates a round adds up, and their weights. Return the round that waits to be unmasked.

    The accepted updates form the round's *list*. No scoring pass begins before validators have opened its sum (MASK-8).
    """
    pairs = zip(body.decisions, body.headers, strict=True)
    accepted_headers = {header.trainer: header for decision, header in pairs if decision.reason is Reason.ACCEPTED}
    listed_headers = dict(sorted(accepted_headers.items()))

    # Trainers have already multiplied their updates by their levels. Only the common divisor is left to choose.
    levels = {key: entry.levels for key, entry in cohort.trainers.items()}
    active_levels = sum(levels.get(key, 0) for key in get_active_trainers(state))
    min_divisor = divide_up(active_levels * state.params.weights.min_total_weight_ppm, PPM)
    divisor = max(sum(levels[key] for key in listed_headers), min_divisor)

    decisions = list(body.decisions)
    for index, decision in enumerate(decisions):
        if decision.reason is Reason.ACCEPTED:
            decisions[index] = replace(decision, weight=WEIGHT_ONE * levels[decision.trainer] // divisor)
    weighed_body = set_decisions(body, decisions)

    ids = b"".join(header.update_id for header in listed_headers.values())
    digest = hashlib.sha256(tagged("MaskedList", state.head_digest + ids)).digest()
    masked_list = MaskedList(cohort, listed_headers, digest, divisor)

    return replace(build_scoring_round(state, weighed_body, closing), subject=digest, masked=masked_list)


def can_open(state: ChainState, scoring: ScoringRound, masked: MaskedList) -> bool:
    """Return whether a round's sum may still be opened (MASK-4, MASK-8, MASK-11)."""
    has_enough = len(masked.headers) >= state.params.sync.min_updates
    is_late = len(scoring.timeouts) >= state.quorum
    return has_enough and scoring.closing is not Closing.KEYS and not is_late and not masked.has_false_seeds


def leave_masked(state: ChainState, scoring: ScoringRound, masked: MaskedList) -> Body:
    """Return the body of a round whose sum is not opened. Each listed update states why."""
    reason = Reason.TOO_FEW if len(masked.headers) < state.params.sync.min_updates else Reason.NOT_UNMASKED
    return hold_back(scoring.updates, reason)


def is_certified(state: ChainState, masked: MaskedList) -> bool:
    """Return whether a quorum has endorsed a list (MASK-9)."""
    return len(masked.endorsers) >= state.quorum


def _get_list(state: ChainState, record: Endorsement | SeedShares, rule: str) -> tuple[ScoringRound, MaskedList]:
    """Return the round and the list that a record names, after checking that its sender is in the cohort."""
    scoring = state.scoring
    if scoring is None or scoring.masked is None or scoring.masked.digest != record.list_digest:
        raise RemoteProtocolError(
            rule, expected="the list that waits to be opened", actual=record.list_digest.hex()[:12]
        )
    if record.validator not in scoring.masked.cohort.validators:
        raise RemoteProtocolError(rule, expected="a validator of the cohort", actual=record.validator.hex()[:12])
    return scoring, scoring.masked


def apply_endorsement(state: ChainState, record: Endorsement) -> ChainState:
    """Count a validator's endorsement of the round's list (MASK-9).

    Raises:
        RemoteProtocolError: It names another list, is the validator's second, or comes after a quorum.
    """
    scoring, masked = _get_list(state, record, "MASK-9")
    if record.height != scoring.height:
        raise RemoteProtocolError("MASK-9", expected=f"height {scoring.height}", actual=f"height {record.height}")
    if record.validator in masked.endorsers or is_certified(state, masked):
        raise RemoteProtocolError("MASK-9", expected="one endorsement per validator, until a quorum", actual="one more")

    masked = replace(masked, endorsers=(*masked.endorsers, record.validator))
    return replace(state, scoring=replace(scoring, masked=masked))


def is_true_item(masked: MaskedList, validator: bytes, header: UpdateHeader, item: Sequence[bytes]) -> bool:
    """Return whether a validator's item for a listed update has the shares that its trainer signed (MASK-10)."""
    cohort = masked.cohort
    place = list(cohort.validators).index(validator)
    if header.masking is None or place >= len(header.masking.share_digests):
        return False

    opened = list_opened(cohort, header.trainer, masked.headers)
    return len(item) == len(opened) and compute_share_digest(item, opened) == header.masking.share_digests[place]


def apply_seed_shares(state: ChainState, record: SeedShares) -> ChainState:
    """Add a validator's secret shares of the mask seeds. Open the sum once a quorum has sent them (MASK-10, MASK-11).

    The record has one *item* for each update in the sum: the validator's shares of the seeds of that update's trainer.

    Raises:
        RemoteProtocolError: The list is not certified, the record is the validator's second, or a share is not the one
            that its trainer signed.
    """
    scoring, masked = _get_list(state, record, "MASK-10")
    if not is_certified(state, masked) or record.validator in masked.shares:
        raise RemoteProtocolError(
            "MASK-10", expected="one record per validator, for a certified list", actual="another"
        )

    # An item is empty if the shares that the trainer encrypted for this validator were not those that it signed.
    headers = masked.headers.values()
    if len(record.items) != len(headers) or not any(record.items):
        raise RemoteProtocolError(
            "MASK-10", expected=f"items for {len(headers)} updates", actual=f"{sum(map(bool, record.items))}"
        )
    for header, item in zip(headers, record.items, strict=True):
        if item and not is_true_item(masked, record.validator, header, item):
            raise RemoteProtocolError("MASK-10", expected="the shares that the trainer signed", actual="others")

    masked = replace(masked, shares={**masked.shares, record.validator: record.items})
    items_by_update = zip(*masked.shares.values(), strict=True)
    lacks_shares = any(sum(map(bool, items)) < state.quorum for items in items_by_update)
    if lacks_shares:
        return replace(state, scoring=replace(scoring, masked=masked))

    unmasking = _open_sum(masked, state.quorum)
    if unmasking is None:
        return replace(state, scoring=replace(scoring, masked=replace(masked, has_false_seeds=True)))

    updates = replace(scoring.updates, unmasking=unmasking)
    body = replace(scoring.body, unmasking=unmasking)
    subject = compute_subject(state, body, scoring.current)
    opened_round = replace(scoring, updates=updates, body=body, subject=subject, timeouts=(), masked=None)
    return replace(state, scoring=opened_round)


def _open_sum(masked: MaskedList, quorum: int) -> Unmasking | None:
    """Rebuild the seeds of the masks that do not cancel in the sum, each from a quorum of secret shares (MASK-11).

    Returns:
        The seeds, with what else is needed to decode the sum. None if the seeds fail to remove the masks.
    """
    cohort = masked.cohort
    holder_numbers = {validator: number for number, validator in enumerate(cohort.validators, 1)}

    rebuilt_seeds = []
    for position, trainer in enumerate(masked.headers):
        numbered_items = [
            (holder_numbers[key], validator_items[position])
            for key, validator_items in masked.shares.items()
            if validator_items[position]
        ]
        is_seed_opened = list_opened(cohort, trainer, masked.headers)
        for place, peer in enumerate(cohort.trainers):
            if is_seed_opened[place]:
                seed = combine_shares({holder: item[place] for holder, item in numbered_items[:quorum]})
                rebuilt_seeds.append((trainer, peer, seed))
    seeds = sort_seeds(rebuilt_seeds)

    # Each trainer masks a 0 after its peaks as a check value. The true seeds turn the sum of these back into 0.
    *peaks, check_value = _open_peaks(masked.headers.values(), seeds)
    if check_value != 0:
        return None
    return Unmasking(seeds, cohort.exponents, masked.divisor, tuple(peaks))


def _open_peaks(headers: Iterable[UpdateHeader], seeds: Seeds) -> tuple[int, ...]:
    """Add up the masked peaks in these update headers, position by position, and subtract the masks of ``seeds``."""
    masked_peaks = (header.masking.peaks for header in headers if header.masking is not None)
    return mask_peaks([sum(column) for column in zip_longest(*masked_peaks, fillvalue=0)], seeds.negate())


def find_unmasking_defect(params: ChainParams, body: Body) -> tuple[str, str] | None:
    """Check that a block has unmasked the sum of its updates as the rules allow (MASK-8..MASK-12).

    Returns:
        The id of the broken rule and a description of the defect. None if there is no defect, or if the block has
        unmasked no sum.
    """
    unmasking = body.unmasking
    if unmasking is None:
        return None

    # The backstop refuses a step only after the sum was opened, so the updates that it held back were in the sum too.
    pairs = zip(body.decisions, body.headers, strict=True)
    summed_headers = [header for decision, header in pairs if decision.reason in (Reason.ACCEPTED, Reason.BACKSTOP)]

    min_updates = params.sync.min_updates
    if len(summed_headers) < min_updates:
        return "MASK-8", f"the block opens a sum of {len(summed_headers)} updates, and the minimum is {min_updates}"

    # Each trainer masks a 0 after its peaks as a check value. The true seeds turn the sum of these back into 0.
    expected_sums = (*unmasking.peaks, 0)
    if _open_peaks(summed_headers, unmasking.seeds) != expected_sums:
        return "MASK-11", "the block's seeds do not remove the masks of its updates"

    if any(abs(exponent) > MAX_EXPONENT for exponent in unmasking.exponents):
        return "MASK-12", f"a range is not within 2^-{MAX_EXPONENT} and 2^{MAX_EXPONENT}"
    return None
