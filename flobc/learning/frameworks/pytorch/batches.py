"""Convert examples to torch tensors, and choose the order of the batches in training."""

import inspect
import itertools
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any, Protocol

import numpy as np
import torch
from torch import Tensor, nn

from flobc.errors import DataError
from flobc.learning.frameworks.pytorch.determinism import build_generator
from flobc.learning.frameworks.pytorch.nested_labels import (
    Labels,
    list_tensors,
    map_tensors,
    require_tensor,
    unwrap_labels,
)
from flobc.learning.task_api.lazy_array import LazyArray
from flobc.learning.task_api.stopping import should_stop
from flobc.learning.task_api.task import Examples, Indices, TrainSettings, describe_features, list_arrays
from flobc.learning.user_code.signatures import read_signature
from flobc.text.warning_once import warn_once

Inputs = Any
"""The arguments of a module: one tensor, or a dictionary of them. A dataset may also give a tuple, or any object."""
Inferer = Callable[[Any, nn.Module], Any]
"""A function that gets inputs and a module, and returns the outputs, such as MONAI's ``SlidingWindowInferer``."""

_DTYPE_REPLACEMENTS = {np.dtype(np.float64): np.float32, np.dtype(np.uint16): np.int32, np.dtype(np.uint32): np.int64}
"""Replacements for dtypes that torch or most models cannot use."""

EVALUATION_BATCH = 256
"""With this many images, the widest activations of small models fit into the cache: twice as fast as 2048."""
LARGE_MODEL = 1 << 24
"""A model is large if it has this many numbers, frozen ones included."""
_LARGE_EXAMPLE = 1 << 13
"""An example is large if its inputs have this many numbers."""


class BatchSource(Protocol):
    """Examples in memory, in files or in a dataset, from which batches are taken."""

    def __len__(self) -> int: ...

    def select_each(self, parts: Iterable[Tensor]) -> Iterator[Batch]:
        """Yield a batch for each tensor of indices."""

    def split(self, size: int) -> Iterator[Batch]:
        """Yield all examples in batches of ``size``."""


@dataclass(frozen=True)
class Batch:
    """N examples as tensors.

    Attributes:
        inputs: The arguments of the module, each of shape (N, ...).
        labels: Their labels, of shape (N, ...).
        inferer: The function through which a module gets the inputs, if any.
        mask: For a graph: which nodes belong to this part of the data. Labels and outputs are only theirs.
        all_labels: With a ``mask``: the labels of all nodes.
    """

    inputs: Inputs
    labels: Labels
    inferer: Inferer | None = None
    mask: Tensor | None = None
    all_labels: Any = None

    def __len__(self) -> int:
        return len(self.labels)

    @property
    def example_size(self) -> int:
        """How many numbers the inputs of one example have."""
        inputs = self.inputs.values() if isinstance(self.inputs, dict) else [self.inputs]
        return sum(math.prod(tensor.shape[1:]) for tensor in inputs)

    def select(self, indices: Tensor) -> Batch:
        """Return the examples at ``indices``, in that order."""
        labels = require_tensor(self.labels).index_select(0, indices)
        if isinstance(self.inputs, dict):
            return Batch({name: tensor.index_select(0, indices) for name, tensor in self.inputs.items()}, labels)
        return Batch(self.inputs.index_select(0, indices), labels)

    def select_each(self, parts: Iterable[Tensor]) -> Iterator[Batch]:
        """Yield a batch for each tensor of indices."""
        return (self.select(indices.to(require_tensor(self.labels).device)) for indices in parts)

    def split(self, size: int) -> Iterator[Batch]:
        """Yield all examples in batches of ``size``."""
        labels = require_tensor(self.labels)
        for start in range(0, len(self), size):
            part = slice(start, start + size)
            if isinstance(self.inputs, dict):
                yield Batch({name: tensor[part] for name, tensor in self.inputs.items()}, labels[part])
            else:
                yield Batch(self.inputs[part], labels[part])

    def feed(self, module: nn.Module, feeds_labels: bool) -> Any:
        """Return the module's output for these inputs. With ``feeds_labels``, the module also gets the labels.

        The output is moved to the device of the labels, because the module's last layer may be on another one. For a
        graph, only the outputs of the nodes in ``mask`` are returned.
        """
        labels = self.labels if isinstance(self.labels, Tensor) else list_tensors(self.labels.value)[0]
        outputs = _move_outputs(self._call(module, feeds_labels), labels.device)

        mask = self.mask
        if mask is None:
            return outputs
        return map_tensors(outputs, lambda each: each[mask] if each.shape[: mask.ndim] == mask.shape else each)

    def get_own_labels(self) -> Any:
        """Return the labels for the user's own code, which gets those of all nodes of a graph."""
        if self.mask is None:
            return unwrap_labels(self.labels)
        warn_once(
            "The task's own loop or loss gets the labels of all nodes of a graph; check that it applies train_mask, or "
            "it trains on the test nodes."
        )
        return self.all_labels.to(self.labels)

    def _call(self, module: nn.Module, feeds_labels: bool) -> Any:
        label_kwargs = {"labels": self.get_own_labels()} if feeds_labels else {}
        if self.inferer is not None:
            return self.inferer(self.inputs, module, **label_kwargs)
        if type(self.inputs) not in (dict, list, tuple) or _takes_container(module, self.inputs):
            return module(self.inputs, **label_kwargs)
        return (
            module(**self.inputs, **label_kwargs)
            if isinstance(self.inputs, dict)
            else module(*self.inputs, **label_kwargs)
        )


