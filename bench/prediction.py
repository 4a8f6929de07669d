"""How well a scenario that a load test has calibrated predicts the rounds of other ratios.

    python -m bench prediction DIR --calibrate 10:1 10:4 60:4

DIR is the output of a load test, such as ``examples/load/prediction.yaml``. The other steps never enter the fit.
"""

import argparse
import statistics
from pathlib import Path

import yaml

import flobc
from flobc.ops.load_test.calibration import build_scenario, fit_costs
from flobc.ops.load_test.measurement import SOURCE, load_measurements
from flobc.ops.load_test.plan import LoadStep, load_load_plan
from flobc.text.formatting import build_table

ROUNDS = 12
"""A validator's simulated jobs vary by a fifth, so the mean of these rounds is within about 1 %."""


def simulate_round_s(scenario: str, step: LoadStep) -> float:
    """Return the mean virtual time from one block to the next. The task's own speed has no effect on it."""
    result = flobc.run(
        task="synthetic:parameters=100",
        scenario=yaml.safe_load(scenario),
        trainers=step.trainers,
        validators=step.validators,
        rounds=ROUNDS + 1,
        max_regression="0%",
    )
    return float(result.history[-1]["virtual_ms"] - result.history[-1 - ROUNDS]["virtual_ms"]) / ROUNDS / 1000


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--calibrate", nargs="+", required=True, metavar="RATIO")
    options = parser.parse_args()

    plan = load_load_plan(options.directory / SOURCE)
    measurements = load_measurements(options.directory)
    steps = {each.step.name: each.step for each in measurements}
    unknown = set(options.calibrate) - set(steps)
    if unknown:
        parser.error(f"{min(unknown)} was not measured; choose among {', '.join(steps)}.")

    known = [each for each in measurements if each.step.name in options.calibrate]
    scenario = build_scenario(fit_costs(known, plan.max_machine_share))

    rows = []
    for name, step in steps.items():
        real_s = statistics.fmean(seconds for each in measurements if each.step == step for seconds in each.round_s)
        simulated_s = simulate_round_s(scenario, step)
        use = "calibrates" if name in options.calibrate else "is predicted"
        rows.append([name, use, f"{real_s:.2f} s", f"{simulated_s:.2f} s", f"{simulated_s / real_s - 1:+.0%}"])
    print(scenario, *build_table(["ratio", "", "real round", "simulated", "error"], rows), sep="\n")


if __name__ == "__main__":
    main()
