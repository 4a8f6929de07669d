"""What a site's service stores, publishes and starts, also when it is killed, cut off, or given bad input."""

import errno
import json
import shutil
import zipfile
from dataclasses import replace
from unittest.mock import Mock

import pytest

from flobc.adapters.filesystem.key_files import encode_key
from flobc.adapters.filesystem.record_log import FileLastHeader
from flobc.learning.privacy.accountant import compute_epsilon
from flobc.protocol.encoding import decode, encode
from flobc.protocol.messages import UpdateHeader
from flobc.runtime.credentials import KafkaAccess
from flobc.studies.rules.checks import Finding
from flobc.studies.rules.site_state import SERVE_S
from flobc.studies.site.directory import SiteDirectory
from flobc.studies.site.doctor_checks import examine_site
from flobc.studies.site.job_folder import JOB_PLAN, JobPlan
from flobc.studies.site.requests import Approve, CheckAgain, Decline, RestoreAccount, StartNow, encode_request
from flobc.studies.site.study_folder import KEPT_UPDATES, PROGRESS, RESULT, StudyFolder
from flobc.study_proof.federation import build_next_version
from flobc.study_proof.records import BoardRecord, Start, Status, Stop, sign_record
from flobc_site.jobs import MAX_ATTEMPTS
from flobc_site.nodes import DATA_RECHECK_S, DEPARTURE_GRACE_S, MAX_SILENCE_S, MAX_STARTS, RESTART_S
from flobc_site.publisher import MISSING_AFTER_S
from tests.support.certificates import build_authority, build_tls
from tests.support.memory_sites import STANDING, memory_sites
from tests.support.scraping import add_up, scrape
from tests.support.studies import CODE, NAMES, PASSED

NOISE = 5_000_000
BUDGET = f"epsilon: 3, validation: /public, {STANDING}"


@pytest.fixture
def asking(tmp_path):
    with memory_sites(tmp_path) as sites:
        yield sites


@pytest.fixture
def standing(tmp_path):
    with memory_sites(tmp_path, STANDING) as sites:
        yield sites


@pytest.fixture
def budgeted(tmp_path):
    with memory_sites(tmp_path, BUDGET) as sites:
        yield sites


def list_running(sites):
    return {name: list(site.runner.running) for name, site in sites.items() if site.runner.running}


def list_findings(site):
    return [(item.level, item.message) for item in examine_site(site.overview, site.overview.time_s)]


def finish(site, monkeypatch, study="relapse"):
    """Let a study end well. Real results are verified in the tests with real nodes."""
    monkeypatch.setattr(StudyFolder, "take_result", lambda *_: bytes(32))
    (site.root / "studies" / study / "work" / RESULT).touch()


def test_a_running_study_gets_each_renewed_token_and_the_site_watches_kafka_s_certificate(standing, tmp_path):
    site = standing["south"]
    token = tmp_path / "token"
    token.write_text("first")
    tls = build_tls(build_authority(tmp_path / "tls"), "south", days=3)
    site.kafka = KafkaAccess(kafka="kafka:9092", kafka_token_file=token, kafka_certificate=tls.certificate)
    site.start()
    standing.propose()
    copy = site.root / "studies" / "relapse" / "input" / "files" / "kafka_token_file"
    assert copy.read_text() == "first"
    token.write_text("second")
    standing.settle()
    assert (copy.read_text(), site.runner.starts) == ("second", ["relapse"])
    assert any("FLOBC_KAFKA_CERTIFICATE expires on" in message for _, message in list_findings(site))


def test_a_budget_that_comes_too_late_is_explained(standing):
    """STUDY-10."""
    standing.propose()
    site = standing["south"]
    site.set_policy(BUDGET)
    standing.propose("private", noise=NOISE)
    assert site.get_answer("private") == "declined: patients has a privacy budget, but was already used without noise"
    assert any("declines all its studies" in message for _, message in list_findings(site))


def test_a_study_runs_only_where_it_was_approved(asking):
    """STUDY-8."""
    digest = asking.propose(files=CODE)
    for name in ("east", "north", "south"):
        assert asking[name].ask(Approve(digest)) == ""
    assert not list_running(asking)
    assert ("warning", "waits for this site's answer.") in list_findings(asking["west"])
    assert not list(asking.folder.rglob("task.py")), "the code is not even unpacked before the start"
    asking.settle(after_s=1000)
    assert list_running(asking) == {name: ["relapse"] for name in ("east", "north", "south")}
    assert asking["north"].get_answer(site="west") == "no answer"
    assert "waits for this site's answer" in asking["west"].ask(Approve(digest))


