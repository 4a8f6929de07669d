"""The masks with which PyTorch Geometric divides the nodes of one graph into training, validation and test."""

from collections.abc import Iterator, Mapping
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError

MASKS = {"train": "train_mask", "validation": "val_mask", "test": "test_mask"}


def find_mask(graph: Any, labels: Any, part: str) -> npt.NDArray[np.bool_] | None:
    """Find out which of a graph's nodes belong to a part of ``Splits``.

    Args:
        graph: A model's inputs, of any structure.
        labels: The labels of all nodes, (N, ...). They are (B, N, ...) if a batch stacks graphs that are dictionaries.
        part: ``train``, ``validation`` or ``test``. A part without its mask gets the nodes that are in no other.

    Returns:
        A mask of shape (N,) or (B, N), or None if no masks divide the labels.

    Raises:
        DataError: A mask has another form, or two different masks of one name fit the labels.
    """
    masks: dict[str, Any] = {}
    label_shape = tuple(getattr(labels, "shape", ()))
    for name, mask in _iterate_masks(graph):
        is_stacked = isinstance(graph, Mapping | tuple | list) and mask.shape == label_shape[:2]
        has_one_per_row = mask.ndim == 1 or is_stacked
        if not has_one_per_row or mask.dtype not in (np.bool_, np.uint8) or not hasattr(labels, "shape"):
            raise DataError(
                f"A graph's {name} is {mask.dtype} of shape {mask.shape}, but needs one bool for each row of a tensor "
                "of labels; choose one column of several splits, and convert indices with index_to_mask."
            )

        if mask.shape != label_shape[: mask.ndim]:
            continue
        first_mask = masks.setdefault(name, mask.astype(bool))
        if not np.array_equal(first_mask, mask > 0):
            raise DataError(f"A graph has several {name} that fit its labels; keep only that of the labelled nodes.")

    if not masks:  # the labels may be those of whole graphs
        return None
    in_no_mask = ~np.any(list(masks.values()), axis=0)
    return np.asarray(masks.get(MASKS[part], in_no_mask))


def _iterate_masks(value: Any, name: object = None) -> Iterator[tuple[str, npt.NDArray[Any]]]:
    """Yield all masks in a model's inputs with their names, also those for each type of node."""
    if isinstance(value, np.ndarray) or hasattr(value, "__torch_function__"):
        if name in MASKS.values():
            yield str(name), np.asarray(value.cpu() if hasattr(value, "cpu") else value)
    elif isinstance(value, Mapping):
        for key, each in value.items():
            yield from _iterate_masks(each, name if name in MASKS.values() else key)
    elif isinstance(value, tuple | list):
        for each in value:
            yield from _iterate_masks(each)
    elif hasattr(value, "node_stores"):  # Data and HeteroData
        yield from _iterate_masks(value.node_stores)
    elif value is not None and not isinstance(value, int | float | str):
        for key in MASKS.values():
            mask = value.ndata.get(key) if hasattr(value, "ndata") else getattr(value, key, None)  # DGL has ndata
            yield from _iterate_masks(mask, key)
