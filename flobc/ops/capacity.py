"""Refuse a model that a Helm release cannot hold, and name the values that would hold it.

Theory of operation: the chart lists each limit of the release with the key that sets it. A model is refused if one
limit is below what a pod needs to start, and for the model. Data, activations and old blocks do not count. The
advice is more generous: it follows `flobc docs sizing`, and covers every limit, because they depend on each other.
"""

import json
import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import NamedTuple

from flobc.errors import UsageError
from flobc.ops import sizing
from flobc.ops.sizing import GIB, HEADROOM, MIB, Deployment
from flobc.protocol.genesis import ModelSpec
from flobc.protocol.params import ChainParams
from flobc.text.formatting import show_size

_HOUR_MS = 3_600_000
_QUANTITY_STEP_BYTES = 64 * MIB
_STORE_MARGIN = 2
"""A store that is half full never triggers the alert StoreFillsSoon."""
_REDIS_SHARE = 2
"""The chart lets Redis use half of its container's memory."""

Formula = Callable[[Deployment], float]


class _Need(NamedTuple):
    """What a resource must hold. The advice is ``margin`` times ``usual``, or times ``least`` if that is all."""

    least: Formula
    margin: float
    usual: Formula | None = None


_NEEDS = {
    "the genesis Job's memory": _Need(sizing.compute_genesis_memory, HEADROOM),
    "the genesis Job's /tmp": _Need(sizing.compute_genesis_tmp, _STORE_MARGIN),
    "a trainer's memory": _Need(sizing.compute_trainer_memory, HEADROOM),
    "a trainer's volume": _Need(sizing.compute_trainer_disk, _STORE_MARGIN),
    "a validator's memory": _Need(sizing.compute_validator_memory, HEADROOM),
    "a validator's volume": _Need(sizing.compute_validator_disk, _STORE_MARGIN),
    "a ledger's memory": _Need(sizing.compute_ledger_memory, HEADROOM),
    "Kafka's volume": _Need(sizing.compute_kafka_disk, _STORE_MARGIN),
    "Redis's memory": _Need(
        lambda chain: _REDIS_SHARE * sizing.compute_full_redis_memory(chain),
        _REDIS_SHARE * _STORE_MARGIN,
        sizing.compute_redis_memory,
    ),
    "Redis's volume": _Need(
        lambda chain: sizing.REDIS_DISK_FACTOR * sizing.compute_full_redis_memory(chain),
        _STORE_MARGIN,
        sizing.compute_redis_disk,
    ),
}
"""By the names that the template ``flobc.capacity`` uses. The formulas' docstrings give the reason for each factor."""


@dataclass(frozen=True)
class Limit:
    """One limit of a release.

    Attributes:
        resource: What is limited, in words.
        key: The key in the Helm values that sets it.
        size_bytes: The limit.
        start_bytes: The part that is needed even with the smallest model.
    """

    resource: str
    key: str
    size_bytes: float
    start_bytes: float


@dataclass(frozen=True)
class Capacity:
    """What a release has room for, and what will use that room.

    Attributes:
        limits: Those that the values set. An external server or a pod without a limit has none.
        trainers: The number of trainers in all pods.
        validators: The number of validators.
        trainers_per_pod: How many of them share a volume.
        kept_update_rounds: The chain's rounds if Kafka keeps all updates and training ends, and otherwise 0.
    """

    limits: tuple[Limit, ...]
    trainers: int
    validators: int
    trainers_per_pod: int
    kept_update_rounds: int

    def require_room(self, model: ModelSpec, params: ChainParams) -> None:
        """Check that the release can hold a chain.

        Args:
            model: The chain's model.
            params: Its params, with the codec that was chosen for the model.

        Raises:
            UsageError: If a limit is too low. The message has the Helm options that raise the limits far enough.
        """
        deployment = Deployment(
            model.size,
            self.trainers,
            self.validators,
            rounds_per_hour=_HOUR_MS / params.sync.round_timeout_ms,
            sync=params.sync,
            chosen_params=params,
            trainers_per_process=self.trainers_per_pod,
            kept_update_rounds=self.kept_update_rounds,
            computed_bytes=4 * model.stored_size,  # a coordinate has 4 bytes
        )

        shortages = []
        for limit in self.limits:
            needed_bytes = _compute_least(limit, deployment)
            if limit.size_bytes < needed_bytes:
                sizes = f"{show_size(limit.size_bytes)}, but needs {show_size(needed_bytes)}"
                shortages.append(f"{limit.resource} has {sizes}")

        if shortages:
            options = " ".join(f"--set {key}={show_quantity(size)}" for key, size in self._advise(deployment).items())
            raise UsageError(
                f"This release cannot hold a model of {model.size:,} weights with the codec {params.codec}: "
                f"{'; '.join(shortages)} (`flobc docs sizing`). Give Helm these options: {options}"
            )

    def _advise(self, deployment: Deployment) -> dict[str, float]:
        """Return the advised size in bytes for each Helm key that should be raised.

        If one key sets several limits, the largest advice counts.
        """
        advice: dict[str, float] = {}
        for limit in self.limits:
            advised_bytes = _compute_advised(limit, deployment)
            if advised_bytes > max(limit.size_bytes, advice.get(limit.key, 0)):
                advice[limit.key] = advised_bytes
        return advice


def _compute_advised(limit: Limit, deployment: Deployment) -> float:
    """Return the advised size of a limit: the usual need with its margin, and at least the minimum with headroom."""
    need = _NEEDS[limit.resource]
    compute_usual = need.usual or need.least
    return max(need.margin * compute_usual(deployment), HEADROOM * _compute_least(limit, deployment))


def _compute_least(limit: Limit, deployment: Deployment) -> float:
    """Return the smallest size of a limit with which the chain runs."""
    only_the_model = replace(deployment, kept_blocks=0, process_bytes=0, task_bytes=0)
    return limit.start_bytes + _NEEDS[limit.resource].least(only_the_model)


def parse_capacity(text: str) -> Capacity:
    """Return the capacity in the JSON that the template ``flobc.capacity`` writes.

    Raises:
        ValueError: If it is not such JSON.
    """
    try:
        document = json.loads(text)
        limits = tuple(
            Limit(entry["resource"], entry["key"], float(entry["bytes"]), MIB * float(entry["startMi"]))
            for entry in document["limits"]
        )
        capacity = Capacity(
            limits,
            trainers=int(document["trainers"]),
            validators=int(document["validators"]),
            trainers_per_pod=int(document["perPod"]),
            kept_update_rounds=int(document["keptRounds"]),
        )
    except (KeyError, TypeError) as error:
        raise ValueError(f"it lacks {error}") from error

    if unknown := {limit.resource for limit in limits} - _NEEDS.keys():
        raise ValueError(f"it names {unknown}")
    return capacity


def show_quantity(size_bytes: float) -> str:
    """Return a Kubernetes quantity, rounded up, so that small changes of an estimate do not change the values."""
    rounded = math.ceil(size_bytes / _QUANTITY_STEP_BYTES) * _QUANTITY_STEP_BYTES
    return f"{rounded // GIB}Gi" if rounded % GIB == 0 else f"{rounded // MIB}Mi"
