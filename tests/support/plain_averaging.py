"""Federated averaging as a script of plain torch does it: no chain, no scores, float32 means of state dicts."""

import numpy as np
import torch
from torch import Tensor, nn

from flobc.config.run_parameters import ResolvedSettings
from flobc.learning.frameworks.pytorch.batches import Batch, load_batch
from flobc.learning.frameworks.pytorch.library_losses import build_objective
from flobc.learning.frameworks.pytorch.model_factory import find_dtype
from flobc.learning.frameworks.pytorch.objectives import Objective, count_answers
from flobc.learning.frameworks.pytorch.predictions import count_correct
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.task import Evaluation, Examples, Task, TrainSettings
from flobc.node.seeds import derive_seed
from flobc.preparation.data_shards import Shards, build_shards
from flobc.preparation.held_out import hold_out


def select_test(task: Task, shards: Shards) -> Examples:
    """Return the examples on which a run tests, which are no copies of training examples."""
    return hold_out(None, task, shards.splits).splits.test


def average_plainly(task: Task, settings: ResolvedSettings) -> Evaluation:
    """Return how the averaged model does on the test set, from the first model and the shards that a run has."""
    if not isinstance(task, TorchTask):
        return _average_vectors(task, settings)

    shards = build_shards(settings, task)
    objective = build_objective(task.loss)
    torch.manual_seed(derive_seed(settings.seed, "model") % 2**63)
    model = task.build_model()

    dtype = find_dtype(model)
    cpu = torch.device("cpu")
    test = load_batch(select_test(task, shards), cpu, task.input_shape, dtype)
    feed_few(model, test, objective)
    parts = [load_batch(shard, cpu, task.input_shape, dtype) for shard in shards.trainers]

    torch.manual_seed(settings.seed)
    for _ in range(settings.rounds):
        states = [_train(_copy(task, model), part, objective, task.default_settings).state_dict() for part in parts]
        model.load_state_dict({name: _average([state[name] for state in states]) for name in states[0]})
    return evaluate_plainly(model, test, objective)


def feed_few(model: nn.Module, batch: Batch, objective: Objective) -> None:
    """Let lazy layers get their sizes."""
    with torch.no_grad():
        batch.select(torch.arange(4)).feed(model.eval(), objective.feeds_labels)


def _copy(task: TorchTask, model: nn.Module) -> nn.Module:
    """Build the model anew: torch copies none whose weights are computed, as pruned ones are."""
    copied = task.build_model()
    copied.load_state_dict(model.state_dict())
    return copied


def _average_vectors(task: Task, settings: ResolvedSettings) -> Evaluation:
    shards = build_shards(settings, task)
    vector = task.initial_vector(derive_seed(settings.seed, "model"))
    for number in range(settings.rounds):
        actual = [task.train(vector, shard, task.default_settings, number).vector for shard in shards.trainers]
        vector = np.mean(actual, axis=0, dtype=np.float32)
    return task.evaluate(vector, shards.test)


def _train(model: nn.Module, shard: Batch, objective: Objective, settings: TrainSettings) -> nn.Module:
    kinds = {"sgd": torch.optim.SGD, "adam": torch.optim.Adam, "adamw": torch.optim.AdamW}
    learnt = [parameter for parameter in model.parameters() if parameter.requires_grad]
    optimizer = kinds[settings.optimizer](learnt, lr=settings.learning_rate, weight_decay=settings.weight_decay)

    model.train()
    for _ in range(settings.epochs or 1):
        for indices in torch.split(torch.randperm(len(shard)), settings.batch_size):
            batch = shard.select(indices)
            optimizer.zero_grad()
            objective.loss(batch.feed(model, objective.feeds_labels), batch.labels).backward()
            optimizer.step()
    return model


def _average(tensors: list[Tensor]) -> Tensor:
    moves = tensors[0].is_floating_point() or tensors[0].is_complex()
    return torch.stack(tensors).mean(0) if moves else tensors[0]


def evaluate_plainly(model: nn.Module, test: Batch, objective: Objective) -> Evaluation:
    """Return mean loss and share of right answers in evaluation mode."""
    model.eval()
    loss = 0.0
    right = 0.0
    count = 0
    with torch.no_grad():
        for batch in test.split(256):
            outputs = batch.feed(model, objective.feeds_labels)
            answers = count_answers(batch.labels)
            loss += float(objective.loss(outputs, batch.labels)) * answers
            right += float(torch.div(*count_correct(objective, outputs, batch.labels))) * answers
            count += answers
    return Evaluation(loss / count, right / count, len(test))
