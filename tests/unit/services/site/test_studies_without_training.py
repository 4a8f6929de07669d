"""Sites with real jobs on real tables, from a proposal to a verified folder. Only the board is in memory."""

import csv
import getpass
import json
import re
import shlex
import shutil
import sys
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pytest
from safetensors.numpy import load_file
from sklearn.metrics import roc_auc_score

from flobc.cli.main import main
from flobc.errors import UsageError, VerificationError
from flobc.learning.data.column_encoding import Column
from flobc.learning.data.table_encoding import Label, TableEncoding
from flobc.learning.data.task_uri import TaskUri
from flobc.studies.results.figures import parse_figures
from flobc.studies.results.methods import describe_inputs, describe_split, describe_task
from flobc.studies.rules.checks import SiteMeasurement
from flobc.studies.site.audit_log import AUDIT_LOG, read_entries
from flobc.studies.site.doctor_checks import examine_site
from flobc.studies.site.earlier_model import load_origin
from flobc.studies.site.proposal_disclosure import Sample
from flobc.studies.site.proposing import Terms, build_proposal, build_series
from flobc.studies.site.requests import Approve, StartNow
from flobc.studies.site.steward_pages import StewardPages
from flobc.studies.site.study_export import verify_export
from flobc.studies.site.study_folder import MEASUREMENT, RESULT, StudyFolder
from flobc_site.jobs import MAX_CHECK_AGE_S
from tests.support.memory_sites import STANDING, memory_sites
from tests.support.studies import FIGURES, NAMES, PASSED
from tests.support.waiting import wait_until

SIZES = dict(zip(NAMES, (120, 500, 200, 90), strict=True))
EXAMPLE = (Path(__file__).parents[4] / "examples" / "numpy_task.py").read_text()
TASK = TaskUri("patients", label="outcome")


def write_table(path, count, *, is_planted=True, unit=1.0):
    draw = np.random.default_rng(count)
    age, level = draw.integers(30, 80, count), draw.normal(80, 20, count)
    outcome = np.where(age + level + draw.normal(0, 20, count) > 140, "yes", "no")
    rows = [
        list(row)
        for row in zip(age, (level / unit).round(2), draw.choice(["flu", "gout"], count), outcome, strict=True)
    ]
    if is_planted:
        rows[7][1:3] = ["98.7654321", "kuru"]
    with path.open("w", newline="") as file:
        csv.writer(file).writerows([["age", "level", "diagnosis", "outcome"], *rows])
    return path


def give_tables(sites):
    for name, site in sites.items():
        site.runner.table = write_table(sites.folder / f"{name}.csv", SIZES[name])
    return sites


def propose(sites, /, name="relapse", origin=None, *, task=TASK, is_training=False, **changes):
    terms = Terms(name, "Count", "patients", sites.now_s + 10 * MAX_CHECK_AGE_S, is_training=is_training)
    proposal = build_proposal(sites.federation.newest, terms, task, {}, Sample(sites["north"].runner.table), origin)
    assert sites["north"].ask(replace(proposal, **changes)) == ""
    return sites["north"].get_view(name).digest


def export(sites, name="relapse"):
    assert main(["study", "export", name, "--out", str(sites.folder / name), "--dir", str(sites["north"].root)]) == 0
    return sites.folder / name


def replace_text(path, old, new):
    assert old in path.read_text()
    path.write_text(path.read_text().replace(old, new))


@pytest.fixture
def sites(tmp_path):
    with memory_sites(tmp_path, STANDING) as sites:
        yield give_tables(sites)


@pytest.fixture(scope="module")
def earlier(tmp_path_factory):
    folder = tmp_path_factory.mktemp("earlier")
    data = write_table(folder / "earlier.csv", 300, is_planted=False)
    options = "--label outcome --model linear --rounds 2 --trainers 2 --validators 1 --workers 1 --quiet"
    assert main(shlex.split(f"run --data {data} {options} --dir {folder / 'run'}")) == 0
    assert main(shlex.split(f"model export {folder / 'run'} --out {folder / 'model'}")) == 0
    return folder / "model"


