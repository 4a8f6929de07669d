"""Give the nodes of one process their learners. Each node gets the same data in a service as in a run."""

from collections.abc import Callable
from dataclasses import replace

from flobc.config.run_parameters import ResolvedSettings
from flobc.config.shard_assignment import ShardAssignment
from flobc.errors import UsageError
from flobc.learning.data.party_files import find_nonfinite_value
from flobc.learning.learners.port import DataPlan, Learner, Learners, OwnNode, Workload
from flobc.learning.learners.shards import LazyShards, Shards
from flobc.learning.task_api.task import Task
from flobc.preparation.data_shards import build_shards, build_training_shards, build_validation_shards, find_source


def open_learners(settings: ResolvedSettings, workload: Workload, *, runs_all_nodes: bool = True) -> Learners:
    """Return the learners of all nodes of a chain.

    Args:
        settings: Say where the data is, and how it is divided.
        workload: The chain's workload.
        runs_all_nodes: False if this process only prepares the chain for services.

    Raises:
        UsageError: If the data is missing, is too small for this number of nodes, or does not fit a scheme.
    """
    plan = _plan_data(settings, settings.trainers, lambda task: build_shards(settings, task))
    return _open(
        workload, replace(plan, runs_all_nodes=runs_all_nodes), settings.partition, settings.validator_partition
    )


def open_trainers(workload: Workload, assignment: ShardAssignment, launcher: str = "") -> Learners:
    """Return the learners of all trainers, for a service whose first trainer has the shard of ``assignment``."""
    plan = _plan_data(assignment, assignment.shards, lambda task: build_training_shards(task, assignment))
    node = OwnNode("trainer", assignment.index, launcher)
    return _open(workload, replace(plan, node=node), assignment.partition, assignment.validator_partition)


def open_validator(workload: Workload, assignment: ShardAssignment, trainers: int, launcher: str = "") -> Learner:
    """Return the learner of a validator service.

    Args:
        workload: The chain's workload.
        assignment: The division of the data among the validators, and the index of this validator's shard.
        trainers: The number of trainers in the genesis. A workload that divides its data itself makes this many parts.
        launcher: As in ``OwnNode``.
    """
    # A shared validation set is one party's own data, which nobody divides.
    is_shared = assignment.validator_partition == "shared"
    parts, scheme = (1, "iid") if is_shared else (max(trainers, 1), assignment.validator_partition)
    plan = _plan_data(assignment, parts, lambda task: build_validation_shards(task, assignment))
    node = OwnNode("validator", assignment.index, launcher)
    return _open(workload, replace(plan, node=node), assignment.partition, scheme).get_validator(assignment.index)


def _plan_data(given: ResolvedSettings | ShardAssignment, parts: int, divide: Callable[[Task], Shards]) -> DataPlan:
    return DataPlan(find_source(given.data_directory, given.seed), parts, lambda task, _: divide(task))


def _open(workload: Workload, plan: DataPlan, *schemes: str) -> Learners:
    for scheme in schemes:
        if workload.row_task is None and scheme != "iid":
            raise UsageError(f"This task divides its data itself, so it takes no partition {scheme}; leave it out.")
    return workload.open(plan)


def find_nonfinite_training_value(workload: Workload, assignment: ShardAssignment, ahead: int) -> str | None:
    """Return the place of a value in a trainer's data that is not finite, or None if FLoBC sees none.

    Args:
        workload: Loads the data again, because the place is a row of the whole data.
        assignment: How to divide it, and the shard of the first trainer in this process.
        ahead: How many shards after that one the trainer's shard comes.
    """
    if workload.row_task is None:
        return None

    shards = build_training_shards(workload.row_task, assignment).trainers
    assert isinstance(shards, LazyShards)
    place = shards.find_nonfinite_value((assignment.index + ahead) % assignment.shards)
    return None if place is None else f"the training data's {place}"


def find_nonfinite_validation_value(validator: Learner) -> str | None:
    """Return the place of a value in a validator's data that is not finite, or None if FLoBC sees none."""
    place = None if validator.rows is None else find_nonfinite_value(validator.rows)
    return None if place is None else f"its shard's {place}"
