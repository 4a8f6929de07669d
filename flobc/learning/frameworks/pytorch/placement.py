"""Where the tensors of a module lie: on the node's device, on devices that its builder chose, or in FSDP2 shards."""

import itertools
import sys
from typing import Any

import torch
from torch import Tensor, nn

from flobc.errors import UsageError
from flobc.learning.frameworks.pytorch.device import get_device


def place_module(module: nn.Module) -> nn.Module:
    """Move a module to the node's device, unless its builder has sharded it or put any part of it on a GPU."""
    is_placed = any(device.type != "cpu" for device in list_devices(module)) or list_sharded(module)
    return module if is_placed else module.to(get_device())


def list_devices(module: nn.Module) -> set[torch.device]:
    """Return the devices of all parameters and buffers."""
    return {tensor.device for tensor in itertools.chain(module.parameters(), module.buffers())}


def find_device(module: nn.Module) -> torch.device:
    """Return the device on which a module takes its inputs: that of its first parameter."""
    return next((parameter.device for parameter in module.parameters()), torch.device("cpu"))


def list_sharded(module: nn.Module) -> list[Any]:
    """Return the parts of a module to which ``fully_shard`` was applied."""
    kind = getattr(sys.modules.get("torch.distributed.fsdp"), "FSDPModule", ())  # not imported, which takes a second
    return [part for part in module.modules() if isinstance(part, kind)]


def is_distributed(tensor: Tensor) -> bool:
    """Return whether this is a ``DTensor``."""
    return isinstance(tensor, getattr(sys.modules.get("torch.distributed.tensor"), "DTensor", ()))


def get_local(tensor: Any) -> Tensor:
    """Return a plain tensor with the same memory."""
    local: Tensor = tensor.to_local() if is_distributed(tensor) else tensor
    return local


def validate_single_rank(module: nn.Module) -> None:
    """Check that a module computes without other processes.

    Raises:
        UsageError: It is sharded or replicated over several ranks.
    """
    parameters: list[Any] = list(filter(is_distributed, module.parameters()))
    wrappers: list[Any] = [part for part in module.modules() if isinstance(part, nn.parallel.DistributedDataParallel)]
    rank_counts = [each.device_mesh.size() for each in parameters] + [each.process_group.size() for each in wrappers]
    if max(rank_counts, default=1) > 1:
        raise UsageError(
            f"The model is distributed over {max(rank_counts)} ranks, but a TorchTask trains in one process; run your "
            "training script as the trainer instead (`flobc docs scripts`)."
        )


def gather(tensor: Any) -> Tensor:
    """Return the whole tensor on the CPU. If it is sharded, all ranks must call this."""
    tensor = tensor.detach()
    if is_distributed(tensor):
        # An offloaded shard must first return to the device on which the ranks communicate.
        tensor = tensor.to(tensor.device_mesh.device_type).full_tensor()

    whole: Tensor = tensor.cpu()
    return whole
