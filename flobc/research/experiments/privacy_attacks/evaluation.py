"""Attack a finished chain from every position, and compare what is found with the trainers' private examples.

Theory of operation: from its holdings, a party computes which changes of the model it knows: each update that it
can decrypt, and what remains of the public model's change without these updates. So a party that can decrypt nothing
still knows how the public model changed. Each trainer is attacked with the change that the fewest trainers caused.

The finding is compared with the examples from which the trainer learnt, and then with as many examples of the test set,
from which no trainer learnt. The second result is what guessing achieves.
"""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import numpy as np

from flobc.learning.frameworks.pytorch.batches import list_used
from flobc.learning.learners.shards import Shards
from flobc.learning.task_api.task import Examples, concatenate
from flobc.node.seeds import derive_seed
from flobc.preparation.genesis_builder import PreparedChain
from flobc.research.experiments.privacy_attacks.base import (
    AttackResult,
    BackgroundKnowledge,
    ObservedChange,
    Table,
    flatten,
)
from flobc.research.experiments.privacy_attacks.image_serialization import encode_pictures
from flobc.research.experiments.privacy_attacks.known_model_changes import PublicRound, list_changes, read_last_round
from flobc.research.experiments.privacy_attacks.linear_inversion import Reconstruction
from flobc.research.experiments.privacy_attacks.registry import PRIVACY_ATTACKS
from flobc.research.experiments.privacy_attacks.threat_models import POSITIONS, ObservedChain, PartyView

MAX_PICTURES = 8
ORIGINAL = "original"
SAMPLE = "closest of the sample"
"""The names of private images, and of the most similar images in the attackers' sample.

Reconstructions are also chosen by their similarity, so only this comparison shows what they are worth.
"""
_MAX_VICTIMS = {"gradient": 1}
"""How many trainers are attacked, for attacks that take seconds for each. Other attacks attack all trainers but one."""
_GUESSES = 10
"""Number of sets of unrelated examples with which a finding is compared."""


@dataclass(frozen=True, eq=False)
class Result:
    """What an attack achieved.

    Attributes:
        found: How much of the secret it found, in percent. None if the private data have no secret of this kind.
        guessed: How much guessing finds, in the same way.
        images: The closest reconstruction of each private example, (N, F), if the attack recovers examples.
    """

    found: float | None
    guessed: float | None
    images: Table | None


