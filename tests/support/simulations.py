"""Tiny simulations whose task is plain numpy."""

from __future__ import annotations

from typing import Any

from flobc.research.simulation.simulate import SimulationResult, run_simulation

from examples.numpy_task import task as numpy_task
from flobc.learning.task_api.task import Task
from flobc.research.simulation.scenario_loader import read_simulation

TINY = "run: {trainers: 4, validators: 4, rounds: 3, sync: bsp, encryption: false}\n"


def simulate_text(text: str, *, task: Task = numpy_task, workers: int = 2, **options: Any) -> SimulationResult:
    """Simulate the simulation that a text describes."""
    return run_simulation(read_simulation("simulation.yaml", text, task=task), task=task, workers=workers, **options)
