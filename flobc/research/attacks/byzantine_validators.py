"""Dishonest validators. Each consists of an honest validator and a wrapper around its scorer or its log.

An attack is written ``NAME:key=value,key=value@SHARE``, for instance ``silent@0.25``. To add an attack, write a frozen
dataclass and enter it in ``VALIDATOR_ATTACKS``. The fields of the dataclass are the options of the attack.
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, replace
from typing import ClassVar

from flobc.config.run_parameters import ResolvedSettings
from flobc.node.chain_followers import Appender
from flobc.node.seeds import derive_bits
from flobc.ports.scheduler import Scheduler
from flobc.ports.scorer import Scorer
from flobc.preparation.genesis_builder import PreparedChain
from flobc.protocol.blocks import Header
from flobc.protocol.consensus.ballots import pack_votes, unpack_votes
from flobc.protocol.consensus.state import ChainState, ClosedRound
from flobc.protocol.identity import Identity
from flobc.protocol.joint_scoring import encode_loss
from flobc.protocol.messages import (
    Assessment,
    Ballot,
    Fault,
    Measurement,
    Ready,
    Record,
    RoundResult,
    Seal,
    UpdateHeader,
    Verdict,
    Vote,
    VoteBatch,
    decode_record,
    encode_record,
    sign,
)
from flobc.protocol.roles.duty_types import Assess, BaseEvaluation, EvaluateBase, ScoreUpdate
from flobc.research.attacks.search_space import SearchRange, SearchSpace


@dataclass(frozen=True)
class DishonestValidator:
    """Knowledge of an attacking validator: its number and key, the run's seed, and the other attackers.

    ``trainers`` and ``validators`` are the attackers' public keys. ``get_state`` returns the state at the end of the
    log.
    """

    index: int
    identity: Identity
    seed: int
    score_step: int
    trainers: frozenset[bytes]
    validators: frozenset[bytes]
    clock: Scheduler
    get_state: Callable[[], ChainState]

    @property
    def max_score(self) -> int:
        """The highest score that the chain accepts, in 1e-6. The lowest is its negative."""
        return self.get_state().params.scoring.max_score


@dataclass
class DelegatingScorer:
    """A scorer that passes every call to another scorer. Subclasses override ``score`` and ``assess``."""

    scorer: Scorer

    def __post_init__(self) -> None:
        self.max_jobs = self.scorer.max_jobs
        self.batch_size = self.scorer.batch_size

    def evaluate(self, duty: EvaluateBase) -> BaseEvaluation:
        """Return the true loss and metric of a certified model."""
        return self.scorer.evaluate(duty)

    def score(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        """Return honest votes on the updates."""
        return self.scorer.score(duties, elapsed_ms)

    def assess(self, duty: Assess) -> Measurement:
        """Return the true measurement."""
        return self.scorer.assess(duty)

    def read_boxes(self, headers: Sequence[UpdateHeader]) -> list[bytes]:
        """Return the true boxes."""
        return self.scorer.read_boxes(headers)

    def aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Aggregate the round honestly."""
        return self.scorer.aggregate(closed, parent)


class ValidatorAttack:
    """Base class of validators' attacks. Its methods change nothing; each attack overrides one or both of them."""

    search_space: ClassVar[SearchSpace] = {}
    """The values that ``search_attacks`` tries, by option, as for an ``Attack``."""

    def wrap_scorer(self, scorer: Scorer, who: DishonestValidator) -> Scorer:
        """Return the scorer that replaces the honest one."""
        return scorer

    def wrap_log(self, log: Appender, who: DishonestValidator) -> Appender:
        """Return a wrapper around ``log``. The validator writes its records to this wrapper."""
        return log


@dataclass(frozen=True)
class Silent(ValidatorAttack):
    """Publishes no records."""

    def wrap_log(self, log: Appender, who: DishonestValidator) -> Appender:
        """Return a log that drops every record."""
        return _NoLog()


@dataclass(frozen=True)
class Equivocating(ValidatorAttack):
    """Contradicts itself. After each vote, it publishes the opposite vote.

    After each ready or seal, it publishes a ready or seal for another block.
    """

    def wrap_log(self, log: Appender, who: DishonestValidator) -> Appender:
        """Return a log that appends a contradicting record after each record."""
        return _DoubleLog(log, who)


