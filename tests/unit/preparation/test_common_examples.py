"""JOINT-3: which chains have common examples, where they come from, and what people are told about a liar."""

import json
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from flobc import Attack, AttackContext, Examples, TorchTask, run
from flobc.chain.liar_tolerance import describe_liar_tolerance
from flobc.chain.run_directory import load_genesis
from flobc.cli.main import main
from flobc.config.parameters import read_values
from flobc.errors import DataError, UsageError
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.common_examples import (
    FILE_NAME,
    CommonExamples,
    build_common_examples,
    decode_common_examples,
    encode_common_examples,
)
from flobc.learning.task_api.task import DataSource, Splits, Task, Vector
from flobc.learning.tasks import get_task
from flobc.learning.tasks.models import build_mlp
from flobc.ops.doctor.findings import CheckResult
from flobc.ops.doctor.local_system import check_health_issues
from flobc.preparation.data_shards import build_shards, find_common_examples
from flobc.preparation.resolve import resolve
from flobc.protocol.genesis import validate_genesis
from flobc.research.simulation.scenario import Scenario
from flobc.runtime.problems import ProblemFile
from tests.support.dialogue import build_genesis

SKEWED: dict[str, Any] = {"task": "synthetic", "validator_partition": "label:2", "trainers": 3, "rounds": 1}
SPLITS = get_task("synthetic").load(DataSource())


def find(task: Task | None = None, /, **values: Any) -> CommonExamples | None:
    settings, workload = resolve(read_values(values), task and as_workload(task))
    return find_common_examples(settings, workload.row_task)


def write_table(path: Path, rows: int, offset: int = 0) -> Path:
    """Write a table in which every fourth patient is ill."""
    lines = [f"{offset + 20 + row % 37},{'ill' if row % 4 == 0 else 'well'}" for row in range(rows)]
    path.write_text("\n".join(["age,outcome", *lines]))
    return path


def test_only_public_data_becomes_common_by_default(tmp_path: Path) -> None:
    own_task = TorchTask("digits", lambda: build_mlp(20, (4,), 4), lambda _: SPLITS)
    own_table = f"data:{write_table(tmp_path / 'private.csv', 200)}?label=outcome"

    assert find(task="synthetic") is not None
    assert find(task="synthetic", common_examples="none") is None
    assert find(task="synthetic", preset="fedavg") is None
    assert find(own_task) is None
    assert find(task=own_table) is None
    assert find(own_task, common_examples="from-data") is not None


@pytest.mark.parametrize(("task", "source", "has_common"), [("synthetic", "none", False), (None, "from-data", True)])
def test_a_scenario_names_the_source(task: str | None, source: str, has_common: bool, tmp_path: Path) -> None:
    task = task or f"data:{write_table(tmp_path / 'private.csv', 200)}?label=outcome"
    scenario = Scenario.model_validate({"run": {"task": task}, "data": {"common_examples": source}})

    settings, workload = resolve(scenario.given, None)
    assert (find_common_examples(settings, workload.row_task) is not None) == has_common


def test_a_file_is_encoded_like_the_data_and_gives_the_shares(tmp_path: Path) -> None:
    task = f"data:{write_table(tmp_path / 'private.csv', 200)}?label=outcome"
    common = find(task=task, common_examples=str(write_table(tmp_path / "public.csv", 20, offset=40)))

    assert common is not None
    assert common.describe() == "20 examples of 2 classes, with shares from 25 % to 75 %"
    # The file's patients are older than all others. Standardised by themselves, their mean would be 0.
    assert np.asarray(common.examples.features)[:, 0].min() > 1.5


@pytest.mark.parametrize("labels", [np.linspace(0, 1, 40), np.arange(40), np.zeros(40, int), np.eye(40, dtype=int)])
def test_invalid_pool_without_classes(labels: np.ndarray) -> None:
    with pytest.raises(UsageError, match="need at least two classes"):
        build_common_examples(Examples(np.zeros((40, 2)), labels), seed=0)


def test_invalid_file_that_is_missing() -> None:
    with pytest.raises(DataError, match=r"--common-examples nowhere\.npz: There is no file"):
        find(task="synthetic", common_examples="nowhere.npz")


def test_invalid_file_that_lacks_classes(tmp_path: Path) -> None:
    two_classes = SPLITS.test[np.flatnonzero(SPLITS.test.labels < 2)]
    np.savez(tmp_path / "two.npz", features=two_classes.features, labels=two_classes.labels)

    with pytest.raises(UsageError, match="lacks 2 of the data's classes, such as class 2"):
        run(**SKEWED, common_examples=str(tmp_path / "two.npz"))


def test_invalid_digest_in_a_genesis() -> None:
    with pytest.raises(UsageError, match="common examples has 3 bytes"):
        validate_genesis(replace(build_genesis(), common_examples=b"abc"))


