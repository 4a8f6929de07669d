"""How a Helm release divides its training data, as its genesis Job records it and as commands find it."""

import dataclasses
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING

from flobc.analysis.data_coverage import DataCoverage, compute_coverage

if TYPE_CHECKING:
    from flobc.adapters.kubernetes import Release

DIVISION = "flobc/division"
"""The annotation of the chain's ConfigMap that holds a ``Division`` as JSON."""


@dataclass(frozen=True)
class Division:
    """Which pod has which examples.

    Attributes:
        shards: The number of shards.
        groups: The group or party of each pod that has one, by the pod's number. These pods come first.
        sizes: The number of examples in each shard, or None if the genesis Job could not read the data.
    """

    shards: int
    groups: list[str]
    sizes: list[int] | None = dataclasses.field(default=None, compare=False)

    def encode(self) -> str:
        """Return the annotation's text."""
        return json.dumps(dataclasses.asdict(self), separators=(",", ":"))


def read_division(annotations: Mapping[str, str]) -> Division | None:
    """Return the division in the annotations of a chain's ConfigMap, or None if no genesis Job has recorded one."""
    return Division(**json.loads(annotations[DIVISION])) if DIVISION in annotations else None


def find_release_coverage(release: Release) -> DataCoverage | None:
    """Return how much of a release's data has a running trainer. The data of each party counts as one shard.

    Returns:
        None if the release has no trainers, if each pod brings its own data, or if another release created the chain.

    Raises:
        FlobcError: If the cluster refuses or fails.
    """
    workloads = [workload for workload in release.list_workloads() if workload.role == "trainer"]
    if not workloads:
        return None

    trainers_per_pod = int(workloads[0].environment.get("FLOBC_TRAINERS_PER_PROCESS", 1))
    running_pods = [pod.index for pod in release.list_pods() if pod.role == "trainer" and pod.is_running]
    trainers = [pod * trainers_per_pod + place for pod in running_pods for place in range(trainers_per_pod)]
    if workloads[0].party is not None:
        return compute_coverage(len(workloads), trainers)

    chain_config = release.read_config_map(workloads[0].config_maps["chain"])
    division = read_division(chain_config.annotations)
    has_data_per_pod = "data-sets" in workloads[0].claims
    if division is None or has_data_per_pod:
        return None
    if chain_config.data["partition"] == "shared":
        return compute_coverage(1, trainers)

    # The genesis Job records the division before the pods change, so after a failed upgrade the two can differ. Then
    # the pods' number of shards counts, and the recorded sizes are not used.
    shards = int(workloads[0].environment.get("FLOBC_SHARDS") or chain_config.data["shards"])
    return compute_coverage(shards, trainers, division.sizes if division.shards == shards else None)
