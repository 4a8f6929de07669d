"""One chain on an emulated Arm, on the stand-in for a GPU, and with the lowest versions of libraries."""

import json
import os
import subprocess
import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.chain.readers import open_chain
from flobc.ops.local import system as local_system
from flobc.ops.local.launcher import ONE_THREAD
from tests.support.machines import ARM_PYTHON, LOWEST_PYTHON, build_cuda_stand_in
from tests.support.system import WholeSystem, running

pytestmark = pytest.mark.machines

EMULATED_S = 1200
"""Under qemu, a validator needs minutes to import torch and to compile its kernels."""
TRANSFORMER = """
import math

import numpy as np
import torch
from torch import nn

import flobc

class Model(nn.Module):
    def __init__(self):
        super().__init__()
        self.words = nn.Embedding(20, 16)
        angles = torch.arange(512)[:, None] * torch.exp(torch.arange(0, 16, 2) * (-math.log(1e4) / 16))
        self.register_buffer("positions", torch.cat([angles.sin(), angles.cos()], 1))
        self.layer = nn.TransformerEncoderLayer(16, 2, 32, batch_first=True)
        self.head = nn.Linear(16, 2)

    def forward(self, words):
        return self.head(self.layer(self.words(words) + self.positions[:4])[:, 0])

def load(source):
    words = np.random.default_rng(0).integers(0, 20, (400, 4))
    return flobc.split_three_ways(flobc.Examples(words, words[:, 0] % 2), validation=80, test=80)

task = flobc.TorchTask("words", Model, load, flobc.TrainSettings(optimizer="adam", learning_rate=0.01))
"""
WORDS = ["[PAD]", "[UNK]", "[CLS]", "[SEP]", "[MASK]", *"abcdefghijkl"]
JOIN = """
import pathlib
from flobc.chain.run_directory import load_genesis
from flobc.learning.task_api.task import DataSource
from flobc.learning.tasks.registry import get_agreed_workload
from flobc.preparation.genesis_builder import validate_same_model

genesis = load_genesis(pathlib.Path("run"))
task = get_agreed_workload(genesis.task, genesis.code)
task.describe_with(DataSource(directory=pathlib.Path.cwd()))
validate_same_model(task, genesis)
"""


def run_python(python: Path | str, folder: Path, *words: object) -> str:
    command = [python, *map(str, words)]
    done = subprocess.run(command, cwd=folder, env=os.environ | ONE_THREAD, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def run_flobc(python: Path | str, folder: Path, *words: object) -> str:
    return run_python(python, folder, "-m", "flobc.cli.main", *words)


def test_an_arm_validator_and_a_gpu_trainer_train_a_transformer(
    tmp_path: Path, kafka_address: str, monkeypatch
) -> None:
    """Each of the two validators is needed for a block. The one on Arm is not given the first model."""
    task = tmp_path / "code" / "words.py"
    task.parent.mkdir()
    task.write_text(TRANSFORMER)
    stand_in = build_cuda_stand_in(tmp_path) | {"FLOBC_DEVICE": "cuda"}
    start_together = local_system.start_together

    def start_on_other_machines(launches, genesis) -> None:
        by_name = {launch.process.name: launch for launch in launches}
        if arm := by_name.pop("validator-1", None):
            environment = {name: value for name, value in arm.environment.items() if name != "FLOBC_INITIAL_MODEL"}
            arm.process.start([str(ARM_PYTHON), *arm.command[1:]], ONE_THREAD | environment)
        if gpu := by_name.pop("trainer-0", None):
            replace(gpu, environment={**gpu.environment, **stand_in}).start_alone()
        start_together(list(by_name.values()), genesis)

    options = ["--task", str(task), "--trainers", "2", "--validators", "2", "--rounds", "3", "--round-timeout", "20min"]
    system = WholeSystem(tmp_path / "system", options, ledgers=1, kafka=kafka_address)
    monkeypatch.setenv("FLOBC_TEST_COLD", "1")
    monkeypatch.setattr(local_system, "start_together", start_on_other_machines)
    monkeypatch.setattr(local_system, "START_S", EMULATED_S)
    with running(system, system.up):
        system.wait_for_height(3, EMULATED_S)
        with closing(open_chain(system.root)) as reader:
            blocks = [reader.require_block(height) for height in (1, 2, 3)]
        assert "libcuda" in Path(f"/proc/{system.get_process('trainer-0').pid}/maps").read_text()
        run_flobc(sys.executable, tmp_path, "chain", "export", system.root, "--readable", "--out", "chain.flobc.zip")

    assert [(len(block.certificate), len(block.body.decisions)) for block in blocks] == [(2, 2)] * 3
    assert blocks[-1].header.loss < blocks[0].header.loss
    for python in (sys.executable, ARM_PYTHON):
        report = json.loads(run_flobc(python, tmp_path, "verify", "chain.flobc.zip", "--full", "--json"))
        assert report["recomputed"] == [1, 2, 3]

    run_flobc(ARM_PYTHON, tmp_path, "model", "export", "chain.flobc.zip", "--task", task, "--out", "model")
    run_flobc(sys.executable, tmp_path, "verify", "model")


@pytest.mark.parametrize(
    "pythons", [(LOWEST_PYTHON, sys.executable), (sys.executable, LOWEST_PYTHON)], ids=["up", "down"]
)
def test_a_lora_chain_outlives_the_versions_of_its_libraries(tmp_path: Path, pythons: tuple[Path, Path]) -> None:
    transformers = pytest.importorskip("transformers")
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    transformers.BertModel(transformers.BertConfig(vocab_size=len(WORDS), **sizes)).save_pretrained(tmp_path / "bert")
    transformers.BertTokenizer(vocab={word: number for number, word in enumerate(WORDS)}).save_pretrained(
        tmp_path / "bert"
    )
    rows = [f"{first} {second},{first < 'g'}\n" for first in WORDS[5:] for second in WORDS[5:]]
    (tmp_path / "texts.csv").write_text("text,early\n" + "".join(rows))

    maker, other = pythons
    task = ("--data", "texts.csv", "--label", "early", "--text", "text", "--model", "./bert")
    options = (*task, "--dir", "run", "--trainers", 2, "--validators", 1, "--workers", 1, "--steps", 2)
    run_flobc(maker, tmp_path, "run", *options, "--rounds", 1)

    run_python(other, tmp_path, "-c", JOIN)
    run_flobc(other, tmp_path, "run", *options, "--rounds", 2)
    run_flobc(other, tmp_path, "model", "export", "run", "--out", "model")
    assert json.loads(run_flobc(maker, tmp_path, "verify", "model", "--json"))["height"] == 2
