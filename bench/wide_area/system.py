"""Run the services of any checkout, each trainer and validator in its own organisation.

Kafka, Redis and the ledger run in the hub. Both checkouts get the same Kafka and Redis, with this checkout's settings.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from bench import processes
from bench.flower_deployment import find_ports
from bench.peer import say
from bench.run import BenchError
from bench.system_usage import measure_usage
from bench.wide_area.network import HUB, Loopback, Network
from flobc.adapters.detached_processes import DetachedProcess, is_port_open
from flobc.ops.local.kafka import start_kafka
from flobc.ops.local.redis import start_redis

FOLDER = Path(__file__).resolve().parent
ROOT = FOLDER.parents[1]
LEDGER = "ledger-0"
LIMIT_S = 900
POLL_S = 0.02
ACCEPTED_SHARE = 0.8
"""Validators reject a few honest updates for their score, but they check and score these too."""
IDLE_SHARE = 0.25
"""Services that together use less than this share of a core have finished their start."""


@dataclass(frozen=True)
class Chain:
    """What to run. ``options`` are further options of ``flobc up``, and ``environment`` configures the task."""

    checkout: Path
    task: str
    trainers: int = 10
    validators: int = 4
    options: Sequence[str] = ()
    environment: Mapping[str, str] = field(default_factory=dict)

    def list_members(self) -> list[str]:
        counts = {"validator": self.validators, "trainer": self.trainers}
        return [f"{role}-{index}" for role, count in counts.items() for index in range(count)]


@dataclass
class System:
    """A chain's directory and its processes. ``services`` has the command and the environment of each service."""

    root: Path
    network: Network | Loopback
    environment: dict[str, str]
    services: dict[str, tuple[list[str], dict[str, str]]] = field(default_factory=dict)
    running: dict[str, DetachedProcess] = field(default_factory=dict)

    def ask_checkout(self, action: str, *arguments: object) -> Any:
        """Return the result of a function in ``checkout.py``. **Raises** BenchError."""
        command = [sys.executable, "-P", str(FOLDER / "checkout.py"), action, str(self.root), json.dumps(arguments)]
        with self.network.enter(HUB):
            done = subprocess.run(command, env=self.environment, capture_output=True, text=True, check=False)
        if done.returncode:
            raise BenchError(f"The checkout cannot {action} the chain: {done.stderr.strip()[-500:]}")
        return json.loads(done.stdout.splitlines()[-1])

    def require_updates(self, first: int, last: int, trainers: int) -> None:
        """Say what these blocks contain. **Raises** BenchError if they have accepted too few updates."""
        blocks = self.ask_checkout("describe", first, last)
        sent = trainers * (last - first + 1)
        summary = f"blocks {first} to {last} have accepted {blocks['accepted']} of {sent} updates"
        say(f"{summary}, codec {blocks['codec']}")
        if blocks["accepted"] < ACCEPTED_SHARE * sent:
            raise BenchError(f"{summary}, so their rounds were cheaper than usual.")

    def start(self, *names: str) -> None:
        for name in names:
            command, environment = self.services[name]
            folder = self.root / "nodes" / name
            self.running[name] = DetachedProcess(name, folder / "pid", folder / "log")
            with self.network.enter(HUB if name == LEDGER else name):
                self.running[name].start(command, self.environment | environment)

    def begin(self, members: Sequence[str]) -> None:
        """Start these members, and the ledger when they are idle. Return when the ledger listens: round 1 begins."""
        self.start(*members)
        while self._measure_load() > IDLE_SHARE:
            self.require_running()
        self.start(LEDGER)
        host, _, port = self.services[LEDGER][1]["FLOBC_LISTEN"].rpartition(":")
        with self.network.enter(HUB):
            self.wait_until(lambda: is_port_open(host, int(port)), "the ledger")

    def _measure_load(self) -> float:
        def measure_members_s() -> float:
            return sum(seconds for role, seconds in self.measure_cpu_s().items() if role != "kafka")

        before_s = measure_members_s()
        time.sleep(1)
        return measure_members_s() - before_s

    def measure_cpu_s(self) -> dict[str, float]:
        usage = measure_usage({name: process.pid for name, process in self.running.items()})
        return {role: each.cpu_s for role, each in usage.items()}

    def get_height(self) -> int:
        return parse_height(self.running[LEDGER].log.read_bytes())

    def wait_for_block(self) -> int:
        """Wait until the ledger certifies another block, and return its height."""
        height = self.get_height()
        self.wait_until(lambda: self.get_height() > height, f"block {height + 1}")
        return self.get_height()

    def wait_until(self, is_true: Callable[[], bool], what: str) -> None:
        """Poll ``is_true``. **Raises** BenchError if a service ends, or after ``LIMIT_S``."""
        limit_s = time.monotonic() + LIMIT_S
        check_s = 0.0
        while not is_true():
            if time.monotonic() > limit_s:
                raise BenchError(f"Waited {LIMIT_S} s for {what}: {self.running[LEDGER].read_last_lines()}")
            if time.monotonic() > check_s:
                self.require_running()
                check_s = time.monotonic() + 1
            time.sleep(POLL_S)

    def require_running(self) -> None:
        for name, process in self.running.items():
            if process.pid is None:
                raise BenchError(f"{name} has ended: {process.read_last_lines()}")