@pytest.fixture(scope="module")
def finished(tmp_path_factory, earlier):
    with memory_sites(tmp_path_factory.mktemp("sites"), STANDING) as sites:
        propose(give_tables(sites))
        digest = propose(sites, "external", load_origin(earlier, sites.federation.id))
        for site in sites.values():
            site.submit(Approve(digest))
        sites.settle()
        for name in ("relapse", "external"):
            export(sites, name)
    return sites


def test_a_description_has_each_sites_counts(finished):
    """STUDY-21."""
    report = verify_export(finished.folder / "relapse", finished.federation.id)
    assert not report.unchecked
    assert not any(site.runner.starts for site in finished.values())
    for site in report.results.sites:
        events = finished[site.name].runner.table.read_text().count(",yes")
        assert {cell.name: cell.count for cell in site.figures.outcome.cells} == {
            "yes": events,
            "no": SIZES[site.name] - events,
        }


def test_the_methods_follow_from_the_proposal(finished):
    described, validated = (verify_export(finished.folder / name) for name in ("relapse", "external"))
    assert "standardised" not in " ".join(described.results.methods)
    assert re.search(r"earlier model's means.*without an indicator", " ".join(validated.results.methods))
    genesis = described.deliveries[0].outcome.study.genesis
    assert "It had 4 inputs, 1 hidden layer of 128 units (ReLU), and 2 outputs." in describe_task(genesis, None)
    assert genesis.metric_name == "accuracy"  # an AUC in a block would ignore the minimum of events
    schema = TableEncoding(Label("days"), (Column("age", "number"), Column("level", "number", gaps=True)))
    assert "an indicator in 1 of 2 numeric columns" in describe_inputs(schema)[-1]
    assert "stratified by outcome, into training (60 %)" in describe_split(genesis, schema)[0]
    assert "within each class" in describe_split(genesis, replace(schema, label=Label("died", ("0", "1"))))[0]
    assert "in the order of “day”" in describe_split(genesis, replace(schema, split_by="day"))[0]


def test_the_stewards_results_are_those_of_the_export(finished):
    pages = StewardPages(finished["south"].files, "")
    address = f"results/{finished['south'].get_view().digest.hex()[:32]}"
    for name in ("results.html", "tables/table1.csv"):
        assert (
            re.sub(rb"\n<p><a [^>]*>Back to the study</a></p>", b"", pages.resolve(f"{address}/{name}"))
            == (finished.folder / "relapse" / name).read_bytes()
        )


def test_an_export_does_not_wait_for_an_offline_site(sites, capsys):
    """STUDY-24."""
    sites["south"].set_policy()
    digest = propose(sites)
    page = StewardPages(sites["south"].files, "").resolve(f"studies/{digest.hex()[:32]}")
    assert f"included {SIZES['south']};" in dict(page.values["reviews"][0]["figures"])["patients"]
    sites.lose("west")
    assert sites["south"].ask(Approve(digest)) == ""
    assert (
        main(shlex.split(f"study export relapse --wait --out {sites.folder / 'out'} --dir {sites['north'].root}")) == 0
    )
    assert "relapse lacks west, which is offline" in capsys.readouterr().err
    gaps = {site.name: site.gap for site in verify_export(sites.folder / "out").results.sites if site.gap}
    assert gaps == {"west": "has no report in these results"}


def test_a_validation_has_the_auc_of_the_exported_weights_on_all_rows(finished, earlier):
    """STUDY-19, STUDY-20."""
    weight = next(
        tensor for name, tensor in load_file(earlier / "model.safetensors").items() if name.endswith("weight")
    )
    age, level, diagnosis = json.loads((earlier / "flobc.json").read_text())["encoding"]["columns"]
    results = verify_export(finished.folder / "external").results
    for site in results.sites:
        rows = list(csv.DictReader(finished[site.name].runner.table.read_text().splitlines()))
        numbers = [[float(row[each["name"]]) / each["scale"] for each in (age, level)] for row in rows]
        codes = [[row["diagnosis"] == value for value in diagnosis["values"]] for row in rows]
        auc = roc_auc_score(
            [row["outcome"] == "yes" for row in rows], np.hstack([numbers, codes]) @ (weight[1] - weight[0])
        )
        assert site.figures.performance.metrics["auc"].model.value == round(auc, 2)  # RESULTS-14
    assert "cannot tell whether their patients trained it" in results.notes[0]