@dataclass
class LeakageEvaluation:
    """A chain under attack, the data of its nodes, and the seed from which both were made.

    The last trainer is never attacked, because it is one of the attackers.
    """

    chain: ObservedChain
    shards: Shards
    seed: int
    _findings: dict[tuple[str, bytes], AttackResult] = field(default_factory=dict)
    _results: dict[tuple[str, int, bytes], Result] = field(default_factory=dict)

    @cached_property
    def background(self) -> BackgroundKnowledge:
        """What every attacker knows. Its sample of similar examples is the validators' data."""
        prepared = self.chain.prepared
        sample = concatenate(list(self.shards.validators))
        training = prepared.settings.training.at_round(self.last.block.height - 1)
        return BackgroundKnowledge(self.shards.task, prepared.genesis.model, training, sample)

    @cached_property
    def last(self) -> PublicRound:
        """The round under attack."""
        reader = self.chain.open()
        return read_last_round(reader.genesis, reader.records(), reader.model)

    def measure(self, attack: str) -> dict[str, Any]:
        """Return as JSON data how much an attack finds from each position, and how much guessing finds.

        If the attack recovers images, the data also contain some originals and their reconstructions.
        """
        max_victims = _MAX_VICTIMS.get(attack)  # None means no limit
        victims = range(len(self.shards.trainers) - 1)[:max_victims]  # the last trainer is an attacker
        results = {name: self.attack(attack, build_view(self.chain), victims) for name, build_view in POSITIONS.items()}
        data: dict[str, Any] = {
            "found": {name: result.found for name, result in results.items()},
            "guessed": {name: result.guessed for name, result in results.items()},
        }

        recovered_images = {name: result.images for name, result in results.items() if result.images is not None}
        if recovered_images:
            data["shape"] = list(self.background.inputs.shape[1:])
            data["images"] = self._encode_images(recovered_images, victims)
        return data

    def _encode_images(self, recovered: dict[str, Table], victims: Sequence[int]) -> dict[str, list[str]]:
        """Return the first private images, the closest ones of the sample, and what each position recovered."""
        private = concatenate([self._get_private_examples(victim) for victim in victims])[:MAX_PICTURES]
        sample = flatten(self.background.sample)
        images = {ORIGINAL: flatten(private), SAMPLE: Reconstruction(sample, sample).find_closest(private), **recovered}

        low = float(self.background.inputs.min())
        high = float(self.background.inputs.max())
        return {name: encode_pictures(rows[:MAX_PICTURES], low, high) for name, rows in images.items()}

    def attack(self, attack: str, holdings: PartyView, victims: Sequence[int]) -> Result:
        """Attack some trainers from one party's position, and return the mean result.

        Each victim is attacked with the known change of the model that it caused with the fewest other trainers.

        Args:
            attack: A name in ``PRIVACY_ATTACKS``.
            holdings: The log, payloads and keys that the attacking party holds.
            victims: The numbers of the attacked trainers.
        """
        genesis = self.chain.prepared.genesis
        training = self.chain.prepared.settings.training
        known_changes = list_changes(genesis, holdings, training, self.last)

        results = []
        for victim in victims:
            key = self.chain.prepared.trainers[victim].public_key
            changes_by_victim = [known_change for known_change in known_changes if key in known_change.trainers]
            # There is no such change if the victim's update was rejected, and this party cannot decrypt it.
            if changes_by_victim:
                narrowest_change = min(changes_by_victim, key=lambda known_change: len(known_change.trainers))
                results.append(self._attack_trainer(attack, victim, narrowest_change.change))

        images = [result.images for result in results if result.images is not None]
        return Result(
            found=_average([result.found for result in results]),
            guessed=_average([result.guessed for result in results]),
            images=np.concatenate(images) if images and len(images) == len(victims) else None,
        )

    def _attack_trainer(self, attack: str, victim: int, change: ObservedChange) -> Result:
        """Attack one change of the model, and compare the finding with the victim's examples and with unrelated ones.

        Results are cached, because several parties know the same changes.
        """
        key = attack, victim, change.difference.tobytes()
        if key not in self._results:
            finding = self._find(attack, change)
            private_examples = self._get_private_examples(victim)
            images = finding.find_closest(private_examples) if isinstance(finding, Reconstruction) else None
            unrelated_sets = self._choose_others(victim, len(private_examples))
            self._results[key] = Result(finding.compare(private_examples), finding.guess(unrelated_sets), images)
        return self._results[key]

    def _find(self, attack: str, change: ObservedChange) -> AttackResult:
        key = attack, change.difference.tobytes()
        if key not in self._findings:
            self._findings[key] = PRIVACY_ATTACKS[attack](change, self.background)
        return self._findings[key]

    def _get_private_examples(self, trainer: int) -> Examples:
        """Return the examples from which a trainer learnt in the last round."""
        shard = self.shards.trainers[trainer]
        base = self.last.block.height - 1
        seed = derive_seed(self.seed, "train", trainer, base, 0)
        return shard[list_used(len(shard), self.chain.prepared.settings.training, seed)]

    def _choose_others(self, trainer: int, count: int) -> list[Examples]:
        """Return several random sets of ``count`` examples from which no trainer learnt."""
        rng = np.random.default_rng(derive_seed(self.seed, "others", trainer))
        test = self.shards.test
        return [test[rng.permutation(len(test))[:count]] for _ in range(_GUESSES)]


def attack_chain(root: Path, prepared: PreparedChain, shards: Shards, seed: int, attack: str) -> dict[str, Any]:
    """Make a privacy attack on a finished chain from every position.

    Args:
        root: The run's directory.
        prepared: The task, the settings and the keys of all parties.
        shards: The private examples, with which the findings are compared.
        seed: The run's seed, from which follows on which examples each trainer trained.
        attack: A name in ``PRIVACY_ATTACKS``.

    Returns:
        The JSON data of ``LeakageEvaluation.measure``.
    """
    with TemporaryDirectory(prefix="flobc-leakage-") as folder:
        return LeakageEvaluation(ObservedChain(root, prepared, Path(folder)), shards, seed).measure(attack)


def _average(values: Sequence[float | None]) -> float | None:
    known = [value for value in values if value is not None]
    return round(statistics.fmean(known), 3) if known else None
