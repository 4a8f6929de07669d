"""What is made of trials' records: measures, means, curves, and verdicts on what was claimed."""

import re
from pathlib import Path

import pytest

from flobc.report.confidence_intervals import Estimate
from flobc.research.experiments.definition import read_experiment
from flobc.research.experiments.measures import MEASURES, MISSED, TrialResult
from flobc.research.experiments.report import ExperimentSummary, write_report
from flobc.research.experiments.statistics import Verdict, build_round_curve, build_time_curve, check_claim
from tests.support.experiments import TINY, make_part_results, make_result

CLAIM = TINY[TINY.index("  - claim") :]


def compute(measure: str, result: TrialResult, target: float | None = 50) -> float | None:
    return MEASURES[measure].compute(result, target)


@pytest.mark.parametrize(
    ("measure", "expected"),
    [
        ("final_accuracy", 70),
        ("settled_accuracy", 60),
        ("best_accuracy", 80),
        ("best_round", 4),
        ("target_round", 3),
        ("target_s", 3),
        ("virtual_s", 6),
        ("rounds_per_minute", 60),
        ("accepted", 3),
        ("rejected_share", 100 / 6),
        ("payload_kb", 0.1),
        ("trainings", 42),
        ("attackers_trust", 10),
        ("attackers_weight", 0),
        ("highest_trust", 60),
        ("lowest_honest_trust", 30),
        ("stopped", 0),
        ("backdoor_success", None),
        ("seconds", None),
    ],
)
def test_measure(measure: str, expected: float | None) -> None:
    actual = compute(measure, make_result([0.1, 0.3, 0.5, 0.8, 0.7, 0.7]))
    assert actual == (None if expected is None else pytest.approx(expected))


def test_a_target_that_is_not_reached_is_missed() -> None:
    assert compute("target_s", make_result([0.1, 0.2]), 90) == MISSED
    assert compute("target_round", make_result([0.1, 0.57]), 57) == 2


def test_a_chain_without_blocks_has_few_measures() -> None:
    stopped = make_result([], status="stopped")
    actual = {name for name in MEASURES if compute(name, stopped) is not None}
    assert "stopped" in actual
    assert not actual & {"final_accuracy", "best_round", "payload_kb", "rounds_per_minute"}


def test_a_curve_over_rounds_goes_as_far_as_every_seed() -> None:
    curve = build_round_curve([make_result([0.1, 0.2, 0.3]), make_result([0.3, 0.4])])
    assert curve.xs == (1, 2)
    assert [estimate.mean for estimate in curve.estimates] == pytest.approx([20, 30])


def test_a_curve_over_time_shows_the_newest_model_at_each_moment() -> None:
    curve = build_time_curve([make_result([0.1, 0.9, 0.9])], until_s=2.5)
    assert (curve.xs[0], curve.xs[-1]) == (1, 2.5)
    shown = {round(x, 6): estimate.mean for x, estimate in zip(curve.xs, curve.estimates, strict=True)}
    assert all(mean == pytest.approx(10 if x < 2 else 90) for x, mean in shown.items())


def judge_text(claim: str, values: dict[str, list[float]]) -> Verdict:
    """Judge a claim where each trust policy has final accuracies (percent) by seed."""
    text = TINY.replace(CLAIM, f"  - {{claim: Said., source: ours, part: one, measure: final_accuracy, {claim}}}\n")
    results = {
        ((name,), seed): make_result([accuracy / 100])
        for name, accuracies in values.items()
        for seed, accuracy in enumerate(accuracies, 1)
    }
    return check_claim(read_experiment("made.yaml", text).experiment.paper[0], make_part_results(text, results))


LESS = "of: {trust: none}, less: {trust: penalty}"


def test_a_difference_is_taken_seed_by_seed() -> None:
    """Seeds scatter by 20 points, their differences by none: the whole interval keeps the bound."""
    verdict = judge_text(f"{LESS}, at_most: 1", {"none": [60, 80], "penalty": [59.5, 79.5]})
    assert verdict.outcome == "met"
    assert verdict.explanation.startswith("0.5 ± ")


