"""Who keeps weight in whole runs: honest trainers do, also after convergence, and attackers do not."""

import statistics
from typing import Any

import pytest

import flobc
from bench.support.small_adapter import SmallAdapter
from flobc.learning.data.mnist_files import find_image_set
from tests.support.numpy_digits import NumpyDigits
from tests.support.programs import describe_missing

CHAIN = {"task": NumpyDigits(), "trainers": 10, "validators": 4, "seed": 1, "encryption": False, "workers": 1}


def run(attack: str, *, has_liar: bool = False, **options: Any) -> flobc.RunResult:
    attacks = {"trainers": [attack], "validators": ["collusion@0.25"] if has_liar else []}
    return flobc.run(scenario={"attacks": attacks}, **(CHAIN | options))


def compute_final_accuracy(result: flobc.RunResult) -> float:
    return statistics.mean(row["accuracy"] for row in result.history[-3:])


def sum_weights(result: flobc.RunResult, *trainers: int, after: int = 0) -> float:
    return sum(row["weight"] for row in result.updates if row["trainer"] in trainers and row["height"] > after)


def list_named(result: flobc.RunResult) -> list[int]:
    """Return the trainers with the notice ``lost_weight``."""
    messages = " ".join(row["message"] for row in result.notices if row["kind"] == "lost_weight")
    return [trainer for trainer in range(10) if f"The updates of trainer-{trainer} " in messages]


@pytest.mark.slow
def test_honest_trainers_with_small_shards_keep_their_weight_after_convergence() -> None:
    """JOINT-7: each has a tenth of the digits, and its scores follow from the validators' few hard examples."""
    result = run("absent@[4,5,6,7,8,9]", rounds=60, learning_rate=1.0)

    weights = [sum_weights(result, trainer, after=40) for trainer in range(4)]
    assert min(weights) > 0.9 * max(weights)
    assert list_named(result) == []


@pytest.mark.turn(4)
@pytest.mark.slow
def test_honest_trainers_keep_their_weight_while_adam_overfits() -> None:
    """JOINT-6: their updates stay long after convergence, and the only validator's loss rises again."""
    result = run("absent@[4,5,6,7,8,9]", task="digits:mlp", validators=1, rounds=150, seed=1501)

    weights = [sum_weights(result, trainer, after=75) for trainer in range(4)]
    assert min(weights) > 0.9 * max(weights)
    assert list_named(result) == []


def test_one_liar_does_not_outvote_three_validators_that_agree() -> None:
    """JOINT-7: the honest trainers alone reach 83 %."""
    result = run("sign_flip:factor=3@0.3", has_liar=True, partition="label:2", rounds=12)

    assert compute_final_accuracy(result) > 0.79
    assert list_named(result) == [7, 8, 9]


def test_lasting_attackers_get_no_weight_beside_sites_that_are_known_to_differ() -> None:
    """JOINT-10, TRUST-25: not even in the first round."""
    result = run("sign_flip:factor=3@[5,6,7]", partition="dirichlet:0.5", known_to_differ="0,4,8", rounds=12)

    assert sum_weights(result, 5, 6, 7) == 0
    assert list_named(result) == [5, 6, 7]


@pytest.mark.slow
@pytest.mark.skipif(find_image_set("fashion-mnist", None) is None, reason=describe_missing("Fashion-MNIST"))
def test_a_liar_does_not_keep_the_weight_of_attackers_in_a_fine_tuning() -> None:
    """JOINT-7: the honest trainers alone reach 68 %, and the attackers may cost 7 points."""
    attack = "adaptive:direction=reverse,harm=1.5,cover=0,cancel=2@0.34"
    result = run(attack, has_liar=True, task=SmallAdapter(), trainers=6, partition="dirichlet:0.5", rounds=10)

    assert compute_final_accuracy(result) > 0.61
    assert sum_weights(result, 4, 5, after=7) == 0
    assert list_named(result) == [4, 5]


@pytest.mark.slow
@pytest.mark.skipif(find_image_set("fashion-mnist", None) is None, reason=describe_missing("Fashion-MNIST"))
def test_short_updates_up_the_loss_do_not_pass_as_noise() -> None:
    """JOINT-6: the honest trainers alone reach 70 %. Judged by their own length, these attackers left 55 %."""
    attack = "adaptive:direction=ascent,harm=0.4,cover=0,hide=1,common=true@0.3"
    data = {"task": "fashion-mnist:small", "partition": "label:2", "validator_partition": "label:3"}
    result = run(attack, has_liar=True, rounds=20, steps=8, batch_size=32, seed=3, **data)

    assert compute_final_accuracy(result) > 0.63


@pytest.mark.slow
def test_an_attacker_that_begins_after_convergence_is_the_only_one_to_lose_weight() -> None:
    """JOINT-7, TRUST-20: its updates are long enough for their harm to exceed the noise."""
    result = run("adaptive:direction=ascent,harm=20,cover=0,wait=0.5@[3]", trainers=4, rounds=40, learning_rate=1.0)

    *honest, attacker = (sum_weights(result, trainer, after=27) for trainer in range(4))
    assert min(honest) > 0.9 * max(honest)
    assert attacker < min(honest) / 5
    assert list_named(result) == [3]


@pytest.mark.slow
def test_late_attackers_do_not_sacrifice_the_classes_that_a_validator_lacks() -> None:
    """JOINT-7, JOINT-8: each validator has three classes, and one of them lies. Common examples show the others."""
    attack = "adaptive:direction=ascent,harm=1.32,cover=0.611,wait=0.75,claim=29@0.3"
    data = {"partition": "label:2", "validator_partition": "label:3", "common_examples": "from-data"}
    result = run(attack, has_liar=True, rounds=20, **data)

    assert compute_final_accuracy(result) > 0.83
    assert sum_weights(result, 7, 8, 9, after=15) < sum_weights(result, 0, 1, 2, after=15) / 3
