"""Folders from a stranger: what `flobc verify` says about them, and that no command runs their code."""

import json
import os
import shlex
import shutil
import sys
import zipfile
from contextlib import chdir
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest
from safetensors.numpy import load_file, save_file

from flobc import run, verify
from flobc.chain.named_code import require_startable
from flobc.chain.run_directory import SITE_NODES, load_genesis
from flobc.cli.main import main
from flobc.errors import UsageError, VerificationError
from flobc.host.process_pool import ProcessPool
from flobc.model_export.proof import hash_files
from flobc.protocol import plugin_rules
from flobc.protocol.blocks import Block
from flobc.protocol.encoding import decode, encode
from flobc.studies.rules.reports import IgnoredReport, OutcomeProof
from flobc.studies.site.directory import SiteDirectory
from flobc.studies.site.study_export import write_study_export
from flobc.study_proof.documents import decode_document
from flobc.study_proof.proof import StudyProof, read_proof
from flobc.study_proof.records import Status, sign_record
from tests.releases.checks import changed, flobc
from tests.releases.files import make_files

SHIPPED = "synthetic:examples=400,features=2,classes=2"
MARK = "open('mark', 'w').close()\n"
CODE = f"""{MARK}
from flobc import get_task
from flobc.research.attacks.registry import _SHIPPED

task = get_task({SHIPPED!r})
attack = _SHIPPED["sign_flip"]

def rule(context):
    return context.vectors[0]
"""
NAMING = ("--task sent_code.py", "--attack sent_code.py:attack@0.3", "--aggregator sent_code.py:rule")


def run_command(line, code=0):
    return flobc(*shlex.split(line), code=code)


def read_json(line):
    return json.loads(run_command(f"{line} --json --quiet"))


@pytest.fixture(scope="module")
def exported(tmp_path_factory):
    """A study in which east has withdrawn and north has finished. The exporter claims that west forged a report."""
    make_files(release := tmp_path_factory.mktemp("release"))
    proof = decode_document(StudyProof, (release / "results/study.json").read_bytes(), "")
    left = Status(read_proof(proof).proposed.id, "withdrawn", "<b>Ethics</b>")
    records = tuple(
        sign_record(SiteDirectory(release / "sites" / name).load_secrets().identity, proof.federation.id, status)
        for name, status in (("east", left), ("north", replace(left, state="finished", reason="")))
    )
    folder = shutil.copytree(release / "sites/north/public/results/relapse", release / "sent/study")
    write_study_export(OutcomeProof(proof, records, (IgnoredReport("west", "forged"),)), folder)
    shutil.copy(release / "federation.json", folder.parent)
    return folder.parent


@pytest.fixture
def study(exported, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(exported, tmp_path / "received"))
    return Path("study")


@pytest.mark.slow
def test_a_withdrawal_shows_in_each_proof_and_card(study):
    """STUDY-25."""
    run_command("model export study --out again")
    for folder in ("study", "study/model", "again"):
        assert "finished north left east withdrew: <b>Ethics</b> end unknown south, west;" in run_command(
            f"verify {folder}"
        )
    for card in (study / "model/README.md", Path("again/README.md")):
        assert "Left: east withdrew" in card.read_text()
        assert "<b>" not in card.read_text()


def test_invalid_removal_of_a_withdrawal(study):
    """STUDY-25."""
    status = study / "model/statuses/east.json"
    with changed(status, lambda data: data.replace(b"withdrawn", b"finished")):
        assert "status of east is not the signed one" in run_command("verify study/model", 3)
    status.unlink()
    manifest = json.loads((study / "model/flobc.json").read_text())
    del manifest["files"]["statuses/east.json"]
    (study / "model/flobc.json").write_text(json.dumps(manifest))
    assert "end unknown east, south, west;" in run_command("verify study/model")


def test_nothing_unsigned_is_on_the_page(study):
    """STUDY-21."""
    (study / "ignored.json").write_text('{"reports": [{"site": "west", "defect": "forged"}]}')
    output = run_command("verify study")
    assert "not checked ignored.json" in output
    assert "forged" not in output + (study / "results.html").read_text()


@pytest.mark.parametrize("path", ["study", "last", "study/chain.flobc.zip"])
def test_invalid_pins(study, path):
    """CHAIN-42, STUDY-26."""
    run_command("model export study --out last")
    pins = {
        "head": read_json("status study")["head"],
        "federation-version": read_json("federation show federation.json")["version_digest"],
    }
    for name, value in pins.items():
        assert f"--{name}" in run_command(f"verify {path}")
        assert f"--{name}" not in run_command(f"verify {path} --{name} {value}")
        run_command(f"verify {path} --{name} {'ab' * 32}", 3)


def test_invalid_copy_from_before_the_pinned_head(study):
    """CHAIN-42."""
    run_command("model export study --height 1 --out early")
    assert "this copy is older" in run_command(f"verify early --head {read_json('status study')['head']}", 3)
    assert verify(study / "chain.flobc.zip", head=read_json("verify early")["head"]).height == 2
    with pytest.raises(VerificationError, match="CHAIN-42"):
        verify(study / "chain.flobc.zip", head=bytes(32))


