"""The contribution statement: its formula, what a liar can do to it, and where it is shown."""

from __future__ import annotations

import dataclasses
import itertools
import json
import math
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest

from examples.numpy_task import task
from flobc import RunResult, run
from flobc.adapters.grpc import LedgerServer
from flobc.adapters.memory_stores import MemoryBlocks, MemoryModels
from flobc.chain import contribution
from flobc.chain.contribution import ContributionTotals, compute_factors, describe_range, estimate_block, read_statement
from flobc.cli.main import main
from flobc.errors import UsageError, VerificationError
from flobc.protocol.blocks import EMPTY_BODY, Block
from flobc.protocol.joint_scoring import encode_loss
from flobc.protocol.messages import Losses
from tests.support.dialogue import Chain, build_joint_params
from tests.support.empty_reader import EmptyReader
from tests.support.memory_stores import MemoryStates

ROUNDS, TRAINERS = 8, 6
OPTIONS = {"task": "examples.numpy_task:task", "trainers": TRAINERS, "validators": 4, "workers": 1}


@pytest.fixture(scope="module")
def result(tmp_path_factory: pytest.TempPathFactory) -> RunResult:
    """A run whose last trainer replays the chain's steps."""
    directory = tmp_path_factory.mktemp("contribution") / "run"
    return run(directory=directory, rounds=ROUNDS, partition="dirichlet:0.5", attack="free_rider@0.17", **OPTIONS)


class ChangedReader(EmptyReader):
    """The blocks of a run, each passed through ``change``."""

    def __init__(self, result: RunResult, change: Callable[[Block], Block | None]) -> None:
        super().__init__("changed", result.state.genesis, result.state.height)
        self._blocks = {block.height: change(block) for block in result.blocks}

    def block(self, height: int) -> Block | None:
        return self._blocks[height]


def change_losses(block: Block, validator: bytes, change: Callable[[Losses], Losses | None]) -> Block:
    passes = []
    for item in block.body.passes:
        actual = {key: change(losses) if key == validator else losses for key, losses in item.losses.items()}
        passes.append(dataclasses.replace(item, losses={key: losses for key, losses in actual.items() if losses}))
    return dataclasses.replace(block, body=dataclasses.replace(block.body, passes=tuple(passes)))


def sum_blocks(result: RunResult, change: Callable[[Losses], Losses | None]) -> dict[bytes, float]:
    genesis = result.state.genesis
    tally = ContributionTotals(genesis)
    for block in result.blocks:
        tally.add(estimate_block(change_losses(block, genesis.validators[0], change)))
    return {item.trainer: item.value for item in tally.rank()}


@pytest.mark.parametrize("players", [2, 3, 6])
def test_the_factors_give_the_shapley_values_of_a_quadratic_loss(players: int) -> None:
    updates = np.random.default_rng(players).normal(size=(players, 5))

    def gain(members: tuple[int, ...]) -> float:
        return 5 - float(np.sum((updates[list(members)].mean(axis=0) - 1) ** 2)) if members else 0.0

    exact = np.zeros(players)
    for order in itertools.permutations(range(players)):
        for size, player in enumerate(order):
            exact[player] += (gain(order[: size + 1]) - gain(order[:size])) / math.factorial(players)
    solo, without = compute_factors(players)
    actual = np.array(
        [solo * gain((one,)) - without * gain(tuple({*range(players)} - {one})) for one in range(players)]
    )
    assert actual - actual.mean() == pytest.approx(exact - exact.mean())


def test_the_updates_in_the_mean_share_its_gain(result: RunResult) -> None:
    genesis = result.state.genesis
    for block in result.blocks:
        weights = tuple(item.weight for item in block.body.decisions)
        last = next(item for item in block.body.passes if item.weights == weights)
        actual = zip(estimate_block(block), last.weights, strict=True)
        total = sum(account.values for (_, account), weight in actual if weight)
        losses = [
            contribution.read_losses((last.losses[key].parent, last.losses[key].mean)) for key in genesis.validators
        ]
        assert total == pytest.approx([parent - mean for parent, mean in losses])


def test_a_free_rider_is_marked_and_ranks_last(result: RunResult) -> None:
    *honest, last = result.contribution
    assert (last["attack"], last["rank"], last["updates"]) == ("free_rider", TRAINERS, ROUNDS)
    assert last["replays"] > ROUNDS / 2
    assert not any(row["replays"] for row in honest)
    assert {row["trainer"] for row in result.updates if row["mark"] == "replay"} == {last["trainer"]}


@pytest.mark.parametrize("loss", [1e30, -1e30])
def test_the_size_of_a_lie_does_not_move_the_statement(result: RunResult, loss: float) -> None:
    def lie(size: float) -> Callable[[Losses], Losses]:
        def falsify(losses: Losses) -> Losses:
            probed = tuple(encode_loss(size * (1 + place) ** 2) for place in range(len(losses.probed)))
            return dataclasses.replace(losses, probed=probed, solo=(encode_loss(size),) * len(losses.solo))

        return falsify

    assert sum_blocks(result, lie(loss)) == pytest.approx(sum_blocks(result, lie(loss / 1e20)))


