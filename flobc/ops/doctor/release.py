"""Diagnoses a chain's Helm release for ``flobc doctor --release``.

The servers are checked from a ledger's pod, which has their addresses and credentials, and which the NetworkPolicies
let through. So the result is the same for bundled and external servers.
"""

import itertools
import json
import re
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial

from flobc.adapters.kubernetes.release import LEDGER_PORT, Pod, Release, Workload
from flobc.analysis.convergence import build_release_commands
from flobc.analysis.data_coverage import DataCoverage
from flobc.chain.annotations import Annotations
from flobc.errors import FlobcError, UsageError
from flobc.ops.doctor.attendance import ATTENDANCE
from flobc.ops.doctor.findings import CheckResult, Level
from flobc.ops.doctor.local_system import check_coverage, describe_problem
from flobc.ops.doctor.training import CONVERGENCE, HEALTH, build_convergence_result
from flobc.ops.release_data import find_release_coverage
from flobc.runtime import problems
from flobc.runtime.resting import RESTING_FILE
from flobc.text.formatting import show_count

_SERVERS_S = 180.0
"""Time for all checks of the servers. Each that does not answer takes up to 10 s."""
_FILE_S = 30.0
_THREADS = 8
"""Pods that are asked at once. Each request takes some tenths of a second, mostly in waiting."""
_PROGRESS = "progress"
_LOCAL_CHECKS = ("python", "torch")
"""A ledger's image has no torch, and needs none."""


def examine_release(release: Release, rounds: int | None = None) -> Iterator[CheckResult]:
    """Yield the findings about a release's pods, servers and nodes.

    Args:
        release: The Helm release of a chain.
        rounds: The height at which training ends; by default that of the release's values.

    Raises:
        FlobcError: If the release's workloads or pods cannot be listed.
    """
    workloads = release.list_workloads()
    pods = release.list_pods()
    yield from check_pods(release, workloads, pods)

    try:
        coverage = find_release_coverage(release)
    except FlobcError as error:
        coverage = None
        yield CheckResult("warning", "training data", f"not checked: {error}")
    yield from check_coverage(coverage, "run more trainers, or divide the data again (`flobc docs kubernetes`)")

    rounds = rounds or max((int(workload.environment.get("FLOBC_ROUNDS", 0)) for workload in workloads), default=0)
    node_pods = [pod for pod in pods if pod.is_running and pod.role in ("trainer", "validator", "ledger")]
    with ThreadPoolExecutor(_THREADS, "flobc-doctor") as threads:
        node_findings = list(itertools.chain.from_iterable(threads.map(partial(_check_node, release), node_pods)))

    # Only validators know that they rest. To the ledgers, the chain just stands still.
    rests = any(finding.check == _PROGRESS for finding in node_findings)
    for finding in check_servers(release, workloads, pods, rounds):
        if not (rests and finding.check in (_PROGRESS, HEALTH)):
            yield name_release(finding, release, rounds, coverage)
    yield from dict.fromkeys(node_findings)  # a lack of rights gives the same finding for every pod


def check_pods(release: Release, workloads: Sequence[Workload], pods: Sequence[Pod]) -> Iterator[CheckResult]:
    """Yield whether each role has all its pods, and why not."""
    for role in dict.fromkeys(workload.role for workload in workloads):
        role_workloads = [workload for workload in workloads if workload.role == role]
        num_wanted = sum(workload.wanted for workload in role_workloads)
        num_ready = sum(workload.ready for workload in role_workloads)
        counts = f"{num_ready} of {show_count(num_wanted, 'pod')} ready"
        if num_ready >= num_wanted:
            yield CheckResult("ok", f"{role} pods", counts)
            continue

        role_pods = [pod for pod in pods if pod.role == role]
        if len(role_pods) < num_wanted:
            refusal = next(
                filter(None, (_find_refusal(release, workload) for workload in role_workloads)), "no reason is recorded"
            )
            message = f"{counts}; Kubernetes has not created {num_wanted - len(role_pods)}: {refusal.rstrip('.')}."
            yield CheckResult("problem", f"{role} pods", message)
        yield from (_describe_unready(release, pod) for pod in role_pods if not pod.is_ready)


def check_site_pod(release: Release) -> Iterator[CheckResult]:
    """Yield why a site's pod is missing or not ready, and nothing if it is ready. A steward's rights suffice."""
    pods = [pod for pod in release.list_pods() if pod.role == "site"]
    if not pods:
        yield from check_pods(release, release.list_workloads(), pods)
    yield from (_describe_unready(release, pod) for pod in pods if not pod.is_ready)


