"""A running validator: it performs its role's duties and feeds the results back into the role.

Theory of operation: the driver calls ``step`` after every event. ``step`` asks the role's rules
(``flobc/protocol/roles/validator.py``) what to do, in this order: evidence and the last round, the evaluation of the
newest model, scores, votes, and the round's timer. Computations run on worker threads; their results update the
role. Records are signed and published.

``_busy`` holds the jobs in progress, so that none is started twice. If a job lacks a model or payload, it stays in
``_busy`` for a second and is then tried again. A seal is stored durably before it is sent, and a stored seal is sent
again instead of a new one. So a validator never makes two seals for one height, even if it crashes.

A new reading key is stored durably before it is announced. It is deleted as soon as the chain's state no longer
contains it, because no update needs it then.
"""

import functools
import itertools
import logging
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from typing import NamedTuple

from flobc.errors import FlobcError, LocalProtocolError, NotFoundError, TransientError
from flobc.node.chain_followers import Environment, LogFollower
from flobc.node.seeds import ASSESSMENT_EVALUATIONS
from flobc.ports.scorer import Scorer
from flobc.ports.stores import ReadingStores, SealStore
from flobc.ports.telemetry import mark
from flobc.protocol.consensus.ballots import MAX_LIST_LENGTH
from flobc.protocol.consensus.cohorts import is_new_key
from flobc.protocol.consensus.erasure import get_settled_before, is_forgotten
from flobc.protocol.consensus.state import ChainState, ClosedRound
from flobc.protocol.identity import Identity
from flobc.protocol.masking import derive_masking_key
from flobc.protocol.messages import (
    Announcement,
    Endorsement,
    Forgotten,
    MaskingKey,
    Measurement,
    Presence,
    ReadingKey,
    Record,
    RoundResult,
    Seal,
    SeedShares,
    Signed,
    Timeout,
    UpdateHeader,
    Vote,
    VoteBatch,
    encode_record,
    sign,
)
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import (
    Aggregate,
    Assess,
    BaseEvaluation,
    Duty,
    EvaluateBase,
    ForgetUpdates,
    OpenBoxes,
    Publish,
    RunTimer,
    ScoreUpdate,
)
from flobc.protocol.roles.masking_duties import MaskingRole, build_seed_shares, on_announced, on_endorsed
from flobc.protocol.roles.reading_key_duties import find_oldest_number

FEW_VOTES = 64
"""A batch of fewer votes waits for the running scoring jobs. A larger one is sent, because new jobs may keep coming."""
RETRY_MS = 1_000
"""After this time, a job that lacked a model or payload is tried again."""

logger = logging.getLogger(__name__)


class _VotePlan(NamedTuple):
    """Whether to send a batch of votes now, and whether it lists updates that the log lacks."""

    may_vote: bool
    lists: bool


class _ClosingPhase(NamedTuple):
    """A round's height and step, and the time from which its deadline is near."""

    height: int
    step: int
    from_ms: int


