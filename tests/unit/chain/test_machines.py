"""A run names every machine that computed it, each once."""

from pathlib import Path

from flobc.chain.machine_info import describe_machine
from flobc.chain.run_directory import MACHINES, record_machine


def test_each_machine_is_recorded_once(tmp_path: Path) -> None:
    for description in ("one", "two", "one"):
        record_machine(tmp_path, description)
    assert (tmp_path / MACHINES).read_text() == "one\ntwo\n"


def test_a_description_names_what_computes() -> None:
    actual = describe_machine()
    assert "\n" not in actual
    assert all(f", {name} " in actual for name in ("numpy", "numba", "torch", "FLoBC"))
