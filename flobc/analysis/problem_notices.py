"""Find what keeps happening in a chain's recent blocks and needs a person's attention, and say it in plain words.

**Theory of operation.** ``read_symptoms`` reduces a block to a few findings. ``find_notices`` looks at the findings of
the last ``WINDOW`` blocks, and gives a notice for each one that recurs, usually in half of them. So a single bad round
causes no notice, and a notice ends by itself. Logs, metrics, commands, the Python result and the explorer all use this
module, so they say the same. Notices have no effect on the chain. Absent trainers are in no block, so ``absences.py``
finds their notices in the state. If a chain has sites, the findings of ``site_table.py`` become notices too.

**Source**: `flobc docs notices` has the thresholds and the measurements behind them.
"""

from __future__ import annotations

import json
import re
import shlex
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field
from statistics import median_high, median_low
from typing import Any, Literal, get_args

from flobc.analysis import convergence
from flobc.analysis.convergence import Progress, has_converged, read_progress
from flobc.analysis.overfitting import Losses, read_losses
from flobc.analysis.site_table import (
    SMALL_SHARE,
    WINDOW,
    SiteTable,
    SiteTotals,
    has_body,
    is_repeated,
    read_block_measurements,
)
from flobc.chain.annotations import Annotations, SiteNodes
from flobc.protocol.blocks import FACTOR_ONE, Backstop, Block, Closing, Decision, Reason
from flobc.protocol.identity import short_id
from flobc.protocol.joint_scoring import read_loss
from flobc.protocol.messages import Fault, Treatment
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.light_client import LightClient, require_certified
from flobc.protocol.trust import Standing, WeightParams, count_sizes, get_agreed_sizes

Kind = Literal["left_out", "small_share", "large_claim", "slowed", "backstop", "no_progress", "site_data", "absent"]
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
_FITTED_LOSS = 0.25
"""Below this part at every validator, updates vanish, and the ratios of their lengths say nothing."""
_LONG_UPDATE = 1.6
"""Times the median length: above the honest updates of a fine-tuning, and below the usual bound of 2."""
_OPPOSED_ROUNDS = 4
"""In tuning, this named the attackers in 31 of 33 spoiled fine-tunings, and 5 in 27. No honest trainer reached it."""
_STEADY_ROUNDS = 3
"""Fewer losses show no convergence, so an attack in the last two rounds would not be told."""

_CHECK = "Check this site's codes, units and labels."
_SITE_DATA = {
    "misfit": f"The model does not fit the data of {{}}: its loss is far above that of the other sites. {_CHECK}",
    "misfit_and_lost_share": "The model does not fit the data of {}, and its updates get less than half of the share "
    f"that its size would give. {_CHECK}",
    "long_first_update": "The first update of {} was far longer than those of the other sites. Check the units of "
    "this site's inputs.",
}
_LEFT_OUT = {
    "harm": "validators gave them, or its earlier ones, low scores. Check its labels and "
    "preprocessing. If these are right, its data may be of a kind that too few validators have; give "
    "validators some of it",
    "fault": "their payloads are faulty. Check that it runs the chain's release and task, and that its training does "
    "not diverge",
    "duplicate": "they are identical to other updates. Two trainers have the same data, or one copies the other",
    "too_long": "they are much longer than the others. Check the scale of its data, and that it runs the chain's task",
    "rule": "the aggregation rule drops them, as the shipped ones do with updates that differ from the majority",
    "too_few": "fewer updates than the agreed minimum were usable, so the model took no step. Fix what keeps the "
    "other updates out, or train with more sites or a lower minimum",
}
_SMALL = {
    "clipped": "they are much longer than the others and are shortened. This also happens to an honest site once the "
    "model fits the other sites' data. If it does not yet, check the scale of this site's data",
    "stale": "they arrive late and are discounted. Give it a faster machine or fewer training steps",
    "reweighted": "the aggregation rule lowers their weight, as the shipped ones do with updates that differ from "
    "the majority",
    "equal": "this chain gives all trainers the same weight",
    "trust": "it is on probation, or validators' scores have lowered its trust. This also happens to an honest site "
    "once the model has converged, or if its kind of data is common among the trainers or rare among the validators",
}
_MASKED_STALLS = {
    "masked_steps": "the sum of the masked updates raised the loss, changed nothing or could not be unmasked. Unless "
    "the model has stopped improving, a trainer sends garbage or the learning rate is too high. With secure "
    "aggregation, the chain cannot tell which trainer it is.",
    "masking_keys": "a trainer or validator that the round needed had started again, with a new masking key. The "
    "validators' logs name such a trainer, and its own log says why it stops.",
}
_OTHER_RULE = "If its data only differs, change --aggregator with flobc ops reconfigure."
_PLAN_ADVICE = {
    "rule": _OTHER_RULE,
    "reweighted": _OTHER_RULE,
    "clipped": "If the site has far more examples, agree on them with --sizes in flobc ops reconfigure.",
    "equal": "To change that, choose --weight-by examples with flobc ops reconfigure.",
    "claim": "Give it with --sizes, in a new run or in flobc ops reconfigure.",
    "stopped": "Start it again, or remove it with flobc ops reconfigure.",
}
"""Advice to change the chain, by cause. A study gets none, because its sites consented to fixed settings."""


