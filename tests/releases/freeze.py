"""Freeze one small sample of everything that a release stores, with what its commands answer about it.

    python tests/releases/freeze.py tests/releases/VERSION.tar.xz

The sample is written by the source in the working directory, and by the ``flobc`` beside the Python that runs this. So
this file also freezes an earlier release, from that release's folder. A sample has what ``files.py`` describes, and:

::

    stored/run/, patients.csv       a run on a table, with three sites      stored/run.flobc.zip    its export
    stored/outcome/                 the folder of its last model            stored/archive/         two parts
    stored/outcome.safetensors      that model as a file                    stored/system/          after flobc down
    stored/coded/, line.py          a run of a task with code, which an attacker joins
    stored/private/                 a run with noise and masks              stored/idle/            two equal updates
    stored/answers.json             what the release answered, by command
"""

import json
import os
import random
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

CHAINS = ("run", "coded", "private", "idle", "system")
_MAKE_FILES = "import pathlib, sys; from tests.releases.files import make_files; make_files(pathlib.Path(sys.argv[1]))"
_TASK = '''"""A linear classifier of two overlapping clouds."""

import numpy as np
from torch import nn

from flobc import Examples, Splits, TorchTask, TrainSettings


def load(source):
    generator = np.random.default_rng(0)
    labels = generator.integers(0, 2, 600)
    features = (generator.normal(size=(600, 4)) + labels[:, None]).astype(np.float32)
    parts = (slice(0, 360), slice(360, 480), slice(480, 600))
    return Splits(*(Examples(features[part], labels[part]) for part in parts))


task = TorchTask("line", lambda: nn.Linear(4, 2), load, TrainSettings(learning_rate=0.1, batch_size=30))
'''
_COMMANDS = (
    "run --dir run --data patients.csv --label outcome --partition-by site --model linear --rounds 2",
    "chain archive run --out archive --payloads",
    "run --dir run --rounds 4",
    "chain archive run --out archive --payloads",
    "chain export run --out run.flobc.zip",
    "model export run --out outcome",
    "model export run --out outcome.safetensors",
    "run --dir coded --task line.py:task --trainers 4 --rounds 4 --attack sign_flip:factor=3@0.25",
    "run --dir private --task line.py:task --trainers 3 --rounds 3 --dp-epsilon 8 --secure-aggregation",
    "run --dir idle --task synthetic:parameters=20 --trainers 4 --rounds 2 --attack zero@0.5 --no-encryption",
    "up --dir system --task synthetic:parameters=200 --trainers 2 --validators 2 --rounds 3 --no-explorer",
    "chain watch system",
    "down --dir system",
)
_QUESTIONS = (
    *(f"{command} {chain}" for chain in CHAINS for command in ("status", "verify", "chain blocks")),
    *(f"chain contribution {chain}" for chain in CHAINS if chain != "private"),
    "model evaluate coded",
    "model evaluate outcome --data patients.csv",
)


def _write_patients(path):
    """Write a table of invented patients."""
    generator = random.Random(0)
    lines = ["site,age,marker,outcome"]
    for index in range(300):
        age = generator.randint(30, 80)
        marker = round(generator.gauss(0, 1), 2)
        outcome = "relapse" if generator.gauss(marker + (age - 55) / 15, 1) > 0 else "none"
        lines.append(f"{('east', 'north', 'south')[index % 3]},{age},{marker},{outcome}")
    path.write_text("\n".join(lines) + "\n")


def _run_commands(folder):
    """Write the files into a new folder."""
    folder.mkdir(parents=True)
    _write_patients(folder / "patients.csv")
    (folder / "line.py").write_text(_TASK)
    environment = os.environ | {"FLOBC_DATA_DIR": str(folder), "PYTHONDONTWRITEBYTECODE": "1"}

    def flobc(command):
        program = Path(sys.executable).with_name("flobc")
        return subprocess.run(
            [program, *command.split()], cwd=folder, env=environment, stdout=subprocess.PIPE, text=True, check=True
        )

    for command in _COMMANDS:
        flobc(command)
    answers = {question: flobc(f"{question} --json").stdout for question in _QUESTIONS}
    (folder / "answers.json").write_text(json.dumps(answers, indent=1))

    # Logs name the folders of the machine, and no release promises to read them.
    for path in (*folder.glob("system/nodes/*/log*"), *folder.glob("system/*/*.log")):
        path.unlink()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        files = Path(scratch, "files")
        subprocess.run([sys.executable, "-c", _MAKE_FILES, files], check=True)
        _run_commands(files / "stored")
        packed = shutil.make_archive(str(files), "xztar", files, owner="root", group="root")
        with Path(sys.argv[1]).open("xb") as sample:  # a sample is never replaced
            sample.write(Path(packed).read_bytes())
