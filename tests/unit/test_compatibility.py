"""Old, unknown and forged data get different answers, and a site keeps its account in every release."""

import json
import shutil
import zipfile

import pytest

from flobc.errors import UnknownVersionError
from flobc.model_export.proof import hash_files
from flobc.protocol.versions import COMMITS, FORMATS, PROTOCOL_VERSION, RELEASES, Release, describe_protocol
from flobc.studies.site.directory import SiteDirectory
from flobc.studies.site.doctor_checks import examine_site
from flobc.studies.site.requests import RestoreAccount
from flobc.version import __version__
from tests.releases import later_release
from tests.releases.checks import changed, check_files, flobc
from tests.releases.files import FOLDER, make_files
from tests.releases.sites import read_facts, stored_sites
from tests.support.studies import CODE
from tools.generated import ROOT
from tools.version import list_changes

DOCUMENTS = {
    "model/flobc.json": "verify model",
    "results/flobc-results.json": "verify results",
    "results/study.json": "verify results",
    "results/model/flobc.json": "verify results",
    "results/model/study.json": "verify results/model",
    "federation.json": "federation show federation.json",
    "sites/east/east.card": "federation new other sites/east/east.card --kafka kafka:9092",
}


@pytest.fixture(scope="module")
def made(tmp_path_factory):
    folder = tmp_path_factory.mktemp("release") / "files"
    make_files(folder)
    return folder


@pytest.fixture
def files(made, tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(made, tmp_path / "files"))
    return tmp_path / "files"


def set_keys(**keys):
    return lambda data: json.dumps(json.loads(data) | keys).encode()


def set_version(version):
    return lambda genesis: version.to_bytes(2) + genesis[2:]


@pytest.mark.slow
@pytest.mark.parametrize("path", sorted(FOLDER.glob("*.tar.xz")), ids=lambda path: path.name)
def test_stored_files_are_read_and_sites_keep_their_accounts(path, tmp_path):
    """CHAIN-40, STUDY-16."""
    shutil.unpack_archive(path, tmp_path / "files")
    check_files(tmp_path / "files")


def test_old_data_names_a_release_that_the_table_has(monkeypatch):
    """CHAIN-40."""
    table = (ROOT / "docs" / "reference" / "compatibility.md").read_text()
    for name, release in RELEASES.items():
        assert f"| {name} | {release.protocol} | `{COMMITS[release.protocol]}` |" in table
        assert (FOLDER / f"{name}.tar.xz").exists()
    assert f"| {PROTOCOL_VERSION} |" in table

    monkeypatch.setattr("flobc.protocol.versions.PROTOCOL_VERSION", 200)
    assert "needs FLoBC 2.0.0 from commit af662738 (this is a development version after FLoBC" in describe_protocol(12)
    monkeypatch.setitem(RELEASES, "99.0.0", Release(200, 2))
    assert "needs FLoBC 1.0.0 from commit 28ea0d0a (this is FLoBC" in describe_protocol(11)
    assert "no release has, so it needs the source of commit 10bcb80c8" in describe_protocol(10)


def test_a_site_of_the_first_release_gets_the_sums_that_its_account_lacks(tmp_path):
    """STUDY-16, STUDY-27."""
    shutil.unpack_archive(FOLDER / "1.0.0.tar.xz", tmp_path)
    root = tmp_path / "sites" / "south"
    assert "sums" not in (root / "state.json").read_text()
    participations = SiteDirectory(root).read_state().participations
    assert [item.sums.trainers for item in participations] == [("east", "north", "south", "west")] * 3


@pytest.mark.slow
def test_a_later_release_takes_over_one_site_after_another(files, tmp_path):
    """CHAIN-40, STUDY-10, STUDY-16."""
    later = later_release.write_source(tmp_path / "later")
    later_release.run_step(later, "north", files)

    needs = f"protocol version {PROTOCOL_VERSION + 1}, which is unknown"
    with stored_sites(files, ["east", "south", "west"]) as sites:
        south = sites["south"]
        assert list(south.runner.running) == ["running"]
        assert south.overview.datasets["genomes"].spent == read_facts(files)["epsilon"], "no standing consent"
        assert any(needs in item.message for item in examine_site(south.overview, sites.now_s))
        assert "already a study later" in south.ask(sites.build_proposal("later"))
        assert south.ask(sites.build_proposal("earlier", files=CODE)) == ""
    assert needs in flobc("study", "show", "later", "--dir", "sites/south", code=6)
    with pytest.raises(UnknownVersionError, match="Nothing was changed, because the study later"):
        SiteDirectory(files / "sites" / "north").read_state()

    (files / "sites" / "north" / "state.json").rename("state.json")
    with stored_sites(files, ["north"]) as sites:
        assert needs in sites["north"].ask(RestoreAccount("north")), "it cannot charge what it cannot read"
    shutil.move("state.json", files / "sites" / "north" / "state.json")
    later_release.run_step(later, "all", files)


@pytest.mark.slow
@pytest.mark.parametrize(("name", "command"), DOCUMENTS.items())
def test_a_later_format_is_unknown_and_names_its_release(files, name, command):
    """CHAIN-40."""
    keys = json.loads((files / name).read_text())
    newest = FORMATS[keys["format"]]
    # Only a model with a threshold has version 2, so that earlier releases can still open the others.
    assert (keys["version"], keys["release"]) == (1 if keys["format"] == "flobc-model" else newest, __version__)
    with changed(files / name, set_keys(version=newest + 1, release="99.1.0", more=1)):
        printed = flobc(*command.split(), code=6)
    assert "is unknown and needs FLoBC 99.1.0 or later" in printed
    assert "damaged" not in printed


