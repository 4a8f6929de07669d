"""Read a dataset a batch at a time, with its transforms, its ``collate_fn`` and its workers.

Theory of operation: random transforms draw from the process's default generators, or from generators of their own.
All of these are seeded before each read, and a thread holds them until it has its batch. So a batch depends only on its
indices and its seed, not on the thread or worker that reads it, and a dataset need not be safe for threads. In
training, each batch has a new seed. In evaluation, each example has its index as its seed, so it is always the same.
"""

import hashlib
import itertools
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor
from torch.utils.data import DataLoader, Dataset, default_collate

from flobc.errors import DataError, describe_origin
from flobc.learning.frameworks.pytorch.batch_cache import BatchCache, copy_batch
from flobc.learning.frameworks.pytorch.batches import Batch, Inferer
from flobc.learning.frameworks.pytorch.determinism import build_generator, own_randomness
from flobc.learning.frameworks.pytorch.nested_labels import (
    Labels,
    NestedLabels,
    list_tensors,
    map_tensors,
    move_tensors,
    unwrap_labels,
)
from flobc.learning.privacy.default_generators import (
    derive_child_seed,
    mixing_seeds,
    seed_defaults,
    seed_generator,
    validate_still_secret,
)
from flobc.learning.privacy.secret_seed import get_public_seed
from flobc.learning.task_api.dataset_items import describe_item, read_item
from flobc.learning.task_api.dataset_seeds import seed_own_generators
from flobc.learning.task_api.graph_masks import MASKS, find_mask
from flobc.learning.task_api.task import DatasetExamples

_NUM_TRIAL_READS = 6
"""This many reads of an example miss a single random flip in one of 32 cases."""
_CHECKED_EXAMPLES = 2048
_CHECKED_INPUTS = 1 << 24
_CHECKED_LABELS = 1 << 16
"""The first label check ends after this many examples, or numbers in inputs or labels: about a second of reading."""


class _Request(NamedTuple):
    """The indices of a batch in the dataset, and its seed. With None, the transforms are fixed."""

    indices: list[int]
    seed: int | None


