"""Compute the gradient of each example's loss, for training with differential privacy.

Theory of operation: the model always gets a batch of one example, so no example can affect the gradient of another
one. ``torch.func.vmap`` computes many such batches at once, but only for pure functions that do not branch on values.
All other models, such as transformers with masks and recurrent networks, get one example after another. Before each
example, the module is restored, and its random numbers are seeded from the model and this example alone. The
examples of a dataset always come one by one, because a ``collate_fn`` may pad or mix them.
"""

import hashlib
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn
from torch.func import functional_call, grad, vmap
from torch.overrides import TorchFunctionMode

from flobc.errors import DataError, UsageError, describe_origin
from flobc.learning.frameworks.pytorch.batches import Batch
from flobc.learning.frameworks.pytorch.dataset_batches import DatasetBatches, is_repeatable
from flobc.learning.frameworks.pytorch.flat_parameters import FlatModule, digest_vector
from flobc.learning.frameworks.pytorch.model_errors import raise_if_machine_error
from flobc.learning.frameworks.pytorch.model_factory import view_as_floats
from flobc.learning.frameworks.pytorch.nested_labels import require_tensor
from flobc.learning.frameworks.pytorch.objectives import Objective
from flobc.learning.frameworks.pytorch.probed_model import ProbedModel
from flobc.learning.privacy.dp_sgd import STEPS
from flobc.learning.task_api.stopping import should_stop
from flobc.learning.task_api.task import DatasetExamples, Examples, Vector, describe_features

_NUMBERS_PER_PART = 1 << 24
"""How many numbers the gradients and activations of one part have at most, unless a single example has more."""
_NUM_COMPARED_VALUES = 1 << 16
"""About this many numbers of each gradient are compared to find out whether examples affect each other."""
_TOLERANCE = 0.01
_HALF_TOLERANCE = 0.1
"""The share of a gradient's norm that rounding can explain, with float32 and with 16 bits."""

IterateGradients = Callable[[Vector, Examples], Iterator[npt.NDArray[np.float32]]]


