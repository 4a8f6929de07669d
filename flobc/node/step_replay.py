"""A model from an earlier one and the steps between them. Trainers, ledgers and a validator's readers all use this."""

from collections.abc import Iterable

from flobc.errors import DataError, PayloadFault
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.model_spec import build_step_coding
from flobc.learning.task_api.task import Vector
from flobc.protocol.genesis import Genesis


class StepReplay:
    """Applies the steps of one chain, and returns only models that have the certified digest (AGG-50).

    Attributes:
        coding: How the chain's steps are encoded.
    """

    def __init__(self, genesis: Genesis) -> None:
        self.coding = build_step_coding(genesis)
        self._version = genesis.version

    def is_model(self, model: Vector, digest: bytes) -> bool:
        """Return whether a vector is the model of this chain that has ``digest``."""
        coding = self.coding
        return (
            len(model) == coding.layout.size and compute_model_digest(model, coding.chunk_size, self._version) == digest
        )

    def apply(
        self, model: Vector, steps: Iterable[bytes | None], digest: bytes, *, failure: str, overwrite: bool = False
    ) -> Vector | None:
        """Return the model that the steps lead to, or None if one of them is missing.

        Args:
            model: The model to start from, float32[D].
            steps: The encoded steps, oldest first, with None for a missing one. They are read one at a time.
            digest: The digest that the result must have.
            failure: The error's message, which names where the steps came from.
            overwrite: Whether the result may take the memory of ``model``.

        Raises:
            DataError: A step cannot be decoded, or the result has another digest.
        """
        out = model if overwrite else None
        for step in steps:
            if step is None:
                return None
            try:
                model = out = self.coding.apply(model, step, out)
            except PayloadFault as fault:
                raise DataError(failure) from fault

        if not self.is_model(model, digest):
            raise DataError(failure)
        return model
