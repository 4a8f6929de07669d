"""Compare the time of ``flobc data describe`` with that of pyarrow reading the same table of 29 columns.

Both are whole processes, and the best of several runs counts. ``measurements`` has only fractions, which are nearly all
different. ``register`` has an id, a date, counts, categories and missing cells. ``european`` is that table with
semicolons, decimal commas and dates such as 31.12.2024.
"""

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.csv

SHAPES = ("measurements", "register", "european")
FLOBC = "from flobc.cli.main import main; raise SystemExit(main())"
READ = "import sys, pyarrow.csv as c; c.read_csv(sys.argv[1], parse_options=c.ParseOptions(delimiter=sys.argv[2]))"


def write_table(path: Path, shape: str, rows: int) -> str:
    """Write a table of this shape, and return its delimiter."""
    rng = np.random.default_rng(0)
    if shape == "measurements":
        columns = {f"x{index}": pa.array(rng.normal(size=rows).round(6)) for index in range(28)}
    else:
        columns = {"id": pa.array(np.arange(rows))}
        columns["admitted"] = pa.array(np.datetime64("2020-01-01") + rng.integers(0, 1500, rows))
        for index in range(16):
            columns[f"lab{index}"] = pa.array(rng.lognormal(3, 1, rows).round(2), mask=rng.random(rows) < index / 100)
        columns |= {f"count{index}": pa.array(rng.poisson(20, rows)) for index in range(4)}
        columns |= {f"group{index}": pa.array(rng.choice(["north", "south", "east"], rows)) for index in range(6)}
    columns["outcome"] = pa.array(rng.choice(["died", "recovered"], rows))

    if shape == "european":
        columns["admitted"] = pc.strftime(columns["admitted"], "%d.%m.%Y")
        for name in (name for name in columns if name.startswith("lab")):
            columns[name] = pc.replace_substring(columns[name].cast(pa.string()), ".", ",")
    delimiter = ";" if shape == "european" else ","
    pyarrow.csv.write_csv(pa.table(columns), path, pyarrow.csv.WriteOptions(delimiter=delimiter, quoting_style="none"))
    return delimiter


def measure(arguments: list[str], repeats: int) -> np.ndarray:
    """Return the lowest wall time and the lowest CPU time of a Python process, in seconds."""
    times = []
    for _ in range(repeats):
        start, cpu_start = time.perf_counter(), sum(os.times()[2:4])
        subprocess.run([sys.executable, *arguments], check=True, capture_output=True)
        times.append((time.perf_counter() - start, sum(os.times()[2:4]) - cpu_start))
    return np.min(times, axis=0)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=500_000)
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()

    print("| table | pyarrow | describe | ratio | pyarrow, CPU | describe, CPU | ratio |")
    with tempfile.TemporaryDirectory() as folder:
        path = Path(folder) / "table.csv"
        for shape in SHAPES:
            delimiter = write_table(path, shape, options.rows)
            reading = measure(["-c", READ, str(path), delimiter], options.repeats)
            describing = measure(["-c", FLOBC, "data", "describe", str(path), "--label", "outcome"], options.repeats)
            figures = (f"{a:.2f} s | {b:.2f} s | {b / a:.1f}" for a, b in zip(reading, describing, strict=True))
            print(f"| {shape} | {' | '.join(figures)} |", flush=True)


if __name__ == "__main__":
    main()
