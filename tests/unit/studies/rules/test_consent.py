"""STUDY-8..STUDY-10: slots, standing consent and the budget."""

from dataclasses import replace

import pytest

from flobc.errors import DataError, UsageError
from flobc.learning.privacy.accountant import compute_noise
from flobc.protocol.encoding import encode
from flobc.protocol.params import PrivacyParams, get_sizes
from flobc.studies.rules.board import apply_record, build_board, conclude_proposal
from flobc.studies.rules.consent import decline, find_obstacle, settle
from flobc.studies.rules.forgotten_consents import restore_account
from flobc.studies.rules.privacy_account import START_WITHIN_S, compute_spent
from flobc.studies.rules.site_state import SiteState, list_running
from flobc.study_proof.federation import (
    approve_version,
    build_card,
    build_next_version,
)
from flobc.study_proof.records import Consent, Status, decode_body
from tests.support.masked_studies import build_masked_proposal
from tests.support.studies import (
    CARDS,
    CODE,
    DEADLINE_S,
    FEDERATION,
    GENESIS,
    KEYS,
    NAMES,
    PARAMS,
    Sites,
    build_certificate,
    build_proposal,
    build_site,
    sign,
)

NOISE = round(1e6 * compute_noise(10, 3.0, 1e-5))
BUDGET = "epsilon: 5, validation: /public, approve: [{code: none}]"


def get_spent(state):
    return compute_spent(state.participations, "patients", 1e-5)


@pytest.mark.parametrize(
    ("rule", "changes", "consents"),
    [
        ("from: [north]", {}, True),
        ("from: [west]", {}, False),
        ("from: []", {}, False),
        ("code: none", {"files": CODE}, False),
        ("code: none", {"min_validators": 1}, False),
        ("code: none", {"deadline_s": 2**64 - 1}, False),
        ("code: none", {"genesis": replace(GENESIS, params=replace(PARAMS, payloads="open"))}, False),
        ("min_sites: 4", {}, False),
        ("", {"genesis": replace(GENESIS, training='{"batch_size":1,"epochs":null,"steps":255}')}, False),
        (
            "min_examples: 255",
            {"genesis": replace(GENESIS, training='{"batch_size":1,"epochs":null,"steps":255}')},
            True,
        ),
        ("", {"genesis": replace(GENESIS, task="data:patients?model=any/author")}, False),
        ("", {"rounds": 201}, False),
        ("max_rounds: 9", {}, False),
        ("max_epsilon: 4", {}, False),
        ("max_epsilon: 4", {"noise": NOISE}, True),
        ("max_epsilon: 2", {"noise": NOISE}, False),
    ],
)
def test_standing_consent(rule, changes, consents):
    assert (
        bool(Sites(f"validation: /public, approve: [{{{rule}}}]").propose(build_proposal(**changes)).consents)
        == consents
    )


def test_code_is_approved_until_it_changes_or_the_steward_withdraws():
    sites = Sites("approve: [{code: approved-before}]", slots=9)
    sites.propose(build_proposal("first", CODE), ["south"])
    again = sites.propose(build_proposal("again", CODE))
    assert list(again.consents) == ["south"]
    assert not sites.propose(build_proposal("changed", {"task.py": b"\n"})).consents
    sites.states["south"] = decline(sites.states["south"], again.proposed, "a mistake")
    assert not sites.propose(build_proposal("later", CODE)).consents


def test_two_studies_run_at_once_and_a_third_gets_the_freed_slot():
    sites = Sites("approve: [{code: none}]")
    assert [len(sites.propose(build_proposal(name)).consents) for name in "abc"] == [4, 4, 0]
    started = [sites.conclude(name, 0).started for name in "ab"]
    assert all(list_running(state) == started for state in sites.states.values())
    assert [study.validator_addresses["south"] for study in started] == ["south:7000", "south:7001"]
    assert started[0].genesis.names.keys().isdisjoint(started[1].genesis.names)
    sites.states["south"] = settle(sites.states["south"], Status(started[0].proposed.id, "finished"), 10)
    sites.step()
    assert decode_body(Consent, sites.board.find_study("c").consents["south"]).slot == 0


