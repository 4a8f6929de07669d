"""Create `.venv-lowest`, with the lowest version of each dependency that pyproject.toml allows.

Only the development tools, such as pytest, come from the environment that runs this script.

Usage: .venv/bin/python -m tools.setup_lowest
"""

import sys
import tomllib
from collections.abc import Iterable
from pathlib import Path

from tools.setup import READY, ROOT, StepError, build_uv_environment, run_step
from tools.setup_flower import share_packages

DIRECTORY = ROOT / ".venv-lowest"
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
LEFT_OUT = {"dev", "flower"}
"""flwr requires newer versions of our dependencies. `make test-flower` tests it."""


def run_uv(label: str, *arguments: str | Path) -> None:
    """Run uv with the user's settings for pip."""
    run_step(label, sys.executable, "-m", "uv", *map(str, arguments), environment=build_uv_environment(sys.executable))


def resolve_lowest(extras: Iterable[str], folder: Path) -> Path:
    """Write the lowest versions of the base and of these extras that have wheels for this Python. Return the file."""
    lines = [*PROJECT["dependencies"], *(line for extra in extras for line in PROJECT["optional-dependencies"][extra])]
    wanted = folder / "lowest.in"
    wanted.write_text("\n".join(line for line in lines if not line.startswith("flobc[")), encoding="utf-8")
    resolved = folder / "lowest.txt"
    options = ("--resolution", "lowest-direct", "--only-binary", ":all:", "--python", sys.executable)
    run_uv("finding the lowest versions", "pip", "compile", *options, wanted, "--output-file", resolved)
    return resolved


def main() -> None:
    """Replace the environment with a new one."""
    try:
        run_step("making the virtual environment", sys.executable, "-m", "venv", "--clear", str(DIRECTORY))
        lowest = resolve_lowest(set(PROJECT["optional-dependencies"]) - LEFT_OUT, DIRECTORY)
        run_uv("installing them", "pip", "install", "--python", DIRECTORY, "-r", lowest, "-e", ROOT)
    except StepError as error:
        raise SystemExit(f"The set-up failed:\n{error}\nFix this and run it again.") from None
    share_packages(str(DIRECTORY / "bin" / "python"))
    for program in Path(sys.executable).parent.iterdir():  # tests look for tools beside their interpreter
        if not (link := DIRECTORY / "bin" / program.name).exists():
            link.symlink_to(program)
    (DIRECTORY / READY).touch()
    print(f"The versions are listed in {lowest}")


if __name__ == "__main__":
    main()
