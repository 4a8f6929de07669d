"""Keep libraries from downloading compiled kernels, which are code that no member has approved (CHAIN-43)."""

import logging
import os

_QUANTIZATION_KERNEL = "kernels-community/quantization-bitsandbytes"


def disable_hub_kernels() -> None:
    """Let this process and its children compute with installed code only, unless the operator has chosen otherwise."""
    # transformers would fetch kernels when a model on a GPU enters training mode.
    os.environ.setdefault("USE_HUB_KERNELS", "0")

    # On some CPUs, bitsandbytes fetches a kernel when it is imported, and has no option against that. So it is pointed
    # to a local copy that cannot load. It then continues without the kernel, and its warning is silenced. FLoBC never
    # uses this kernel, because layers that compute with it cannot be trained.
    os.environ.setdefault("LOCAL_KERNELS", f"{_QUANTIZATION_KERNEL}={os.devnull}")
    logging.getLogger("bitsandbytes.backends.cpu.ops").setLevel(logging.ERROR)
