"""The examples that ``flobc init --example`` writes."""

import shutil
from dataclasses import dataclass
from pathlib import Path

from flobc.config.directories import PACKAGE_DATA
from flobc.errors import UsageError
from flobc.text.did_you_mean import suggest

FOLDER = PACKAGE_DATA / "examples"


@dataclass(frozen=True)
class Example:
    """What an example shows, its files and folders in ``FOLDER``, and the first command to run in a copy of it."""

    about: str
    sources: tuple[str, ...]
    command: str


def _build_task(about: str, file: str) -> Example:
    return Example(about, (file,), f"flobc run {file}")


def _build_tutorial(page: str, *sources: str) -> Example:
    return Example(f"the files for the tutorial {page}", ("tutorial_data.py", *sources), f"flobc docs {page}")


# A name is also the default folder. A folder named torch would look like an installed package to Python.
EXAMPLES = {
    "numpy-task": _build_task("a task that needs no extra", "numpy_task.py"),
    "torch-task": _build_task("the smallest task with a torch module", "torch_task.py"),
    "lightning-script": Example(
        "a Lightning script", ("lightning_script.py",), "flobc run 'script:lightning_script.py {index} {count}'"
    ),
    "keras-script": Example(
        "a Keras script", ("keras_script.py",), "KERAS_BACKEND=torch flobc run 'script:keras_script.py {index} {count}'"
    ),
    "language-model": _build_task("adapters for a model of the size of GPT-2", "language_model.py"),
    "pretrained-resnet": Example(
        "an experiment that fine-tunes a ResNet-18",
        ("pretrained_resnet.py", "pretrained_resnet.yaml"),
        "flobc experiment pretrained_resnet.yaml",
    ),
    "minilm-lora": Example("a task for Kubernetes, with three parties", ("minilm-lora",), "flobc docs task-image"),
    "script": Example(
        "a training script, also for torchrun",
        ("script",),
        "flobc run 'script:train.py --site {index} --sites {count}'",
    ),
    "flower": Example("a Flower app", ("flower",), "flobc run flower:digits-app"),
    "first-notebook": Example("the first steps from Python", ("notebook.ipynb",), "jupyter lab notebook.ipynb"),
    "scenarios": Example("slow networks, faults and attackers", ("scenarios",), "flobc run --scenario stragglers.yaml"),
    "plugins": Example("published methods as plug-ins", ("plugins",), "flobc docs plugins"),
    "experiments": Example("the shipped experiments, to edit", ("experiments",), "flobc docs experiments"),
    "load": Example("plans for load tests", ("load",), "flobc ops load-test quick.yaml --out quick"),
    "hospitals": _build_tutorial("hospitals"),
    "federation": _build_tutorial("federation", "study"),
    "texts": _build_tutorial("texts"),
    "images": _build_tutorial("images"),
    "segmentation": _build_tutorial("segmentation", "segmentation"),
}


def get_example(name: str) -> Example:
    """Return the example with this name.

    Raises:
        UsageError: If there is no such example, or this installation has none.
    """
    if name not in EXAMPLES:
        raise UsageError(f"There is no example {name!r}{suggest(name, EXAMPLES)} See: flobc list examples")
    if not FOLDER.is_dir():
        raise UsageError("This installation has no examples; run the command outside of FLoBC's container images.")
    return EXAMPLES[name]


def write_example(example: Example, folder: Path) -> None:
    """Copy an example's files and the contents of its folders, without their permissions, which may be read-only."""
    for name in example.sources:
        source = FOLDER / name
        files = {Path(name): source}
        if source.is_dir():
            files = {file.relative_to(source): file for file in source.rglob("*")}

        for relative, file in files.items():
            if not file.is_dir() and file.suffix != ".pyc":
                (folder / relative).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(file, folder / relative)
