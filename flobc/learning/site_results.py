"""Measure a model on the test examples of each site."""

from __future__ import annotations

import math
from collections.abc import Iterable
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import UsageError
from flobc.learning.data.partitioning import list_members
from flobc.learning.task import Examples, Task, Vector, measure


def measure_sites(
    task: Task, vector: Vector, test: Examples, sites: npt.NDArray[np.str_] | None, metrics: Iterable[str]
) -> list[dict[str, Any]]:
    """Return a row for each site, with ``site``, ``examples`` and the ``metrics`` that the whole test set has.

    A metric is NaN if a site's examples do not define it. **Shapes**: ``vector`` (D,), ``sites`` (N,).
    """
    if sites is None:
        return []
    names, members = np.unique(sites, return_inverse=True)
    undefined = dict.fromkeys(metrics, math.nan)
    return [
        {"site": name, "examples": len(rows), **_measure_site(task, vector, test[rows], undefined)}
        for name, rows in zip(names.tolist(), list_members(members), strict=True)
    ]


def _measure_site(task: Task, vector: Vector, examples: Examples, undefined: dict[str, float]) -> dict[str, float]:
    try:
        return undefined | measure(task, vector, examples)
    except UsageError:  # the metrics worked on the whole test set, so this site lacks a class that one needs
        evaluation = task.evaluate(vector, examples)
        known = {"loss": evaluation.loss, "accuracy": evaluation.accuracy}
        return {name: known.get(name, math.nan) for name in undefined}
