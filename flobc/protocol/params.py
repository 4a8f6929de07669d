"""The consensus params of a chain.

``sync_schemes.py`` declares the params for rounds, and ``trust.py`` declares the params for trust.

To add a param, declare its field in one of these three modules and read it in the rule that needs it. The
declared defaults are those of the preset ``default``.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Literal

from flobc.protocol.encoding import U8, U32, U64, Key
from flobc.protocol.parameter_fields import CODECS, PPM, WITH_NOISE, CodecName, Condition, declare, unless, when
from flobc.protocol.plugin_rules import PinnedRule, parse_pinned
from flobc.protocol.sync_schemes import SyncParams
from flobc.protocol.trust import AgreedSize, TrustParams, WeightParams

RULES = (
    "weighted_mean",
    "median",
    "trimmed_mean",
    "krum",
    "multi_krum",
    "geometric_median",
    "centered_clipping",
    "norm_clip",
    "excess_filter",
)
COORDINATE_RULES = ("median", "trimmed_mean", "excess_filter")
"""The rules that compare the updates at each coordinate. They need dense updates (AGG-19)."""
AUTO: Any = "auto"
"""Stands for a codec in a run's settings until the model's size is known. No genesis contains it."""
OPTIMIZERS = ("none", "momentum", "nesterov", "adam", "yogi")
PICO = 10**12
MAX_TRAINERS = 50_000
"""Upper limit of ``max_trainers``. A ready takes 5 bytes for each trainer, and must fit into a log record (WIRE-11)."""
MAX_JOINT_TRAINERS = 25_000
"""Upper limit of ``max_trainers`` with joint scoring. An assessment takes 8 bytes for each trainer."""
MAX_AGREED_SIZES = 2_000
"""Largest number of agreed sizes. Each takes 40 bytes of a plan, which must fit into a log record (WIRE-11)."""
MAX_KNOWN_TO_DIFFER = 2_000
"""Largest number of trainers that are known to differ. Each takes 32 bytes of a plan, beside the agreed sizes."""
MIN_MASKED_UPDATES = 3
"""Fewest updates in a sum of secure aggregation. From a sum of two, each trainer would get the other's update."""
MAX_VALIDATORS = 1000
"""Largest number of validators. It limits the keys that an encrypted update contains (PRIV-2)."""
MAX_MASKING_TRAINERS = 64
"""Most trainers with secure aggregation. A validator's shares take 32 bytes for each pair, in one record (WIRE-11)."""
MAX_MASKING_VALIDATORS = 32
"""Most validators with secure aggregation. Each takes 32 bytes of every header in a batch of votes (WIRE-11)."""
SCORINGS = ("joint", "alone", "none")
MAX_PLUGIN_SCORE = 2_000 * PPM
"""Limit for the size of a plug-in's score, which must fit into 32 bits."""
_MAX_U32 = 2**32 - 1


@dataclass(frozen=True)
class ScoringParams:
    """How validators score updates, and which scores are accepted.

    - ``joint``: by how far a validator's own training of the round's model continues them (spec/JOINT.md).
    - ``alone``: each by itself against a fixed tolerance, as in the FLoBC paper (ROUND-6, ROUND-10). Validators
      multiply an update by 2^-``probe_shift`` before they score it.
    - ``none``: validators only check that payloads are well formed.
    - A plug-in: all together, by a user's function (JOINT-11).

    ``known_to_differ`` are the trainers whose trust joint scoring never lowers, in ascending order of key (TRUST-25).
    """

    mode: str = declare(
        "joint",
        "how updates are judged; joint: together, in the round's model; alone: each by itself, as in the "
        "paper; none: not at all",
        name="scoring",
        choices=SCORINGS,
        takes_plugin=True,
    )
    # The first rounds of a fine-tuning can lead over a loss that is 7 % higher, and short steps do not get past it.
    # With 1 %, attackers that kept one class from being learnt stalled the whole model.
    max_regression_ppm: U32 = declare(
        100_000,
        "how far a model's loss may lie above that of the last rounds, before the block takes a shorter step or none; "
        "1% by default with secure aggregation and sgd; without code, 2% for a table; "
        "0%: no limit, and the server optimiser never starts again",
        maximum=_MAX_U32,
        read_if=(Condition("scoring", ("joint",), otherwise=when("secure_aggregation", "true")),),
    )
    metric: Literal["loss", "accuracy"] = declare(
        "loss",
        "metric by which validators score updates",
        name="scoring.metric",
        choices=("loss", "accuracy"),
        read_if=(when("scoring", "alone"),),
    )
    score_step: U32 = declare(
        1_000,
        "step to which scores are rounded",
        minimum=1,
        maximum=PPM,
        unit="share",
        name="scoring.step",
        read_if=(when("scoring", "alone"),),
    )
    accept_tolerance: U32 = declare(
        0,
        "harm that an update may do without consequences, as a share of the loss; 100%: no update is rejected for its "
        "score",
        maximum=PPM,
        unit="share",
        name="scoring.tolerance",
        read_if=(when("scoring", "alone"), when("dp_noise_multiplier", "0")),
    )
    loss_floor: U32 = declare(
        1_000,
        "smallest loss by which a score is divided",
        minimum=1,
        maximum=_MAX_U32,
        unit="micro",
        name="scoring.loss_floor",
        read_if=(when("scoring", "alone"), when("scoring.metric", "loss")),
    )
    probe_shift: U8 = declare(
        2,
        "factor by which an update is multiplied before it is scored: 1, 0.5, 0.25 and so on",
        name="scoring.scale",
        maximum=30,
        unit="halvings",
        read_if=(when("scoring", "alone"),),
    )
    known_to_differ: tuple[Key, ...] = ()

    @property
    def is_plugin(self) -> bool:
        """Whether a user's function gives the scores."""
        return self.mode not in SCORINGS

    @property
    def max_score(self) -> int:
        """The largest size of a valid score, in 1e-6."""
        return MAX_PLUGIN_SCORE if self.is_plugin else PPM

    @property
    def has_phase(self) -> bool:
        """Whether validators score in a phase of its own, when a round has all its updates (JOINT-1)."""
        return self.mode == "joint" or self.is_plugin


