"""Digests of a script's examples, which show whether two copies split their data alike. They never leave the site."""

import hashlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from torch import Generator
from torch.utils.data import DataLoader, IterableDataset, SubsetRandomSampler

from flobc.learning.frameworks.pytorch.determinism import EVALUATION_SEED, own_randomness
from flobc.learning.task_api.dataset_items import is_dataset, locate_item
from flobc.learning.task_api.split_overlap import iterate_bytes

_MAX_EXAMPLES = 2048
_MAX_BYTES = 1 << 24
"""At most this much of the data is read, which takes about a second. Two random splits differ within a few examples."""


def digest_examples(data: Any) -> list[str]:
    """Return a digest of each of the first examples of a loader, a dataset, arrays, or a list of batches.

    The result is empty for a number, and for a stream, which reading would use up.
    """
    if not getattr(data, "num_workers", 0):
        return _digest(data)

    # The script's loader uses workers, so read in a worker too. A dataset may open a file on first use, which later
    # workers must not inherit.
    dummy_dataset: Any = [0]
    reader = DataLoader(
        dummy_dataset,
        num_workers=1,
        collate_fn=lambda _: _digest(data),
        multiprocessing_context="fork",
        generator=Generator(),
    )
    return list(next(iter(reader)))


def _digest(data: Any) -> list[str]:
    """Return the digests of the examples, or the indices of their subset if two reads give different digests."""
    digests = _digest_once(data)
    if digests == _digest_once(data):
        return digests

    # A transform has its own generator, so only a subset's indices can show the split.
    parts = (data.sampler, data.dataset) if hasattr(data, "batch_sampler") else (data,)
    return [f"index {index}" for part in parts for index in sorted(map(int, getattr(part, "indices", ())))]


def _digest_once(data: Any) -> list[str]:
    """Read the examples with seeded generators, and return their digests. Stop at a limit or at the first error."""
    digests = []
    remaining_bytes = _MAX_BYTES
    # A dataset may work only with its own sampler or workers. The script's loop reports any real fault.
    with suppress(Exception), own_randomness(EVALUATION_SEED):
        for contents in _read_examples(data):
            digests.append(hashlib.blake2b(contents, digest_size=8).hexdigest())
            remaining_bytes -= len(contents)
            if remaining_bytes < 0 or len(digests) == _MAX_EXAMPLES:
                break
    return digests


def _read_examples(data: Any) -> Iterator[bytes]:
    """Yield bytes that identify each example of a loader, a list of batches, arrays or a dataset.

    Of several arrays, only the largest is read. Any other kind of data yields nothing.
    """
    if hasattr(data, "dataset") and hasattr(data, "sampler"):
        sampled_indices = data.sampler.indices if isinstance(data.sampler, SubsetRandomSampler) else data.sampler
        is_subset = isinstance(data.sampler, SubsetRandomSampler | list | range)
        yield from _read_items(
            data.dataset, sorted(map(int, sampled_indices)) if is_subset else range(len(data.dataset))
        )
    elif isinstance(data, list):
        for batch in data:
            yield from _read_examples(tuple(batch) if isinstance(batch, list) else batch)
    elif isinstance(data, tuple | Mapping):
        parts = data.values() if isinstance(data, Mapping) else data
        yield from _read_examples(max(parts, key=lambda part: getattr(part, "nbytes", 0)))
    elif hasattr(data, "ndim"):
        yield from map(_read_inputs, getattr(data, "iloc", data) if data.ndim > 1 else [data])
    elif is_dataset(data):
        yield from _read_items(data, range(len(data)))


def _read_items(dataset: Any, indices: Iterable[int]) -> Iterator[bytes]:
    if isinstance(dataset, IterableDataset):
        return
    for index in indices:
        source, place = locate_item(dataset, index)
        if hasattr(source, "class_to_idx") and hasattr(source, "samples"):
            yield str(source.samples[place][0]).encode()
        else:
            yield _read_inputs(source[place])


def _read_inputs(item: Any) -> bytes:
    """Return an item's largest part, because a label or a number may come first."""
    return max(iterate_bytes(item), key=len)
