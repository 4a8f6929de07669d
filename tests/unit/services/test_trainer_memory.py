"""A trainer that runs for months keeps a few models only, however small they are."""

import weakref

import numpy as np

from examples.numpy_task import task
from flobc.adapters.memory_stores import MemoryModels
from flobc.learning.learners.task_adapter import as_workload
from flobc.preparation.genesis_builder import prepare_chain
from flobc.runtime.settings import TrainerSettings
from flobc_trainer.task_setup import KEPT_MODELS, build_trainer_context
from tests.support.settings import resolve_keywords

SETTINGS = TrainerSettings(
    kafka="kafka:9092", genesis="genesis", data="data", ledgers="ledger:7000", key="key", index=0, shards=1
)


def test_old_models_are_forgotten() -> None:
    genesis = prepare_chain(resolve_keywords(), as_workload(task)).genesis
    models = MemoryModels(KEPT_MODELS)
    engine = build_trainer_context(as_workload(task), genesis, models, SETTINGS).engine
    seen = []
    for number in range(20):
        digest = bytes([number]) * 32
        models.put(digest, np.full(genesis.model.size, number, np.float32))
        seen.append(weakref.ref(engine.models.get(digest)))
    assert sum(model() is not None for model in seen) == KEPT_MODELS
