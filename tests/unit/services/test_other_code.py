"""CHAIN-30: nodes with other code than the chain's say so and never import it; a verifier needs no code."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.chart import ROOT

pytestmark = pytest.mark.slow

SENTENCE = "The code or the requirements of the task task.py differ from the chain's"
MARKER = "imported"


def run(folder: Path, module: str, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", module, *arguments]
    return subprocess.run(
        command, cwd=folder, env=os.environ | variables, capture_output=True, text=True, check=False, timeout=200
    )


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A chain and a run of a task, whose code changed afterwards. It now leaves a file if it runs."""
    folder = tmp_path_factory.mktemp("task")
    shutil.copy(ROOT / "examples" / "numpy_task.py", folder / "task.py")
    for line in (
        "ops genesis --task task.py --dir chain --trainers 1 --validators 1",
        "run task.py --dir run --rounds 2 --trainers 2",
    ):
        done = run(folder, "flobc.cli.main", *line.split())
        assert done.returncode == 0, done.stderr
    with (folder / "task.py").open("a") as file:
        file.write(f"\nopen({MARKER!r}, 'w').close()\n")
    return folder


@pytest.mark.parametrize("role", ["trainer", "validator"])
def test_invalid_code_of_a_service(folder: Path, role: str) -> None:
    settings = {
        "FLOBC_GENESIS": "chain/genesis",
        "FLOBC_DATA": f"chain/nodes/{role}-0",
        "FLOBC_KEY": f"chain/nodes/{role}-0/key",
        "FLOBC_INDEX": "0",
        "FLOBC_SHARDS": "1",
        "FLOBC_KAFKA": "127.0.0.1:1",
    }
    own = {"FLOBC_LEDGERS": "127.0.0.1:1"} if role == "trainer" else {"FLOBC_INITIAL_MODEL": "chain/initial"}
    done = run(folder, f"flobc_{role}", **settings, **own)
    assert done.returncode == 2
    assert SENTENCE in (done.stdout + done.stderr).splitlines()[-1]
    assert "Traceback" not in done.stdout + done.stderr
    assert not (folder / MARKER).exists()


@pytest.mark.parametrize(
    "line",
    ["run task.py --dir run --rounds 3 --trainers 2", "model evaluate run"],
)
def test_invalid_code_of_a_command(folder: Path, line: str) -> None:
    done = run(folder, "flobc.cli.main", *line.split())
    assert done.returncode == 2
    assert "The code of the task task.py has changed since the run began, in task.py" in done.stderr
    assert not (folder / MARKER).exists()


def test_full_verification_needs_no_code(folder: Path, tmp_path: Path) -> None:
    done = run(tmp_path, "flobc.cli.main", "verify", str(folder / "run"), "--full")
    assert done.returncode == 0, done.stderr
