"""Install FLoBC without extras into a new environment, and check what an auditor needs from it (ADR 40).

The environment must be small, have no torch, verify every stored chain in full, and train a task written in numpy.

Usage: .venv/bin/python -m tools.check_base
"""

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tools.setup import ROOT, StepError, build_uv_environment, run_step

MAX_MEGABYTES = 350
"""With bytecode, as pip installs it. Half of it is LLVM, which numba needs to compute a model again."""
SOURCES = ("flobc", "services", "examples", "pyproject.toml", "README.md", "LICENSE")


def install(folder: Path) -> Path:
    """Install a copy of the sources into a new environment in ``folder``, and return the environment."""
    source = folder / "source"  # a copy, because setuptools would reuse old files from build/
    source.mkdir()
    for name in SOURCES:
        if (ROOT / name).is_dir():
            shutil.copytree(ROOT / name, source / name, ignore=shutil.ignore_patterns("__pycache__", "*.egg-info"))
        else:
            shutil.copy(ROOT / name, source)
    venv = folder / "venv"
    run_step("making the virtual environment", sys.executable, "-m", "venv", "--without-pip", str(venv))
    command = [sys.executable, "-m", "uv", "pip", "install", "--compile-bytecode", "--python", str(venv)]
    command += ["--constraint", "requirements/lock.txt", str(source)]
    run_step("installing flobc without extras", *command, environment=build_uv_environment(sys.executable))
    return venv


def check_size(venv: Path) -> None:
    """Raise StepError if the environment is too large or has torch."""
    files = [path for path in venv.rglob("*") if path.is_file() and not path.is_symlink()]
    megabytes = sum(path.stat().st_size for path in files) / 10**6
    print(f"  size: {megabytes:.0f} MB")
    if megabytes > MAX_MEGABYTES:
        raise StepError(f"It takes {megabytes:.0f} MB, more than {MAX_MEGABYTES} MB; move a package to an extra.")
    if any(venv.glob("lib/*/site-packages/torch")):
        raise StepError("It contains torch; move the package that requires it to an extra.")


def check_commands(venv: Path, folder: Path) -> None:
    """Raise StepError if a command fails that must work without extras. ``folder`` takes their files."""
    # Without PYTHONPATH and with -P, nothing is imported from the repository.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    flobc = str(venv / "bin" / "flobc")
    chains = sorted((ROOT / "tests" / "chains").glob("*.flobc.zip"))
    if not chains:
        raise StepError("There are no stored chains in tests/chains.")
    run = str(folder / "run")
    export = str(folder / "run.flobc.zip")
    task = str(folder / "source" / "examples" / "numpy_task.py")
    commands = {f"verifying {chain.name}": [flobc, "verify", "--full", str(chain)] for chain in chains}
    commands |= {
        "flobc run": [flobc, "run", "--task", task, "--rounds", "2", "--dir", run],
        "flobc status": [flobc, "status", run],
        "flobc chain export": [flobc, "chain", "export", run, "--readable", "--out", export],
        "flobc.verify": [str(venv / "bin" / "python"), "-Pc", f"import flobc; flobc.verify({export!r}, full=True)"],
    }
    for label, command in commands.items():
        run_step(label, *command, environment=environment)
    refused = subprocess.run([flobc, "run", "--task", "digits"], env=environment, capture_output=True, check=False)
    if refused.returncode != 2 or f"{folder / 'source'}[torch]".encode() not in refused.stderr:
        raise StepError(f"flobc run --task digits does not say how to install torch: {refused.stderr.decode()}")


def main() -> None:
    """Run all checks in a temporary folder."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name).resolve()
        try:
            venv = install(folder)
            check_size(venv)
            check_commands(venv, folder)
        except StepError as error:
            raise SystemExit(f"The installation without extras fails its check:\n{error}") from None
    print("The installation without extras works")


if __name__ == "__main__":
    main()
