"""The exact heights and counts at which trainers return, plans take effect, and keys and updates are dropped."""

import hashlib
from dataclasses import replace

import pytest

from flobc.errors import UsageError
from flobc.protocol.blocks import Closing
from flobc.protocol.configuration import MAX_RECONFIGURATIONS
from flobc.protocol.consensus import erasure
from flobc.protocol.consensus.access_grants import count_approvals
from flobc.protocol.consensus.due_trainers import can_sample
from flobc.protocol.consensus.joins_and_equivocation import count_free_places
from flobc.protocol.consensus.key_rotation import get_recipients
from flobc.protocol.consensus.node_names import name_added_nodes
from flobc.protocol.consensus.presence import are_too_few_left, is_over, may_return
from flobc.protocol.consensus.reconfiguration import is_due, validate_plan
from flobc.protocol.consensus.state import ForgetEntry, GrantEntry, ReadingKeyEntry, ScheduledPlan
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.consensus.trainer_sampling import count_sample, draw_next_sample, is_available, is_in_sample
from flobc.protocol.encoding import tagged
from flobc.protocol.messages import Approve, Fault, Forget, Forgotten, Grant, Join, ReadingKey, Status
from flobc.protocol.params import PrivacyParams
from flobc.protocol.roles import trainer as trainer_rules
from flobc.protocol.roles.duty_types import ForgetUpdates, Publish, Train
from flobc.protocol.roles.reading_key_duties import find_due_number, find_oldest_number, get_reading_duties
from flobc.protocol.sync_schemes import SyncParams
from tests.support.dialogue import HEIGHT, WRONG_DIGESTS, build_params, digest, identity
from tests.support.reconfiguration import NEWCOMERS, ChangingChain

KEY = identity("reading key").public_key


def start(scheme="ssp", validators=4, trainers=3, height=HEIGHT, **changes) -> ChangingChain:
    return ChangingChain(validators, trainers, build_params(scheme, **{"min_attendance_ppm": 0} | changes)).skip_to(
        height
    )


@pytest.mark.parametrize(("returns", "delay"), [(0, 0), (1, 0), (2, 3), (3, 6), (4, 12), (8, 192), (9, 192)])
def test_the_delay_of_a_return_doubles_six_times(returns, delay):
    """SYNC-24."""
    entry = TrainerEntry(0, by_genesis=True, absent_height=HEIGHT, returns=returns)
    heights = range(HEIGHT, HEIGHT + 200)
    allowed = [height for height in heights if may_return(SyncParams(liveness_rounds=3), entry, height)]
    assert allowed == list(heights[delay:])


@pytest.mark.parametrize(
    ("liveness_rounds", "returns", "status"), [(1, 0, Status.OVERDUE), (1, 1, Status.MISSING), (2, 0, Status.OVERDUE)]
)
def test_a_trainer_that_misses_a_deadline_is_overdue_if_it_may_return_in_the_next_round(
    liveness_rounds, returns, status
):
    """SYNC-24, SYNC-25."""
    chain = start("bsp", liveness_rounds=liveness_rounds).change_trainer(2, returns=returns)
    chain.close_round(0, 1)
    entry = chain.entry(2)
    assert (entry.status, entry.absent_height) == (status, HEIGHT)


def test_a_leave_and_a_return_change_only_the_status_and_its_counts():
    """SYNC-22 to SYNC-24."""
    chain = start().change_trainer(0, missed=2, returns=1, presence_number=1000)
    before = chain.entry(0)
    for changes in ({"number": 999}, {"number": 1000}, {"height": HEIGHT - 1}, {"height": HEIGHT + 1}):
        with chain.refuses("SYNC-22"):
            chain.send(chain.build_presence(0, Status.STOPPED, **changes))

    chain.announce(0, Status.STOPPED)
    assert chain.entry(0) == replace(before, status=Status.STOPPED, presence_number=1001, absent_height=HEIGHT)
    chain.announce(0, Status.PRESENT)
    assert chain.entry(0) == replace(before, presence_number=1002, absent_height=HEIGHT, missed=0, returns=2)


