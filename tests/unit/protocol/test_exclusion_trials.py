"""A stalled round tries its model without some updates (JOINT-12..14). Parent and constant answer have the loss 1."""

from __future__ import annotations

import pytest

from flobc.protocol.blocks import Backstop, Reason
from flobc.protocol.exclusion_trials import Candidate, Group, nominate
from flobc.protocol.trust import INITIAL_TRUST, WEIGHT_ONE
from tests.support.dialogue import Chain, build_joint_params

OPPOSED = {4: -0.1, 5: -0.1}


def start(long: tuple[int, ...] = (), **changes) -> Chain:
    chain = Chain(trainers=6, params=build_joint_params(**changes))
    chain.fix_updates(*(chain.update(at, norm=2_000 if at in long else 1_000) for at in range(6)))
    return chain


def list_left_out(chain: Chain) -> list[int]:
    return [at for at, item in enumerate(chain.commit().body.decisions) if item.reason is Reason.LOW_SCORE]


@pytest.mark.parametrize("first", [0.96, 9.0])
def test_a_better_model_without_the_worst_takes_a_full_step(first):
    """JOINT-12, JOINT-14."""
    chain = start()
    chain.assess(OPPOSED, model=first)
    chain.assess(OPPOSED, model=0.93)
    assert list_left_out(chain) == [4, 5]
    (block,) = chain.blocks[-1:]
    assert block.header.backstop is Backstop.NONE
    assert [done.weights for done in block.body.passes] == [(WEIGHT_ONE // 6,) * 6, (WEIGHT_ONE // 4,) * 4 + (0, 0)]
    assert chain.trust(5) == INITIAL_TRUST // 4


def test_a_lost_trial_changes_neither_weight_nor_trust():
    """JOINT-14: although one validator finds it excellent."""
    chain = start()
    chain.assess(OPPOSED, model=1.0)
    chain.assess(by=[3], model=-1e30)
    chain.assess(OPPOSED, model=0.985)
    assert list_left_out(chain) == []
    assert [done.weights[5] for done in chain.blocks[-1].body.passes] == [0, WEIGHT_ONE // 6]
    assert chain.trust(5) == 3 * INITIAL_TRUST // 4


@pytest.mark.parametrize(
    ("losses", "changes"),
    [
        ({"model": 0.94}, {}),
        ({"model": 1.0, "constant": 2.0}, {}),
        ({"model": 1.0}, {"max_regression_ppm": 0}),
        ({"model": 1.0}, {"min_updates": 6}),
    ],
)
def test_no_trial_follows_a_good_step_or_model_or_breaks_the_params(losses, changes):
    """JOINT-12, JOINT-13."""
    chain = start(**changes)
    chain.assess(OPPOSED, **losses)
    assert len(chain.commit().body.passes) == 1


def test_a_loss_at_rest_gets_trials_only_in_every_fourth_round():
    """JOINT-12."""
    chain = start()
    passes = []
    for _ in range(8):
        while chain.state.scoring is not None:
            chain.assess({5: 0.0}, model=1.0)
        passes.append(len(chain.commit().body.passes))
        chain.fix_updates()
    assert passes == [2, 2, 2, 2, 1, 1, 1, 2]


@pytest.mark.parametrize(("losses", "left_out"), [((0.9, 0.8), [4, 5]), ((0.8, 0.9), [5])])
def test_the_better_of_two_trials_wins(losses, left_out):
    """JOINT-13, JOINT-14: one of two long updates has a good score."""
    chain = start(long=(4, 5))
    for model in (1.0, *losses):
        chain.assess({5: -0.1}, model=model)
    assert list_left_out(chain) == left_out


def test_lost_trials_leave_the_backstop_all_its_passes():
    """JOINT-9, JOINT-14."""
    chain = start(long=(4, 5))
    while chain.state.scoring is not None:
        chain.assess({5: -0.1}, model=9.0)
    assert [done.backstop for done in chain.commit().body.passes] == [Backstop.NONE] * 3 + [Backstop.SHORT_STEP] * 3


@pytest.mark.parametrize(("score", "left_out"), [(-0.01, []), (-0.1, [5])])
def test_one_validator_keeps_an_update_unless_the_others_score_it_as_harmful(score, left_out):
    """JOINT-14: a minority's update is of no use to the others, but that of a liar's accomplice harms them."""
    chain = start()
    for own, others in ((1.0, 1.0), (1.3, 0.8)):
        chain.assess({5: 1.0}, by=[3], model=own)
        chain.assess({5: score}, model=others)
    assert list_left_out(chain) == left_out


def test_accomplices_are_nominated_although_a_liar_and_an_honest_validator_approve_each():
    """JOINT-13."""
    gains = [(8, 0, 0, 0), (0, 8, 0, 0), (0, 0, 8, 0), (3, 3, 3, 0), (4, -9, -6, 20), (-9, 4, -6, 20)]
    assert nominate([Candidate(at, 1, 1, own) for at, own in enumerate(gains)], 1, 5) == (Group((4, 5), True),)


@pytest.mark.parametrize(
    ("weights", "differing", "positions"),
    [((1, 1, 1), None, (0, 1)), ((9, 1, 1), None, (1, 2)), ((1, 1, 1), 0, (1, 2)), ((0, 1, 1), None, (1,))],
)
def test_a_group_has_at_most_a_third_and_half_of_the_weight_and_no_site_known_to_differ(weights, differing, positions):
    """JOINT-13."""
    updates = [Candidate(at, weight, 1, [at - 3] * 4, at == differing) for at, weight in enumerate((*weights, 1, 1, 1))]
    assert [group.positions for group in nominate(updates, 1, 5)] == [positions]
