"""The settings of a run, and the presets, which are named sets of defaults."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, Literal, get_args

from flobc.config.value_types import ValueType, choice, path, text
from flobc.did_you_mean import suggest
from flobc.errors import UsageError
from flobc.protocol.parameter_fields import PPM, convert_parameters, declare, validate_parameters
from flobc.protocol.params import (
    AUTO,
    COORDINATE_RULES,
    PICO,
    AggregationParams,
    ChainParams,
    OptimizerParams,
    ScoringParams,
)
from flobc.protocol.sync_schemes import UNBOUNDED_STALENESS, SyncParams
from flobc.protocol.trust import TrustParams, WeightParams
from flobc.task_api.train_settings import TrainSettings

Clock = Literal["virtual", "wall"]
Device = Literal["auto", "cpu", "cuda"]
TaskNoise = Literal["secret", "seeded"]
Monitor = Literal["loss", "accuracy"]


def _check_scheme(given: str) -> None:
    from flobc.data.partitioning import parse_scheme  # noqa: PLC0415 - loads numpy, needed only if a scheme is given

    parse_scheme(given)


def _check_attack(given: str) -> None:
    from flobc.attacks.registry import parse_attack  # noqa: PLC0415 - as above

    parse_attack(given)


def _check_preset(given: str) -> None:
    get_preset(given)


def _set(
    group: str,
    default: Any,
    description: str,
    kind: ValueType | None = None,
    *,
    node: bool = False,
    run_only: str = "",
    **declared: Any,
) -> Any:
    """Return a declared field with the extra metadata that ``flobc.config.parameters.Parameter`` reads."""
    notes = {"group": group, "kind": kind, "node": node, "run_only": run_only}
    return declare(default, description, notes=notes, **declared)


_RUN = "federation"
_DATA = "data"
_MACHINE = "machine"
_ENDLESS = "services run until flobc down"
_OWN = "each service is configured on its machine"


@dataclass(frozen=True)
class RunSettings:
    """Settings of ``flobc run``, which runs every trainer, validator and ledger of a chain in one process.

    ``training`` overrides fields of the task's own ``TrainSettings``.
    """

    preset: str = _set(
        "preset",
        "default",
        "set of defaults to start from; a Flower app starts from flower",
        text("a preset", _check_preset, metavar="NAME"),
    )
    task: str = _set(
        _RUN,
        "digits",
        "a shipped task (flobc list tasks), or your own as mine.py or package.module:object",
        text("a task", metavar="TASK"),
    )
    trainers: int = _set(
        _RUN, 6, "number of trainers, each with its own shard of the data", minimum=1, maximum=1_000_000
    )
    validators: int = _set(_RUN, 4, "number of validators; 4 tolerate one faulty validator", minimum=1, maximum=10_000)
    rounds: int = _set(
        _RUN,
        10,
        "number of blocks after which the run ends",
        minimum=1,
        node=True,
        run_only="flobc up sets when services stop training",
    )
    patience: int = _set(
        _RUN,
        0,
        "end the run when the validators' median has not improved for this many rounds; 0: never",
        node=True,
        run_only=_ENDLESS,
    )
    monitor: Monitor = _set(
        _RUN, "loss", "the median that patience watches", choices=get_args(Monitor), node=True, run_only=_ENDLESS
    )
    seed: int = _set(_RUN, 0, "random seed; the same seed gives the same chain", maximum=2**63 - 1)
    task_noise: TaskNoise = _set(
        _RUN,
        "secret",
        "source of the random numbers that a task's own code draws in training; secret: others cannot compute them; "
        "seeded: they follow from the seed, so the run is repeatable, but its noise protects nothing",
        choices=get_args(TaskNoise),
        run_only="each trainer derives them from its secret key",
    )
    params: ChainParams = field(default_factory=ChainParams)
    dp_epsilon: float = _set(
        "chain: differential privacy",
        0.0,
        "privacy budget of each trainer; the noise is chosen so that the budget lasts for all rounds; 0: no budget",
        node=True,
    )
    partition: str = _set(
        _DATA,
        "iid",
        "how to split the training data: iid, shared (each trainer gets all), dirichlet:0.5, label:2, quantity:0.5 or "
        "groups (whole groups, see --partition-by)",
        text("a scheme", _check_scheme, metavar="SCHEME"),
    )
    validator_partition: str = _set(
        _DATA,
        "iid",
        "how to split the validation data among the validators, by the same schemes; groups: each holds whole sites",
        text("a scheme", _check_scheme, metavar="SCHEME"),
    )
    training: dict[str, Any] = field(default_factory=dict)
    attacks: tuple[str, ...] = _set(
        "attacks",
        (),
        "attack by a share of the trainers, NAME:key=value@SHARE, such as gaussian:std=0.05@0.3; repeatable",
        text("an attack such as sign_flip@0.3", _check_attack, metavar="SPEC"),
        name="attack",
        run_only="services simulate no attacks",
    )
    clock: Clock = _set(
        _MACHINE,
        "virtual",
        "virtual: simulated time, reproducible; wall: real time and real deadlines",
        choices=get_args(Clock),
        run_only="services use real time",
    )
    device: str = _set(_MACHINE, "cpu", "device that torch uses", choices=get_args(Device), node=True, run_only=_OWN)
    data_directory: Path | None = _set(
        _DATA, None, "directory of the data sets; FLOBC_DATA_DIR sets it too", path(), name="data_dir", node=True
    )
    chunk_size: int = _set(
        _DATA, 0, "numbers per chunk of a model or an update; 0: as suits the codec", minimum=0, maximum=2**32 - 1
    )
    track: tuple[str, ...] = _set(
        _MACHINE,
        (),
        "send the metrics to tensorboard, mlflow or wandb, which must be installed; repeatable",
        choice("tensorboard", "mlflow", "wandb"),
        node=True,
        run_only="Prometheus collects the metrics of services",
    )
    workers: int = _set(
        _MACHINE,
        0,
        "number of threads; 0: one per core, if there is enough memory",
        maximum=1_024,
        node=True,
        run_only=_OWN,
    )

    def __post_init__(self) -> None:
        convert_parameters(self)


def validate_settings(settings: RunSettings) -> None:
    """Check settings and chain parameters without loading a task or data. **Raises** UsageError."""
    validate_parameters(settings)


def build_train_settings(defaults: TrainSettings, overrides: dict[str, Any]) -> TrainSettings:
    """Return the task's settings with the user's overrides. **Raises** UsageError for a wrong name or value."""
    known = {item.name for item in dataclasses.fields(TrainSettings) if item.compare}
    unknown = sorted(set(overrides) - known)
    if unknown:
        raise UsageError(f"There is no training setting {unknown[0]!r}; choose among {', '.join(sorted(known))}.")
    merged = dict(overrides)
    for name, other in (("steps", "epochs"), ("epochs", "steps")):
        if name in overrides and other not in overrides:
            merged[other] = None
    return dataclasses.replace(defaults, **merged)


def end_schedule(settings: RunSettings) -> RunSettings:
    """Return the settings. If their learning-rate schedule has no end, it ends with the run."""
    training = settings.training
    if training.get("schedule", "constant") == "constant" or "schedule_rounds" in training:
        return settings
    return replace(settings, training={**training, "schedule_rounds": settings.rounds})


def encode_train_settings(settings: TrainSettings) -> str:
    """Return the settings as JSON, the form that the genesis holds."""
    values = {item.name: getattr(settings, item.name) for item in dataclasses.fields(settings) if item.compare}
    return json.dumps(values, sort_keys=True, separators=(",", ":"))


def describe_fault_tolerance(validators: int) -> str | None:
    """Return a warning if the chain tolerates no faulty validator, else None (CHAIN-5)."""
    from flobc.protocol.genesis import get_fault_tolerance  # noqa: PLC0415 - loads the library that signs

    if get_fault_tolerance(validators):
        return None
    subject = "1 validator tolerates" if validators == 1 else f"{validators} validators tolerate"
    return f"{subject} no failure: if a validator stops or lies, the chain stops. Use at least 4 to tolerate 1 failure."


DEFAULT_OPTIMIZERS = {
    "none": OptimizerParams(),
    "momentum": OptimizerParams("momentum", learning_rate=PICO, momentum=7 * PICO // 10),
    "nesterov": OptimizerParams("nesterov", learning_rate=555_556 * PICO // PPM, momentum=8 * PICO // 10),
    "adam": OptimizerParams("adam", learning_rate=PICO // 100),
    "yogi": OptimizerParams("yogi", learning_rate=PICO // 100),
}
"""Each server optimiser with its default hyperparameters.

