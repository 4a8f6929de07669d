"""Find what keeps happening in a chain's recent blocks and needs a person's attention, and say it in plain words.

Theory of operation: ``read_symptoms`` reduces a block to a few findings. ``find_notices`` looks at the findings of
the last ``WINDOW`` blocks, and gives a notice for each one that recurs, usually in half of them. So a single bad round
causes no notice, and a notice ends by itself. Logs, metrics, commands, the Python result and the explorer all use this
module, so they say the same. Notices have no effect on the chain. Absent trainers are in no block, so ``absences.py``
finds their notices in the state. ``lost_weight.py`` finds the trainers that get too little weight. If a chain has
sites, the findings of ``site_table.py`` become notices too.

`flobc docs notices` has the thresholds.
"""

import shlex
from collections import Counter, deque
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from statistics import median_high, median_low
from typing import Any, Literal, get_args

from flobc.analysis import convergence
from flobc.analysis.convergence import Progress, has_converged, read_progress
from flobc.analysis.lost_weight import (
    Cause,
    LostWeight,
    ShareHistory,
    UpdateShare,
    count_due_sizes,
    read_update_shares,
)
from flobc.analysis.overfitting import Losses, read_losses
from flobc.analysis.recent_rounds import WINDOW, is_repeated
from flobc.analysis.site_table import SiteTable, SiteTotals, has_body, read_block_measurements
from flobc.chain.annotations import Annotations, SiteNodes
from flobc.protocol.blocks import Backstop, Block, Closing, Reason
from flobc.protocol.identity import short_id
from flobc.protocol.joint_scoring import read_loss
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.light_client import LightClient, require_certified
from flobc.protocol.trust import WeightParams, get_agreed_sizes

Kind = Literal["lost_weight", "large_claim", "slowed", "backstop", "no_progress", "site_data", "absent"]
KINDS: tuple[Kind, ...] = get_args(Kind)

MAX_SHOWN = 5
_MAX_READ = 1000
"""Blocks that are read at once for the table of sites, so that a command answers soon on a chain without an end."""
_LEAST_PROGRESS = 0.05
"""A loss is clearly below another from this part on. Weak predictors beat a constant answer by a tenth."""
_LARGE_CLAIM = 2.5
"""Times the size that counts. With 2, 3 of 10 honest runs under dirichlet:0.5 with ten classes would get a notice.

With 3, a trainer with a third of the usual size could often claim ten times its examples unnoticed.
"""
_POOR_LOSS = 0.7
"""Above this part of a constant answer's loss, honest updates rarely have negative scores. Later they often do."""
_FAIR_LOSS = 0.5
"""Above this part, honest updates with a negative score are rarely long. Later the others' updates shrink."""
_LONG_UPDATE = 1.6
"""Times the median length: above the honest updates of a fine-tuning, and below the usual bound of 2."""
_OPPOSED_ROUNDS = 4
"""In tuning, this named the attackers in 31 of 33 spoiled fine-tunings, and 5 in 27. No honest trainer reached it."""
_STEADY_ROUNDS = 3
"""Fewer losses show no convergence, so an attack in the last two rounds would not be reported."""

_SITE_DATA_SENTENCES = {
    "misfit": "The model does not fit the data of {}: its loss is far above that of the other sites. Check this "
    "site's codes, units and labels.",
    "long_first_update": "The first update of {} was far longer than those of the other sites. Check the units of "
    "this site's inputs.",
}
_LOST_WEIGHT_ADVICE: dict[Cause, str] = {
    "low_trust": "Check its labels and preprocessing.",
    "low_score": "Check its labels and preprocessing.",
    "fault": "Check that it runs the chain's release and task, and that its training does not diverge.",
    "shortened": "Check the scale of its data.",
    "late": "Give it a faster machine or fewer training steps.",
    "rule": "Check its data.",
}
_STALLS = {
    "too_few": "fewer updates than the agreed minimum were usable. Fix what keeps the other updates out, or train "
    "with more trainers or a lower minimum.",
    "masked_steps": "the sum of the masked updates raised the loss, changed nothing or could not be unmasked. Unless "
    "the model has stopped improving, a trainer sends garbage or the learning rate is too high. With secure "
    "aggregation, the chain cannot tell which trainer it is.",
    "masking_keys": "a trainer or validator that the round needed had started again, with a new masking key. The "
    "validators' logs name such a trainer, and its own log says why it stops.",
}
_PLAN_ADVICE = {
    "rule": "If its data only differs, change --aggregator with flobc ops reconfigure.",
    "claim": "Give it with --sizes, in a new run or in flobc ops reconfigure.",
    "stopped": "Start it again, or remove it with flobc ops reconfigure.",
}
"""Advice to change the chain, by cause. A study gets none, because its sites consented to fixed settings."""


