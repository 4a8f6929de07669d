"""What a closing round decides, and what it leaves in the state, at the limits of each rule."""

from dataclasses import is_dataclass, replace
from importlib import import_module
from pkgutil import iter_modules

import pytest

from flobc.protocol import consensus, roles
from flobc.protocol.blocks import FACTOR_ONE, Backstop, Closing, Reason
from flobc.protocol.consensus.state import exceeds_norm_bound, find_oldest_open_base, get_active_trainers
from flobc.protocol.consensus.trainer_entry import TrainerEntry
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.joint_scoring import encode_loss
from flobc.protocol.messages import Fault, Status
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.trust import WEIGHT_ONE
from tests.support.dialogue import HEIGHT, Chain, build_params, digest, identity
from tests.support.settings import SIMPLE


def start(scheme="ssp", validators=4, trainers=3, **changes) -> Chain:
    return Chain(validators, trainers, build_params(scheme, min_attendance_ppm=0, **changes)).skip_to(HEIGHT)


def play(chain, *updates, score=0):
    chain.fix_updates(*updates, score=score)
    while chain.state.scoring is not None:
        chain.assess()
    return chain.commit()


def list_indices(chain, keys):
    return [at for at, trainer in enumerate(chain.trainers) if trainer.public_key in keys]


def test_no_part_of_a_state_or_a_role_can_be_changed_in_place():
    """CHAIN-11: a rejected record must leave the old state as it was."""
    names = [
        f"{package.__name__}.{item.name}" for package in (consensus, roles) for item in iter_modules(package.__path__)
    ]
    values = [value for name in names for value in vars(import_module(name)).values()]
    kinds = [value for value in values if is_dataclass(value) and isinstance(value, type)]
    assert TrainerEntry in kinds
    assert [kind for kind in kinds if kind.__setattr__ is object.__setattr__] == []


@pytest.mark.parametrize(
    ("faults", "others", "is_faulty"),
    [(2, 3, False), (3, 2, True), (3, 3, False), (4, 2, True), (3, 4, False), (4, 3, True), (1, 4, False)],
)
def test_an_update_is_faulty_if_more_than_half_of_all_its_votes_say_so(faults, others, is_faulty):
    """ROUND-9, ROUND-10: votes after the quorum count too."""
    chain = start(validators=7, trainers=2, scoring="none")
    update = chain.update(0)
    chain.faults(update, *[Fault.BAD_LENGTH] * faults, *[Fault.NONE] * others)
    decision = play(chain, chain.update(1)).body.decisions[0]
    assert decision.update == update.update_id
    assert (decision.reason is Reason.FAULT) == is_faulty
    assert decision.fault is (Fault.BAD_LENGTH if is_faulty else Fault.NONE)
    assert decision.score == (-SCORE_ONE if faults >= others else 0)


@pytest.mark.parametrize(
    ("scoring", "score", "reason"),
    [
        ("alone", -20_000, Reason.ACCEPTED),
        ("alone", -21_000, Reason.LOW_SCORE),
        ("alone", -SCORE_ONE, Reason.LOW_SCORE),
        ("none", -SCORE_ONE, Reason.ACCEPTED),
    ],
)
def test_only_a_score_below_the_tolerance_rejects_an_update_that_is_scored_alone(scoring, score, reason):
    """ROUND-10."""
    chain = start(trainers=1, scoring=scoring)
    (decision,) = play(chain, score=score).body.decisions
    assert (decision.reason, decision.score, decision.fault) == (reason, score, Fault.NONE)
    assert decision.weight == (WEIGHT_ONE if reason is Reason.ACCEPTED else 0)


@pytest.mark.parametrize(("scoring", "scored_height"), [("alone", None), ("none", None), ("joint", HEIGHT + 1)])
def test_a_block_records_a_late_update_in_its_decision_and_its_trainers_entry(scoring, scored_height):
    """ROUND-12, SYNC-13, SYNC-32."""
    chain = start(trainers=1, scoring=scoring).change_trainer(0, missed=3, rounds_attended=5, returns=2)
    block = play(chain, chain.update(0, base=HEIGHT - 2, k=1, norm=77, num_examples=55))

    (decision,) = block.body.decisions
    assert (decision.base_height, decision.k, decision.staleness) == (HEIGHT - 2, 1, 2)
    assert decision.discount == FACTOR_ONE // 3
    assert (block.height, block.header.closing, block.header.step) == (HEIGHT + 1, Closing.COMPLETE, 0)
    assert [known.accepted_height for known in chain.state.core.known.values()] == [HEIGHT + 1]
    assert chain.entry(0) == TrainerEntry(
        admitted_height=HEIGHT,
        by_genesis=True,
        last_accepted_height=HEIGHT + 1,
        last_used_base=HEIGHT - 2,
        num_examples=55,
        updates=1,
        last_scored_height=scored_height,
        last_norm=77,
        presence_height=HEIGHT - 2,
        last_decided_height=HEIGHT + 1,
        rounds_attended=6,
    )


