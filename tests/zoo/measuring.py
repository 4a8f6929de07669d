"""What is asked of every model of the zoo, and the page that holds the answers.

Usage: python -m tests.zoo.measuring [--seeds 5] [--out docs/reference/tested-models.md] [NAME ...]

The packages that models are from are those of tests/zoo/requirements.txt. Results are kept in .bench/zoo as they
come, so an interrupted call goes on.
"""

from __future__ import annotations

import argparse
import json
import math
import statistics
import time
import warnings
from dataclasses import dataclass
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_file

from flobc import RunSettings, run
from flobc.chain.readers import open_chain
from flobc.chain.verification import verify_chain
from flobc.config.run_parameters import ResolvedSettings
from flobc.frameworks.pytorch.batches import load_batch
from flobc.frameworks.pytorch.library_losses import build_objective
from flobc.frameworks.pytorch.model_factory import find_dtype
from flobc.frameworks.pytorch.task import TorchTask
from flobc.model_export.export import export_model
from flobc.preparation.data_shards import build_shards
from flobc.task_api.task import Evaluation, Task
from tests.support.plain_averaging import average_plainly, evaluate_plainly, feed_few
from tests.zoo.architectures import ZOO, Architecture

# 97.5 % points of Student's t for 1 to 9 degrees of freedom
_STUDENT = (12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26)


@dataclass(frozen=True)
class Comparison:
    """Paired results of several seeds: ours and plain federated averaging's, accuracies or losses."""

    measure: str
    ours: list[float]
    plain: list[float]

    @property
    def difference(self) -> float:
        """The mean of ours less plain."""
        return statistics.mean(a - b for a, b in zip(self.ours, self.plain, strict=True))

    @property
    def margin(self) -> float:
        """Half the width of the difference's 95 % interval."""
        apart = [a - b for a, b in zip(self.ours, self.plain, strict=True)]
        return _STUDENT[len(apart) - 2] * statistics.stdev(apart) / math.sqrt(len(apart))


def build_settings(architecture: Architecture, seed: int = 0, workers: int = 2) -> RunSettings:
    """Return the small run that every model gets."""
    return RunSettings(
        trainers=3, validators=4, seed=seed, workers=workers, rounds=architecture.rounds, task_noise="seeded"
    )


def compare(architecture: Architecture, seeds: int) -> Comparison:
    """Train the model with several seeds on a chain and plainly. Neither has momentum at the server."""
    ours, plain = [], []
    for seed in range(seeds):
        task, settings = architecture.build_task(), build_settings(architecture, seed)
        result = run(settings, task=task, server_optimizer="none")
        last = result.tests[max(result.tests)]
        ours.append(Evaluation(last.loss, last.accuracy, 0))
        plain.append(average_plainly(task, result.prepared.settings))
    measure = architecture.measure
    return Comparison(measure, *([getattr(item, measure) for item in actual] for actual in (ours, plain)))


def require_one_chain(architecture: Architecture) -> None:
    """Check that one, two and three workers make the same chain."""
    results = [
        run(build_settings(architecture, workers=workers), task=architecture.build_task(), rounds=2)
        for workers in (1, 2, 3)
    ]
    heads = {result.blocks[-1].header for result in results}
    assert len(heads) == 1, f"{len(heads)} chains of one seed"


def require_export(architecture: Architecture, directory: Path) -> None:
    """Check that a chain verifies from its genesis on, and that its model loads strictly and is the chain's."""
    task = architecture.build_task()
    result = run(build_settings(architecture), rounds=2, task=task, directory=directory / "run")
    reader = open_chain(directory / "run")
    assert verify_chain(reader, full=True).recomputed == (1, 2)
    export_model(reader, directory / "model.safetensors", task=task)
    if isinstance(task, TorchTask):
        actual, last = (
            _evaluate_file(task, result.prepared.settings, directory / "model.safetensors"),
            result.tests[2],
        )
        assert math.isclose(actual.loss, last.loss, rel_tol=0.02) or _draws(architecture)


