"""Which duty a validator has in one state. test_validator_role.py lets several of them play whole rounds."""

from dataclasses import replace

import pytest

from flobc.errors import UsageError
from flobc.protocol.consensus.presence import GRACE_STEP
from flobc.protocol.consensus.state import PendingUpdate, ReadingKeyEntry
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.messages import (
    NO_SIGNATURE,
    Approve,
    BaseReport,
    Fault,
    Measurement,
    OptimizerState,
    Ready,
    Seal,
    Status,
    Timeout,
    Vote,
    encode_record,
    sign,
)
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import Aggregate, BaseEvaluation, EvaluateBase, Publish, RunTimer
from flobc.protocol.roles.update_queue import UpdateQueue
from tests.support.dialogue import (
    HEIGHT,
    WRONG_DIGESTS,
    Chain,
    build_params,
    build_result,
    digest,
    identity,
    read_votes,
)
from tests.support.reconfiguration import NEWCOMERS, ChangingChain

MODEL = digest("model")


def start(scheme="ssp", validators=4, trainers=3, **changes) -> Chain:
    return Chain(validators, trainers, build_params(scheme, min_attendance_ppm=0, **changes)).skip_to(HEIGHT)


def evaluate(height, loss=1000):
    return BaseEvaluation(digest("model", height), BaseReport(height, loss, 0))


def build_role(chain, validator=3, **fields):
    """The role of a validator that has evaluated the newest model."""
    fields = {"bases": {chain.state.height: evaluate(chain.state.height)}, **fields}
    return rules.ValidatorRole(chain.validators[validator].public_key, **fields)


def vote_on(role, *headers, now_ms=0):
    for header in headers:
        role.updates.add(header)
    return rules.on_scored(role, [rules.build_score_vote(header.update_id, 0, 1) for header in headers], now_ms)


@pytest.fixture
def locked():
    """A chain in which the first three validators have locked ``MODEL``."""
    chain = start()
    chain.close_round()
    for validator in range(3):
        chain.ready(validator, MODEL)
    return chain


@pytest.mark.parametrize(
    "changes",
    [{"model": digest("another")}, {"shares": (1, 2, 3)}, {"optimizer": OptimizerState(steps=1)}, {"rule": "median"}],
    ids=lambda changes: next(iter(changes)),
)
def test_a_validator_seals_only_a_result_that_it_has_computed(locked, changes):
    """ROUND-15: a quorum's readys are no reason to seal, before or after its own aggregation."""
    closed = locked.state.closed
    role = build_role(locked)
    assert rules.get_first_duties(role, locked.state) == [Aggregate(closed)]

    role = rules.on_aggregated(role, closed, replace(closed.locked.result, **changes))
    assert rules.get_first_duties(role, locked.state) == []

    role = rules.on_aggregated(role, closed, build_result(closed, MODEL))
    seal = replace(locked.build_seal(3, MODEL), signature=NO_SIGNATURE)
    assert rules.get_first_duties(role, locked.state) == [Publish(seal)]
    locked.seal(3, MODEL)
    assert rules.get_first_duties(role, locked.state) == []


@pytest.mark.parametrize("header", WRONG_DIGESTS)
@pytest.mark.parametrize("height", [HEIGHT, HEIGHT + 1, HEIGHT + 2])
def test_a_validator_makes_no_seal_at_or_below_its_last_one(locked, height, header):
    """ROUND-15, CHAIN-56: it shows a conflicting seal once, and takes no result from the log in place of its own."""
    closed = locked.state.closed
    last = sign(Seal(locked.state.chain, locked.validators[3].public_key, height, header), locked.validators[3])
    role = build_role(locked, seal=last)
    shown = [Publish(last)] if height == closed.height else []
    assert rules.get_first_duties(role, locked.state) == [*shown, Aggregate(closed)]

    role = rules.on_record_refused(role, locked.state, encode_record(last))
    role = rules.on_aggregated(role, closed, build_result(closed, MODEL))
    new_seal = Publish(replace(locked.build_seal(3, MODEL), signature=NO_SIGNATURE))
    assert rules.get_first_duties(role, locked.state) == ([new_seal] if height < closed.height else [])


