"""The commands of the tutorials work as their pages show them, on real data, and give what the pages say."""

import ast
import csv
import faulthandler
import json
import os
import re
import shlex
import signal
import subprocess
import sys
from contextlib import chdir, suppress
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from bench.tutorials.pages import (
    ROOT,
    Outcome,
    execute,
    find_outcome,
    follow,
    install_torch_for_monai,
    list_commands,
    read_metric,
)
from flobc.cli.main import main
from flobc.ops.local.free_ports import find_free_port
from tests.support.warm_python import warm_up

pytestmark = [pytest.mark.e2e, pytest.mark.slow]


def shorten(name, rounds, steps):
    """Return a tutorial's commands with a shorter training. `python -m bench tutorials` runs the whole one."""
    return [
        re.sub(r"--rounds \d+ --steps \d+", f"--rounds {rounds} --steps {steps}", each) for each in list_commands(name)
    ]


def execute_warm(command, folder):
    return replace(execute(warm_up(command), folder), command=command)


@pytest.fixture
def execute_cheaply(request, monkeypatch, capfd):
    """Each new process would import transformers for ten seconds, so only a test's long form starts ``flobc``."""

    def execute_here(command, folder):
        if not command.startswith("flobc "):
            return execute(command, folder)
        monkeypatch.chdir(folder)
        code = main(shlex.split(command)[1:])
        output = "".join(capfd.readouterr())
        assert code == 0, output
        return Outcome(command, folder, output, cpu_s=0, peak_mib=0)

    return execute if request.node.get_closest_marker("soak") else execute_here


@pytest.mark.turn(3)
def test_three_sites_find_the_brain_and_the_report_shows_their_masks(tmp_path, monkeypatch):
    monkeypatch.setenv("PYTHONPATH", install_torch_for_monai())
    commands = [each.replace("flobc run", "flobc run --task-noise seeded") for each in shorten("segmentation", 2, 30)]
    run = find_outcome(follow(commands, tmp_path), "flobc run")
    results = json.loads((run.folder / "report" / "report.json").read_text())["sites"]["results"]
    pictures = json.loads((run.folder / "run" / "masks.json").read_text())["pictures"]
    assert [row["site"] for row in results] == list(pictures) == ["north", "south", "west"]
    assert min(row["values"]["dice"] for row in results) > 0.75  # about 0.5 if every pixel is called brain
    for _, wanted, found in map(np.array, pictures.values()):
        assert 0.75 < 2 * (wanted & found).sum() / (wanted.sum() + found.sum()) < 1
    assert "predicted mask" in (run.folder / "report" / "report.html").read_text()
    assert main(["chain", "report", str(run.folder / "run"), "--out", str(tmp_path / "shared")]) == 0
    assert "predicted mask" not in (tmp_path / "shared" / "report.html").read_text()
    assert not list((tmp_path / "shared").glob("masks*"))


