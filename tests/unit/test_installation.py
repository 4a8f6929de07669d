"""Which versions a package manager may install: FLoBC next to other libraries, and the lowest versions that it names.

These tests ask a package index, and install nothing.
"""

import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
pytestmark = pytest.mark.slow


def resolve(requirements: str, *options: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "uv", "pip", "compile", "--quiet", "--no-header", "--no-annotate", *options, "-"]
    return subprocess.run(command, input=requirements, text=True, capture_output=True, timeout=300, check=False)


@pytest.mark.newest
@pytest.mark.parametrize("other", ["flwr", "flwr[simulation]", "nvflare", "transformers", "mlflow"])
def test_installs_beside(other: str) -> None:
    """With the other library's newest version, because a resolver may otherwise hide a conflict behind an old one.

    It is the newest that installs by itself. An index can list a release before the packages that it needs.
    """
    name = other.partition("[")[0]
    (newest,) = (line for line in resolve(other).stdout.splitlines() if line.startswith(f"{name}=="))
    actual = resolve(f"flobc[explorer,huggingface,operator,s3,services] @ {ROOT.as_uri()}\n{newest}")
    assert actual.returncode == 0, actual.stderr


def test_the_lowest_versions_fit_together() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    direct = sum(
        (project["optional-dependencies"][name] for name in ("data", "services", "torch")), project["dependencies"]
    )
    actual = resolve("\n".join(direct), "--resolution", "lowest-direct", "--python-version", "3.14")
    assert actual.returncode == 0, actual.stderr
    assert "protobuf==6." in actual.stdout


def test_the_zoo_installs_beside_the_locked_versions() -> None:
    locks = [f"--constraint={ROOT / 'requirements' / name}" for name in ("lock.txt", "torch.txt")]
    actual = resolve((ROOT / "tests/zoo/requirements.txt").read_text(encoding="utf-8"), *locks)
    assert actual.returncode == 0, actual.stderr
