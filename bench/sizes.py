"""Measure time and memory of a round for several model sizes and numbers of trainers, in FLoBC and in Flower.

The output is a table, and with ``--out`` also a picture and the measurements as JSON. Both sides train trivially
(``bench_round.py``, ``flower_simulation.py``). Memory is the highest sum over all processes of a side. Memory that
processes share counts once.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path

import psutil

from bench import processes
from bench.machine import format_machine, get_machine
from bench.peer import PeerError, ensure_environment, say
from flobc.report.plots import AxisLabels, Line, Panel, draw_lines

FOLDER = Path(__file__).resolve().parent
SIZES = tuple((millions * 1_000_000, 4) for millions in (1, 10, 25, 124))
TRAINERS = tuple((1_000_000, trainers) for trainers in (4, 16, 64))
SIDES = ("FLoBC", "Flower")
ROUNDS = 5
WARM_UP = 2
TIMEOUT_S = 300
SAMPLE_S = 0.2
MIN_FREE_BYTES = 2 << 30
"""A side is stopped if less memory is left, because the system would soon end other programs."""


@dataclass(frozen=True)
class Size:
    """The measurements of one side for one model size. ``round_s`` is None if the side did not finish."""

    side: str
    parameters: int
    trainers: int
    round_s: float | None
    peak_mib: float


def build_command(side: str, parameters: int, trainers: int) -> list[str]:
    common = ["--json", "--parameters", str(parameters), "--rounds"]
    if side == "FLoBC":
        rounds = [str(ROUNDS), "--warm-up", str(WARM_UP), "--trainers", str(trainers)]
        return [sys.executable, str(FOLDER / "bench_round.py"), *common, *rounds]
    rounds = [str(ROUNDS + WARM_UP), "--warm-up", str(WARM_UP), "--clients", str(trainers)]
    rounds += ["--timeout-s", str(TIMEOUT_S), "--phases", "round"]
    return [str(ensure_environment()), str(FOLDER / "flower_simulation.py"), *common, *rounds]


class Memory:
    """The highest memory of all processes with a mark, in MiB."""

    def __init__(self, mark: str) -> None:
        self._mark = mark
        self.peak_mib = 0.0
        self._ended = threading.Event()

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Context manager: measure in a thread of its own."""
        thread = threading.Thread(target=self._watch)
        thread.start()
        try:
            yield
        finally:
            self._ended.set()
            thread.join()

    def _watch(self) -> None:
        while not self._ended.wait(SAMPLE_S):
            pids = [process.pid for process in processes.list_marked(self._mark)]
            self.peak_mib = max(self.peak_mib, sum(map(read_own_mib, pids)))
            if psutil.virtual_memory().available < MIN_FREE_BYTES:
                say(f"The machine has no more memory; stopping a measurement that uses {self.peak_mib:.0f} MiB.")
                processes.stop_marked(self._mark)


def read_own_mib(pid: int) -> float:
    """Return the memory of a process. Of memory that it shares with others, only its part counts."""
    try:
        lines = Path(f"/proc/{pid}/smaps_rollup").read_text(encoding="ascii").splitlines()
    except OSError:
        return 0.0  # it has just ended
    return next((int(line.split()[1]) / 1024 for line in lines if line.startswith("Pss:")), 0.0)


def measure(side: str, parameters: int, trainers: int) -> Size:
    """Run one side in new processes. All of them are ended afterwards."""
    command = build_command(side, parameters, trainers)
    with processes.marking({"PYTHONPATH": str(FOLDER.parent)}) as environment:
        memory = Memory(environment[processes.MARK])
        try:
            with memory.watching():
                text = subprocess.run(
                    command, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=True
                ).stdout
        except (subprocess.CalledProcessError, subprocess.TimeoutExpired) as error:
            say(f"{side} did not finish with {parameters:,} parameters and {trainers} trainers: {error}")
            return Size(side, parameters, trainers, None, memory.peak_mib)
    return Size(side, parameters, trainers, float(json.loads(text[text.index("{") :])["round_s"]), memory.peak_mib)


def draw(sizes: list[Size], path: Path) -> None:
    """Draw time and memory against parameters and against trainers."""

    def draw_one(name: str, title: str, unit: str, of_time: bool) -> None:
        panels = []
        for heading, cases, count in (("4 trainers", SIZES, False), ("1 million parameters", TRAINERS, True)):
            lines = []
            for side in SIDES:
                chosen = [size for size in sizes if size.side == side and (size.parameters, size.trainers) in cases]
                done = [(size, size.round_s) for size in chosen if size.round_s is not None]
                across = [size.trainers if count else size.parameters / 1e6 for size, _ in done]
                lines.append(Line(side, across, [seconds if of_time else size.peak_mib for size, seconds in done]))
            panels.append(Panel(heading, tuple(lines)))
        labels = AxisLabels(title, "million parameters, or trainers", unit, log_x=True, log_y=True)
        draw_lines(labels, panels, path.with_name(f"{path.name}-{name}"))

    draw_one("time", "Time of a round", "seconds", of_time=True)
    draw_one("memory", "Highest memory of all processes", "MiB", of_time=False)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument(
        "--max-parameters", type=int, default=10**9, metavar="N", help="leave out models with more parameters"
    )
    parser.add_argument("--out", type=Path, metavar="PATH", help="write PATH.json and pictures beside it")
    options = parser.parse_args()
    try:
        ensure_environment()
    except PeerError as error:
        raise SystemExit(str(error)) from error
    sizes = []
    print(f"{'parameters':>12} {'trainers':>8} {'side':>7} {'round':>9} {'memory':>10}")
    for parameters, trainers in dict.fromkeys((*SIZES, *TRAINERS)):
        for side in SIDES if parameters <= options.max_parameters else ():
            size = measure(side, parameters, trainers)
            sizes.append(size)
            seconds = "-" if size.round_s is None else f"{size.round_s:.2f} s"
            print(f"{parameters:>12,} {trainers:>8} {side:>7} {seconds:>9} {size.peak_mib:>6.0f} MiB", flush=True)
    print(format_machine(get_machine()))
    if options.out:
        content = {"machine": get_machine(), "sizes": [asdict(size) for size in sizes]}
        options.out.with_suffix(".json").write_text(json.dumps(content, indent=1) + "\n", encoding="utf-8")
        draw(sizes, options.out)


if __name__ == "__main__":
    main()
