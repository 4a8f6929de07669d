"""A trainer or validator that does not take part says why: once, in its log, a metric and a file, and to the doctor."""

import copy
import logging
import os
import signal
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pytest

from flobc.adapters.filesystem.key_files import create_key_file
from flobc.adapters.filesystem.stores import FileModels
from flobc.adapters.memory_stores import MemoryModels
from flobc.adapters.prometheus import Metrics
from flobc.config.shard_assignment import ShardAssignment
from flobc.errors import DataError, TransientError
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.tasks import get_task
from flobc.learning.tasks.registry import get_workload
from flobc.ops.doctor.findings import CheckResult
from flobc.ops.doctor.local_system import check_health_issues
from flobc.ops.doctor.members import compare_members
from flobc.ports.telemetry import SILENCE
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.node_learners import find_nonfinite_training_value
from flobc.protocol.messages import UpdateHeader, decode_record
from flobc.protocol.roles.duty_types import EvaluateBase
from flobc.runtime.event_loop import Topics
from flobc.runtime.health_issues import HealthIssues
from flobc.runtime.participation_monitor import ParticipationMonitor, compute_quiet_span
from flobc.runtime.problems import ProblemFile
from flobc.runtime.settings import ValidatorSettings
from flobc_validator.scoring_processes import ScoringProcesses
from flobc_validator.worker_jobs import explain
from tests.support.dialogue import Chain, build_joint_params, build_params
from tests.support.gappy_task import TRAINING_PLACE
from tests.support.hand_scheduler import HandScheduler
from tests.support.learners import load_training_shards
from tests.support.memory_peers import MemoryLedgerPeer
from tests.support.memory_stores import MemoryStates
from tests.support.services import ServiceSimulation, SilentUpdates
from tests.support.settings import make_settings
from tests.support.waiting import PATIENCE_S, wait_until

TASK, MISFIT_TASK = "tests.support.gappy_task:task", "tests.support.misfit_task:task"
ABSENT = 2


@pytest.fixture
def chain() -> Chain:
    """A chain whose last trainer has had nothing accepted for as long as it takes to be asked why."""
    chain = Chain()
    span = compute_quiet_span(chain.state.params.sync)
    chain.play_round()
    for _ in range(span + 1):
        chain.play_round(*range(ABSENT))
    return chain


def is_reported(problems: ProblemFile, node: str) -> bool:
    return any(problem.node == node for problem in problems.get("not-taking-part"))


def watch(
    chain: Chain, trainer: int, path: Path | None = None
) -> tuple[ParticipationMonitor, ProblemFile, HandScheduler]:
    problems, scheduler = ProblemFile(path), HandScheduler()
    key = chain.trainers[trainer].public_key
    actual = ParticipationMonitor(
        f"trainer-{trainer}", key, HealthIssues(SILENCE, problems), scheduler, lambda: "row 3 has nan"
    )  # type: ignore[arg-type]
    actual._first_height = 0
    return actual, problems, scheduler