def test_a_restarted_validator_sends_its_stored_seal_again_without_aggregating(locked):
    """ROUND-15."""
    seal = locked.build_seal(3, MODEL)
    assert rules.get_first_duties(build_role(locked, seal=seal), locked.state) == [Publish(seal)]


def test_a_validator_sends_its_ready_once_and_seals_nothing_before_the_lock():
    """ROUND-13, ROUND-14."""
    chain = start()
    chain.close_round()
    closed = chain.state.closed
    result = build_result(closed, MODEL)
    role = rules.on_aggregated(build_role(chain, seal=chain.build_seal(3, digest("other"))), closed, result)
    ready = Ready(chain.state.chain, role.key, HEIGHT + 1, chain.build_seal(3, MODEL).header, result)
    assert rules.get_first_duties(role, chain.state) == [Publish(ready)]
    chain.ready(3, MODEL)
    assert rules.get_first_duties(role, chain.state) == []


@pytest.mark.parametrize("other_chain", WRONG_DIGESTS)
def test_invalid_stored_seal_of_another_chain(other_chain):
    """ROUND-15."""
    chain = Chain()
    key = chain.validators[0].public_key
    words = f"chain {chain.state.chain.hex()[:12]}, because its last seal is on {other_chain.hex()[:12]}\\."
    with pytest.raises(UsageError, match=words):
        rules.build_role(chain.genesis, key, Seal(other_chain, key, 1, MODEL))


def test_validators_list_in_the_rotated_order_of_the_last_certificate():
    """ROUND-21: block 302 has the seals of the first five, and 302 mod 5 is 2."""
    chain = start(validators=7)
    keys = (*chain.state.validators, identity("stranger").public_key)
    assert [rules.find_turn(chain.state, key) for key in keys] == list(range(8))
    chain.play_round()
    assert [rules.find_turn(chain.state, key) for key in keys] == [3, 4, 0, 1, 2, 5, 6, 7]
    chain.change_core(muted=(keys[0], keys[5]))
    assert [rules.find_turn(chain.state, key) for key in keys] == [5, 2, 3, 0, 1, 5, 4, 5]


@pytest.mark.parametrize(
    ("ahead", "is_wanted"), [(-5, False), (-4, True), (0, True), (1, True), (16, True), (17, False)]
)
def test_a_validator_wants_updates_up_to_16_heights_ahead(ahead, is_wanted):
    """ROUND-4."""
    chain = start()
    assert rules.is_wanted(chain.state, chain.update(0, base=HEIGHT + ahead)) == is_wanted


def test_a_validator_wants_no_update_that_cannot_be_voted_on():
    """ROUND-4: a stranger's, a forged one, one from a used base, and a second version of a listed one."""
    chain = start().change_trainer(2, last_used_base=HEIGHT)
    listed = chain.update(0)
    chain.vote(0, listed)
    assert rules.is_wanted(chain.state, listed)

    stranger = chain.update(identity("stranger"), base=HEIGHT + 1)
    unwanted = [stranger, replace(chain.update(1), norm=7), chain.update(2), chain.update(0, norm=7)]
    assert not any(rules.is_wanted(chain.state, header) for header in unwanted)
    role = rules.on_payloads_complete(build_role(chain), chain.state, [*unwanted, listed, listed, chain.update(1)])
    assert list(role.updates.headers.values()) == [listed, chain.update(1)]
    assert role.evidence == {}


def test_a_restarted_validator_evaluates_only_the_earlier_models_that_updates_need():
    """ROUND-4."""
    chain = start().change_core(base_models={base: digest("model", base) for base in range(HEIGHT - 4, HEIGHT + 1)})
    role = build_role(chain, bases={HEIGHT - 2: evaluate(HEIGHT - 2), 7: evaluate(7)})
    updates = [chain.update(0, base=HEIGHT - lag) for lag in (0, 1, 2, 4)]
    role = rules.on_payloads_complete(role, chain.state, updates)
    assert rules.get_first_duties(role, chain.state) == [
        EvaluateBase(HEIGHT, chain.state.head.header.model),
        *(EvaluateBase(base, digest("model", base)) for base in (HEIGHT - 4, HEIGHT - 1)),
    ]
    assert list(rules.forget_old(role, chain.state).bases) == [HEIGHT - 2]


