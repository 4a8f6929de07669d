"""Labels of every shape are divided: numbers, findings, targets of a regression, sequences and masks."""

import time
from collections.abc import Callable

import numpy as np
import numpy.typing as npt
import pytest

from flobc.errors import UsageError
from flobc.learning.data.partitioning import find_classes, parse_scheme, split_examples, split_three_ways
from flobc.learning.task_api.task import Examples

COUNT = 300
Labels = npt.NDArray[np.generic]
RNG = np.random.Generator(np.random.PCG64(0))
LABELS: dict[str, Labels] = {
    "classes": RNG.integers(0, 5, COUNT),
    "findings": RNG.integers(0, 2, (COUNT, 4)),
    "findings as floats": RNG.integers(0, 2, (COUNT, 4)).astype(np.float32),
    "targets": RNG.normal(size=COUNT).astype(np.float32),
    "several targets": RNG.normal(size=(COUNT, 3)),
}
SEQUENCES: dict[str, Labels] = {
    "tokens": RNG.integers(0, 50, (COUNT, 16)),
    "masks": RNG.integers(0, 2, (COUNT, 8, 8)).astype(np.uint8),
}


def build(labels: Labels) -> Examples:
    return Examples(np.arange(len(labels), dtype=np.float32)[:, None], labels)


def require_all_once(parts: list[Examples]) -> None:
    assert sorted(np.concatenate([part.features[:, 0] for part in parts])) == list(range(COUNT))


@pytest.mark.parametrize("name", [*LABELS, *SEQUENCES])
def test_a_task_s_three_parts_take_any_labels(name: str) -> None:
    splits = split_three_ways(build((LABELS | SEQUENCES)[name]), 60, 90)
    assert (len(splits.validation), len(splits.test)) == (60, 90)
    require_all_once([splits.train, splits.validation, splits.test])


@pytest.mark.parametrize("scheme", ["iid", "quantity:0.5", "dirichlet:0.5", "label:6"])
@pytest.mark.parametrize("name", LABELS)
def test_every_scheme_divides_labels_that_make_classes(name: str, scheme: str) -> None:
    require_all_once(split_examples(build(LABELS[name]), 3, parse_scheme(scheme), 0))


@pytest.mark.parametrize("name", SEQUENCES)
def test_schemes_by_classes_say_that_there_are_none(name: str) -> None:
    for scheme in ("iid", "quantity:0.5"):
        require_all_once(split_examples(build(SEQUENCES[name]), 3, parse_scheme(scheme), 0))
    for scheme in ("dirichlet:0.5", "label:2"):
        with pytest.raises(UsageError, match="use iid or quantity"):
            split_examples(build(SEQUENCES[name]), 3, parse_scheme(scheme), 0)


def test_targets_are_as_alike_in_all_parts_as_classes_are() -> None:
    splits = split_three_ways(build(LABELS["targets"]), 60, 60)
    middle = np.median(LABELS["targets"])  # type: ignore[arg-type]
    for part in (splits.train, splits.validation, splits.test):
        assert abs(np.mean(part.labels < middle) - 0.5) < 0.05


def test_equal_targets_are_of_one_class() -> None:
    targets = np.array([0.5] * 40 + [1.5] * 2)
    classes = find_classes(targets)
    assert classes is not None
    assert len(set(classes[:40])) == 1


@pytest.mark.parametrize(
    "divide",
    [
        lambda examples: split_three_ways(examples, 10_000, 10_000),
        lambda examples: split_examples(examples, 6, parse_scheme("dirichlet:0.5"), 0),
    ],
)
def test_a_hundred_thousand_targets_take_no_time(divide: Callable[[Examples], object]) -> None:
    """It was 16 seconds, and grew with the square."""
    targets = RNG.normal(size=100_000)
    begun_s = time.process_time()
    divide(build(targets))
    assert time.process_time() - begun_s < 2
