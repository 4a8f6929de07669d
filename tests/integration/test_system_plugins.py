"""The tutorial's attack and rule run from a folder outside the repository: in a run, an experiment and a system."""

import csv
import re
import shlex
from contextlib import closing
from pathlib import Path

import pytest

from bench.tutorials.pages import ROOT, execute, list_commands, read_metric
from flobc.chain.offchain_metadata import find_annotations
from flobc.chain.readers import open_chain
from tests.support import round_gate
from tests.support.system import whole_system
from tests.support.warm_python import warm_up

pytestmark = pytest.mark.slow

PAGE = (ROOT / "docs" / "tutorials" / "attack-and-rule.md").read_text(encoding="utf-8")
FILES = dict(re.findall(r"(?ms)^Save this as `(.+?)`.*?^```\w+\n(.*?)^```", PAGE))
OTHER_KINDS = ("selection", "sync", "trust", "scoring")
WITH_STATES = """
def remembering(rule, first_round=1):
    def call(context):
        assert context.state.get("next", first_round) == context.round
        context.state["next"] = context.round + 1
        return rule(context)
    return call

around_median = remembering(around_median)
selection = remembering(lambda context: context.active, first_round=2)
sync = remembering(lambda context: len(context.active))
trust = remembering(lambda context: {each.trainer: 1 / each.score for each in context.updates})

def poison_in_turn(self, context, poison=Drift.poison_update):
    runpy.run_path(GATE)["wait_for_round"](context.round)
    return poison(self, context)

Drift.poison_update = poison_in_turn

def scoring(context):
    assert context.state.get("next", 1) == context.round
    return [context.evaluate(context.model + vector).loss for vector in context.vectors]
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    return tmp_path


@pytest.mark.turn(2)
def test_the_commands_of_the_tutorial_give_what_it_says(folder: Path) -> None:
    run, _, verified, _ = (execute(warm_up(command), folder) for command in list_commands("attack-and-rule"))
    assert read_metric(run, "accuracy") > 0.85
    assert "10 recomputed" in verified.output
    rows = csv.DictReader((folder / "results" / "report.csv").read_text("utf-8-sig").splitlines())
    accuracy = {row["point"]: float(row["final_accuracy"]) for row in rows}
    assert accuracy["my drift/mean"] < 40
    assert min(accuracy["my drift/my rule"], accuracy["my drift/median"]) > 80
    assert "my rule" in "".join(path.read_text() for path in (folder / "results").rglob("*.svg"))


def test_services_use_the_tutorials_attack_and_rule(
    folder: Path, monkeypatch: pytest.MonkeyPatch, kafka_address: str
) -> None:
    """CHAIN-32, CHAIN-33, AGG-36, AGG-54, with a plug-in of each other kind beside them."""
    monkeypatch.chdir(folder)
    with (folder / "mine.py").open("a") as file:
        file.write(f"import runpy\nGATE = {round_gate.__file__!r}\n{WITH_STATES}")
    [line] = re.findall(r"(?m)^flobc up --dir system (.*)$", PAGE)
    options = [*shlex.split(line), "--rounds", "3", *(f"--{kind}=mine:{kind}" for kind in OTHER_KINDS)]

    with whole_system(folder / "system", options, ledgers=1, kafka=kafka_address) as system:
        system.wait_for_height(1, 400)
        system.kill("validator-0")
        system.wait_for_height(2, 400)
        system.restart()
        system.kill("validator-1")  # the quorum now needs the one that has missed the last states
        system.wait_for_height(3, 400)

        [attacker] = find_annotations(system.root).attacks
        with closing(open_chain(system.root)) as reader:
            block = reader.block(1)
        assert block is not None
        assert block.header.rule.startswith("mine:around_median#")
        norms = {header.trainer: header.norm for header in block.body.headers}
        assert norms.pop(attacker) > 10 * max(norms.values())

        verify = " ".join(["flobc verify system --full", *(f"--allow-rule mine:{kind}" for kind in OTHER_KINDS)])
        assert "3 recomputed" in execute(f"{verify} --allow-rule mine:around_median", folder).output
        with pytest.raises(RuntimeError, match=r"exit code 2:\n.*--allow-rule mine:around_median"):
            execute(verify, folder)
