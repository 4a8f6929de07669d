"""Compare ``flobc model predict`` with a plain NumPy script, and time the prediction of one row.

The tables are those of ``table_reading``. The script knows their columns, checks nothing, and writes the same
predictions behind each line. Both are whole processes, they take turns, and the best of several runs counts. One row is
timed from the shell with the exported folder at two heights of the chain, and in Python with a new row for each call.
"""

import argparse
import csv
import logging
import shlex
import statistics
import sys
import tempfile
import time
from itertools import islice
from pathlib import Path

import numpy as np

from bench.table_reading import FLOBC, write_table
from bench.tutorials.pages import Outcome, execute
from flobc import load_model

SHAPES = ("measurements", "register")
TRAINING_ROWS = 2000
PLAIN = """
import json, sys
import numpy as np
from safetensors.numpy import load_file

tensors = load_file("model/model.safetensors")
encoding = json.loads(tensors["encoding"].tobytes())
header, *lines = open(sys.argv[1]).read().splitlines()
names = header.replace('"', "").split(",")
used = [column for column in encoding["columns"] if column["kind"] != "unused"]
types = [(column["name"], {"number": "f8", "date": "M8[D]", "category": "U8"}[column["kind"]]) for column in used]
filled = [line.replace(",,", ",nan,").replace(",,", ",nan,") for line in lines]
table = np.loadtxt(filled, types, delimiter=",", usecols=[names.index(column["name"]) for column in used])

inputs = []
for column in used:
    cells = table[column["name"]]
    if column["kind"] == "category":
        inputs += [cells == value for value in column["values"]]
        continue
    numbers = cells.astype("f8")
    inputs.append(np.nan_to_num(np.clip((numbers - column.get("mean", 0)) / column.get("scale", 1), -10, 10)))
    if column["kind"] == "date":
        inputs += [wave(numbers * 2 * np.pi / 365.2425) for wave in (np.sin, np.cos)]
    if column.get("gaps"):
        inputs.append(np.isnan(numbers))

hidden = np.maximum(np.array(inputs, "f4").T @ tensors["1.weight"].T + tensors["1.bias"], 0)
shares = np.exp((hidden @ tensors["3.weight"].T + tensors["3.bias"]).astype("f8"))
shares /= shares.sum(1, keepdims=True)
classes = np.array(encoding["label"]["classes"])[shares.argmax(1)]
with open("plain.csv", "w") as file:
    file.write(header + ",predicted,first,second\\n")
    for line, name, (first, second) in zip(lines, classes.tolist(), shares.tolist()):
        file.write(f"{line},{name},{first:.6g},{second:.6g}\\n")
"""


def run_python(code: str, arguments: str, folder: Path) -> tuple[Outcome, float]:
    """Return what a process has used, and its wall time in seconds."""
    start = time.perf_counter()
    outcome = execute(f"exec {shlex.quote(sys.executable)} -c {shlex.quote(code)} {arguments}", folder)
    return outcome, time.perf_counter() - start


def show_best(runs: list[tuple[Outcome, float]]) -> str:
    wall_s = min(wall_s for _, wall_s in runs)
    return f"{wall_s:.2f} s | {min(each.cpu_s for each, _ in runs):.2f} s | {runs[0][0].peak_mib:.0f} MiB"


def write_apart(path: Path, shape: str, rows: int) -> None:
    """Write a table in another process, because the peak memory of a child begins with that of its parent."""
    code = f"from bench.table_reading import *; write_table(Path({path.name!r}), {shape!r}, {rows})"
    run_python(code, "", path.parent)


def compare_tables(folder: Path, shape: str, rows: int, repeats: int) -> None:
    write_apart(folder / "table.csv", shape, rows)
    ours = []
    plain = []
    for _ in range(repeats):
        (folder / "ours.csv").unlink(missing_ok=True)
        ours.append(run_python(FLOBC, "model predict model table.csv --out ours.csv", folder))
        plain.append(run_python(PLAIN, "table.csv", folder))

    first_rows = (
        np.loadtxt(folder / name, delimiter=",", skiprows=1, usecols=-1, max_rows=1000)
        for name in ("ours.csv", "plain.csv")
    )
    np.testing.assert_allclose(*first_rows, atol=1e-5)
    print(f"| {shape}, {rows:,} rows | flobc | {show_best(ours)} |")
    print(f"| {shape}, {rows:,} rows | plain script | {show_best(plain)} |", flush=True)


def time_one_row(folder: Path, shape: str, height: int, repeats: int) -> None:
    run_python(FLOBC, f"model export run --height {height} --out model-{height}", folder)
    runs = [run_python(FLOBC, f"model predict model-{height} - <row.csv", folder) for _ in range(3 * repeats)]
    print(f"| {shape}, one row at height {height} | flobc | {show_best(runs)} |", flush=True)


def time_calls(folder: Path, shape: str) -> None:
    model = load_model(folder / "model")
    with (folder / "training.csv").open() as file:
        rows = list(csv.DictReader(file))
    times_s = []
    for row in rows:
        start = time.perf_counter()
        model.predict(row)
        times_s.append(time.perf_counter() - start)
    median_ms = 1000 * statistics.median(times_s)
    print(f"| {shape}, one row in Python | flobc | {median_ms:.2f} ms, median of {len(rows)} | | |", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, nargs="+", default=[500_000, 1_500_000])
    parser.add_argument("--height", type=int, default=300)
    parser.add_argument("--repeats", type=int, default=3)
    options = parser.parse_args()
    logging.disable(logging.WARNING)

    print("| input | program | wall time | CPU time | peak memory |")
    for shape in SHAPES:
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            write_table(folder / "training.csv", shape, TRAINING_ROWS)
            with (folder / "training.csv").open() as file:
                (folder / "row.csv").write_text("".join(islice(file, 2)))
            training = f"--label outcome --trainers 2 --validators 1 --rounds {options.height} --dir run"
            run_python(FLOBC, f"run --data training.csv {training}", folder)
            run_python(FLOBC, "model export run --out model", folder)

            for rows in options.rows:
                compare_tables(folder, shape, rows, options.repeats)
            for height in (1, options.height):
                time_one_row(folder, shape, height, options.repeats)
            time_calls(folder, shape)


if __name__ == "__main__":
    main()