def test_planted_values_are_in_no_byte_that_leaves(finished):
    """STUDY-17."""
    files = [path for name in ("relapse", "external") for path in (finished.folder / name).rglob("*") if path.is_file()]
    published = finished.read_board() + b"".join(path.read_bytes() for path in files)
    assert b"gout" in finished.read_board()
    assert not re.search(rb"kuru|98\.76543", published)


def test_the_log_has_every_record_and_who_approved(finished, capsys):
    """STUDY-22."""
    logs = {name: list(read_entries(site.files.read(AUDIT_LOG))) for name, site in finished.items()}
    logged = {bytes.fromhex(each.id) for log in logs.values() for each in log if each.event == "published"}
    assert logged == finished["north"].link.board.seen
    assert [
        (each.study, each.author, each.summary) for each in logs["south"] if each.summary in ("approve", "consent")
    ] == [
        ("relapse", "standing consent", "consent"),
        ("external", getpass.getuser(), "approve"),
        ("external", "a steward's approval", "consent"),
    ]
    assert main(["site", "log", "--study", "relapse", "--content", "--dir", str(finished["south"].root)]) == 0
    assert '"patients": 200' in capsys.readouterr().out


def test_one_changed_digit_fails(finished, tmp_path):
    """STUDY-21."""
    folder = shutil.copytree(finished.folder / "external", tmp_path / "copy")
    path = folder / "reports" / "south.json"
    text = path.read_text()
    for match in list(re.finditer(r"\d\b", text))[::3]:
        path.write_text(f"{text[: match.start()]}{(int(match[0]) + 1) % 10}{text[match.end() :]}")
        with pytest.raises(VerificationError, match="south"):
            verify_export(folder)


@pytest.mark.parametrize(
    "change",
    [
        lambda folder: replace_text(folder / "results.html", ">500<", ">501<"),
        lambda folder: (folder / "reports/west.json").unlink(),
        lambda folder: shutil.copy(folder / "reports/east.json", folder / "reports/west.json"),
        lambda folder: shutil.copy(folder / "../external/reports/west.json", folder / "reports"),
        lambda folder: replace_text(folder / "statuses/west.json", "finished", "withdrawn"),
        lambda folder: (folder / "reports/west.json").write_text("[]"),
    ],
)
def test_invalid_folder(finished, tmp_path, change):
    """STUDY-21."""
    for name in ("relapse", "external"):
        shutil.copytree(finished.folder / name, tmp_path / name)
    change(tmp_path / "relapse")
    assert main(["verify", str(tmp_path / "relapse")]) == 3


def test_verify_names_the_signers_and_needs_the_right_federation(finished, capsys):
    command = ["verify", str(finished.folder / "relapse"), "--federation"]
    assert main([*command, finished.federation.id.hex()]) == 0
    assert re.search("reports signed by +east, north, south, west", capsys.readouterr().out)
    assert main([*command, "00" * 32]) == 3


@pytest.mark.parametrize(
    ("spoil", "answer", "words"),
    [
        (lambda path: replace_text(path, "level", "levels"), "columns", "'levels'"),
        (lambda path: replace_text(path, "yes", "sure"), "codes", "'sure'"),
        (lambda path: write_table(path, 5, is_planted=False), "size", "train on 3 patients"),
        (lambda path: replace_text(path, "gout", "M10"), "", "codes: patients.csv has 'M10'"),
        (lambda path: write_table(path, 600, is_planted=False, unit=88.4), "", "units: "),
    ],
)
def test_a_check_tells_the_steward_the_details_and_others_one_word(sites, spoil, answer, words):
    """STUDY-18."""
    south = sites["south"]
    spoil(write_table(south.runner.table, 600))
    propose(sites, is_training=True)
    assert sites["north"].get_answer() == "consented"
    assert sites["north"].get_answer(site="south") == (
        f"declined: its check failed ({answer})" if answer else "waiting"
    )
    assert any(words in item.message for item in examine_site(south.overview, sites.now_s))
    assert words.encode() not in sites.read_board()