def test_a_new_trainer_has_no_history():
    """CHAIN-9, SYNC-21, SYNC-32."""
    chain = start(mode="open")
    chain.join(identity("newcomer"))
    entry = chain.state.core.trainers[identity("newcomer").public_key]
    assert (entry.admitted_height, entry.by_genesis, entry.last_used_base) == (HEIGHT, False, -1)
    assert (entry.num_examples, entry.updates, entry.missed, entry.returns) == (0, 0, 0, 0)
    assert (entry.absent_height, entry.presence_number, entry.presence_height) == (0, 0, 0)
    assert (entry.rounds_attended, entry.rounds_absent) == (0, 0)


def test_a_chain_begins_with_all_numbers_at_zero():
    """CHAIN-1."""
    state = Chain().state
    assert {value for value in vars(state.core).values() if isinstance(value, int)} == {0}
    assert {value for value in vars(state.head.header).values() if isinstance(value, int)} == {0}
    assert {entry.admitted_height for entry in state.core.trainers.values()} == {0}
    assert (state.core.recipients, state.unseen_trainers) == ({0: state.validators}, 0)


def test_the_next_round_counts_from_zero():
    """ROUND-12, CHAIN-11."""
    chain = start("bsp", mode="open")
    chain.join(identity("newcomer"))
    chain.fix_updates(chain.update(0))
    core = chain.state.core
    assert (core.step, core.had_enough_at_step, core.finished_at_step, core.joins) == (0, False, 0, 0)
    assert chain.state.closed.template.closing_position == 10 * HEIGHT + len(chain.log)
    assert chain.state.closed.template.step == 1


def test_only_a_trainers_newest_acceptable_update_is_accepted():
    """ROUND-11, AGG-W6: whatever their order in the log. The others take no weight from any update."""
    chain = start(trainers=2)
    chain.faults(chain.update(0, k=2), *[Fault.BAD_LENGTH] * 3)
    updates = [chain.update(0, k=0), chain.update(0, k=1), chain.update(0, base=HEIGHT - 1, k=2)]
    play(chain, *updates, chain.update(1))
    assert [reason for _, reason in chain.outcomes()] == ["FAULT", "SUPERSEDED", "ACCEPTED", "SUPERSEDED", "ACCEPTED"]
    accepted = {known.update for known in chain.state.core.known.values() if known.accepted_height is not None}
    assert accepted == {item.update for item in chain.blocks[-1].accepted}
    half = WEIGHT_ONE // 2
    assert [item.weight for item in chain.blocks[-1].body.decisions] == [0, 0, half, 0, half]
    assert (chain.entry(0).last_used_base, chain.entry(1).last_used_base) == (HEIGHT, HEIGHT)


def test_an_undecided_update_stays_until_it_is_too_old_or_its_base_is_used():
    """ROUND-3, ROUND-12, SYNC-11."""
    chain = start(trainers=2, max_staleness=3)
    too_old, oldest = (chain.update(1, base=HEIGHT - lag) for lag in (3, 2))
    before, same, newer = (chain.update(0, base=HEIGHT - lag, k=1) for lag in (2, 1, 0))
    for update in (too_old, oldest, before, same, newer):
        chain.vote(3, update)
    used = chain.update(0, base=HEIGHT - 1)
    play(chain, used)

    assert set(chain.state.core.pending) == {oldest.update_id, newer.update_id}
    known = {header.update for header in chain.state.core.known.values()}
    assert known == {update.update_id for update in (oldest, before, same, newer, used)}


@pytest.mark.parametrize(
    ("changes", "norm", "bound"),
    [
        ({}, 1000, 2500),
        ({}, 1001, 2502),
        ({}, 100, 499),
        ({}, 2**64 - 1, 2**64 - 1),
        ({"norm_cap": 0}, 0, 1),
        ({"norm_factor_ppm": 0}, 1000, 999),
        ({"scoring": "none"}, 1000, 999),
    ],
    ids=["factor", "rounded down", "at least half", "largest", "least", "no factor", "not scored alone"],
)
def test_the_next_norm_bound(changes, norm, bound):
    """ROUND-7."""
    chain = start(trainers=1, **{"norm_cap": 999, "norm_factor_ppm": 2_500_000} | changes)
    play(chain, chain.update(0, norm=norm))
    assert chain.state.core.norm_bounds[HEIGHT + 1] == bound


