"""The masks with which PyTorch Geometric divides the nodes of one graph into training, validation and test."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError

MASKS = {"train": "train_mask", "validation": "val_mask", "test": "test_mask"}


def find_mask(graph: Any, labels: Any, part: str) -> npt.NDArray[np.bool_] | None:
    """Return which of a graph's ``labels`` belong to a part of ``Splits``, or None if no masks divide them.

    A part without its mask gets the nodes that are in no other. **Shapes**: labels (N, ...), the result (N,).
    **Raises** DataError for a mask of another form.
    """
    if isinstance(graph, Mapping | tuple | list):
        return None
    masks = {name: np.asarray(mask.cpu()) for name in MASKS.values() if hasattr(mask := getattr(graph, name, 0), "cpu")}
    for name, mask in masks.items():
        if mask.ndim != 1 or mask.dtype not in (np.bool_, np.uint8) or not hasattr(labels, "shape"):
            raise DataError(
                f"A graph's {name} is {mask.dtype} of shape {mask.shape}, but needs one bool for each row of a tensor "
                "of labels; choose one column of several splits, and convert indices with index_to_mask."
            )
    masks = {name: mask.astype(bool) for name, mask in masks.items() if mask.shape == labels.shape[:1]}
    if not masks:  # the labels may be those of whole graphs
        return None
    return np.asarray(masks.get(MASKS[part], ~np.any([*masks.values()], axis=0)))
