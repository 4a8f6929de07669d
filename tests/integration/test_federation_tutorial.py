"""The tutorial of a federation works as written: four sites with real data, Kafka, Redis, TLS and sandboxes."""

import faulthandler
import json
import re
import shutil
from collections import Counter

import pytest

from bench.tutorials.pages import ROOT, list_commands
from flobc.cli.main import main
from tests.support.running_sites import find_free_ports, require_programs, running_sites

pytestmark = pytest.mark.slow
SITES = ["barcelona", "copenhagen", "london", "lyon"]
FEWER_ROUNDS = 3


def follow(sites, kafka_address):
    """Execute the page's commands, on free ports. Return the output of each, and the federation's id."""
    first = find_free_ports(8)
    outputs = {}
    federation = ""
    for written in list_commands("federation")[2:]:
        command = written.replace("localhost:9092", kafka_address).replace(" ID", f" {federation}")
        command = re.sub(r"localhost:7(\d)00", lambda match: f"localhost:{first + 2 * int(match[1]) - 2}", command)
        if re.match("flobc study propose (?!failure)", command):  # only the first model's quality is tested
            command = command.replace(" --rounds 10", "") + f" --rounds {FEWER_ROUNDS}"
        if started := re.fullmatch(r"(flobc site run (\w+) .*) 2>\S+ &", command):
            sites.start(started[2], started[1])
            continue
        if answered := re.match(r"flobc study (?:approve|decline) (\w+) .*--dir (\w+)", command):
            sites.wait_for(answered[2], answered[1])
        outputs[written] = sites.run(command, answer="yes")
        if command.startswith("flobc federation new"):
            federation = outputs[written].split()[0]
    return outputs, federation


@pytest.fixture(scope="module")
def tutorial(tmp_path_factory, kafka_address):
    require_programs()
    faulthandler.cancel_dump_traceback_later()  # after five minutes, pytest would report the studies as a hang
    folder = tmp_path_factory.mktemp("tutorial") / "federation"
    assert main(["init", "--example", "federation", str(folder)]) == 0
    with running_sites(folder) as sites:
        outputs, federation = follow(sites, kafka_address)
        yield sites, outputs, federation


def find_output(outputs, beginning):
    return next(output for command, output in outputs.items() if command.startswith(beginning))


def test_each_organisation_needs_at_most_three_commands_and_no_variable():
    commands = list_commands("federation")
    once = Counter(command.split()[3] for command in commands if command.startswith("flobc site"))
    assert once == dict.fromkeys(SITES, 2)
    assert sum(command.startswith("flobc federation") for command in commands) == 1
    assert all(command.split()[0] in ("cd", "python", "flobc") for command in commands)


@pytest.mark.parametrize(("study", "consented"), [("failure", SITES), ("laboratory", SITES), ("bleeding", SITES[:3])])
def test_each_model_verifies_by_name_without_an_extra(tutorial, study, consented):
    sites, outputs, federation = tutorial
    assert f"{', '.join(consented)}, with the data set patients" in find_output(outputs, f"flobc verify {study}")
    imports = sites.run(f"PYTHONPROFILEIMPORTTIME=1 flobc verify {study}/model --federation {federation} --json")
    assert not re.search(r"(?m)\| +(torch|grpc|kafka|redis|sklearn|pyarrow)$", imports)
    report = json.loads(imports.splitlines()[0])
    assert sorted(trainer["name"] for trainer in report["trainers"]) == consented
    # A round needs three sites, and does not wait for ever for a fourth that starts late.
    assert sum(trainer["rounds"] for trainer in report["trainers"]) >= 3 * report["height"]
    assert report["height"] == (10 if study == "failure" else FEWER_ROUNDS)


def test_every_site_that_took_part_has_the_same_model(tutorial):
    sites, _, _ = tutorial
    for name in SITES:
        sites.wait_for(name, "laboratory", lambda view: view.files)
    vectors = {(sites.folder / name / "public/results/laboratory/model/flobc.vector").read_bytes() for name in SITES}
    assert len(vectors) == 1
    assert not (sites.folder / "lyon/public/results/bleeding").exists()
    assert "declined: Our patients agreed" in sites.run("flobc study show bleeding --dir london")


def test_a_finished_study_shows_the_table_of_its_verified_model(tutorial):
    sites, _, _ = tutorial
    table = sites.ask("flobc study show failure --dir london")["site_table"]
    assert [row["site"] for row in table["rows"]] == SITES
    assert table == sites.ask("flobc verify failure/model")["site_table"]
    assert re.search(r"(?m)^london +\d+ agreed ", sites.run("flobc study show failure --dir london"))


def test_two_studies_had_their_own_slots_at_the_same_time(tutorial):
    sites, _, _ = tutorial
    state = json.loads((sites.folder / "london" / "state.json").read_text())
    assert [item["consent"]["slot"] for item in state["participations"][:2]] == [0, 1]


def test_the_steward_saw_the_code_and_the_columns(tutorial):
    _, outputs, _ = tutorial
    review = outputs["flobc study approve laboratory --dir lyon"]
    assert all(line in review for line in (ROOT / "examples/study/task.py").read_text().splitlines())
    assert "learning_rate 0.02" in review
    assert re.search(r"predicts +failure\nreads +age, weight", outputs["flobc study approve failure --dir lyon"])


def test_the_studies_have_the_sizes_on_the_cards(tutorial):
    """STUDY-15."""
    sites, _, _ = tutorial
    approved = sites.ask("flobc federation show liver.json")["sizes"]["patients"]
    study = sites.ask("flobc study show failure --dir london")
    assert study["sizes"] == approved
    assert sorted(approved) == SITES
    rows = [row for row in study["site_table"]["rows"] if row["claimed_size"] is not None]
    assert len(rows) >= 3
    assert all(0.4 < row["claimed_size"] / approved[row["site"]] < 0.8 for row in rows)


def test_the_model_ranks_the_patients_of_another_hospital(tutorial):
    sites, _, _ = tutorial
    (results,) = sites.ask("flobc model evaluate failure/model --data hospitals/Munich.csv")["sites"]
    assert results["roc_auc"] > 0.65


@pytest.mark.parametrize(
    ("file", "find", "words"),
    [
        ("model.safetensors", lambda data: len(data) - 1, "tensor"),
        ("study/task.py", lambda data: data.index(b"0.02") + 3, "'study/task.py' is not the code"),
        ("study.json", lambda data: data.index(b'"signature": "', data.index(b'"consents"')) + 14, "the consent of"),
    ],
)
def test_one_changed_byte_is_named(tutorial, tmp_path, file, find, words):
    sites, _, federation = tutorial
    path = shutil.copytree(sites.folder / "laboratory" / "model", tmp_path / "model") / file
    data = bytearray(path.read_bytes())
    place = find(data)
    data[place] = ord("1") if data[place] != ord("1") else ord("3")
    path.write_bytes(data)
    assert words in sites.run(f"flobc verify {tmp_path / 'model'} --federation {federation}", code=3)