def _move_outputs(outputs: Any, device: torch.device) -> Any:
    """Move the tensors in plain containers. Models from transformers return their own classes on the inputs' device."""
    if type(outputs) is dict:
        return {name: _move_outputs(each, device) for name, each in outputs.items()}
    if type(outputs) in (list, tuple):
        return type(outputs)(_move_outputs(each, device) for each in outputs)
    return outputs.to(device) if isinstance(outputs, Tensor) else outputs


def _takes_container(module: nn.Module, inputs: Inputs) -> bool:
    """Return whether a module has one parameter for all its inputs together, as in ``forward(self, batch)``."""
    if not inspect.ismethod(module.forward):  # TorchScript has no signature
        return False
    parameters = [each for each in read_signature(module.forward).parameters.values() if each.name != "labels"]
    if len(parameters) != 1 or parameters[0].kind != inspect.Parameter.POSITIONAL_OR_KEYWORD:
        return False
    return not (isinstance(inputs, dict) and parameters[0].name in inputs)


@dataclass(frozen=True)
class LazyBatch:
    """Examples that become tensors only part by part, because some of their features are read from files."""

    examples: Examples
    labels: Tensor
    load: Callable[[Examples], Batch]

    def __len__(self) -> int:
        return len(self.labels)

    @property
    def example_size(self) -> int:
        """How many numbers the inputs of one example have."""
        return sum(math.prod(array.shape[1:]) for _, array in list_arrays(self.examples.features))

    def select_each(self, parts: Iterable[Tensor]) -> Iterator[Batch]:
        """Yield a batch for each tensor of indices."""
        return (self.load(self.examples[indices.numpy()]) for indices in parts)

    def split(self, size: int) -> Iterator[Batch]:
        """Yield all examples in batches of ``size``."""
        return (self.load(self.examples[start : start + size]) for start in range(0, len(self), size))


class Batches:
    """The batches of one training, as pairs of inputs and labels. Each pass over them has a new random order.

    It is used like a ``DataLoader``. The first pass has as many batches as ``epochs`` or ``steps`` say, and so has
    each further one. If the training is stopped, the pass ends early, and each further pass has one batch.

    Attributes:
        steps: How many batches a loop has taken from all passes.
    """

    def __init__(self, batch: BatchSource, settings: TrainSettings, seed: int) -> None:
        self._batch = batch
        self._settings = settings
        self._generator = build_generator(seed)
        self.steps = 0

    def __len__(self) -> int:
        return count_steps(len(self._batch), self._settings)

    def __iter__(self) -> Iterator[tuple[Inputs, Any]]:
        for part in self.select():
            self.steps += 1
            yield part.inputs, part.get_own_labels()
            if should_stop(self.steps):
                return

    def select(self) -> Iterator[Batch]:
        """Yield the same batches as objects."""
        return self._batch.select_each(iterate_batches(len(self._batch), self._settings, self._generator))