@dataclass(frozen=True)
class BlockSymptoms:
    """The findings of one block.

    ``left_out`` and ``small``: the causes for trainers without a share, or with a small one. ``served``: the trainers
    with a usual share. ``opposed``: the trainers with a negative score. ``is_scored``: whether validators assessed the
    block. ``has_backstop``: whether the step was shortened. ``large_claims``: the claimed numbers of examples that are
    far above what counts. ``losses``: those of the parent's model. ``masked_stall``: the cause for which a round with
    secure aggregation left the model as it was. ``has_learnt``: false if most validators measured that the parent's
    model is not clearly better than a constant answer. ``slowing``: the trainers that worked against the others while
    the model was poor, with the number of rounds as which this one counts.
    ``progress``: the input of ``has_converged``.
    """

    height: int
    is_scored: bool
    has_backstop: bool
    left_out: Mapping[bytes, str]
    small: Mapping[bytes, str]
    served: tuple[bytes, ...]
    opposed: tuple[bytes, ...]
    large_claims: Mapping[bytes, int] = field(default_factory=dict)
    losses: Losses | None = None
    masked_stall: str | None = None
    has_learnt: bool = True
    slowing: Mapping[bytes, int] = field(default_factory=dict)
    progress: Progress | None = None


@dataclass(frozen=True)
class Notice:
    """Something that keeps happening. ``parties`` are the trainers that it is about.

    ``cause`` is one word for programs. ``sentences`` is the text for people, with ``{}`` for the parties' names. A
    second ``{}`` stands for them as the value of an option.
    """

    kind: Kind
    cause: str
    parties: tuple[bytes, ...]
    sentences: str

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
        names = self.list_names(annotations)
        # Options take a site's label as the data spells it, or a trainer's number.
        labels = {site.trainer: site.name for site in annotations.sites}
        options = (labels.get(key, name) for key, name in zip(self.parties, names, strict=True))
        value = shlex.quote(",".join(re.sub(r"^trainer-(\d+)(#\d+)?$", r"\1", option) for option in options))
        text = self.sentences.format(", ".join(names), value)
        return (
            f"{text} {_PLAN_ADVICE[self.cause]}" if annotations.study is None and self.cause in _PLAN_ADVICE else text
        )


def read_symptoms(params: ChainParams, block: Block) -> BlockSymptoms:
    """Return the findings of a certified block."""
    body = block.body
    shares = {item.trainer: item.share for item in body.decisions if item.share}
    left_out = {
        item.trainer: cause
        for item in body.decisions
        if item.trainer not in shares and (cause := _explain_exclusion(item)) is not None
        if cause != "too_few" or block.header.closing is not Closing.KEYS  # that has its own notice
    }
    small = _find_small_shares(params.weights, block) if shares else {}
    served = tuple(key for key in shares if key not in small)
    # A plain step is what FedAvg would take.
    has_backstop = block.header.backstop > Backstop.PLAIN_STEP
    opposed = tuple(item.trainer for item in body.decisions if item.is_scored and item.score < 0)
    is_scored = bool(body.passes)
    large_claims = {
        item.trainer: size
        for item, size, counted in _list_sizes(params.weights, block)
        if params.weights.weight_by == "examples" and size > _LARGE_CLAIM * counted
    }
    return BlockSymptoms(
        block.height,
        is_scored,
        has_backstop,
        left_out,
        small,
        served,
        opposed,
        large_claims,
        read_losses(block),
        _explain_masked_stall(block),
        _has_learnt(block),
        {key: count for key, count in _find_slowing(block).items() if key not in params.scoring.known_to_differ},
        read_progress(block, [parent for parent, _ in _list_relative_losses(block)]),
    )


