"""Time the rounds of a whole system on this machine, with real Kafka, Redis and gRPC.

``flobc up`` starts the system: ten trainers, four validators and a ledger, each in its own process. The model has 1.2 M
parameters, and there is almost no training. The output is one JSON object with ``--json``. Otherwise it also shows how
a round's time, CPU time, memory and bytes are divided.
"""

import argparse
import contextlib
import itertools
import json
import os
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from bench.speed.stages import Stages, read_stages
from bench.speed.table import name_stages
from bench.support.system_usage import count_bytes, measure_usage, subtract_bytes
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.chain.local_system_directory import list_processes, load_plan
from flobc.cli.main import main as flobc

TRAINERS = 10
VALIDATORS = 4
PARAMETERS = 1_200_000
WARM_UP = 30
SYNC = "bsp"
AGGREGATOR = "weighted_mean"
CODECS = ("auto", "float32", "int16", "sign", "sparse")
CODINGS = ("auto", "auto-open")


@dataclass(frozen=True)
class Rounds:
    """Measurements of some rounds: the duration of each round, and the mean CPU seconds and bytes by service."""

    seconds: list[float]
    cpu_s: dict[str, float]
    rss_mib: dict[str, float]
    sent_bytes: dict[str, float]
    first: int
    last: int


@contextmanager
def running_system(root: Path, options: list[str]) -> Iterator[Path]:
    """Context manager: start a system with ``flobc up``; stop and delete it at the end."""
    os.environ["FLOBC_LOG_LEVEL"] = "DEBUG"  # the stages are lines of the services' logs
    try:
        if flobc(["up", "--dir", str(root), *options, "--no-explorer", "--quiet", "--json"]) != 0:
            raise SystemExit("The system did not start; the message above says why.")
        yield root
    finally:
        if (root / "system.json").exists():
            flobc(["down", "--dir", str(root), "--quiet", "--json"])


def build_options(coding: str, options: argparse.Namespace) -> list[str]:
    codec, _, payloads = coding.partition("-")
    flags = {
        "--task": f"synthetic:parameters={PARAMETERS}",
        "--trainers": TRAINERS,
        "--validators": VALIDATORS,
        "--ledgers": 1,
        "--sync": options.sync,
        "--aggregator": options.aggregator,
        "--codec": codec,
        "--round-timeout": f"{options.round_timeout}s",
    }
    if options.trainers_per_process > 1:
        flags["--trainers-per-process"] = options.trainers_per_process

    arguments = [str(item) for pair in flags.items() for item in pair]
    if payloads:
        arguments.append("--no-encryption")
    return arguments


def follow(root: Path, first: int, count: int, on_block: Callable[[int], None] = lambda _: None) -> list[float]:
    """Return when this process received the blocks ``first`` to ``first + count``, in monotonic seconds."""
    client = LedgerClient(load_plan(root).ledgers)
    times: list[float] = []
    try:
        for block in client.follow(max(1, first)):
            times.append(time.monotonic())
            on_block(block.height)
            if len(times) > count:
                return times
    finally:
        client.close()
    raise SystemExit("The ledger ended the stream of blocks.")


def measure(root: Path, rounds: int) -> Rounds:
    """Measure ``rounds`` rounds of a running system, after a warm-up."""
    follow(root, WARM_UP, count=0)
    before = measure_usage(list_processes(root))
    bytes_before = count_bytes(root)

    client = LedgerClient(load_plan(root).ledgers)
    head = client.get_head()
    client.close()
    assert head is not None
    first = head.height + 1  # the first block's round had already begun when CPU time and bytes were first read
    times = follow(root, first, rounds)

    after = measure_usage(list_processes(root))
    bytes_after = count_bytes(root)
    return Rounds(
        seconds=[later - earlier for earlier, later in itertools.pairwise(times)],
        cpu_s={role: (after[role].cpu_s - before[role].cpu_s) / (rounds + 1) for role in before},
        rss_mib={role: usage.rss_bytes / 2**20 for role, usage in after.items()},
        sent_bytes={path: size / (rounds + 1) for path, size in subtract_bytes(bytes_after, bytes_before).items()},
        first=first,
        last=first + rounds,
    )


def summarise(coding: str, rounds: Rounds, stages: Stages) -> dict[str, float]:
    """Return the measurements of one coding. Their keys begin with its name."""
    seconds = sorted(rounds.seconds)
    results = {
        "round_s": statistics.median(seconds),
        "round_s_min": seconds[0],
        "round_p99_s": seconds[min(len(seconds) - 1, int(len(seconds) * 0.99))],
        "rounds": len(seconds),
        "round_cpu_s": sum(rounds.cpu_s.values()),
        "rss_mib": sum(rounds.rss_mib.values()),
        "sent_bytes": sum(rounds.sent_bytes.values()),
        "explained": stages.explained,
        **name_stages("round_s", stages.seconds),
        **name_stages("round_cpu_s", rounds.cpu_s),
    }
    return {f"{coding}_{name}": value for name, value in results.items()}


def print_tables(rounds: Rounds, stages: Stages) -> None:
    def table(title: str, rows: dict[str, float], unit: str, scale: float = 1) -> None:
        print(f"\n{title}")
        for name, value in rows.items():
            print(f"  {value * scale:10.1f} {unit}  {name}")

    table("Where a round's time goes (medians)", stages.seconds, "ms", 1e3)
    print(f"  {stages.explained:10.1%}     of the median round")
    table("CPU time a round", rounds.cpu_s, "ms", 1e3)
    table("Memory", rounds.rss_mib, "MiB")
    table("Bytes a round, as each server counts them", rounds.sent_bytes, "MB", 1e-6)


def run_coding(coding: str, options: argparse.Namespace) -> tuple[Rounds, Stages]:
    """Start a new system whose updates have this coding, measure it and stop it."""
    folder = Path(tempfile.mkdtemp(prefix="flobc-bench-"))
    try:
        with running_system(folder / "chain", build_options(coding, options)) as root:
            rounds = measure(root, options.rounds)
            return rounds, read_stages(root, rounds.first + 1, rounds.last)
    finally:
        if options.keep:
            print(f"The system is in {folder}.", file=sys.stderr)
        else:
            shutil.rmtree(folder, ignore_errors=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true")
    parser.add_argument("--rounds", type=int, default=40)
    parser.add_argument(
        "--coding",
        action="append",
        choices=[codec + payloads for codec in CODECS for payloads in ("", "-open")],
        help=f"codec of the updates, and -open if they are not encrypted; default: {', '.join(CODINGS)}",
    )
    parser.add_argument("--sync", default=SYNC)
    parser.add_argument("--aggregator", default=AGGREGATOR, help="default: the same as in Flower's FedAvg")
    parser.add_argument("--round-timeout", type=int, default=60)
    parser.add_argument("--trainers-per-process", type=int, default=1)
    parser.add_argument("--keep", action="store_true", help="leave the system's directory for a closer look")
    options = parser.parse_args()

    results: dict[str, float] = {}
    for coding in options.coding or CODINGS:
        with contextlib.redirect_stdout(sys.stderr):  # stdout is only for the result
            rounds, stages = run_coding(coding, options)
        results |= summarise(coding, rounds, stages)
        if not options.json:
            print(f"\n{coding}")
            print_tables(rounds, stages)
    print(json.dumps(results))


if __name__ == "__main__":
    main()
