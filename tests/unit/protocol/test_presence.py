"""Trainers leave, miss deadlines and return, and none of this lets a trainer gain weight or stall the chain."""

from dataclasses import replace

import pytest

from flobc.analysis.absences import compute_attendance
from flobc.chain.early_end import has_ended_early
from flobc.protocol.blocks import Closing
from flobc.protocol.consensus.presence import GRACE_STEP, is_applicable, is_over
from flobc.protocol.consensus.state import get_active_trainers
from flobc.protocol.messages import Presence, Status, sign
from flobc.protocol.params import PrivacyParams
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import Publish
from flobc.protocol.sync_schemes import SCHEMES
from tests.support.dialogue import Chain, build_joint_params, build_params, identity


def start(scheme="bsp", trainers=3, validators=1, **changes):
    return Chain(validators, trainers, build_params(scheme, **{"majority_ratio_ppm": 1_000_000, **changes}))


def list_awaited(chain):
    return [index for index, one in enumerate(chain.trainers) if one.public_key in chain.state.round_view.active]


def deliver(chain, *trainers):
    for trainer in trainers:
        chain.votes(chain.update(trainer), *[0] * chain.state.quorum)


@pytest.mark.parametrize("scheme", SCHEMES)
def test_a_leave_ends_the_waiting_and_a_later_update_ends_the_leave(scheme):
    """SYNC-21, SYNC-23, SYNC-24."""
    chain = start(scheme)
    deliver(chain, 0, 1)
    assert chain.state.closed is None
    chain.announce(2, Status.STOPPED)
    assert chain.commit().header.step == 0
    assert list_awaited(chain) == [0, 1]
    chain.play_round(2, 0, 1)
    assert list_awaited(chain) == [0, 1, 2]


@pytest.mark.parametrize(("status", "ends_chain"), [(Status.FINISHED, True), (Status.BUDGET_SPENT, False)])
def test_only_finished_trainers_end_a_chain(status, ends_chain):
    """SYNC-23, SYNC-27."""
    chain = Chain(trainers=3, params=build_params("bsp", min_updates=2), task="script:train.py")

    chain.announce(2, status)
    assert list_awaited(chain) == [0, 1]
    assert not is_over(chain.state)

    chain.announce(1, status)
    assert is_over(chain.state) is ends_chain
    assert has_ended_early(chain.genesis, chain.log, height=0) is ends_chain
    attendance = compute_attendance(chain.state.params, replace(chain.state.core, height=1))
    assert [absence.cause for absence in attendance.absences] == [status.name.lower()] * 2


def test_invalid_early_end_of_a_study_without_a_script():
    """SYNC-27: otherwise one site could pass off the first blocks as the whole study."""
    chain = Chain(trainers=3, params=build_params("bsp", min_updates=3), task="digits")

    chain.announce(0, Status.FINISHED)

    assert not has_ended_early(chain.genesis, chain.log, height=0)


def test_no_trainer_ends_a_chain_with_differential_privacy():
    """SYNC-27."""
    chain = Chain(trainers=3, params=build_params("bsp", min_updates=3, privacy=PrivacyParams(noise=1_000_000)))

    chain.announce(0, Status.FINISHED)

    assert not is_over(chain.state)


@pytest.mark.parametrize("scheme", SCHEMES)
def test_after_all_have_left_the_chain_rests_until_they_return(scheme):
    """SYNC-21, SYNC-24: an update that was sent before the leave counts, but does not undo it."""
    chain = start(scheme)
    deliver(chain, 0)
    for trainer in range(3):
        chain.announce(trainer, Status.STOPPED)
    assert len(chain.commit().accepted) == 1
    assert list_awaited(chain) == []
    chain.expire()
    chain.announce(1, Status.PRESENT)
    chain.announce(2, Status.PRESENT)
    deliver(chain, 1)
    assert chain.state.closed is None
    deliver(chain, 2)
    assert len(chain.commit().accepted) == 2


