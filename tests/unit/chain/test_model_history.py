"""A ledger keeps snapshots and steps, and can give the newest models from them."""

from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.chain.model_history import SHORTEST_INTERVAL, ModelHistory
from flobc.errors import DataError, TransientError
from flobc.protocol.blocks import Header
from tests.support.dialogue import digest
from tests.support.stepped_chain import SteppedChain, build_ledger_stores


class Ledger:
    def __init__(self, codec: str = "int16") -> None:
        self.chain = SteppedChain(codec)
        self.stores = replace(build_ledger_stores(self.chain.genesis), blocks=self.chain)
        self.restart()

    def restart(self) -> None:
        self.history = ModelHistory(self.chain.genesis, self.stores, self.chain)
        assert self.history.has_first()

    def record(self, header: Header) -> None:
        self.history.add(header)
        self.history.require(header)
        self.history.take_snapshot_if_due(header)

    def play(self, count: int) -> None:
        for _ in range(count):
            self.record(self.chain.grow())

    def require_models(self, count: int) -> None:
        """The newest models follow from the stores alone."""
        sent = list(self.chain.sent)
        for header in self.chain.headers[-count:]:
            np.testing.assert_array_equal(self.history.get(header.model), self.chain.vectors[header.model])
        assert self.chain.sent == sent


@pytest.mark.slow
@pytest.mark.parametrize(("codec", "interval"), [("sparse", 36), ("int16", 16), ("float32", 16)])
def test_only_steps_arrive_and_the_stores_stay_bounded(codec: str, interval: int) -> None:
    """AGG-53."""
    ledger = Ledger(codec)
    assert ledger.history.interval == interval
    for _ in range(4 * interval):
        ledger.play(1)
        assert len(ledger.stores.models._values) <= 3
        assert len(ledger.stores.steps._values) <= 2 * interval
    ledger.require_models(interval)
    assert ledger.chain.sent == ["model"] + ["step"] * 4 * interval
    assert ledger.history.get(ledger.chain.headers[1].model) is None


def test_a_prefetched_step_is_fetched_once_and_stored_only_if_a_block_names_it() -> None:
    ledger = Ledger()
    header = ledger.chain.grow()
    ledger.history.prefetch_step(header.height, header.model_step)
    assert not ledger.stores.steps.has(header.model_step)
    ledger.record(header)
    ledger.history.prefetch_step(header.height + 1, digest("a step that no block names"))
    ledger.play(1)
    assert ledger.chain.sent == ["model", "step", "step"]
    assert len(ledger.stores.steps._values) == 2
    ledger.require_models(2)


@given(st.lists(st.sampled_from(["step"] * 6 + ["empty", "lost step", "restart", "wipe", "full"]), max_size=70))
def test_the_newest_model_is_there_whatever_happens(events: list[str]) -> None:
    ledger = Ledger()
    for event in events:
        header = ledger.chain.grow(is_empty=event == "empty")
        if event == "lost step":
            del ledger.chain.steps[header.model_step]
        elif event == "restart":
            ledger.restart()
        elif event == "wipe":
            ledger.stores.steps.keep_only(frozenset())
        ledger.record(header)
        if event == "full":
            ledger.history.make_room()
        ledger.require_models(1)
        assert len(ledger.stores.index.list_entries()) <= 2 * SHORTEST_INTERVAL + 1


def test_a_damaged_step_is_found_at_the_start_and_replaced_by_the_model(caplog: pytest.LogCaptureFixture) -> None:
    ledger = Ledger()
    ledger.play(3)
    first, second = (header.model_step for header in ledger.chain.headers[1:3])
    ledger.stores.steps.put(first, ledger.chain.steps[second])
    with pytest.raises(DataError, match="do not give the model of block 1"):
        ledger.history.get(ledger.chain.headers[1].model)
    ledger.restart()
    ledger.play(1)
    assert "do not give the model of block 4" in caplog.text
    assert ledger.chain.sent[-2:] == ["step", "model"]
    ledger.require_models(1)


def test_a_block_waits_while_no_validator_has_its_step_or_its_model() -> None:
    ledger = Ledger()
    header = ledger.chain.grow()
    ledger.chain.steps.clear()
    ledger.chain.vectors.clear()
    with pytest.raises(TransientError, match="no validator has model"):
        ledger.record(header)


def test_the_optimisers_state_comes_with_snapshots_or_for_the_newest_blocks_on_request() -> None:
    """AGG-52."""
    ledger = Ledger("sparse")
    ledger.play(4)
    old, _, before, newest = (header.optimizer.residual for header in ledger.chain.headers[1:])
    assert [ledger.history.get(each) is not None for each in (old, before, newest)] == [False, True, True]
    assert ledger.history.get(digest("anything else")) is None
    ledger.history.add_optimizer_state(ledger.chain.headers[-1])
    assert ledger.stores.models.has(newest)


def test_a_full_store_ends_with_one_snapshot_of_the_newest_model() -> None:
    ledger = Ledger()
    ledger.play(20)
    ledger.history.make_room()
    assert set(ledger.stores.models._values) == {ledger.chain.genesis.initial_model, ledger.chain.headers[-1].model}
    assert not ledger.stores.steps._values
    assert ledger.history.interval == SHORTEST_INTERVAL // 2
    ledger.play(3)
    assert ledger.chain.sent.count("model") == 1


def test_a_step_that_all_validators_have_damaged_is_replaced_by_the_model(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise DataError("All answers are wrong.")

    ledger = Ledger()
    monkeypatch.setattr(ledger.chain, "get_step", refuse)
    ledger.play(1)
    assert ledger.chain.sent == ["model", "model"]
    ledger.require_models(1)


def test_a_model_is_gone_if_its_steps_are_deleted_while_it_is_computed(monkeypatch: pytest.MonkeyPatch) -> None:
    ledger = Ledger()
    ledger.play(5)
    steps, get = ledger.stores.steps, ledger.stores.steps.get

    def get_and_prune(name: bytes) -> bytes | None:
        step = get(name)
        steps.keep_only(frozenset())
        return step

    monkeypatch.setattr(steps, "get", get_and_prune)
    assert ledger.history.get(ledger.chain.headers[2].model) is None