@dataclass(frozen=True)
class DatasetBatches:
    """Gives parts of a dataset as tensors. All methods raise DataError for an example that cannot be read or used.

    Attributes:
        examples: Which items of which dataset.
        device: Where the model takes its inputs.
        shape: The shape to give each example, or None.
        dtype: The model's dtype, to which real inputs are converted.
        validate: Gets the labels of each batch, and raises DataError for wrong ones.
        seed: The seed of random transforms, or None for fixed ones.
        window: If given, each image is cut to a random part of this inferer's size.
        cache: Keeps batches for later reads. It is only for fixed transforms.
    """

    examples: DatasetExamples
    device: torch.device
    shape: tuple[int, ...] | None
    dtype: torch.dtype
    validate: Callable[[Tensor], None] | None = None
    seed: int | None = None
    window: Inferer | None = None
    cache: BatchCache | None = None
    _steps: Iterator[int] = field(default_factory=itertools.count)

    def __len__(self) -> int:
        return len(self.examples)

    def split(self, size: int) -> Iterator[Batch]:
        """Yield all examples in batches of at most ``size``."""
        return self._read_each(torch.split(torch.arange(len(self)), size))

    def select_each(self, parts: Iterable[Tensor]) -> Iterator[Batch]:
        """Yield a batch for each tensor of indices. With fixed transforms, unequal examples may come singly.

        In training with a weighted sampler, as many examples are drawn by their weights instead.
        """
        is_weighted = self.examples.weights is not None and self.seed is not None and not self.examples.is_held_out
        return self._read_each(self._draw_weighted([len(part) for part in parts]) if is_weighted else parts)

    def _draw_weighted(self, sizes: list[int]) -> Sequence[Tensor]:
        """Draw examples with replacement by the sampler's weights. Return a tensor of indices for each batch size."""
        weights = np.asarray(self.examples.weights)[self.examples.indices]
        if weights.min() < 0 or not 0 < weights.sum() < np.inf:
            raise DataError(
                f"The sampler's weights of a trainer's {self.examples!r} range from {weights.min():g} to "
                f"{weights.max():g}; give finite weights, of which none is negative and some are positive."
            )

        seed = derive_child_seed(get_public_seed(self.seed or 0), f"sampler {next(self._steps)}")
        rows = np.random.default_rng(seed).choice(len(self), sum(sizes), p=weights / weights.sum())
        return torch.split(torch.from_numpy(rows), sizes)

    def validate_sample(self, size: int) -> None:
        """Check the labels of a small dataset, or those of a random sample of a large one, in batches of ``size``."""
        # The last example comes first: data is often sorted by class, and the usual mistake is one class too many.
        rows = np.append(-1, np.random.default_rng(0).permutation(len(self) - 1))[:_CHECKED_EXAMPLES]
        indices = self.examples.indices[rows].tolist()
        requests = [_Request(indices[start : start + size], seed=start) for start in range(0, len(indices), size)]

        num_input_values = 0
        num_label_values = 0
        for request, result in zip(requests, _read_in_process(_Reader(self.examples, requests)), strict=True):
            if isinstance(result, DataError):
                # This node may lack the files of other nodes. The node that trains on the example will report the
                # error.
                return
            batch = self._convert(result[0], request.indices)  # checks its labels

            num_input_values += sum(tensor.numel() for tensor in list_tensors(batch.inputs))
            num_label_values += sum(tensor.numel() for tensor in list_tensors(unwrap_labels(batch.labels)))
            if num_input_values >= _CHECKED_INPUTS or num_label_values >= _CHECKED_LABELS:
                return

    def _read_each(self, parts: Iterable[Tensor]) -> Iterator[Batch]:
        """Yield the batches for these tensors of indices, except batches of graphs with no node in their mask.

        In training, each batch gets a new seed for its random transforms.
        """
        has_fixed_transforms = self.seed is None or self.examples.is_held_out
        requests = []
        for part in parts:
            seed = None if has_fixed_transforms else derive_child_seed(self.seed or 0, f"batch {next(self._steps)}")
            requests.append(_Request(self.examples.indices[part.numpy()].tolist(), seed))

        generator = build_generator(self.seed or 0)
        has_yielded = False
        for batch in self._load(requests):
            if batch.mask is None or len(batch):  # the mean loss of no nodes is NaN
                has_yielded = True
                yield batch if self.window is None else _cut_window(batch, self.window, generator)

        if requests and not has_yielded:
            raise DataError(f"No node of {self.examples!r} is in a {MASKS[self.examples.part]}; give each graph one.")

    def _load(self, requests: Sequence[_Request]) -> Iterator[Batch]:
        """Yield the batches of all requests in order, from the cache if it has them."""
        # All parts of one dataset share their ``split_item``, and unlike the dataset it can always be hashed.
        keys = [(self.examples.split_item, self.device, self.dtype, *request.indices) for request in requests]
        cache_entries = [None if self.cache is None else self.cache.get(key) for key in keys]
        uncached_requests = [
            request for request, cached_batches in zip(requests, cache_entries, strict=True) if cached_batches is None
        ]
        reads = _read_all(self.examples, uncached_requests)

        for request, key, cached_batches in zip(requests, keys, cache_entries, strict=True):
            if cached_batches is not None:
                yield from map(copy_batch, cached_batches)
                continue

            collated = next(reads)  # one batch, or one for each example if their sizes differ
            batch_indices = [request.indices] if len(collated) == 1 else [[index] for index in request.indices]
            batches = list(map(self._convert, collated, batch_indices, strict=True))
            if self.cache is not None:
                self.cache.put(key, batches, len(requests))
            yield from batches

    def iterate_alone(self, salt: bytes) -> Iterator[tuple[Batch, int]]:
        """Yield each example as its own batch, with a seed that follows from its contents and ``salt`` alone.

        Its transforms use that seed. Differential privacy cannot use the index: removing one example would change the
        transforms of all later ones.
        """
        indices = self.examples.indices.tolist()
        reads_with_seed_zero = _read_all(self.examples, [_Request([index], seed=0) for index in indices])
        seeds = [
            derive_child_seed(0, f"{salt.hex()} {_compute_digest(self.examples, item)}")
            for [item] in reads_with_seed_zero
        ]

        requests = [_Request([index], seed) for index, seed in zip(indices, seeds, strict=True)]
        for index, seed, [collated] in zip(indices, seeds, _read_all(self.examples, requests), strict=True):
            yield self._convert(collated, [index]), seed

    def _convert(self, collated: Any, indices: Sequence[int]) -> Batch:
        """Turn what the ``collate_fn`` made of the items at ``indices`` into a batch on the device, and check it."""
        inputs, labels = map_tensors(self.examples.split_item(collated), lambda tensor: tensor.as_subclass(Tensor))
        if isinstance(inputs, Tensor) and self.shape is not None:
            inputs = inputs.reshape(len(inputs), *self.shape)

        node_mask = find_mask(inputs, labels, self.examples.part)
        device_inputs = move_tensors(map_tensors(inputs, self._cast_floats), self.device)
        if node_mask is None:
            return Batch(device_inputs, self._convert_labels(labels, indices))
        mask = torch.from_numpy(node_mask)
        return Batch(
            device_inputs, self._convert_labels(labels[mask], indices), mask=mask.to(self.device), all_labels=labels
        )

    def _convert_labels(self, labels: Any, indices: Sequence[int]) -> Labels:
        """Return a batch's labels on the device. A single tensor is also checked; anything else is ``NestedLabels``."""
        if isinstance(labels, Tensor):
            numbers = labels.float() if labels.is_floating_point() else labels.long()
            if self.validate is not None and numbers.numel():
                _validate_and_name_example(self.validate, numbers, self.examples, indices)
            return numbers.to(self.device)

        if not list_tensors(labels):
            raise DataError(
                f"The labels of a batch should be tensors of numbers, but are a {type(labels).__name__} without any; "
                "let the dataset or its collate_fn convert them."
            )
        has_entry_per_example = (
            isinstance(labels, list | tuple) and len(labels) == len(indices) and not _only_stacks(self.examples)
        )
        float_labels = map_tensors(labels, lambda tensor: tensor.float() if tensor.is_floating_point() else tensor)
        return NestedLabels(move_tensors(float_labels, self.device), len(indices), has_entry_per_example)

    def _cast_floats(self, tensor: Tensor) -> Tensor:
        return tensor.to(self.dtype) if tensor.is_floating_point() else tensor