def _list_relative_losses(block: Block) -> list[tuple[float, float]]:
    """Return each validator's losses of the parent and of the last pass's model, where a constant answer has 1."""
    measured = block.body.passes[-1].measurements.values() if block.body.passes else ()
    return [
        (1 + (read_loss(own.parent) - constant) / abs(constant), 1 + (read_loss(own.model) - constant) / abs(constant))
        for own in measured
        if (constant := read_loss(own.constant))
    ]


def _find_slowing(block: Block) -> dict[bytes, int]:
    """Return the value of ``BlockSymptoms.slowing``. A long update counts twice, so that a late attack is told too."""
    losses = _list_relative_losses(block)
    scored = [(block.body.decisions[index], block.body.headers[index].norm) for index in block.body.scored]
    if not losses or not scored or median_high(item.score for item, _ in scored) <= 0:
        return {}
    loss = median_high(model for _, model in losses)
    is_slow = loss > _POOR_LOSS and median_low(parent - model for parent, model in losses) < _LEAST_PROGRESS
    long = _LONG_UPDATE * median_low(norm for _, norm in scored)
    return {
        item.trainer: 2 if norm > long else 1
        for item, norm in scored
        if item.score < 0 and (is_slow or (norm > long and loss > _FAIR_LOSS))
    }


def _explain_masked_stall(block: Block) -> str | None:
    body = block.body
    if block.header.closing is Closing.KEYS:
        return "masking_keys" if block.height > 1 else None
    if body.unmasking is None:
        return "masked_steps" if any(item.reason is Reason.NOT_UNMASKED for item in body.decisions) else None
    # False peaks can widen the ranges until all updates are rounded to 0.
    is_unchanged = all(own.model == own.parent for done in body.passes[-1:] for own in done.measurements.values())
    return "masked_steps" if is_unchanged or block.header.backstop is Backstop.NO_STEP else None


def _has_learnt(block: Block) -> bool:
    """Return whether at least half of the validators find the parent's model better than a constant answer."""
    measured = block.body.passes[-1].measurements.values() if block.body.passes else ()
    losses = [(read_loss(own.constant), read_loss(own.parent)) for own in measured]
    return 2 * sum(_is_clearly_below(loss, constant) for constant, loss in losses) >= len(losses)


def _is_clearly_below(loss: float, other: float) -> bool:
    return other - loss >= _LEAST_PROGRESS * abs(other)


def encode_symptoms(signs: BlockSymptoms) -> str:
    """Return the findings as JSON text, for a cache."""
    mappings = (signs.left_out, signs.small, signs.large_claims, signs.slowing)
    values = [{key.hex(): value for key, value in by_key.items()} for by_key in mappings]
    keys = [[key.hex() for key in group] for group in (signs.served, signs.opposed)]
    flags = [signs.is_scored, signs.has_backstop, signs.masked_stall, signs.has_learnt]
    return json.dumps([signs.height, *flags, values, keys, signs.losses, signs.progress])


def decode_symptoms(text: str) -> BlockSymptoms:
    """Return the findings that ``encode_symptoms`` wrote."""
    height, is_scored, has_backstop, masked_stall, has_learnt, values, keys, losses, progress = json.loads(text)
    left_out, small, large_claims, slowing = (
        {bytes.fromhex(key): value for key, value in by_key.items()} for by_key in values
    )
    served, opposed = (tuple(map(bytes.fromhex, group)) for group in keys)
    losses = losses and Losses(*losses)
    return BlockSymptoms(
        height,
        is_scored,
        has_backstop,
        left_out,
        small,
        served,
        opposed,
        large_claims,
        losses,
        masked_stall,
        has_learnt,
        slowing,
        progress and Progress(*progress),
    )


def _explain_exclusion(item: Decision) -> str | None:
    """Return why an update has no share, or None if that needs no notice about its trainer."""
    if item.reason in (Reason.LOW_SCORE, Reason.LOW_TRUST):
        return "harm"
    if item.reason is Reason.FAULT:
        return "too_long" if item.fault is Fault.NORM_BOUND else "fault"
    if item.reason in (Reason.DUPLICATE, Reason.TOO_FEW):
        return item.reason.name.lower()
    return {Treatment.TOO_LONG: "too_long", Treatment.LEFT_OUT: "rule"}.get(item.treatment)


