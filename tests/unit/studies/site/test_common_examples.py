"""Which examples of a study become common, and what stewards see of them (STUDY-29)."""

import io
import re
import shlex
import zipfile
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from flobc.cli.main import main
from flobc.errors import DataError, UsageError
from flobc.learning.data.task_uri import TaskUri
from flobc.learning.task_api.common_examples import build_common_examples, encode_common_examples
from flobc.learning.task_api.task import Examples
from flobc.studies.site.common_examples import read_common_examples
from flobc.studies.site.proposal_disclosure import Sample
from flobc.studies.site.proposing import Terms, build_proposal
from flobc.studies.site.review import describe_tolerance
from flobc.study_proof.proposals import read_proposal
from tests.support import studies
from tests.support.memory_sites import STANDING, memory_sites
from tests.support.pretrained import write_stripes
from tests.support.studies import CODE, FEDERATION, GENESIS, NAMES, Sites, sign
from tests.support.waiting import wait_until

EXAMPLE = (Path(__file__).parents[4] / "examples" / "numpy_task.py").read_text()
TERMS = "--label ill --dataset patients --purpose Test --dir north"


@pytest.fixture(autouse=True)
def _tables(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, first_age in (("own", 20), ("public", 20.5)):
        rows = [f"{first_age + row % 61},{'no' if row % 4 else 'yes'}" for row in range(120)]
        Path(f"{name}.csv").write_text("\n".join(["age,ill", *rows]))


@pytest.fixture
def flobc(tmp_path, capsys):
    def run(command, code=0):
        capsys.readouterr()
        actual = main(shlex.split(command))
        output = " ".join("".join(capsys.readouterr()).split())
        assert actual == code, output
        return output

    with memory_sites(tmp_path, STANDING) as sites:
        sites["north"].directory.policy.write_text("datasets: {patients: {path: ../own.csv}}")
        sites.step()
        with sites.stepping():
            yield run, sites


def build_with_common(name="relapse", seed=0, files=None, **changes):
    common = build_common_examples(Examples(np.arange(80.0)[:, None], [0, 1] * 40), seed)
    genesis = replace(GENESIS, common_examples=common.digest)
    return studies.build_proposal(
        name, files, genesis=genesis, common_examples=encode_common_examples(common), **changes
    )


def test_a_steward_sees_the_public_rows_with_which_validators_will_score(flobc):
    run, sites = flobc
    proposed = run(f"study propose risk --common-examples public.csv --min-validators 4 {TERMS}")
    assert "can read the common examples" in proposed
    wait_until(lambda: (view := sites["south"].get_view("risk")) and view.waits_for == "steward")

    review = run("study show risk --dir south")
    assert "20 of no (75 %), 20 of yes (25 %)" in review
    assert "the model tolerates 1 lying validator of 4" in review
    assert "may start with too few" not in review
    assert re.search("even one patient .* scores and losses", review)

    with np.load(Path("south", re.search(r"open (\S+)", review)[1])) as file:
        inputs = file["features."][:, 0]
    mean, scale = map(
        float, re.search(r'"mean": ([\d.]+).*?"scale": ([\d.]+)', run("study show risk --code --dir south")).groups()
    )
    assert (mean + scale * inputs) % 1 == pytest.approx([0.5] * 40, abs=1e-3), "only public ages end in .5"


def test_rows_of_a_table_stay_private_unless_the_proposer_says_so(flobc):
    run, _ = flobc
    for options in ("", "--data public.csv"):
        shown = run(f"study propose risk --dry-run {options} {TERMS}")
        assert "20 of no" not in shown
        assert re.search("tolerates no lying validator.*--common-examples", shown)
    assert "20 of no" in run(f"study propose risk --dry-run --data public.csv --common-examples from-data {TERMS}")

    Path("copy.csv").write_text(Path("own.csv").read_text())
    for options, words in (
        ("own.csv", "has the site's own data"),
        ("copy.csv", "has the site's own data"),
        ("from-data", "own data never becomes common"),
        ("from-data --data own.csv", "own data never becomes common"),
        ("missing.csv", "There is no file"),
        ("public.csv --scoring none", "--common-examples has no effect"),
        ("public.csv --rounds 0", "--common-examples has no effect"),
    ):
        assert words in run(f"study propose risk --common-examples {options} {TERMS}", code=2)


def test_invalid_examples_that_lack_a_class():
    Path("own.csv").write_text(Path("own.csv").read_text() + "\n50,maybe" * 10)
    with pytest.raises(UsageError, match="lack the class 'maybe'"):
        propose(
            TaskUri("patients", label="ill"), Sample(Path("own.csv").absolute()), str(Path("public.csv").absolute())
        )


def propose(task, sample, common_examples=None):
    terms = Terms("risk", "Risk", "patients", 0, common_examples=common_examples)
    return build_proposal(FEDERATION.newest, terms, task, {}, sample)


def test_a_task_with_code_publishes_examples_only_if_the_proposer_says_so():
    Path("common_task.py").write_text(EXAMPLE)
    own = Path("own.csv").absolute()
    sample = Sample(own, Path("public.csv").absolute())
    assert len(read_common_examples(propose("common_task.py", sample, "from-data")).examples) == 60

    by_default = propose("common_task.py", sample)
    assert not by_default.common_examples
    assert "--common-examples" in describe_tolerance(by_default, FEDERATION.newest, 4, is_started=False)
    assert not propose("common_task.py", sample, "none").common_examples
    assert not propose("common_task.py", Sample(own)).common_examples
    assert not propose("synthetic", Sample(own)).common_examples, "a shipped task would read the site's data"


def test_a_proposal_takes_fewer_examples_of_each_class_if_it_has_no_room_for_all():
    Path("large_task.py").write_text(
        f"{EXAMPLE}\nlarge = Examples(np.random.rand(80, 4000), [0, 0, 0, 1] * 20)\n"
        "task.load = lambda _: Splits(*[large] * 3)"
    )
    common = read_common_examples(propose("large_task.py", Sample(examples=Path("public.csv").absolute()), "from-data"))

    assert np.bincount(common.examples.labels).tolist() == [10, 10]
    assert common.shares.tolist() == [0.75, 0.25]


def test_invalid_examples_that_do_not_fit_into_a_proposal():
    Path("wide_task.py").write_text(
        f"{EXAMPLE}\nwide = Examples(np.random.rand(40, 9000), [0, 1] * 20)\ntask.load = lambda _: Splits(*[wide] * 3)"
    )
    sample = Sample(examples=Path("public.csv").absolute())
    with pytest.raises(UsageError, match="a proposal has room for"):
        propose("wide_task.py", sample, "from-data")


def test_standing_consent_covers_only_common_examples_that_a_steward_has_approved():
    sites = Sites("approve: [{code: approved-before}]", slots=3)
    sites.propose(build_with_common("first", files=CODE), NAMES)
    assert not sites.propose(build_with_common("other", seed=1, files=CODE)).consents
    assert len(sites.propose(build_with_common("same", files=CODE)).consents) == len(NAMES)


def test_invalid_proposals():
    proposal = build_with_common()
    for invalid in (replace(proposal, common_examples=b""), replace(proposal, genesis=GENESIS)):
        with pytest.raises(UsageError, match="its genesis's common examples"):
            read_proposal(FEDERATION, sign("north", invalid))


def test_invalid_common_examples_promise_no_tolerance():
    bomb = io.BytesIO()
    with zipfile.ZipFile(bomb, "w", zipfile.ZIP_DEFLATED, compresslevel=1) as archive:
        archive.writestr("labels.npy", bytes(100_000_001))

    proposal = build_with_common()
    assert re.match(
        "the model tolerates 1 .* may start with too few",
        describe_tolerance(proposal, FEDERATION.newest, 4, is_started=False),
    )
    for content, words in (
        (b"garbage", "cannot be read"),
        (bomb.getvalue(), "too large"),
        (build_with_common(seed=1).common_examples, "not those"),
    ):
        invalid = replace(proposal, common_examples=content)
        with pytest.raises(DataError, match=words):
            read_common_examples(invalid)
        assert "tolerates no lying" in describe_tolerance(invalid, FEDERATION.newest, 4, is_started=True)


def test_a_study_of_images_takes_a_public_folder(tmp_path):
    for name in ("own", "public"):
        write_stripes(tmp_path / name, 6)
    proposal = propose(TaskUri("patients"), Sample(tmp_path / "own"), str(tmp_path / "public"))
    assert read_common_examples(proposal).examples.features.ndim == 4
