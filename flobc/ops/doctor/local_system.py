"""Checks of this machine: versions, keys, processes, and the problems that nodes have written down."""

import platform
from collections.abc import Iterator
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path

from flobc.adapters.detached_processes import read_log_tail
from flobc.adapters.filesystem.key_files import is_private, load_key_file
from flobc.analysis.data_coverage import DataCoverage
from flobc.chain.local_system_directory import list_processes
from flobc.errors import UsageError
from flobc.ops.doctor.findings import CheckResult
from flobc.protocol.versions import PROTOCOL_VERSION
from flobc.runtime.problems import Problem, read_problems
from flobc.version import __version__

_LOG_TAIL_BYTES = 4_096


def check_versions() -> Iterator[CheckResult]:
    """Yield the installed versions."""
    yield CheckResult("ok", "python", platform.python_version())
    yield CheckResult("ok", "flobc", f"{__version__}, protocol version {PROTOCOL_VERSION}")
    try:
        yield CheckResult("ok", "torch", version("torch"))
    except PackageNotFoundError:
        yield CheckResult("warning", "torch", "not installed: trainers and validators need it, ledgers do not.")


def check_keys(root: Path) -> Iterator[CheckResult]:
    """Yield which keys of a system's nodes are damaged or readable by other users.

    Services report themselves if their key is not a member's (``check_health_issues``).
    """
    paths = sorted((root / "nodes").glob("*/key"))
    num_sound_keys = 0
    for path in paths:
        check = f"key of {path.parent.name}"
        try:
            load_key_file(path)
        except UsageError as error:
            yield CheckResult("problem", check, str(error))
            continue

        if not is_private(path):
            yield CheckResult("problem", check, f"other users can read the secret key {path}.", f"chmod 600 {path}")
        else:
            num_sound_keys += 1

    if num_sound_keys:
        yield CheckResult("ok", "keys", f"{num_sound_keys} of {len(paths)} usable and private")


def check_processes(root: Path) -> Iterator[CheckResult]:
    """Yield which processes of a local system run."""
    processes = list_processes(root)
    for name, pid in processes.items():
        if pid is None:
            reason = read_exit_reason(root / "nodes" / name / "log")
            message = f"does not run; it ended with: {reason}." if reason else "does not run."
            yield CheckResult("problem", name, message, f"flobc up --dir {root}")

    num_running = sum(pid is not None for pid in processes.values())
    if num_running:
        yield CheckResult("ok", "processes", f"{num_running} of {len(processes)} run")


def check_coverage(coverage: DataCoverage | None, advice: str) -> Iterator[CheckResult]:
    """Yield how much of the training data has no trainer, with ``advice`` if any has none; nothing if it is unknown."""
    if coverage is None:
        return
    if coverage.unused:
        yield CheckResult("warning", "training data", f"{coverage.describe()}; {advice}.")
    else:
        yield CheckResult("ok", "training data", coverage.describe())


def read_exit_reason(log: Path) -> str:
    """Return the error with which a service ended, or an empty string when its log does not end with an error."""
    lines = read_log_tail(log, _LOG_TAIL_BYTES)
    if not lines:
        return ""

    program, _, sentence = lines[-1].partition(": ")
    return sentence.rstrip(".") if program.startswith("flobc-") else ""


def check_health_issues(root: Path) -> Iterator[CheckResult]:
    """Yield what the nodes of a local system have reported: why they take no part, backdoors, and warnings."""
    for directory in sorted((root / "nodes").glob("*")):
        yield from (describe_problem(directory.name, problem) for problem in read_problems(directory))


def describe_problem(service: str, problem: Problem) -> CheckResult:
    """Return the finding for a problem of the service with this name."""
    if problem.kind == "not-taking-part":
        return CheckResult("problem", problem.node, f"does not take part: {problem.sentence}")
    return CheckResult("problem" if problem.kind == "backdoors" else "warning", service, problem.sentence)