@pytest.mark.parametrize(("lag", "status"), [(0, Status.PRESENT), (1, Status.STOPPED), (2, Status.STOPPED)])
def test_only_an_update_from_after_a_leave_makes_a_trainer_present(lag, status):
    """SYNC-24: a faulty update does not reset the count of returns."""
    chain = start().change_trainer(0, status=Status.STOPPED, absent_height=HEIGHT - 1, returns=2)
    chain.faults(chain.update(0, base=HEIGHT - lag), *[Fault.BAD_LENGTH] * 3)
    chain.close_round(1, 2)
    assert (chain.entry(0).status, chain.entry(0).returns) == (status, 2)


@pytest.mark.parametrize(("scheme", "missed", "absences"), [("bap", 3, 5), ("bap", 4, 6), ("bsp", 0, 6)])
def test_a_round_with_a_majority_counts_an_absence_only_after_liveness_rounds(scheme, missed, absences):
    """SYNC-32."""
    chain = start(scheme, liveness_rounds=4).change_trainer(2, missed=missed, rounds_absent=5)
    chain.close_round(0, 1)
    assert [(chain.entry(at).rounds_attended, chain.entry(at).rounds_absent) for at in (0, 2)] == [
        (1, 0),
        (0, absences),
    ]


@pytest.mark.parametrize(
    ("trainers", "finished", "expected"),
    [(2, 0, False), (3, 1, True), (4, 1, False), (5, 1, False), (6, 3, False), (6, 5, True)],
)
def test_a_chain_is_over_if_finished_trainers_leave_too_few(trainers, finished, expected):
    """SYNC-27."""
    params = build_params(min_updates=3)
    assert are_too_few_left(params, trainers, finished) == expected
    assert not are_too_few_left(replace(params, privacy=PrivacyParams(noise=1)), trainers, finished)


def test_only_finished_trainers_without_a_pending_update_end_a_chain():
    """SYNC-27."""
    chain = start(min_updates=3)
    assert not is_over(chain.change_trainer(0, status=Status.BUDGET_SPENT).state)
    assert is_over(chain.change_trainer(0, status=Status.FINISHED).state)
    chain.vote(0, chain.update(0))
    assert not is_over(chain.state)


@pytest.mark.parametrize(
    ("mode", "changes", "expected"),
    [
        ("invite", {}, True),
        ("open", {}, False),
        ("allowlist", {}, False),
        ("open", {"last_norm": 0, "missed": 4}, True),
        ("open", {"last_norm": 0, "missed": 5}, False),
        ("open", {"last_norm": 0, "missed": 6}, False),
    ],
)
def test_when_a_newcomer_is_available(mode, changes, expected):
    """SYNC-18."""
    assert is_available(start(mode=mode).state.params, TrainerEntry(0, by_genesis=False, **changes)) == expected


@pytest.mark.parametrize(("available", "size"), [(2, 2), (7, 3), (10, 3), (11, 4)])
def test_the_size_of_a_sample(available, size):
    """SYNC-17."""
    assert count_sample(SyncParams(participation_ppm=300_000, min_updates=3), available) == size


def test_a_sample_is_kept_while_an_update_from_its_base_can_come():
    """SYNC-17."""
    chain = start(participation_ppm=500_000, max_staleness=3).change_trainer(0, last_used_base=HEIGHT - 1)
    used, slow, _ = keys = tuple(chain.state.core.trainers)
    samples = {HEIGHT - 3: (slow,), HEIGHT - 2: (used,), HEIGHT - 1: (digest("removed"), used), HEIGHT: (used,)}
    for base, kept in ((HEIGHT + 1, [HEIGHT]), (HEIGHT, [HEIGHT - 3])):
        following = draw_next_sample(chain.state.params, chain.state.core.trainers, samples, base, seed=None)
        assert following == {**{height: samples[height] for height in kept}, base: keys}
    assert [is_in_sample({HEIGHT: (slow,)}, key, HEIGHT) for key in keys] == [False, True, False]


@pytest.mark.parametrize(("missing", "expected"), [(1, True), (2, True), (3, False)])
def test_a_sample_needs_two_thirds_of_the_due_trainers_to_draw_from(missing, expected):
    """SYNC-31."""
    chain = start(trainers=6, min_attendance_ppm=666_666)
    for trainer in range(missing):
        chain.change_trainer(trainer, status=Status.MISSING)
    assert can_sample(chain.state.params, chain.state.core.trust, chain.state.core.trainers) == expected


