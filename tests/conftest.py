"""Markers by folder, long tests first, and hypothesis without wall-clock deadlines."""

import gc
import os
import re
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from flobc.chain.seeded_keys import draw_key_seed
from flobc.host.process_memory import skip_last_collection
from flobc.learning.task_api.calls import has_encoding, has_public_data
from flobc.research.simulation import runner
from tests.support.brokers import kafka_address  # noqa: F401  a fixture for every folder
from tests.support.redis_server import redis_address  # noqa: F401  a fixture for every folder

pytest_plugins = ["tests.support.costs", "tests.support.rotation", "tests.support.skips"]

MARKED_FOLDERS = ("cluster", "e2e", "integration")
LONGEST_FIRST = {"integration": 0, "e2e": 1, "zoo": 2}
_ALL_SLOW = re.compile(r"(?m)^pytestmark = .*pytest\.mark\.slow")
COLLECT_AFTER = 100_000
"""New objects between two garbage collections, as in the program ``flobc``."""

# a busy machine is not a failing property
settings.register_profile("flobc", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("quick", settings.get_profile("flobc"), max_examples=12)  # make test
settings.load_profile("flobc")


@pytest.fixture(scope="session", autouse=True)
def no_fsync() -> Iterator[None]:
    """This process does not wait for the disk. Only a power cut would notice, and support/power.py simulates that."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", os.fstat)  # which still refuses a closed file
        yield


@pytest.fixture(scope="session", autouse=True)
def rehearsals_in_process() -> Iterator[None]:
    """A new process would import torch for each chain. Commands in processes of their own still start one."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("flobc.preparation.genesis_builder.find_task_code", lambda _: None)
        yield


@pytest.fixture(scope="session", autouse=True)
def temporary_state(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """The developer's home does not remember the runs of tests."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        yield


@pytest.fixture(scope="session", autouse=True)
def inner_runs_apart(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """A pytest that a test starts would otherwise delete the files of earlier runs, which can take minutes."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTEST_DEBUG_TEMPROOT", str(tmp_path_factory.mktemp("inner")))
        yield


def get_folder(item: pytest.Item) -> str:
    return item.nodeid.split("/")[1]


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Keep the garbage collector away from modules and collected tests: each full collection would visit them all."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.set_threshold(COLLECT_AFTER)
        gc.enable()
        skip_last_collection()


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """``make test`` does not import files that have no test for it. ``make test-slow`` imports all."""
    if config.option.markexpr != "not slow" or not collection_path.match("test_*.py"):
        return None
    if collection_path.parent.name in ("cluster", "zoo") or _ALL_SLOW.search(collection_path.read_text()):
        return True
    return None


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        folder = get_folder(item)
        if folder in MARKED_FOLDERS:
            item.add_marker(folder)
        if "kafka_address" in item.fixturenames:  # make test starts one broker, for its test of a whole system
            item.add_marker("slow")
    # here and not in addopts, where another -m would bring them in
    for marker in ("cluster", "gpu", "machines", "newest", "soak", "zoo"):
        if marker not in config.option.markexpr:
            left_out = [item for item in items if item.get_closest_marker(marker)]
            config.hook.pytest_deselected(items=left_out)
            items[:] = [item for item in items if not item.get_closest_marker(marker)]
    # A file with real servers takes minutes. If it began last, the other processes would wait for it.
    items.sort(key=lambda item: LONGEST_FIRST.get(get_folder(item), len(LONGEST_FIRST)))


@pytest.fixture(scope="session", autouse=True)
def repeatable_keys() -> Iterator[None]:
    """Keep chance out of the tests: keys decide samples, timing and contributions.

    The tests' own tasks make up their data, so their keys follow from the seed, as those of the shipped tasks do. Runs
    on files take the path of secret keys, with a fixed secret. Other processes, and ``random_keys``, are as for users.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(runner, "has_public_data", lambda task: not has_encoding(task))
        patch.setattr(runner, "draw_key_seed", lambda: 1 << 255)
        yield


@pytest.fixture
def random_keys(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "has_public_data", has_public_data)
    monkeypatch.setattr(runner, "draw_key_seed", draw_key_seed)