@pytest.mark.parametrize(("scoring", "scored"), [("alone", [0]), ("joint", [-1, 0]), ("none", [-1, 0])])
def test_a_late_update_needs_its_own_base_only_if_it_is_scored_alone(scoring, scored):
    """ROUND-4: an update from a later base always waits."""
    chain = start(scoring=scoring)
    updates = [chain.update(trainer, base=HEIGHT + ahead) for trainer, ahead in enumerate((1, -1, 0))]
    role = rules.on_payloads_complete(build_role(chain), chain.state, updates)
    duties = list(rules.find_scoring_duties(role, chain.state))
    assert [duty.header.base_height - HEIGHT for duty in duties] == scored
    assert {(duty.base, duty.recipients) for duty in duties} == {(evaluate(HEIGHT), ())}


@pytest.mark.parametrize(("initial_loss", "unit_loss"), [(None, 500), (0, 0), (2000, 2000)])
def test_a_duty_to_score_has_the_base_the_unit_and_the_recipients_of_its_update(initial_loss, unit_loss):
    """ROUND-6, PRIV-6."""
    chain = start(payloads="encrypted", scoring="joint")
    first, *others = chain.state.validators
    chain.change_core(initial_loss=initial_loss, reading_keys={first: (ReadingKeyEntry(1, digest("key"), HEIGHT),)})
    role = rules.on_evaluated(build_role(chain), evaluate(HEIGHT - 1, loss=500))
    role.updates.add(chain.update(0, base=HEIGHT - 1))
    role.updates.add(chain.update(1))
    late, timely = rules.find_scoring_duties(role, chain.state)
    assert (late.base, late.unit_loss, late.recipients) == (evaluate(HEIGHT - 1, 500), unit_loss, (first, *others))
    assert timely.recipients == (digest("key"), *others)


def test_a_node_that_is_not_in_force_has_no_duties():
    """CHAIN-15."""
    chain = start()
    chain.close_round()
    role = rules.ValidatorRole(identity("stranger").public_key, bases={HEIGHT - 1: evaluate(HEIGHT - 1)})
    role.updates.add(chain.update(0, base=HEIGHT - 1))
    assert rules.get_first_duties(role, chain.state) == rules.get_last_duties(role, chain.state) == []
    assert list(rules.find_scoring_duties(role, chain.state)) == []


def test_an_incoming_validator_confirms_the_plan_once_it_has_evaluated_a_model():
    """CHAIN-15, CHAIN-16: it takes part while the block that appoints it waits, and the old ones then only seal."""
    chain = ChangingChain(params=build_params("bsp")).skip_to(HEIGHT)
    plan = chain.build_plan([*chain.validators, NEWCOMERS[0]])
    chain.schedule(plan)
    role = rules.ValidatorRole(NEWCOMERS[0].public_key)
    assert [type(duty) for duty in rules.get_first_duties(role, chain.state)] == [EvaluateBase]
    assert rules.get_last_duties(role, chain.state) == []

    role = rules.on_evaluated(role, evaluate(HEIGHT))
    confirmation = Approve(chain.state.chain, role.key, chain.state.core.position, plan)
    assert rules.get_last_duties(role, chain.state) == [Publish(confirmation)]
    assert rules.get_last_duties(replace(role, key=NEWCOMERS[1].public_key), chain.state) == []
    chain.say(confirmation, NEWCOMERS[0])
    assert rules.get_last_duties(role, chain.state) == []

    chain.close_round()
    assert [rules.takes_part(chain.state, one.public_key) for one in NEWCOMERS[:2]] == [True, False]
    assert rules.get_last_duties(vote_on(build_role(chain), chain.update(0, base=HEIGHT + 1)), chain.state) == []


def test_a_fault_is_a_vote_with_the_lowest_score():
    """ROUND-6."""
    assert rules.build_fault_vote(MODEL, Fault.BAD_KEYS, 5) == Vote(MODEL, -SCORE_ONE, Fault.BAD_KEYS, 5)


