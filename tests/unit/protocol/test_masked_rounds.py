"""The rules of secure aggregation at their limits, mostly without running nodes. test_masking.py plays whole rounds."""

from dataclasses import replace

import pytest

from flobc.protocol.blocks import EMPTY_BODY, Backstop, Closing, Reason, ScoringPass
from flobc.protocol.consensus.cohorts import draw_cohort, is_usable, needs_new_cohort
from flobc.protocol.consensus.masked_steps import end_masked_round, is_masked_step_refused
from flobc.protocol.consensus.state import MaskingKeyEntry
from flobc.protocol.consensus.unmasking import find_unmasking_defect, is_true_item
from flobc.protocol.consensus.voting import is_well_formed
from flobc.protocol.joint_scoring import encode_loss
from flobc.protocol.masking import Seeds, Unmasking, compute_share_digest
from flobc.protocol.messages import (
    Endorsement,
    Fault,
    MaskedFields,
    MaskingKey,
    Measurement,
    ScoringTimeout,
    SeedShares,
    Status,
    decode_record,
    encode_record,
    sign,
)
from flobc.protocol.roles import masking_duties as duties
from flobc.protocol.roles import trainer as trainer_rules
from flobc.protocol.roles import validator as validator_rules
from flobc.protocol.roles.duty_types import OpenBoxes, Publish, RunTimer, Train
from flobc.protocol.trust import WEIGHT_ONE
from tests.support.dialogue import HEIGHT, WRONG_DIGESTS, Chain, digest, identity
from tests.support.masked_chain import MaskedChain, build_masked_params

TINY = 2.0**-149
"""The least loss above 0."""
NEW_KEY = identity("new masking key").public_key


def get_masking_key(member):
    return digest("masking key", member.public_key)


def start(validators=4, trainers=4, examples=(100,) * 9, **changes) -> Chain:
    """A chain with a cohort of all members. Its masking keys are no real keys, so no sum can be opened."""
    chain = Chain(validators, trainers, build_masked_params(min_attendance_ppm=0, **changes)).skip_to(HEIGHT)
    members = [*zip(chain.trainers, examples, strict=False), *((one, 0) for one in chain.validators)]
    keys = {one.public_key: MaskingKeyEntry(get_masking_key(one), HEIGHT - 1, size) for one, size in members}
    core = draw_cohort(replace(chain.state.core, masking_keys=keys), chain.state.configuration, EMPTY_BODY)
    return chain.change_core(masking_keys=keys, cohort=core.cohort)


def mask(chain, trainer, peaks=(0, 0), share_digests=()):
    return chain.update(trainer, norm=0, num_chunks=2, masking=MaskedFields(share_digests, peaks))


def fix_list(chain, *trainers):
    chain.fix_updates(*(mask(chain, trainer) for trainer in trainers))
    return chain.state.scoring.masked


def endorse(chain, validator, height=HEIGHT + 1, list_digest=None):
    signer = chain.validators[validator]
    chain.say(
        Endorsement(chain.state.chain, signer.public_key, height, list_digest or chain.state.scoring.subject), signer
    )


def replace_keys(chain, members, key):
    changed = {one.public_key: MaskingKeyEntry(key, HEIGHT, 100) for one in members}
    chain.change_core(masking_keys=chain.state.core.masking_keys | changed)


def is_refused(losses, backstop=Backstop.NONE, *, lowest=None, is_regression=False, margin_ppm=250_000):
    """Judge a pass with these losses of the parent and the model. A constant answer has the loss 11."""
    chain = Chain(len(losses), 4, build_masked_params(max_regression_ppm=margin_ppm))
    keys = chain.state.validators
    if lowest is not None:
        chain.change_core(lowest_losses=dict.fromkeys(keys, encode_loss(lowest)))
    measurements = {
        key: Measurement(encode_loss(parent), encode_loss(model), constant=encode_loss(11.0))
        for key, (parent, model) in zip(keys, losses, strict=True)
    }
    recent = {key: (measurement.parent,) for key, measurement in measurements.items()}
    finished_pass = ScoringPass(backstop, (), measurements)
    return is_masked_step_refused(chain.state, finished_pass, recent, is_regression=is_regression)


