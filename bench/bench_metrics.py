"""Measure which share of a round's CPU time is spent on Prometheus metrics.

The program counts the calls of the metrics in a round, and multiplies their number by the measured cost of one call.
Ledger, validators and trainers run as in ``flobc up``, with a real Kafka and Redis. They run on threads of this
process, so that every call can be counted. Scoring runs in separate processes, which update no metrics.

The exit code is 1 if metrics take more than 1 % of a round.
"""

from __future__ import annotations

import argparse
import functools
import sys
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar

from flobc.adapters.prometheus import Metrics
from flobc.config.run_parameters import ResolvedSettings
from flobc.frameworks.thread_limits import prepare_worker
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.local.kafka import start_kafka
from flobc.ops.local.redis import start_redis
from flobc.ops.local.system import create_system
from flobc.preparation.resolve import resolve
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import LedgerSettings, TrainerSettings, ValidatorSettings
from flobc_ledger.service import run_ledger
from flobc_trainer.service import run_trainer
from flobc_validator.scoring_pool import ScoringProcesses, read_usage
from flobc_validator.service import run_validator

HOST = "127.0.0.1"
WARM_UP = 3
PATIENCE_S = 300.0
MAX_SHARE = 0.01
REPEATS = 100_000
METHODS = ("add", "set", "observe")

T = TypeVar("T")


class Calls:
    """Counts every call of the services' metrics, and keeps a list of the scoring processes."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.scorers: list[ScoringProcesses] = []
        for name in METHODS:
            setattr(Metrics, name, self._wrap(name, getattr(Metrics, name)))
        build = ScoringProcesses.__init__

        def build_known(scorer: ScoringProcesses, *arguments: Any) -> None:
            self.scorers.append(scorer)
            build(scorer, *arguments)

        ScoringProcesses.__init__ = build_known  # type: ignore[method-assign]

    def _wrap(self, name: str, function: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(function)
        def counted(*arguments: Any, **labels: Any) -> None:
            self.counts[name] += 1
            function(*arguments, **labels)

        return counted

    def read_cpu_s(self) -> float:
        """CPU seconds of this process and of the scoring processes."""
        workers = [number for scorer in self.scorers for number in scorer.list_workers()]
        return time.process_time() + sum(read_usage(number)[0] for number in workers)


def measure_costs() -> dict[str, float]:
    """Return how many CPU seconds one call of each method takes.

    The measured metric has one label, like most metrics.
    """
    metrics = Metrics()
    calls: dict[str, Callable[[], None]] = {
        "add": lambda: metrics.add("flobc_updates_decided_total", reason="accepted"),
        "set": lambda: metrics.set("flobc_kafka_lag_records", 1, topic="log"),
        "observe": lambda: metrics.observe("flobc_redis_command_seconds", 0.003, command="get"),
    }
    costs = {}
    for name, call in calls.items():
        start_s = time.thread_time()
        for _ in range(REPEATS):
            call()
        costs[name] = (time.thread_time() - start_s) / REPEATS
    return costs


def start_services(root: Path, settings: ResolvedSettings, kafka: str, redis: str) -> list[EventLoop]:
    """Start every service on its own thread. Return the services' loops; the first is the ledger's."""
    ledger = f"{HOST}:{find_free_port(HOST)}"
    validators = [f"{HOST}:{find_free_port(HOST)}" for _ in range(settings.validators)]
    common: dict[str, Any] = {"genesis": root / "genesis", "kafka": kafka}
    works: list[Callable[[EventLoop], None]] = []

    def get_node(role: str, index: int) -> dict[str, Any]:
        node = root / "nodes" / f"{role}-{index}"
        return common | {"data": node, "key": node / "key", "index": index}

    works.append(
        functools.partial(
            run_ledger,
            LedgerSettings(
                **common,
                data=root / "nodes" / "ledger-0",
                listen=ledger,
                redis=redis,
                validators=",".join(validators),
            ),
        )
    )
    for index, address in enumerate(validators):
        node = get_node("validator", index) | {"shards": settings.validators, "listen": address}
        others = ",".join(other for other in validators if other != address)
        works.append(
            functools.partial(
                run_validator, ValidatorSettings(**node, validators=others, initial_model=root / "initial")
            )
        )
    for index in range(settings.trainers):
        node = get_node("trainer", index) | {"shards": settings.trainers}
        works.append(functools.partial(run_trainer, TrainerSettings(**node, ledgers=ledger)))
    loops = []
    for work in works:
        loop = EventLoop(prepare_worker)
        threading.Thread(target=work, args=(loop,), daemon=True).start()
        loops.append(loop)
    return loops


def wait_for_height(loop: EventLoop, height: int) -> None:
    until_s = time.monotonic() + PATIENCE_S
    while loop.metrics._metrics["flobc_height"]._value.get() < height:
        if time.monotonic() > until_s:
            sys.exit(f"There is no block {height} after {PATIENCE_S:.0f} s.")
        time.sleep(0.01)


def parse_options(description: str | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=description, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument("--task", default="digits")
    parser.add_argument("--trainers", type=int, default=6)
    parser.add_argument("--validators", type=int, default=4)
    return parser.parse_args()


def measure_services(options: argparse.Namespace, calls: Calls, count: Callable[[], T]) -> tuple[float, T, T]:
    """Run all services with their servers. Return the CPU seconds of a round.

    Also return what ``count`` returned before and after the measured rounds.
    """
    with tempfile.TemporaryDirectory() as directory:
        root = Path(directory) / "chain"
        root.mkdir()
        given = {"task": options.task, "trainers": options.trainers, "validators": options.validators}
        settings, task = resolve(given, purpose="system")
        create_system(root, settings, task, 1)
        kafka = start_kafka(root / "kafka")
        redis = start_redis(root / "redis")
        try:
            loops = start_services(root, settings, kafka.address, redis.address)
            wait_for_height(loops[0], WARM_UP)
            begun_s = calls.read_cpu_s()
            before = count()
            wait_for_height(loops[0], WARM_UP + options.rounds)
            cpu_s = (calls.read_cpu_s() - begun_s) / options.rounds
            after = count()
            for loop in loops:
                loop.stop()
            for scorer in calls.scorers:
                scorer.close()
        finally:
            redis.stop()
            kafka.stop()
    return cpu_s, before, after


def main() -> None:
    options = parse_options(__doc__)
    costs = measure_costs()
    calls = Calls()
    cpu_s, before, after = measure_services(options, calls, calls.counts.copy)
    per_round = {name: (after - before)[name] / options.rounds for name in METHODS}
    spent_s = sum(per_round[name] * costs[name] for name in METHODS)
    for name in METHODS:
        print(f"{name:>8}: {per_round[name]:7.0f} calls a round of {costs[name] * 1e6:5.2f} us")
    print(f"counting: {spent_s * 1e3:7.2f} ms of {cpu_s * 1e3:.0f} ms CPU a round: {spent_s / cpu_s:.2%}")
    sys.exit(0 if spent_s <= MAX_SHARE * cpu_s else 1)


if __name__ == "__main__":
    main()
