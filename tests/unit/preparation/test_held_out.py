"""Labels that are coin tosses get the test accuracy of guessing, or none; and what a run hands on shows no person."""

import csv
import json
import shutil
import zipfile
from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from torch.utils.data import DataLoader

from flobc import Examples, Splits, split_three_ways
from flobc.chain.local_system_directory import MARKER
from flobc.cli.main import main
from flobc.config.shard_assignment import ShardAssignment
from flobc.errors import DataError
from flobc.learning.data.division import Division
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own
from flobc.learning.data.site_results import omit_small_sites, withhold_rankings
from flobc.learning.data.task_uri import format_encoding
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.task import DataSource, compute_tensor_digest
from flobc.learning.tasks import get_task
from flobc.ops.local.system import create_system
from flobc.preparation.data_shards import build_shards, find_source
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.held_out import hold_out
from flobc.preparation.resolve import resolve
from flobc.preparation.run_sites import list_sites
from flobc.preparation.stored_encoding import find_test_set, restore_encoding
from tests.support.learners import load_validation_shard

RNG = np.random.default_rng(0)
TRAITS = RNG.normal(size=(600, 6)).round(3)
COINS = RNG.integers(0, 2, 600)
EVERYONE = np.arange(500)
VISITS = np.repeat(EVERYONE, 3)
SMALL = "--trainers 2 --validators 1 --workers 1"


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def flobc(capsys):
    def execute(line, code=0):
        actual = main(line.split())
        out, err = capsys.readouterr()
        assert actual == code, err
        return json.loads(out) if "--json" in line else err

    return execute


def write(name, persons, noise=0.0, **columns):
    """Write a row for each of ``persons``, whose label is that person's coin."""
    traits = (TRAITS[persons] + noise * np.random.default_rng(1).normal(size=(len(persons), 6))).round(3)
    columns |= {f"x{place}": cells for place, cells in enumerate(traits.T)} | {"y": COINS[persons]}
    Path(name).parent.mkdir(exist_ok=True)
    with Path(name).open("w", newline="") as file:
        csv.writer(file).writerows([list(columns), *zip(*columns.values(), strict=True)])
    return Path(name)


def load(path, **options):
    return load_own(Path(path), DataOptions("y", **options)).splits


def recall(train, test):
    """Return the accuracy of the model that memorises best: the nearest training example's label."""
    trained, tested = (np.asarray(part.features).reshape(len(part), -1) for part in (train, test))
    nearest = ((tested[:, None] - trained[None]) ** 2).sum(axis=2).argmin(axis=1)
    return np.mean(train.labels[nearest] == test.labels)


def write_two(first, second, rows=EVERYONE, **columns):
    write(f"data/{first}.csv", EVERYONE, 0.02 if columns else 0, **columns)
    write(f"data/{second}.csv", rows, -0.02 if columns else 0, **columns)
    return "data"


def write_spellings():
    ids = [(f"{person}", f"{person:05}", f"{person}.0")[row % 3] for row, person in enumerate(VISITS)]
    return write("t.csv", VISITS, 0.02, MRN=ids)


def load_arrays():
    np.savez("t.npz", features=TRAITS[VISITS], labels=COINS[VISITS])
    return load_own(Path("t.npz"), DataOptions()).splits


def load_images():
    for row, person in enumerate(VISITS[:900]):
        Path("images", str(COINS[person])).mkdir(parents=True, exist_ok=True)
        pixels = np.random.default_rng(person).integers(0, 255, (8, 8), np.uint8)
        Image.fromarray(pixels).save(f"images/{COINS[person]}/{row}.png")
    return load_own(Path("images"), DataOptions()).splits


def load_oversampled():
    rows = np.concatenate([EVERYONE, EVERYONE[:250]])
    splits = split_three_ways(Examples(TRAITS[rows], COINS[rows]), validation=50, test=200)
    return hold_out(None, object(), splits).splits


def load_again(write_again):
    """Return the first training examples, and the test examples after the table has changed."""
    first = load_own(write("t.csv", EVERYONE), DataOptions("y"))
    second = load(write_again(), encoding=first.encoding, division=Division(known_parts=first.parts))
    return Splits(first.splits.train, second.validation, second.test)


