"""The device on which torch tasks compute. It is set once per process, when the node starts.

Torch is imported only when a GPU is requested or a device is used. So services whose task does not need torch never
load it.
"""

import functools
import os
import re
import sys
from typing import TYPE_CHECKING

from flobc.errors import UsageError
from flobc.learning.frameworks.hub_kernels import disable_hub_kernels

if TYPE_CHECKING:
    import torch

DEVICE_PATTERN = r"^(auto|cpu|cuda(:(0|[1-9][0-9]?))?)$"
_ADVICE = "use cpu or auto, or see which GPUs and drivers work (`flobc docs install`)"
_chosen = "cpu"


def set_device(name: str) -> None:
    """Choose the device for all torch tasks of this process: ``cpu``, ``cuda``, ``cuda:N``, or ``auto`` for any GPU.

    Results are bit-identical only between devices of one family. For a run that must be repeatable elsewhere, use
    ``cpu``, the default.

    Raises:
        UsageError: The GPU does not exist.
    """
    global _chosen  # noqa: PLW0603 - a setting of the process, like torch's own
    disable_hub_kernels()  # before a task imports its libraries
    if name.startswith("cuda"):
        _find_device(name)
    _chosen = name


def uses_gpu() -> bool:
    """Return whether the tasks of this process compute on a GPU. Call this after the task has loaded its library."""
    if _chosen == "auto":
        return "torch" in sys.modules and _find_device(_chosen).type == "cuda"
    return _chosen.startswith("cuda")


def wait_for_gpu() -> None:
    """Wait until the GPU has done the work that this process has given it. Without a GPU, return at once."""
    if uses_gpu():
        import torch  # noqa: PLC0415 - takes seconds and half a gigabyte

        torch.cuda.synchronize(get_device())


def list_device_variables() -> dict[str, str]:
    """Return the variables with which a child process sees only this process's GPU, if that was chosen by number."""
    number = _chosen.partition(":")[2]
    if not number:
        return {}
    visible = os.environ.get("CUDA_VISIBLE_DEVICES")
    return {"CUDA_VISIBLE_DEVICES": visible.split(",")[int(number)] if visible else number}


def get_device() -> torch.device:
    """Return the device chosen by :func:`set_device`. A GPU also becomes the one that ``.cuda()`` means here."""
    import torch  # noqa: PLC0415 - takes seconds and half a gigabyte

    device = _find_device(_chosen)
    if device.type == "cuda":
        torch.cuda.set_device(device)  # each thread has its own current GPU
    return device


@functools.cache
def _find_device(name: str) -> torch.device:
    """Return the torch device for a name of :func:`set_device`. A GPU is initialised and made deterministic."""
    import torch  # noqa: PLC0415 - as above

    num_gpus = torch.cuda.device_count() if name != "cpu" and torch.cuda.is_available() else 0
    if num_gpus == 0 and not name.startswith("cuda"):
        return torch.device("cpu")

    index = int(name.partition(":")[2] or 0)
    if index >= num_gpus:
        problem = f"no GPU after cuda:{num_gpus - 1}; name another" if num_gpus else f"no GPU here; {_ADVICE}"
        raise UsageError(f"The device {name} was requested, but torch finds {problem}.")

    _require_kernels(index)
    torch.backends.cudnn.deterministic = True
    torch.backends.cudnn.benchmark = False
    torch.cuda.init()  # type: ignore[no-untyped-call]  # only then do its generators exist, and get seeds
    return torch.device("cuda", index)


def _require_kernels(index: int) -> None:
    """Raise UsageError if this torch has kernels only for newer GPUs. The first computation would fail."""
    import torch  # noqa: PLC0415 - as above

    # An architecture such as sm_86 stands for the compute capability 8.6.
    matches = (re.match(r"sm_(\d+)", name) for name in torch.cuda.get_arch_list())
    architectures = [int(match[1]) for match in matches if match]

    major, minor = torch.cuda.get_device_capability(index)
    if architectures and 10 * major + minor < min(architectures):
        raise UsageError(
            f"The GPU {torch.cuda.get_device_name(index)} has the compute capability {major}.{minor}, but this torch "
            f"needs {min(architectures) / 10} or more; use cpu, or an older torch (`flobc docs install`)."
        )