def test_a_budget_holds_across_studies():
    sites = Sites(BUDGET, slots=9)
    first, _, third = (sites.propose(build_proposal(name, noise=NOISE)) for name in "abc")
    assert get_spent(sites.states["south"]) == pytest.approx(4.46, abs=0.01)
    assert "its budget is 5" in third.statuses["south"].reason
    with pytest.raises(DataError, match="adds no noise"):
        sites.propose(build_proposal("plain"), ["south"])
    sites.conclude("a")
    sites.step(DEADLINE_S + START_WITHIN_S)  # the consent to b expires
    left = decline(sites.states["south"], first.proposed, "enough")
    end = Status(first.proposed.id, "failed")
    assert get_spent(left) == get_spent(settle(left, end, None)) == pytest.approx(3, abs=0.001)
    assert 0 < get_spent(settle(left, end, 1)) < 1


def test_a_site_that_requires_secure_aggregation_trains_in_no_other_study():
    sites = Sites("require_secure_aggregation: true, approve: [{code: none}]")
    assert len(sites.propose(build_masked_proposal("hidden")).consents) == 4
    assert (
        "only for studies with --secure-aggregation" in sites.propose(build_proposal("read")).statuses["south"].reason
    )
    with pytest.raises(DataError, match="only for studies with --secure-aggregation"):
        sites.propose(build_proposal("approved"), ["south"])


def test_invalid_masked_study_that_one_validator_could_start():
    """MASK-1."""
    record = sign("north", build_masked_proposal(min_validators=1))
    assert "at least 2 validators" in apply_record(Sites().board, encode(record)).last_problem


def test_invalid_delta_at_which_a_trainer_would_never_stop():
    genesis = replace(
        build_proposal(noise=NOISE).genesis, params=replace(PARAMS, privacy=PrivacyParams(10**8, delta=10**11))
    )
    assert "no epsilon limits" in Sites(BUDGET).propose(build_proposal(genesis=genesis)).statuses["south"].reason


def test_data_with_a_budget_is_never_scored_on():
    sites = Sites("epsilon: 5")
    sites.propose(build_proposal(noise=NOISE), NAMES)
    assert "0 of the 2 validators" in sites.conclude().cancellation
    with pytest.raises(UsageError, match="evade its budget"):
        build_site("south", "epsilon: 5, validation: /q/../p/part")


def test_a_site_without_its_account_waits_for_its_steward():
    sites = Sites(BUDGET)
    sites.propose(build_proposal("a", noise=NOISE))
    sites.states["south"] = SiteState(CARDS["south"].key, FEDERATION)
    assert "south" not in sites.propose(build_proposal("b", noise=NOISE)).consents
    sites.states["south"] = restore_account(sites.sites["south"].policy, sites.states["south"], sites.board)
    sites.step()
    assert get_spent(sites.states["south"]) == pytest.approx(4.46, abs=0.01)


@pytest.mark.parametrize("ending", [None, "finished", "failed"])
@pytest.mark.parametrize("now_s", [0, DEADLINE_S + START_WITHIN_S])
def test_a_backup_from_before_the_start_returns_no_privacy(ending, now_s):
    """STUDY-10."""
    sites = Sites(BUDGET)
    study = sites.propose(build_proposal(noise=NOISE))
    backup = sites.states["south"]
    sites.conclude()
    if ending:
        sites.states["south"] = settle(sites.states["south"], Status(study.proposed.id, ending), None)
        sites.step()
    sites.states["south"] = backup
    sites.step(now_s)
    assert get_spent(sites.states["south"]) == pytest.approx(3.0, abs=0.01)
    assert not list_running(sites.states["south"]), "a second training would spend the reserved privacy again"