@dataclass(frozen=True)
class AggregationParams:
    """Which rule computes the next model, and how the norms of updates are limited (AGG).

    The largest norm of an update is ``norm_factor_ppm`` (in 1e-6) times a median. If updates are scored alone, it is
    the median of the update's base block, and a longer update is rejected (ROUND-7). Otherwise it is the median of the
    update's own round, and a longer update is shortened (AGG-W10).
    """

    rule: str = declare(
        "weighted_mean", "rule that computes the next model", name="aggregator", choices=RULES, takes_plugin=True
    )
    byzantine_ppm: U32 = declare(
        300_000,
        "share of the updates that krum, multi_krum and excess_filter assume to be bad",
        name="aggregator.byzantine",
        maximum=PPM,
        read_if=(when("aggregator", "krum", "multi_krum", "excess_filter"),),
    )
    trim_ppm: U32 = declare(
        200_000,
        "share of the weight that trimmed_mean drops at the low end and again at the high end",
        name="aggregator.share",
        maximum=PPM // 2 - 1,
        read_if=(when("aggregator", "trimmed_mean"),),
    )
    krum_m: U32 = declare(
        0,
        "number of updates that multi_krum averages; 0: all except the assumed bad ones",
        maximum=_MAX_U32,
        name="aggregator.m",
        read_if=(when("aggregator", "multi_krum"),),
    )
    # With it, a third of the trainers of equal size cannot pull further than all others together.
    norm_factor_ppm: U32 = declare(
        2 * PPM,
        "largest norm of an update, relative to the median norm; 300% in the default no-code training; 0%: no limit",
        maximum=_MAX_U32,
    )
    norm_cap: U64 = declare(
        0,
        "largest norm of an update in the first round; 0: no limit",
        maximum=2**64 - 1,
        unit="norm",
        name="scoring.norm_cap",
        read_if=(when("scoring", "alone"),),
    )


@dataclass(frozen=True)
class OptimizerParams:
    """The server optimiser, which computes the next model from the round's aggregate (AGG-40..AGG-44).

    All numbers are in units of 1e-12.
    """

    name: str = declare(
        "nesterov",
        "server optimiser: momentum is FedAvgM, nesterov is DiLoCo's, adam is FedAdam, yogi is FedYogi",
        name="server_optimizer",
        choices=OPTIMIZERS,
    )
    # With the rate 1 / (1 + momentum), nesterov adds an update with exactly the share that the block states.
    learning_rate: U64 = declare(
        555_556 * PICO // PPM,
        "learning rate of the server optimiser; by default 1 with momentum, 0.01 with adam and yogi, and 1 / (1 + its "
        "default momentum) with nesterov",
        name="server_learning_rate",
        minimum=1,
        maximum=1_000 * PICO,
        unit="pico",
        read_if=(unless("server_optimizer", "none"),),
    )
    momentum: U64 = declare(
        8 * PICO // 10,
        "momentum of the server optimiser, or beta 1 of adam and yogi; by default 0.7 with momentum, 0.9 with adam and "
        "yogi, and 0.8 with nesterov, or 0.3 if trainers use adam or adamw",
        name="server_momentum",
        maximum=PICO - 1,
        unit="pico",
        read_if=(unless("server_optimizer", "none"),),
    )
    beta2: U64 = declare(
        99 * PICO // 100,
        "decay of the second moment of adam and yogi",
        name="server_optimizer.beta2",
        maximum=PICO - 1,
        unit="pico",
        read_if=(when("server_optimizer", "adam", "yogi"),),
    )
    tau: U64 = declare(
        PICO // 1_000,
        "what adam and yogi add to the root of the second moment before they divide by it",
        name="server_optimizer.tau",
        minimum=1,
        maximum=1_000 * PICO,
        unit="pico",
        read_if=(when("server_optimizer", "adam", "yogi"),),
    )
    formula: str = declare(
        "reddi",
        "variant of adam and yogi: reddi as in the paper, flower as in Flower, kingma with PyTorch's bias correction",
        name="server_optimizer.formula",
        choices=("reddi", "flower", "kingma"),
        read_if=(when("server_optimizer", "adam", "yogi"),),
    )


