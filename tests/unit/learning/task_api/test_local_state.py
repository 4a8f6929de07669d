"""State that stays at a trainer, and tasks with local layers."""

from collections import Counter

import numpy as np
import pytest
import torch
from safetensors.torch import load
from torch import nn

from flobc import Examples, PersonalizedTask, Splits, TorchTask, TrainSettings, run
from flobc.adapters.filesystem.local_states import FileLocalStates
from flobc.errors import DataError, UsageError
from flobc.learning.learners.task_adapter import TaskWorkload
from flobc.research.simulation.trainers import Trainers

SETTINGS = TrainSettings(learning_rate=0.5, batch_size=16, epochs=2)
RUN = {"trainers": 2, "validators": 2, "partition": "groups", "validator_partition": "groups", "workers": 1}


def test_a_repeated_training_reads_the_same_state_and_old_states_are_deleted(tmp_path):
    for number, k in ((1, 0), (2, 0), (2, 1), (10, 0), (10, 1)):
        FileLocalStates(tmp_path).write(0, number, k, f"{number}.{k}".encode())
    assert [FileLocalStates(tmp_path).read(0, *slot) for slot in ((10, 0), (10, 1), (11, 0))] == [
        b"2.1",
        b"10.0",
        b"10.1",
    ]
    assert len(list((tmp_path / "trainer-0").iterdir())) == 3
    assert FileLocalStates(tmp_path).read(1, 11) == b""


def test_an_emptied_state_stays_empty(tmp_path):
    FileLocalStates(tmp_path).write(0, 1, 0, b"")
    assert not list(tmp_path.iterdir())
    FileLocalStates(tmp_path).write(0, 2, 0, b"kept")
    FileLocalStates(tmp_path).write(0, 3, 0, b"")
    assert FileLocalStates(tmp_path).read(0, 4) == b""


def load_opposite_sites(source):
    """Both sites depend on the same feature, but code the label the other way round."""
    features = np.random.default_rng(0).normal(size=(480, 4)).astype(np.float32)
    sites = np.arange(480) % 2
    examples = Examples(features, (features[:, 0] > 0) ^ sites)
    groups = dict.fromkeys(("groups", "validation_groups", "test_groups"), sites[:160])
    return Splits(examples[:160], examples[160:320], examples[320:], **groups)


def build_model():
    return nn.Sequential(nn.Linear(4, 2), nn.Linear(2, 2))


def build_task(layers=("1",)):
    return PersonalizedTask("heads", build_model, load_opposite_sites, SETTINGS, local_layers=layers)


def test_personal_heads_fit_sites_that_one_model_cannot_and_are_never_published():
    shared = run(task=TorchTask("shared", build_model, load_opposite_sites, SETTINGS), rounds=3, **RUN)
    personal = run(task=build_task(), rounds=3, **RUN)
    assert min(site["accuracy"] for site in shared.sites) < 0.6
    assert min(site["accuracy"] for site in personal.sites) > 0.85
    first = personal.prepared.initial_model
    assert np.array_equal(personal.vector[10:], first[10:])
    assert (personal.vector[:10] != first[:10]).all()


def test_a_resumed_run_continues_with_its_local_layers(tmp_path):
    whole = run(task=build_task(), rounds=3, **RUN)
    run(task=build_task(), rounds=2, directory=tmp_path / "run", **RUN)
    resumed = run(task=build_task(), rounds=3, directory=tmp_path / "run", **RUN)
    assert np.array_equal(resumed.vector, whole.vector)
    for site in (0, 1):
        resumed.model.load_state_dict(load(FileLocalStates(tmp_path / "run" / "local").read(site, 4)), strict=False)
        own = resumed.test_set[site::2]
        answers = resumed.model(torch.from_numpy(own.features)).argmax(1).numpy()
        assert (answers == own.labels).mean() > 0.85


class CountingTask(TorchTask):
    """Its state has a byte for each training."""

    def __init__(self):
        super().__init__("counting", build_model, load_opposite_sites, SETTINGS)

    def train_with_state(self, vector, examples, settings, seed, state):
        return self.train(vector, examples, settings, seed), state + b"."


class CountingWorkload(TaskWorkload):
    """After each round, it notes the states beside the published updates."""

    def __init__(self):
        super().__init__(CountingTask())
        self.published = Counter()
        self.seen = []

    def train(self, learners, jobs):
        for job in jobs:
            assert list(job.feedback) == [b"%d" % height for height in range(1, job.settings.round)]
        return super().train(learners, jobs)

    def get_feedback_receiver(self):
        return "the test"

    def compute_feedback(self, model, feedback, states):
        self.seen.append(([len(state) for state in states], [self.published[index] for index in range(len(states))]))
        return b"%d" % (len(feedback) + 1)


def test_an_evaluation_gets_only_the_states_of_trainings_that_have_ended_in_virtual_time(monkeypatch):
    """A worker computes a slow trainer's training long before its end, at a moment that differs from run to run."""
    task = CountingWorkload()
    send = Trainers.send

    def count_and_send(self, index, payload):
        task.published[index] += 1
        send(self, index, payload)

    monkeypatch.setattr(Trainers, "send", count_and_send)
    run(task=task, trainers=6, validators=1, rounds=5, workers=1, sync="bap")

    assert len(task.seen) == 4
    assert any(len(set(published)) > 1 for _, published in task.seen)
    assert [stored for stored, _ in task.seen] == [published for _, published in task.seen]


def test_a_training_starts_from_the_stored_layers():
    task = build_task()
    examples = load_opposite_sites(None).train
    vector = task.initial_vector(0)

    first, state = task.train_with_state(vector, examples, SETTINGS, 0, b"")
    assert not np.array_equal(task.train_with_state(vector, examples, SETTINGS, 0, state)[0].vector, first.vector)
    with pytest.raises(DataError, match="local layers do not fit"):
        task.train_with_state(vector, examples, SETTINGS, 0, state[:20])


@pytest.mark.parametrize(
    ("layers", "options", "message"),
    [
        (["head"], {}, "trains no layer 'head'"),
        (["*"], {}, "share nothing"),
        (["1"], {"dp_epsilon": 8}, "local layers"),
    ],
)
def test_invalid_local_layers(layers, options, message):
    with pytest.raises(UsageError, match=message):
        run(task=build_task(layers), rounds=1, **RUN, **options)