def test_a_trainer_numbers_its_updates_from_each_base_and_in_all():
    """ROUND-2, ROUND-3, PRIV-16."""
    chain = start().change_trainer(0, updates=5)
    model = chain.state.head.header.model
    role = trainer_rules.TrainerRole(chain.trainers[0].public_key)
    assert trainer_rules.get_duties(role, start(height=0).state) == (Train(0, model, 0, updates=1),)
    for base, k, updates, duties in [
        (HEIGHT - 1, 2, 3, (Train(HEIGHT, model, 0, updates=6),)),
        (HEIGHT, 1, 7, (Train(HEIGHT, model, 2, updates=8),)),
        (HEIGHT, 2, 7, ()),
        (HEIGHT + 1, 0, 7, ()),
    ]:
        published = trainer_rules.on_published(role, chain.update(0, base=base, k=k, updates=updates))
        assert trainer_rules.get_duties(published, chain.state) == duties
    assert trainer_rules.get_duties(role, chain.change_trainer(0, last_used_base=HEIGHT).state) == ()

    private = replace(chain.state.params, privacy=PrivacyParams(noise=1))
    assert [trainer_rules.is_k_wanted(private, k) for k in range(3)] == [True, False, False]


def test_a_trainer_carries_on_the_residual_of_an_update_that_is_used_or_may_be():
    """AGG-15."""
    chain = start(trainers=2)
    headers = [chain.update(0, k=k) for k in range(3)]
    assert trainer_rules.choose_residual(chain.state, headers) == headers[2]
    chain.faults(headers[2], *[Fault.BAD_LENGTH] * 3)
    assert trainer_rules.choose_residual(chain.state, headers) == headers[2], "it is still pending"

    rejected = chain.update(1)
    chain.votes(headers[0], 0, 0, 0)
    chain.faults(rejected, *[Fault.BAD_LENGTH] * 3)
    chain.commit()
    for count in (1, 2, 3):
        assert trainer_rules.choose_residual(chain.state, headers[:count]) == headers[0]
    for others in ([rejected], [chain.update(1, base=HEIGHT - 4)], [chain.update(identity("stranger"))]):
        assert trainer_rules.choose_residual(chain.state, others) is None

    chain.change_core(known={}).change_trainer(0, last_used_base=HEIGHT + 1)
    assert [trainer_rules.choose_residual(chain.state, headers[:count]) for count in (1, 2)] == [headers[0], None]


@pytest.mark.parametrize(
    ("planned_limit", "joins", "places"), [(None, 0, 17), (None, 95, 5), (100, 0, 17), (13, 0, 8), (4, 0, 0)]
)
def test_joins_leave_room_for_a_scheduled_plan(planned_limit, joins, places):
    """CHAIN-9: the chain has three trainers, and the plan admits three and removes one."""
    chain = start(mode="open", max_trainers=20).change_core(joins=joins)
    if planned_limit is not None:
        plan = chain.build_plan(admitted=NEWCOMERS[:3], removed=chain.trainers[:1], max_trainers=planned_limit)
        chain.change_core(scheduled=ScheduledPlan(plan, position=1))
    assert count_free_places(chain.state) == places


def test_invalid_plan_for_another_chain_or_configuration():
    """CHAIN-13."""
    chain = start()
    chain.carry_out(chain.build_plan(min_updates=2))
    plan = chain.build_plan(min_updates=3)
    for other in WRONG_DIGESTS:
        with pytest.raises(UsageError, match=f"chain {other.hex()[:12]}, not for {plan.chain.hex()[:12]};"):
            validate_plan(chain.state, replace(plan, chain=other))
    for height in (HEIGHT, HEIGHT + 2):
        with pytest.raises(UsageError, match=f"that of block {HEIGHT + 1} is in force"):
            validate_plan(chain.state, replace(plan, configured_at=height))

    earlier = chain.state.reconfigurations
    validate_plan(replace(chain.state, reconfigurations=earlier * (MAX_RECONFIGURATIONS - 1)), plan)
    with pytest.raises(UsageError, match="which is the limit"):
        validate_plan(replace(chain.state, reconfigurations=earlier * MAX_RECONFIGURATIONS), plan)


