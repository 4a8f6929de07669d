"""A torch task with layers that never leave their trainer."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase

import numpy as np

from flobc.errors import DataError, UsageError
from flobc.learning.frameworks.pytorch.model_errors import explaining_errors
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.task_api.task import Evaluation, Examples, ModelInfo, TrainResult, TrainSettings, Vector

_FITTING_SEED = 0xF17
"""Seed of the division and the training before an evaluation. It is constant, so that scores are comparable."""


@dataclass(eq=False)
class PersonalizedTask(TorchTask):
    """A ``TorchTask`` in which each trainer keeps some layers for itself, as in FedBN or with a personal head.

    A trainer trains all layers, but publishes no change of its local ones. It keeps them between rounds and restarts.
    In the chain's model, they keep their first values.

    Validators and tests have no trainer's layers, so they act like a new site. They train only the local layers on half
    of their examples, with ``default_settings``, and score the other half (Singhal et al. 2021, FedRecon).

    Args:
        name: A short name, for people and for the genesis.
        build_model: Takes no argument, and returns a new module.
        load_splits: Takes a ``DataSource``, and returns ``Splits``. Give them groups, to get results for each site.
        default_settings: How trainers train, unless a run says otherwise, and how evaluations fit the local layers.
        loss: As for ``TorchTask``.
        input_shape: As for ``TorchTask``.
        metrics: As for ``TorchTask``.
        train_model: Replaces the loop of trainers. Evaluations fit the local layers with FLoBC's own loop.
        inferer: As for ``TorchTask``.
        tokenizer: As for ``TorchTask``.
        local_layers: Names of layers or tensors in the module's state dict. They may contain ``*``, as in ``*.bn*``.

    Raises:
        UsageError: A name matches no trained tensor, or no layer is shared. This is found when the model is built.

    Examples:
        >>> from torch import nn
        >>> from flobc import Examples, PersonalizedTask, TrainSettings
        >>> def build():
        ...     return nn.Sequential(nn.Linear(1, 2), nn.Linear(2, 2))
        >>> task = PersonalizedTask("heads", build, lambda source: None, local_layers=["1"])
        >>> first = task.initial_vector(0)
        >>> trained = task.train(first, Examples([[1.0], [2.0]], [0, 1]), TrainSettings(), seed=0).vector
        >>> int((trained != first).sum())  # only the first layer's weights and biases
        4
    """

    local_layers: Sequence[str] = field(kw_only=True)

    def complete_model_info(self, info: ModelInfo) -> ModelInfo:
        """Find the local layers among the module's tensors."""
        self._places = self._find_places(info)
        return info

    def _find_places(self, info: ModelInfo) -> dict[str, tuple[slice, tuple[int, ...]]]:
        """Return the coordinates and the shape of each local tensor."""
        layers = [self.local_layers] if isinstance(self.local_layers, str) else self.local_layers
        places: dict[str, tuple[slice, tuple[int, ...]]] = {}
        for layer in layers:
            layer_places = {
                tensor.name: (slice(start, stop), tensor.shape)
                for tensor, start, stop in info.layout
                if fnmatchcase(tensor.name, layer) or fnmatchcase(tensor.name, f"{layer}.*")
            }
            if not layer_places:
                last_names = ", ".join(tensor.name for tensor, _, _ in info.layout[-6:])
                raise UsageError(
                    f"The model of {self.name} trains no layer {layer!r}; its last tensors are {last_names}."
                )
            places |= layer_places

        if all(tensor.name in places for tensor in info.tensors if tensor.kind == "train"):
            raise UsageError(f"All layers of {self.name} are local, so trainers would share nothing; name fewer.")
        return places

    def train(self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int) -> TrainResult:
        """Train like a trainer in its first round, whose local layers are the chain's. The result keeps them."""
        result = super().train(vector, examples, settings, seed)
        return replace(result, vector=self._combine(shared=result.vector, local=vector))

    def train_with_state(
        self, vector: Vector, examples: Examples, settings: TrainSettings, seed: int, state: bytes
    ) -> tuple[TrainResult, bytes]:
        """Train with the trainer's own local layers, which ``state`` holds as a safetensors file.

        Returns:
            The trained model with the local layers of ``vector``, and the trained local layers as the new state.

        Raises:
            DataError: ``state`` holds other layers.
        """
        from safetensors import SafetensorError  # noqa: PLC0415 - only needed here
        from safetensors.numpy import load, save  # noqa: PLC0415

        self.model_info()  # finds the places of the local layers
        start_vector = vector.copy()
        if state:
            try:
                stored_layers = load(state)
                for name, (place, _) in self._places.items():
                    start_vector[place] = stored_layers[name].reshape(-1)
            except (SafetensorError, KeyError, ValueError) as error:
                raise DataError(
                    f"A trainer's stored local layers do not fit {self.name} ({error}); restore or delete its state."
                ) from error

        result = super().train(start_vector, examples, settings, seed)
        if not np.isfinite(result.vector).all():
            return result, state  # such an update is never published, and must not spoil later trainings

        trained_layers = {name: result.vector[place].reshape(shape) for name, (place, shape) in self._places.items()}
        return replace(result, vector=self._combine(shared=result.vector, local=vector)), save(trained_layers)

    def _combine(self, shared: Vector, local: Vector) -> Vector:
        combined = shared.copy()
        for place, _ in self._places.values():
            combined[place] = local[place]
        return combined

    def evaluate(self, vector: Vector, examples: Examples) -> Evaluation:
        """Fit the local layers to half of the examples, and score the other half. Fewer than four are only scored."""
        return super().evaluate(*self._fit(vector, examples))

    def evaluate_with_metric(self, vector: Vector, examples: Examples, name: str) -> tuple[Evaluation, float]:
        """Score like :meth:`evaluate`, and compute one metric on the same half."""
        return super().evaluate_with_metric(*self._fit(vector, examples), name)

    def judge_many(self, vectors: Sequence[Vector], examples: Examples) -> list[Evaluation]:
        """Score each vector like :meth:`evaluate`, but let BatchNorm use the statistics of the examples."""
        evaluator = self.prepare_parts(examples).evaluator
        return [evaluator.evaluate(*self._fit(vector, examples), judged=len(examples) > 2) for vector in vectors]

    def measure(self, vector: Vector, examples: Examples) -> dict[str, float]:
        """Fit the local layers like :meth:`evaluate`, and compute the task's metrics on the other half."""
        return super().measure(*self._fit(vector, examples))

    def list_advice(self, vector: Vector, test: Examples, *, is_private: bool = False) -> Sequence[str]:
        """Fit the local layers like :meth:`evaluate`, and look for problems of the model on the other half."""
        return super().list_advice(*self._fit(vector, test), is_private=is_private)

    def _fit(self, vector: Vector, examples: Examples) -> tuple[Vector, Examples]:
        """Train only the local layers on half of the examples. Return the resulting model and the other half."""
        if len(examples) < 4:  # BatchNorm needs two examples in each half
            return vector, examples

        info = self.model_info()
        order = np.random.default_rng(_FITTING_SEED).permutation(len(examples))
        fitting_half, scoring_half = (examples[rows] for rows in np.array_split(order, 2))

        trainer = self.prepare_parts(fitting_half).trainer
        local_ranges = [
            slice(start, stop)
            for tensor, start, stop in info.layout
            if tensor.kind == "train" and tensor.name in self._places
        ]
        with explaining_errors(self.name, fitting_half):
            fitted = trainer.train_weights(vector, fitting_half, self.default_settings, _FITTING_SEED, local_ranges)
        return self._combine(shared=vector, local=fitted.vector), scoring_half

    def require_gradients(self) -> None:
        """Refuse differential privacy.

        Raises:
            UsageError: Always, because the local layers learn without noise.
        """
        raise UsageError(
            f"{self.name} cannot train with differential privacy, because its local layers learn from all examples "
            "without noise and affect every gradient; use a TorchTask."
        )