def open_batch(
    examples: Examples, device: torch.device, shape: tuple[int, ...] | None, dtype: torch.dtype
) -> Batch | LazyBatch:
    """Do the same as :func:`load_batch`, but leave features that are in files there until a part is selected."""
    load = partial(load_batch, device=device, shape=shape, dtype=dtype)
    if len(examples) and any(isinstance(array, LazyArray) for _, array in list_arrays(examples.features)):
        return LazyBatch(examples, _load_labels(examples, device), load)
    return load(examples)


def load_batch(
    examples: Examples, device: torch.device, shape: tuple[int, ...] | None, dtype: torch.dtype = torch.float32
) -> Batch:
    """Return all examples as tensors.

    Args:
        examples: Examples in arrays. On the CPU, the tensors share their memory where possible.
        device: Where the model takes its inputs.
        shape: The shape to give each example, if the features are a single array. None keeps their own.
        dtype: The model's dtype, to which real features are converted.

    Raises:
        DataError: There are no examples, they are not numbers, or they cannot be reshaped.
    """
    if len(examples) == 0:
        raise DataError("There are no examples to train or score on; check the shard.")
    features = examples.features
    for name, array in (*list_arrays(features), ("labels", examples.labels)):
        if array.dtype.kind not in "fiubc":
            raise DataError(f"The {name or 'features'} should be numbers, but are {array.dtype}; encode them first.")

    labels = _load_labels(examples, device)
    if isinstance(features, Mapping):
        return Batch({name: _as_tensor(np.asarray(array), device, dtype) for name, array in features.items()}, labels)

    features = np.asarray(features)
    if shape is not None:
        try:
            features = features.reshape(len(examples), *shape)
        except ValueError as error:
            raise DataError(
                f"The model takes examples of shape {shape}, but these have shape {describe_features(features)}; "
                "give data of the right size."
            ) from error
    return Batch(_as_tensor(features, device, dtype), labels)


def _load_labels(examples: Examples, device: torch.device) -> Tensor:
    wanted = np.int64 if examples.labels.dtype.kind in "iub" else np.float32
    return _as_tensor(examples.labels.astype(wanted, copy=False), device, torch.float32)


def _as_tensor(array: np.ndarray, device: torch.device, dtype: torch.dtype) -> Tensor:
    """Return the array as a tensor. The tensor shares the array's memory if possible."""
    compatible_array = array.astype(_DTYPE_REPLACEMENTS.get(array.dtype, array.dtype), copy=False)
    if not compatible_array.dtype.isnative:
        compatible_array = compatible_array.astype(compatible_array.dtype.newbyteorder("="))
    if not compatible_array.flags.writeable or any(stride < 0 for stride in compatible_array.strides):
        compatible_array = np.array(compatible_array)

    tensor = torch.from_numpy(compatible_array).to(device)
    return tensor.to(dtype) if tensor.is_floating_point() else tensor


def split_for_evaluation(batch: Batch | LazyBatch, parameters: int, training_batch: int) -> Iterator[Batch]:
    """Yield the examples in their order, in batches for a model with this many ``parameters``.

    The outputs of GPT-2 for 256 texts of 128 tokens would take 6.6 GB. So large models, models with many answers per
    example, and large examples get batches of ``training_batch`` examples.
    """
    answers_per_example = math.prod(require_tensor(batch.labels).shape[1:])
    is_large = parameters * answers_per_example >= LARGE_MODEL or batch.example_size >= _LARGE_EXAMPLE
    return batch.split(min(training_batch, EVALUATION_BATCH) if is_large else EVALUATION_BATCH)


