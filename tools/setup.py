"""Create `.venv`, the environment of every make target, from the lock files in requirements/.

There are two stages. The first creates the environment with what a user needs, and the second adds what tests and
checks need. Each stage writes its marker file last, with a digest of the lock files and other inputs. If the digest is
current, nothing is done. Otherwise a new environment is built. If that fails, the old environment is restored, provided
that it was complete. This uses only the standard library and never touches system packages.

Usage: python3 tools/setup.py [--user]        (--user: only the first stage)
"""

import os
import shutil
import sys

if sys.version_info < (3, 14):  # noqa: UP036 - an older python3 must explain the problem
    for name in ("python3.14", "python3.15"):
        if shutil.which(name):
            os.execvp(name, [name, *sys.argv])
    raise SystemExit(
        f"FLoBC needs Python 3.14 or newer and found only {sys.version.split()[0]} ({sys.executable}): "
        "install one (for example with: uv python install 3.14) and try again."
    )

import ast
import contextlib
import hashlib
import importlib.util
import json
import platform
import re
import subprocess
import tempfile
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
VENV = ROOT / ".venv"
OLD_VENV = ROOT / ".venv.old"
PYTHON = str(VENV / "bin" / "python")
BASE_PYTHON = os.path.realpath(sys.executable)
"""If `.venv` is activated, `sys.executable` is a link in the very folder that this program replaces."""
USER_READY = ".ready-user"
READY = ".ready"
PURPOSES = {USER_READY: "FLoBC", READY: "the tools for tests and checks"}
UV_LOCK = "requirements/uv.txt"
MAIN_LOCK = "requirements/lock.txt"
TORCH_LOCK = "requirements/torch.txt"
LOCKS = (UV_LOCK, MAIN_LOCK, TORCH_LOCK)
USER_EXTRAS = ("data", "explorer", "operator", "results", "services", "torch")
"""What the commands of the README need."""
TORCH_CPU_INDEX = "https://download.pytorch.org/whl/cpu"
MAC_WHEELS = ({"arm64"}, (14, 0))
LINUX_WHEELS = ({"x86_64", "aarch64"}, (2, 28))
"""The processors for which the locked torch has wheels, and the oldest macOS or glibc."""
TORCH_INDEX_TIMEOUT_S = 4
ORDINARY_TORCH_BYTES = 7 * 10**9  # torch and its GPU libraries take 5.1 GB on Linux; the rest is space to unpack them
# uv does not read pip's settings, so pass on the user's mirror, certificates and local wheels
PIP_TO_UV = {
    "index-url": "UV_DEFAULT_INDEX",
    "extra-index-url": "UV_INDEX",
    "find-links": "UV_FIND_LINKS",
    "cert": "SSL_CERT_FILE",
}


class StepError(Exception):
    """Raised if a command of the set-up fails. The message is the end of the command's output."""


def compute_digest() -> str:
    """Return a digest of everything that determines the content of the environment."""
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
    inputs = json.dumps([sys.version, str(ROOT), settings["project"], settings["build-system"], USER_EXTRAS])
    locks = [(ROOT / lock).read_bytes() for lock in LOCKS]
    return hashlib.sha256(b"\n".join([inputs.encode(), *locks])).hexdigest()


def is_ready(marker: str, digest: str) -> bool:
    """Return whether a stage of `.venv` is complete and up to date, and whether its Python starts."""
    try:
        complete = (VENV / marker).read_text() == digest
        return complete and subprocess.run([PYTHON, "-c", ""], check=False).returncode == 0
    except OSError:
        return False


