"""What every release must find in the files of its own protocol version, and of earlier ones (CHAIN-40, STUDY-16)."""

import io
import json
import re
import shutil
import zipfile
from contextlib import contextmanager, redirect_stderr, redirect_stdout

import pytest

from flobc.cli.main import main
from flobc.protocol.versions import is_current_protocol
from flobc.studies.site.directory import load_document
from flobc.studies.site.requests import RestoreAccount
from flobc.study_proof.federation import Card, validate_card
from tests.releases.files import PERMANENT
from tests.releases.sites import read_facts, stored_sites
from tools.layout_description import describe_layouts


def flobc(*words, code=0):
    """Return all that a command prints."""
    with redirect_stdout(io.StringIO()) as out, redirect_stderr(out):
        actual = main(list(map(str, words)))
    assert actual == code, out.getvalue()
    return " ".join(out.getvalue().split())


@contextmanager
def changed(path, change):
    before = path.read_bytes()
    after = change(before)
    assert after != before, path
    path.write_bytes(after)
    try:
        yield
    finally:
        path.write_bytes(before)


def flip(position):
    return lambda data: bytes(byte ^ (index == position % len(data)) for index, byte in enumerate(data))


def check_model(folder):
    facts = read_facts(folder)
    model = folder / "model"
    shown = flobc("verify", model, "--chain-id", facts["chain"])
    assert f"FLoBC {facts['release']}, as the folder says; protocol version {facts['protocol']}" in shown
    assert "reconfigured" in shown
    for name, position in (("flobc.vector", 0), ("flobc.blocks", 200), ("model.safetensors", -1), ("genesis", 8)):
        with changed(model / name, flip(position)):
            flobc("verify", model, code=3)
    private = folder / "sites" / "south" / "public" / "results" / "private" / "model"
    assert "each trainer spent at most epsilon" in flobc("verify", private, "--federation", facts["federation"])


def check_results(folder):
    facts = read_facts(folder)
    results = folder / "results"
    shown = flobc("verify", results, "--federation", facts["federation"])
    assert "reports signed by east, north, south, west" in shown
    if json.loads((results / "flobc-results.json").read_text())["version"] >= 3:
        with changed(results / "results.html", lambda page: re.sub(rb">0\.\d", b">1.0", page, count=1)):
            assert "results.html differs" in flobc("verify", results, code=3)
    else:
        assert "page and tables not checked" in shown
        assert f"flobc explorer {results}" in shown
    with changed(results / "reports" / "east.json", lambda report: report.replace(b": 0.", b": 1.", 1)):
        assert "is not the signed one" in flobc("verify", results, code=3)
    with changed(results / "chain.flobc.zip", _forge_block):
        assert "height 2 breaks" in flobc("verify", results, code=3)


def _forge_block(export):
    with zipfile.ZipFile(io.BytesIO(export)) as source, zipfile.ZipFile(forged := io.BytesIO(), "w") as target:
        last = max(name for name in source.namelist() if name.startswith("blocks/"))
        for name in source.namelist():
            target.writestr(name, flip(100)(source.read(name)) if name == last else source.read(name))
    return forged.getvalue()


def check_site(folder, name):
    """The site keeps its account, its files and its studies. It runs only those of this protocol version."""
    facts = read_facts(folder)
    root = folder / "sites" / name
    validate_card(load_document(Card, root / f"{name}.card"))
    log = (root / "public" / "audit.jsonl").read_bytes()
    with stored_sites(folder, [name]) as sites:
        overview = sites[name].overview
        assert (overview.ignored, overview.obstacle) == ({}, None)
        assert not [problem for problem in overview.problems if "certificate ends" not in problem]
        assert overview.datasets["genomes"].spent == pytest.approx(facts["epsilon"])
        assert overview.datasets["patients"].spent is None
        for study in ("relapse", "private"):
            view = overview.find_study(study)
            assert (view.stage, len(view.reported), bool(view.site_table)) == ("finished", 4, True)
        is_current = is_current_protocol(facts["protocol"])
        assert ("running" in sites[name].runner.running) == is_current
        assert overview.find_study("running").stage == ("running" if is_current else "stopped")
        assert not [other for other in overview.other_versions if other.name in facts["stages"]]
    assert (root / "public" / "results" / "private" / "model" / "genesis").exists()
    assert (root / "public" / "audit.jsonl").read_bytes().startswith(log)
    assert "published" in flobc("site", "log", "--study", "private", "--dir", root)
    assert "epsilon" in flobc("study", "show", "private", "--dir", root)
    flobc("study", "export", "private", "--out", folder / f"private-{name}", "--dir", root)
    flobc("verify", folder / f"private-{name}", "--federation", facts["federation"])


def check_lost_state(folder, name):
    lost = shutil.copytree(folder, folder.with_name(f"{folder.name}-lost"))
    (lost / "sites" / name / "state.json").unlink()
    with stored_sites(lost, [name]) as sites:
        assert sites[name].ask(RestoreAccount(name)) == ""
        facts = read_facts(folder)
        expected = (
            pytest.approx(facts["epsilon"]) if is_current_protocol(facts["protocol"]) else None
        )  # None: without noise
        assert sites[name].overview.datasets["genomes"].spent == expected


def check_source(folder):
    """No stored file shows every record, so their layouts are compared with the source."""
    facts = read_facts(folder)
    layouts = json.loads(json.dumps(describe_layouts(*PERMANENT)))
    if not is_current_protocol(facts["protocol"]):
        # STUDY-16: of these records, a site of another protocol version reads only the study's id.
        for kind in ("Status", "Stop", "Report"):
            assert facts["layouts"].pop(kind)[0] == layouts[kind][0] == "study bytes32"
    assert facts["layouts"].items() <= layouts.items(), "a record with another layout needs a new kind"


def check_files(folder, name="south"):
    check_source(folder)
    check_model(folder)
    check_results(folder)
    flobc("verify", folder / "chain.flobc.zip")
    check_lost_state(folder, name)
    check_site(folder, name)
