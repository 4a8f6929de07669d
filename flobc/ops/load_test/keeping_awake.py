"""Keep a release's validators from resting during a load test, although the model has converged."""

import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from flobc.adapters.kubernetes import Release
from flobc.errors import TransientError, UsageError
from flobc.ops.local.system import Say
from flobc.runtime.resting import AWAKE_FILE, AWAKE_S

_POLL_S = 2.0
"""A step's new validator is found long before it has seen enough blocks to rest."""
_COMMAND = ("sh", "-c", f'touch "$FLOBC_DATA/{AWAKE_FILE}"')
_COMMAND_S = 30.0


@contextmanager
def keeping_awake(release: Release, say: Say) -> Iterator[None]:
    """Context manager: wake the release, and keep it awake. After the end or a crash, it soon rests again by itself."""
    if not any(workload.environment.get("FLOBC_REST") == "true" for workload in release.list_workloads()):
        yield
        return

    stopping = threading.Event()
    thread = threading.Thread(target=_touch_until, args=(release, stopping, say), name="flobc-awake", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join(_COMMAND_S)


def _touch_until(release: Release, stopping: threading.Event, say: Say) -> None:
    due_s: dict[str, float] = {}
    while not stopping.is_set():
        try:
            for pod in release.list_pods():
                if pod.role == "validator" and pod.is_running and due_s.get(pod.name, 0) <= time.monotonic():
                    with suppress(TransientError):  # the pod is starting or stopping
                        if release.run(pod, _COMMAND, _COMMAND_S).exit_code == 0:
                            due_s[pod.name] = time.monotonic() + AWAKE_S / 3
        except TransientError:
            pass  # the measurement reports a cluster that stays away
        except UsageError as error:
            say(f"The chain may rest during this test; upgrade the release with rest=false, or get this right: {error}")
            return
        stopping.wait(_POLL_S)
