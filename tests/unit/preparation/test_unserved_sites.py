"""A run or a study does not begin until somebody has decided about a site that its first model does not serve."""

import json
import re
import shlex
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from flobc import run
from flobc.cli.main import main
from flobc.errors import DecisionError
from flobc.learning.learners.site_fit import Fit, find_unserved, measure_fit
from flobc.learning.task_api.task import Evaluation, Examples
from flobc.protocol.encoding import encode
from flobc.studies.page.results_page import render_results, summarise_results
from flobc.studies.results.results import Results
from flobc.studies.rules.board import apply_record
from flobc.studies.rules.privacy_account import compute_spent
from flobc.studies.site.requests import Approve, StartNow
from flobc.study_proof.records import FirstFit, Stop
from tests.support.learners import bind
from tests.support.memory_sites import memory_sites
from tests.support.studies import CODE, NAMES, PASSED, Sites, build_proposal, sign

OWN_CLASSES = "tests.support.tuned_task:own_classes"


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.fixture
def flobc(capsys):
    def execute(line, code=0):
        actual = main(shlex.split(line))
        out, err = capsys.readouterr()
        assert actual == code, err
        return json.loads(out) if "--json" in line and not code else out + err

    return execute


def list_commands(message):
    return re.findall(r"flobc ((?:run|up|study start) .*)", message)


class Logits:
    """A task whose inputs are the model's outputs, times its only weight."""

    default_settings = None
    name = "logits"

    def evaluate(self, vector, examples):
        logits = vector[0] * examples.features
        losses = np.log(np.exp(logits).sum(axis=1)) - logits[np.arange(len(examples)), examples.labels]
        return Evaluation(losses.mean(), (logits.argmax(axis=1) == examples.labels).mean(), len(examples))


def draw_fit(rng, shares, known, size):
    """Return the fit of a model that is right for 85 % of the examples of its ``known`` classes."""
    labels = rng.choice(10, size, p=shares)
    answers = np.where((labels < known) & (rng.random(size) < 0.85), labels, rng.integers(0, known or 10, size))
    logits = (4 if known else 0.1) * np.eye(10)[answers]
    logits[:, known or 10 :] = -10
    return measure_fit(bind(Logits(), Examples(logits.astype(np.float32), labels)), np.ones(1, np.float32), 1)


@pytest.mark.parametrize("known", [0, 8, 10])
def test_sites_with_their_own_mix_of_labels_are_hardly_ever_asked(known):
    """STUDY-35."""
    rng = np.random.default_rng(0)
    federations = (
        {site: draw_fit(rng, rng.dirichlet([0.5] * 10), known, rng.integers(20, 257)) for site in NAMES}
        for _ in range(50)
    )
    assert sum(bool(find_unserved(fits)) for fits in federations) <= 1


def test_few_examples_or_a_few_served_sites_prove_nothing():
    rng = np.random.default_rng(0)
    assert draw_fit(rng, [0.1] * 10, 10, 19) is None
    assert find_unserved({"east": Fit(40, 256), "north": Fit(40, 256), "west": Fit(0, 20)}) == []
    assert find_unserved({"east": Fit(90, 256), "north": Fit(0, 256), "west": Fit(0, 256)}) == []


@pytest.mark.slow
def test_each_of_the_three_commands_begins_the_run(flobc):
    question = flobc(f"run {OWN_CLASSES} --rounds 1 --trainers 4 --dir run --new --json", code=2)
    assert re.search(r"avoids 0 % at site-3, but typically 9\d % at 3 other sites", question)
    assert not list(Path().glob("run/*"))

    named, accepted, left_out = ({row["site"]: row for row in flobc(line)["sites"]} for line in list_commands(question))
    assert [sites["site-3"].get("is_known_to_differ") for sites in (named, accepted)] == [True, False]
    assert left_out["site-3"].get("share") is None
    assert left_out["site-3"]["accuracy"] == 0
    assert "1 site that did not train the model" in Path("run/results.html").read_text()
    assert flobc("run --dir run --rounds 2 --json")["height"] == 2


def test_python_and_a_system_ask_too_but_not_rules_that_score_nothing(flobc):
    with pytest.raises(DecisionError, match=r"serves site-3 far worse .* --known-to-differ site-3\."):
        run(task="tests.support.tuned_task:rotated", rounds=1)
    assert len(list_commands(flobc(f"up --task {OWN_CLASSES} --dir system", code=2))) == 2
    assert not Path("system/genesis").exists()
    assert run(task=OWN_CLASSES, rounds=1, preset="fedavg").state.height == 1


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("digits:sites=2 --leave-out site-2", "the data has no such site; choose from site-0, site-1."),
        ("digits:sites=2 --accept-sites lyon", "the data has no such site; choose from site-0, site-1."),
        ("digits:sites=2 --leave-out site-0,site-1", "leaves no site to train"),
        ("digits --leave-out lyon", "the data has no such site; leave it out."),
    ],
)
def test_a_wrong_name_is_refused(flobc, options, message):
    assert message in flobc(f"run {options} --dir run", code=2)


