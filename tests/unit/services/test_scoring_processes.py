"""A validator's arithmetic in worker processes: the same results, and no worker is indispensable."""

import shutil
from collections.abc import Iterator
from contextlib import closing, nullcontext
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from flobc import run
from flobc.adapters.filesystem.key_files import create_key_file
from flobc.adapters.filesystem.stores import FileModels
from flobc.adapters.prometheus import Metrics
from flobc.errors import NotFoundError, TransientError, UsageError
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.common_examples import FILE_NAME, build_common_examples, encode_common_examples
from flobc.learning.tasks import get_task
from flobc.node.certified_models import CertifiedModels
from flobc.node.learning_engine import LearningEngine
from flobc.node.novelty import PublicDirections
from flobc.node.payload_encryption import build_context, encrypt_chunks
from flobc.node.validator_jobs import LocalScorer
from flobc.ports.stores import Payload
from flobc.preparation.data_shards import build_shards
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.node_learners import open_learners
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.roles.duty_types import Assess, EvaluateBase
from flobc.runtime.problems import ProblemFile, read_problems
from flobc.runtime.settings import ValidatorSettings
from flobc_validator import worker_jobs
from flobc_validator.reading_stores import open_reading_stores
from flobc_validator.scoring_processes import ScoringProcesses
from flobc_validator.scoring_worker import load_common_examples
from tests.support.dialogue import digest, identity
from tests.support.payloads import build_payload
from tests.support.scraping import scrape
from tests.support.settings import make_settings

RUN = make_settings(task="examples.numpy_task:task", trainers=2, validators=4)
TASK = get_task(RUN.task)
PREPARED = prepare_chain(RUN, as_workload(TASK))
DUTY = EvaluateBase(0, PREPARED.genesis.initial_model)


def build_settings(data: Path, shards: int = 4) -> ValidatorSettings:
    key = data / "key"
    if not key.exists():
        create_key_file(key)
    return ValidatorSettings(genesis=data, data=data, kafka="nowhere:1", key=key, index=1, shards=shards)


@pytest.fixture
def processes(tmp_path: Path) -> Iterator[ScoringProcesses]:
    FileModels(tmp_path / "models").put(PREPARED.genesis.initial_model, PREPARED.initial_model)
    made = ScoringProcesses(build_settings(tmp_path), PREPARED.genesis, Metrics())
    yield made
    made.close()


@pytest.mark.slow
def test_a_worker_finds_what_this_process_finds_and_a_killed_one_is_replaced(
    processes: ScoringProcesses, tmp_path: Path
) -> None:
    engine = LearningEngine(PREPARED.genesis, CertifiedModels(FileModels(tmp_path / "models")), lambda _: None)
    public = PublicDirections(engine, FileModels(tmp_path / "sketches"), PREPARED.validators[1])
    expected = LocalScorer(engine, open_learners(RUN, PREPARED.workload).validators[1], public).evaluate(DUTY)
    processes.prepare()
    assert processes.evaluate(DUTY) == expected
    for worker in map(psutil.Process, processes.pool.list_workers()):
        worker.kill()
    with pytest.raises(TransientError, match="a new one replaces it"):
        processes.evaluate(DUTY)
    assert processes.evaluate(DUTY) == expected
    with pytest.raises(NotFoundError):
        processes.evaluate(EvaluateBase(9, digest("no such model")))
    processes.close()
    with pytest.raises(TransientError, match="closed"):
        processes.evaluate(DUTY)


@pytest.mark.slow
def test_a_worker_that_cannot_have_its_shard_says_why(tmp_path: Path) -> None:
    processes = ScoringProcesses(build_settings(tmp_path, shards=1), PREPARED.genesis, Metrics())
    try:
        with pytest.raises(UsageError, match="FLOBC_INDEX is 1"):
            processes.prepare()
    finally:
        processes.close()


@pytest.mark.slow
@pytest.mark.parametrize("has_payloads", [True, False])
def test_a_late_validator_computes_the_newest_blocks_from_their_updates(tmp_path: Path, has_payloads: bool) -> None:
    """It has no peers here, so it gets a model only by computing it."""
    result = run(task=RUN.task, codec="sparse:density=0.5", encryption=False, rounds=2, directory=tmp_path / "run")
    genesis, data = result.state.genesis, tmp_path / "data"
    models = FileModels(data / "models")
    models.put(genesis.initial_model, result.prepared.initial_model)
    if has_payloads:
        shutil.copytree(tmp_path / "run" / "payloads", data / "payloads")
    processes = ScoringProcesses(build_settings(data), genesis, Metrics())
    try:
        parent = build_initial_state(genesis).head.header
        for block in result.blocks:
            processes.vectors.on_certified(block, parent, genesis.params)
            parent = block.header
        processes.vectors.keep_models(frozenset())  # as after a block that makes the first model too old
        with nullcontext() if has_payloads else pytest.raises(NotFoundError):
            processes.evaluate(EvaluateBase(parent.height, parent.model))
    finally:
        processes.close()
    assert len(parent.vectors) == 3
    assert [models.has(digest) for digest in parent.vectors] == [has_payloads] * 3