def test_a_pass_whose_rejection_was_undone_does_not_count(result: RunResult) -> None:
    block = next(block for block in result.blocks if len(block.body.passes) == 1)
    (first,) = block.body.passes
    losses = {key: dataclasses.replace(own, mean=0, probed=own.probed[1:]) for key, own in first.losses.items()}
    tried = dataclasses.replace(first, weights=(0, *first.weights[1:]), probes=(0, *first.probes[1:]), losses=losses)
    undone = dataclasses.replace(block, body=dataclasses.replace(block.body, passes=(first, tried)))
    actual = [[item.values.tolist() for _, item in estimate_block(one)] for one in (block, undone)]
    assert actual[0] == actual[1]


def test_an_absent_validator_leaves_finite_values(result: RunResult) -> None:
    assert all(map(math.isfinite, sum_blocks(result, lambda _: None).values()))


def test_invalid_changed_losses(result: RunResult) -> None:
    def change(block: Block) -> Block:
        validator = result.state.genesis.validators[0]
        return change_losses(block, validator, lambda losses: dataclasses.replace(losses, mean=0))

    with pytest.raises(VerificationError, match="scoring passes"):
        read_statement(ChangedReader(result, change))


def test_missing_blocks_and_bodies_are_named(result: RunResult) -> None:
    def prune(block: Block) -> Block | None:
        return {1: None, 2: None, 5: dataclasses.replace(block, body=EMPTY_BODY)}.get(block.height, block)

    statement = read_statement(ChangedReader(result, prune))
    assert statement.missing == ((1, 2), (5, 5))
    assert "lacks blocks 1 to 2, 5" in describe_range(statement)
    assert {item.updates for item in statement.contributions} == {ROUNDS - 3}


def test_a_chain_without_joint_scoring_gets_one_sentence() -> None:
    alone = run(task=task, trainers=2, validators=1, rounds=1, workers=1, scoring="alone")
    with pytest.raises(UsageError, match="no contribution statement, because with --scoring alone"):
        alone.compute_contribution()


def test_the_command_recomputes_it_from_an_export_without_updates(
    result: RunResult, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    export = str(tmp_path / "chain.zip")
    assert main(["chain", "export", str(result.directory), "--no-payloads", "--out", export]) == 0
    capsys.readouterr()
    assert main(["chain", "contribution", export, "--from", "3", "--to", "6", "--json"]) == 0
    actual = json.loads(capsys.readouterr().out)
    assert (actual["first"], actual["last"], actual["missing"]) == (3, 6, [])
    for line, row in zip(actual["contributions"], result.compute_contribution(3, 6), strict=True):
        assert line.items() <= row.items()
    assert main(["chain", "contribution", str(result.directory)]) == 0
    assert "trainer 5" in capsys.readouterr().out.splitlines()[-1]
    assert main(["chain", "contribution", export, "--to", "99"]) != 0
    assert main(["chain", "contribution", export, "--chain-id", "0" * 64]) != 0


def test_the_command_reads_ledgers(result: RunResult, capsys: pytest.CaptureFixture[str]) -> None:
    blocks = MemoryBlocks(result.blocks[0].header.parent)
    assert all(map(blocks.append, result.blocks))
    server = LedgerServer(result.state.genesis, blocks, MemoryStates(), MemoryModels())
    try:
        assert main(["chain", "contribution", server.start("127.0.0.1:0"), "--json"]) == 0
    finally:
        server.stop(0)
    assert json.loads(capsys.readouterr().out)["contributions"][0].items() <= result.contribution[0].items()


@pytest.mark.slow
def test_the_model_card_and_the_report_have_it(result: RunResult, tmp_path: Path) -> None:
    assert main(["model", "export", str(result.directory), "--out", str(tmp_path / "model")]) == 0
    best = result.contribution[0]
    assert f"| 1 | `{best['key']}` | {best['contribution']:.4g} |" in (tmp_path / "model" / "README.md").read_text()
    assert "README.md" in json.loads((tmp_path / "model" / "flobc.json").read_text())["files"]
    assert main(["chain", "report", str(result.directory), "--out", str(tmp_path / "report")]) == 0
    page = (tmp_path / "report" / "report.html").read_text()
    assert 'aria-label="Contribution by trainer"' in page
    assert "also marked as a replay" in page
    stated = json.loads((tmp_path / "report" / "report.json").read_text())["statement"]["contributions"]
    assert stated[0].items() <= best.items()


def sum_round(*passes: dict) -> list[float]:
    """Play a round of five trainers with these assessments, and return one validator's estimates."""
    chain = Chain(trainers=5, params=build_joint_params("bsp"))
    chain.fix_updates()
    for losses in passes:
        chain.assess(**losses)
    return [float(account.values[0]) for _, account in estimate_block(chain.commit())]


def test_a_block_without_a_step_credits_nothing():
    assert sum_round(*[{"mean": 0.5, "model": 5.0}] * 2) == [0] * 5


def test_a_block_shares_the_gain_of_the_step_that_it_took():
    """The usual step diverged, and the short one lowered the loss from 1 to 0.75."""
    values = sum_round({"mean": math.inf}, {"mean": 0.75})
    assert sum(values) == pytest.approx(0.25)
    assert max(map(abs, values)) < 1_000
