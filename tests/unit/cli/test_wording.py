"""Sentences for people: one thing is not called by its plural."""

import pytest

from flobc.cli.commands.ops.scaling import show_running
from flobc.cli.progress import describe_opening
from flobc.text.formatting import show_count
from tests.support.settings import make_settings


@pytest.mark.parametrize(("count", "words"), [(0, "0 blocks"), (1, "1 block"), (2, "2 blocks")])
def test_one_thing_is_no_plural(count: int, words: str) -> None:
    assert show_count(count, "block") == words


def test_a_run_of_one_trainer_says_so() -> None:
    opening = describe_opening(make_settings(trainers=1, validators=1, rounds=1), "kept in run", None)
    assert "1 trainer, 1 validator, 1 round, seed 0" in opening
    assert "2 trainers" in describe_opening(make_settings(trainers=2), "kept in run", None)


def test_one_node_runs_and_two_run() -> None:
    assert (show_running(1, "trainer"), show_running(2, "validator")) == ("1 trainer runs", "2 validators run")
