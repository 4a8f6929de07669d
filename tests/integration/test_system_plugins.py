"""The tutorial's attack and rule run from a folder outside the repository: in a run, an experiment and a system."""

from __future__ import annotations

import csv
import re
import shlex
from contextlib import closing
from pathlib import Path

import pytest

from bench.tutorials.pages import ROOT, execute, list_commands, read_metric
from flobc.chain.offchain_metadata import find_annotations
from flobc.chain.readers import open_chain
from tests.support.system import whole_system
from tests.support.warm_python import warm_up

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs" / "tutorials" / "attack-and-rule.md").read_text(encoding="utf-8")
FILES = dict(re.findall(r"(?ms)^Save this as `(.+?)`.*?^```\w+\n(.*?)^```", PAGE))


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.mark.tutorial
def test_the_commands_of_the_tutorial_give_what_it_says(folder: Path) -> None:
    assert sum(len(text.splitlines()) for text in FILES.values()) < 60
    run, _, verified, _ = (execute(warm_up(command), folder) for command in list_commands("attack-and-rule"))
    assert read_metric(run, "accuracy") > 0.85
    assert "10 recomputed" in verified.output
    rows = csv.DictReader((folder / "results" / "report.csv").read_text().splitlines())
    accuracy = {row["point"]: float(row["final_accuracy"]) for row in rows}
    assert accuracy["my drift/mean"] < 40
    assert min(accuracy["my drift/my rule"], accuracy["my drift/median"]) > 80
    assert "my rule" in "".join(path.read_text() for path in (folder / "results").rglob("*.svg"))


def test_services_use_the_tutorials_attack_and_rule(
    folder: Path, monkeypatch: pytest.MonkeyPatch, kafka_address: str
) -> None:
    """CHAIN-32, CHAIN-33, AGG-36."""
    monkeypatch.chdir(folder)
    [line] = re.findall(r"(?m)^flobc up --dir system (.*)$", PAGE)
    with whole_system(
        folder / "system", [*shlex.split(line), "--rounds", "3"], ledgers=1, kafka=kafka_address
    ) as system:
        system.wait_for_height(3, 400)
        [attacker] = find_annotations(system.root).attacks
        with closing(open_chain(system.root)) as reader:
            block = reader.block(1)
        assert block is not None
        assert block.header.rule.startswith("mine:around_median#")
        norms = {header.trainer: header.norm for header in block.body.headers}
        assert norms.pop(attacker) > 10 * max(norms.values())
        assert "3 recomputed" in execute("flobc verify system --full --allow-rule mine:around_median", folder).output
        with pytest.raises(RuntimeError, match=r"exit code 2:\n.*--allow-rule mine:around_median"):
            execute("flobc verify system --full", folder)
