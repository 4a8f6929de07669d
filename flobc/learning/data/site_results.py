"""Measure a model on the test examples of each site, and compare it with what each site learns alone."""

import math
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.errors import DataError, UsageError
from flobc.learning.data.disclosure import FEWEST_PERSONS
from flobc.learning.data.division import TEST, has_division
from flobc.learning.data.partitioning import list_members
from flobc.learning.task_api.calls import is_stateful, measure
from flobc.learning.task_api.capabilities import SegmentingTask, has_capability
from flobc.learning.task_api.task import Examples, Indices, Splits, Task, TrainSettings, Vector

ALONE_FACTOR = 3
"""A site alone trains this many times per round.

The default server optimiser makes a chain's steps 2.8 times as long.
"""
_OF_ALL_PERSONS = ("site", "examples", "loss", "accuracy")
_SHOWN_MASKS = 6
"""This many rows of pictures fill a page."""


class RepeatedExamples(Examples):
    """A test set with one array of features, in which equal rows are copies of one example. Tables count it once."""


def _count(test: Examples, rows: Indices) -> int:
    return len(np.unique(np.asarray(test.features)[rows], axis=0) if isinstance(test, RepeatedExamples) else rows)


def measure_all(task: Task, vector: Vector, test: Examples, sites: npt.NDArray[np.str_] | None) -> list[dict[str, Any]]:
    """Measure a model on a whole test set, and then on each site's part of it.

    Args:
        task: The task that computes the metrics.
        vector: The model, of shape (D,).
        test: The test examples.
        sites: The site of each example, of shape (N,), or None if there are no sites.

    Returns:
        A row with the site ``all``, and then the rows of :func:`measure_sites`.
    """
    whole = measure(task, vector, test)
    return [
        {"site": "all", "examples": _count(test, np.arange(len(test))), **whole},
        *measure_sites(task, vector, test, sites, whole),
    ]


def measure_sites(
    task: Task, vector: Vector, test: Examples, sites: npt.NDArray[np.str_] | None, metrics: Iterable[str]
) -> list[dict[str, Any]]:
    """Measure a model on each site's test examples.

    Args:
        task: The task that computes the metrics.
        vector: The model, of shape (D,).
        test: The test examples of all sites.
        sites: The site of each example, of shape (N,), or None if there are no sites.
        metrics: The names of the metrics that the whole test set has.

    Returns:
        A row for each site, with ``site``, ``examples`` and the metrics. A metric is NaN if a site's examples do not
        define it.
    """
    if sites is None:
        return []

    names, members = np.unique(sites, return_inverse=True)
    undefined = dict.fromkeys(metrics, math.nan)
    return [
        {"site": name, "examples": _count(test, rows), **_measure_site(task, vector, test[rows], undefined)}
        for name, rows in zip(names.tolist(), list_members(members), strict=True)
    ]


def measure_public_sites(
    task: Task, vector: Vector, test: Examples, sites: npt.NDArray[np.str_] | None
) -> list[dict[str, Any]]:
    """Return the rows of :func:`measure_sites` without what describes few persons, as a tracker may get them."""
    rows = omit_small_sites(measure_sites(task, vector, test, sites, ()), task, sites)
    return withhold_rankings(rows, task, test, sites)


def omit_small_sites(
    rows: Sequence[dict[str, Any]], task: Task | None, sites: npt.NDArray[np.str_] | None
) -> list[dict[str, Any]]:
    """Return the rows of :func:`measure_sites` that may be handed on: those of sites with enough tested persons.

    The omitted sites together have enough persons too, because their results follow from the others and the total.

    Args:
        rows: A row for each site.
        task: The task, which may know the persons of its test examples. Otherwise each example is one.
        sites: The site of each test example, of shape (N,).
    """
    sizes = {row["site"]: row["examples"] for row in rows}
    persons = task.get_division().persons if has_division(task) else ()
    if persons and sites is not None:
        sizes = {site: len(np.unique(persons[TEST][sites == site])) for site in sizes}

    num_omitted = 0
    for site in sorted(sizes, key=sizes.__getitem__):
        if sizes[site] < FEWEST_PERSONS or 0 < num_omitted < FEWEST_PERSONS:
            num_omitted += sizes.pop(site)
    return [row for row in rows if row["site"] in sizes]


def withhold_rankings(
    rows: Sequence[dict[str, Any]], task: Task, test: Examples, sites: npt.NDArray[np.str_] | None
) -> list[dict[str, Any]]:
    """Return the rows of :func:`measure_all` without the metrics that describe too few persons with an outcome.

    With one event, the AUC is the rank of that person's risk. Loss and accuracy are means over all persons, and stay.
    """
    labels = _find_outcomes(test)
    if labels is None:
        return list(rows)
    persons = task.get_division().persons if has_division(task) else ()
    tested = persons[TEST] if persons else np.arange(len(labels))

    def withhold(row: dict[str, Any]) -> dict[str, Any]:
        is_there = sites == row["site"] if sites is not None and row["site"] in sites else True
        if all(len(np.unique(tested[is_there & (labels == outcome)])) >= FEWEST_PERSONS for outcome in (0, 1)):
            return row
        return {name: value if name in _OF_ALL_PERSONS else math.nan for name, value in row.items()}

    return list(map(withhold, rows))


