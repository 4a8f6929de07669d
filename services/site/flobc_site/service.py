"""The long-running program of a site.

Theory of operation:
- *In*: the board and heartbeats (Kafka), requests of commands, the policy, and the files of jobs and supervisors.
- *State*: ``SiteState`` on disk, which ``flobc/studies/rules/consent.py`` computes. All else can be lost at any time.
- *Out*: signed records through the ``Publisher``, starts and stops to the runner, and an overview for commands.
- *Why it is safe*: each step stores the new state before it acts. Every action follows from the stored state, and can
  be repeated. So a site that is killed at any point resumes with the same consents and the same budget. The site never
  imports a study's code.
"""

import logging
import signal
import sys
import time
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from math import inf

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.directory_locks import lock_directory
from flobc.adapters.filesystem.site_requests import mark_running
from flobc.adapters.prometheus import Metrics
from flobc.analysis.site_table import SiteTable
from flobc.errors import DataError, FlobcError, RemoteProtocolError, UsageError
from flobc.ports.sites import QUEUES, Inbox, Queue, Runner
from flobc.ports.telemetry import SILENCE, Meter
from flobc.protocol.encoding import decode, encode
from flobc.protocol.versions import is_current_protocol
from flobc.runtime.connection_monitor import ConnectionMonitor, list_certificate_files
from flobc.runtime.credentials import KafkaAccess
from flobc.runtime.main import EXIT_USAGE, get_exit_code
from flobc.runtime.service_logs import set_up_logging
from flobc.studies.rules.board import Board, apply_record, build_board, build_start, conclude_proposal
from flobc.studies.rules.checks import Check, SiteMeasurement
from flobc.studies.rules.consent import (
    apply_board,
    approve,
    approve_data,
    decline,
    describe_wait,
    find_obstacle,
    finish,
    list_blocking,
    list_to_check,
    list_unanswered,
    settle,
)
from flobc.studies.rules.disclosure import build_report, describe_misfit
from flobc.studies.rules.forgotten_consents import find_unknown_consent, has_forgotten, restore_account
from flobc.studies.rules.policy import SitePolicy
from flobc.studies.rules.privacy_account import find_refusal
from flobc.studies.rules.site_state import Participation, Site, SiteState
from flobc.studies.rules.standing_consent import has_used_quota, list_pauses
from flobc.studies.rules.unpublished_records import list_lost_starts, list_unpublished
from flobc.studies.site.audit_log import AUDIT_LOG, AuditLog
from flobc.studies.site.delivered_files import read_result_table
from flobc.studies.site.directory import RESULTS, SiteDirectory, SiteSecrets
from flobc.studies.site.overview import (
    OUTCOMES,
    OVERVIEW,
    PROPOSALS,
    Overview,
    StudyView,
    describe_changes,
    describe_datasets,
    describe_old_study,
    describe_studies,
    list_other_versions,
    name_common_examples,
)
from flobc.studies.site.requests import (
    Approve,
    CheckAgain,
    Decline,
    Request,
    StartNow,
    decode_request,
    describe_author,
)
from flobc.studies.site.upgrade import require_no_old_study
from flobc.study_proof.documents import explaining, require
from flobc.study_proof.federation import (
    FederationFile,
    FederationVersion,
    approve_version,
    get_expiry,
    validate_federation,
)
from flobc.study_proof.proof import read_proof
from flobc.study_proof.proposals import ProposedStudy, read_proposal
from flobc.study_proof.records import BoardRecord, Proposal, RecordBody, Report, Status, Stop, sign_record
from flobc_site.board_link import BoardLink, find_kafka_access, open_board
from flobc_site.jobs import MAX_CHECK_AGE_S, StudyJobs
from flobc_site.nodes import StudyNodes
from flobc_site.outcomes import OutcomeFiles
from flobc_site.presence_link import PresenceLink, open_heartbeats
from flobc_site.publisher import Publisher
from flobc_site.site_metrics import set_metrics

_STEP_INTERVAL_S = 0.2
_OVERVIEW_INTERVAL_S = 10
_MAX_KEPT_ANSWERS = 100
"""A command reads its answer within a second."""
_RENEW_BEFORE = timedelta(days=90)
"""A new card needs the approval of the other members, which takes time."""

logger = logging.getLogger(__name__)