def test_a_batch_lists_at_most_255_updates_and_otherwise_ends_before_the_first_unlisted_one():
    """ROUND-5, ROUND-21."""
    chain = start(max_updates_per_round=1000)
    before, after = chain.update(1), chain.update(2)
    chain.vote(0, after)
    chain.vote(0, before)
    unlisted = [replace(chain.update(0), k=k) for k in range(256)]
    role = vote_on(build_role(chain), before, *unlisted, after)

    batch = rules.build_vote_batch(role, chain.state)
    assert batch.headers == tuple(unlisted[:255])
    assert {vote.update for vote in read_votes(chain.state, batch)} == {
        one.update_id for one in (before, *batch.headers)
    }
    assert rules.get_last_duties(role, chain.state)[0] == Publish(batch)

    only_votes = rules.get_last_duties(role, chain.state, lists=False)[0].message
    assert [vote.update for vote in read_votes(chain.state, only_votes)] == [before.update_id]
    assert [type(duty) for duty in rules.get_last_duties(role, chain.state, may_vote=False)] == [RunTimer]


@pytest.mark.parametrize(("num_updates", "per_list", "num_votes"), [(258, 1, 256), (4098, 255, 4096)])
def test_a_batch_votes_on_at_most_256_lists_and_4096_updates(num_updates, per_list, num_votes):
    """ROUND-28, WIRE-11."""
    chain = start()
    first = chain.update(0)
    headers = [replace(first, k=k) for k in range(num_updates)]
    pending = {one.update_id: PendingUpdate(one, 0, one.k % per_list, {}, digest(one.k // per_list)) for one in headers}
    chain.state = replace(chain.state, core=replace(chain.state.core, pending=pending))
    batch = rules.build_vote_batch(vote_on(build_role(chain), *headers), chain.state)
    assert len(read_votes(chain.state, batch)) == num_votes


@pytest.mark.parametrize(
    ("changes", "listed", "unlisted", "is_due"),
    [
        ({"scheme": "ssp"}, [0], [1], False),
        ({"scheme": "ssp"}, [0], [1, 2], True),
        ({"scheme": "ssp"}, [0, 1], [1], False),
        ({"scheme": "ssp"}, [], [0, 1, 2], True),
        ({"scheme": "ssp", "min_updates": 4}, [0], [1, 2], False),
        ({"scheme": "ssp", "min_updates": 4}, [0, 1], [1, 2], True),
        ({"scheme": "ssp", "barrier_only_at_timeout": True}, [0], [1, 2], False),
        ({"scheme": "bap", "min_updates": 2}, [0], [1], True),
        ({"scheme": "bap"}, [0], [1, 2], True),
        ({"scheme": "bap"}, [0], [], False),
    ],
)
def test_votes_are_due_if_the_round_would_close_with_them(changes, listed, unlisted, is_due):
    """ROUND-21: unlisted updates count only for the validator that lists them."""
    chain = start(**changes)
    for trainer in listed:
        chain.vote(0, chain.update(trainer))
    role = vote_on(build_role(chain), *(chain.update(trainer, k=1) for trainer in unlisted))
    assert rules.are_votes_due(role, chain.state) == is_due
    assert not rules.are_votes_due(role, chain.state, lists=False)


def test_votes_are_due_after_a_deadline_or_if_the_log_lacks_nothing_else():
    """ROUND-21."""
    chain = start()
    role = build_role(chain)
    assert rules.are_votes_due(
        rules.on_timer_expired(role, Timeout(chain.state.chain, role.key, HEIGHT + 1, 0)), chain.state
    )
    assert not rules.are_votes_due(
        rules.on_timer_expired(role, Timeout(chain.state.chain, role.key, HEIGHT, 0)), chain.state
    )
    for step in (1, 2):
        assert rules.are_votes_due(role, chain.change_core(step=step).state, lists=False)

    chain.change_core(step=0)
    for trainer in range(3):
        chain.vote(0, chain.update(trainer))
    assert rules.are_votes_due(role, chain.state, lists=False)


def test_the_queue_forgets_closed_updates_and_keeps_the_times_of_the_other_votes():
    """ROUND-4, ROUND-21."""
    chain = start()
    closed, listed, unlisted, unscored = (chain.update(trainer, k=k) for trainer, k in ((0, 0), (1, 0), (2, 0), (2, 1)))
    role = vote_on(build_role(chain), closed, listed, unlisted, now_ms=70)
    queue = role.updates
    queue.add(unscored)
    chain.vote(0, listed)
    chain.change_trainer(0, last_used_base=HEIGHT)
    queue.drop_closed(chain.state)

    queue.add_votes([rules.build_score_vote(closed.update_id, 0, 1)], now_ms=80)
    queue.compare(chain.state, role.key)
    assert queue.unlogged == {listed.update_id: 70, unlisted.update_id: 70}
    assert queue.unlisted == {unlisted.update_id: 70}
    assert (list(queue.unscored), queue.get_updates_of(closed.trainer)) == ([unscored.update_id], {})

    queue.vote_again()
    queue.compare(chain.state, role.key)
    assert set(queue.unlogged.values()) == {0}, "after a recovery, all votes are due at once"


def test_an_update_whose_job_gave_no_vote_is_scored_again():
    """ROUND-4."""
    header = start().update(0)
    queue = UpdateQueue()
    queue.add(header)
    queue.start_scoring([header.update_id])
    assert queue.unscored == {}
    queue.score_again([digest("dropped"), header.update_id])
    assert queue.unscored == {header.update_id: header}


def test_a_validator_runs_its_timers_and_sends_each_timeout_until_it_counts():
    """ROUND-17, SYNC-25: the grace period is a tenth of the round timeout, rounded up."""
    chain = start(round_timeout_ms=1001).change_trainer(0, status=Status.OVERDUE)
    role = build_role(chain)
    deadline, grace = (Timeout(chain.state.chain, role.key, HEIGHT + 1, step) for step in (0, GRACE_STEP))
    assert rules.get_last_duties(role, chain.state) == [RunTimer(deadline, 1001), RunTimer(grace, 101)]
    answer = chain.build_presence(0, Status.PRESENT)
    answered = rules.on_presence(role, chain.state, answer)
    assert rules.get_last_duties(answered, chain.state) == [Publish(answer), RunTimer(deadline, 1001)]

    old, later = (replace(deadline, height=height) for height in (HEIGHT, HEIGHT + 2))
    for timeout in (later, old, deadline, grace):
        role = rules.on_timer_expired(role, timeout)
    assert role.expired == (later, deadline, grace)
    assert rules.get_last_duties(role, chain.state) == [Publish(deadline), Publish(grace)]
    chain.timeout(3)
    assert rules.get_last_duties(role, chain.state) == [Publish(grace)]
    assert rules.get_last_duties(role, chain.change_core(muted=(role.key,)).state) == []


def test_a_validator_keeps_the_genuine_presence_with_the_highest_height_and_number():
    """SYNC-26."""
    chain = start()
    kept = chain.build_presence(0, Status.STOPPED, height=HEIGHT + 1, number=5)
    role = rules.on_presence(build_role(chain), chain.state, kept)
    ignored = [{"number": 5}, {"number": 4}, {"height": HEIGHT}, *({"chain": other} for other in WRONG_DIGESTS)]
    for changes in ignored:
        record = chain.build_presence(0, Status.FAILED, **{"height": HEIGHT + 1, "number": 6} | changes)
        assert rules.on_presence(role, chain.state, record) is role

    newer = chain.build_presence(0, Status.FAILED, height=HEIGHT + 2, number=1)
    assert list(rules.on_presence(role, chain.state, newer).presences.values()) == [newer]


def test_a_validator_relays_100_presences_at_a_time():
    """SYNC-26."""
    chain = start(trainers=101)
    leaves = [chain.build_presence(trainer, Status.STOPPED) for trainer in range(101)]
    role = build_role(chain, presences={leave.trainer: leave for leave in leaves})
    assert rules.get_last_duties(role, chain.state)[:-1] == [Publish(leave) for leave in leaves[:100]]


@pytest.mark.parametrize("subject", WRONG_DIGESTS)
def test_a_measurement_of_another_pass_is_dropped(subject):
    """JOINT-4."""
    chain = start(scoring="joint")
    role = build_role(chain)
    assert rules.on_assessed(role, chain.state, subject, Measurement(0, 0)) is role
    chain.fix_updates()
    assert rules.on_assessed(role, chain.state, subject, Measurement(0, 0)) is role
