"""Measure the peak memory of a validator service with a large model.

The chain has one validator, a ledger, Kafka and Redis, all on loopback. Trainer services of this size would not fit
into one machine, so ``feeder.py`` publishes their updates.
"""

from __future__ import annotations

import re
import sys
import time
from contextlib import suppress
from pathlib import Path

from bench.figures import Report
from bench.processes import add_up, iterate_all, select_family
from bench.wide_area.network import Loopback
from bench.wide_area.system import LEDGER, Chain, System, open_system
from flobc.runtime.settings import KEY_INDEX

VALIDATOR = "validator-0"
FEEDER = "trainer-0"
SAMPLE_S = 0.1
GIB = 2**30


def measure_validator(chain: Chain, rounds: int) -> Report:
    """Return the memory of the validator's processes during the first rounds. **Raises** BenchError.

    ``peak_gib`` is the largest sum of their resident memory in any sample. ``bound_gib`` is the sum of their own peaks,
    which the kernel records. The true peak lies between the two. Shared pages count in each process.
    """
    with open_system(chain, Loopback()) as system:
        _replace_trainers(system, chain.trainers, rounds)
        system.start(VALIDATOR, LEDGER, FEEDER)
        samples = []
        peaks: dict[int, int] = {}

        def sample() -> bool:
            time.sleep(SAMPLE_S)
            family = select_family(list(iterate_all()), system.running[VALIDATOR].pid or -1)
            samples.append(add_up(family).rss_bytes)
            for process in family:
                with suppress(OSError):  # it has just ended
                    status = Path(f"/proc/{process.pid}/status").read_text(encoding="utf-8")
                    peaks[process.pid] = max(peaks.get(process.pid, 0), parse_peak_bytes(status))
            return system.get_height() >= rounds

        system.wait_until(sample, f"block {rounds}")
        system.require_updates(1, rounds, chain.trainers)
    return {"peak_gib": max(samples) / GIB, "bound_gib": sum(peaks.values()) / GIB}


def parse_peak_bytes(status: str) -> int:
    """Return the peak resident memory in the text of ``/proc/PID/status``, or 0 for a process that has ended."""
    match = re.search(r"^VmHWM:\s*(\d+) kB", status, re.MULTILINE)
    return 1024 * int(match[1]) if match else 0


def _replace_trainers(system: System, trainers: int, rounds: int) -> None:
    environment = system.services[FEEDER][1] | {
        "FLOBC_KEY": str(system.root / "nodes" / f"trainer-{KEY_INDEX}" / "key"),
        "FLOBC_TRAINERS_PER_PROCESS": str(trainers),
        "FLOBC_ROUNDS": str(rounds),
    }
    system.services[FEEDER] = ([sys.executable, "-P", "-m", "bench.wide_area.feeder"], environment)
