"""The comparison of the simulator with the services notices each kind of difference."""

from dataclasses import replace

import pytest

from bench.prediction.comparison import Comparison, list_reversals
from bench.prediction.rows import Round, Row

EQUAL = [0.5, 0.5]


def build_rounds(count: int = 10, round_s: float = 2, gain: float = 0.09) -> list[Round]:
    return [Round(height * round_s, height * gain, EQUAL, EQUAL) for height in range(1, count + 1)]


def compare(real: list[Round], simulated: list[Round], setting: str = "bsp") -> Comparison:
    return Comparison(Row("slow", setting), real, simulated, spread=0)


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


def test_settings_in_opposite_order_are_named_unless_they_tie_on_both_sides() -> None:
    bsp = compare(build_rounds(), build_rounds())
    tied = compare(build_rounds(round_s=2.02), build_rounds(round_s=1.98), "ssp")
    reversed_ssp = compare(build_rounds(round_s=2.2), build_rounds(round_s=1.98), "ssp")

    assert list_reversals([bsp, tied]) == []
    assert "slow/bsp and slow/ssp in round_s" in list_reversals([bsp, reversed_ssp])
