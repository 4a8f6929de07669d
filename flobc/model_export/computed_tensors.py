"""Give an export the chain's own bytes of the frozen tensors that this machine rounds differently."""

from collections.abc import Mapping

from flobc.chain.readers import ChainReader
from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.tensor_files import Replacement
from flobc.learning.task_api.capabilities import ComputedTensorTask, has_capability
from flobc.learning.task_api.computed_tensors import are_values_close, unpack_computed
from flobc.learning.task_api.task import Task, compute_tensor_digest
from flobc.protocol.genesis import ModelSpec


def list_replacements(reader: ChainReader, task: Task) -> list[Replacement]:
    """Return the chain's bytes for each computed tensor that the task rounds differently on this machine.

    There are none on the machine that created the chain.

    Raises:
        DataError: The chain's computed tensors are needed, but missing or damaged.
        UsageError: One of them is not what the task computes.
    """
    model = reader.genesis.model
    if not model.stored_tensors:
        return []

    own_values = _build_own_values(task, model)
    own_digests = {
        tensor.name: compute_tensor_digest(tensor.dtype, tensor.shape, own_values[tensor.name])
        for tensor in model.stored_tensors
        if tensor.name in own_values
    }
    differing_names = {
        tensor.name for tensor in model.stored_tensors if own_digests.get(tensor.name, tensor.digest) != tensor.digest
    }
    if not differing_names:
        return []

    vector = reader.model(reader.genesis.computed_tensors)
    if vector is None:
        raise DataError(
            f"This machine computes {min(differing_names)} a little otherwise than the chain has it, and "
            f"{reader.name} lacks the chain's values; choose a copy of the chain with its first model."
        )

    replacements = []
    for tensor, values in unpack_computed(model, vector):
        if tensor.name not in differing_names:
            continue
        if compute_tensor_digest(tensor.dtype, tensor.shape, values) != tensor.digest:
            raise DataError(f"The frozen tensor {tensor.name} in {reader.name} is damaged; choose another copy.")

        if not are_values_close(tensor, values, own_values[tensor.name]):
            raise UsageError(
                f"The frozen tensor {tensor.name} of {task.name} has other values here than on the chain; use the "
                "weights with which the chain was created."
            )
        replacements.append(Replacement(own_digests[tensor.name], values))
    return replacements


def _build_own_values(task: Task, model: ModelSpec) -> Mapping[str, bytes]:
    """Return the bytes of the task's computed tensors by name. Whoever exports often has no party's data."""
    if has_capability(task, ComputedTensorTask):
        return task.build_computed_tensors(model)
    return {tensor.name: tensor.values for tensor in task.model_info().tensors if tensor.values}
