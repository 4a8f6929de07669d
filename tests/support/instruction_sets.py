"""The variables with which a process computes like another kind of processor, at no cost."""

import platform

_WITHOUT_AVX2 = {"ATEN_CPU_CAPABILITY": "default", "NPY_DISABLE_CPU_FEATURES": "X86_V3"}
OTHER_INSTRUCTION_SET = _WITHOUT_AVX2 if platform.machine() == "x86_64" else {}
"""torch then draws the same normal numbers as on Arm, and NumPy computes Arm's ``exp`` and ``log``. torch reads its
variable when it first computes. NumPy reads its own at import, so a fork of a process that has NumPy ignores it."""