def run_site(
    directory: SiteDirectory,
    federation: FederationFile,
    federation_id: bytes,
    runner: Runner,
    inbox: Inbox,
    metrics_address: str = "",
) -> None:
    """Run a site until SIGTERM or SIGINT: load its files, connect to Kafka, take steps, and stop its studies.

    Call this in the main thread, because it installs signal handlers.

    Args:
        directory: The site's keys, policy and state. It is locked while the site runs.
        federation: The operator's copy of the federation's file.
        federation_id: The id that this file must have.
        runner: Runs checks and studies, in sandboxes or in pods.
        inbox: Where commands leave their requests.
        metrics_address: HOST:PORT at which to serve metrics. By default, none are served.

    Raises:
        UsageError: If the federation is not the expected one, or if the site already runs.
        VersionError: If this release cannot take over the site. Nothing has been changed then.
        FlobcError: If a thread that reads Kafka has died.
    """
    with explaining("The federation file cannot be used", "compare the id with the founder's"):
        validate_federation(federation, federation_id)
    keys = directory.load_secrets()

    with lock_directory(directory.root), mark_running(directory.root), closing(Metrics()) as metrics:
        # A release cannot continue a running study of an earlier protocol version. Check this before any file is
        # changed, so that the operator can still return to the earlier release.
        state = directory.load_state(keys.identity.public_key, federation)
        require_no_old_study(state, decisions=_read_pending_decisions(inbox))
        if directory.find_federation() is None:  # so that the next start needs no file
            directory.save_state(state)

        # The operator's file is only the starting point: the site stores each later change of the members in its
        # state. So the links use the stored federation. The service loads its own keys and state from the directory.
        links = _build_kafka_links(state.federation, keys, directory, metrics)
        service = SiteService(directory, federation, links, runner, inbox, metrics)

        set_up_logging("INFO")
        if metrics_address:
            logger.info("serving metrics on %s", metrics.serve(metrics_address))

        _run_until_signal(service, links)


@dataclass(frozen=True)
class KafkaLinks:
    """A site's connections to Kafka.

    Attributes:
        access: The address and the credentials, which the nodes of studies get too.
        board: Follows the board, and sends the site's records.
        presence: Exchanges heartbeats with the other members.
        monitor: Warns of throttling, and of certificates that expire.
    """

    access: KafkaAccess
    board: BoardLink
    presence: PresenceLink
    monitor: ConnectionMonitor


def _build_kafka_links(
    federation: FederationFile, keys: SiteSecrets, directory: SiteDirectory, meter: Meter
) -> KafkaLinks:
    """Build the site's links to the board and to the heartbeats. They connect to Kafka only once they are started."""
    access = find_kafka_access(federation, keys.name, directory.root)
    monitor = ConnectionMonitor(meter, list_certificate_files(access))
    settings = replace(access.build_kafka(f"site-{keys.name}"), on_throttle=monitor.on_throttle)

    board = BoardLink(partial(open_board, settings, federation.id), federation)
    presence = PresenceLink(partial(open_heartbeats, settings, federation.id), keys.identity, federation)
    return KafkaLinks(access, board, presence, monitor)


def _run_until_signal(service: SiteService, links: KafkaLinks) -> None:
    """Start the Kafka links, step the service until SIGTERM or SIGINT, and then stop the service and the links.

    The service takes a step after each change of the board, and at least every ``_STEP_INTERVAL_S`` seconds.

    Raises:
        FlobcError: If the loop has ended because the thread of a link died.
    """
    received_signals = _record_stop_signals()

    links.board.start()
    links.presence.start()
    try:
        while not received_signals and links.board.is_alive and links.presence.is_alive:
            links.board.news.clear()  # before the step, so that a change during the step is not missed
            service.step(int(time.time()))
            links.board.news.wait(_STEP_INTERVAL_S)
    finally:
        service.stop()
        links.board.stop()
        links.presence.stop()

    if not received_signals:
        raise FlobcError("A Kafka reader has died, so the site ends; start it again.")


def _record_stop_signals() -> list[int]:
    """Install handlers for SIGTERM and SIGINT, and return the list to which they append each received signal."""
    received_signals: list[int] = []
    for signal_number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signal_number, lambda received, _: received_signals.append(received))
    return received_signals


