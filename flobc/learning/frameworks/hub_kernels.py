"""Keep libraries from downloading compiled kernels, which are code that no member has approved (CHAIN-43)."""

from __future__ import annotations

import logging
import os

_QUANTIZATION_KERNEL = "kernels-community/quantization-bitsandbytes"


def disable_hub_kernels() -> None:
    """Let this process and its children compute with installed code only, unless the operator has chosen otherwise."""
    # transformers would fetch kernels when a model on a GPU enters training mode.
    os.environ.setdefault("USE_HUB_KERNELS", "0")

    # bitsandbytes fetches one at its import on some CPUs, and has no switch. It does without if a local copy fails to
    # load, and then warns. FLoBC never uses this kernel, because layers that compute with it cannot be trained.
    os.environ.setdefault("LOCAL_KERNELS", f"{_QUANTIZATION_KERNEL}={os.devnull}")
    logging.getLogger("bitsandbytes.backends.cpu.ops").setLevel(logging.ERROR)
