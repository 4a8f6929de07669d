"""Services with secure aggregation survive the loss of their disks, of each other and of Kafka (MASK-2, MASK-4)."""

import pytest

from flobc.protocol.blocks import Closing
from flobc_trainer import service as trainer
from tests.support.masked_chain import build_masked_params
from tests.support.memory_topics import MemoryBroker
from tests.support.services import ENDLESS_MS, TASK, ServiceSimulation
from tests.support.settings import make_settings
from tests.support.waiting import wait_until


@pytest.fixture
def simulation(tmp_path, monkeypatch):
    """A chain whose rounds never reach a deadline, so it stalls wherever a rule would need one."""
    monkeypatch.setattr(trainer, "REJOIN_MS", 200)
    params = build_masked_params(round_timeout_ms=ENDLESS_MS)
    made = ServiceSimulation(make_settings(task=TASK, trainers=3, validators=4, params=params, chunk_size=4), tmp_path)
    made.pause_at(3)
    made.start()
    made.wait_for_height(3)
    yield made
    made.stop()


def continue_until_a_step(simulation):
    height = simulation.blocks.height
    simulation.pause_at(height + 20)

    def has_step():
        simulation.require_no_error()
        return any(block.header.unmasking is not None for block in simulation.get_blocks()[height:])

    wait_until(has_step, "a block with a sum")
    return simulation.get_blocks()[height:]


def test_a_trainer_without_its_disk_takes_part_under_a_new_key(simulation):
    assert [len(block.accepted) for block in simulation.get_blocks()] == [0, 3, 3]
    key = simulation.identities[0].public_key
    before = simulation.followers[1].state.core.cohort.get_masking_key(key)
    simulation.stop_trainers(0)
    simulation.lose_volume(0)
    simulation.start_trainer(0)
    assert continue_until_a_step(simulation)[0].header.closing is Closing.KEYS
    assert simulation.validators[0][1].state.core.cohort.get_masking_key(key) != before


def test_the_chain_continues_after_kafka_is_lost_and_all_nodes_restart(simulation):
    for index in range(3):
        simulation.stop_trainers(index)
    for index in range(4):
        simulation.stop_validator(index)
    simulation.stop_ledgers()
    simulation.broker = MemoryBroker()
    simulation.open_topics()
    simulation.start()
    assert continue_until_a_step(simulation)[0].header.closing is Closing.KEYS
