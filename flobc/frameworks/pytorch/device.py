"""The device on which torch tasks compute. It is set once per process, when the node starts.

Torch is imported only when a GPU is requested or a device is used. So services whose task does not need torch never
load it.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING

from flobc.errors import UsageError

if TYPE_CHECKING:
    import torch

_CHOICES = ("auto", "cpu", "cuda")
_chosen = "cpu"


def set_device(name: str) -> None:
    """Choose the device for all torch tasks of this process: ``auto`` (a GPU if there is one), ``cpu`` or ``cuda``.

    Results are bit-identical only between devices of one family. For a run that must be repeatable elsewhere, use
    ``cpu``, the default.

    **Raises** UsageError for another name, or for ``cuda`` without a GPU.
    """
    global _chosen  # noqa: PLW0603 - a setting of the process, like torch's own
    if name not in _CHOICES:
        raise UsageError(f"The device must be one of {', '.join(_CHOICES)}, not {name!r}.")
    if name == "cuda" and _find_device(name).type != "cuda":
        raise UsageError("The device cuda was requested, but torch finds no GPU here; use cpu or auto.")
    _chosen = name


def get_device() -> torch.device:
    """Return the device chosen by :func:`set_device`."""
    return _find_device(_chosen)


@functools.cache
def _find_device(name: str) -> torch.device:
    import torch  # noqa: PLC0415 - takes seconds and half a gigabyte

    if name == "cpu" or not torch.cuda.is_available():
        return torch.device("cpu")
    torch.backends.cudnn.deterministic = True
    torch.backends.cudnn.benchmark = False
    return torch.device("cuda")
