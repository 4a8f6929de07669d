"""What is asked of every model of the zoo, and the page that holds the answers.

Usage: make zoo, then python -m tests.zoo.measuring

The tests store their comparisons in .bench/zoo. This program writes docs/reference/tested-models.md from them.
"""

import math
import statistics
from dataclasses import dataclass
from importlib.metadata import version
from pathlib import Path

import torch
from safetensors.torch import load_file

from flobc import RunSettings, __version__, run
from flobc.chain.readers import open_chain
from flobc.chain.verification import verify_chain
from flobc.config.run_parameters import ResolvedSettings
from flobc.learning.frameworks.pytorch.batches import load_batch
from flobc.learning.frameworks.pytorch.library_losses import build_objective
from flobc.learning.frameworks.pytorch.model_factory import find_dtype
from flobc.learning.frameworks.pytorch.task import TorchTask
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.task import Evaluation, Task
from flobc.model_export.export import export_model
from flobc.preparation.data_shards import build_shards
from tests.support.plain_averaging import average_plainly, evaluate_plainly, feed_few, select_test
from tests.zoo.architectures import ZOO, Architecture
from tools.generated import ROOT

SEEDS = 3  # more would narrow the intervals, but the zoo is slow already
_STUDENT = 4.30  # the 97.5 % point of Student's t for SEEDS - 1 degrees of freedom
_ROWS = ROOT / ".bench" / "zoo" / __version__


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
        return _STUDENT * statistics.stdev(apart) / math.sqrt(len(apart))


def build_settings(architecture: Architecture, seed: int = 0, workers: int = 2) -> RunSettings:
    """Return the small run that every model gets."""
    return RunSettings(
        trainers=3, validators=4, seed=seed, workers=workers, rounds=architecture.rounds, task_noise="seeded"
    )


def compare(architecture: Architecture) -> Comparison:
    """Train the model with several seeds on a chain and plainly. Neither has momentum at the server."""
    ours = []
    plain = []
    for seed in range(SEEDS):
        task = architecture.build_task()
        settings = build_settings(architecture, seed)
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
    export_model(reader, directory / "model.safetensors", workload=as_workload(task))
    if isinstance(task, TorchTask):
        actual = _evaluate_file(task, result.prepared.settings, directory / "model.safetensors")
        last = result.tests[2]
        assert math.isclose(actual.loss, last.loss, rel_tol=0.02) or _draws(architecture)


def _draws(architecture: Architecture) -> bool:
    return "draw" in architecture.what


def _evaluate_file(task: TorchTask, settings: ResolvedSettings, file: Path) -> Evaluation:
    model = task.build_model()
    examples = select_test(task, build_shards(settings, task))
    test = load_batch(examples, torch.device("cpu"), task.input_shape, find_dtype(model))
    objective = build_objective(task.loss)
    feed_few(model, test, objective)
    model.load_state_dict(load_file(file), strict=True)
    return evaluate_plainly(model, test, objective)


def count_parameters(task: Task) -> int:
    """Return how many numbers of the model are learnt."""
    return sum(tensor.size for tensor in task.model_info().tensors if tensor.kind == "train")


def store_row(name: str, actual: Comparison) -> None:
    """Store a model's row of the page."""
    architecture = ZOO[name]
    cells = (
        architecture.what,
        f"{architecture.package} {version(architecture.package)}",
        f"{count_parameters(architecture.build_task()):,}",
        actual.measure,
        f"{statistics.mean(actual.ours):.3g}",
        f"{statistics.mean(actual.plain):.3g}",
        f"{round(actual.difference, 9):+z.2g} ± {round(actual.margin, 9):.2g}",  # without the noise of floats
    )
    _ROWS.mkdir(parents=True, exist_ok=True)
    (_ROWS / name).write_text(f"| {' | '.join(cells)} |\n", encoding="utf-8")


PAGE = f"""# Models that were tried

Look here to see whether a model like yours has been trained on a chain.

Each model below is a tiny configuration of a public package. Three trainers train it on a chain that four validators
certify, with {SEEDS} seeds. Beside it stands plain federated averaging: a script of ordinary torch with the same first
model, shards and number of steps. The last column is the mean of the paired differences with its 95 % interval.
These chains have no server optimiser, because plain averaging has none. The numbers are from FLoBC {__version__}.

`make zoo` also checks each of them: one, two and three workers make the same chain, the chain verifies from its
genesis on, and the exported model loads strictly into the plain module and scores the same.

After that, `python -m tests.zoo.measuring` writes this page. The models are in `tests/zoo/architectures.py`, and serve
as examples of tasks too.

| model | package | learnt parameters | measure | chain | plain averaging | difference |
| --- | --- | --- | --- | --- | --- | --- |
"""


def write_page() -> None:
    """Write the table of all models."""
    if missing := [name for name in ZOO if not (_ROWS / name).exists()]:
        raise SystemExit(f"{len(missing)} models are not measured, such as {missing[0]}; run make zoo first.")
    rows = "".join((_ROWS / name).read_text(encoding="utf-8") for name in ZOO)
    (ROOT / "docs" / "reference" / "tested-models.md").write_text(PAGE + rows, encoding="utf-8")


if __name__ == "__main__":
    write_page()
