"""How long a validator holds its votes to send them together, and which one lists the updates (ROUND-21)."""

import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any, cast

import pytest

from flobc.adapters.memory_stores import MemorySeals
from flobc.node.chain_followers import Environment, Follower, LiveFollower
from flobc.node.schedulers import VirtualScheduler
from flobc.node.seeds import Durations
from flobc.node.validator import ValidatorNode
from flobc.ports.scorer import Scorer
from flobc.ports.topics import Entry
from flobc.protocol.consensus.ballots import MAX_LIST_LENGTH
from flobc.protocol.messages import BaseReport, Vote, VoteBatch, decode_record, encode_record, sign
from flobc.protocol.roles.duty_types import BaseEvaluation, EvaluateBase, ScoreUpdate
from flobc.protocol.roles.validator import build_score_vote
from flobc_validator.service import compute_vote_delay_ms
from tests.support.dialogue import Chain, build_batch, build_params


class EqualScorer:
    """Gives each update the same score, without a model."""

    max_jobs, batch_size = 1, 8

    def evaluate(self, duty: EvaluateBase) -> BaseEvaluation:
        return BaseEvaluation(duty.model, BaseReport(duty.height, 10**6, 0))

    def score(self, batch: list[ScoreUpdate], elapsed_ms: int) -> list[Vote]:
        return [build_score_vote(duty.update, 0, elapsed_ms) for duty in batch]


class SentVotes(Follower):
    """A log that nobody reads. It notes when a batch was sent, and how many votes it contained."""

    def __init__(self, chain: Chain, clock: VirtualScheduler, vote_delay_ms: int | None) -> None:
        self.state = chain.state
        self.vote_delay_ms = vote_delay_ms
        self._clock = clock
        self.batches: list[tuple[int, int]] = []

    def publish(self, record: bytes) -> bool:
        message = decode_record(record)
        if isinstance(message, VoteBatch):
            self.batches.append((self._clock.now_ms, len(message.headers)))
        return False


def send_votes(judged: int, limit_ms: int | None) -> list[tuple[int, int]]:
    """Return the first batches of a validator that gets one update every 30 ms, of three for which the round waits."""
    chain = Chain(params=build_params("bsp"))
    with ThreadPoolExecutor(1) as executor:
        clock = VirtualScheduler(executor)
        sent = SentVotes(chain, clock, vote_delay_ms=limit_ms)
        durations = Durations(0, spread_ppm=0, score_ms=1, evaluate_ms=1)
        node = ValidatorNode(
            Environment(sent, clock, durations), chain.validators[0], cast(Scorer, EqualScorer()), MemorySeals()
        )
        for trainer in range(judged):
            clock.call_later(30 * trainer, partial(node.on_payloads, [chain.update(trainer)]))

        def is_finished() -> bool:
            node.step()
            return bool(sent.batches) or clock.now_ms > 100_000

        clock.run_until(is_finished)
    return sent.batches


def test_votes_wait_until_the_validator_has_judged_all_updates() -> None:
    assert send_votes(3, limit_ms=100) == [(61, 3)]


def test_votes_wait_for_a_limited_time() -> None:
    assert send_votes(2, limit_ms=100) == [(102, 2)]
    assert send_votes(3, limit_ms=20) == [(22, 1)]


def test_without_a_limit_votes_wait_for_the_timer() -> None:
    """Nothing is lost: the votes still precede the Timeout (ROUND-17)."""
    assert send_votes(2, limit_ms=None) == [(60_000, 2)]


def test_the_limit_of_a_service_grows_with_the_period() -> None:
    assert [compute_vote_delay_ms(round_timeout_ms) for round_timeout_ms in (100, 20_000, 3_600_000)] == [
        50,
        200,
        2_000,
    ]


class Round:
    """Validators that read each record soon after it was written. The first ``dishonest`` ones run no node."""

    latency_ms = 10

    def __init__(self, chain: Chain, dishonest: int = 0) -> None:
        self.chain = chain
        self.log: list[bytes] = []
        self._executor = ThreadPoolExecutor(1)
        self.clock = VirtualScheduler(self._executor)
        self.followers = [
            LiveFollower(self, chain.state, self.clock, choose_vote_delay_ms=lambda _: 500)
            for _ in chain.validators[dishonest:]
        ]
        durations = Durations(0, spread_ppm=0, score_ms=1, evaluate_ms=1)
        self.nodes = [
            ValidatorNode(Environment(follower, self.clock, durations), key, cast(Scorer, EqualScorer()), MemorySeals())
            for follower, key in zip(self.followers, chain.validators[dishonest:], strict=True)
        ]

    def append(self, key: bytes, value: bytes) -> Future[None]:
        entry = Entry(0, len(self.log), value)
        self.log.append(value)
        for follower in self.followers:
            self.clock.call_later(self.latency_ms, partial(follower.take, [entry]))
        return Future()

    def deliver(
        self, gap_ms: int, gets: Callable[[int, int], bool] = lambda _node, _trainer: True, after_ms: int = 0
    ) -> None:
        for trainer in range(len(self.chain.trainers)):
            update = self.chain.update(trainer)
            for index, node in enumerate(self.nodes):
                if gets(index, trainer):
                    self.clock.call_later(after_ms + gap_ms * trainer + index, partial(node.on_payloads, [update]))

    def list_falsely(self, *trainers: int) -> None:
        liar = self.chain.validators[0]
        headers = tuple(map(self.chain.update, trainers))
        votes = [build_score_vote(header.update_id, 0, 1) for header in headers]
        self.append(b"", encode_record(sign(build_batch(self.chain.state, liar.public_key, headers, votes), liar)))

    def run(self, until_ms: int = 59_000) -> int:
        """Return the number of decisions, or 0 if the round stays open."""
        self.clock.call_later(until_ms, lambda: None)

        def is_finished() -> bool:
            if self.followers[0].state.closed is not None or self.clock.now_ms >= until_ms:
                return True
            for node in self.nodes:
                node.step()
            return False

        with self._executor:
            self.clock.run_until(is_finished)
        closed = self.followers[0].state.closed
        return 0 if closed is None else len(closed.body.decisions)

    def list_batches(self) -> list[VoteBatch]:
        return [record for record in map(decode_record, self.log) if isinstance(record, VoteBatch)]


