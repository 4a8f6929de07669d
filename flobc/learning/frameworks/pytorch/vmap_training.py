"""Train or score several copies of a torch model in one pass. Each copy has its own weights and examples.

For a small model, function calls take more time than arithmetic. One pass for eight models needs as many calls as a
pass for one model. Torch's ``vmap`` applies the module's operations to a stack of weights.

Some models cannot be computed like this, for instance because they draw random numbers or branch on values. A trial run
detects these models, and their copies are computed one by one.
"""

import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import groupby

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor
from torch.func import functional_call, vmap

from flobc.learning.frameworks.pytorch.batches import Batch, iterate_orders, load_batch, split_for_evaluation
from flobc.learning.frameworks.pytorch.determinism import build_generator
from flobc.learning.frameworks.pytorch.library_losses import weigh_batch
from flobc.learning.frameworks.pytorch.linear_sgd import LinearSgd
from flobc.learning.frameworks.pytorch.nested_labels import require_tensor
from flobc.learning.frameworks.pytorch.objectives import compute_stack_losses, fits_stack
from flobc.learning.frameworks.pytorch.predictions import count_correct
from flobc.learning.frameworks.pytorch.probed_model import ProbedModel
from flobc.learning.frameworks.pytorch.training import Optimizer, build_optimizer
from flobc.learning.task_api.stopping import should_stop
from flobc.learning.task_api.task import Evaluation, Examples, TrainResult, TrainSettings, Vector

UNFIT = (RuntimeError, ValueError, TypeError, IndexError)
"""Errors that torch raises if it cannot compute a model with a stack of weights."""
_TRIAL_TOLERANCE = 1e-3

# For some operations, such as attention, vmap loops over the models and asks for a bug report. Users never called vmap,
# and the result is right. A context manager would not do here, because all threads share the filters.
warnings.filterwarnings("ignore", "There is a performance drop because we have not yet implemented the batching rule")

Rows = npt.NDArray[np.int64]
RowIndex = slice | Tensor
"""Selects rows of a stack. A slice gives views, and a tensor gives copies."""


@dataclass(frozen=True)
class Shard:
    """One model's examples as tensors, their order in each pass, and the lengths of the batches."""

    features: Tensor
    labels: Tensor
    orders: list[Tensor]
    lengths: list[int]