def _only_stacks(examples: DatasetExamples) -> bool:
    """Return whether the ``collate_fn`` is torch's or MONAI's default, neither of which pads."""
    collate_fn = default_collate if examples.loader is None else examples.loader.collate_fn
    return getattr(collate_fn, "__name__", "") in ("default_collate", "list_data_collate")


def has_random_transforms(examples: DatasetExamples) -> bool:
    """Return whether the first example changes with the seed.

    Raises:
        DataError: It cannot be read.
    """
    first = int(examples.indices[0])
    reads = _read_all(examples, [_Request([first], seed) for seed in range(_NUM_TRIAL_READS)])
    return len({_compute_digest(examples, each) for [each] in reads}) > 1


def is_repeatable(examples: DatasetExamples) -> bool:
    """Return whether each example is the same in repeated reads with one seed.

    Raises:
        DataError: One cannot be read.
    """
    for seed, index in enumerate(examples.indices.tolist()):
        digests = set()
        for _ in range(_NUM_TRIAL_READS):
            # Single requests use no workers, whose copies of a generator would all begin in the same state.
            [[collated]] = _read_all(examples, [_Request([index], seed)])
            digests.add(_compute_digest(examples, collated))
        if len(digests) > 1:
            return False
    return True


def _validate_and_name_example(
    validate: Callable[[Tensor], None], labels: Tensor, examples: DatasetExamples, indices: Sequence[int]
) -> None:
    """Check the labels of a batch, and add to an error which example has the wrong one."""
    try:
        validate(labels)
    except DataError as error:
        if len(indices) == len(labels) > 1:
            for index, label in zip(indices, labels, strict=True):
                _validate_and_name_example(validate, label[None], examples, [index])
        item_descriptions = "; ".join(describe_item(examples.dataset, index) for index in indices)
        raise DataError(f"{error} See {item_descriptions}.") from error


def _compute_digest(examples: DatasetExamples, collated: Any) -> str:
    hasher = hashlib.sha256()
    for tensor in list_tensors(examples.split_item(collated)):
        flat = tensor.as_subclass(Tensor).detach().to_dense().cpu().flatten()
        hasher.update((flat.double() if flat.dtype == torch.bfloat16 else flat).numpy().tobytes())
    return hasher.hexdigest()


def _cut_window(batch: Batch, inferer: Inferer, generator: torch.Generator) -> Batch:
    """Cut inputs and labels to a random window of the inferer's ``roi_size``, and attach the inferer to the batch.

    The gradient of a whole scan would keep the activations of all windows. A batch whose shapes do not fit the window
    stays whole.
    """
    if not (isinstance(batch.inputs, Tensor) and isinstance(batch.labels, Tensor)):
        return replace(batch, inferer=inferer)

    image_sizes = batch.inputs.shape[2:]
    roi_size: Any = getattr(inferer, "roi_size", ())
    widths = [roi_size] * len(image_sizes) if isinstance(roi_size, int) else roi_size
    window: list[Any] = [...]
    if len(widths) == len(image_sizes) and batch.labels.shape[-len(image_sizes) :] == image_sizes:
        for size, roi_width in zip(image_sizes, widths, strict=True):
            width = roi_width if roi_width and 0 < roi_width < size else size
            start = int(torch.randint(size - width + 1, (), generator=generator))
            window.append(slice(start, start + width))

    return replace(batch, inputs=batch.inputs[tuple(window)], labels=batch.labels[tuple(window)], inferer=inferer)


def _read_all(examples: DatasetExamples, requests: Sequence[_Request]) -> Iterator[list[Any]]:
    """Yield the collated batches of each request, from workers if the user's ``DataLoader`` has some."""
    reader = _Reader(examples, requests)
    uses_workers = examples.loader is not None and examples.loader.num_workers and len(requests) > 1
    results = _start_workers(reader, examples.loader) if uses_workers else _read_in_process(reader)
    for result in results:
        if isinstance(result, DataError):
            raise result
        yield result