def split_for_statistics(batch: BatchSource, size: int = EVALUATION_BATCH) -> Iterator[Batch]:
    """Yield the examples in batches whose mean and variance are close to those of all examples.

    So batches are large, of equal size and shuffled, always in the same way. Shards are often sorted by class, and
    BatchNorm would remove from a batch of one class what distinguishes this class.
    """
    if len(batch) <= size:
        return batch.split(len(batch))

    order = torch.randperm(len(batch), generator=build_generator(0))
    # BatchNorm cannot normalise a single example. Only a size of 2 could leave one, so round down in that case.
    num_batches = len(batch) // 2 if size == 2 else math.ceil(len(batch) / size)
    return batch.select_each(order.tensor_split(num_batches))


def group_by_length(batches: Iterable[Batch], window: int) -> Iterator[Batch]:
    """Regroup texts, so that those in one batch have similar lengths.

    A batch takes as long as if all its texts were the longest. The new batches follow in the order of their earliest
    texts, so shuffled batches do not come out sorted.

    Args:
        batches: Batches whose inputs have an ``attention_mask`` of shape (B, tokens).
        window: How many consecutive batches exchange their texts.
    """
    remaining_batches = iter(batches)
    while group := list(itertools.islice(remaining_batches, window)):
        group_inputs: list[Any] = [batch.inputs for batch in group]
        inputs = {name: torch.cat([batch_inputs[name] for batch_inputs in group_inputs]) for name in group_inputs[0]}
        joined = Batch(inputs, torch.cat([require_tensor(batch.labels) for batch in group]))

        order_by_length = inputs["attention_mask"].sum(1).argsort(stable=True)
        parts = torch.split(order_by_length, [len(batch) for batch in group])
        yield from map(joined.select, sorted(parts, key=lambda part: int(part.min())))


def iterate_batches(count: int, settings: TrainSettings, generator: torch.Generator) -> Iterator[Tensor]:
    """Yield the indices of the examples in each batch of a training. Each pass has a new random order.

    Args:
        count: The number of examples in the shard.
        settings: The batch size, and how many ``epochs`` or ``steps`` there are in total.
        generator: The source of the orders.
    """
    for order, lengths in iterate_orders(count, settings, generator):
        yield from torch.split(order, lengths)


def iterate_orders(
    count: int, settings: TrainSettings, generator: torch.Generator
) -> Iterator[tuple[Tensor, list[int]]]:
    """Yield the order of the examples and the lengths of the batches, once for each pass over the examples."""
    full_pass_lengths = _split_pass(count, settings.batch_size)
    steps_left = settings.steps  # one of these two is None
    passes_left = settings.epochs
    while steps_left != 0 and passes_left != 0:
        order = torch.randperm(count, generator=generator)
        lengths = full_pass_lengths
        if steps_left is not None and steps_left < len(full_pass_lengths):
            lengths = full_pass_lengths[:steps_left]
            order = order[: sum(lengths)]

        if steps_left is not None:
            steps_left -= len(lengths)
        if passes_left is not None:
            passes_left -= 1
        yield order, lengths


def list_used(count: int, settings: TrainSettings, seed: int) -> Indices:
    """Return in ascending order which examples a training uses.

    Args:
        count: The number of examples in the shard.
        settings: The batch size, and how many ``epochs`` or ``steps`` there are.
        seed: The public part of the training's seed.
    """
    batches = list(iterate_batches(count, settings, build_generator(seed)))
    return np.unique(torch.cat(batches).numpy())


def count_steps(count: int, settings: TrainSettings) -> int:
    """Return how many batches :func:`iterate_batches` yields."""
    return settings.steps or (settings.epochs or 0) * len(_split_pass(count, settings.batch_size))


def _split_pass(count: int, batch_size: int) -> list[int]:
    """Return the lengths of the batches in one pass over ``count`` examples."""
    full, rest = divmod(count, batch_size)
    lengths = [batch_size] * full
    if full and rest == 1:
        lengths[-1] += 1  # BatchNorm cannot normalise a single example, so it joins the previous batch
    elif rest:
        lengths.append(rest)
    return lengths
