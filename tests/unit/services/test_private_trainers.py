"""Trainers spend no more of their examples' privacy than the chain counts and their budget allows."""

from dataclasses import replace

import numpy as np
import pytest

from examples.numpy_task import task
from flobc.adapters.memory_stores import MemoryModels
from flobc.errors import UsageError
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.privacy.accountant import count_updates
from flobc.learning.privacy.secret_seed import get_public_seed
from flobc.learning.task_api.task import DataSource
from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.node.chain_followers import Environment, Follower
from flobc.node.local_update import TrainedUpdate, Training
from flobc.node.schedulers import VirtualScheduler
from flobc.node.seeds import Durations
from flobc.node.trainer import TrainerNode, TrainerSpec
from flobc.numerics.codecs.chunking import EncodedUpdate
from flobc.ports.stores import Payload
from flobc.preparation.genesis_builder import prepare_chain, state_budget
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Status
from flobc.protocol.params import ChainParams, PrivacyParams
from flobc.runtime.settings import TrainerSettings
from flobc_trainer.task_setup import build_trainer_context, load_task
from tests.support.dialogue import Chain, build_genesis, build_params
from tests.support.learners import bind
from tests.support.settings import make_settings


def build_private_params(noise: int = 4) -> ChainParams:
    return replace(build_params("bsp"), privacy=PrivacyParams(noise=noise * 10**6))


def build_settings(**changes: object) -> TrainerSettings:
    given: dict[str, object] = {
        "kafka": "kafka:9092",
        "genesis": "genesis",
        "data": "data",
        "ledgers": "ledger:7000",
        "key": "key-{index}",
        "index": 0,
        "shards": 4,
        "reuse_shards": True,
    }
    return TrainerSettings(**{**given, **changes})  # type: ignore[arg-type]


@pytest.mark.parametrize(("index", "together", "shards"), [(4, 1, 4), (2, 2, 4), (0, 5, 4), (0, 2, 1), (1, 1, 1)])
def test_invalid_examples_of_two_trainers(index: int, together: int, shards: int) -> None:
    """PRIV-15: the epsilon of each trainer would say too little."""
    settings = build_settings(index=index, trainers_per_process=together, shards=shards)
    with pytest.raises(UsageError, match="share its examples"):
        load_task(build_genesis(params=build_private_params()), settings, len(settings.list_indices()))


def test_a_party_with_its_own_data_may_have_any_number() -> None:
    """PRIV-15: the next check, of the task, is reached."""
    genesis = prepare_chain(make_settings(task="examples.numpy_task:task"), as_workload(task)).genesis
    with pytest.raises(UsageError, match="gradients of single examples"):
        load_task(replace(genesis, params=build_private_params()), build_settings(index=3, shards=1, own_data=True), 1)


def test_invalid_task_of_a_trainer() -> None:
    """PRIV-12: another party may have created the chain with another version of the task."""
    settings = make_settings(task="examples.numpy_task:task", trainers=4)
    genesis = prepare_chain(settings, as_workload(task)).genesis
    assert load_task(genesis, build_settings(), 1).learners[0].workload.name == task.name
    with pytest.raises(UsageError, match="gradients of single examples"):
        load_task(replace(genesis, params=build_private_params()), build_settings(), 1)


def build_context(genesis: Genesis, settings: TrainerSettings):
    genesis = replace(genesis, training=genesis.training or "{}")
    return build_trainer_context(as_workload(task), genesis, MemoryModels(), settings)


@pytest.mark.parametrize(("own", "chosen"), [(0.0, 8.0), (3.0, 3.0)])
def test_a_trainer_without_a_budget_uses_that_of_the_chain(own: float, chosen: float) -> None:
    """PRIV-17: the author of a chain with --dp-epsilon need not tell each trainer's operator."""
    genesis = state_budget(replace(build_genesis(params=build_private_params()), training='{"epochs":2}'), 8.0)
    context = build_context(genesis, build_settings(dp_epsilon=own))
    assert context.max_updates == count_updates(4.0, chosen, 1e-5)
    assert decode_train_settings(genesis.training).epochs == 2


@pytest.mark.parametrize(("own", "stated"), [(3.0, 0.0), (0.0, 8.0)])
def test_invalid_budgets_on_a_chain_without_noise(own: float, stated: float) -> None:
    """PRIV-17: a trainer that expects protection must not train without it."""
    genesis = state_budget(replace(build_genesis(), training="{}"), stated)
    with pytest.raises(UsageError, match="without differential privacy"):
        build_context(genesis, build_settings(dp_epsilon=own))
    assert build_context(genesis, build_settings(dp_epsilon="inf")).max_updates is None


def publish_one(genesis: Genesis, spec: TrainerSpec) -> Payload:
    """Return the first update that a trainer publishes on a chain."""
    published: list[Payload] = []

    def train(_: Training, finish: object, done: object) -> None:
        made = EncodedUpdate((b"ab",), 5, None)
        done(finish(np.zeros(4, np.float32), TrainedUpdate(None, made)))  # type: ignore[operator]

    follower = Follower()
    follower.state = build_initial_state(genesis)
    environment = Environment(follower, VirtualScheduler(None), Durations(0))  # type: ignore[arg-type]
    context = build_context(genesis, build_settings())
    TrainerNode(environment, context, spec, published.append, add_training=train).step()
    return published[0]


def test_no_round_waits_for_a_trainer_that_restarts_with_a_spent_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    """SYNC-26: the trainer knows only the newest block, in which it has already left."""
    chain = Chain(1, 2, build_private_params())
    chain.play_round()
    chain.announce(1, Status.BUDGET_SPENT)
    chain.play_round(0)
    follower = Follower()
    follower.state = chain.state
    monkeypatch.setattr(follower, "publish", chain.send)
    environment = Environment(follower, VirtualScheduler(None), Durations(0))  # type: ignore[arg-type]
    context = replace(build_context(chain.state.genesis, build_settings()), max_updates=1)
    node = TrainerNode(
        environment, context, TrainerSpec(1, chain.trainers[1], bind(task, task.load(DataSource()).train)), print
    )
    node.announce(Status.PRESENT)
    node.step()
    assert chain.state.round_view.active == (chain.trainers[0].public_key,)


def test_the_seed_of_a_tasks_own_noise_needs_the_trainers_key() -> None:
    """PRIV-14: an attacker knows the genesis, FLOBC_SEED and the trainer's number, but has another key."""
    genesis, shard = replace(build_genesis(), training="{}"), task.load(DataSource()).train
    trainer, attacker = Chain().trainers[:2]
    trainings: list[Training] = []
    service = build_context(genesis, build_settings())
    for context in (service, replace(service, noise_key=trainer), replace(service, noise_key=attacker)):
        follower = Follower()
        follower.state = build_initial_state(genesis)
        environment = Environment(follower, VirtualScheduler(None), Durations(0))  # type: ignore[arg-type]
        spec = TrainerSpec(0, trainer, bind(task, shard))
        TrainerNode(
            environment, context, spec, print, add_training=lambda training, *_: trainings.append(training)
        ).step()
    own, with_key, guessed = (training.build_job(None, None).seed for training in trainings)
    assert own == with_key != guessed
    assert get_public_seed(own) == get_public_seed(guessed)
