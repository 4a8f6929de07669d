"""Each option of the attacks that a search tunes does what docs/research/attack-search.md says."""

from collections import Counter
from pathlib import Path

import numpy as np
import pytest

from examples.numpy_task import SoftmaxRegression, task
from flobc import SearchRange, run
from flobc.errors import UsageError
from flobc.learning.task_api.task import Examples
from flobc.numerics.flat_vectors import Layout
from flobc.research.attacks.adaptive import DIRECTIONS
from flobc.research.attacks.registry import parse_attack
from tests.support.attacker_knowledge import OPTIMUM, SIZE, build_context, build_knowledge

KNOWN = build_knowledge()
MEAN = np.mean(KNOWN.vectors, axis=0)
LENGTH = np.median(np.linalg.norm(KNOWN.vectors, axis=1))
OWN = np.ones(SIZE, np.float32)
STATISTICS = Layout(SIZE - 20, SIZE - 10, SIZE)
CHAIN = {"preset": "fedavg", "trainers": 6, "rounds": 2, "partition": "quantity:1", "workers": 1}


def forge(text: str, known=KNOWN, index: int = 7) -> np.ndarray:
    return parse_attack(text).attack.poison_update(build_context(OWN, np.random.default_rng(index), index, known))


def normalize(vector: np.ndarray) -> np.ndarray:
    return vector / np.linalg.norm(vector)


@pytest.mark.parametrize(
    ("direction", "expected"),
    [
        ("rollback", KNOWN.first - KNOWN.model - MEAN),
        ("reverse", -MEAN),
        ("deviation", -np.std(KNOWN.vectors, axis=0)),
        ("ascent", KNOWN.model + MEAN - OPTIMUM),
    ],
)
def test_the_harm_has_its_direction_and_a_multiple_of_the_median_length(direction: str, expected: np.ndarray) -> None:
    harm = 2 * LENGTH * normalize(expected)
    assert np.allclose(forge(f"adaptive:direction={direction},harm=2,cover=0.5"), 0.5 * MEAN + harm, atol=1e-4)
    assert np.allclose(forge(f"adaptive:direction={direction},harm=2,own=true"), OWN + harm, atol=1e-4)


def test_the_drift_is_the_same_in_every_round() -> None:
    first = forge("adaptive:direction=drift,cover=0")
    assert np.linalg.norm(first) == pytest.approx(LENGTH, rel=1e-4)
    assert np.allclose(first, forge("adaptive:direction=drift,cover=0", build_knowledge(round=5), 8), atol=1e-4)


def test_attackers_learn_from_mirrored_labels_or_from_one_class() -> None:
    def train(start, examples, **_):
        seen.update(zip(examples.features[:, 0].tolist(), examples.labels.tolist(), strict=True))
        return start + OWN

    labels = np.arange(60) % 3
    known = build_knowledge(examples=Examples(labels[:, None], labels), train=train)
    seen: set[tuple[int, int]] = set()
    assert (forge("adaptive:direction=label_flip,cover=0", known) > 0).all()
    assert seen == {(0, 2), (1, 1), (2, 0)}
    seen.clear()
    assert (forge("adaptive:direction=forget,target=4,cover=0", known) < 0).all()
    assert seen == {(1, 1)}


@pytest.mark.parametrize("attackers", [2, 3, 4])
def test_cancelling_vectors_are_long_and_leave_the_mean_alone(attackers: int) -> None:
    known = build_knowledge(attackers=attackers)
    added = np.stack([forge("adaptive:cancel=5", known, 7 + rank) for rank in range(attackers)]) - forge("adaptive")
    assert np.allclose(added.mean(axis=0), 0, atol=1e-4)
    assert np.linalg.norm(added, axis=1).max() == pytest.approx(5 * LENGTH, rel=1e-4)


@pytest.mark.parametrize("weight", [0, 0.5])
def test_a_hidden_update_scores_like_the_median_honest_one(weight: float) -> None:
    attack = "adaptive:direction=ascent,harm=2,cover=0"
    plain = forge(attack)
    reference = normalize(OPTIMUM - (KNOWN.model + (1 - weight) * MEAN + weight * plain))
    usual = np.median(np.stack(KNOWN.vectors) @ reference)
    assert plain @ reference < usual - LENGTH
    hidden = forge(f"{attack},hide=1,weight={weight}")
    assert hidden @ reference == pytest.approx(usual, abs=1e-3)
    assert np.allclose(normalize(hidden - plain), reference, atol=1e-4)


