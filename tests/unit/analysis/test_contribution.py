"""The contribution statement: its formula, what a liar can do to it, and where it is shown."""

import dataclasses
import json
import math
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest

from examples.numpy_task import task
from flobc import RunResult, run
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.adapters.memory_stores import MemoryBlocks, MemoryModels
from flobc.analysis.contribution import Account, Contribution, ContributionTotals, estimate_block
from flobc.analysis.contribution_statement import describe_range, list_cells, read_statement
from flobc.cli.main import main
from flobc.errors import UsageError, VerificationError
from flobc.protocol.blocks import EMPTY_BODY, Block, Reason
from flobc.protocol.joint_scoring import encode_loss
from flobc.protocol.messages import Measurement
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


def change_losses(block: Block, validator: bytes, change: Callable[[Measurement], Measurement | None]) -> Block:
    passes = []
    for item in block.body.passes:
        actual = {key: change(losses) if key == validator else losses for key, losses in item.measurements.items()}
        passes.append(dataclasses.replace(item, measurements={key: losses for key, losses in actual.items() if losses}))
    return dataclasses.replace(block, body=dataclasses.replace(block.body, passes=tuple(passes)))


def sum_blocks(result: RunResult, change: Callable[[Measurement], Measurement | None]) -> dict[bytes, float]:
    genesis = result.state.genesis
    totals = ContributionTotals(genesis)
    for block in result.blocks:
        totals.add(estimate_block(change_losses(block, genesis.validators[0], change)))
    return {item.trainer: item.value for item in totals.rank()}


def test_a_free_rider_earns_less_than_every_honest_trainer(result: RunResult) -> None:
    *honest, last = result.contribution
    assert (last["attack"], last["rank"], last["updates"]) == ("free_rider", TRAINERS, ROUNDS)
    assert last["contribution"] < honest[-1]["contribution"] / 10


@pytest.mark.parametrize("sign", [1, -1])
def test_the_size_of_a_lie_does_not_move_the_statement(result: RunResult, sign: int) -> None:
    def lie(size: float) -> Callable[[Measurement], Measurement]:
        return lambda own: dataclasses.replace(own, parent=encode_loss(size), novelties=(sign,) * len(own.scores))

    assert sum_blocks(result, lie(1e30)) == pytest.approx(sum_blocks(result, lie(1e20)))


@pytest.mark.parametrize("favourite", [0, TRAINERS - 1])
def test_a_liar_moves_no_value_beyond_those_of_honest_validators(result: RunResult, favourite: int) -> None:
    def lie(own: Measurement) -> Measurement:
        novelties = tuple(1_000_000 if place == favourite else -1_000_000 for place in range(len(own.scores)))
        return dataclasses.replace(own, parent=encode_loss(1e6), novelties=novelties)

    accounts = [item for block in result.blocks for item in estimate_block(block)]
    for trainer, value in sum_blocks(result, lie).items():
        honest_values = sum(account.values[1:] for key, account in accounts if key == trainer)
        assert min(honest_values) <= value <= max(honest_values)


def rank_estimates(result: RunResult, *trainers: np.ndarray) -> list[Contribution]:
    """Return the lines for these trainers, each given by its estimates of shape (validators,) for many blocks."""
    totals = ContributionTotals(result.state.genesis)
    totals.add((bytes([index]), Account(np.array(values, float), updates=99)) for index, values in enumerate(trainers))
    return list(totals.rank())


def test_trainers_whose_intervals_overlap_share_their_ranks(result: RunResult) -> None:
    """The second interval overlaps the first and the third, so no line can be drawn among these three."""
    lines = rank_estimates(result, [10, 10.2], [9, 10], [8.5, 8.7], [5, 5.2], [0, 0], [0, 0])
    assert lines[0].interval[0] > lines[2].interval[1]
    assert [list_cells(line, "")[0] for line in lines] == ["1-3", "1-3", "1-3", "4", "5-6", "5-6"]
    assert list_cells(lines[3], "")[3] == "4.797 to 5.403"


def test_a_wide_interval_ties_all_trainers_that_it_reaches(result: RunResult) -> None:
    lines = rank_estimates(result, [3, 3.1], [2, 2.1], [-1, 1], [-9, -9.1])
    assert [line.rank for line in lines] == [1, 1, 1, 4]