def _describe_unready(release: Release, pod: Pod) -> CheckResult:
    reason = pod.problem or f"the pod {pod.name} is not ready: it starts, stops, or waits for another service"
    logs = f"kubectl -n {release.namespace} logs {pod.name} --all-containers --tail 20"
    return CheckResult("problem", f"{pod.role} pods", f"{reason}.", logs)


def _find_refusal(release: Release, workload: Workload) -> str | None:
    try:
        return release.find_refusal(workload.name) if workload.ready < workload.wanted else None
    except FlobcError as error:
        return str(error)


def check_servers(
    release: Release, workloads: Sequence[Workload], pods: Sequence[Pod], rounds: int
) -> Iterator[CheckResult]:
    """Yield what ``flobc doctor`` finds in a ledger's pod about Kafka, Redis and the chain."""
    ledgers = next((each for each in workloads if each.role == "ledger"), None)
    running_pods = [pod for pod in pods if pod.role == "ledger" and pod.is_running]
    if ledgers is None or not running_pods:
        yield CheckResult("warning", "servers and chain", "not checked, because no ledger runs in this release.")
        return

    pod = max(running_pods, key=lambda pod: pod.is_ready)  # a ready pod, if there is one
    try:
        output = release.run(pod, _build_doctor_command(release, ledgers, rounds), _SERVERS_S)
    except FlobcError as error:  # a user's lack of rights is not a fault of the release
        level: Level = "warning" if isinstance(error, UsageError) else "problem"
        yield CheckResult(level, "servers and chain", f"not checked: {error}")
        return

    try:
        findings = [
            CheckResult(each["level"], each["check"], each["message"], each["fix"])
            for each in json.loads(output.stdout)["findings"]
        ]
    except ValueError, KeyError, TypeError:
        reason = (output.stderr.splitlines() or ["it printed nothing."])[-1]
        yield CheckResult("problem", "servers and chain", f"not checked, because it failed in {pod.name}: {reason}")
        return
    yield from (finding for finding in findings if finding.check not in _LOCAL_CHECKS)


def _build_doctor_command(release: Release, ledgers: Workload, rounds: int) -> list[str]:
    """Return the command that checks the servers from inside a ledger's pod."""
    variables = ledgers.environment
    command = ["env", f"FLOBC_GRPC_SERVER_NAME={release.get_host(ledgers)}", "flobc", "doctor", "--json"]
    command += ["--kafka", variables["FLOBC_KAFKA"], "--redis", variables["FLOBC_REDIS"]]
    command += ["--genesis", variables["FLOBC_GENESIS"], "--ledger", f"localhost:{LEDGER_PORT}"]
    if rounds:
        command += ["--rounds", str(rounds)]
    return command


def name_release(
    finding: CheckResult, release: Release, rounds: int, coverage: DataCoverage | None = None
) -> CheckResult:
    """Return a finding of attendance or convergence with this release's commands, and any other finding as it is.

    A pod knows neither its release nor the other pods. A study's finding has no commands, and stays as it is.
    """
    share = re.search(r"--min-attendance (\d+%)", finding.fix or "")
    if finding.check == ATTENDANCE and share is not None:
        upgrade = f"helm upgrade {release.name} CHART -n {release.namespace} --reuse-values"
        return replace(finding, fix=f"{upgrade} --set chain.minAttendance={share[1]}")

    height = re.search(r"--set rounds=(\d+)", finding.message)
    if finding.check != CONVERGENCE or height is None:
        return finding
    commands = build_release_commands(release.name, release.namespace)
    return build_convergence_result(int(height[1]), commands, Annotations(rounds=rounds or None), coverage)


def _check_node(release: Release, pod: Pod) -> list[CheckResult]:
    """Return what the service in a pod has reported in its data directory."""
    try:
        # grep puts the name of its file before each line, and says nothing about a missing file.
        command = ["sh", "-c", f'cd "$FLOBC_DATA" && grep -s "" {problems.FILE_NAME} {RESTING_FILE}']
        lines = release.run(pod, command, _FILE_S).stdout.split("\n")
    except FlobcError as error:
        return [CheckResult("warning", "reports of nodes", f"not read: {error}")]

    contents = {file: content for file, _, content in (line.partition(":") for line in lines)}  # each has one line
    reported = problems.decode_problems(contents.get(problems.FILE_NAME, ""))
    findings = [describe_problem(pod.name, problem) for problem in reported]
    if height := contents.get(RESTING_FILE):
        message = f"the chain rests at block {height}; a change of ratio or rules wakes it"
        findings.append(CheckResult("ok", _PROGRESS, message))
    return findings
