"""JOINT-3: common examples make validators alike, and a validator refuses those that contradict its own data."""

from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from flobc import DatasetExamples, Examples
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.common_examples import CommonExamples, build_common_examples
from flobc.learning.task_api.lazy_array import LazyArray
from flobc.learning.task_api.task import DataSource
from flobc.learning.tasks import get_task
from flobc.node.certified_models import CertifiedModels
from flobc.node.joint_score_measurement import References
from flobc.node.reference_data import ReferenceData
from flobc.preparation.genesis_builder import prepare_chain
from tests.support.learners import bind
from tests.support.settings import resolve_keywords

TASK = get_task("synthetic:classes=6")
GENESIS = prepare_chain(resolve_keywords(task=TASK.name), as_workload(TASK)).genesis
SPLITS = TASK.load(DataSource())
COMMON = build_common_examples(SPLITS.test, seed=0)
LABELS = COMMON.examples.labels
FEATURES = np.asarray(COMMON.examples.features)
TWO_CLASSES = SPLITS.validation[np.flatnonzero(SPLITS.validation.labels < 2)]


def list_rows(examples: Examples) -> set[bytes]:
    return {row.tobytes() for row in np.asarray(examples.features)}


def test_a_validator_fills_the_classes_that_it_lacks_and_gives_all_their_agreed_shares() -> None:
    common = replace(COMMON, counts=np.array([1, 3, 2, 2, 2, 2]))
    sample = ReferenceData(bind(TASK, TWO_CLASSES), GENESIS, common).draw(512, seed=1).rows

    assert np.bincount(sample.labels).tolist() == [10, 30, 20, 20, 20, 20]
    assert list_rows(sample[np.flatnonzero(sample.labels < 2)]) <= list_rows(TWO_CLASSES)
    assert list_rows(sample[np.flatnonzero(sample.labels >= 2)]) == list_rows(
        COMMON.examples[np.flatnonzero(LABELS >= 2)]
    )


def test_a_validator_with_all_classes_takes_only_the_shares() -> None:
    shard = SPLITS.validation[:18]
    assert 0 < np.bincount(shard.labels).min() < 5
    noise = CommonExamples(Examples(FEATURES + 100, LABELS), COMMON.counts)
    sample = ReferenceData(bind(TASK, shard), GENESIS, noise).draw(512, seed=1).rows

    assert np.bincount(sample.labels).tolist() == [20] * 6
    assert list_rows(sample) <= list_rows(shard)


def test_a_class_that_only_the_validator_has_is_kept() -> None:
    common = build_common_examples(SPLITS.test[np.flatnonzero(SPLITS.test.labels < 5)], seed=0)
    assert 5 in ReferenceData(bind(TASK, SPLITS.validation), GENESIS, common).draw(512, seed=1).rows.labels


def test_a_small_sample_has_every_class_and_reads_no_other_examples() -> None:
    rows_read = []

    def read(row: int) -> np.ndarray:
        rows_read.append(row)
        return np.asarray(TWO_CLASSES.features)[row]

    size = len(TWO_CLASSES)
    shard = Examples(LazyArray(np.arange(size), np.zeros((size, 0), np.uint8), read, (20,)), TWO_CLASSES.labels)
    data = ReferenceData(bind(TASK, shard), GENESIS, COMMON)
    rows_read.clear()

    assert np.bincount(data.draw(12, seed=1).rows.labels).tolist() == [2] * 6
    assert len(rows_read) == 4


def test_the_examples_of_a_dataset_are_filled_too() -> None:
    shard = DatasetExamples(list(zip(np.asarray(TWO_CLASSES.features), TWO_CLASSES.labels, strict=True)))
    assert set(ReferenceData(bind(TASK, shard), GENESIS, COMMON).draw(512, seed=1).rows.labels) == set(range(6))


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
    data = ReferenceData(bind(TASK, TWO_CLASSES), GENESIS, CommonExamples(Examples(features, labels), COMMON.counts))

    assert cause in (data.refusal or "")
    assert data.draw(512, seed=1).rows is TWO_CLASSES


@pytest.mark.parametrize("shard", [TWO_CLASSES, SPLITS.validation])
@pytest.mark.parametrize("counts", [[1, 1, 1, 1, 1, 10**6], [1, 1, 1, 1, 2**63 - 1, 2**63 - 1]])
def test_invalid_shares_that_hide_the_data_of_a_validator(shard: Examples, counts: list[int]) -> None:
    data = ReferenceData(bind(TASK, shard), GENESIS, replace(COMMON, counts=np.array(counts)))

    assert "almost no share" in (data.refusal or "")
    assert data.draw(512, seed=1).rows is shard


@pytest.mark.parametrize("own_positives", [2, 100, 198])
@pytest.mark.parametrize("percent", [1, 10])
def test_a_rare_outcome_keeps_its_share_however_frequent_it_is_at_a_validator(own_positives: int, percent: int) -> None:
    shard = Examples(np.zeros((200, 20)), (np.arange(200) < own_positives).astype(int))
    common = replace(build_common_examples(shard, seed=0), counts=np.array([100 - percent, percent]))

    assert ReferenceData(bind(TASK, shard), GENESIS, common).draw(512, seed=1).rows.labels.mean() == percent / 100


def test_invalid_common_examples_that_lack_many_classes_of_a_validator() -> None:
    data = ReferenceData(bind(TASK, SPLITS.validation), GENESIS, build_common_examples(TWO_CLASSES, seed=0))
    assert "lack the classes" in (data.refusal or "")


def build_references(task: Any, shard: Examples) -> References:
    engine: Any = SimpleNamespace(genesis=GENESIS, models=CertifiedModels(None))
    public: Any = None
    return References(engine, bind(task, shard), bind(task, shard), public, COMMON)


def test_after_an_unreadable_example_a_validator_states_no_filled_losses(caplog: pytest.LogCaptureFixture) -> None:
    errors = [OSError("a damaged image")]

    def read(row: int) -> np.ndarray:
        if errors:
            raise errors.pop()
        return np.asarray(SPLITS.validation.features)[row]

    size = len(SPLITS.validation)
    shard = Examples(LazyArray(np.arange(size), np.zeros((size, 0), np.uint8), read, (20,)), SPLITS.validation.labels)
    models = [(b"parent", TASK.initial_vector(0)), (b"model", TASK.initial_vector(1))]
    references = build_references(TASK, shard)

    assert references.list_filled_losses(models) == []
    assert "a damaged image" in caplog.text
    assert references.list_filled_losses(models) == [], "the backstop's recent losses must not alternate in kind"
    assert len(build_references(TASK, shard).list_filled_losses(models)) == 2


def test_a_task_that_divides_its_data_ignores_common_examples() -> None:
    task = SimpleNamespace(name="divided", default_settings=None, load_partitions=lambda source, partitions: SPLITS)
    references = build_references(task, SPLITS.validation)
    model = TASK.initial_vector(0)

    assert references.data.refusal == "the task divides its data itself"
    assert references.list_filled_losses([(b"model", model)]) == []
    assert references._common_examples is None, "they give no public direction either"
