"""The scoring phase of a round, played through real records (spec/JOINT.md).

Unless a test says otherwise, a usual update has the score 0.1, and the noise level is a tenth of its effect. So x
times this score has the evidence (10 x + t) / 11 at the trust t (JOINT-7).
"""

from dataclasses import replace

import pytest

from flobc.errors import UsageError
from flobc.protocol.blocks import FACTOR_ONE, Backstop, Block, Decision, Reason, find_body_defect
from flobc.protocol.consensus.state import build_initial_state, get_active_trainers
from flobc.protocol.consensus.state_machine import MAX_RECORD_BYTES, fold_log
from flobc.protocol.joint_scoring import MAX_PASSES, compute_limit, encode_loss
from flobc.protocol.messages import (
    Assessment,
    BaseReport,
    Fault,
    Measurement,
    OptimizerState,
    ScoringTimeout,
    Seal,
    encode_record,
    sign,
)
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import MAX_JOINT_TRAINERS, ScoringParams
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import Assess, Publish, RunTimer
from flobc.protocol.roles.log_checkpoint import CheckpointKeeper, resume
from flobc.protocol.trust import INITIAL_TRUST, WEIGHT_ONE
from tests.support.dialogue import Chain, build_joint_params, build_params, digest, fingerprint, identity
from tests.support.settings import SIMPLE

HARMFUL = -1.0
"""Ten times as far from 0 as the score of a useful update."""
REFUSED = 9.0
"""A loss to which validators object. The parent's loss is 1."""
TOLERANCE = PPM // 11
AFTER_HELP = INITIAL_TRUST + 10 * PPM // 11 + TOLERANCE
"""The trust after one usual update."""
AFTER_HARM = INITIAL_TRUST - 3 * PPM + TOLERANCE
"""The trust after one update with the lowest gain."""
NESTEROV = replace(SIMPLE.optimizer, name="nesterov")


def start(trainers: int = 5, scheme: str = "bsp", validators: int = 4, **changes) -> Chain:
    """A chain in the first pass of its first round, with one update of each trainer."""
    chain = Chain(trainers=trainers, validators=validators, params=build_joint_params(scheme, **changes))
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
    signer = chain.validators[validator]
    chain.send(chain.evidence(*(sign(Seal(chain.state.chain, signer.public_key, 1, digest(n)), signer) for n in "ab")))


