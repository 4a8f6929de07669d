"""The classes of processors whose machine code runs on this machine. Images compile their kernels for each of them.

Usage: ``python -m flobc.host.processor_levels``
"""

from contextlib import suppress
from pathlib import Path

_LEVEL_2_FLAGS = frozenset({"cx16", "lahf_lm", "pni", "popcnt", "sse4_1", "sse4_2", "ssse3"})
_LEVEL_3_FLAGS = _LEVEL_2_FLAGS | {"abm", "avx", "avx2", "bmi1", "bmi2", "f16c", "fma", "movbe", "xsave"}
"""What the x86-64 psABI requires of its third level, as Linux names it."""


def list_processor_levels(cpuinfo: Path = Path("/proc/cpuinfo")) -> list[str]:
    """Return LLVM's names of the processor classes whose code runs on this machine, the fastest first.

    ARM needs only ``generic``, which already has vector instructions there.
    """
    with suppress(OSError), cpuinfo.open() as lines:
        flags = next((line.split() for line in lines if line.startswith("flags")), [])
        if _LEVEL_3_FLAGS.issubset(flags):
            return ["x86-64-v3", "generic"]
    return ["generic"]


if __name__ == "__main__":
    print(*list_processor_levels())