@dataclass(frozen=True)
class BlockSymptoms:
    """The findings of one block. Trainers are given by their public keys.

    Attributes:
        height: The block's height.
        is_scored: Whether validators assessed the block's updates.
        has_backstop: Whether the backstop shortened or cancelled the step.
        updates: The due and the real share of each trainer's update.
        large_claims: The claimed numbers of examples that are far above what counts.
        losses: The validators' losses of the parent's model, if the block states them.
        stall: The cause for which the round left the model as it was, as a key of ``_STALLS``.
        has_learnt: False if most validators found the parent's model not clearly better than a constant answer.
        slowing: The trainers that worked against the others while the model was poor, and how often this round counts.
        progress: The input of ``has_converged``.
    """

    height: int
    is_scored: bool
    has_backstop: bool
    updates: Mapping[bytes, UpdateShare]
    large_claims: Mapping[bytes, int] = field(default_factory=dict)
    losses: Losses | None = None
    stall: str | None = None
    has_learnt: bool = True
    slowing: Mapping[bytes, int] = field(default_factory=dict)
    progress: Progress | None = None


@dataclass(frozen=True)
class Notice:
    """Something that keeps happening, and needs a person's attention.

    Attributes:
        kind: Its group, by which metrics and alerts count it.
        cause: One word for programs.
        parties: The public keys of the trainers that it is about; none if it is about the whole chain.
        sentences: The text for people, with ``{}`` for the parties' names.
        known_to_differ: The trainers that the text proposes to name with ``--known-to-differ``.
        has_ended: Whether it is about earlier rounds. Then it still describes the model, but raises no alert.
    """

    kind: Kind
    cause: str
    parties: tuple[bytes, ...]
    sentences: str
    known_to_differ: tuple[bytes, ...] = ()
    has_ended: bool = False

    def list_names(self, annotations: Annotations) -> list[str]:
        """Return the parties' names. A site's label from the data follows in brackets, if it could not be the name."""
        labels = {site.trainer: site.name for site in annotations.sites}
        names = []
        for key in self.parties:
            name = annotations.names.get(key) or labels.get(key, f"trainer {short_id(key)}")
            names.append(name if labels.get(key, name) == name else f"{name} ({labels[key]})")
        return names

    def describe(self, annotations: Annotations) -> str:
        """Return the text for people, with the evidence."""
        text = self.sentences.format(", ".join(self.list_names(annotations)))
        if self.known_to_differ:
            return f"{text} {_propose_naming(self.known_to_differ, annotations)}"
        if annotations.study is None and self.cause in _PLAN_ADVICE:
            return f"{text} {_PLAN_ADVICE[self.cause]}"
        return text


def _propose_naming(trainers: Sequence[bytes], annotations: Annotations) -> str:
    """Return a sentence that says how to name these trainers as known to differ.

    A run or a study must be started again with the option. Any other chain can be reconfigured.
    """
    condition = "If you trust this trainer and its data is only unusual"
    names = {key: annotations.names.get(key, key.hex()) for key in trainers}

    if annotations.is_run or annotations.study is not None:
        # A run's option takes a site's label from the data, which may differ from its trainer's name.
        labels = {site.trainer: site.name for site in annotations.sites}
        value = shlex.quote(",".join(labels.get(key, name) for key, name in names.items()))
        return f"{condition}, start a new run or study with --known-to-differ {value}."

    value = shlex.quote(",".join(names.values()))
    return f"{condition}, name it with `flobc ops reconfigure propose PATH --known-to-differ {value} --out plan`."


def read_symptoms(params: ChainParams, block: Block) -> BlockSymptoms:
    """Return the findings of a certified block, under the params that were in force for it."""
    slowing = {key: count for key, count in _find_slowing(block).items() if key not in params.scoring.known_to_differ}
    parent_losses = [parent for parent, _ in _list_relative_losses(block)]

    return BlockSymptoms(
        height=block.height,
        is_scored=bool(block.body.passes),
        has_backstop=block.header.backstop > Backstop.PLAIN_STEP,  # a plain step is what FedAvg would take
        updates=read_update_shares(params.weights, block),
        large_claims=_read_large_claims(params.weights, block),
        losses=read_losses(block),
        stall=_classify_stall(block),
        has_learnt=_has_learnt(block),
        slowing=slowing,
        progress=read_progress(block, parent_losses),
    )


