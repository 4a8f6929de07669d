"""Run the same requests in the simulator and with real Kafka and Redis, and compare time, accuracy and trust.

A load test of other ratios calibrates the simulator. Each row then trains for 36 s, and all take 17 minutes. Real runs
are stored, so the same command resumes; delete a row's file to repeat it. The folder also gets the README's picture.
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
from bench.prediction.comparison import TARGET_ACCURACY, Comparison, Summary, list_reversals
from bench.prediction.picture import draw_picture
from bench.prediction.rows import ROWS, Round, Row
from bench.prediction.services import Observation, observe
from bench.prediction.simulator import calibrate, simulate
from bench.support.machine import format_machine, get_machine
from flobc.ops.local.kafka import start_kafka

SEEDS = 3
"""How many seeds the simulator runs for the spread of the accuracy. The first is that of the real run."""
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


def observe_missing(rows: Sequence[Row], seed: int, folder: Path) -> None:
    """Run each row on real services and store its observation, unless the folder already has one."""
    missing_rows = [row for row in rows if not get_path(folder, row, seed).exists()]
    if not missing_rows:
        return

    with tempfile.TemporaryDirectory(prefix="flobc-bench-") as kafka_folder, redirect_stdout(sys.stderr):
        kafka = start_kafka(Path(kafka_folder))
        try:
            for row in missing_rows:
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


def compare(row: Row, observation: Observation, seed: int, calibration: Path) -> Comparison:
    simulations = [simulate(row, seed + offset, calibration) for offset in range(SEEDS)]
    accuracies = [rounds[-1].accuracy for rounds in simulations]
    return Comparison(row, observation.rounds, simulations[0], max(accuracies) - min(accuracies))


def format_summary(summary: Summary) -> list[str]:
    """Return the text of each field of a summary, in the order of the fields."""
    return [
        str(summary.blocks),
        f"{summary.round_s:.2f}",
        "never" if math.isinf(summary.target_s) else f"{summary.target_s:.1f}",
        f"{100 * summary.accuracy:.1f}",
        " ".join(f"{100 * share:.0f}" for share in summary.shares),
        " ".join(map(str, summary.penalised)) or "none",
    ]


def format_row(comparison: Comparison, observation: Observation) -> list[str]:
    """Return a row's cells in the order of ``HEADER``."""
    pairs = zip(format_summary(comparison.real), format_summary(comparison.simulated), strict=True)
    paired_cells = [f"{real} / {simulated}" for real, simulated in pairs]
    blocks, round_time, target_time, accuracy, shares, penalised = paired_cells

    spread = f"{100 * comparison.spread:.1f}"
    cpu = f"{100 * observation.machine_share:.0f}, {100 * observation.others_share:.0f}"
    misses = ", ".join(comparison.list_misses())
    return [comparison.row.name, blocks, round_time, target_time, accuracy, spread, shares, penalised, cpu, misses]


def print_line(cells: Sequence[str]) -> None:
    print(f"| {' | '.join(cells)} |", flush=True)


def parse_options() -> argparse.Namespace:
    conditions = list(dict.fromkeys(row.condition for row in ROWS))
    names = conditions + [row.name for row in ROWS]

    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", nargs="+", choices=names, default=names, metavar="ROWS", help=", ".join(names))
    parser.add_argument("--seed", type=int, default=201, help="default: 201; the rows were designed with lower ones")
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
    print("Each cell is real / simulated.\n")
    print_line(HEADER)
    print_line(["---"] * len(HEADER))

    comparisons = []
    for row in rows:
        observation = load_observation(get_path(options.out, row, options.seed))
        comparisons.append(compare(row, observation, options.seed, calibration))
        print_line(format_row(comparisons[-1], observation))

    draw_picture(comparisons, options.out / "values.png")
    reversals = list_reversals(comparisons)
    print(f"\nSettings in opposite order: {'; '.join(reversals) or 'none'}.\n{format_machine(machine)}.")
    if reversals or any(comparison.list_misses() for comparison in comparisons):
        raise SystemExit(1)


if __name__ == "__main__":
    main()
