"""Measure how long each synchronisation scheme needs to reach a target accuracy, with different kinds of stragglers.

Each profile in ``examples/scenarios/profiles`` is a scenario with one kind of stragglers. The target is reached at the
first block where the mean of the last ``SMOOTHED`` test accuracies is high enough. The result is the virtual time of
that block, or of the last block if the target is never reached.
"""

from __future__ import annotations

import math
import statistics
import time
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from bench.study_cells import Record, format_columns
from bench.study_runs import compute_settings_digest
from flobc.simulation.scenario_loader import SimulationSpec, read_simulation
from flobc.simulation.simulate import simulate

PROFILES_DIRECTORY = Path(__file__).parents[1] / "examples" / "scenarios" / "profiles"
PROFILES = ("homogeneous", "one_slow", "heavy_tail", "half_slow", "churn")
SCHEMES = {
    "bsp": "sync: bsp",
    "ssp": "sync: ssp",
    "bap 1.0": "sync: bap\n  majority_ratio: 100%",
    "bap 0.6": "sync: bap\n  majority_ratio: 60%",
    "adaptive": "sync: adaptive",
}
ROUNDS = 60
TARGET = 0.9
SMOOTHED = 3
BAR_RATIO = 1.05


@dataclass(frozen=True)
class SyncCell:
    """One simulation: a profile with a scheme and a seed."""

    profile: str
    scheme: str
    rounds: int
    seed: int

    def build_simulation(self) -> SimulationSpec:
        """Return the profile's scenario with this scheme."""
        text = (PROFILES_DIRECTORY / f"{self.profile}.yaml").read_text(encoding="utf-8")
        text = text.replace("sync: adaptive", SCHEMES[self.scheme])
        return read_simulation(f"{self.profile}.yaml", text, {"seed": self.seed, "rounds": self.rounds})

    def describe(self) -> Record:
        """Return everything that the result depends on, as JSON data."""
        simulation = self.build_simulation()
        return {
            "study": "sync",
            "settings": compute_settings_digest(simulation.settings),
            "simulation": simulation.text,
            **asdict(self),
        }


def list_cells(rounds: int, seeds: Sequence[int]) -> list[SyncCell]:
    """Return a cell for every profile, seed and scheme."""
    return [SyncCell(profile, scheme, rounds, seed) for profile in PROFILES for seed in seeds for scheme in SCHEMES]


def measure_cell(cell: SyncCell) -> Record:
    """Run a simulation. Return the virtual time and the test accuracy of each block."""
    started = time.monotonic()
    rows = simulate(cell.build_simulation(), workers=1).results.rounds
    curve = [[row.virtual_ms, row.test_accuracy] for row in rows]
    return {"curve": curve, "seconds": round(time.monotonic() - started, 1)}


def find_time_s(result: Record, target: float = TARGET) -> float:
    """Return the virtual seconds until the mean accuracy reaches ``target``, or until the last block."""
    curve = result["curve"]
    for at in range(SMOOTHED - 1, len(curve)):
        if statistics.fmean(accuracy for _, accuracy in curve[at - SMOOTHED + 1 : at + 1]) >= target:
            return float(curve[at][0]) / 1000
    return float(curve[-1][0]) / 1000


def report(cells: Sequence[SyncCell], results: Sequence[Record]) -> str:
    """Return a table with each scheme's mean time for each profile.

    The last columns compare the adaptive scheme with the best other scheme.
    """
    times: dict[tuple[str, str], list[float]] = {}
    for cell, result in zip(cells, results, strict=True):
        times.setdefault((cell.profile, cell.scheme), []).append(find_time_s(result))
    means = {key: statistics.fmean(values) for key, values in times.items()}
    lines = [("profile", *SCHEMES, "adaptive / best", "met")]
    for profile in PROFILES:
        best = min(means[profile, scheme] for scheme in SCHEMES if scheme != "adaptive")
        ratio = means[profile, "adaptive"] / best
        seconds = [f"{means[profile, scheme]:.1f}" for scheme in SCHEMES]
        lines.append((profile, *seconds, f"{ratio:.2f}", "yes" if ratio <= BAR_RATIO else "no"))
    overall = [math.exp(statistics.fmean(math.log(means[at, scheme]) for at in PROFILES)) for scheme in SCHEMES]
    met = "yes" if overall[-1] <= min(overall) else "no"
    lines.append(("geometric mean", *(f"{value:.1f}" for value in overall), "", met))
    return f"seconds to {TARGET:.0%}\n{format_columns(lines)}"
