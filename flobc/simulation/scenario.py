"""A scenario: the complete description of a simulation, as a tree of frozen dataclasses.

Missing keys keep their defaults. The keys of ``run`` and ``training`` are the declared parameters
(flobc/config/parameters.py); their defaults come from the preset and the task.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from flobc.config.parameters import FEDERATION, PARAMETERS, TRAINING, Given
from flobc.config.value_types import choice, duration, number, share, text, whole
from flobc.config.yaml_fields import Read, custom, key, keys, list_reads, plain, read_values, section, sections
from flobc.config.yaml_loader import Node, SourceFile
from flobc.protocol.parameter_fields import PPM
from flobc.simulation.byzantine_validators import parse_validator_attack
from flobc.simulation.distributions import Distribution, NodeSelection, members, rates, times

ACTIONS = ("join", "leave", "crash", "return")


@dataclass(frozen=True)
class RunScenario:
    """The section ``run``: task, members and chain parameters.

    ``given``: values of parameters of ``flobc run``, by name.
    """

    given: Given = field(default_factory=dict)
    participation: int = key(share(1), PPM)
    """Share of the trainers that take part in a round. They are drawn again for each round."""
    invited: int | None = key(whole(1, 1_000_000), None)
    """Number of trainers that may join with the operator's invitation. There is only one invitation."""
    time_limit: int = key(duration(1), 24 * 3_600_000)
    """Virtual time after which the simulation ends with an error."""

    @property
    def admission(self) -> str:
        """The admission mode.

        With ``allowlist``, the genesis also contains the trainers that join later by an event.
        """
        return str(self.given.get("admission", "allowlist"))


def _list_parameters(*groups: str) -> dict[str, Read]:
    return {item.name: plain(item.kind) for item in PARAMETERS.values() if item.group.startswith(groups)}


_RUN_PARAMETERS = _list_parameters("preset", FEDERATION, "chain")
_TRAINING_PARAMETERS = _list_parameters(TRAINING)


def _read_run(source: SourceFile, path: str, node: Node) -> RunScenario:
    own = list_reads(RunScenario)
    values = read_values(source, path, node, {**_RUN_PARAMETERS, **own})
    given = {name: values.pop(name) for name in tuple(values) if name not in own}
    return RunScenario(given, **values)


def _read_training(source: SourceFile, path: str, node: Node) -> Given:
    return read_values(source, path, node, _TRAINING_PARAMETERS)


@dataclass(frozen=True)
class DataScenario:
    """How the training and validation data are split, and the directory of the data sets."""

    partition: str | None = key(PARAMETERS["partition"].kind, None)
    validator_partition: str | None = key(PARAMETERS["validator_partition"].kind, None)
    directory: Path | None = key(PARAMETERS["data_dir"].kind, None)


@dataclass(frozen=True)
class LinkScenario:
    """The connection between a node and the servers. Latency and bandwidth are drawn once for each node."""

    latency: Distribution = times(20)
    jitter: int = key(share(), 100_000)
    """Largest deviation of a single message's latency, as a share of ``latency``."""
    up: Distribution = rates(10_000_000)
    down: Distribution = rates(50_000_000)


@dataclass(frozen=True)
class ServerLinkScenario(LinkScenario):
    """Like ``LinkScenario``, with the defaults of a machine in a data centre."""

    latency: Distribution = times(2)
    up: Distribution = rates(100_000_000)
    down: Distribution = rates(100_000_000)


@dataclass(frozen=True)
class NetworkScenario:
    """Delay, loss, duplication and reordering of messages. Records with the same key always keep their order."""

    trainers: LinkScenario = section(LinkScenario)
    validators: ServerLinkScenario = section(ServerLinkScenario)
    loss: int = key(share(0, 900_000), 0)
    """Share of transmissions that are lost. The sender repeats a lost transmission after ``retry``."""
    retry: int = key(duration(1), 500)
    duplication: int = key(share(0, 900_000), 0)
    """Share of messages that arrive twice."""
    reordering: int = key(share(), 0)
    """Share of messages that are delayed by up to ``held_back``, so that messages of other nodes overtake them."""
    held_back: int = key(duration(1), 1_000)
    poll: int = key(duration(1), 20)
    """How often a validator checks for new messages."""


@dataclass(frozen=True)
class StragglersScenario:
    """Slow trainers: a ``share`` of the trainers takes ``factor`` times as long for a training as the others."""

    share: int = key(share())
    factor: float = key(number(above=True))


@dataclass(frozen=True)
class SpeedsScenario:
    """The durations of trainings and of the validators' work.

    Each trainer draws its mean duration from ``training`` once. Its single trainings differ from this mean by up to
    ``variation``.
    """

    training: Distribution = times(1_000, min_ms=1)
    variation: int = key(share(), 200_000)
    stragglers: tuple[StragglersScenario, ...] = sections(StragglersScenario)
    scoring: int = key(duration(), 2)
    """Duration of scoring one update on a validator's shard."""
    evaluating: int = key(duration(), 20)
    aggregating: int = key(duration(), 50)


@dataclass(frozen=True)
class EventScenario:
    """An event that happens to some nodes at the time ``at``. After a crash or leave, a node can ``return``."""

    at: int = key(duration())
    what: str = key(choice(*ACTIONS))
    trainers: NodeSelection = members()
    validators: NodeSelection = members()


@dataclass(frozen=True)
class RateScenario:
    """Nodes that crash repeatedly.

    ``crash_every`` is the mean time from a start to a crash, ``back_after`` the mean time from a crash to the restart.
    """

    crash_every: int = key(duration(1))
    back_after: int | None = key(duration(1), None)
    """If missing, crashed nodes do not restart."""
    trainers: NodeSelection = members()
    validators: NodeSelection = members()


@dataclass(frozen=True)
class ChurnScenario:
    """Nodes that start, stop and crash during the simulation."""

    events: tuple[EventScenario, ...] = sections(EventScenario)
    rates: tuple[RateScenario, ...] = sections(RateScenario)


@dataclass(frozen=True)
class PartitionScenario:
    """Nodes that cannot reach the servers for a while. Their messages arrive after the partition has ended."""

    from_: int = key(duration())
    to: int = key(duration())
    trainers: NodeSelection = members()
    validators: NodeSelection = members()


@dataclass(frozen=True)
class ClocksScenario:
    """Limits for the errors of the validators' clocks. ``drift``: error of the speed. ``offset``: error of the time."""

    drift: int = key(share(0, 500_000), 0)
    offset: int = key(duration(), 0)


@dataclass(frozen=True)
class AttacksScenario:
    """Attacks, written ``NAME:key=value@SHARE`` as for ``--attack`` of ``flobc run``."""

    trainers: tuple[str, ...] = keys(PARAMETERS["attack"].kind)
    validators: tuple[str, ...] = keys(text("an attack such as silent@0.25", parse_validator_attack))


@dataclass(frozen=True)
class Scenario:
    """A whole scenario; each field is a section of the file."""

    run: RunScenario = custom(_read_run, RunScenario)
    training: Given = custom(_read_training, dict)
    data: DataScenario = section(DataScenario)
    network: NetworkScenario = section(NetworkScenario)
    speeds: SpeedsScenario = section(SpeedsScenario)
    churn: ChurnScenario = section(ChurnScenario)
    partitions: tuple[PartitionScenario, ...] = sections(PartitionScenario)
    clocks: ClocksScenario = section(ClocksScenario)
    attacks: AttacksScenario = section(AttacksScenario)
