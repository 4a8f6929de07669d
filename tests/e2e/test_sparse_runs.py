"""Whole chains with the codec ``sparse``, and with only some trainers in each round."""

import dataclasses
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest
from torch import nn

from flobc import TorchTask, TrainSettings, run
from flobc.adapters.filesystem.object_store import FolderStore
from flobc.chain.archive import archive_chain, list_parts
from flobc.chain.export import export_chain
from flobc.chain.model_replay import ModelReplay
from flobc.chain.readers import open_chain
from flobc.errors import UsageError, VerificationError
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.model_spec import build_model_spec
from flobc.learning.tasks.registry import get_workload
from flobc.node.local_update import find_mechanism
from flobc.node.round_results import find_result_defect
from flobc.preparation.codec_choice import COMPRESS_FROM, choose_codec
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.resolve import describe_codec, fit_to_model, resolve
from flobc.protocol.blocks import Closing
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.genesis import ModelSpec, TensorSpec
from flobc.protocol.roles.trainer import choose_residual
from tests.support.dialogue import Chain, build_params, digest
from tests.support.settings import resolve_keywords

pytestmark = pytest.mark.e2e

TASK = "examples.numpy_task:task"


def run_sparse(**parameters):
    return run(**{"task": TASK, "codec": "sparse:density=0.25", "task_noise": "seeded", "rounds": 6, **parameters})


@pytest.mark.slow
@pytest.mark.parametrize("participation", ["100%", "50%"])
@pytest.mark.parametrize("codec", [{}, {"codec": "sign"}], ids=["sparse", "sign"])
def test_residuals_survive_a_restart(tmp_path: Path, participation: str, codec: dict) -> None:
    """AGG-15, AGG-52: the resumed run makes the same blocks, and anyone can recompute them."""
    given = {"participation": participation, **codec}
    whole = run_sparse(**given)
    run_sparse(rounds=3, directory=tmp_path, **given)
    resumed = run_sparse(directory=tmp_path, **given)
    assert resumed.state.head_digest == whole.state.head_digest
    assert resumed.verify(full=True).recomputed == (1, 2, 3, 4, 5, 6)
    assert all(len(list(folder.iterdir())) <= 2 for folder in tmp_path.glob("residuals/*"))


@pytest.mark.slow
def test_a_lost_residual_is_reported_and_changes_only_later_updates(tmp_path: Path, caplog) -> None:
    run_sparse(rounds=3, directory=tmp_path)
    for path in tmp_path.glob("residuals/0/*"):
        path.write_bytes(b"torn")
    resumed, whole = run_sparse(directory=tmp_path), run_sparse()
    assert caplog.text.count("trainer-0 lacks the residual of its update from base 2") == 1
    assert resumed.blocks[2] == whole.blocks[2]
    assert resumed.blocks[3].header.model != whole.blocks[3].header.model
    assert resumed.verify(full=True).complete


@pytest.mark.parametrize("scheme", ["bsp", "bap"])
def test_only_the_residual_of_a_used_or_open_update_is_kept(scheme: str) -> None:
    """AGG-15."""
    chain = Chain(params=build_params(scheme, majority_ratio_ppm=600_000))
    used, rejected, late = map(chain.update, range(3))
    chain.votes(rejected, *[-500_000] * 3)
    chain.fix_updates(used, score=100_000)
    chain.commit()
    chosen = [choose_residual(chain.state, [header]) for header in (used, rejected, late)]
    assert chosen == [used, None, late if scheme == "bap" else None]


def test_of_several_updates_from_one_base_the_used_one_leaves_its_residual() -> None:
    """AGG-15."""
    chain = Chain(params=build_params("bap", majority_ratio_ppm=300_000))
    used, too_late = chain.update(0, k=0), chain.update(0, k=1)
    chain.fix_updates(used, score=100_000)
    chain.commit()
    assert choose_residual(chain.state, [used, too_late]) == used


@pytest.mark.parametrize("readable", [False, True])
def test_an_export_has_the_private_state_only_if_it_opens_the_updates(tmp_path: Path, readable: bool) -> None:
    """PRIV-19."""
    result = run_sparse(rounds=1, directory=tmp_path / "run")
    export_chain(result.open_chain(), tmp_path / "chain.zip", readable=readable)
    with closing(open_chain(tmp_path / "chain.zip")) as reader:
        stored = [reader.model(digest) is not None for digest in result.state.head.header.vectors]
    assert stored == [True, readable, readable]


def test_an_archive_lacks_the_private_state_although_its_source_has_it(tmp_path: Path) -> None:
    """PRIV-19."""
    result = run_sparse(rounds=1, directory=tmp_path / "run")
    vectors = result.state.head.header.vectors
    assert all(result.open_chain().model(digest) is not None for digest in vectors)
    archive_chain(result.open_chain(), FolderStore(tmp_path / "archive"), payloads=True)
    (part,) = list_parts(FolderStore(tmp_path / "archive"))
    with closing(part.open()) as reader:
        assert [reader.model(digest) is not None for digest in vectors] == [True, False, False]


def test_a_block_cannot_name_another_step_or_residual() -> None:
    """AGG-50, AGG-52."""
    result = run_sparse(rounds=1)
    (block,) = result.blocks
    genesis = result.state.genesis
    parent = build_initial_state(genesis).head.header

    def forge(**changes):
        return dataclasses.replace(block, header=dataclasses.replace(block.header, **changes))

    without = dataclasses.replace(block.header.optimizer, residual=None)
    assert find_result_defect(genesis.params, parent, block) is None
    for forged in (forge(model_step=None), forge(optimizer=without)):
        assert find_result_defect(genesis.params, parent, forged)[0] == "AGG-50"
    other = dataclasses.replace(block.header.optimizer, residual=digest("residual"))
    for forged, rule in ((forge(model_step=digest("step")), "AGG-50"), (forge(optimizer=other), "AGG-44")):
        with pytest.raises(VerificationError) as caught:
            ModelReplay(result.open_chain()).advance(forged)
        assert caught.value.rule == rule