@pytest.mark.parametrize(
    ("others", "options", "lowers_total"),
    [
        ([(3.0, 4.0)] * 3, {}, True),
        ([(3.0, 4.001)] * 3, {}, False),
        ([(3.0, 4.001), (3.0, 3.0), (3.0, 3.0)], {}, True),
        ([(3.0, 4.001), (3.0, 4.001), (3.0, 3.0)], {}, False),
        ([(3.0, 4.001), (3.0, 4.001), *[(3.0, 3.0)] * 4], {}, True),
        ([(3.5, 4.0)] * 3, {"lowest": 3.0}, True),
        ([(3.5, 4.001)] * 3, {"lowest": 3.0}, False),
        ([(5.0, 5.0)] * 3, {"lowest": 3.0}, True),
        ([(5.0, 4.5)] * 3, {"lowest": 3.0}, True),
        ([(3.0, 4.001)] * 3, {"lowest": 5.0}, False),
        ([(3.0, 4.0)] * 3, {"backstop": Backstop.PLAIN_STEP}, True),
        ([(3.0, 3.001)] * 3, {"backstop": Backstop.SHORT_STEP}, False),
    ],
)
def test_one_validators_gain_may_raise_the_others_losses_up_to_their_ceilings(others, options, lowers_total):
    """MASK-14: the ceiling is 3 + (11 - 3) / 8."""
    assert is_refused([(10.0, 1.0), *others], is_regression=True, **options) != lowers_total


@pytest.mark.parametrize(("model", "expected"), [(0.0, False), (TINY, True), (-TINY, False)])
def test_the_total_loss_may_stay_the_same(model, expected):
    """MASK-14."""
    assert is_refused([(0.0, model), *[(3.0, 3.0)] * 3], is_regression=True) == expected
    assert is_refused([(0.0, model), *[(3.0, 3.0)] * 3], Backstop.SHORT_STEP) == expected


@pytest.mark.parametrize(
    ("losses", "expected"),
    [
        ([(4.0, 5.0)] * 4, False),
        ([(4.0, 4.5)] * 4, False),
        ([(0.0, TINY), (0.0, TINY), (0.0, -TINY), (0.0, 0.0)], True),
        ([(4.0, 99.0), (4.0, 6.0), (4.0, 4.0), (4.0, 4.0)], False),
        ([(4.0, 99.0), (4.0, 6.5), (4.0, 4.0), (4.0, 4.0)], True),
        ([(4.0, 99.0), (4.0, 99.0), *[(4.0, 5.0)] * 5], False),
        ([(4.0, 99.0), (4.0, 99.0), (4.0, 6.5), *[(4.0, 4.0)] * 4], True),
        ([(4.0, 6.5), (4.0, 4.0)], True),
    ],
)
@pytest.mark.parametrize("backstop", [Backstop.NONE, Backstop.PLAIN_STEP])
def test_a_step_that_raises_the_total_loss_must_stay_within_the_total_limit(losses, expected, backstop):
    """MASK-14: each limit is a quarter above the parent's loss, and the d largest excesses count as the next one."""
    assert is_refused(losses, backstop) == expected


def test_without_max_regression_no_sum_is_refused():
    """MASK-14."""
    assert not is_refused([(1.0, 99.0)] * 4, Backstop.SHORT_STEP, margin_ppm=0)


@pytest.mark.parametrize(("refused", "backoff"), [(True, 1), (False, 3)])
def test_a_round_keeps_each_validators_lowest_loss(refused, backoff):
    """MASK-14."""
    core = replace(Chain().state.core, backoff=3, lowest_losses={b"a": encode_loss(-2.0), b"b": encode_loss(2.0)})
    last_pass = ScoringPass(Backstop.NONE, (), dict.fromkeys((b"a", b"b", b"c"), Measurement(encode_loss(1.0), 0)))
    core = end_masked_round(core, last_pass, is_refused=refused)
    assert (list(core.lowest_losses.values()), core.backoff) == (list(map(encode_loss, (-2.0, 1.0, 1.0))), backoff)


def test_levels_follow_the_last_claim_and_are_at_least_one():
    """MASK-3."""
    chain = start(examples=(1, 10**6, 10**6, 7)).change_trainer(3, num_examples=2 * 10**6)
    cohort = draw_cohort(chain.state.core, chain.state.configuration, EMPTY_BODY).cohort
    assert [entry.levels for entry in cohort.trainers.values()] == [1, 8175, 8175, 16351]


@pytest.mark.parametrize(
    ("trainers", "validators", "expected"), [(3, 3, True), (4, 4, True), (2, 4, False), (4, 2, False)]
)
def test_a_cohort_needs_min_updates_trainers_and_a_quorum(trainers, validators, expected):
    """MASK-3."""
    state = start().state
    full = state.core.cohort
    cohort = replace(full, trainers=dict([*full.trainers.items()][:trainers]))
    cohort = replace(cohort, validators=dict([*full.validators.items()][:validators]))
    assert is_usable(cohort, state.configuration) == expected


