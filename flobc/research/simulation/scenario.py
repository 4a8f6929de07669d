"""A scenario: the complete description of a simulation, as a tree of pydantic models.

Missing keys keep their defaults. The keys of ``run`` and ``training`` are the declared parameters
(flobc/config/parameters.py); their defaults come from the preset and the task.
"""

from pathlib import Path
from typing import Annotated

from pydantic import Field

from flobc.config.file_validation import FileModel, build_model, parsed
from flobc.config.parameters import FEDERATION, OPTIONS, PARAMETERS, TRAINING, Given
from flobc.config.value_types import ValueType, choice, duration, number, rate, share, short_duration, text, whole
from flobc.protocol.parameter_fields import PPM
from flobc.research.attacks.registry import parse_attack, parse_validator_attack
from flobc.research.simulation.distributions import Constant, Distribution, Nodes, NodeSelection, distribution_of

ACTIONS = ("join", "leave", "crash", "return", "remove")


def _list_parameters(*groups: str) -> dict[str, ValueType]:
    return {item.name: item.kind for item in OPTIONS.values() if item.group.startswith(groups)}


_RunParameters = build_model("RunParameters", _list_parameters("preset", FEDERATION, "chain"))
_TrainingParameters = build_model("TrainingParameters", _list_parameters(TRAINING))


def find_key(parameter: str) -> str | None:
    """Return the key under which a scenario holds a parameter of the chain, such as ``run.sync``, or None."""
    if parameter == "data_dir":
        return "data.directory"
    if parameter in ("partition", "validator_partition", "common_examples"):
        return f"data.{parameter}"
    if parameter in _RunParameters.model_fields:
        return f"run.{parameter}"
    if parameter in _TrainingParameters.model_fields:
        return f"training.{parameter}"
    return None


class RunScenario(_RunParameters):  # type: ignore[misc,valid-type]  # mypy cannot follow a generated base class
    """The section ``run``: the parameters of ``flobc run`` for task, members and chain, and the following keys."""

    invited: Annotated[int | None, parsed(whole(1, 1_000_000))] = None
    """Number of trainers that may join with the operator's invitation. There is only one invitation."""
    time_limit: Annotated[int, parsed(duration(1))] = 24 * 3_600_000
    """Virtual time after which the simulation ends with an error."""


class TrainingScenario(_TrainingParameters):  # type: ignore[misc,valid-type]
    """The section ``training``: the parameters of local training."""


class DataScenario(FileModel):
    """How the training and validation data are split, the source of common examples, and the data's directory."""

    partition: Annotated[str | None, parsed(PARAMETERS["partition"].kind)] = None
    validator_partition: Annotated[str | None, parsed(PARAMETERS["validator_partition"].kind)] = None
    common_examples: Annotated[str | None, parsed(PARAMETERS["common_examples"].kind)] = None
    directory: Annotated[Path | None, parsed(PARAMETERS["data_dir"].kind)] = None


class LinkScenario(FileModel):
    """The connection between a node and the servers. Latency and bandwidth are drawn once for each node."""

    latency: Annotated[Distribution, distribution_of(duration())] = Constant(value=20)
    jitter: Annotated[int, parsed(share())] = 100_000
    """Largest deviation of a single message's latency, as a share of ``latency``."""
    up: Annotated[Distribution, distribution_of(rate())] = Constant(value=10_000_000)
    down: Annotated[Distribution, distribution_of(rate())] = Constant(value=50_000_000)


class ServerLinkScenario(LinkScenario):
    """Like ``LinkScenario``, with the defaults of a machine in a data centre."""

    latency: Annotated[Distribution, distribution_of(duration())] = Constant(value=2)
    up: Annotated[Distribution, distribution_of(rate())] = Constant(value=100_000_000)
    down: Annotated[Distribution, distribution_of(rate())] = Constant(value=100_000_000)


class NetworkScenario(FileModel):
    """Delay, loss, duplication and reordering of messages. Records with the same key always keep their order."""

    trainers: LinkScenario = LinkScenario()
    validators: ServerLinkScenario = ServerLinkScenario()
    loss: Annotated[int, parsed(share(0, 900_000))] = 0
    """Share of transmissions that are lost. The sender repeats a lost transmission after ``retry``."""
    retry: Annotated[int, parsed(duration(1))] = 500
    duplication: Annotated[int, parsed(share(0, 900_000))] = 0
    """Share of messages that arrive twice."""
    reordering: Annotated[int, parsed(share())] = 0
    """Share of messages that are delayed by up to ``held_back``, so that messages of other nodes overtake them."""
    held_back: Annotated[int, parsed(duration(1))] = 1_000
    poll: Annotated[int, parsed(duration(1))] = 20
    """How often a validator checks for new messages."""


