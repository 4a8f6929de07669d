"""Create the environment for the tests of Flower apps, by default `.venv-flower`.

flwr needs an older protobuf than the development tools, so it cannot be installed into `.venv`. The new environment
contains only the packages of requirements/flower.txt. It imports all others, such as torch and pytest, from the
environment that runs this script.

Usage: .venv/bin/python -m tools.setup_flower [DIRECTORY]
"""

import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

from tools.setup import READY, ROOT, Installer, StepError, run_step

FLOWER_LOCK = "requirements/flower.txt"


def share_packages(python: str) -> None:
    """Let the environment of `python` import the packages that it lacks from the one that runs this script."""
    ask = [python, "-c", "import sysconfig; print(sysconfig.get_path('purelib'))"]
    packages = Path(subprocess.run(ask, capture_output=True, text=True, check=True).stdout.strip())
    # Python appends the shared folder to its search path, so the new environment's own versions come first.
    (packages / "shared.pth").write_text(f"import site; site.addsitedir({sysconfig.get_path('purelib')!r})\n")


def build(directory: Path) -> None:
    """Create the environment in `directory`."""
    python = str(directory / "bin" / "python")
    run_step("making the virtual environment", sys.executable, "-m", "venv", str(directory))
    share_packages(python)
    Installer(python).install("installing flwr", "--require-hashes", "-r", FLOWER_LOCK)
    run_step("checking that everything imports", python, "-c", "import flwr, flobc, pytest, torch")
    (directory / READY).touch()


def main(arguments: list[str]) -> None:
    """Replace the environment with a new one."""
    directory = Path(arguments[0]).absolute() if arguments else ROOT / ".venv-flower"
    if directory.exists():
        if not (directory / "pyvenv.cfg").is_file():
            raise SystemExit(f"{directory} exists and is not a virtual environment; choose another directory.")
        shutil.rmtree(directory)
    try:
        build(directory)
    except StepError as error:
        raise SystemExit(f"The set-up failed:\n{error}\nFix this and run it again.") from None
    print(f"The environment for Flower apps is set up in {directory}")


if __name__ == "__main__":
    main(sys.argv[1:])