@dataclass(frozen=True)
class LazyCopy(ValidatorAttack):
    """Does not score updates.

    It waits ``wait_ms`` for other validators' votes on an update, and copies one of the votes.

    **Source**: the verifier's dilemma, Luu, Teutsch, Kulkarni and Saxena, CCS 2015.
    """

    wait_ms: float = 500.0

    def wrap_scorer(self, scorer: Scorer, who: DishonestValidator) -> Scorer:
        """Return a scorer that votes 0 without looking at the updates."""
        return _NoScorer(scorer)

    def wrap_log(self, log: Appender, who: DishonestValidator) -> Appender:
        """Return a log that delays this validator's votes, and replaces them by copies of other validators' votes."""
        return _CopyLog(log, who, round(self.wait_ms))


class _NoLog:
    """A log that drops every record."""

    def append(self, key: bytes, value: bytes) -> Future[None]:
        """Drop a record."""
        return Future()


@dataclass(frozen=True)
class _DoubleLog:
    log: Appender
    who: DishonestValidator

    def append(self, key: bytes, value: bytes) -> Future[None]:
        answer = self.log.append(key, value)
        other = _contradict(decode_record(value))
        if other is not None:
            self.log.append(key, encode_record(sign(other, self.who.identity)))
        return answer


def _reverse(ballot: Ballot) -> Ballot:
    return replace(ballot, verdicts=tuple(Verdict(-own.score, Fault.NONE, own.elapsed_ms) for own in ballot.verdicts))


def _contradict(record: Record) -> VoteBatch | Ready | Seal | None:
    if isinstance(record, VoteBatch):
        return replace(record, ballots=tuple(map(_reverse, record.ballots)))
    if isinstance(record, Ready | Seal):
        return replace(record, header=hashlib.sha256(record.header).digest())
    return None


