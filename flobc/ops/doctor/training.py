"""Checks of the training: its health, notices and convergence, and changes that wait for approval."""

from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.analysis.absences import compute_attendance, read_attendance
from flobc.analysis.convergence import ChainCommands, describe_convergence
from flobc.analysis.data_coverage import DataCoverage
from flobc.analysis.directory_commands import find_commands
from flobc.analysis.health import Health, judge_health, read_health
from flobc.analysis.problem_notices import Notice, NoticeWatch, list_sentences, read_watch
from flobc.analysis.recent_rounds import WINDOW
from flobc.chain.annotations import NO_ANNOTATIONS, Annotations
from flobc.chain.block_checks import read_certified_state
from flobc.chain.local_system_directory import is_system_directory
from flobc.chain.offchain_metadata import find_annotations
from flobc.chain.readers import open_chain
from flobc.chain.reconfiguration import describe_progress
from flobc.errors import FlobcError, UsageError
from flobc.ops.doctor.findings import TIMEOUTS, CheckResult, Level
from flobc.ops.doctor.members import compare_members
from flobc.ops.doctor.target import fetch_study
from flobc.ops.local.data_coverage import find_system_coverage
from flobc.ports.ledger_client import build_light_client
from flobc.protocol.consensus.node_names import get_names
from flobc.protocol.consensus.reconfiguration import list_unconfirmed
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import Genesis
from flobc.runtime.settings import find_tls
from flobc.study_proof.chain_study import build_annotations
from flobc.study_proof.stored_study import read_annotations

CONVERGENCE = "convergence"
"""The name of the check that says that the model has converged."""
HEALTH = "health"
"""The name of the check that says whether the chain trains, or for whom it waits."""


def check_participation(
    addresses: tuple[str, ...], genesis: Genesis, root: Path | None = None, rounds: int | None = None
) -> Iterator[CheckResult]:
    """Yield the chain's health, which members have not contributed to recent blocks, and the chain's notices.

    Raises:
        UsageError: If the TLS files cannot be read.
    """
    with closing(LedgerClient(addresses, find_tls(), TIMEOUTS)) as client:
        try:
            state = read_certified_state(genesis, client)
            annotations = NO_ANNOTATIONS if root is None else find_annotations(root)
            annotations = replace(annotations, names=get_names(genesis, state.core))
            if (study := fetch_study(client, genesis)) is not None:
                annotations = build_annotations(study)
                consents = f"{study.proposed.proposal.name}: {', '.join(study.consents)} consented"
                yield CheckResult("ok", "study", consents)

            yield from compare_members(state, client)
            yield from check_plans(state)

            watch = read_watch(build_light_client(genesis, client), client.get_block, state.height, annotations.sites)
            notices = watch.list_notices() + compute_attendance(state.params, state.core).list_notices()
            yield from check_notices(notices, state.height, annotations)
            yield from check_convergence(watch, root, annotations)

            last_height = rounds or annotations.rounds
            is_converged = bool(watch.find_convergence())
            yield check_health(
                judge_health(client.get_pulse(), state.params, state.height, last_height, is_converged=is_converged)
            )
        except FlobcError as error:
            yield CheckResult("problem", "participation", str(error))


def check_plans(state: ChainState) -> Iterator[CheckResult]:
    """Yield what a change of the chain waits for, if validators have approved one."""
    scheduled_plan = state.core.scheduled
    num_approvals = sum(entry.plan is not None for entry in state.core.approvals.values())
    fix = "flobc ops reconfigure status --help"
    if scheduled_plan is not None:
        level: Level = "warning" if list_unconfirmed(state) else "ok"
        yield CheckResult(
            level, "plan", f"a quorum approves a plan, and {describe_progress(state, scheduled_plan.plan)}."
        )
    elif num_approvals:
        yield CheckResult(
            "warning", "plan", f"{num_approvals} validators approve a plan, but {state.quorum} must agree.", fix
        )


def check_run(root: Path) -> Iterator[CheckResult]:
    """Yield the notices and the health of a run or a stopped system."""
    try:
        with closing(open_chain(root)) as reader:
            annotations = read_annotations(reader, root)
            watch = read_watch(reader.light_client, reader.block, reader.height, annotations.sites)
            notices = watch.list_notices()
            try:
                notices += read_attendance(reader, reader.height).list_notices()
            except UsageError as error:  # the log needs a plug-in rule that is not allowed here
                yield CheckResult("warning", "learning", f"Absent trainers are not shown: {error}")
            yield from check_notices(notices, reader.height, annotations)
            yield from check_convergence(watch, root, annotations)
            yield check_health(read_health(reader, annotations.rounds, is_converged=bool(watch.find_convergence())))
    except FlobcError as error:
        yield CheckResult("problem", "learning", str(error))


def check_health(health: Health) -> CheckResult:
    """Return a chain's health as ``flobc status`` and the pages give it. Only a long wait is a problem."""
    if health.is_stalled:
        return CheckResult("problem", HEALTH, f"{health} See `flobc docs ChainStalled`.")
    return CheckResult("ok", HEALTH, str(health))


def check_notices(notices: Sequence[Notice], height: int, annotations: Annotations) -> Iterator[CheckResult]:
    """Yield the notices that hold after the block at ``height`` as warnings, or that there are none."""
    sentences = list_sentences(notices, annotations)
    yield from (CheckResult("warning", "learning", sentence) for sentence in sentences)
    if height and not sentences:
        yield CheckResult("ok", "learning", f"the last {min(height, WINDOW)} blocks give no notice")


def check_convergence(watch: NoticeWatch, root: Path | None, annotations: Annotations) -> Iterator[CheckResult]:
    """Yield that the model has converged, if it has. ``root`` is the directory of a run or a system, if known."""
    if not watch.find_convergence():
        return
    coverage = find_system_coverage(root) if root is not None and is_system_directory(root) else None
    yield build_convergence_result(watch.height, find_commands(root), annotations, coverage)


def build_convergence_result(
    height: int, commands: ChainCommands, annotations: Annotations, coverage: DataCoverage | None
) -> CheckResult:
    """Return the finding for a converged model. It is a warning only if part of the data has no trainer."""
    level: Level = "warning" if coverage is not None and coverage.unused else "ok"
    return CheckResult(level, CONVERGENCE, describe_convergence(height, commands, annotations, coverage))