@pytest.mark.parametrize("lie", [-1e30, 1, 2, 2.5, 4, 1e30])
def test_a_liar_neither_closes_an_interval_nor_widens_it_beyond_the_honest_spread(
    result: RunResult, lie: float
) -> None:
    (line,) = rank_estimates(result, [1, 2, 4, lie])
    assert 1 < line.margin < 3.3


@pytest.mark.parametrize("validators", [2, 3, 4, 7, 16])
@pytest.mark.parametrize("blocks", [1, 12])
@pytest.mark.slow
def test_nine_of_ten_intervals_cover_the_mean_of_noisy_validators(
    result: RunResult, validators: int, blocks: int
) -> None:
    """Each of five equal updates has the novelty 0.1, which validators measure with an error of 0.02."""
    block = play_equal_round()
    keys = tuple(bytes([index]) for index in range(validators))
    (done,) = block.body.passes
    usual = next(iter(done.measurements.values()))
    rng = np.random.default_rng(0)

    def draw_block() -> Block:
        novelties = rng.normal(100_000, 20_000, (validators, 5)).astype(int).tolist()
        own = {key: dataclasses.replace(usual, novelties=tuple(row)) for key, row in zip(keys, novelties, strict=True)}
        body = dataclasses.replace(block.body, passes=(dataclasses.replace(done, measurements=own),))
        return dataclasses.replace(block, header=dataclasses.replace(block.header, validators=keys), body=body)

    lines = []
    for _ in range(120 // blocks):
        totals = ContributionTotals(result.state.genesis)
        totals.add(account for _ in range(blocks) for account in estimate_block(draw_block()))
        lines += totals.rank()

    mean = np.mean([line.value for line in lines])
    assert np.mean([abs(line.value - mean) <= line.margin for line in lines]) >= 0.9
    assert np.median([line.margin for line in lines]) < 7 * np.std([line.value for line in lines])


def test_validators_that_stand_in_for_silent_ones_do_not_close_an_interval(result: RunResult) -> None:
    """Of two validators, one states no novelties, so both rows have the other's estimate."""
    block = play_equal_round()
    first, second, *others = block.header.validators
    block = dataclasses.replace(block, header=dataclasses.replace(block.header, validators=(first, second)))
    for validator in (second, *others):
        block = change_losses(block, validator, lambda own: dataclasses.replace(own, novelties=()))

    totals = ContributionTotals(result.state.genesis)
    totals.add(estimate_block(block))
    assert all(line.margin > line.value > 0 for line in totals.rank())


def test_one_validator_gives_no_interval_and_no_order(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    rows = run(task=task, trainers=2, validators=1, rounds=2, workers=1, directory=tmp_path / "run").contribution
    assert [(row["rank"], row["low"], row["high"]) for row in rows] == [(1, None, None)] * 2
    assert main(["chain", "contribution", str(tmp_path / "run")]) == 0
    assert "rests on one validator has no interval" in "".join(capsys.readouterr())


def test_an_absent_validator_leaves_finite_values(result: RunResult) -> None:
    assert all(map(math.isfinite, sum_blocks(result, lambda _: None).values()))


def test_invalid_changed_losses(result: RunResult) -> None:
    def change(block: Block) -> Block:
        validator = result.state.genesis.validators[0]
        return change_losses(block, validator, lambda losses: dataclasses.replace(losses, model=0))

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
    assert "trainer-5" in capsys.readouterr().out.splitlines()[-1]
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
    name = result.names[bytes.fromhex(best["key"])]
    card = (tmp_path / "model" / "README.md").read_text()
    shared = sum(row["rank"] == 1 for row in result.contribution)
    interval = f"{best['low']:.4g} to {best['high']:.4g}"
    assert f"| 1-{shared} | {name}, `{best['key']}` | {best['contribution']:.4g} | {interval} |" in card
    assert "README.md" in json.loads((tmp_path / "model" / "flobc.json").read_text())["files"]
    assert main(["chain", "report", str(result.directory), "--out", str(tmp_path / "report")]) == 0
    page = (tmp_path / "report" / "report.html").read_text()
    assert 'aria-label="Contribution by trainer"' in page
    assert interval in page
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
    assert sum_round(*[{"model": 5.0}] * 4) == [0] * 5


def test_a_block_shares_the_gain_of_the_step_that_it_took():
    """The usual step diverged, and the short one lowered the loss from 1 to 0.75."""
    values = sum_round({"model": math.inf}, {"model": 0.75})
    assert sum(values) == pytest.approx(0.8 * 0.25)
    assert max(map(abs, values)) < 1_000


def test_a_round_is_divided_by_novelty_above_chance_and_a_rise_of_the_loss_is_not():
    """The usual novelty is 0.1, so chance is 0.02."""
    assert sum_round({"scores": {0: 0.6}, "model": 0.5}) == pytest.approx([0.29, 0.04, 0.04, 0.04, 0.04])
    assert sum_round({"model": 1.005}) == [0] * 5


def play_equal_round() -> Block:
    """Return a block with five equal updates, in which the loss falls by 0.5."""
    chain = Chain(trainers=5, params=build_joint_params("bsp"))
    chain.fix_updates()
    chain.assess(model=0.5)
    return chain.commit()


def estimate_changed(
    norm_factor: float = 1, score: float = 0.1, novelty: float = 0.1, **changes: object
) -> list[float]:
    """Return one validator's estimates for a round of equal updates, of which the first is changed."""
    block = play_equal_round()

    def change(own: Measurement) -> Measurement:
        scores = (round(score * 1e6), *own.scores[1:])
        return dataclasses.replace(own, scores=scores, novelties=(round(novelty * 1e6), *own.novelties[1:]))

    header, *other_headers = block.body.headers
    decision, *other_decisions = block.body.decisions
    body = dataclasses.replace(
        block.body,
        headers=(dataclasses.replace(header, norm=round(header.norm * norm_factor)), *other_headers),
        decisions=(dataclasses.replace(decision, **changes), *other_decisions),
    )
    block = change_losses(dataclasses.replace(block, body=body), block.header.validators[0], change)
    return [float(account.values[0]) for _, account in estimate_block(block)]


@pytest.mark.parametrize(("norm_factor", "ratio"), [(2, 1), (10, 1), (0.5, 0.5), (0, 0)])
def test_a_longer_update_earns_no_more_and_a_shorter_one_less(norm_factor: float, ratio: float) -> None:
    first, second, *_ = estimate_changed(norm_factor)
    assert first / second == pytest.approx(ratio, abs=0.01)


@pytest.mark.parametrize(
    ("reason", "score", "novelty", "value"),
    [
        (Reason.LOW_TRUST, 0.1, 0.1, 0),
        (Reason.LOW_TRUST, 0, -0.1, -0.15),
        (Reason.LOW_TRUST, -0.1, 0, -0.15),
        (Reason.LOW_TRUST, -1, -1, -0.5),
        (Reason.ACCEPTED, -0.1, -0.1, 0),
    ],
)
def test_a_distrusted_update_earns_nothing_and_is_charged(
    reason: Reason, score: float, novelty: float, value: float
) -> None:
    """No charge exceeds the fall, and an update that the aggregation rule left out is not charged."""
    values = estimate_changed(score=score, novelty=novelty, reason=reason, weight=0, share=0)
    assert values == pytest.approx([value, 0.1, 0.1, 0.1, 0.1])


def test_clear_harm_is_charged_although_it_is_not_new() -> None:
    assert estimate_changed(score=-0.1, novelty=0) == pytest.approx([-0.12, 0.08, 0.08, 0.08, 0.08])


def test_a_reversed_update_is_harm_if_the_others_agree_although_it_is_near_0() -> None:
    """The median is 0.2 and the deviation 0.02, so the whole score of -0.1 is harm. All sizes add up to 0.92."""
    scores = (-100_000, 180_000, 200_000, 220_000, 220_000)
    block = play_equal_round()
    validator = block.header.validators[0]
    block = change_losses(block, validator, lambda own: dataclasses.replace(own, scores=scores, novelties=(0,) * 5))
    assert [account.values[0] for _, account in estimate_block(block)] == pytest.approx([-0.05 / 0.92, 0, 0, 0, 0])


def test_a_negative_score_within_the_spread_of_the_others_is_no_clear_harm() -> None:
    scores = (-100_000, 50_000, 150_000, 200_000, 100_000)
    block = play_equal_round()
    validator = block.header.validators[0]
    block = change_losses(block, validator, lambda own: dataclasses.replace(own, scores=scores, novelties=(0,) * 5))
    assert [account.values[0] for _, account in estimate_block(block)] == [0] * 5