@pytest.mark.slow
def test_results_and_card_begin_with_a_site_that_lost_its_weight(flobc):
    warning = "The model may not fit site-3, whose updates lost weight in the training."
    output = flobc("run tests.support.tuned_task:wrong_codes --accept-sites site-3 --rounds 8 --dir run")
    assert output.index(warning) < output.index("The accuracy was")
    assert f'<div class="result">\n<p><b>{warning}</b></p>' in Path("run/results.html").read_text()

    flobc("model export run --out model")
    assert Path("model/README.md").read_text().split("\n\n")[1] == f"**{warning}**"


def test_a_warning_stays_text_on_the_page():
    results = Results("relapse", "", "training", (), warnings=("<i>west",))
    assert b"&lt;i&gt;west" in render_results(results)["results.html"]
    assert summarise_results(results)[0] == ("warning", "<i>west")


@pytest.fixture
def sites(tmp_path):
    """Four sites that have consented to a study whose first model does not serve west."""
    with memory_sites(tmp_path) as sites:
        for name, site in sites.items():
            site.runner.check = PASSED.model_copy(update={"fit": Fit(3 if name == "west" else 81, 200)})
        approve_all(sites, sites.propose(files=CODE))
        yield sites


def approve_all(sites, digest):
    for site in sites.values():
        site.submit(Approve(digest))
    sites.settle()
    sites.settle()


@pytest.mark.parametrize("choice", range(3))
def test_a_study_waits_for_one_of_three_commands(sites, flobc, choice):
    """STUDY-35."""
    sites.settle(after_s=1001)
    view = sites["south"].get_view()
    assert view.describe_stage() == "proposed, until north decides about west"
    assert view.fits["west"] == Fit(5, 128)
    assert "does not serve west" in sites["north"].ask(StartNow(view.digest))
    assert "its first model does not serve west" in sites["north"].overview.problems[0]

    with sites.stepping():
        shown = flobc("study show relapse --dir north")
        assert "avoids 5 % at west, but typically 80 % at 3 other sites" in shown
        assert not list_commands(flobc("study show relapse --dir south"))
        asked = flobc("study start relapse --dir north", code=2)
        assert [set(line.split()) for line in list_commands(asked)] == [
            {*line.split()[:-1], "north"} for line in list_commands(shown)
        ]
        flobc(list_commands(shown)[choice])

    sites.settle()
    if choice == 0:
        assert sites["south"].get_view().waits_for == "steward"
        approve_all(sites, sites["south"].get_view().digest)
    view = sites["south"].get_view()
    assert view.stage == "running"
    assert ("west" in view.trainers) == (choice != 2)
    assert sites["south"].link.board.find_study("relapse").started.proposed.proposal.known_to_differ == (
        ("west",) if choice == 0 else ()
    )


@pytest.mark.parametrize(
    ("dataset", "changes", "counts", "is_published"),
    [
        ("", {"files": CODE}, {}, True),
        ("", {}, {}, False),  # the first model has random weights
        ("", {"files": CODE, "noise": 10**6}, {}, False),
        ("", {"files": CODE}, {"validated": 4}, False),
        ("", {"files": CODE, "held_out": ("east",)}, {}, False),
    ],
)
def test_a_fit_leaves_only_where_it_can_help_and_is_charged(dataset, changes, counts, is_published):
    sites = Sites(dataset)
    proposal = build_proposal(**changes)
    digest = sign("north", proposal).digest
    sites.sites["east"].checks[digest] = PASSED.model_copy(update={"fit": Fit(10**9, 10**9), **counts})
    assert sites.propose(proposal, approving=["east"]).fits == ({"east": Fit(100, 256)} if is_published else {})

    sites.publish(sign("north", Stop(digest, "")))
    sites.step()
    assert (compute_spent(sites.states["east"].participations, "patients", 1e-5) > 0) == is_published


def test_the_board_takes_one_fit_of_a_site_before_its_consent():
    sites = Sites()
    digest = sites.propose(build_proposal(held_out=("west",)), approving=["south"]).proposed.id
    fit = FirstFit(digest, 50, 64)
    sites.publish(sign("east", fit))
    for name, body in (
        ("east", replace(fit, percent=0)),
        ("south", fit),
        ("west", fit),
        ("north", replace(fit, percent=101)),
    ):
        assert apply_record(sites.board, encode(sign(name, body))).ignored == {"invalid": 1}
