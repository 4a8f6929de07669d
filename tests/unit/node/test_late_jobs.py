"""What a validator logs if one of its jobs fails, before and after the others have certified the round."""

import logging
from types import SimpleNamespace

import pytest

from flobc.adapters.memory_stores import MemorySeals
from flobc.errors import FlobcError, NotFoundError, TransientError
from flobc.node.chain_followers import Environment
from flobc.node.seeds import Durations
from flobc.node.validator import ValidatorNode
from tests.support.dialogue import Chain


@pytest.mark.parametrize(
    ("error", "blocks", "level", "words"),
    [
        (NotFoundError("The model is missing."), 0, logging.WARNING, "The model is missing."),
        (NotFoundError("The model is missing."), 1, logging.INFO, "block 1 was certified"),
        (TransientError("The shard gives no loss.", 1), 1, logging.WARNING, "The shard gives no loss."),
    ],
)
def test_a_missing_model_is_a_warning_only_while_the_round_is_open(
    error: FlobcError, blocks: int, level: int, words: str, caplog: pytest.LogCaptureFixture
) -> None:
    def evaluate(_: object) -> None:
        raise error

    chain = Chain(4, 2)
    jobs = []
    follower = SimpleNamespace(state=chain.state, is_waiting=lambda *_: True, vote_delay_ms=50)
    clock = SimpleNamespace(now_ms=0, call_later=lambda *_: None, submit=lambda *job: jobs.append(job))
    scorer = SimpleNamespace(evaluate=evaluate, max_jobs=1, batch_size=1)
    ValidatorNode(Environment(follower, clock, Durations(0)), chain.validators[0], scorer, MemorySeals()).step()
    [(_, work, _, finish)] = jobs
    for _ in range(blocks):
        chain.play_round(0, 1)
    follower.state = chain.state

    with caplog.at_level(logging.INFO, "flobc.node.validator"):
        finish(work())

    [record] = caplog.records
    assert record.levelno == level
    assert words in record.getMessage()
