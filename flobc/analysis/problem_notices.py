"""Find what keeps happening in a chain's recent blocks and needs a person's attention, and say it in plain words.

**Theory of operation.** ``read_symptoms`` reduces a block to a few findings. ``find_notices`` looks at the findings of
the last ``WINDOW`` blocks, and gives a notice for each one that occurs in at least half of them. So a single bad round
causes no notice, and a notice ends by itself. Logs, metrics, commands, the Python result and the explorer all use this
module, so they say the same. Notices have no effect on the chain. Absent trainers are in no block, so ``absences.py``
finds their notices in the state.

**Source**: `flobc docs notices` has the thresholds and the measurements behind them.
"""

from __future__ import annotations

import json
import statistics
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal, get_args

from flobc.chain.block_checks import require_certified
from flobc.chain.offchain_metadata import Annotations
from flobc.protocol.blocks import EMPTY_BODY, FACTOR_ONE, Backstop, Block, Body, Decision, Reason
from flobc.protocol.identity import short_id
from flobc.protocol.messages import Fault, Treatment
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.light_client import LightClient
from flobc.protocol.trust import Standing, WeightParams, count_sizes, get_agreed_sizes

Kind = Literal["left_out", "small_share", "backstop", "validators_differ", "absent"]
KINDS: tuple[Kind, ...] = get_args(Kind)

WINDOW = 10
"""Number of newest blocks from which notices are computed."""
FEWEST_BLOCKS = 3
"""A finding becomes a notice only if so many blocks have it."""
MAX_SHOWN = 5
_SMALL_SHARE = 1 / 3
"""A share is small if it is below this part of the share that the trainer's examples would give."""
_CLEAR_HARM = -0.5
"""A score is disputed only if it is this far below 0, relative to the usual size. Small shards differ by chance."""

_LEFT_OUT = {
    "harm": "validators gave them, or its earlier ones, low scores. Check its labels and "
    "preprocessing. If these are right, its data may be of a kind that too few validators have; give "
    "validators some of it",
    "fault": "their payloads are faulty. Check that it runs the chain's release and task, and that its training does "
    "not diverge",
    "duplicate": "they are identical to other updates. Check that it trains on its own data",
    "too_long": "they are much longer than the others. Check the scale of its data, and that it runs the chain's task",
    "rule": "the aggregation rule drops updates that differ from the majority",
}
_SMALL = {
    "clipped": "they are much longer than the others and are shortened. This also happens to an honest site once the "
    "model fits the other sites' data. If it does not yet, check the scale of this site's data",
    "stale": "they arrive late and are discounted. Give it a faster machine or fewer training steps",
    "reweighted": "the aggregation rule lowers the weight of updates that differ from the majority",
    "equal": "this chain gives all trainers the same weight",
    "claim": "the chain limits how much the largest claims of examples count",
    "trust": "it is on probation, or validators' scores have lowered its trust. This also happens to an honest site "
    "once the model has converged, or if its kind of data is common among the trainers or rare among the validators",
}
_OTHER_RULE = "If its data only differs, change --aggregator with flobc ops reconfigure."
_PLAN_ADVICE = {
    "rule": _OTHER_RULE,
    "reweighted": _OTHER_RULE,
    "clipped": "If the site has far more examples, agree on them with --sizes in flobc ops reconfigure.",
    "equal": "To change that, choose --weight-by examples with flobc ops reconfigure.",
    "claim": "If the claim is true, agree on it with --sizes in flobc ops reconfigure.",
    "stopped": "Start it again, or remove it with flobc ops reconfigure.",
}
"""Advice to change the chain, by cause. A study gets none, because its sites consented to fixed settings."""
_ADVICE = {
    "harm": "Check the labels and preprocessing of {}, whose updates are left out as harmful.",
    "fault": "Check the release and the task of {}, whose updates are faulty.",
    "duplicate": "Check the data of {}, whose updates are copies of others.",
    "too_long": "Check the scale of the data of {}, whose updates are left out as too long.",
    "rule": "Check the data of {}, whose updates the aggregation rule leaves out.",
    "clipped": "Check the scale of the data of {}, whose updates are shortened.",
    "stale": "Find a faster machine for {}, whose updates arrive late.",
    "reweighted": "Check the data of {}, whose updates differ from the majority.",
    "equal": "Check that equal weights are fair to {}, with far more examples than others.",
    "claim": "Check the number of examples of {}, which counts only in part.",
    "trust": "Check the data of {}, whose updates get little weight.",
    "regression": "Stop the training or lower its learning rate, because full steps make the model worse.",
    "dispute": "Check the validation data of {}, whose scores differ from the others'.",
    "stopped": "Start {} again, because the training continues without their data.",
    "failed": "Read the log of {}, whose training failed.",
    "budget_spent": "Expect no more updates from {}, whose privacy budget is spent.",
    "deadline": "Check the machine and the connection of {}, whose updates missed a deadline.",
    "unknown": "Check the machine and the connection of {}, whose updates do not arrive.",
}
"""What to do about each cause, in one sentence that fits one party or several."""