def _read_in_process(reader: _Reader) -> Iterator[list[Any] | DataError]:
    for number in range(len(reader)):
        with own_randomness(0):
            result = reader[number]
        yield result


def _start_workers(reader: _Reader, user_loader: DataLoader[Any]) -> Iterator[list[Any] | DataError]:
    loader = DataLoader(
        reader,
        batch_size=None,
        collate_fn=_leave_unchanged,
        num_workers=user_loader.num_workers,
        worker_init_fn=user_loader.worker_init_fn,
        prefetch_factor=user_loader.prefetch_factor,
        multiprocessing_context=user_loader.multiprocessing_context or _choose_start_method(),
        timeout=user_loader.timeout,
    )
    with own_randomness(0):  # no other thread is inside the dataset while the workers get their copies
        return iter(loader)


def _choose_start_method() -> str | None:
    """Return how workers start if their loader does not say it: on Linux as forks, unless the program spawns them.

    Workers start for each pass. With Python's default, a fork server, each would import torch and the task again.
    """
    is_spawned = torch.multiprocessing.get_start_method(allow_none=True) == "spawn"
    return "fork" if sys.platform == "linux" and not is_spawned else None


def _leave_unchanged(result: Any) -> Any:
    return result


class _Reader(Dataset[list[Any] | DataError]):
    """The collated batches of each request. An error is returned, because torch would add a worker's traceback."""

    def __init__(self, examples: DatasetExamples, requests: Sequence[_Request]) -> None:
        self._dataset = examples.dataset
        self._collate_fn = default_collate if examples.loader is None else examples.loader.collate_fn
        # A custom collate_fn may pad, even with torch's default batch size of 1. Single examples cannot train
        # BatchNorm.
        only_stacks = _only_stacks(examples)
        self._collates_unequal_sizes = examples.loader is not None and (
            examples.loader.batch_size > 1 or not only_stacks
        )
        self._requests = requests

    def __len__(self) -> int:
        return len(self._requests)

    def __getitem__(self, index: int) -> list[Any] | DataError:
        """Read the request with this index, and return its collated batches, or the DataError that occurred.

        The result is one batch, except that examples of unequal size with fixed transforms may get a batch each.
        """
        indices, seed = self._requests[index]
        try:
            if seed is not None:
                with mixing_seeds(seed):
                    batch = self._collate(self._read(indices, seed), indices)
                validate_still_secret(seed)
                return [batch]

            items = [self._read([item_index], seed=item_index)[0] for item_index in indices]
            # Whole scans differ in size. Trying to collate them would make MONAI write their pixels to the log.
            if self._collates_unequal_sizes or len(set(map(_get_shapes, items))) == 1:
                return [self._collate(items, indices)]
            return [self._collate([item], [item_index]) for item, item_index in zip(items, indices, strict=True)]
        except DataError as error:
            return error

    def _read(self, indices: Sequence[int], seed: int) -> list[Any]:
        seed_defaults(seed)
        owners = (self._dataset, self._collate_fn)
        seed_own_generators(owners, lambda generator, label: seed_generator(generator, derive_child_seed(seed, label)))
        return [read_item(self._dataset, index) for index in indices]

    def _collate(self, items: list[Any], indices: Sequence[int]) -> Any:
        try:
            return self._collate_fn(
                _prepare_for_default_collate(items) if self._collate_fn is default_collate else items
            )
        except Exception as error:  # the user's own function may raise anything
            raise DataError(
                f"Cannot make a batch that begins with {describe_item(self._dataset, indices[0])} "
                f"({describe_origin(error)}); for graphs or examples of different sizes, give Splits a DataLoader "
                "whose collate_fn joins them."
            ) from error


def _get_shapes(item: Any) -> tuple[Any, ...]:
    if isinstance(item, Mapping | list | tuple):
        return tuple(map(_get_shapes, item.values() if isinstance(item, Mapping) else item))
    return tuple(getattr(item, "shape", ()))


def _prepare_for_default_collate(items: list[Any]) -> list[Any]:
    """Return MONAI and Hugging Face items in a form that torch's default would not transpose."""
    if isinstance(items[0], list) and all(isinstance(crop, Mapping) for crop in items[0]):
        items = [crop for item in items for crop in item]
    if not isinstance(items[0], Mapping):
        return items
    return [
        {name: torch.tensor(value) if _is_numbers(value) else value for name, value in item.items()} for item in items
    ]


def _is_numbers(value: Any) -> bool:
    return isinstance(value, list) and bool(value) and (isinstance(value[0], int | float) or _is_numbers(value[0]))