def test_the_file_keeps_the_digest_which_covers_the_shares() -> None:
    common = build_common_examples(Examples({"ids": np.arange(40), "mask": np.ones((40, 3))}, np.arange(40) % 2), 0)
    data = encode_common_examples(common)

    assert decode_common_examples(data).digest == common.digest
    assert replace(common, counts=np.array([1, 9])).digest != common.digest
    for damaged in (data[:-9], b"", encode_common_examples(replace(common, counts=np.array([1, 0])))):
        with pytest.raises(DataError, match="damaged"):
            decode_common_examples(damaged)


def test_common_examples_change_the_scores_but_not_the_losses_of_the_validators() -> None:
    alike, unlike = (run(**SKEWED, common_examples=source).blocks[0].body for source in ("from-data", "none"))
    measurements = [list(body.passes[0].measurements.values()) for body in (alike, unlike)]

    assert [item.parent for item in measurements[0]] == [item.parent for item in measurements[1]]
    assert [{len(item.filled_losses) for item in part} for part in measurements] == [{2}, {0}]
    assert all(item.filled_losses[0] != item.parent for item in measurements[0])
    # The trainers' data is IID, so a validator with all classes agrees more with each of them.
    scores = [[score for item in part for score in item.scores] for part in measurements]
    assert min(scores[0]) > max(scores[1])


def test_a_run_names_the_validators_that_refuse_and_scores_as_without_common_examples(tmp_path: Path) -> None:
    np.savez(tmp_path / "wrong.npz", features=SPLITS.test.features, labels=3 - SPLITS.test.labels)
    poisoned, without = (run(**SKEWED, common_examples=source) for source in (str(tmp_path / "wrong.npz"), "none"))

    assert [text.partition(",")[0] for text in poisoned.deviations] == [
        f"validator-{index} scores without the common examples" for index in range(4)
    ]
    scores = [sorted(item.score for item in result.blocks[0].body.decisions) for result in (poisoned, without)]
    assert scores[0] == pytest.approx(scores[1], rel=0.1)


class Spy(Attack):
    """Keeps the common examples that it is shown."""

    seen: list[Examples | None] = []  # noqa: RUF012 - the run builds the attack

    def poison_update(self, context: AttackContext) -> Vector:
        self.seen.append(context.common_examples)
        return context.delta


def test_attackers_know_the_common_examples() -> None:
    result = run(task="synthetic", trainers=2, validators=1, rounds=1, attack=f"{__name__}:Spy@[0]")
    common = build_shards(result.prepared.settings, result.prepared.workload.row_task).common_examples

    assert common is not None
    assert common.digest == result.prepared.genesis.common_examples
    assert {examples and examples.digest() for examples in Spy.seen} == {common.examples.digest()}


@pytest.mark.parametrize(
    ("values", "validators", "has_common_examples", "words"),
    [
        ({}, 4, True, "tolerates 1 lying validator of 4, if all validators accept"),
        ({}, 4, False, "tolerates no lying validator unless the validators' data is IID"),
        ({}, 3, False, "no lying validator; that needs at least 4 validators, and IID validators or --common-examples"),
        ({"secure_aggregation": True}, 4, True, "no lying validator; that needs updates that validators can score"),
        ({"preset": "fedavg"}, 4, True, "no lying validator; that needs --scoring joint"),
    ],
)
def test_what_a_model_needs_to_tolerate_a_liar(
    values: dict[str, Any], validators: int, has_common_examples: bool, words: str
) -> None:
    params = resolve(read_values({"task": "synthetic", **values})).settings.params
    assert words in describe_liar_tolerance(params, validators, has_common_examples=has_common_examples)


def test_a_new_genesis_has_its_file_and_status_and_doctor_name_a_validator_without_it(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def read_status() -> dict[str, Any]:
        capsys.readouterr()
        assert main(["status", str(root), "--json"]) == 0
        return dict(json.loads(capsys.readouterr().out))

    root = tmp_path / "chain"
    assert main(["ops", "genesis", "--dir", str(root), "--task", "synthetic"]) == 0
    assert decode_common_examples((root / FILE_NAME).read_bytes()).digest == load_genesis(root).common_examples
    assert "tolerates 1 lying validator of 4" in read_status()["liar_tolerance"]

    ProblemFile(root / "nodes" / "validator-2").report("common-examples-unused", ["scores without them"])
    status = read_status()
    assert status["common_examples_unused_by"] == ["validator-2"]
    assert "no lying validator; that needs the use of the common examples by validator-2" in status["liar_tolerance"]
    assert "--common-examples" not in status["liar_tolerance"]
    assert list(check_health_issues(root)) == [CheckResult("warning", "validator-2", "scores without them")]


def test_invalid_common_examples_for_a_task_that_divides_its_data() -> None:
    class Divided(TorchTask):
        def load_partitions(self, source: DataSource, partitions: int) -> Splits:
            return SPLITS

    with pytest.raises(UsageError, match="--common-examples has no effect on divided"):
        find(Divided("divided", lambda: build_mlp(20, (4,), 4), lambda _: SPLITS), common_examples="from-data")
