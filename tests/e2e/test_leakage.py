"""What each party of a chain finds out about private data, from what it really holds (PRIV-1)."""

import json
from pathlib import Path
from typing import Any

import pytest

from flobc import run
from flobc.cli.main import main
from flobc.learning.tasks import get_task
from flobc.preparation.data_shards import build_shards
from flobc.research.experiments.privacy_attacks.evaluation import LeakageEvaluation
from flobc.research.experiments.privacy_attacks.threat_models import POSITIONS, ObservedChain

ONE_STEP = {"steps": 1, "batch_size": 8, "optimizer": "sgd", "learning_rate": 0.1}
"""Each update gives away most of its examples."""
STRANGERS = ("outsider", "kafka_host", "trainer")
READERS = tuple(name for name in POSITIONS if name not in STRANGERS)


EXPERIMENT = """
title: Small
question: Who recovers digits?
seeds: 1
simulation:
  run: {task: "digits:mlp", trainers: 3, validators: 4, rounds: 1, encryption: true}
  training: {steps: 1, batch_size: 2, optimizer: sgd}
parts:
  - name: digits
    axes:
      - name: position
        points:
          - {name: an outsider, position: outsider, leakage: linear_layer}
          - {name: a validator, position: validator, leakage: linear_layer}
    measures: [found, guessed, advantage]
    charts: [{kind: images, title: Digits, y: position}]
paper:
  - {claim: It does., source: ours, part: digits, measure: found, of: {position: a validator}, at_least: 90}
"""


def measure(folder: Path, payloads: str, attacks: tuple[str, ...], **changes: Any) -> dict[str, dict[str, float]]:
    """How much more than by guessing each party finds, in points, by attack and position."""
    result = run(
        task="digits:mlp", encryption=payloads == "encrypted", directory=folder / payloads, **{"rounds": 1} | changes
    )
    settings = result.prepared.settings
    chain = ObservedChain(folder / payloads, result.prepared, folder)
    evaluation = LeakageEvaluation(chain, build_shards(settings, get_task(settings.task)), settings.seed)
    actual = {attack: evaluation.measure(attack) for attack in attacks}
    return {
        attack: {name: data["found"][name] - data["guessed"][name] for name in POSITIONS}
        for attack, data in actual.items()
    }


def test_only_readers_of_an_update_recover_its_digits(tmp_path: Path) -> None:
    """Without encryption, every party reads it. The public models reveal some digits too (docs/concepts/privacy.md)."""
    public = measure(tmp_path, "open", ("linear_layer",), **ONE_STEP)["linear_layer"]
    encrypted = measure(tmp_path, "encrypted", ("linear_layer",), **ONE_STEP)["linear_layer"]

    assert min(public.values()) > 60
    assert min(encrypted[name] for name in READERS) > 60
    assert max(encrypted[name] for name in STRANGERS) < 40


def test_with_secure_aggregation_only_a_quorum_recovers_more_than_another_trainer(tmp_path: Path) -> None:
    """MASK-6. A trainer knows its own part of the sum, and so finds more than an outsider.

    The second step is attacked, because the wide first ranges round so coarsely that every attack finds less.
    """
    (found,) = measure(tmp_path, "masked", ("linear_layer",), secure_aggregation=True, rounds=3, **ONE_STEP).values()
    assert found["outsider"] == found["validator"] == found["validators"] == found["auditor"] <= found["trainer"] < 40
    assert found["quorum"] > 60


@pytest.mark.slow
def test_with_the_default_settings_strangers_find_no_more_than_by_guessing(tmp_path: Path) -> None:
    attacks = ("linear_layer", "labels", "members", "prevailing_classes")
    encrypted = measure(tmp_path, "encrypted", attacks, trainers=20, partition="dirichlet:0.5")
    for attack in attacks:
        assert max(encrypted[attack][name] for name in STRANGERS) < 10, attack
    for attack in attacks[1:]:
        assert min(encrypted[attack][name] for name in READERS) > 20, f"{attack} works"


@pytest.mark.slow
def test_an_experiment_shows_the_recovered_images(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """One chain is attacked from both positions."""
    (tmp_path / "small.yaml").write_text(EXPERIMENT)
    output = tmp_path / "out"
    arguments = ["experiment", str(tmp_path / "small.yaml"), "--out", str(output), "--workers", "1", "--quiet"]
    assert main([*arguments, "--json"]) == 0
    actual = json.loads(capsys.readouterr().out)
    (claim,) = actual["claims"]
    assert (actual["trials"], claim["outcome"]) == (1, "open")  # one seed gives no interval
    assert float(claim["found"].split()[0]) >= 90
    assert "| a validator |" in (output / "report.md").read_text()
    assert (output / "digits-1.png").is_file()
