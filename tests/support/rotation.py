"""The pytest option ``--rotate``: of the tests with the marker ``turn``, run only those whose turn it is."""

from collections.abc import Generator

import pytest

TURNS = 5


class Rotation:
    """Leaves out the tests of other turns. With xdist, workers collect, and tell the controller what they left out."""

    def __init__(self, turn: int) -> None:
        self._turn = turn
        self._left_out: list[str] = []

    @pytest.hookimpl(wrapper=True)
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> Generator[None]:
        yield  # all other selections come first
        left_out = {}
        for item in items:
            node, marker = next(item.iter_markers_with_node("turn"), (item, None))  # a test's own before its file's
            if marker and marker.args[0] % TURNS != self._turn:
                left_out[item] = node.nodeid
        items[:] = [item for item in items if item not in left_out]
        config.hook.pytest_deselected(items=list(left_out))
        self._left_out = sorted(set(left_out.values()))
        getattr(config, "workeroutput", {})["left_out"] = self._left_out

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: object) -> None:
        self._left_out = getattr(node, "workeroutput", {}).get("left_out", self._left_out)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if self._left_out:
            terminalreporter.section(f'not in turn {self._turn}; run all turns with: make test-slow ARGS="-m turn"')
            for test in self._left_out:
                terminalreporter.line(test)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--rotate", type=int, metavar="TURN", help="leave out the tests of other turns")


def pytest_configure(config: pytest.Config) -> None:
    if (turn := config.getoption("--rotate")) is not None:
        config.pluginmanager.register(Rotation(turn % TURNS))
