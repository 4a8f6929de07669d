"""What a running node promises beyond its role: order, patience, and finite numbers."""

import dataclasses

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.adapters.memory_stores import MemorySeals
from flobc.learning.task_api.task import Evaluation
from flobc.node.learning_engine import to_micros
from flobc.protocol.messages import Ready, Seal, decode_record
from flobc.protocol.score_by_loss_or_accuracy import LOSS_LIMIT
from tests.support.crashes import Killed
from tests.support.embedded import Simulation, build_settings


class BrokenSeals(MemorySeals):
    """A disk that takes no seal."""

    def save(self, seal: Seal) -> None:
        raise Killed


class WatchedSeals(MemorySeals):
    """Notes how long the log was whenever a seal was saved."""

    def __init__(self, simulation: Simulation) -> None:
        super().__init__()
        self.simulation = simulation
        self.saved: list[tuple[Seal, int]] = []

    def save(self, seal: Seal) -> None:
        super().save(seal)
        self.saved.append((seal, len(self.simulation.stores.log)))


def read_log(simulation: Simulation) -> list[object]:
    return [decode_record(data) for data in simulation.stores.log.read()]


def test_a_seal_that_cannot_be_saved_is_not_published() -> None:
    """ROUND-15: persist, then publish."""
    simulation = Simulation(build_settings("bsp", rounds=1))
    simulation.stores = dataclasses.replace(simulation.stores, seals=BrokenSeals())
    with pytest.raises(Killed):
        simulation.run()
    records = read_log(simulation)
    assert any(isinstance(record, Ready) for record in records)
    assert not any(isinstance(record, Seal) for record in records)


def test_each_seal_is_saved_once_and_before_it_is_in_the_log() -> None:
    """ROUND-15: one seal per validator and height, ever."""
    simulation = Simulation(build_settings("bsp"))
    watched = WatchedSeals(simulation)
    simulation.stores = dataclasses.replace(simulation.stores, seals=watched)
    simulation.run()
    identities = [(seal.validator, seal.height) for seal, _ in watched.saved]
    assert len(identities) == len(set(identities))
    positions = {record: index for index, record in enumerate(read_log(simulation)) if isinstance(record, Seal)}
    assert positions
    for seal, length in watched.saved:
        assert positions.get(seal, length) >= length


LOSSES = st.floats(allow_nan=True, allow_infinity=True)


@given(LOSSES, LOSSES)
def test_micros_are_integers_in_range_whatever_a_task_returns(loss: float, accuracy: float) -> None:
    """ROUND-6: a loss that is not finite counts as the largest, never as an error."""
    found_loss, found_accuracy = to_micros(Evaluation(loss, accuracy, 1))
    assert type(found_loss) is int
    assert type(found_accuracy) is int
    assert -LOSS_LIMIT <= found_loss <= LOSS_LIMIT
    assert -(2**63) <= found_accuracy < 2**63
    if not np.isfinite(loss):
        assert found_loss == LOSS_LIMIT
    elif abs(loss) < 1e12:
        assert found_loss == pytest.approx(loss * 1e6, abs=1)
