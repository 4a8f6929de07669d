"""Export certified models for other programs, with the tensor names and dtypes of the original module."""

from __future__ import annotations

from pathlib import Path
from typing import Any, cast

import torch
from torch import Tensor, nn

from flobc.data.task_uri import ENCODING
from flobc.errors import DataError, UsageError
from flobc.frameworks.pytorch.huggingface_files import (
    Run,
    build_probe_inputs,
    has_adapter,
    is_of_transformers,
    save_checked,
)
from flobc.frameworks.pytorch.keras_models import is_of_keras, unwrap_keras, wrap_keras
from flobc.frameworks.pytorch.model_factory import ModelFactory, compute_digest, view_as_floats
from flobc.frameworks.pytorch.placement import get_local
from flobc.protocol.genesis import ModelSpec, place_tensors
from flobc.task_api.task import Examples, Vector


def restore_module(factory: ModelFactory, spec: ModelSpec, vector: Vector) -> nn.Module:
    """Build the task's module and return it with the values of the chain's model, ``vector``.

    **Raises** UsageError if a tensor does not match ``spec``. Frozen tensors are compared by their digests (CHAIN-19).
    """
    module = factory.build(seed=0, dry_run=lambda lazy: _size_layers(lazy, spec))
    tensors = {name: tensor for name, tensor in module.state_dict(keep_vars=True).items() if isinstance(tensor, Tensor)}
    for tensor in spec.tensors:
        if tensor.name not in tensors:
            raise UsageError(f"This model lacks the tensor {tensor.name} of the chain's model; use the chain's model.")
        if tensor.kind == "frozen" and compute_digest(tensors[tensor.name]) != tensor.digest:
            raise UsageError(
                f"The frozen tensor {tensor.name} has other values here than on the chain; use the weights with "
                "which the chain was created."
            )
    with torch.no_grad():
        for tensor, start, stop in place_tensors(spec.tensors):
            view = view_as_floats(tensors[tensor.name])
            if view.numel() != stop - start:
                raise UsageError(
                    f"The tensor {tensor.name} has the shape {tuple(view.shape)} here and {tensor.shape} on the chain; "
                    "use the model with which the chain was created."
                )
            view.copy_(torch.from_numpy(vector[start:stop]).view(view.shape))
    return module.eval()


class ExportMixin:
    """The methods of ``ExportableTask``, for a task whose ``_factory`` builds its model."""

    _factory: ModelFactory

    def _load_few(self) -> Examples:
        raise NotImplementedError

    def _run_few(self, module: nn.Module) -> Any:
        raise NotImplementedError

    def restore_model(self, vector: Vector, model: ModelSpec) -> nn.Module:
        """Return a certified model as a module of ``build_model``, in evaluation mode."""
        module: nn.Module = unwrap_keras(restore_module(self._factory, model, vector))
        return module

    def encode_model(self, vector: Vector, model: ModelSpec) -> bytes:
        """Return a certified model as a safetensors file, which a module of ``build_model`` can load."""
        return encode_module(self.restore_model(vector, model))

    def save_folder(self, vector: Vector, model: ModelSpec, directory: Path) -> None:
        """Write a certified model as a folder that its library loads, or else as the file ``model.safetensors``.

        **Raises** UsageError if a model of transformers has other outputs after it was loaded from the folder.
        """
        module = self.restore_model(vector, model)
        if not is_of_transformers(module):
            _save_other(module, directory)
            return
        if ENCODING in dict(module.named_buffers(recurse=False)):
            delattr(module, ENCODING)  # transformers would report it as unknown; the manifest has it
        save_checked(module, lambda: self._factory.build(seed=0), self._choose_run(module), directory)

    def _choose_run(self, module: nn.Module) -> Run:
        """Return how to compute outputs: from the task's examples, or from random inputs if it has none here."""
        try:
            self._load_few()
        except DataError:
            inputs = build_probe_inputs(module)
            return lambda loaded: loaded(**inputs)
        return self._run_few


def _size_layers(module: nn.Module, spec: ModelSpec) -> None:
    """Give lazy layers the sizes that the chain's model has."""
    state = {
        tensor.name: torch.zeros(tensor.shape, dtype=getattr(torch, tensor.dtype))
        for tensor in spec.tensors
        if not tensor.dtype.startswith("complex")
    }
    module.load_state_dict(state, strict=False)


def encode_module(module: nn.Module) -> bytes:
    """Return the module's state dict as a safetensors file. A tied tensor appears under each of its names."""
    from safetensors.torch import save  # noqa: PLC0415 - not needed to learn

    state = wrap_keras(module).state_dict()
    return save(
        {
            name: get_local(tensor).to("cpu", copy=True).contiguous()
            for name, tensor in state.items()
            if isinstance(tensor, Tensor)
        }
    )


def _save_other(module: nn.Module, directory: Path) -> None:
    """Write a module with its own ``save_pretrained``, or as ``model.safetensors``. An adapter needs both.

    A model of Keras also becomes ``model.keras``.
    """
    if is_of_keras(module):
        cast(Any, module).save(directory / "model.keras")
    save = getattr(module, "save_pretrained", None)
    if callable(save):
        save(directory)
    if not callable(save) or has_adapter(module):
        (directory / "model.safetensors").write_bytes(encode_module(module))
