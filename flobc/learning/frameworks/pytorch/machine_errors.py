"""Recognise the errors of a device or a library, which no change of the data or the model would fix."""

import re
import traceback
from collections.abc import Iterator

import torch

from flobc.errors import MachineError, describe_origin

_NO_MEMORY = re.compile(r"out of memory|can't allocate memory|ALLOC_FAILED")
_DEVICE_ERROR = re.compile(
    r"CUDA (driver )?error|cuDNN error|(CUDNN|CUBLAS|CUSOLVER|CUSPARSE)_STATUS|NCCL error|NVIDIA driver"
)
"""torch raises a plain RuntimeError for most of these, so only the text tells."""
_DATA_ERROR = "device-side assert"
"""A GPU reports an index out of range in this way, such as a label or a token that is too large."""
_FETCHING_LIBRARIES = frozenset({"huggingface_hub", "kernels", "urllib", "urllib3", "httpx"})


def raise_if_machine_error(name: str, error: Exception) -> None:
    """Raise MachineError if a device or a library has caused an error of the task ``name``."""
    for cause in _list_causes(error):
        if problem := _describe(cause):
            what, advice = problem
            raise MachineError(
                f"{name} cannot compute here, because {what} ({describe_origin(cause)}); {advice}."
            ) from error


def _list_causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__


def _describe(error: BaseException) -> tuple[str, str] | None:
    """Return what has failed and what to do, or None if the data or the model may be the cause."""
    text = str(error)
    if isinstance(error, MemoryError | torch.OutOfMemoryError) or _NO_MEMORY.search(text):
        return "the device has too little memory", "use smaller batches or fewer workers, or a larger device"
    if _DEVICE_ERROR.search(text) and _DATA_ERROR not in text:
        return "the GPU has failed", "check that it and its driver suit this torch (`flobc docs install`)"
    if isinstance(error, ImportError):
        return "a library is missing or broken", "install it on this machine"

    frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__))
    packages = {frame.f_globals.get("__name__", "").partition(".")[0] for frame in frames}
    is_raised_in_download = not packages.isdisjoint(_FETCHING_LIBRARIES)
    if isinstance(error, ConnectionError) or is_raised_in_download:
        return "a library tries to download something", "install that beforehand, or turn the download off"
    return None
