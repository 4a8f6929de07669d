"""Measure a model on the test examples of each site, and compare it with what each site learns alone."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import UsageError
from flobc.learning.data.partitioning import list_members
from flobc.learning.task_api.calls import is_stateful, measure
from flobc.learning.task_api.capabilities import SegmentingTask, has_capability
from flobc.learning.task_api.task import Examples, Indices, Splits, Task, TrainSettings, Vector

ALONE_FACTOR = 3
"""A site alone trains this many times per round.

The default server optimiser makes a chain's steps 2.8 times as long.
"""
_SHOWN_MASKS = 6
"""This many rows of pictures fill a page."""


class RepeatedExamples(Examples):
    """A test set with one array of features, in which equal rows are copies of one example. Tables count it once."""


def _count(test: Examples, rows: Indices) -> int:
    return len(np.unique(np.asarray(test.features)[rows], axis=0) if isinstance(test, RepeatedExamples) else rows)


def measure_all(task: Task, vector: Vector, test: Examples, sites: npt.NDArray[np.str_] | None) -> list[dict[str, Any]]:
    """Return a row with the site ``all`` for the whole test set, and then those of :func:`measure_sites`."""
    whole = measure(task, vector, test)
    return [
        {"site": "all", "examples": _count(test, np.arange(len(test))), **whole},
        *measure_sites(task, vector, test, sites, whole),
    ]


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
        {"site": name, "examples": _count(test, rows), **_measure_site(task, vector, test[rows], undefined)}
        for name, rows in zip(names.tolist(), list_members(members), strict=True)
    ]


def measure_scripts(task: Task, vector: Vector, nodes: Examples) -> list[dict[str, Any]]:
    """Return the rows of :func:`measure_sites` for a script, whose examples stand for its sites. **Shapes**: (D,)."""
    sites = (nodes[index : index + 1] for index in range(len(nodes)))
    return [
        {"site": f"trainer-{index}", "examples": task.evaluate(vector, site).examples, **measure(task, vector, site)}
        for index, site in enumerate(sites)
    ]


def segment_samples(
    task: Task, vector: Vector, test: Examples, sites: npt.NDArray[np.str_] | None
) -> dict[str, npt.NDArray[np.uint8]]:
    """Return the task's ``segment`` of the middle test example of the first sites, or else of a few, by a title.

    The result is empty if the model predicts no masks. **Shapes**: ``vector`` (D,), ``sites`` (N,).
    """
    if not has_capability(task, SegmentingTask) or not len(test):
        return {}
    parts = np.arange(len(test)) * _SHOWN_MASKS // len(test) if sites is None else sites
    pictures = {}
    for rows in list_members(np.unique(parts, return_inverse=True)[1])[:_SHOWN_MASKS]:
        row = rows[len(rows) // 2]
        if (picture := task.segment(vector, test[row : row + 1])) is not None:
            pictures[f"test example {row}" if sites is None else str(sites[row])] = picture
    return pictures


def measure_alone(
    task: Task, vectors: Mapping[str, Vector], splits: Splits, metrics: Iterable[str]
) -> list[dict[str, Any]]:
    """Return the rows of :func:`measure_sites` for each site's own model. **Shapes**: ``vectors`` (D,) each."""
    undefined = dict.fromkeys(metrics, math.nan)
    rows = []
    for site, vector in vectors.items():
        tested = np.flatnonzero(splits.test_groups == site)
        values = _measure_site(task, vector, splits.test[tested], undefined)
        rows.append({"site": site, "examples": _count(splits.test, tested), **values})
    return rows


def train_sites_alone(task: Task, first: Vector, splits: Splits, rounds: Sequence[TrainSettings]) -> dict[str, Vector]:
    """Return the result of :func:`train_alone` for each site that has training and test examples."""
    if splits.groups is None or splits.test_groups is None:
        return {}
    vectors = {}
    for site in np.intersect1d(splits.groups, splits.test_groups).tolist():
        train = splits.train[np.flatnonzero(splits.groups == site)]
        validation = splits.validation[np.flatnonzero(splits.validation_groups == site)]
        vectors[site] = train_alone(task, first, train, validation, rounds)
    return vectors


def train_alone(
    task: Task, first: Vector, train: Examples, validation: Examples, rounds: Sequence[TrainSettings]
) -> Vector:
    """Return the model that one party gets without a chain. **Shapes**: (D,).

    It starts from ``first``, and trains :data:`ALONE_FACTOR` times with the settings of each of the ``rounds``. It
    keeps the model with the lowest loss on its validation examples, or the last one if it has none.
    """
    vector = first
    best = first
    lowest = math.inf
    state = b""
    for seed, settings in enumerate(each for each in rounds for _ in range(ALONE_FACTOR)):
        if is_stateful(task):
            result, state = task.train_with_state(vector, train, settings, seed, state)
        else:
            result = task.train(vector, train, settings, seed)
        vector = result.vector
        loss = task.evaluate(vector, validation).loss if len(validation) else -seed
        if loss < lowest:
            lowest = loss
            best = vector
    return best


def _measure_site(task: Task, vector: Vector, examples: Examples, undefined: dict[str, float]) -> dict[str, float]:
    try:
        return undefined | measure(task, vector, examples)
    except UsageError:  # the metrics worked on the whole test set, so this site lacks a class that one needs
        evaluation = task.evaluate(vector, examples)
        known = {"loss": evaluation.loss, "accuracy": evaluation.accuracy}
        return {name: known.get(name, math.nan) for name in undefined}
