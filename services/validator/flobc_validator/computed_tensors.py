"""Compares a chain's computed tensors with the validator's own, before it certifies models with them (CHAIN-19)."""

from flobc.errors import DataError, TransientError, UsageError
from flobc.learning.learners.port import Workload
from flobc.learning.task_api.computed_tensors import find_invalid_tensor
from flobc.learning.task_api.task import Vector
from flobc.ports.stores import Readable
from flobc.protocol.genesis import Genesis


class ComputedTensors:
    """The chain's vector of computed tensors, as one scoring process knows it.

    Args:
        workload: Computes the validator's own tensors.
        genesis: Names the vector.
        vectors: Fetches what the validator lacks and keeps it, so that every validator can serve the vector.
    """

    def __init__(self, workload: Workload, genesis: Genesis, vectors: Readable[Vector]) -> None:
        self._workload = workload
        self._genesis = genesis
        self._vectors = vectors
        self._is_checked = not genesis.computed_tensors

    def check(self) -> None:
        """Fetch the chain's computed tensors, and compare them once with the task's own.

        If no validator sends them now, the next call tries again.

        Raises:
            UsageError: If a tensor does not match its digest, or is not close to the task's own.
        """
        if self._is_checked:
            return

        try:
            vector = self._vectors.get(self._genesis.computed_tensors)
        except TransientError, DataError:
            return
        if vector is None:
            return

        if name := find_invalid_tensor(self._genesis.model, vector, self._workload.model_info()):
            raise UsageError(
                f"The chain's frozen tensor {name} is not the one that its task computes here, so this validator does "
                "not certify it; ask the maker of the genesis."
            )
        self._is_checked = True
