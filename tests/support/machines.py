"""Other machines on this one: a stand-in for a GPU, an emulated Arm, and the lowest versions."""

import importlib.metadata
import os
import subprocess
from pathlib import Path

import pytest

from tests.support.programs import find_program

ROOT = Path(__file__).resolve().parents[2]
ARM_PYTHON = ROOT / ".venv-arm" / "bin" / "python"
LOWEST_PYTHON = ROOT / ".venv-lowest" / "bin" / "python"
_STAND_IN = Path(__file__).with_name("cuda_stand_in")


def build_cuda_stand_in(folder: Path) -> dict[str, str]:
    """Return the variables with which a process and its children find one GPU. Skip the test if torch lacks CUDA."""
    installed = {each.name for each in importlib.metadata.distributions()}
    if "nvidia-cuda-runtime" not in installed:  # the name has no suffix from CUDA 13 on
        pytest.skip("this torch is not built for CUDA 13")

    library = folder / "libcuda.so.1"
    subprocess.run(
        [find_program("cc"), "-std=gnu23", "-shared", "-fPIC", "-o", library, _STAND_IN / "runtime.c"], check=True
    )
    (folder / "libnvidia-ml.so.1").symlink_to(library)
    python_path = os.pathsep.join(filter(None, [str(_STAND_IN), os.environ.get("PYTHONPATH")]))
    return {"LD_LIBRARY_PATH": str(folder), "LD_PRELOAD": str(library), "PYTHONPATH": python_path}