@pytest.mark.turn(0)
def test_most_hospitals_are_better_together_and_the_report_shows_the_larger_ones(tmp_path):
    outcomes = follow(list_commands("hospitals"), tmp_path, execute_warm)
    run = find_outcome(outcomes, "flobc run")
    assert read_metric(run, "roc_auc") > 0.85
    assert "does not fit" not in run.output
    assert "validator-3 (Lyon.csv) has no 'yes'" in run.output
    assert "Results of the model of height 12" in run.output

    # A row of the printed table ends with the loss and three metrics.
    table = find_outcome(outcomes, "flobc run --dir").output
    printed = re.findall(r"(?m)^([A-Z]\w+\.(?:csv|xlsx))( alone)? .* (\d\.\d{4})(?: +\S+){3} *$", table)
    losses = {(site, "alone" if alone else "together"): float(loss) for site, alone, loss in printed}
    sites = {site for site, _ in losses}
    assert len(sites) == 6
    assert sum(losses[site, "together"] < losses[site, "alone"] for site in sites) >= 4

    results = json.loads((run.folder / "report" / "report.json").read_text())["sites"]["results"]
    assert {row["site"] for row in results} == sites - {"Hvidovre.csv", "Munich.xlsx"}  # each has 4 test patients
    picture = (run.folder / "report" / "sites.svg").read_text()
    assert all(f"{row['site']}, {row['model']}" in picture for row in results)

    rows = list(csv.DictReader((run.folder / "predicted.csv").read_text("utf-8-sig").splitlines()))
    risks = {
        label: [float(row["probability yes"]) for row in rows if row["failure"] == label] for label in ("no", "yes")
    }
    assert min(risks["yes"]) > sorted(risks["no"])[len(risks["no"]) // 2]

    page = (ROOT / "docs/tutorials/hospitals.md").read_text()
    [program] = re.findall(r"(?ms)^```python\n(.*?)^```", page)
    names = {}
    with chdir(run.folder):
        exec(program, names)  # it compares the risks of onnxruntime with FLoBC's
    assert names["classes"].tolist() == names["lyon"].values.tolist() == [row["predicted failure"] for row in rows]

    answers = ask_mlflow(page, run.folder)
    assert [answer["predicted failure"] for answer in answers] == names["lyon"].values.tolist()
    served_risks = [answer["probability yes"] for answer in answers]
    assert served_risks == pytest.approx(names["lyon"].probabilities["yes"], abs=1e-5, rel=0)


def ask_mlflow(page, folder):
    """Start the page's server, which has no FLoBC but that in the model, and return its answers to the request."""
    port = find_free_port()
    serve, ask = (re.search(rf"(?m)^{word} .*", page)[0].replace("5001", str(port)) for word in ("uvx", "curl"))
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"} | {
        "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
        "MLFLOW_DISABLE_TELEMETRY": "true",
        "MLFLOW_ENV_ROOT": str(folder / "environments"),
    }
    with subprocess.Popen(
        shlex.split(serve), cwd=folder, env=environment, stderr=subprocess.PIPE, text=True, start_new_session=True
    ) as server:
        try:
            log = []
            while "Uvicorn running" not in (line := server.stderr.readline()):
                log.append(line)
                assert line, "".join(log)
            return json.loads(execute(f"{ask} --silent --noproxy 127.0.0.1", folder).output)["predictions"]
        finally:
            with suppress(ProcessLookupError):
                os.killpg(server.pid, signal.SIGKILL)


@pytest.mark.turn(1)
@pytest.mark.parametrize(
    ("rounds", "steps", "accuracy"), [(1, 20, 0.7), pytest.param(3, 60, 0.85, marks=pytest.mark.soak)]
)
def test_a_table_of_texts_becomes_a_pipeline(tmp_path, execute_cheaply, rounds, steps, accuracy):
    outcomes = follow(shorten("texts", rounds, steps), tmp_path, execute_cheaply)
    assert read_metric(find_outcome(outcomes, "flobc run"), "accuracy") > accuracy  # 0.25 by chance
    answers = ast.literal_eval(outcomes[-1].output.splitlines()[-1])
    assert [answer["label"] for answer in answers] == ["games", "science"]


@pytest.mark.turn(4)
@pytest.mark.parametrize(
    ("rounds", "steps", "accuracy", "right"), [(1, 15, 0.45, 4), pytest.param(3, 60, 0.82, 6, marks=pytest.mark.soak)]
)
def test_a_folder_of_images_becomes_a_classifier(tmp_path, execute_cheaply, rounds, steps, accuracy, right):
    faulthandler.cancel_dump_traceback_later()  # after five minutes, pytest would report the training as a hang
    outcomes = follow(shorten("images", rounds, steps), tmp_path, execute_cheaply)
    run = find_outcome(outcomes, "flobc run")
    assert read_metric(run, "accuracy") > accuracy  # 0.1 by chance
    rows = list(csv.DictReader((run.folder / "predicted.csv").read_text("utf-8-sig").splitlines()))
    assert len(rows) == 10
    assert sum(row["file"] == f"{row['predicted class']}.png" for row in rows) >= right
