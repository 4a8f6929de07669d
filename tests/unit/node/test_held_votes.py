"""How long a validator holds its votes to send them together (ROUND-5)."""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import cast

from flobc.adapters.memory_stores import MemorySeals
from flobc.node.chain_followers import Environment, Follower
from flobc.node.schedulers import VirtualScheduler
from flobc.node.seeds import Durations
from flobc.node.validator import ValidatorNode
from flobc.ports.scorer import Scorer
from flobc.protocol.messages import BaseReport, Vote, VoteBatch, decode_record
from flobc.protocol.roles.duty_types import BaseEvaluation, EvaluateBase, ScoreUpdate
from flobc.protocol.roles.validator import build_score_vote
from flobc_validator.service import compute_vote_delay_ms
from tests.support.dialogue import Chain, build_params


class EqualScorer:
    """Gives each update the same score, without a model."""

    max_jobs, batch_size = 1, 8

    def evaluate(self, duty: EvaluateBase) -> BaseEvaluation:
        return BaseEvaluation(duty.model, BaseReport(duty.height, 10**6, 0))

    def score(self, batch: list[ScoreUpdate], elapsed_ms: int) -> list[Vote]:
        return [build_score_vote(duty.update, 0, elapsed_ms) for duty in batch]


class SentVotes(Follower):
    """A log that nobody reads. It notes when a batch was sent, and how many votes it contained."""

    def __init__(self, chain: Chain, clock: VirtualScheduler) -> None:
        self.state, self._clock = chain.state, clock
        self.batches: list[tuple[int, int]] = []

    def publish(self, record: bytes) -> bool:
        message = decode_record(record)
        if isinstance(message, VoteBatch):
            self.batches.append((self._clock.now_ms, len(message.votes)))
        return False


def send_votes(judged: int, limit_ms: int | None) -> list[tuple[int, int]]:
    """Return the first batches of a validator that gets one update every 30 ms, of three for which the round waits."""
    chain = Chain(params=build_params("bsp"))
    with ThreadPoolExecutor(1) as executor:
        clock = VirtualScheduler(executor)
        sent = SentVotes(chain, clock)
        sent.vote_delay_ms = limit_ms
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
    assert [compute_vote_delay_ms(round_timeout_ms) for round_timeout_ms in (100, 20_000, 3_600_000)] == [50, 200, 500]
