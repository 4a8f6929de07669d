"""The scoring phase of a round, played through real records (spec/JOINT.md)."""

from __future__ import annotations

from dataclasses import replace

import pytest

from flobc.errors import UsageError
from flobc.protocol.blocks import FACTOR_ONE, Backstop, Block, Decision, Reason, find_body_defect
from flobc.protocol.consensus.scoring_phase import MAX_PASSES, get_solo
from flobc.protocol.consensus.state import build_initial_state, get_active_trainers
from flobc.protocol.consensus.state_machine import MAX_RECORD_BYTES, fold_log
from flobc.protocol.joint_scoring import LossHistory, encode_loss
from flobc.protocol.messages import Assessment, Fault, Losses, Mark, Seal, Timeout, encode_record, sign
from flobc.protocol.params import MAX_JOINT_TRAINERS
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import Assess, Publish, RunTimer
from flobc.protocol.roles.log_checkpoint import CheckpointKeeper, resume
from flobc.protocol.trust import INITIAL_TRUST, WEIGHT_ONE
from flobc.protocol.trust_policies import DISTRUSTED_BELOW
from tests.support.dialogue import Chain, build_joint_params, build_params, digest, fingerprint, identity
from tests.support.settings import SIMPLE

HARMFUL = -5.0
"""A score that no validator can protect. The parent's loss is 1."""
NESTEROV = replace(SIMPLE.optimizer, name="nesterov")


def start(trainers: int = 5, scheme: str = "bsp", **changes) -> Chain:
    """A chain in the first pass of its first round, with one update of each trainer."""
    chain = Chain(trainers=trainers, params=build_joint_params(scheme, **changes))
    chain.fix_updates()
    return chain


def finish(chain: Chain, scores: dict[int, float] | None = None) -> Block:
    """All validators give these scores in every remaining pass, and certify the block."""
    while chain.state.scoring is not None:
        chain.assess(scores)
    return chain.commit()


def play(chain: Chain, scores: dict[int, float] | None = None) -> Block:
    chain.fix_updates()
    return finish(chain, scores)


def list_reasons(block: Block) -> list[str]:
    return [item.reason.name for item in block.body.decisions]


def get_decision(chain: Chain, trainer: int) -> Decision:
    return next(item for item in chain.blocks[-1].body.decisions if item.trainer == chain.trainers[trainer].public_key)


def mute(chain: Chain, validator: int) -> None:
    who = chain.validators[validator]
    chain.send(chain.evidence(*(sign(Seal(chain.state.chain, who.public_key, 1, digest(n)), who) for n in "ab")))


