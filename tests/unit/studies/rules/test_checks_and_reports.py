"""What a check decides, and which reports count."""

import sys
from dataclasses import replace

import pytest

from flobc.protocol.encoding import encode
from flobc.studies.results.figures import Cell, Characteristic
from flobc.studies.rules.board import apply_record
from flobc.studies.rules.checks import Check, Finding, SiteMeasurement
from flobc.studies.rules.consent import LONG_HOLD_S, approve, decline, finish, list_blocking, list_to_check
from flobc.studies.rules.disclosure import CohortSummary, Exposure, build_report, judge_check, may_validate
from flobc.studies.rules.privacy_account import compute_spent
from flobc.studies.rules.reports import IgnoredReport
from flobc.studies.rules.site_state import find_exposure
from flobc.studies.rules.standing_consent import MAX_IDLE_S, MAX_MEASURED_MODELS, QUOTA_S, list_pauses
from flobc.study_proof.records import Consent, EarlierModel, Status, Stop, decode_body
from tests.support.studies import (
    CODE,
    FIGURES,
    GENESIS,
    NAMES,
    PASSED,
    Sites,
    build_description,
    build_proposal,
    build_site,
    sign,
)

STANDING = "approve: [{code: none}]"
MODEL = bytes(range(32))
DATASET = build_site("south").policy.datasets["patients"]


def find(topic, level="error"):
    return PASSED.model_copy(update={"findings": (Finding(topic=topic, level=level, sentence="Row 7 has kuru."),)})


def propose_with(sites, check, proposal, approving=()):
    sites.sites["south"].checks[sign("north", proposal).digest] = check
    return sites.propose(proposal, approving)


def report(study, model=MODEL):
    return build_report(study.proposed, DATASET, model, SiteMeasurement(figures=FIGURES), Exposure(), is_exact=True)


def train(sites, proposal, approving=(), model=MODEL):
    sites.propose(proposal, approving)
    study = sites.conclude(proposal.name)
    for name in study.started.consents:
        sites.states[name] = finish(sites.states[name], report(study, model), None, 1)
    sites.step()
    sites.step()


def start_from(proposal, study="relapse", model=MODEL):
    return replace(proposal, start=EarlierModel(study, b""), genesis=replace(proposal.genesis, initial_model=model))


@pytest.mark.parametrize(("topic", "is_paused"), [("columns", False), ("codes", True)])
def test_standing_consent_declines_with_one_word(topic, is_paused):
    """STUDY-18. Only a word that depends on values can be used to ask about a patient."""
    sites = Sites(STANDING)
    study = propose_with(sites, find(topic), build_proposal())
    assert study.statuses["south"] == Status(study.proposed.id, "declined", f"its check failed ({topic})")
    assert sites.conclude(now_s=0).started.trainers == ("east", "north", "west")
    assert ("south" in sites.propose(build_proposal("again")).consents) != is_paused


def test_an_error_voids_an_approval_and_publishes_nothing():
    """STUDY-18."""
    sites = Sites()
    study = propose_with(sites, find("codes"), build_proposal(), ["south"])
    sites.sites["south"].checks.clear()
    sites.step()
    assert sites.board.find_study("relapse") == study
    assert (study.consents, study.statuses) == ({}, {})


def test_a_warning_needs_a_steward():
    """STUDY-9."""
    sites = Sites(STANDING)
    study = propose_with(sites, find("units", "warning"), build_proposal())
    assert "south" not in {*study.consents, *study.statuses}
    assert list_pauses(sites.states["south"], "patients") == {"north": "relapse"}
    sites.states["south"] = approve(sites.sites["south"], sites.states["south"], sites.board, study.proposed.id, 0)
    sites.step()
    assert "south" in sites.board.find_study("relapse").consents
    assert list_pauses(sites.states["south"], "patients") == {}


def test_nothing_is_consented_without_a_check_and_no_code_is_checked_without_an_approval():
    """STUDY-18."""
    sites = Sites(STANDING)
    south = sites.sites["south"] = replace(sites.sites["south"], checks={})
    sites.propose(build_proposal("plain"))
    sites.propose(build_proposal("unread", CODE))
    sites.propose(build_proposal("read", CODE), ["south"])
    assert not sites.states["south"].participations
    assert [each.proposal.name for each in list_to_check(south, sites.states["south"], sites.board, 0)] == [
        "plain",
        "read",
    ]


@pytest.mark.parametrize(("trained", "consents"), [(255, False), (256, True)])
def test_standing_consent_counts_patients(trained, consents):
    """STUDY-9."""
    study = propose_with(Sites(STANDING), PASSED.model_copy(update={"trained": trained}), build_proposal())
    assert ("south" in study.consents) == consents


