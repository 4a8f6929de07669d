"""CHAIN-19: what no round sends is in the genesis all the same, so no node takes part with another backbone."""

from dataclasses import replace

import numpy as np
import pytest
import torch
from torch import nn

from flobc import RunSettings, run
from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.task import Examples, Splits, compute_tensor_digest
from flobc.preparation.genesis_builder import build_genesis, validate_same_model
from flobc.protocol.genesis import get_chain_id, validate_genesis
from tests.support.settings import make_settings

ASKED = RunSettings(trainers=2, validators=1, rounds=1, workers=1)
SETTINGS = make_settings(trainers=2, validators=1)


def load(source):
    rng = np.random.default_rng(0)
    examples = Examples(rng.standard_normal((60, 4)).astype(np.float32), np.arange(60) % 2)
    return Splits(examples, examples, examples)


def build_task(fill, width=8):
    def build():
        backbone = nn.Linear(4, width).requires_grad_(requires_grad=False)
        nn.init.constant_(backbone.weight, fill)
        return nn.Sequential(backbone, nn.ReLU(), nn.Linear(width, 2))

    return TorchTask("head", build, load)


def test_another_backbone_makes_another_chain():
    first, second = (
        build_genesis(SETTINGS, as_workload(build_task(fill)), [b"\1" * 32], [b"\2" * 32])[0] for fill in (1.0, 2.0)
    )
    assert first.initial_model == second.initial_model
    assert get_chain_id(first) != get_chain_id(second)
    tensors = {tensor.name: tensor for tensor in first.model.tensors}
    ones = np.ones((8, 4), "<f4").tobytes()
    assert tensors["0.weight"].digest == compute_tensor_digest("float32", (8, 4), ones)
    assert tensors["2.weight"].digest == b""
    assert first.model.size == 18


def test_a_task_with_another_backbone_is_refused(tmp_path):
    run(ASKED, task=build_task(1.0), directory=tmp_path)
    run(ASKED, task=build_task(1.0), directory=tmp_path, rounds=2)
    with pytest.raises(UsageError, match=r"frozen tensor 0.weight of head has other values"):
        run(ASKED, task=build_task(2.0), directory=tmp_path, rounds=3)
    with pytest.raises(UsageError, match=r"tensor 0.weight of head is float32 of shape \(9, 4\)"):
        run(ASKED, task=build_task(1.0, width=9), directory=tmp_path, rounds=3)


def test_a_model_with_more_tensors_is_another():
    genesis, _ = build_genesis(SETTINGS, as_workload(build_task(1.0)), [b"\1" * 32], [b"\2" * 32])
    with pytest.raises(UsageError, match="other tensors"):
        validate_same_model(as_workload(TorchTask("more", lambda: nn.Linear(4, 2), load)), genesis)
    validate_same_model(as_workload(build_task(1.0)), genesis)


def build_normed_task(loader):
    """Training changes a buffer of it, which only a training step shows."""
    return TorchTask("normed", lambda: nn.utils.spectral_norm(nn.Linear(4, 2)), loader)


def load_nothing(source):
    raise DataError("There is no data here.")


def load_for_scoring(source):
    splits = load(source)
    return Splits(splits.train[:0], splits.validation, splits.test)


def test_a_genesis_needs_examples_where_only_a_training_step_describes_the_model():
    task = build_normed_task(load_nothing)
    assert task.model_info().tensors  # guessed, which does to look at the model
    with pytest.raises(DataError, match=r"trial training step of normed failed: There is no data here"):
        build_genesis(SETTINGS, as_workload(task), [b"\1" * 32], [b"\2" * 32])


def test_a_party_that_only_scores_describes_the_model_alike():
    genesis, _ = build_genesis(SETTINGS, as_workload(build_normed_task(load)), [b"\1" * 32], [b"\2" * 32])
    validate_same_model(as_workload(build_normed_task(load_for_scoring)), genesis)
    with pytest.raises(
        UsageError, match=r"weight_u of normed is of kind frozen here, .* Check that this party had examples"
    ):
        validate_same_model(as_workload(build_normed_task(load_nothing)), genesis)


@pytest.mark.parametrize("digest", [b"", b"short"])
def test_invalid_frozen_tensor_without_digest(digest):
    genesis, _ = build_genesis(SETTINGS, as_workload(build_task(1.0)), [b"\1" * 32], [b"\2" * 32])
    tensors = tuple(replace(tensor, digest=digest) for tensor in genesis.model.tensors)
    with pytest.raises(UsageError, match="digest of"):
        validate_genesis(replace(genesis, model=replace(genesis.model, tensors=tensors)))


def test_digests_do_not_depend_on_strides():
    weight = torch.arange(12.0).reshape(3, 4)
    actual = []
    for tensor in (weight, weight.t().contiguous().t()):

        def build(tensor=tensor):
            module = nn.Linear(4, 3, bias=False).requires_grad_(requires_grad=False)
            module.weight.data = tensor
            return nn.Sequential(module, nn.Linear(3, 2))

        actual.append(TorchTask("strides", build, load).model_info().tensors[0].digest)
    assert actual[0] == actual[1]
