"""Candidates that are evaluated before their update arrives."""

import pytest

from flobc import run
from flobc.adapters.memory_stores import MemoryModels
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.tasks import get_task
from flobc.node import validator_jobs as scoring
from flobc.node.certified_models import CertifiedModels
from flobc.node.learning_engine import LearningEngine
from flobc.node.novelty import PublicDirections
from flobc.node.received_updates import ReceivedUpdates
from flobc.node.validator_jobs import LocalScorer
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.node_learners import open_learners
from flobc.research.simulation import memory_budget
from tests.support.dialogue import digest
from tests.support.settings import make_settings


def test_evaluations_of_updates_that_never_arrive_do_not_fill_the_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    """A simulation may sign an update ahead of time, and then stop its training."""
    monkeypatch.setattr(scoring, "MAX_AHEAD", 2)
    settings = make_settings(task="examples.numpy_task:task", trainers=2, validators=2)
    task = get_task(settings.task)
    prepared = prepare_chain(settings, as_workload(task))
    engine = LearningEngine(prepared.genesis, CertifiedModels(MemoryModels()), lambda _: None)
    public = PublicDirections(engine, MemoryModels(), prepared.validators[0])
    scorer = LocalScorer(engine, open_learners(settings, prepared.workload).validators[0], public)
    for number in range(5):
        scorer.evaluate_ahead(digest(number), prepared.initial_model)
    assert [*scorer._early_results] == [digest(3), digest(4)]


@pytest.mark.parametrize("attack", [[], ["scaling@0.2", "nan@0.2"]])
def test_a_run_has_the_same_blocks_if_candidates_are_evaluated_at_once(
    monkeypatch: pytest.MonkeyPatch, attack: list[str]
) -> None:
    """ROUND-6, ROUND-7: validators neither decode such updates nor evaluate those that exceed the norm bound."""
    decoded: list[bytes] = []
    check = ReceivedUpdates.check
    monkeypatch.setattr(ReceivedUpdates, "check", lambda self, *rest: decoded.append(rest[1]) or check(self, *rest))
    options = {"task": "synthetic:parameters=2000", "trainers": 5, "rounds": 3, "attack": attack, "scoring": "alone"}
    late = run(**options)
    assert len(set(decoded)) > 10
    decoded.clear()
    monkeypatch.setattr(memory_budget, "AHEAD_BYTES", 0)
    assert run(**options).blocks == late.blocks
    assert len(set(decoded)) <= (3 if attack else 0)
