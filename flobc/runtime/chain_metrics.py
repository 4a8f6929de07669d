"""Metrics that every service derives from the chain's log."""

import itertools
import logging
import time
from collections import Counter, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace

from flobc.analysis.absences import CAUSES, compute_attendance
from flobc.analysis.contribution import Account, ContributionTotals, estimate_block
from flobc.analysis.convergence import ANY_CHAIN, describe_convergence
from flobc.analysis.problem_notices import KINDS, Kind, Notice, NoticeWatch
from flobc.analysis.recent_rounds import RecentRounds
from flobc.analysis.stalled_round import StalledRound, find_stalled_round
from flobc.chain.annotations import NO_ANNOTATIONS, Annotations
from flobc.chain.privacy_spent import compute_spending
from flobc.learning.user_code.task_names import is_script
from flobc.ports.ledger_client import TrainerNotice
from flobc.ports.telemetry import Meter
from flobc.protocol.blocks import Backstop, Block, Decision, Reason
from flobc.protocol.certificates import list_all_validators
from flobc.protocol.chain_metric import read_metric
from flobc.protocol.consensus.node_names import get_names
from flobc.protocol.consensus.presence import is_over
from flobc.protocol.consensus.reconfiguration import list_unconfirmed
from flobc.protocol.consensus.state import ChainState, build_initial_state
from flobc.protocol.consensus.state_machine import Step
from flobc.protocol.genesis import SCORE_ONE, Genesis, has_scores
from flobc.protocol.messages import (
    Assessment,
    BaseReport,
    Evidence,
    Ready,
    RoundResult,
    Seal,
    UpdateHeader,
    decode_record,
    read_record,
)
from flobc.protocol.names import OTHER
from flobc.protocol.trust_policies import compute_trust_shares
from flobc.runtime.early_stopping import EarlyStopping

logger = logging.getLogger(__name__)

MAX_VALIDATORS = 64
MAX_TRAINERS = 32
"""Limit for the number of trainers with their own time series. Quantiles describe the other trainers."""


def build_validator_names(state: ChainState) -> dict[bytes, str]:
    """Return each validator's label for metrics: its name. Those after the first ``MAX_VALIDATORS`` share a label."""
    keys = list_all_validators(state.genesis, state.reconfigurations)
    return {key: state.get_name(key) if index < MAX_VALIDATORS else OTHER for index, key in enumerate(keys)}


QUANTILES = (0.0, 0.25, 0.5, 0.75, 1.0)
TOPS = (1, 3, 10)
CONTRIBUTION_BLOCKS = 50
"""The metric of contributions covers this many of the newest blocks. A service that has just started knows fewer."""


def name_outcome(decision: Decision) -> str:
    """Return an update's outcome as a label: accepted, rejected, left_out or unused."""
    if decision.is_left_out:
        return "left_out"
    if decision.is_rejected:
        return "rejected"
    return "accepted" if decision.reason is Reason.ACCEPTED else "unused"


def count_notices(meter: Meter, notices: Sequence[Notice | TrainerNotice]) -> None:
    """Set the number of notices of each kind."""
    for kind in KINDS:
        meter.set("flobc_notices", sum(notice.kind == kind for notice in notices), kind=kind)