@pytest.mark.parametrize("scheme", ["bsp", "ssp", "bap", "adaptive"])
def test_an_honest_round_takes_one_pass_and_costs_no_trust(scheme):
    """JOINT-1, JOINT-3, JOINT-12."""
    chain = start(4, scheme, majority_ratio_ppm=1_000_000)
    assert chain.state.closed is None
    assert chain.state.scoring.current.probes == (-WEIGHT_ONE // 4,) * 4
    chain.assess({0: 0.25, 1: 0.5, 2: 0.125, 3: 0.0})
    block = chain.commit()
    assert (len(block.body.passes), block.header.backstop) == (1, Backstop.NONE)
    assert [(item.score, item.weight) for item in block.accepted] == [
        (score, WEIGHT_ONE // 4) for score in (250_000, 500_000, 125_000, 0)
    ]
    assert [vote.score for vote in block.body.votes[1].votes] == [500_000] * 4
    assert min(map(chain.trust, range(4))) >= INITIAL_TRUST


def test_invalid_body_with_other_losses():
    """JOINT-12, CHAIN-7."""
    block = finish(start())
    assert find_body_defect(block.header, block.body) is None
    fewer = replace(block.body.passes[0], losses=dict(list(block.body.passes[0].losses.items())[1:]))
    for passes in ((), (fewer,)):
        assert find_body_defect(block.header, replace(block.body, passes=passes))[0] == "CHAIN-7"


def test_votes_find_faults_but_reject_nothing_for_a_score():
    """JOINT-1, JOINT-3: a faulty update is not probed."""
    chain = Chain(trainers=2, params=build_joint_params())
    chain.faults(chain.update(0), *[Fault.NON_FINITE] * 3)
    chain.votes(chain.update(1), *[-900_000] * 3)
    assert chain.state.scoring.current.probes[0] == 0
    assert list_reasons(finish(chain)) == ["FAULT", "ACCEPTED"]


def test_a_round_without_an_accepted_update_closes_without_a_pass():
    """JOINT-1."""
    chain = Chain(trainers=1, params=build_joint_params())
    chain.faults(chain.update(0), *[Fault.NON_FINITE] * 3)
    assert chain.state.scoring is None
    assert chain.commit().body.passes == ()


def test_an_update_that_is_decided_during_scoring_waits_for_the_next_round():
    """JOINT-1."""
    chain = Chain(params=build_joint_params("bap", majority_ratio_ppm=600_000))
    chain.fix_updates(chain.update(0), chain.update(1))
    chain.votes(chain.update(2), 0, 0, 0)
    assert len(finish(chain).body.decisions) == 2
    chain.fix_updates(chain.update(0))
    finish(chain)
    late = get_decision(chain, 2)
    assert (late.reason, late.staleness, late.discount) == (Reason.ACCEPTED, 1, FACTOR_ONE // 2)


def test_a_trainer_that_is_convicted_during_scoring_is_penalised_in_this_block():
    """JOINT-1, CHAIN-12."""
    chain = start()
    chain.send(chain.evidence(chain.update(0), chain.update(0, norm=7)))
    block = finish(chain)
    assert (len(block.accepted), len(block.body.evidence)) == (5, 1)
    assert chain.trust(0) == chain.state.params.trust.floor


@pytest.mark.parametrize("scoring", ["joint", "none"])
def test_a_long_update_is_shortened_to_a_multiple_of_the_median(scoring):
    """JOINT-2."""
    chain = Chain(trainers=4, params=build_params("bsp", scoring=scoring, norm_factor_ppm=4_000_000))
    chain.fix_updates(*(chain.update(at, norm=norm) for at, norm in enumerate((900, 1000, 4000, 16_000))))
    block = finish(chain)
    assert [item.clip for item in block.accepted] == [FACTOR_ONE] * 3 + [FACTOR_ONE // 4]


def test_every_update_is_evaluated_alone_by_one_validator_and_they_take_turns():
    """JOINT-3."""
    chain, turns = start(6), []
    for _ in range(2):
        turns.append([get_solo(chain.state, chain.state.scoring, one.public_key) for one in chain.validators])
        assert sorted(place for own in turns[-1] for place in own) == list(range(6))
        finish(chain)
        chain.fix_updates()
    assert turns[0][1] == turns[1][0] != turns[0][0]


INFINITE, NOT_A_NUMBER = 0x7F800000, 0xFFC00000


@pytest.mark.parametrize(
    ("rule", "spoil"),
    [
        ("JOINT-5", lambda one: replace(one, height=2)),
        ("JOINT-5", lambda one: replace(one, number=1)),
        *(
            ("JOINT-4", lambda one, changes=changes: replace(one, losses=replace(one.losses, **changes)))
            for changes in (
                {"probed": (0,) * 3},
                {"probed": (0,) * 5},
                {"solo": ()},
                {"marks": ()},
                {"parent": INFINITE},
                {"mean": NOT_A_NUMBER},
                {"model": INFINITE},
                {"probed": (0, 0, 0, NOT_A_NUMBER)},
                {"solo": (INFINITE,)},
            )
        ),
    ],
)
def test_invalid_assessment(rule, spoil):
    """JOINT-4, JOINT-5."""
    chain = start(4)
    with chain.refuses(rule):
        chain.say(spoil(chain.build_assessment(0)), chain.validators[0])


def test_invalid_sender_or_moment_of_an_assessment():
    """JOINT-4, JOINT-5, ROUND-1."""
    chain = start()
    chain.assess(by=[0])
    late, stranger = chain.build_assessment(3), identity("stranger")
    with chain.refuses("JOINT-4"):
        chain.assess(by=[0], mean=0.5)
    with chain.refuses("ROUND-1"):
        chain.say(replace(late, validator=stranger.public_key), stranger)
    mute(chain, 3)
    with chain.refuses("JOINT-4"):
        chain.assess(by=[3])
    chain.assess(by=[1, 2])
    assert chain.state.closed is not None
    assert chain.state.core.absent == ()
    with chain.refuses("JOINT-5"):
        chain.say(late, chain.validators[3])


def test_the_largest_assessment_fits_into_a_record():
    """WIRE-11, CHAIN-4."""
    many = (0,) * MAX_JOINT_TRAINERS
    largest = Assessment(bytes(32), bytes(32), 1, 0, Losses(0, 0, 0, many, many, (Mark.NONE,) * len(many)))
    assert len(encode_record(largest)) <= MAX_RECORD_BYTES
    with pytest.raises(UsageError, match="at most 25000 trainers"):
        Chain(params=build_joint_params(max_trainers=MAX_JOINT_TRAINERS + 1))


def test_a_validator_that_is_down_delays_one_pass_and_is_awaited_when_it_writes_again():
    """JOINT-5."""
    chain = start()
    chain.assess(by=range(3))
    chain.timeout(0)
    chain.timeout(1)
    assert chain.state.closed is None
    chain.timeout(2)
    assert chain.state.core.absent == (chain.validators[3].public_key,)
    chain.commit()
    chain.fix_updates()
    chain.assess(by=range(3))
    chain.commit()
    chain.report(3, loss=1)
    chain.fix_updates()
    chain.assess(by=range(3))
    assert chain.state.closed is None


def test_invalid_timeouts_of_a_pass():
    """JOINT-5: before a quorum has assessed, twice, for the open round or an earlier pass, or when convicted."""
    chain = start()
    chain.assess({0: HARMFUL}, by=range(2))
    with chain.refuses("JOINT-5"):
        chain.timeout(0, step=1)
    chain.assess({0: HARMFUL}, by=[2])
    chain.timeout(0)
    for wrong in ({"validator": 0}, {"validator": 1, "step": 0}, {"validator": 1, "height": 2}):
        with chain.refuses("JOINT-5"):
            chain.timeout(**wrong)
    chain.assess({0: HARMFUL}, by=[3])
    chain.assess(by=range(3))
    assert chain.state.scoring.timeouts == ()
    with chain.refuses("JOINT-5"):
        chain.timeout(1, step=1)
    mute(chain, 0)
    with chain.refuses("JOINT-5"):
        chain.timeout(0)


def test_a_validator_assesses_once_and_runs_its_timer_only_after_a_quorum():
    """JOINT-4, JOINT-5."""
    chain = start(round_timeout_ms=5_000)
    own, key = chain.build_assessment(0), chain.validators[0].public_key
    role = rules.ValidatorRole(key)
    assert isinstance(rules.get_first_duties(role, chain.state)[0], Assess)
    role = rules.on_assessed(rules.on_assessed(role, 1, 0, own.losses), 0, 4, Losses(0, 0, 0))
    assert rules.get_first_duties(role, chain.state)[0] == Publish(own)
    chain.assess(by=range(2))
    assert not any(isinstance(duty, Assess | Publish) for duty in rules.get_first_duties(role, chain.state))
    assert rules.get_last_duties(role, chain.state) == []
    chain.assess(by=[2])
    assert rules.get_last_duties(role, chain.state) == [RunTimer(1, 1, 500)]
    role = rules.on_timer_expired(role, 1, 1)
    assert rules.get_last_duties(role, chain.state) == [Publish(Timeout(chain.state.chain, key, 1, 1))]
    chain.timeout(0)
    assert rules.get_last_duties(role, chain.state) == []


def test_a_harmful_update_is_rejected_and_the_others_get_its_weight():
    """JOINT-6, JOINT-9, JOINT-12, AGG-W3."""
    chain = start(min_total_weight_ppm=1_000_000)
    block = finish(chain, {4: HARMFUL})
    assert list_reasons(block) == ["ACCEPTED"] * 4 + ["LOW_SCORE"]
    assert [item.weights for item in block.body.passes] == [(WEIGHT_ONE // 5,) * 5, (WEIGHT_ONE // 4,) * 4 + (0,)]
    assert get_decision(chain, 4).score == -1_000_000
    assert chain.trust(4) < DISTRUSTED_BELOW < INITIAL_TRUST <= chain.trust(0)


def test_an_attacker_that_hides_behind_a_worse_one_is_found_in_the_second_pass():
    """JOINT-3, JOINT-9: and an honest update that only looked bad beside them keeps its trust."""
    chain = start(7)
    chain.assess({0: -100.0, 1: -20.0, 2: -20.0})
    chain.assess({1: HARMFUL})
    assert chain.state.scoring.current.probes == ()
    assert list_reasons(finish(chain))[:3] == ["LOW_SCORE", "LOW_SCORE", "ACCEPTED"]
    assert chain.trust(2) >= INITIAL_TRUST


@pytest.mark.parametrize(("worse_for", "accepted"), [(1, 6), (2, 7)])
def test_a_rejection_is_undone_if_an_honest_validator_finds_the_mean_worse(worse_for, accepted):
    """JOINT-9: then neither the restored update nor one that waited for the second pass is distrusted."""
    chain = start(7)
    chain.assess({0: -100.0, 1: -40.0})
    chain.assess(by=range(worse_for), mean=0.9375)
    chain.assess()
    block = chain.commit()
    assert (len(block.accepted), len(block.body.passes)) == (accepted, 2)
    assert {item.weight for item in block.accepted} == {WEIGHT_ONE // accepted}
    assert (chain.trust(0) >= DISTRUSTED_BELOW, chain.trust(1) >= DISTRUSTED_BELOW) == (accepted == 7, True)


def test_fewer_than_half_of_the_established_trainers_are_left_out():
    """JOINT-1, JOINT-9: over both passes, and together with the distrusted ones."""
    chain = start()
    chain.assess({0: HARMFUL})
    chain.assess({1: HARMFUL, 2: 1.5 * HARMFUL})
    assert list_reasons(finish(chain)) == ["LOW_SCORE", "ACCEPTED", "LOW_SCORE", "ACCEPTED", "ACCEPTED"]
    block = play(chain, dict.fromkeys(range(3), HARMFUL))
    assert sorted(list_reasons(block)[:3]) == ["ACCEPTED", "LOW_TRUST", "LOW_TRUST"]
    assert len(block.accepted) == 3


def test_a_crowd_of_newcomers_defines_nothing_and_can_be_rejected_as_a_whole():
    """JOINT-7, JOINT-9, TRUST-23."""
    chain = Chain(params=build_joint_params(mode="open"))
    crowd = [identity("newcomer", number) for number in range(6)]
    for one in crowd:
        chain.join(one)
    assert DISTRUSTED_BELOW < chain.trust(crowd[0]) == INITIAL_TRUST // 2
    chain.fix_updates(*(chain.update(one, norm=10**6) for one in crowd), *map(chain.update, range(3)))
    assert all(item.weight and item.clip < FACTOR_ONE for item in chain.state.scoring.body.decisions[:6])
    assert list_reasons(finish(chain, {-1: HARMFUL})) == ["LOW_SCORE"] * 6 + ["ACCEPTED"] * 3


def test_a_mean_that_overshoots_costs_no_trainer_its_trust():
    """JOINT-8."""
    chain = start()
    assert len(finish(chain, dict.fromkeys(range(5), -0.25)).accepted) == 5
    assert min(map(chain.trust, range(5))) >= INITIAL_TRUST


@pytest.mark.parametrize(
    ("lone_validator", "score", "reason"),
    [("protects", -0.25, "ACCEPTED"), ("outvoted", -0.25, "LOW_SCORE"), ("protects", HARMFUL, "LOW_SCORE")],
)
def test_one_validator_protects_an_update_that_does_no_great_harm(lone_validator, score, reason):
    """JOINT-8."""
    chain = start(lone_validator=lone_validator)
    chain.assess({0: 1.0}, by=[3])
    assert list_reasons(finish(chain, {0: score}))[0] == reason
    assert (chain.trust(0) >= INITIAL_TRUST) == (reason == "ACCEPTED")


def test_one_validator_protects_nothing_if_the_mean_is_a_regression():
    """JOINT-8, JOINT-11."""
    chain = start()
    chain.assess({0: 1.0}, by=[3], mean=0.0)
    chain.assess({0: -0.25}, mean=2.0)
    assert list_reasons(finish(chain))[0] == "LOW_SCORE"


def test_one_validator_rejects_nothing():
    """JOINT-6, JOINT-11."""
    chain = start()
    chain.assess({0: -1e30}, by=[3], parent=-1e30, model=1e30)
    block = finish(chain)
    assert (len(block.accepted), block.header.backstop) == (5, Backstop.NONE)
    assert chain.trust(0) >= INITIAL_TRUST


def test_a_small_deficit_in_every_round_costs_weight_but_never_all_of_it():
    """JOINT-8, TRUST-20."""
    chain = start()
    scores = {0: -0.25, 1: 0.125, 2: 0.25, 3: 0.5, 4: 1.0}
    finish(chain, scores)
    assert [len(play(chain, scores).accepted) for _ in range(4)] == [5] * 4
    assert chain.trust(0) == DISTRUSTED_BELOW


def test_a_full_tolerance_rejects_nothing():
    """JOINT-8."""
    assert len(finish(start(accept_tolerance=1_000_000), {0: -1e6}).accepted) == 5


def test_a_distrusted_trainer_is_scored_without_weight_and_can_return():
    """JOINT-1, JOINT-3, JOINT-8, TRUST-22."""
    chain = start(liveness_rounds=1)
    finish(chain, {0: HARMFUL})
    for _ in range(3):
        block = play(chain, {0: HARMFUL})
        assert (block.rejected[0].reason, block.rejected[0].weight, len(block.body.passes)) == (Reason.LOW_TRUST, 0, 1)
        assert block.body.passes[0].probes[0] > 0
        assert chain.trainers[0].public_key in get_active_trainers(chain.state)
    assert chain.trust(0) == chain.state.params.trust.floor
    assert [len(play(chain).accepted) for _ in range(8)] == [4] * 6 + [5] * 2


@pytest.mark.parametrize(
    ("given", "mark", "costs"),
    [
        ((Mark.REPLAY,), Mark.NONE, False),
        ((Mark.REPLAY, Mark.COPY), Mark.NONE, False),
        ((Mark.COPY, Mark.COPY), Mark.COPY, False),
        ((Mark.COPY, Mark.COPY, Mark.REPLAY, Mark.REPLAY), Mark.REPLAY, True),
    ],
)
def test_a_mark_needs_an_honest_validator_and_a_useful_copy_costs_no_trust(given, mark, costs):
    """JOINT-10: also if a second pass follows."""
    chain = start()
    for validator, own in enumerate(given):
        chain.assess({4: HARMFUL}, {0: own}, by=[validator])
    finish(chain, {4: HARMFUL})
    assert (get_decision(chain, 0).mark, get_decision(chain, 0).weight) == (mark, WEIGHT_ONE // 4)
    assert (chain.trust(0) < INITIAL_TRUST) == costs


def test_a_copy_that_raises_the_loss_costs_trust_although_it_is_within_the_tolerance():
    """JOINT-10."""
    chain = start()
    chain.assess(dict.fromkeys(range(5), -0.25), {1: Mark.COPY})
    assert len(chain.commit().accepted) == 5
    assert chain.trust(1) < INITIAL_TRUST <= chain.trust(0)


@pytest.mark.parametrize(
    ("optimizer", "refused", "backstop", "clip"),
    [
        (NESTEROV, 1, Backstop.PLAIN_STEP, FACTOR_ONE),
        (NESTEROV, 2, Backstop.SHORT_STEP, FACTOR_ONE // 4),
        (NESTEROV, 3, Backstop.NO_STEP, None),
        (SIMPLE.optimizer, 1, Backstop.SHORT_STEP, FACTOR_ONE // 4),
        (SIMPLE.optimizer, 2, Backstop.NO_STEP, None),
    ],
)
def test_the_backstop_tries_ever_shorter_steps(optimizer, refused, backstop, clip):
    """JOINT-11, AGG-45: although one validator finds every model perfect."""
    chain = start(optimizer=optimizer)
    for _ in range(refused):
        chain.assess(by=[3], model=0.0)
        chain.assess(model=1.25)
    block = finish(chain)
    assert (block.header.backstop, block.header.restart) == (backstop, True)
    if clip is None:
        assert {(item.reason, item.weight, item.share) for item in block.body.decisions} == {(Reason.BACKSTOP, 0, 0)}
    else:
        assert [item.clip for item in block.accepted] == [clip] * 5
    assert chain.trust(0) >= INITIAL_TRUST


@pytest.mark.parametrize(
    ("optimizer", "model", "backstop"),
    [
        (NESTEROV, 0.5625, Backstop.NONE),
        (NESTEROV, 0.625, Backstop.PLAIN_STEP),
        (SIMPLE.optimizer, 0.625, Backstop.NONE),
    ],
)
def test_an_optimiser_that_overshoots_the_mean_starts_again(optimizer, model, backstop):
    """JOINT-11: although the model is better than its parent."""
    chain = start(optimizer=optimizer)
    chain.assess(mean=0.5, model=model)
    assert finish(chain).header.backstop is backstop


def test_the_last_pass_that_scores_rejects_every_harmful_update():
    """JOINT-9: attackers cannot stagger their harm so that one is left."""
    scores = {0: -50.0, 1: -15.0, 2: -5.0}
    assert list_reasons(finish(start(10), scores)).count("LOW_SCORE") == 3


def test_trainers_that_miss_a_round_count_for_the_median_norm():
    """JOINT-2: three of ten that skip training are half of a barrierless round."""
    chain = Chain(trainers=10, params=build_joint_params("bap", majority_ratio_ppm=600_000))
    for members, tiny in ((range(4, 10), ()), (range(6), range(3))):
        chain.fix_updates(*(chain.update(chain.trainers[at], norm=1 if at in tiny else 10**6) for at in members))
        block = finish(chain)
    assert [item.clip for item in block.accepted] == [FACTOR_ONE] * 6


def test_the_longest_round_has_as_many_passes_as_clients_accept():
    """JOINT-3."""
    chain = start(optimizer=NESTEROV)
    chain.assess({0: HARMFUL})
    chain.assess({1: HARMFUL})
    while chain.state.scoring is not None:
        chain.assess(model=9.0)
    assert len(chain.commit().body.passes) == MAX_PASSES


@pytest.mark.parametrize(
    ("parent", "model", "limit_ppm", "is_stopped"),
    [
        (0.5, 0.625, 200_000, False),
        (0.625, 0.75, 200_000, True),  # small steps back do not add up
        (0.875, 0.875, 200_000, False),  # a chain above the limit can recover
        (0.5, 1e30, 0, False),
    ],
)
def test_the_backstop_compares_with_the_best_model_so_far(parent, model, limit_ppm, is_stopped):
    """JOINT-11."""
    chain = start(max_regression_ppm=limit_ppm)
    finish(chain)
    chain.fix_updates()
    chain.assess(parent=0.5, mean=0.5)
    chain.commit()
    chain.fix_updates()
    chain.assess(parent=parent, mean=model)
    assert chain.state.core.loss_history == LossHistory(encode_loss(1.0), encode_loss(0.5))
    assert (chain.state.closed is None) == is_stopped


def test_a_node_that_starts_from_a_checkpoint_reaches_the_same_state():
    """CHAIN-20, JOINT-5, JOINT-11: with the absent validators and the best loss, up to the middle of a pass."""
    chain = start()
    chain.assess({0: HARMFUL}, by=range(3))
    chain.expire()
    finish(chain)
    play(chain)
    chain.fix_updates()
    chain.assess(model=9.0)
    chain.assess(by=[0])
    keeper = CheckpointKeeper()
    for offset, step in enumerate(fold_log(build_initial_state(chain.genesis), chain.log), start=1):
        keeper.take(step, offset)
    for checkpoint in (keeper.newest, keeper.last):
        *_, last = fold_log(resume(chain.genesis, checkpoint), chain.log[checkpoint.offset :])
        assert fingerprint(last.after) == fingerprint(chain.state)