class SiteService:
    """One site. ``step`` does all that is due.

    Args:
        directory: The site's keys, policy and state. The caller has locked it.
        federation: The members with which a new site begins. Later, its stored state has them.
        links: Its connections to Kafka. The caller starts and stops them.
        runner: Runs checks and studies, in sandboxes or in pods.
        inbox: Where commands leave their requests.
        meter: Gets the site's metrics.

    Raises:
        UsageError: If the site's files cannot be used.
    """

    def __init__(
        self,
        directory: SiteDirectory,
        federation: FederationFile,
        links: KafkaLinks,
        runner: Runner,
        inbox: Inbox,
        meter: Meter = SILENCE,
    ) -> None:
        self._directory = directory
        self._links = links
        self._runner = runner
        self._inbox = inbox
        self._meter = meter

        self._keys = directory.load_secrets()
        self._policy = directory.load_policy()
        self._state = directory.load_state(self._keys.identity.public_key, federation)

        self._nodes = StudyNodes(directory, self._keys, links.access, runner, self._store)
        self._jobs = StudyJobs(directory, runner)
        self._outcomes = OutcomeFiles(directory.public / OUTCOMES, self._keys.identity)
        self._publisher = Publisher(AuditLog(directory.public / AUDIT_LOG), links.board)

        # Each step sets these anew.
        self._is_stored = True
        self._problems: list[str] = []
        self._unusable_datasets: dict[str, str] = {}  # why a data set cannot be used, by its name

        # What commands and the log have been told, and the parts of the overview that are cached.
        self._answers: dict[Queue, dict[str, str]] = {queue: {} for queue in QUEUES}
        self._overview: Overview | None = None
        self._logged_messages: set[str] = set()
        self._views: list[StudyView] = []
        self._views_cache_key: object = None
        self._tables: dict[bytes, SiteTable | None] = {}

    def step(self, now_s: int) -> None:
        """Take requests, decide, publish, start and stop nodes, and write the overview.

        An error in one of these parts becomes a problem in the overview, and the other parts still run.
        """
        board = self._links.board.board
        self._problems = []
        self._is_stored = True
        site = self._add_checks(self._read_site(), now_s)
        if board is not None:
            with self._recording_problem("The site cannot write its log"):
                self._publisher.log_arrivals(board, now_s)

        answered: list[tuple[Queue, str]] = []  # the queue and the name of each answered request
        for queue in reversed(QUEUES):  # decisions first, so that a withdrawal precedes all else
            with self._recording_problem(f"The site cannot take {queue}"):
                answered.extend((queue, name) for name in self._take_requests(queue, site, board, now_s))

        if board is not None:
            with self._recording_problem("The site cannot check studies"):
                self._jobs.step(site, self._state, board, now_s)
                self._directory.drop_given_vectors(_list_first_vectors(board), now_s)
            site = self._add_checks(site, now_s)

            with self._recording_problem("The site cannot answer proposals"):
                self._copy_proposals(board)
                self._store(apply_board(site, self._state, board, now_s))
                site = self._add_checks(site, now_s)  # a study may just have started
                self._end_studies_without_training(site, now_s)
                self._publish_due(site, board, now_s)

        self._problems += self._publisher.end_step(now_s)

        with self._recording_problem("The site cannot start or stop studies"):
            self._step_nodes(board, now_s)
        with self._recording_problem("The site cannot keep the sites' reports"):
            self._outcomes.update(self._state, board or build_board(self._state.federation))
        self._links.presence.set_federation(self._state.federation)

        # A request is removed only once the overview has its answer.
        with self._recording_problem("The site cannot write its overview"):
            self._export_overview(self._build_overview(site, board, now_s))
            for queue, name in answered:
                with self._recording_problem("The site cannot remove a request"):
                    self._inbox.remove(queue, name)
        self._log_news()

    def stop(self) -> None:
        """Stop all studies, and tell commands that the site does not run. Its next start resumes them."""
        with suppress(FlobcError, OSError):
            while not self._nodes.stop_all():
                time.sleep(_STEP_INTERVAL_S)
            if self._overview is not None:
                # An overview with the time 0 means that the site has stopped.
                self._write_overview(self._overview.model_copy(update={"time_s": 0}))

    @contextmanager
    def _recording_problem(self, message_prefix: str) -> Iterator[None]:
        """Context manager: an error becomes a problem in the overview, and the next step tries again."""
        try:
            yield
        except (FlobcError, OSError) as error:
            self._problems.append(f"{message_prefix}: {error}")

    def _store(self, state: SiteState) -> None:
        """Write a new state to disk, and only then use it. After an OSError, this step stops all studies."""
        if state == self._state:
            return

        try:
            self._nodes.create_folders(self._state, state)
            self._directory.save_state(state)
        except OSError:
            self._is_stored = False
            raise
        self._state = state

    def _publish_due(self, site: Site, board: Board, now_s: int) -> None:
        """Publish all records that follow from the stored state, and that the board still lacks."""
        for record in (*list_unpublished(site, self._state, board), *self._list_due_records(board, now_s)):
            self._publisher.publish(record, self._state, board, now_s)
        self._restore_starts(board, now_s)

    def _restore_starts(self, board: Board, now_s: int) -> None:
        """Send the proposal and the Start of each unfinished study to a board that has lost them (STUDY-33).

        Without these records, the board accepts no reports. If it refuses them while the study still runs at this
        site, the site reports a problem.
        """
        if board.federation.versions != self._state.federation.versions:
            return  # the board must get the changes of membership first; if it does not, that is reported elsewhere

        awaiting_studies = {study_id for study_id, outcome in self._outcomes.outcomes.items() if outcome.awaited}
        for proof in list_lost_starts(self._state, board, awaiting_studies):
            study = board.studies.get(proof.proposal.digest)
            records = (proof.proposal, proof.start) if study is None else (proof.start,)
            participation = self._state.find(proof.proposal.digest)

            may_start = study is None or study.is_open
            if may_start and not any(map(board.has_refused, records)):
                for record in records:
                    self._publisher.relay(record, self._state, board, now_s)
            elif participation is not None and participation.end is None:
                self._problems.append(
                    f"The board has lost the start of the study {participation.name} and refuses it now, so the sites "
                    "cannot exchange their reports; let it finish for its model, and measure that in a new study."
                )

    def _step_nodes(self, board: Board | None, now_s: int) -> None:
        """Start and stop the nodes of studies as the stored state requires."""
        # The change that could not be stored may be a withdrawal of consent, so no study may keep running.
        if not self._is_stored:
            self._nodes.stop_all()
            self._problems.append("All studies are stopped until the site can store its state.")
            return

        self._publisher.log_nodes(self._state, now_s)
        self._nodes.step(self._state, self._policy, board, now_s)
        for participation in self._state.participations:
            if self._nodes.is_settled(participation):
                progress = self._nodes.get_progress(participation.name, participation.study)
                self._publisher.log_totals(participation, progress.height if progress else None, now_s)

    def _read_site(self) -> Site:
        """Reload the policy, and return the site with it.

        Also records which data sets cannot be used: those with a missing file, or all if the policy is invalid. These
        lose their standing consent, which is the set of rules by which the site consents without its steward.
        """
        policy_problem = None
        try:
            self._policy = self._directory.load_policy()
        except UsageError as error:
            # The previous policy's rules must not be used, because the operator may have meant to remove one.
            policy_problem = "the site's policy is invalid"
            self._problems.append(f"The site consents to nothing, because its policy is invalid: {error}")

        self._unusable_datasets = {}
        for name, dataset in self._policy.datasets.items():
            with self._recording_problem(f"The data set {name} cannot be used"):
                # It counts as unusable until all its paths are found.
                self._unusable_datasets[name] = policy_problem or f"the data set {name} cannot be used"
                for path in filter(None, (dataset.path, dataset.validation)):
                    path_problem = self._runner.describe_missing(path)
                    require(path_problem is None, f"{path_problem}.")
                if policy_problem is None:
                    del self._unusable_datasets[name]

        runs_code = self._runner.is_isolating() or self._policy.sandbox == "none"
        return Site(self._keys.identity, _remove_standing_consent(self._policy, self._unusable_datasets), runs_code)

    def _add_checks(self, site: Site, now_s: int) -> Site:
        """Return the site with the results of its finished data checks.

        A started study without training publishes the statistics of its check. If that check is older than
        ``MAX_CHECK_AGE_S``, it is discarded here, so that it runs again.
        """
        for participation in self._state.participations:
            if participation.proof and not (participation.end or participation.has_chain):
                self._jobs.forget(participation.study, now_s - MAX_CHECK_AGE_S)
        return replace(site, checks=self._jobs.list_checks(site.policy, self._state))

    def _end_studies_without_training(self, site: Site, now_s: int) -> None:
        """Finish or fail each started study that trains nothing.

        Such a study needs no nodes, because the check of its data has already computed all statistics for the report.
        It stays open while its check runs, and while its data set is unusable or is not the approved one.
        """
        for participation in self._state.participations:
            if (
                participation.proof is None
                or participation.end
                or participation.has_chain
                or self._has_other_data(site, participation)
            ):
                continue

            check = site.checks.get(participation.study)
            if participation.dataset not in site.policy.datasets:
                reason = f"the site no longer offers the data set {participation.dataset}"
                self._store(settle(self._state, Status(participation.study, "failed", reason), published=0))
            elif check is not None and check.error:
                reason = describe_misfit(check.error)
                self._store(settle(self._state, Status(participation.study, "failed", reason), published=0))
            elif check is not None and participation.dataset not in self._unusable_datasets:
                report = self._build_check_report(site, participation, check)
                self._store(finish(self._state, report, published=0, now_s=now_s))

    def _build_check_report(self, site: Site, participation: Participation, check: Check) -> Report:
        """Return the site's report on a study without training, from the statistics of its check."""
        study = self._load_proposal(participation.study)
        return build_report(
            study,
            dataset=site.policy.datasets[participation.dataset],
            model=study.proposal.start_digest,
            measured=SiteMeasurement(figures=check.figures),
            exposure=participation.exposure,
            is_exact=True,
            withheld=participation.cohort.withheld,
        )

    def _has_other_data(self, site: Site, participation: Participation) -> bool:
        """Return whether a started study waits, because its data set is not the one that was approved."""
        if participation.proof is None or participation.end is not None:
            return False
        if participation.has_chain:
            return self._nodes.has_other_data(participation)
        check = site.checks.get(participation.study)
        # The digest is empty if the check failed before it had hashed the data.
        return check is not None and check.data not in ("", participation.data)

    def _take_requests(self, queue: Queue, site: Site, board: Board | None, now_s: int) -> Iterator[str]:
        """Carry out and log the new requests of a queue, and yield the name of each request that has been answered.

        A request that is not done yet stays in the queue without an answer, and the next step tries it again.
        """
        answers = self._answers[queue]
        for name, encoded_request in self._inbox.read_all(queue).items():
            if name not in answers:
                request = None
                try:
                    request = decode_request(queue, encoded_request)
                    if not self._carry_out(request, site, board, now_s):
                        continue
                    answer = ""  # an empty answer means success; any other is the reason for a refusal
                except UsageError as error:
                    logger.warning("refused a request, because %s", error)
                    answer = str(error)

                author = describe_author(encoded_request, self._inbox.find_owner(queue, name))
                self._publisher.log_request(f"{queue}/{name}", request, author, answer, self._state, board, now_s)
                answers[name] = answer
            yield name

    def _carry_out(self, request: Request, site: Site, board: Board | None, now_s: int) -> bool:
        """Return whether a request is done. If not, the next step repeats it. A UsageError refuses it."""
        # A Decline is handled first, because a steward must be able to leave a study while Kafka is unreachable.
        if isinstance(request, Decline):
            study = self._load_proposal(request.study)
            name = study.version.get_card(self._state.key).name
            require(name in study.proposal.sites, f"{name} is not invited")
            self._store(decline(self._state, study, request.reason))
            return True

        problem = self._links.board.problem
        require(problem is None, f"it cannot reach the board: {problem}")
        if board is None:  # the site is still reading the board
            return False

        # These requests are done once the board has their record.
        if isinstance(request, StartNow | Stop):
            return self._start_or_stop(request, board, now_s)
        if isinstance(request, FederationVersion):
            return self._approve_version(request, board, now_s)
        if isinstance(request, Proposal):
            return self._propose(request, site, board, now_s)

        if isinstance(request, Approve):
            self._approve(request.study, site, board, now_s)
        elif isinstance(request, CheckAgain):
            study = self._load_proposal(request.study)
            # Discard the old findings only if the next step will really check the study again.
            if study in list_to_check(site, self._state, board, now_s):
                self._jobs.forget(study.id)
        else:  # RestoreAccount
            problem = find_unknown_consent(self._state, board)
            require(problem is None, str(problem))
            self._store(restore_account(site.policy, self._state, board))
        return True

    def _approve(self, study_id: bytes, site: Site, board: Board, now_s: int) -> None:
        """Store a steward's approval of a proposed study, or of the changed data set of a running study."""
        dataset_problem = self._unusable_datasets.get(self._load_proposal(study_id).proposal.dataset)
        require(dataset_problem is None, str(dataset_problem))

        participation = self._state.find(study_id)
        has_other_data = participation is not None and self._has_other_data(site, participation)
        check = site.checks.get(study_id)
        if has_other_data:
            state = approve_data(self._state, study_id, shown=[] if check is None else [check])
        else:
            state = approve(site, self._state, board, study_id, now_s)

        if state != self._state:
            # If the data had changed or the check had findings, the steward may have fixed the data since, so the
            # check is always repeated. Otherwise it is repeated only if it is older than MAX_CHECK_AGE_S.
            may_be_fixed = has_other_data or (check is not None and check.doubts)
            self._jobs.forget(study_id, before_s=inf if may_be_fixed else now_s - MAX_CHECK_AGE_S)
            self._store(state)

    def _propose(self, proposal: Proposal, site: Site, board: Board, now_s: int) -> bool:
        """Publish a proposal, and return whether the board has it.

        A proposal that invites this site, but that its own policy forbids, is refused with a UsageError. It is not
        published, because its schema may describe the site's data.
        """
        record = self._sign(proposal)

        # A study of another protocol version may have this name. Sites that can read it would ignore the new proposal.
        is_name_taken = any(other.name == proposal.name for other in board.other_versions.values())
        require(not is_name_taken, f"there is already a study {proposal.name}, of another protocol version")

        if self._keys.name in proposal.sites and self._is_new(record, board):
            refusal = find_refusal(site, self._state, read_proposal(board.federation, record))
            require(refusal is None, f"{refusal}; to propose the study only to others, name them with --sites")
        return self._send(proposal, board, now_s)

    def _start_or_stop(self, request: StartNow | Stop, board: Board, now_s: int) -> bool:
        """Publish the Start or the Stop of a study that this site has proposed. Return whether the board has it."""
        study = board.studies.get(request.study)
        if study is None or study.proposed.record.site != self._state.key:
            raise DataError("only its proposer can start or stop a study")

        if isinstance(request, Stop):
            if study.cancellation or study.stop:
                return True
            start_id = None if study.started is None else study.started.start.digest
            return self._send(replace(request, start=start_id), board, now_s)

        require(study.cancellation is None, f"the study is cancelled: {study.cancellation}")
        if study.started is not None or self._has_started(request.study):
            return True
        undecided = [name for name in study.list_undecided() if name not in (*request.accepted, *request.left_out)]
        require(not undecided, f"the first model does not serve {', '.join(undecided)}; repeat this to see what to do")
        start = build_start(study, request.left_out)
        if isinstance(start, Stop):  # too few sites or validators have consented
            raise DataError(start.reason)
        return self._send(start, board, now_s)

    def _approve_version(self, version: FederationVersion, board: Board, now_s: int) -> bool:
        """Publish the site's approval of the federation's next version. Return whether the board has it."""
        if version in board.federation.versions:
            return True
        change = approve_version(self._keys.identity, version)
        if not self._send(change, board, now_s):
            return False

        # The board has seen this record, but the site may have approved another version since. The old approval
        # cannot be sent again: the board ignores repeated records, or Kafka's operator could replay an approval.
        require(board.approvals.get(self._state.key) == change, "it has replaced its approval of this change before")
        return True

    def _send(self, body: RecordBody, board: Board, now_s: int) -> bool:
        """Publish a record, and return whether the board has it. Raise UsageError if the board would ignore it."""
        record = self._sign(body)
        is_new = self._is_new(record, board)
        if is_new:
            self._publisher.publish(record, self._state, board, now_s)
        return not is_new

    def _is_new(self, record: BoardRecord, board: Board) -> bool:
        """Return whether the board lacks a record. Raise UsageError if it would ignore it."""
        require(self._state.federation.newest.find_card(self._state.key), "the site is no member of the federation")
        if record.digest in board.seen:
            return False
        problem = apply_record(board, encode(record)).last_problem
        require(problem is None, str(problem))
        return True

    def _sign(self, body: RecordBody) -> BoardRecord:
        return sign_record(self._keys.identity, self._state.federation.id, body)

    def _list_due_records(self, board: Board, now_s: int) -> Iterator[BoardRecord]:
        """Yield the records that the site owes as a proposer and as a member.

        These are the Start or Stop of each of its proposals that is ready to be decided, and the first stored change
        of the members that the board lacks. A board lacks such changes after its topic has been replaced.
        """
        for study in board.studies.values():
            is_undecided = study.proposed.record.site == self._state.key and not self._has_started(study.proposed.id)
            if is_undecided and (conclusion := conclude_proposal(study, now_s)):
                yield self._sign(conclusion)

        missing_changes = self._state.federation.changes[len(board.federation.changes) :]
        if missing_changes and board.federation.newest.find_card(self._state.key):
            yield self._sign(missing_changes[0])

    def _has_started(self, study_id: bytes) -> bool:
        """Return whether the site has used a Start of a study. It then signs no other, whatever the board shows."""
        participation = self._state.find(study_id)
        return participation is not None and participation.proof is not None

    def _copy_proposals(self, board: Board) -> None:
        """Save each proposal on the board in the site's public folder, for commands, and its common examples."""
        for study in board.studies.values():
            path = self._directory.public / PROPOSALS / study.proposed.id.hex()
            if not path.exists():
                if common_examples := study.proposed.proposal.common_examples:
                    write_atomically(self._directory.public / name_common_examples(study.proposed), [common_examples])
                write_atomically(path, [encode(study.proposed.record)])

    def _load_proposal(self, digest: bytes) -> ProposedStudy:
        """Return a study from the site's own files, so that Kafka's operator cannot prevent a withdrawal."""
        return read_proposal(self._state.federation, self._load_record(digest))

    def _load_record(self, study_id: bytes) -> BoardRecord:
        """Return the signed record of a study's proposal, from the site's state or else from its saved copy."""
        participation = self._state.find(study_id)
        if participation is not None and participation.proof is not None:
            return participation.proof.proposal

        try:
            return decode(BoardRecord, (self._directory.public / PROPOSALS / study_id.hex()).read_bytes())
        except (FileNotFoundError, RemoteProtocolError) as error:
            raise DataError(f"the site knows no study with the digest {study_id.hex()[:12]}") from error

    def _build_overview(self, site: Site, board: Board | None, now_s: int) -> Overview:
        """Return all that commands can see of the site. Until the board has been read, an empty board stands in."""
        state = self._state
        board_or_empty = board or build_board(state.federation)

        # The views of the studies are cached until one of their inputs changes. Ignored records change none.
        cache_key = (site.policy, site.checks, state, board_or_empty.seen, self._outcomes.outcomes)
        if cache_key != self._views_cache_key:
            self._views = self._describe_studies(site, board_or_empty)
            self._views_cache_key = cache_key
        studies = [self._add_progress(view) for view in self._add_waits(self._views, site, board_or_empty, now_s)]

        # Keep only the newest answers of each queue.
        for queue, answers in self._answers.items():
            self._answers[queue] = dict(list(answers.items())[-_MAX_KEPT_ANSWERS:])

        return Overview(
            name=self._keys.name,
            key=state.key,
            time_s=now_s - now_s % _OVERVIEW_INTERVAL_S,  # rounded, so that the time alone seldom causes a write
            federation=state.federation,
            has_board=board is not None,
            members=self._links.presence.describe_members(),
            slots=site.policy.slots,
            obstacle=find_obstacle(site, state, board_or_empty),
            datasets=describe_datasets(site, state),
            studies=tuple(studies),
            other_versions=list_other_versions(state, board_or_empty, self._outcomes.old_outcomes),
            changes=describe_changes(board_or_empty),
            ignored={str(defect): count for defect, count in board_or_empty.ignored.items()},
            ignored_by={board_or_empty.get_name(key): len(items) for key, items in board_or_empty.refusals.items()},
            answers=self._answers,
            problems=(
                *self._list_problems(site, board_or_empty, now_s),
                *self._problems,
                *self._jobs.problems,
                *self._nodes.problems,
            ),
        )

    def _describe_studies(self, site: Site, board: Board) -> list[StudyView]:
        """Return a view of each study, with the sites' reports and this site's result files."""
        pending = (item for item in self._state.participations if item.proof is None and item.end is None)
        consented = [self._load_proposal(item.study) for item in pending if is_current_protocol(item.protocol)]
        old_views = (
            describe_old_study(site, self._state, board, item) for item in self._outcomes.old_outcomes.values()
        )
        views = [*old_views, *describe_studies(site, self._state, board, consented)]
        return [self._add_result(self._add_outcome(view)) for view in views]

    def _add_waits(self, views: list[StudyView], site: Site, board: Board, now_s: int) -> Iterator[StudyView]:
        """Yield each view with what the study waits for at this site, and with whether its check is running."""
        state = self._state
        waits = {
            study.id: describe_wait(site, state, board, study, now_s) for study in list_unanswered(state, board, now_s)
        }
        for participation in state.participations:
            if state.find_approval(participation.study):
                waits[participation.study] = waits.get(
                    participation.study, ("check", "the site first tries it on its data")
                )
            elif self._has_other_data(site, participation):
                waits[participation.study] = ("steward", "its data set has changed")

        for view in views:
            wait, reason = waits.get(view.digest, (None, ""))
            changes = {"waits_for": wait, "wait_reason": reason, "is_checking": self._jobs.is_checking(view.digest)}
            yield view.model_copy(update=changes)

    def _add_outcome(self, view: StudyView) -> StudyView:
        """Return the view with the sites that have reported or are awaited, and with the model that they report."""
        outcome = self._outcomes.outcomes.get(view.digest)
        if outcome is None:
            return view
        changes = {
            "model": outcome.reported_model,
            "reported": tuple(sorted(outcome.reports)),
            "awaited": outcome.awaited,
            "ignored": tuple(map(str, outcome.ignored)),
        }
        return view.model_copy(update=changes)

    def _add_result(self, view: StudyView) -> StudyView:
        """Return the view with its result files and its table of sites, if the training has finished at this site."""
        participation = self._state.find(view.digest)
        if (
            participation is None
            or participation.proof is None
            or not (participation.finished_s and participation.has_chain)
        ):
            return view

        folder = self._directory.public / RESULTS / view.name
        files = sorted(path.relative_to(folder).as_posix() for path in folder.rglob("*") if path.is_file())
        if files and view.digest not in self._tables:
            try:
                self._tables[view.digest] = read_result_table(read_proof(participation.proof), folder)
            except (FlobcError, OSError) as error:  # the operator may have moved the results
                logger.warning("the study %s is shown without its table of sites. %s", view.name, error)
                self._tables[view.digest] = None
        return view.model_copy(update={"files": tuple(files), "site_table": self._tables.get(view.digest)})

    def _add_progress(self, view: StudyView) -> StudyView:
        """Return the view with its supervisor's progress, whose table of sites is shown until there is a result."""
        if sent := self._publisher.find_totals(view.digest):
            view = view.model_copy(update={"sent": sent})
        progress = self._nodes.get_progress(view.name, view.digest)
        if progress is None:
            return view
        table = view.site_table if view.files else progress.site_table
        return view.model_copy(
            update={"progress": progress.model_copy(update={"site_table": None}), "site_table": table}
        )

    def _list_problems(self, site: Site, board: Board, now_s: int) -> Iterator[str]:
        """Yield a sentence for each problem with Kafka, the site's consents, or its member card."""
        links = self._links
        if links.board.problem is not None:
            yield f"The site cannot reach the board: {links.board.problem}"
        elif links.presence.problem is not None:
            yield f"The site cannot exchange heartbeats, so it appears offline: {links.presence.problem}"
        yield from self._runner.list_refusals()
        yield from links.monitor.list_warnings()
        yield from _list_misconduct(self._state, board)

        if problem := find_unknown_consent(self._state, board):
            yield f"The site consents to nothing, because {problem}."
        elif has_forgotten(self._state, board):
            yield "The board has consents that the site has forgotten; a steward must run: flobc site restore-account"
        yield from self._list_waits_for_steward(site, board, now_s)

        version = self._state.federation.newest
        card = version.find_card(self._state.key)
        if card is None:
            yield f"The site is not a member of {version.name}; another member must add its card (`flobc docs sites`)."
            return
        if unlisted_datasets := sorted(self._policy.datasets.keys() - card.sizes.keys()):
            names = ", ".join(unlisted_datasets)
            yield f"No study can use {names}, because the site's card lacks it; run: flobc site card"
        if get_expiry(card) < datetime.fromtimestamp(now_s, UTC) + _RENEW_BEFORE:
            yield f"The site's certificate ends on {get_expiry(card):%Y-%m-%d}; renew it with: flobc site card"

    def _list_waits_for_steward(self, site: Site, board: Board, now_s: int) -> Iterator[str]:
        """Yield a sentence for each situation that only a decision of the site's people can resolve."""
        for name, dataset in self._policy.datasets.items():
            if dataset.approve:
                for member, study_name in list_pauses(self._state, name).items():
                    yield _describe_pause(name, member, study_name)

        for participation in list_blocking(site, self._state, board, now_s):
            yield (
                f"The study {participation.name} has held a slot for over a day, and another member's study waits; "
                f"raise slots in site.yaml, or leave it with: flobc study decline {participation.name}"
            )

        for participation in self._state.participations:
            if self._has_other_data(site, participation):
                yield (
                    f"The study {participation.name} waits, because the data set {participation.dataset} has changed "
                    f"since the site consented; restore it, or accept the new data with: "
                    f"flobc study approve {participation.name}"
                )

        for study in board.studies.values():
            if study.proposed.record.site == self._state.key and (undecided := study.list_undecided()):
                name = study.proposed.proposal.name
                yield (
                    f"The study {name} does not start, because its first model does not serve {', '.join(undecided)}; "
                    f"see what to do with: flobc study show {name}"
                )

        for unanswered_study in list_unanswered(self._state, board, now_s):
            if has_used_quota(self._state, unanswered_study, now_s):
                yield (
                    f"{unanswered_study.proposal.name} needs a steward, because {unanswered_study.proposer} has used "
                    "its week's quota."
                )

    def _export_overview(self, overview: Overview) -> None:
        """Write the overview's file and update the metrics, if the overview has changed."""
        if overview == self._overview:
            return
        self._write_overview(overview)
        self._meter.set("flobc_ready", overview.has_board and self._links.board.problem is None)
        set_metrics(self._meter, overview)

    def _write_overview(self, overview: Overview) -> None:
        write_atomically(self._directory.public / OVERVIEW, [overview.model_dump_json(indent=1).encode()], fsync=False)
        self._overview = overview

    def _log_news(self) -> None:
        """Log each problem, and each change of a study, once."""
        levels_by_message = dict.fromkeys(self._problems, logging.WARNING)
        if self._overview is not None:
            levels_by_message.update(_list_news(self._overview))

        for message in levels_by_message.keys() - self._logged_messages:
            logger.log(levels_by_message[message], "%s", message)
        self._logged_messages = set(levels_by_message)


