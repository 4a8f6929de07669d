"""Train on tables with differential privacy: on a chain with its defaults, and with Opacus on the pooled data.

Four tables come with scikit-learn. ``customers`` is generated: it has only categories, and a quarter of its rows have
the rarer class. A sixth of each table's rows is used only for the schema. The numbers are means over the seeds, with
the lowest and the highest value.
"""

import argparse
import json
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import numpy as np
import torch
from sklearn import datasets
from sklearn.metrics import balanced_accuracy_score, r2_score, roc_auc_score

from bench.peers.environment import ensure_environment
from bench.private_fine_tuning import measure
from bench.support.machine import format_machine, get_machine
from examples.tutorial_data import write_table
from flobc import run
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own
from flobc.learning.data.task_uri import TaskUri
from flobc.learning.tasks import get_task
from flobc.preparation.data_shards import find_source

PUBLIC_SHARE = 1 / 6
CHAINS = {
    "defaults": ("", {}),
    "--rounds 30": ("", {"rounds": 30}),
    "--model mlp --dp-clip 1": ("&model=mlp", {"dp_clip": 1}),
}
"""What each chain adds to the task's name, and its parameters."""


def list_tables() -> Iterator[tuple[str, np.ndarray, np.ndarray]]:
    """Yield each table's name, its inputs, (N, columns), and its labels, (N,)."""
    rng = np.random.default_rng(0)
    effects = 0.7 * rng.standard_normal((16, 3))
    kinds = rng.choice(3, (8_400, 16), p=(0.5, 0.3, 0.2))
    risk = effects[np.arange(16), kinds].sum(1) + rng.logistic(size=len(kinds))
    yield "customers", np.array(["a", "b", "c"])[kinds], np.where(risk > np.quantile(risk, 0.73), "yes", "no")

    for name in ("breast_cancer", "digits", "wine"):
        loaded = getattr(datasets, f"load_{name}")()
        yield name, loaded.data, np.char.add("class ", loaded.target.astype(str))

    diabetes = datasets.load_diabetes()
    yield "diabetes", diabetes.data, diabetes.target


def write_task(folder: Path, name: str, inputs: np.ndarray, labels: np.ndarray) -> str:
    """Write a table, and a schema from other rows. Return the name of their task."""
    titles = [*(f"x{place}" for place in range(inputs.shape[1])), "y"]
    rows = [[*inputs[row], labels[row]] for row in np.random.default_rng(0).permutation(len(labels))]
    public = round(PUBLIC_SHARE * len(rows))
    write_table(folder / "public.csv", [titles, *rows[:public]])
    write_table(folder / f"{name}.csv", [titles, *rows[public:]])

    schema = folder / f"{name}.json"
    schema.write_text(json.dumps(load_own(folder / "public.csv", DataOptions("y")).encoding), encoding="utf-8")
    return str(TaskUri(str(folder / f"{name}.csv"), label="y", schema=str(schema)))


def score(outputs: np.ndarray, labels: np.ndarray) -> dict[str, float]:
    """Return the metrics that suit the labels, (N,). ``outputs`` is (N, classes), or (N, 1) for a number."""
    if outputs.shape[1] == 1:
        return {"R2": r2_score(labels, outputs[:, 0])}
    ranking = {"AUC": roc_auc_score(labels, outputs[:, 1] - outputs[:, 0])} if outputs.shape[1] == 2 else {}
    return {**ranking, "balanced accuracy": balanced_accuracy_score(labels, outputs.argmax(1))}


def train_on_chain(task: str, seed: int, **parameters: float) -> dict[str, float]:
    result = run(task=task, seed=seed, workers=1, **parameters)
    with torch.no_grad():
        return score(result.model(torch.tensor(result.test_set.features)).numpy(), result.test_set.labels)


def train_with_opacus(task: str, seeds: Sequence[int], epsilon: float, folder: Path) -> list[dict[str, float]]:
    """Give Opacus the chain's training and test examples of each seed."""
    splits = [get_task(task).load(find_source(None, seed)) for seed in seeds]
    files = [folder / f"seed-{seed}.npz" for seed in seeds]
    for file, each in zip(files, splits, strict=True):
        np.savez(file, features=each.train.features, labels=each.train.labels, test=each.test.features)

    outputs = measure([ensure_environment(), "-m", "bench.peers.opacus_tables", str(epsilon), *files])["outputs"]
    return [score(np.array(own), each.test.labels) for own, each in zip(outputs, splits, strict=True)]


def show(name: str, results: Sequence[Mapping[str, float]]) -> None:
    values = {metric: [result[metric] for result in results] for metric in results[0]}
    shown = (f"{metric} {np.mean(each):.3f} ({min(each):.2f} to {max(each):.2f})" for metric, each in values.items())
    print(f"{name}: {', '.join(shown)}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--epsilon", type=float, default=3.0)
    parser.add_argument("--seeds", type=int, default=5, help="the number of seeds")
    options = parser.parse_args()
    seeds = range(options.seeds)

    print(format_machine(get_machine()))
    with tempfile.TemporaryDirectory() as folder:
        for name, inputs, labels in list_tables():
            task = write_task(Path(folder), name, inputs, labels)
            for title, (model, changes) in CHAINS.items():
                results = [train_on_chain(task + model, seed, dp_epsilon=options.epsilon, **changes) for seed in seeds]
                show(f"{name}, {title}", results)
            show(f"{name}, Opacus", train_with_opacus(task, seeds, options.epsilon, Path(folder)))


if __name__ == "__main__":
    main()
