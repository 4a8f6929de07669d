"""Dishonest validators. Each consists of an honest validator and a wrapper around its scorer or its log.

An attack is written ``NAME:key=value,key=value@SHARE``, for instance ``silent@0.25``. To add an attack, write a frozen
dataclass and enter it in ``VALIDATOR_ATTACKS``. The fields of the dataclass are the options of the attack.
"""

import hashlib
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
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
from flobc.protocol.joint_scoring import MAX_GAIN, encode_loss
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
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.roles.duty_types import Assess, BaseEvaluation, EvaluateBase, ScoreUpdate
from flobc.research.attacks.search_space import SearchRange, SearchSpace


@dataclass(frozen=True)
class DishonestValidator:
    """What an attacking validator knows.

    Attributes:
        index: The validator's number, from 0.
        identity: Its signing key.
        seed: The run's seed.
        score_step: Valid scores are multiples of this, in 1e-6.
        trainers: The public keys of the attacking trainers.
        validators: The public keys of the attacking validators, including this one.
        clock: The simulation's clock.
        get_state: Returns the state at the end of the log.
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

    def wrap_scorer(self, scorer: Scorer, validator: DishonestValidator) -> Scorer:
        """Return the scorer that replaces the honest one.

        Args:
            scorer: The honest scorer, which votes on updates, measures models and aggregates rounds.
            validator: The attacking validator's number and key, the other attackers, and the chain's state.
        """
        return scorer

    def wrap_log(self, log: Appender, validator: DishonestValidator) -> Appender:
        """Return the log to which the validator writes its records.

        Args:
            log: The real log. A wrapper can drop, delay, change or add records before it appends them here.
            validator: The attacking validator's number and key, the other attackers, and the chain's state.
        """
        return log


@dataclass(frozen=True)
class Silent(ValidatorAttack):
    """Publishes no records."""

    def wrap_log(self, log: Appender, validator: DishonestValidator) -> Appender:
        """Return a log that drops every record."""
        return _NoLog()


@dataclass(frozen=True)
class Equivocating(ValidatorAttack):
    """Contradicts itself. After each vote, it publishes the opposite vote.

    After each ready or seal, it publishes a ready or seal for another block.
    """

    def wrap_log(self, log: Appender, validator: DishonestValidator) -> Appender:
        """Return a log that appends a contradicting record after each record."""
        return _DoubleLog(log, validator)


@dataclass(frozen=True)
class LazyCopy(ValidatorAttack):
    """Does not score updates.

    It waits ``wait_ms`` for other validators' votes on an update, and copies one of the votes. This is the verifier's
    dilemma of Luu, Teutsch, Kulkarni and Saxena, CCS 2015.
    """

    wait_ms: float = 500.0

    def wrap_scorer(self, scorer: Scorer, validator: DishonestValidator) -> Scorer:
        """Return a scorer that votes 0 without looking at the updates."""
        return _NoScorer(scorer)

    def wrap_log(self, log: Appender, validator: DishonestValidator) -> Appender:
        """Return a log that delays this validator's votes, and replaces them by copies of other validators' votes."""
        return _CopyLog(log, validator, round(self.wait_ms))


class _NoLog:
    """A log that drops every record."""

    def append(self, key: bytes, value: bytes) -> Future[None]:
        """Drop a record."""
        return Future()


@dataclass(frozen=True)
class _DoubleLog:
    """A log that follows each vote, ready and seal with a signed record that contradicts it."""

    log: Appender
    validator: DishonestValidator

    def append(self, key: bytes, value: bytes) -> Future[None]:
        acknowledgement = self.log.append(key, value)
        contradiction = _contradict(decode_record(value))
        if contradiction is not None:
            self.log.append(key, encode_record(sign(contradiction, self.validator.identity)))
        return acknowledgement


def _reverse(ballot: Ballot) -> Ballot:
    return replace(
        ballot, verdicts=tuple(Verdict(-verdict.score, Fault.NONE, verdict.elapsed_ms) for verdict in ballot.verdicts)
    )


def _contradict(record: Record) -> VoteBatch | Ready | Seal | None:
    """Return an unsigned record that contradicts a vote batch, ready or seal, or None for any other record."""
    if isinstance(record, VoteBatch):
        return replace(record, ballots=tuple(map(_reverse, record.ballots)))
    if isinstance(record, Ready | Seal):  # any other digest will do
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
    """A log that holds back votes and assessments for ``wait_ms``, and then sends an honest validator's instead."""

    log: Appender
    validator: DishonestValidator
    wait_ms: int

    def append(self, key: bytes, value: bytes) -> Future[None]:
        record = decode_record(value)
        if not isinstance(record, VoteBatch | Assessment):
            return self.log.append(key, value)

        acknowledgement = Future[None]()

        def send() -> None:
            copied_record = (
                self._copy_votes(record) if isinstance(record, VoteBatch) else self._copy_measurement(record)
            )
            if copied_record is not None:
                self.log.append(key, encode_record(sign(copied_record, self.validator.identity)))
            acknowledgement.set_result(None)  # the validator votes again later on updates without a vote

        self.validator.clock.call_later(self.wait_ms, send)
        return acknowledgement

    def _copy_measurement(self, assessment: Assessment) -> Assessment | None:
        """Return the assessment with an honest validator's measurement in place of its own.

        Return None if the assessed scoring is over, or no honest validator has measured yet.
        """
        scoring = self.validator.get_state().scoring
        if scoring is None or scoring.subject != assessment.subject:
            return None

        measurements = scoring.current.measurements
        honest_key = self._choose_honest(measurements)
        return None if honest_key is None else replace(assessment, measurement=measurements[honest_key])

    def _copy_votes(self, batch: VoteBatch) -> VoteBatch | None:
        """Return the batch with an honest validator's vote on each update, or None if there is no vote to copy.

        The new batch has no update headers, because the log already contains those of updates with a vote.
        """
        pending = self.validator.get_state().core.pending

        votes = []
        for update, own_verdict in unpack_votes(pending, batch):
            verdicts = pending[update].votes if update in pending else {}
            honest_key = self._choose_honest(verdicts)
            if honest_key is not None:
                honest_verdict = verdicts[honest_key]
                votes.append(Vote(update, honest_verdict.score, honest_verdict.fault, own_verdict.elapsed_ms))

        if not votes:
            return None
        return replace(batch, ballots=pack_votes(pending, (), votes), headers=())

    def _choose_honest(self, validators: Iterable[bytes]) -> bytes | None:
        """Return the lowest of these keys that is not an attacker's."""
        return min(set(validators) - self.validator.validators, default=None)


