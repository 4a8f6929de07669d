"""Detect trainers that do not take part in the chain, and find the cause."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from functools import partial

from flobc.analysis.problem_notices import Notice, NoticeWatch
from flobc.analysis.site_table import WINDOW
from flobc.chain.annotations import Annotations
from flobc.chain.invitations import find_health_issue
from flobc.errors import FlobcError
from flobc.ports.scheduler import Scheduler
from flobc.ports.telemetry import Meter
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.messages import Join
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.roles.light_client import LightClient
from flobc.protocol.sync_schemes import SyncParams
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
        get_block: Callable[[int], Block | None] = lambda _: None,
    ) -> None:
        self._get_block = get_block
        self._searched = 0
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
        health_issue = find_health_issue(state, join)
        if health_issue is not None:
            self._health_issues.report(self._name, f"the chain does not admit it: {health_issue}")
        return health_issue is None

    def on_block(self, state: ChainState) -> None:
        """Check whether an update of this trainer was accepted recently."""
        entry = state.core.trainers.get(self._key)
        self._height = state.height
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
            self._searched = state.height  # so that a search that still runs is ignored
            if not self._useless:
                self._health_issues.clear(self._name)
        elif self._useless or state.height - max(self._begun, entry.admitted_height) < span:
            return
        elif self._published < state.height - span:
            self._searched = 0  # search at once if it publishes again
            self._health_issues.report(self._name, self._explain_silence(span))
        elif state.height >= self._searched + span:
            self._searched = state.height
            heights = range(max(1, state.height - span + 1), state.height + 1)
            self._scheduler.submit("examine", partial(self._is_decided, heights), 0, partial(self._on_search, heights))

    def _is_decided(self, heights: range) -> bool | None:
        """Return whether one of these blocks decides an update of this trainer, or None if that is unknown.

        Trainers follow only headers and states, so this fetches the blocks' bodies. It runs on a worker.
        """
        is_complete = True
        for height in reversed(heights):
            try:
                block = self._get_block(height)
            except FlobcError:
                return None
            if block is None:
                is_complete = False
            elif any(decision.trainer == self._key for decision in block.body.decisions):
                return True
        return False if is_complete else None

    def _on_search(self, heights: range, is_decided: bool | None) -> None:
        """Tell a trainer that is rejected from one whose acknowledged updates reach no block at all."""
        if heights[-1] != self._searched:
            return
        span = len(heights)
        if is_decided is False:
            cause = "they arrive after their rounds have closed; give it a faster machine or link."
            if self._in_time >= heights[0] - 1:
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


REVIEW_MS = 15_000
"""Shortest time between two reviews. It limits the load on the ledgers if rounds are fast."""


class ShareReview:
    """Tells the trainers of this process if their updates are left out again and again, and why.

    Trainers follow only headers and states, which do not say this. So a review fetches the bodies of the last blocks
    with ``get_block``. It runs on its own thread, because a slow ledger must not delay the training. ``annotations``
    name only this process's trainers. The methods run on the loop.
    """

    def __init__(
        self,
        client: LightClient,
        annotations: Annotations,
        get_block: Callable[[int], Block | None],
        scheduler: Scheduler,
        meter: Meter,
    ) -> None:
        self._watch = NoticeWatch(client.genesis.params, sites=annotations.sites)
        self._client = client
        self._annotations = annotations
        self._names = annotations.names
        self._get_block = get_block
        self._scheduler = scheduler
        self._meter = meter
        self._told: set[tuple[bytes, str, str]] = set()
        self._height = 0
        self._reviewed = 0
        self._is_due = True

    def on_block(self, height: int) -> None:
        """Start a review if the last one is old enough, both in blocks and in time."""
        self._height = height
        if self._is_due and height >= self._reviewed + WINDOW // 2:
            self._is_due = False
            self._reviewed = height
            threading.Thread(target=self._read, args=(height,), name="flobc-review", daemon=True).start()

    def _read(self, height: int) -> None:
        try:
            self._watch.catch_up(self._client, self._get_block, height)
        except FlobcError as error:
            logger.info("cannot read the last blocks to review this trainer's shares, retrying later: %s", error)
        notices = self._watch.list_notices()
        self._scheduler.post(lambda: self._finish(notices))

    def _finish(self, notices: list[Notice]) -> None:
        own: dict[tuple[bytes, str, str], Notice] = {
            (key, notice.kind, notice.cause): notice
            for notice in notices
            for key in notice.parties
            if key in self._names
        }
        count_notices(self._meter, list(own.values()))
        for subject, notice in own.items():
            if subject not in self._told:
                logger.warning("%s", notice.describe(self._annotations))
        for key in sorted({key for key, _, _ in self._told} - {key for key, _, _ in own}):
            logger.info("%s has its usual share again", self._names[key])
        self._told = set(own)
        self._scheduler.call_later(REVIEW_MS, self._allow_next)

    def _allow_next(self) -> None:
        self._is_due = True
        self.on_block(self._height)
