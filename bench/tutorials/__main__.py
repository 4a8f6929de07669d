"""Run each tutorial beside a plain loop, and compare the result, the CPU time and the peak memory.

FLoBC's side is the tutorial's `flobc run` and `flobc model export`. The plain loop trains the same model on the same
rows, with as many examples as all trainers together, and saves it. For tables and texts, it pools the rows and tests
once. For images and segmentation, it averages the trainers' models and tests after each round. Both sides get one core.
FLoBC's kernels are compiled beforehand, because only the first run of an installation does that. Linux only.
"""

import argparse
import os
import sys
import tempfile
from pathlib import Path

from bench.support.machine import format_machine, get_machine
from bench.tutorials.pages import (
    Outcome,
    execute,
    find_outcome,
    follow,
    install_torch_for_monai,
    list_commands,
    read_metric,
)

METRICS = {"hospitals": "roc_auc", "texts": "accuracy", "images": "accuracy", "segmentation": "dice"}
EXPORT = "flobc model export"


def compare(name: str, folder: Path) -> list[str]:
    """Return the rows of the table for one tutorial."""
    commands = list_commands(name)
    last = next(index for index, command in enumerate(commands) if command.startswith(EXPORT))
    outcomes = follow(commands[: last + 1], folder)
    run = find_outcome(outcomes, "flobc run")
    export = find_outcome(outcomes, EXPORT)
    print(run.output, export.output, sep="\n", file=sys.stderr)

    execute("python -m bench.tutorials.same_work", run.folder)
    plain = execute(f"python -m bench.tutorials.plain_{name}", run.folder)
    return _list_rows(name, METRICS[name], run, export, plain)


def _list_rows(title: str, metric: str, run: Outcome, export: Outcome, plain: Outcome) -> list[str]:
    ours = read_metric(run, metric)
    theirs = read_metric(plain, metric)
    costs = [
        ("CPU time of the run", run.cpu_s, plain.cpu_s, "s"),
        ("CPU time of run and export", run.cpu_s + export.cpu_s, plain.cpu_s, "s"),
        ("peak memory", max(run.peak_mib, export.peak_mib), plain.peak_mib, "MiB"),
    ]
    return [
        f"| {title} | {metric} | {ours:.3f} | {theirs:.3f} | {100 * (ours - theirs):+.1f} points |",
        *(f"| | {what} | {a:.0f} {unit} | {b:.0f} {unit} | {a / b:.2f} |" for what, a, b, unit in costs),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--only", action="append", choices=METRICS, help="one tutorial; repeatable")
    parser.add_argument("--keep", type=Path, metavar="DIR", help="keep the data and the models in this new folder")
    options = parser.parse_args()

    print(format_machine(get_machine()))
    os.environ["OMP_NUM_THREADS"] = "1"
    os.sched_setaffinity(0, {max(os.sched_getaffinity(0))})

    print("\n| tutorial | metric | FLoBC | plain loop | difference or ratio |\n|---|---|---|---|---|", flush=True)
    with tempfile.TemporaryDirectory() as temporary:
        execute("python -m flobc.ops.compile_kernels", Path(temporary))
        for name in options.only or METRICS:
            folder = Path(options.keep or temporary, name).absolute()
            folder.mkdir(parents=True)
            os.environ["PYTHONPATH"] = install_torch_for_monai() if name == "segmentation" else ""
            print("\n".join(compare(name, folder)), flush=True)


if __name__ == "__main__":
    main()
