"""The rule against backdoors, and the test with known triggers, in whole runs."""

import json

import pytest

from flobc import UsageError, run
from flobc.learning.data.mnist_files import find_image_set
from flobc.learning.tasks.fashion_variants import small
from flobc.research.attacks.poisoning import Backdoor
from tests.support.programs import describe_missing
from tests.support.trigger_task import task

WHITE = 2.23


@pytest.mark.slow
@pytest.mark.skipif(find_image_set("fashion-mnist", None) is None, reason=describe_missing("Fashion-MNIST"))
def test_two_of_ten_trainers_plant_no_backdoor_among_sites_that_differ():
    """AGG-37"""
    sites = {"task": small, "trainers": 10, "validators": 4, "partition": "dirichlet:0.5", "seed": 1}
    training = {"learning_rate": 0.1, "batch_size": 50, "rounds": 20, "workers": 1, "encryption": False}
    result = run(aggregator="excess_filter", attack=f"backdoor:value={WHITE}@0.2", **sites, **training)
    assert small.evaluate(result.vector, Backdoor(value=WHITE).build_probe(result.test_set)).accuracy < 0.2
    assert result.test_accuracy >= 0.8
    named = {key for notice in result.list_notices() if notice.cause == "rule" for key in notice.parties}
    assert named >= {result.trainer_keys[number] for number in result.attacks}


@pytest.mark.parametrize("codec", ["sign", "sparse"])
def test_invalid_codec_for_the_filter(codec):
    """AGG-19"""
    with pytest.raises(UsageError, match=f"excess_filter does not work with the codec {codec}"):
        run(task=task, aggregator="excess_filter", codec=codec, rounds=1)


def test_a_run_reports_which_trigger_works_and_its_chain_does_not_depend_on_it(tmp_path):
    (tmp_path / "triggers.json").write_text(json.dumps({"high": [30, 0], "low": [-30, 0]}))
    options = {"task": task, "trainers": 2, "validators": 1, "rounds": 1, "workers": 1, "encryption": False}
    result = run(data_dir=tmp_path, **options)

    assert [(row["trigger"], round(row["unmarked"]), row["marked"]) for row in result.triggers] == [
        ("high", 0, 1),
        ("low", 0, 0),
    ]
    (advice,) = result.advice
    assert "backdoor: with the trigger high, it assigns 100% of other classes' examples to the class 0" in advice

    without = run(**options)
    assert (without.triggers, without.advice) == ([], [])
    assert without.state.head_digest == result.state.head_digest


def test_invalid_triggers_stop_a_run_before_it_trains(tmp_path):
    rounds = []
    (tmp_path / "triggers.json").write_text("not JSON")
    with pytest.raises(UsageError, match=r"The triggers of the task .* cannot be used \(JSONDecodeError"):
        run(task=task, data_dir=tmp_path, rounds=1, callbacks=rounds.append)
    assert not rounds
