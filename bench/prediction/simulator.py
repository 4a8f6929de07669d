"""Calibrate a scenario with a load test, as a user does, and simulate a row with it."""

import sys
from contextlib import redirect_stdout
from pathlib import Path

import yaml

import flobc
from bench.prediction.padded_task import varying
from bench.prediction.rows import DURATION_S, GROUP, SLOWDOWN, STOP_AT_S, TASK_FILE, Round, Row, describe_round
from flobc.cli.main import main as run_command
from flobc.ops.load_test.calibration import SCENARIO
from flobc.protocol.consensus.state_machine import fold_log

PLAN = {
    "name": "Calibration",
    # No row has one of these ratios. One step changes only the trainers, and one only the validators.
    "steps": [{"trainers": 8, "validators": 1}, {"trainers": 8, "validators": 4}, {"trainers": 4, "validators": 4}],
    # The second repeat has the opposite order, so that the broker's slow start does not look like the cost of a role.
    "repeats": 2,
    "warm_up": {"rounds": 2},
    "measure": {"rounds": 8},
    "drain": {"quiet_s": 2},
    "system": {"task": f"{TASK_FILE}:steady"},
}
MAX_ROUNDS = 1_000
"""More than any row reaches. Time ends a run, not this."""


def calibrate(folder: Path) -> Path:
    """Return the path of the calibrated scenario in this folder. If there is none yet, run the load test first."""
    scenario = folder / "calibration" / SCENARIO
    if scenario.exists():
        return scenario

    plan = folder / "calibration.yaml"
    plan.write_text(yaml.safe_dump(PLAN))
    with redirect_stdout(sys.stderr):
        run_command(["ops", "load-test", str(plan), "--out", str(scenario.parent)])
    if not scenario.exists():
        raise SystemExit(f"The load test gave no scenario; the message above says why. Delete {scenario.parent}.")
    return scenario


def build_scenario(row: Row, calibration: Path) -> dict:
    """Return the calibrated scenario with the row's attacks, slow trainers and failing validator."""
    scenario = yaml.safe_load(calibration.read_text())
    scenario["speeds"]["variation"] = varying.variation
    scenario["attacks"] = {"trainers": list(row.attacks)}

    if row.condition == "slow":
        scenario["speeds"]["stragglers"] = [{"trainers": GROUP, "factor": SLOWDOWN}]
    if row.condition == "stopped":
        # The validator returns after the row's time, because a chain without a quorum would end with an error.
        events = [
            {"at": f"{STOP_AT_S}s", "what": "crash", "validators": [0]},
            {"at": f"{DURATION_S}s", "what": "return", "validators": [0]},
        ]
        scenario["churn"] = {"events": events}
    return scenario


def simulate(row: Row, seed: int, calibration: Path) -> list[Round]:
    """Return the rounds that the simulator finishes within the row's time."""

    def is_over(history_row: dict) -> bool:
        return history_row["virtual_ms"] > 1000 * DURATION_S

    scenario = build_scenario(row, calibration)
    result = flobc.run(scenario=scenario, callbacks=is_over, rounds=MAX_ROUNDS, **row.build_parameters(seed))

    # Replay the log for the state after each block.
    chain = result.open_chain()
    states = [step.after for step in fold_log(chain.begin(), chain.records()) if step.committed is not None]
    return [
        describe_round(state, result.trainer_keys, history_row["virtual_ms"] / 1000, history_row["accuracy"])
        for state, history_row in zip(states, result.history, strict=True)
        if not is_over(history_row)
    ]
