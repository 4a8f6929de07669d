"""The table must not flatter: ratios, missing values and noise are shown as they are."""

import json
import sys
from pathlib import Path

import numpy as np
import pytest

from bench.peers import environment
from bench.speed import __main__ as speed
from bench.speed import aggregation, table
from bench.speed.table import Comparison, Source, build_row, merge_reports
from bench.support import arrays

OURS = Source("speed.aggregation", ("rule_s",))
PEER = Source("peers.flower_aggregation", ("slow_s", "fast_s"))
FASTER = Comparison("rule / peer", OURS, PEER)
START = Comparison("start", Source("speed.aggregation", ("start_s",)), None)


def test_the_peers_best_form_is_the_one_compared_with():
    row = build_row(
        FASTER, {"speed.aggregation": {"rule_s": 1.0}, "peers.flower_aggregation": {"slow_s": 9, "fast_s": 2}}
    )
    assert (row.peer, row.ratio) == (2, 0.5)


def test_the_peers_best_form_counts_in_each_pass():
    passes = [{"slow_s": 8, "fast_s": 2}, {"slow_s": 2, "fast_s": 6}]
    row = table.build_row_of_passes(
        FASTER, {"speed.aggregation": [{"rule_s": 1.0}] * 2, "peers.flower_aggregation": passes}
    )
    assert (row.peer, row.ratio, row.span) == (2, 0.5, (0.5, 0.5))


def test_a_comparison_without_a_peer_has_only_our_value():
    row = build_row(START, {"speed.aggregation": {"start_s": 2.0}})
    assert (row.ours, row.peer, row.ratio) == (2.0, None, None)


@pytest.mark.parametrize(
    "reports", [{}, {"speed.aggregation": {"rule_s": 1.0}}, {"peers.flower_aggregation": {"fast_s": 1}}]
)
def test_what_was_not_measured_has_no_ratio(reports):
    row = build_row(FASTER, reports)
    assert row.ratio is None
    assert "not measured" in speed.format_table([row])


def test_a_median_far_above_the_fastest_repeat_is_marked():
    quiet = {"speed.aggregation": {"rule_s": 1.0, "rule_s_min": 0.9}, "peers.flower_aggregation": {"fast_s": 4}}
    noisy = {"speed.aggregation": {"rule_s": 1.0, "rule_s_min": 0.5}, "peers.flower_aggregation": {"fast_s": 4}}
    assert (build_row(FASTER, quiet).noisy, build_row(FASTER, noisy).noisy) == (False, True)
    assert "~" in speed.format_table([build_row(FASTER, noisy)])


def test_passes_merge_to_the_median_of_medians_and_the_least_minimum():
    merged = merge_reports([{"a_s": 3.0, "a_s_min": 1.0, "b_s": 4.0}, {"a_s": 5.0, "a_s_min": 2.0, "b_s": 2.0}])
    assert merged == {"a_s": 4.0, "a_s_min": 1.0, "b_s": 3.0, "b_s_min": 2.0}


def test_what_comparisons_read_of_the_numerics_is_measured():
    """A key that the program has renamed would show as "not measured" for ever."""
    sources = [comparison.ours for comparison in table.COMPARISONS]
    times = {key for source in sources if source.bench == "speed.aggregation" for key in source.keys}
    assert times
    assert times <= {f"{rule}_s" for rule in aggregation.RULES}


def test_every_comparison_has_its_own_name():
    names = [comparison.name for comparison in table.COMPARISONS]
    assert len(set(names)) == len(names)


def test_each_program_runs_once_a_pass_and_only_for_keys_that_are_wanted():
    wanted = speed.list_benches(speed.select_comparisons(["median"]))
    assert wanted == {
        "speed.aggregation": ["median_s"],
        "peers.flower_aggregation": ["median_arrays_s", "median_messages_s"],
    }


def test_an_unknown_comparison_is_refused_with_the_valid_names():
    with pytest.raises(SystemExit, match="start of flobc run"):
        speed.select_comparisons(["median", "no such comparison"])


def test_the_table_measures_the_two_sides_of_a_round_one_after_the_other():
    benches = [*speed.list_benches(speed.select_comparisons(["round"]))]
    assert "speed.aggregation" not in benches
    assert benches.index("peers.flower_simulation") == benches.index("speed.rounds") + 1


def test_services_are_measured_only_with_the_codings_that_are_wanted():
    assert speed.choose_parts("speed.services", ["int16_round_s", "int16_round_cpu_s"]) == ["--coding=int16"]


@pytest.mark.parametrize(
    ("errors", "require_peer", "code"),
    [
        ({}, True, 0),
        ({"peers.flower_simulation": "no"}, False, 0),
        ({"peers.flower_simulation": "no"}, True, 1),
        ({"speed.rounds": "no"}, False, 1),
    ],
)
def test_the_exit_code_says_whose_measurements_are_missing(errors, require_peer, code):
    assert speed.choose_exit_code(errors, require_peer) == code


def test_a_program_that_does_not_exist_is_named():
    with pytest.raises(speed.BenchError, match=r"No module named bench\.nothing"):
        speed.run_program(Path(sys.executable), "nothing", [])


@pytest.mark.parametrize("text", ['{"a_s": 1.5}', 'warming up\n{\n  "a_s": 1.5\n}\n'])
def test_a_report_is_read_whether_on_one_line_or_many(text):
    assert speed.parse_report("bench", text) == json.loads('{"a_s": 1.5}')


def test_a_report_that_is_no_json_is_refused():
    with pytest.raises(speed.BenchError, match="expected one JSON object"):
        speed.parse_report("bench", "Segmentation fault")


def test_other_pins_or_another_python_make_another_environment(tmp_path):
    pins = tmp_path / "requirements.txt"
    pins.write_text("flwr==1.0\n", encoding="utf-8")
    before = environment.compute_stamp(pins, "python3.13")
    assert environment.compute_stamp(pins, sys.executable) != before
    pins.write_text("flwr==1.1\n", encoding="utf-8")
    assert environment.compute_stamp(pins, "python3.13") != before


def test_a_step_that_fails_ends_in_one_sentence():
    with pytest.raises(environment.PeerError, match=r"could not be installed: .* exited with 3 \(no room\)"):
        environment.run_step([sys.executable, "-c", "import sys; print('no room', file=sys.stderr); sys.exit(3)"])


def test_both_sides_draw_the_same_arrays():
    updates = arrays.build_updates(clients=3, parameters=1000)
    assert np.array_equal(updates, arrays.build_updates(clients=3, parameters=1000))
    assert np.array_equal(updates[:2], arrays.build_updates(clients=2, parameters=1000))
    assert updates.dtype == np.float32
    assert 0.9e-3 < updates.std() < 1.1e-3
    assert sum(layer.size for layer in arrays.split_layers(updates[0])) == 1000


def test_no_two_clients_of_a_round_train_alike():
    trained = [arrays.build_perturbation(client, 100_000) for client in range(arrays.ROUND_CLIENTS)]
    assert len({array.tobytes() for array in trained}) == arrays.ROUND_CLIENTS


def test_a_table_of_stages_says_how_much_it_leaves_unexplained():
    report = merge_reports([{"round_s": 0.2, "round_s: train": 0.1, "round_s: average": 0.05, "other_s": 1.0}] * 2)
    assert table.format_stages("speed.rounds", report).splitlines()[1:] == [
        "speed.rounds, round_s: these stages explain 75% of 200 ms",
        "     100.0 ms  train",
        "      50.0 ms  average",
    ]