def parse_height(log: bytes) -> int:
    """Return the height of the newest block in a ledger's log, or 0."""
    return max(map(int, re.findall(rb"block (\d+) is certified", log)), default=0)


@contextmanager
def open_system(chain: Chain, network: Network | Loopback) -> Iterator[System]:
    """Context manager: create a chain, and start Kafka and Redis. At the end, kill and delete everything."""
    paths = [chain.checkout, *sorted((chain.checkout / "services").glob("*/")), FOLDER / "tasks"]
    changes = {
        "PYTHONPATH": ":".join(map(str, paths)),
        "PYTHONDONTWRITEBYTECODE": "",
        "FLOBC_LOG_LEVEL": "DEBUG",  # as in bench_services.py: the stages are lines of the logs
        **chain.environment,
    }
    with ExitStack() as cleanup:
        root = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="flobc-bench-"))) / "chain"
        system = System(root, network, cleanup.enter_context(processes.marking(changes)))
        kafka, redis, ledger, *validators = find_ports(3 + chain.validators)
        hub = network.get_host(HUB)
        plan = {
            "kafka": f"{hub}:{kafka}",
            "redis": f"127.0.0.1:{redis}",
            "ledgers": [f"{hub}:{ledger}"],
            "validators": [f"{network.get_host(f'validator-{at}')}:{port}" for at, port in enumerate(validators)],
            "trainers": chain.trainers,
        }
        system.services = system.ask_checkout("create", _build_options(chain), plan)
        controller = "CONTROLLER://{host}:{controller_port}"
        listeners = {
            "listeners": f"PLAINTEXT://{'127.0.0.1' if hub == '127.0.0.1' else ''}:{kafka},{controller}",
            "advertised.listeners": f"PLAINTEXT://{plan['kafka']},{controller}",
        }
        with network.enter(HUB):
            system.running["kafka"] = start_kafka(root / "kafka", kafka, listeners)
            cleanup.callback(system.running["kafka"].kill)
            system.running["redis"] = start_redis(root / "redis", redis)
            cleanup.callback(system.running["redis"].kill)
        yield system


def _build_options(chain: Chain) -> list[str]:
    """Return the options of ``flobc up``. Every round waits for all trainers."""
    timeout = "--period" if (chain.checkout / "flobc" / "operator").is_dir() else "--round-timeout"
    members = f"--trainers {chain.trainers} --validators {chain.validators}"
    return [*f"--task {chain.task} {members} --sync bsp {timeout} {LIMIT_S}s".split(), *chain.options]