def test_a_study_gets_its_own_keys_and_one_data_set(standing):
    standing.propose()
    site = standing["south"]
    assignment = site.runner.running["relapse"]
    assert (assignment.port, assignment.datasets) == (
        7000,
        dict.fromkeys(("train/patients", "validation/patients"), "/patients"),
    )
    given = b"".join(path.read_bytes() for path in assignment.folder.rglob("*") if path.is_file())
    seed = json.loads(site.directory.secrets.read_text())["secrets"]["key"]
    assert encode_key(b"").strip().encode() in given
    assert seed.encode() not in given
    public = b"".join(path.read_bytes() for path in site.directory.public.rglob("*") if path.is_file())
    assert not any(secret in public for secret in (seed.encode(), b"PRIVATE KEY", encode_key(b"").strip().encode()))


@pytest.mark.slow
@pytest.mark.parametrize("is_stored", [False, True], ids=["before", "after"])
@pytest.mark.parametrize("write", [1, 2, 3, 4])
def test_a_site_that_is_killed_at_any_write_resumes_with_one_consent(budgeted, monkeypatch, write, is_stored):
    """STUDY-8, STUDY-10: the four writes are consent, start, withdrawal and settlement."""
    site = budgeted["south"]
    save = SiteDirectory.save_state
    writes = []

    def save_or_die(directory, state):
        if directory is site.directory:
            writes.append(state)
            if len(writes) == write:
                if is_stored:
                    save(directory, state)
                raise KeyboardInterrupt
        save(directory, state)

    def settle():
        for _ in range(2):
            try:
                budgeted.settle()
            except KeyboardInterrupt:
                site.start()

    monkeypatch.setattr(SiteDirectory, "save_state", save_or_die)
    budgeted["north"].submit(budgeted.build_proposal(noise=NOISE))
    settle()
    view = site.overview.find_study("relapse")
    assert list(list_running(budgeted)) == list(NAMES)
    assert site.overview.datasets["patients"].spent == pytest.approx(compute_epsilon(10, 5.0, 1e-5))
    (participation,) = site.directory.load_state(site.overview.key, budgeted.federation).participations
    trainer = participation.consent.trainer
    header = UpdateHeader(view.chain, trainer, 3, 0, 1, "int16", 0, bytes(32), 1, 1, updates=4)
    FileLastHeader(site.root / "studies/relapse/work/trainer/signed", view.chain, trainer).save(header)

    site.submit(Decline(view.digest, "Enough"))
    settle()
    assert len(writes) >= write
    assert site.overview.datasets["patients"].spent == pytest.approx(compute_epsilon(4, 5.0, 1e-5))
    assert budgeted["north"].get_answer(site="south") == "withdrawn: Enough"
    assert not site.runner.running
    assert not list((site.root / "studies").iterdir())
    assert set(site.overview.ignored) <= {"replayed"}


@pytest.mark.slow
def test_a_withdrawal_needs_no_kafka_and_precedes_the_next_start(standing):
    digest = standing.propose()
    standing.set_away(True)
    standing.settle()
    assert "cannot reach the board" in standing["south"].ask(Approve(digest))
    assert any("cannot reach the board" in message for _, message in list_findings(standing["south"]))
    assert standing["south"].ask(Decline(digest, "No")) == ""
    standing["west"].submit(Decline(digest, "No"))
    standing["west"].start()
    standing["east"].start()
    standing.settle()
    assert list(list_running(standing)) == ["east", "north"]
    assert standing["west"].runner.starts == ["relapse"]
    standing.set_away(False)
    standing.settle()
    assert standing["north"].get_answer(site="west") == "withdrawn: No"


def test_a_study_continues_without_one_site_and_fails_without_two(standing):
    """STUDY-13."""
    digest = standing.propose()
    standing["west"].ask(Decline(digest, "No"))
    standing.settle(after_s=DEPARTURE_GRACE_S)
    assert list(list_running(standing)) == ["east", "north", "south"]
    assert ("warning", "west has left: No") in list_findings(standing["north"])
    standing["east"].ask(Decline(digest, "No"))
    assert list(list_running(standing)) == ["north", "south"], "their ledgers may still get the last block"
    standing.settle(after_s=DEPARTURE_GRACE_S)
    assert not list_running(standing)
    assert standing["north"].get_answer().startswith("failed: without east, ")
    assert standing["west"].overview.find_study("relapse").stage == "failed"