def _list_sizes(params: WeightParams, block: Block) -> list[tuple[Decision, int, int]]:
    """Return each scored update with its agreed or claimed size, and the size that counts among them (AGG-W2)."""
    agreed = get_agreed_sizes(params)
    scored = [pair for pair in zip(block.body.decisions, block.body.headers, strict=True) if pair[0].is_scored]
    standings = [Standing(1, max(1, header.num_examples), agreed.get(item.trainer, 0)) for item, header in scored]
    counted = count_sizes(params, standings, standings)
    return [
        (item, standing.agreed or standing.num_examples, size)
        for (item, _), standing, size in zip(scored, standings, counted, strict=True)
    ]


def _find_small_shares(params: WeightParams, block: Block) -> dict[bytes, str]:
    """Return the cause for each trainer that has far less of the aggregate than of the used updates' examples."""
    used = [(item, size, mass) for item, size, mass in _list_sizes(params, block) if item.share]
    examples = sum(size for _, size, _ in used)
    masses = sum(mass for _, _, mass in used)
    shares = sum(item.share for item, _, _ in used)
    weights = sum(item.weight for item, _, _ in used)
    longest = max(1, *(item.clip for item, _, _ in used))
    is_fitted = max((parent for parent, _ in _list_relative_losses(block)), default=1) < _FITTED_LOSS
    notices = {}
    for item, size, mass in used:
        # What the limit on claims takes away has its own notice.
        expected = size / examples if params.weight_by == "equal" else min(size / examples, mass / masses)
        excused = item.clip / longest if is_fitted else 1
        if item.share >= SMALL_SHARE * expected * excused * shares:
            continue
        factors = {
            "clipped": 1 if is_fitted else item.clip / longest,
            "stale": item.discount / FACTOR_ONE,
            "reweighted": item.share * FACTOR_ONE**2 / max(1, item.weight * item.discount * item.clip),
            "equal": mass / masses / expected,
            "trust": item.weight * masses / max(1, weights * mass),
        }
        notices[item.trainer] = min(factors, key=factors.__getitem__)
    return notices


def find_notices(
    recent: Sequence[BlockSymptoms], table: SiteTable | None, *, is_converged: bool = False
) -> list[Notice]:
    """Return the notices for the findings of the last blocks. Those about the whole chain come first."""
    of_sites = list_site_notices(table)
    named = {key for notice in of_sites for key in notice.parties}
    # Honest sites lose weight once the model fits them. That needs no attention if it is so, or is expected.
    served = {
        bytes.fromhex(row.trainer)
        for row in (() if table is None else table.rows)
        if row.is_known_to_differ or (row.validation_loss is not None and row.finding is None)
    }
    explained = {"harm": named, "trust": named | served, "clipped": named | served}
    others = [item for item in _find_trainer_notices(recent) if item.parties[0] not in explained.get(item.cause, ())]
    of_chain = _find_masked_stalls(recent) or _find_backstop(recent) or _find_no_progress(recent)
    if is_converged:  # then it is normal that sums of masked updates do not lower the loss
        of_chain = [notice for notice in of_chain if notice.cause != "masked_steps"]
    return of_chain + of_sites + _find_slowed(recent, named) + others + _find_large_claims(recent)


def list_site_notices(table: SiteTable | None) -> list[Notice]:
    """Return what to check at the sites that stand out in a table, unless they are known to differ."""
    if table is None:
        return []
    notices = []
    for row in table.rows:
        if row.finding is not None and row.finding in _SITE_DATA and not row.is_known_to_differ:
            sentences = _SITE_DATA[row.finding]
            if table.can_mark and row.finding != "misfit":
                sentences += " If its data is right, train again with --known-to-differ {}."
            if len(table.rows) == 2:
                sentences += " With two sites, the mistake can also be at the other one, so check both."
            notices.append(Notice("site_data", row.finding, (bytes.fromhex(row.trainer),), sentences))
    return notices


def _find_masked_stalls(recent: Sequence[BlockSymptoms]) -> list[Notice]:
    """Unlike a short step, this needs a notice however much the model has learnt, because nothing else will end it."""
    causes = Counter(signs.masked_stall for signs in recent if signs.masked_stall)
    if not is_repeated(causes.total(), len(recent)):
        return []
    ((cause, _),) = causes.most_common(1)
    because = "because" if len(causes) == 1 else "mostly because"
    what = f"The model took no step in {causes.total()} of the last {len(recent)} rounds"
    return [Notice("backstop", cause, (), f"{what}, {because} {_MASKED_STALLS[cause]}")]


