"""Measure the CPU time, memory and network bytes of a running system, by role."""

import re
import shutil
import subprocess
from collections import defaultdict
from pathlib import Path

from bench.support.processes import Process, Usage, add_up, iterate_all, select_family
from flobc.chain.local_system_directory import load_plan


def measure_usage(processes: dict[str, int | None]) -> dict[str, Usage]:
    """Return the usage of each role, including child processes.

    ``processes`` maps names such as ``trainer-3`` to process ids.
    """
    running = list(iterate_all())
    by_role: dict[str, list[Process]] = defaultdict(list)
    for name, pid in processes.items():
        if pid is not None:
            by_role[name.partition("-")[0]] += select_family(running, pid)
    return {role: add_up(family) for role, family in by_role.items()}


def count_bytes(root: Path) -> dict[tuple[str, str], int]:
    """Return the bytes that each server's open connections have sent and received.

    Clients keep their connections open, so the difference between two counts is the traffic in the time between them.
    Without the program ``ss``, the result is empty.
    """
    if shutil.which("ss") is None:
        return {}

    plan = load_plan(root)
    ports = {"Kafka": [plan.kafka], "Redis": [plan.redis], "ledger": plan.ledgers, "validators": plan.validators}

    sent_bytes: dict[tuple[str, str], int] = {}
    for server, addresses in ports.items():
        for address in addresses:
            command = ["ss", "-tinH", "state", "established", f"sport = :{address.rpartition(':')[2]}"]
            text = subprocess.run(command, capture_output=True, text=True, check=True).stdout
            for field, way in (("bytes_sent", "out of"), ("bytes_received", "into")):
                size = sum(int(number) for number in re.findall(rf"{field}:(\d+)", text))
                sent_bytes[way, server] = sent_bytes.get((way, server), 0) + size
    return sent_bytes


def subtract_bytes(after: dict[tuple[str, str], int], before: dict[tuple[str, str], int]) -> dict[str, float]:
    return {f"{way} {server}": after[way, server] - before[way, server] for way, server in after}
