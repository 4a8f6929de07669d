"""The consensus params of a chain.

``sync_schemes.py`` declares the params for rounds, and ``trust.py`` declares the params for trust.

To add a param, declare its field in one of these three modules and read it in the rule that needs it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal

from flobc.protocol.encoding import U8, U16, U32, U64, Key
from flobc.protocol.parameter_fields import CODECS, PPM, CodecName, declare
from flobc.protocol.sync_schemes import SyncParams
from flobc.protocol.trust import TrustParams, WeightParams

RULES = (
    "weighted_mean",
    "median",
    "trimmed_mean",
    "krum",
    "multi_krum",
    "geometric_median",
    "centered_clipping",
    "norm_clip",
)
COORDINATE_RULES = ("median", "trimmed_mean")
"""The rules that choose among the updates for each coordinate. They need dense updates (AGG-19)."""
AUTO: Any = "auto"
"""Stands for a codec in a run's settings until the model's size is known. No genesis contains it."""
OPTIMIZERS = ("none", "momentum", "nesterov", "adam", "yogi")
PICO = 10**12
MAX_TRAINERS = 50_000
"""Upper limit of ``max_trainers``. A ready takes 5 bytes for each trainer, and must fit into a log record (WIRE-11)."""
MAX_JOINT_TRAINERS = 25_000
"""Upper limit of ``max_trainers`` with joint scoring. An assessment takes up to 9 bytes for each trainer."""
MAX_VOTES_PER_BATCH = 512
"""Upper limit of ``max_votes_per_batch``.