def test_failing_nodes_end_the_study_and_their_message_stays_at_the_site(standing):
    standing.propose()
    site = standing["south"]
    for _ in range(MAX_STARTS):
        assert site.get_answer() == "running"
        site.report(failure="Row 7 has the value 'Jane'.")
        site.runner.running.clear()
        standing.settle(after_s=RESTART_S)
    assert site.runner.starts == ["relapse"] * MAX_STARTS
    assert any("Row 7" in message for _, message in list_findings(site))
    assert standing["north"].get_answer(site="south").startswith("failed: its nodes keep failing")
    assert b"Row 7" not in b"".join(entry.value for entry in standing.broker.open("board").read(0))

    digest = standing.propose("again")
    assert site.get_answer("again") == "waiting", "each further crash would tell the proposer more about the data"
    assert "no standing consent" in site.overview.problems[0]
    site.ask(Approve(digest))
    standing.propose("third")
    assert site.get_answer("third") == "consented"


def test_new_blocks_forgive_restarts_and_silence_frees_the_slot(standing):
    standing.propose()
    site = standing["south"]
    for height in range(1, MAX_STARTS + 2):
        site.report(height=height)
        site.runner.running.clear()
        standing.settle(after_s=RESTART_S)
    assert site.get_answer() == "running"
    standing.settle(after_s=MAX_SILENCE_S + 1)
    assert site.get_answer() == "failed: there was no new block for 14 days"


@pytest.mark.parametrize("cause", ["all have it", "a day passes", "the slot is needed"])
def test_a_finished_site_serves_the_others_as_long_as_that_helps(tmp_path, monkeypatch, cause):
    """STUDY-13."""
    with memory_sites(tmp_path, STANDING, slots=1) as sites:
        sites.propose()
        for name in ("east", "north", "south"):
            finish(sites[name], monkeypatch)
        sites.settle()
        assert sites["north"].get_answer() == "finished"
        assert list(sites["north"].runner.running) == ["relapse"]
        if cause == "all have it":
            finish(sites["west"], monkeypatch)
        elif cause == "the slot is needed":
            sites.propose("next", sites=("east", "north", "south"))
        sites.settle(after_s=SERVE_S * (cause == "a day passes"))
        assert list(sites["north"].runner.running) == ["next"] * (cause == "the slot is needed")


@pytest.mark.parametrize("kind", ["link", "garbage", "no model", "compressed"])
def test_invalid_result_is_never_published(standing, kind):
    standing.propose()
    site = standing["south"]
    result = site.root / "studies" / "relapse" / "work" / RESULT
    with zipfile.ZipFile(site.root / "private.zip", "w", zipfile.ZIP_DEFLATED * (kind == "compressed")) as archive:
        archive.writestr("model/README.md", "text" * 1000)
    if kind == "link":
        result.symlink_to(site.root / "private.zip")
    else:
        result.write_bytes(b"garbage" if kind == "garbage" else (site.root / "private.zip").read_bytes())
    standing.settle()
    assert site.get_answer() == "failed: its model does not verify"
    assert ("compressed" in site.overview.find_study("relapse").progress.failure) == (kind == "compressed")
    assert not [path for path in (site.directory.public / "results").rglob("*") if path.is_file()]


def test_lost_files_of_a_study_are_charged_in_full(budgeted):
    """STUDY-10."""
    budgeted.propose(noise=NOISE)
    site = budgeted["south"]
    spent = site.overview.datasets["patients"].spent
    shutil.rmtree(site.root / "studies")
    site.start()
    budgeted.settle()
    assert site.get_answer() == "failed: the site has lost the study's files"
    assert site.overview.datasets["patients"].spent == spent > 0


def test_a_site_that_lost_its_state_waits_for_its_steward(budgeted):
    """STUDY-10."""
    budgeted.propose(noise=NOISE)
    site = budgeted["south"]
    spent = site.overview.datasets["patients"].spent
    (site.root / "state.json").unlink()
    site.start()
    budgeted.propose("next", noise=10 * NOISE)
    assert (site.get_answer("next"), site.runner.running) == ("waiting", {})
    assert any("restore-account" in problem for problem in site.overview.problems)
    assert site.ask(RestoreAccount("south")) == ""
    assert site.get_answer("next") == "running"
    assert site.overview.datasets["patients"].spent > spent