class ValidatorNode:
    """One validator. All its methods run on the scheduler's loop.

    Args:
        environment: Its copy of the chain's state, and its clock. If the follower reads a log, the validator
            subscribes to it.
        identity: Its signing key.
        scorer: Evaluates, scores and aggregates on its shard.
        seals: Stores its last seal durably (ROUND-15).
        reading: Stores its reading keys. Without it, the validator reads updates with its signing key only.
    """

    def __init__(
        self,
        environment: Environment,
        identity: Identity,
        scorer: Scorer,
        seals: SealStore,
        reading: ReadingStores | None = None,
    ) -> None:
        self._follower = environment.follower
        self._clock = environment.clock
        self._durations = environment.durations
        self._identity = identity
        self._scorer = scorer
        self._seals = seals
        self._reading = reading
        self._public_key = identity.public_key

        self._role = rules.build_role(self._state.genesis, self._public_key, seals.load(self._public_key))
        self._masking_key = derive_masking_key(identity, environment.entropy)
        self._set_masking(MaskingRole(self._masking_key.public_key))
        self._oldest_kept_key_number = 0
        if reading is not None:
            stored_keys = reading.keys.load()
            self._role = rules.on_reading_key(self._role, stored_keys[0].public_key if stored_keys else b"")

        # The keys of running jobs and timers, and of jobs that wait for a retry. None of these is started again.
        self._busy_keys: set[tuple[object, ...]] = set()
        self._num_running_by_kind: Counter[str] = Counter()
        self._stepped_role: rules.ValidatorRole | None = None
        self._stepped_state: ChainState | None = None

        self._round_opened_ms = self._clock.now_ms
        self._closing = _ClosingPhase(height=0, step=0, from_ms=0)
        self._restart_heights: dict[bytes, int] = {}  # so that a member's restarts are logged only once in a round
        self._num_pending = 0
        self._full_list_ms = 0  # when another full list of updates entered the log

        if isinstance(self._follower, LogFollower):
            self._follower.subscribe(
                on_commit=lambda _: self.on_commit(),
                on_refused=lambda step: self.on_refused(step.record),
                on_recovery=lambda _: self._on_recovery(),
                on_lost=self.wake,
            )

    @property
    def held_updates(self) -> int:
        """The number of complete updates that an open or future round can use."""
        return len(self._role.updates.headers)

    @property
    def _state(self) -> ChainState:
        return self._follower.state

    def on_payloads(self, headers: Sequence[UpdateHeader]) -> None:
        """Register updates whose payloads are complete."""
        self._role = rules.on_payloads_complete(self._role, self._state, headers)
        self.wake()

    def on_announcement(self, record: Announcement) -> None:
        """Register that a trainer leaves, returns or has a new masking key. It enters the log when it applies."""
        if isinstance(record, MaskingKey):
            masking = on_announced(self._role.masking, self._state, record)
            had_key = record.member in self._state.core.masking_keys
            is_restart = masking is not self._role.masking and had_key and is_new_key(self._state, record)
            if is_restart and self._restart_heights.get(record.member) != self._state.height:
                self._restart_heights[record.member] = self._state.height
                name = self._state.get_name(record.member)
                logger.info("%s has started again, with a new masking key.", name)
            self._set_masking(masking)
        else:
            self._role = rules.on_presence(self._role, self._state, record)

    def _set_masking(self, masking: MaskingRole) -> None:
        if masking is not self._role.masking:
            self._role = replace(self._role, masking=masking)

    def on_refused(self, record: bytes) -> None:
        """Examine a record that the chain rejected. The record may be evidence against its sender."""
        self._role = rules.on_record_refused(self._role, self._state, record)

    def on_commit(self) -> None:
        """Start the next round, and drop the data that is obsolete after the new block."""
        mark("certified", self._state.height)
        self._round_opened_ms = self._clock.now_ms
        self._role = rules.forget_old(self._role, self._state)

    def _on_recovery(self) -> None:
        self._role = rules.on_recovered(self._role)
        self.on_commit()

    def step(self) -> bool:
        """Perform all duties that are due, up to the first record that changes the chain's state.

        ``step`` runs after every event. If role and state are the same objects as last time, and nothing has called
        ``wake``, there is nothing new to do.

        Returns:
            Whether the state changed. The caller must then call ``step`` again.
        """
        role = self._role
        state = self._state
        if role is self._stepped_role and state is self._stepped_state:
            return False
        self._stepped_role = role
        self._stepped_state = state

        self._drop_old_keys(find_oldest_number(state, self._public_key))
        if any(self._perform(duty) for duty in rules.get_first_duties(role, state)):
            return True

        self._score(rules.find_scoring_duties(role, state))

        plan = self._plan_votes()
        last_duties = rules.get_last_duties(role, state, may_vote=plan.may_vote, lists=plan.lists)
        return any(self._perform(duty) for duty in last_duties)

    def _perform(self, duty: Duty) -> bool:
        """Publish a duty's record, or start its job or timer. Return whether the chain's state changed."""
        if isinstance(duty, Publish):
            return self._publish(duty.message)

        if isinstance(duty, EvaluateBase):
            self._start_evaluation(duty)
        elif isinstance(duty, Assess):
            self._start_assessment(duty)
        elif isinstance(duty, OpenBoxes):
            job_key = ("open", duty.masked.digest)
            self._start(job_key, work=lambda: self._open_boxes(duty), duration_ms=1, done=self._on_shares)
        elif isinstance(duty, Aggregate):
            self._start_aggregation(duty)
        elif isinstance(duty, ForgetUpdates):
            self._start_forgetting(duty)
        elif isinstance(duty, RunTimer):
            self._run_timer(duty)
        return False

    def _start_evaluation(self, duty: EvaluateBase) -> None:
        self._start(
            ("evaluate", duty.height),
            work=lambda: self._scorer.evaluate(duty),
            duration_ms=self._durations.evaluate_ms,
            done=self._on_base,
        )

    def _start_assessment(self, duty: Assess) -> None:
        scoring = duty.scoring
        self._start(
            ("assess", scoring.height, scoring.subject),
            work=lambda: self._scorer.assess(duty),
            duration_ms=self._durations.score_ms * ASSESSMENT_EVALUATIONS,
            done=functools.partial(self._on_measurement, scoring.subject),
        )

    def _start_aggregation(self, duty: Aggregate) -> None:
        closed = duty.closed
        parent = self._state.head.header  # now, because the state may change before a worker runs the job
        present_validators = set(self._state.validators).difference(self._state.core.absent)
        self._start(
            ("aggregate", closed.height),
            work=lambda: self._scorer.aggregate(closed, parent),
            duration_ms=self._durations.compute_aggregate_ms(len(present_validators)),
            done=functools.partial(self._on_result, closed),
        )

    def _start_forgetting(self, duty: ForgetUpdates) -> None:
        # All requests share one key, so only one job runs at a time. Each job reads all secrets and payloads.
        self._start(
            ("forget",),
            work=functools.partial(self._forget_updates, self._state),
            duration_ms=0,
            done=lambda _: self._on_forgotten(duty.confirmation),
        )

    def _score(self, duties: Iterator[ScoreUpdate]) -> None:
        """Start as many scoring jobs as the scorer accepts. Updates that arrive later form the next batch."""
        scorer = self._scorer
        free_jobs = scorer.max_jobs - self._num_running_by_kind["score"]
        duties_to_start = list(itertools.islice(duties, free_jobs * scorer.batch_size))
        self._role.updates.start_scoring(duty.update for duty in duties_to_start)

        elapsed_ms = self._clock.now_ms - self._round_opened_ms
        is_scored_alone = self._state.params.scoring.mode == "alone"
        for batch_start in range(0, len(duties_to_start), scorer.batch_size):
            batch = duties_to_start[batch_start : batch_start + scorer.batch_size]
            self._start(
                ("score", *(duty.update for duty in batch)),
                work=functools.partial(scorer.score, batch, elapsed_ms),
                duration_ms=self._durations.compute_score_ms(len(batch), is_scored_alone),
                done=functools.partial(self._on_votes, batch),
                failed=functools.partial(self._on_votes, batch, [None] * len(batch)),
            )

    def _start[T](
        self,
        key: tuple[object, ...],
        work: Callable[[], T],
        duration_ms: int,
        done: Callable[[T], None],
        failed: Callable[[], None] | None = None,
    ) -> None:
        """Start a job unless it is already running.

        Args:
            key: The job's kind, followed by the values that distinguish it from other jobs of that kind.
            work: The computation, which runs on a worker thread.
            duration_ms: The job's mean duration on a simulation's virtual clock.
            done: Called on the loop with the result of ``work``.
            failed: Called instead if the job lacks a model or a payload. By default, the job is tried again later.
        """
        if key in self._busy_keys:
            return

        kind = str(key[0])
        height_at_start = self._state.height
        self._busy_keys.add(key)
        self._num_running_by_kind[kind] += 1

        def attempt() -> T | FlobcError:
            try:
                return work()
            except (NotFoundError, TransientError) as error:
                return error

        def finish(result: T | FlobcError) -> None:
            self._num_running_by_kind[kind] -= 1
            self._release(key)
            if not isinstance(result, FlobcError):
                done(result)
                return

            if isinstance(result, NotFoundError) and self._state.height > height_at_start:
                # Normal after a restart, because all nodes delete what a past round needed.
                logger.info("could not %s before block %d was certified: %s", kind, height_at_start + 1, result)
            else:
                logger.warning("%s", result)

            if failed is None:
                self._delay_retry(key)
            else:
                failed()

        # The simulated duration is drawn from labels: this validator, the job's kind, and the job's first value.
        job_labels = key[:2]
        virtual_ms = self._durations.draw(duration_ms, self._public_key.hex(), *job_labels)

        # The clock is also the scheduler: it runs ``attempt`` on a worker, and then ``finish`` on the loop.
        self._clock.submit(kind, attempt, virtual_ms, finish)

    def wake(self) -> None:
        """Make the next ``step`` derive the duties again, even if neither role nor state has changed."""
        self._stepped_state = None

    def _run_timer(self, duty: RunTimer) -> None:
        """Start the timer for one step of a round, unless it is running, and tell the role when it expires."""
        timeout = duty.timeout
        key = ("timer", timeout)
        if key in self._busy_keys:
            return
        self._busy_keys.add(key)

        # Shortly before the deadline of the current step, ``_plan_votes`` sends all votes without waiting.
        if isinstance(timeout, Timeout) and timeout.step == self._state.core.step:
            margin_ms = min(self._follower.vote_delay_ms or 0, duty.duration_ms // 10)
            from_ms = self._clock.now_ms + duty.duration_ms - margin_ms
            self._closing = _ClosingPhase(timeout.height, timeout.step, from_ms)

        def expire() -> None:
            self._busy_keys.discard(key)
            self._role = rules.on_timer_expired(self._role, timeout)

        self._clock.call_later(duty.duration_ms, expire)

    def _on_base(self, base: BaseEvaluation) -> None:
        self._role = rules.on_evaluated(self._role, base)

    def _on_votes(self, batch: list[ScoreUpdate], votes: list[Vote | None]) -> None:
        """Take the votes of a scoring job. Updates that got no vote (None) are scored again after a pause."""
        self._role = rules.on_scored(self._role, [vote for vote in votes if vote is not None], self._clock.now_ms)

        unscored_updates = [duty.update for duty, vote in zip(batch, votes, strict=True) if vote is None]
        if unscored_updates:
            self._clock.call_later(RETRY_MS, lambda: self._score_again(unscored_updates))

    def _score_again(self, updates: list[bytes]) -> None:
        self._role.updates.score_again(updates)
        self.wake()

    def _delay_retry(self, key: tuple[object, ...]) -> None:
        """Mark a job as running for a while, so that it is not retried at once."""
        self._busy_keys.add(key)
        self._clock.call_later(RETRY_MS, lambda: self._release(key))

    def _release(self, key: tuple[object, ...]) -> None:
        self._busy_keys.discard(key)
        self.wake()  # votes may have waited for this job

    def _on_measurement(self, subject: bytes, measurement: Measurement) -> None:
        self._role = rules.on_assessed(self._role, self._state, subject, measurement)

    def _open_boxes(self, duty: OpenBoxes) -> SeedShares:
        """Decrypt this validator's shares of the trainers' masks, for secure aggregation. A worker thread runs this.

        Each masked update carries one encrypted *box* for each validator, with that validator's shares (MASK-7).
        """
        headers = tuple(duty.masked.headers.values())
        shares = build_seed_shares(duty, self._public_key, self._masking_key, self._scorer.read_boxes(headers))

        for header, share in zip(headers, shares.items, strict=True):
            if not share:
                name = self._state.get_name(header.trainer)
                logger.warning("%s gave this validator false shares of its masks.", name)
        return shares

    def _on_shares(self, shares: SeedShares) -> None:
        self._set_masking(replace(self._role.masking, shares=shares))

    def _on_result(self, closed: ClosedRound, result: RoundResult) -> None:
        mark("aggregated", closed.height)
        self._role = rules.on_aggregated(self._role, closed, result)

    def _publish(self, message: Record) -> bool:
        """Sign and publish a record, and return whether that changed the chain's state at once.

        Nothing is sent while an earlier record of the same kind has not been read back from the log.
        """
        trainer = message.trainer if isinstance(message, Presence) else b""
        if isinstance(message, VoteBatch):  # ``_plan_votes`` has checked that no batch is on its way
            mark("voted", self._state.core.height + 1)
        elif self._follower.is_waiting(type(message), trainer):
            return False

        signed_record = self._sign(message)
        if signed_record is None:
            return False
        return self._follower.publish(encode_record(signed_record))

    def _sign(self, message: Record) -> Record | None:
        """Return the record to send: signed by this validator, or unchanged if the record is not its own to sign.

        A seal and a new reading key are stored on disk first. If that fails, this returns None, and nothing is sent.
        """
        if isinstance(message, Seal):
            try:
                return self._seal(message)
            except OSError as error:
                logger.error(
                    "Cannot store the seal of block %d (%s), so it is not sent; free disk space.", message.height, error
                )
                self._delay_retry(("seal", message.height))
                return None

        if isinstance(message, ReadingKey):
            try:
                return sign(replace(message, key=self._create_key(message.number)), self._identity)
            except OSError as error:
                logger.error("Cannot store a new reading key (%s), so it is not announced; free disk space.", error)
                return None

        # The message may have another signer, for example a trainer.
        if not isinstance(message, Signed) or message.sender != self._public_key:
            return message

        if isinstance(message, Endorsement):
            self._set_masking(on_endorsed(self._role.masking, message))
        return sign(message, self._identity)

    def _plan_votes(self) -> _VotePlan:
        """Decide whether to send a batch of votes now, and whether it lists updates that the log lacks (ROUND-21).

        To *list* an update is to write its header to the log, together with the vote. One listing of an update is
        enough, so validators take turns: each waits one more vote delay than the validator before it, and then lists
        the updates that are still missing. ``updates.unlogged`` has this validator's votes that are not in the log
        yet, and ``updates.unlisted`` those on updates that no validator has listed, each with its time.
        """
        role = self._role
        state = self._state
        updates = role.updates
        updates.compare(state, self._public_key)

        if len(state.core.pending) >= self._num_pending + MAX_LIST_LENGTH:
            self._full_list_ms = self._clock.now_ms
        self._num_pending = len(state.core.pending)

        if not updates.unlogged or self._follower.is_waiting(VoteBatch):
            return _VotePlan(may_vote=False, lists=False)

        more_votes_are_coming = self._num_running_by_kind["score"] > 0 and len(updates.unlogged) < FEW_VOTES
        delay_ms = self._follower.vote_delay_ms
        if delay_ms is None:  # all validators get the same updates at once
            return _VotePlan(may_vote=not more_votes_are_coming and rules.are_votes_due(role, state), lists=True)

        # Shortly before the round's deadline, all votes are sent.
        closing_phase = self._closing
        is_current_step = closing_phase.height == state.core.height + 1 and closing_phase.step == state.core.step
        if is_current_step and self._has_passed(closing_phase.from_ms):
            return _VotePlan(may_vote=True, lists=True)

        # When this validator's turn has come, it lists the updates that the others have not listed.
        turn = rules.find_turn(state, self._public_key)
        has_first_turn = turn == 0
        if updates.unlisted:
            oldest_unlisted_ms = next(iter(updates.unlisted.values()))
            # A list of the maximum length restarts the wait, because its sender may have more updates to list.
            since_ms = max(oldest_unlisted_ms, 0 if has_first_turn else self._full_list_ms)
            if self._has_passed(since_ms + (turn + 1) * delay_ms):
                return _VotePlan(may_vote=True, lists=True)

        # A vote on a listed update waits at most two delays. If early updates stayed undecided, one dishonest
        # validator's votes could choose the round's updates.
        oldest_vote_ms = next(iter(updates.unlogged.values()))
        if self._has_passed(oldest_vote_ms + 2 * delay_ms):
            return _VotePlan(may_vote=True, lists=has_first_turn)

        return _VotePlan(
            may_vote=not more_votes_are_coming and rules.are_votes_due(role, state, lists=has_first_turn),
            lists=has_first_turn,
        )

    def _has_passed(self, time_ms: int) -> bool:
        """Return whether the clock has reached ``time_ms``. If not, set a timer that wakes the validator then."""
        left_ms = time_ms - self._clock.now_ms
        if left_ms <= 0:
            return True

        key = ("wake", time_ms)
        if key not in self._busy_keys:
            self._busy_keys.add(key)
            self._clock.call_later(left_ms, lambda: self._release(key))
        return False

    def _create_key(self, number: int) -> bytes:
        """Create and store the reading key with this number, and return its public key.

        Trainers encrypt their updates for a validator's reading key (PRIV-7).
        """
        if self._reading is None:
            raise LocalProtocolError("PRIV-7", "a validator that stores reading keys", "one without a store")

        announced_keys = self._state.core.reading_keys.get(self._public_key, ())
        if announced_keys and announced_keys[-1].key not in {key.public_key for key in self._reading.keys.load()}:
            logger.warning(
                "The private reading key %d is lost, so this validator cannot vote on updates that started from the "
                "newest block; it announces a new key for later blocks.",
                announced_keys[-1].number,
            )

        key = self._reading.keys.create(number)
        self._role = rules.on_reading_key(self._role, key)
        return key

    def _forget_updates(self, state: ChainState) -> None:
        """Carry out the requests to forget updates, as far as no block can use these updates any more."""
        reading_stores = self._reading
        if reading_stores is None:
            return

        oldest_unsettled_base = get_settled_before(state, self._public_key)
        try:
            reading_stores.drop_keys(find_oldest_number(state, self._public_key))
            reading_stores.forget(
                lambda trainer, base: base < oldest_unsettled_base and is_forgotten(state, trainer, base)
            )
        except OSError as error:
            raise TransientError(f"Cannot forget updates ({error}); trying again.", RETRY_MS / 1000) from error

    def _on_forgotten(self, confirmation: Forgotten) -> None:
        self._role = rules.on_forgotten(self._role, confirmation)

    def _drop_old_keys(self, oldest_needed_number: int) -> None:
        """Delete the private reading keys below ``oldest_needed_number`` on a worker, unless that has begun already."""
        reading_stores = self._reading
        if reading_stores is None or oldest_needed_number <= self._oldest_kept_key_number:
            return

        def drop() -> None:
            try:
                reading_stores.drop_keys(oldest_needed_number)
            except (OSError, TransientError) as error:
                logger.error("Cannot delete old reading keys (%s); trying again with the next one.", error)

        self._oldest_kept_key_number = oldest_needed_number
        self._clock.submit("drop keys", drop, 0, lambda _: None)

    def _seal(self, seal: Seal) -> Seal:
        """Return the stored seal of this height, or sign and store a new one (ROUND-15)."""
        if self._role.seal is not None and self._role.seal.height == seal.height:
            return self._role.seal

        signed = sign(seal, self._identity)
        self._seals.save(signed)
        self._role = rules.on_sealed(self._role, signed)
        return signed
