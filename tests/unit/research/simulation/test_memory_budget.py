"""If the updates of a round do not fit into memory, they are read from files chunk by chunk."""

import gc
from pathlib import Path

import pytest

from examples.numpy_task import task
from flobc.adapters.filesystem import stores
from flobc.research.simulation import memory_budget
from tests.support.embedded import build_settings
from tests.support.settings import run_exactly


@pytest.mark.parametrize("payloads", ["encrypted", "open"])
def test_where_updates_are_does_not_change_the_chain(
    payloads: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = build_settings(params={"payloads": payloads})
    expected = run_exactly(settings, task=task).state.head_digest

    monkeypatch.setattr(stores, "_SMALL_BYTES", 0)
    monkeypatch.setattr(stores, "_LARGE_BYTES", 0)
    monkeypatch.setattr(memory_budget.tempfile, "tempdir", str(tmp_path))
    monkeypatch.setattr(memory_budget, "HELD_BYTES", 0)
    result = run_exactly(settings, task=task)
    assert result.state.head_digest == expected
    assert list(tmp_path.glob("flobc-*/payloads/*"))
    assert result.verify().complete

    del result
    gc.collect()
    assert not list(tmp_path.iterdir())


def test_fewer_trainers_train_at_once_if_memory_is_short(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    genesis = run_exactly(build_settings(), task=task).prepared.genesis
    training_bytes = memory_budget.TRAINING_COPIES * 4 * genesis.model.size
    monkeypatch.setattr(memory_budget, "available_cores", lambda: 8)
    for trainings, workers in ((100, 8), (3.5, 3), (0.5, 1)):
        free_bytes = int(trainings * training_bytes)
        monkeypatch.setattr(memory_budget, "measure_free_bytes", lambda free_bytes=free_bytes: free_bytes)
        caplog.clear()
        assert memory_budget.count_workers(genesis) == workers
        assert ("--workers" in caplog.text) == (workers < 8)
