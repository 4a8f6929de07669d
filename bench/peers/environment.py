"""Create the virtual environments of the peers in ``.bench``, separate from the project's own."""

import hashlib
import shutil
import subprocess
import sys
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
REQUIREMENTS = Path(__file__).with_name("requirements.txt")
ENVIRONMENT = ROOT / ".bench" / "venv"
INSTALL_TIMEOUT_S = 900


class PeerError(Exception):
    """Raised if a peer cannot be measured on this machine. The message is shown to users."""


def ensure_environment(
    environment: Path = ENVIRONMENT, requirements: Path = REQUIREMENTS, base_python: str = sys.executable
) -> Path:
    """Return the Python interpreter of a peer's environment, by default Flower's. Create the environment if needed.

    The file ``complete`` is written last. It names ``base_python``, from which the environment is made, and has a
    digest of the requirements. If it is missing or differs, the environment is created again.

    Raises:
        PeerError: If the environment cannot be created.
    """
    stamp = environment / "complete"
    wanted = compute_stamp(requirements, base_python)
    python = environment / "bin" / "python"
    if stamp.is_file() and stamp.read_text(encoding="utf-8") == wanted and python.exists():
        return python

    start_s = time.monotonic()
    print_progress(f"making an environment in {environment} (once; that of Flower takes about 400 MB)")
    shutil.rmtree(environment, ignore_errors=True)
    for command in build_commands(environment, requirements, base_python):
        print_progress(" ".join(command))
        run_step(command)

    stamp.write_text(wanted, encoding="utf-8")
    print_progress(f"the environment is ready after {time.monotonic() - start_s:.0f} s")
    return python


def compute_stamp(requirements: Path, base_python: str) -> str:
    """Return a line that changes with the pins, and with the Python that the environment is made from."""
    digest = hashlib.sha256(requirements.read_bytes()).hexdigest()
    version = f"{sys.version_info.major}.{sys.version_info.minor}"
    python = f"python{version}" if base_python == sys.executable else base_python
    return f"{python} pins {digest}\n"


def build_commands(environment: Path, requirements: Path, base_python: str) -> list[list[str]]:
    """Return the commands that create the environment and install the requirements, with uv if it is available."""
    python = str(environment / "bin" / "python")
    uv = find_uv()
    if uv is None:
        return [
            [base_python, "-m", "venv", str(environment)],
            [python, "-m", "pip", "install", "--quiet", "-r", str(requirements)],
        ]
    return [
        [uv, "venv", "--quiet", "--python", base_python, str(environment)],
        [uv, "pip", "install", "--quiet", "--compile-bytecode", "--python", python, "-r", str(requirements)],
    ]


def find_uv() -> str | None:
    beside = Path(sys.executable).parent / "uv"
    return str(beside) if beside.exists() else shutil.which("uv")


def run_step(command: list[str]) -> None:
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=INSTALL_TIMEOUT_S, check=False)
    except subprocess.TimeoutExpired as error:
        raise PeerError(
            f"The packages could not be installed: {command[0]} took over {INSTALL_TIMEOUT_S} s; try again later."
        ) from error

    if done.returncode != 0:
        lines = (done.stderr or done.stdout).strip().splitlines() or ["no output"]
        raise PeerError(
            f"The packages could not be installed: {Path(command[0]).name} exited with {done.returncode} "
            f"({lines[-1].strip()}); check the network and run the benchmark again."
        )


def print_progress(line: str) -> None:
    print(f"bench: {line}", file=sys.stderr, flush=True)
