"""What goes into a task's image, how the task is measured, and the values; tests/cluster builds real images."""

import dataclasses
import json
import subprocess
import sys
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.specifiers import SpecifierSet

from flobc.cli.main import EXIT_USAGE, main
from flobc.learning.frameworks.flower.workload import TESTED_VERSIONS
from flobc.learning.user_code.plugins import require_code
from flobc.learning.user_code.task_code import find_task_code
from flobc.ops.sizing import MIB
from flobc.ops.task_image.context import find_code, list_files, list_requirements, write_context
from flobc.ops.task_image.trial import Measurement
from flobc.ops.task_image.values import build_values
from tests.support.chart import ROOT, get_pod, render
from tools import sizing

FILES = {
    "task.py": "import parts.model\n",
    "parts/model.py": "",
    "parts/plugin.py": "",
    "labels.json": "",
    "patients.csv": "",
    "sample/train.csv": "",
    "sample/prepare.py": "",
    "checkpoint/config.json": "",
    ".env": "",
    "env/pyvenv.cfg": "",
    "env/lib/library.py": "",
    "requirements.txt": "-r base.txt\nflobc[huggingface]>=0.1\n",
    "base.txt": "flobc-extras==1\n",
}
WITH_TORCH = Measurement(
    code="",
    parameters=11_000_000,
    frozen=0,
    services_bytes=160 * MIB,
    genesis_bytes=720 * MIB,
    training_bytes=720 * MIB,
    tmp_bytes=0,
    training_s=1.0,
)
"""What docs/operate/sizing.md assumes of a task."""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name, text in FILES.items():
        (tmp_path / "mine" / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / "mine" / name).write_text(text)
    return tmp_path / "mine"


def test_only_code_and_named_files_enter_the_image(folder: Path, tmp_path: Path) -> None:
    task, code = find_code(folder, None)
    write_context(
        tmp_path / "context", folder, code, list_files(folder, code, ["*.json", "checkpoint"], folder / "sample")
    )
    inside = tmp_path / "context" / "task"
    copied = {path.relative_to(inside).as_posix() for path in inside.rglob("*") if path.is_file()}
    named = {"labels.json", "checkpoint/config.json"}
    assert copied == {"task.py", "parts/model.py", "parts/plugin.py", "requirements.txt", *named}
    in_image = find_task_code(task, inside)
    assert in_image is not None
    assert in_image.compute_digest() == code.compute_digest()


@pytest.mark.parametrize("rule", ["median:rule", "rules/median.py:rule"])
def test_a_rule_in_the_folder_has_its_digest_in_the_image(folder: Path, tmp_path: Path, rule: str) -> None:
    """CHAIN-32."""
    (folder / "rules").mkdir()
    for name in ("median.py", "rules/median.py"):
        (folder / name).write_text("def rule(context): ...\n")
    (folder / "rules" / "requirements.txt").write_text("-r ../base.txt\n")
    _, code = find_code(folder, None)
    write_context(tmp_path / "context", folder, code, list_files(folder, code, [], None))
    in_image = require_code(rule, tmp_path / "context" / "task")
    assert in_image.compute_digest() == require_code(rule, folder).compute_digest()


def test_pip_gets_the_packages_of_flobc_but_never_flobc_itself(folder: Path) -> None:
    lines = list_requirements(find_code(folder, None)[1])
    assert [line for line in lines if line.startswith("flobc")] == ["flobc-extras==1"]
    names = {line.partition(">")[0] for line in lines}
    assert names >= {"peft", "transformers", "grpcio-health-checking", "kubernetes"}
    assert "matplotlib" not in names


def test_a_flower_app_is_found_with_its_dependencies() -> None:
    task, code = find_code(ROOT / "examples" / "flower" / "digits-app", None)
    assert task == "flower:."
    versions = [Requirement(line).specifier for line in list_requirements(code) if line.startswith("flwr")]
    assert versions == [SpecifierSet(">=1.41.0"), SpecifierSet(TESTED_VERSIONS)]


@pytest.mark.parametrize(
    ("options", "requirement", "words"),
    [
        ("--task gone.py", "", "does not contain the task gone.py"),
        ("--task digits", "", "does not contain the task digits"),
        ("--task ../outside.py", "", "does not contain the task ../outside.py"),
        ("--tag Mine", "", "cannot be the image's name"),
        ("--tag mine:latest", "", "other than latest"),
        ("--push", "", "--push needs a registry"),
        ("--data-dir gone", "", "There is no folder"),
        ("--include *.yaml", "", "matches no file"),
        ("--include ../outside.py", "", "matches no file"),
        ("--include **/*.csv --data-dir sample", "", "every party could read"),
        ("--values labels.json", "", "this command did not write it"),
        ("--values gone/values.yaml", "", "gone"),
        ("--trainer-image mine:1", "", "give --validator-image"),
        ("", "-e ../library", "names a local file"),
        ("", "flobc[hugingface]", "did you mean 'huggingface'"),
        ("", "", "There is no docker on the PATH"),
    ],
)
def test_invalid_request(
    folder: Path, options: str, requirement: str, words: str, request: pytest.FixtureRequest
) -> None:
    patch: pytest.MonkeyPatch = request.getfixturevalue("monkeypatch")
    captured: pytest.CaptureFixture[str] = request.getfixturevalue("capsys")
    patch.chdir(folder)
    patch.setenv("PATH", "")
    (folder / "requirements.txt").write_text(requirement)
    (folder.parent / "outside.py").touch()
    assert main(["ops", "build-image", ".", *options.split()]) == EXIT_USAGE
    (sentence,) = captured.readouterr().err.splitlines()
    assert words in sentence
    assert not (folder / "image-values.yaml").exists()