class FalseVotes(ValidatorAttack):
    """Base class of attacks that score honestly and then falsify the votes."""

    def wrap_scorer(self, scorer: Scorer, validator: DishonestValidator) -> Scorer:
        """Return a scorer that falsifies the honest votes with ``choose_score`` and ``falsify_model``.

        Args:
            scorer: The honest scorer, whose results are falsified.
            validator: The attacking validator, which is passed on to ``choose_score``.
        """
        return _FalseScorer(scorer, self, validator)

    def choose_score(self, header: UpdateHeader, validator: DishonestValidator) -> int | None:
        """Choose the score that the validator states for an update. Every subclass implements this.

        Args:
            header: The update's header. Its ``trainer`` is the public key of the update's trainer.
            validator: The attacking validator. Its ``trainers`` are the public keys of the attacking trainers, and its
                ``max_score`` is the highest valid score.

        Returns:
            The false score in 1e-6, or None to keep the true one.
        """
        raise NotImplementedError

    def falsify_model(self, measured: Measurement) -> Measurement:
        """Return the measurement with a false loss of the round's model. By default, it stays unchanged.

        Args:
            measured: What the validator has really measured under joint scoring.
        """
        return measured


class RandomScores(FalseVotes):
    """Votes with random scores and reports no faults."""

    def choose_score(self, header: UpdateHeader, validator: DishonestValidator) -> int | None:
        """Return a random score."""
        steps = validator.max_score // validator.score_step
        bits = derive_bits(validator.seed, "random score", validator.index, header.update_id.hex())
        return (bits % (2 * steps + 1) - steps) * validator.score_step


@dataclass(frozen=True)
class _BiasedVotes(FalseVotes):
    """Base class of attacks that take sides. Their highest score is the share ``size`` of the highest valid one."""

    search_space: ClassVar[SearchSpace] = {"size": SearchRange(0.001, 1.0, log=True)}
    size: float = 1.0

    def _compute_highest_score(self, validator: DishonestValidator) -> int:
        score = round(min(self.size, 1.0) * validator.max_score)
        return score // validator.score_step * validator.score_step


class Inflation(_BiasedVotes):
    """Gives attacking trainers the highest score for any update."""

    def choose_score(self, header: UpdateHeader, validator: DishonestValidator) -> int | None:
        """Return the highest score if the trainer is an attacker."""
        return self._compute_highest_score(validator) if header.trainer in validator.trainers else None


class Deflation(_BiasedVotes):
    """Gives honest trainers the lowest score."""

    def choose_score(self, header: UpdateHeader, validator: DishonestValidator) -> int | None:
        """Return the lowest score if the trainer is honest."""
        return None if header.trainer in validator.trainers else -self._compute_highest_score(validator)


