"""The comparison of the simulator with the services notices each kind of difference."""

from dataclasses import replace

import pytest

from bench.prediction.comparison import Comparison, RunPair, list_reversals
from bench.prediction.rows import Round, Row

EQUAL = [0.5, 0.5]


def build_rounds(count: int = 10, round_s: float = 2, gain: float = 0.09) -> list[Round]:
    return [Round(height * round_s, height * gain, EQUAL, EQUAL) for height in range(1, count + 1)]


def compare(real: list[Round], simulated: list[Round], setting: str = "bsp") -> Comparison:
    return Comparison(Row("slow", setting), [RunPair(real, simulated)], spread=0)


@pytest.mark.parametrize(
    ("simulated", "misses"),
    [
        (build_rounds(count=9, round_s=2.1), []),
        (build_rounds(round_s=2.5), ["round", "time to the accuracy"]),
        (build_rounds(gain=0.095), ["accuracy"]),
        (build_rounds(count=5), ["blocks", "time to the accuracy"]),
        ([replace(each, trust=[0.9, 0.1]) for each in build_rounds()], ["penalised"]),
    ],
    ids=["the last block comes too late", "slower", "more accurate", "stops", "penalises"],
)
def test_a_simulator_that_differs_misses_the_services(simulated: list[Round], misses: list[str]) -> None:
    assert compare(build_rounds(), simulated).list_misses() == misses


def test_times_are_compared_as_means_of_the_seeds_but_penalties_seed_by_seed() -> None:
    fast = build_rounds()
    slow = [replace(each, trust=[0.9, 0.1]) for each in build_rounds(round_s=3)]
    row = Row("slow", "bap")

    swapped = Comparison(row, [RunPair(fast, slow), RunPair(slow, fast)], spread=0)
    slower = Comparison(row, [RunPair(fast, fast), RunPair(fast, build_rounds(round_s=3))], spread=0)

    assert swapped.list_misses() == ["penalised"]
    assert slower.list_misses() == ["round", "time to the accuracy"]


def test_settings_in_opposite_order_are_named_unless_they_tie_on_both_sides() -> None:
    bsp = compare(build_rounds(), build_rounds())
    tied = compare(build_rounds(round_s=2.02), build_rounds(round_s=1.98), "ssp")
    reversed_ssp = compare(build_rounds(round_s=2.2), build_rounds(round_s=1.98), "ssp")

    assert list_reversals([bsp, tied]) == []
    assert "slow/bsp and slow/ssp in round_s" in list_reversals([bsp, reversed_ssp])
