"""Explain the errors that a model raises. A fault of the data is told from one of a device or a library."""

import re
import traceback
from collections.abc import Iterator
from contextlib import contextmanager

import torch

from flobc.errors import DataError, FlobcError, MachineError, describe_origin
from flobc.learning.task_api.task import DatasetExamples, Examples, describe_features

_NO_MEMORY = re.compile(r"out of memory|can't allocate memory|ALLOC_FAILED")
_DEVICE_ERROR = re.compile(
    r"CUDA (driver )?error|cuDNN error|(CUDNN|CUBLAS|CUSOLVER|CUSPARSE)_STATUS|NCCL error|NVIDIA driver"
)
"""torch raises a plain RuntimeError for most of these, so only the text tells."""
_DATA_ERROR = "device-side assert"
"""A GPU reports an index out of range in this way, such as a label or a token that is too large."""
_FETCHING_LIBRARIES = frozenset({"huggingface_hub", "kernels", "urllib", "urllib3", "httpx"})


@contextmanager
def explaining_errors(name: str, examples: Examples) -> Iterator[None]:
    """Context manager around the model of the task ``name``, while it computes with ``examples``.

    Raises:
        MachineError: A library or the device has failed.
        DataError: The model, the loss or torch raised any other error. The message describes the examples.
    """
    try:
        yield
    except FlobcError:
        raise
    except Exception as error:  # torch or the user's own model may raise anything
        raise_if_machine_error(name, error)
        raise DataError(
            f"{name} cannot use {_describe_examples(examples)} ({describe_origin(error)}). Check that "
            "data, model, loss and attacks fit together."
        ) from error


def _describe_examples(examples: Examples) -> str:
    if isinstance(examples, DatasetExamples):
        return repr(examples)
    labels = examples.labels
    return (
        f"examples of shape {describe_features(examples.features)} with labels {labels.min()} to {labels.max()} of "
        f"shape {labels.shape[1:]}"
    )


def raise_if_machine_error(name: str, error: Exception) -> None:
    """Raise MachineError if a device or a library has caused an error of the task ``name``."""
    for cause in _list_causes(error):
        if problem := _describe(cause):
            what, advice = problem
            raise MachineError(
                f"{name} cannot compute here, because {what} ({describe_origin(cause)}); {advice}."
            ) from error


def lacks_memory(error: BaseException) -> bool:
    """Return whether a lack of memory has caused an error."""
    return any(
        isinstance(cause, MemoryError | torch.OutOfMemoryError) or _NO_MEMORY.search(str(cause))
        for cause in _list_causes(error)
    )


def _list_causes(error: BaseException | None) -> Iterator[BaseException]:
    while error is not None:
        yield error
        error = error.__cause__


def _describe(error: BaseException) -> tuple[str, str] | None:
    """Return what has failed and what to do, or None if the data or the model may be the cause."""
    text = str(error)
    if lacks_memory(error):
        return "the device has too little memory", "lower --micro-batch-size or --workers, or use a larger device"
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