@pytest.mark.parametrize("probe_shift", [1, 3])
def test_invalid_plan_that_changes_a_fixed_param_in_either_direction(probe_shift):
    """CHAIN-13."""
    chain = start()
    with pytest.raises(UsageError, match="score scale of a chain cannot change"):
        validate_plan(chain.state, chain.build_plan(probe_shift=probe_shift))


def test_a_further_approval_changes_nothing_about_a_scheduled_plan():
    """CHAIN-14, CHAIN-15."""
    chain = start()
    plan = chain.build_plan([*chain.validators, *NEWCOMERS[:2]])
    chain.schedule(plan)
    position = chain.state.core.position
    for number in (position - 1, position + 1):
        with chain.refuses("CHAIN-15"):
            chain.say(Approve(plan.chain, NEWCOMERS[0].public_key, number, plan), NEWCOMERS[0])

    chain.approve(NEWCOMERS[0], plan)
    chain.approve(3, plan)
    assert chain.state.core.scheduled == ScheduledPlan(plan, position, first_base=None)
    chain.approve(NEWCOMERS[1], plan)
    assert chain.state.core.scheduled == ScheduledPlan(plan, position, first_base=HEIGHT + 1)


def test_an_approval_must_have_a_higher_number_and_counts_for_its_own_plan():
    """CHAIN-14."""
    chain = start()
    plans = [chain.build_plan(round_timeout_ms=timeout_ms) for timeout_ms in (1, 2, 3, 4)]
    signer = chain.validators[0]
    with chain.refuses("CHAIN-14"):
        chain.say(Approve(chain.state.chain, signer.public_key, 0, plans[0]), signer)
    chain.say(Approve(chain.state.chain, signer.public_key, 1000, plans[0]), signer)
    for number, plan in ((999, plans[1]), (1000, plans[1]), (1001, plans[0])):
        with chain.refuses("CHAIN-14"):
            chain.say(Approve(chain.state.chain, signer.public_key, number, plan), signer)

    for turn in range(1, 5):
        for validator in range(4):
            chain.approve(validator, plans[(turn + validator) % 4])
            assert chain.state.core.scheduled is None


@pytest.mark.parametrize(("max_staleness", "wait"), [(0, 0), (3, 3), (16, 16), (100, 16)])
def test_a_plan_waits_until_the_new_validators_can_read_all_updates_but_at_most_16_blocks(max_staleness, wait):
    """CHAIN-16."""
    chain = start(max_staleness=max_staleness)
    plan = chain.build_plan(min_updates=2)
    for waited in range(20):
        chain.change_core(scheduled=ScheduledPlan(plan, 1, first_base=HEIGHT + 1 - waited))
        assert is_due(chain.state) == (waited >= wait)


def test_a_plan_without_new_validators_is_carried_out_at_once_and_keeps_all_bases():
    """CHAIN-16, CHAIN-18: it closes a round that has enough updates in the usual way."""
    chain = start(height=0)
    chain.confirm(chain.build_plan(round_timeout_ms=5))
    block = chain.play_round(0)
    assert (block.header.closing, chain.state.configured_at, chain.state.core.oldest_base) == (Closing.DEADLINE, 1, 0)


@pytest.mark.parametrize(("max_staleness", "lags"), [(1, [0]), (2, [0, 1]), (9, [0, 1, 2, 3])])
def test_a_plan_keeps_the_pending_updates_that_both_configurations_allow(max_staleness, lags):
    """CHAIN-18: without the votes of a validator that leaves, and without a removed trainer's."""
    chain = start(max_staleness=4)
    for update in [*(chain.update(1, base=HEIGHT - lag) for lag in range(5)), chain.update(2)]:
        chain.votes(update, 0, 0)
    plan = chain.build_plan(chain.validators[1:], removed=chain.trainers[2:], max_staleness=max_staleness)
    kept_voter = chain.validators[1].public_key
    chain.carry_out(plan, 0)
    pending = chain.state.core.pending.values()
    assert [(HEIGHT - item.header.base_height, list(item.votes)) for item in pending] == [
        (lag, [kept_voter]) for lag in lags
    ]