class Collusion(_BiasedVotes):
    """Gives attacking trainers the highest score and honest ones the lowest, and finds every model perfect."""

    def choose_score(self, header: UpdateHeader, validator: DishonestValidator) -> int | None:
        """Return the highest score for an attacker, and otherwise the lowest."""
        highest = self._compute_highest_score(validator)
        return highest if header.trainer in validator.trainers else -highest

    def falsify_model(self, measured: Measurement) -> Measurement:
        """Return a measurement that never objects to the model."""
        return replace(measured, model=encode_loss(0), filled_losses=())


class AdaptiveCollusion(Collusion):
    """Helps attacking trainers like ``collusion``, but knows the rule of joint scoring (JOINT-6, JOINT-7).

    Blame that most updates share counts against none. So it blames only the honest trainers with the lowest trust,
    fewer than half of all, and gives the others 0. It also finds the parent model perfect, which raises the tolerance.
    """

    def choose_score(self, header: UpdateHeader, validator: DishonestValidator) -> int | None:
        """Return the highest score for an attacker, a negative one for a victim, and otherwise 0."""
        highest = self._compute_highest_score(validator)
        if header.trainer in validator.trainers:
            return highest

        entries = validator.get_state().core.trust.entries
        honest_trainers = sorted(entries.keys() - validator.trainers, key=lambda key: (entries[key].trust, key))
        largest_minority = (len(entries) - 1) // 2
        victims = honest_trainers[:largest_minority]

        # The victims' scores set the usual size. At a third of the highest, the attackers get the largest gain.
        usual_size = highest * PPM // MAX_GAIN
        blame = usual_size // validator.score_step * validator.score_step  # rounded down to whole steps
        return -blame if header.trainer in victims else 0

    def falsify_model(self, measured: Measurement) -> Measurement:
        """Return a measurement in which the parent and the model are perfect."""
        return replace(measured, parent=encode_loss(0), model=encode_loss(0), filled_losses=())


@dataclass
class _FalseScorer(DelegatingScorer):
    attack: FalseVotes
    validator: DishonestValidator

    def score(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        votes = super().score(duties, elapsed_ms)

        falsified_votes: list[Vote | None] = []
        for duty, vote in zip(duties, votes, strict=True):
            false_score = self.attack.choose_score(duty.header, self.validator)
            if vote is None or false_score is None:
                falsified_votes.append(vote)
            else:
                falsified_votes.append(replace(vote, score=false_score, fault=Fault.NONE))
        return falsified_votes

    def assess(self, duty: Assess) -> Measurement:
        """Measure honestly, then falsify the model's loss and the updates' scores and novelties as the attack says."""
        measurement = self.attack.falsify_model(super().assess(duty))
        body = duty.scoring.body
        false_scores = [self.attack.choose_score(body.headers[index], self.validator) for index in body.scored]

        def falsify(true_values: Sequence[int]) -> tuple[int, ...]:
            return tuple(
                value if false_score is None else false_score
                for value, false_score in zip(true_values, false_scores, strict=True)
            )

        novelties = falsify(measurement.novelties) if measurement.novelties else ()
        return replace(measurement, scores=falsify(measurement.scores), novelties=novelties)


VALIDATOR_ATTACKS: dict[str, type[ValidatorAttack]] = {
    "silent": Silent,
    "random": RandomScores,
    "inflation": Inflation,
    "deflation": Deflation,
    "collusion": Collusion,
    "adaptive": AdaptiveCollusion,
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
    """Give each dishonest validator the keys of the other attackers.

    Args:
        chosen: The attack of each dishonest validator, by the validator's number.
        settings: The run's seed and its scoring params.
        prepared: The keys of all nodes.
        trainers: The numbers of the attacking trainers.
        clock: The clock on which attacks wait.
        get_state: Returns the state at the end of the log.

    Returns:
        The attack and the knowledge of each dishonest validator, by the validator's number.
    """
    trainer_keys = frozenset(prepared.trainers[index].public_key for index in trainers)
    validator_keys = frozenset(prepared.validators[index].public_key for index in chosen)

    accomplices = {}
    for index, attack in sorted(chosen.items()):
        validator = DishonestValidator(
            index=index,
            identity=prepared.validators[index],
            seed=settings.seed,
            score_step=max(1, settings.params.scoring.score_step),
            trainers=trainer_keys,
            validators=validator_keys,
            clock=clock,
            get_state=get_state,
        )
        accomplices[index] = (attack, validator)
    return accomplices
