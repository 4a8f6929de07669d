"""STUDY-27: the account of masked sums. tests/property/test_sums_across_studies.py attacks it."""

from dataclasses import replace

import pytest

from flobc.studies.rules.board import build_board
from flobc.studies.rules.consent import approve, decline, describe_wait, settle
from flobc.studies.rules.forgotten_consents import restore_account
from flobc.studies.rules.privacy_account import find_conflicts
from flobc.studies.rules.site_state import SiteState
from flobc.study_proof.records import Status
from tests.support.masked_studies import build_masked_proposal
from tests.support.studies import FEDERATION, KEYS, NAMES, PASSED, Sites, build_proposal, sign

WITHOUT_WEST = NAMES[:3]


@pytest.fixture
def sites():
    return Sites("approve: [{code: none}]", slots=4)


def list_conflicts(sites, study, name="south"):
    return list(find_conflicts(sites.sites[name], sites.states[name], sites.board, study.proposed).values())


@pytest.mark.parametrize(
    "changes", [{"min_sites": 3}, {"weight_by": "examples"}, {"training": '{"learning_rate":0.5,"warmup_rounds":9}'}]
)
def test_a_study_whose_own_sums_can_differ_needs_the_steward(sites, changes):
    assert list(sites.propose(build_masked_proposal(**changes), ["south"]).consents) == ["south"]


def test_a_repetition_has_standing_consent_only_with_the_same_files(sites):
    sites.propose(build_masked_proposal("first"))
    again = build_masked_proposal(seed=7, rounds=20)
    sites.sites["west"].checks[sign("north", again).digest] = PASSED.model_copy(update={"data": "07e4"})
    study = sites.propose(again)
    assert tuple(study.consents) == WITHOUT_WEST
    assert "first had other data here" in list_conflicts(sites, study, "west")[0]


@pytest.mark.parametrize("build", [build_masked_proposal, build_proposal])
def test_the_steward_learns_which_site_outside_the_study_is_exposed(sites, build):
    sites.propose(build_masked_proposal("first"))
    study = sites.propose(build(sites=WITHOUT_WEST), ["east"])
    assert list(study.consents) == ["east"]
    (clause,) = list_conflicts(sites, study)
    assert clause.startswith("first has")
    assert clause.endswith("above all of west")


def test_a_site_is_warned_of_a_training_of_the_others(sites):
    sites.propose(build_proposal("first", sites=WITHOUT_WEST))
    sites.conclude("first")
    study = sites.propose(build_masked_proposal(), WITHOUT_WEST)
    assert tuple(study.consents) == WITHOUT_WEST
    assert list_conflicts(sites, study, "west")[0].endswith("above all of west")


def test_an_approval_does_not_cover_a_later_conflict():
    sites = Sites()
    first = sites.propose(build_masked_proposal("first")).proposed
    second = sites.propose(build_masked_proposal(sites=WITHOUT_WEST)).proposed
    for study in (first, second):
        sites.states["south"] = approve(sites.sites["south"], sites.states["south"], sites.board, study.id, 0)
    sites.step()
    assert [item.name for item in sites.states["south"].participations] == ["first"]
    assert describe_wait(sites.sites["south"], sites.states["south"], sites.board, second, 0)[0] == "steward"


def test_a_consent_that_was_never_used_does_not_count(sites):
    first = sites.propose(build_masked_proposal("first"))
    sites.states["south"] = decline(sites.states["south"], first.proposed, "No")
    assert list(sites.propose(build_masked_proposal(sites=WITHOUT_WEST)).consents) == ["south"]


@pytest.mark.parametrize("history", ["lost state", "other data set"])
def test_a_sum_counts_although_the_board_hides_it(sites, history):
    first = sites.propose(build_masked_proposal("first"))
    sites.conclude("first")
    state = settle(sites.states["south"], Status(first.proposed.id, "failed"), 1)
    (item,) = state.participations
    empty = SiteState(KEYS["south"].public_key, FEDERATION)
    sites.states["south"] = {
        "lost state": restore_account(sites.sites["south"].policy, empty, sites.board),
        "other data set": replace(state, participations=(replace(item, dataset="copy"),)),
    }[history]
    sites.board = build_board(FEDERATION)
    study = sites.propose(build_masked_proposal(sites=WITHOUT_WEST))
    assert not study.consents
    assert list_conflicts(sites, study)[0].startswith("first has other sites")
