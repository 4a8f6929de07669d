"""Runs a load plan: measures all repeats of all steps that are still missing, then writes the report."""

from __future__ import annotations

import time
from collections.abc import Sequence
from pathlib import Path

from flobc.ops.load_test.measurement import Measurement, MeasurementFile, open_bench
from flobc.ops.load_test.plan import LoadPlan, LoadStep
from flobc.ops.load_test.report import LoadResults, compute_results, write_report
from flobc.ops.load_test.targets import OwnSystem, Target
from flobc.ops.local.system import Say
from flobc.text.formatting import show_count


def run_load(plan: LoadPlan, target: Target, output: Path, say: Say) -> LoadResults:
    """Run all measurements that are missing in ``output``, write the report there, and return its measurements.

    Each measurement is saved at once. After an interruption, the same call runs only the missing ones.

    **Raises** UsageError when a step is not possible, VerificationError when an invariant is violated after a step,
    TransientError when a chain stalls.
    """
    target.validate(plan.steps)
    file = MeasurementFile(output, plan, target.name)
    done = {(measurement.repeat, measurement.step) for measurement in file.load()}
    missing = [each for each in plan.list_sweep() if each not in done]
    if done:
        say(f"{len(done)} measurements exist already, {len(missing)} are missing.")
    try:
        if missing:
            _measure(plan, target, missing, file, say)
    finally:
        write_report(plan, target.name, output, file.load())
    return compute_results(plan, file.load())


def _measure(
    plan: LoadPlan, target: Target, missing: Sequence[tuple[int, LoadStep]], file: MeasurementFile, say: Say
) -> None:
    min_s = compute_min_s(plan, len(missing), starts_system=isinstance(target, OwnSystem))
    say(f"{show_count(len(missing), 'measurement')} to make. This takes at least {show_minutes(min_s)}.")
    with target.open() as site, open_bench(site, plan, say) as bench:
        start_s = time.monotonic()
        for made, (repeat, step) in enumerate(missing, 1):
            say(f"{step.name}, repeat {repeat} of {plan.repeats}")
            measurement = bench.measure(step, repeat, drain=made == len(missing))
            file.append(measurement)
            left_s = (time.monotonic() - start_s) / made * (len(missing) - made)
            say(describe_measurement(measurement) + (f"; about {show_minutes(left_s)} left" if left_s else ""))


START_S = 20.0
"""Shortest time in which a system of its own starts and stops."""


def compute_min_s(plan: LoadPlan, measurements: int, *, starts_system: bool) -> float:
    """Return how long the measurements take at least, in seconds. Phases whose length is given in rounds count as 0."""
    phases_s = sum(window.seconds or 0.0 for window in (plan.warm_up, plan.measure))
    return measurements * phases_s + plan.drain.quiet_s + (START_S if starts_system else 0)


def show_minutes(seconds: float) -> str:
    """Return a duration for people."""
    return show_count(round(seconds / 60), "minute") if seconds >= 90 else show_count(max(1, round(seconds)), "second")


def describe_measurement(measurement: Measurement) -> str:
    """Return a measurement as one line for people."""
    machine = "" if measurement.machine_share is None else f", machine {measurement.machine_share:.0%} busy"
    rounds = show_count(len(measurement.round_s), "round")
    return f"{measurement.step.name}: {measurement.updates_per_s:.2f} updates/s over {rounds}{machine}"
