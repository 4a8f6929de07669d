"""Execute the commands of a tutorial as its page shows them. The tests use this too."""

import os
import re
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


@dataclass(frozen=True)
class Outcome:
    """A command that has succeeded, the folder in which it ran, and what it used, including its children."""

    command: str
    folder: Path
    output: str
    cpu_s: float
    peak_mib: float


def list_commands(name: str) -> list[str]:
    """Return the commands in the blocks of a tutorial that are marked ``sh``."""
    page = (ROOT / "docs" / "tutorials" / f"{name}.md").read_text(encoding="utf-8")
    blocks = re.findall(r"(?ms)^```sh\n(.*?)^```", page)
    return [line for block in blocks for line in block.replace("\\\n", "").splitlines()]


def install_torch_for_monai() -> str:
    """Return a PYTHONPATH with the older torch that the segmentation tutorial asks for."""
    page = (ROOT / "docs" / "tutorials" / "segmentation.md").read_text(encoding="utf-8")
    [requirement] = re.findall(r"pip install .*'(torch<[\d.]+)'", page)
    folder = ROOT / "build" / "torch-for-monai"
    command = [
        sys.executable,
        "-m",
        "uv",
        "pip",
        "install",
        "--quiet",
        "--no-deps",
        "--target",
        str(folder),
        requirement,
    ]
    subprocess.run(command, check=True)
    if not (folder / "nvidia").is_symlink():  # torch looks for CUDA's libraries beside its own folder
        (folder / "nvidia").symlink_to(Path(sysconfig.get_path("purelib"), "nvidia"))
    return str(folder)


def execute(command: str, folder: Path) -> Outcome:
    """Execute a shell command, with this Python's programs and this checkout.

    Raises:
        RuntimeError: If the command fails.
    """
    first = {"PATH": Path(sys.executable).parent, "PYTHONPATH": ROOT}
    paths = {name: os.pathsep.join(filter(None, [str(path), os.environ.get(name)])) for name, path in first.items()}

    with tempfile.TemporaryFile("w+") as file:
        process = subprocess.Popen(command, shell=True, cwd=folder, env=os.environ | paths, stdout=file, stderr=file)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        file.seek(0)
        output = file.read()

    if process.returncode:
        raise RuntimeError(f"{command} ended with exit code {process.returncode}:\n{output}")
    return Outcome(command, folder, output, usage.ru_utime + usage.ru_stime, usage.ru_maxrss / 1024)


def follow(commands: list[str], folder: Path, execute: Callable[[str, Path], Outcome] = execute) -> list[Outcome]:
    """Execute commands in an empty folder.

    Raises:
        RuntimeError: If one fails.
    """
    outcomes = []
    for command in commands:
        if command.startswith("cd "):
            folder /= command.removeprefix("cd ")
        else:
            outcomes.append(execute(command, folder))
    return outcomes


def find_outcome(outcomes: list[Outcome], beginning: str) -> Outcome:
    """Return the first command that begins with these words."""
    return next(outcome for outcome in outcomes if outcome.command.startswith(beginning))


def read_metric(outcome: Outcome, name: str) -> float:
    """Return the value of a line such as ``test accuracy 0.9``."""
    [value] = re.findall(rf"(?m)^test {name} +([\d.]+)$", outcome.output)
    return float(value)