def _list_first_vectors(board: Board) -> Iterator[bytes]:
    """Yield the digests of the first vectors of all studies that may still need them."""
    for study in board.studies.values():
        if study.is_open or study.is_running:
            yield from study.proposed.proposal.genesis.first_vectors


def _list_misconduct(state: SiteState, board: Board) -> Iterator[str]:
    """Yield a sentence for each member whose records the board drops, and for each running study with two Starts."""
    for key in filter(board.is_muted, board.refusals):
        yield (
            f"The board has too many invalid records that {board.get_name(key)} has signed, so it drops that member's "
            "proposals, starts and reports. Another client may have copied old ones; to end this, renew any card or "
            f"remove the member with: flobc federation change --remove {board.get_name(key)}"
        )

    for participation in state.participations:
        study = board.studies.get(participation.study)
        if participation.end or participation.proof is None or study is None or study.started is None:
            continue
        if study.started.start.digest != participation.proof.start.digest:
            yield (
                f"{study.proposed.proposer} has started the study {participation.name} twice, and the board shows the "
                f"other start; leave it with: flobc study decline {participation.name}"
            )


def _list_news(overview: Overview) -> Iterator[tuple[str, int]]:
    """Yield all that the log says about an overview: each message with its level."""
    for problem in overview.problems:
        yield problem, logging.WARNING

    if overview.has_board:
        yield f"{overview.name} has read the board of {overview.federation.newest.name}", logging.INFO
    for defect in overview.ignored:
        yield f"the board has {defect} records, which are ignored", logging.WARNING
    for name in overview.ignored_by:
        yield f"the board ignores records that {name} has signed", logging.WARNING
    for name, member in overview.members.items():
        if member.is_flooding:
            yield f"heartbeats that {name} has signed flood their topic", logging.WARNING
    for name in overview.list_offline(overview.members):
        yield f"the member {name} is offline", logging.WARNING

    for unreadable_study in overview.other_versions:
        yield f"the site takes no part in the study {unreadable_study.name}, because {unreadable_study}", logging.INFO
    for view in overview.studies:
        own_answer = view.sites.get(overview.name)
        own_answer_text = f"; here {own_answer}" if own_answer else ""
        yield f"the study {view.name} of {view.proposer}: {view.stage}{own_answer_text}", logging.INFO

        findings = [finding.sentence for finding in view.check.findings] if view.check else []
        node_problems = view.progress.problems if view.progress else ()
        for problem in (*findings, *view.ignored, *node_problems):
            yield f"the study {view.name}: {problem}", logging.WARNING