@pytest.mark.parametrize(
    ("topic", "code", "policy"),
    [
        ("packages", "import no_such_package", ""),
        ("device", "", "environment: {FLOBC_DEVICE: abacus}"),
        ("training", "task.train = lambda *_: 1 / 0", ""),
    ],
)
def test_approved_code_is_tried_before_the_consent(sites, topic, code, policy):
    """STUDY-18."""
    source = sites.folder / f"failing_{topic}.py"
    source.write_text(f"{EXAMPLE}\nimport os\nif os.getcwd().endswith('code'):\n    {code or 'pass'}\n")
    south = sites["south"]
    south.directory.policy.write_text(south.directory.policy.read_text() + policy)
    terms = Terms("relapse", "Try", "patients", sites.now_s + 1000)
    assert sites["north"].ask(build_proposal(sites.federation.newest, terms, str(source), {}, Sample())) == ""
    assert not south.runner.checked
    sys.modules.pop(source.stem, None)
    south.ask(Approve(south.get_view().digest))
    assert (south.get_view().check.error.topic, south.get_view().waits_for) == (topic, "steward")


def test_single_patients_do_not_change_an_answer(sites):
    """STUDY-17."""
    for site in sites.values():
        site.runner.table.write_text(site.runner.table.read_text() + "50,9876543,Gout,no\n")
    propose(sites)
    view = sites["south"].get_view()
    assert view.reported == NAMES
    assert [(item.topic, item.level) for item in view.check.findings] == [("units", "note"), ("codes", "note")]


def test_a_steward_fixes_a_column_and_approves(sites):
    south = sites["south"]
    south.set_policy()
    replace_text(south.runner.table, "level", "levels")
    digest = propose(sites)
    south.ask(Approve(digest))
    assert (south.get_answer(), south.get_view().check.error.topic) == ("waiting", "columns")
    replace_text(south.runner.table, "levels", "level")
    south.ask(Approve(digest))
    assert south.get_view().reported == NAMES


def test_a_large_model_comes_from_the_sites_own_folder(sites, earlier):
    """STUDY-19."""
    south = sites["south"]
    digest = propose(sites, origin=replace(load_origin(earlier, b""), vector=b""), sites=("south",))
    south.ask(Approve(digest))
    assert south.get_view().check.error.topic == "model"
    shutil.copytree(earlier, south.root / "models" / "earlier")
    south.ask(Approve(digest))
    assert sites["north"].get_view().reported == ("south",)


def test_a_site_that_is_killed_while_it_measures_leaves_a_gap_and_resumes(sites):
    """STUDY-21."""
    south = sites["south"]
    sites["west"].set_policy()
    digest = propose(sites)
    south.runner.check = None
    south.start()
    assert "only its proposer" in sites["east"].ask(StartNow(digest))
    assert sites["north"].ask(StartNow(digest)) == ""
    gaps = {site.name: site.gap for site in verify_export(export(sites)).results.sites if site.figures is None}
    assert gaps == {"south": "has no report in these results", "west": "took no part"}
    assert south.runner.jobs
    south.start()
    south.runner.check = PASSED
    sites.settle()
    sites.replace_board([])
    assert sites["north"].get_view().reported == NAMES[:3], "the reports outlast the board"


def test_changed_data_is_reported_only_after_another_approval(sites):
    """STUDY-18."""
    south = sites["south"]
    sites["west"].set_policy()
    digest = propose(sites)
    write_table(south.runner.table, 230)
    sites.settle(after_s=MAX_CHECK_AGE_S + 1)
    sites["west"].ask(Approve(digest))
    assert (south.get_view().awaited, south.get_view().waits_for) == (("south",), "steward")
    assert "patients has changed" in south.overview.problems[0]
    south.ask(Approve(digest))
    assert b'"patients":230' in sites.read_board()
    assert not south.overview.problems


@pytest.mark.slow
@pytest.mark.parametrize("change", ["row", "values", "order"])
def test_two_descriptions_cannot_be_subtracted_without_a_steward(sites, change):
    """STUDY-17, RESULTS-4."""
    south = sites["south"]
    digest = propose(sites)
    schema = json.loads(south.link.board.studies[digest].proposed.proposal.schema)
    values = schema["columns"][2]["values"]
    schema["columns"][2]["values"] = {"row": values, "values": [*values, "kuru"], "order": values[::-1]}[change]
    if change == "row":
        replace_text(south.runner.table, "kuru", "gout")
    propose(sites, "again", schema=json.dumps(schema).encode())
    if change == "row":
        assert south.get_view("again").waits_for == "steward"
        assert "Compared with relapse" in south.get_view("again").check.findings[0].sentence
        return
    first, second = (
        parse_figures(each.reports["south"].figures).columns[2] for each in south.link.board.studies.values()
    )
    if change == "order":
        assert set(first.cells) == set(second.cells)
    else:
        assert {(cell.count, cell.is_few) for cell in second.cells} == {(None, False)}


