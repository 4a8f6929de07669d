"""The tutorial of a federation works as written: five sites with real data, Kafka, Redis, TLS and sandboxes."""

import faulthandler
import json
import re
import shutil
import zipfile
from collections import Counter

import numpy as np
import pytest
from sklearn.metrics import brier_score_loss, roc_auc_score

from bench.tutorials.pages import ROOT, list_commands
from flobc.adapters.kafka import KafkaSettings, KafkaTopic
from flobc.chain.readers.kafka_log_and_payloads import read_topic
from flobc.cli.main import main
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own
from flobc.learning.tasks.exported_model import ExportedModel
from flobc.studies.results.rounding import count_decimals
from flobc.studies.site.study_export import verify_export
from flobc_site.board_link import get_board_name
from tests.support.running_sites import find_free_ports, require_programs, running_sites

pytestmark = [pytest.mark.slow, pytest.mark.turn(2)]
SITES = ["east", "north", "south", "west"]
FEWER_ROUNDS = 3
PLANTED = "71,intersex,1.23456789,1.5,987654.3,no,no\n"
"""One further patient at each site, with a rare code, a rare number and an outlier."""


def follow(sites, kafka_address):
    """Execute the page's commands, on free ports. Return the output of each, and the federation's id."""
    first = find_free_ports(8)
    outputs = {}
    federation = ""

    for written in list_commands("federation")[2:]:
        command = written.replace("localhost:9092", kafka_address).replace(" ID", f" {federation}")
        command = re.sub(r"localhost:7(\d)00", lambda match: f"localhost:{first + 2 * int(match[1]) - 2}", command)
        if command.startswith("flobc study propose laboratory"):  # no other test has a real site that only measures
            command += f" --rounds {FEWER_ROUNDS} --hold-out coast"
        if command.startswith("flobc study export laboratory"):
            sites.run("flobc study approve laboratory --dir coast", answer="yes")
        if command.startswith("flobc study propose mortality"):
            command += " --rounds 8"

        started = re.fullmatch(r"(flobc site run (\w+) .*) 2>\S+ &", command)
        if started:
            sites.start(started[2], started[1])
            continue

        answered = re.match(r"flobc study (?:approve|decline) (\w+) .*--dir (\w+)", command)
        if answered:
            sites.wait_for(answered[2], answered[1])
        outputs[written] = sites.run(command, answer="yes")

        if command.startswith("python tutorial_data.py"):
            for path in (sites.folder / "cohort").iterdir():
                path.write_text(path.read_text() + PLANTED)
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
    once = Counter(command.split()[3] for command in commands if re.match("flobc site (init|run)", command))
    assert once == dict.fromkeys([*SITES, "coast"], 2)
    assert sum(command.startswith("flobc federation") for command in commands) == 1
    assert all(command.split()[0] in ("cd", "python", "flobc") for command in commands)


@pytest.mark.parametrize(("study", "trainers"), [("mortality", SITES), ("laboratory", SITES[:3])])
def test_each_model_verifies_by_name_without_an_extra(tutorial, study, trainers):
    sites, _, federation = tutorial
    imports = sites.run(f"PYTHONPROFILEIMPORTTIME=1 flobc verify {study}/model --federation {federation} --json")
    assert not re.search(r"(?m)\| +(torch|grpc|kafka|redis|sklearn|pyarrow)$", imports)
    report = json.loads(imports.splitlines()[0])
    assert sorted(trainer["name"] for trainer in report["trainers"]) == trainers
    # A round needs three sites, and does not wait for ever for a fourth that starts late.
    assert sum(trainer["rounds"] for trainer in report["trainers"]) >= 3 * report["height"] > 0