@pytest.mark.parametrize("fault", [Fault.NORM_MISMATCH, Fault.NORM_BOUND, Fault.BAD_KEYS])
def test_of_all_faulty_updates_only_the_long_ones_count_for_the_norm_bound(fault):
    """ROUND-7, ROUND-8."""
    chain = start(trainers=1, norm_cap=999)
    chain.faults(chain.update(0, norm=5000), *[fault] * 3)
    assert chain.state.core.norm_bounds[HEIGHT + 1] == (20_000 if fault is Fault.NORM_BOUND else 999)


@pytest.mark.parametrize(
    ("scoring", "cap", "base", "norm", "exceeds"),
    [
        ("alone", 1000, HEIGHT, 999, False),
        ("alone", 1000, HEIGHT, 1000, False),
        ("alone", 1000, HEIGHT, 1001, True),
        ("alone", 1, HEIGHT, 2, True),
        ("alone", 0, HEIGHT, 1001, False),
        ("alone", 1000, HEIGHT + 1, 1001, False),
        ("none", 1000, HEIGHT, 1001, False),
    ],
)
def test_an_update_may_be_as_long_as_the_bound_of_its_base(scoring, cap, base, norm, exceeds):
    """ROUND-7."""
    chain = start(scoring=scoring, norm_cap=cap)
    assert exceeds_norm_bound(chain.state, chain.update(0, base=base, norm=norm)) == exceeds


@pytest.mark.parametrize("scoring", ["alone", "none"])
def test_the_state_keeps_bounds_and_models_only_for_the_allowed_bases(scoring):
    """ROUND-4, ROUND-7, SYNC-11."""
    chain = start(trainers=2, max_staleness=2, scoring=scoring)
    for _ in range(2):
        play(chain, chain.update(0))
    for _ in range(2):
        play(chain, chain.update(0))
        height = chain.state.height
        assert list(chain.state.core.norm_bounds) == [height - 2, height - 1, height]
        models = {base: digest("model", base) for base in (height - 2, height - 1)}
        assert chain.state.core.base_models == (models if scoring == "alone" else {})


@pytest.mark.parametrize(
    ("used_bases", "height", "oldest"),
    [((297, 299), 301, 298), ((290, 299), 301, 297), ((), 301, 301), ((), 302, 302), ((-1,), 2, 0)],
)
def test_the_oldest_open_base_is_allowed_and_above_some_trainers_last_one(used_bases, height, oldest):
    """ROUND-3."""
    entries = [TrainerEntry(0, by_genesis=True, last_used_base=base) for base in used_bases]
    assert find_oldest_open_base(build_params("bap", max_staleness=4), entries, height) == oldest


def test_missed_rounds_count_up_to_the_limit_and_include_those_with_a_faulty_update():
    """SYNC-18."""
    chain = start("bsp", liveness_rounds=3)
    missed = []
    for _ in range(4):
        chain.faults(chain.update(1), *[Fault.BAD_LENGTH] * 3)
        play(chain, chain.update(0))
        missed.append([chain.entry(trainer).missed for trainer in range(3)])
    assert missed == [[0, 1, 1], [0, 2, 2], [0, 3, 3], [0, 3, 3]]


@pytest.mark.parametrize("field", ["last_accepted_height", "last_scored_height", "admitted_height"])
def test_a_trainer_is_active_for_liveness_rounds_blocks(field):
    """SYNC-21."""
    chain = start(trainers=4, liveness_rounds=6)
    for trainer, lag in enumerate((0, 5, 6, 7)):
        chain.change_trainer(trainer, **{"admitted_height": 0, field: HEIGHT - lag})
    assert list_indices(chain, get_active_trainers(chain.state)) == [0, 1]


@pytest.mark.parametrize(("mode", "active"), [("invite", [1]), ("open", []), ("allowlist", [])])
def test_an_invited_trainer_is_active_from_the_round_after_its_admission(mode, active):
    """CHAIN-9."""
    chain = start(trainers=2, mode=mode)
    chain.change_trainer(0, by_genesis=False).change_trainer(1, by_genesis=False, admitted_height=HEIGHT - 1)
    assert list_indices(chain, get_active_trainers(chain.state)) == active