@pytest.mark.parametrize(
    ("scoring", "changes", "bound"),
    [
        ("alone", {"min_updates": 2}, 4000),
        ("alone", {"norm_cap": 9}, 9),
        ("alone", {"mode_of_scoring": "none"}, 7),
        ("none", {"mode_of_scoring": "alone"}, 7),
    ],
)
def test_the_norm_bound_starts_again_with_other_aggregation_or_scoring(scoring, changes, bound):
    """CHAIN-18."""
    chain = start(scoring=scoring, norm_cap=7).change_core(norm_bounds={HEIGHT: 5000})
    if "mode_of_scoring" in changes:
        changes = {"scoring": replace(chain.state.params.scoring, mode=changes["mode_of_scoring"])}
    chain.carry_out(chain.build_plan(**changes))
    assert chain.state.core.norm_bounds[HEIGHT + 1] == bound


def test_an_admitted_trainer_has_the_count_of_updates_from_before_its_removal():
    """CHAIN-18, PRIV-16."""
    chain = start().change_core(removed={NEWCOMERS[0].public_key: 7})
    chain.carry_out(chain.build_plan(admitted=NEWCOMERS[:2]))
    entries = [chain.state.core.trainers[one.public_key] for one in NEWCOMERS[:2]]
    assert entries == [TrainerEntry(HEIGHT + 1, by_genesis=False, updates=updates) for updates in (7, 0)]


def give_keys(chain, *from_heights):
    """Give the first validator these reading keys, numbered from 1001, and return its own key."""
    validator = chain.validators[0].public_key
    entries = tuple(ReadingKeyEntry(number, digest(height), height) for number, height in enumerate(from_heights, 1001))
    chain.change_core(reading_keys={validator: entries})
    return validator


@pytest.mark.parametrize(
    ("height", "from_heights", "is_due"),
    [
        (303, [287], True),
        (303, [288], False),
        (303, [289], False),
        (304, [300], True),
        (304, [301], False),
        (319, [303], True),
        (319, [304], False),
        (303, range(281, 288), True),
        (303, range(280, 288), False),
    ],
)
def test_a_reading_key_changes_after_each_16th_block_once_it_covers_all_bases(height, from_heights, is_due):
    """PRIV-6, PRIV-7: the state takes no ninth key."""
    chain = start(height=height, payloads="encrypted")
    validator = give_keys(chain, *from_heights)
    number = find_due_number(chain.state, validator, digest(from_heights[-1]))
    assert number == (1001 + len(from_heights) if is_due else None)
    assert find_oldest_number(chain.state, validator) == 1001


@pytest.mark.parametrize("own_key", WRONG_DIGESTS)
def test_a_lost_reading_key_is_replaced_at_once_but_once_in_a_round(own_key):
    """PRIV-6, PRIV-7."""
    chain = start(payloads="encrypted")
    validator = give_keys(chain, HEIGHT)
    assert find_due_number(chain.state, validator, own_key) == 1002
    for number in (1001, 1003):
        with chain.refuses("PRIV-6", "reading key 1002"):
            chain.say(ReadingKey(chain.state.chain, validator, number, KEY), chain.validators[0])

    chain.say(ReadingKey(chain.state.chain, validator, 1002, KEY), chain.validators[0])
    assert chain.state.core.reading_keys[validator][-1] == ReadingKeyEntry(1002, KEY, HEIGHT + 1)
    assert find_due_number(chain.state, validator, own_key) is None
    assert find_due_number(start().state, validator, own_key) is None, "open updates need no key"


def test_a_validators_first_key_has_the_number_after_the_configurations_height():
    """PRIV-6."""
    chain = start(height=HEIGHT - 1, payloads="encrypted")
    chain.confirm(chain.build_plan(min_updates=2))
    chain.expire()
    chain.commit()
    validator = chain.validators[0].public_key
    assert find_due_number(chain.state, validator, b"") == find_oldest_number(chain.state, validator) == HEIGHT + 1