def test_eligibility_criteria_reach_the_report_and_a_small_difference_in_one_cell_is_withheld(sites):
    """STUDY-17, RESULTS-1. The criterion leaves out many patients, of whom one has another diagnosis."""
    south = sites["south"]
    rows = list(csv.DictReader(south.runner.table.read_text().splitlines()))
    propose(sites)
    digest = propose(sites, "low", task=replace(TASK, where=("level<95",)), sites=("south",))
    south.ask(Approve(digest))
    (result,) = verify_export(export(sites, "low")).results.sites
    assert result.figures.flow.ineligible == sum(float(row["level"]) >= 95 for row in rows) > 20
    assert result.figures.withheld_parts == ("diagnosis",)


@pytest.mark.slow
def test_the_page_of_a_series_has_each_held_out_sites_report(finished, tmp_path, monkeypatch):
    """STUDY-21. Nothing trains here: each site states metrics that it has measured before."""
    measured = {site.name: site.figures for site in verify_export(finished.folder / "external").results.sites}
    monkeypatch.setattr(StudyFolder, "take_result", lambda *_: bytes(32))

    with memory_sites(tmp_path, STANDING) as sites:
        terms = Terms("cv", "Validate", "patients", sites.now_s + 1000)
        sample = Sample(finished["north"].runner.table)
        for proposal in build_series(sites.federation.newest, terms, TASK, {}, sample, origin=None):
            sites["north"].submit(proposal)

        for held_out in NAMES:
            sites.settle()
            for name, site in sites.items():
                work = site.directory.studies / f"cv-{held_out}" / "work"
                result = SiteMeasurement(figures=measured[name] if name == held_out else FIGURES)
                (work / MEASUREMENT).write_text(result.model_dump_json())
                (work / RESULT).touch()
        sites.settle()
        folder = export(sites, "cv")

    results = verify_export(folder).results
    assert {site.name: site.figures.performance.patients for site in results.sites if site.is_external} == SIZES

    (folder / "studies/cv-west/tables/notes.txt").touch()
    assert verify_export(folder).files.unchecked["studies/cv-west/tables/notes.txt"] == ""

    renamed = (folder / "studies/cv-west").rename(folder / "studies/cv-without")
    with pytest.raises(VerificationError, match="holds the study cv-west"):
        verify_export(folder)

    renamed.rename(folder / "studies/cv-west")
    replace_text(folder / "studies/cv-west/reports/west.json", '"patients": 90', '"patients": 91')
    assert main(["verify", str(folder)]) == 3


def test_invalid_study_whose_masked_sums_may_have_two_sites(sites):
    """MASK-1."""
    terms = Terms("relapse", "Try", "patients", sites.now_s + 1000, min_sites=2)
    with pytest.raises(UsageError, match=r"needs at least 3 sites .* raise --min-sites"):
        build_proposal(sites.federation.newest, terms, "digits", {"secure_aggregation": True}, Sample())


def test_a_validators_data_is_checked_on_the_validators_device(sites):
    """STUDY-18."""
    source = sites.folder / "placed.py"
    source.write_text(
        f"{EXAMPLE}\nfrom flobc.learning.frameworks.pytorch import device\nload = type(task).load\n"
        "def record(self, source):\n"
        f"    with open({str(sites.folder / 'devices')!r}, 'a') as file:\n"
        "        print(source.directory.parent.name, device._chosen, file=file)\n"
        "    return load(self, source)\n"
        "type(task).load = record\n"
    )
    south = sites["south"]
    south.set_policy("validation: /public")
    south.directory.policy.write_text(south.directory.policy.read_text() + "validator: {device: auto}\n")
    terms = Terms("relapse", "Try", "patients", sites.now_s + 1000)
    assert sites["north"].ask(build_proposal(sites.federation.newest, terms, str(source), {}, Sample())) == ""
    with patch("flobc.learning.frameworks.pytorch.device._chosen", "cpu"):
        south.ask(Approve(south.get_view().digest))
    assert (sites.folder / "devices").read_text().splitlines()[-2:] == ["train cpu", "validation auto"]