@pytest.mark.parametrize("second", [79, 77])
def test_a_bound_within_the_interval_is_a_tie_on_either_side_of_the_mean(second: float) -> None:
    assert judge_text(f"{LESS}, at_most: 1", {"none": [60, 80], "penalty": [60, second]}).outcome == "tie"


def test_one_seed_decides_nothing() -> None:
    verdict = judge_text("over: trust, highest: none", {"none": [90], "penalty": [10]})
    assert verdict.outcome == "open"
    assert verdict.explanation == "none has 90 %; one seed gives no interval; only 1 of 2 seeds have a value"


def test_a_bound_that_is_missed() -> None:
    assert judge_text(f"{LESS}, at_most: 1", {"none": [60, 80], "penalty": [58, 78]}).outcome == "not met"


def test_the_worst_point_of_an_axis_decides() -> None:
    values = {"none": [80, 80], "penalty": [40, 40]}
    verdict = judge_text("over: trust, at_least: 50", values)
    assert verdict.outcome == "not met"
    assert "at penalty, the worst of 2" in verdict.explanation


def test_a_point_that_was_not_measured_leaves_a_claim_open() -> None:
    verdict = judge_text("over: trust, at_least: 50", {"none": [80, 80]})
    assert verdict.outcome == "open"
    assert "1 of 2 points have no value" in verdict.explanation


def test_what_was_missed_anywhere_is_missed_though_not_all_is_measured() -> None:
    assert judge_text("over: trust, at_least: 50", {"none": [40, 41]}).outcome == "not met"


def test_nothing_measured_leaves_a_claim_open() -> None:
    assert judge_text("over: trust, at_least: 50", {}).outcome == "open"


def test_the_best_point_of_an_axis() -> None:
    values = {"none": [80.0, 82.0], "penalty": [60.0, 61.0]}
    assert judge_text("over: trust, highest: none", values).outcome == "met"
    assert judge_text("over: trust, lowest: none", values).outcome == "not met"


@pytest.mark.parametrize("wanted", ["none", "penalty"])
@pytest.mark.parametrize("others", [[72, 78], [70, 81]])
def test_no_point_wins_by_chance_or_by_its_place(wanted: str, others: list[float]) -> None:
    verdict = judge_text(f"over: trust, highest: {wanted}", {"none": [70, 81], "penalty": others})
    assert verdict.outcome == "tie"
    assert "it ties with" in verdict.explanation


def test_a_trial_is_compared_with_the_baseline_of_its_seed_at_the_end_and_at_equal_work() -> None:
    results = {
        (("none",), 1): make_result([0.1, 0.3]),
        (("penalty",), 1): make_result([0.2, 0.4, 0.9]),
        (("none",), 2): make_result([0.6, 0.8]),
        (("penalty",), 2): make_result([0.6]),
    }
    part = make_part_results(TINY.replace("target: 50", "target: 50\n    baseline: {trust: none}"), results)
    assert part.get_values(("penalty",), "accuracy_gain") == pytest.approx({1: 30, 2: -10})
    assert part.get_values(("penalty",), "equal_work_accuracy") == pytest.approx({1: 40})


@pytest.mark.parametrize(
    ("value", "text"), [(204_321, "204,000"), (2.04e-5, "0.0000204"), (-1e-15, "0"), (97.04, "97")]
)
def test_numbers_have_no_exponent(value: float, text: str) -> None:
    assert str(Estimate(value, None, None)) == text


@pytest.mark.parametrize(("accuracy", "doubt"), [(0.8, ""), (0.2, "**This run refutes:** ")])
def test_a_report_opens_with_an_answer_that_the_results_can_refute(tmp_path: Path, accuracy: float, doubt: str) -> None:
    text = re.sub(r".*kind: (curves|trust).*\n", "", TINY.replace("paper:", "answer:"))
    results = {((name,), seed): make_result([accuracy]) for name in ("none", "penalty") for seed in (1, 2)}
    experiment = read_experiment("made.yaml", text).experiment
    part = make_part_results(text, results)
    summary = ExperimentSummary([check_claim(experiment.answer[0], part)], "", "", (), 4, 0, (), 0.0)
    write_report(tmp_path, "made", experiment, [part], summary)
    page = (tmp_path / "report.md").read_text()
    assert page.startswith(f"# Tiny\n\n- {doubt}It learns.\n\n![Accuracy](one-1.png)\n")
    assert page.count("one-1.png") == 1


