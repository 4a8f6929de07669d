"""A study's proof travels with its chain, and its names appear wherever keys would."""

import json
import re
from contextlib import closing, contextmanager
from dataclasses import replace
from types import SimpleNamespace

import pytest

from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.adapters.memory_stores import MemoryBlocks
from flobc.adapters.prometheus import Metrics
from flobc.analysis.absences import CAUSES, Absence, Attendance
from flobc.chain.annotations import NO_ANNOTATIONS, SiteNodes
from flobc.chain.export import export_chain
from flobc.chain.readers import open_chain
from flobc.cli.chain_location import ChainLocation
from flobc.cli.main import main
from flobc.errors import VerificationError
from flobc.explorer.standings import describe_member
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import encode
from flobc.runtime.chain_metrics import ChainMetrics
from flobc.studies.rules.recomputing import MAX_UPDATE_BYTES, count_update_bytes, is_recomputed
from flobc.studies.rules.reports import OutcomeProof
from flobc.studies.site.study_export import write_study_export
from flobc.study_proof.documents import decode_document
from flobc.study_proof.proof import StudyProof
from flobc.study_proof.records import Status, sign_record
from flobc.study_proof.stored_study import read_annotations, require_consented
from tests.support.explored import HOSTILE
from tests.support.small_chain import build_task
from tests.support.studies import FEDERATION, KEYS
from tests.support.study_chain import CONSENTED, ROUNDS, export_study
from tests.unit.explorer.test_explorer_annotations import viewing

ID = FEDERATION.id.hex()
PURPOSE = f"{HOSTILE} ![](http://example.org/x)"


@pytest.fixture(scope="module")
def study(tmp_path_factory):
    file = tmp_path_factory.mktemp("study") / "chain.zip"
    chain = export_study(file, purpose=PURPOSE)
    with closing(open_chain(file)) as reader:
        yield SimpleNamespace(file=file, chain=chain, reader=reader)


@contextmanager
def serving(study, proof):
    reader = study.reader
    blocks = MemoryBlocks(reader.begin().head_digest)
    states = {}
    for step in fold_log(reader.begin(), reader.records()):
        if step.closed is not None:
            core = encode(step.after.core)
        if step.committed is not None:
            blocks.append(step.committed)
            states[step.committed.header.state] = core
    server = LedgerServer(reader.genesis, blocks, states, SimpleNamespace(get=reader.model), study=proof)
    try:
        yield server.start("127.0.0.1:0")
    finally:
        server.stop(0)


@pytest.fixture(scope="module")
def ledger(study):
    with serving(study, study.chain.proof) as address:
        yield address


@pytest.fixture
def say(capsys):
    def run(*arguments, code=0):
        actual = main(list(map(str, arguments)))
        printed = capsys.readouterr()
        assert actual == code, printed
        return printed.out if code == 0 else printed.err

    return run


def test_the_proof_travels_from_a_ledger_to_an_export_and_a_model(study, ledger, say, tmp_path):
    """STUDY-11."""
    say("chain", "export", ledger, "--out", tmp_path / "chain.zip")
    say("chain", "archive", study.file, "--out", tmp_path / "archive")
    say("model", "export", ledger, "--out", tmp_path / "served")
    say("model", "export", tmp_path / "chain.zip", "--out", tmp_path / "model")
    for location in (ledger, *(tmp_path / name for name in ("chain.zip", "archive", "served", "model"))):
        assert json.loads(say("verify", location, "--federation", ID, "--json"))["study"]["consented"] == [*CONSENTED]
        refusal = say("verify", location, "--federation", "ab" * 32, code=3)
        assert "not the expected" in refusal
        assert "damaged" not in refusal, "the id may be mistyped"
    card = (tmp_path / "model" / "README.md").read_text()
    assert all(f"{name} (trainer and validator)" in card for name in CONSENTED)
    assert all(
        re.search(rf"\| {name} \| \d+ claimed \| [\d.]+% \| (33\.6|32\.9)% \| \d\.\d{{4}} ", card) for name in CONSENTED
    )
    assert "not taking part: west." in card
    assert "Delivers: the model of round 3 of 3" in card
    assert "model evaluate" not in card
    assert not re.search(r"(?<!\\)(<script|!\[)", card)
    assert not any(key.hex() in card for key in study.chain.genesis.trainers)