class TrustGauges:
    """Sets metrics of learning and trust after each block. ``validators`` has their labels; the caller updates it."""

    def __init__(self, meter: Meter, validators: dict[bytes, str]) -> None:
        self._meter = meter
        self._validators = validators
        self._configured_at = 0
        self._trainers: dict[bytes, str] = {}
        self._accounts: deque[list[tuple[bytes, Account]]] = deque(maxlen=CONTRIBUTION_BLOCKS)
        self._rounds = RecentRounds()
        self._expected_trainers: set[bytes] = set()
        self._names_by_metric: dict[str, set[str]] = {}

    def on_reports(self, reports: dict[bytes, BaseReport], metric: str) -> None:
        """Record the loss and the chain's ``metric`` that each validator reports for the newest model."""
        for key, report in reports.items():
            name = self._validators[key]
            if name == OTHER:
                continue

            self._meter.set("flobc_validator_loss", report.loss / SCORE_ONE, validator=name)
            value = read_metric(report.metric)
            if value is not None:
                self._meter.set("flobc_validator_metric", value / SCORE_ONE, validator=name, metric=metric)

    def on_block(self, state: ChainState, *, live: bool) -> None:
        """Record the newest certified block, and the trainers' trust after it.

        Count the block's updates only if ``live``.
        """
        self._add_labels(state)
        self._set_model_quality(state)

        decisions = state.head.body.decisions
        if decisions and has_scores(state.genesis):
            scores = sorted(decision.score for decision in decisions)
            self._set_quantiles("flobc_score_ratio", [score / SCORE_ONE for score in scores])
        self._set_top_shares("flobc_weight_top_share_ratio", compute_shares(decision.share for decision in decisions))

        self._set_trust(state)
        self._set_recent_rounds(state)
        if state.params.scoring.mode == "joint":
            self._set_contributions(state)
        if live:
            self._count(state.head)

    def _set_model_quality(self, state: ChainState) -> None:
        """Set the loss and the chain's metric that the newest block states for its model."""
        header = state.head.header
        if header.configured_at != self._configured_at:
            # Other validators have other data, so their loss starts a new series.
            self._configured_at = header.configured_at
            self._meter.clear("flobc_model_loss")
        if header.loss is not None:
            self._meter.set("flobc_model_loss", header.loss / SCORE_ONE, configured_at=str(header.configured_at))

        if header.metric is None:
            self._meter.clear("flobc_model_metric")  # the last value is that of an older model
        else:
            self._meter.set("flobc_model_metric", header.metric / SCORE_ONE, metric=state.genesis.metric_name)

    def _set_trust(self, state: ChainState) -> None:
        """Set the metrics of how trust is distributed, and each labelled trainer's trust and spent privacy budget."""
        share_by_trainer = compute_trust_shares(state.params.trust, state.core.trust)
        shares = sorted(share_by_trainer.values())
        if not shares:
            return

        self._set_quantiles("flobc_trust_share_ratio", shares)
        self._set_top_shares("flobc_trust_top_share_ratio", shares)
        self._meter.set("flobc_trust_gini_ratio", compute_gini(shares))

        for key, share in share_by_trainer.items():
            name = self._get_label(key)
            if name != OTHER:
                self._meter.set("flobc_trainer_trust_share_ratio", share, trainer=name)
        for key, epsilon in compute_spending(state).items():
            name = self._get_label(key)
            if name != OTHER:
                self._meter.set("flobc_trainer_epsilon", epsilon, trainer=name)

    def _set_recent_rounds(self, state: ChainState) -> None:
        """Add the newest block to the recent rounds, and set each trainer's weight, arrival time and lag in them."""
        self._rounds.add(state.head, self._expected_trainers)
        # Rounds stop waiting for a trainer that is always too slow, but it has not left, so it is still late.
        absences = compute_attendance(state.params, state.core).absences
        too_slow = (absence.trainer for absence in absences if absence.cause in ("deadline", "unknown"))
        self._expected_trainers = {*state.round_view.active, *too_slow}

        self._set_by_trainer("flobc_trainer_weight_ratio", self._rounds.compute_weights())
        self._set_by_trainer("flobc_trainer_arrival_seconds", self._rounds.compute_arrivals_s())
        self._set_by_trainer("flobc_trainer_lag_rounds", self._rounds.compute_lags())

    def _set_by_trainer(self, metric: str, values: Mapping[bytes, float]) -> None:
        """Set a gauge for exactly the trainers in ``values``. The time series of all other trainers are removed."""
        value_by_name = {self._get_label(key): value for key, value in values.items()}
        value_by_name.pop(OTHER, None)

        if self._names_by_metric.get(metric, set()) - value_by_name.keys():
            self._meter.clear(metric)
        self._names_by_metric[metric] = set(value_by_name)
        for name, value in value_by_name.items():
            self._meter.set(metric, value, trainer=name)

    def _set_contributions(self, state: ChainState) -> None:
        estimates = estimate_block(state.head)
        self._accounts.append([(key, account) for key, account in estimates if self._get_label(key) != OTHER])

        totals = ContributionTotals(state.genesis)
        totals.add(itertools.chain.from_iterable(self._accounts))
        contributions = totals.rank()
        values = {contribution.trainer: contribution.value for contribution in contributions}
        for key, name in self._trainers.items():
            self._meter.set("flobc_trainer_contribution", values.get(key, 0.0), trainer=name)

        margins = {item.trainer: item.margin for item in contributions if item.margin is not None}
        self._set_by_trainer("flobc_trainer_contribution_margin", margins)

    def _count(self, block: Block) -> None:
        counts = Counter((self._get_label(item.trainer), name_outcome(item)) for item in block.body.decisions)
        for (name, outcome), count in counts.items():
            self._meter.add("flobc_trainer_updates_total", count, trainer=name, outcome=outcome)
            # This is rare, and ``increase()`` would miss the first one if the counter did not start at 0.
            self._meter.add("flobc_trainer_updates_total", 0, trainer=name, outcome="left_out")

    def _add_labels(self, state: ChainState) -> None:
        """Give new trainers their own series, until there are ``MAX_TRAINERS``."""
        num_free_labels = MAX_TRAINERS - len(self._trainers)
        new_trainers = (key for key in state.core.trainers if key not in self._trainers)
        self._trainers |= {key: state.get_name(key) for key in itertools.islice(new_trainers, num_free_labels)}

    def _get_label(self, key: bytes) -> str:
        """Return a trainer's label for metrics: its name, unless it shares a label with all later trainers."""
        return self._trainers.get(key, OTHER)

    def _set_quantiles(self, name: str, ordered: Sequence[float]) -> None:
        for quantile in QUANTILES:
            self._meter.set(name, get_quantile(ordered, quantile), quantile=f"{quantile:g}")

    def _set_top_shares(self, name: str, shares: Sequence[float]) -> None:
        """Set the sum of the largest 1, 3 and 10 of these shares, which are in ascending order."""
        if not shares:
            return
        for top in TOPS:
            self._meter.set(name, sum(shares[-top:]), top=str(top))