def run_step(label: str, *command: str, environment: dict[str, str] | None = None) -> None:
    """Run a command in the project folder and show its label and duration.

    Raises:
        StepError: If the command fails.
    """
    started = time.monotonic()
    with tempfile.TemporaryFile("w+", errors="replace") as output:
        with subprocess.Popen(command, cwd=ROOT, env=environment, stdout=output, stderr=output) as process:
            while process.poll() is None:
                if sys.stdout.isatty():
                    print(f"  {label} ... {time.monotonic() - started:.0f} s", end="\r", flush=True)
                with contextlib.suppress(subprocess.TimeoutExpired):
                    process.wait(timeout=0.5)

        if process.returncode:
            print(f"  {label}: failed after {time.monotonic() - started:.1f} s")
            output.seek(0)
            last_lines = output.read().strip().splitlines()[-12:]
            raise StepError("\n".join(last_lines))

    print(f"  {label}: {time.monotonic() - started:.1f} s     ", flush=True)


def read_pip_settings(python: str) -> dict[str, str]:
    """Return the user's pip settings (mirror, certificates, local wheels) by option name."""
    command = [python, "-m", "pip", "config", "list"]
    listed = subprocess.run(command, capture_output=True, text=True, check=False).stdout
    pairs = [line.partition("=") for line in listed.splitlines() if "=" in line]
    return {key.rpartition(".")[2]: ast.literal_eval(value) for key, _, value in pairs}


def build_uv_environment(python: str) -> dict[str, str]:
    """Return the environment variables for uv, with the settings of the pip of `python`."""
    from_pip = {PIP_TO_UV[key]: value for key, value in read_pip_settings(python).items() if key in PIP_TO_UV}
    return from_pip | dict(os.environ)


class Installer:
    """Installs packages into the environment of `python` with uv, or with pip if uv is not available or fails.

    Every method raises StepError if pip fails too.
    """

    def __init__(self, python: str = PYTHON) -> None:
        self.python = python
        self.uv_environment = build_uv_environment(python)
        self.wheel_folders = self.uv_environment.get("UV_FIND_LINKS", "").replace(",", " ").split()
        self.has_uv = self._fetch_uv()

    def install(self, label: str, *arguments: str) -> None:
        """Install exactly the given packages, without dependencies."""
        if self.has_uv:
            try:
                self._install_with_uv(label, "--no-deps", *arguments)
            except StepError as error:
                print(f"  uv failed, so pip is tried; uv's output:\n{error}")
            else:
                return

        self._install_with_pip(label, "--no-deps", *arguments)

    def install_torch(self) -> None:
        """Install torch's CPU wheel if one is available, otherwise the ordinary wheel with its GPU libraries."""
        # torchvision works only with the torch variant for which it was built.
        versions = dict(re.findall(r"(?m)^(torch|torchvision)==(\S+)", (ROOT / TORCH_LOCK).read_text()))
        label = f"installing torch {versions['torch']}"

        source = find_cpu_wheel(versions["torch"], self.wheel_folders)
        if source:
            wheels = [f"{name}=={version}+cpu" for name, version in versions.items()]
            try:
                self.install(f"{label} (CPU wheel)", *wheels, *source)
            except StepError as error:
                print(f"  the CPU wheel is not available, so the ordinary one is installed:\n{error}")
            else:
                return

        if sys.platform == "linux" and shutil.disk_usage(ROOT).free < ORDINARY_TORCH_BYTES:
            raise StepError(f"torch's ordinary wheel needs 7 GB of free disk space at {ROOT}; free some and try again.")
        self.install(f"{label} (ordinary wheel)", "--require-hashes", "-r", TORCH_LOCK)

    def install_extras(self, label: str, extras: tuple[str, ...]) -> None:
        """Install what FLoBC with these extras and the installed torch need, in the locked versions."""
        if self.has_uv:
            try:
                self._install_extras_with_uv(label, extras)
            except StepError as error:
                print(f"  uv failed, so pip is tried; uv's output:\n{error}")
            else:
                return

        # pip cannot take a project's requirements from pyproject.toml, so it installs the whole lock file.
        self._install_with_pip(label, "--no-deps", "--require-hashes", "-r", MAIN_LOCK)

    def _install_extras_with_uv(self, label: str, extras: tuple[str, ...]) -> None:
        # Without the exclusion, uv would replace torch's CPU wheel by the locked one. But it also excludes what only
        # torch needs, such as sympy, so those packages are taken from the wheel's own list.
        locked = ("--constraint", MAIN_LOCK, "--excludes", TORCH_LOCK)
        with tempfile.TemporaryDirectory() as folder:
            torch_needs = Path(folder) / "torch-needs.in"
            torch_needs.write_text("\n".join(read_torch_requirements(self.python)))

            # uv checks hashes only if each line of a requirements file has an exact version.
            pinned = str(torch_needs.with_suffix(".txt"))
            self._run_uv("finding what torch needs", "compile", *locked, str(torch_needs), "--output-file", pinned)

            wanted = ["-r", pinned, "-r", "pyproject.toml"] + [f"--extra={extra}" for extra in extras]
            self._install_with_uv(label, "--require-hashes", *locked, *wanted)

    def _fetch_uv(self) -> bool:
        try:
            self._install_with_pip("fetching the installer uv", "--no-deps", "--require-hashes", "-r", UV_LOCK)
        except StepError:
            print("  uv is not available, so pip is used, which is slower")
            return False
        return True

    def _install_with_uv(self, label: str, *arguments: str) -> None:
        # Python normally writes bytecode at the first import. If that is disabled, compile now, because otherwise
        # every process would compile again.
        if os.environ.get("PYTHONDONTWRITEBYTECODE"):
            arguments = (*arguments, "--compile-bytecode")
        self._run_uv(f"{label} with uv", "install", *arguments)

    def _install_with_pip(self, label: str, *arguments: str) -> None:
        run_step(f"{label} with pip", self.python, "-m", "pip", "install", *arguments)

    def _run_uv(self, label: str, *arguments: str) -> None:
        command = (self.python, "-m", "uv", "pip", *arguments, "--python", self.python)
        run_step(label, *command, environment=self.uv_environment)


