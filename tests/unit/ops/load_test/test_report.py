"""A load test's report: every form says the same, and marked points are told apart."""

import csv
import io
import json
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.ops.load_test.measurement import Measurement
from flobc.ops.load_test.plan import LoadPlan, LoadStep
from flobc.ops.load_test.report import build_markdown, compute_results, describe_finding, write_report
from tests.unit.ops.load_test.test_load_results import PLAN, STEPS, measure

BUSY = 9


def write(output: Path, measurements: list[Measurement], plan: LoadPlan = PLAN) -> None:
    write_report(plan, "this machine", output, measurements)


def test_the_report_in_all_its_forms(tmp_path: Path) -> None:
    write(tmp_path, [measure(step, share=0.95 if step.trainers == BUSY else 0.3) for step in STEPS])
    rows = list(csv.DictReader(io.StringIO((tmp_path / "report.csv").read_text("utf-8-sig"))))
    data = json.loads((tmp_path / "report.json").read_text())
    text = (tmp_path / "report.md").read_text()
    assert [row["ratio"] for row in rows] == [point["ratio"] for point in data["points"]] == [s.name for s in STEPS]
    for row, point in zip(rows, data["points"], strict=True):
        assert float(row["updates_per_s"]) == point["updates_per_s"]
        assert float(row["round_p99_s"]) == point["round_p99_s"]
        assert float(row["cores_kafka"]) == point["cores"]["kafka"] == 0.5
        assert row["marked"] == str(point["marked"]) == str(row["ratio"] == "9:1")
    assert "| 9:1 *marked* |" in text
    assert "| 7:3 |" in text
    assert "At 1 of 5 points, a machine used more than 80% of its processors" in text
    assert f"**{data['saturated']} saturates the system.**" in text
    picture = (tmp_path / "throughput.png").read_bytes()
    assert picture.startswith(b"\x89PNG\r\n\x1a\n")
    assert len(picture) > 10_000


@pytest.mark.parametrize(
    ("share", "words"),
    [
        (None, "It is unknown how busy"),
        (0.01, "at most 1% of the processors"),
        (0.4, "up to 40% of the processors (at 7:3)"),
    ],
)
@pytest.mark.slow
def test_the_report_says_whether_the_machine_was_quiet(tmp_path: Path, share: float | None, words: str) -> None:
    write(tmp_path, [measure(STEPS[0]), replace(measure(STEPS[1]), others_share=share)])
    assert words in (tmp_path / "report.md").read_text()


def test_a_report_of_nothing_says_so_and_draws_nothing(tmp_path: Path) -> None:
    write(tmp_path, [])
    assert "There are no measurements yet." in (tmp_path / "report.md").read_text()
    assert not (tmp_path / "throughput.png").exists()


def test_a_report_of_one_point_names_no_ratio_that_saturates(tmp_path: Path) -> None:
    write(tmp_path, [measure(STEPS[1])])
    data = json.loads((tmp_path / "report.json").read_text())
    assert (data["best"], data["saturated"], data["fit"]) == ("7:3", None, None)
    assert "Too few points" in (tmp_path / "report.md").read_text()


@pytest.mark.parametrize(
    ("per_trainer_s", "words"),
    [
        (0.0, "No saturation: each trainer adds as much throughput"),
        (0.01, "No ratio of this plan saturates the system."),
        (0.16, "**7:3 saturates the system.**"),
        (3.0, "Every ratio of this plan has more trainers than that"),
    ],
)
def test_the_finding_says_which_ratio_saturates(per_trainer_s: float, words: str) -> None:
    """The knee is at 0.414 * 2 s / per_trainer_s trainers."""
    measurements = [measure(step, round_s=2.0 + per_trainer_s * step.trainers) for step in STEPS]
    assert words in describe_finding(PLAN, compute_results(PLAN, measurements))


@pytest.mark.parametrize("other", [70, 100])
def test_a_step_with_other_validators_does_not_bend_the_curve(tmp_path: Path, other: int) -> None:
    """With four validators, the knee is at 0.414 * 4.5 s / 0.028 s = 67 trainers."""
    series = [LoadStep(trainers=trainers, validators=4) for trainers in (25, 50, 75, 100)]
    steps = (LoadStep(trainers=other, validators=1), *series)
    measurements = [measure(step, round_s=4.5 + 0.007 * step.validators * step.trainers) for step in steps]
    write(tmp_path, measurements, LoadPlan(name="curve", steps=steps))
    text = (tmp_path / "report.md").read_text()
    assert "takes 4.5 s + T x 0.028 s (least squares over 25:4, 50:4, 75:4, 100:4)" in text
    assert "**75:4 saturates the system.**" in text


def test_points_that_are_not_joined_keep_their_intervals(tmp_path: Path) -> None:
    write(tmp_path, [measure(STEPS[0], round_s=seconds) for seconds in (2.0, 2.1)])
    assert "LineCollection" in (tmp_path / "throughput.svg").read_text(), "matplotlib's name for error bars"


def test_the_report_states_what_the_chain_ran_with_and_where_it_waited() -> None:
    measurements = [replace(measure(STEPS[1]), settings="sync ssp", deadlines=2)] * 2 + [measure(STEPS[0])]
    text = build_markdown(PLAN, "a release", compute_results(PLAN, measurements), measurements)
    assert [line for line in text.splitlines() if "ran with" in line] == ["- at 7:3, the chain ran with `sync ssp`"]
    assert "**4 rounds waited for the deadline** (at 7:3)" in text


def test_the_report_says_how_soon_added_trainers_took_part(tmp_path: Path) -> None:
    repeats = [replace(measure(STEPS[0]), joining_blocks=blocks) for blocks in (3, None, 1)]
    write(tmp_path, [*repeats, measure(STEPS[1])])
    assert f"all took part within 3 blocks at {STEPS[0].name}.\n" in (tmp_path / "report.md").read_text()
    points = json.loads((tmp_path / "report.json").read_text())["points"]
    assert [point["joining_blocks"] for point in points] == [3, None]
