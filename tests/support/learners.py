"""Learners and engines for tests that build single nodes."""

from flobc.adapters.memory_stores import MemoryModels
from flobc.learning.learners.port import TrainJob
from flobc.learning.learners.task_adapter import TaskLearner, TaskWorkload, as_workload
from flobc.learning.task_api.task import TrainResult
from flobc.node.certified_models import CertifiedModels
from flobc.node.local_update import TrainingEngine, UpdateCoding
from flobc.preparation.node_learners import open_trainers, open_validator


def bind(task, examples):
    """Return the learner of a task with these examples."""
    return TaskLearner(TaskWorkload(task), examples)


def build_training_engine(genesis, models=None):
    return TrainingEngine(UpdateCoding(genesis), CertifiedModels(MemoryModels() if models is None else models))


def load_training_shards(task, assignment, count):
    """Return the examples that the trainers of one service get."""
    learners = open_trainers(as_workload(task), assignment)
    return [learners.get_trainer(assignment.index + ahead).examples for ahead in range(count)]


def load_validation_shard(task, assignment, trainers):
    """Return the examples that a validator service gets."""
    return open_validator(as_workload(task), assignment, trainers).examples


def train_on(learner, model, settings, seed=0):
    return learner.train(TrainJob(model, settings, seed))


def train_many(task, vectors, shards, settings, seeds):
    """Train as the trainers of one process do, and return the results in the form of ``Task.train``."""
    workload = TaskWorkload(task)
    learners = [TaskLearner(workload, shard) for shard in shards]
    jobs = [TrainJob(vector, settings, seed) for vector, seed in zip(vectors, seeds, strict=True)]
    return [TrainResult(*trained[:4]) for trained in workload.train(learners, jobs)]