def read_torch_requirements(python: str) -> list[str]:
    """Return the requirements that the torch wheel in the environment of `python` lists."""
    program = "from importlib.metadata import requires; print(*requires('torch'), sep='\\n')"
    return subprocess.run([python, "-c", program], capture_output=True, text=True, check=True).stdout.splitlines()


def find_cpu_wheel(version: str, folders: list[str]) -> list[str]:
    """Return the installer options for downloading torch's CPU wheel, or an empty list if no source answers quickly."""
    wheel = f"torch-{version}+cpu-cp{sys.version_info.major}{sys.version_info.minor}-*.whl"
    for folder in folders:
        if list(Path(folder).glob(wheel)):
            return ["--no-index", "--find-links", folder]

    if sys.platform != "linux":
        return []  # on other systems the ordinary wheel is a CPU wheel

    # Ask in a separate process, because a DNS lookup has no time limit.
    probe = [BASE_PYTHON, "-c", f"import urllib.request as u; u.urlopen('{TORCH_CPU_INDEX}/torch/')"]
    try:
        subprocess.run(probe, check=True, capture_output=True, timeout=TORCH_INDEX_TIMEOUT_S)
    except subprocess.SubprocessError:
        return []
    return ["--index-url", TORCH_CPU_INDEX]


def describe_unsupported(system: str, machine: str, version: str) -> str | None:
    """Return a sentence if the locked torch has no wheel for a system, and otherwise None.

    Args:
        system: As in ``sys.platform``.
        machine: As in ``platform.machine``.
        version: The version of macOS, or of glibc on Linux. It is empty on a Linux with another C library.
    """
    if system == "darwin":
        machines, oldest = MAC_WHEELS
        needed = f"a Mac with Apple silicon, macOS {oldest[0]} or newer, and a Python that does not run under Rosetta"
    else:
        machines, oldest = LINUX_WHEELS
        needed = f"Linux on x86-64 or 64-bit Arm with glibc {oldest[0]}.{oldest[1]} or newer"

    numbers = tuple(map(int, re.findall(r"\d+", version)))
    if system in ("darwin", "linux") and machine in machines and numbers >= oldest:
        return None
    return (
        f"The locked torch needs {needed}, but this is {system} {version or 'without glibc'} on {machine}; use a "
        "container or a virtual machine, or install FLoBC without torch (docs/reference/install.md)."
    )