def test_a_restored_account_has_the_losses_that_were_published_without_noise():
    """STUDY-10."""
    sites = Sites("approve: [{code: none}]")
    sites.propose(build_proposal(noise=NOISE))
    sites.conclude()
    restored = restore_account(sites.sites["south"].policy, SiteState(CARDS["south"].key, FEDERATION), sites.board)
    assert get_spent(restored) == get_spent(sites.states["south"]) == float("inf")
    sites.states["south"] = restored
    assert set(NAMES) - sites.propose(build_proposal("next")).consents.keys() == {"south"}


def test_the_account_survives_a_new_key():
    """STUDY-10."""
    sites = Sites(BUDGET)
    sites.propose(build_proposal("a", noise=NOISE))
    key = KEYS["stranger"]
    card = build_card(key, "south", build_certificate(), "south:7000", ["patients"])
    version = build_next_version(FEDERATION.first, add=[card], remove=["south"])
    for name in NAMES:
        if name != "south":
            sites.publish(sign(name, approve_version(KEYS[name], version)))
    sites.sites["south"] = build_site("stranger", BUDGET)
    sites.states["south"] = SiteState(key.public_key, FEDERATION)
    sites.step()
    assert "restore the account" in find_obstacle(sites.sites["south"], sites.states["south"], sites.board)
    sites.states["south"] = restore_account(sites.sites["south"].policy, sites.states["south"], sites.board)
    sites.step()
    assert find_obstacle(sites.sites["south"], sites.states["south"], sites.board) is None
    assert get_spent(sites.states["south"]) == pytest.approx(3.0, abs=0.01)


def test_a_board_cannot_bring_back_a_removed_member():
    sites = Sites("approve: [{code: none}]")
    start = conclude_proposal(sites.propose(build_proposal()), 0)
    earlier = sites.board
    version = build_next_version(FEDERATION.first, remove=["west"])
    sites.board = build_board(FEDERATION)
    for name in NAMES[:3]:
        sites.publish(sign(name, approve_version(KEYS[name], version)))
    sites.step()
    sites.board = earlier
    sites.publish(sign("north", start))
    assert not sites.propose(build_proposal("next")).consents
    assert not list_running(sites.states["south"])


def test_unapproved_sizes_need_a_steward_and_enter_the_genesis():
    """STUDY-6, STUDY-9."""
    sites = Sites("approve: [{code: none}]")
    assert not sites.propose(build_proposal("unseen", sizes={"north": 900})).consents
    sites.propose(build_proposal(sizes={"north": 900, "west": 5}), NAMES[:3])
    started = sites.conclude().started
    assert get_sizes(started.genesis.params) == {started.consents["north"].trainer: 900}


def test_a_site_known_to_differ_needs_a_steward_and_enters_the_genesis():
    """STUDY-6, STUDY-9."""
    sites = Sites("approve: [{code: none}]")
    sites.propose(build_proposal(known_to_differ=("north", "west")), NAMES[:3])
    started = sites.conclude().started
    assert started.genesis.params.scoring.known_to_differ == (started.consents["north"].trainer,)


def test_claims_in_full_need_a_steward():
    """STUDY-9."""
    genesis = build_proposal().genesis
    params = replace(genesis.params, weights=replace(genesis.params.weights, weight_by="claims"))
    assert (
        not Sites("approve: [{code: none}]").propose(build_proposal(genesis=replace(genesis, params=params))).consents
    )


def test_invalid_second_study_of_one_name():
    """STUDY-8: the name is that of the study's folder, and another board could show it again."""
    sites = Sites("approve: [{code: none}]")
    sites.propose(build_proposal())
    sites.conclude()
    sites.board = build_board(FEDERATION)
    statuses = sites.propose(build_proposal(rounds=11)).statuses
    assert {status.reason for status in statuses.values()} == {"the site has already taken part in a study relapse"}
