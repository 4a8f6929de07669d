"""Reads and writes the tensors of a script's model in place, wherever they lie and however they are sharded.

A rank holds only one whole tensor at a time, so a model need not fit into the memory of one rank.
"""

from __future__ import annotations

import sys
from contextlib import nullcontext
from functools import cache
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parallel import DataParallel, DistributedDataParallel
from torch.nn.parameter import is_lazy

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.model_factory import compute_digest, list_embeddings, view_as_floats
from flobc.learning.frameworks.pytorch.placement import get_local, is_distributed, list_sharded
from flobc.learning.frameworks.script.ranks import Ranks
from flobc.learning.task_api.model_constants import digest_numbers
from flobc.learning.task_api.task import ModelInfo, TensorInfo
from flobc.protocol.genesis import TensorKind

_REPLICATING = (DistributedDataParallel, DataParallel)
_REFUSED = {"FullyShardedDataParallel": "FSDP1", "DeepSpeedEngine": "DeepSpeed"}
"""Wrappers that keep the real weights outside the module's parameters."""
_BATCH_COUNTER = "num_batches_tracked"
_SAMPLED = 256
"""A step or a copy changes almost all values of a tensor, so a few show it."""
_RANK_TOLERANCE = 1e-6
"""Ranks take the same steps, but different devices may round them differently."""


def unwrap(module: nn.Module) -> nn.Module:
    """Return a model without the wrappers of DDP and ``torch.compile`` around it."""
    return unwrap(next(module.children())) if _is_wrapper(module) else module


def _is_wrapper(module: nn.Module) -> bool:
    origin = type(module).__module__
    # Finding the class imports the compiler, which takes a second.
    may_be_compiled = origin.startswith("torch.") and not origin.startswith(("torch.nn.", "torch.distributed."))
    return isinstance(module, _REPLICATING) or (may_be_compiled and isinstance(module, _find_compiled_class()))


@cache
def _find_compiled_class() -> type:
    """Return the class of the wrappers that ``torch.compile`` makes, which has no public name."""

    class Unused(nn.Module):
        """No model is of this class, which is the result if compiling is switched off."""

    return type(torch.compile(Unused(), backend="eager"))


def reshard(module: nn.Module) -> None:
    """Drop the whole weights that FSDP2 keeps after a forward pass. It would use them instead of new ones."""
    for layer in list_sharded(module):
        layer.reshard()


def gather(tensor: Any) -> Tensor:
    """Return the whole tensor on the CPU. If it is sharded, all ranks must call this."""
    part = tensor.detach()
    # An offloaded shard must first return to the device on which the ranks communicate.
    whole: Tensor = part.to(part.device_mesh.device_type).full_tensor() if is_distributed(part) else part
    return whole.cpu()


