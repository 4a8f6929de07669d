"""A chain that one machine has made is joined, resumed and exported on another, whose last bits differ (CHAIN-19)."""

import shutil
from contextlib import closing
from dataclasses import replace

import numpy as np
import pytest
import torch
from safetensors.torch import load_file
from torch import nn

from flobc import DataSource, Examples, Splits, TorchTask, run
from flobc.adapters.filesystem.stores import FileModels
from flobc.chain.export import export_chain
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import load_genesis
from flobc.chain.verification import verify_chain
from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.pytorch.computed_tensors import describe_computed
from flobc.learning.frameworks.pytorch.model_factory import describe_module
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.model_spec import build_model_spec, find_difference
from flobc.model_export.export import export_folder, export_model
from flobc.model_export.proof import verify_model
from flobc.ops.continuation import build_continuation
from flobc.preparation.genesis_builder import validate_same_model
from flobc.protocol.genesis import validate_genesis
from flobc_validator.computed_tensors import ComputedTensors

ROWS = np.random.default_rng(0).standard_normal((60, 4), np.float32)
EXAMPLES = Examples(ROWS, (ROWS[:, 0] > 0).astype(int))
OPTIONS = {"trainers": 2, "validators": 1, "workers": 1}


class Model(nn.Module):
    """Its table is much larger than what it trains. ``error`` stands for the rounding of another processor."""

    def __init__(self, error=0.0, period=100.0):
        super().__init__()
        self.register_buffer("table", torch.sin(torch.arange(20_000.0).view(-1, 4) / period) * (1 + error))
        self.features = nn.Parameter(torch.randn(4, 4) * (1 + error), requires_grad=False)
        self.register_buffer("odd", torch.ones(3, dtype=torch.float16))
        self.head = nn.Linear(4, 2)
        self.head.weight.data *= 1 + error

    def forward(self, rows):
        return self.head(rows @ self.features + self.table[1])


def build_task(build=Model, **options):
    return TorchTask("table", lambda: build(**options), lambda _: Splits(EXAMPLES, EXAMPLES, EXAMPLES))


@pytest.fixture(scope="module")
def root(tmp_path_factory):
    folder = tmp_path_factory.mktemp("made") / "run"
    run(task=build_task(), rounds=4, directory=folder, **OPTIONS)
    return folder


def test_a_node_accepts_rounding_but_no_other_formula(root):
    genesis = load_genesis(root)
    validate_same_model(as_workload(build_task(error=1e-6)), genesis)
    with pytest.raises(UsageError, match="frozen tensor table of table has other values"):
        validate_same_model(as_workload(build_task(period=101.0)), genesis)


def test_an_export_has_the_chains_bytes(root, tmp_path):
    with closing(open_chain(root)) as reader:
        export_chain(reader, tmp_path / "chain.flobc.zip")
    with closing(open_chain(tmp_path / "chain.flobc.zip")) as reader:
        assert verify_chain(reader, full=False).complete
        export_folder(reader, tmp_path / "model", workload=as_workload(build_task(error=1e-6)))
        export_model(reader, tmp_path / "one.safetensors", workload=as_workload(build_task(error=1e-6)))
        assert build_continuation(reader).computed_tensors is not None

    assert verify_model(tmp_path / "model").tensors.absent == ()
    for file in ("model/model.safetensors", "one.safetensors"):
        assert torch.equal(load_file(tmp_path / file)["table"], Model().table)


def test_an_export_needs_no_data_to_find_the_computed_tensors(root, tmp_path):
    task = replace(build_task(error=1e-6), load_splits=lambda source: (source.directory / "absent.csv").read_text())
    task.describe_with(DataSource(tmp_path))
    with closing(open_chain(root)) as reader:
        export_folder(reader, tmp_path / "model", workload=as_workload(task))
        export_model(reader, tmp_path / "one.safetensors", workload=as_workload(task))

    for file in ("model/model.safetensors", "one.safetensors"):
        assert torch.equal(load_file(tmp_path / file)["table"], Model().table)


def build_with_a_change_that_the_sketch_hides():
    model = Model()
    model.table[7, 1] += 0.008
    return model


def test_invalid_export_with_a_change_that_the_sketch_hides(root, tmp_path):
    task = build_task(build_with_a_change_that_the_sketch_hides)
    validate_same_model(as_workload(task), load_genesis(root))
    with closing(open_chain(root)) as reader, pytest.raises(UsageError, match="frozen tensor table"):
        export_folder(reader, tmp_path / "model", workload=as_workload(task))


def test_a_validator_stops_at_a_change_that_the_sketch_hides_once_it_has_the_vector(root, tmp_path):
    genesis = load_genesis(root)
    ComputedTensors(as_workload(build_task(error=1e-6)), genesis, FileModels(root / "models")).check()

    vectors = FileModels(tmp_path)
    computed_tensors = ComputedTensors(
        as_workload(build_task(build_with_a_change_that_the_sketch_hides)), genesis, vectors
    )
    computed_tensors.check()
    vectors.put(genesis.computed_tensors, FileModels(root / "models").get(genesis.computed_tensors))
    with pytest.raises(UsageError, match="frozen tensor table"):
        computed_tensors.check()


def test_invalid_export_without_the_chains_bytes(root, tmp_path):
    copy = shutil.copytree(root, tmp_path / "copy")
    next(copy.glob(f"models/{load_genesis(root).computed_tensors.hex()}*")).unlink()
    with closing(open_chain(copy)) as reader, pytest.raises(DataError, match="lacks the chain's values"):
        export_folder(reader, tmp_path / "model", workload=as_workload(build_task(error=1e-6)))


def test_a_run_resumes_from_its_stored_first_model(root, tmp_path):
    copy = shutil.copytree(root, tmp_path / "copy")
    (copy / "task.json").unlink()  # it would say that this is the same machine
    result = run(task=build_task(error=1e-6), rounds=5, directory=copy, **OPTIONS)
    assert (result.state.height, result.state.genesis) == (5, load_genesis(root))


def test_invalid_genesis_without_the_digest_of_its_computed_tensors(root):
    with pytest.raises(UsageError, match="computed tensors"):
        validate_genesis(replace(load_genesis(root), computed_tensors=b""))


def test_a_large_base_keeps_its_exact_digest():
    def describe(error):
        model = nn.ModuleDict({"base": nn.Embedding(2048, 2048).requires_grad_(False), "rest": Model()})
        model["base"].weight.fill_(1 + error)
        return build_model_spec(describe_computed(model, describe_module(model)), 1024)

    first = describe(0)
    assert [tensor.name for tensor in first.stored_tensors] == ["rest.features", "rest.table", "rest.odd"]
    assert find_difference(describe(1e-6), first)[0].name == "base.weight"