class BatchedModel:
    """Computes several models at once with one module. Each thread has its own.

    A *stack* of M models has the shape (M, D), with one vector per row.
    """

    def __init__(self, model: ProbedModel, device: torch.device) -> None:
        self._module = model.modules.factory.build(seed=0).to(device)
        self._linear_sgd = LinearSgd(self._module)
        self._task = model.task
        self._info = model.info
        self._objective = model.objective
        self._device = device

    def train_many(
        self,
        vectors: Sequence[Vector],
        examples: Sequence[Examples],
        settings: TrainSettings,
        seeds: Sequence[int],
        *,
        is_linear_sgd: bool = False,
    ) -> list[TrainResult] | None:
        """Train each vector on its own examples.

        Args:
            vectors: The M models to start from, float32 of shape (D,) each.
            examples: The shard of each model.
            settings: How long to train, and with which optimizer.
            seeds: The seed of each model's order of batches.
            is_linear_sgd: Whether the model ``is_perceptron``, and the settings ask for plain SGD.

        Returns:
            The M results in the order of ``vectors``, or None if torch cannot compute this model in one pass.
        """
        shards = [
            self._build_shard(shard_examples, settings, seed)
            for shard_examples, seed in zip(examples, seeds, strict=True)
        ]
        order = sorted(range(len(shards)), key=lambda index: _get_sort_key(shards[index], settings), reverse=True)
        stack = self.stack([vectors[index] for index in order])
        ordered_shards = [shards[index] for index in order]

        try:
            pool = _Pool(ordered_shards)
            if is_linear_sgd:
                losses, steps = pool.run(partial(self._step_linear_sgd, self.split(stack), settings.learning_rate))
            else:
                optimizer = _StackOptimizer(self, stack, ordered_shards, settings)
                losses, steps = pool.run(optimizer.write_gradients, optimizer.step)
        except UNFIT:
            return None

        trained_vectors = stack.cpu().numpy()
        results = {}
        for row, index in enumerate(order):
            own_steps = min(steps, len(shards[index].lengths))
            results[index] = TrainResult(trained_vectors[row].copy(), len(examples[index]), losses[row], own_steps)
        return [results[index] for index in range(len(order))]

    def _step_linear_sgd(
        self, weights: dict[str, Tensor], rate: float, rows: RowIndex, features: Tensor, labels: Tensor
    ) -> Tensor:
        """Take a step of plain SGD with some rows of a stack of perceptrons, and return their losses."""
        is_whole_stack = isinstance(rows, slice) and len(labels) == len(next(iter(weights.values())))
        selected_weights = weights if is_whole_stack else {name: tensor[rows] for name, tensor in weights.items()}
        losses = self._linear_sgd.step(selected_weights, features, labels, self._objective.loss, rate)
        if not isinstance(rows, slice):
            for name, trained_copy in selected_weights.items():
                weights[name][rows] = trained_copy
        return losses

    def is_perceptron(self, examples: Examples) -> bool:
        """Return whether all weights serve only in linear layers, as ``LinearSgd`` requires."""
        names = [tensor.name for tensor, _, _ in self._info.layout]
        return self._linear_sgd.fits(names, *_unpack(self._load(examples)), self._objective.loss)

    def evaluate_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation] | None:
        """Score each vector, in the same batches as a single model. Return None if that is impossible in one pass."""
        batches = split_for_evaluation(
            self._load(examples), self._info.total_size, self._task.default_settings.batch_size
        )
        with torch.inference_mode():
            stack = self.stack(vectors)
            sums = torch.zeros(len(stack), 4, dtype=torch.float64, device=self._device)
            try:
                for batch in batches:
                    sums += self._evaluate(stack, *_unpack(batch))
            except UNFIT:
                return None

        # Divide the summed loss by its divisor, and the number of correct answers by the number of all answers.
        means = sums[:, ::2] / sums[:, 1::2]
        return [Evaluation(loss, accuracy, len(examples)) for loss, accuracy in means.tolist()]

    def _load(self, examples: Examples) -> Batch:
        return load_batch(examples, self._device, self._task.input_shape)

    def _build_shard(self, examples: Examples, settings: TrainSettings, seed: int) -> Shard:
        passes = list(iterate_orders(len(examples), settings, build_generator(seed)))
        lengths = [length for _, lengths in passes for length in lengths]
        return Shard(*_unpack(self._load(examples)), [order for order, _ in passes], lengths)

    def stack(self, vectors: Sequence[Vector]) -> Tensor:
        """Return the vectors as rows of one tensor.

        Raises:
            UsageError: One is not a vector of this model.
        """
        for vector in vectors:
            self._info.require_vector(vector)
        return torch.from_numpy(np.stack(vectors)).to(self._device)

    def split(self, stack: Tensor) -> dict[str, Tensor]:
        """Return each tensor of the model as a view of the stack: (M, ...)."""
        places = self._info.layout
        return {tensor.name: stack[:, start:stop].view(len(stack), *tensor.shape) for tensor, start, stop in places}

    def _evaluate(self, stack: Tensor, features: Tensor, labels: Tensor) -> Tensor:
        """Return each model's summed loss, its divisor, correct answers and all answers on a shared batch: (M, 4)."""
        objective = self._objective
        self._module.eval()
        outputs = vmap(lambda weights: functional_call(self._module, weights, (features,)))(self.split(stack))

        if objective.evaluate_stack is not None and fits_stack(outputs, labels):
            losses, accuracies = objective.evaluate_stack(outputs.transpose(1, 2).contiguous(), labels)
            answer_counts = torch.stack([accuracies, torch.ones_like(accuracies)], dim=1) * len(labels)
        else:
            score = vmap(
                lambda model_outputs: (
                    objective.loss(model_outputs, labels),
                    count_correct(objective, model_outputs, labels),
                )
            )
            losses, answer_counts = score(outputs)

        factor, weight = weigh_batch(objective, outputs, labels)
        loss_sums = losses.double() * factor if weight else answer_counts.new_zeros(len(stack))
        return torch.column_stack([loss_sums, torch.full_like(loss_sums, weight), answer_counts])

    def compute_gradients(
        self, weights: Mapping[str, Tensor], features: Tensor, labels: Tensor, tensors: Mapping[str, Tensor]
    ) -> Tensor:
        """Compute the loss and the gradient of each of M models on its own batch.

        Args:
            weights: The models' tensors by name, of shape (M, ...) each.
            features: Each model's batch, of shape (M, B, ...).
            labels: Its labels, of shape (M, B, ...).
            tensors: Tensors like ``weights``, to which the gradients are written.

        Returns:
            The losses, of shape (M,).
        """
        self._module.train()
        weights = {name: tensor.detach().requires_grad_() for name, tensor in weights.items()}
        outputs = vmap(lambda model_weights, batch: functional_call(self._module, model_weights, (batch,)))(
            weights, features
        )
        losses = compute_stack_losses(self._objective.loss, outputs, labels)
        gradients = torch.autograd.grad(losses.sum(), list(weights.values()), materialize_grads=True)
        for name, gradient in zip(weights, gradients, strict=True):
            tensors[name].copy_(gradient)
        return losses.detach()

    def can_train(self, vector: Vector, examples: Examples) -> bool:
        """Return whether one pass over two models gives the same results as two separate passes.

        The answer is always no for models with running statistics, because these do not follow from the weights. It is
        also no for models that draw random numbers, because each model would need a random sequence of its own.
        """
        if any(tensor.kind != "train" for tensor, _, _ in self._info.layout):
            return False

        features, labels = _unpack(self._load(examples))
        stack = self.stack([vector, vector])
        gradients = torch.zeros_like(stack)
        try:
            losses = self.compute_gradients(
                self.split(stack), _repeat_twice(features), _repeat_twice(labels), self.split(gradients)
            )
        except UNFIT:
            return False

        # Compute the reference with the module's own parameters. A stack ignores hooks on them and other references to
        # them, which this comparison must reveal.
        state = self._module.state_dict(keep_vars=True)
        weights = {name: state[name] for name in self.split(stack)}
        with torch.no_grad():
            for name, view in self.split(stack).items():
                weights[name].copy_(view[0])
        self._module.zero_grad()
        reference_loss = self._objective.loss(self._module(features), labels)
        reference_loss.backward()  # type: ignore[no-untyped-call]

        reference_gradients = [each.grad.to_dense() for each in weights.values() if each.grad is not None]
        if len(reference_gradients) < len(weights):  # a stack would apply weight decay to the unused ones
            return False
        gradient = torch.cat([each.reshape(-1) for each in reference_gradients])
        return _is_close(losses, reference_loss.detach().expand(2)) and _is_close(gradients, gradient.expand(2, -1))