def test_a_step_changes_only_its_share_of_the_model() -> None:
    """AGG-50: twice the share of an update, because the trainers' entries differ."""
    result = run(task="digits:mlp", codec="sparse", rounds=1)
    first = result.stores.models.get(result.state.genesis.initial_model)
    assert np.count_nonzero(result.vector != first) == -(-len(first) // 8)


@pytest.mark.parametrize(
    ("given", "trained", "codec"),
    [
        ({}, COMPRESS_FROM - 1, "int16"),
        ({}, COMPRESS_FROM, "sign"),
        ({"aggregator": "multi_krum"}, COMPRESS_FROM, "sign"),
        ({"aggregator": "median"}, COMPRESS_FROM, "int16"),
        ({"dp_epsilon": 8}, COMPRESS_FROM, "int16"),
        ({"preset": "fedavg"}, COMPRESS_FROM, "float32"),
        ({"codec": "sparse"}, 10, "sparse"),
    ],
)
def test_the_default_codec_follows_the_model(given: dict, trained: int, codec: str) -> None:
    assert choose_codec(resolve_keywords(**given).params, trained).params.codec == codec


def test_a_task_without_torch_is_not_taken_to_use_sgd() -> None:
    spec = ModelSpec((TensorSpec("w", (COMPRESS_FROM, 1, 1, 1), "float32", "train"),), COMPRESS_FROM, 1 << 17)
    assert fit_to_model(*resolve({"task": TASK}), spec).params.codec == "sign"


@pytest.mark.parametrize(("options", "is_warned"), [({}, True), ({"min_updates": 3}, False), ({"trainers": 30}, False)])
def test_a_sample_that_is_too_small_to_hide_an_update_is_warned_of(
    caplog: pytest.LogCaptureFixture, options: dict, is_warned: bool
) -> None:
    settings = resolve_keywords(**{"task": TASK, "trainers": 10, "participation": "10%", **options})
    prepare_chain(settings, get_workload(TASK))
    assert ("draws only 1 of the 10 trainers" in caplog.text, bool(caplog.text)) == (is_warned, is_warned)


def test_private_steps_are_sized_for_the_trainers_of_a_round() -> None:
    """PRIV-12."""
    settings = resolve_keywords(**{"trainers": 20, "participation": "25%", "dp_epsilon": 8})
    assert find_mechanism(prepare_chain(settings, get_workload(settings.task)).genesis).trainers == 5


@pytest.mark.parametrize(
    ("build", "optimizer", "loop", "codec"),
    [
        (lambda: nn.Conv2d(250, 250, 3), "sgd", None, "sparse"),
        (lambda: nn.Conv2d(250, 250, 3), "adamw", None, "sign"),
        (lambda: nn.Conv2d(250, 250, 3), "sgd", lambda *_: None, "sign"),
        (lambda: nn.Linear(1_000, 500), "sgd", None, "sign"),
        (lambda: nn.Sequential(nn.Embedding(1_000, 250), nn.Conv2d(250, 250, 3)), "sgd", None, "sign"),
    ],
)
def test_only_convolutions_with_sgd_make_a_chain_sparse_by_default(build, optimizer: str, loop, codec: str) -> None:
    task = TorchTask("wide", build, None, TrainSettings(optimizer=optimizer), train_model=loop)
    settings = fit_to_model(*resolve({}, as_workload(task)), build_model_spec(task.model_info(), 1 << 17))
    assert (settings.params.codec, settings.params.density_shift) == (codec, 3 if codec == "sparse" else 4)
    assert describe_codec(settings).startswith(f"{codec} (follows from the model: ")


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ({"aggregator": "median"}, "median does not work with the codec sparse"),
        ({"aggregator": "trimmed_mean"}, "trimmed_mean does not work with the codec sparse"),
        ({"codec": "int16:density=0.5"}, "--codec int16 has no argument 'density'"),
        ({"codec": "sparse:density=1"}, "0.5, 0.25, 0.125 or a further half"),
    ],
)
def test_what_does_not_fit_the_codec_is_refused(tmp_path: Path, given: dict, message: str) -> None:
    """AGG-19."""
    with pytest.raises(UsageError, match=message):
        run_sparse(directory=tmp_path / "run", **given)
    assert not (tmp_path / "run").exists()


@pytest.mark.slow
def test_privacy_costs_the_same_with_sparse_updates() -> None:
    """PRIV-15: the codec only processes what already has its noise."""
    given = {"task": "digits:softmax", "dp_epsilon": 8, "rounds": 3}
    dense, sparse = run(**given).verify(full=True), run(codec="sparse", **given).verify(full=True)
    assert sparse.epsilon == dense.epsilon <= 8


def test_a_large_federation_costs_what_its_sample_costs() -> None:
    """SYNC-17."""
    result = run(task="synthetic:examples=3000,parameters=64", trainers=200, participation="2%", rounds=8)
    assert [(len(block.body.decisions), block.header.closing) for block in result.blocks] == [(4, Closing.COMPLETE)] * 8
    assert len(result.stores.payloads.list_headers()) == 4 * 8
    assert result.verify(full=True).complete