class PerSampleGradients:
    """Computes the gradients of single examples for a task.

    The module is in evaluation mode. So dropout is off, because it would only add more noise.
    """

    def __init__(self, model: ProbedModel) -> None:
        self._model = model
        self._name = model.task.name
        self._traits = model.traits
        self._objective = model.objective
        self._tensor_names = [tensor.name for tensor, _, _ in model.info.layout]
        self._part_sizes: dict[str, int] = {}  # how many examples ``vmap`` gets at once, by the shape of their features

    def validate(self, few: Examples, build_vector: Callable[[], Vector], iterate: IterateGradients) -> None:
        """Check that the task treats each example by itself.

        Args:
            few: The examples to try.
            build_vector: Returns the model to try, float32 of shape (D,).
            iterate: The task's ``iterate_gradients``, which a subclass may have replaced.

        Raises:
            UsageError: The model, the loss or the dataset lets examples affect each other.
        """
        self._validate_no_leak(few)

        try:
            vector = build_vector()
            replica = self._model.load_replica(vector)
            source = self._model.open(few, replica)
            gradients = iterate(vector, few)
            if isinstance(source, DatasetBatches):  # with the same fixed transforms as the batch
                gradients = (
                    _to_array(self._differentiate(replica, vector, example, draws=True)) for example in source.split(1)
                )
            example_gradients = np.concatenate(list(gradients))

            batch = next(source.split(len(few)))
            # A batch gets other random numbers than its single examples, so their gradients cannot be compared.
            batch_gradient = (
                None if self._traits.draws_evaluation else _to_array(self._differentiate(replica, vector, batch))[0]
            )
        except (DataError, RuntimeError, ValueError, TypeError, IndexError) as error:
            raise_if_machine_error(self._name, error)
            raise UsageError(
                f"{self._name} cannot train with differential privacy, because its model or loss fails on a batch of "
                f"one example ({describe_origin(error)}). Let it treat each example by itself."
            ) from error

        tolerance = _HALF_TOLERANCE if replica.dtype.itemsize < 4 else _TOLERANCE
        if not _is_separable(example_gradients, batch_gradient, tolerance):
            raise UsageError(
                f"{self._name} cannot train with differential privacy, because the gradients of single examples vanish "
                "or do not add up to that of their batch. Its loss or model probably compares examples, as Cox's and "
                "contrastive losses do; use one that treats each example by itself."
            )

    def _validate_no_leak(self, few: Examples) -> None:
        """Refuse the ways in which an example could affect an update besides through its own gradient."""
        if self._traits.moving:
            raise UsageError(
                f"{self._name} cannot train with differential privacy, because its model writes to the tensor "
                f"{min(self._traits.moving)}, which would reveal examples without noise. Remove that from the model."
            )
        if not isinstance(few, DatasetExamples):
            return

        if few.weights is not None:
            raise UsageError(
                f"{self._name} cannot train with differential privacy and a weighted sampler, because the guarantee "
                "needs the same chance for every example; leave out the sampler."
            )
        if not is_repeatable(few):
            raise UsageError(
                f"{self._name} cannot train with differential privacy, because its dataset draws from a generator that "
                "FLoBC cannot seed, so one example could change the transforms of all others. Make the generator an "
                "attribute of the dataset, or use the default torch or NumPy generator."
            )

    def iterate(self, vector: Vector, examples: Examples) -> Iterator[npt.NDArray[np.float32]]:
        """Yield the gradient of each example's loss, in parts of shape (N, D) that do not grow with the examples."""
        yield from map(_to_array, self._iterate_on_device(vector, examples))

    def sum_clipped(self, vector: Vector, examples: Examples, clip: float) -> npt.NDArray[np.int64] | None:
        """Return the result of ``dp_sgd.sum_clipped``, but compute it on the model's device. Only the sum leaves it."""
        total = None
        num_summed = 0
        for gradients in self._iterate_on_device(vector, examples):
            part_sum = clip_to_integers(gradients, STEPS / clip).sum(dim=0)
            total = part_sum if total is None else total.add_(part_sum)
            num_summed += len(gradients)
            if should_stop(num_summed):
                return None
        return np.zeros(len(vector), np.int64) if total is None else total.cpu().numpy()

    def _iterate_on_device(self, vector: Vector, examples: Examples) -> Iterator[Tensor]:
        replica = self._model.load_replica(vector)
        start = vector if replica.flat.is_cpu else replica.flat.clone()  # upload the model once, not for each example
        source = self._model.open(examples, replica)
        draws_random_numbers = self._traits.draws_evaluation
        if isinstance(source, DatasetBatches):
            for example, seed in source.iterate_alone(digest_vector(vector)):
                yield self._differentiate(replica, start, example, seed, draws=draws_random_numbers)
            return

        shape = describe_features(examples.features)
        if shape not in self._part_sizes:
            is_pure = self._traits.is_function(training=False)
            self._part_sizes[shape] = self._choose_part_size(replica, next(source.split(1))) if is_pure else 0

        # A part size of 0 means that vmap cannot compute this model.
        if self._part_sizes[shape]:
            for part in source.split(self._part_sizes[shape]):
                yield _compute_gradients(replica.module.eval(), self._tensor_names, self._objective, part)
            return

        # Compute the examples one by one, each with a seed that depends only on the model and this example.
        model_digest = digest_vector(vector)
        for row, example in enumerate(source.split(1)):
            digest = hashlib.sha256(model_digest + examples[row : row + 1].digest().encode()).digest()
            yield self._differentiate(replica, start, example, int.from_bytes(digest[:8]), draws=draws_random_numbers)

    def _choose_part_size(self, replica: FlatModule, example: Batch) -> int:
        """Return how many examples ``vmap`` should get at once, or 0 if it cannot compute this model."""
        module = replica.module.eval()
        try:
            with warnings.catch_warnings():
                warnings.filterwarnings("ignore", "There is a performance drop")
                _compute_gradients(module, self._tensor_names, self._objective, example)
        except Exception:  # vmap raises many kinds of errors; a fault of the model itself occurs again in the loop
            return 0

        activations = _count_activations(module, self._objective, example)
        return max(1, _NUMBERS_PER_PART // (len(replica.flat) + activations))

    def _differentiate(
        self, replica: FlatModule, vector: Vector | Tensor, batch: Batch, seed: int = 0, *, draws: bool = False
    ) -> Tensor:
        """Return the gradient of a batch's loss, of shape (1, D). No earlier call affects it."""
        replica.restore(vector, seed)
        module = _set_differentiable_eval(replica.module)
        with replica.seeded(seed, draws or replica.recomputes), replica.drawing():
            loss = self._objective.loss(batch.feed(module, self._objective.feeds_labels), batch.labels)
            if not loss.requires_grad:
                return torch.zeros_like(replica.flat)[None]
            replica.differentiate(loss)

        with torch.no_grad():
            replica.collect()
        return replica.gradient[None].clone()


def clip_to_integers(gradients: Tensor, scale: float) -> Tensor:
    """Multiply each gradient by ``scale``, shorten it to the norm ``STEPS``, and round it, like ``dp_sgd.add_clipped``.

    The final bound on each row's length is computed from whole numbers, so no device's rounding can break it.

    Args:
        gradients: One gradient for each example, of shape (N, D). A row that is not finite becomes zeros.
        scale: The number of integer steps for a length of 1.

    Returns:
        The rows as int64 of shape (N, D), on the gradients' device.
    """
    numbers = gradients.double()
    norms = torch.linalg.vector_norm(numbers, dim=1, keepdim=True) * scale
    factors = scale * (STEPS / norms).clamp(max=1)
    clipped = numbers.mul_(factors).masked_fill_(~norms.isfinite(), 0)
    integers = clipped.round_().long()

    # Rounding can make a gradient too long again, so it is shortened once more. A short row gets the factor 1.
    squared_norms = integers.square().sum(dim=1, keepdim=True)
    rounded_norms = squared_norms.double().sqrt().ceil().long().clamp(min=STEPS)
    return integers.mul_(STEPS).div_(rounded_norms, rounding_mode="trunc")


def _to_array(gradients: Tensor) -> npt.NDArray[np.float32]:
    return gradients.cpu().numpy()


def _set_differentiable_eval(module: nn.Module) -> nn.Module:
    """Let a module compute as in evaluation mode, until it is restored.

    cuDNN differentiates a recurrent layer only in training mode, which without dropout computes the same.
    """
    for layer in module.eval().modules():
        if isinstance(layer, nn.RNNBase):
            layer.dropout = 0.0
            layer.train()
    return module


class _ResultCounter(TorchFunctionMode):
    """Context manager: count the numbers in the results of all torch functions that this thread calls."""

    def __init__(self) -> None:
        super().__init__()
        self.numbers = 0

    def __torch_function__(
        self,
        func: Callable[..., Any],
        types: Any,
        args: Sequence[Any] = (),
        kwargs: Mapping[str, Any] | None = None,
    ) -> Any:
        result = func(*args, **(kwargs or {}))
        parts = result if isinstance(result, tuple | list) else [result]
        self.numbers += sum(part.numel() for part in parts if isinstance(part, Tensor))
        return result


def _count_activations(module: nn.Module, objective: Objective, example: Batch) -> int:
    """Return about how many numbers the forward pass of one example computes."""
    with torch.no_grad(), _ResultCounter() as counter:
        objective.loss(example.feed(module, objective.feeds_labels), example.labels)
    return int(counter.numbers)


def _is_separable(
    example_gradients: npt.NDArray[np.float32], batch_gradient: npt.NDArray[np.float32] | None, tolerance: float
) -> bool:
    """Return whether the gradient of a batch is a weighted sum of its examples' gradients, of which some are not 0.

    Any weights are accepted, because the mean over tokens weights each text by its length. Without any gradient, a
    training would publish only noise.

    Args:
        example_gradients: The gradient of each example, of shape (N, D).
        batch_gradient: The gradient of their batch, of shape (D,), or None if it is unknown.
        tolerance: The share of a gradient's norm that rounding can explain.
    """
    is_finite = np.isfinite(example_gradients).all(axis=1)
    if not (is_finite & example_gradients.any(axis=1)).any():
        return False
    if batch_gradient is None:
        return True
    if not (is_finite.all() and np.isfinite(batch_gradient).all()):
        return True  # an example has a missing value; training leaves it out

    stride = max(1, len(batch_gradient) // _NUM_COMPARED_VALUES) | 1  # odd, because most layers have an even width
    example_columns = example_gradients[:, ::stride].T.astype(np.float64)
    batch_column = batch_gradient[::stride].astype(np.float64)
    # Fit the batch's gradient to the examples' gradients by least squares. Only rounding may remain.
    residual = batch_column - example_columns @ np.linalg.lstsq(example_columns, batch_column)[0]
    scale = max(np.linalg.norm(batch_column), np.linalg.norm(example_columns) / len(example_gradients))
    return bool(np.linalg.norm(residual) <= tolerance * scale)


def _compute_gradients(module: nn.Module, names: list[str], objective: Objective, batch: Batch) -> Tensor:
    """Return the gradients of the tensors ``names``, one row per example: (N, D)."""

    def compute_loss(weights: dict[str, Tensor], inputs: Any, labels: Tensor) -> Tensor:
        # The model gets a batch of one example, so no example can affect another one.
        label_kwargs = {"labels": labels[None]} if objective.feeds_labels else {}
        if isinstance(inputs, dict):
            named_inputs = {name: value[None] for name, value in inputs.items()}
            return objective.loss(functional_call(module, weights, (), label_kwargs | named_inputs), labels[None])
        return objective.loss(functional_call(module, weights, (inputs[None],), label_kwargs), labels[None])

    state = module.state_dict(keep_vars=True)
    weights = {name: state[name].detach() for name in names}
    gradients = vmap(grad(compute_loss), in_dims=(None, 0, 0))(weights, batch.inputs, require_tensor(batch.labels))
    rows = [view_as_floats(gradients[name]).reshape(len(batch), -1).float() for name in names]
    return torch.cat(rows, dim=1)