def _is_close(stacked: Tensor, alone: Tensor) -> bool:
    return torch.allclose(stacked, alone, rtol=_TRIAL_TOLERANCE, atol=_TRIAL_TOLERANCE, equal_nan=True)


def _unpack(batch: Batch) -> tuple[Tensor, Tensor]:
    """Return features and labels. Only models with a single input are stacked."""
    assert isinstance(batch.inputs, Tensor)
    return batch.inputs, require_tensor(batch.labels)


def _select(rows: Rows, device: torch.device) -> RowIndex:
    """Return an index for ascending rows. Neighbours get a slice, so that they are not copied."""
    first = int(rows[0])
    stop = int(rows[-1]) + 1
    return slice(first, stop) if stop - first == len(rows) else torch.from_numpy(rows).to(device)


def _repeat_twice(batch: Tensor) -> Tensor:
    return batch.expand(2, *batch.shape)


class _StackOptimizer:
    """Trains a stack of models in place, with any optimizer.

    The models are ordered by their number of steps, longest first, so that the models still in training are always the
    first rows. Models with the same number of steps share an optimizer.
    """

    def __init__(self, model: BatchedModel, stack: Tensor, shards: Sequence[Shard], settings: TrainSettings) -> None:
        self._model = model
        self._settings = settings
        self._stack = stack
        self._gradient = torch.zeros_like(stack)
        self._weights = model.split(self._stack)
        self._gradients = model.split(self._gradient)
        self._initial_stack = stack.clone() if settings.proximal_mu else None
        self._optimizers = list(self._build_optimizers(shards))

    def step(self, step: int, num_training: int) -> None:
        """Take the step with this number for the first ``num_training`` models, whose gradients are written."""
        with torch.no_grad():
            if self._initial_stack is not None:
                difference = self._stack[:num_training] - self._initial_stack[:num_training]
                self._gradient[:num_training].add_(difference, alpha=self._settings.proximal_mu)
            for num_steps, optimizer in self._optimizers:
                if num_steps > step:
                    optimizer.step()

    def _build_optimizers(self, shards: Sequence[Shard]) -> Iterator[tuple[int, Optimizer]]:
        """Yield a number of steps and an optimizer for each run of neighbouring rows with that number of steps."""
        row = 0
        for steps, group in groupby(len(shard.lengths) for shard in shards):
            stop = row + len(list(group))
            values = self._stack[row:stop].view(-1)
            gradients = self._gradient[row:stop].view(-1)
            yield steps, build_optimizer([values], [gradients], self._settings)
            row = stop

    def write_gradients(self, row_index: RowIndex, features: Tensor, labels: Tensor) -> Tensor:
        """Compute and store the gradients of some models on their batches, and return their losses."""
        is_view = isinstance(row_index, slice)
        weights = {name: tensor[row_index] for name, tensor in self._weights.items()}
        if is_view:
            gradients = {name: tensor[row_index] for name, tensor in self._gradients.items()}
        else:
            gradients = {name: torch.empty_like(tensor) for name, tensor in weights.items()}

        losses = self._model.compute_gradients(weights, features, labels, gradients)
        if not is_view:
            for name, tensor in gradients.items():
                self._gradients[name][row_index] = tensor
        return losses


