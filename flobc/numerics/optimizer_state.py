"""Which vectors a chain keeps between rounds beside its model. Verifiers read this without numpy."""

MOMENTS = {"none": 0, "momentum": 1, "nesterov": 1, "adam": 2, "yogi": 2}
"""How many moments each optimiser keeps."""
CODECS_WITH_RESIDUAL = ("sign", "sparse")
"""The codecs with error feedback (AGG-50)."""
