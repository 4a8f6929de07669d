"""A run fails if it costs more than its budget, and names the tests that it leaves out."""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
SYSTEMS = """
import pytest
from tests.support.costs import count_system

@pytest.mark.parametrize("number", range({count}))
def test_a_system(number):
    count_system()
"""
TORCH = """
import subprocess, sys

def test_an_interpreter_and_its_fork():
    code = "import os, time, torch; os.fork(); time.sleep(2); os._exit(0)"
    subprocess.run([sys.executable, "-c", code], check=True)
"""
TURNS = """
import pytest

@pytest.mark.parametrize("turn", [pytest.param(turn, marks=pytest.mark.turn(turn)) for turn in range(4)])
def test_a_story(turn): ...

def test_a_fault(): ...
"""


def run_tests(folder: Path, source: str, *options: str, calibrations: int = 10**9) -> tuple[int, str]:
    (folder / "test_some.py").write_text(source)
    (folder / "budget.toml").write_text(f"some = {{systems = 2, kafka = 0, torch = 0, calibrations = {calibrations}}}")
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.support.costs", "-p", "tests.support.rotation"]
    command += [f"--costs={folder}/costs.tsv", f"--budget={folder}/budget.toml:some", *options, str(folder)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout + done.stderr


@pytest.mark.parametrize(("count", "expected"), [(2, 0), (3, 1)])
def test_one_more_system_fails_a_run_whose_tests_all_pass(tmp_path: Path, count: int, expected: int) -> None:
    code, output = run_tests(tmp_path, SYSTEMS.format(count=count), "-n2")
    assert code == expected, output
    assert f"systems: {count} of at most 2" in output
    assert f"{count} passed" in output


@pytest.mark.skipif(sys.platform != "linux", reason="Only Linux shows the libraries of a process.")
def test_cpu_time_and_an_import_of_torch_count_but_a_fork_does_not(tmp_path: Path) -> None:
    code, output = run_tests(tmp_path, TORCH, calibrations=10)
    assert code == 1
    assert "torch: 1 of at most 0" in output
    assert "over the budget for torch and calibrations" in output


def test_the_tests_of_other_turns_are_left_out_and_named(tmp_path: Path) -> None:
    code, output = run_tests(tmp_path, TURNS, "-n1", "--rotate=6")
    assert code == 0
    assert [turn for turn in range(4) if f"test_a_story[{turn}]" in output] == [0, 2, 3]
    assert "2 passed" in output
