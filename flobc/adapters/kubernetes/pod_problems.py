"""Why a pod does not run, from the status that Kubernetes reports for it."""

from collections.abc import Iterator, Mapping
from typing import Any

_STARTING = ("ContainerCreating", "PodInitializing")
_RESTARTING = "CrashLoopBackOff"
_SLOW_START_S = 120.0
"""A pod that has its image and its volumes starts within seconds."""


def describe_problem(pod: Any, phase_age_s: float, exits: Mapping[int, str] | None = None) -> str | None:
    """Return why a pod does not run, or None if it runs, starts or stops as it should.

    ``phase_age_s`` is how long the pod has been in its phase. ``exits`` explains exit codes of its program.
    """
    if pod.metadata.deletion_timestamp is not None and pod.status.phase != "Failed":
        return None

    problem = next(_list_problems(pod.status, exits or {}), None)
    if problem is None and pod.status.phase == "Pending" and phase_age_s >= _SLOW_START_S:
        # Only events tell a large image from a volume that cannot be mounted.
        problem = "has not started yet; kubectl describe shows whether it waits for its image or a volume"

    if not problem:
        return problem
    return f"the pod {pod.metadata.name} {' '.join(problem.split()).rstrip('.')}"


def _list_problems(status: Any, exits: Mapping[int, str]) -> Iterator[str]:
    """Yield each problem in a pod's status, as a clause that follows "the pod NAME". ``exits`` explains exit codes."""
    if status.reason:  # such as an eviction
        yield f"has ended ({status.reason}): {status.message}"
    for condition in status.conditions or ():
        if condition.type == "PodScheduled" and condition.status == "False":
            yield f"cannot be scheduled: {condition.message}"

    containers = (status.container_statuses or []) + (status.init_container_statuses or [])
    for container in containers:
        waiting = container.state.waiting
        is_restarting = waiting is not None and waiting.reason == _RESTARTING
        termination = (container.last_state if is_restarting else container.state).terminated

        if termination is not None and termination.reason == "OOMKilled":
            yield f"ran out of memory in {container.name} (OOMKilled); raise its limit in the release's Helm values"
        elif termination is not None and termination.exit_code:
            yield exits.get(termination.exit_code, f"has failed: {container.name} exited with {termination.exit_code}")
        elif waiting is not None and waiting.reason not in _STARTING:
            yield f"cannot start {container.name} ({waiting.reason}): {waiting.message}"
