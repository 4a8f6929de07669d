"""Whether the open round has enough trainers, and the command that lets it close with fewer."""

import shlex
from collections.abc import Iterator
from contextlib import closing

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.analysis.absences import compute_attendance
from flobc.analysis.stalled_round import find_stalled_round
from flobc.chain.block_checks import read_certified_state
from flobc.chain.local_system_directory import is_system_directory
from flobc.errors import FlobcError
from flobc.ops.doctor.findings import TIMEOUTS, CheckResult
from flobc.ops.doctor.members import show_names
from flobc.ops.doctor.target import DoctorTarget, fetch_study
from flobc.ops.open_round import read_open_round
from flobc.protocol.consensus.due_trainers import list_due_trainers
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import Genesis
from flobc.protocol.sync_schemes import count_needed
from flobc.runtime.settings import find_tls
from flobc.text.formatting import show_count

ATTENDANCE = "attendance"
"""The name of the check that says whether rounds get the updates of enough trainers."""


def check_open_round(target: DoctorTarget, genesis: Genesis) -> Iterator[CheckResult]:
    """Yield whether rounds get the updates of enough trainers. Other checks report servers that fail."""
    try:
        with closing(LedgerClient(target.ledgers, find_tls(), TIMEOUTS)) as client:
            state = read_certified_state(genesis, client)
            is_study = fetch_study(client, genesis) is not None
    except FlobcError:
        return

    is_finished = target.rounds is not None and 0 < target.rounds <= state.height  # 0 rounds means no end
    try:
        if target.kafka is not None and not is_finished:
            state = read_open_round(target.kafka, state)
        yield check_attendance(state, target, is_study=is_study)
    except FlobcError as error:
        yield CheckResult("warning", ATTENDANCE, f"not checked: {error}")


def check_attendance(state: ChainState, target: DoctorTarget, *, is_study: bool = False) -> CheckResult:
    """Check whether enough trainers send updates for rounds to close (SYNC-30).

    If the open round is stalled, the result names the trainers for which it waits. Otherwise it says how many trainers
    a round needs.

    Raises:
        UsageError: If the round needs a plug-in that is not allowed here.
    """
    stalled_round = find_stalled_round(state)
    if stalled_round is None:
        return _check_spare_trainers(state)

    message = (
        f"{stalled_round.describe()}. Start those that do not run. If one has published its update, Kafka has "
        "lost or withholds it; see `flobc docs ChainStalled`."
    )
    if stalled_round.option is None or is_study:  # no plan can change a study's params
        return CheckResult("warning", ATTENDANCE, message)

    message += " Continue without them only if they are gone, and you trust most of the others."
    return CheckResult("warning", ATTENDANCE, message, _build_attendance_command(target, state, stalled_round.option))


def _check_spare_trainers(state: ChainState) -> CheckResult:
    """Report how many of the due trainers a round needs. Warn if some are silent, and no further one may fail."""
    due_trainers = list_due_trainers(state.core.trust, state.core.trainers)
    num_needed = count_needed(state.params.sync, len(due_trainers))
    message = f"a round needs updates of {num_needed} of the {show_count(len(due_trainers), 'trainer')} that are due"

    absent_trainers = {absence.trainer for absence in compute_attendance(state.params, state.core).absences}
    silent_names = sorted(map(state.get_name, absent_trainers.intersection(due_trainers)))
    num_spare = len(due_trainers) - len(silent_names) - num_needed
    if not silent_names or not num_needed or num_spare > 0:
        return CheckResult("ok", ATTENDANCE, message)

    names = show_names(silent_names)
    return CheckResult("warning", ATTENDANCE, f"{message}, so one more silent trainer stalls the chain; start {names}.")


def _build_attendance_command(target: DoctorTarget, state: ChainState, option: str) -> str:
    """Return the command line that proposes and approves a plan with this ``--min-attendance``."""
    plan_name = f"attendance-{state.height}-{option.rstrip('%')}.plan"
    if target.root is not None and is_system_directory(target.root):
        location = shlex.quote(str(target.root))
        plan = shlex.quote(str(target.root / plan_name))
        approval = f"--dir {location}"
    else:
        location = ",".join(target.ledgers)
        plan = plan_name
        approval = f"--genesis GENESIS --kafka {target.kafka} --ledger {location}" + " --key KEY" * state.quorum

    propose = f"flobc ops reconfigure propose {location} --min-attendance {option} --out {plan}"
    return f"{propose} && flobc ops reconfigure approve {plan} {approval} --yes --wait"