def test_a_later_budget_does_not_deny_a_published_report(sites, capsys):
    propose(sites)
    sites["south"].set_policy("epsilon: 8")
    sites.settle()
    assert main(["study", "show", "relapse", "--dir", str(sites["south"].root)]) == 0
    assert re.search(r"report +counts of patients", capsys.readouterr().out)


@pytest.mark.slow
def test_a_survival_model_is_validated_without_code(sites):
    """RESULTS-19."""
    data = write_table(sites.folder / "earlier.csv", 300, is_planted=False)
    options = "--label outcome --time level --rounds 2 --trainers 2 --validators 1 --workers 1 --quiet"
    assert main(shlex.split(f"run --data {data} {options} --dir {sites.folder / 'run'}")) == 0
    assert main(shlex.split(f"model export {sites.folder / 'run'} --out {sites.folder / 'model'}")) == 0
    digest = propose(sites, origin=load_origin(sites.folder / "model", sites.federation.id))
    for site in sites.values():
        site.submit(Approve(digest))
    sites.settle()
    for site in verify_export(export(sites), sites.federation.id).results.sites:
        events = sites[site.name].runner.table.read_text().count(",yes")
        assert [cell.name for cell in site.figures.outcome.cells] == ["censored", "event"]
        assert (site.figures.performance.kind, site.figures.performance.events) == ("survival", events)
    propose(sites, "cox", task=replace(TASK, time="level"), is_training=True)
    sites.settle()
    checks = {name: site.get_view("cox").check for name, site in sites.items()}
    assert {name: check.patients for name, check in checks.items()} == SIZES
    assert not any(check.findings for check in checks.values())


def write_classes(path, classes, age=55):
    draw = np.random.default_rng(list(path.name.encode()))
    rows = zip(draw.normal(age, 10, len(classes)).round(1), draw.permutation(list(classes)), strict=True)
    with path.open("w", newline="") as file:
        csv.writer(file).writerows([["age", "outcome"], *rows])
    return path


@pytest.mark.slow
def test_a_description_shows_which_site_to_name_before_a_training(sites, capsys):
    """STUDY-28. North has a few patients of west's classes, so its report hides these counts and one more."""
    mixes = {"east": "a" * 300 + "b" * 30, "north": "ab" * 150 + "c", "south": "a" * 20 + "b" * 200, "west": "cd" * 50}
    for name, classes in mixes.items():
        sites[name].runner.table = write_classes(sites.folder / f"{name}.csv", classes)
    public = write_classes(sites.folder / "public.csv", "abcd" * 50)
    terms = f"--data {public} --label outcome --dataset patients --purpose Test --dir {sites['north'].root}"

    def run(command):
        capsys.readouterr()
        assert main(shlex.split(command)) == 0
        return " ".join("".join(capsys.readouterr()).split())

    with sites.stepping():
        assert "--known-to-differ" not in run(f"study propose early --dry-run {terms}")
        run(f"study propose overview --rounds 0 {terms}")
        wait_until(lambda: all(len(getattr(site.get_view("overview"), "reported", ())) == 4 for site in sites.values()))

        advice = r"west has mostly classes .*\(table 1 of overview\).* --known-to-differ west\b"
        assert re.search(advice, run(f"study propose model {terms}"))
        wait_until(lambda: sites["south"].get_view("model"))
        assert re.search(advice, run(f"study show model --dir {sites['south'].root}"))

        for options in ("--known-to-differ west", "--hold-out west", "--trust none", "--where age>20"):
            assert "--known-to-differ" not in run(f"study propose other --dry-run {options} {terms}")


@pytest.mark.slow
def test_a_site_with_far_numbers_tells_only_its_own_steward(sites, capsys):
    """STUDY-28."""
    for name, site in sites.items():
        site.runner.table = write_classes(sites.folder / f"{name}.csv", "ab" * 100, age=8 if name == "west" else 55)
    propose(sites, is_training=True)

    for name, site in sites.items():
        capsys.readouterr()
        assert main(["study", "show", "relapse", "--dir", str(site.root)]) == 0
        assert ("--known-to-differ west" in " ".join(capsys.readouterr().out.split())) == (name == "west")