def _find_backstop(recent: Sequence[BlockSymptoms]) -> list[Notice]:
    scored = [signs for signs in recent if signs.is_scored]
    stopped = sum(signs.has_backstop and not signs.has_learnt for signs in scored)
    if not is_repeated(stopped, len(scored)):
        return []
    sentences = (
        f"The backstop shortened or cancelled the step in {stopped} of the last {len(scored)} rounds, and validators "
        "do not find the model clearly better than a constant answer. Check whether the learning rate is too high, and "
        "whether the inputs can predict the labels. Otherwise, some trainers may be hiding harm from the scores."
    )
    return [Notice("backstop", "regression", (), sentences)]


def _find_no_progress(recent: Sequence[BlockSymptoms]) -> list[Notice]:
    """This needs a whole window, because a healthy training can start with a few rounds in which nothing improves."""
    scored = [signs for signs in recent if signs.is_scored]
    losses = [signs.losses.median for signs in scored if signs.losses is not None]
    if len(recent) < WINDOW or not is_repeated(len(losses), WINDOW):
        return []
    if any(signs.has_learnt for signs in scored) or _is_clearly_below(losses[-1], losses[0]):
        return []
    sentences = (
        f"The model does not learn: in the last {WINDOW} rounds, the validators' loss went from {losses[0]:.4f} to "
        f"{losses[-1]:.4f}, and was never clearly below that of an untrained model. Check the learning rate, whether "
        "the inputs can predict the labels, and whether the model overfits. Otherwise, some trainers may be hiding "
        "harm from the scores."
    )
    return [Notice("no_progress", "high_loss", (), sentences)]