def write_corrected():
    lines = write("t.csv", EVERYONE).read_text().splitlines()
    corrected = [line.replace(",", "1,", 1) for line in lines[1:200]]
    Path("t.csv").write_text("\n".join([lines[0], *corrected, *lines[200:]]))
    return "t.csv"


def load_series():
    """Each coin holds for five days, in which the traits hardly change."""
    days = np.datetime64("2020-01-01") + np.arange(1500)
    return load(write("t.csv", np.repeat(EVERYONE[:300], 5), 0.02, day=days), drop=("day",))


IDS = [f"P{person}" for person in VISITS]
GAPPED_IDS = [each if row % 3 else "" for row, each in enumerate(IDS)]
VISIT_IDS = [f"{each}-V{row % 3}" for row, each in enumerate(IDS)]
ADMISSIONS = np.random.default_rng(2).permutation(1500)
BIRTHS = np.datetime64("1930-01-01") + np.random.default_rng(3).integers(0, 25000, 500)[VISITS]
LEAKS = {
    "an id for each visit": lambda: load(write("t.csv", VISITS, 0.02, visit_id=VISIT_IDS)),
    "an id with and without its prefix": lambda: load(
        write("t.csv", VISITS, 0.02, patient=[("P", "P-", "")[row % 3] + each[1:] for row, each in enumerate(IDS)])
    ),
    "a new id for each admission, and a name that the user drops": lambda: load(
        write("t.csv", VISITS, 0.02, patient_id=ADMISSIONS, surname=[f"Ann {each}" for each in IDS]), drop=("surname",)
    ),
    "a new id for each admission, and a date of birth": lambda: load(
        write("t.csv", VISITS, 0.02, patient_id=ADMISSIONS, dob=BIRTHS), drop=("dob",)
    ),
    "visits without their id": lambda: load(write("t.csv", VISITS, 0.02, patient=GAPPED_IDS)),
    "an id that the user drops": lambda: load(write("t.csv", VISITS, 0.02, subject=IDS), drop=("subject",)),
    "an id in three spellings": lambda: load(write_spellings()),
    "an id with an unknown name": lambda: load(write("t.csv", VISITS, 0.02, fallnummer=VISITS)),
    "names": lambda: load(write("t.csv", VISITS, 0.02, who=[f"Ann {each}" for each in IDS])),
    "patients at two sites": lambda: load(write_two("north", "south", patient_id=IDS[::3])),
    "patients as sites": lambda: load(write("t.csv", VISITS, 0.02, patient=IDS), partition_by="patient"),
    "visits that are split by time": lambda: load(
        write("t.csv", VISITS, 0.02, patient=IDS, day=RNG.permutation(1500)), split_by="day", drop=("day",)
    ),
    "neighbouring days": load_series,
    "copies with their own row numbers": lambda: load(write("t.csv", VISITS, row=np.arange(1500))),
    "training rows in the test file": lambda: load(write_two("train", "test", np.arange(200, 600))),
    "copies in arrays": load_arrays,
    "copies of images": load_images,
    "oversampling before a task's split": load_oversampled,
    "new rows, and another order": lambda: load_again(lambda: write("t.csv", np.arange(520)[::-1])),
    "corrected rows": lambda: load_again(write_corrected),
}


@pytest.mark.parametrize("load_splits", LEAKS.values(), ids=LEAKS)
def test_coin_tosses_cannot_be_predicted(load_splits):
    splits = load_splits()
    assert len(splits.test) >= 50
    assert recall(splits.train, splits.test) == pytest.approx(0.5, abs=0.15)


def test_a_division_of_single_rows_would_predict_them_and_tests_none_of_its_persons():
    table = write("t.csv", np.repeat(EVERYONE[:100], 20), 0.02, patient=np.repeat(IDS[:300:3], 20))
    splits = load(table, division=Division(divides_rows=True), is_exact=True, drop=("patient",))
    assert recall(splits.train, splits.validation) == 1
    assert (len(splits.train), len(splits.test)) == (1200, 0)


def test_strangers_with_one_birthday_or_one_ward_in_their_ids_stay_apart():
    ids = [f"W{person % 40}-{person}" for person in EVERYONE]
    table = write("t.csv", EVERYONE, patient_id=ids, born=BIRTHS[::3][EVERYONE % 100])
    assert len(np.unique(np.concatenate(load_own(table, DataOptions("y")).persons))) == len(EVERYONE)


