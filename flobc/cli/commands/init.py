"""``flobc init``: write a small project with a task to edit, or an example."""

import re
import shlex
from pathlib import Path

from flobc.cli.click_extensions import argument, command, option
from flobc.cli.examples import get_example, write_example
from flobc.cli.output import Console
from flobc.cli.run_directories import require_unused
from flobc.config.value_types import path, text
from flobc.errors import UsageError
from flobc.learning.data.party_files import new_directory

_TASK = '''"""The model and the data of {name}. Change both; everything else is up to FLoBC.

    flobc run task.py
"""

import numpy as np
from torch import nn

from flobc import DataSource, Examples, Splits, TorchTask, TrainSettings, split_three_ways


def build_model() -> nn.Module:
    """Return a new model. Any torch module works."""
    return nn.Sequential(nn.Linear(2, 32), nn.ReLU(), nn.Linear(32, 2))


def load(source: DataSource) -> Splits:
    """Return the data for training, validation and test. Here, it is generated: two rings of points.

    To read your own files, look in ``source.directory``, which --data-dir sets.
    """
    rng = np.random.default_rng(source.seed)
    labels = np.arange(600) % 2
    angles = rng.uniform(0, 2 * np.pi, len(labels))
    radii = 1 + labels + 0.1 * rng.standard_normal(len(labels))
    points = np.stack([radii * np.cos(angles), radii * np.sin(angles)], axis=1).astype(np.float32)
    return split_three_ways(Examples(points, labels), validation=120, test=120)


settings = TrainSettings(optimizer="adam", learning_rate=0.01, batch_size=16, epochs=5)
task = TorchTask("{name}", build_model, load, settings)
'''
_TEST = '''"""Run with: python -m pytest"""

import flobc
from task import task


def test_a_federation_learns_the_task():
    result = flobc.run(task=task, trainers=3, validators=4, rounds=3)
    assert result.test_accuracy > 0.9
'''
_README = """# {name}

`task.py` defines the model and the data. To train it with six trainers and four validators on this machine:

```
pip install -r requirements.txt
flobc run task.py
```

The task needs FLoBC's extra `torch`. If it is missing, `flobc run` prints the command that installs it.

`python -m pytest` trains for three rounds and checks the accuracy.

Next steps: `flobc run task.py --partition dirichlet:0.5` gives each trainer another mix of labels.
`flobc up --task task.py --dir chain` starts each node as a separate service.
"""
_FILES = {
    "task.py": _TASK,
    "test_task.py": _TEST,
    "README.md": _README,
    "requirements.txt": "pytest\n",
    "pytest.ini": "[pytest]\npythonpath = .\n",
}


@command(example="init heart && cd heart && flobc run task.py")
@argument("folder", path("FOLDER"), required=False)
@option("--example", text("the name of an example", metavar="NAME"), "write this example; see: flobc list examples")
def init(folder: Path | None, example: str | None, console: Console) -> None:
    """Write a small project with a task to edit, or an example, into the new FOLDER.

    With --example, the default FOLDER is the example's name.
    """
    if example is not None:
        folder = folder or Path(example)
        next_step = _write_example(example, folder)
    elif folder is not None:
        next_step = _write_project(folder)
    else:
        raise UsageError("flobc init needs FOLDER or --example; see: flobc init --help")

    files = sorted(str(file.relative_to(folder)) for file in folder.rglob("*") if file.is_file())
    hint = f"Continue with: cd {shlex.quote(str(folder))} && {next_step}"
    console.answer({"directory": str(folder), "files": files}, str(folder), hint=hint)


def _write_example(name: str, folder: Path) -> str:
    """Write an example, and return what to do next."""
    example = get_example(name)
    require_unused(folder)
    with new_directory(folder) as partial:
        write_example(example, partial)
    return example.command


def _write_project(folder: Path) -> str:
    """Write a new project, and return what to do next."""
    require_unused(folder)
    if not re.fullmatch(r"[A-Za-z0-9][A-Za-z0-9_. -]*", folder.name):
        raise UsageError(f"{folder.name!r} cannot be a project's name; use letters, digits, - and _.")
    with new_directory(folder) as partial:
        for name, content in _FILES.items():
            (partial / name).write_text(content.replace("{name}", folder.name), encoding="utf-8")
    return "flobc run task.py   Then edit task.py."