def compute_shares(amounts: Iterable[int]) -> list[float]:
    """Return each amount's share of the sum, in ascending order. Return an empty list if the sum is 0."""
    ordered = sorted(amounts)
    whole = sum(ordered)
    return [amount / whole for amount in ordered] if whole > 0 else []


def get_quantile(ordered: Sequence[float], quantile: float) -> float:
    """Return the value at a quantile. If the quantile lies between two values, return the lower one."""
    return ordered[int(quantile * (len(ordered) - 1))]


def compute_gini(ordered: Sequence[float]) -> float:
    """Return the Gini coefficient of shares in ascending order: 0 if all are equal, near 1 if one trainer has all.

    For the shares x_1 <= ... <= x_n with the sum S, it is (2 * sum(i * x_i) - (n + 1) * S) / (n * S).
    """
    total = sum(ordered)
    if not total:
        return 0.0  # no trainer has trust, so all are equal

    count = len(ordered)
    weighted = sum(index * share for index, share in enumerate(ordered, 1))
    return max(0.0, (2 * weighted - (count + 1) * total) / (count * total))


SHOWN_DIGITS = 16
"""Number of hexadecimal digits that a log line shows of a head's digest. They are enough to distinguish two heads."""
HEARD_ROUNDS = 5
"""A validator counts as heard if it sent a message in the last rounds. This is the number of these rounds."""
_LATE_RULES = ("ROUND-13", "ROUND-14", "ROUND-15", "JOINT-5")
"""Rules that a correct ready, seal or assessment breaks if it arrives after a quorum has continued. This is normal."""
_LATE_TYPES = (3, 4, 11)
"""First bytes of readys, seals and assessments (WIRE-10). Of the refused records, only these are decoded again."""


def compute_description_key(state: ChainState) -> tuple[int, int]:
    """Return a value that changes whenever the metrics of ``describe_chain`` do."""
    return state.configured_at, compute_attendance(state.params, state.core).num_present