def _read_large_claims(params: WeightParams, block: Block) -> dict[bytes, int]:
    """Return each trainer's claimed number of examples, if that is far above the size with which it counts."""
    if params.weight_by != "examples":
        return {}

    agreed_sizes = get_agreed_sizes(params)
    counted_sizes = count_due_sizes(params, block.body)
    headers = block.body.headers
    claims = {header.trainer: header.num_examples for header in headers if header.trainer not in agreed_sizes}
    return {key: claim for key, claim in claims.items() if claim > _LARGE_CLAIM * counted_sizes[key]}


def _list_relative_losses(block: Block) -> list[tuple[float, float]]:
    """Return each validator's relative losses of the parent's model and of the model in the block's last scoring pass.

    A relative loss is ``1 + (loss - constant) / |constant|``, so a constant answer has 1. A validator that reports no
    loss of a constant answer is left out.
    """
    if not block.body.passes:
        return []

    losses = []
    for measurement in block.body.passes[-1].measurements.values():
        constant = read_loss(measurement.constant)
        if constant:
            parent = 1 + (read_loss(measurement.parent) - constant) / abs(constant)
            model = 1 + (read_loss(measurement.model) - constant) / abs(constant)
            losses.append((parent, model))
    return losses


def _find_slowing(block: Block) -> dict[bytes, int]:
    """Return the trainers whose updates worked against the majority while the model was still poor.

    Each trainer maps to how often this round counts against it: twice if its update was unusually long, so that an
    attack in the last rounds shows too, and otherwise once.
    """
    losses = _list_relative_losses(block)
    scored_updates = [(block.body.decisions[index], block.body.headers[index].norm) for index in block.body.scored]
    if not losses or not scored_updates:
        return {}
    has_helpful_majority = median_high(decision.score for decision, _ in scored_updates) > 0
    if not has_helpful_majority:
        return {}

    model_loss = median_high(model for _, model in losses)
    loss_fall = median_low(parent - model for parent, model in losses)
    is_slow = model_loss > _POOR_LOSS and loss_fall < _LEAST_PROGRESS
    long_norm = _LONG_UPDATE * median_low(norm for _, norm in scored_updates)

    slowing = {}
    for decision, norm in scored_updates:
        is_long = norm > long_norm
        if decision.score < 0 and (is_slow or (is_long and model_loss > _FAIR_LOSS)):
            slowing[decision.trainer] = 2 if is_long else 1
    return slowing


def _classify_stall(block: Block) -> str | None:
    """Return why a round left the model unchanged, as a key of ``_STALLS``.

    Return None if the round changed the model, if it is normal that it did not, or if ``_find_backstop`` reports it.
    """
    body = block.body

    # The round closed without a step, to record new masking keys. Every chain does that in its first block.
    if block.header.closing is Closing.KEYS:
        return "masking_keys" if block.height > 1 else None

    if any(decision.reason is Reason.TOO_FEW for decision in body.decisions):
        return "too_few"

    # No sum of masked updates was opened. That is a stall only if updates were waiting for it.
    if body.unmasking is None:
        has_unopened_updates = any(decision.reason is Reason.NOT_UNMASKED for decision in body.decisions)
        return "masked_steps" if has_unopened_updates else None

    # A sum was opened, but the backstop cancelled its step, or no validator measured any change of the loss. The latter
    # happens if trainers overstate their largest values: the masked numbers' range widens until updates round to 0.
    is_cancelled = block.header.backstop is Backstop.NO_STEP
    measurements = body.passes[-1].measurements.values() if body.passes else ()
    has_changed_loss = any(measurement.model != measurement.parent for measurement in measurements)
    return "masked_steps" if is_cancelled or not has_changed_loss else None


def _has_learnt(block: Block) -> bool:
    """Return whether at least half of the validators find the parent's model better than a constant answer."""
    measurements = block.body.passes[-1].measurements.values() if block.body.passes else ()
    losses = [(read_loss(measurement.constant), read_loss(measurement.parent)) for measurement in measurements]
    return 2 * sum(_is_clearly_below(loss, constant) for constant, loss in losses) >= len(losses)


def _is_clearly_below(loss: float, other: float) -> bool:
    return other - loss >= _LEAST_PROGRESS * abs(other)


