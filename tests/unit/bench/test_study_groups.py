"""The studies of groups: groups of one follow the protocol's rules, and larger groups change what the study says."""

from __future__ import annotations

from itertools import chain

import pytest

from bench import study_groups, study_hiding
from bench.study_cells import CellFile
from bench.study_groups import (
    NONE,
    SILENT,
    SIZES,
    GroupCell,
    GroupedTraining,
    draw_groups,
    measure_cell,
    report,
)
from bench.study_runs import measure_federated


@pytest.mark.parametrize(("trainers", "size", "groups"), [(10, 1, 10), (10, 3, 3), (10, 5, 2), (4, 5, 1)])
def test_each_trainer_is_in_one_group_that_is_large_enough(trainers: int, size: int, groups: int) -> None:
    actual = draw_groups(trainers, size, 1)
    assert sorted(chain(*actual)) == list(range(trainers))
    assert (len(actual), min(map(len, actual)) >= min(size, trainers)) == (groups, True)
    assert actual != draw_groups(trainers, size, 2)


def test_groups_of_one_are_scoring_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    """There is one validator, because a real round counts only the first votes, and they depend on the time."""
    monkeypatch.setattr(study_groups, "VALIDATORS", 1)
    cell = GroupCell("digits:softmax", 3, 5, 0, NONE, 1, 1)
    real, run = measure_federated(cell.build_settings()), GroupedTraining(cell)
    for height in range(1, cell.rounds + 1):
        run.run_round(height)
    assert run.history["accuracy"] == pytest.approx(real["curve"][1:], abs=0.01)
    trust = [run.trust.entries[key].trust for key in run.keys]
    assert [share / sum(trust) for share in trust] == pytest.approx(real["trust_shares"], abs=0.002)


def test_a_silent_member_costs_its_whole_group() -> None:
    alone, together = (measure_cell(GroupCell("digits:softmax", 1, 6, 1, SILENT, size, 1)) for size in (1, 3))
    assert (alone["lost"], together["lost"]) == ([0.0], [0.4])


def test_sums_give_away_fewer_digits() -> None:
    actual = study_hiding.measure_leakage(1)
    assert actual["1"][0] > 80 > 40 > actual["5"][0]


def test_the_report_has_a_column_for_each_size() -> None:
    cells = [GroupCell("digits:softmax", 1, 6, 1, SILENT, size, 1) for size in SIZES]
    table = report(cells, CellFile(None, "here").complete(cells, measure_cell)).split("\n\n")[-1]
    assert table.splitlines()[-1].split() == ["6,", "1,", "silent", "0.0", "20.0", "40.0", "100.0"]
