"""What a harmless program can see in a study's real sandbox."""

import json
import shutil
import subprocess
import sys

import pytest

from flobc.ports.sites import Assignment
from flobc.site.directory import SiteDirectory, create_site
from flobc.site.study_folder import StudyFolder
from flobc.studies.documents import encode_document
from flobc_site.__main__ import main
from flobc_site.sandbox import LocalRunner
from tests.support.running_sites import require_programs
from tests.support.studies import FEDERATION

LIST_FILES = """
import json, os, sys
found = {}
for top in sys.argv[1:]:
    for folder, _, names in os.walk(top):
        for name in names:
            try:
                found[os.path.join(folder, name)] = open(os.path.join(folder, name)).read()
            except OSError:
                pass
print(json.dumps(found))
"""


@pytest.fixture(autouse=True)
def _programs():
    require_programs()


def build_sandbox(root, datasets, readable=(), secrets=(), validation=None):
    create_site(root, "south", "", {name: str(path) for name, path in datasets.items()}, 1)
    directory = SiteDirectory(root)
    with directory.policy.open("a") as file:
        if validation:
            file.write(f"    validation: {validation}\n")  # of the last data set
        file.write(f"readable: {json.dumps(list(map(str, readable)))}\n")
    for name in ("relapse", "other"):
        StudyFolder(directory.studies / name).create()
        (directory.studies / name / "input").mkdir()
        (directory.studies / name / "input" / "trainer.key").write_text(name)
    data = {"train/patients": str(datasets["patients"])}
    assignment = Assignment("relapse", directory.studies / "relapse", 0, None, data, has_code=True)
    return LocalRunner(directory, secrets).build_sandbox(assignment, directory.load_policy())


def write(path):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(path.name)
    return path


def read_files(sandbox, *folders):
    command = [*sandbox, sys.executable, "-c", LIST_FILES, *map(str, folders)]
    return json.loads(subprocess.run(command, capture_output=True, check=True).stdout)


def test_a_study_sees_one_file_under_the_name_of_its_data_set(tmp_path):
    datasets = {"patients": write(tmp_path / "data" / "2026.csv"), "genomes": write(tmp_path / "data" / "genomes.csv")}
    assert read_files(build_sandbox(tmp_path / "south", datasets), "/study/data", "/study/input", tmp_path) == {
        "/study/data/train/patients/patients.csv": "2026.csv",
        "/study/input/trainer.key": "relapse",
    }


def test_secrets_stay_hidden_inside_a_data_set_or_a_readable_folder(tmp_path):
    patients = write(tmp_path / "patients" / "rows.csv").parent
    datasets = {
        "patients": patients,
        "genomes": write(patients / "genomes" / "genomes.csv").parent,
        "scores": write(tmp_path / "scores.csv"),
    }
    write(tmp_path / "model.txt")
    (patients / "link").symlink_to(datasets["scores"])
    sandbox = build_sandbox(patients / "south", datasets, [tmp_path], [write(tmp_path / "password")])
    seen = {name: text for name, text in read_files(sandbox, "/study/data", tmp_path).items() if text}
    assert seen == {"/study/data/train/patients/rows.csv": "rows.csv", str(tmp_path / "model.txt"): "model.txt"}


@pytest.mark.parametrize(
    "place", ["/study/input/x", "/study/data/train/patients/x", f"{sys.prefix}/x", "/study/work/x"]
)
def test_a_study_writes_only_into_its_own_folder(tmp_path, place):
    sandbox = build_sandbox(tmp_path / "south", {"patients": write(tmp_path / "patients" / "rows.csv").parent})
    done = subprocess.run([*sandbox, "touch", place], capture_output=True, check=False)
    assert (done.returncode == 0) == (place == "/study/work/x")


@pytest.mark.parametrize(
    ("policy", "warning"),
    [("sandbox: none", "approved code can read the site's key"), ("", "declines all studies with code")],
)
def test_a_site_warns_without_a_sandbox_and_refuses_a_wrong_id(policy, warning, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    directory = SiteDirectory(tmp_path / "south")
    create_site(directory.root, "south", "", {"patients": str(write(tmp_path / "rows.csv"))}, 1)
    directory.policy.write_text(directory.policy.read_text() + policy)
    (tmp_path / "federation").write_bytes(encode_document(FEDERATION))
    for name in ("nice", "redis-server", "valkey-server"):
        if program := shutil.which(name):
            (tmp_path / name).symlink_to(program)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(sys, "argv", ["flobc-site", "--dir", "south", "--federation", "federation", "--id", "00" * 32])
    with pytest.raises(SystemExit, match=r"^2$"):
        main()
    first, second = capsys.readouterr().err.splitlines()
    assert warning in first
    assert second.startswith("flobc-site: The federation file cannot be used")


@pytest.mark.slow
def test_other_validation_data_stays_hidden_inside_a_readable_folder(tmp_path):
    datasets = {name: write(tmp_path / f"{name}.csv") for name in ("patients", "genomes")}
    shared = write(tmp_path / "shared" / "model.txt").parent
    sandbox = build_sandbox(tmp_path / "south", datasets, [shared], validation=write(shared / "held-out.csv"))
    assert [text for text in read_files(sandbox, shared).values() if text] == ["model.txt"]