def judge_rounds(claim: str, rounds: dict[str, list[int | None]]) -> Verdict:
    """Judge a claim on the first round at the target, by trust policy and seed. With None, a seed never gets there."""
    text = TINY.replace(CLAIM, f"  - {{claim: Said., part: one, measure: target_round, {claim}}}\n")
    results = {
        ((name,), seed): make_result([0.1] * 9 if first is None else [0.1] * (first - 1) + [0.9])
        for name, firsts in rounds.items()
        for seed, first in enumerate(firsts, 1)
    }
    return check_claim(read_experiment("made.yaml", text).experiment.paper[0], make_part_results(text, results))


@pytest.mark.parametrize(
    ("claim", "none", "penalty", "outcome"),
    [
        ("of: {trust: none}, at_most: 9", [2, 2, 2], [], "met"),
        ("of: {trust: none}, at_most: 9", [2, 2, None], [], "not met"),
        ("of: {trust: none}, at_most: 9", [None, None, None], [], "not met"),
        ("of: {trust: none}, at_least: 5", [2, 2, None], [], "tie"),
        ("of: {trust: none}, at_least: 5", [6, None, None], [], "met"),
        ("over: trust, lowest: none", [2, 2, None], [5, 5, 5], "not met"),
        ("over: trust, lowest: none", [2, 2, 2], [5, 5, None], "met"),
        ("over: trust, lowest: none", [2, 2, None], [5, 5, None], "tie"),
        ("over: trust, lowest: none", [None, 2, 2], [5, 5, None], "tie"),
        (f"{LESS}, at_most: 0", [2, 2, None], [5, 5, 5], "not met"),
    ],
)
def test_a_miss_counts(claim: str, none: list[int | None], penalty: list[int | None], outcome: str) -> None:
    assert judge_rounds(claim, {"none": none, "penalty": penalty}).outcome == outcome


def test_the_point_with_misses_is_the_worst() -> None:
    verdict = judge_rounds("over: trust, at_most: 9", {"none": [2, 2, None], "penalty": [8, 8, 8]})
    assert verdict.explanation.startswith("a miss in 1 of 3 seeds (others: 2) at none, the worst of 2")


def test_a_claim_is_open_while_a_seed_has_no_value() -> None:
    text = TINY.replace("seeds: 2", "seeds: 3")
    results = {((name,), seed): make_result([0.9]) for name in ("none", "penalty") for seed in (1, 2)}
    verdict = check_claim(read_experiment("made.yaml", text).experiment.paper[0], make_part_results(text, results))
    assert verdict.outcome == "open"
    assert verdict.explanation.endswith("only 2 of 3 seeds have a value")


@pytest.mark.parametrize(("end_ms", "stopped"), [(3_900, 0), (60_000, 100)])
def test_with_a_fixed_time_only_a_stalled_chain_has_stopped(end_ms: int, stopped: int) -> None:
    results = {(("none",), 1): make_result([0.1, 0.2, 0.3], status="time over", virtual_ms=end_ms)}
    fixed = make_part_results(TINY.replace("target: 50", "target: 50\n    fixed_time: true"), results)
    assert fixed.get_values(("none",), "stopped") == {1: stopped}
    assert make_part_results(TINY, results).get_values(("none",), "stopped") == {1: 100}


@pytest.mark.parametrize(("values", "is_numeric"), [("[2s, 10s]", True), ("[500ms, 2s]", False)])
def test_numbers_with_different_units_are_no_positions(values: str, is_numeric: bool) -> None:
    text = TINY.replace("run.trust, values: [none, penalty]", f"run.round_timeout, values: {values}")
    assert read_experiment("made.yaml", text).experiment.parts[0].axes[0].is_numeric == is_numeric