def build() -> None:
    """Create a new `.venv` with what a user needs, and check that it works."""
    run_step("making the virtual environment", BASE_PYTHON, "-m", "venv", str(VENV))

    installer = Installer()
    installer.install_torch()
    installer.install_extras("installing the packages that FLoBC needs", USER_EXTRAS)
    installer.install("installing flobc itself", "--no-build-isolation", "--editable", ".")

    # On a second core, a tiny run compiles the kernels that the first round of any run would otherwise wait for.
    with tempfile.TemporaryDirectory() as folder, ThreadPoolExecutor() as pool:
        run = ("run", "--task", "synthetic:parameters=64", "--rounds", "1", "--dir", f"{folder}/run")
        compiling = pool.submit(run_step, "compiling FLoBC's kernels", PYTHON, "-m", "flobc.cli.main", *run)
        run_step("checking that torch imports", PYTHON, "-c", "import sklearn, torch")
        compiling.result()


def replace(digest: str) -> None:
    """Build a new environment. If the old environment is complete, keep it until the new one is finished."""
    if (VENV / USER_READY).exists():
        shutil.rmtree(OLD_VENV, ignore_errors=True)
        VENV.rename(OLD_VENV)
    shutil.rmtree(VENV, ignore_errors=True)

    try:
        build()
    except BaseException:
        shutil.rmtree(VENV, ignore_errors=True)
        if OLD_VENV.exists():
            OLD_VENV.rename(VENV)
        raise

    (VENV / USER_READY).write_text(digest)
    shutil.rmtree(OLD_VENV, ignore_errors=True)


def add_tools(digest: str) -> None:
    """Add the packages of tests and checks.

    After an interruption a package can look complete although files are missing. So the environment has no marker
    meanwhile, and the next set-up builds a new one. An installer that fails, for example offline, leaves it usable.
    """
    aside = (VENV / USER_READY).rename(VENV / f"{USER_READY}.aside")
    try:
        Installer().install("installing the packages of tests and checks", "--require-hashes", "-r", MAIN_LOCK)
    except StepError:
        aside.rename(VENV / USER_READY)
        raise
    aside.rename(VENV / USER_READY)
    (VENV / READY).write_text(digest)


def main(arguments: list[str]) -> None:
    """Carry out the stages that are not up to date."""
    if not importlib.util.find_spec("ensurepip") or not importlib.util.find_spec("venv"):
        raise SystemExit(
            f"FLoBC keeps its packages in a virtual environment, and {sys.executable} lacks the modules that "
            "create one; install them (Debian, Ubuntu: sudo apt install python3-venv) and try again."
        )

    version = platform.mac_ver()[0] if sys.platform == "darwin" else platform.libc_ver()[1]
    if sentence := describe_unsupported(sys.platform, platform.machine(), version):
        raise SystemExit(sentence)

    stages = {USER_READY: replace}
    if "--user" not in arguments:
        stages[READY] = add_tools

    digest = compute_digest()
    started = time.monotonic()
    try:
        for marker, stage in stages.items():
            if not is_ready(marker, digest):
                print(f"Setting up {PURPOSES[marker]} in .venv (only once); system packages are not changed")
                stage(digest)
                print(f"Done after {time.monotonic() - started:.0f} s, with Python {sys.version.split()[0]}")
            os.utime(VENV / marker)  # make compares file times; without a new time it would run this again
    except StepError as error:
        raise SystemExit(f"The set-up failed:\n{error}\nFix this and run it again.") from None
    except KeyboardInterrupt:
        raise SystemExit("\nThe set-up was interrupted; the next run starts it again.") from None

    if READY in stages:
        print("FLoBC and its tools are set up in .venv")


if __name__ == "__main__":
    main(sys.argv[1:])
