"""Reads and writes the tensors of a script's model in place, wherever they lie and however they are sharded.

A rank holds only one whole tensor at a time, so a model need not fit into the memory of one rank.
"""

import math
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
from flobc.learning.frameworks.pytorch.computed_tensors import describe_computed
from flobc.learning.frameworks.pytorch.model_factory import compute_digest, list_embeddings, view_as_floats
from flobc.learning.frameworks.pytorch.placement import gather, get_local, is_distributed, list_sharded
from flobc.learning.frameworks.script.ranks import Ranks
from flobc.learning.task_api.model_constants import digest_numbers
from flobc.learning.task_api.task import ModelInfo, TensorInfo
from flobc.protocol.genesis import TensorKind

_REPLICATING = (DistributedDataParallel, DataParallel)
_REFUSED_WRAPPERS = {"FullyShardedDataParallel": "FSDP1", "DeepSpeedEngine": "DeepSpeed"}
"""Wrappers that keep the real weights outside the module's parameters."""
_BATCH_COUNTER = "num_batches_tracked"
_NUM_SAMPLED_VALUES = 256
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


def sample_values(tensor: Any) -> bytes:
    """Return some of this rank's values. Reading a large frozen base whole would take longer than a round."""
    flat = view_as_floats(get_local(tensor).detach()).reshape(-1)
    return flat[:: len(flat) // _NUM_SAMPLED_VALUES + 1].cpu().double().numpy().tobytes()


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
            wrapper_name = _REFUSED_WRAPPERS.get(type(layer).__name__)
            if wrapper_name:
                raise UsageError(f"FLoBC cannot hand weights to {wrapper_name}; use FSDP2 (fully_shard) or DDP.")
        if any(map(is_lazy, module.parameters())):
            raise UsageError("The model has lazy layers without a size; run it on one batch before flobc.federate.")

        # The path of each wrapper's child. The last part of such a path is left out of the names of tensors.
        self._wrapped_paths: set[str] = set()
        for path, layer in layers.items():
            if _is_wrapper(layer):
                child, _ = next(layer.named_children())
                self._wrapped_paths.add(f"{path}.{child}".lstrip("."))

        self._fixed_buffers: dict[str, Tensor] = {}  # the first values of the buffers that are not exchanged
        self.info = self._describe()
        frozen_names = {
            tensor_info.name for tensor_info in self.info.tensors if tensor_info.kind == "frozen"
        } - self._fixed_buffers.keys()
        self._frozen_samples = {
            name: sample_values(tensor) for name, tensor in self._list_tensors().items() if name in frozen_names
        }

    def _describe(self) -> ModelInfo:
        """Return the model's tensors, and record the first values of the buffers that are not exchanged."""
        infos_by_id: dict[int, TensorInfo] = {}
        state = self._list_tensors()
        buffer_ids = {id(buffer) for buffer in self._module.buffers()}
        for name, tensor in state.items():
            kind: TensorKind = "train" if tensor.requires_grad and id(tensor) not in buffer_ids else "frozen"
            if id(tensor) in buffer_ids and tensor.is_floating_point() and gather(tensor).isfinite().all():
                kind = "variance" if name.endswith("running_var") else "buffer"
            elif id(tensor) in buffer_ids:
                # BatchNorm's counter is recorded as 0: a script that resumes from a checkpoint has counted batches.
                first_values = gather(tensor).clone()
                self._fixed_buffers[name] = first_values.zero_() if name.endswith(_BATCH_COUNTER) else first_values

            if id(tensor) not in infos_by_id:  # a tied tensor is listed once
                digest = compute_digest(gather(self._fixed_buffers.get(name, tensor))) if kind == "frozen" else b""
                shape = (*tensor.shape, 2) if tensor.is_complex() else tuple(tensor.shape)
                infos_by_id[id(tensor)] = TensorInfo(
                    name, shape, str(tensor.dtype).removeprefix("torch."), kind, digest
                )

        if not any(each.kind == "train" for each in infos_by_id.values()):
            raise UsageError("The model has no parameter that can be trained; build one with requires_grad=True.")

        embeddings = tuple(map(self._strip_wrappers, list_embeddings(self._module)))
        info = ModelInfo(tuple(infos_by_id.values()), embeddings)
        return describe_computed(unwrap(self._module), info)

    def digest_buffers(self) -> dict[str, bytes]:
        """Return a digest of each exchanged buffer but running statistics. Call this before the first ``load``."""
        state = self._list_tensors()
        names = (each.name for each in self.info.tensors if each.kind == "buffer")
        return {
            name: digest_numbers(gather(state[name]).to(torch.float64, copy=True).numpy())
            for name in names
            if not name.endswith("running_mean")
        }

    def _strip_wrappers(self, name: str) -> str:
        """Return a tensor's name without the parts that wrappers have added."""
        parts = name.split(".")
        return ".".join(part for end, part in enumerate(parts, 1) if ".".join(parts[:end]) not in self._wrapped_paths)

    def _list_tensors(self) -> dict[str, Tensor]:
        reshard(self._module)
        state = self._module.state_dict(keep_vars=True)
        return {self._strip_wrappers(name): tensor for name, tensor in state.items() if isinstance(tensor, Tensor)}

    @torch.no_grad()
    def load(self, path: Path) -> None:
        """Give all ranks the vector in the first rank's file."""
        state = self._list_tensors()
        for tensor, start, _ in self.info.layout:
            array = _read(path, tensor, start) if self._ranks.is_first else np.empty(tensor.shape, np.float32)
            values = torch.from_numpy(array)
            self._ranks.share_tensor(values)
            _assign(state[tensor.name], values)

    @torch.no_grad()
    def fill_seeded(self) -> None:
        """Give all exchanged tensors values that depend only on their shapes, until the next ``load``.

        Matrices keep the scale of their inputs, so that a difference neither fades nor grows. Vectors are positive,
        because they may be variances.
        """
        state = self._list_tensors()
        generator = np.random.default_rng(0)
        for tensor, _, _ in self.info.layout:
            values = generator.random(tensor.shape, np.float32)
            if len(tensor.shape) > 1 and tensor.kind == "train":
                values -= 0.5
                fan_in = max(1, math.prod(tensor.shape[1:]))
                values *= math.sqrt(12 / fan_in)  # from a uniform distribution's variance, 1 / 12, to 1 / fan_in
            elif tensor.name.endswith(("bias", "mean")):
                values /= 10  # a large offset would hide the inputs
            else:
                values += 0.5
            _assign(state[tensor.name], torch.as_tensor(values))

    def store(self, path: Path, *, is_trained: bool) -> None:
        """Write the vector to the first rank's file.

        Args:
            path: That file.
            is_trained: Whether a training has ended. The file then still holds the model from which it started.

        Raises:
            UsageError: The training has changed what the chain would never see, or ranks have different weights.
        """
        state = self._list_tensors()
        checksum = 0.0  # with this, the ranks compare their weights
        mode = "r+b" if is_trained else "wb"
        with path.open(mode) if self._ranks.is_first else nullcontext() as file:
            for tensor, start, _ in self.info.layout:
                values = view_as_floats(gather(state[tensor.name]))
                if tensor.kind == "train":
                    checksum += float(values.abs().sum(dtype=torch.float64))
                if file is None:
                    continue

                # A 16-bit model has started from rounded weights. Add only its change to the exact start values, so
                # that the update does not contain the rounding error.
                if is_trained and values.element_size() < 4:
                    start_values = torch.from_numpy(_read(path, tensor, start))
                    values = start_values + (values.float() - start_values.to(values.dtype).float())
                file.write(values.float().contiguous().numpy().data)

        if is_trained:
            self._validate_frozen(state)
            if not np.allclose(self._ranks.gather(checksum), checksum, rtol=_RANK_TOLERANCE, atol=0, equal_nan=True):
                raise UsageError("The ranks have trained different weights; wrap the model with DDP or FSDP2.")

    def _validate_frozen(self, state: dict[str, Tensor]) -> None:
        """Raise UsageError if the loop has changed a frozen tensor, or a buffer that is not exchanged."""
        for name, sample in self._frozen_samples.items():
            if name in state and (state[name].requires_grad or sample_values(state[name]) != sample):
                raise UsageError(
                    f"The loop changes {name}, which was frozen when it began; give it requires_grad=True from "
                    "the start, or keep it outside the model."
                )

        for name, first_values in self._fixed_buffers.items():
            is_checked = name in state and not name.endswith(_BATCH_COUNTER)
            if is_checked and compute_digest(gather(state[name])) != compute_digest(first_values):
                raise UsageError(
                    f"The loop changes the buffer {name}, but the chain exchanges only finite real numbers, so the "
                    "export would be another model. Give it such numbers, or its final value before flobc.federate."
                )

    def gather_state(self) -> dict[str, Tensor]:
        """Return the whole state dict on the first rank's CPU, and nothing on other ranks. Tied tensors stay tied."""
        state = self._list_tensors()
        for name, first_values in self._fixed_buffers.items():  # in place, because a library saves the module itself
            _assign(state[name], view_as_floats(first_values))

        whole_tensors = {}
        for tensor_id, tensor in {id(tensor): tensor for tensor in state.values()}.items():
            values = gather(tensor)
            if self._ranks.is_first:
                whole_tensors[tensor_id] = values

        if not self._ranks.is_first:
            return {}
        return {name: whole_tensors[id(tensor)] for name, tensor in state.items()}


def _read(path: Path, tensor: TensorInfo, start: int) -> Any:
    return np.fromfile(path, np.float32, tensor.size, offset=np.dtype(np.float32).itemsize * start).reshape(
        tensor.shape
    )