def test_invalid_proof_at_a_ledger(study, say, tmp_path):
    other = export_study(tmp_path / "other.zip", 1).proof
    with serving(study, other) as address:
        for command in (["status"], ["chain", "blocks"], ["chain", "contribution"]):
            assert "for another chain" in say(*command, address, code=2)
        for group in ("chain", "model"):
            assert "for another chain" in say(group, "export", address, "--out", tmp_path / "out", code=2)
        assert "for another chain" in say("verify", address, code=3)
    assert not (tmp_path / "out").exists()
    with serving(study, None) as address:
        assert "nothing ties this chain" in say("verify", address, "--federation", ID, code=3)
        assert "study" not in json.loads(say("status", address, "--json"))


def test_invalid_proof_in_an_export(study, say, tmp_path):
    with closing(open_chain(study.file)) as reader:
        reader.study_proof = study.chain.proof.replace(b'"south"', b'"mouth"')
        export_chain(reader, tmp_path / "forged.zip")
    assert "STUDY-11" in say("verify", tmp_path / "forged.zip", code=3)


def test_invalid_chain_beyond_the_consents(study, say, tmp_path):
    """STUDY-11."""
    export_study(tmp_path / "long.zip", 2, rounds=1)
    assert "height 2 breaks STUDY-11" in say("verify", tmp_path / "long.zip", code=3)
    started = study.chain.study
    fewer = replace(started, genesis=replace(started.genesis, trainers=started.genesis.trainers[1:]))
    with pytest.raises(VerificationError, match="without a consent"):
        require_consented(fewer, study.reader)


def test_commands_show_names(study, ledger, say, tmp_path):
    (tmp_path / "genesis").write_bytes(encode(study.chain.genesis))
    say("chain", "report", study.file, "--out", tmp_path)
    for text in (
        say("status", ledger),
        say("chain", "blocks", ledger, "--height", 1),
        say("chain", "contribution", ledger),
        say("doctor", "--ledger", ledger, "--genesis", tmp_path / "genesis"),
    ):
        assert all(name in text for name in CONSENTED)
        assert not any(key.hex()[:8] in text for key in study.chain.genesis.names)
    assert "| east | `" in (tmp_path / "report.md").read_text()
    status = json.loads(say("status", ledger, "--json"))
    assert (status["rounds"], status["finished"], status["study"]["not_taking_part"]) == (ROUNDS, True, ["west"])
    watched = say("chain", "watch", ledger, "--json").splitlines()
    assert {item["trainer_name"] for item in json.loads(watched[0])["accepted"]} <= set(CONSENTED)
    assert len(watched) == ROUNDS


def test_notices_have_names_and_no_advice_to_reconfigure(study):
    annotations = study.chain.annotations
    east, _, _ = annotations.study.members
    (absent,) = Attendance((east.trainer,), (Absence(east.trainer, "stopped", 1),)).list_notices()
    assert "reconfigure" in absent.describe(NO_ANNOTATIONS)
    assert absent.describe(annotations).endswith("east is absent, with no update since block 1. It was stopped.")


def test_metrics_and_logs_have_names(study):
    labels = []
    meter = Metrics()
    meter.set = meter.add = lambda *_, **given: labels.extend(given.items())
    metrics = ChainMetrics(meter, study.reader.begin(), study.chain.annotations)
    metrics.start_counting()
    for step in fold_log(study.reader.begin(), study.reader.records()):
        metrics.on_record(step)
    for role in ("trainer", "validator"):
        assert {value for name, value in labels if name == role} == set(CONSENTED)
    assert study.chain.name_node(study.chain.annotations.study.members[0].trainer, "pod-0") == "east"