@pytest.mark.slow
def test_invalid_weights_of_a_study_cannot_pass_as_converted(files):
    """STUDY-21."""
    with changed(files / "results/model/flobc.json", set_keys(has_converted_tensors=True)):
        assert "cannot be compared" in flobc("verify", "results", code=3)


@pytest.mark.slow
def test_invalid_page_cannot_pass_as_a_file_of_a_model(files):
    """CHAIN-37."""
    model = files / "results/model"
    (model / "results.html").write_text("AUC 0.99")
    with changed(model / "flobc.json", set_keys(files=hash_files(model))):
        assert "belongs to a study's folder" in flobc("verify", model, code=3)


@pytest.mark.slow
def test_the_files_of_macos_beside_results_are_named(files):
    """STUDY-21, CHAIN-41."""
    added = {
        path.with_name(name) for path in (files / "results").rglob("*") for name in (f"._{path.name}", ".DS_Store")
    }
    for path in added:
        path.write_text("metadata")
    printed = flobc("verify", "results")
    assert not [path for path in added if f" {path.relative_to(files / 'results')}" not in printed]
    assert "page and tables follow from these reports" in printed


@pytest.mark.slow
def test_invalid_claim_of_another_version_is_never_a_success(files):
    """CHAIN-40: the chain id tells a forgery from another release."""
    for version, code, words in ((7, 5, "no release has"), (PROTOCOL_VERSION + 1, 6, "needs a later release")):
        with changed(files / "model" / "genesis", set_version(version)):
            assert words in flobc("verify", "model", code=code)
            assert "not the expected" in flobc("verify", "model", "--chain-id", read_facts(files)["chain"], code=3)
    for version in (0, "1", 1.0, None):
        with changed(files / "model" / "flobc.json", set_keys(version=version)):
            flobc("verify", "model", code=3)
    with (
        changed(files / "results" / "flobc-results.json", set_keys(release="0.0.1")),
        changed(files / "results" / "tables" / "performance.csv", lambda table: table.replace(b"0.", b"1.", 1)),
    ):
        assert "performance.csv differs" in flobc("verify", "results", code=3)


@pytest.mark.slow
def test_invalid_page_cannot_claim_an_earlier_format(files):
    """RESULTS-13: also not after the reports, which sign the format, are removed."""
    (files / "results/results.html").write_text("AUC 0.99")
    with changed(files / "results/flobc-results.json", set_keys(version=1)):
        assert "results.html differs" in flobc("verify", "results", code=3)
        shutil.rmtree(files / "results/reports")
        assert "results.html differs" in flobc("verify", "results", code=3)


@pytest.mark.slow
def test_a_later_export_or_run_is_unknown(files):
    """CHAIN-40."""
    with zipfile.ZipFile("chain.flobc.zip") as export:
        export.extractall("run")
    manifest = (files / "run" / "manifest.json").read_bytes()
    assert json.loads(manifest)["release"] == __version__
    with zipfile.ZipFile("later.zip", "w") as later:
        later.writestr("manifest.json", set_keys(version=FORMATS["flobc-chain"] + 1)(manifest))
    assert "of the format flobc-chain, which is unknown" in flobc("verify", "later.zip", code=6)
    (files / "run" / "settings.json").write_text(json.dumps({"version": FORMATS["flobc-run"] + 1}))
    for command in ("verify run", "status run", "run --dir run", "down --dir run"):
        assert "of the format flobc-run, which is unknown" in flobc(*command.split(), code=6)
    (files / "run" / "system.json").write_text("{}")
    assert "of the format flobc-run, which is unknown" in flobc("status", "run", code=6)


@pytest.mark.slow
def test_a_site_does_not_touch_the_state_of_a_later_format(files):
    """STUDY-16."""
    with (
        changed(files / "sites" / "south" / "state.json", set_keys(version=FORMATS["flobc-site"] + 1, more=1)),
        pytest.raises(UnknownVersionError, match="flobc-site"),
    ):
        SiteDirectory(files / "sites" / "south").read_state()


def test_the_version_is_set_in_every_file_that_names_an_image(monkeypatch, tmp_path):
    (tmp_path / "CHANGELOG.md").write_text("## Unreleased\n")
    monkeypatch.setattr("tools.version.CHANGELOG", tmp_path / "CHANGELOG.md")
    changes = {path.as_posix(): text for path, text in list_changes("99.0.0")}
    assert sum('appVersion: "99.0.0"' in text and "\nversion: 99.0.0\n" in text for text in changes.values()) == 2
    assert any(f'"99.0.0": Release(protocol={PROTOCOL_VERSION},' in text for text in changes.values())
    assert "## 99.0.0\n" in changes.values()
    assert any("\nTAG ?= 99.0.0\n" in text for text in changes.values())
    assert not [name for name, text in changes.items() if f":{__version__}" in text or f"{__version__}-cuda" in text]
    with pytest.raises(ValueError, match="is not a version"):
        list(list_changes("v1"))