@pytest.mark.parametrize("fault", ["policy", "data"])
def test_a_site_with_a_fault_says_so_and_consents_only_after_its_repair(standing, fault):
    site = standing["south"]
    if fault == "policy":
        site.set_policy("consent: []")
    else:
        site.runner.missing.add("/patients")
    digest = standing.propose()
    assert site.get_answer() == "waiting"
    assert site.ask(Approve(digest))
    assert {"policy": "site.yaml:3", "data": "/patients is missing"}[fault] in site.overview.problems[0]
    site.set_policy(STANDING)
    site.runner.missing.clear()
    standing.settle()
    assert (site.get_answer(), site.overview.problems) == ("running", ())


@pytest.mark.parametrize(
    "policy", ["datasets: {other: {path: /other}}", "datasets: {patients: {path: /p, epsilon: 1}}"]
)
def test_a_study_ends_when_the_policy_no_longer_allows_it(standing, policy):
    standing.propose()
    standing["south"].directory.policy.write_text(policy)
    standing.settle()
    assert "south" not in list_running(standing)
    assert "no longer offers" in standing["north"].get_answer(site="south")


def test_metrics_say_what_waits_what_is_spent_and_what_is_wrong(budgeted):
    site = budgeted["south"]
    budgeted.propose(noise=NOISE)
    site.runner.missing.add("/public")
    budgeted.propose("next", noise=10 * NOISE)
    budgeted.broker.open("board").append(b"", b"garbage")
    budgeted.settle()
    samples = scrape(site.metrics)
    assert [add_up(samples, "flobc_site_studies", state=state) for state in ("running", "waiting")] == [1, 1]
    assert add_up(samples, "flobc_site_epsilon", dataset="patients") == pytest.approx(compute_epsilon(10, 5.0, 1e-5))
    assert add_up(samples, "flobc_site_ignored_records", defect="malformed") == 1
    assert add_up(samples, "flobc_site_problems") == len(site.overview.problems) == 1


def test_a_site_without_a_sandbox_declines_code(asking):
    asking["south"].runner.has_sandbox = False
    asking.propose(files=CODE)
    assert "no sandbox" in asking["north"].get_answer(site="south")


def test_a_researcher_cannot_decide(asking):
    digest = asking.propose()
    site = asking["south"]
    site.files.submit("proposals", "a", encode_request(Approve(digest)))
    site.files.submit("decisions", "b", b"Approve\nshort")
    (site.root / "requests" / "decisions" / "c").symlink_to(site.directory.secrets)
    asking.settle()
    answers = site.overview.answers
    assert all((answers["proposals"]["a"], answers["decisions"]["b"], answers["decisions"]["c"]))
    assert site.get_answer() == "waiting"
    assert not site.files.read_all("decisions")


def test_a_researcher_cannot_swallow_a_withdrawal(standing):
    site = standing["south"]
    name = site.submit(Decline(standing.propose(), "No"))
    site.files.submit("proposals", name, b"garbage")
    (site.root / "requests" / "proposals" / "folder").mkdir()
    standing.settle()
    assert (site.get_answer(), site.runner.running, site.files.read_all("decisions")) == ("withdrawn: No", {}, {})


def test_a_withdrawal_stops_the_nodes_on_a_full_disk(standing, monkeypatch):
    site = standing["south"]
    digest = standing.propose()
    with monkeypatch.context() as patches:
        patches.setattr(
            site.directory, "save_state", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device"))
        )
        site.submit(Decline(digest, "No"))
        standing.settle(after_s=RESTART_S)
        assert not site.runner.running
        assert "No space left" in site.overview.problems[0]
    standing.settle(after_s=RESTART_S)
    assert (site.get_answer(), site.runner.starts) == ("withdrawn: No", ["relapse"])


@pytest.mark.parametrize("trick", ["cancelled", "finished", "same name", "gone"])
def test_the_board_cannot_hide_a_running_study_from_its_steward(standing, trick):
    digest = standing.propose()
    records = [entry.value for entry in standing.broker.open("board").read(0)]
    identity = standing["north"].directory.load_secrets().identity
    state = {"cancelled": "failed", "finished": "finished"}.get(trick)
    body = Status(digest, state) if state else standing.build_proposal(rounds=11)
    kept = {"cancelled": records[:1], "finished": records}.get(trick, [])
    standing.replace_board(kept + [encode(sign_record(identity, standing.federation.id, body))] * (trick != "gone"))
    view = standing["south"].overview.find_study("relapse")
    assert (view.digest, view.stage, str(view.sites["south"])) == (digest, "running", "running")