@dataclass(frozen=True)
class BlockSymptoms:
    """The findings of one block.

    ``left_out`` and ``small``: the causes for trainers without a share, or with a small one. ``served``: the trainers
    with a usual share. ``opposed``: the trainers with a negative score. ``disputes``: pairs of a validator and a
    trainer whose update most other validators find harmful. ``is_scored``: whether validators assessed the block.
    """

    height: int
    is_scored: bool
    has_backstop: bool
    left_out: Mapping[bytes, str]
    small: Mapping[bytes, str]
    served: tuple[bytes, ...]
    opposed: tuple[bytes, ...]
    disputes: tuple[tuple[bytes, bytes], ...]


@dataclass(frozen=True)
class Notice:
    """Something that keeps happening. ``parties`` are the trainer or the validators that it is about.

    ``cause`` is one word for programs. ``sentences`` is the text for people, with ``{}`` for the parties' names. A
    second ``{}`` stands for the ``trainers`` about which validators differ.
    """

    kind: Kind
    cause: str
    parties: tuple[bytes, ...]
    sentences: str
    trainers: tuple[bytes, ...] = ()

    def list_names(self, annotations: Annotations) -> list[str]:
        """Return the parties' names. A party without a name is named by its role and key."""
        role = "validator" if self.kind == "validators_differ" else "trainer"
        return [annotations.names.get(key, f"{role} {short_id(key)}") for key in self.parties]

    def describe(self, annotations: Annotations) -> str:
        """Return the text for people, with the evidence."""
        trainers = _join_names(map(annotations.get_name, self.trainers))
        text = self.sentences.format(", ".join(self.list_names(annotations)), trainers)
        return (
            f"{text} {_PLAN_ADVICE[self.cause]}" if annotations.study is None and self.cause in _PLAN_ADVICE else text
        )


def _join_names(names: Iterable[str]) -> str:
    listed = sorted(names)
    if len(listed) > MAX_SHOWN:
        listed[MAX_SHOWN:] = [f"{len(listed) - MAX_SHOWN} more"]
    return " and ".join(filter(None, (", ".join(listed[:-1]), *listed[-1:])))


@dataclass(frozen=True)
class Advice:
    """One ``sentence`` that says what to do about all notices with a ``cause``. Their texts are the ``evidence``."""

    cause: str
    sentence: str
    evidence: Sequence[str]


def list_advice(notices: Sequence[Notice], annotations: Annotations) -> list[Advice]:
    """Return what to do about each cause of these notices."""
    advice = []
    for cause in dict.fromkeys(notice.cause for notice in notices):
        group = [notice for notice in notices if notice.cause == cause]
        names = _join_names(name for notice in group for name in notice.list_names(annotations))
        advice.append(Advice(cause, _ADVICE[cause].format(names), list_sentences(group, annotations)))
    return advice


def read_symptoms(params: ChainParams, block: Block) -> BlockSymptoms:
    """Return the findings of a certified block."""
    body = block.body
    shares = {item.trainer: item.share for item in body.decisions if item.share}
    left_out = {
        item.trainer: cause
        for item in body.decisions
        if item.trainer not in shares and (cause := _explain_exclusion(item)) is not None
    }
    small = _find_small_shares(params.weights, block) if shares else {}
    served = tuple(key for key in shares if key not in small)
    has_backstop = block.header.backstop > Backstop.PLAIN_STEP  # a plain step is what FedAvg would take
    opposed = tuple(item.trainer for item in body.decisions if item.is_scored and item.score < 0)
    is_scored = bool(body.passes)
    disputes = _find_disputes(body) if is_scored else ()
    return BlockSymptoms(block.height, is_scored, has_backstop, left_out, small, served, opposed, disputes)


