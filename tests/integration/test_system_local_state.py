"""A trainer service keeps its local state, which holds a task's local layers or a Flower client's ``context.state``."""

from pathlib import Path

import pytest

from flobc.adapters.filesystem.local_states import FileLocalStates
from tests.support.system import whole_system

pytestmark = pytest.mark.slow

OPTIONS = ("--task", "tests.support.remembering_task:task", "--trainers", "1", "--validators", "1")
BLOCKS = 3
"""One block may come from an update of the killed process, and another may be on its way to the ledger."""


def test_a_killed_trainer_continues_with_its_state_and_counts_each_round_once(
    tmp_path: Path, kafka_address: str
) -> None:
    """Every block needs the only trainer, so its state must have every round."""
    with whole_system(tmp_path / "chain", OPTIONS, ledgers=1, kafka=kafka_address) as system, system.moving():
        processes = []
        for number in range(3):
            if number:
                system.restart()
            processes.append(system.get_process("trainer-0").pid)
            system.wait_for_blocks(BLOCKS)
            system.kill("trainer-0")
        height = system.read_height()
    (directory,) = (system.root / "nodes" / "trainer-0" / "local").iterdir()
    trainings = [line.split() for line in FileLocalStates(directory).read(0, height + BLOCKS).splitlines()]
    assert list(dict.fromkeys(int(process) for process, _ in trainings)) == processes
    assert [int(number) for _, number in trainings] == list(range(1, len(trainings) + 1))
    assert len(trainings) >= height