A batch of this size, with a header for every vote, takes about half of the largest log record (WIRE-11).
"""
_MAX_U32 = 2**32 - 1


@dataclass(frozen=True)
class ScoringParams:
    """How validators score updates, and which scores are accepted.

    - ``joint``: by what the round's model gains or loses through them (spec/JOINT.md). Only this mode uses
      ``lone_validator`` and ``max_regression_ppm``.
    - ``alone``: each by itself against a fixed tolerance, as in the FLoBC paper (ROUND-6, ROUND-10). Only this mode
      uses ``metric``, ``score_step``, ``loss_floor`` and ``probe_shift``. Validators multiply an update by
      2^-``probe_shift`` before they score it. With differential privacy, ``accept_tolerance`` has no effect (PRIV-18).
    - ``none``: validators only check that payloads are well formed.
    """

    mode: Literal["joint", "alone", "none"] = declare(
        "alone",
        "how updates are judged; joint: by what the round's model gains through them; alone: each by itself, as in the "
        "paper; none: not at all",
        name="scoring",
        choices=("joint", "alone", "none"),
    )
    lone_validator: Literal["protects", "outvoted"] = declare(
        "protects",
        "if only one validator finds an update useful; protects: it is kept unless it does great harm, which serves "
        "minorities but lets a lying validator slow the chain; outvoted: the other validators decide",
        choices=("protects", "outvoted"),
    )
    max_regression_ppm: U32 = declare(
        200_000,
        "how far a model's loss may lie above the best so far, as a share of the first loss, before the block takes a "
        "shorter step or none; also the share by which the server optimiser may raise the loss; 0%: no limit",
        maximum=_MAX_U32,
    )
    metric: Literal["loss", "accuracy"] = declare(
        "loss", "metric by which validators score updates", name="score_metric", choices=("loss", "accuracy")
    )
    score_step: U32 = declare(1_000, "step to which scores are rounded", minimum=1, maximum=PPM, unit="share")
    accept_tolerance: U32 = declare(
        20_000,
        "harm that an update may do without consequences, as a share of the loss; joint scoring adds the round's own "
        "sampling error to it; 100%: no update is rejected for its score",
        maximum=PPM,
        unit="share",
    )
    loss_floor: U32 = declare(
        1_000, "smallest loss by which a score is divided", minimum=1, maximum=_MAX_U32, unit="micro"
    )
    probe_shift: U8 = declare(
        2,
        "factor by which an update is multiplied before it is scored: 1, 0.5, 0.25 and so on",
        name="score_scale",
        maximum=30,
        unit="halvings",
    )


@dataclass(frozen=True)
class AggregationParams:
    """Which rule computes the next model, and how the norms of updates are limited (AGG).

    The largest norm of an update is ``norm_factor_ppm`` (in 1e-6) times a median. If updates are scored alone, it is
    the median of the update's base block, and a longer update is rejected (ROUND-7). Otherwise it is the median of the
    update's own round, and a longer update is shortened (JOINT-2). Only scoring alone uses ``norm_cap``.
    """

    rule: str = declare(
        "weighted_mean", "rule that computes the next model", name="aggregator", choices=RULES, takes_plugin=True
    )
    byzantine_ppm: U32 = declare(
        300_000, "share of the updates that krum and multi_krum assume to be bad", name="byzantine_share", maximum=PPM
    )
    trim_ppm: U32 = declare(
        200_000,
        "share of the weight that trimmed_mean drops at the low end and again at the high end",
        name="trim_share",
        maximum=PPM // 2 - 1,
    )
    krum_m: U32 = declare(
        0, "number of updates that multi_krum averages; 0: all except the assumed bad ones", maximum=_MAX_U32
    )
    norm_factor_ppm: U32 = declare(
        4 * PPM, "largest norm of an update, relative to the median norm; 0%: no limit", maximum=_MAX_U32
    )
    norm_cap: U64 = declare(
        0, "largest norm of an update in the first round; 0: no limit", maximum=2**64 - 1, unit="norm"
    )


@dataclass(frozen=True)
class OptimizerParams:
    """The server optimiser, which computes the next model from the round's aggregate (AGG-40..AGG-44).

    All numbers are in units of 1e-12. Only ``adam`` and ``yogi`` use ``beta2``, ``tau`` and ``formula``.
    """

    name: str = declare(
        "none",
        "server optimiser: momentum is FedAvgM, nesterov is DiLoCo's, adam is FedAdam, yogi is FedYogi",
        name="server_optimizer",
        choices=OPTIMIZERS,
    )
    learning_rate: U64 = declare(
        PICO,
        "learning rate of the server optimiser; 0.01 by default with adam and yogi",
        name="server_learning_rate",
        minimum=1,
        maximum=1_000 * PICO,
        unit="pico",
    )
    momentum: U64 = declare(
        9 * PICO // 10,
        "momentum of the server optimiser; beta 1 of adam and yogi",
        name="server_momentum",
        maximum=PICO - 1,
        unit="pico",
    )
    beta2: U64 = declare(
        99 * PICO // 100,
        "decay of the second moment of adam and yogi",
        name="server_beta2",
        maximum=PICO - 1,
        unit="pico",
    )
    tau: U64 = declare(
        PICO // 1_000,
        "what adam and yogi add to the root of the second moment before they divide by it",
        name="server_tau",
        minimum=1,
        maximum=1_000 * PICO,
        unit="pico",
    )
    formula: str = declare(
        "reddi",
        "variant of adam and yogi: reddi as in the paper, flower as in Flower, kingma with PyTorch's bias correction",
        name="server_formula",
        choices=("reddi", "flower", "kingma"),
    )


@dataclass(frozen=True)
class AdmissionParams:
    """Who may train (CHAIN-9).

    - ``allowlist``: only the genesis members, and trainers that a plan adds.
    - ``invite``: also trainers with an invitation from the operator.
    - ``open``: anyone.
    """

    mode: Literal["allowlist", "invite", "open"] = declare(
        "allowlist",
        "who may train besides the genesis members",
        name="admission",
        choices=("allowlist", "invite", "open"),
    )
    operator: Key | None = None
    max_trainers: U32 = declare(10_000, "largest number of trainers", minimum=1, maximum=MAX_TRAINERS)
    max_joins_per_block: U32 = declare(100, "largest number of joins per block", name="max_joins", maximum=_MAX_U32)


@dataclass(frozen=True)
class PrivacyParams:
    """How updates hide single examples (PRIV-12). The noise is 0 if they do not."""

    noise: U64 = declare(
        0,
        "standard deviation of the noise in an update, relative to dp_clip; 0: no differential privacy",
        name="dp_noise_multiplier",
        maximum=10**12,
        unit="micro",
    )
    clip: U64 = declare(
        1_000_000,
        "largest norm of one example's gradient; 3 for your own table",
        name="dp_clip",
        minimum=1,
        maximum=10**15,
        unit="micro",
    )
    delta: U64 = declare(
        10_000_000,
        "delta for which epsilon is stated; it should be far below 1 / number of examples",
        name="dp_delta",
        minimum=1,
        maximum=10**11,
        unit="pico",
    )


def _group(params: type, description: str) -> Any:
    return field(default_factory=params, metadata={"group": description})


@dataclass(frozen=True)
class ChainParams:
    """All consensus params of a chain."""

    sync: SyncParams = _group(SyncParams, "rounds")
    trust: TrustParams = _group(TrustParams, "trust")
    weights: WeightParams = _group(WeightParams, "weights of updates")
    scoring: ScoringParams = _group(ScoringParams, "scores")
    aggregation: AggregationParams = _group(AggregationParams, "aggregation")
    optimizer: OptimizerParams = _group(OptimizerParams, "server optimiser")
    admission: AdmissionParams = _group(AdmissionParams, "admission")
    codec: CodecName = declare(
        "int16",
        "how updates and steps are encoded; sign: one bit per coordinate; sparse: only the largest coordinates; auto: "
        "for large models sparse with SGD and sign with other optimizers, and otherwise int16",
        choices=(AUTO, *CODECS),
    )
    density_shift: U8 = declare(
        4,
        "share of the coordinates that the codec sparse sends: 0.5, 0.25 and so on",
        name="density",
        minimum=1,
        maximum=8,
        unit="halvings",
    )
    privacy: PrivacyParams = _group(PrivacyParams, "differential privacy")
    payloads: Literal["encrypted", "open"] = declare(
        "open",
        "encrypt updates, so that only validators can read them",
        name="encryption",
        choices=("encrypted", "open"),
        unit="switch",
    )
    max_votes_per_batch: U16 = declare(
        64, "largest number of votes in one record", minimum=1, maximum=MAX_VOTES_PER_BATCH, is_option=False
    )
