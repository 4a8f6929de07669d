"""The variants of Fashion-MNIST for studies of parties whose data differ. They read Debian's package."""

import copy
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn

from flobc.errors import DataError
from flobc.learning.data.mnist_files import find_image_set
from flobc.learning.task_api.task import DataSource, Splits
from flobc.learning.tasks import get_task
from flobc.learning.tasks.fashion_variants import build_lenet, build_small_cnn
from flobc.preparation.data_shards import build_shards
from tests.support.programs import describe_missing
from tests.support.settings import make_settings
from tests.unit.learning.data.test_data import pack_idx

needs_images = pytest.mark.skipif(
    find_image_set("fashion-mnist", None) is None, reason=describe_missing("Fashion-MNIST")
)


@pytest.fixture(scope="module")
def small() -> Splits:
    return get_task("fashion-mnist:small").load(DataSource())


def test_lenet_computes_the_published_network() -> None:
    ours = build_lenet()
    first, second, dense, *_ = (layer for layer in ours if isinstance(layer, nn.Conv2d | nn.Linear))
    images = features = torch.rand(5, 1, 28, 28)
    for layer in (first, second):
        features = nn.functional.max_pool2d(nn.functional.conv2d(features, layer.weight, layer.bias).relu(), 2)
    published = ours[list(ours).index(dense) :](features.permute(0, 2, 3, 1).flatten(1))
    assert torch.allclose(ours(images), published, atol=1e-6)
    assert get_task("fashion-mnist:niid-bench").model_info().size == 44_426


@needs_images
def test_small_images_are_standardised(small: Splits) -> None:
    assert [len(part) for part in (small.train, small.validation, small.test)] == [20_000, 2_000, 10_000]
    pixels = np.asarray(small.train.features)
    assert (pixels.shape[1:], pixels.dtype) == ((1, 14, 14), np.float32)
    assert (pixels.mean(), pixels.std()) == pytest.approx((0, 1), abs=0.05)
    assert pixels.max() == pytest.approx(2.23, abs=0.01), "the value of a backdoor's white mark in robustness.yaml"


@needs_images
@pytest.mark.parametrize(
    ("variant", "change"), [("rotated", lambda x: np.rot90(x, axes=(2, 3))), ("low-contrast", lambda x: x / 2)]
)
def test_three_trainers_and_one_skewed_validator_have_changed_images(small: Splits, variant: str, change) -> None:
    settings = make_settings(trainers=10, validators=4, partition="groups", validator_partition="groups")
    plain = copy.copy(get_task("fashion-mnist:small"))
    plain.load = lambda _: small  # type: ignore[method-assign]
    before, after = build_shards(settings, plain), build_shards(settings, get_task(f"fashion-mnist:{variant}"))
    for role, changed in (("trainers", {0, 4, 8}), ("validators", {0})):
        for index, (old, new) in enumerate(zip(getattr(before, role), getattr(after, role), strict=True)):
            assert np.array_equal(new.features, change(old.features) if index in changed else old.features)
    is_changed = (after.test.features != before.test.features).any(axis=(1, 2, 3))
    assert set(after.test_groups[is_changed]) == {"site-0", "site-4", "site-8"}


@pytest.mark.slow
@needs_images
def test_niid_bench_trains_on_all_images_and_tests_on_none_that_validators_have() -> None:
    splits = get_task("fashion-mnist:niid-bench").load(DataSource())
    assert len(splits.train) == 60_000
    assert (splits.train.features.min(), splits.train.features.max()) == (0, 1)
    assert np.bincount(splits.validation.labels).tolist() == [200] * 10
    assert np.bincount(splits.test.labels).tolist() == [800] * 10
    assert not {row.tobytes() for row in splits.validation.features} & {row.tobytes() for row in splits.test.features}


def test_the_small_network_fits_halved_images_and_has_running_statistics() -> None:
    model = build_small_cnn()
    assert model(torch.rand(5, 1, 14, 14)).shape == (5, 10)
    assert any(name.endswith("running_mean") for name in model.state_dict())


def test_invalid_data_set_with_too_few_images(tmp_path: Path) -> None:
    folder = tmp_path / "fashion-mnist"
    folder.mkdir()
    (folder / "train-images-idx3-ubyte").write_bytes(pack_idx(np.zeros((3, 28, 28), np.uint8)))
    (folder / "train-labels-idx1-ubyte").write_bytes(pack_idx(np.zeros(3, np.uint8)))
    with pytest.raises(DataError, match="has 3 training images, but 22000 are needed"):
        get_task("fashion-mnist:small").load(DataSource(directory=tmp_path))
