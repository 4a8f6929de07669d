"""Compare the outputs of two modules that should be the same model, and name the constants in which they differ."""

import dataclasses
import hashlib
import math
from collections.abc import Callable, Iterator, Mapping
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor, nn

from flobc.learning.frameworks.pytorch.determinism import own_randomness
from flobc.learning.frameworks.pytorch.model_factory import ModuleState, compute_digest, list_state, view_as_floats
from flobc.learning.task_api.capabilities import REHEARSAL_MOVE
from flobc.learning.task_api.model_constants import digest_numbers

CHECK_SEED = 0xC4EC
"""Any seed but that of the chain's modules, so that a check notices tensors that a builder or loader draws."""
_TOLERANCE = 1e-3
HALF_TOLERANCE = 0.05
"""The share of the outputs' norm that rounding can explain, with float32 and with 16 bits."""
_KEPT_OUTPUTS = 1 << 20
"""Of a larger output, only a regular sample is compared, because the logits of long texts take gigabytes."""

Run = Callable[[nn.Module], Any]
"""A function that returns a module's outputs for a few examples."""


@dataclasses.dataclass(frozen=True, eq=False)
class Behaviour:
    """A module's ``outputs``, of shape (N,), and its ``constants`` outside the state dict. It holds no weights."""

    outputs: npt.NDArray[np.float64]
    constants: Mapping[str, object]
    tolerance: float

    def describe_difference(self, other: Behaviour) -> str | None:
        """Return how the outputs of ``other`` differ by more than rounding, or None."""
        distance = math.inf
        if self.outputs.shape == other.outputs.shape:
            squared_error = ((other.outputs - self.outputs) ** 2).sum()
            distance = math.sqrt(squared_error / max((self.outputs**2).sum(), 1e-24))
        if distance <= self.tolerance:
            return None

        differing_names = [name for name, value in self.constants.items() if other.constants.get(name, value) != value]
        cause = f", and it has other values in {', '.join(differing_names[:4])}" if differing_names else ""
        return f"its outputs differ from those of the chain's model by {distance:.1%}{cause}"


def list_constants(module: nn.Module) -> dict[str, object]:
    """Return what a module holds outside its state dict: numbers as texts, arrays as digests, and lists of these."""
    skipped_ids = set(map(id, module.state_dict(keep_vars=True).values()))
    constants: dict[str, object] = {}
    for path, layer in module.named_modules():
        for key, attribute in (*vars(layer).items(), *layer.named_buffers(recurse=False)):
            if key not in ("training", "_buffers"):
                constants.update(_list_constants(f"{path}.{key}".lstrip("."), attribute, skipped_ids))
    return constants


def digest_unsaved(module: nn.Module, *, with_floats: bool = False) -> dict[str, bytes]:
    """Return a digest of each tensor and array that a module holds outside its state dict, by attribute path.

    Equal weights do not make equal models: ``.to(torch.bfloat16)`` also rounds a Llama's rotary frequencies, but
    loading it in that dtype does not.

    With ``with_floats``, attributes that are floats or lists of floats are included. The result has the form of
    ``ModelInfo.constants``.
    """
    saved_ids = set(map(id, module.state_dict(keep_vars=True).values()))
    digests = {}
    for path, layer in module.named_modules():
        # Skip the layers of these libraries. Their values follow from a configuration or from weights, in ways that
        # change between versions.
        if type(layer).__module__.startswith(("transformers.", "peft.", "bitsandbytes.")):
            continue
        if is_torchmetrics_metric(layer):  # it caches a site's results
            continue

        attributes = {} if type(layer).__module__.startswith("flobc.") else vars(layer)
        for key, value in (*attributes.items(), *layer.named_buffers(recurse=False)):
            # Pruning and spectral_norm derive a weight from KEY_orig. Lightning's example is only for its summary.
            is_left_out = id(value) in saved_ids or hasattr(layer, f"{key}_orig") or key.endswith("example_input_array")
            array = None if is_left_out else _as_array(value, with_floats)
            if array is not None:
                digests[f"{path}.{key}".lstrip(".")] = digest_numbers(array)
    return digests


