"""Settings for tests of the parts below ``resolve``, which may need values that no user can ask for."""

from dataclasses import replace
from pathlib import Path
from typing import Any

from flobc.config.parameters import read_values
from flobc.config.run_parameters import Purpose, ResolvedSettings
from flobc.learning.learners.task_adapter import as_workload
from flobc.learning.task_api.task import Task
from flobc.learning.tasks import get_task
from flobc.preparation.resolve import resolve
from flobc.protocol.params import PICO, AggregationParams, ChainParams, OptimizerParams, ScoringParams
from flobc.protocol.sync_schemes import SyncParams
from flobc.protocol.trust import TrustParams, WeightParams
from flobc.research.simulation.run_result import RunResult
from flobc.research.simulation.runner import run_chain

SIMPLE = ChainParams(
    sync=SyncParams(scheme="bap"),
    trust=TrustParams(policy="penalty"),
    weights=WeightParams(weight_by="equal", max_weight_ppm=500_000),
    scoring=ScoringParams(mode="alone", accept_tolerance=20_000),
    aggregation=AggregationParams(norm_factor_ppm=4_000_000),
    optimizer=OptimizerParams("none", learning_rate=PICO, momentum=9 * PICO // 10),
    codec="int16",
    payloads="open",
)
"""Params whose rounds are easy to follow by hand: open updates, each scored alone, and plain averaging."""


def resolve_keywords(purpose: Purpose = "run", **keywords: Any) -> ResolvedSettings:
    """Return the settings for the keywords of ``flobc.run``."""
    return resolve(read_values(keywords), purpose=purpose).settings


def make_settings(task: str | Task = "digits", params: ChainParams = SIMPLE, **fields: Any) -> ResolvedSettings:
    """Return settings with exactly these fields, and the task's own training settings."""
    training = (get_task(task) if isinstance(task, str) else task).default_settings
    name = task if isinstance(task, str) else task.name
    return replace(ResolvedSettings(task=name, params=params, training=training), **fields)


def run_exactly(
    settings: ResolvedSettings, task: Task | None = None, directory: Path | None = None, **options: Any
) -> RunResult:
    """Run with exactly these settings."""
    return run_chain(
        settings,
        as_workload(task or get_task(settings.task)),
        is_task_named=task is None,
        directory=directory,
        **options,
    )
