"""A simulated round costs in proportion to its trainers, and no shortcut changes the chain."""

import sys
from collections import Counter
from types import FrameType
from typing import Any

import pytest

from examples.numpy_task import task as numpy_task
from flobc import run
from flobc.chain.round_observers import Observer, RoundReport
from flobc.node.aggregation import UpdateEngine
from flobc.node.received_updates import ReceivedUpdates
from flobc.node.validator_jobs import LocalScorer
from flobc.research.simulation import engine
from tests.support.simulations import simulate_text

FEW = 20


class LineCounter(Observer):
    """Counts by function the lines of FLoBC that the loop's thread runs in the second round, outside of jobs."""

    def __init__(self) -> None:
        self.lines: Counter[str] = Counter()
        self._previous = sys.gettrace()
        self._job: FrameType | None = None

    def on_round(self, report: RoundReport) -> None:
        sys.settrace(self._trace if report.block.height == 1 else self._previous)

    def _trace(self, frame: FrameType, event: str, _: object) -> Any:
        name = frame.f_code.co_qualname
        if name == "VirtualScheduler._do":  # whether a job runs on this thread depends on the machine's speed
            self._job = None if event == "return" else frame
        elif self._job is not None or not frame.f_globals.get("__name__", "").startswith("flobc."):
            return None
        else:
            self.lines[name] += 1
        return self._trace


def count_lines(trainers: int, sync: str, *, has_network: bool) -> Counter[str]:
    counter = LineCounter()
    if has_network:
        # Chance decides how many updates the round gets. With this seed, their number grows like that of the trainers.
        settings = f"trainers: {trainers}, validators: 4, rounds: 2, sync: {sync}, seed: 1"
        simulate_text(f"run: {{{settings}}}", observer=counter)
    else:
        run(task=numpy_task, trainers=trainers, rounds=2, sync=sync, workers=1, observer=counter)
    return counter.lines


@pytest.mark.slow
@pytest.mark.parametrize(("sync", "has_network"), [("bsp", False), ("bap", True)])
def test_no_function_grows_faster_than_the_number_of_trainers(sync: str, has_network: bool) -> None:
    """With four times the trainers, a scan of all trainers at each update would run 16 times the lines."""
    few = count_lines(FEW, sync, has_network=has_network)
    many = count_lines(4 * FEW, sync, has_network=has_network)
    assert 2 * few.total() < many.total() <= 4 * few.total()
    shortest_scan = (4 * FEW) ** 2 // 2
    assert {name: (few[name], lines) for name, lines in many.items() if lines > max(shortest_scan, 6 * few[name])} == {}


@pytest.mark.slow
def test_shortcuts_save_work_and_give_the_same_chain(monkeypatch: pytest.MonkeyPatch) -> None:
    """ROUND-8, JOINT-3: only attackers' updates are checked, updates are decoded for all validators, and share jobs."""
    calls: list[str] = []

    def count_calls(owner: type, name: str) -> None:
        method = getattr(owner, name)

        def counted(*arguments: object) -> object:
            calls.append(name)
            return method(*arguments)

        monkeypatch.setattr(owner, name, counted)

    def run_chain() -> tuple[bytes, Counter[str]]:
        calls.clear()
        result = run(task=numpy_task, trainers=70, rounds=2, attack="sign_flip@0.1")
        counts = Counter(calls)
        assert result.verify(full=True).complete
        return result.state.head_digest, counts

    count_calls(UpdateEngine, "check")
    count_calls(UpdateEngine, "open_updates")
    count_calls(LocalScorer, "score")
    head, fewer = run_chain()

    monkeypatch.setattr(ReceivedUpdates, "remember_faultless", lambda *_: None)
    monkeypatch.setattr(engine, "DECODED_BYTES", 0)
    monkeypatch.setattr(engine, "can_check_together", lambda _: False)
    plain_head, more = run_chain()

    assert head == plain_head
    assert (fewer["check"], more["check"]) == (2 * 7, 2 * 70)
    assert fewer["open_updates"] < more["open_updates"]
    assert fewer["score"] < more["score"]