def _as_array(value: Any, with_floats: bool) -> npt.NDArray[Any] | None:
    """Return an attribute's numbers as an array, or None if it is not a constant that ``digest_unsaved`` covers."""
    if isinstance(value, Tensor):
        if value.requires_grad or value.is_meta or value.is_quantized or value.layout != torch.strided:
            return None
        real = view_as_floats(value)
        return real.to("cpu", torch.float64 if real.is_floating_point() else torch.int64, copy=True).numpy()
    if isinstance(value, np.ndarray):
        return value if value.dtype.kind in "biuf" else None

    items = value if isinstance(value, list | tuple) and value else [value]
    return np.array(items) if with_floats and all(isinstance(each, float | np.floating) for each in items) else None


def observe(module: nn.Module, run: Run) -> Behaviour:
    """Run a module in evaluation mode with fixed random numbers, and return its outputs and its constants."""
    state_tensors = list_state(module).values()
    constants = list_constants(module)

    ModuleState(module, state_tensors).seed_generators(CHECK_SEED)
    with own_randomness(CHECK_SEED), torch.no_grad():
        flat_outputs = [
            view_as_floats(tensor.detach()).reshape(-1) for tensor in iterate_output_tensors(run(module.eval()))
        ]

    output_samples = [tensor[:: len(tensor) // _KEPT_OUTPUTS + 1].cpu().double().numpy() for tensor in flat_outputs]
    outputs = np.nan_to_num(np.concatenate([np.empty(0), *output_samples]), posinf=0, neginf=0)
    has_16_bits = any(tensor.dtype in (torch.float16, torch.bfloat16) for tensor in state_tensors)
    return Behaviour(outputs, constants, HALF_TOLERANCE if has_16_bits else _TOLERANCE)


def move_weights(module: nn.Module) -> nn.Module:
    """Change the trained weights at random, as a training would. A new adapter has no effect, and so shows no fault."""
    generator = torch.Generator().manual_seed(CHECK_SEED)
    for weight in (view_as_floats(each.detach()) for each in module.parameters() if each.requires_grad):
        noise = torch.randn(weight.shape, generator=generator).mul_(REHEARSAL_MOVE).to(weight)
        weight.add_(noise.mul_(weight) if weight.any() else noise)  # a positive weight stays positive
    return module


def is_torchmetrics_metric(layer: nn.Module) -> bool:
    """Return whether a layer is a torchmetrics ``Metric``, without importing that library."""
    return any(kind.__module__ == "torchmetrics.metric" for kind in type(layer).__mro__)


def has_low_precision(module: nn.Module) -> bool:
    """Return whether any of a module's weights has fewer than 32 bits."""
    return any(weight.element_size() < 4 for weight in module.parameters())


def iterate_output_tensors(outputs: Any) -> Iterator[Tensor]:
    """Yield the tensors in a module's outputs, also those inside containers and distributions."""
    if isinstance(outputs, Tensor):
        yield outputs.to_dense()
    elif isinstance(outputs, Mapping | list | tuple):
        for each in outputs.values() if isinstance(outputs, Mapping) else outputs:
            yield from iterate_output_tensors(each)
    elif dataclasses.is_dataclass(outputs) or isinstance(outputs, torch.distributions.Distribution):
        yield from iterate_output_tensors(getattr(outputs, "__dict__", {}))


def _list_constants(name: str, value: Any, skipped_ids: set[int]) -> Iterator[tuple[str, object]]:
    """Yield ``name`` with a comparable form of an attribute's value, or nothing if the value is no constant.

    Objects in ``skipped_ids`` are left out: the tensors of the state dict, and containers that were visited before.
    """
    if isinstance(value, str):  # such as a path, which may differ from process to process
        return
    if isinstance(value, int | float | np.generic):
        yield name, repr(value)
    elif id(value) in skipped_ids:
        return
    elif isinstance(value, Tensor):
        yield name, compute_digest((value if value.layout == torch.strided else value.to_dense()).clone())
    elif isinstance(value, np.ndarray):
        yield name, hashlib.sha256(value.tobytes()).digest()
    elif isinstance(value, nn.Module):  # a layer in a plain list is not a submodule
        yield name, [each for weight in value.parameters() for _, each in _list_constants(name, weight, skipped_ids)]
    elif isinstance(value, dict | list | tuple) and value and not name.endswith("_modules"):
        skipped_ids.add(id(value))
        items = value.values() if isinstance(value, dict) else value
        yield name, [each for item in items for _, each in _list_constants(name, item, skipped_ids)]
