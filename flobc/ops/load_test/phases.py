"""Shows the phases of a load test on the dashboards. The first validator exports them: it runs in every step."""

import queue
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.kubernetes import Release
from flobc.adapters.prometheus.metric_definitions import PHASE_FILE, PHASE_RENEWAL_S, Phase
from flobc.errors import FlobcError, TransientError
from flobc.ops.load_test.plan import LoadStep
from flobc.ops.local.system import Say

WritePhase = Callable[[str], None]
"""Replaces the first validator's ``PHASE_FILE`` by this text."""
Announce = Callable[[LoadStep, Phase], None]
_SCRIPT = f'cd "$FLOBC_DATA" && echo "$0" >.{PHASE_FILE} && mv .{PHASE_FILE} {PHASE_FILE}'
_COMMAND_S = 30.0


def write_local_phase(root: Path, text: str) -> None:
    """``WritePhase`` for the system in ``root``."""
    write_atomically(root / "nodes" / "validator-0" / PHASE_FILE, [text.encode()], fsync=False)


def write_release_phase(release: Release, text: str) -> None:
    """``WritePhase`` for a release."""
    validators = [pod for pod in release.list_pods() if pod.role == "validator" and pod.is_running]
    first = min(validators, key=lambda pod: pod.index, default=None)
    if first is None or release.run(first, ("sh", "-c", _SCRIPT, text), _COMMAND_S).exit_code:
        raise TransientError(f"No validator of the {release} has stored the phase.", delay_s=1.0)


@contextmanager
def announcing(write_phase: WritePhase, say: Say) -> Iterator[Announce]:
    """Yield a function that sets the phase which the dashboards show. It neither blocks nor fails."""
    texts: queue.SimpleQueue[str] = queue.SimpleQueue()
    thread = threading.Thread(target=_write_phases, args=(write_phase, texts, say), name="flobc-phases", daemon=True)
    thread.start()
    try:
        yield lambda step, phase: texts.put(f"{step.name} {phase}")
    finally:
        texts.put("")
        thread.join(PHASE_RENEWAL_S)


def _write_phases(write_phase: WritePhase, texts: queue.SimpleQueue[str], say: Say) -> None:
    """Write each text from the queue, and repeat it every ``PHASE_RENEWAL_S`` seconds. An empty one is the last.

    Only the first failure is reported.
    """
    text = texts.get()
    has_failed = False
    while True:
        try:
            write_phase(text)
        except (FlobcError, OSError) as error:
            if not has_failed:
                say(f"The dashboards may miss phases of this load test. {error}")
            has_failed = True
        if not text:
            return
        with suppress(queue.Empty):
            text = texts.get(timeout=PHASE_RENEWAL_S)