def _remove_standing_consent(policy: SitePolicy, names: Iterable[str]) -> SitePolicy:
    """Return the policy without standing consent for these data sets."""
    datasets = {name: policy.datasets[name].model_copy(update={"approve": ()}) for name in names}
    return policy.model_copy(update={"datasets": policy.datasets | datasets})


@contextmanager
def exiting_on_error() -> Iterator[None]:
    """Context manager: end the program with one sentence and the error's exit code."""
    try:
        yield
    except (FlobcError, OSError) as error:
        print(f"flobc-site: {error}", file=sys.stderr, flush=True)
        raise SystemExit(EXIT_USAGE if isinstance(error, OSError) else get_exit_code(error)) from None


def _read_pending_decisions(inbox: Inbox) -> Iterator[bytes]:
    """Yield the steward's encoded requests that wait in the inbox."""
    with suppress(FlobcError, OSError):  # ``SiteService.step`` reports an unreadable inbox later
        yield from inbox.read_all("decisions").values()


def _describe_pause(dataset: str, member: str, study: str) -> str:
    """Return why standing consent is paused for a member. An empty ``member`` stands for all members."""
    if not member:
        return (
            f"The study {study} did not fit the data set {dataset}, or the site has lost its record. The data set now "
            "has no standing consent until a steward approves a study."
        )
    return (
        f"The study {study} did not fit the data set {dataset}, or held a slot too long without a result. So {member} "
        "has no standing consent until a steward approves a study of this member."
    )
