"""Models trained and scored in other processes: the same bits, the task's own errors, and no leaked process."""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from pathlib import Path

import numpy as np
import pytest

import flobc.research.simulation.runner as simulation
from flobc import run
from flobc.errors import DataError, FlobcError
from flobc.learning.learners.port import TrainJob
from flobc.learning.task_api.task import DataSource, Examples
from flobc.learning.tasks import get_task
from flobc.learning.tasks.registry import get_workload
from flobc.node.validator_jobs import LocalScorer
from flobc.research.simulation.worker_learners import WorkerLearner, Workers
from tests.support.learners import bind
from tests.support.settings import make_settings, run_exactly
from tests.support.simulations import simulate_text
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.slow, pytest.mark.turn(1)]

SPEC = "synthetic:examples=400,features=8,classes=3"
SIMULATION = """
run: {{task: "{task}", trainers: 12, validators: 3, rounds: 3, sync: {sync}, codec: {codec}, seed: 7}}
data: {{partition: "dirichlet:0.5"}}
attacks: {{trainers: ["sign_flip@0.2", "nan@0.1"]}}
"""


def start_workers(count: int) -> Workers:
    return Workers(partial(get_workload, SPEC), count)


@pytest.fixture(scope="module")
def workers() -> Iterator[Workers]:
    with closing(start_workers(2)) as started:
        yield started


def test_results_are_the_tasks_own_to_the_last_bit(workers: Workers) -> None:
    task = get_task(SPEC)
    train = task.load(DataSource()).train
    start = task.initial_vector(1)
    shards = [train[np.arange(first, first + 30 + first)] for first in (0, 10, 20)]
    learners = [bind(task, shard) for shard in shards]
    jobs = [TrainJob(start, task.default_settings, seed) for seed in (1, 2, 3)]
    with ThreadPoolExecutor(4) as threads:
        actual = list(threads.map(lambda _: workers.call(learners[0].workload.train, learners, jobs), range(8)))
    wanted = task.train_many([start] * 3, shards, task.default_settings, [1, 2, 3])
    for results in actual:
        assert [item.model.tobytes() for item in results] == [item.vector.tobytes() for item in wanted]
    vectors = [item.vector for item in wanted]
    assert WorkerLearner(bind(task, train), workers).judge(vectors) == task.evaluate_many(vectors, train)


def test_what_a_task_refuses_is_refused_in_its_own_words(workers: Workers) -> None:
    task = get_task(SPEC)
    learner = WorkerLearner(bind(task, task.load(DataSource()).test), workers)
    strange = Examples(np.zeros((4, 8), np.float32), np.array([0, 1, 2, 99]))
    with pytest.raises(DataError, match="99"):
        learner.with_examples(strange).judge([task.initial_vector(1)] * 2)
    learner.judge([task.initial_vector(1)] * 2)


def test_a_killed_worker_is_reported_in_one_sentence() -> None:
    task = get_task(SPEC)
    with closing(start_workers(1)) as workers:
        learner = WorkerLearner(bind(task, task.load(DataSource()).test), workers)
        os.kill(workers._pool.list_pids()[0], signal.SIGKILL)
        with pytest.raises(FlobcError, match=r"code -9; the machine may have too little memory"):
            learner.judge([task.initial_vector(1)] * 2)


def test_no_process_outlives_its_owner() -> None:
    workers = start_workers(2)
    pids = workers._pool.list_pids()
    assert len(pids) == 2
    workers.close()
    wait_until(lambda: not any(os.path.exists(f"/proc/{pid}") for pid in pids))


SCRIPT = """
import os
import torch
import flobc
from flobc.learning.tasks import get_task
from flobc.learning.frameworks.pytorch.task import TorchTask

class Model(torch.nn.Sequential):
    def __init__(self):
        super().__init__(torch.nn.Flatten(), torch.nn.LazyLinear(8), torch.nn.BatchNorm1d(8), torch.nn.Linear(8, 10))

def train_model(module, batches, settings):
    # one write, so that the lines of two workers do not mix
    print("in a worker\\n" if os.getpid() != PARENT else "in the parent\\n", end="")
    for inputs, labels in batches:
        module.zero_grad()
        torch.nn.functional.cross_entropy(module(inputs), labels).backward()
        for parameter in module.parameters():
            parameter.data -= 0.1 * parameter.grad

PARENT = os.getpid()
for workers in (1, 2):
    task = TorchTask("mine", Model, get_task("digits").load_splits, train_model=train_model)
    result = flobc.run(task=task, trainers=2, validators=1, rounds=2, workers=workers)
    print("model", result.state.head.header.model.hex())  # each run on own data has other keys, and so another head
"""


def test_a_task_of_a_script_without_a_guard_trains_in_workers(tmp_path: Path) -> None:
    script = tmp_path / "script.py"
    script.write_text(SCRIPT)
    done = subprocess.run([sys.executable, script], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    alone, together = (line for line in done.stdout.splitlines() if line.startswith("model"))
    assert alone == together
    assert set(done.stderr.splitlines()) == {"in a worker"}


def test_a_task_that_cannot_be_copied_computes_in_one_process(caplog: pytest.LogCaptureFixture) -> None:
    task = type(get_task("examples.numpy_task:task"))()
    task.is_serial = True
    task.lock = threading.Lock()
    assert run(task=task, trainers=2, validators=1, rounds=1, workers=2).state.height == 1
    assert "computes in one process, because worker processes cannot get it (TypeError" in caplog.text


@pytest.mark.parametrize(("sync", "codec"), [("bap", "int16"), ("ssp", "sign")])
def test_a_simulation_is_the_same_with_and_without_processes(
    sync: str, codec: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    text = SIMULATION.format(task=SPEC, sync=sync, codec=codec)
    alone = simulate_text(text, task=None, workers=1)
    monkeypatch.setattr(simulation, "MIN_FOR_PROCESSES", 1)
    used: list[int] = []
    original = Workers.train_updates
    monkeypatch.setattr(Workers, "train_updates", lambda self, *rest: used.append(1) or original(self, *rest))
    together = simulate_text(text, task=None, workers=2)
    assert used
    assert together.state.head_digest.hex() == alone.state.head_digest.hex()


def test_a_run_is_the_same_with_and_without_processes(monkeypatch: pytest.MonkeyPatch) -> None:
    """With processes, candidates are evaluated before validators receive the updates."""
    ahead: list[bytes] = []
    evaluate = LocalScorer.evaluate_ahead
    monkeypatch.setattr(
        LocalScorer, "evaluate_ahead", lambda self, *rest: ahead.append(rest[0]) or evaluate(self, *rest)
    )
    task = get_task("examples.numpy_task:task")
    monkeypatch.setattr(type(task), "is_serial", True, raising=False)
    heads = []
    for workers in (1, 2):
        settings = make_settings(task="examples.numpy_task:task", trainers=4, validators=2, rounds=2, workers=workers)
        heads.append(run_exactly(settings, task=task).state.head_digest)
        assert bool(ahead) == (workers > 1)
    assert heads[0] == heads[1]
