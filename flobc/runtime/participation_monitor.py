"""Detect trainers that do not take part in the chain, and find the cause."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from flobc.analysis.site_table import WINDOW
from flobc.chain.invitations import find_join_refusal
from flobc.errors import FlobcError
from flobc.ports.ledger_client import TrainerNotice
from flobc.ports.scheduler import Scheduler
from flobc.ports.telemetry import Meter
from flobc.protocol.blocks import Backstop
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.messages import Join
from flobc.protocol.names import get_asked_name
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.sync_schemes import SELECTIONS, SyncParams
from flobc.runtime.chain_metrics import count_notices
from flobc.runtime.health_issues import HealthIssues

_QUIET_DRAWS = 16
"""A trainer with this many draws on average in a span of blocks is drawn in all but one of a million spans."""

logger = logging.getLogger(__name__)


def compute_quiet_span(params: SyncParams) -> int:
    """Return the number of blocks after which a trainer counts as quiet, if none of them accepted its updates."""
    if params.participation_ppm == PPM:
        return 2 * params.liveness_rounds
    return max(2 * params.liveness_rounds, _QUIET_DRAWS) * PPM // params.participation_ppm


class Participation:
    """Watches whether one trainer's updates reach the chain, and reports the cause if they do not. Runs on the loop."""

    def __init__(
        self,
        name: str,
        key: bytes,
        health_issues: HealthIssues,
        scheduler: Scheduler,
        find_nonfinite_value: Callable[[], str | None] = lambda: None,
    ) -> None:
        self._in_time = -1
        self._name = name
        self._key = key
        self._health_issues = health_issues
        self._scheduler = scheduler
        self._find_gap = find_nonfinite_value
        self._begun: int | None = None
        self._height = 0
        self._fetching_since: int | None = None
        self._sending_since: int | None = None
        self._published = -1
        self._cancelled = -1
        self._useless = False
        self._refused = False
        self._is_spent = False

    def on_fetch(self, came: bool) -> None:
        """Record that a model for training was requested (``came`` is False) or has arrived (True)."""
        if came:
            self._fetching_since = None
        elif self._fetching_since is None:
            self._fetching_since = self._height

    def on_trained(self) -> None:
        """Record that an update is ready to be sent."""
        self._useless = False
        if self._sending_since is None:
            self._sending_since = self._height

    def on_published(self, base_height: int) -> None:
        """Record that Kafka acknowledged an update."""
        self._sending_since = None
        self._published = max(self._published, base_height)
        if base_height >= self._height:  # no block has followed its base yet
            self._in_time = base_height

    def on_useless_training(self) -> None:
        """Record that the result of a training cannot be published. The first time, a worker looks for the cause."""
        if self._useless:
            return
        self._useless = True

        def explain() -> str:
            try:
                gap = self._find_gap()
            except FlobcError as error:
                return (
                    f"its training gives no finite numbers, and its data cannot be searched for the cause ({error}); "
                    "check the data, or lower the learning rate."
                )
            if gap is not None:
                return (
                    f"its training gives no finite numbers, because {gap}; fill in that value, or remove the example."
                )
            return (
                "its training gives numbers that are infinite or too large to publish, although all values in its data "
                "are finite; look for extreme values in the data, or lower the learning rate."
            )

        self._scheduler.submit("examine", explain, 0, lambda cause: self._health_issues.report(self._name, cause))

    def on_spent_budget(self) -> None:
        """Record that the trainer stopped, because another update would exceed its privacy budget (PRIV-17)."""
        if not self._is_spent:
            self._is_spent = True
            self._health_issues.report(
                self._name,
                "its privacy budget is spent, so it publishes no more updates; raise FLOBC_DP_EPSILON only if less "
                "privacy is acceptable.",
            )

    def on_join(self, state: ChainState, join: Join) -> bool:
        """Return whether the chain may grant a request to join. If not, report the cause."""
        health_issue = find_join_refusal(state, join)
        if health_issue is not None:
            self._health_issues.report(self._name, f"the chain does not admit it: {health_issue}")
        return health_issue is None

    def on_block(self, state: ChainState) -> None:
        """Check whether an update of this trainer was accepted recently."""
        entry = state.core.trainers.get(self._key)
        self._height = state.height
        self._take_name(state.core.names.get(self._key, self._name))
        if state.head.header.backstop is Backstop.NO_STEP:
            self._cancelled = state.height
        if self._begun is None:
            self._begun = state.height
        if self._key in state.core.removed:
            cause = "the validators have removed it from the chain; stop it, or ask them to admit it again."
            self._health_issues.report(self._name, cause)
        if entry is None or self._is_spent:
            return
        span = compute_quiet_span(state.params.sync)
        if entry.last_accepted_height is not None and entry.last_accepted_height > state.height - span:
            self._refused = False
            if not self._useless:
                self._health_issues.clear(self._name)
        elif self._useless or state.height - max(self._begun, entry.admitted_height) < span:
            return
        elif (
            self._published < state.height - span and state.params.sync.selection not in SELECTIONS and not entry.missed
        ):
            self._health_issues.report(self._name, f"the chain's --selection has not drawn it for {span} rounds.")
        elif self._published < state.height - span:
            self._health_issues.report(self._name, self._explain_silence(span))
        else:
            is_decided = (entry.last_decided_height or 0) > state.height - span
            self._explain_refusal(span, is_decided=is_decided, is_cancelled=self._cancelled > state.height - span)

    def _take_name(self, name: str) -> None:
        """Use the name that the chain has given, and say so if the trainer asked for another one (CHAIN-51)."""
        if name == self._name:
            return

        reason = "its key had this name before"
        if get_asked_name(name) == self._name:
            reason = "another key had that name first, or it joined without an invitation"
        logger.warning(
            "asked for the name %s, but the chain calls this trainer %s, because %s", self._name, name, reason
        )
        self._health_issues.clear(self._name)
        self._name = name

    def _explain_refusal(self, span: int, *, is_decided: bool, is_cancelled: bool) -> None:
        """Tell a trainer that is rejected from one whose acknowledged updates reach no block at all."""
        if not is_decided:
            cause = "they arrive after their rounds have closed; give it a faster machine or link."
            if self._in_time >= self._height - span:
                cause = (
                    "Kafka may withhold them from the validators, because they were sent before their rounds ended; "
                    "check that all nodes use the same Kafka, and ask its operator."
                )
            self._health_issues.report(
                self._name,
                f"Kafka acknowledges its updates, but none of the last {span} blocks accepted or rejected one: {cause}",
            )
            return
        self._health_issues.clear(self._name)
        if is_cancelled:  # the backstop holds back all trainers' updates, as it does on a converged chain
            return
        if not self._refused:  # the trainer takes part, but its data may differ from the validators'
            logger.warning(
                "no update of %s was accepted in %d rounds; see its scores: flobc chain blocks", self._name, span
            )
        self._refused = True

    def _explain_silence(self, span: int) -> str:
        """Return why the trainer published nothing in ``span`` rounds.

        A slow download of the model, or a slow upload of an update, counts as the cause only if it has lasted for half
        of these rounds.
        """
        rounds = span // 2
        latest = self._height - rounds
        if self._fetching_since is not None and self._fetching_since <= latest:
            return (
                f"for at least {rounds} rounds, no ledger has sent it the model that it needs; check the ledgers with "
                "flobc doctor, and the connection to them."
            )
        if self._sending_since is not None and self._sending_since <= latest:
            return (
                f"Kafka has acknowledged none of its updates for at least {rounds} rounds; check Kafka with flobc "
                "doctor, and whether the link to it carries an update within a round."
            )
        return (
            f"it published nothing in {span} rounds, because rounds close before its trainings end; give it a "
            "faster machine or fewer training steps."
        )


