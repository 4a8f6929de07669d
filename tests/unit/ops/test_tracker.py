"""The tracker of services follows the ledgers, and ends its run as the training does."""

import sys
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from flobc import RunResult, run
from flobc.adapters.memory_stores import MemoryBlocks, MemoryModels
from flobc.analysis.health import compute_stall_s
from flobc.chain.annotations import Annotations
from flobc.chain.readers.remote_ledgers import LedgerReader
from flobc.cli.main import main
from flobc.errors import TransientError
from flobc.ops.tracker import ChainTracker
from flobc.ports.pulse import Pulse
from flobc.preparation.resolve import resolve
from flobc.protocol.consensus.state import build_initial_state
from flobc.report.tracking import TrackedRun, TrackerError
from tests.support.memory_peers import MemoryLedgerPeer
from tests.support.memory_stores import MemoryStates
from tests.support.recording_mlflow import RecordingMLflow

TASK = "examples.numpy_task:task"


class Ledger(MemoryLedgerPeer):
    pulse: Pulse | None = Pulse()

    def get_pulse(self) -> Pulse:
        if self.pulse is None:
            raise TransientError("No ledger answers.", 1)
        return self.pulse


@dataclass
class Followed:
    """A ledger that gets the blocks of a finished run one by one, and the clock of its trackers."""

    result: RunResult
    directory: Path
    mlflow: RecordingMLflow = field(default_factory=RecordingMLflow)
    now_s: float = 0

    def __post_init__(self) -> None:
        self.genesis = self.result.state.genesis
        self.blocks = MemoryBlocks(build_initial_state(self.genesis).head_digest)
        self.ledger = Ledger(self.genesis, self.blocks, MemoryStates(), MemoryModels())

    def grow(self, height: int) -> None:
        for block in self.result.blocks[self.blocks.height : height]:
            self.blocks.append(block)

    def wait_too_long(self) -> None:
        self.now_s += compute_stall_s(self.genesis.params) + 1

    def start(self, rounds: int | None = None) -> ChainTracker:
        reader = LedgerReader(["ledger"], None, self.genesis, self.ledger, pages=self.ledger)
        tracked = TrackedRun("mlflow", self.genesis, self.directory)
        return ChainTracker(tracked, reader, Annotations(self.genesis.names, rounds=rounds), lambda: self.now_s)

    def describe(self) -> tuple[str, list[int]]:
        tracked = self.mlflow.get_only_run()
        return tracked.status, tracked.list_steps("accepted")


@pytest.fixture(scope="module")
def result() -> RunResult:
    return run(task=TASK, trainers=2, validators=1, rounds=4)


@pytest.fixture
def chain(result: RunResult, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Followed:
    followed = Followed(result, tmp_path)
    monkeypatch.setitem(sys.modules, "mlflow", followed.mlflow)  # type: ignore[arg-type]
    return followed


def test_restarts_and_further_rounds_continue_one_run(chain: Followed) -> None:
    chain.grow(1)
    tracker = chain.start(rounds=2)
    tracker.step()
    tracker.close("stopped")
    assert chain.describe() == ("KILLED", [1])

    chain.grow(2)
    for _ in range(2):  # the second start finds nothing to do
        tracker = chain.start(rounds=2)
        tracker.step()
        tracker.close("stopped")
    assert (*chain.describe(), chain.mlflow.get_only_run().starts) == ("FINISHED", [1, 2], 2)

    chain.grow(4)
    chain.start(rounds=4).step()
    assert chain.describe() == ("FINISHED", [1, 2, 3, 4])
    tracked = chain.mlflow.get_only_run()
    assert tracked.tags["head"] == chain.result.state.head_digest.hex()
    assert tracked.list_steps("validation/loss") == [0, 1, 2, 3]
    assert tracked.list_steps("sites/validator-0/validation_accuracy") == [1, 2, 3, 4]


def test_an_early_stop_finishes_the_run(chain: Followed) -> None:
    chain.grow(3)
    chain.ledger.pulse = Pulse(is_over=True)
    chain.start().step()
    assert chain.describe() == ("FINISHED", [1, 2, 3])


@pytest.mark.parametrize("pulse", [Pulse(age_s=1e6, lacks="a vote"), None], ids=["stalled", "no ledger"])
def test_a_chain_that_stands_still_has_failed_until_its_next_block(chain: Followed, pulse: Pulse | None) -> None:
    chain.grow(1)
    tracker = chain.start()
    tracker.step()
    chain.ledger.pulse = pulse
    tracker.step()
    assert chain.describe() == ("RUNNING", [1])

    chain.wait_too_long()
    tracker.step()
    tracker.step()
    assert (*chain.describe(), chain.mlflow.get_only_run().starts) == ("FAILED", [1], 1)

    chain.ledger.pulse = Pulse()
    chain.grow(2)
    tracker.step()
    assert chain.describe() == ("RUNNING", [1, 2])


def test_a_tracker_that_was_down_gets_the_missing_rounds(chain: Followed) -> None:
    tracker = chain.start()
    tracker.step()
    chain.grow(2)
    chain.mlflow.is_down = True
    with pytest.raises(TrackerError):
        tracker.step()

    chain.mlflow.is_down = False
    tracker.step()
    assert chain.describe() == ("RUNNING", [1, 2])


@pytest.mark.parametrize(
    ("given", "is_published"),
    [
        ({}, False),
        ({"track": ("mlflow",)}, True),
        ({"track": ("mlflow",), "publish_loss": False}, False),
        ({"track": ("mlflow",), "secure_aggregation": True}, False),
    ],
)
def test_a_tracked_system_publishes_its_losses_unless_it_hides_updates(
    given: dict[str, object], is_published: bool
) -> None:
    """PRIV-20."""
    assert resolve({"task": TASK, **given}, purpose="system").settings.params.publish_loss == is_published


@pytest.mark.parametrize(
    ("options", "sentence"),
    [("--track wandb", "pip install wandb"), ("--patience 2 --monitor dice", "use --monitor loss or accuracy")],
)
def test_invalid_options_leave_no_system(
    options: str, sentence: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "wandb", None)
    assert main(["up", "--dir", str(tmp_path), "--task", TASK, *options.split()]) == 2
    assert sentence in capsys.readouterr().err
    assert not (tmp_path / "genesis").exists()
