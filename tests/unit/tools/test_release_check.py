"""``make release-check`` runs everything, and repeats only what has not passed on the same files."""

import re
import subprocess
from pathlib import Path

import pytest

from tools.release_check import ROOT, TARGETS, check_release

MAKEFILE = """
check e2e-cluster:
\t@echo $@ $(FILES) >> build/calls
\t@test -z "$(filter %_a.py,$(FILES))" -o -e build/repaired
"""


def test_only_failed_parts_are_repeated_until_a_file_changes(tmp_path: Path) -> None:
    def run() -> tuple[int, list[str]]:
        (tmp_path / "build" / "calls").write_text("")
        code = check_release(tmp_path, ["e2e-cluster", "check"])
        return code, (tmp_path / "build" / "calls").read_text().splitlines()

    subprocess.run(["git", "init", "-q", tmp_path], check=True)
    (tmp_path / "Makefile").write_text(MAKEFILE)
    (tmp_path / ".gitignore").write_text("build\n")
    (tmp_path / "build").mkdir()
    (tmp_path / "tests" / "cluster").mkdir(parents=True)
    for name in "ab":
        (tmp_path / "tests" / "cluster" / f"test_{name}.py").touch()

    every = ["e2e-cluster tests/cluster/test_a.py", "e2e-cluster tests/cluster/test_b.py", "check"]
    assert run() == (1, every)
    (tmp_path / "build" / "repaired").touch()
    assert run() == (0, every[:1])
    assert run() == (0, [])
    (tmp_path / "tests" / "cluster" / "test_b.py").write_text("changed")
    assert run() == (0, every)


def test_invalid_part(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert check_release(tmp_path, ["clean"]) == 2
    assert "There is no part clean" in capsys.readouterr().err


def test_every_target_that_tests_is_a_part() -> None:
    recipes = dict(re.findall(r"(?m)^([a-z0-9-]+):.*\n((?:\t.*\n)*)", (ROOT / "Makefile").read_text()))
    testing = {
        name for name, recipe in recipes.items() if name.startswith("test") or re.search("PYTEST|m pytest", recipe)
    }
    assert testing | {"check", "demo"} == {*TARGETS, "test-gpu"}  # no machine of the project has a GPU
