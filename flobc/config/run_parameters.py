"""The settings of a chain and of this machine, with every value filled in."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal, get_args

from flobc.config import value_types
from flobc.config.value_types import NO_COMMON_EXAMPLES, NO_SIZES, NO_TRAINERS, ValueType, choice, names, path, text
from flobc.config.value_types import sizes as sizes_kind
from flobc.errors import ParameterError
from flobc.learning.task_api.train_settings import TrainSettings
from flobc.protocol.parameter_fields import declare, unless, validate_parameters, when
from flobc.protocol.params import ChainParams
from flobc.protocol.quorum import get_fault_tolerance

Purpose = Literal["run", "simulation", "system", "study"]
"""What settings are for: all nodes in one process, the same with a simulated network, or separate services.

A study is a system that ends for good after its rounds. Other systems run forever, or can be extended.
"""
WITH_SERVICES: tuple[Purpose, ...] = ("system", "study")
RESTART_PARAMETERS = ("patience", "monitor", "track")
"""The parameters that a system gives to its services, and that each ``flobc up`` may change. No genesis has them."""
Clock = Literal["virtual", "wall"]
TaskNoise = Literal["secret", "seeded"]


def _declare(
    group: str,
    default: Any,
    description: str,
    kind: ValueType | None = None,
    *,
    node: bool = False,
    **declared: Any,
) -> Any:
    """Return a declared field with the extra metadata that ``flobc.config.parameters.Parameter`` reads."""
    notes = {"group": group, "kind": kind, "node": node}
    return declare(default, description, notes=notes, **declared)


_RUN = "federation"
_DATA = "data"
_MACHINE = "machine"
_AGREED_ROUNDS = "the sites consent to a number of rounds"
_PER_SERVICE = "each service is configured on its machine"


@dataclass(frozen=True)
class ResolvedSettings:
    """The value of every parameter. Only :mod:`flobc.preparation.resolve` makes and changes them.

    ``sources`` says where each value came from, by parameter. Those that have their declared default are absent.
    """

    preset: str = _declare(
        "preset",
        "default",
        "set of defaults to start from; a task may suggest one",
        text("a preset", metavar="NAME"),
    )
    task: str = _declare(
        _RUN,
        "digits",
        "a shipped task (flobc list tasks), or your own as mine.py or package.module:object",
        text("a task", metavar="TASK"),
    )
    start_from: Path | None = _declare(
        _RUN,
        None,
        "begin with the last certified model of a run, a system or an export, or with an exported model; with the same "
        "task or none, that chain's settings are the defaults",
        path("MODEL"),
    )
    trainers: int = _declare(
        _RUN, 6, "number of trainers, each with its own shard of the data", minimum=1, maximum=1_000_000
    )
    validators: int = _declare(
        _RUN, 4, "number of validators; 4 tolerate one faulty validator", minimum=1, maximum=10_000
    )
    sizes: str = _declare(
        _RUN,
        NO_SIZES,
        "numbers of examples on which the members agree, one per trainer, such as 9000,500,500; they count in full, "
        "while a claim counts at most as the median; 0: only claimed; none: all only claimed; shards: the true sizes, "
        "which is the default if the data is divided by site",
        sizes_kind(),
        read_if=(when("weight_by", "examples"),),
    )
    known_to_differ: str = _declare(
        _RUN,
        NO_TRAINERS,
        "sites whose data is known to differ, such as north,south, or trainers' numbers from 0 if the data is not "
        "divided by site; low scores cost them no trust, so scores do not protect the model from their mistakes",
        names("sites' names or trainers' numbers"),
        read_if=(when("scoring", "joint"), when("trust", "penalty")),
    )
    accept_sites: str = _declare(
        _RUN,
        NO_TRAINERS,
        "sites with which to begin although the first model serves them far worse than the others; they may lose "
        "their weight",
        names("sites' names"),
        read_if=(when("scoring", "joint"), when("trust", "penalty")),
        refused={"simulation": "a scenario begins whatever the first model does"},
    )
    leave_out: str = _declare(
        _RUN,
        NO_TRAINERS,
        "sites whose data neither trains nor validates; the model is only tested there",
        names("sites' names"),
        refused={"system": "each service reads the data itself, so remove such a site from the data"},
    )
    rounds: int = _declare(
        _RUN,
        10,
        "number of blocks after which the run ends; with --data, 50 for a table and 100 for images and arrays, "
        "unless the model is pretrained or private",
        minimum=1,
        node=True,
    )
    patience: int = _declare(
        _RUN,
        0,
        "end the training when the validators' median has not improved for this many rounds; 0: never",
        node=True,
        refused={"study": _AGREED_ROUNDS},
    )
    monitor: str = _declare(
        _RUN,
        "loss",
        "the median that patience watches: loss, or the name of the chain's metric",
        text("a metric", metavar="NAME"),
        node=True,
        read_if=(unless("patience", "0"),),
        refused={"study": _AGREED_ROUNDS},
    )
    seed: int = _declare(_RUN, 0, "random seed; the same seed gives the same model", maximum=2**63 - 1)
    task_noise: TaskNoise = _declare(
        _RUN,
        "secret",
        "source of the random numbers that a task's own code draws in training; secret: others cannot compute them; "
        "seeded: they follow from the seed, so the run is repeatable, but its noise protects nothing",
        choices=get_args(TaskNoise),
        refused={
            "system": "each trainer derives them from its secret key",
        },
    )
    params: ChainParams = field(default_factory=ChainParams)
    dp_epsilon: float = _declare(
        "chain: differential privacy",
        0.0,
        "privacy budget of each trainer; the noise is chosen so that the budget lasts for all rounds; 0: no budget",
        node=True,
    )
    partition: str = _declare(
        _DATA,
        "iid",
        "how to split the training data: iid, shared (each trainer gets all), dirichlet:0.5, label:2, quantity:0.5 or "
        "groups (whole groups, see --partition-by)",
        text("a scheme", metavar="SCHEME"),
    )
    validator_partition: str = _declare(
        _DATA,
        "iid",
        "how to split the validation data among the validators, by the same schemes, or sites: as in a study, "
        "each trainer has its own validator, with data like its own",
        text("a scheme", metavar="SCHEME"),
    )
    common_examples: str = _declare(
        _DATA,
        NO_COMMON_EXAMPLES,
        "where to take 20 examples of each class that all validators get, so that one liar cannot mislead them: a file "
        "or folder in the data's format with its true class shares; from-data: the training data, which reveals "
        "these examples, and is the default for shipped tasks; or none",
        text("a file or folder, from-data or none", metavar="SOURCE"),
        read_if=(when("scoring", "joint"),),
    )
    training: TrainSettings = field(default_factory=TrainSettings)
    attacks: tuple[str, ...] = _declare(
        "attacks",
        (),
        "attack by a share of the trainers, NAME:key=value@SHARE, such as gaussian:std=0.05@0.3, or by those with "
        "these numbers or sites, such as sign_flip@[0,3] or label_flip@[north]; repeatable",
        text("an attack such as sign_flip@0.3", metavar="SPEC"),
        name="attack",
    )
    clock: Clock = _declare(
        _MACHINE,
        "virtual",
        "virtual: simulated time, reproducible; wall: real time and real deadlines",
        choices=get_args(Clock),
        refused={"system": "services use real time", "simulation": "a scenario runs on the virtual clock"},
    )
    device: str = _declare(
        _MACHINE, "cpu", "device that torch uses", value_types.device(), node=True, refused={"system": _PER_SERVICE}
    )
    data_directory: Path | None = _declare(
        _DATA, None, "directory of the data sets; FLOBC_DATA_DIR sets it too", path(), name="data_dir", node=True
    )
    chunk_size: int = _declare(
        _RUN, 0, "numbers per chunk of a model or an update; 0: as suits the codec", maximum=2**32 - 1, is_rare=True
    )
    track: tuple[str, ...] = _declare(
        _MACHINE,
        (),
        "send the metrics to tensorboard, mlflow or wandb, which must be installed; repeatable",
        choice("tensorboard", "mlflow", "wandb"),
        node=True,
        refused={"study": "a study's code can reach no tracker"},
    )
    workers: int = _declare(
        _MACHINE,
        0,
        "number of threads; 0: one per core, if there is enough memory, and one on a GPU",
        maximum=1_024,
        node=True,
        refused={"system": _PER_SERVICE},
    )
    sources: Mapping[str, str] = field(default_factory=dict, compare=False, repr=False)

    def __post_init__(self) -> None:
        validate_parameters(self)
        if self.dp_epsilon and not self.params.privacy.noise:
            raise ParameterError(
                "dp_epsilon",
                f"No privacy budget holds for a chain without noise, so --dp-epsilon {self.dp_epsilon:g} cannot apply; "
                "begin a new chain, and let its noise follow from the budget.",
            )


def describe_fault_tolerance(validators: int) -> str | None:
    """Return a warning if the chain tolerates no faulty validator, else None (CHAIN-5)."""
    if get_fault_tolerance(validators):
        return None
    subject = "1 validator tolerates" if validators == 1 else f"{validators} validators tolerate"
    return f"{subject} no failure: if a validator stops or lies, the chain stops. Use at least 4 to tolerate 1 failure."


def describe_site_scores(params: ChainParams, validators: int) -> str | None:
    """Return a note on what joint scoring cannot do if the validators are this few sites, else None (JOINT-7)."""
    if params.scoring.mode != "joint" or not validators or get_fault_tolerance(validators):
        return None
    if validators < 3:
        return "with fewer than 3 sites that validate, scores protect nobody, because a site can approve its own update"
    return (
        "with 3 sites that validate, an update needs a good score from a second one, so an honest site with unusual "
        "data can lose weight unless it is known to differ"
    )