def test_attackers_can_hide_behind_training_on_the_common_examples() -> None:
    def train(start, examples, **_):
        return start + (toward_common if examples.features.any() else OWN)

    toward_common = OWN + OPTIMUM
    attack = "adaptive:direction=reverse,harm=2,cover=0"
    without = build_knowledge(train=train)
    known = build_knowledge(train=train, common_examples=Examples(np.ones((6, 1)), np.arange(6) % 3))
    plain = forge(attack, known)
    for options, knowledge, reference in (
        ("common=true", known, toward_common),
        ("common=false", known, OWN),
        ("common=true", without, OWN),
    ):
        hidden = forge(f"{attack},hide=1,{options}", knowledge)
        assert np.allclose(normalize(hidden - plain), normalize(reference), atol=1e-3), options


@pytest.mark.parametrize(
    ("options", "index", "hostile"),
    [
        ("wait=0.7", 6, [8, 9, 10]),
        ("wait=0.2,on=2,off=3", 7, [3, 4, 8, 9]),
        ("off=2,stagger=true", 6, [1, 4, 7, 10]),
        ("off=2,stagger=true", 7, [3, 6, 9]),
        ("off=2,stagger=true", 8, [2, 5, 8]),
    ],
)
def test_attackers_are_honest_in_the_other_rounds(options: str, index: int, hostile: list[int]) -> None:
    updates = {number: forge(f"adaptive:{options}", build_knowledge(6, round=number), index) for number in range(1, 11)}
    assert [number for number, update in updates.items() if not np.array_equal(update, OWN)] == hostile


def test_each_attack_forges_only_its_part_of_the_model() -> None:
    known = build_knowledge(layout=STATISTICS, model=np.full(SIZE, 4, np.float32))
    assert np.array_equal(forge("adaptive:hide=1,cancel=1", known)[-20:], OWN[-20:])
    expected = [1] * (SIZE - 20) + [1 + 3 * 2] * 10 + [0.5 * 5 - 4] * 10
    assert forge("false_statistics:shift=3,factor=0.5", known).tolist() == expected
    assert np.array_equal(forge("false_statistics:wait=0.1", known), OWN)


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("adaptive:direction=rolback", "did you mean 'rollback'"),
        ("adaptive:wait=1", "never attack"),
        ("adaptive:claim=-1", "at least 0 for claim"),
        ("adaptive:claim=2,claim=3", "given twice"),
        ("false_statistics", "no running statistics"),
    ],
)
def test_invalid_options(text: str, message: str) -> None:
    with pytest.raises(UsageError, match=message):
        forge(text)


@pytest.mark.parametrize("ends", [(2, 1, False), (0, 1, True)])
def test_invalid_range(ends: tuple[int, int, bool]) -> None:
    with pytest.raises(UsageError, match="no numbers to try"):
        SearchRange(*ends)


def list_claims(*attacks: str) -> list[int]:
    result = run(task=task, attack=attacks, **CHAIN)
    claims = {header.trainer: header.num_examples for header in result.blocks[-1].body.headers}
    return [claims[identity.public_key] for identity in result.prepared.trainers]


def test_every_attack_can_claim_more_examples(tmp_path: Path) -> None:
    (tmp_path / "plain.py").write_text("import flobc\nclass Plain(flobc.Attack): pass\n")
    true = list_claims()
    assert len(set(true[-3:])) == 3
    attacks = ("label_flip:claim=3,rate=0.5@0.1", f"{tmp_path}/plain.py:Plain:claim=5@0.1")
    assert list_claims(*attacks) == [*true[:4], 5 * true[4], 3 * true[5]]
    assert list_claims("adaptive:cancel=1,claim=2@0.5") == true[:3] + [2 * true[5]] * 3


@pytest.mark.slow
@pytest.mark.parametrize("direction", DIRECTIONS)
def test_every_direction_harms_plain_averaging(direction: str) -> None:
    def measure(attack: str) -> float:
        return run(task=task, attack=attack, **CHAIN).history[-1]["loss"]

    assert measure(f"adaptive:direction={direction},harm=3,claim=10@0.3") > 2 * measure("absent@0.3")


def test_attackers_know_the_honest_updates_without_a_second_training() -> None:
    class Counting(SoftmaxRegression):
        def train(self, vector, examples, settings, seed):
            trainings[settings.round] += 1
            return super().train(vector, examples, settings, seed)

    trainings: Counter[int] = Counter()
    result = run(task=Counting(), attack="adaptive:harm=0,own=true,hide=1,wait=0.5@0.3", **CHAIN | {"workers": 3})
    assert trainings == {1: 6, 2: 6 + 1}  # the attackers share one gradient
    assert result.blocks[0].header.model == run(task=task, **CHAIN).blocks[0].header.model
