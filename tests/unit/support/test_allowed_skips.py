"""With ``--allowed-skips``, a skip that is not listed fails the run."""

import ast
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
MODULES = {
    "test_some.py": "import pytest\ndef test_runs(): pass\ndef test_gpu(): pytest.skip('no GPU')\n",
    "test_whole.py": "import pytest\npytest.importorskip('absent', reason='no package')\n",
}
GPU = '[[skip]]\ntest = "test_some.py::*"\nmessage = "no GPU"\nwhy = "CI has none."\n'
PACKAGE = '[[skip]]\ntest = "test_whole.py"\nmessage = "no package"\nwhy = "CI has none."\n'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("listed", "workers", "unlisted"),
    [
        (GPU + PACKAGE, 0, []),
        (GPU.replace("no GPU", "no disk") + PACKAGE, 0, ["test_some.py::test_gpu: no GPU"]),
        ("", 1, ["test_some.py::test_gpu: no GPU", "test_whole.py: no package"]),
    ],
    ids=["all listed", "another reason", "none listed, in a worker"],
)
def test_each_unlisted_skip_is_printed_and_fails(
    tmp_path: Path, listed: str, workers: int, unlisted: list[str]
) -> None:
    for name, text in {**MODULES, "allowed.toml": listed, "pytest.ini": ""}.items():
        (tmp_path / name).write_text(text)
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.support.skips", f"-n{workers}", str(tmp_path)]
    command += [f"--allowed-skips={tmp_path / 'allowed.toml'}"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert [line for line in done.stdout.splitlines() if line.startswith("test_")] == unlisted
    assert done.returncode == bool(unlisted), done.stdout + done.stderr
    assert [line for line in sorted(done.stdout.splitlines()) if "skipped: " in line] == [
        "1 skipped: no GPU",
        "1 skipped: no package",
    ]


def test_no_error_becomes_a_skip() -> None:
    handlers = [
        f"{path}:{node.lineno}"
        for path in Path(__file__).parents[2].rglob("*.py")
        if "skip(" in (text := path.read_text())
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.ExceptHandler) and "skip(" in ast.unparse(node)
    ]
    assert handlers == []
