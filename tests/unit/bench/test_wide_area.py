"""The arithmetic and the parsers of the benchmark of rounds between organisations."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.run import BenchError, Outcome
from bench.wide_area.__main__ import describe_conditions, list_figures, list_measurements, parse_options, run_pass
from bench.wide_area.memory import parse_peak_bytes
from bench.wide_area.network import Traffic, parse_traffic
from bench.wide_area.rounds import Counters, compute_report
from bench.wide_area.system import parse_height


def list_names(*arguments: str) -> list[str]:
    return list(list_measurements(parse_options(arguments), Outcome(), Path("unused")))


def test_the_two_sides_of_each_part_take_turns() -> None:
    assert list_names("--against", "other") == [
        "link",
        *("links", "other links", "cpu", "other cpu", "accuracy", "other accuracy"),
        *("memory 10", "memory 40"),
    ]


def test_a_part_on_loopback_needs_no_links() -> None:
    assert list_names("--only", "cpu") == ["cpu"]


def test_a_row_has_a_peer_only_if_the_other_side_is_measured() -> None:
    figures = list_figures(["cpu", "other cpu", "memory 10"])
    assert [figure.peer and figure.peer.bench for figure in figures] == ["other cpu", None, None]


def test_a_failed_measurement_is_not_repeated_and_the_others_continue() -> None:
    def fail() -> dict[str, float]:
        raise BenchError("no root")

    outcome = Outcome()
    run_pass({"links": fail, "cpu": lambda: {"round_s": 1}}, outcome, "first")
    run_pass({"links": lambda: {"round_s": 2}, "cpu": lambda: {"round_s": 3}}, outcome, "second")
    assert outcome.troubles == {"links": "links is not measured: no root"}
    assert outcome.reports == {"links": [], "cpu": [{"round_s": 1}, {"round_s": 3}]}


def test_the_output_says_when_a_ratio_is_only_a_bound() -> None:
    passes = [{"stopped": stopped, "needed_rounds": 10, "round_s": 30} for stopped in (1, 0, 1)]
    assert (
        "2 passes: their ratio is below 1/11" in describe_conditions(parse_options([]), {"other accuracy": passes})[-1]
    )


def test_six_bytes_per_parameter_and_trainer_are_48_bits() -> None:
    before = Counters(3, 100.0, {"trainer": 5.0, "kafka": 1.0}, {"hub": 500, "trainer": 0}, 70, 80)
    after = Counters(
        5, 108.0, {"trainer": 9.0, "kafka": 3.0}, {"hub": 1_000_500, "trainer": 3_000_000}, 120_070, 125_080
    )
    report = compute_report(before, after, trained_parameters=10 * 1_000)
    assert [report[key] for key in ("bits", "link_bits", "all_mb", "round_s", "round_cpu_s")] == pytest.approx(
        [48, 50, 2, 4, 3]
    )


def test_bytes_that_were_sent_again_count_once() -> None:
    text = (
        "ESTAB 0 0 10.77.1.2:4000 10.77.0.2:9092\n\t cubic bytes_sent:150 bytes_retrans:50 bytes_acked:100\n"
        "ESTAB 0 0 10.77.1.2:4001 10.77.0.2:7000\n\t cubic bytes_sent:5 bytes_acked:5 bytes_received:700\n"
    )
    assert parse_traffic(text) == Traffic(sent_bytes=105, received_bytes=700)


def test_the_height_is_that_of_the_newest_certified_block() -> None:
    assert parse_height(b"starts\n") == 0
    assert parse_height(b"block 9 is certified, head a\nblock 10 is certified, head b\nblock 11 is closed\n") == 10


def test_a_process_that_has_ended_has_no_peak() -> None:
    assert parse_peak_bytes("VmPeak:\t 9000 kB\nVmHWM:\t    2048 kB\nVmRSS:\t 1024 kB\n") == 2**21
    assert parse_peak_bytes("State:\tZ (zombie)\n") == 0