def sample_values(tensor: Any) -> bytes:
    """Return some of this rank's values. Reading all of a large base would take longer than a round."""
    flat = view_as_floats(get_local(tensor).detach()).reshape(-1)
    return flat[:: len(flat) // _SAMPLED + 1].cpu().double().numpy().tobytes()


def _assign(tensor: Any, values: Tensor) -> None:
    if tensor.is_complex():
        values = torch.view_as_complex(values)
    if is_distributed(tensor):
        distribute = sys.modules["torch.distributed.tensor"].distribute_tensor
        values = distribute(values, tensor.device_mesh, tensor.placements, src_data_rank=None)
    tensor.copy_(values)


class Weights:
    """The tensors of a script's model, under the names that they have without wrappers.

    Parameters with a gradient are trained. No trial step shows which buffers change, so all with finite real values
    are averaged. Other buffers must keep their first values, because the export has these. Only BatchNorm's counter
    may change, which affects no evaluation.

    Args:
        module: The model, with or without wrappers.
        ranks: The script's processes. All of them must make the same calls of this object.

    Raises:
        UsageError: The model has lazy layers, nothing to train, or a wrapper that keeps the weights elsewhere.
    """

    def __init__(self, module: nn.Module, ranks: Ranks) -> None:
        self._module = module
        self._ranks = ranks

        layers = dict(module.named_modules(remove_duplicate=False))
        for layer in layers.values():
            refused = _REFUSED.get(type(layer).__name__)
            if refused:
                raise UsageError(f"FLoBC cannot hand weights to {refused}; use FSDP2 (fully_shard) or DDP.")
        if any(map(is_lazy, module.parameters())):
            raise UsageError("The model has lazy layers without a size; run it on one batch before flobc.federate.")

        self._wrapped: set[str] = set()  # the path of each wrapper's child, whose last part names leave out
        for path, layer in layers.items():
            if _is_wrapper(layer):
                child, _ = next(layer.named_children())
                self._wrapped.add(f"{path}.{child}".lstrip("."))

        self._local: dict[str, Tensor] = {}  # the first values of the buffers that are not exchanged
        self.info = self._describe()
        frozen = {each.name for each in self.info.tensors if each.kind == "frozen"} - self._local.keys()
        self._frozen = {name: sample_values(tensor) for name, tensor in self._list().items() if name in frozen}

    def _describe(self) -> ModelInfo:
        tensors: dict[int, TensorInfo] = {}
        state = self._list()
        buffers = {id(buffer) for buffer in self._module.buffers()}
        for name, tensor in state.items():
            kind: TensorKind = "train" if tensor.requires_grad and id(tensor) not in buffers else "frozen"
            if id(tensor) in buffers and tensor.is_floating_point() and gather(tensor).isfinite().all():
                kind = "variance" if name.endswith("running_var") else "buffer"
            elif id(tensor) in buffers:  # a script that resumes from its checkpoint has counted batches before
                first = gather(tensor).clone()
                self._local[name] = first.zero_() if name.endswith(_BATCH_COUNTER) else first

            if id(tensor) not in tensors:  # a tied tensor is listed once
                digest = compute_digest(gather(self._local.get(name, tensor))) if kind == "frozen" else b""
                shape = (*tensor.shape, 2) if tensor.is_complex() else tuple(tensor.shape)
                tensors[id(tensor)] = TensorInfo(name, shape, str(tensor.dtype).removeprefix("torch."), kind, digest)

        if not any(each.kind == "train" for each in tensors.values()):
            raise UsageError("The model has no parameter that can be trained; build one with requires_grad=True.")
        return ModelInfo(tuple(tensors.values()), tuple(map(self._rename, list_embeddings(self._module))))

    def digest_buffers(self) -> dict[str, bytes]:
        """Return a digest of each exchanged buffer but running statistics. Call this before the first ``load``."""
        state = self._list()
        names = (each.name for each in self.info.tensors if each.kind == "buffer")
        return {
            name: digest_numbers(gather(state[name]).to(torch.float64, copy=True).numpy())
            for name in names
            if not name.endswith("running_mean")
        }

    def _rename(self, name: str) -> str:
        """Return a tensor's name without the parts that wrappers have added."""
        parts = name.split(".")
        return ".".join(part for end, part in enumerate(parts, 1) if ".".join(parts[:end]) not in self._wrapped)

    def _list(self) -> dict[str, Tensor]:
        reshard(self._module)
        state = self._module.state_dict(keep_vars=True)
        return {self._rename(name): tensor for name, tensor in state.items() if isinstance(tensor, Tensor)}

    @torch.no_grad()
    def load(self, path: Path) -> None:
        """Give all ranks the vector in the first rank's file."""
        state = self._list()
        for tensor, start, _ in self.info.layout:
            array = _read(path, tensor, start) if self._ranks.is_first else np.empty(tensor.shape, np.float32)
            values = torch.from_numpy(array)
            self._ranks.share_tensor(values)
            _assign(state[tensor.name], values)

    def store(self, path: Path, *, is_trained: bool) -> None:
        """Write the vector to the first rank's file.

        Args:
            path: That file.
            is_trained: Whether a training has ended. The file then still holds the model from which it started.

        Raises:
            UsageError: The training has changed what the chain would never see, or ranks have different weights.
        """
        state = self._list()
        total = 0.0  # a checksum with which the ranks compare their weights
        mode = "r+b" if is_trained else "wb"
        with path.open(mode) if self._ranks.is_first else nullcontext() as file:
            for tensor, start, _ in self.info.layout:
                values = view_as_floats(gather(state[tensor.name]))
                if tensor.kind == "train":
                    total += float(values.abs().sum(dtype=torch.float64))
                if file is None:
                    continue

                if is_trained and values.element_size() < 4:  # rounding to 16 bits is not part of what was learnt
                    given = torch.from_numpy(_read(path, tensor, start))
                    values = given + (values.float() - given.to(values.dtype).float())
                file.write(values.float().contiguous().numpy().data)

        if is_trained:
            self._validate_frozen(state)
            if not np.allclose(self._ranks.gather(total), total, rtol=_RANK_TOLERANCE, atol=0, equal_nan=True):
                raise UsageError("The ranks have trained different weights; wrap the model with DDP or FSDP2.")

    def _validate_frozen(self, state: dict[str, Tensor]) -> None:
        for name, sample in self._frozen.items():
            if name in state and (state[name].requires_grad or sample_values(state[name]) != sample):
                raise UsageError(
                    f"The loop changes {name}, which was frozen when it began; give it requires_grad=True from "
                    "the start, or keep it outside the model."
                )

        for name, first in self._local.items():
            is_checked = name in state and not name.endswith(_BATCH_COUNTER)
            if is_checked and compute_digest(gather(state[name])) != compute_digest(first):
                raise UsageError(
                    f"The loop changes the buffer {name}, but the chain exchanges only finite real numbers, so the "
                    "export would be another model. Give it such numbers, or its final value before flobc.federate."
                )

    def gather_state(self) -> dict[str, Tensor]:
        """Return the whole state dict on the first rank's CPU, and nothing on other ranks. Tied tensors stay tied."""
        state = self._list()
        for name, first in self._local.items():  # in place, because a library saves the module itself
            _assign(state[name], view_as_floats(first))

        whole = {}
        for key, tensor in {id(tensor): tensor for tensor in state.values()}.items():
            values = gather(tensor)
            if self._ranks.is_first:
                whole[key] = values

        if not self._ranks.is_first:
            return {}
        return {name: whole[id(tensor)] for name, tensor in state.items()}


def _read(path: Path, tensor: TensorInfo, start: int) -> Any:
    return np.fromfile(path, np.float32, tensor.size, offset=4 * start).reshape(tensor.shape)