def _draws(architecture: Architecture) -> bool:
    return "draw" in architecture.what


def _evaluate_file(task: TorchTask, settings: ResolvedSettings, file: Path) -> Evaluation:
    model = task.build_model()
    test = load_batch(build_shards(settings, task).test, torch.device("cpu"), task.input_shape, find_dtype(model))
    objective = build_objective(task.loss)
    feed_few(model, test, objective)
    model.load_state_dict(load_file(file), strict=True)
    return evaluate_plainly(model, test, objective)


def count_parameters(task: Task) -> int:
    """Return how many numbers of the model are learnt."""
    return sum(tensor.size for tensor in task.model_info().tensors if tensor.kind == "train")


def measure_row(name: str, seeds: int) -> dict[str, Any]:
    """Return what the page says of one model."""
    architecture, start_s = ZOO[name], time.monotonic()
    actual = compare(architecture, seeds)
    try:
        release = version(architecture.package)
    except PackageNotFoundError:
        release = "-"
    return {
        "name": name,
        "package": f"{architecture.package} {release}",
        "what": architecture.what,
        "parameters": count_parameters(architecture.build_task()),
        "measure": actual.measure,
        "ours": statistics.mean(actual.ours),
        "plain": statistics.mean(actual.plain),
        "difference": actual.difference,
        "margin": actual.margin,
        "seconds": time.monotonic() - start_s,
    }


PAGE = """# Models that were tried

Look here to see whether a model like yours has been trained on a chain.

Each model below is a tiny configuration of a public package. Three trainers train it on a chain that four validators
certify, with {seeds} seeds. Beside it stands plain federated averaging: a script of ordinary torch with the same first
model, shards and number of steps. The last column is the mean of the paired differences with its 95 % interval.
These chains have no server optimiser, because plain averaging has none.

`make zoo` also checks each of them: one, two and three workers make the same chain, the chain verifies from its
genesis on, and the exported model loads strictly into the plain module and scores the same.

`python -m tests.zoo.measuring` writes this page. The models are in `tests/zoo/architectures.py`, and serve as examples
of tasks too.

| model | package | learnt parameters | measure | chain | plain averaging | difference |
| --- | --- | --- | --- | --- | --- | --- |
"""


def write_page(rows: list[dict[str, Any]], seeds: int, out: Path) -> None:
    """Write the table of all models."""
    lines = []
    for row in rows:
        numbers = [f"{row[name]:.3g}" for name in ("ours", "plain")]
        difference = f"{row['difference']:+.2g} ± {row['margin']:.2g}"
        cells = [row["what"], row["package"], f"{row['parameters']:,}", row["measure"], *numbers, difference]
        lines.append(f"| {' | '.join(cells)} |\n")
    out.write_text(PAGE.format(seeds=seeds) + "".join(lines), encoding="utf-8")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("names", nargs="*", help="models to measure again; default: those not measured yet")
    parser.add_argument("--seeds", type=int, default=5)
    parser.add_argument("--out", type=Path, default=Path("docs/reference/tested-models.md"))
    options = parser.parse_args()
    warnings.filterwarnings("ignore")
    torch.set_num_threads(1)
    kept = Path(".bench/zoo")
    kept.mkdir(parents=True, exist_ok=True)
    for name in options.names or ZOO:
        file = kept / f"{name}.json"
        if options.names or not file.exists():
            row = measure_row(name, options.seeds)
            file.write_text(json.dumps(row))
            print(f"{name}: {row['ours']:.3g} and {row['plain']:.3g}, {row['seconds']:.0f} s", flush=True)
    rows = [json.loads(file.read_text()) for name in ZOO if (file := kept / f"{name}.json").exists()]
    write_page(rows, options.seeds, options.out)


if __name__ == "__main__":
    main()