def describe_chain(meter: Meter, state: ChainState) -> None:
    """Set metrics that describe the configuration in force. Queries can join these metrics with others."""
    genesis = state.genesis
    params = state.params
    meter.clear("flobc_config_info")
    meter.set(
        "flobc_config_info",
        1,
        chain=state.chain.hex()[:SHOWN_DIGITS],
        task=genesis.task,
        ratio=f"{compute_attendance(params, state.core).num_present}:{len(state.validators)}",
        sync=params.sync.scheme,
        trust=params.trust.policy,
        rule=params.aggregation.rule,
        codec=params.codec,
    )
    describe_rounds(meter, state)


def describe_rounds(meter: Meter, state: ChainState) -> None:
    """Set the metrics of the configuration that a trainer knows too. It does not know how many others take part."""
    meter.set("flobc_round_timeout_seconds", state.params.sync.round_timeout_ms / 1000)
    meter.set("flobc_validators", len(state.validators))
    meter.set("flobc_quorum", state.quorum)


def build_fetch_counter(meter: Meter) -> Callable[[str, int], None]:
    """Return a function that counts the bytes of a ``step`` or a ``model`` from another node."""
    for form in ("step", "model"):
        meter.add("flobc_model_received_bytes_total", 0, form=form)
    return lambda form, size_bytes: meter.add("flobc_model_received_bytes_total", size_bytes, form=form)


def note_height(meter: Meter, height: int) -> None:
    """Set the metrics for the newest certified block: its height, and the time when it became known."""
    meter.set("flobc_height", height)
    meter.set("flobc_last_block_timestamp_seconds", time.time())


def set_initial_chain_metrics(meter: Meter, genesis: Genesis, height: int) -> None:
    """Describe the chain and its last known block before the log can be read.

    A service that waits for Kafka or Redis would otherwise export no block, and so the alert ChainStalled would be
    silent if all services restarted during an outage.

    Args:
        meter: Receives the metrics.
        genesis: Its configuration stands in for the one in force.
        height: The height of the service's own checkpoint, or 0 if it knows none yet.
    """
    describe_chain(meter, build_initial_state(genesis))
    note_height(meter, height)


class StopHeight:
    """The height at which a trainer or validator stops its work (``FLOBC_ROUNDS``); 0 means that it never stops.

    Without the validators of a quorum, no later block can be certified. The finished chain is still served. With
    ``early``, the work also stops when that says so.
    """

    def __init__(self, meter: Meter, rounds: int = 0, early: EarlyStopping | None = None) -> None:
        self._meter = meter
        self._early = early
        self._rounds = rounds
        self._is_reached = False
        meter.set("flobc_finished", 0)

    def is_reached(self, height: int) -> bool:
        """Return whether the training has ended. The first time, this is logged and becomes a metric."""
        if self._is_reached:
            return True

        if 0 < self._rounds <= height:
            logger.info("finished: the chain has the %d planned blocks", self._rounds)
        elif self._early is not None and self._early.has_ended(height):
            logger.info("finished with block %d: %s", height, self._early.describe())
        else:
            return False
        self._is_reached = True
        self._meter.set("flobc_finished", 1)
        return True

    def note_trainers(self, state: ChainState) -> None:
        """Show the chain as finished while too few trainers have steps left. A new trainer could continue it."""
        if is_script(state.genesis.task):  # other trainers never finish, and there may be thousands
            self._meter.set("flobc_finished", int(self._is_reached or is_over(state)))


class CurrentNotices:
    """The notices about trainers that hold now. The loop replaces them after each block; any thread may read them."""

    def __init__(self) -> None:
        self._annotations = NO_ANNOTATIONS
        self._by_trainer: dict[bytes, list[Notice]] = {}

    def replace(self, notices: Iterable[Notice], annotations: Annotations) -> None:
        """Replace all notices. ``annotations`` gives the names that their messages use."""
        by_trainer: dict[bytes, list[Notice]] = {}
        for notice in notices:
            for key in notice.parties:
                by_trainer.setdefault(key, []).append(notice)

        self._annotations = annotations
        self._by_trainer = by_trainer

    def get(self, trainer: bytes) -> list[TrainerNotice]:
        """Return the notices about one trainer's updates."""
        notices = self._by_trainer.get(trainer, ())
        return [TrainerNotice(trainer, item.kind, item.cause, item.describe(self._annotations)) for item in notices]


