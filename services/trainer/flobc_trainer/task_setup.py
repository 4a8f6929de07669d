"""What the trainers of one process learn with: the chain's task, their shards, and the settings of their training."""

import logging
from collections.abc import Sequence
from functools import partial
from math import inf
from typing import NamedTuple

from flobc.adapters.filesystem.local_states import FileLocalStates
from flobc.chain.invitations import find_join
from flobc.config.shard_assignment import ShardAssignment
from flobc.errors import UsageError
from flobc.host.process_memory import collecting_rarely
from flobc.learning.frameworks.pytorch.device import set_device, uses_gpu
from flobc.learning.frameworks.thread_limits import count_training_threads, limit_threads, prepare_training_thread
from flobc.learning.learners.port import Learner, Workload, describe_missing_feedback
from flobc.learning.learners.shards import Shards
from flobc.learning.privacy.accountant import count_affordable
from flobc.learning.task_api.train_settings import decode_budget
from flobc.learning.tasks.registry import get_agreed_workload
from flobc.node.batched_training import BatchedTraining
from flobc.node.certified_models import CertifiedModels
from flobc.node.local_update import TrainingEngine, UpdateCoding
from flobc.node.trainer import TrainerContext, TrainerSpec
from flobc.numerics.thread_pool import available_cores
from flobc.ports.stores import ModelStore
from flobc.ports.telemetry import Meter
from flobc.preparation.data_shards import describe_own_small_shards
from flobc.preparation.genesis_builder import validate_same_model
from flobc.preparation.node_learners import open_trainers
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.messages import Join
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import TrainerSettings
from flobc.runtime.study_guard import ServiceChain
from flobc.text.formatting import show_count

logger = logging.getLogger(__name__)

KEPT_MODELS = 3
"""How many models a process keeps in memory, because the trainings of its trainers may start late."""


class LoadedTask(NamedTuple):
    """The learners of one process's trainers.

    Attributes:
        learners: The learner of each trainer.
        shares: The share of all training examples in each of these shards, by the shard's number; empty if unknown.
    """

    learners: list[Learner]
    shares: dict[int, float]


class LoadedTrainers(NamedTuple):
    """The trainers of one process, before they have opened their stores.

    Attributes:
        workload: The chain's task.
        specs: Each trainer's number, key, learner and request to join, in the order of their numbers.
        names: Their names for messages, by public key.
    """

    workload: Workload
    specs: list[TrainerSpec]
    names: dict[bytes, str]


def load_trainers(chain: ServiceChain, settings: TrainerSettings, meter: Meter) -> LoadedTrainers:
    """Load the keys, the task and the data of this process's trainers.

    Args:
        chain: The chain, whose genesis names the task and the trainers that need not ask to join.
        settings: Which trainers run here, and where their keys and data are.
        meter: The metrics, in which each shard's share of the training examples is set.

    Raises:
        UsageError: If a key, a name or an invitation is invalid, or if ``load_task`` refuses the task.
    """
    # The keys are loaded first, so that a wrong key is reported without waiting for the data.
    identities = {index: chain.load_key("trainer", settings.get_key_path(index)) for index in settings.list_indices()}
    names: dict[bytes, str] = {}
    joins: dict[int, Join | None] = {}
    for index, identity in identities.items():
        asked_name = settings.name_node("trainer", index, settings.trainers_per_process)
        name = chain.name_node(identity.public_key, asked_name)
        names[identity.public_key] = name
        joins[index] = find_join(chain.genesis, identity, name, settings.invitation)

    learners, shares = load_task(chain.genesis, settings, len(identities))
    for number, share in shares.items():
        meter.set("flobc_shard_share_ratio", share, shard=str(number))

    specs = [
        TrainerSpec(index, identity, learner, join=joins[index])
        for (index, identity), learner in zip(identities.items(), learners, strict=True)
    ]
    return LoadedTrainers(learners[0].workload, specs, names)