def find_notices(
    recent: Sequence[BlockSymptoms],
    lost_weights: Iterable[LostWeight] = (),
    table: SiteTable | None = None,
    *,
    is_converged: bool = False,
) -> list[Notice]:
    """Return the notices for the findings of the last blocks. Those about the whole chain come first.

    Args:
        recent: The findings of at most ``WINDOW`` blocks, oldest first.
        lost_weights: The trainers that lost weight in these blocks.
        table: The table of sites, or None if the chain has no sites. It also knows of earlier losses of weight.
        is_converged: Whether the model has converged. Then it is normal that sums of masked updates are refused.
    """
    chain_notices = _find_stalls(recent) or _find_backstop(recent) or _find_no_progress(recent)
    if is_converged:
        chain_notices = [notice for notice in chain_notices if notice.cause != "masked_steps"]

    site_trainers = {row.trainer for row in table.rows} if table is not None else set()
    other_losses = [loss for loss in lost_weights if loss.trainer not in site_trainers]
    trainer_notices = list_site_notices(table) + [_build_lost_weight_notice(loss) for loss in other_losses]

    explained_trainers = {key for notice in trainer_notices for key in notice.parties}
    return chain_notices + trainer_notices + _find_slowed(recent, explained_trainers) + _find_large_claims(recent)


def _build_lost_weight_notice(loss: LostWeight) -> Notice:
    sentences = (
        f"The updates of {{}} got {loss.kept:.0%} of the weight that its size would give in the rounds {loss.first} to "
        f"{loss.last}, because {loss.explanation}. {_LOST_WEIGHT_ADVICE[loss.cause]}"
    )
    return Notice(
        kind="lost_weight",
        cause=loss.cause,
        parties=(bytes.fromhex(loss.trainer),),
        sentences=sentences,
        known_to_differ=tuple(map(bytes.fromhex, loss.known_to_differ)),
        has_ended=loss.has_ended,
    )


def list_site_notices(table: SiteTable | None) -> list[Notice]:
    """Return the notices about the sites that lost weight, or whose data stands out and is not known to differ."""
    if table is None:
        return []

    notices = [_build_lost_weight_notice(loss) for loss in table.lost_weights]
    for row in table.rows:
        if row.finding is not None and row.finding in _SITE_DATA_SENTENCES and not row.is_known_to_differ:
            sentences = _SITE_DATA_SENTENCES[row.finding]
            if len(table.rows) == 2:
                sentences += " With two sites, the mistake can also be at the other one, so check both."
            notices.append(Notice("site_data", row.finding, (bytes.fromhex(row.trainer),), sentences))
    return notices


def _find_stalls(recent: Sequence[BlockSymptoms]) -> list[Notice]:
    """Return a notice if most rounds take no step, for too few updates or because of secure aggregation.

    The notice is given even if the model has already learnt much, because such a stall does not end by itself.
    """
    causes = Counter(symptoms.stall for symptoms in recent if symptoms.stall)
    if not is_repeated(causes.total(), len(recent)):
        return []

    ((cause, _),) = causes.most_common(1)
    because = "because" if len(causes) == 1 else "mostly because"
    what = f"The model took no step in {causes.total()} of the last {len(recent)} rounds"
    return [Notice("backstop", cause, (), f"{what}, {because} {_STALLS[cause]}")]


def _find_backstop(recent: Sequence[BlockSymptoms]) -> list[Notice]:
    """Return a notice if the backstop keeps shortening the steps of a model that has learnt little."""
    scored_rounds = [symptoms for symptoms in recent if symptoms.is_scored]
    num_stops = sum(symptoms.has_backstop and not symptoms.has_learnt for symptoms in scored_rounds)
    if not is_repeated(num_stops, len(scored_rounds)):
        return []

    sentences = (
        f"The backstop shortened or cancelled the step in {num_stops} of the last {len(scored_rounds)} rounds, and "
        "validators do not find the model clearly better than a constant answer. Check whether the learning rate is "
        "too high, and whether the inputs can predict the labels. Otherwise, some trainers may be hiding harm from the "
        "scores."
    )
    return [Notice("backstop", "regression", (), sentences)]