def test_a_site_that_only_measures_and_one_that_declines(tutorial):
    """STUDY-20, STUDY-21."""
    sites, outputs, _ = tutorial
    coast, *others, west = verify_export(sites.folder / "laboratory").results.sites
    assert (coast.is_external, coast.figures.performance.patients) == (True, coast.figures.flow.patients)
    assert [(site.is_external, site.figures.rows) for site in others] == [(False, "test")] * 3
    assert (west.figures, west.gap) == (None, "declined: Our patients did not agree to this")
    assert not (sites.folder / "west/public/results/laboratory").exists()
    assert re.search("reports signed by +east, north, south, west", find_output(outputs, "flobc verify mortality"))


@pytest.mark.parametrize(("study", "names"), [("mortality", SITES), ("external", ["coast"])])
def test_the_reports_have_the_metrics_of_the_delivered_model(tutorial, study, names):
    """STUDY-20."""
    folder = tutorial[0].folder
    model = ExportedModel(folder / "mortality/model")
    results = verify_export(folder / study).results
    assert [site.name for site in results.sites] == names
    for site in results.sites:
        splits = load_own(folder / f"cohort/{site.name}.csv", DataOptions(encoding=model.encoding)).splits
        parts = (splits.train, splits.validation, splits.test) if study == "external" else (splits.test,)
        labels = np.concatenate([part.labels for part in parts])
        risks = model.score_rows(np.concatenate([part.features for part in parts])).softmax(1)[:, 1].numpy()
        measured = site.figures.performance
        assert (measured.patients, measured.events) == (len(labels), labels.sum())
        for name, compute in (("auc", roc_auc_score), ("brier", brier_score_loss)):
            found = measured.metrics[name].model
            assert found.value == round(compute(labels, risks), count_decimals(found.error))
        assert measured.metrics["auc"].model.value > 0.65
        assert (measured.metrics["auc"].minus_alone is None) == (study == "external")


def test_planted_values_are_neither_on_the_board_nor_in_an_export(tutorial, kafka_address):
    """STUDY-17. The exported chains have all records of their logs."""
    sites, _, federation = tutorial
    with KafkaTopic(KafkaSettings(kafka_address, "reader"), get_board_name(bytes.fromhex(federation))) as board:
        contents = list(read_topic(board, 0, board.ends()[0]))
    for study in ("overview", "mortality", "external", "laboratory"):
        contents += (path.read_bytes() for path in (sites.folder / study).rglob("*") if path.is_file())
    for path in sites.folder.glob("*/chain.flobc.zip"):
        with zipfile.ZipFile(path) as chain:
            contents += map(chain.read, chain.namelist())
    assert b"creatinine" in contents[0]
    assert not re.search(rb"intersex|1\.2345678|987654\.", b"".join(contents))


def test_a_finished_study_shows_the_table_of_its_verified_chain(tutorial):
    sites, _, _ = tutorial
    table = sites.ask("flobc study show mortality --dir north")["site_table"]
    assert [row["site"] for row in table["rows"]] == SITES
    assert table == sites.ask("flobc verify mortality/chain.flobc.zip")["site_table"]
    assert re.search(r"(?m)^north +\d+ agreed ", sites.run("flobc study show mortality --dir north"))


def test_the_steward_saw_the_code_and_the_columns(tutorial):
    _, outputs, _ = tutorial
    review = outputs["flobc study approve laboratory --dir east"]
    assert all(line in review for line in (ROOT / "examples/study/task.py").read_text().splitlines())
    assert "learning_rate 0.02" in review
    assert re.search(
        r"outcome +died, with the event 'yes'\nreads +age, sex", outputs["flobc study approve mortality --dir west"]
    )


def test_the_studies_have_the_sizes_on_the_cards(tutorial):
    """STUDY-15."""
    sites, _, _ = tutorial
    approved = sites.ask("flobc federation show county.json")["sizes"]["patients"]
    study = sites.ask("flobc study show mortality --dir north")
    assert study["sizes"] == {name: approved[name] for name in SITES}
    rows = [row for row in study["site_table"]["rows"] if row["claimed_size"] is not None]
    assert len(rows) >= 3
    assert all(0.4 < row["claimed_size"] / approved[row["site"]] < 0.8 for row in rows)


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