@pytest.mark.parametrize(
    ("exponent", "change", "has_step", "following"),
    [(5, 3, True, 8), (5, -3, True, 2), (5, 3, False, 5), (5, -3, False, 2), (59, 3, True, 60), (-59, -3, True, -60)],
)
def test_the_next_range_follows_the_peak_within_its_limits(exponent, change, has_step, following):
    """MASK-12."""
    chain = start()
    fix_list(chain, 0, 1, 2, 3)
    unmasking = Unmasking(Seeds((), ()), (exponent,), 1, peaks=(1 << (29 - 7 * change),))
    body = replace(chain.state.scoring.body if has_step else EMPTY_BODY, unmasking=unmasking)
    core = replace(chain.state.core, cohort=replace(chain.state.core.cohort, exponents=(exponent,)))
    assert draw_cohort(core, chain.state.configuration, body).cohort.exponents == (following,)


@pytest.mark.parametrize("key", WRONG_DIGESTS)
@pytest.mark.parametrize(
    ("trainers", "validators", "decided", "step", "expected"),
    [
        (0, 1, 0, 1, False),
        (0, 2, 0, 0, False),
        (0, 2, 0, 1, True),
        (0, 2, 0, 2, True),
        (1, 0, 2, 0, False),
        (1, 0, 2, 1, True),
        (2, 0, 2, 0, True),
        (1, 0, 3, 1, False),
    ],
)
def test_a_round_closes_for_new_keys_only_if_it_cannot_succeed_without(
    key, trainers, validators, decided, step, expected
):
    """MASK-4: the last ``trainers`` and the first ``validators`` have new keys."""
    chain = start()
    for trainer in range(decided):
        chain.votes(mask(chain, trainer), 0, 0, 0)
    replace_keys(chain, [*chain.trainers[4 - trainers :], *chain.validators[:validators]], key)
    assert needs_new_cohort(chain.change_core(step=step).state) == expected
    assert chain.state.round_view.active == tuple(one.public_key for one in chain.trainers[: 4 - trainers])


@pytest.mark.parametrize(("step", "status"), [(0, Status.PRESENT), (1, Status.OVERDUE)])
def test_a_round_that_closes_for_new_keys_has_a_deadline_only_after_its_first_step(step, status):
    """MASK-4, SYNC-25."""
    chain = start()
    replace_keys(chain, chain.validators[:2], NEW_KEY)
    if step:
        chain.expire()
    else:
        replace_keys(chain, chain.trainers[1:], NEW_KEY)
        chain.votes(mask(chain, 0), 0, 0, 0)
    assert (chain.state.closed.template.closing, chain.entry(0).status) == (Closing.KEYS, status)


@pytest.mark.parametrize(
    ("peaks", "digests", "is_valid"), [(2, 32, True), (2, 33, False), (1, 4, False), (3, 4, False)]
)
def test_the_form_of_a_masked_header(peaks, digests, is_valid):
    """MASK-7."""
    chain = start()
    assert is_well_formed(chain.state, mask(chain, 0, (0,) * peaks, (bytes(32),) * digests)) == is_valid