def test_invalid_model_cannot_pass_as_an_archive(study):
    """CHAIN-41."""
    run_command("chain archive study --out study/model")
    (study / "model/blocks").mkdir()
    for name in ("flobc.blocks", "flobc.json", "flobc.vector"):
        run_command("verify study/model", 3)
        with pytest.raises(VerificationError):
            verify(study / "model")
        (study / "model" / name).unlink()
    assert "CHAIN-60" in run_command("verify study/model", 3)

    # Without the study's proof, nothing names the study.
    (part,) = (study / "model").glob("*.flobc.zip")
    change_entry(part, "study.json", lambda _: None)
    output = run_command("verify study/model --quiet")
    assert "verified only in part: anyone could have written README.md, model.safetensors" in output
    assert "checked as a chain, not an exported model" in output
    assert "not checked README.md, genesis, model.safetensors" in output


def unpack_as_run(study):
    """Return a folder with the study's chain in the layout of a run, and with files that sort before any page."""
    run(task=SHIPPED, trainers=2, validators=1, rounds=1, workers=1, encryption=False, directory="other")
    with zipfile.ZipFile(study / "chain.flobc.zip") as chain:
        chain.extractall("chain")
    shutil.copy("other/settings.json", "chain")
    return Path("chain")


@pytest.mark.parametrize("page", ["results.html", "Results.HTM", "blocks/paper.pdf", "reports/east.json"])
@pytest.mark.parametrize("layout", ["folder", "archive", "zip"])
def test_invalid_study_cannot_pass_as_a_chain_with_a_forged_page(study, layout, page):
    """CHAIN-60."""
    if layout == "zip":
        path = study / "chain.flobc.zip"
    elif layout == "archive":
        run_command("chain archive study --out archive")
        path = Path("archive")
    else:
        path = unpack_as_run(study)
    assert "verified yes" in run_command(f"verify {path}")

    if layout == "zip":
        with zipfile.ZipFile(path, "a") as chain:
            chain.writestr(page, "AUC 0.99")
    else:
        (path / page).parent.mkdir(exist_ok=True)
        (path / page).write_text("AUC 0.99")
    assert "verified yes" not in run_command(f"verify {path}", 3)
    with pytest.raises((VerificationError, UsageError)):
        verify(path)


def test_a_runs_own_files_are_not_in_the_verdict(tmp_path):
    """CHAIN-60."""
    run(task=SHIPPED, trainers=2, validators=1, rounds=2, workers=1, directory=tmp_path / "run")
    assert "verified yes" in run_command(f"verify {tmp_path / 'run'}")


def test_a_further_page_is_in_the_verdict_whatever_else_is_unchecked(study):
    """CHAIN-60."""
    assert "verified yes" in run_command("verify study")
    for name in (*(f"{letter}.csv" for letter in "abcdefghijklmnop"), "summary.html"):
        (study / name).write_text("AUC 0.99")

    verdict = "verified only in part: anyone could have written summary.html, a.csv, b.csv and 14 more checked as"
    assert verdict in run_command("verify study")
    assert read_json("verify study")["files"]["foreign"][0] == "summary.html"


def test_bytes_beside_entries_and_tensors_are_named(study):
    """CHAIN-41."""
    assert not {"chain.flobc.zip", "model/model.safetensors"} & read_json("verify study")["files"]["unchecked"].keys()
    for change in (lambda data: b"note" + data, lambda data: data + b"note"):
        with changed(study / "chain.flobc.zip", change):
            assert "chain.flobc.zip (its bytes outside of the entries)" in run_command("verify study")
    save_file(load_file(weights := study / "model/model.safetensors"), weights, {"auc": "0.99"})
    files = {"files": hash_files(study / "model")}
    with changed(study / "model/flobc.json", lambda data: json.dumps(json.loads(data) | files).encode()):
        assert "model.safetensors (its metadata)" in run_command("verify study")


def test_invalid_link_in_a_study(study):
    """CHAIN-41."""
    (study / "tables").symlink_to((study / "tables").rename("elsewhere").absolute())
    assert "'tables' is a symbolic link" in run_command("verify study", 3)


def change_entry(path, name, change):
    with zipfile.ZipFile(path) as old:
        entries = {each: old.read(each) for each in old.namelist()}
    with zipfile.ZipFile(path, "w") as new:
        for each, data in (entries | {name: change(entries[name])}).items():
            if data is not None:
                new.writestr(each, data)


def test_a_study_shows_no_unsigned_test_results(study):
    """CHAIN-46."""
    change_entry(study / "chain.flobc.zip", "tests.json", lambda _: '{"2": {"approval": 0.99}}')
    assert "approval" not in run_command("status study")
    change_entry(study / "chain.flobc.zip", "study.json", lambda _: None)
    for line in ("status study", "chain report study --out report"):
        assert "no site has signed" in run_command(line, 2)


