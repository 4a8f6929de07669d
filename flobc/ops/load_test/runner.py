"""Runs a load plan: measures all repeats of all steps that are still missing, then writes the report."""

from collections.abc import Collection, Mapping
from contextlib import ExitStack, closing
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.chain.block_checks import read_certified_state
from flobc.errors import DataError
from flobc.ops.load_test.backstop import has_backstop, suspending_backstop
from flobc.ops.load_test.conclusion import find_limit
from flobc.ops.load_test.measurement import Measurement, MeasurementFile, open_step_runner
from flobc.ops.load_test.plan import LoadPlan, LoadStep
from flobc.ops.load_test.report import LoadResults, compute_results, write_report
from flobc.ops.load_test.targets import LoadTarget, OwnSystem, Target, read_step, restoring
from flobc.ops.load_test.timetable import Activity, Timetable, list_step_activities
from flobc.ops.local.system import Say
from flobc.ops.polling import wait_until
from flobc.protocol.consensus.state import ChainState
from flobc.text.formatting import show_count

_STATE_S = 30.0
"""A ledger stores a block's state just after the block, and may just be starting."""


@dataclass(frozen=True)
class LoadRun:
    """The ``results`` of all measurements so far, and the seconds that each part of this run took."""

    results: LoadResults
    parts_s: Mapping[str, float]


def run_load(plan: LoadPlan, target: Target, output: Path, say: Say) -> LoadRun:
    """Run all measurements that are missing in ``output``, and write the report there.

    Each measurement is saved at once. After an interruption, the same call runs only the missing ones.

    Args:
        plan: Which steps to measure, how often and for how long.
        target: The system to measure.
        output: The directory for measurements and report.
        say: A function that shows the progress to the user.

    Raises:
        UsageError: If a step is not possible.
        VerificationError: If an invariant is violated after a step.
        TransientError: If the chain stalls.
    """
    timetable = Timetable(plan, target.usual_s, say)
    timetable.begin(Activity.CONNECT)
    target.validate(plan.steps)
    file = MeasurementFile(output, plan, target.name)

    done = {(measurement.repeat, measurement.step) for measurement in file.load()}
    num_missing = len(plan.steps) * plan.repeats - len(done)
    if done:
        say(f"{len(done)} measurements exist already, {num_missing} are missing.")

    try:
        if num_missing:
            _measure(plan, target, done, file, timetable, say)
    finally:
        timetable.begin(Activity.REPORT, "Writing the report")
        write_report(plan, target.name, output, file.load())
    return LoadRun(compute_results(plan, file.load()), timetable.finish())


def _measure(
    plan: LoadPlan,
    target: Target,
    done: Collection[tuple[int, LoadStep]],
    file: MeasurementFile,
    timetable: Timetable,
    say: Say,
) -> None:
    """Measure the repeats of steps that are not ``done``, and leave the system as it was."""
    if isinstance(target, OwnSystem):
        timetable.begin(Activity.START_SYSTEM, "Starting a system")

    with ExitStack() as stack:
        system = stack.enter_context(target.open())
        state = _read_state(system)
        present_step = read_step(system.scaler)
        missing_repeats = [each for each in plan.list_sweep(present_step.validators) if each not in done]
        suspends_backstop = _can_suspend_backstop(system, state, say)

        steps = [step for _, step in missing_repeats]
        last_activity = _choose_ending(
            system, changes_chain=suspends_backstop or steps[-1].validators != present_step.validators
        )
        first_activities = [Activity.SUSPEND_BACKSTOP] if suspends_backstop else []
        timetable.expect(
            [
                *first_activities,
                Activity.CONNECT,
                *list_step_activities(present_step, steps),
                last_activity,
                Activity.REPORT,
            ]
        )
        say(f"{show_count(len(missing_repeats), 'measurement')} to make. This takes {timetable.describe_time_left()}.")

        # The stack undoes these steps in reverse order. The trainers are restored before the backstop, because
        # turning the backstop on takes a block, and the last measurement has stopped all trainers. They start while
        # that change is prepared.
        if not system.is_new:
            stack.enter_context(restoring(system.scaler, say, plan.ready_timeout_s))
        if suspends_backstop:
            stack.callback(_report_changed_rules, system, state, say)
            stack.enter_context(suspending_backstop(system.backstop, state.params, timetable, say))
            stack.enter_context(restoring(system.scaler, say, plan.ready_timeout_s, ("trainer",), waits=False))
        stack.callback(
            timetable.begin, last_activity, "Stopping the system" if system.is_new else "Restoring the system"
        )

        timetable.begin(Activity.CONNECT)
        runner = stack.enter_context(open_step_runner(system, state.genesis, plan, timetable, say))
        is_machine_full = False
        try:
            for number, (repeat, step) in enumerate(missing_repeats, 1):
                say(f"Measurement {number} of {len(missing_repeats)}: {step.name}, repeat {repeat} of {plan.repeats}")
                measurement = runner.measure(step, repeat, drain=number == len(missing_repeats))
                file.append(measurement)
                say(describe_measurement(measurement))
                if not is_machine_full and find_limit([measurement], plan.max_machine_share) == "machine":
                    is_machine_full = True
                    say(
                        f"The machine is full at {step.name}, so this and larger steps measure the machine, not a "
                        "role. To compare roles, stop with Ctrl-C, and give it more cores or the plan fewer nodes."
                    )
        except BaseException:
            timetable.expect(())  # the estimate would count the measurements that no longer take place
            raise


def _choose_ending(system: LoadTarget, *, changes_chain: bool) -> Activity:
    """Return what takes longest after the last step, which has stopped all trainers."""
    if system.is_new:
        return Activity.STOP_SYSTEM
    return Activity.RESTORE if changes_chain else Activity.ADD_TRAINERS


def _read_state(system: LoadTarget) -> ChainState:
    with closing(LedgerClient(system.ledgers, system.tls)) as ledger:
        genesis = ledger.get_genesis()
        if genesis is None:
            raise DataError(f"The ledgers at {', '.join(system.ledgers)} have no genesis; use other ledgers.")
        return wait_until(lambda: read_certified_state(genesis, ledger), "the chain's state", _STATE_S)


def _can_suspend_backstop(system: LoadTarget, state: ChainState, say: Say) -> bool:
    """Return whether the chain has a backstop that the test can turn off. Say so if it must stay on."""
    if not has_backstop(state.params):
        return False
    obstacle = "the plan sets max_regression" if system.is_new else system.backstop.find_obstacle()
    if obstacle is not None:
        say(f"The backstop stays on, because {obstacle}. The report will say whether the steps did comparable work.")
    return obstacle is None


def _report_changed_rules(system: LoadTarget, before: ChainState, say: Say) -> None:
    """Say if the rules are not as before. An upgrade gives a chain the release's values, whatever was in force."""
    after = _read_state(system)
    if (after.params, after.configuration.training) != (before.params, before.configuration.training):
        say(
            f"The chain's rules are not those of block {before.height}, where the test began; see flobc status. If "
            "flobc ops reconfigure had changed a release's chain, the release's values are now in force again."
        )


def describe_measurement(measurement: Measurement) -> str:
    """Return a measurement as one line for people."""
    machine = "" if measurement.machine_share is None else f", machine {measurement.machine_share:.0%} busy"
    rounds = show_count(len(measurement.round_s), "round")
    return f"{measurement.step.name}: {measurement.updates_per_s:.2f} updates/s over {rounds}{machine}"