def test_keys_and_recipients_stay_while_the_closed_round_may_need_them():
    """PRIV-6, PRIV-7: its oldest base is 297."""
    chain = start(payloads="encrypted")
    validator = give_keys(chain, 290, 296, 297, 298)
    former = {height: (validator, digest("former", height)) for height in (280, 296, 297, 299)}
    chain.change_core(recipients=former)
    chain.fix_updates(chain.update(0, num_chunks=2))
    assert [entry.from_height for entry in chain.state.core.reading_keys[validator]] == [297, 298]
    assert list(chain.state.core.recipients) == [297, 299, HEIGHT + 1]
    assert [get_recipients(chain.state, base) for base in (296, 297, 298, 299)] == [
        (validator, digest("former", 297)),
        (digest(297), digest("former", 297)),
        (digest(298), digest("former", 297)),
        (digest(298), digest("former", 299)),
    ]


@pytest.mark.parametrize(
    ("height", "from_heights", "settled"),
    [(302, [299, 300], 297), (301, [290, 300], 290), (301, [], 0), (0, [1], 0), (1, [1], 0)],
)
def test_updates_are_settled_below_the_oldest_key_and_the_last_rounds_oldest_base(height, from_heights, settled):
    """PRIV-10."""
    chain = start("ssp" if height > 1 else "bsp", height=height, payloads="encrypted")
    validator = give_keys(chain, *from_heights)
    assert erasure.get_settled_before(chain.state, validator) == settled


def test_a_request_to_forget_must_reach_further_than_the_last_and_not_beyond_the_next_block():
    """PRIV-9."""
    chain = start(payloads="encrypted")
    trainer = chain.trainers[0]
    for lowest, valid in ((1, 1), (2, 299), (300, 300), (301, HEIGHT + 1)):
        for before in (lowest - 1, HEIGHT + 2):
            with chain.refuses("PRIV-9", f"from {lowest} to {HEIGHT + 1}"):
                chain.say(Forget(chain.state.chain, trainer.public_key, before), trainer)
        chain.say(Forget(chain.state.chain, trainer.public_key, valid), trainer)
    assert chain.state.core.forgets == {trainer.public_key: ForgetEntry(HEIGHT + 1, number=4)}
    assert [erasure.is_forgotten(chain.state, trainer.public_key, HEIGHT + ahead) for ahead in range(3)] == [1, 0, 0]
    assert erasure.get_forgotten_before(chain.state, chain.trainers[1].public_key) == 0


@pytest.mark.parametrize(("heights", "agreed"), [((9, 8, 7), 0), ((6, 9, 8, 7), 6), ((5, 6, 9, 8, 7), 6)])
def test_validators_have_updates_forgotten_as_far_as_a_quorum_asks(heights, agreed):
    """PRIV-9: four of five."""
    chain = start(validators=5, payloads="encrypted")
    chain.change_core(
        forgets={key: ForgetEntry(height, 1) for key, height in zip(chain.state.validators, heights, strict=False)}
    )
    assert erasure.get_forgotten_before(chain.state, chain.state.validators[0]) == agreed


def test_a_validator_carries_out_and_confirms_the_requests_before_the_first_that_must_wait():
    """PRIV-10: updates are settled below 290, and a single validator's request has no effect."""
    chain = start(payloads="encrypted")
    validator = give_keys(chain, 290)
    signer = chain.validators[0]
    first, second, third = chain.state.core.trainers
    assert erasure.find_due_request(chain.state, validator) == 0
    requests = {first: (289, 998), validator: (300, 999), second: (290, 1000), third: (291, 1001)}
    chain.change_core(forgets={key: ForgetEntry(*request) for key, request in requests.items()})
    named = b"".join(key + requests[key][0].to_bytes(8) for key in sorted((first, validator, second)))
    confirmation = Forgotten(
        chain.state.chain, validator, 1000, hashlib.sha256(tagged("ForgetRequests", named)).digest()
    )

    def list_duties(carried_out):
        return get_reading_duties(chain.state, validator, digest(290), carried_out)

    assert (list_duties(None), list_duties(confirmation)) == ([ForgetUpdates(confirmation)], [Publish(confirmation)])
    for changes in ({"number": 0}, {"number": 1002}, *({"requests": other} for other in WRONG_DIGESTS)):
        with chain.refuses("PRIV-10"):
            chain.say(replace(confirmation, **changes), signer)
    chain.say(confirmation, signer)
    assert list_duties(confirmation) == []
    with chain.refuses("PRIV-10", "a request from 1001 to 1001"):
        chain.say(confirmation, signer)

    chain.change_core(forgotten=dict(zip(chain.state.validators, (1000, 1001, 999), strict=False)))
    assert erasure.count_forgetting(chain.state.core) == (4, 1)


