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
    _validate_partitions(workload, settings)
    source = find_source(settings.data_directory, settings.seed)
    plan = DataPlan(source, settings.trainers, lambda task, _: build_shards(settings, task))
    return workload.open(replace(plan, runs_all_nodes=runs_all_nodes))


def open_trainers(workload: Workload, assignment: ShardAssignment, launcher: str = "") -> Learners:
    """Return the learners of all trainers, for a service whose first trainer has the shard of ``assignment``."""
    return _open(workload, assignment, build_training_shards, OwnNode("trainer", assignment.index, launcher))


def open_validator(workload: Workload, assignment: ShardAssignment, trainers: int, launcher: str = "") -> Learner:
    """Return the learner of a validator service.

    Args:
        workload: The chain's workload.
        assignment: The division of the data among the validators, and the index of this validator's shard.
        trainers: The number of trainers in the genesis. A workload that divides its data itself makes this many parts.
        launcher: As in ``OwnNode``.
    """
    if workload.row_task is None and assignment.validator_partition == "shared":  # one party's own data
        assignment = replace(assignment, shards=1, validator_partition="iid")
    elif workload.row_task is None:
        assignment = replace(assignment, shards=max(trainers, 1))

    node = OwnNode("validator", assignment.index, launcher)
    return _open(workload, assignment, build_validation_shards, node).get_validator(assignment.index)


def _open(
    workload: Workload, assignment: ShardAssignment, divide: Callable[[Task, ShardAssignment], Shards], node: OwnNode
) -> Learners:
    _validate_partitions(workload, assignment)
    source = find_source(assignment.data_directory, assignment.seed)
    return workload.open(DataPlan(source, assignment.shards, lambda task, _: divide(task, assignment), node))


def _validate_partitions(workload: Workload, given: ResolvedSettings | ShardAssignment) -> None:
    for partition in (given.partition, given.validator_partition):
        if workload.row_task is None and partition != "iid":
            raise UsageError(f"This task divides its data itself, so it takes no partition {partition}; leave it out.")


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
