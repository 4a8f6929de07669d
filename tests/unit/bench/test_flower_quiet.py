"""Flower reads the variables that switch off its telemetry when it is imported, so they must be set before."""

import ast
from pathlib import Path

import pytest

import bench.peers

PROGRAMS = sorted(Path(bench.peers.__file__).parent.glob("flower_*.py"))
SETTERS = ("bench.peers.flower_quiet", "bench.peers.flower_rounds")
"""Modules after whose import the variables are set."""


def list_imports(path: Path) -> list[str]:
    actual: list[str] = []
    for node in ast.parse(path.read_text(encoding="utf-8")).body:
        if isinstance(node, ast.Import):
            actual += [name.name for name in node.names]
        elif isinstance(node, ast.ImportFrom):
            actual += [f"{node.module}.{name.name}" for name in node.names]
    return actual


@pytest.mark.parametrize("path", [path for path in PROGRAMS if path.stem != "flower_quiet"], ids=lambda path: path.stem)
def test_a_program_switches_off_telemetry_before_it_imports_flower(path: Path) -> None:
    imports = list_imports(path)
    first = min((imports.index(name) for name in SETTERS if name in imports), default=len(imports))
    assert first < len(imports), "it never switches it off"
    assert not any(name.partition(".")[0] in ("flwr", "ray") for name in imports[:first])
