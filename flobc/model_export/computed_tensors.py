"""Give an export the chain's own bytes of the frozen tensors that this machine rounds differently."""

from flobc.chain.readers import ChainReader
from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.tensor_files import Replacement
from flobc.learning.learners.port import Workload
from flobc.learning.task_api.computed_tensors import are_values_close, unpack_computed
from flobc.learning.task_api.task import compute_tensor_digest


def list_replacements(reader: ChainReader, workload: Workload) -> list[Replacement]:
    """Return the chain's bytes for each computed tensor that the task rounds differently on this machine.

    There are none on the machine that created the chain.

    Raises:
        DataError: The chain's computed tensors are needed, but missing or damaged.
        UsageError: One of them is not what the task computes.
    """
    model = reader.genesis.model
    if not model.stored_tensors:
        return []

    own_values = workload.build_computed_tensors(model)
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
                f"The frozen tensor {tensor.name} of {workload.name} has other values here than on the chain; use the "
                "weights with which the chain was created."
            )
        replacements.append(Replacement(own_digests[tensor.name], values))
    return replacements