@pytest.mark.parametrize(("validated", "validates"), [(9, False), (10, True)])
def test_no_loss_is_of_too_few_patients(validated, validates):
    """STUDY-17."""
    check = PASSED.model_copy(update={"validated": validated})
    study = propose_with(Sites("min_patients: 10"), check, build_proposal(), ["south"])
    assert bool(decode_body(Consent, study.consents["south"]).validator) == validates


@pytest.mark.parametrize(
    ("trained", "earlier", "levels"),
    [(4, 0, ["error"]), (5, 100, []), (5, 96, ["warning"]), (5, 101, ["warning"]), (5, 95, [])],
)
def test_too_few_patients_and_too_small_a_difference(trained, earlier, levels):
    """STUDY-17."""
    check = judge_check(
        Check(patients=100, trained=trained, validated=5), DATASET, {"old": CohortSummary(earlier)}, trains=True
    )
    assert [item.level for item in check.findings] == levels


def test_a_budget_rules_out_exact_statistics():
    """STUDY-17."""
    sites = Sites(f"epsilon: 3, validation: /public, {STANDING}")
    assert "a report has no noise" in sites.propose(build_description()).statuses["south"].reason
    study = sites.propose(build_proposal(noise=5_000_000, held_out=("west",)))
    assert (list(study.statuses), sites.states["south"].find(study.proposed.id).is_exact) == (["west"], False)
    for dataset, is_exact in ((sites.sites["south"].policy.datasets["patients"], True), (DATASET, False)):
        built = build_report(
            study.proposed, dataset, MODEL, SiteMeasurement(figures=FIGURES), Exposure(), is_exact=is_exact
        )
        assert (built.gap, built.figures) == ("privacy", "")


def test_a_description_takes_no_slot_but_ends_a_finite_epsilon():
    """STUDY-10."""
    sites = Sites(STANDING, slots=1)
    sites.propose(build_description())
    assert compute_spent(sites.states["south"].participations, "patients", 1e-5) == float("inf")
    assert len(sites.propose(build_proposal()).consents) == len(sites.propose(build_description("more")).consents) == 4


@pytest.mark.parametrize(
    ("rule", "proposal"),
    [
        ("{}", build_description(genesis=replace(GENESIS, task="data:patients?where=age>18"))),
        ("{}", start_from(build_description(), study="")),
        ("{}", build_proposal(keep_updates=True)),
        ("{max_rounds: 0}", build_proposal()),
        ("{max_epsilon: 9}", build_proposal(noise=5_000_000)),  # its validator's losses have no noise
        ("{max_epsilon: 9}", build_description()),
        ("{max_epsilon: 9}", build_proposal(noise=5_000_000, held_out=("south",))),
    ],
)
def test_terms_that_need_a_steward(rule, proposal):
    """STUDY-9."""
    study = Sites(f"approve: [{rule}]").propose(proposal)
    assert "south" not in {*study.consents, *study.statuses}


def test_an_approval_to_measure_does_not_cover_training():
    """STUDY-9."""
    sites = Sites("approve: [{code: approved-before}]")
    sites.propose(build_description(files=CODE), ["south"])
    assert not sites.propose(build_proposal(files=CODE)).consents
    assert list(sites.propose(build_description("again", files=CODE)).consents) == ["south"]


def test_a_held_out_site_has_no_node_in_the_chain():
    """STUDY-6."""
    sites = Sites(STANDING)
    sites.propose(build_proposal(held_out=("west",)))
    started = sites.conclude().started
    assert (len(started.consents), len(started.genesis.trainers), len(started.genesis.validators)) == (4, 3, 3)
    assert [name for name in NAMES if sites.states[name].find(started.proposed.id).exposure.is_external] == ["west"]


def test_the_studies_of_a_series_take_turns():
    sites = Sites()
    first, second = (
        sites.propose(build_proposal(f"cv-{name}", series="cv", held_out=(name,)), NAMES) for name in ("east", "west")
    )
    assert (len(first.consents), len(second.consents)) == (4, 0)
    sites.states["south"] = decline(sites.states["south"], first.proposed, "No")
    sites.step()
    assert list(sites.board.find_study("cv-west").consents) == ["south"]


