"""Detect trainers that do not take part in the chain, and find the cause."""

import logging
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from flobc.analysis.recent_rounds import WINDOW
from flobc.chain.invitations import find_join_refusal
from flobc.errors import FlobcError
from flobc.ports.ledger_client import TrainerNotice
from flobc.ports.scheduler import Scheduler
from flobc.ports.telemetry import Meter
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
    """Return the number of blocks after which a trainer counts as quiet, if none of them has an update of it."""
    if params.participation_ppm == PPM:
        return 2 * params.liveness_rounds
    return max(2 * params.liveness_rounds, _QUIET_DRAWS) * PPM // params.participation_ppm


class ParticipationMonitor:
    """Watches whether one trainer's updates reach the chain, and reports the cause if they do not. Runs on the loop.

    Args:
        name: The trainer's name in messages, until the chain gives it another one.
        key: Its public key.
        health_issues: Receives the cause.
        scheduler: Runs the search for a NaN or an infinite value.
        find_nonfinite_value: Returns where the trainer's data has such a value, or None.
    """

    def __init__(
        self,
        name: str,
        key: bytes,
        health_issues: HealthIssues,
        scheduler: Scheduler,
        find_nonfinite_value: Callable[[], str | None] = lambda: None,
    ) -> None:
        self._name = name
        self._key = key
        self._health_issues = health_issues
        self._scheduler = scheduler
        self._find_nonfinite_value = find_nonfinite_value

        # All of these are heights of blocks.
        self._height = 0
        self._first_height: int | None = None
        self._fetching_since: int | None = None
        self._sending_since: int | None = None
        self._published_base = -1
        self._punctual_base = -1  # of the last update that was published before its round ended

        self._has_diverged = False
        self._is_spent = False

    def on_fetch(self, has_arrived: bool) -> None:
        """Record that a model for training was requested (False) or has arrived (True)."""
        if has_arrived:
            self._fetching_since = None
        elif self._fetching_since is None:
            self._fetching_since = self._height

    def on_trained(self) -> None:
        """Record that an update is ready to be sent."""
        self._has_diverged = False
        if self._sending_since is None:
            self._sending_since = self._height

    def on_published(self, base_height: int) -> None:
        """Record that Kafka acknowledged an update."""
        self._sending_since = None
        self._published_base = max(self._published_base, base_height)
        if base_height >= self._height:  # no block has followed its base yet
            self._punctual_base = base_height

    def on_useless_training(self) -> None:
        """Record that the result of a training cannot be published. The first time, a worker looks for the cause."""
        if self._has_diverged:
            return

        self._has_diverged = True
        self._scheduler.submit("examine", self._explain_divergence, duration_ms=0, done=self._report)

    def _explain_divergence(self) -> str:
        """Search the trainer's data for a NaN or an infinite value, and return why its training may have diverged."""
        try:
            place = self._find_nonfinite_value()
        except FlobcError as error:
            return (
                f"its training gives no finite numbers, and its data cannot be searched for the cause ({error}); "
                "check the data, or lower the learning rate."
            )

        if place is not None:
            return f"its training gives no finite numbers, because {place}; fill in that value, or remove the example."
        return (
            "its training gives numbers that are infinite or too large to publish, although all values in its data "
            "are finite; look for extreme values in the data, or lower the learning rate."
        )

    def on_spent_budget(self) -> None:
        """Record that the trainer stopped, because another update would exceed its privacy budget (PRIV-17)."""
        if not self._is_spent:
            self._is_spent = True
            self._report(
                "its privacy budget is spent, so it publishes no more updates; raise FLOBC_DP_EPSILON only if less "
                "privacy is acceptable."
            )

    def on_join(self, state: ChainState, join: Join) -> bool:
        """Return whether the chain may grant a request to join. If not, report the cause."""
        refusal = find_join_refusal(state, join)
        if refusal is not None:
            self._report(f"the chain does not admit it: {refusal}")
        return refusal is None

    def on_block(self, state: ChainState) -> None:
        """Check whether a recent block has an update of this trainer. If not, report why."""
        self._height = state.height
        self._take_name(state.core.names.get(self._key, self._name))
        if self._first_height is None:
            self._first_height = state.height

        if self._key in state.core.removed:
            self._report("the validators have removed it from the chain; stop it, or ask them to admit it again.")
        entry = state.core.trainers.get(self._key)
        if entry is None or self._is_spent:
            return

        # The trainer takes part if one of the last ``span`` blocks has an update of it. If the update got no
        # weight, ``ShareReview`` says why.
        span = compute_quiet_span(state.params.sync)
        span_start = state.height - span
        if entry.last_decided_height is not None and entry.last_decided_height > span_start:
            if not self._has_diverged:
                self._health_issues.clear(self._name)
            return

        # A divergence is reported already, and a trainer that started or joined within the span is not judged yet.
        is_new = max(self._first_height, entry.admitted_height) > span_start
        if self._has_diverged or is_new:
            return

        # Either its updates did not arrive, or it was never drawn for a round, or it published nothing.
        if self._published_base >= span_start:
            self._report(self._explain_missing_updates(span))
        elif state.params.sync.selection not in SELECTIONS and not entry.missed:
            self._report(f"the chain's --selection has not drawn it for {span} rounds.")
        else:
            self._report(self._explain_silence(span))

    def _report(self, cause: str) -> None:
        self._health_issues.report(self._name, cause)

    def _take_name(self, assigned_name: str) -> None:
        """Use the name that the chain has given, and say so if the trainer asked for another one (CHAIN-51)."""
        requested_name = self._name
        if assigned_name == requested_name:
            return

        if get_asked_name(assigned_name) == requested_name:  # the chain has only added a number
            reason = "another key had that name first, or it joined without an invitation"
        else:
            reason = "its key had this name before"
        logger.warning(
            "asked for the name %s, but the chain calls this trainer %s, because %s",
            requested_name,
            assigned_name,
            reason,
        )

        self._health_issues.clear(requested_name)
        self._name = assigned_name

    def _explain_missing_updates(self, span: int) -> str:
        """Return why none of the trainer's published updates is in the last ``span`` blocks."""
        cause = "they arrive after their rounds have closed; give it a faster machine or link."
        if self._punctual_base >= self._height - span:
            cause = (
                "Kafka may withhold them from the validators, because they were sent before their rounds ended; "
                "check that all nodes use the same Kafka, and ask its operator."
            )
        return f"Kafka acknowledges its updates, but none of the last {span} blocks accepted or rejected one: {cause}"

    def _explain_silence(self, span: int) -> str:
        """Return why the trainer published nothing in ``span`` rounds.

        A slow download of the model, or a slow upload of an update, counts as the cause only if it has lasted for half
        of these rounds.
        """
        rounds = span // 2
        latest_start_height = self._height - rounds

        if self._fetching_since is not None and self._fetching_since <= latest_start_height:
            return (
                f"for at least {rounds} rounds, no ledger has sent it the model that it needs; check the ledgers with "
                "flobc doctor, and the connection to them."
            )
        if self._sending_since is not None and self._sending_since <= latest_start_height:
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
    """Tells the trainers of this process if their updates keep losing weight, and why.

    Only whole blocks show this, and trainers fetch none. So a review asks a ledger. It runs on its own thread, because
    a slow ledger must not delay the training. The methods run on the loop.

    Args:
        names: The names of this process's trainers, by public key.
        list_notices: Asks a ledger for its notices about the trainers with these keys.
        scheduler: The loop to which the answers are posted.
        meter: Receives the number of notices of each kind.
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

        self._reported: set[tuple[bytes, str, str]] = set()  # trainer, kind and cause of each notice
        self._height = 0
        self._reviewed_height = 0
        self._is_due = True

    def on_block(self, height: int, names: Mapping[bytes, str] | None = None) -> None:
        """Start a review if the last one is old enough, both in blocks and in time. ``names`` are the state's."""
        self._height = height
        if names is not None:
            self._names |= {key: name for key, name in names.items() if key in self._names}

        if self._is_due and height >= self._reviewed_height + WINDOW // 2:
            self._is_due = False
            self._reviewed_height = height
            threading.Thread(target=self._ask_ledger, name="flobc-review", daemon=True).start()

    def _ask_ledger(self) -> None:
        try:
            notices = self._list_notices(list(self._names))
        except FlobcError as error:
            logger.info("cannot ask a ledger for this trainer's notices, retrying later: %s", error)
        else:
            self._scheduler.post(partial(self._report, notices))
        self._scheduler.post(lambda: self._scheduler.call_later(REVIEW_MS, self._allow_next))

    def _report(self, notices: list[TrainerNotice]) -> None:
        """Log each new notice, and each trainer that has none any more."""
        own_notices = {(item.trainer, item.kind, item.cause): item for item in notices if item.trainer in self._names}
        count_notices(self._meter, list(own_notices.values()))

        for subject, notice in own_notices.items():
            if subject not in self._reported:
                # A ledger is not trusted, so its text must not flood or forge the log.
                text = "".join(filter(str.isprintable, notice.message[:MAX_NOTICE_LENGTH]))
                logger.warning("A ledger reports about %s: %s", self._names[notice.trainer], text)

        trainers_with_notices_before = {trainer for trainer, _, _ in self._reported}
        trainers_with_notices_now = {notice.trainer for notice in own_notices.values()}
        for trainer in sorted(trainers_with_notices_before - trainers_with_notices_now):
            logger.info("%s has its usual share again", self._names[trainer])
        self._reported = set(own_notices)

    def _allow_next(self) -> None:
        self._is_due = True
        self.on_block(self._height)