class ChainMetrics:
    """Turns each step of the chain into metrics. Its methods run on the loop.

    After a restart, a service reads some records again that it has already counted. Until ``start_counting``, records
    therefore change gauges but no counters. If a ledger's store was wiped, the ledger reads the whole log again.
    Records that it reads for the second time change no metric.

    Args:
        meter: Receives the metrics.
        state: The state from which the service starts. Its block counts as new, because its age is unknown.
        annotations: Names and sites for the notices and the log.
        notices: Receives the notices about trainers after each block. By default, a new object.

    Attributes:
        has_converged: Whether the blocks that this service has seen show that the model has converged.
    """

    def __init__(
        self,
        meter: Meter,
        state: ChainState,
        annotations: Annotations = NO_ANNOTATIONS,
        notices: CurrentNotices | None = None,
    ) -> None:
        self.notices = notices or CurrentNotices()
        self._meter = meter
        self._annotations = annotations
        self._is_counting = False
        self._newest_height = state.height

        self._description_key: tuple[int, int] | None = None
        self._validator_names: dict[bytes, str] = {}
        self._trust_gauges = TrustGauges(meter, self._validator_names)
        # The validators that were heard in each recent round.
        self._heard_by_round: deque[set[bytes]] = deque([set()], maxlen=HEARD_ROUNDS)
        self._stage_started_s: float | None = None
        self._last_block_s: float | None = None

        self._watch = NoticeWatch(state.params, sites=annotations.sites)
        self._num_names: int | None = None
        self._logged_kinds: set[Kind] = set()
        self.has_converged = False
        self._convergence_logged_at: int | None = None
        self._stalled_round: StalledRound | None = None

        self._describe(state)
        note_height(meter, state.height)
        self._begin_counters()

    def start_counting(self) -> None:
        """Let all further records change the counters too. Call this when the service has caught up with the log."""
        self._is_counting = True
        self._log_stall()

    def _describe(self, state: ChainState) -> None:
        """Describe the configuration and name its validators, if they or the number of trainers have changed."""
        description_key = compute_description_key(state)
        if description_key == self._description_key:
            return

        is_reconfigured = self._description_key is None or self._description_key[0] != state.configured_at
        if is_reconfigured:
            self._validator_names |= build_validator_names(state)
            for name in ("flobc_validator_loss", "flobc_validator_metric"):
                self._meter.clear(name)  # or the series of validators that have left would stay forever
            for key in state.validators:
                self._meter.add("flobc_ready_mismatches_total", 0, validator=self._validator_names[key])

        self._description_key = description_key
        describe_chain(self._meter, state)

    def _begin_counters(self) -> None:
        """Start counters at 0. Otherwise ``increase()`` in Prometheus's alerts would miss the first increase."""
        for name in ("flobc_log_recovered_height", "flobc_validators_unconfirmed"):
            self._meter.set(name, 0)
        for role in ("trainer", "validator"):
            self._meter.add("flobc_evidence_total", 0, role=role)
        for reason in Reason:
            self._meter.add("flobc_updates_decided_total", 0, reason=reason.name.lower())
        self._meter.add("flobc_updates_late_total", 0, reason="lacked_votes")
        for level in Backstop:
            if level is not Backstop.NONE:
                self._meter.add("flobc_backstops_total", 0, level=level.name.lower())

    def on_record(self, step: Step) -> None:
        """Update metrics after a record that changed the chain's state. Ignore records that are read again."""
        state_before = step.before
        state_after = step.after
        has_block = step.committed is not None
        first_unread_height = self._newest_height + 1 if has_block else self._newest_height
        if state_after.height < first_unread_height:
            return

        if has_block or step.is_recovery:
            self._describe(state_after)
        if step.is_recovery:
            self._meter.set("flobc_log_recovered_height", state_after.height + 1)
        if has_block or state_after.core.approvals is not state_before.core.approvals:
            self._meter.set("flobc_validators_unconfirmed", len(list_unconfirmed(state_after)))
        if state_after.core.reports is not state_before.core.reports:
            self._trust_gauges.on_reports(state_after.core.reports, state_after.genesis.metric_name)

        # The block comes first, because the same record may also close the next round.
        if has_block:
            self._end_stage("seal")
            self._on_block(state_after)
        self._measure_round_stage(step)
        self._note_stall(state_after)

    def _note_stall(self, state: ChainState) -> None:
        """Set the metric of the trainers that a stalled round lacks, and log a warning when a stall begins."""
        stalled_round = find_stalled_round(state)
        num_lacking = 0 if stalled_round is None else stalled_round.num_lacking
        self._meter.set("flobc_trainers", num_lacking, standing="lacking")

        was_stalled = self._stalled_round is not None
        self._stalled_round = stalled_round
        if self._is_counting and not was_stalled:
            self._log_stall()

    def _log_stall(self) -> None:
        if self._stalled_round is not None:
            logger.warning("after its deadline, %s; see flobc doctor", self._stalled_round.describe())

    def _measure_round_stage(self, step: Step) -> None:
        """Record the duration of the round's stage that this record has ended, if any: collect, score or aggregate.

        When the round closes, also count the updates that it dropped for lack of votes. When a quorum has agreed on its
        result, also count the validators that computed another result.
        """
        state_before = step.before
        state_after = step.after
        if state_after.scoring is not None and state_before.scoring is None:
            self._end_stage("collect")

        closed_round = state_after.closed
        if closed_round is None:
            return

        was_unlocked = state_before.closed is not None and state_before.closed.locked is None
        if step.closed is not None:
            self._end_stage("collect" if state_before.scoring is None else "score")
            dropped_updates = (
                state_before.core.pending.keys() - state_after.core.pending.keys() - set(closed_round.body.updates)
            )
            if dropped_updates and self._is_counting:
                self._meter.add("flobc_updates_late_total", len(dropped_updates), reason="lacked_votes")
        elif was_unlocked and closed_round.locked is not None:
            self._end_stage("aggregate")
            for key, proposals in closed_round.readys.items():
                self._count_mismatch(key, proposals[0].result, closed_round.locked.result)
            self._heard_by_round[-1].update(closed_round.readys)

    def on_refused(self, step: Step) -> None:
        """Update metrics after a record that the chain refused."""
        if step.broken is None or not self._is_counting or step.after.height < self._newest_height:
            return
        self._meter.add("flobc_records_refused_total", rule=step.broken.rule)
        if step.broken.rule in _LATE_RULES and step.record[0] in _LATE_TYPES:
            self._on_late(step.after, step.record)

    def _on_late(self, state: ChainState, record: bytes) -> None:
        """Handle a ready, seal or assessment that the chain refused because a quorum was faster.

        Its validator counts as heard. The result in a late ready is compared with the one on which the quorum agreed.
        """
        message = read_record(record)
        if not isinstance(message, Ready | Seal | Assessment) or message.height < state.height:
            return

        self._heard_by_round[-1].add(message.validator)
        if not isinstance(message, Ready):
            return

        closed_round = state.closed
        if closed_round is not None and message.height == closed_round.height:
            if closed_round.locked is not None:
                self._count_mismatch(message.validator, message.result, closed_round.locked.result)
        elif message.height == state.height:
            self._count_mismatch(message.validator, message.result, state.head.result)

    def _count_mismatch(self, validator: bytes, result: RoundResult, agreed: RoundResult) -> None:
        if self._is_counting and result != agreed:
            self._meter.add("flobc_ready_mismatches_total", validator=self._validator_names[validator])

    def _end_stage(self, stage: str) -> None:
        now_s = time.monotonic()
        if self._is_counting and self._stage_started_s is not None:
            self._meter.observe("flobc_round_stage_seconds", now_s - self._stage_started_s, stage=stage)
        self._stage_started_s = now_s

    def _on_block(self, state: ChainState) -> None:
        """Set the gauges for a newly certified block, and add it to the counters if the service has caught up."""
        block = state.head
        meter = self._meter
        self._newest_height = block.height
        note_height(meter, block.height)
        meter.set("flobc_updates_pending", len(state.core.pending))
        meter.set("flobc_trainers", len(state.core.trainers), standing="admitted")
        meter.set("flobc_trainers", len(state.round_view.active), standing="active")
        meter.set("flobc_trainers", len(state.due_trainers), standing="due")

        self._heard_by_round[-1].update(vote.validator for votes in block.body.votes for vote in votes.votes)
        self._heard_by_round[-1].update(seal.validator for seal in block.certificate)
        heard_validators = set().union(*self._heard_by_round)
        self._heard_by_round.append(set())
        meter.set("flobc_validators_heard", len(heard_validators.intersection(state.validators)))
        meter.set("flobc_validators_absent", len(state.core.absent))

        self._update_notices(state)
        self._note_convergence(state)
        self._trust_gauges.on_block(state, live=self._is_counting)
        if not self._is_counting:
            return

        self._count(block)
        if block.header.next_configuration is not None:
            logger.info(
                "block %d changed the configuration; %d validators are in force", block.height, len(state.validators)
            )

    def _update_notices(self, state: ChainState) -> None:
        """Update the notices (detected problems) after a block, and set their numbers as metrics.

        A new notice about the whole chain is logged. Notices about single trainers are not, because each trainer logs
        those about itself.
        """
        if len(state.core.names) != self._num_names:  # names are only ever added
            self._num_names = len(state.core.names)
            self._annotations = replace(self._annotations, names=get_names(state.genesis, state.core))

        self._watch.add(state.head)
        absence_notices = compute_attendance(state.params, state.core).list_notices()
        for cause in CAUSES:
            self._meter.set(
                "flobc_trainers_absent", sum(notice.cause == cause for notice in absence_notices), cause=cause
            )

        notices = [notice for notice in self._watch.list_notices() if not notice.has_ended]
        count_notices(self._meter, notices + [notice for notice in absence_notices if not notice.has_ended])
        self.notices.replace(notices, self._annotations)
        if not self._is_counting:
            return

        chain_wide_notices = {notice.kind: notice for notice in notices if not notice.parties}
        for kind in sorted(chain_wide_notices.keys() - self._logged_kinds):
            logger.warning("%s", chain_wide_notices[kind].describe(self._annotations))
        self._logged_kinds = set(chain_wide_notices)

    def _note_convergence(self, state: ChainState) -> None:
        """Set the metric that says whether the model has converged, as soon as that can be judged.

        Convergence is logged only once for each configuration, because noise can make it end and begin again.
        """
        is_converged = self._watch.find_convergence()
        self.has_converged = bool(is_converged)
        if is_converged is None:
            return

        self._meter.set("flobc_converged", int(is_converged))
        if is_converged and self._is_counting and self._convergence_logged_at != state.head.header.configured_at:
            self._convergence_logged_at = state.head.header.configured_at
            logger.info("%s", describe_convergence(state.height, ANY_CHAIN, self._annotations))

    def _count(self, block: Block) -> None:
        """Add a block to the counters and histograms: its round's duration, its decisions, seals and evidence."""
        now_s = time.monotonic()
        meter = self._meter
        if self._last_block_s is not None:
            meter.observe("flobc_round_seconds", now_s - self._last_block_s)
        self._last_block_s = now_s

        meter.add("flobc_rounds_closed_total", closing=block.header.closing.name.lower())
        if block.header.backstop is not Backstop.NONE:
            meter.add("flobc_backstops_total", level=block.header.backstop.name.lower())

        for reason, count in Counter(decision.reason for decision in block.body.decisions).items():
            meter.add("flobc_updates_decided_total", count, reason=reason.name.lower())
        for decision in block.body.decisions:
            meter.observe("flobc_update_staleness_rounds", decision.staleness)

        for seal in block.certificate:
            meter.add("flobc_seals_total", validator=self._validator_names[seal.validator])
        for evidence in block.body.evidence:
            meter.add("flobc_evidence_total", role=get_convicted_role(evidence))


def get_convicted_role(evidence: Evidence) -> str:
    """Return the role of the node that the evidence convicts: trainer for two update headers, otherwise validator."""
    return "trainer" if isinstance(decode_record(evidence.first), UpdateHeader) else "validator"
