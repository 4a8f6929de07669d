"""Every decided update counts once in a summary: as accepted, rejected or unused."""

from dataclasses import replace

from flobc.chain.summary import TrainerTotals, summarize_block
from flobc.protocol.blocks import Block, Reason
from flobc.protocol.messages import Treatment
from flobc.protocol.trust import WEIGHT_ONE
from flobc.report.writer import build_rows_csv
from tests.support.dialogue import Chain

CHANGES = (
    {"share": WEIGHT_ONE, "staleness": 2},
    {"share": 0, "weight": 0, "reason": Reason.LOW_TRUST},
    {"share": 0, "treatment": Treatment.LEFT_OUT},
    {"share": 0, "weight": 0, "reason": Reason.SUPERSEDED},
)
KEYS = [bytes([index]) * 32 for index in range(len(CHANGES))]


def build_mixed_block(chain: Chain) -> Block:
    chain.play_round()
    block = chain.state.head
    decisions = [replace(block.accepted[0], trainer=key, **changes) for key, changes in zip(KEYS, CHANGES, strict=True)]
    return replace(block, body=replace(block.body, decisions=tuple(decisions)))


def test_a_block_counts_each_update_once() -> None:
    chain = Chain()
    row = summarize_block(chain.genesis, build_mixed_block(chain), 70, {"loss": 0.5, "r2": 0.25}).to_row()
    assert (row["accepted"], row["rejected"], row["unused"]) == (1, {"low_trust": 1}, 2)
    assert (row["mean_staleness"], row["max_staleness"], row["log_bytes"]) == (2, 2, 70)
    assert (row["test_loss"], row["test_r2"], row["test_accuracy"]) == (0.5, 0.25, None)


def test_a_trainer_has_its_totals_and_its_last_outcome() -> None:
    chain = Chain()
    mixed = build_mixed_block(chain)
    totals = TrainerTotals([chain.state.head, mixed])
    trainers = totals.summarize(replace(chain.state, head=mixed), [*KEYS, b"absent"])
    assert [item.last_outcome for item in trainers] == ["accepted", "low_trust", "left_out", "superseded", "none"]
    assert [(item.accepted, item.rejected) for item in trainers] == [(1, 0), (0, 1), (0, 0), (0, 0), (0, 0)]
    assert (trainers[0].mean_weight, trainers[0].last_weight) == (0.5, 1.0)
    assert list(totals.summarize_admitted(chain.state, [b"absent", chain.trainers[0].public_key])) == [1]


def test_counts_by_reason_become_columns() -> None:
    rows = [{"height": 1, "rejected": {}}, {"height": 2, "rejected": {"fault": 3}, "test_r2": 0.5}]
    assert build_rows_csv(rows) == "\ufeffheight,test_r2,rejected_fault\n1,,0\n2,0.5,3\n"