@pytest.mark.slow
@pytest.mark.parametrize("aggregator", ["weighted_mean", "median"])
def test_two_workers_compute_what_one_does_although_one_dies_between_its_jobs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, aggregator: str
) -> None:
    """AGG-20, JOINT-3."""
    result = run(
        task=RUN.task, trainers=32, aggregator=aggregator, encryption=False, rounds=1, directory=tmp_path / "run"
    )
    genesis, data = result.state.genesis, tmp_path / "data"
    FileModels(data / "models").put(genesis.initial_model, result.prepared.initial_model)
    shutil.copytree(tmp_path / "run" / "payloads", data / "payloads")
    reader = result.open_chain()
    states = [step.after for step in fold_log(reader.begin(), reader.records())]
    scoring = next(state.scoring for state in reversed(states) if state.scoring)
    closed = next(state.closed for state in states if state.closed)
    duty = Assess(scoring, states[0].head.header, None, genesis.training)
    one, two = (
        ScoringProcesses(build_settings(data).model_copy(update={"scorers": count}), genesis, Metrics())
        for count in (1, 2)
    )
    call_each = two.pool.call_each
    fatal = [worker_jobs.compare] if aggregator == "median" else [worker_jobs.add]

    def kill_first(work, arguments):
        if work in fatal:
            fatal.clear()
            psutil.Process(two.pool.list_workers()[1]).kill()
        return call_each(work, arguments)

    monkeypatch.setattr(two.pool, "call_each", kill_first)
    try:
        two.prepare()
        with pytest.raises(TransientError, match="a new one replaces it"):
            two.assess(duty)
        assert two.assess(duty) == one.assess(duty)
        assert two.aggregate(closed, duty.parent) == result.blocks[0].result
    finally:
        one.close()
        two.close()


def can_read(payload: Payload, recipients: tuple[bytes, ...]) -> bool:
    """This runs in a worker. With recipients, it uses no stored secret of the update."""
    try:
        return list(worker_jobs._worker.engine.reader.read(payload, recipients)) == [b"update"]
    except NotFoundError:
        return False


@pytest.mark.slow
def test_every_worker_forgets_the_sessions_of_a_deleted_key_although_another_has_died(tmp_path: Path) -> None:
    """PRIV-7."""
    settings = build_settings(tmp_path).model_copy(update={"scorers": 2})
    genesis = replace(PREPARED.genesis, params=replace(PREPARED.genesis.params, payloads="encrypted"))
    stores = open_reading_stores(settings, genesis)
    recipients = (stores.keys.create(1),)
    trainer = identity("trainer", 0)
    chunks = encrypt_chunks([b"update"], trainer, build_context(bytes(32), trainer.public_key, 0, 0), recipients)
    jobs = dict.fromkeys(range(2), (build_payload(base_height=0, chunks=chunks), recipients))
    with closing(ScoringProcesses(settings, genesis, Metrics())) as processes:
        assert processes.pool.call_each(can_read, jobs) == [True, True]
        stores.drop_keys(2)
        assert processes.pool.call_each(can_read, jobs) == [True, True], "the sessions are still in memory"
        psutil.Process(processes.pool.list_workers()[0]).kill()
        processes.pool.drop_sessions()
        assert processes.pool.call_each(can_read, jobs) == [False, False]


def test_a_validator_takes_only_the_common_examples_that_the_genesis_names(tmp_path: Path) -> None:
    """JOINT-3."""
    common, other = (build_common_examples(build_shards(RUN, TASK).test, seed) for seed in (0, 1))
    genesis = replace(PREPARED.genesis, common_examples=common.digest)
    path = tmp_path / FILE_NAME

    assert load_common_examples(PREPARED.genesis, path) == (None, None)
    assert "cannot be read" in str(load_common_examples(genesis, path))
    for data, cause in ((b"PK", "is damaged"), (encode_common_examples(other), "has other examples")):
        path.write_bytes(data)
        loaded, problem = load_common_examples(genesis, path)
        assert loaded is None
        assert cause in str(problem)

    path.write_bytes(encode_common_examples(common))
    loaded, problem = load_common_examples(genesis, path)
    assert (loaded and loaded.digest, problem) == (common.digest, None)


@pytest.mark.slow
def test_a_validator_without_the_common_examples_continues_and_says_so(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """JOINT-3."""
    common = build_common_examples(build_shards(RUN, TASK).test, seed=0)
    genesis = replace(PREPARED.genesis, common_examples=common.digest)
    settings = build_settings(tmp_path).model_copy(update={"genesis": tmp_path / "genesis"})
    FileModels(tmp_path / "models").put(genesis.initial_model, PREPARED.initial_model)

    for is_unused in (True, False):
        metrics = Metrics()
        with closing(ScoringProcesses(settings, genesis, metrics, problems=ProblemFile(tmp_path))) as processes:
            processes.prepare()
            assert processes.evaluate(DUTY).report.loss > 0

        assert scrape(metrics)["flobc_common_examples_unused", ()] == is_unused
        assert len(read_problems(tmp_path, "common-examples-unused")) == is_unused
        assert caplog.text.count("scores without the common examples") == 1
        (tmp_path / FILE_NAME).write_bytes(encode_common_examples(common))