def test_a_site_knows_which_of_its_rows_a_model_has_seen():
    """STUDY-20. East trained only the model from which the measured one started."""
    sites = Sites(STANDING)
    train(sites, build_proposal(sites=NAMES[:3]))
    external = sites.propose(start_from(build_description("external")))
    assert len(external.consents) == 4
    assert find_exposure(sites.states["west"], sites.board, external.proposed, PASSED.data) == Exposure(
        is_external=True
    )
    train(sites, start_from(build_proposal("update", sites=NAMES[1:])), model=bytes(32))
    for seed, data, may_have_trained in ((0, PASSED.data, False), (1, PASSED.data, True), (0, "0dd", True)):
        study = sites.propose(start_from(build_description(f"v{seed}{data}", seed=seed), "update", bytes(32)))
        assert find_exposure(sites.states["east"], sites.board, study.proposed, data) == Exposure(
            False, may_have_trained
        )


def test_chosen_weights_cannot_pass_for_a_model_of_the_federation():
    """STUDY-19."""
    sites = Sites(STANDING)
    alone = replace(GENESIS, params=replace(GENESIS.params, sync=replace(GENESIS.params.sync, min_updates=1)))
    train(sites, build_proposal(genesis=alone, sites=("north",), min_sites=1, min_validators=1), ["north"])
    assert not sites.propose(start_from(build_description())).consents
    other = sign("north", start_from(build_description("other"), model=bytes(32)))
    assert "have not reported this model" in apply_record(sites.board, encode(other)).last_problem


@pytest.mark.parametrize(
    ("site", "build", "defect"),
    [
        ("south", lambda body: replace(sign("south", body), signature=sign("east", body).signature), "forged"),
        ("an unknown site", lambda body: sign("stranger", body), "forged"),
        ("south", lambda body: sign("south", replace(body, figures='{"rows":1}')), "malformed"),
        ("south", lambda body: sign("south", replace(body, figures=body.figures + " ")), "malformed"),
        ("south", lambda body: sign("south", replace(body, gap="privacy")), "malformed"),
        ("south", lambda body: sign("south", replace(body, model=MODEL)), "of another model"),
        ("east", lambda body: sign("east", body), "late"),
        ("north", lambda body: sign("north", replace(body, software="2")), "late"),
        ("west", lambda body: sign("west", body), "from a site without a part"),
    ],
)
def test_invalid_report_is_ignored_and_named(site, build, defect):
    """STUDY-21."""
    sites = Sites(STANDING)
    sites.propose(build_description(sites=NAMES[:3]))
    body = report(sites.conclude("overview"), model=None)
    sites.publish(sign("north", body))
    sites.publish(sign("east", Status(body.study, "withdrawn")))
    study = apply_record(sites.board, encode(build(body))).find_study("overview")
    assert (study.reports, study.ignored) == ({"north": body}, {IgnoredReport(site, defect)})


def test_only_the_proposer_stops_a_study_and_no_report_prevents_it():
    """STUDY-7."""
    sites = Sites(STANDING)
    sites.propose(build_proposal())
    study = sites.conclude()
    stop = Stop(study.proposed.id, "Wrong label", study.started.start.digest)
    assert "only its proposer" in apply_record(sites.board, encode(sign("south", stop))).last_problem
    sites.publish(sign("south", report(study)))
    sites.publish(sign("north", stop))
    sites.step()
    assert {status.state for status in sites.board.find_study("relapse").statuses.values()} == {"withdrawn"}


@pytest.mark.parametrize("events", [4, 5])
def test_no_loss_gives_a_hidden_number_of_events_away(events):
    """STUDY-17."""
    cells = (Cell(name="no", count=1000 - events), Cell(name="yes", count=events))
    figures = FIGURES.model_copy(update={"outcome": Characteristic(name="died", kind="category", cells=cells)})
    assert may_validate(DATASET, PASSED.model_copy(update={"figures": figures})) == (events == 5)
    assert may_validate(DATASET, PASSED.model_copy(update={"sampled_classes": (20, events)})) == (events == 5)


def test_invalid_figures_for_a_lower_threshold():
    """STUDY-17."""
    raised = DATASET.model_copy(update={"min_patients": 10})
    study = Sites().propose(build_proposal()).proposed
    assert judge_check(PASSED, raised, {}, trains=True).error
    assert not build_report(study, raised, MODEL, SiteMeasurement(figures=FIGURES), Exposure(), is_exact=True).figures


def test_two_studies_that_arrive_together_are_compared():
    """STUDY-17. Neither check knows that the other study has one patient more or less."""
    sites = Sites(STANDING)
    sites.publish(sign("north", build_description("all")))
    study = propose_with(sites, PASSED.model_copy(update={"patients": 999}), build_description("all-but-one"))
    assert sorted(study.consents) == ["east", "north", "west"]