def encode_symptoms(signs: BlockSymptoms) -> str:
    """Return the findings as JSON text, for a cache."""
    causes = [
        {key.hex(): cause for key, cause in causes_by_key.items()} for causes_by_key in (signs.left_out, signs.small)
    ]
    keys = [[key.hex() for key in group] for group in (signs.served, signs.opposed, *signs.disputes)]
    return json.dumps([signs.height, signs.is_scored, signs.has_backstop, causes, keys])


def decode_symptoms(text: str) -> BlockSymptoms:
    """Return the findings that ``encode_symptoms`` wrote."""
    height, is_scored, has_backstop, causes, keys = json.loads(text)
    left_out, small = ({bytes.fromhex(key): cause for key, cause in causes_by_key.items()} for causes_by_key in causes)
    served, opposed, *pairs = (tuple(map(bytes.fromhex, group)) for group in keys)
    disputes = tuple((validator, trainer) for validator, trainer in pairs)
    return BlockSymptoms(height, is_scored, has_backstop, left_out, small, served, opposed, disputes)


def _explain_exclusion(item: Decision) -> str | None:
    """Return why an update has no share, or None if the cause is not with its trainer."""
    if item.reason in (Reason.LOW_SCORE, Reason.LOW_TRUST):
        return "harm"
    if item.reason is Reason.FAULT:
        return "too_long" if item.fault is Fault.NORM_BOUND else "fault"
    if item.reason is Reason.DUPLICATE:
        return "duplicate"
    return {Treatment.TOO_LONG: "too_long", Treatment.LEFT_OUT: "rule"}.get(item.treatment)


def _find_small_shares(params: WeightParams, block: Block) -> dict[bytes, str]:
    """Return the cause for each trainer that has far less of the aggregate than of the used updates' examples."""
    pairs = zip(block.body.decisions, block.body.headers, strict=True)
    agreed = get_agreed_sizes(params)
    scored = [
        (item, agreed.get(item.trainer) or max(1, header.num_examples)) for item, header in pairs if item.is_scored
    ]
    used = [(item, claim) for item, claim in scored if item.share]
    standings = {item.update: Standing(1, claim, agreed.get(item.trainer, 0)) for item, claim in scored}
    counted = count_sizes(params, [standings[item.update] for item, _ in used], list(standings.values()))
    examples = sum(claim for _, claim in used)
    masses = sum(counted)
    shares = sum(item.share for item, _ in used)
    weights = sum(item.weight for item, _ in used)
    longest = max(1, *(item.clip for item, _ in used))
    notices = {}
    for (item, claim), mass in zip(used, counted, strict=True):
        if item.share * examples >= _SMALL_SHARE * claim * shares:
            continue
        factors = {
            "clipped": item.clip / longest,
            "stale": item.discount / FACTOR_ONE,
            "reweighted": item.share * FACTOR_ONE**2 / max(1, item.weight * item.discount * item.clip),
            "claim" if params.weight_by == "examples" else "equal": mass * examples / (masses * claim),
            "trust": item.weight * masses / max(1, weights * mass),
        }
        notices[item.trainer] = min(factors, key=factors.__getitem__)
    return notices


def _find_disputes(body: Body) -> tuple[tuple[bytes, bytes], ...]:
    """Return each validator that finds an update useful although most others find it harmful, with its trainer."""
    relative = {}
    for key, own in body.passes[-1].measurements.items():
        usual = statistics.median_high(map(abs, own.scores)) or 1
        relative[key] = [score / usual for score in own.scores]
    disputes = []
    for place, index in enumerate(body.scored):
        *lower, (highest, key) = sorted((own[place], key) for key, own in relative.items())
        if len(lower) > 1 and highest >= 1 and statistics.median_high(lower)[0] <= _CLEAR_HARM:
            disputes.append((key, body.decisions[index].trainer))
    return tuple(disputes)