@dataclass(frozen=True)
class AdmissionParams:
    """Which trainers the chain admits (CHAIN-9).

    - ``allowlist``: only the genesis members, and trainers that a plan adds.
    - ``invite``: also trainers with an invitation from the operator.
    - ``open``: anyone.
    """

    mode: Literal["allowlist", "invite", "open"] = declare(
        "allowlist",
        "who may train besides the genesis members",
        name="admission",
        choices=("allowlist", "invite", "open"),
        is_rare=True,
    )
    operator: Key | None = None
    max_trainers: U32 = declare(
        10_000,
        "largest number of trainers",
        minimum=1,
        maximum=MAX_TRAINERS,
        is_rare=True,
    )
    max_joins_per_block: U32 = declare(
        100,
        "largest number of joins per block",
        name="max_joins",
        maximum=_MAX_U32,
        read_if=(unless("admission", "allowlist"),),
        is_rare=True,
    )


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
        read_if=(WITH_NOISE,),
    )
    delta: U64 = declare(
        10_000_000,
        "delta for which epsilon is stated; it should be far below 1 / number of examples",
        name="dp_delta",
        minimum=1,
        maximum=10**11,
        unit="pico",
        read_if=(WITH_NOISE,),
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
        AUTO,
        "how updates and steps are encoded; sign: two bits per coordinate; sparse: only the largest coordinates; "
        "auto: int16 for small models, sparse for large convolutional networks with SGD, and sign for others",
        choices=(AUTO, *CODECS),
    )
    density_shift: U8 = declare(
        4,
        "share of the coordinates in an update of the codec sparse: 0.5, 0.25 and so on; a step has twice as many",
        name="codec.density",
        minimum=1,
        maximum=8,
        unit="halvings",
        read_if=(when("codec", "sparse"),),
    )
    privacy: PrivacyParams = _group(PrivacyParams, "differential privacy")
    payloads: Literal["encrypted", "open"] = declare(
        "encrypted",
        "encrypt updates, so that only validators can read them",
        name="encryption",
        choices=("encrypted", "open"),
        unit="switch",
    )
    secure_aggregation: bool = declare(
        False, "mask updates, so that only their sum can be read; then no update is scored"
    )
    publish_loss: bool = declare(
        False,
        "let each update state its mean training loss, for a plug-in or the tracker of services; anyone can read it",
        is_rare=True,
    )


def list_plugin_rules(params: ChainParams) -> list[PinnedRule]:
    """Return those of a chain's rules that are not shipped."""
    sync = params.sync
    names = (sync.selection, sync.scheme, params.scoring.mode, params.aggregation.rule, params.trust.policy)
    return [rule for rule in map(parse_pinned, names) if rule is not None]


def set_sizes(params: ChainParams, sizes: Mapping[bytes, int]) -> ChainParams:
    """Return the params with exactly these agreed sizes, by trainer. A size of 0 stands for none (AGG-W9)."""
    agreed = tuple(AgreedSize(key, sizes[key]) for key in sorted(sizes) if sizes[key])
    return replace(params, weights=replace(params.weights, sizes=agreed))


def get_sizes(params: ChainParams) -> dict[bytes, int]:
    """Return the sizes that the params hold, by trainer, even if the chain does not weigh by them."""
    return {item.trainer: item.examples for item in params.weights.sizes}


def set_known_to_differ(params: ChainParams, trainers: Iterable[bytes]) -> ChainParams:
    """Return the params in which exactly these trainers are known to differ (TRUST-25)."""
    return replace(params, scoring=replace(params.scoring, known_to_differ=tuple(sorted(set(trainers)))))


def is_trust_by_evidence(params: ChainParams) -> bool:
    """Return whether trust follows the evidence of joint scoring. Only then does ``known_to_differ`` protect trust."""
    return params.scoring.mode == "joint" and params.trust.policy == "penalty"


def omit_agreements(params: ChainParams) -> ChainParams:
    """Return the params without what members agreed about single trainers: sizes, and which are known to differ."""
    return set_known_to_differ(set_sizes(params, {}), ())