def test_the_explorer_shows_the_study(study):
    annotations = read_annotations(study.reader)
    east = annotations.study.members[0]
    with viewing(study.file, annotations) as client:
        first = client.get("/").text
        assert "<title>Overview · relapse · " in first
        assert "&lt;script&gt;alert(1)" in first
        assert "<script>alert" not in first
        assert "not taking part: <strong>west" in first
        assert all(f"<h3>{name}</h3>" in first for name in CONSENTED)
        assert "Finished" in first
        for path in ("/trainers", "/validators", "/contribution", "/blocks/1"):
            assert ">east</a>" in client.get(path).text
        assert "<h1>Validator east</h1>" in client.get(f"/validators/{east.validator.hex()}").text
        assert "<h1>Trainer east</h1>" in client.get("/search?q=East", follow_redirects=True).text


@pytest.mark.parametrize("cause", CAUSES)
def test_a_member_that_is_absent_or_rejected_is_not_contributing(cause):
    member = SiteNodes("east", bytes(32), None)
    assert describe_member(member, None, Absence(member.trainer, cause, 4), ["accepted"]).words == "Absent"
    assert describe_member(member, None, None, ["low score"] * 3).words == "Not contributing"
    assert describe_member(member, None, None, ["accepted"], has_small_share=True).words == "Contributing little"
    assert describe_member(member, None, None, ["accepted"], missed=(51, 60)).words == "Mostly absent"


@pytest.mark.slow
def test_commands_read_the_folder_of_a_study_with_its_withdrawals(study, say, tmp_path):
    """STUDY-21, STUDY-23."""
    file = tmp_path / "chain.flobc.zip"
    export_chain(study.reader, file, payloads=False)
    say("model", "export", file, "--out", tmp_path / "model")
    left = sign_record(KEYS["east"], FEDERATION.id, Status(study.chain.study.proposed.id, "withdrawn", PURPOSE))
    write_study_export(OutcomeProof(decode_document(StudyProof, study.chain.proof, ""), (left,), ()), tmp_path)

    for path, code in ((tmp_path, 2), (file, 3)):
        facts = json.loads(say("status", path, "--json"))["study_facts"]
        assert (facts["site east"], facts["results"]) == (f"withdrew: {PURPOSE}", str(tmp_path / "results.html"))
        assert "--keep-updates" in say("verify", path, "--full", code=code)

    say("chain", "report", tmp_path)
    report = (tmp_path / "report/report.html").read_text()
    assert "site east: withdrew" in report
    assert "<img" not in report

    with viewing(file, ChainLocation(str(tmp_path)).read_annotations(study.reader)) as client:
        page = client.get("/").text
    assert (page.count("Left the study"), page.count("It missed"), page.count("<script>alert")) == (1, 0, 0)
    assert "the model of round 3 of 3" in page

    status = tmp_path / "statuses/east.json"
    status.write_text(status.read_text().replace("withdrawn", "finished"))
    assert "not the signed one" in say("status", tmp_path, code=2)


def test_large_updates_are_stored_only_with_the_stewards_approval(study):
    """STUDY-23."""
    proposal = study.chain.study.proposed.proposal
    rounds = MAX_UPDATE_BYTES // count_update_bytes(replace(proposal, rounds=1))
    assert is_recomputed(replace(proposal, rounds=rounds))
    assert not is_recomputed(replace(proposal, rounds=rounds + 1))
    assert is_recomputed(replace(proposal, rounds=rounds + 1, keep_updates=True))


def test_health_is_not_green_while_the_loss_rises(say, tmp_path, monkeypatch):
    task = build_task()
    train = task.train

    def ascend(_, vector, *arguments):
        result = train(vector, *arguments)
        return replace(result, vector=vector - 30 * (result.vector - vector))

    monkeypatch.setattr(type(task), "train", ascend)
    chain = export_study(tmp_path / "chain.zip", task=task, request={"scoring": "none"})
    facts = json.loads(say("status", tmp_path / "chain.zip", "--json"))["study_facts"]
    assert "before the first round" in facts["delivers"]
    with viewing(tmp_path / "chain.zip", chain.annotations) as client:
        assert facts["rising loss"].partition("'")[2] in client.get("/health").text
        assert 'href="/health#rising_loss"' in client.get("/").text