class _NoScorer(DelegatingScorer):
    """Votes 0 on every update, and finds the loss 0 for every model."""

    def score(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        return [Vote(duty.update, 0, Fault.NONE, elapsed_ms) for duty in duties]

    def assess(self, duty: Assess) -> Measurement:
        zeros = (0,) * len(duty.scoring.body.scored)
        return Measurement(0, 0, zeros, zeros)


@dataclass(frozen=True)
class _CopyLog:
    log: Appender
    who: DishonestValidator
    wait_ms: int

    def append(self, key: bytes, value: bytes) -> Future[None]:
        record = decode_record(value)
        if not isinstance(record, VoteBatch | Assessment):
            return self.log.append(key, value)
        own = record
        answer = Future[None]()

        def send() -> None:
            copied = self._copy(own) if isinstance(own, VoteBatch) else self._copy_measurement(own)
            if copied is not None:
                self.log.append(key, encode_record(sign(copied, self.who.identity)))
            answer.set_result(None)  # the validator votes again later on updates without a vote

        self.who.clock.call_later(self.wait_ms, send)
        return answer

    def _copy_measurement(self, own: Assessment) -> Assessment | None:
        """Return the assessment with another validator's measurement."""
        scoring = self.who.get_state().scoring
        if scoring is None or (scoring.height, scoring.number) != (own.height, own.number):
            return None
        for key in sorted(set(scoring.current.measurements).difference(self.who.validators)):
            return replace(own, measurement=scoring.current.measurements[key])
        return None

    def _copy(self, batch: VoteBatch) -> VoteBatch | None:
        """Return the batch with copied votes. It needs no update headers, because the log already contains them."""
        state = self.who.get_state()
        pending = state.core.pending
        copies = (self._find_other(state, update, own) for update, own in unpack_votes(pending, batch))
        votes = [vote for vote in copies if vote is not None]
        return replace(batch, ballots=pack_votes(pending, (), votes), headers=()) if votes else None

    def _find_other(self, state: ChainState, update: bytes, own: Verdict) -> Vote | None:
        pending = state.core.pending.get(update)
        others = {} if pending is None else pending.votes
        for key in sorted(set(others).difference(self.who.validators)):
            return Vote(update, others[key].score, others[key].fault, own.elapsed_ms)
        return None


class FalseVotes(ValidatorAttack):
    """Base class of attacks that score honestly and then falsify the votes."""

    def wrap_scorer(self, scorer: Scorer, who: DishonestValidator) -> Scorer:
        """Return a scorer that falsifies the honest votes."""
        return _FalseScorer(scorer, self, who)

    def choose_score(self, header: UpdateHeader, who: DishonestValidator) -> int | None:
        """Return the false score of an update in 1e-6 units, or None to keep the true one."""
        raise NotImplementedError

    def falsify_model(self, measured: Measurement) -> Measurement:
        """Return the measurement with a false loss of the round's model, or unchanged."""
        return measured


class RandomScores(FalseVotes):
    """Votes with random scores and reports no faults."""

    def choose_score(self, header: UpdateHeader, who: DishonestValidator) -> int | None:
        """Return a random score."""
        steps = who.max_score // who.score_step
        bits = derive_bits(who.seed, "random score", who.index, header.update_id.hex())
        return (bits % (2 * steps + 1) - steps) * who.score_step


@dataclass(frozen=True)
class _PartialVotes(FalseVotes):
    """Base class of attacks that take sides. Their highest score is the share ``size`` of the highest valid one."""

    search_space: ClassVar[SearchSpace] = {"size": SearchRange(0.001, 1.0, log=True)}
    size: float = 1.0

    def _find_highest(self, who: DishonestValidator) -> int:
        return round(min(self.size, 1.0) * who.max_score) // who.score_step * who.score_step


class Inflation(_PartialVotes):
    """Gives attacking trainers the highest score for any update."""

    def choose_score(self, header: UpdateHeader, who: DishonestValidator) -> int | None:
        """Return the highest score if the trainer is an attacker."""
        return self._find_highest(who) if header.trainer in who.trainers else None


class Deflation(_PartialVotes):
    """Gives honest trainers the lowest score."""

    def choose_score(self, header: UpdateHeader, who: DishonestValidator) -> int | None:
        """Return the lowest score if the trainer is honest."""
        return None if header.trainer in who.trainers else -self._find_highest(who)


class Collusion(_PartialVotes):
    """Gives attacking trainers the highest score and honest ones the lowest, and finds every model perfect."""

    def choose_score(self, header: UpdateHeader, who: DishonestValidator) -> int | None:
        """Return the highest score for an attacker, and otherwise the lowest."""
        return self._find_highest(who) if header.trainer in who.trainers else -self._find_highest(who)

    def falsify_model(self, measured: Measurement) -> Measurement:
        """Return a measurement that never objects to the model."""
        return replace(measured, model=encode_loss(0))


@dataclass
class _FalseScorer(DelegatingScorer):
    attack: FalseVotes
    who: DishonestValidator

    def score(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        votes = super().score(duties, elapsed_ms)
        scores = [self.attack.choose_score(duty.header, self.who) for duty in duties]
        return [
            vote if vote is None or score is None else replace(vote, score=score, fault=Fault.NONE)
            for vote, score in zip(votes, scores, strict=True)
        ]

    def assess(self, duty: Assess) -> Measurement:
        measured = self.attack.falsify_model(super().assess(duty))
        body = duty.scoring.body
        lies = [self.attack.choose_score(body.headers[index], self.who) for index in body.scored]

        def falsify(true: Sequence[int]) -> tuple[int, ...]:
            return tuple(value if lie is None else lie for value, lie in zip(true, lies, strict=True))

        return replace(measured, scores=falsify(measured.scores), novelties=falsify(measured.novelties))


VALIDATOR_ATTACKS: dict[str, type[ValidatorAttack]] = {
    "silent": Silent,
    "random": RandomScores,
    "inflation": Inflation,
    "deflation": Deflation,
    "collusion": Collusion,
    "equivocating": Equivocating,
    "lazy_copy": LazyCopy,
}


def choose_accomplices(
    chosen: Mapping[int, ValidatorAttack],
    settings: ResolvedSettings,
    prepared: PreparedChain,
    trainers: Collection[int],
    clock: Scheduler,
    get_state: Callable[[], ChainState],
) -> dict[int, tuple[ValidatorAttack, DishonestValidator]]:
    """Return the attack and the knowledge of each dishonest validator, by the validator's number.

    ``trainers`` are the numbers of the attacking trainers.
    """
    friends = frozenset(prepared.trainers[index].public_key for index in trainers)
    fellows = frozenset(prepared.validators[index].public_key for index in chosen)
    step = max(1, settings.params.scoring.score_step)
    return {
        index: (
            attack,
            DishonestValidator(
                index, prepared.validators[index], settings.seed, step, friends, fellows, clock, get_state
            ),
        )
        for index, attack in sorted(chosen.items())
    }