@pytest.mark.parametrize(
    ("column", "groups", "classes"), [("patient_id", 40, 2), ("sample_id", 12, 2), ("sample_id", 50, 50)]
)
def test_a_site_or_a_class_at_the_beginning_of_an_id_is_no_person(column, groups, classes):
    ids = {column: [f"G{person % groups}-{person:04}" for person in EVERYONE]}
    table = write("t.csv", EVERYONE, **ids, kind=[f"k{person % groups % classes}" for person in EVERYONE])
    assert len(np.unique(np.concatenate(load_own(table, DataOptions("kind")).persons))) == len(EVERYONE)


def test_a_schema_that_learns_from_the_date_of_birth_finds_the_same_persons():
    table = write("t.csv", VISITS, 0.02, patient_id=ADMISSIONS, dob=BIRTHS)
    first = load_own(table, DataOptions("y"))
    again = load_own(table, DataOptions("y", encoding=first.encoding))
    assert len(np.unique(np.concatenate(first.persons))) <= len(EVERYONE)
    assert again.splits.test.digest() == first.splits.test.digest()


def test_the_diagnosis_of_one_person_with_an_id_for_each_visit_is_not_encoded():
    persons = np.concatenate([VISITS, np.zeros(30, int)])
    visits = [f"P{person}-V{row}" for row, person in enumerate(persons)]
    diagnoses = np.where(persons == 0, "kuru", np.where(persons % 2, "flu", "gout"))
    encoding = load_own(write("t.csv", persons, 0.02, visit_id=visits, diagnosis=diagnoses), DataOptions("y")).encoding
    assert "gout" in str(encoding)
    assert "kuru" not in str(encoding)


def test_a_file_without_its_manifest_is_not_checked_and_says_so(flobc):
    write("t.csv", EVERYONE)
    flobc(f"run t.csv --label y {SMALL} --rounds 1 --dir run")
    flobc("model export run --out model.safetensors")
    assert "not checked" not in flobc("model predict model.safetensors t.csv")
    Path("model.json").unlink()
    assert "The weights of model.safetensors are not checked" in flobc("model predict model.safetensors t.csv")


def test_a_clean_table_is_divided_as_single_rows_are():
    table = write("t.csv", EVERYONE, patient_id=IDS[::3][::-1])
    parts = [load(table, is_exact=True, division=Division(divides_rows=each)) for each in (False, True)]
    assert parts[0].test.digest() == parts[1].test.digest()


@pytest.mark.parametrize("rows", [EVERYONE, EVERYONE[:300][::-1]])
def test_invalid_copy_of_a_file(rows):
    with pytest.raises(DataError, match=rf"north \(1\).csv and north.csv have {len(rows)} examples in common"):
        load(write_two("north", "north (1)", rows))


def test_a_run_and_its_export_keep_the_parts_when_rows_are_added(flobc):
    write("t.csv", EVERYONE)
    flobc(f"run t.csv --label y {SMALL} --rounds 1 --dir run")
    first = json.loads(Path("run/parts.json").read_text())["parts"]

    write("t.csv", np.arange(550))
    assert flobc("run --dir run --rounds 2 --json")["test_accuracy"] is not None
    flobc("model export run --out model")
    assert "| all | 110 |" in Path("model/README.md").read_text()

    write("t.csv", np.arange(600))
    flobc(f"run t.csv --start-from model {SMALL} --rounds 1 --dir next")
    last = json.loads(Path("next/parts.json").read_text())["parts"]
    assert first.items() < last.items()
    assert np.bincount(list(last.values())).tolist() == [360, 120, 120]