def _find_outcomes(test: Examples) -> npt.NDArray[Any] | None:
    """Return the labels of a test set if each is 0 or 1, and otherwise None."""
    try:
        if np.ndim(test[:1].labels) != 1:  # masks are not read, because they may not fit the memory
            return None
        labels = np.asarray(test.labels)
    except DataError:  # such as boxes, which make no array
        return None
    return labels if labels.dtype.kind in "iub" and np.isin(labels, (0, 1)).all() else None


def segment_samples(
    task: Task, vector: Vector, test: Examples, sites: npt.NDArray[np.str_] | None
) -> dict[str, npt.NDArray[np.uint8]]:
    """Segment the middle test example of each of the first sites, or else a few that are spread over the test set.

    Args:
        task: The task, which may be one without masks.
        vector: The model, of shape (D,).
        test: The test examples.
        sites: The site of each example, of shape (N,), or None if there are no sites.

    Returns:
        The pictures of the task's ``segment`` by title. There are none if the model predicts no masks.
    """
    if not has_capability(task, SegmentingTask) or not len(test):
        return {}

    parts = np.arange(len(test)) * _SHOWN_MASKS // len(test) if sites is None else sites
    _, part_numbers = np.unique(parts, return_inverse=True)

    pictures = {}
    for rows in list_members(part_numbers)[:_SHOWN_MASKS]:
        row = rows[len(rows) // 2]
        picture = task.segment(vector, test[row : row + 1])
        if picture is not None:
            title = f"test example {row}" if sites is None else str(sites[row])
            pictures[title] = picture
    return pictures


def measure_alone(
    task: Task, vectors: Mapping[str, Vector], splits: Splits, metrics: Iterable[str]
) -> list[dict[str, Any]]:
    """Return the rows of :func:`measure_sites` for each site's own model.

    Args:
        task: The task that computes the metrics.
        vectors: The model of each site, of shape (D,), by the site's name.
        splits: The data, with the site of each test example.
        metrics: The names of the metrics that the whole test set has.
    """
    undefined = dict.fromkeys(metrics, math.nan)
    rows = []
    for site, vector in vectors.items():
        tested = np.flatnonzero(splits.test_groups == site)
        values = _measure_site(task, vector, splits.test[tested], undefined)
        rows.append({"site": site, "examples": _count(splits.test, tested), **values})
    return rows


def train_sites_alone(task: Task, first: Vector, splits: Splits, rounds: Sequence[TrainSettings]) -> dict[str, Vector]:
    """Return the model that each site gets without a chain, if it has training and test examples.

    Args:
        task: The task that trains.
        first: The model with which all sites start, of shape (D,).
        splits: The data, with the site of each example.
        rounds: The training settings of each of the chain's rounds.
    """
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
    """Return the model that one party gets without a chain, of shape (D,).

    Args:
        task: The task that trains.
        first: The model to start with.
        train: The party's training examples.
        validation: Its validation examples. The model with the lowest loss on them is returned, or the last one if
            there are none.
        rounds: The training settings of each of the chain's rounds. Each is used :data:`ALONE_FACTOR` times.
    """
    best_vector = first
    lowest_loss = math.inf
    repeated_rounds = (each for each in rounds for _ in range(ALONE_FACTOR))
    calls = [(settings, seed) for seed, settings in enumerate(repeated_rounds)]

    for number, vector in enumerate(iterate_models_alone(task, first, train, calls)):
        # Without validation examples, a value that falls in each pass makes the last model the best one.
        loss = task.evaluate(vector, validation).loss if len(validation) else -number
        if loss < lowest_loss:
            lowest_loss = loss
            best_vector = vector
    return best_vector


def iterate_models_alone(
    task: Task, first: Vector, train: Examples, calls: Iterable[tuple[TrainSettings, int]]
) -> Iterator[Vector]:
    """Train like a chain's trainer, but without the chain, and yield the model (D,) after each round.

    The proximal term is left out, because it pulls towards a federation's model, and there is none.

    Args:
        task: The task that trains.
        first: The model to start with.
        train: The training examples.
        calls: The settings and the seed of each round.
    """
    vector = first
    state = b""
    for settings, seed in calls:
        own_settings = replace(settings, proximal_mu=0.0)
        if is_stateful(task):
            result, state = task.train_with_state(vector, train, own_settings, seed, state)
        else:
            result = task.train(vector, train, own_settings, seed)
        vector = result.vector
        yield vector


def _measure_site(task: Task, vector: Vector, examples: Examples, undefined: dict[str, float]) -> dict[str, float]:
    try:
        return undefined | measure(task, vector, examples)
    except UsageError:  # the metrics worked on the whole test set, so this site lacks a class that one needs
        evaluation = task.evaluate(vector, examples)
        known = {"loss": evaluation.loss, "accuracy": evaluation.accuracy}
        return {name: known.get(name, math.nan) for name in undefined}