The rate of ``adam`` and ``yogi`` is about the largest change of one parameter in a round. The rate of the others
multiplies the aggregate. So no single default fits both. The rate of ``nesterov`` is 1 / (1 + momentum). An update then
enters the next model with exactly the share that the block states, as it does with ``momentum``.
"""


DEFAULT_SCORING: dict[str, dict[str, Any]] = {
    "joint": {"accept_tolerance": 0, "norm_factor": 4 * PPM, "trust": "penalty"},
    "alone": {"accept_tolerance": 20_000, "norm_factor": 16 * PPM, "trust": "flobc_plus"},
    "none": {"accept_tolerance": 0, "norm_factor": 0, "trust": "none"},
}
"""The values of other parameters that fit each way of scoring. They apply when a user chooses another way.

Scoring alone rejects a long update instead of shortening it. So its limit is loose, or it would reject honest trainers
when a model suddenly begins to learn.
"""


COMPRESS_FROM = 500_000
"""From this number of trained parameters on, an update of ``int16`` has a megabyte, and ``auto`` compresses more."""


def settle_codec(params: ChainParams, trained: int, *, is_sgd: bool) -> ChainParams:
    """Return the params with a real codec in place of ``auto``, for a model with so many trained parameters.

    Rounds of small models wait for round trips, not for bytes, so they keep ``int16``. So do chains with differential
    privacy, whose updates are mostly noise. ``sparse`` needs the uneven updates of SGD (docs/adr/0028).

    >>> [settle_codec(build_default().params, trained, is_sgd=True).codec for trained in (50_000, 11_000_000)]
    ['int16', 'sparse']
    >>> settle_codec(build_default().params, 11_000_000, is_sgd=False).codec
    'sign'
    """
    if params.codec != AUTO:
        return params
    if trained < COMPRESS_FROM or params.privacy.noise or params.aggregation.rule in COORDINATE_RULES:
        return replace(params, codec="int16")
    return replace(params, codec="sparse" if is_sgd else "sign")


def build_default() -> RunSettings:
    """Return the default preset: six trainers and four validators, of which one may fail.

    Rounds are bulk synchronous. Updates are weighted by examples and judged together, and only harm lowers trust
    (docs/adr/0030). The server optimiser is Nesterov momentum (docs/adr/0031). The codec follows the task.
    """
    params = ChainParams(
        sync=SyncParams(scheme="bsp"),
        trust=TrustParams(policy="penalty"),
        weights=WeightParams(weight_by="examples", max_weight_ppm=PPM),
        scoring=ScoringParams(mode="joint", accept_tolerance=0),
        aggregation=AggregationParams(norm_factor_ppm=4 * PPM),
        optimizer=DEFAULT_OPTIMIZERS["nesterov"],
        codec=AUTO,
        payloads="encrypted",
    )
    return RunSettings(params=params)


def build_fedavg() -> RunSettings:
    """Return plain FedAvg, the baseline: the next model is the mean of all trainers' models, weighted by examples.

    No update is rejected for its score or its norm, and there is no trust. Updates are sent without loss.

    **Source**: McMahan and others, AISTATS 2017 (arXiv 1602.05629), algorithm 1, with all clients in each round.
    """
    params = ChainParams(
        sync=SyncParams(scheme="bsp"),
        trust=TrustParams(policy="none"),
        weights=WeightParams(weight_by="examples", claims_share_ppm=PPM, min_total_weight_ppm=0, max_weight_ppm=PPM),
        scoring=ScoringParams(mode="none", accept_tolerance=0),
        aggregation=AggregationParams(norm_factor_ppm=0),
        codec="float32",
        payloads="encrypted",
    )
    return RunSettings(params=params)


def build_flower() -> RunSettings:
    """Return the default for Flower apps: plain FedAvg, except that validators score updates and reject harmful ones.

    In a round without a rejection, the chain computes Flower's model. Trust and the backstop would change it even then
    (docs/adr/0036).
    """
    scoring = ScoringParams(mode="joint", accept_tolerance=0, max_regression_ppm=0)
    return RunSettings(params=replace(build_fedavg().params, scoring=scoring))


def build_paper() -> RunSettings:
    """Return the best configuration of the FLoBC paper: MNIST, seven trainers and three validators.

    As in the paper, every trainer holds the whole training set and takes a fresh random sample each round: 250 batches
    of 32, which is one pass over 8,000 digits. The paper drew 18,000 of 60,000 digits.

    Validators score whole updates. If all shards are alike, this kind of scoring detects noisy trainers best
    (docs/adr/0003).
    """
    return RunSettings(
        task="mnist",
        trainers=7,
        validators=3,
        rounds=30,
        params=ChainParams(
            sync=SyncParams(scheme="bsp"), scoring=ScoringParams(probe_shift=0, accept_tolerance=30_000)
        ),
        partition="shared",
        training={"steps": 250},
    )


def build_prototype() -> RunSettings:
    """Return the rules of the published prototype, to reproduce its experiments.

    Late updates count at full weight, however late they are. Weights are not renormalised. Updates are accepted with
    any score and any norm. Scores are accuracies. Each update changes its trainer's trust. Barriers occur only at the
    end of a round timeout.

    **Source**: FLoBC, arXiv 2112.11873, and its published code.
    """
    params = ChainParams(
        sync=SyncParams(
            scheme="bap",
            round_timeout_ms=60_000,
            majority_ratio_ppm=PPM,
            max_updates_per_round=3,
            max_staleness=UNBOUNDED_STALENESS,
            late_at_full_weight=True,
            barrier_only_at_timeout=True,
        ),
        trust=TrustParams(policy="flobc"),
        weights=WeightParams(min_total_weight_ppm=PPM, max_weight_ppm=PPM),
        scoring=ScoringParams(metric="accuracy", score_step=1, accept_tolerance=PPM, probe_shift=0),
        aggregation=AggregationParams(norm_factor_ppm=0),
        codec="float32",
    )
    return RunSettings(task="mnist", trainers=7, validators=3, rounds=15, params=params)


PRESETS: dict[str, Callable[[], RunSettings]] = {
    "default": build_default,
    "fedavg": build_fedavg,
    "flower": build_flower,
    "paper": build_paper,
    "prototype": build_prototype,
}


def get_preset(name: str) -> RunSettings:
    """Return a preset's settings. **Raises** UsageError for an unknown name."""
    if name not in PRESETS:
        raise UsageError(f"There is no preset {name!r}{suggest(name, PRESETS)} Use one of {', '.join(PRESETS)}.")
    return replace(PRESETS[name](), preset=name)
