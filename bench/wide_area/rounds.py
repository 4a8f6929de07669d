"""Measure the time, the CPU time and the bytes of the rounds of a large model."""

from __future__ import annotations

import time
from collections import Counter
from dataclasses import dataclass, field

from bench.figures import Report, name_stages
from bench.stages import read_stages
from bench.wide_area.network import Link, Loopback, Network, open_network
from bench.wide_area.system import ROOT, Chain, System, open_system

WARM_UP_BLOCKS = 3
WARM_UP_S = 25.0
MEASURED_BLOCKS = 8
MEASURED_S = 15.0
"""The warm-up and the measurement each end after their blocks, or earlier with the first block after their time."""


@dataclass(frozen=True)
class Counters:
    """What a system has used when it certifies a block. ``received_bytes`` is by role. Loopback has no bytes."""

    height: int
    at_s: float
    cpu_s: dict[str, float]
    received_bytes: dict[str, int] = field(default_factory=dict)
    trainers_bytes: int = 0
    trainers_link_bytes: int = 0


def measure_over_links(chain: Chain, parameters: int, link: Link) -> Report:
    with open_network(chain.list_members(), link) as network:
        return measure_rounds(chain, parameters, network)


def measure_rounds(chain: Chain, parameters: int, network: Network | Loopback) -> Report:
    """Return the means of some rounds after a warm-up. **Raises** BenchError."""
    with open_system(chain, network) as system:
        system.begin(chain.list_members())
        before = _run_blocks(system, WARM_UP_BLOCKS, WARM_UP_S)
        after = _run_blocks(system, MEASURED_BLOCKS, MEASURED_S)
        system.require_updates(before.height + 1, after.height, chain.trainers)
        stages = read_stages(system.root, before.height + 1, after.height).seconds if chain.checkout == ROOT else {}
    return compute_report(before, after, chain.trainers * parameters) | name_stages("round_s", stages)


def compute_report(before: Counters, after: Counters, trained_parameters: int) -> Report:
    """Return the figures of one round. ``trained_parameters`` is the model's size times the number of trainers."""
    rounds = after.height - before.height
    cpu_s = {role: (seconds - before.cpu_s[role]) / rounds for role, seconds in after.cpu_s.items()}
    received_mb = {
        f"{role}_mb": (size_bytes - before.received_bytes[role]) / rounds / 1e6
        for role, size_bytes in after.received_bytes.items()
    }
    bits = 8 / rounds / trained_parameters
    return {
        "rounds": rounds,
        "round_s": (after.at_s - before.at_s) / rounds,
        "round_cpu_s": sum(cpu_s.values()),
        "all_mb": sum(received_mb.values()),
        **received_mb,
        "bits": (after.trainers_bytes - before.trainers_bytes) * bits,
        "link_bits": (after.trainers_link_bytes - before.trainers_link_bytes) * bits,
        **name_stages("round_cpu_s", cpu_s),
    }


def _run_blocks(system: System, count: int, limit_s: float) -> Counters:
    last = system.get_height() + count
    end_s = time.monotonic() + limit_s
    while (height := system.wait_for_block()) < last and time.monotonic() < end_s:
        continue
    return _read_counters(system, height)


def _read_counters(system: System, height: int) -> Counters:
    at_s = time.monotonic()
    cpu_s = system.measure_cpu_s()
    network = system.network
    if isinstance(network, Loopback):
        return Counters(height, at_s, cpu_s)
    trainers = [name for name in network.organisations if name.startswith("trainer")]
    link_bytes = sum(map(network.count_link_bytes, trainers))
    # Trainers come first, because they are the first to start the next round.
    traffic = {name: network.count_traffic(name) for name in reversed(network.organisations)}
    received_bytes: Counter[str] = Counter()
    for name, each in traffic.items():
        received_bytes[name.partition("-")[0]] += each.received_bytes
    trainers_bytes = sum(traffic[name].sent_bytes + traffic[name].received_bytes for name in trainers)
    return Counters(height, at_s, cpu_s, received_bytes, trainers_bytes, link_bytes)