class _Pool:
    """The examples of all shards in one tensor, so that one operation selects the batches of many models."""

    def __init__(self, shards: Sequence[Shard]) -> None:
        num_steps = np.array([len(shard.lengths) for shard in shards])
        self._lengths = np.zeros((len(shards), num_steps.max()), dtype=np.int64)  # of each model's batch in each step
        self._lengths[np.arange(num_steps.max()) < num_steps[:, None]] = [n for shard in shards for n in shard.lengths]
        # The number of models that still train in each step.
        self._num_training: list[int] = (np.arange(num_steps.max())[:, None] < num_steps).sum(1).tolist()

        self._seen = self._lengths.sum(1)
        """Number of examples that each model is trained on, repetitions included."""
        # Where each batch begins in ``_order``: after those of earlier models, and the earlier ones of its own.
        self._starts = (self._seen.cumsum() - self._seen)[:, None] + self._lengths.cumsum(1) - self._lengths

        # If a shard is not used completely, copy only the examples that are.
        used_shards = [
            _take_used(shard) if num_seen < len(shard.labels) else shard
            for shard, num_seen in zip(shards, self._seen.tolist(), strict=True)
        ]
        self._features = torch.cat([used_shard.features for used_shard in used_shards])
        self._labels = torch.cat([used_shard.labels for used_shard in used_shards])

        shard_sizes = np.array([len(used_shard.labels) for used_shard in used_shards])
        order = torch.cat([order for used_shard in used_shards for order in used_shard.orders]).numpy()
        self._order = order + (shard_sizes.cumsum() - shard_sizes).repeat(self._seen)

    def run(
        self,
        compute: Callable[[RowIndex, Tensor, Tensor], Tensor],
        finish_step: Callable[[int, int], None] | None = None,
    ) -> tuple[list[float], int]:
        """Go through the steps until the training is stopped. In each, models with equally long batches share a pass.

        Args:
            compute: Makes such a pass. It gets the models' rows, features and labels, and returns their losses.
            finish_step: Gets the number of each step, and how many models have taken part in it.

        Returns:
            The M mean losses, and how many steps the first row has taken.
        """
        device = self._features.device
        loss_sums = torch.zeros(len(self._lengths), dtype=torch.float64, device=device)
        for step, num_training in enumerate(self._num_training):
            lengths = self._lengths[:num_training, step]
            for length in set(lengths.tolist()):
                rows = np.flatnonzero(lengths == length)
                row_index = _select(rows, device)
                loss_sums[row_index] += compute(row_index, *self._gather(rows, step)).double() * length

            if finish_step is not None:
                finish_step(step, num_training)
            if should_stop(step + 1):
                break
        return (loss_sums / torch.from_numpy(self._seen).to(loss_sums)).tolist(), step + 1

    def _gather(self, rows: Rows, step: int) -> tuple[Tensor, Tensor]:
        """Return the batches of these rows, which are equally long: features (M, B, ...) and labels (M, B, ...)."""
        shape = len(rows), int(self._lengths[rows[0], step])
        places = self._starts[rows, step][:, None] + np.arange(shape[1])
        index = torch.from_numpy(self._order[places.reshape(-1)]).to(self._features.device)

        features = self._features.index_select(0, index)
        labels = self._labels.index_select(0, index)
        return features.view(*shape, *features.shape[1:]), labels.view(*shape, *labels.shape[1:])


def _take_used(shard: Shard) -> Shard:
    """Return a shard with only the examples that training uses, in the order in which it uses them."""
    order = torch.cat(shard.orders)
    index = order.to(shard.features.device)
    features = shard.features.index_select(0, index)
    labels = shard.labels.index_select(0, index)
    return Shard(features, labels, [torch.arange(len(order))], shard.lengths)


def _get_sort_key(shard: Shard, settings: TrainSettings) -> tuple[int, list[int]]:
    """Return the sort key of a row: the number of steps, then the lengths of its batches.

    Rows with equal lengths should be neighbours, because only neighbours share a pass without being copied. With Adam,
    only the number of steps counts. Adam's kernel rounds the last few numbers of a tensor differently, so the result of
    a row depends on its position.
    """
    return len(shard.lengths), shard.lengths if settings.optimizer == "sgd" else []
