"""Measure the peak memory with a dataset, and with ten times as much, in ``flobc run`` and in services. Linux only.

Each image has 3 MiB and is made when it is read. Every image is read in each round. Each process may allocate only
``LIMIT_GIB``, which is less than the larger dataset.
"""

import argparse
import os
import re
import resource
import tempfile
from pathlib import Path

from bench.support.processes import iterate_all, select_family
from bench.tutorials.pages import execute
from tests.support.system import whole_system

COUNTS = (160, 1600)
IMAGE_MIB = 3
LIMIT_GIB = 3
TASK = """
import torch
from torch import nn
from torch.utils.data import Dataset, random_split
from flobc import Splits, TorchTask, TrainSettings

class Scans(Dataset):
    def __len__(self):
        return {count}

    def __getitem__(self, index):
        return torch.full((3, 512, 512), index % 2 - 0.5), index % 2

def build_model():
    return nn.Sequential(nn.AvgPool2d(1, stride=128), nn.Flatten(), nn.Linear(48, 2))

def load(source):
    return Splits(*random_split(Scans(), [0.8, 0.1, 0.1]))

task = TorchTask("scans", build_model, load, TrainSettings(batch_size=4))
"""


def read_peak_mib(pid: int) -> float:
    """Return the sum of the highest resident memories of a process and its children."""
    texts = [Path(f"/proc/{each.pid}/status").read_text() for each in select_family(list(iterate_all()), pid)]
    return sum(map(int, re.findall(r"VmHWM:\s+(\d+)", "".join(texts)))) / 1024


def measure(count: int, folder: Path, *, has_services: bool) -> dict[str, float]:
    file = folder / f"scans_{count}.py"
    file.write_text(TASK.format(count=count))
    options = ["--task", str(file), "--trainers", "1", "--validators", "1", "--rounds", "2"]

    run = execute(f"flobc run {' '.join(options)} --workers 1 --dir run", folder)
    peaks = {"flobc run": run.peak_mib}

    if has_services:
        with whole_system(folder / "chain", options, ledgers=1) as system:
            system.wait_for_height(2)
            peaks |= {role: read_peak_mib(system.get_process(f"{role}-0").pid) for role in ("trainer", "validator")}
    return peaks


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--services", action="store_true", help="also measure the services of flobc up")
    options = parser.parse_args()

    os.environ["OMP_NUM_THREADS"] = "1"
    resource.setrlimit(resource.RLIMIT_DATA, (LIMIT_GIB << 30, LIMIT_GIB << 30))
    peaks = []
    for count in COUNTS:
        with tempfile.TemporaryDirectory() as folder:
            peaks.append(measure(count, Path(folder), has_services=options.services))

    small, large = peaks
    print(f"| process | {COUNTS[0] * IMAGE_MIB} MiB of data | {COUNTS[1] * IMAGE_MIB} MiB | ratio |\n|---|---|---|---|")
    for name, peak in small.items():
        print(f"| {name} | {peak:.0f} MiB | {large[name]:.0f} MiB | {large[name] / peak:.2f} |")


if __name__ == "__main__":
    main()