def test_a_round_awaits_a_trainer_that_has_returned_although_it_is_not_active():
    """SYNC-21."""
    chain = start(trainers=4, liveness_rounds=3)
    chain.change_trainer(1, admitted_height=0, returns=1)
    chain.change_trainer(2, admitted_height=0, returns=1, missed=3)
    chain.change_trainer(3, admitted_height=0)
    assert list_indices(chain, chain.state.round_view.active) == [0, 1]


def test_only_overdue_trainers_get_a_grace_period():
    """SYNC-25: an absent trainer with a decided update is awaited too."""
    chain = start().change_trainer(1, status=Status.OVERDUE).change_trainer(2, status=Status.STOPPED)
    chain.votes(chain.update(2), 0, 0, 0)
    assert list_indices(chain, chain.state.overdue) == [1]


@pytest.mark.parametrize(("norm", "clip", "reason"), [(4000 * FACTOR_ONE, 1, "ACCEPTED"), (10**9, 0, "TOO_FEW")])
def test_an_update_that_is_shortened_to_nothing_does_not_count_towards_min_updates(norm, clip, reason):
    """ROUND-19, AGG-W10."""
    chain = start(scoring="none", min_updates=3)
    block = play(chain, chain.update(0), chain.update(1), chain.update(2, norm=norm))
    assert block.body.decisions[2].clip == clip
    assert chain.outcomes()[0] == (0, reason)


