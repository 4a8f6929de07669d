"""The Helm values that the Jobs need beside the chain's options. The chart passes them as JSON in VALUES."""

import json
import os
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from flobc.config.process_names import name_nodes
from flobc.errors import UsageError

FIXED = "flobc/fixed"
"""The annotation of the chain's ConfigMap with the values that cannot change, as JSON."""


@dataclass(frozen=True)
class TrainerSet:
    """A StatefulSet of trainers.

    Attributes:
        name: The name of the StatefulSet, and so the beginning of its pods' names.
        group: The name of its entry in ``trainers.groups`` or ``data.parties``, or "".
        first: The number of its first pod. No two pods of a release have the same number.
        count: The number of its pods.
        attack: The attack of its trainers, or "".
    """

    name: str
    group: str
    first: int
    count: int
    attack: str


@dataclass(frozen=True)
class Trainer:
    """One trainer of a release.

    Attributes:
        name: Its name on the chain: that of its pod, with its number if the pod has several trainers.
        key_entry: The name of its key in the Secret. It contains the group, so that a number that passes to a pod of
            another group does not take the key and the name along.
    """

    name: str
    key_entry: str


@dataclass(frozen=True)
class ReleaseValues:
    """What the values say about a release's nodes and data.

    Attributes:
        fixed: The values that are fixed for the life of a chain, by their keys in values.yaml.
        shards: ``data.shards``, or None for one shard for each trainer of the install.
        has_data: Whether the Job can read the data that the trainers divide.
        own_data: Whether each trainer pod has a data set of its own, as a party has.
        trainer_sets: The trainers' StatefulSets, in the order of their pods' numbers.
        validators: The names of the validators' pods, in the order of their numbers.
    """

    fixed: Mapping[str, Any]
    shards: int | None
    has_data: bool
    own_data: bool
    trainer_sets: tuple[TrainerSet, ...]
    validators: tuple[str, ...]

    @property
    def per_pod(self) -> int:
        """The number of trainers in each pod."""
        return int(self.fixed["trainers.perPod"])

    @property
    def trainers(self) -> int:
        """The number of trainers in all pods."""
        return self.per_pod * sum(each.count for each in self.trainer_sets)

    @property
    def founders(self) -> int:
        """The number of trainers in the genesis of a new chain. The first block needs one."""
        return int(self.fixed["genesis.founders"] or self.trainers or 1)

    @property
    def attacks(self) -> list[str]:
        """The attacks of the groups that have one, as the values spell them."""
        return [each.attack for each in self.trainer_sets if each.attack]

    def list_trainers(self, count: int) -> Iterator[Trainer]:
        """Yield the first ``count`` trainers. Those beyond the release's pods continue its last StatefulSet."""
        for number in range(count):
            pod = number // self.per_pod
            trainer_set = next(candidate for candidate in reversed(self.trainer_sets) if candidate.first <= pod)
            prefix = f"trainer-{trainer_set.group}" if trainer_set.group else "trainer"
            (name,) = name_nodes(f"{trainer_set.name}-{pod}", [number], self.per_pod)
            yield Trainer(name, f"{prefix}-{number}")

    def require_same_chain(self, chain: str, annotations: Mapping[str, str]) -> None:
        """Check that no fixed value has changed since the chain in the ConfigMap ``chain`` was created.

        Raises:
            UsageError: It names the first value that has changed.
        """
        for key, original_value in json.loads(annotations.get(FIXED, "{}")).items():
            if self.fixed[key] != original_value:
                raise UsageError(
                    f"{key} is {json.dumps(self.fixed[key])}, but the chain in ConfigMap {chain} has "
                    f"{json.dumps(original_value)}, which is fixed for the life of a chain; restore it, or install "
                    "another release for a new chain."
                )


def read_release_values() -> ReleaseValues:
    """Return the values of this Job's release."""
    return parse_release_values(os.environ["VALUES"])


def parse_release_values(text: str) -> ReleaseValues:
    """Return the values in the JSON that the template ``flobc.jobValues`` writes."""
    document = json.loads(text)
    trainer_sets = tuple(TrainerSet(**fields) for fields in document["trainerSets"])
    return ReleaseValues(
        fixed=document["fixed"],
        shards=document["shards"],
        has_data=document["hasData"],
        own_data=document["ownData"],
        trainer_sets=trainer_sets,
        validators=tuple(document["validators"]),
    )