@pytest.mark.parametrize(("share_ppm", "divisor"), [(500_000, 24_525), (900_000, 29_430), (1_000_000, 32_700)])
def test_only_accepted_updates_are_listed_and_weighed(share_ppm, divisor):
    """MASK-8: each of four trainers has 8,175 levels, and the fifth is active but has no key."""
    chain = start(trainers=5, examples=(100,) * 4, min_total_weight_ppm=share_ppm)
    chain.faults(mask(chain, 3), *[Fault.BAD_KEYS] * 3)
    masked = fix_list(chain, 2, 1, 0)
    assert list(masked.headers) == [one.public_key for one in chain.trainers[:3]]
    assert (masked.divisor, chain.state.scoring.height) == (divisor, HEIGHT + 1)
    assert [item.weight for item in chain.state.scoring.body.decisions] == [0, *[WEIGHT_ONE * 8175 // divisor] * 3]


@pytest.mark.parametrize("listed", [3, 4])
def test_a_quorums_timeouts_close_a_round_whose_sum_is_not_open(listed):
    """MASK-11: the timer lasts a round timeout."""
    chain = start(round_timeout_ms=5000)
    masked = fix_list(chain, *range(listed))
    key = chain.validators[0].public_key
    timer = RunTimer(ScoringTimeout(chain.state.chain, key, HEIGHT + 1, masked.digest), 5000)
    assert validator_rules.get_last_duties(validator_rules.ValidatorRole(key), chain.state) == [timer]
    chain.expire()
    assert [item.reason for item in chain.state.closed.body.decisions] == [Reason.NOT_UNMASKED] * listed


def test_invalid_endorsement_of_another_list_or_from_outside_the_cohort():
    """MASK-9."""
    chain = start()
    cohort = chain.state.core.cohort
    chain.change_core(cohort=replace(cohort, validators=dict([*cohort.validators.items()][:3])))
    chain.change_core(
        masking_keys={
            key: entry for key, entry in chain.state.core.masking_keys.items() if key != chain.state.validators[3]
        }
    )
    with chain.refuses("MASK-9", "the list that waits"):
        endorse(chain, 0, list_digest=digest("list"))

    fix_list(chain, 0, 1, 2, 3)
    for wrong in ({"height": HEIGHT}, {"height": HEIGHT + 2}, *({"list_digest": other} for other in WRONG_DIGESTS)):
        with chain.refuses("MASK-9"):
            endorse(chain, 0, **wrong)
    with chain.refuses("MASK-9", "a validator of the cohort"):
        endorse(chain, 3)


def test_invalid_endorsement_after_a_quorum_and_shares_for_other_updates():
    """MASK-9, MASK-10."""
    chain = start()
    masked = fix_list(chain, 0, 1, 2)
    for validator in range(3):
        endorse(chain, validator)
    with chain.refuses("MASK-9", "until a quorum"):
        endorse(chain, 3)

    signer = chain.validators[0]
    for num_items in (2, 4):
        with chain.refuses("MASK-10", "items for 3 updates"):
            chain.say(
                SeedShares(chain.state.chain, signer.public_key, masked.digest, ((bytes(32),),) * num_items), signer
            )


def test_an_item_is_true_only_with_the_digest_at_its_validators_place():
    """MASK-7, MASK-10: a missing digest counts as a false box."""
    chain = start(validators=7)
    masked = fix_list(chain, 0, 1, 2)
    item = tuple(digest("share", number) for number in range(4))
    signed = compute_share_digest(item, [True, False, False, True])
    header = mask(chain, 0, share_digests=(WRONG_DIGESTS[0], signed, WRONG_DIGESTS[1]))
    keys = chain.state.validators
    assert [is_true_item(masked, key, header, item) for key in keys] == [False, True, *[False] * 5]
    for other_header, other_item in ((header, item[:3]), (header, (*item, item[0])), (chain.update(0), item)):
        assert not is_true_item(masked, keys[1], other_header, other_item)


@pytest.mark.parametrize(
    ("min_updates", "peak", "exponent", "rule"),
    [
        (3, 15, 60, None),
        (2, 15, -60, None),
        (4, 15, 0, "MASK-8"),
        (3, 14, 0, "MASK-11"),
        (3, 16, 0, "MASK-11"),
        (3, 15, -61, "MASK-12"),
    ],
)
def test_a_verifier_checks_the_size_the_peaks_and_the_ranges_of_a_sum(min_updates, peak, exponent, rule):
    """MASK-8, MASK-11, MASK-12: these updates have no masks, so no seed is needed."""
    chain = start()
    chain.fix_updates(*(mask(chain, trainer, peaks=(5, 0)) for trainer in range(3)))
    body = replace(chain.state.scoring.body, unmasking=Unmasking(Seeds((), ()), (exponent,), 1, (peak,)))
    defect = find_unmasking_defect(build_masked_params(min_updates=min_updates), body)
    assert (defect and defect[0]) == rule


def test_any_quorums_shares_open_the_same_sum_and_empty_items_do_not_count():
    """MASK-10, MASK-11."""
    chain = MaskedChain(trainers=3).record_keys()
    chain.fix_updates(*chain.train())
    chain.hear(Endorsement, *chain.validator_processes)
    for process in chain.validator_processes:
        process.show(chain.state)
    shares = [process.sent[-1] for process in chain.validator_processes]
    other = chain.fork()
    for record in shares[:3]:
        other.send(record)

    chain.say(replace(shares[0], items=((), *shares[0].items[1:])), chain.validators[0])
    with chain.refuses("MASK-10", "one record per validator"):
        chain.send(shares[0])
    for record in reversed(shares[1:]):
        assert chain.state.scoring.masked is not None
        chain.send(record)
    assert chain.state.scoring.body.unmasking == other.state.scoring.body.unmasking is not None


def test_a_validator_endorses_then_opens_its_boxes_and_then_sends_its_shares():
    """MASK-9, MASK-10."""
    chain = start()
    masked = fix_list(chain, 0, 1, 2)
    key = chain.validators[0].public_key
    role = duties.MaskingRole(get_masking_key(chain.validators[0]))
    endorsement = Endorsement(chain.state.chain, key, HEIGHT + 1, masked.digest)
    assert duties.get_masking_duties(role, chain.state, key) == [Publish(endorsement)]
    for validator in range(3):
        endorse(chain, validator)
        assert validator == 2 or duties.get_masking_duties(role, chain.state, key) == []

    shares = SeedShares(chain.state.chain, key, masked.digest, ((), (digest("share"),), ()))
    shares = decode_record(encode_record(shares))  # equal digests need not be the same object
    opening = OpenBoxes(chain.state.chain, chain.state.head_digest, chain.state.scoring.masked)
    cases = [(None, [opening]), (shares, [Publish(shares)]), (replace(shares, items=((),) * 3), [])]
    cases += [(replace(shares, list_digest=other), [opening]) for other in WRONG_DIGESTS]
    for held, expected in cases:
        assert duties.get_masking_duties(replace(role, shares=held), chain.state, key) == expected


@pytest.mark.parametrize("other", WRONG_DIGESTS)
def test_a_process_endorses_one_list_for_a_height_and_only_with_its_key(other):
    """MASK-9."""
    chain = start()
    masked = fix_list(chain, 0, 1, 2)
    key = chain.validators[0].public_key
    assert not duties.holds_key(duties.MaskingRole(other), key, masked)
    assert duties.may_endorse(duties.MaskingRole(), 1, masked)

    role = duties.on_endorsed(duties.MaskingRole(), Endorsement(chain.state.chain, key, HEIGHT, other))
    assert [duties.may_endorse(role, HEIGHT + ahead, masked) for ahead in (-1, 0, 1)] == [False, False, True]
    assert duties.may_endorse(role, HEIGHT, replace(masked, digest=other))
    assert duties.on_endorsed(role, Endorsement(chain.state.chain, key, HEIGHT, other)) is role


@pytest.mark.parametrize("other", WRONG_DIGESTS)
def test_a_trainer_masks_only_with_its_key_in_a_certified_cohort(other):
    """MASK-2, MASK-5: otherwise it announces its key."""
    chain = start()
    trainer = chain.trainers[0]
    role = trainer_rules.TrainerRole(trainer.public_key, masking_key=get_masking_key(trainer), examples=7)
    assert [type(duty) for duty in trainer_rules.get_duties(role, chain.state)] == [Train]
    announcement = MaskingKey(chain.state.chain, role.key, HEIGHT, other, 7)
    assert trainer_rules.get_duties(replace(role, masking_key=other), chain.state) == (Publish(announcement),)
    assert trainer_rules.get_duties(role, chain.change_core(height=HEIGHT + 1).state) == ()


def test_a_validator_relays_each_trainers_newest_genuine_key_after_its_own():
    """MASK-2: a trainer that starts twice at one height gets its later key."""
    chain = start()
    validator = chain.validators[0]

    def announce(signer=chain.trainers[0], **changes):
        return sign(replace(MaskingKey(chain.state.chain, signer.public_key, HEIGHT, NEW_KEY, 5), **changes), signer)

    role = duties.on_announced(duties.MaskingRole(get_masking_key(validator)), chain.state, announce(num_examples=4))
    role = duties.on_announced(role, chain.state, announce())
    ignored = [announce(), announce(height=HEIGHT - 1), announce(key=bytes(32)), announce(chain.validators[1])]
    ignored += [replace(announce(), num_examples=6), *(announce(chain=other) for other in WRONG_DIGESTS)]
    for record in ignored:
        assert duties.on_announced(role, chain.state, record) is role
    assert duties.get_masking_duties(role, chain.state, validator.public_key) == [Publish(announce())]

    own = MaskingKey(chain.state.chain, validator.public_key, HEIGHT, NEW_KEY, 0)
    restarted = replace(role, masking_key=NEW_KEY)
    assert duties.get_masking_duties(restarted, chain.state, validator.public_key) == [Publish(own)]
    early = duties.on_announced(role, chain.state, announce(height=HEIGHT + 1))
    assert duties.get_masking_duties(early, chain.state, validator.public_key) == []


def test_the_first_round_waits_for_the_last_validators_key_until_its_deadline():
    """MASK-4."""
    chain = Chain(4, 4, build_masked_params())
    replace_keys(chain, [*chain.trainers, *chain.validators[:3]], NEW_KEY)
    assert not needs_new_cohort(chain.state)
    replace_keys(chain, chain.validators, NEW_KEY)
    assert needs_new_cohort(chain.state)