def test_only_its_proposer_cancels_a_study(asking):
    digest = asking.propose()
    asking["south"].ask(Approve(digest))
    assert "already a study" in asking["north"].ask(asking.build_proposal(rounds=11))
    assert "only its proposer" in asking["south"].ask(Stop(digest, "No"))
    assert asking["north"].ask(Stop(digest, "A wrong label")) == ""
    assert asking["south"].get_answer() == "withdrawn: the study was cancelled"
    assert asking["south"].ask(Approve(asking.propose(rounds=11))) == ""


def test_a_member_joins_with_the_first_file_and_survives_a_new_board(standing):
    """STUDY-2."""
    version = build_next_version(standing.federation.first, [standing.add("centre", STANDING)], ["west"])
    standing["centre"].start()
    for name in ("east", "north"):
        assert standing[name].ask(version) == ""
    assert "is not a member" in standing["centre"].overview.problems[0]
    assert "no member" in standing["centre"].ask(version)
    assert standing["south"].overview.changes[0].approvers == ("east", "north")
    standing["south"].ask(version)
    assert "is not a member" in standing["west"].overview.problems[0]
    standing.replace_board([])
    standing.propose(sites=("centre", "east", "north", "south"))
    assert sorted(list_running(standing)) == ["centre", "east", "north", "south"]


def test_invalid_change_of_kafka(asking):
    """STUDY-2: another Kafka would get every site's password."""
    version = build_next_version(asking.federation.first, remove=["west"])
    assert "does not follow" in asking["north"].ask(replace(version, kafka="elsewhere:9092"))


def test_a_training_with_changed_data_waits_for_the_steward(standing):
    """STUDY-18."""
    digest = standing.propose()
    site = standing["south"]
    for _ in range(MAX_STARTS + 1):
        site.report(has_other_data=True)
        site.runner.running.clear()
        standing.settle(after_s=DATA_RECHECK_S)
    assert (site.get_answer(), site.get_view().waits_for) == ("running", "steward")
    assert "has changed since the site consented" in site.overview.problems[0]
    site.runner.check = PASSED.model_copy(update={"data": "0dd"})
    site.runner.running.clear()
    site.ask(Approve(digest))
    standing.settle(after_s=RESTART_S)
    assert StudyFolder(site.runner.running["relapse"].folder).read_plan().data == "0dd"
    assert not site.overview.problems


def test_a_check_that_keeps_dying_fails(standing):
    """STUDY-18."""
    site = standing["south"]
    site.runner.check = None
    standing.propose()
    for _ in range(MAX_ATTEMPTS):
        assert site.get_view().waits_for == "check"
        site.runner.jobs.clear()
        standing.settle()
    assert site.get_answer() == "declined: its check failed (training)"
    assert not list(site.directory.jobs.iterdir())


def test_a_proposer_starts_early_and_stops(budgeted):
    """STUDY-7, STUDY-10."""
    for name in ("south", "west"):
        budgeted[name].set_policy()
    north = budgeted["north"]
    digest = budgeted.propose(noise=NOISE)
    assert "2 of the 3 sites" in north.ask(StartNow(digest))
    budgeted["south"].ask(Approve(digest))
    assert north.ask(StartNow(digest)) == ""
    assert list(list_running(budgeted)) == ["east", "north", "south"]
    assert north.ask(Stop(digest, "Wrong label")) == ""
    assert not list_running(budgeted)
    assert (budgeted["east"].get_view().stage, budgeted["east"].overview.datasets["patients"].spent) == ("stopped", 0)


def test_a_site_does_not_publish_a_proposal_that_it_would_decline(budgeted):
    """STUDY-17."""
    assert "has a privacy budget" in budgeted["north"].ask(budgeted.build_proposal())
    assert not budgeted.read_board()


def test_a_wrong_model_fails_the_study_at_the_site_that_finds_it(standing):
    """STUDY-23."""
    standing.propose()
    (standing["south"].root / "studies/relapse/work" / PROGRESS).write_text('{"has_invalid_chain": true}')
    standing.settle()
    assert standing["north"].get_answer(site="south") == "failed: its chain does not verify"