def test_a_grant_has_the_next_number_and_names_existing_blocks():
    """PRIV-11."""
    chain = start(payloads="encrypted")
    signer = chain.validators[0]
    chain.change_core(grants={signer.public_key: GrantEntry(1001, KEY, 1, 1)})
    for number, first, last in ((1001, 1, 2), (1003, 1, 2), (1002, 0, 2), (1002, 3, 2), (1002, 1, HEIGHT + 1)):
        with chain.refuses("PRIV-11"):
            chain.say(Grant(chain.state.chain, signer.public_key, number, KEY, first, last), signer)
    for number, first, last in ((1002, HEIGHT, HEIGHT), (1003, 1, 5), (1004, 2, 5)):
        chain.say(Grant(chain.state.chain, signer.public_key, number, KEY, first, last), signer)
    assert [count_approvals(chain.state, KEY, first, 5) for first in (1, 2, 3)] == [0, 1, 0]


@pytest.mark.parametrize("closing", [Closing.MAJORITY, Closing.RECONFIGURATION])
def test_only_a_round_that_closes_at_its_deadline_makes_trainers_overdue(closing):
    """SYNC-25."""
    chain = start("bap")
    if closing is Closing.MAJORITY:
        chain.close_round(0, 1)
    else:
        chain.confirm(chain.build_plan(min_updates=2))
        chain.expire()
    assert (chain.state.closed.template.closing, chain.entry(2).status) == (closing, Status.PRESENT)


@pytest.mark.parametrize(("drawn", "closing"), [(3, Closing.DEADLINE), (4, None)])
def test_a_silent_round_closes_empty_only_if_its_sample_lacks_a_trainer(drawn, closing):
    """SYNC-19: the next sample then has all trainers."""
    chain = start("bsp", trainers=4, participation_ppm=500_000)
    keys = tuple(chain.state.core.trainers)
    chain.change_core(samples={HEIGHT: keys[:drawn]}).expire()
    assert (chain.state.closed and chain.state.closed.template.closing) == closing
    assert list(chain.state.core.samples.values()) == [keys]


def test_an_empty_round_that_carries_out_a_plan_draws_a_usual_sample():
    """SYNC-17, SYNC-19."""
    chain = start("bsp", trainers=4, participation_ppm=500_000)
    chain.confirm(chain.build_plan(round_timeout_ms=5))
    chain.expire()
    assert len(chain.state.core.samples[HEIGHT + 1]) == 2


@pytest.mark.parametrize("leaving", [0, 3])
def test_a_validator_that_leaves_is_no_recipient_of_later_updates(leaving):
    """PRIV-6."""
    chain = start()
    before = chain.state.validators
    chain.carry_out(chain.build_plan(one for one in chain.validators if one.public_key != before[leaving]))
    chain.play_round()
    assert chain.state.core.recipients == {0: before, HEIGHT + 1: chain.state.validators}


def test_a_plan_names_all_new_nodes_beside_one_that_has_a_name():
    """CHAIN-51."""
    chain = start()
    plan = chain.build_plan(admitted=NEWCOMERS[:3])
    first, second, third = plan.admitted
    chain.change_core(names={second: "returning"}, removed={second: 0})
    assert list(name_added_nodes(chain.genesis, chain.state.core, plan)) == [first, third]


def test_a_trainer_that_is_no_member_sends_its_join_if_it_has_one():
    """CHAIN-9."""
    state = start(mode="open").state
    role = trainer_rules.TrainerRole(NEWCOMERS[0].public_key)
    join = Join(state.chain, role.key, "newcomer", None)
    assert trainer_rules.get_duties(role, state) == ()
    assert trainer_rules.get_duties(replace(role, join=join), state) == (Publish(join),)
