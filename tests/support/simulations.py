"""Tiny simulations whose task is plain numpy."""

from typing import Any

from examples.numpy_task import task as numpy_task
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.task import Task
from flobc.research.simulation.run_result import RunResult
from flobc.research.simulation.runner import run_chain
from flobc.research.simulation.scenario_loader import read_simulation

TINY = "run: {trainers: 4, validators: 4, rounds: 3, sync: bsp, encryption: false}\n"


def simulate_text(text: str, *, task: Task | None = numpy_task, workers: int = 2, **options: Any) -> RunResult:
    """Run the scenario that a text describes, and verify its chain."""
    simulation = read_simulation("simulation.yaml", text, {"workers": workers}, workload=task and as_workload(task))
    result = run_chain(
        simulation.settings, simulation.workload, is_task_named=task is None, simulation=simulation, **options
    )
    result.verify(full=False)
    return result