@pytest.mark.parametrize("gap_ms", [0, 30])
def test_the_log_has_each_update_once_and_all_but_one_validator_sign_once(gap_ms: int) -> None:
    played = Round(Chain(validators=7, trainers=30, params=build_params("bsp")))
    played.deliver(gap_ms)
    assert played.run() == 30
    assert played.clock.now_ms < 29 * gap_ms + 100
    batches = played.list_batches()
    assert sum(len(batch.headers) for batch in batches) == 30
    assert sorted(batch.validator for batch in batches if not batch.headers) == list(played.chain.state.validators[1:])


@pytest.mark.parametrize("silent", [1, 2])
def test_the_next_validator_lists_in_place_of_a_silent_one(silent: int) -> None:
    played = Round(Chain(validators=7, trainers=5, params=build_params("bsp")), silent)
    played.deliver(1)
    assert played.run() == 5
    assert played.clock.now_ms < (silent + 1) * 500 + 100
    assert sum(len(batch.headers) for batch in played.list_batches()) == 5


def test_a_validator_that_withholds_the_first_updates_gets_no_vote_before_they_are_listed() -> None:
    played = Round(Chain(trainers=5, params=build_params("bap")), dishonest=1)
    played.deliver(1)
    played.list_falsely(2, 3, 4)
    assert played.run()
    _, first, *others = played.list_batches()
    assert first.headers == (played.chain.update(0), played.chain.update(1))
    assert [sum(len(ballot.choices) for ballot in batch.ballots) for batch in (first, *others)] == [5, 5, 5]


def test_a_round_closes_in_time_although_each_validator_lacks_another_update() -> None:
    played = Round(Chain(trainers=4, params=build_params("bsp")))
    played.deliver(1, lambda node, trainer: node != trainer)
    assert played.run(until_ms=1_200) == 4


def test_early_updates_get_all_votes_and_a_liar_cannot_choose_later_ones_instead() -> None:
    played = Round(Chain(trainers=5, params=build_params("bap")), dishonest=1)
    played.deliver(1, lambda _, trainer: trainer < 2)
    played.deliver(1, lambda _, trainer: trainer >= 2, after_ms=20_000)
    played.clock.call_later(20_000, partial(played.list_falsely, 2, 3, 4))
    assert played.run() == 5


def test_no_vote_is_held_when_the_deadline_comes() -> None:
    """Otherwise a liar's Timeout could end the round between those of the honest validators."""
    played = Round(Chain(params=build_params("bsp")), dishonest=1)
    played.deliver(1, lambda _, trainer: trainer < 2, after_ms=59_300)
    assert played.run(until_ms=59_900) == 0
    assert [len(item.votes) for item in played.followers[0].state.core.pending.values()] == [3, 3]


def test_updates_that_need_several_lists_are_listed_once() -> None:
    played = Round(Chain(validators=2, trainers=3 * MAX_LIST_LENGTH, params=build_params("bsp")))
    played.latency_ms = 400
    played.deliver(0)
    assert played.run() == sum(len(batch.headers) for batch in played.list_batches()) == 3 * MAX_LIST_LENGTH


def test_work_and_log_grow_no_faster_than_the_number_of_trainers() -> None:
    """Each update arrives by itself. Work is the number of Python lines that run."""

    def measure(trainers: int) -> tuple[int, int]:
        played = Round(Chain(validators=2, trainers=trainers, params=build_params("bsp"), salt="growth"))
        played.deliver(3)
        lines = 0

        def count(*_: object) -> Any:
            nonlocal lines
            lines += 1
            return count

        tracer = sys.gettrace()
        sys.settrace(count)
        try:
            assert played.run() == trainers
        finally:
            sys.settrace(tracer)
        return lines, sum(map(len, played.log))

    measure(1)  # builds the encodings
    for few, many in zip(measure(50), measure(400), strict=True):
        assert many <= 8 * 1.1 * few
