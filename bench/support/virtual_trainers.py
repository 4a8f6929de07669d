"""Train one client of the simulation benchmarks. FLoBC and Flower use this same code, model, data and settings.

Flower's processes lack some packages, such as torch. They import these packages from the project's environment, which
is last on their import path.
"""

import dataclasses
import functools
import os
import sys
from typing import Any

PACKAGES = "FLOBC_BENCH_PACKAGES"
TASK = "synthetic:examples=20000,features=64,classes=10"
PARTITION = "dirichlet:0.5"
BATCH_SIZE = 8
EPOCHS = 5
TRAINERS = 1_000
ROUNDS = 20


@functools.cache
def open_simulation(trainers: int) -> tuple[Any, Any, list[Any]]:
    """Return the task, the training examples, and each trainer's example indices.

    They are computed once per process.
    """
    packages = os.environ.get(PACKAGES)
    if packages and packages not in sys.path:
        sys.path.append(packages)
    import torch  # noqa: PLC0415  importable only with the path above

    from flobc.learning.data.partitioning import assign_indices, parse_scheme  # noqa: PLC0415
    from flobc.learning.task_api.task import DataSource  # noqa: PLC0415
    from flobc.learning.tasks import get_task  # noqa: PLC0415

    torch.set_num_threads(1)
    task = get_task(TASK)
    train = task.load(DataSource()).train
    return task, train, assign_indices(train.labels, trainers, parse_scheme(PARTITION), seed=1)


def get_initial(trainers: int) -> Any:
    """Return the untrained model."""
    return open_simulation(trainers)[0].initial_vector(0)


def train_client(weights: Any, client: int, trainers: int, seed: int) -> tuple[Any, int]:
    """Return a client's model after its local training, and its number of examples."""
    task, train, indices = open_simulation(trainers)
    settings = dataclasses.replace(task.default_settings, batch_size=BATCH_SIZE, epochs=EPOCHS)
    shard = train[indices[client]]
    return task.train(weights, shard, settings, seed).vector, len(shard)


def measure_accuracy(weights: Any, trainers: int) -> float:
    """Return the accuracy on all training examples, from 0 to 1."""
    task, train, _ = open_simulation(trainers)
    return float(task.evaluate(weights, train).accuracy)