def count_bytes(quantity: str) -> int:
    return int(quantity[:-2]) * {"Mi": MIB, "Gi": 1024 * MIB}[quantity[-2:]]


@pytest.mark.parametrize("parameters", [10_000, 11_000_000, 110_000_000])
def test_the_values_meet_the_formulas_of_the_sizing_page(parameters: int) -> None:
    values = build_values("task.py", "mine:1", dataclasses.replace(WITH_TORCH, parameters=parameters), 10)
    chain = sizing.Deployment(parameters, 10, 4, 60)
    for role in ("trainer", "validator", "ledger"):
        disk, memory, _ = sizing.ROLES[role]
        own = values[f"{role}s"]
        assert memory(chain) <= count_bytes(own["resources"]["requests"]["memory"]) <= 2.5 * memory(chain)
        assert role == "ledger" or count_bytes(own["storage"]) >= disk(chain)
    redis = values["redis"]["bundled"]
    assert count_bytes(redis["resources"]["limits"]["memory"]) >= 4 * sizing.compute_redis_memory(chain)
    assert count_bytes(redis["storage"]) >= sizing.compute_redis_disk(chain)


def test_the_genesis_job_gets_room_for_the_computed_tensors() -> None:
    values = build_values("task.py", "image", dataclasses.replace(WITH_TORCH, computed_bytes=128 * MIB), 10)
    assert count_bytes(values["genesis"]["tmpSize"]) >= 2 * (128 * MIB + 4 * WITH_TORCH.parameters)


def test_a_validator_gets_the_memory_for_training() -> None:
    """JOINT-3."""
    values = build_values("task.py", "image", dataclasses.replace(WITH_TORCH, training_bytes=4000 * MIB), 10)
    assert count_bytes(values["validators"]["resources"]["requests"]["memory"]) > 4000 * MIB


def test_a_task_with_exact_updates_gets_room_for_them() -> None:
    tasks = (WITH_TORCH, dataclasses.replace(WITH_TORCH, codec="float32"))
    compressed, exact = (build_values("task.py", "image", each, 10)["validators"]["storage"] for each in tasks)
    assert (compressed, exact) == ("2Gi", "3456Mi")


def test_the_chart_runs_one_image_with_the_measured_sizes() -> None:
    image = f"localhost:5000/mine:1@sha256:{'0' * 64}"
    measured = dataclasses.replace(WITH_TORCH, training_bytes=4000 * MIB, tmp_bytes=1000 * MIB)
    items = render(build_values("task.py", image, measured, 10))
    pods = {role: get_pod(items, f"r1-flobc-{role}") for role in ("trainer", "validator", "genesis")}
    for role, pod in pods.items():
        assert {each["image"] for each in (*pod["containers"], *pod.get("initContainers", ()))} == {image}
        assert role == "genesis" or pod["containers"][0]["command"] == ["python", "-m", f"flobc_{role}"]
        (tmp,) = [volume["emptyDir"] for volume in pod["volumes"] if volume["name"] == "tmp"]
        assert count_bytes(tmp["sizeLimit"]) >= 2000 * MIB
    assert count_bytes(pods["trainer"]["containers"][0]["resources"]["limits"]["memory"]) > 6000 * MIB


GREEDY = """
import tempfile
import numpy as np
from examples.numpy_task import task as plain

class Greedy(type(plain)):
    def train(self, *arguments):
        print("training")
        np.ones(300 << 20, np.uint8)
        open(tempfile.gettempdir() + "/scratch", "wb").write(bytes(5 << 20))
        return super().train(*arguments)

task = Greedy()
"""


def try_task(folder: Path, text: str, patch: pytest.MonkeyPatch) -> subprocess.CompletedProcess[str]:
    (folder / "greedy.py").write_text(text)
    patch.setenv("TMPDIR", str(folder))
    patch.setenv("PYTHONPATH", str(ROOT), prepend=":")
    # Linux passes the peak memory of a process on to the programs that it starts, so a small shell stands between.
    command = ["sh", "-c", f"{sys.executable} -m flobc.ops.task_image.trial greedy.py:task; exit $?"]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


@pytest.mark.slow
def test_the_trial_sees_the_memory_and_the_files_of_training(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    done = try_task(tmp_path, GREEDY, monkeypatch)
    assert done.returncode == 0, done.stderr
    measured = Measurement(**json.loads(done.stdout))
    assert 250 * MIB < measured.training_bytes - measured.genesis_bytes < 350 * MIB
    assert 5 * MIB <= measured.tmp_bytes < 6 * MIB


@pytest.mark.slow
def test_invalid_task_in_the_trial(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    done = try_task(tmp_path, GREEDY.replace('print("training")', 'open("labels.json")'), monkeypatch)
    assert done.returncode == 2
    assert "No such file or directory: 'labels.json'" in done.stderr.splitlines()[-1]
    assert "greedy.py:8" in done.stderr.splitlines()[-1]