def test_a_cause_is_reported_once_and_until_the_trainer_takes_part_again(
    chain: Chain, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "nodes" / "trainer-0"
    participation, problems, scheduler = watch(chain, 0, path)
    for _ in range(3):
        participation.on_useless_training()
        scheduler.advance(1)
        participation.on_block(chain.state)
    assert caplog.text.count("its training gives no finite numbers, because row 3 has nan") == 1
    (finding,) = check_health_issues(tmp_path)
    assert (finding.level, finding.check) == ("problem", "trainer-0")
    assert "row 3 has nan" in finding.message
    participation.on_trained()
    participation.on_published(chain.state.height)
    participation.on_block(chain.state)
    assert not is_reported(problems, "trainer-0")
    assert list(check_health_issues(tmp_path)) == []


def test_a_spent_privacy_budget_stays_reported(chain: Chain, tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    """PRIV-17"""
    path = tmp_path / "nodes" / "trainer-0"
    participation, problems, _ = watch(chain, 0, path)
    for _ in range(2):
        participation.on_spent_budget()
        participation.on_block(chain.state)  # which still has its last updates
    assert caplog.text.count("its privacy budget is spent") == 1
    assert is_reported(problems, "trainer-0")
    (finding,) = check_health_issues(tmp_path)
    assert "FLOBC_DP_EPSILON" in finding.message


@pytest.mark.parametrize(
    ("published", "cause"),
    [
        ("nothing", "rounds close before"),
        ("in time", "Kafka may withhold them"),
        ("too late", "after their rounds have closed"),
    ],
)
def test_a_trainer_of_which_nothing_is_accepted_says_what_it_knows(
    chain: Chain, caplog: pytest.LogCaptureFixture, published: str, cause: str
) -> None:
    participation, problems, scheduler = watch(chain, ABSENT)
    participation._height = chain.state.height
    if published != "nothing":
        participation.on_published(chain.state.height - (published == "too late"))
    for _ in range(2):
        participation.on_block(chain.state)
        scheduler.advance(1)

    assert caplog.text.count(cause) == 1
    assert is_reported(problems, f"trainer-{ABSENT}")

    present, problems, _ = watch(chain, 0)
    present.on_block(chain.state)
    assert not is_reported(problems, "trainer-0")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "cause"), [("model", "no ledger has sent it the model"), ("Kafka", "Kafka has acknowledged none")]
)
def test_a_trainer_names_the_service_that_keeps_its_updates_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, fault: str, cause: str
) -> None:
    """Its own speed is not to blame, and what Kafka has not acknowledged is not published."""
    params = build_params(
        "bsp", round_timeout_ms=100, liveness_rounds=2, max_updates_per_round=2, majority_ratio_ppm=1_000_000
    )
    simulation = ServiceSimulation(
        make_settings(task="examples.numpy_task:task", trainers=3, validators=1, params=params, chunk_size=4), tmp_path
    )

    try:
        simulation.start_validator(0)
        simulation.start_ledger()
        wait_until(lambda: simulation.models.has(simulation.genesis.initial_model), "the ledger's start")

        # The others start later. If their rounds ended during its training, its speed would be to blame.
        with monkeypatch.context() as patch:
            if fault == "model":
                is_waiting = threading.Event()
                patch.setattr(MemoryLedgerPeer, "get_model", lambda *_: is_waiting.set())
                patch.setattr(simulation, "open_models", MemoryModels)
            else:
                updates = SilentUpdates()
                is_waiting = updates.taken
                patch.setattr(simulation, "open_topics", lambda: Topics(simulation.broker.open("log"), updates))
            simulation.start_trainer(ABSENT)
            assert is_waiting.wait(PATIENCE_S)

        simulation.start_trainers((0, 1))
        wait_until(lambda: f"trainer-{ABSENT} does not take part" in caplog.text, "the trainer's report")
    finally:
        simulation.stop()

    messages = "\n".join(message for message in caplog.messages if f"trainer-{ABSENT}" in message)
    assert cause in messages
    assert "rounds close before" not in messages