def test_a_task_with_code_survives_a_comment_but_has_no_results_after_a_new_division(flobc):
    Path("held_out_layers.py").write_text("from torch import nn\n\ndef build():\n    return nn.Linear(4, 2)\n")
    Path("held_out_task.py").write_text(
        "import numpy as np\nfrom flobc import Examples, TorchTask, split_three_ways\n"
        "from held_out_layers import build\n\n"
        "def load(source):\n    rows = np.load('rows.npy').astype(np.float32)\n"
        "    return split_three_ways(Examples(rows[:, :4], (rows[:, 4] > 0).astype(int)), 40, 40)\n\n"
        "task = TorchTask('coins', build, load)\n"
    )
    np.save("rows.npy", TRAITS[:200])
    flobc(f"run held_out_task.py {SMALL} --rounds 1 --dir run")

    layers = Path("held_out_layers.py")
    layers.write_text(layers.read_text().replace("4, 2", "4, 3"))
    assert "changed since the run began, in held_out_layers.py" in flobc("model evaluate run", code=2)
    layers.write_text('"""Layers."""\n# wider next week\n' + Path("run/code/held_out_layers.py").read_text())
    assert flobc("model evaluate run --json")["sites"][0]["examples"] == 40

    np.save("rows.npy", TRAITS[:210])
    assert flobc("run --dir run --rounds 2 --json")["test_accuracy"] is None
    np.save("rows.npy", TRAITS[:200])  # the model has trained on this test set by now
    assert "the data has changed" in flobc("model evaluate run", code=2)


def write_secrets():
    """Write patients with ids, diagnoses and lab values of their own, and one who is a site. Return these texts."""
    persons = VISITS[:600]
    columns = {
        "patient_id": [f"MRN-{person:04}" for person in persons],
        "diagnosis": [f"Orphan-{person}" if person < 10 else "ab"[person % 2] for person in persons],
        "lab": [f"{7131 + 17.25 * person}" if person < 8 else "" for person in persons],
        "site": ["HomeOfAnn" if person < 4 else ("north", "south")[person % 2] for person in persons],
    }
    write("t.csv", persons, 0.02, **columns)
    return ["MRN-0", "Orphan-", "HomeOfAnn", "homeofann"]


def read_all(folder):
    for path in filter(Path.is_file, Path(folder).rglob("*")):
        yield path.read_bytes()
        if zipfile.is_zipfile(path):
            with zipfile.ZipFile(path) as archive:
                yield from map(archive.read, archive.namelist())


@pytest.mark.slow
def test_no_file_that_a_run_hands_on_shows_a_person(flobc):
    """STUDY-14."""
    secrets = write_secrets()
    Path("out").mkdir()
    flobc("run t.csv --label y --partition-by site --validators 1 --workers 1 --rounds 2 --dir run")
    flobc("data describe t.csv --label y --partition-by site --out out/schema.json --statistics out/statistics.json")
    flobc("model export run --out out/model")
    flobc("model export run --out out/model.safetensors")
    flobc("chain export run --out out/chain.zip")
    flobc("chain report run --out out/report")
    for path in (*Path("run").glob("*.html"), *Path("run").glob("*.csv"), *Path("run").glob("*.svg")):
        shutil.copy(path, "out")

    assert Path("out/results.html").exists()
    assert [secret for secret in secrets if any(secret.encode() in content for content in read_all("out"))] == []
    columns = {
        column["name"]: column for column in json.loads(Path("out/model.json").read_text())["encoding"]["columns"]
    }
    assert (columns["lab"]["kind"], columns["diagnosis"]["values"]) == ("unused", ["a", "b"])
    assert columns["x0"]["mean"] == round(columns["x0"]["mean"], 2)
    assert "secrets.json" not in zipfile.ZipFile("out/chain.zip").namelist()


def test_an_encoding_that_names_persons_is_exported_only_if_its_owner_insists(flobc):
    write_secrets()
    exact = load_own(Path("t.csv"), DataOptions("y", is_exact=True)).encoding
    Path("schema.json").write_text(json.dumps(exact))
    flobc(f"run t.csv --schema schema.json {SMALL} --rounds 1 --dir run")
    assert "5 persons have in 'diagnosis', 'lab', 'site'" in flobc("model export run --out m.safetensors", code=2)
    assert not Path("m.safetensors").exists()
    flobc("model export run --out m.safetensors --reveal-persons")


def test_the_nodes_of_an_earlier_system_derive_its_encoding_and_division():
    write("t.csv", VISITS[:150], 0.02, patient=IDS[:150])
    earlier = load_own(Path("t.csv"), DataOptions("y", is_exact=True, division=Division(divides_rows=True)))
    contents = format_encoding(earlier.encoding | {"model": "mlp"})

    task = get_task("data:t.csv?label=y")
    task.expect_encoding(compute_tensor_digest("uint8", (len(contents),), contents))
    assert task.load(DataSource()).train.digest() == earlier.splits.train.digest()
    assert format_encoding(task.get_encoding()) == contents


