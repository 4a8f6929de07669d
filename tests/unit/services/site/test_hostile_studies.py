"""Schemas that a proposer has written by hand, and folders from which an exporter has left something out."""

import json
from dataclasses import replace

from flobc.learning.data.table_encoding import FORMAT
from flobc.studies.rules.reports import IgnoredReport, Outcome
from flobc.studies.site.study_results import build_series_results, describe_absence, read_delivery
from flobc.study_proof.records import Status
from tests.support.memory_sites import memory_sites
from tests.support.studies import GENESIS, NAMES, Sites, build_proposal

DIAGNOSIS = {"name": "diagnosis", "kind": "category", "values": ["kuru", "flu"]}


def check_visits(folder, *columns, **more):
    """Return the check of 60 patients with 6 rows each. One patient has kuru."""
    rows = [f"p{number},{'flu' if number else 'kuru'},{'yes' if number % 2 else 'no'}\n" * 6 for number in range(60)]
    (folder / "visits.csv").write_text("patient_id,diagnosis,outcome\n" + "".join(rows))
    schema = {"format": FORMAT, "label": {"name": "outcome", "classes": ["no", "yes"]}, "columns": columns, **more}
    genesis = replace(GENESIS, task="data:patients?schema=schema.json")
    with memory_sites(folder) as sites:
        sites["south"].runner.table = folder / "visits.csv"
        for name in ("east", "north", "west"):
            sites[name].runner.check = None
        sites.propose(genesis=genesis, rounds=0, min_validators=0, schema=json.dumps(schema).encode())
        return sites["south"].get_view().check


def test_a_schema_without_the_patients_id_does_not_make_rows_count(tmp_path):
    """STUDY-17."""
    figures = check_visits(tmp_path, DIAGNOSIS).figures
    assert (figures.flow.patients, figures.columns[0].cells[0].count) == (60, None)


def test_invalid_schema_ends_the_check_and_not_the_site(tmp_path):
    """STUDY-18."""
    assert "not an encoding" in check_visits(tmp_path, DIAGNOSIS, {"name": 5, "kind": "unused"}).error.sentence


def test_invalid_nesting_ends_the_check(tmp_path):
    """STUDY-18."""
    nested = json.loads('{"a":' * 300 + "0" + "}" * 300)
    assert "ValidationError" in check_visits(tmp_path, DIAGNOSIS, note=nested).error.sentence


def test_a_gap_says_only_what_the_folder_proves():
    """STUDY-21. An exporter can leave out reports and studies, and the list of ignored reports is unsigned."""
    sites = Sites()
    sites.propose(build_proposal("cv-west", series="cv", held_out=("west",)), NAMES)
    study = sites.conclude("cv-west").started
    statuses = {"east": Status(study.proposed.id, "withdrawn", "Harm"), "south": Status(study.proposed.id, "finished")}
    outcome = Outcome(study, {}, statuses, None, (IgnoredReport("east", "of another model"),))
    assert describe_absence(outcome, "east") == "withdrew: Harm"
    assert describe_absence(outcome, "south") == "finished, but these results lack its report"
    assert (
        build_series_results([read_delivery(outcome, None)]).sites[0].gap == "these results lack the study without it"
    )
    methods = " ".join(build_series_results([read_delivery(outcome, None)]).methods)
    assert all(each in methods for each in ("learning rate", "a weighted mean", "no differential privacy"))
