"""STUDY-14: a proposal reveals no single person of the proposer's data."""

import json
import shutil
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from flobc.cli.main import main
from flobc.errors import UsageError
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own
from flobc.learning.data.table_encoding import read_encoding
from flobc.learning.data.task_uri import TaskUri
from flobc.learning.frameworks.script.common_values import CommonValues, add_pooled, require_public
from flobc.studies.site.overview import DatasetView
from flobc.studies.site.proposal_disclosure import Sample, describe_data, describe_model, find_sample
from flobc.studies.site.proposing import Terms, build_proposal
from tests.support.studies import FEDERATION

ROWS = 200
TABLE = TaskUri("patients", label="outcome")
IMAGES = TaskUri("patients")
LAZY = """
import numpy as np, torch, flobc

def load(source):
    rows = np.loadtxt(source.directory / "patients.csv", np.float32, skiprows=1, delimiter=",", usecols=[0], ndmin=2)
    return flobc.split_three_ways(flobc.Examples(rows, np.arange(len(rows)) % 2), validation=5, test=5)

task = flobc.TorchTask("lazy", lambda: torch.nn.LazyLinear(2), load, flobc.TrainSettings())
"""


@pytest.fixture(autouse=True)
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def write(file="own.csv", **columns):
    usual = {"age": [30 + row % 47 for row in range(ROWS)], "outcome": ["yes", "no"] * (ROWS // 2)} | columns
    Path(file).write_text("\n".join(",".join(map(str, row)) for row in [usual, *zip(*usual.values(), strict=True)]))
    return Path(file).absolute()


def write_exact_schema(name):
    """Write a schema with rare values and exact means, as FLoBC 3.0 did."""
    encoding = load_own(Path(f"{name}.csv"), DataOptions("outcome", is_exact=True)).encoding
    Path(f"{name}.json").write_text(json.dumps(encoding))


def plant(values, usual):
    return [*values, *(usual[row % len(usual)] for row in range(ROWS - len(values)))]


def describe(sample, task=TABLE):
    return describe_data(task, sample, is_private=False).decode()


def propose(task, sample):
    proposal = build_proposal(FEDERATION.newest, Terms("risk", "Risk", "patients", 0), task, {"rounds": 1}, sample)
    return replace(proposal, genesis=replace(proposal.genesis, salt=b""))


@pytest.mark.parametrize(
    ("column", "first", "second", "usual"),
    [
        ("diagnosis", "kuru", "rabies", ["gout", "asthma"]),
        ("sparse", 731.5, 12.25, [""]),
        ("died", "2020-01-02", "2023-04-05", [""]),
        ("cost", 1e9, 7e6, range(9)),
        ("dose", -55, 77, [0]),
        ("has_kuru", 0, 1, [0]),
        ("has_kuru", "no", "yes", ["no"]),
        ("outcome", 1e9, 7e6, [0.5, 1.5, 2.5]),
    ],
)
def test_the_whole_proposal_is_the_same_whatever_four_persons_have(column, first, second, usual):
    one, other = (propose(TABLE, Sample(write(**{column: plant([each] * 4, usual)}))) for each in (first, second))
    assert one == other


def test_frequent_values_stay_and_the_proposer_learns_what_is_left_out(caplog):
    own = write(diagnosis=plant(["kuru"] * 4 + ["lupus"] * 5, ["gout"]), sparse=plant(range(12), [""]))
    age, diagnosis, _ = json.loads(describe(Sample(own)))["columns"]
    assert (age["mean"], age["scale"], diagnosis["values"]) == (52, 14, ["gout", "lupus"])
    assert "1 value of 'diagnosis', the column 'sparse'" in caplog.text


@pytest.mark.parametrize(
    ("column", "options"), [("who", {"group_by": "who"}), ("PatientID", {"drop": ("PatientID",)}), ("name", {})]
)
def test_many_rows_of_one_person_count_once(column, options):
    names = [f"p{row // 10}" for row in range(ROWS)]
    own = write(**{column: names}, diagnosis=plant(["kuru"] * 40, ["flu", "gout"]), level=plant([70.5] * 40, [0, 2]))
    *_, person, diagnosis, level = json.loads(describe(Sample(own), replace(TABLE, **options)))["columns"]
    assert (person["kind"], diagnosis["values"], level["mean"]) == ("unused", ["flu", "gout"], 1.2)


@pytest.mark.parametrize("column", ["pat_id", "PATNO", "USUBJID", "patient_hash", "patient_uuid"])
def test_many_visits_of_one_person_count_once(column):
    ids = {column: [row // 10 for row in range(ROWS)], "visit_id": [row // 2 for row in range(ROWS)]}
    assert "kuru" not in describe(Sample(write(**ids, diagnosis=plant(["kuru"] * 10, ["flu", "gout"]))))


def test_an_id_with_an_empty_cell_still_counts_persons():
    cases = [f"c{row // 10}" for row in range(ROWS - 1)]
    assert "kuru" not in describe(Sample(write(case_id=[*cases, ""], diagnosis=plant(["kuru"] * 10, ["flu", "gout"]))))


def test_statistics_count_persons_and_hide_outliers(capsys):
    persons = plant([0] * 30, range(1, ROWS))
    write(
        mrn=persons, diagnosis=plant(["kuru"] * 30, ["gout"]), level=plant([7.5] * 30, [1]), outcome=plant("cccc", "ab")
    )
    assert main(["data", "describe", "own.csv", "--label", "outcome", "--statistics", "own.json"]) == 0
    *_, diagnosis, level = json.loads(Path("own.json").read_text())["columns"]
    assert (list(diagnosis["values"]), level["mean"]) == (["gout"], 1)
    assert "classes of fewer than 5 persons (c)" in capsys.readouterr().err


def test_invalid_rare_class():
    with pytest.raises(UsageError, match=r"have the class 'kuru'.*--schema"):
        describe(Sample(write(outcome=plant(["kuru"] * 4, ["yes", "no"]))))


def test_a_given_schema_is_protected_only_if_it_was_made_from_the_sites_data():
    diagnosis = plant(["kuru"] * 4, ["gout"])
    own = write(diagnosis=diagnosis)
    write("public.csv", diagnosis=diagnosis, age=plant([], [20, 50, 90]))
    for name in ("own", "public"):
        write_exact_schema(name)
    assert main(["data", "describe", "own.csv", "--label", "outcome", "--out", "rounded.json"]) == 0
    assert "kuru" not in Path("rounded.json").read_text()
    assert "kuru" in Path("own.json").read_text()
    assert "kuru" not in describe(Sample(own, schema=Path("own.json")))
    assert "kuru" in describe(Sample(own, schema=Path("public.json"), has_budget=True, is_schema_public=True))
    for schema in (None, Path("own.json"), Path("rounded.json")):
        with pytest.raises(UsageError, match=r"privacy budget.*give a --schema from public"):
            describe(Sample(own, schema=schema, has_budget=True, is_schema_public=True))


def test_a_schema_of_an_earlier_version_of_the_table_is_never_published_as_it_is():
    own = write(diagnosis=plant(["kuru"] * 4, ["gout"]))
    write_exact_schema("own")
    own.write_text(own.read_text() + "\n91,yes,gout" * 3)
    assert describe(Sample(own, schema=Path("own.json"))) == describe(Sample(own))
    for sample in (Sample(own, has_budget=True), Sample()):
        with pytest.raises(UsageError, match="--schema-is-public"):
            describe(replace(sample, schema=Path("own.json")))


def test_the_threshold_is_that_of_the_data_set(tmp_path):
    """STUDY-17."""
    write(diagnosis=plant(["lupus"] * 9, ["flu", "gout"]))
    view = DatasetView(path="own.csv", budget=None, delta=1e-5, spent=0, has_standing_consent=False)
    for fewest in (9, 10):
        datasets = {"patients": view.model_copy(update={"min_patients": fewest})}
        assert ("lupus" in describe(find_sample(tmp_path, datasets, "patients", None, None))) == (fewest == 9)


def test_invalid_earlier_model_with_a_rare_value_or_the_sites_own_means():
    """STUDY-19."""
    own = write(diagnosis=plant([], ["flu", "gout"]))
    other = write("other.csv", diagnosis=plant(["kuru"] * 4, ["flu", "gout"]), age=plant([], [20, 50, 90]))
    exact = DataOptions("outcome", is_exact=True)
    mine, theirs = (read_encoding(load_own(path, exact).encoding, "") for path in (own, other))
    with pytest.raises(UsageError, match="add --schema-is-public"):
        describe_model(theirs, Sample(own))
    assert b"kuru" in describe_model(theirs, Sample(own, is_schema_public=True))
    with pytest.raises(UsageError, match="has statistics of the site's data"):
        describe_model(mine, Sample(own, is_schema_public=True))


def test_a_link_a_copy_or_the_folder_of_a_data_set_keeps_its_budget(tmp_path):
    Path("link.csv").symlink_to(write())
    shutil.copy("own.csv", "copy.csv")
    datasets = {"genomes": DatasetView(path="own.csv", budget=1, delta=1e-5, spent=0, has_standing_consent=False)}
    for data in map(Path, ("link.csv", "copy.csv", ".")):
        assert find_sample(tmp_path, datasets, "patients", data, None) == Sample(data, has_budget=True)


def test_invalid_images_and_arrays(tmp_path):
    for name, count in (("healthy", 9), ("ill", 5), ("kuru", 4)):
        Path("scans", name).mkdir(parents=True)
        for number in range(count):
            Image.new("L", (8, 8), number).save(f"scans/{name}/{number}.png")
    with pytest.raises(UsageError, match="have the class 'kuru',"):
        describe(Sample(tmp_path / "scans"), IMAGES)
    shutil.rmtree("scans/kuru")
    assert not describe(Sample(tmp_path / "scans"), IMAGES)
    with pytest.raises(UsageError, match="privacy budget"):
        describe(Sample(tmp_path / "scans", has_budget=True), IMAGES)
    np.savez("rows.npz", features=np.eye(20), labels=np.arange(20) % 2)
    with pytest.raises(UsageError, match="exact means"):
        describe(Sample(tmp_path / "rows.npz"), IMAGES)


def test_code_gets_only_public_examples():
    Path("lazy_proposal.py").write_text(LAZY)
    with pytest.raises(UsageError, match="gets none of the site's data"):
        propose("lazy_proposal.py", Sample(write()))
    assert propose("lazy_proposal.py", Sample(write(), write("public.csv"))).genesis.model.size == 4


@pytest.mark.parametrize(("column", "named"), [("age", "any of its columns"), ("outcome", "'outcome'")])
def test_invalid_table_in_which_only_four_persons_differ(column, named):
    with pytest.raises(UsageError, match=f"too few persons to describe {named}"):
        describe(Sample(write(**{column: plant([1.5, 2.5, 3.5, 4.5], [0.5])})))


def test_invalid_proposal_without_data_or_schema():
    with pytest.raises(UsageError, match="give a --schema, or examples with --data"):
        describe(Sample())


@pytest.mark.parametrize(("persons", "is_shown"), [(4, False), (40, True)])
def test_a_schema_of_categories_counts_as_public_only_without_a_rare_value_of_the_site(persons, is_shown):
    own = write(age=plant(["ancient"] * persons, ["young", "adult", "old"]))
    write_exact_schema("own")
    sample = Sample(own, schema=Path("own.json"), has_budget=is_shown, is_schema_public=True)
    assert ("ancient" in describe(sample)) == is_shown


def test_invalid_common_values_of_an_earlier_run(tmp_path):
    """STUDY-14."""
    script = tmp_path / "train.py"
    script.write_text("import flobc\nflobc.federate\n")
    common = tmp_path / "train.common.json"
    common.write_text('{"public": true}')
    require_public(common)
    add_pooled(common, [CommonValues(classes={"diagnoses": ["flu", "kuru"]})])
    with pytest.raises(UsageError, match="may come from private data"):
        build_proposal(FEDERATION.newest, Terms("risk", "Test", "patients", 1000), f"script:{script}", {}, Sample())


def test_invalid_comparison_with_a_script_alone(tmp_path):
    script = tmp_path / "train.py"
    script.write_text("import flobc\nflobc.federate\n")
    terms = Terms("risk", "Test", "patients", 1000, compare_alone=True)
    with pytest.raises(UsageError, match="leave --compare-alone out"):
        build_proposal(FEDERATION.newest, terms, f"script:{script}", {}, Sample())