MAX_NOTICE_LENGTH = 1_000
"""Twice the length of any honest notice."""
REVIEW_MS = 15_000
"""Shortest time between two reviews. It limits the load on the ledgers if rounds are fast."""


class ShareReview:
    """Tells the trainers of this process if their updates are left out again and again, and why.

    Only whole blocks show this, and trainers fetch none. So a review asks a ledger with ``list_notices``. It runs on
    its own thread, because a slow ledger must not delay the training. ``names`` are those of this process's trainers.
    The methods run on the loop.
    """

    def __init__(
        self,
        names: Mapping[bytes, str],
        list_notices: Callable[[Sequence[bytes]], list[TrainerNotice]],
        scheduler: Scheduler,
        meter: Meter,
    ) -> None:
        self._names = dict(names)
        self._list_notices = list_notices
        self._scheduler = scheduler
        self._meter = meter
        self._told: set[tuple[bytes, str, str]] = set()
        self._height = 0
        self._reviewed = 0
        self._is_due = True

    def on_block(self, height: int, names: Mapping[bytes, str] | None = None) -> None:
        """Start a review if the last one is old enough, both in blocks and in time. ``names`` are the state's."""
        self._height = height
        self._names |= {key: name for key, name in (names or {}).items() if key in self._names}
        if self._is_due and height >= self._reviewed + WINDOW // 2:
            self._is_due = False
            self._reviewed = height
            threading.Thread(target=self._read, name="flobc-review", daemon=True).start()

    def _read(self) -> None:
        try:
            self._scheduler.post(partial(self._tell, self._list_notices(list(self._names))))
        except FlobcError as error:
            logger.info("cannot ask a ledger for this trainer's notices, retrying later: %s", error)
        self._scheduler.post(lambda: self._scheduler.call_later(REVIEW_MS, self._allow_next))

    def _tell(self, notices: list[TrainerNotice]) -> None:
        own = {(item.trainer, item.kind, item.cause): item for item in notices if item.trainer in self._names}
        count_notices(self._meter, list(own.values()))
        for subject, notice in own.items():
            if subject not in self._told:
                text = "".join(filter(str.isprintable, notice.message[:MAX_NOTICE_LENGTH]))
                logger.warning("A ledger reports about %s: %s", self._names[notice.trainer], text)
        for key in sorted({key for key, _, _ in self._told} - {key for key, _, _ in own}):
            logger.info("%s has its usual share again", self._names[key])
        self._told = set(own)

    def _allow_next(self) -> None:
        self._is_due = True
        self.on_block(self._height)
