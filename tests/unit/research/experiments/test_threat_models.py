"""What each party of a real chain can compute from what it holds, without any attack."""

from pathlib import Path

import numpy as np
import pytest

from examples.numpy_task import task as numpy_task
from flobc import run
from flobc.learning.task_api.task import Vector
from flobc.research.experiments.privacy_attacks.known_model_changes import (
    KnownChange,
    PublicRound,
    list_changes,
    read_last_round,
)
from flobc.research.experiments.privacy_attacks.threat_models import POSITIONS, ObservedChain

TRAINERS = 4
STRANGERS = ("outsider", "kafka_host")
READERS = ("validator", "validators", "auditor")


class Chains:
    """Two equal chains, one of them with open updates."""

    def __init__(self, folder: Path) -> None:
        self.found: dict[tuple[str, str], list[KnownChange]] = {}
        self.rounds: dict[str, PublicRound] = {}
        for payloads in ("open", "encrypted"):
            root = folder / payloads
            result = run(
                task=numpy_task,
                trainers=TRAINERS,
                validators=7,
                rounds=2,
                encryption=payloads == "encrypted",
                directory=root / "chain",
            )

            chain, genesis = ObservedChain(root / "chain", result.prepared, root), result.prepared.genesis
            reader = chain.open()
            last = self.rounds[payloads] = read_last_round(genesis, reader.records(), reader.model)

            self.keys = [key.public_key for key in result.prepared.trainers]
            for name, build_view in POSITIONS.items():
                self.found[payloads, name] = list_changes(
                    genesis, build_view(chain), result.prepared.settings.training, last
                )

    def list_trainers(self, payloads: str, position: str) -> set[frozenset[int]]:
        """The groups of trainers whose common change this party knows."""
        return {frozenset(map(self.keys.index, known.trainers)) for known in self.found[payloads, position]}


@pytest.fixture(scope="module")
def chains(tmp_path_factory: pytest.TempPathFactory) -> Chains:
    return Chains(tmp_path_factory.mktemp("leakage"))


@pytest.mark.parametrize("position", POSITIONS)
def test_every_party_reads_every_open_update(chains: Chains, position: str) -> None:
    assert chains.list_trainers("open", position) == {frozenset({index}) for index in range(TRAINERS)}


def test_only_validators_and_their_auditors_read_an_encrypted_update(chains: Chains) -> None:
    everyone, last = frozenset(range(TRAINERS)), TRAINERS - 1
    for position in STRANGERS:
        assert chains.list_trainers("encrypted", position) == {everyone}
    assert chains.list_trainers("encrypted", "trainer") == {frozenset({last}), everyone - {last}}
    for position in READERS:
        assert chains.list_trainers("encrypted", position) == {frozenset({index}) for index in range(TRAINERS)}


def test_strangers_can_compute_the_mean_of_the_hidden_updates(chains: Chains) -> None:
    """PRIV-1 hides updates, but the models are public, and their difference is this mean."""

    def get(position: str, trainers: set[int]) -> Vector:
        wanted = {chains.keys[index] for index in trainers}
        return next(item.change.difference for item in chains.found["encrypted", position] if item.trainers == wanted)

    updates = [get("validator", {index}) for index in range(TRAINERS)]
    weights = {decision.trainer: decision.weight for decision in chains.rounds["encrypted"].block.accepted}
    for position, hidden in (("outsider", range(TRAINERS)), ("trainer", range(TRAINERS - 1))):
        mean = np.average([updates[index] for index in hidden], 0, [weights[chains.keys[index]] for index in hidden])
        np.testing.assert_allclose(get(position, set(hidden)), mean, atol=1e-5)


def test_a_change_leads_from_one_public_model_to_the_next(chains: Chains) -> None:
    (known,) = chains.found["encrypted", "outsider"]
    last = chains.rounds["encrypted"]
    assert last.block.height == 2
    np.testing.assert_allclose(known.change.result, last.after, atol=1e-6)