@pytest.mark.parametrize(
    ("norms", "clips"),
    [
        ((1000, 1000, 1000, 4000, 4001), (FACTOR_ONE, 4000 * FACTOR_ONE // 4001)),
        ((0, 0, 0, 1, 5000), (FACTOR_ONE, FACTOR_ONE)),
    ],
    ids=["above the bound", "a bound of 0"],
)
def test_an_update_is_shortened_only_above_a_positive_bound(norms, clips):
    """AGG-W10."""
    chain = start(trainers=5, scoring="none")
    block = play(chain, *(chain.update(trainer, norm=norm) for trainer, norm in enumerate(norms)))
    assert tuple(decision.clip for decision in block.body.decisions[3:]) == clips


def test_updates_that_are_scored_alone_are_never_shortened():
    """AGG-W10, ROUND-7."""
    chain = start()
    block = play(chain, chain.update(0), chain.update(1), chain.update(2, norm=10**6))
    assert {decision.clip for decision in block.body.decisions} == {FACTOR_ONE}


def test_a_round_of_faults_leaves_the_noise_norm_at_zero():
    """AGG-W10: no trainer has a norm, or is still expected to send one."""
    chain = start(trainers=1, scoring="none").change_trainer(0, missed=5)
    chain.faults(chain.update(0), *[Fault.BAD_LENGTH] * 3)
    assert (chain.state.closed is not None, chain.state.core.noise_norm) == (True, 0)


@pytest.mark.parametrize(
    ("optimizer", "backoff", "backstop", "halvings", "after_refusal"),
    [
        ("nesterov", 0, Backstop.NONE, 0, 1),
        ("nesterov", 1, Backstop.PLAIN_STEP, 0, 2),
        ("yogi", 0, Backstop.NONE, 0, 1),
        ("yogi", 1, Backstop.PLAIN_STEP, 0, 2),
        ("none", 0, Backstop.NONE, 0, 2),
        ("none", 1, Backstop.NONE, 0, 2),
        ("none", 2, Backstop.SHORT_STEP, 1, 3),
        ("none", 3, Backstop.SHORT_STEP, 3, 4),
        ("none", 4, Backstop.SHORT_STEP, 5, 4),
    ],
)
def test_the_backoff_sets_the_step_and_follows_the_verdict(optimizer, backoff, backstop, halvings, after_refusal):
    """JOINT-9, AGG-45."""
    chain = start(scoring="joint", optimizer=replace(SIMPLE.optimizer, name=optimizer)).change_core(backoff=backoff)
    chain.fix_updates()
    first_pass = chain.state
    scoring = first_pass.scoring
    assert (scoring.height, scoring.current.backstop) == (HEIGHT + 1, backstop)
    assert scoring.restart == (backstop is not Backstop.NONE)
    assert {decision.clip for decision in scoring.body.decisions} == {FACTOR_ONE >> halvings}

    chain.assess(model=9.0)
    assert chain.state.core.backoff == after_refusal
    assert (chain.state.closed is not None) == (backoff == 4)

    chain.state = first_pass
    chain.assess()
    assert chain.state.core.backoff == max(backoff - 1, 0)


@pytest.mark.parametrize(("steps", "backoff", "is_refused"), [(0, 0, False), (1, 0, True), (2, 0, True), (1, 1, False)])
def test_only_a_step_with_earlier_moments_has_the_lower_limit(steps, backoff, is_refused):
    """JOINT-8: the loss 1.5 is within the mean of the last losses, but far above the parent's."""
    chain = start(scoring="joint", optimizer=replace(SIMPLE.optimizer, name="nesterov"))
    head = chain.state.head
    header = replace(head.header, optimizer=replace(head.header.optimizer, steps=steps))
    chain.state = replace(chain.state, head=replace(head, header=header))
    chain.change_core(backoff=backoff, recent_losses=dict.fromkeys(chain.state.validators, (encode_loss(3.0),)))
    chain.fix_updates()
    chain.assess(model=1.5)
    assert (chain.state.closed is None) == is_refused


@pytest.mark.parametrize(
    ("lag", "norm", "score", "length"), [(0, 1000, 100_000, 1000), (2, 3001, 33_332, 3001), (1, 10**5, 50_000, 3999)]
)
def test_an_updates_effect_has_its_discounted_score_and_its_clipped_length(lag, norm, score, length):
    """JOINT-6: the noise level is a tenth of the usual effect. The other trainers only set the bound of 4,000."""
    chain = start("bap", scoring="joint", majority_ratio_ppm=1).change_core(noise_norm=1000)
    chain.change_trainer(1, last_norm=1000).change_trainer(2, last_norm=1000)
    play(chain, chain.update(0, base=HEIGHT - lag, norm=norm))
    assert chain.state.core.noise_level == score * length // 10


def test_measurements_may_have_the_extreme_scores_and_no_novelties():
    """JOINT-4."""
    chain = start(scoring="joint")
    chain.fix_updates()
    assessment = chain.build_assessment(0, {0: 1.0, 1: -1.0})
    measurement = replace(assessment.measurement, novelties=())
    chain.say(replace(assessment, measurement=measurement), chain.validators[0])
    assert list(chain.state.scoring.current.measurements.values()) == [measurement]


def test_an_absent_validator_is_back_with_its_own_record_only():
    """JOINT-5."""
    chain = start(validators=10)
    keys = chain.state.validators
    chain.change_core(absent=keys[:3])
    chain.timeout(5)
    chain.timeout(1)
    assert chain.state.core.absent == (keys[0], keys[2])


def test_each_invitation_counts_its_own_uses():
    """CHAIN-9: also beyond a few."""
    chain = start(mode="invite")
    secret = identity("secret")
    invitation = chain.invite(secret, max_joins=1000, expires_height=HEIGHT + 1)
    chain.join(identity("first"), invitation, secret)
    assert (chain.state.core.invitations, chain.state.core.joins) == ({secret.public_key: 1}, 1)

    chain.change_core(invitations={secret.public_key: 999})
    chain.join(identity("last"), invitation, secret)
    assert (chain.state.core.invitations, chain.state.core.joins) == ({secret.public_key: 1000}, 2)
    for max_joins, expires_height in ((1000, 400), (999, 400), (2000, HEIGHT), (2000, HEIGHT - 1)):
        with chain.refuses("CHAIN-9"):
            chain.join(identity("late"), chain.invite(secret, max_joins, expires_height), secret)


def test_timeouts_end_a_pass_that_more_than_a_quorum_has_assessed():
    """JOINT-5."""
    chain = start(validators=7, scoring="joint")
    chain.fix_updates()
    chain.assess(by=range(6))
    chain.expire()
    assert (chain.state.closed is not None, chain.state.core.absent) == (True, chain.state.validators[6:])


@pytest.mark.parametrize(("probation", "counts"), [(0, True), (1, False), (2, False)])
def test_only_established_trainers_set_the_usual_size(probation, counts):
    """AGG-W2: two trainers claim ten times the examples of the third, and are a majority only if they count."""
    chain = start(weight_by="examples", max_weight_ppm=PPM, probation_share_ppm=PPM - 1)
    trust = chain.state.core.trust
    changed = {
        one.public_key: replace(trust.entries[one.public_key], probation=probation) for one in chain.trainers[1:]
    }
    chain.change_core(trust=replace(trust, entries=trust.entries | changed))
    block = play(chain, chain.update(0), *(chain.update(trainer, num_examples=1000) for trainer in (1, 2)))
    assert (block.accepted[0].weight < WEIGHT_ONE // 10) == counts
