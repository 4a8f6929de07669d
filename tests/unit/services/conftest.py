"""The services that most tests of encrypted updates need. A file with a fixture ``simulation`` of its own uses that."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from flobc.protocol.roles import reading_key_duties
from tests.support.dialogue import build_joint_params
from tests.support.services import ENDLESS_MS, TASK, ServiceSimulation
from tests.support.settings import make_settings


@pytest.fixture
def simulation(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[ServiceSimulation]:
    """Return a chain whose validators change their reading keys as often as they can.

    Unless a test gives a round timeout as the parameter, every round waits for all trainers and all validators.
    """
    monkeypatch.setattr(reading_key_duties, "KEY_BLOCKS", 1)
    params = build_joint_params("bsp", round_timeout_ms=getattr(request, "param", ENDLESS_MS), payloads="encrypted")
    made = ServiceSimulation(make_settings(task=TASK, trainers=3, validators=4, params=params, chunk_size=4), tmp_path)
    yield made
    made.stop()


@pytest.fixture(autouse=True)
def short_polls(monkeypatch: pytest.MonkeyPatch) -> None:
    """A service stops when each of its readers has finished one poll, whose length suits a real Kafka."""
    monkeypatch.setattr("flobc.node.topic_threads.POLL_S", 0.05)
