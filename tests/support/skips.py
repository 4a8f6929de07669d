"""Skipped tests are never silent.

Each run ends with one line for each reason. With the option ``--allowed-skips``, the run fails if it skips a test that
the given file does not list.
"""

import tomllib
from collections import Counter
from dataclasses import dataclass
from fnmatch import fnmatchcase
from pathlib import Path

import pytest


def get_reason(report: pytest.CollectReport | pytest.TestReport) -> str:
    # pytest gives the file, the line and the reason; after the way from a worker process, they can be a list.
    reason = report.longrepr[2] if isinstance(report.longrepr, tuple | list) else report.longrepr
    return str(reason).removeprefix("Skipped: ")


@dataclass(frozen=True)
class AllowedSkip:
    """``test``: shell pattern for test ids. ``message``: a part of the skip's message. ``why``: for readers."""

    test: str
    message: str
    why: str

    def covers(self, test: str, message: str) -> bool:
        return fnmatchcase(test, self.test) and self.message in message


class SkipCheck:
    """Collects the skips of tests and of whole modules that the list does not cover."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._allowed = [AllowedSkip(**entry) for entry in tomllib.loads(path.read_text()).get("skip", [])]
        self._unlisted: dict[str, str] = {}

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        self._check(report)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._check(report)

    def _check(self, report: pytest.CollectReport | pytest.TestReport) -> None:
        if not report.skipped or hasattr(report, "wasxfail"):
            return
        message = get_reason(report)
        if not any(entry.covers(report.nodeid, message) for entry in self._allowed):
            self._unlisted[report.nodeid] = message

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._unlisted and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._unlisted:
            terminalreporter.section(f"FAILED: skips that {self._path} does not list", red=True)
            for test, message in sorted(self._unlisted.items()):
                terminalreporter.line(f"{test}: {message}")
            terminalreporter.line("Install what these tests need, or list them with a reason.")


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    reasons = Counter(get_reason(report) for report in terminalreporter.stats.get("skipped", []))
    for reason, count in reasons.most_common():
        terminalreporter.line(f"{count} skipped: {reason}")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--allowed-skips", type=Path, metavar="FILE", help="fail on each skip that FILE does not list")


def pytest_configure(config: pytest.Config) -> None:
    if (path := config.getoption("--allowed-skips")) is not None:
        config.pluginmanager.register(SkipCheck(path))
