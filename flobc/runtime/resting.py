"""Let a chain rest once its model has converged, because further blocks would only fill the stores.

Theory of operation: a resting validator does no work, so no round closes, and trainers wait as they do for any block.
It still reads the log and relays requests. All validators see the same blocks, so they begin to rest at the same one.
Anything that asks for a change wakes them, and convergence is then judged on new blocks alone. Nothing of this is
stored or is a rule of the chain: validators that restart train until they have seen enough blocks again.
"""

import logging
import time
from contextlib import suppress
from pathlib import Path

from flobc.analysis import convergence
from flobc.analysis.health import RESTING_HEIGHT
from flobc.ports.scheduler import Scheduler
from flobc.ports.telemetry import Meter
from flobc.protocol.consensus.presence import is_applicable
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.state_machine import Step
from flobc.protocol.messages import Approve, Forget, Grant, Join, Presence, decode_record, find_kind, verify_message

RESTING_FILE = "resting"
"""Name of a file in a validator's data directory. While the validator rests, it has the chain's height."""
AWAKE_FILE = "stay-awake"
"""Name of a file there. The validator does not rest for ``AWAKE_S`` after this file was last touched."""
AWAKE_S = 180.0
_LOOK_MS = 1_000

logger = logging.getLogger(__name__)


class Rest:
    """Decides whether a validator rests, and shows it in the log, a metric and a file. The methods run on the loop.

    Args:
        directory: The validator's data directory.
        meter: Receives ``flobc_resting``.
        scheduler: The validator's loop, which looks at ``AWAKE_FILE`` while the validator rests.
    """

    def __init__(self, directory: Path, meter: Meter, scheduler: Scheduler) -> None:
        self._directory = directory
        self._meter = meter
        self._scheduler = scheduler
        self._earliest_height = RESTING_HEIGHT
        self._height: int | None = None  # at which it rests
        self._next_look_ms = 0
        self._show()

    def on_record(self, step: Step) -> None:
        """Wake up if a valid record of the log asks for a change."""
        kind = find_kind(step.record)
        record = decode_record(step.record) if kind is Presence else None
        if kind in (Approve, Join, Forget, Grant) or (isinstance(record, Presence) and _moves(step.before, record)):
            self._wake(step.after)

    def on_presence(self, state: ChainState, presence: Presence) -> None:
        """Wake up if a trainer leaves or returns. Only a working validator would write that to the log."""
        is_new = self._height is not None and presence.chain == state.chain and is_applicable(state, presence)
        if not is_new or not verify_message(presence):
            return
        # A slow trainer answers after every deadline, and would never let the chain rest.
        if presence.status.has_left or state.core.trainers[presence.trainer].status.is_absent:
            self._wake(state)

    def is_resting(self, state: ChainState, *, has_converged: bool) -> bool:
        """Return whether the validator rests now. ``has_converged`` says so of the model of the newest block."""
        rests = has_converged and state.height >= self._earliest_height and state.core.scheduled is None
        rests = rests and not self._is_kept_awake()

        height = state.height if rests else None
        if height != self._height:
            self._height = height
            self._show()
            if rests:
                logger.info("resting at block %d, because the model has converged", state.height)
            else:
                logger.info("working again")

        if rests and self._scheduler.now_ms >= self._next_look_ms:
            self._next_look_ms = self._scheduler.now_ms + _LOOK_MS
            self._scheduler.call_later(_LOOK_MS, lambda: None)  # an empty event, after which the loop asks again
        return rests

    def _wake(self, state: ChainState) -> None:
        self._earliest_height = max(self._earliest_height, state.height + convergence.BLOCKS)

    def _is_kept_awake(self) -> bool:
        try:
            return time.time() - (self._directory / AWAKE_FILE).stat().st_mtime < AWAKE_S
        except OSError:
            return False

    def _show(self) -> None:
        self._meter.set("flobc_resting", int(self._height is not None))
        path = self._directory / RESTING_FILE
        with suppress(OSError):  # other parts report a full disk
            if self._height is None:
                path.unlink(missing_ok=True)
            else:
                path.write_text(f"{self._height}\n")


def _moves(state: ChainState, presence: Presence) -> bool:
    """Return whether a trainer leaves, or returns after it has left. One that was only late changes no ratio."""
    return presence.status.has_left or state.core.trainers[presence.trainer].status.has_left
