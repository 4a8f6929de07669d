"""A good model that no longer improves has converged; one that is stuck has not."""

import json
import logging
from collections.abc import Callable
from pathlib import Path

import httpx
import pytest

from flobc import RunResult, run
from flobc.analysis.convergence import ANY_CHAIN, BLOCKS, Progress, describe_convergence, has_converged
from flobc.analysis.data_coverage import compute_coverage
from flobc.analysis.problem_notices import BlockSymptoms, find_notices
from flobc.chain.annotations import Annotations
from flobc.chain.offchain_metadata import find_annotations
from flobc.cli.main import main
from flobc.explorer.server import WebServer
from flobc.explorer.state import Explorer
from flobc.ops.doctor.findings import CheckResult
from flobc.ops.doctor.training import CONVERGENCE, check_run
from flobc.protocol.consensus.state_machine import fold_log
from flobc.runtime.chain_metrics import ChainMetrics
from tests.support.waiting import PATIENCE_S
from tests.unit.analysis.test_notices import NotingMeter
from tests.unit.explorer.test_explorer_directory import wait_for


def build(loss: Callable[[int], float], score: float | None = 0.05, *, has_backstop: bool = False) -> list[Progress]:
    return [Progress(0, loss(block), score, has_backstop) for block in range(BLOCKS)]


CONVERGED = {
    "every step is cancelled": build(lambda _: 0.01, has_backstop=True),
    "a loss near 0 still halves": build(lambda block: 0.001 / 2**block),
    "a good model's loss jumps": build(lambda block: (0.03, 0.06, 0.04)[block % 3]),
    "a good model overfits": build(lambda block: 0.03 + block / 2000),
    "a weak predictor": build(lambda block: 0.86 + block % 2 / 100, score=0.3),
    "masked updates": build(lambda _: 0.05, score=None, has_backstop=True),
}
NOT_CONVERGED: dict[str, list[Progress | None]] = {
    "too young": [*build(lambda _: 0.01)[1:]],
    "a good model still learns": [*build(lambda block: 0.2 * 0.995**block)],
    "a weak predictor still learns": [*build(lambda block: 0.9 - block / 2000)],
    "attackers cancel the others": [*build(lambda _: 0.2, score=0.7)],
    "most trainers attack": [*build(lambda _: 0.2, score=-0.7)],
    "a high rate makes the loss jump": [*build(lambda block: (0.3, 0.6)[block % 2])],
    "the backstop holds a poor model": [*build(lambda _: 0.9, has_backstop=True)],
    "nothing was learnt": [*build(lambda _: 1.0)],
    "masked garbage": [*build(lambda _: 0.2, score=None, has_backstop=True)],
    "new validators": [*build(lambda _: 0.01), Progress(BLOCKS, 0.01, 0.0, has_backstop=False)],
    "few blocks have updates": [*build(lambda _: 0.01), *[None] * (BLOCKS // 2)],
}


@pytest.mark.parametrize("case", [*CONVERGED, *NOT_CONVERGED])
def test_the_rule(case: str) -> None:
    assert has_converged((CONVERGED | NOT_CONVERGED)[case]) == (case in CONVERGED)


def test_refused_sums_of_a_converged_model_blame_no_trainer() -> None:
    recent = [BlockSymptoms(height, True, True, {}, stall="masked_steps") for height in range(5)]
    assert [notice.cause for notice in find_notices(recent)] == ["masked_steps"]
    assert find_notices(recent, is_converged=True) == []


def test_a_release_s_doctor_names_the_release_and_an_ended_one_only_the_export() -> None:
    release_doctor = pytest.importorskip("flobc.ops.doctor.release")
    release = release_doctor.Release(None, "ml", "lab")
    in_pod = CheckResult("ok", CONVERGENCE, describe_convergence(90, ANY_CHAIN, Annotations()))

    running = release_doctor.name_release(in_pod, release, 0).message
    assert "`helm upgrade lab CHART -n ml --reuse-values --set rounds=90`" in running
    assert "flobc up" not in running
    ended = release_doctor.name_release(in_pod, release, 90).message
    assert ended.endswith(
        "90. Export the best model with `flobc model export --release lab -n ml --height best --out model`."
    )


@pytest.mark.parametrize(("trainers", "level"), [([0, 1], "ok"), ([0], "warning")])
def test_convergence_is_no_success_while_data_has_no_trainer(trainers: list[int], level: str) -> None:
    release_doctor = pytest.importorskip("flobc.ops.doctor.release")
    release = release_doctor.Release(None, "ml", "lab")
    in_pod = CheckResult("ok", CONVERGENCE, describe_convergence(90, ANY_CHAIN, Annotations()))

    finding = release_doctor.name_release(in_pod, release, 0, compute_coverage(2, trainers))

    assert finding.level == level
    assert finding.message.startswith("The model has converged") == (level == "ok")
    assert ("but 1 of 2 shards has no trainer" in finding.message) == (level == "warning")


@pytest.fixture(scope="module")
def converged(tmp_path_factory: pytest.TempPathFactory) -> RunResult:
    directory = tmp_path_factory.mktemp("converged") / "run"
    options = {"task": "examples.numpy_task:task", "trainers": 2, "validators": 1, "workers": 1}
    return run(directory=directory, rounds=BLOCKS + 5, **options)


def test_commands_say_it_without_a_warning_and_their_export_works(
    converged: RunResult, capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert converged.directory is not None
    assert converged.has_converged
    (finding,) = [finding for finding in check_run(converged.directory) if finding.check == CONVERGENCE]
    assert finding.level == "ok"
    assert main(["status", str(converged.directory)]) == 0
    assert finding.message in capsys.readouterr().out
    assert main(["status", str(converged.directory), "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["converged"] is True

    monkeypatch.chdir(tmp_path)
    assert main(finding.message.split("`")[1].split()[1:]) == 0
    assert (tmp_path / "model").exists()


@pytest.mark.slow
def test_the_explorer_says_it_without_the_path(converged: RunResult) -> None:
    assert converged.directory is not None
    annotations = find_annotations(converged.directory)
    explorer = Explorer(converged.open_chain(), is_trusted=True, annotations=annotations)
    server = WebServer(explorer)
    try:
        address = server.start("127.0.0.1:0")
        wait_for(lambda: explorer.index.height == converged.state.height)
        page = httpx.get(address, timeout=PATIENCE_S).text
    finally:
        server.stop()
    assert "The model has converged" in page
    assert f"<code>flobc model export {converged.directory} --height best --out model</code>" in page


def test_a_service_logs_it_once_and_sets_the_metric(converged: RunResult, caplog: pytest.LogCaptureFixture) -> None:
    reader = converged.open_chain()
    meter = NotingMeter()
    metrics = ChainMetrics(meter, reader.begin())
    metrics.start_counting()
    values = []
    with caplog.at_level(logging.INFO):
        for step in fold_log(reader.begin(), reader.records()):
            metrics.on_record(step)
            if step.committed is not None:
                values.append(meter.values[("flobc_converged",)])

    assert (values[0], values[-1]) == (0, 1)
    assert [record.levelname for record in caplog.records if "has converged" in record.message] == ["INFO"]