def test_kept_updates_are_private_and_never_a_link(tmp_path):
    """STUDY-23."""
    folder = StudyFolder(tmp_path / "study")
    folder.create()
    out = tmp_path / "updates" / "study.zip"
    (folder.work / KEPT_UPDATES).symlink_to(__file__)
    assert not folder.take_updates(out)
    (folder.work / KEPT_UPDATES).touch()
    assert folder.take_updates(out)
    assert folder.take_updates(out), "a site may be killed before it stores its state"
    assert out.parent.stat().st_mode & 0o077 == 0


def test_an_approval_does_not_cover_a_warning_that_comes_after_it(asking):
    """STUDY-18."""
    site = asking["south"]
    site.runner.check = PASSED.model_copy(
        update={"findings": (Finding(topic="packages", level="warning", sentence="Old."),)}
    )
    digest = asking.propose(files=CODE)
    site.ask(Approve(digest))
    site.ask(CheckAgain(digest))
    assert (site.get_view().waits_for, site.get_view().check.findings[0].sentence) == ("steward", "Old.")
    site.ask(Approve(digest))
    assert site.get_answer() == "consented"


@pytest.mark.parametrize("level", ["warning", "note"])
def test_the_supervisor_learns_whether_the_steward_was_warned_of_the_first_model(asking, level):
    """STUDY-34."""
    south = asking["south"]
    south.runner.check = PASSED.model_copy(update={"findings": (Finding(topic="model", level=level, sentence="Odd."),)})
    digest = asking.propose()
    for site in asking.values():
        site.ask(Approve(digest))

    plan = JobPlan.model_validate_json((StudyFolder(south.root / "studies" / "relapse").input / JOB_PLAN).read_bytes())
    assert plan.accepts_other_model == (level == "warning")


def read_records(sites):
    return [decode(BoardRecord, entry.value) for entry in sites.broker.open("board").read(0)]


def test_a_lost_board_gets_a_running_study_back_with_its_one_start(standing):
    """STUDY-33. The operator shows only the proposal, and the deadline passes."""
    digest = standing.propose()
    proposal, *later = read_records(standing)
    (start,) = (record for record in later if record.kind == "Start")
    standing.now_s += 2000
    standing.replace_board([encode(proposal)])
    assert {record for record in read_records(standing) if record.kind in ("Start", "Stop")} == {start}

    standing.replace_board([])
    assert standing["south"].ask(Decline(digest, "Ethics")) == ""
    assert standing["east"].get_answer(site="south") == "withdrawn: Ethics"


def test_a_site_says_that_the_board_drops_its_record(asking):
    """STUDY-33."""
    digest = asking.propose()
    south = asking["south"]
    south.link.publish = lambda _: None
    south.ask(Approve(digest))
    assert south.overview.problems == ()

    asking.settle(MISSING_AFTER_S)
    assert "The board lacks the Consent of the study relapse" in south.overview.problems[0]
    del south.link.publish
    asking.settle()
    assert south.overview.problems == ()


def test_a_site_names_a_proposer_that_has_started_its_study_twice(standing):
    """STUDY-30."""
    digest = standing.propose()
    proposal, *later = read_records(standing)
    consents = sorted({record for record in later if record.kind == "Consent"}, key=lambda record: record.site)
    consents.remove(next(record for record in consents if record.site == standing["west"].overview.key))
    identity = standing["north"].directory.load_secrets().identity
    second_start = sign_record(identity, standing.federation.id, Start(digest, tuple(consents)))

    standing.replace_board([encode(proposal), encode(second_start)])
    assert "north has started the study relapse twice" in standing["south"].overview.problems[0]


def test_a_member_that_floods_the_board_is_named(asking, monkeypatch):
    """STUDY-32."""
    monkeypatch.setattr("flobc.studies.rules.board.QUOTA_BYTES", 80_000)
    identity = asking["west"].directory.load_secrets().identity
    for seed in range(3):
        record = sign_record(identity, asking.federation.id, asking.build_proposal("No name", seed=seed))
        asking.broker.open("board").append(b"", encode(record))
    asking.settle()

    findings = " ".join(message for _, message in list_findings(asking["south"]))
    assert "too many invalid records that west has signed" in findings
    assert "signed by west (3)" in findings
    assert add_up(scrape(asking["south"].metrics), "flobc_site_ignored_signed_records", member="west") == 3
