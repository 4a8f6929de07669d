"""Markers by folder, whole-system tests last, and hypothesis without wall-clock deadlines."""

import gc
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.support.brokers import kafka_address  # noqa: F401  a fixture for every folder
from tests.support.redis_server import redis_address  # noqa: F401  a fixture for every folder

pytest_plugins = ["tests.support.costs", "tests.support.skips"]

MARKED_FOLDERS = ("cluster", "e2e", "integration")
HERE = Path(__file__).parent

# a busy machine is not a failing property
settings.register_profile("flobc", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("quick", settings.get_profile("flobc"), max_examples=25)  # make test
settings.load_profile("flobc")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    for item in items:
        folder = item.path.relative_to(HERE).parts[0]
        if folder in MARKED_FOLDERS:
            item.add_marker(folder)
        if "kafka_address" in item.fixturenames:  # make test starts one broker, for its test of a whole system
            item.add_marker("slow")
    # here and not in addopts, where another -m would bring them in
    for asked in ("cluster", "newest", "soak", "zoo"):
        if asked not in config.option.markexpr:
            left_out = [item for item in items if item.get_closest_marker(asked)]
            config.hook.pytest_deselected(items=left_out)
            items[:] = [item for item in items if not item.get_closest_marker(asked)]
    items.sort(key=lambda item: item.path.relative_to(HERE).parts[0] in MARKED_FOLDERS)


def pytest_collection_finish() -> None:
    """Keep the garbage collector away from modules and collected tests: each full collection would visit them all."""
    gc.collect()
    gc.freeze()