def test_one_early_report_names_no_model_of_the_federation():
    """STUDY-19."""
    sites = Sites(STANDING)
    sites.propose(build_proposal())
    study = sites.conclude()
    later = sign("north", start_from(build_description()))
    sites.publish(sign("north", report(study)))
    assert "have not reported this model" in str(apply_record(sites.board, encode(later)).last_problem)
    for name in ("south", "west"):
        sites.publish(sign(name, report(study)))
    sites.publish(later)


def test_a_model_may_stem_from_any_number_of_studies():
    """STUDY-20. One member can make such studies alone."""
    sites = Sites(STANDING)
    sites.propose(build_proposal())
    study = sites.conclude()
    studies = {}
    for number in range(sys.getrecursionlimit() + 1):
        proposal = replace(study.proposed.proposal, name=f"s{number}", start=EarlierModel(f"s{number - 1}", b""))
        last = replace(study.proposed, proposal=proposal)
        studies[number] = replace(study, proposed=last, started=replace(study.started, proposed=last))
    assert len(list(replace(sites.board, studies=studies).list_earlier(last))) == len(studies) - 1


def test_a_finished_study_cannot_be_stopped():
    """STUDY-7."""
    sites = Sites(STANDING)
    train(sites, build_proposal())
    stop = Stop(sites.board.find_study("relapse").proposed.id, "Second thoughts")
    assert "already ended" in apply_record(sites.board, encode(sign("north", stop))).last_problem


def test_reports_free_the_quota_but_standing_consent_gives_one_a_week(monkeypatch):
    """STUDY-7, STUDY-9, with a quota of two small studies."""
    for module in ("board", "standing_consent"):
        monkeypatch.setattr(f"flobc.studies.rules.{module}.QUOTA_BYTES", 80_000)
    sites = Sites(STANDING)
    for name in ("first", "second"):
        train(sites, build_proposal(name))
    assert not sites.propose(build_proposal("third", deadline_s=2 * QUOTA_S)).consents
    sites.step(QUOTA_S + 1)
    assert len(sites.board.find_study("third").consents) == 4


def propose_as(sites, member, proposal, now_s=0):
    sites.publish(sign(member, replace(proposal, deadline_s=now_s + MAX_IDLE_S)))
    sites.step(now_s)
    return sites.board.find_study(proposal.name)


def test_a_failed_check_pauses_only_its_proposer():
    """STUDY-9."""
    sites = Sites(STANDING)
    propose_with(sites, find("codes"), build_proposal())
    assert "south" in propose_as(sites, "west", build_description()).consents
    other = propose_as(sites, "west", build_description("coded", files=CODE))
    sites.states["south"] = approve(sites.sites["south"], sites.states["south"], sites.board, other.proposed.id, 0)
    assert "south" not in sites.propose(build_description("again")).consents
    assert "south" in sites.board.find_study("coded").consents


def test_a_member_that_holds_slots_without_a_result_loses_standing_consent():
    """STUDY-9."""
    sites = Sites(STANDING, slots=1)
    turn_s = MAX_IDLE_S // 2
    for turn in range(3):
        study = propose_as(sites, "north", build_proposal(f"idle-{turn}"), turn * turn_s)
        assert len(study.consents) == 4
        sites.publish(sign("north", Stop(study.proposed.id, "Later")))
    assert not propose_as(sites, "north", build_proposal("again"), 3 * turn_s).consents
    assert len(propose_as(sites, "west", build_proposal(), 3 * turn_s).consents) == 4


@pytest.mark.parametrize(
    ("member", "now_s", "named"), [("west", LONG_HOLD_S + 1, ["idle"]), ("west", 1, []), ("north", LONG_HOLD_S + 1, [])]
)
def test_a_steward_hears_of_a_study_that_keeps_another_member_waiting(member, now_s, named):
    sites = Sites(STANDING, slots=1)
    propose_as(sites, "north", build_proposal("idle"))
    propose_as(sites, member, build_proposal())
    blocking = list_blocking(sites.sites["south"], sites.states["south"], sites.board, now_s)
    assert [item.name for item in blocking] == named


def test_standing_consent_measures_few_models():
    """STUDY-9."""
    sites = Sites(STANDING)
    sites.sites["west"] = build_site("west", "approve: [{max_rounds: 0}]")
    for number in range(MAX_MEASURED_MODELS):
        train(sites, build_proposal(f"model-{number}", held_out=("west",)))
        assert "west" in sites.board.find_study(f"model-{number}").reports
    assert "west" not in propose_as(sites, "east", start_from(build_description("more"), "model-0")).consents
    assert "west" in sites.propose(build_description()).consents
    train(sites, build_proposal(held_out=("west",)), ["west"])
    assert "west" in sites.board.find_study("more").consents