@pytest.mark.parametrize(
    ("persons", "change", "has_results"),
    [
        (VISITS, "nothing", True),
        (EVERYONE, "new rows", False),
        (EVERYONE, "earlier release", True),
        (VISITS, "earlier release", False),
    ],
)
def test_a_system_has_test_results_only_with_the_parts_of_its_start(persons, change, has_results):
    Path("schema.json").write_text(json.dumps(load_own(write("t.csv", persons), DataOptions("y")).encoding))
    settings, task = resolve({"task": "data:t.csv?schema=schema.json", "data_dir": Path.cwd()}, purpose="system")
    create_system(Path("system"), settings, as_workload(task), ledgers=1)
    Path("system", MARKER).touch()  # as its first start does

    if change == "new rows":
        write("t.csv", np.arange(510))
    if change == "earlier release":
        Path("system/encoding.json").unlink()
    task = get_task(settings.task)
    restore_encoding(Path("system"), task)
    held_out = find_test_set(Path("system"), task, task.load(find_source(Path.cwd(), settings.seed)))
    assert (not held_out.reason, len(held_out.splits.test) > 0) == (has_results, has_results)


def test_no_validator_measures_fewer_than_five_persons():
    """STUDY-14. The small site has 12 validation rows, but of only 2 patients."""
    persons = np.repeat(EVERYONE[:110], 6)
    write("t.csv", persons, 0.02, patient=persons, site=np.where(persons < 10, "small", "large"))
    given = {"task": "data:t.csv?label=y&partition_by=site", "trainers": 2, "partition": "groups"}
    settings, workload = resolve(given | {"validator_partition": "sites", "data_dir": Path.cwd()})
    task = workload.row_task
    shards = build_shards(settings, task)

    validated = task.get_division().persons[1]
    assert sorted(len(set(validated[rows])) for rows in shards.validators.rows) == [7, 20]
    sites = list_sites(prepare_chain(settings, as_workload(task), shards=shards), shards)
    assert {site.name: site.validator is None for site in sites} == {"large": False, "small": True}
    for index in range(2):
        assignment = ShardAssignment(index, 2, "groups", settings.seed, Path.cwd(), "sites")
        assert load_validation_shard(task, assignment, 2).digest() == shards.validators[index].digest()


def test_a_visit_without_its_patient_only_validates():
    splits = load(write("t.csv", VISITS, 0.02, patient=GAPPED_IDS))
    assert len(splits.train) % 2 == len(splits.test) % 2 == 0
    assert len(splits.validation) >= GAPPED_IDS.count("")


def test_a_site_with_four_events_has_no_auc():
    labels, sites = np.repeat([1, 0, 1, 0], [4, 16, 5, 15]), np.repeat(["a", "b"], 20)
    rows = [{"site": site, "examples": 20, "loss": 0.5, "roc_auc": 0.7} for site in ("all", "a", "b")]
    shown = withhold_rankings(rows, object(), Examples(np.zeros((40, 1)), labels), sites)
    assert [row["roc_auc"] for row in shown] == pytest.approx([0.7, np.nan, 0.7], nan_ok=True)
    assert [row["loss"] for row in shown] == [0.5] * 3


def test_labels_that_make_no_array_keep_their_results():
    rows = [{"site": "all", "examples": 2, "loss": 0.5, "map": 0.7}]
    boxes = [(np.zeros(2, np.float32), {"boxes": np.zeros((size, 4))}) for size in (1, 2)]
    test = Splits(*[DataLoader(boxes)] * 3).test
    assert withhold_rankings(rows, object(), test, None) == rows


def test_invalid_class_of_few_persons():
    table = write("t.csv", VISITS, 0.02, patient=IDS, ill=["rare" if each < 4 else "ab"[each % 2] for each in VISITS])
    with pytest.raises(DataError, match=r"Fewer than 5 persons in t\.csv have the class 'rare'"):
        load_own(table, DataOptions("ill"))


@pytest.mark.parametrize(("sizes", "shown"), [((5, 9, 30), "abc"), ((2, 9, 30), "c"), ((4, 4, 9), "c")])
def test_results_of_few_persons_cannot_be_read_or_subtracted(sizes, shown):
    rows = [{"site": site, "examples": size} for site, size in zip("abc", sizes, strict=True)]
    assert "".join(row["site"] for row in omit_small_sites(rows, object(), None)) == shown
