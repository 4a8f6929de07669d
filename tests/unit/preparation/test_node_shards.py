"""How validation data is divided, and the accuracy at each site."""

from dataclasses import replace
from typing import Any

import numpy as np
import pytest

from flobc.errors import DataError, UsageError
from flobc.learning.task_api.task import DataSource, Evaluation, Examples, Splits, Vector
from flobc.preparation.data_shards import build_shards
from flobc.research.simulation.scenario_loader import read_simulation
from flobc.runtime.settings import ValidatorSettings
from tests.support.learners import load_validation_shard
from tests.support.settings import make_settings

ROWS = np.arange(240)
LABELS, SITES = ROWS % 4, ROWS // 60
EXAMPLES = Examples(SITES[:, None], LABELS)
SPLITS = Splits(EXAMPLES, EXAMPLES, EXAMPLES, groups=SITES, validation_groups=SITES, test_groups=SITES)
MODEL = np.zeros(1, np.float32)


class Sites:
    """Four sites with four classes. The model is wrong for class 0, and for everything at site 3."""

    name = "sites"
    default_settings = None

    def __init__(self, splits: Splits = SPLITS) -> None:
        self._splits = splits

    def load(self, source: DataSource) -> Splits:
        return self._splits

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        return Evaluation(0.0, ((examples.labels != 0) & (examples.features[:, 0] != 3)).mean(), len(examples))


def deal(splits: Splits = SPLITS, **settings: Any) -> Any:
    return build_shards(make_settings(**{"trainers": 4, "validators": 4, **settings}), Sites(splits))


def test_validators_are_iid_by_default_and_can_hold_labels_or_whole_sites() -> None:
    assert [len(set(shard.labels)) for shard in deal(partition="label:1").validators] == [4] * 4
    assert [len(set(shard.labels)) for shard in deal(validator_partition="label:1").validators] == [1] * 4
    shards = deal(validator_partition="groups")
    assert [set(shard.features[:, 0]) for shard in shards.validators] == [{0}, {1}, {2}, {3}]
    assert "validator 3 3. The test set has" in shards.describe()[0]


def test_a_service_and_a_scenario_get_the_shard_of_a_run() -> None:
    wanted = deal(validator_partition="dirichlet:0.3").validators[2].digest()
    service = ValidatorSettings.model_construct(index=2, shards=4, validator_partition="dirichlet:0.3")
    assert load_validation_shard(Sites(), service.get_shard_assignment(), 4).digest() == wanted
    simulation = read_simulation("simulation.yaml", "data: {validator_partition: 'dirichlet:0.3'}")
    assert build_shards(simulation.settings, Sites()).validators[2].digest() == wanted


@pytest.mark.parametrize("partition", ["iid", "shared", "label:1", "dirichlet:0.3", "quantity:1"])
def test_a_sites_validator_has_the_size_and_the_labels_of_its_trainer(partition: str) -> None:
    shards = deal(partition=partition, validator_partition="sites")
    assert [len(shard) for shard in shards.validators] == [len(shard) for shard in shards.trainers]
    if partition.startswith(("label", "dirichlet")):
        assert [sorted(own.labels) for own in shards.validators] == [sorted(own.labels) for own in shards.trainers]
    service = ValidatorSettings.model_construct(index=2, shards=4, partition=partition, validator_partition="sites")
    assert load_validation_shard(Sites(), service.get_shard_assignment(), 4).digest() == shards.validators[2].digest()


def test_a_sites_validator_has_its_group_whatever_its_size() -> None:
    """The scheme groups deals by size, so it would give validator 0 another site than trainer 0."""
    splits = replace(SPLITS, validation=EXAMPLES[50:], validation_groups=SITES[50:])
    shards = deal(splits, partition="groups", validator_partition="sites")
    assert [set(shard.features[:, 0]) for shard in shards.validators] == [{0}, {1}, {2}, {3}]


def test_sites_share_the_validation_examples_of_a_group_without_a_trainer() -> None:
    splits = replace(SPLITS, validation_groups=["elsewhere"] * 40 + list(SITES[40:]))
    shards = deal(splits, partition="groups", validator_partition="sites")
    assert [len(shard) for shard in shards.validators] == [30, 70, 70, 70]


def test_each_site_has_one_validator() -> None:
    scenario = "{run: {task: 'examples.numpy_task:task', trainers: 3}, data: {validator_partition: sites}}"
    assert read_simulation("simulation.yaml", scenario).settings.validators == 3
    with pytest.raises(UsageError, match="each of the 3 trainers has its own validator"):
        read_simulation("simulation.yaml", scenario.replace("trainers: 3", "trainers: 3, validators: 4"))


def test_invalid_a_site_without_validation_data() -> None:
    by_site = {"partition": "groups", "validator_partition": "sites"}
    with pytest.raises(UsageError, match="no validation example is left for the site of trainer 0"):
        deal(replace(SPLITS, validation=EXAMPLES[60:], validation_groups=SITES[60:]), **by_site)
    with pytest.raises(UsageError, match="pass validation_groups"):
        deal(replace(SPLITS, validation_groups=None), **by_site)


def test_invalid_validator_partition() -> None:
    with pytest.raises(UsageError, match=r"each of the 4 validators needs a group, but .* has 0"):
        deal(replace(SPLITS, validation_groups=None), validator_partition="groups")
    with pytest.raises(UsageError, match=r"--validator-partition label:1 does not fit.* use label:2"):
        deal(validators=2, validator_partition="label:1")
    with pytest.raises(DataError, match="test_groups should name the group of each test example, so 240"):
        replace(SPLITS, test_groups=SITES[:5])


def test_a_site_is_tested_on_its_own_group() -> None:
    assert deal(partition="groups").measure_sites(MODEL) == [0.75, 0.75, 0.75, 0.0]
    assert deal(replace(SPLITS, test_groups=None), partition="groups").measure_sites(MODEL) is None


def test_a_site_is_tested_with_its_own_class_frequencies() -> None:
    shards = deal(partition="dirichlet:0.5")
    wanted = [0.75 * (shard.labels != 0).mean() for shard in shards.trainers]
    assert len(set(wanted)) > 2
    assert shards.measure_sites(MODEL) == pytest.approx(wanted)


def test_sites_that_differ_only_in_size_share_the_whole_test_set() -> None:
    assert deal(partition="quantity:0.1").measure_sites(MODEL) == [0.75 * 0.75] * 4
