"""JOINT-3: common examples make validators alike, and a validator refuses those that contradict its own data."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest

from flobc import DatasetExamples, Examples
from flobc.learning.task_api.common_examples import CommonExamples, build_common_examples
from flobc.learning.task_api.lazy_array import LazyArray
from flobc.learning.task_api.task import DataSource
from flobc.learning.tasks import get_task
from flobc.node.reference_data import ReferenceData
from flobc.preparation.genesis_builder import prepare_chain
from tests.support.settings import resolve_keywords

TASK = get_task("synthetic:classes=6")
GENESIS = prepare_chain(resolve_keywords(task=TASK.name), TASK).genesis
SPLITS = TASK.load(DataSource())
COMMON = build_common_examples(SPLITS.test, seed=0)
LABELS = COMMON.examples.labels
FEATURES = np.asarray(COMMON.examples.features)
TWO_CLASSES = SPLITS.validation[np.flatnonzero(SPLITS.validation.labels < 2)]


def list_rows(examples: Examples) -> set[bytes]:
    return {row.tobytes() for row in np.asarray(examples.features)}


def test_a_validator_fills_the_classes_that_it_lacks_and_gives_all_their_agreed_shares() -> None:
    common = replace(COMMON, counts=np.array([1, 3, 2, 2, 2, 2]))
    sample = ReferenceData(TASK, GENESIS, TWO_CLASSES, common).draw(512, seed=1)

    assert np.bincount(sample.labels).tolist() == [10, 30, 20, 20, 20, 20]
    assert list_rows(sample[np.flatnonzero(sample.labels < 2)]) <= list_rows(TWO_CLASSES)
    assert list_rows(sample[np.flatnonzero(sample.labels >= 2)]) == list_rows(
        COMMON.examples[np.flatnonzero(LABELS >= 2)]
    )


def test_a_validator_with_all_classes_takes_only_the_shares() -> None:
    shard = SPLITS.validation[:18]
    assert 0 < np.bincount(shard.labels).min() < 5
    noise = CommonExamples(Examples(FEATURES + 100, LABELS), COMMON.counts)
    sample = ReferenceData(TASK, GENESIS, shard, noise).draw(512, seed=1)

    assert np.bincount(sample.labels).tolist() == [20] * 6
    assert list_rows(sample) <= list_rows(shard)


def test_a_class_that_only_the_validator_has_is_kept() -> None:
    common = build_common_examples(SPLITS.test[np.flatnonzero(SPLITS.test.labels < 5)], seed=0)
    assert 5 in ReferenceData(TASK, GENESIS, SPLITS.validation, common).draw(512, seed=1).labels


def test_a_small_sample_has_every_class_and_reads_no_other_examples() -> None:
    rows_read = []

    def read(row: int) -> np.ndarray:
        rows_read.append(row)
        return np.asarray(TWO_CLASSES.features)[row]

    size = len(TWO_CLASSES)
    shard = Examples(LazyArray(np.arange(size), np.zeros((size, 0), np.uint8), read, (20,)), TWO_CLASSES.labels)
    data = ReferenceData(TASK, GENESIS, shard, COMMON)
    rows_read.clear()

    assert np.bincount(data.draw(12, seed=1).labels).tolist() == [2] * 6
    assert len(rows_read) == 4


def test_the_examples_of_a_dataset_are_filled_too() -> None:
    shard = DatasetExamples(list(zip(np.asarray(TWO_CLASSES.features), TWO_CLASSES.labels, strict=True)))
    assert set(ReferenceData(TASK, GENESIS, shard, COMMON).draw(512, seed=1).labels) == set(range(6))


@pytest.mark.parametrize(
    ("features", "labels", "cause"),
    [
        pytest.param(FEATURES, 5 - LABELS, "do not resemble", id="permuted"),
        pytest.param(FEATURES, np.array([0, 4, 2, 3, 1, 5])[LABELS], "those of class 1", id="swapped"),
        pytest.param(np.random.default_rng(0).normal(size=FEATURES.shape).astype("f4"), LABELS, "resemble", id="noise"),
        pytest.param(FEATURES[:, :7], LABELS, "cannot train", id="other inputs"),
        pytest.param(FEATURES, np.where(LABELS == 5, 99, LABELS), "cannot train", id="unknown class"),
        pytest.param(np.where(LABELS[:, None] == 5, np.float32("nan"), FEATURES), LABELS, "cannot train", id="nan"),
    ],
)
def test_invalid_common_examples_leave_the_shard_as_it_is(features: np.ndarray, labels: np.ndarray, cause: str) -> None:
    data = ReferenceData(TASK, GENESIS, TWO_CLASSES, CommonExamples(Examples(features, labels), COMMON.counts))

    assert cause in (data.refusal or "")
    assert data.draw(512, seed=1) is TWO_CLASSES