def find_notices(params: ChainParams, recent: Sequence[BlockSymptoms]) -> list[Notice]:
    """Return the notices for the findings of the last blocks. Those about the whole chain come first."""
    scored = [signs for signs in recent if signs.is_scored]
    notices = []
    stopped = sum(signs.has_backstop for signs in scored)
    if _is_repeated(stopped, len(scored)):
        sentences = (
            f"The backstop shortened or cancelled the step in {stopped} of the last {len(scored)} rounds, because a "
            "quorum of validators found that a longer step raises their loss. Unless another notice names trainers, "
            "this concerns all of them: the model has converged, or --learning-rate is too high. If neither is so, "
            "some trainers may be hiding harm from the scores."
        )
        notices.append(Notice("backstop", "regression", (), sentences))
    counts = Counter(pair for signs in scored for pair in signs.disputes)
    disputes = [pair for pair in counts if _is_repeated(counts[pair], len(scored))]
    if disputes:
        validators, trainers = (tuple(sorted(set(keys))) for keys in zip(*disputes, strict=True))
        sentences = (
            f"Validators differ: in at least half of the last {len(scored)} rounds, {{}} found updates useful "
            "that most other validators found harmful (trainers: {}). Honest "
            "validators do this if their data differs, or by chance once the model has converged. The votes cannot "
            "tell different data from a lie. Updates that only one validator finds useful may undo more of the "
            f"others' progress as the loss falls, up to about {params.scoring.lone_validator_ppm / PPM:.0%} of it "
            "(--lone-validator)."
        )
        notices.append(Notice("validators_differ", "dispute", validators, sentences, trainers))
    return notices + _find_trainer_notices(recent)


def _find_trainer_notices(recent: Sequence[BlockSymptoms]) -> list[Notice]:
    rounds = Counter(key for signs in recent for key in (*signs.left_out, *signs.small, *signs.served))
    notices = []
    for key in sorted({key for signs in recent for key in (*signs.left_out, *signs.small)}):
        out = Counter(signs.left_out[key] for signs in recent if key in signs.left_out)
        small = Counter(signs.small[key] for signs in recent if key in signs.small)
        if not _is_repeated(out.total() + small.total(), rounds[key]):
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


def _is_repeated(count: int, blocks: int) -> bool:
    return count >= FEWEST_BLOCKS and 2 * count >= blocks


class NoticeWatch:
    """Keeps the findings of the last ``WINDOW`` blocks that it was given. ``height`` is that of the newest one.

    ``params`` are those of the first block that is added.
    """

    def __init__(self, params: ChainParams, blocks: Iterable[Block] = ()) -> None:
        self._params = params
        self._recent: deque[BlockSymptoms] = deque(maxlen=WINDOW)
        self.height = 0
        for block in blocks:
            self.add(block)

    def add(self, block: Block) -> None:
        """Add the next certified block."""
        self._recent.append(read_symptoms(self._params, block))
        if block.header.next_configuration is not None:
            self._params = block.header.next_configuration.params
        self.height = block.height

    def catch_up(self, client: LightClient, get_block: Callable[[int], Block | None], height: int) -> None:
        """Read, verify and add the blocks that are missing in the window that ends at ``height``.

        Pruned blocks are skipped. **Raises** VerificationError, and the errors of ``get_block``.
        """
        for wanted in range(max(self.height, height - WINDOW) + 1, height + 1):
            block = get_block(wanted)
            if block is not None and (block.body != EMPTY_BODY or not block.header.num_decisions):
                require_certified(client, block, wanted)
                self._params = client.get_configuration(wanted).params
                self.add(block)

    def list_notices(self) -> list[Notice]:
        """Return the notices that hold now."""
        return find_notices(self._params, [signs for signs in self._recent if signs.height > self.height - WINDOW])


def read_notices(client: LightClient, get_block: Callable[[int], Block | None], height: int) -> list[Notice]:
    """Return the notices that hold after the block at ``height``. **Raises** like ``NoticeWatch.catch_up``."""
    watch = NoticeWatch(client.genesis.params)
    watch.catch_up(client, get_block, height)
    return watch.list_notices()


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