def test_rounds_wait_for_a_trainer_that_returns_after_a_long_time():
    """SYNC-21: it is not active, so it does not change the others' weights."""
    chain = start(liveness_rounds=2)
    chain.announce(2, Status.STOPPED)
    for _ in range(4):
        chain.play_round(0, 1)
    chain.announce(2, Status.PRESENT)
    assert list_awaited(chain) == [0, 1, 2]
    assert len(get_active_trainers(chain.state)) == 2


@pytest.mark.parametrize("scheme", SCHEMES)
def test_a_fast_trainer_cannot_close_a_round_alone_after_the_others_were_slow(scheme):
    """SYNC-25: trainer 1 answers, and trainer 2 is dead."""
    chain = start(scheme, validators=4, min_attendance_ppm=0)
    assert chain.play_round(0).header.closing is Closing.DEADLINE
    deliver(chain, 0)
    chain.announce(1, Status.PRESENT)
    chain.timeout(0, step=GRACE_STEP)
    chain.timeout(1, step=GRACE_STEP)
    with chain.refuses("SYNC-25"):
        chain.timeout(1, step=GRACE_STEP)
    assert list_awaited(chain) == [0, 1, 2]
    chain.timeout(2, step=GRACE_STEP)
    assert list_awaited(chain) == [0, 1]
    with chain.refuses("SYNC-25"):
        chain.timeout(3, step=GRACE_STEP)
    deliver(chain, 1)
    assert chain.commit().header.step == 0


def test_an_update_during_the_scoring_phase_has_missed_the_deadline():
    """SYNC-25: no block judges such an update, so it must not make rounds wait for its trainer for ever."""
    chain = Chain(1, 2, build_joint_params(liveness_rounds=2, min_attendance_ppm=0))
    chain.announce(1, Status.STOPPED)
    chain.announce(1, Status.PRESENT)
    closings = []
    for _ in range(4):
        chain.fix_updates(chain.update(0))
        deliver(chain, 1)
        while chain.state.scoring is not None:
            chain.assess()
        closings.append(chain.commit().header.closing)
    assert closings == [Closing.DEADLINE] + [Closing.COMPLETE] * 3
    assert chain.state.core.trainers[chain.trainers[1].public_key].last_decided_height is None


def test_a_trainer_that_returns_during_the_scoring_phase_has_missed_no_deadline():
    """SYNC-25."""
    chain = Chain(1, 3, build_joint_params(min_attendance_ppm=0))
    chain.announce(1, Status.STOPPED)
    chain.fix_updates(chain.update(0))
    chain.announce(1, Status.PRESENT)
    while chain.state.scoring is not None:
        chain.assess()
    assert chain.state.overdue == (chain.trainers[2].public_key,)


def test_leaving_changes_no_weight_clip_or_trust():
    """SYNC-23, AGG-W2, AGG-W3, AGG-W10: the trainer that stays gets what it gets if the others are only silent."""
    outcomes = []
    for leaving in ((), (1, 2, 3)):
        chain = Chain(1, 4, build_joint_params(min_attendance_ppm=0))
        chain.fix_updates()
        while chain.state.scoring is not None:
            chain.assess({1: -0.5})
        chain.commit()
        for trainer in leaving:
            chain.announce(trainer, Status.STOPPED)
        chain.fix_updates(chain.update(0, norm=10**6, num_examples=10**9))
        while chain.state.scoring is not None:
            chain.assess()
        decisions = chain.commit().body.decisions
        for trainer in leaving:
            chain.announce(trainer, Status.PRESENT)
        assert chain.trust(1) < chain.trust(2)
        outcomes.append((decisions, chain.state.core.trust))
    assert outcomes[0] == outcomes[1]


def test_invalid_replayed_withheld_or_forged_presence():
    """SYNC-22."""
    chain = start()
    leave = chain.announce(2, Status.STOPPED)
    chain.announce(2, Status.PRESENT)
    with chain.refuses("SYNC-22"):
        chain.send(leave)
    withheld = chain.build_presence(1, Status.STOPPED)
    chain.play_round()
    deliver(chain, 1)
    stranger = identity("stranger")
    for record in (
        withheld,
        chain.build_presence(0, Status.STOPPED, height=2),
        *(chain.build_presence(0, status) for status in (Status.PRESENT, Status.OVERDUE, Status.MISSING)),
        sign(replace(withheld, trainer=stranger.public_key), stranger),
    ):
        with chain.refuses("SYNC-22"):
            chain.send(record)
    with chain.refuses("WIRE-9"):
        chain.say(chain.build_presence(0, Status.STOPPED), chain.validators[0])


