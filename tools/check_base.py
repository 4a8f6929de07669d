"""Build the wheel, install it without extras, and use it in an empty folder.

The commands run with the lowest dependencies that pyproject.toml allows, because all other tests run with the locked
ones.

Usage: .venv/bin/python -m tools.check_base [--out DIRECTORY]
"""

import argparse
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
import zipfile
from pathlib import Path

from tools.check_text import list_files
from tools.setup import ROOT, StepError, build_uv_environment, run_step
from tools.setup_lowest import resolve_lowest, run_uv

PACKAGE_DATA = Path("flobc/package_data")
NOT_SHIPPED = (".png", ".svg", ".csv", ".json")
"""Of docs/: pictures, and the measurements behind them."""
DESIGN_NOTES = Path("docs/development/design")
WITHOUT_EXTRAS = (
    "flobc docs first-steps verify",
    "flobc init --example numpy-task",
    "flobc run numpy-task/numpy_task.py --rounds 2 --dir run",
    "flobc status run",
    "flobc chain export run --readable --out run.flobc.zip",
    """python -c 'import flobc; flobc.verify("run.flobc.zip", full=True)'""",
)
WITH_SERVICES = (
    r"printf 'age,label\n1,0\n' > rows.csv",
    "flobc site init north --dataset rows=rows.csv --address localhost:7100",
    "flobc site init south --dataset rows=rows.csv --address localhost:7200",
    "flobc federation new trial north/north.card south/south.card --kafka localhost:9092",
    "flobc-ledger --help",
)
VERIFY_ALL = (
    "import sys; from flobc.cli.main import main; sys.exit(max(main(['verify', '--full', x]) for x in sys.argv[1:]))"
)


def build_wheel(out: Path) -> Path:
    """Build the source distribution in ``out``, and from it the wheel, which is returned."""
    with tempfile.TemporaryDirectory() as source:  # a copy, because setuptools would reuse old lists of files
        for path in {*list_files(), *filter(Path.is_symlink, (ROOT / PACKAGE_DATA).iterdir())}:
            copy = source / path.relative_to(ROOT)
            copy.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(path, copy, follow_symlinks=False)
        run_uv("building the wheel", "build", "--no-build-isolation", "--python", sys.executable, "-o", out, source)
    (wheel,) = out.glob("*.whl")
    return wheel


def check_files(wheel: Path) -> None:
    """Raise StepError unless the wheel has exactly the files of the library, the services, examples and pages."""
    expected = set()
    for path in (path.relative_to(ROOT) for path in list_files()):
        top = path.parts[0]
        if top == "flobc":
            expected.add(path)
        elif top == "services" and len(path.parts) > 3:
            expected.add(Path(*path.parts[2:]))
        elif top in ("examples", "spec") or (top == "docs" and _is_shipped(path)):
            expected.add(PACKAGE_DATA / path)

    with zipfile.ZipFile(wheel) as archive:
        actual = {Path(name) for name in archive.namelist() if ".dist-info/" not in name}

    for fault, paths in (("lacks", expected - actual), ("must not contain", actual - expected)):
        if paths:
            names = ", ".join(sorted(map(str, paths)))
            raise StepError(f"It {fault} {names}; correct [tool.setuptools] in pyproject.toml.")


def _is_shipped(page: Path) -> bool:
    return page.suffix not in NOT_SHIPPED and page.parent != DESIGN_NOTES


def install(wheel: Path, venv: Path, versions: Path) -> None:
    """Install the wheel into a new environment, with the dependencies in the versions of this file."""
    run_step("making a virtual environment", sys.executable, "-m", "venv", "--without-pip", str(venv))
    run_uv(f"installing with {versions.name}", "pip", "install", "--python", venv, "-c", versions, wheel)


def check_without_torch(venv: Path) -> None:
    """Raise StepError if the environment has torch."""
    if any(venv.glob("lib/*/site-packages/torch")):
        raise StepError("It contains torch; move the package that requires it to an extra.")


def check_commands(venv: Path, versions: Path, folder: Path) -> None:
    """Raise StepError if a command fails in the new ``folder``. This includes the advice for a missing extra."""
    folder.mkdir()
    programs = os.pathsep.join([str(venv / "bin"), str(Path(sys.executable).parent), os.environ["PATH"]])
    own = {"PATH": programs, "PYTHONPATH": "", "PYTHONDONTWRITEBYTECODE": "", "UV_CONSTRAINT": str(versions)}
    environment = build_uv_environment(sys.executable) | own

    def run(line: str, label: str = "") -> None:
        run_step(label or line, "sh", "-c", f"cd {shlex.quote(str(folder))} && {line}", environment=environment)

    chains = sorted(map(str, (ROOT / "tests" / "chains").glob("*.flobc.zip")))
    run(shlex.join(["python", "-c", VERIFY_ALL, *chains]), f"verifying {len(chains)} stored chains")
    for line in WITHOUT_EXTRAS:
        run(line)

    command = [str(venv / "bin" / "flobc"), "verify", "localhost:7100"]
    refused = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    advice = refused.stderr.partition("; run: ")[2]
    if refused.returncode != 2 or not advice:
        raise StepError(f"flobc verify does not say how to install the extra services: {refused.stderr}")

    run(advice, "following the advice to install the extra services")
    for line in WITH_SERVICES:
        run(line)


def main() -> None:
    """Run all checks in a temporary folder."""
    parser = argparse.ArgumentParser(description="Build the wheel, and use it in an empty folder.")
    parser.add_argument("--out", type=Path, help="folder for the wheel and the source distribution, if they pass")
    out = parser.parse_args().out

    with tempfile.TemporaryDirectory() as name:
        folder = Path(name).resolve()
        try:
            wheel = build_wheel(folder / "dist")
            check_files(wheel)
            lowest = resolve_lowest(["services"], folder)
            install(wheel, folder / "lowest", lowest)
            check_without_torch(folder / "lowest")
            check_commands(folder / "lowest", lowest, folder / "empty")
        except StepError as error:
            raise SystemExit(f"The wheel fails its check:\n{error}") from None

        if out:
            shutil.copytree(wheel.parent, out, ignore=shutil.ignore_patterns(".*"), dirs_exist_ok=True)
    print("The wheel works without the repository")


if __name__ == "__main__":
    main()