def _find_slowed(recent: Sequence[BlockSymptoms], explained: set[bytes]) -> list[Notice]:
    scored = [signs for signs in recent if signs.is_scored]
    advice = "The model may be unfinished, so train for more rounds."
    if not any(signs.has_learnt for signs in scored):
        advice += " But honest updates also cancel if the inputs cannot predict the labels."
    counts: Counter[bytes] = Counter()
    for signs in recent:
        counts.update(signs.slowing)
    # Attackers can make an honest update overshoot, so only the worst third is named.
    trainers = {key for signs in recent for key in (*signs.left_out, *signs.small, *signs.served, *signs.opposed)}
    worst = counts.most_common(len(trainers) // 3)
    return [
        Notice(
            "slowed",
            "opposed",
            (key,),
            f"The updates of {{}} worked against the others in {sum(key in signs.slowing for signs in recent)} of the "
            f"last {len(recent)} rounds, while the loss was still high. {advice} Check this trainer: the cause can be "
            "an attack, a mistake, or unusual data.",
        )
        for key, count in sorted(worst)
        if count >= _OPPOSED_ROUNDS and key not in explained and not _had_converged(scored, key)
    ]


def _had_converged(scored: Sequence[BlockSymptoms], trainer: bytes) -> bool:
    """Return whether the model has learnt, and has kept its loss since the first round that counts against a trainer.

    A weak predictor stays poor when it has converged. Its honest updates then cancel, and more rounds do not help.
    """
    rounds = len(scored) - next(place for place, signs in enumerate(scored) if trainer in signs.slowing)
    losses = [signs.losses.median for signs in scored[-max(rounds, _STEADY_ROUNDS) :] if signs.losses is not None]
    return scored[-1].has_learnt and not (losses and _is_clearly_below(min(losses), max(losses)))


def _count_rounds(recent: Sequence[BlockSymptoms]) -> Counter[bytes]:
    """Return in how many of these blocks each trainer's update was used or left out."""
    return Counter(key for signs in recent for key in (*signs.left_out, *signs.small, *signs.served))


def _find_large_claims(recent: Sequence[BlockSymptoms]) -> list[Notice]:
    rounds = _count_rounds(recent)
    counts = Counter(key for signs in recent for key in signs.large_claims)
    newest = {key: claim for signs in recent for key, claim in signs.large_claims.items()}
    return [
        Notice(
            "large_claim",
            "claim",
            (key,),
            f"The size that {{}} claims, {claim} examples, is far above what counts, because a size that is not agreed "
            "is limited. This also happens to an honest large trainer. Check its size, and agree on the true one.",
        )
        for key, claim in sorted(newest.items())
        if is_repeated(counts[key], rounds[key])
    ]


def _find_trainer_notices(recent: Sequence[BlockSymptoms]) -> list[Notice]:
    rounds = _count_rounds(recent)
    notices = []
    for key in sorted({key for signs in recent for key in (*signs.left_out, *signs.small)}):
        out = Counter(signs.left_out[key] for signs in recent if key in signs.left_out)
        small = Counter(signs.small[key] for signs in recent if key in signs.small)
        if not is_repeated(out.total() + small.total(), rounds[key]):
            continue
        kind: Kind = "left_out" if out.total() >= small.total() else "small_share"
        if kind == "left_out":
            ((cause, _),) = out.most_common(1)
            what = f"were left out in {out.total()}" + (f" and had a small share in {small.total()}" if small else "")
            why = _LEFT_OUT[cause]
        else:
            ((cause, _),) = small.most_common(1)
            what = f"had less than a third of the share that its examples would give in {out.total() + small.total()}"
            why = _SMALL[cause]
        sentences = f"The updates of {{}} {what} of its last {rounds[key]} rounds, because {why}."
        if cause in ("harm", "trust"):
            opposed = sum(key in signs.opposed for signs in recent)
            sentences += f" Its score was negative in {opposed} of these rounds."
        notices.append(Notice(kind, cause, (key,), sentences))
    return notices


class NoticeWatch:
    """Keeps the findings of the last blocks that it was given. ``height`` is that of the newest one.

    ``params`` are those of the first block that is added. With ``sites``, it also sums all blocks for their table.
    """

    def __init__(self, params: ChainParams, blocks: Iterable[Block] = (), sites: Sequence[SiteNodes] = ()) -> None:
        self._params = params
        self._sites = sites
        self._totals = SiteTotals()
        self._recent: deque[BlockSymptoms] = deque(maxlen=convergence.BLOCKS)
        self.height = 0
        for block in blocks:
            self.add(block)

    def add(self, block: Block) -> None:
        """Add the next certified block."""
        self._recent.append(read_symptoms(self._params, block))
        if self._sites:
            self._totals.add(read_block_measurements(block))
        if block.header.next_configuration is not None:
            self._params = block.header.next_configuration.params
        self.height = block.height

    def catch_up(self, client: LightClient, get_block: Callable[[int], Block | None], height: int) -> None:
        """Read, verify and add the missing blocks up to ``height``. Without sites, the window suffices.

        Pruned blocks are skipped. **Raises** VerificationError, and the errors of ``get_block``.
        """
        missing = range(self.height + 1, height + 1)
        for wanted in missing[-_MAX_READ:] if self._sites else missing[-convergence.BLOCKS :]:
            block = get_block(wanted)
            if block is not None and has_body(block):
                require_certified(client, block, wanted)
                self._params = client.get_configuration(wanted).params
                self.add(block)

    def build_table(self, metric: str = "metric") -> SiteTable | None:
        """Return the table of sites, or None if there is no site or no block. ``metric`` titles a column."""
        return self._totals.build_table(self._params, self._sites, metric)

    def list_notices(self) -> list[Notice]:
        """Return the notices that hold now."""
        recent = [signs for signs in self._recent if signs.height > self.height - WINDOW]
        return find_notices(recent, self.build_table(), is_converged=bool(self.find_convergence()))

    def find_convergence(self) -> bool | None:
        """Return whether the model has converged, or None if too few of the chain's last blocks were added."""
        recent = [signs.progress for signs in self._recent if signs.height > self.height - convergence.BLOCKS]
        return None if len(recent) < min(self.height, convergence.BLOCKS) else has_converged(recent)


def read_watch(
    client: LightClient, get_block: Callable[[int], Block | None], height: int, sites: Sequence[SiteNodes] = ()
) -> NoticeWatch:
    """Return the findings of the blocks up to ``height``. **Raises** like ``NoticeWatch.catch_up``."""
    watch = NoticeWatch(client.genesis.params, sites=sites)
    watch.catch_up(client, get_block, height)
    return watch


def list_site_warnings(table: SiteTable | None) -> list[str]:
    """Return the texts of ``list_site_notices``, which are shown below a table also after the chain has ended."""
    names = {bytes.fromhex(row.trainer): row.site for row in (() if table is None else table.rows)}
    return list_sentences(list_site_notices(table), Annotations(names))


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