@collecting_rarely()
def load_task(genesis: Genesis, settings: TrainerSettings, count: int) -> LoadedTask:
    """Return the learners of ``count`` trainers for the chain's task.

    Raises:
        UsageError: If the task's code or model differs from the chain's. If the chain needs differential privacy, also
            if the task cannot train with it, or if trainers share examples (PRIV-15).
    """
    # With more trainers than shards, the numbers of the shards wrap around, and two trainers get the same shard.
    needed_shards = count if settings.own_data else settings.list_indices()[-1] + 1
    reuses_shards = needed_shards > settings.shards
    if genesis.params.privacy.noise and (reuses_shards or settings.partition == "shared"):
        raise UsageError(
            f"This trainer would share its examples with another one, so both would reveal something about them. With "
            f"differential privacy, raise FLOBC_SHARDS ({settings.shards}) to at least the number of trainers, and do "
            "not use the partition shared."
        )

    set_device(settings.device)
    workload = get_agreed_workload(genesis.task, genesis.code, model=genesis.model)
    # This thread checks the model as all nodes do. More threads would stay behind, and slow those of the training down.
    limit_threads()

    # The data is loaded before the models are compared, because some tasks need examples to build their model.
    assignment = settings.get_shard_assignment()
    all_learners = open_trainers(workload, assignment, settings.launcher)
    learners = [all_learners.get_trainer(assignment.index + ahead) for ahead in range(count)]

    validate_same_model(workload, genesis)
    if genesis.params.privacy.noise:
        workload.require_gradients()
    if (warning := describe_missing_feedback(workload)) is not None:
        logger.warning("%s", warning)

    shard_names = (f"training shard {(assignment.index + ahead) % assignment.shards}" for ahead in range(count))
    if warning := describe_own_small_shards(genesis, dict(zip(shard_names, learners, strict=True))):
        logger.warning("%s", warning)

    # A party with its own data does not know how much data the others have, so its share is unknown.
    shares = {} if settings.own_data else _compute_shares(all_learners.shards, assignment, count)
    return LoadedTask(learners, shares)


def _compute_shares(shards: Shards | None, assignment: ShardAssignment, count: int) -> dict[int, float]:
    """Return the share of all training examples in each shard of this process, by the shard's number.

    ``shards`` is None if the task divides its data itself. ``count`` is the number of trainers in this process.
    """
    if assignment.partition == "shared":  # every trainer has all examples
        return {0: 1.0}
    if shards is None:
        return {}

    sizes = shards.count_examples()
    own_shards = (index % assignment.shards for index in range(assignment.index, assignment.index + count))
    total = sum(sizes)
    return {shard: sizes[shard] / total for shard in own_shards}


def build_trainer_context(
    workload: Workload, genesis: Genesis, models: ModelStore, settings: TrainerSettings
) -> TrainerContext:
    """Return what the trainers of this process share. Their own privacy budget replaces the chain's (PRIV-17).

    Raises:
        UsageError: If there is a budget, but the chain has no noise to keep it.
    """
    privacy = genesis.params.privacy
    budget = settings.dp_epsilon or decode_budget(genesis.training)
    if 0 < budget < inf and not privacy.noise:
        raise UsageError(
            f"This trainer has the privacy budget {budget:g}, but the chain trains without differential privacy. Use "
            "another chain, or set FLOBC_DP_EPSILON=inf to accept that its updates may reveal its data."
        )

    states_directory = settings.data / "local" / get_chain_id(genesis).hex()
    return TrainerContext(
        TrainingEngine(UpdateCoding(genesis), CertifiedModels(models, place=workload.place)),
        settings.seed,
        max_updates=count_affordable(privacy, budget),
        states=FileLocalStates(states_directory) if workload.keeps_state else None,
    )


def add_training_threads(loop: EventLoop, num_trainers: int) -> None:
    """Give the trainings their own worker threads: one for each trainer, but at most one for each core.

    Each worker builds its own model and optimizer. A GPU may have no room for several, so it gets a single worker.
    """
    threads_per_training = count_training_threads(num_trainers)
    num_workers = 1 if uses_gpu() else min(num_trainers, available_cores())
    loop.add_workers("train", num_workers, partial(prepare_training_thread, threads_per_training))
    logger.info("a training uses %s", show_count(threads_per_training, "thread"))


def build_batching(engine: TrainingEngine, specs: Sequence[TrainerSpec], loop: EventLoop) -> BatchedTraining | None:
    """Return an object that trains all trainers' models together, or None if separate training is faster."""
    if len(specs) == 1 or not specs[0].learner.prefers_batches:
        return None
    return BatchedTraining(engine, loop.scheduler)