def test_invalid_block_is_not_shown(study):
    """CHAIN-46."""

    def remove_seals(data):
        return encode(replace(decode(Block, data), certificate=()))

    change_entry(study / "chain.flobc.zip", "blocks/00000002.block", remove_seals)
    for command in ("status", "chain blocks"):
        assert "CHAIN-6" in run_command(f"{command} study", 3)


def test_a_name_adds_no_section_to_a_card(receive):
    """CHAIN-46."""
    receive("")
    sites = [["north\n\n## Study", key.hex(), ""] for key in load_genesis(Path("run")).trainers]
    Path("run", SITE_NODES).write_text(json.dumps({"sites": sites}))
    run_command("model export run --out model")
    card = Path("model/README.md").read_text()
    assert "\n## Study" not in card
    assert "does not certify the names" in card


def forget_code():
    sys.modules.pop("sent_code", None)
    Path("mark").unlink(missing_ok=True)
    plugin_rules._loaders.clear()
    plugin_rules._functions.clear()


@pytest.fixture
def receive(tmp_path, monkeypatch):
    """Return a function that makes a run with some options, and moves it to the working directory with its code."""

    def make(options):
        (sender := tmp_path / "sender").mkdir()
        (sender / "sent_code.py").write_text(CODE)
        with chdir(sender):
            task = "" if "--task" in options else f"--task {SHIPPED}"
            run_command(f"run {task} {options} --trainers 3 --rounds 1 --dir run")
        monkeypatch.chdir(sender.rename(tmp_path / "received"))
        forget_code()

    monkeypatch.setattr(sys, "path", list(sys.path))
    for name in ("_loaders", "_functions"):
        monkeypatch.setattr(plugin_rules, name, {})
    yield make
    forget_code()


@pytest.mark.parametrize("naming", NAMING)
def test_no_command_runs_code_until_the_user_names_it(receive, naming):
    """CHAIN-43."""
    receive(naming)
    Path(shutil.copytree("run", "system"), "nodes").mkdir()

    for line in (
        *(f"{command} run" for command in ("verify", "status", "chain blocks", "chain contribution", "model evaluate")),
        "chain export run --out chain.zip",
        "model export chain.zip --out model.safetensors",
        "model export run --out model",
        "ops reconfigure propose run --learning-rate 0.5 --out plan",
        "run --dir run --show-settings",
    ):
        assert main(line.split()) in (0, 2), line
        assert not Path("mark").exists(), line

    for line in ("run --dir run --rounds 2", "up --dir system"):
        assert "sent_code" in run_command(line, 2)
    for call in (lambda: run(directory="run"), lambda: require_startable(Path("run"))):
        with pytest.raises(UsageError):
            call()
    assert not Path("mark").exists()

    for line in (f"run --dir run {naming} --rounds 2", "run --dir run --rounds 3"):
        forget_code()
        run_command(line)
        assert Path("mark").exists()


def test_a_named_task_runs_for_one_command(receive):
    """CHAIN-43."""
    receive(NAMING[0])
    assert "not 'other.py'" in run_command("model export run --task other.py --out model", 2)
    run_command(f"model export run {NAMING[0]} --out model")
    assert Path("mark").exists()
    assert NAMING[0] in run_command("model evaluate run", 2)


def test_invalid_attack_in_the_settings_of_ones_own_run(receive):
    """CHAIN-43."""
    receive("")
    run_command("run --dir run --rounds 2")
    with changed(
        Path("run/settings.json"), lambda data: data.replace(b'"attacks": []', b'"attacks": ["sent_code:attack"]')
    ):
        assert "--attack sent_code:attack" in run_command("run --dir run --rounds 3", 2)


def test_received_states_of_trainers_need_their_own_permission(receive, monkeypatch):
    """CHAIN-43."""
    receive(NAMING[0])
    Path("run/local/0").mkdir(parents=True)
    assert "FLOBC_ALLOW_STATES" in run_command(f"run --dir run {NAMING[0]}", 2)
    monkeypatch.setenv("FLOBC_ALLOW_STATES", "run")
    run_command(f"run --dir run {NAMING[0]}")


def test_a_worker_does_not_search_the_working_directory_first(monkeypatch):
    """CHAIN-43."""
    monkeypatch.delenv("PYTHONSAFEPATH", raising=False)
    with ProcessPool(1) as pool:
        assert pool.call(eval, "__import__('sys').flags.safe_path")
        assert pool.call(os.getenv, "PYTHONSAFEPATH") is os.getenv("PYTHONSAFEPATH") is None


@pytest.mark.slow
def test_the_code_of_a_pretrained_model_is_off_by_default():
    """CHAIN-43."""
    files = pytest.importorskip("flobc.learning.frameworks.pytorch.huggingface_files")
    loader = SimpleNamespace(from_pretrained=lambda _, **options: options["trust_remote_code"])
    assert (files.load_files(loader, "model"), files.load_files(loader, "model", trust_remote_code=True)) == (
        False,
        True,
    )
