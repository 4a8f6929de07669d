"""Result files hold every row, name nothing of the machine, and are the same bytes for the same simulation."""

import csv
import json
from pathlib import Path

import pytest

from flobc import run
from flobc.chain.export import export_chain
from flobc.chain.readers import open_chain
from flobc.errors import FlobcError
from flobc.node.payload_transfer import is_genuine
from flobc.research.simulation.result_files import save_results
from tests.support.simulations import TINY, simulate_text
from tests.support.small_chain import build_task

ATTACKED = TINY.replace("trainers: 4", "trainers: 6") + "attacks: {trainers: ['sign_flip:factor=9@0.34']}"


def read_rows(path: Path) -> list[dict[str, str]]:
    with path.open(newline="", encoding="utf-8-sig") as file:
        return list(csv.DictReader(file))


def test_files_hold_what_was_found(tmp_path: Path) -> None:
    scenario = ATTACKED.replace("rounds: 3", "rounds: 6")
    result = simulate_text(scenario, directory=tmp_path)
    rounds, trainers = read_rows(tmp_path / "results.csv"), read_rows(tmp_path / "trainers.csv")
    data = json.loads((tmp_path / "results.json").read_text())
    assert [int(row["height"]) for row in rounds] == [row["height"] for row in data["rounds"]] == [1, 2, 3, 4, 5, 6]
    assert [int(row["virtual_ms"]) for row in rounds] == [row.virtual_ms for row in result.reports.values()]
    rejected = sum(int(row["rejected_low_trust"]) for row in rounds)
    assert rejected == sum(int(row["rejected"]) for row in trainers) > 0
    assert sum(int(row["accepted"]) for row in rounds) == sum(int(row["accepted"]) for row in trainers)
    assert [row["attack"] for row in trainers] == [""] * 4 + ["sign_flip"] * 2
    assert data["head"] == result.state.head_digest.hex()
    assert data["settings"]["params"]["sync"]["scheme"] == "bsp"
    assert data["scenario"] == scenario


def test_writing_twice_gives_the_same_bytes(tmp_path: Path) -> None:
    for name, workers in (("a", 1), ("b", 3)):
        save_results(tmp_path / name, simulate_text(ATTACKED, workers=workers))
    names = sorted(path.name for path in (tmp_path / "a").iterdir())
    assert names == ["results.csv", "results.json", "trainers.csv"]
    assert all((tmp_path / "a" / name).read_bytes() == (tmp_path / "b" / name).read_bytes() for name in names)


def test_a_chain_that_stops_leaves_the_rounds_that_it_made(tmp_path: Path) -> None:
    crash = "churn: {events: [{at: 2500ms, what: crash, validators: [0, 1]}]}"
    with pytest.raises(FlobcError, match="The chain stopped at height"):
        simulate_text(TINY.replace("rounds: 3", "rounds: 50, time_limit: 5min") + crash, directory=tmp_path)
    rounds = read_rows(tmp_path / "results.csv")
    assert 1 <= len(rounds) < 10
    assert json.loads((tmp_path / "results.json").read_text())["height"] == len(rounds)


@pytest.mark.parametrize("payloads", ["open", "encrypted"])
def test_an_update_that_cannot_be_encoded_is_published_with_its_true_root(tmp_path: Path, payloads: str) -> None:
    root = tmp_path / "run"
    result = run(
        task=build_task(), directory=root, rounds=2, trainers=4, attack="nan@0.25", encryption=payloads == "encrypted"
    )
    reader = open_chain(root)
    rejected = [reader.payload(item.update) for block in result.blocks for item in block.rejected]
    assert rejected
    assert all(payload is not None and is_genuine(payload) for payload in rejected)


def test_a_readable_export_of_an_open_chain_needs_no_key(tmp_path: Path) -> None:
    run(task=build_task(), directory=tmp_path / "run", rounds=1, trainers=2, encryption=False)
    reader = open_chain(tmp_path / "run")
    reader.keys = ()
    export_chain(reader, tmp_path / "chain.flobc", readable=True)
    assert open_chain(tmp_path / "chain.flobc").height == 1
