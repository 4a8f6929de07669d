"""The pytest option ``--rotate``: run only one of the tests with the marker ``tutorial``, and name the others."""

from collections.abc import Generator

import pytest


class Rotation:
    """Chooses the tutorial for a ``turn``. With xdist, workers collect, and tell the controller what they left out."""

    def __init__(self, turn: int) -> None:
        self._turn = turn
        self._left_out: list[str] = []

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
        yield  # all other selections come first
        left_out = [item for item in items if item.get_closest_marker("tutorial")]
        if left_out:
            del left_out[self._turn % len(left_out)]
        items[:] = [item for item in items if item not in left_out]
        config.hook.pytest_deselected(items=left_out)
        self._left_out = [item.nodeid for item in left_out]
        getattr(config, "workeroutput", {})["left_out"] = self._left_out

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: object) -> None:
        self._left_out = getattr(node, "workeroutput", {}).get("left_out", self._left_out)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._left_out:
            terminalreporter.section('tutorials left out; run them with: make test-slow ARGS="-m tutorial"')
            for test in self._left_out:
                terminalreporter.line(test)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rotate", type=int, metavar="TURN", help="run only the tutorial whose turn it is")


def pytest_configure(config: pytest.Config) -> None:
    if (turn := config.getoption("--rotate")) is not None:
        config.pluginmanager.register(Rotation(turn))