_OptionalShare = Annotated[int | None, parsed(share())]  # in the class, the field would hide the function


class StragglersScenario(FileModel):
    """Slow trainers: they take ``factor`` times as long for a training as the others.

    They are a random ``share`` of all, or the ``trainers`` with these numbers or sites.
    """

    share: _OptionalShare = None
    trainers: tuple[Annotated[str, parsed(text("a trainer's number or a site's name"))], ...] = ()
    factor: Annotated[float, parsed(number(above=True))]

    def count_trainers(self, total: int) -> int:
        """Return how many of ``total`` trainers are slow. A share is rounded to the nearest number."""
        return len(self.trainers) if self.share is None else (total * self.share + PPM // 2) // PPM


class SpeedsScenario(FileModel):
    """The durations of trainings and of the validators' work.

    Each trainer draws its mean duration from ``training`` once. Single trainings, and single jobs of a validator,
    differ from their mean by up to ``variation``.
    """

    training: Annotated[Distribution, distribution_of(duration(1))] = Constant(value=1_000)
    variation: Annotated[int, parsed(share())] = 200_000
    stragglers: tuple[StragglersScenario, ...] = ()
    scoring: Annotated[int, parsed(duration())] = 2
    """Duration of scoring one update on a validator's shard."""
    evaluating: Annotated[int, parsed(duration())] = 20
    aggregating: Annotated[int, parsed(duration())] = 50
    per_update: Annotated[int, parsed(short_duration())] = 0
    """Microseconds in which a validator receives and checks one update."""
    per_validator: Annotated[int, parsed(short_duration())] = 0
    """Microseconds that each validator adds to ``aggregating``, unless it is absent."""


class EventScenario(FileModel):
    """An event that happens to some nodes at the time ``at``. After a crash or leave, a node can ``return``.

    The validators approve a plan for each validator in a ``join`` event, and for each node in a ``remove`` event.
    """

    at: Annotated[int, parsed(duration())]
    what: Annotated[str, parsed(choice(*ACTIONS))]
    trainers: Nodes = NodeSelection()
    validators: Nodes = NodeSelection()


class RateScenario(FileModel):
    """Nodes that crash repeatedly.

    ``crash_every`` is the mean time from a start to a crash, ``back_after`` the mean time from a crash to the restart.
    """

    crash_every: Annotated[int, parsed(duration(1))]
    back_after: Annotated[int | None, parsed(duration(1))] = None
    """If missing, crashed nodes do not restart."""
    trainers: Nodes = NodeSelection()
    validators: Nodes = NodeSelection()


class ChurnScenario(FileModel):
    """Nodes that start, stop and crash during the simulation."""

    events: tuple[EventScenario, ...] = ()
    rates: tuple[RateScenario, ...] = ()


class PartitionScenario(FileModel):
    """Nodes that cannot reach the servers for a while. Their messages arrive after the partition has ended."""

    from_: Annotated[int, parsed(duration())] = Field(validation_alias="from")
    to: Annotated[int, parsed(duration())]
    trainers: Nodes = NodeSelection()
    validators: Nodes = NodeSelection()


class ClocksScenario(FileModel):
    """Limits for the errors of the validators' clocks. ``drift``: error of the speed. ``offset``: error of the time."""

    drift: Annotated[int, parsed(share(0, 500_000))] = 0
    offset: Annotated[int, parsed(duration())] = 0


TrainerAttack = Annotated[str, parsed(text("an attack such as sign_flip@0.3", parse_attack))]


class AttacksScenario(FileModel):
    """Attacks, written ``NAME:key=value@SHARE`` as for ``--attack`` of ``flobc run``."""

    trainers: tuple[TrainerAttack, ...] = ()
    validators: tuple[Annotated[str, parsed(text("an attack such as silent@0.25", parse_validator_attack))], ...] = ()


class Scenario(FileModel):
    """A whole scenario; each field is a section of the file."""

    run: RunScenario = RunScenario()
    training: TrainingScenario = TrainingScenario()
    data: DataScenario = DataScenario()
    network: NetworkScenario = NetworkScenario()
    speeds: SpeedsScenario = SpeedsScenario()
    churn: ChurnScenario = ChurnScenario()
    partitions: tuple[PartitionScenario, ...] = ()
    clocks: ClocksScenario = ClocksScenario()
    attacks: AttacksScenario = AttacksScenario()

    @property
    def given(self) -> Given:
        """The values of the parameters of ``flobc run`` that the scenario gives, by name."""
        data = {"data_dir" if name == "directory" else name: value for name, value in self.data.list_given().items()}
        attacks = {"attack": self.attacks.trainers} if self.attacks.trainers else {}
        values = {**self.run.list_given(), **self.training.list_given(), **data, **attacks}
        return {name: value for name, value in values.items() if name in OPTIONS}