@pytest.mark.slow
def test_a_trainer_gives_up_an_upload_that_has_become_too_old(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """On this link each record needs a round. The rest of an old update would only delay the next one."""
    params = build_params("bsp", round_timeout_ms=100, max_updates_per_round=2, majority_ratio_ppm=1_000_000)
    simulation = ServiceSimulation(
        make_settings(task="examples.numpy_task:task", trainers=3, validators=1, params=params, chunk_size=1), tmp_path
    )
    topics = simulation.open_topics()
    append = topics.updates.append
    sent: list[object] = []

    def append_slowly(key: bytes, value: bytes, traces: Sequence[str] = ()) -> Future[None]:
        follower = simulation.followers[ABSENT]  # not the ledger, which may be many blocks ahead of the trainer
        height = follower.state.height
        sent.append(decode_record(value))
        wait_until(lambda: follower.state.height > height or not simulation.others, "the next block")
        return append(key, value, traces)

    def list_headers() -> list[UpdateHeader]:
        return [record for record in sent if isinstance(record, UpdateHeader)]

    try:
        simulation.start_validator(0)
        simulation.start_ledger()
        simulation.start_trainers((0, 1))
        simulation.wait_for_height(1)
        monkeypatch.setattr(topics.updates, "append", append_slowly)
        monkeypatch.setattr(simulation, "open_topics", lambda: topics)
        simulation.start_trainer(ABSENT)
        wait_until(lambda: len(list_headers()) > 1 and "gave up sending" in caplog.text, "the next update")
    finally:
        simulation.stop_ledgers()
        simulation.stop()
    first, second, *_ = list_headers()
    assert sent.index(second) < first.num_chunks


def ask_doctor(chain: Chain) -> Iterator[CheckResult]:
    blocks = {block.height: block for block in chain.blocks}
    ledger = MemoryLedgerPeer(chain.genesis, blocks, MemoryStates(), MemoryModels())  # type: ignore[arg-type]
    return compare_members(chain.state, ledger)


def test_the_doctor_finds_missing_members_in_the_chain(chain: Chain) -> None:
    trainers, validators = ask_doctor(chain)
    assert trainers.level == "warning"
    assert trainers.message.endswith(f"see the logs of trainer-{ABSENT}.")
    assert validators.message == "3 of 4 voted in the last 20 blocks; see the logs of validator-3."


def test_the_doctor_names_a_validator_that_seals_but_withholds_its_assessments() -> None:
    """JOINT-5: it delays every round."""
    chain = Chain(params=build_joint_params())
    warnings = []
    for _ in range(2):
        chain.fix_updates()
        chain.assess(by=(1, 2, 3))
        chain.expire()
        chain.commit()
        warnings.append([result.message for result in ask_doctor(chain) if result.check == "assessments"])

    assert warnings[0] == []
    assert [message.split(" rounds")[0] for message in warnings[1]] == ["validator-0 has not assessed 2 of the last 2"]


def test_a_trainer_whose_update_is_rejected_takes_part(chain: Chain) -> None:
    """Only the notice for lost weight reports it, so a short run of rejections accuses no trainer."""
    rejected = copy.copy(chain)
    rejected.blocks = list(chain.blocks)
    rejected.votes(rejected.update(ABSENT), *[-900_000] * chain.state.quorum)
    rejected.play_round(*range(ABSENT))

    participation, problems, _ = watch(chain, ABSENT)
    participation.on_block(rejected.state)
    assert not is_reported(problems, f"trainer-{ABSENT}")
    assert [result.level for result in ask_doctor(rejected) if result.check == "active trainers"] == ["ok"]


def test_steps_that_the_backstop_cancels_are_not_blamed_on_trainers(caplog: pytest.LogCaptureFixture) -> None:
    """JOINT-9."""
    chain = Chain(params=build_joint_params())
    participation, _, _ = watch(chain, 0)
    span = compute_quiet_span(chain.state.params.sync)
    for _ in range(span + 1):
        participation.on_published(chain.state.height)
        chain.fix_updates()
        while chain.state.scoring is not None:
            chain.assess(model=9.0)
        chain.commit()
        participation.on_block(chain.state)

    trainers, steps, _ = ask_doctor(chain)
    assert (trainers.level, steps.level) == ("ok", "ok")
    assert steps.message.startswith(f"{span} of the last {span} blocks took no step: the backstop cancelled it")
    assert "trainer-0" not in caplog.text


def test_the_doctor_does_not_count_a_trainer_of_a_young_chain_that_sent_nothing() -> None:
    """It is too early for a warning, but the trainer may already have reported that it cannot train."""
    chain = Chain()
    chain.play_round(*range(ABSENT))
    trainers, _ = ask_doctor(chain)
    assert trainers.level == "ok"
    assert trainers.message.startswith(f"{ABSENT} of {len(chain.trainers)} had an update in")


def test_a_missing_value_is_located_in_the_whole_data() -> None:
    """A party knows its own table, not in which order it was dealt out."""
    task = get_task(TASK)
    place = ShardAssignment(0, 3, "iid", 0, None)
    shards = load_training_shards(task, place, 3)
    gaps = [find_nonfinite_training_value(as_workload(task), place, index) for index in range(3)]
    assert [gap is not None for gap in gaps] == [not np.isfinite(shard.features).all() for shard in shards]
    row, column = TRAINING_PLACE
    assert [gap for gap in gaps if gap] == [
        f"the training data's features have nan in row {row}, column {column} (counted from 0)"
    ]


def test_a_trainer_reports_a_missing_value_in_its_data(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.ERROR)
    simulation = ServiceSimulation(make_settings(task=TASK, trainers=3, validators=4, chunk_size=4), tmp_path)
    try:
        simulation.start()
        wait_until(lambda: "its training gives" in caplog.text, "the trainer's report")
    finally:
        simulation.stop()


class EndingWorkers(Metrics):
    """Kills the workers once, as they are asked why the shard gives no finite loss."""

    processes: ScoringProcesses
    has_killed = False

    def time_job(self, job: str) -> AbstractContextManager[None]:
        if job == "explain" and not self.has_killed:
            self.has_killed = True
            for worker in self.processes.pool.list_workers():
                os.kill(worker, signal.SIGKILL)
        return super().time_job(job)


@contextmanager
def score_alone(
    task: str, directory: Path, metrics: Metrics
) -> Iterator[tuple[ScoringProcesses, EvaluateBase, list[str | None]]]:
    """The processes of a chain's only validator, its first duty, and the causes that they report."""
    prepared = prepare_chain(make_settings(task=task, trainers=2, validators=1), get_workload(task))
    FileModels(directory / "models").put(prepared.genesis.initial_model, prepared.initial_model)
    key = directory / "validator.key"
    create_key_file(key)
    settings = ValidatorSettings(genesis=directory, data=directory, kafka="nowhere:1", key=key, index=0, shards=1)
    causes: list[str | None] = []
    processes = ScoringProcesses(settings, prepared.genesis, metrics, on_nonfinite_loss=causes.append)
    try:
        yield processes, EvaluateBase(0, prepared.genesis.initial_model), causes
    finally:
        processes.close()


@pytest.mark.slow
def test_a_validator_whose_shard_lacks_a_value_says_so(tmp_path: Path) -> None:
    """Once, and also when the worker that was to find the place has ended."""
    metrics = EndingWorkers()
    with score_alone(TASK, tmp_path, metrics) as (processes, duty, causes):
        metrics.processes = processes
        with pytest.raises(TransientError, match="ended unexpectedly"):
            processes.evaluate(duty)
        assert causes == []
        for _ in range(2):
            processes.evaluate(duty)
    (cause,) = causes
    assert cause is not None
    assert "its shard's features have nan in row" in cause


@pytest.mark.slow
def test_a_validator_whose_shard_does_not_fit_the_model_says_so(tmp_path: Path) -> None:
    """It gives no votes at all, and evaluates again in vain."""
    with score_alone(MISFIT_TASK, tmp_path, Metrics()) as (processes, duty, causes):
        for _ in range(2):
            with pytest.raises(TransientError, match="label 5, but the model has the classes 0 to 2"):
                processes.evaluate(duty)
    assert causes[0] is not None
    assert causes[0].startswith("it cannot score updates on its shard: ")
    assert "label 5, but the model has the classes 0 to 2" in causes[0]
    assert set(causes) == {causes[0]}, "one cause, so that it is logged once"


def test_data_that_cannot_be_read_again_keeps_no_evaluation_back(monkeypatch: pytest.MonkeyPatch) -> None:
    def find_nonfinite_value() -> str | None:
        raise DataError("There is no file table.csv; check the path.")

    worker = SimpleNamespace(find_nonfinite_value=find_nonfinite_value)
    monkeypatch.setattr("flobc_validator.worker_jobs._worker", worker, raising=False)
    assert "because its data cannot be searched (There is no file table.csv" in str(explain())
