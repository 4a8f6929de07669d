"""Simulated sites differ as their options say, and experiments compare them with pooled data and each site alone."""

import numpy as np
import pytest

from flobc.errors import UsageError
from flobc.learning.data.site_results import measure_all
from flobc.learning.task_api.task import DataSource
from flobc.learning.tasks import get_task
from flobc.research.experiments.measures import measure
from tests.unit.learning.tasks.test_fashion_variants import needs_images


def load(options, seed=0):
    return get_task(f"digits:{options}").load(DataSource(seed=seed))


def list_parts(splits):
    groups = (splits.groups, splits.validation_groups, splits.test_groups)
    return zip((splits.train, splits.validation, splits.test), groups, strict=True)


def test_sizes_fall_and_no_site_is_empty():
    sizes = np.unique(load("differ=nothing").groups, return_counts=True)[1]
    assert sizes / sizes.sum() == pytest.approx([0.48, 0.24, 0.16, 0.12], abs=0.04)
    assert [len(set(groups)) for _, groups in list_parts(load("sites=9,size_skew=10"))] == [9] * 3


def test_the_seed_changes_only_the_site_of_an_example():
    first, second = load("sites=3", 1), load("sites=3", 2)
    assert first.train.digest() == second.train.digest()
    assert (first.groups != second.groups).any()


def test_one_site_alone_has_two_classes():
    for part, groups in list_parts(load("differ=classes")):
        assert np.array_equal(part.labels >= 8, groups == "site-3")


def test_only_one_site_has_other_inputs():
    pairs = zip(list_parts(load("differ=inputs")), list_parts(load("differ=nothing")), strict=True)
    for (changed, groups), (plain, _) in pairs:
        assert np.array_equal((changed.features != plain.features).any(axis=(1, 2, 3)), groups == "site-3")


@pytest.mark.parametrize(
    ("mistake", "site"), [("codes", "site-3"), ("units", "site-3"), ("labels,mistaken_site=0", "site-0")]
)
def test_one_site_has_the_mistake_and_only_the_others_are_tested(mistake, site):
    wrong, right = load(f"mistake={mistake}"), load("sites=4")
    for (changed, groups), (plain, _) in list(zip(list_parts(wrong), list_parts(right), strict=True))[:2]:
        inputs = set(groups[(changed.features != plain.features).any(axis=(1, 2, 3))])
        labels = set(groups[changed.labels != plain.labels])
        assert (inputs, labels) == (({site}, set()) if mistake == "units" else (set(), {site}))
    assert wrong.test.digest() == right.test[np.flatnonzero(right.test_groups != site)].digest()


def test_a_rare_outcome_is_half_of_the_test():
    splits = load("differ=outcome")
    assert splits.train.labels.mean() == pytest.approx(0.1, abs=0.02)
    assert splits.test.labels.mean() == 0.5


@pytest.mark.slow
@pytest.mark.parametrize("data_set", ["digits", pytest.param("fashion-mnist", marks=needs_images)])
def test_a_trained_first_model_knows_only_the_common_classes(data_set):
    task = get_task(f"{data_set}:trained=true")
    test, first = task.load(DataSource()).test, task.initial_vector(0)
    assert task.evaluate(first, test[np.flatnonzero(test.labels < 8)]).accuracy > 0.7
    assert task.evaluate(first, test[np.flatnonzero(test.labels >= 8)]).accuracy == 0


@pytest.mark.slow
@pytest.mark.parametrize("centralised", ["best", "per_site"])
def test_without_a_chain_the_site_with_its_own_classes_is_served(centralised):
    """Another site's model would have 0 there."""
    record = measure("run: {task: 'digits:differ=classes', rounds: 3}", centralised, None, None)
    assert record["rounds"]["height"] == [3]
    assert 0.75 < record["worst_site"] < record["rounds"]["test_accuracy"][0]


def test_a_repeated_test_example_is_counted_once():
    task = get_task("digits:differ=classes")
    splits, digits = task.load(DataSource()), get_task("digits").load(DataSource()).test
    whole, *_, last = measure_all(task, task.initial_vector(0), splits.test, splits.test_groups)
    assert (whole["examples"], last["examples"]) == (len(digits), np.count_nonzero(digits.labels >= 8))


@pytest.mark.slow
@pytest.mark.parametrize(("mistake", "found"), [("none", None), ("units", True)])
def test_an_experiment_measures_which_site_stands_out(mistake, found):
    """A lower default limit for gradients would hide the other unit."""
    record = measure(f"run: {{task: 'digits:mistake={mistake}', rounds: 3}}", None, None, None)
    assert (record["warned"], record["mistake_found"], record["healthy_named"]) == (bool(found), found, False)


def test_invalid_a_site_alone_without_its_own_validator():
    with pytest.raises(UsageError, match="validator_partition to sites"):
        measure("run: {task: digits}", "per_site", None, None)


@pytest.mark.parametrize(
    ("name", "words"),
    [
        ("digits:sites=1", "2 to 9 sites"),
        ("digits:size_skew=-1", "from 0 to 10"),
        ("digits:differ=all", "cannot differ in 'all'"),
        ("digits:differ=outcome,trained=true", "leave trained out"),
        ("digits:mistake=all", "no mistake 'all'"),
        ("digits:mistake=codes,mistaken_site=4", "from 0 to 3"),
        ("digits:mistaken_site=1", "no effect without a mistake"),
        ("mnist:sites=3", "use digits or fashion-mnist"),
    ],
)
def test_invalid_options(name, words):
    with pytest.raises(UsageError, match=words):
        get_task(name)