@pytest.mark.parametrize("scheme", ["bsp", "ssp", "bap"])
def test_an_honest_round_takes_one_pass_and_costs_no_trust(scheme):
    """JOINT-1, JOINT-3, JOINT-10."""
    chain = start(4, scheme, majority_ratio_ppm=1_000_000)
    assert chain.state.closed is None
    assert chain.state.scoring.current.weights == (WEIGHT_ONE // 4,) * 4
    chain.assess({0: 0.25, 1: 0.5, 2: 0.1875, 3: 0.25})
    block = chain.commit()
    assert (len(block.body.passes), block.header.backstop) == (1, Backstop.NONE)
    assert [(item.score, item.weight) for item in block.accepted] == [
        (score, WEIGHT_ONE // 4) for score in (250_000, 500_000, 187_500, 250_000)
    ]
    assert [vote.score for vote in block.body.votes[1].votes] == [500_000] * 4
    assert min(map(chain.trust, range(4))) >= INITIAL_TRUST


def test_invalid_body_with_other_losses():
    """JOINT-10, CHAIN-7."""
    block = finish(start())
    assert find_body_defect(block.header, block.body) is None
    fewer = replace(block.body.passes[0], measurements=dict(list(block.body.passes[0].measurements.items())[1:]))
    for passes in ((), (fewer,)):
        assert find_body_defect(block.header, replace(block.body, passes=passes))[0] == "CHAIN-7"


def test_votes_find_faults_but_reject_nothing_for_a_score():
    """JOINT-1, JOINT-3: a faulty update is not scored."""
    chain = Chain(trainers=2, params=build_joint_params())
    chain.faults(chain.update(0), *[Fault.NON_FINITE] * 3)
    chain.votes(chain.update(1), *[-900_000] * 3)
    assert chain.state.scoring.body.scored == [1]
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


def test_a_trainer_that_is_convicted_in_the_first_pass_loses_its_weight_in_this_block():
    """JOINT-1, JOINT-2, CHAIN-12."""
    chain = start()
    chain.send(chain.evidence(chain.update(0), chain.update(0, norm=7)))
    block = finish(chain)
    assert (list_reasons(block), len(block.body.evidence)) == (["LOW_TRUST"] + ["ACCEPTED"] * 4, 1)
    assert chain.trust(0) == 0


def test_a_conviction_or_a_join_in_a_later_pass_changes_no_weight():
    """JOINT-1, JOINT-2, CHAIN-12: the weights of this round are already fixed."""
    chain = start(mode="open")
    chain.assess({4: HARMFUL})
    chain.send(chain.evidence(chain.update(0), chain.update(0, norm=7)))
    chain.join(identity("newcomer"))
    assert [item.weight for item in finish(chain).accepted] == [WEIGHT_ONE // 4] * 4
    assert [chain.trust(at) for at in (0, 1, 4, identity("newcomer"))] == [0, AFTER_HELP, AFTER_HARM, PPM // 2]


@pytest.mark.parametrize("scoring", ["joint", "none"])
def test_a_long_update_is_shortened_to_a_multiple_of_the_median(scoring):
    """AGG-W10."""
    chain = Chain(trainers=4, params=build_params("bsp", scoring=scoring, norm_factor_ppm=4_000_000))
    chain.fix_updates(*(chain.update(at, norm=norm) for at, norm in enumerate((900, 1000, 4000, 16_000))))
    block = finish(chain)
    assert [item.clip for item in block.accepted] == [FACTOR_ONE] * 3 + [FACTOR_ONE // 4]


INFINITE = 0x7F800000
NOT_A_NUMBER = 0xFFC00000


@pytest.mark.parametrize(
    ("rule", "spoil"),
    [
        ("JOINT-5", lambda one: replace(one, height=2)),
        ("JOINT-5", lambda one: replace(one, subject=bytes(32))),
        *(
            ("JOINT-4", lambda one, changes=changes: replace(one, measurement=replace(one.measurement, **changes)))
            for changes in (
                {"scores": (0,) * 3},
                {"scores": (0,) * 5},
                {"novelties": (0,) * 3},
                {"scores": (0, 0, 0, 1_000_001)},
                {"novelties": (0, 0, 0, -1_000_001)},
                {"parent": INFINITE},
                {"model": NOT_A_NUMBER},
                {"constant": INFINITE},
                {"constant": NOT_A_NUMBER},
                {"filled_losses": (0,)},
                {"filled_losses": (0,) * 3},
                {"filled_losses": (INFINITE, 0)},
                {"filled_losses": (0, NOT_A_NUMBER)},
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
    late = chain.build_assessment(3)
    stranger = identity("stranger")
    with chain.refuses("JOINT-4"):
        chain.assess(by=[0], model=0.5)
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
    largest = Assessment(
        bytes(32), bytes(32), 1, bytes(32), Measurement(0, 0, many, many, filled_losses=(0, 0)), BaseReport(0, 0, 0)
    )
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
    chain.assess(by=range(2), model=REFUSED)
    with chain.refuses("JOINT-5"):
        chain.timeout(0)

    chain.assess(by=[2], model=REFUSED)
    first_timeout = chain.timeout(0)
    for wrong in ({"validator": 0}, {"validator": 1, "height": 2}):
        with chain.refuses("JOINT-5"):
            chain.timeout(**wrong)
    for step in (0, 1):
        with chain.refuses("ROUND-17"):
            chain.timeout(1, step=step)

    chain.assess(by=[3], model=REFUSED)
    chain.assess(by=range(3))
    assert chain.state.scoring.timeouts == ()
    with chain.refuses("JOINT-5"):
        chain.send(first_timeout)

    mute(chain, 0)
    with chain.refuses("JOINT-5"):
        chain.timeout(0)


@pytest.mark.parametrize("trainers", [(1, 0, 2), (0, 1, 3)], ids=["order", "updates"])
def test_records_of_a_pass_count_for_no_other_updates_on_another_log(trainers):
    """JOINT-4, JOINT-5: scores count by position, so the broker could give an attacker's to an honest trainer."""
    chain, other = (Chain(trainers=4, params=build_joint_params()) for _ in range(2))
    chain.fix_updates(*map(chain.update, (0, 1, 2)))
    other.fix_updates(*map(other.update, trainers))
    chain.assess({0: HARMFUL}, by=range(3))
    other.assess(by=range(3))

    timeout = chain.timeout(0)
    assessment = chain.say(chain.build_assessment(3), chain.validators[3])
    for record in (timeout, assessment):
        with other.refuses("JOINT-5"):
            other.send(record)


def test_an_assessment_counts_for_no_other_pass_of_its_round():
    """JOINT-4."""
    chain = start()
    chain.assess(model=REFUSED)
    with chain.refuses("JOINT-5"):
        chain.send(chain.log[-1])


def test_a_validator_assesses_once_and_runs_its_timer_only_after_a_quorum():
    """JOINT-4, JOINT-5."""
    chain = start(round_timeout_ms=5_000)
    own = chain.build_assessment(0)
    key = chain.validators[0].public_key
    role = rules.ValidatorRole(key)
    assert isinstance(rules.get_first_duties(role, chain.state)[0], Assess)
    role = rules.on_assessed(role, chain.state, own.subject, own.measurement)
    role = rules.on_assessed(role, chain.state, bytes(32), Measurement(0, 0))
    assert rules.get_first_duties(role, chain.state)[0] == Publish(own)
    chain.assess(by=range(2))
    assert not any(isinstance(duty, Assess | Publish) for duty in rules.get_first_duties(role, chain.state))
    assert rules.get_last_duties(role, chain.state) == []
    chain.assess(by=[2])
    timeout = ScoringTimeout(chain.state.chain, key, 1, own.subject)
    assert rules.get_last_duties(role, chain.state) == [RunTimer(timeout, 500)]
    role = rules.on_timer_expired(role, timeout)
    assert rules.get_last_duties(role, chain.state) == [Publish(timeout)]
    chain.timeout(0)
    assert rules.get_last_duties(role, chain.state) == []


def test_trainers_that_miss_a_round_count_for_the_median_norm():
    """AGG-W10: three of ten that skip training are half of a barrierless round."""
    chain = Chain(trainers=10, params=build_joint_params("bap", majority_ratio_ppm=600_000))
    for members, tiny in ((range(4, 10), ()), (range(6), range(3))):
        chain.fix_updates(*(chain.update(chain.trainers[at], norm=1 if at in tiny else 10**6) for at in members))
        block = finish(chain)
    assert [item.clip for item in block.accepted] == [FACTOR_ONE] * 6


def test_a_harmful_trainer_loses_its_weight_in_the_same_round():
    """JOINT-2, JOINT-10, TRUST-20, AGG-W3: it costs a second pass only once, and does not shorten the step."""
    chain = start(min_total_weight_ppm=1_000_000)
    first = finish(chain, {4: HARMFUL})
    assert (get_decision(chain, 4).score, chain.trust(4)) == (-1_000_000, AFTER_HARM)
    second = play(chain, {4: HARMFUL})

    without_it = (WEIGHT_ONE // 4,) * 4 + (0,)
    assert [item.weights for item in first.body.passes] == [(WEIGHT_ONE // 5,) * 5, without_it]
    assert [item.weights for item in second.body.passes] == [without_it]
    assert list_reasons(first) == list_reasons(second) == ["ACCEPTED"] * 4 + ["LOW_TRUST"]
    assert chain.trust(4) == -2 * PPM


@pytest.mark.parametrize(
    ("score", "trust", "weights"), [(-0.070, 5 / 11, [1 / 5]), (-0.072, 4.8 / 11, [1 / 5, 4.8 / 48.8])]
)
def test_a_second_pass_follows_only_if_a_weight_halves(score, trust, weights):
    """JOINT-2: beside four trainers with full trust, a weight halves at the trust 4/9."""
    chain = start()
    block = finish(chain, {0: score})
    assert [item.weights[0] / WEIGHT_ONE for item in block.body.passes] == pytest.approx(weights, abs=1e-5)
    assert block.accepted[0].weight == block.body.passes[-1].weights[0]
    assert chain.trust(0) / PPM == pytest.approx(trust, abs=1e-5)


def test_no_trust_rises_within_a_round():
    """JOINT-2: although the round is weighed again, and leaves both trainers with more than full trust."""
    chain = start(7)
    finish(chain, {0: -0.119999, 1: -0.065})
    block = play(chain, {0: 1.0, 2: HARMFUL})
    shares = [weight / WEIGHT_ONE for weight in block.body.passes[1].weights]
    assert shares == pytest.approx([0, 1 / 9, 0, *[2 / 9] * 4], abs=1e-5)
    assert min(chain.trust(0), chain.trust(1)) >= INITIAL_TRUST


@pytest.mark.parametrize("policy", ["flobc", "none"])
def test_only_penalty_acts_within_the_round(policy):
    """JOINT-2."""
    block = finish(start(policy=policy), {0: HARMFUL})
    assert [item.weights for item in block.body.passes] == [(WEIGHT_ONE // 5,) * 5]


def test_a_model_that_is_weighed_again_is_not_judged():
    """JOINT-2, JOINT-9: the attacker that spoils the first model does not shorten the others' step."""
    chain = start(optimizer=NESTEROV)
    chain.assess({0: HARMFUL}, model=REFUSED)
    assert chain.state.core.backoff == 0
    block = finish(chain)
    assert [item.backstop for item in block.body.passes] == [Backstop.NONE] * 2
    assert [item.clip for item in block.accepted] == [FACTOR_ONE] * 4


def test_weighing_again_keeps_a_short_step_as_short_as_it_was():
    """JOINT-2, JOINT-9."""
    chain = start()
    chain.assess(model=REFUSED)
    chain.assess(model=1.005)  # within the limit, but risen, so the backoff stays
    chain.commit()
    block = play(chain, {0: HARMFUL})
    assert [item.backstop for item in block.body.passes] == [Backstop.SHORT_STEP] * 2
    assert [item.clip for item in block.accepted] == [FACTOR_ONE // 2] * 4


def test_a_round_that_is_weighed_again_has_at_most_four_passes():
    """JOINT-2, JOINT-9, TRUST-20: and a round without a step gives evidence too."""
    chain = start(optimizer=NESTEROV)
    while chain.state.scoring is not None:
        chain.assess({0: HARMFUL}, model=REFUSED)
    block = chain.commit()
    assert [item.backstop.name for item in block.body.passes] == ["NONE", "NONE", "PLAIN_STEP", "SHORT_STEP"]
    assert [item.weights[0] for item in block.body.passes] == [WEIGHT_ONE // 5, 0, 0, 0]
    assert list_reasons(block) == ["LOW_TRUST"] + ["BACKSTOP"] * 4
    assert (chain.state.core.backoff, chain.trust(0), chain.trust(1)) == (3, AFTER_HARM, AFTER_HELP)


def test_too_few_updates_are_left_after_weighing_again():
    """JOINT-2, ROUND-19: the evidence counts all the same."""
    chain = start(min_updates=5)
    assert list_reasons(finish(chain, {0: HARMFUL})) == ["LOW_TRUST"] + ["TOO_FEW"] * 4
    assert (chain.trust(0), chain.trust(1)) == (AFTER_HARM, AFTER_HELP)


def test_trust_too_small_for_a_weight_still_follows_the_evidence():
    """JOINT-2, TRUST-12: the weight rounds to 0, and the update stays accepted."""
    chain = start(20)
    finish(chain, {0: -0.119999})
    assert (get_decision(chain, 0).reason, get_decision(chain, 0).weight) == (Reason.ACCEPTED, 0)
    assert chain.trust(0) == 9
    play(chain)
    assert chain.trust(0) > INITIAL_TRUST


def test_only_the_first_pass_gives_evidence():
    """JOINT-2, JOINT-6: later scores neither make up for it nor change a weight."""
    chain = start()
    chain.assess({0: HARMFUL})
    chain.assess({0: 1.0, 1: HARMFUL}, model=REFUSED)
    block = finish(chain, {0: 1.0, 1: HARMFUL})
    assert [item.weights[:2] for item in block.body.passes[1:]] == [(0, WEIGHT_ONE // 4)] * 2
    assert (chain.trust(0), chain.trust(1)) == (AFTER_HARM, AFTER_HELP)


@pytest.mark.parametrize(
    ("parent", "noise_level", "tolerance"),
    [(1.0, 10_000_000, 90_909), (0.5, 16_250_000, 166_666), (0.25, 41_640_600, 405_680), (9.0, 10_000_000, 90_909)],
)
def test_the_progress_raises_the_noise_level_and_the_tolerance(parent, noise_level, tolerance):
    """JOINT-6, JOINT-7: it is (0.1 + p^4) * 10^8. Neither one validator's claims nor filled losses change anything."""
    chain = start()
    chain.assess(dict.fromkeys(range(5), 1.0), by=[3], parent=0.0, model=0.0)
    chain.assess({0: 0.0}, parent=parent, model=parent, filled_losses=(0.25, 0.25))
    chain.commit()
    assert chain.state.core.noise_level == noise_level
    assert chain.trust(0) == INITIAL_TRUST + tolerance


def test_overfitting_does_not_lower_the_noise_level():
    """JOINT-6: the loss rises again after the model has fitted, while Adam's updates stay as long as they were."""
    chain = start()
    for loss in (0.25, 0.5):
        chain.assess(parent=loss, model=loss)
        chain.commit()
        assert chain.state.core.noise_level == 41_640_600
        chain.fix_updates(*map(chain.update, range(5)))


def test_the_noise_level_only_rises():
    """JOINT-6."""
    chain = Chain(params=build_joint_params())
    levels = []
    for score in (0.1, 0.01, 0.2):
        play(chain, dict.fromkeys(range(3), score))
        levels.append(chain.state.core.noise_level)
    assert levels == [10**7, 10**7, 2 * 10**7]


def test_a_round_of_only_attackers_raises_the_noise_level_no_further_than_the_noise_norm():
    """JOINT-6, AGG-W10: their shortened updates have 4 times the usual length, which would give 4 * 10^8."""
    chain = Chain(trainers=9, params=build_joint_params("bap", majority_ratio_ppm=300_000))
    for first in (0, 3, 6):
        chain.fix_updates(*map(chain.update, range(first, first + 3)))
        finish(chain)
    chain.fix_updates(*(chain.update(at, norm=10**6) for at in range(3)))
    assert len(finish(chain, dict.fromkeys(range(3), 1.0)).accepted) == 3
    assert (chain.state.core.noise_norm, chain.state.core.noise_level) == (100, 10**8)


@pytest.mark.parametrize(("norm", "accepted"), [(1000, 4), (5, 5)])
def test_the_lowest_score_costs_no_weight_once_all_updates_have_vanished(norm, accepted):
    """JOINT-7: the harm of the short update is 5 * 10^6, below the noise level of the first round."""
    chain = start()
    finish(chain)
    for _ in range(3):
        chain.fix_updates(*(chain.update(at, norm=norm) for at in range(5)))
        block = finish(chain, {0: HARMFUL})
    assert [item.weight for item in block.accepted] == [WEIGHT_ONE // accepted] * accepted


def test_the_bound_on_lengths_does_not_vanish_with_the_updates():
    """AGG-W10: it stays at 4 times a tenth of the largest median."""
    chain = start()
    finish(chain)
    for _ in range(2):
        chain.fix_updates(*(chain.update(at, norm=norm) for at, norm in enumerate((1, 1, 1, 400, 1600))))
        assert [item.clip for item in finish(chain).accepted] == [FACTOR_ONE] * 4 + [FACTOR_ONE // 4]
        assert chain.state.core.noise_norm == 100


def test_the_first_trainer_to_arrive_sets_neither_noise_norm_nor_noise_level():
    """AGG-W10, JOINT-6."""
    chain = Chain(params=build_joint_params("bap", majority_ratio_ppm=300_000))
    chain.fix_updates(chain.update(0, norm=10**9))
    finish(chain)
    assert (chain.state.core.noise_norm, chain.state.core.noise_level) == (0, 0)
    chain.fix_updates(chain.update(1))
    finish(chain)
    assert chain.state.core.noise_norm == 100


@pytest.mark.parametrize(("score", "trust", "accepted"), [(-0.005, 12 / 11, 5), (-0.04, 1 / 3, 5), (-0.06, -2, 4)])
def test_lasting_harm_costs_weight_by_its_size(score, trust, accepted):
    """JOINT-7, TRUST-20: trust between 0 and 1 settles at (11 + 20 x) / 9."""
    chain = Chain(trainers=5, validators=1, params=build_joint_params())
    for _ in range(14):
        last = play(chain, {0: score})
    assert chain.trust(0) / PPM == pytest.approx(trust, abs=0.001)
    assert len(last.accepted) == accepted


def test_a_heavy_and_long_update_without_harm_costs_no_trust():
    """JOINT-7: a large site's gains stay near 0 once the model has enough of its kind of data."""
    chain = Chain(trainers=5, params=build_joint_params(weight_by="claims", norm_factor_ppm=2 * PPM))
    others = [chain.update(at, num_examples=100, norm=1_000) for at in range(1, 5)]
    chain.fix_updates(chain.update(0, num_examples=400, norm=2_000), *others)
    finish(chain, {0: 0.0})
    assert chain.trust(0) == INITIAL_TRUST + TOLERANCE


def test_a_score_that_changes_its_sign_costs_no_weight():
    """JOINT-7, TRUST-20."""
    chain = start()
    finish(chain)
    for score in (0.2, -0.05) * 3:
        assert {item.weight for item in play(chain, {0: score}).accepted} == {WEIGHT_ONE // 5}


def test_short_useful_updates_do_not_pay_for_long_harmful_ones():
    """JOINT-6: an effect is the score times the length. The trust goes from 2 over 1.59, 0.48 and 0.78."""
    chain = start()
    finish(chain)
    for norm, score in ((1, 1.0), (10**6, -0.1)) * 2:
        chain.fix_updates(*(chain.update(at, norm=norm if at == 0 else 10**6) for at in range(5)))
        finish(chain, {0: score})
    assert chain.trust(0) == pytest.approx(53_020, abs=50)


def test_a_crowd_of_newcomers_defines_nothing_and_can_be_rejected_as_a_whole():
    """JOINT-6, TRUST-23."""
    chain = Chain(params=build_joint_params(mode="open"))
    crowd = [identity("newcomer", number) for number in range(6)]
    for one in crowd:
        chain.join(one)
    assert chain.trust(crowd[0]) == INITIAL_TRUST // 2
    chain.fix_updates(*(chain.update(one, norm=10**6) for one in crowd), *map(chain.update, range(3)))
    assert all(item.weight and item.clip < FACTOR_ONE for item in chain.state.scoring.body.decisions[:6])
    assert list_reasons(finish(chain, {-1: HARMFUL})) == ["LOW_TRUST"] * 6 + ["ACCEPTED"] * 3


def test_a_third_of_the_trainers_do_not_excuse_each_other_in_a_small_round():
    """JOINT-6: they are three of its five updates."""
    chain = Chain(trainers=9, params=build_joint_params("bap", majority_ratio_ppm=550_000))
    chain.fix_updates(*map(chain.update, range(5)))
    finish(chain, dict.fromkeys(range(3), -0.5))
    assert [chain.trust(at) < INITIAL_TRUST for at in range(5)] == [True] * 3 + [False] * 2


def test_trouble_that_all_share_costs_no_trainer_its_trust():
    """JOINT-6: as with a learning rate that is too high."""
    chain = start()
    assert len(finish(chain, dict.fromkeys(range(5), -0.25)).accepted) == 5
    assert set(map(chain.trust, range(5))) == {INITIAL_TRUST + TOLERANCE}


@pytest.mark.parametrize(
    ("validators", "approving", "trust"),
    [
        (2, 1, 240_908),
        (3, 1, AFTER_HARM),
        (3, 2, AFTER_HELP),
        (4, 1, AFTER_HARM),
        (4, 2, 240_908),
        (4, 3, AFTER_HELP),
        (6, 2, AFTER_HARM),
        (6, 3, 240_908),
        (7, 5, AFTER_HELP),
    ],
)
def test_evidence_is_the_mean_gain_without_the_highest_and_the_lowest_third(validators, approving, trust):
    """JOINT-7: the gains are 10/11 and -3. An even split gives their mean -23/22, and tolerates 43/22 / 5 / 2."""
    chain = start(validators=validators)
    chain.assess(by=range(approving))
    finish(chain, {0: HARMFUL})
    assert chain.trust(0) == trust


def test_one_validator_protects_no_update():
    """JOINT-7: although it gives the highest score, and the model fits everybody's data."""
    chain = start()
    chain.assess({0: 1.0}, by=[3], parent=0.0, model=0.0)
    chain.assess({0: HARMFUL}, parent=0.25, model=0.25)
    assert list_reasons(finish(chain))[0] == "LOW_TRUST"
    assert chain.trust(0) == INITIAL_TRUST - 3 * PPM + 405_680  # the tolerance at a progress of 3/4


APPROVALS = [(2, 0, False), (2, 1, True), (3, 1, False), (3, 2, True), (4, 2, True), (6, 2, False), (6, 3, True)]


@pytest.mark.parametrize(("validators", "approving", "is_enough"), APPROVALS)
def test_a_blocks_score_needs_more_than_a_third_of_the_validators(validators, approving, is_enough):
    """JOINT-10: one of three sites does not approve itself."""
    chain = start(validators=validators)
    chain.assess(by=range(approving))
    finish(chain, {0: -0.001})
    assert (get_decision(chain, 0).score > 0) == is_enough


@pytest.mark.parametrize(("validators", "approving", "is_enough"), APPROVALS)
def test_a_step_needs_more_than_a_third_of_the_validators(validators, approving, is_enough):
    """JOINT-8."""
    chain = start(validators=validators)
    chain.assess(by=range(approving))
    chain.assess(model=REFUSED)
    assert finish(chain).header.backstop is (Backstop.NONE if is_enough else Backstop.SHORT_STEP)


def test_the_share_of_a_liar_that_is_left_out_does_not_pass_to_its_accomplice():
    """AGG-W2, AGG-W3: each of the two claims counts as 100 examples."""
    chain = Chain(trainers=6, params=build_joint_params(weight_by="examples"))
    for _ in range(3):
        chain.fix_updates(*(chain.update(at, num_examples=10**6 if at < 2 else 100) for at in range(6)))
        block = finish(chain, {0: HARMFUL})
    assert block.body.passes[0].weights[:2] == (0, WEIGHT_ONE // 5)


def test_one_validator_rejects_nothing():
    """JOINT-7, JOINT-8."""
    chain = start()
    chain.assess({0: HARMFUL}, by=[3], parent=-1e30, model=1e30)
    block = finish(chain)
    assert (len(block.accepted), block.header.backstop, len(block.body.passes)) == (5, Backstop.NONE, 1)
    assert chain.trust(0) >= INITIAL_TRUST


def test_a_distrusted_trainer_is_scored_without_weight_and_can_return():
    """JOINT-2, JOINT-3, TRUST-20."""
    chain = start(liveness_rounds=1)
    finish(chain, {0: HARMFUL})
    play(chain, {0: HARMFUL})
    for _ in range(3):
        block = play(chain, {0: HARMFUL})
        assert (block.rejected[0].reason, block.rejected[0].weight, len(block.body.passes)) == (Reason.LOW_TRUST, 0, 1)
        assert chain.trainers[0].public_key in get_active_trainers(chain.state)
    play(chain, {0: 0.0})
    assert chain.trust(0) == -2 * PPM, "an idle update brings no trust back"
    assert len(play(chain, {0: 1.0}).accepted) == 4
    assert chain.trust(0) == -PPM, "the best update brings back no more than a usual one"
    assert [len(play(chain).accepted) for _ in range(3)] == [4, 4, 5]


def test_a_chain_whose_trainers_are_all_distrusted_continues():
    """JOINT-2, TRUST-21."""
    chain = Chain(trainers=1, params=build_joint_params())
    chain.faults(chain.update(0), *[Fault.NON_FINITE] * 3)
    chain.commit()
    assert [list_reasons(play(chain)) for _ in range(2)] == [["LOW_TRUST"], ["ACCEPTED"]]


@pytest.mark.parametrize(
    ("optimizer", "refused", "backstop", "clip"),
    [
        (NESTEROV, 1, Backstop.PLAIN_STEP, FACTOR_ONE),
        (NESTEROV, 2, Backstop.SHORT_STEP, FACTOR_ONE // 2),
        (NESTEROV, 3, Backstop.SHORT_STEP, FACTOR_ONE // 8),
        (NESTEROV, 4, Backstop.NO_STEP, None),
        (SIMPLE.optimizer, 1, Backstop.SHORT_STEP, FACTOR_ONE // 2),
        (SIMPLE.optimizer, 3, Backstop.SHORT_STEP, FACTOR_ONE // 32),
    ],
)
def test_the_backstop_tries_ever_shorter_steps(optimizer, refused, backstop, clip):
    """JOINT-8, JOINT-9, AGG-45: although one validator finds every model perfect."""
    chain = start(optimizer=optimizer)
    for _ in range(refused):
        chain.assess(by=[3], model=0.0)
        chain.assess(model=REFUSED)
    block = finish(chain)
    assert (block.header.backstop, block.header.restart) == (backstop, True)
    assert len(block.body.passes) == min(refused + 1, MAX_PASSES)
    if clip is None:
        assert {(item.reason, item.weight, item.share) for item in block.body.decisions} == {(Reason.BACKSTOP, 0, 0)}
    else:
        assert [item.clip for item in block.accepted] == [clip] * 5
    assert chain.trust(0) >= INITIAL_TRUST


@pytest.mark.parametrize(
    ("model", "filled_losses", "backstop"),
    [(0.1, (2.0, 2.3), Backstop.SHORT_STEP), (REFUSED, (2.0, 1.9), Backstop.NONE)],
)
def test_the_backstop_judges_by_filled_losses(model, filled_losses, backstop):
    """JOINT-8: a liar and a validator with few classes do not approve a step together. The block keeps both kinds."""
    chain = start()
    chain.assess(by=[3], model=0.0)
    chain.assess(model=model, filled_losses=filled_losses)
    if chain.state.scoring is not None:
        chain.assess(filled_losses=(2.0, 1.9))
    block = chain.commit()

    key = chain.validators[0].public_key
    measurement = block.body.passes[0].measurements[key]
    assert block.header.backstop is backstop
    assert (measurement.parent, measurement.model) == (encode_loss(1.0), encode_loss(model))
    assert measurement.filled_losses == tuple(map(encode_loss, filled_losses))
    assert chain.state.core.recent_losses[key] == (encode_loss(2.0),)


def test_the_shortest_step_is_not_assessed_twice():
    """JOINT-9."""
    chain = start()
    while chain.state.scoring is not None:
        chain.assess(model=REFUSED)
    chain.commit()
    chain.fix_updates()
    chain.assess(model=REFUSED)
    assert chain.commit().header.backstop is Backstop.NO_STEP


def test_steps_grow_again_from_the_shortest_one_while_the_loss_falls():
    """JOINT-9."""
    chain = start(optimizer=NESTEROV)
    for _ in range(2):
        while chain.state.scoring is not None:
            chain.assess(model=REFUSED)
        chain.commit()
        chain.fix_updates()
    blocks = [finish(chain), *(play(chain) for _ in range(4))]
    assert [FACTOR_ONE // block.accepted[0].clip for block in blocks] == [32, 8, 2, 1, 1]
    assert [block.header.backstop for block in blocks[-2:]] == [Backstop.PLAIN_STEP, Backstop.NONE]


@pytest.mark.parametrize(
    ("changes", "parents", "model", "backstops"),
    [
        ({"optimizer": NESTEROV}, (1.0, 0.5), 0.552, [Backstop.NONE, Backstop.PLAIN_STEP]),
        ({"optimizer": NESTEROV}, (1.0, 0.5), 0.548, [Backstop.NONE]),
        ({"optimizer": NESTEROV}, (0.52, 0.5), 0.522, [Backstop.NONE, Backstop.PLAIN_STEP]),
        ({"optimizer": NESTEROV}, (0.52, 0.5), 0.518, [Backstop.NONE]),
        ({"optimizer": NESTEROV, "max_regression_ppm": 0}, (0.52, 0.5), 0.7, [Backstop.NONE]),
        ({}, (1.0, 0.5), 0.7, [Backstop.NONE]),
    ],
)
def test_momentum_may_hardly_raise_the_loss(changes, parents, model, backstops):
    """JOINT-8, JOINT-9: although the rise is within the limit. The optimiser rests until the loss falls again."""
    chain = start(**changes)
    chain.assess(parent=parents[0], model=parents[1])
    chain.commit(optimizer=OptimizerState(1, (digest("moment"),)) if changes else OptimizerState())
    chain.fix_updates()
    while chain.state.scoring is not None:
        chain.assess(parent=parents[1], model=model)
    assert [item.backstop for item in chain.commit().body.passes] == backstops
    assert [play(chain).header.backstop for _ in range(2)] == [backstops[-1], Backstop.NONE]


def test_the_limit_is_loose_while_running_statistics_lag():
    """JOINT-8."""
    limits = [
        compute_limit(ScoringParams(), [encode_loss(1.0)] * rounds, has_statistics=True) / 2**149
        for rounds in (1, 2, 3, 4)
    ]
    assert limits == pytest.approx([1.1 * mean for mean in (1.75, 1.5, 1.25, 1.0)])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("parents", "model", "is_refused"),
    [
        ((1.0,), 1.02, True),
        ((9.0, 0.8, 0.6, 0.4, 0.2), 0.504, False),  # the first loss is forgotten
        ((9.0, 0.8, 0.6, 0.4, 0.2), 0.506, True),
        ((0.5, 0.5, 0.5, 0.5), 0.5045, False),  # the limit follows the progress
        ((0.5, 0.5, 0.5, 0.5), 0.5055, True),
        ((0.5, 0.5, 0.5, 0.7), 0.7065, False),  # a parent above the mean has the same margin
        ((0.5, 0.5, 0.5, 0.7), 0.7075, True),
        ((-0.5, -0.5, -0.5, -0.5), -0.496, False),
    ],
)
def test_the_limit_follows_the_last_losses(parents, model, is_refused):
    """JOINT-8."""
    chain = start(max_regression_ppm=10_000)
    for parent in parents[:-1]:
        chain.assess(parent=parent, model=parent)
        chain.commit()
        chain.fix_updates()
    chain.assess(parent=parents[-1], model=model)
    assert (chain.state.closed is None) == is_refused
    if not is_refused:
        assert set(chain.state.core.recent_losses.values()) == {tuple(map(encode_loss, parents[-4:]))}


def test_without_a_limit_no_step_is_refused():
    """JOINT-8."""
    chain = start(max_regression_ppm=0)
    chain.assess(model=1e30)
    assert chain.commit().header.backstop is Backstop.NONE


def test_a_node_that_starts_from_a_checkpoint_reaches_the_same_state():
    """CHAIN-20, JOINT-5, JOINT-8: with the absent validators and the last losses, up to the middle of a pass."""
    chain = start()
    chain.assess({0: HARMFUL}, by=range(3))
    chain.expire()
    finish(chain)
    play(chain)
    chain.fix_updates()
    chain.assess(model=REFUSED)
    chain.assess(by=[0])
    keeper = CheckpointKeeper()
    for offset, step in enumerate(fold_log(build_initial_state(chain.genesis), chain.log), start=1):
        keeper.take(step, offset)
    for checkpoint in (keeper.newest, keeper.last):
        *_, last = fold_log(resume(chain.genesis, checkpoint), chain.log[checkpoint.offset :])
        assert fingerprint(last.after) == fingerprint(chain.state)
