"""Trainers and validators read a dataset through the workers of its DataLoader."""

from contextlib import closing
from pathlib import Path

import pytest

from flobc.chain.readers import open_chain
from tests.support.system import whole_system

pytestmark = pytest.mark.slow

TASK = """
from pathlib import Path

import torch
from torch.utils.data import DataLoader, TensorDataset
from flobc import Splits, TorchTask, TrainSettings

def open_part(name):
    rows = torch.randn(64, 4)
    mark = Path({folder!r}, name)
    # As in many scripts for Linux, the loader cannot be pickled.
    return DataLoader(TensorDataset(rows, rows.argmax(1)), 8, num_workers=1, worker_init_fn=lambda _: mark.touch())

def load(source):
    return Splits(*map(open_part, ["train", "validation", "test"]))

task = TorchTask("workers", lambda: torch.nn.Linear(4, 4), load, TrainSettings(batch_size=8))
"""


def test_services_read_with_the_workers_of_a_data_loader(tmp_path: Path, kafka_address: str) -> None:
    file = tmp_path / "code" / "loader_task.py"
    file.parent.mkdir()
    file.write_text(TASK.format(folder=str(tmp_path)))
    options = ["--task", str(file), "--trainers", "1", "--validators", "1", "--rounds", "2"]
    with whole_system(tmp_path / "system", options, ledgers=1, kafka=kafka_address) as system:
        system.wait_for_height(2)
        with closing(open_chain(system.root)) as reader:
            block = reader.block(2)
    assert block is not None
    assert block.body.decisions[0].score > 0  # it is 0 if the validator cannot train
    assert (tmp_path / "train").exists()
    assert (tmp_path / "validation").exists()
