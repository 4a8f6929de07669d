"""A flood is named in the log, in a metric and by ``flobc doctor``, and no member is blamed wrongly."""

import os
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.adapters.prometheus import Metrics
from flobc.ops.doctor.local_system import check_health_issues
from flobc.protocol.consensus.state_machine import take_record
from flobc.protocol.genesis import ModelSpec, TensorSpec
from flobc.protocol.messages import Ballot, UpdateChunk, VoteBatch, encode_record, sign
from flobc.runtime.flood_monitor import (
    DISHONEST_LIMIT_BYTES,
    HONEST_LIMIT_BYTES,
    MEMBER_BYTES,
    WINDOW_MS,
    FloodMonitor,
    compute_write_quota,
)
from flobc.runtime.problems import ProblemFile
from tests.support.dialogue import Chain, build_genesis, digest, identity
from tests.support.hand_scheduler import HandScheduler
from tests.support.scraping import scrape

RECORD_BYTES = 60_000
NUM_SERIES = 8


class Scene:
    """A validator's monitor, whose chain refuses records."""

    def __init__(self, root: Path) -> None:
        self.chain = Chain()
        self.metrics = Metrics()
        self.scheduler = HandScheduler()
        self._root = root

        problems = ProblemFile(root / "nodes" / "validator-3")
        self.monitor = FloodMonitor(self.metrics, self.scheduler, lambda: self.chain.state, problems)

    def build_batch(self, key: bytes) -> VoteBatch:
        return VoteBatch(self.chain.state.chain, key, None, (), (Ballot(digest("list"), (), bytes(RECORD_BYTES)),))

    def flood(self, record: bytes, size_bytes: int) -> None:
        error = take_record(self.chain.state, record).broken
        for _ in range(size_bytes // len(record)):
            self.monitor.note("log", record, error)

    def ask_doctor(self) -> list[str]:
        return [result.message for result in check_health_issues(self._root)]

    def read_metric(self) -> list[tuple[str, str, str]]:
        """The labels of the series that are not 0."""
        series = [(dict(key[1]), value) for key, value in scrape(self.metrics).items() if key[0] == "flobc_flood"]
        assert len(series) == NUM_SERIES
        return [(labels["topic"], labels["cause"], labels["sender"]) for labels, value in series if value]


@pytest.fixture
def scene(tmp_path: Path) -> Scene:
    scene = Scene(tmp_path)
    scene.monitor.start()
    return scene


def test_a_members_flood_is_named_once_and_ends(scene: Scene, caplog: pytest.LogCaptureFixture) -> None:
    flooder, other = scene.chain.validators[1:3]
    scene.flood(encode_record(sign(scene.build_batch(other.public_key), other)), RECORD_BYTES + 1000)
    record = encode_record(sign(scene.build_batch(flooder.public_key), flooder))
    for _ in range(3):
        scene.flood(record, 2 * HONEST_LIMIT_BYTES)
        scene.scheduler.advance(WINDOW_MS)

    (sentence,) = scene.ask_doctor()
    assert "records that validator-1 has signed; it sends them, or another client copies them" in sentence
    assert caplog.messages == [sentence]
    assert scene.read_metric() == [("log", "signed", "validator-1")]

    scene.scheduler.advance(WINDOW_MS)
    assert (scene.ask_doctor(), scene.read_metric()) == ([], [])


def test_forged_records_are_said_to_be_forged(scene: Scene) -> None:
    for victim in scene.chain.validators[:2]:
        forged = encode_record(sign(scene.build_batch(victim.public_key), identity("stranger")))
        scene.flood(forged, DISHONEST_LIMIT_BYTES)

    (sentence,) = scene.ask_doctor()
    assert "in the name of validator-0 (or 1 other member) with false signatures" in sentence
    assert scene.read_metric() == [("log", "forged", "validator-0")]


def test_strangers_get_no_label_of_their_own_and_empty_records_count(scene: Scene) -> None:
    for _ in range(20):
        scene.flood(encode_record(scene.build_batch(os.urandom(32))), RECORD_BYTES + 1000)
    for _ in range(DISHONEST_LIMIT_BYTES // 7):
        scene.monitor.note("updates", b"", take_record(scene.chain.state, b"").broken)
    assert scene.read_metric() == [("log", "strangers", ""), ("updates", "strangers", "")]


def test_late_records_of_many_rounds_and_a_large_late_update_are_no_flood(scene: Scene) -> None:
    late = scene.chain.vote(3, scene.chain.update(0))
    for _ in range(20):
        scene.chain.play_round()
    scene.flood(late, HONEST_LIMIT_BYTES + 20 * MEMBER_BYTES * 4)

    chunk = encode_record(UpdateChunk(digest("update"), 0, (), bytes(RECORD_BYTES)))
    for _ in range(1000):
        scene.monitor.note("updates", chunk, None)
    assert not scene.ask_doctor()

    for _ in range(2000):
        scene.monitor.note("updates", chunk, None)
    assert scene.read_metric() == [("updates", "unsigned", "")]


def test_an_old_flood_is_not_reported_while_a_node_catches_up(tmp_path: Path) -> None:
    scene = Scene(tmp_path)
    scene.flood(bytes(RECORD_BYTES), 2 * DISHONEST_LIMIT_BYTES)
    assert not scene.ask_doctor()


def test_the_advised_quota_is_an_update_in_ten_seconds_but_no_less_than_the_log_needs() -> None:
    genesis = build_genesis()
    model = ModelSpec((TensorSpec("w", (10**7,), "float32", "train"),), size=10**7, chunk_size=10**7)
    assert compute_write_quota(genesis) == 100_000
    assert compute_write_quota(replace(genesis, model=model)) == 4 * 10**6
