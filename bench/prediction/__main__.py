"""Run the same requests in the simulator and with real Kafka and Redis, and compare time, accuracy and trust.

A load test of other ratios calibrates the simulator. Each run then trains for 36 s, and all take 25 minutes. Real runs
are stored, so the same command resumes; delete a run's file to repeat it. The folder also gets the README's picture.
It needs Linux, scikit-learn, Java and Redis. The exit code is 1 if the two sides differ.
"""

import argparse
import json
import logging
import math
import sys
import tempfile
from collections.abc import Sequence
from contextlib import redirect_stdout
from dataclasses import asdict
from pathlib import Path

from bench.peers.environment import ROOT, print_progress
from bench.prediction.comparison import TARGET_ACCURACY, Comparison, RunPair, Summary, list_reversals
from bench.prediction.picture import draw_picture
from bench.prediction.rows import ROWS, SEEDS, Round, Row
from bench.prediction.services import Observation, observe
from bench.prediction.simulator import calibrate, simulate
from bench.support.machine import format_machine, get_machine
from flobc.ops.local.kafka import start_kafka

HEADER = (
    "row",
    "blocks",
    "round, s",
    f"time to {TARGET_ACCURACY:.0%}, s",
    "final accuracy, %",
    "spread of seeds",
    "trainers' shares, %",
    "penalised",
    "CPU, %: all, others",
    "misses",
)


def get_path(folder: Path, row: Row, seed: int) -> Path:
    return folder / f"{row.condition}-{row.setting.replace(':', '-')}-seed-{seed}.json"


def observe_missing(rows: Sequence[Row], first_seed: int, folder: Path) -> None:
    """Run each row's seeds on real services and store the observations, unless the folder already has them."""
    runs = [(row, first_seed + offset) for row in rows for offset in range(row.seeds)]
    missing_runs = [(row, seed) for row, seed in runs if not get_path(folder, row, seed).exists()]
    if not missing_runs:
        return

    with tempfile.TemporaryDirectory(prefix="flobc-bench-") as kafka_folder, redirect_stdout(sys.stderr):
        kafka = start_kafka(Path(kafka_folder))
        try:
            for row, seed in missing_runs:
                observation = observe(row, seed, kafka)
                if not observation.rounds:
                    raise SystemExit(f"The services made no block in {row.name}; is the machine busy?")
                get_path(folder, row, seed).write_text(json.dumps(asdict(observation)))
                print_progress(f"{row.name}: {len(observation.rounds)} rounds, CPU {observation.machine_share:.0%}")
        finally:
            kafka.stop(0)


def load_observation(path: Path) -> Observation:
    values = json.loads(path.read_text())
    return Observation(**values | {"rounds": [Round(**each) for each in values["rounds"]]})


def compare(row: Row, observations: Sequence[Observation], first_seed: int, calibration: Path) -> Comparison:
    """Simulate a row. Even one with a single real run gets several seeds, for the spread of the accuracy."""
    simulations = [simulate(row, first_seed + offset, calibration) for offset in range(SEEDS)]
    pairs = [RunPair(real.rounds, simulated) for real, simulated in zip(observations, simulations, strict=False)]

    accuracies = [rounds[-1].accuracy for rounds in simulations]
    return Comparison(row, pairs, spread=max(accuracies) - min(accuracies))


def format_summary(summary: Summary) -> list[str]:
    """Return the text of each field of a summary, in the order of the fields."""
    return [
        f"{summary.blocks:.0f}",
        f"{summary.round_s:.2f}",
        "never" if math.isinf(summary.target_s) else f"{summary.target_s:.1f}",
        f"{100 * summary.accuracy:.1f}",
        " ".join(f"{100 * share:.0f}" for share in summary.shares),
        " ".join(map(str, summary.penalised)) or "none",
    ]


def format_row(comparison: Comparison, observations: Sequence[Observation]) -> list[str]:
    """Return a row's cells in the order of ``HEADER``."""
    pairs = zip(format_summary(comparison.real), format_summary(comparison.simulated), strict=True)
    paired_cells = [f"{real} / {simulated}" for real, simulated in pairs]
    blocks, round_time, target_time, accuracy, shares, penalised = paired_cells

    spread = f"{100 * comparison.spread:.1f}"
    busiest = max(observations, key=lambda observation: observation.machine_share)
    cpu = f"{100 * busiest.machine_share:.0f}, {100 * busiest.others_share:.0f}"
    misses = ", ".join(comparison.list_misses())
    return [comparison.row.name, blocks, round_time, target_time, accuracy, spread, shares, penalised, cpu, misses]


def print_line(cells: Sequence[str]) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def parse_options() -> argparse.Namespace:
    conditions = list(dict.fromkeys(row.condition for row in ROWS))
    names = conditions + [row.name for row in ROWS]

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="ROWS", help=", ".join(names))
    parser.add_argument("--seed", type=int, default=301, help="the first seed; default: 301")
    parser.add_argument("--out", type=Path, default=ROOT / ".bench" / "prediction", metavar="DIR")
    return parser.parse_args()


def main() -> None:
    """Run the chosen rows on both sides, print the table, and draw the picture."""
    options = parse_options()
    rows = [row for row in ROWS if row.condition in options.only or row.name in options.only]
    machine = get_machine()

    options.out.mkdir(parents=True, exist_ok=True)
    calibration = calibrate(options.out)
    observe_missing(rows, options.seed, options.out)

    logging.getLogger("flobc").setLevel(logging.ERROR)  # each simulation would warn of the late updates of its row
    print(f"Each cell is real / simulated. The rows of the schemes are means of {SEEDS} seeds.\n")
    print_line(HEADER)
    print_line(["---"] * len(HEADER))

    comparisons = []
    for row in rows:
        paths = [get_path(options.out, row, options.seed + offset) for offset in range(row.seeds)]
        observations = [load_observation(path) for path in paths]
        comparisons.append(compare(row, observations, options.seed, calibration))
        print_line(format_row(comparisons[-1], observations))

    draw_picture(comparisons, options.out / "values.png")
    reversals = list_reversals(comparisons)
    print(f"\nSettings in opposite order: {'; '.join(reversals) or 'none'}.\n{format_machine(machine)}.")
    if reversals or any(comparison.list_misses() for comparison in comparisons):
        raise SystemExit(1)


if __name__ == "__main__":
    main()
