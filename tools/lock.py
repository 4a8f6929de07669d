"""Resolve the dependencies in pyproject.toml and write the lock files in requirements/.

There is one resolution, with hashes, for every supported platform and Python. It is split into three files, because
their packages are installed in different ways:

    uv.txt      the installer, fetched by pip
    torch.txt   the ordinary torch and torchvision wheels, and the GPU libraries that only they need
    lock.txt    everything else. The set-up and the images install only some extras, and use this file as a constraint.

`flower.txt` is a second resolution, with flwr and without the development tools. It lists only the packages that the
first resolution lacks or has in another version, because `.venv-flower` takes all others from `.venv`.

Usage: python tools/lock.py [--upgrade]
"""

import re
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterable
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
REQUIREMENTS = ROOT / "requirements"
FILES = ("uv.txt", "lock.txt", "torch.txt")
FLOWER_FILE = "flower.txt"
FLOWER_EXTRAS = ("data", "flower", "services")
ONLY_FOR_TORCH = ("torch==", "torchvision==", "triton", "nvidia-", "cuda-")
HEADER = "# Written by `make lock` from pyproject.toml; do not edit by hand.\n"
_REQUIREMENT = re.compile(r"(?m)^\w.*\n(?: .*\n)*")
"""A line such as ``numpy==2.4.6``, and the indented lines with its hashes."""


def resolve(extras: Iterable[str], preferred: str) -> list[str]:
    """Resolve FLoBC with these extras.

    Args:
        extras: Names of extras in pyproject.toml.
        preferred: The text of lock files whose versions stay where possible.

    Returns:
        The text of each pinned requirement, with its hashes.
    """
    command = ["uv", "pip", "compile", "--quiet", "--universal", "--python-version", "3.14"]
    command += ["--generate-hashes", "--no-header", "--no-annotate"]
    command += [f"--extra={extra}" for extra in extras]

    with tempfile.TemporaryDirectory() as directory:
        # uv prefers the versions that it finds in its output file.
        output = Path(directory) / "resolution.txt"
        output.write_text(preferred)
        subprocess.run([*command, "--output-file", output, ROOT / "pyproject.toml"], check=True)
        return _REQUIREMENT.findall(output.read_text())


def list_extras() -> list[str]:
    """Return all extras but ``flower``: flwr needs an older protobuf than the development tools."""
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    return [extra for extra in project["optional-dependencies"] if extra != "flower"]


def choose_file(requirement: str) -> str:
    """Return the name of the lock file that must contain a requirement."""
    if requirement.startswith("uv=="):
        return "uv.txt"
    if requirement.startswith(ONLY_FOR_TORCH):
        return "torch.txt"
    return "lock.txt"


def split(resolution: list[str]) -> dict[str, list[str]]:
    """Return the requirements of each lock file, by the file's name."""
    return {name: [each for each in resolution if choose_file(each) == name] for name in FILES}


def read_locks(*names: str) -> str:
    """Return the text of those lock files that exist."""
    paths = [REQUIREMENTS / name for name in names]
    return "".join(path.read_text() for path in paths if path.exists())


def main(arguments: list[str]) -> None:
    """Rewrite the lock files. Without ``--upgrade``, their versions stay where possible."""
    is_upgrade = "--upgrade" in arguments
    previous = "" if is_upgrade else read_locks(*FILES)
    previous_flower = "" if is_upgrade else read_locks(FLOWER_FILE)

    resolution = resolve(list_extras(), previous)
    files = split(resolution)

    with_flower = resolve(FLOWER_EXTRAS, "".join(resolution) + previous_flower)
    pins = {requirement.split()[0] for requirement in resolution}
    files[FLOWER_FILE] = [requirement for requirement in with_flower if requirement.split()[0] not in pins]

    REQUIREMENTS.mkdir(exist_ok=True)
    for name, requirements in files.items():
        (REQUIREMENTS / name).write_text(HEADER + "".join(requirements))
        print(f"{name}: {len(requirements)} packages")


if __name__ == "__main__":
    main(sys.argv[1:])