def _find_no_progress(recent: Sequence[BlockSymptoms]) -> list[Notice]:
    """Return a notice if the model does not learn.

    This needs a whole window, because a healthy training can start with a few rounds in which nothing improves.
    """
    scored_rounds = [symptoms for symptoms in recent if symptoms.is_scored]
    losses = [symptoms.losses.median for symptoms in scored_rounds if symptoms.losses is not None]
    if len(recent) < WINDOW or not is_repeated(len(losses), WINDOW):
        return []
    if any(symptoms.has_learnt for symptoms in scored_rounds) or _is_clearly_below(losses[-1], losses[0]):
        return []

    sentences = (
        f"The model does not learn: in the last {WINDOW} rounds, the validators' loss went from {losses[0]:.4f} to "
        f"{losses[-1]:.4f}, and was never clearly below that of an untrained model. Check the learning rate, whether "
        "the inputs can predict the labels, and whether the model overfits. Otherwise, some trainers may be hiding "
        "harm from the scores."
    )
    return [Notice("no_progress", "high_loss", (), sentences)]


def _find_slowed(recent: Sequence[BlockSymptoms], explained: Container[bytes]) -> list[Notice]:
    """Return a notice for each trainer whose updates keep working against the others.

    Args:
        recent: The findings of the last blocks, oldest first.
        explained: The trainers that already have a notice about their data or weight, and get no second one.
    """
    scored_rounds = [symptoms for symptoms in recent if symptoms.is_scored]
    advice = "The model may be unfinished, so train for more rounds."
    if not any(symptoms.has_learnt for symptoms in scored_rounds):
        advice += " But honest updates also cancel if the inputs cannot predict the labels."

    counts: Counter[bytes] = Counter()
    trainers: set[bytes] = set()
    for symptoms in recent:
        counts.update(symptoms.slowing)
        trainers.update(symptoms.updates)

    # Attackers can make an honest update get a negative score too, so only the worst third of the trainers is named.
    notices = []
    for key, count in sorted(counts.most_common(len(trainers) // 3)):
        if count < _OPPOSED_ROUNDS or key in explained or _had_converged(scored_rounds, key):
            continue
        rounds = sum(key in symptoms.slowing for symptoms in recent)
        sentences = (
            f"The updates of {{}} worked against the others in {rounds} of the last {len(recent)} rounds, while the "
            f"loss was still high. {advice} Check this trainer: the cause can be an attack, a mistake, or unusual data."
        )
        notices.append(Notice("slowed", "opposed", (key,), sentences))
    return notices


def _had_converged(scored: Sequence[BlockSymptoms], trainer: bytes) -> bool:
    """Return whether the model has learnt, and has kept its loss since the first round that counts against a trainer.

    A weak predictor stays poor when it has converged. Its honest updates then cancel, and more rounds do not help.
    """
    first_slowing_index = next(place for place, symptoms in enumerate(scored) if trainer in symptoms.slowing)
    rounds = max(len(scored) - first_slowing_index, _STEADY_ROUNDS)
    losses = [symptoms.losses.median for symptoms in scored[-rounds:] if symptoms.losses is not None]
    has_changed = bool(losses) and _is_clearly_below(min(losses), max(losses))
    return scored[-1].has_learnt and not has_changed


def _find_large_claims(recent: Sequence[BlockSymptoms]) -> list[Notice]:
    """Return a notice for each trainer that keeps claiming far more examples than count."""
    rounds_with_update = Counter(key for symptoms in recent for key in symptoms.updates)
    rounds_with_claim = Counter(key for symptoms in recent for key in symptoms.large_claims)
    newest_claims = {key: claim for symptoms in recent for key, claim in symptoms.large_claims.items()}

    notices = []
    for key, claim in sorted(newest_claims.items()):
        if is_repeated(rounds_with_claim[key], rounds_with_update[key]):
            sentences = (
                f"The size that {{}} claims, {claim} examples, is far above what counts, because a size that is not "
                "agreed is limited. This also happens to an honest large trainer. Check its size, and agree on the "
                "true one."
            )
            notices.append(Notice("large_claim", "claim", (key,), sentences))
    return notices


class NoticeWatch:
    """Keeps the findings of the last blocks that it was given, and says which notices hold.

    Args:
        params: The params of the first block that is added. Later ones come from the blocks.
        blocks: Certified blocks to add at once, in order.
        sites: The chain's sites. If there are any, all blocks are also summed for their table.

    Attributes:
        height: The height of the newest block, or 0 before the first.
    """

    def __init__(self, params: ChainParams, blocks: Iterable[Block] = (), sites: Sequence[SiteNodes] = ()) -> None:
        self._params = params
        self._sites = sites
        self._totals = SiteTotals()
        self._history = ShareHistory()
        self._recent: deque[BlockSymptoms] = deque(maxlen=convergence.BLOCKS)
        self.height = 0
        for block in blocks:
            self.add(block)

    def add(self, block: Block) -> None:
        """Add the next certified block."""
        symptoms = read_symptoms(self._params, block)
        self._recent.append(symptoms)
        self._history.add(self._params, block.height, symptoms.updates)
        if self._sites:
            self._totals.add(self._params, read_block_measurements(block), symptoms.updates)

        if block.header.next_configuration is not None:
            self._params = block.header.next_configuration.params
        self.height = block.height

    def catch_up(self, client: LightClient, get_block: Callable[[int], Block | None], height: int) -> None:
        """Read, verify and add the blocks up to a height that were not added yet.

        Only the newest of them are read: enough to judge convergence, or up to ``_MAX_READ`` for the table of sites.

        Args:
            client: The light client that checks the certificates, and knows each block's params.
            get_block: A function from a height to its block, or None. Missing and pruned blocks are skipped.
            height: The last block to add.

        Raises:
            VerificationError: If a block is not certified. The errors of ``get_block`` pass through too.
        """
        missing_heights = range(self.height + 1, height + 1)
        max_blocks = _MAX_READ if self._sites else convergence.BLOCKS
        for block_height in missing_heights[-max_blocks:]:
            block = get_block(block_height)
            if block is not None and has_body(block):
                require_certified(client, block, block_height)
                self._params = client.get_configuration(block_height).params
                self.add(block)

    def build_table(self, metric: str = "metric") -> SiteTable | None:
        """Return the table of sites, or None if there is no site or no block. ``metric`` titles a column."""
        return self._totals.build_table(self._params, self._sites, metric)

    def list_notices(self) -> list[Notice]:
        """Return the notices that hold now."""
        recent = [symptoms for symptoms in self._recent if symptoms.height > self.height - WINDOW]
        lost_weights = self._history.find_losses(self._params).values()
        return find_notices(recent, lost_weights, self.build_table(), is_converged=bool(self.find_convergence()))

    def find_convergence(self) -> bool | None:
        """Return whether the model has converged, or None if too few of the chain's last blocks were added."""
        recent = [symptoms.progress for symptoms in self._recent if symptoms.height > self.height - convergence.BLOCKS]
        return None if len(recent) < min(self.height, convergence.BLOCKS) else has_converged(recent)


def read_watch(
    client: LightClient, get_block: Callable[[int], Block | None], height: int, sites: Sequence[SiteNodes] = ()
) -> NoticeWatch:
    """Return the findings of a chain's last blocks.

    Args:
        client: The light client that checks the certificates, and knows each block's params.
        get_block: A function from a height to its block, or None. Missing and pruned blocks are skipped.
        height: The last block to read.
        sites: The chain's sites, if their table is wanted.

    Raises:
        VerificationError: If a block is not certified. The errors of ``get_block`` pass through too.
    """
    watch = NoticeWatch(client.genesis.params, sites=sites)
    watch.catch_up(client, get_block, height)
    return watch


def list_site_warnings(table: SiteTable | None) -> list[str]:
    """Return the texts of ``list_site_notices``, which are shown below a table also after the chain has ended."""
    if table is None:
        return []
    names = {bytes.fromhex(row.trainer): row.site for row in table.rows}
    return list_sentences(list_site_notices(table), Annotations(names, is_run=True))


def list_sentences(notices: Sequence[Notice], annotations: Annotations) -> list[str]:
    """Return the texts of the first ``MAX_SHOWN`` notices, and a sentence that counts the rest.

    Notices of absent trainers come last and have their own limit, so that neither group hides the other.
    """
    sentences = []
    for is_absence in (False, True):
        group = [notice for notice in notices if (notice.kind == "absent") == is_absence]
        sentences += [notice.describe(annotations) for notice in group[:MAX_SHOWN]]
        if len(group) > MAX_SHOWN:
            sentences.append(f"Trainers with further notices of this kind: {len(group) - MAX_SHOWN}.")
    return sentences


def describe_notice(notice: Notice, annotations: Annotations) -> dict[str, object]:
    """Return a notice as JSON data."""
    keys = [key.hex() for key in notice.parties]
    return {"kind": notice.kind, "cause": notice.cause, "keys": keys, "message": notice.describe(annotations)}


def describe_site_table(table: SiteTable | None) -> dict[str, Any] | None:
    """Return the table of sites with its warnings as JSON data."""
    return None if table is None else {**asdict(table), "warnings": list_site_warnings(table)}
