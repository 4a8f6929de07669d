"""Tell the frozen tensors that a module's code has computed from those that it has read from a checkpoint.

torch does not record where a tensor's values come from, so this follows rules:

- The backbone of a pretrained transformers model has read its tensors, and so has any part with a large frozen base.
- Quantisation and adapters such as PiSSA compute new weights from such a base. These are too large to travel.
- Integers, zeros and running statistics are exact. Every other tensor may have been computed, and travels.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import chain
from typing import Any, NamedTuple

import numpy as np
import torch
from torch import Tensor, nn

from flobc.learning.frameworks.pytorch.huggingface_files import (
    changes_base,
    has_adapter,
    import_library,
    is_of_transformers,
)
from flobc.learning.frameworks.pytorch.model_factory import compute_digest, has_large_base
from flobc.learning.frameworks.pytorch.placement import gather
from flobc.learning.frameworks.pytorch.running_statistics import STATISTICS_NAMES
from flobc.learning.task_api.computed_tensors import (
    are_sketches_close,
    compute_sketch,
    count_padded_bytes,
    decode_values,
)
from flobc.learning.task_api.task import ModelInfo
from flobc.protocol.genesis import MAX_COMPUTED_BYTES, STORED_DTYPES, ComputedTensor, TensorSpec


class Computed(NamedTuple):
    """The fields ``sketch`` and ``values`` of a ``TensorInfo``."""

    sketch: bytes
    values: bytes = b""


def describe_computed(module: nn.Module, info: ModelInfo) -> ModelInfo:
    """Return ``info`` with the sketches and values of those frozen tensors that the module has computed."""
    frozen_names = [tensor.name for tensor in info.tensors if tensor.kind == "frozen"]
    computed = find_computed(module, frozen_names)

    tensors = list(info.tensors)
    for index, tensor in enumerate(info.tensors):
        if tensor.name in computed:
            sketch, values = computed[tensor.name]
            tensors[index] = replace(tensor, sketch=sketch, values=values)
    return replace(info, tensors=tuple(tensors))


def find_computed(module: nn.Module, frozen_names: list[str]) -> dict[str, Computed]:
    """Return those of the frozen tensors that the module has computed, by their names in the state dict.

    If the module is sharded, all ranks must call this.
    """
    state = module.state_dict(keep_vars=True)
    frozen = {name: state[name] for name in frozen_names if name in state}
    computed = dict(_sketch_changed_base(module, frozen))

    loaded_ids = set(map(id, _iterate_loaded(module)))
    remaining_bytes = MAX_COMPUTED_BYTES
    for name, tensor in frozen.items():
        dtype = str(tensor.dtype).removeprefix("torch.")
        is_exact = dtype not in STORED_DTYPES or id(tensor) in loaded_ids or name.endswith(STATISTICS_NAMES)
        size_bytes = tensor.numel() * tensor.element_size()
        if is_exact or name in computed or size_bytes > remaining_bytes:
            continue

        whole = gather(tensor)
        if whole.any():  # zeros are exact too
            computed[name] = _sketch_with_values(whole, STORED_DTYPES[dtype])
            remaining_bytes -= count_padded_bytes(size_bytes)
    return computed


def _sketch_with_values(tensor: Tensor, real_dtype: str) -> Computed:
    """Return the sketch and the bytes of a tensor on the CPU. A complex number counts as two of ``real_dtype``."""
    real = torch.view_as_real(tensor.resolve_conj()) if tensor.is_complex() else tensor
    values = real.contiguous().reshape(-1).view(torch.uint8).numpy().tobytes()

    # arcsinh is a logarithmic scale, so huge numbers, such as those of an attention mask, do not hide the others.
    numbers = np.nan_to_num(decode_values(values, real_dtype).astype(np.float64))
    return Computed(compute_sketch(np.arcsinh(numbers)), values)


def find_differing_tensor(
    module: nn.Module, frozen: Sequence[TensorSpec], computed: Sequence[ComputedTensor]
) -> str | None:
    """Return the name of the first of a chain's ``frozen`` tensors that is missing or different in a module, or None.

    The tensors in ``computed`` may differ by rounding.
    """
    state = module.state_dict()
    differing_names = {
        tensor.name
        for tensor in frozen
        if tensor.name not in state or compute_digest(state[tensor.name]) != tensor.digest
    }
    if not differing_names:
        return None

    own_computed = find_computed(module, [tensor.name for tensor in frozen])
    chain_sketches = {tensor.name: tensor.sketch for tensor in computed}

    for tensor in frozen:
        name = tensor.name
        # The sketch of a quantised weight covers its scales, so it counts even if the digests are equal.
        if name in chain_sketches and name in own_computed:
            is_same = are_sketches_close(chain_sketches[name], own_computed[name].sketch, tensor.dtype)
        else:
            is_same = name not in differing_names
        if not is_same:
            return name
    return None


def _iterate_loaded(module: nn.Module) -> Iterator[Tensor]:
    """Yield the tensors that presumably come from a checkpoint: those of pretrained backbones and of large bases."""
    if _is_pretrained(module):
        # A checkpoint often lacks the head and the pooler, which are then drawn at random.
        backbone = getattr(module, "base_model")  # noqa: B009 - a property of transformers
        if backbone is not None:
            tensors = chain(backbone.named_parameters(), backbone.named_buffers())
            yield from (tensor for name, tensor in tensors if not name.startswith("pooler."))
        if backbone is module:
            return

    # Judge each part alone, because a small one beside a large base may well be computed.
    for part in module.children():
        if any(map(_is_pretrained, part.modules())):
            yield from _iterate_loaded(part)
        elif has_large_base(part):
            yield from part.parameters()


def _is_pretrained(module: nn.Module) -> bool:
    return is_of_transformers(module) and not has_adapter(module) and bool(module.name_or_path)


def _sketch_changed_base(module: nn.Module, frozen: Mapping[str, Tensor]) -> Iterator[tuple[str, Computed]]:
    """Yield the sketches of the weights that quantisation or an adapter has computed from a pretrained base."""
    has_changed_base = any(has_adapter(part) and changes_base(part) for part in module.modules())
    for name, tensor in frozen.items():
        weight_name = name[: name.rfind("weight.") + len("weight")]  # the scales of X.weight are named X.weight.*
        if _is_quantised(tensor):
            yield name, _sketch(_dequantise(tensor))
        elif _is_quantised(frozen.get(weight_name)):
            yield name, Computed(sketch=b"")  # the scales of a quantised weight, whose own sketch covers them
        elif has_changed_base and name.endswith(".base_layer.weight"):
            yield name, _sketch(tensor)


def _is_quantised(tensor: Tensor | None) -> bool:
    return getattr(tensor, "quant_state", None) is not None


def _dequantise(weight: Any) -> Tensor:
    functional = import_library("bitsandbytes.functional")
    values: Tensor = functional.dequantize_4bit(weight.data, weight.quant_state)
    return values


def _sketch(weights: Tensor) -> Computed:
    return Computed(compute_sketch(gather(weights).float().numpy()))