def test_invalid_answer_from_before_the_missed_deadline():
    """SYNC-22, SYNC-25: what a trainer sent at its start does not show that it still runs."""
    chain = start()
    early = chain.build_presence(2, Status.PRESENT)
    chain.play_round(0, 1)
    with chain.refuses("SYNC-22"):
        chain.send(early)


def test_a_trainer_that_stops_just_as_it_misses_a_deadline_has_left():
    """SYNC-22, SYNC-29: it cannot sign again, and as a missing trainer it would stay due."""
    chain = start()
    leave = chain.build_presence(2, Status.STOPPED)
    chain.play_round(0, 1)
    assert chain.entry(2).status is Status.OVERDUE

    chain.send(leave)
    assert chain.entry(2).status is Status.STOPPED


def test_a_trainer_that_flaps_returns_ever_more_rarely_until_it_delivers():
    """SYNC-24."""
    chain = start(trainers=2, liveness_rounds=2)
    chain.announce(1, Status.FAILED)
    returns = []
    for height in range(16):
        for _ in range(3):
            if is_applicable(chain.state, chain.build_presence(1, Status.PRESENT)):
                chain.announce(1, Status.PRESENT)
                chain.announce(1, Status.FAILED)
                returns.append(height)
        chain.play_round(0)
    assert returns == [0, 2, 6, 14]
    chain.play_round(1, 0)
    chain.announce(1, Status.STOPPED)
    chain.announce(1, Status.PRESENT)


def test_a_new_key_on_an_open_chain_cannot_make_rounds_wait_by_returning():
    """SYNC-21, CHAIN-9."""
    chain = start(mode="open")
    chain.trainers += (identity("newcomer"),)
    chain.join(chain.trainers[3])
    chain.announce(3, Status.STOPPED)
    chain.announce(3, Status.PRESENT)
    assert list_awaited(chain) == [0, 1, 2]


def test_a_sample_that_leaves_is_replaced_at_once():
    """SYNC-17, SYNC-19."""
    chain = start(trainers=8, participation_ppm=500_000)
    for trainer in list_awaited(chain):
        chain.announce(trainer, Status.STOPPED)
    assert chain.commit().header.step == 0
    for expected in (4, 2, 2, 2, 2):
        assert len(list_awaited(chain)) == expected
        chain.play_round(*list_awaited(chain))


def list_relayed(chain, *records, payloads=()):
    role = rules.on_payloads_complete(rules.ValidatorRole(chain.validators[0].public_key), chain.state, payloads)
    for record in records:
        role = rules.on_presence(role, chain.state, record)
    messages = [duty.message for duty in rules.get_last_duties(role, chain.state) if isinstance(duty, Publish)]
    return [message for message in messages if isinstance(message, Presence)]


def test_a_validator_relays_only_the_newest_genuine_presence():
    """SYNC-26: the leave of an old process may arrive after the start of the new one."""
    chain = start()
    leave = chain.build_presence(0, Status.STOPPED, number=1_000)
    started = chain.build_presence(0, Status.PRESENT, number=2_000)
    assert list_relayed(chain, started, leave) == []
    assert list_relayed(chain, sign(started, chain.trainers[1]), leave) == [leave]
    chain.send(leave)
    assert list_relayed(chain, started, leave) == [started]


def test_a_leave_waits_for_the_update_before_it():
    """SYNC-26."""
    chain = start()
    leave = chain.build_presence(0, Status.STOPPED)
    assert list_relayed(chain, leave, payloads=[chain.update(0)]) == []
    deliver(chain, 0)
    assert list_relayed(chain, leave, payloads=[chain.update(0)]) == [leave]
