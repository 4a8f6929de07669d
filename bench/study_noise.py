"""Measure how much accuracy the noise of the published demo costs.

There are seven trainers. The first is honest, and each further trainer adds more noise than the one before. Each seed
runs with and without the noise, from the same initial model, shards and batches. Accuracies are in percent. Differences
are in percentage points and are computed for each seed.
"""

from __future__ import annotations

import dataclasses
import statistics
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from bench.study_cells import Record, estimate_mean, format_columns, judge_bar
from bench.study_runs import compute_settings_digest
from flobc.config.run_settings import RunSettings, get_preset

BAR_POINTS = 0.5
ROUNDS = 15
NOISE_STEP = 0.1
# Accuracy of FLoBC's public demo with 60,000 training digits; docs/benchmarks.md explains the differences.
PUBLISHED_ACCURACY = 98.26


@dataclass(frozen=True)
class NoiseCell:
    """One run. If ``epochs`` is None, the preset's value is used."""

    task: str
    rounds: int
    epochs: int | None
    noise_step: float
    seed: int

    def build_settings(self, data: Path | None) -> RunSettings:
        """Return the ``paper`` preset with the scheme ``bap`` and this cell's values."""
        paper = get_preset("paper")
        sync = dataclasses.replace(paper.params.sync, scheme="bap")
        return dataclasses.replace(
            paper,
            task=self.task,
            rounds=self.rounds,
            seed=self.seed,
            params=dataclasses.replace(paper.params, sync=sync),
            training=paper.training if self.epochs is None else {"epochs": self.epochs},
            attacks=(f"noise_step:step={self.noise_step:g}",) if self.noise_step else (),
            data_directory=data,
        )

    def describe(self) -> Record:
        """Return everything that the result depends on, as JSON data."""
        settings = compute_settings_digest(self.build_settings(None))
        return {"study": "noise", "settings": settings, **asdict(self)}


def list_cells(task: str, rounds: int, epochs: int | None, seeds: Sequence[int]) -> list[NoiseCell]:
    """Return two cells for each seed: without and with noise."""
    return [NoiseCell(task, rounds, epochs, step, seed) for seed in seeds for step in (0.0, NOISE_STEP)]


def report(cells: Sequence[NoiseCell], results: Sequence[Record]) -> str:
    """Return tables of accuracies, of accepted and rejected updates, and of the trainers' final trust."""
    quiet = [result for cell, result in zip(cells, results, strict=True) if not cell.noise_step]
    noisy = [result for cell, result in zip(cells, results, strict=True) if cell.noise_step]
    lines = [("run", "test accuracy %", "accepted", "rejected")]
    for name, side in (("without noise", quiet), (f"noise step {NOISE_STEP:g}", noisy)):
        accuracy = estimate_mean([100 * result["accuracy"] for result in side])
        counts = [f"{statistics.fmean(sum(result[key]) for result in side):.1f}" for key in ("accepted", "rejected")]
        lines.append((name, str(accuracy), *counts))
    cost = estimate_mean([100 * (q["accuracy"] - n["accuracy"]) for q, n in zip(quiet, noisy, strict=True)])
    return "\n".join(
        [
            format_columns(lines),
            f"cost of the noise: {cost} points; {judge_bar(cost, BAR_POINTS)}",
            f"published demo, noise step {NOISE_STEP:g}, round {ROUNDS}: {PUBLISHED_ACCURACY} %",
            "",
            format_trainers(noisy),
        ]
    )


def format_trainers(noisy: Sequence[Record]) -> str:
    """Return a table with a line for each trainer of the noisy runs: noise, mean update counts and mean final trust."""
    lines = [("trainer", "noise up to", "accepted", "rejected", "final trust %")]
    for index in range(len(noisy[0]["trust_shares"])):
        means = [statistics.fmean(result[key][index] for result in noisy) for key in ("accepted", "rejected")]
        trust = estimate_mean([100 * result["trust_shares"][index] for result in noisy])
        lines.append((str(index), f"{NOISE_STEP * index:.1f}", *(f"{mean:.1f}" for mean in means), str(trust)))
    return format_columns(lines)
