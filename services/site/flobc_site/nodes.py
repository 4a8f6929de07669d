"""Starts and stops the nodes of a site's studies as its state requires, and notices when a study has ended.

Theory of operation: each step compares the stored state with what the runner has started. A running study without
processes is started. An ended study is stopped, unless its validator still serves slower sites; once it has stopped,
its privacy is settled and its folder is removed. A supervisor reports through files. If they show that a study has
ended, the site stores this first, and stops the study only in a later step.
"""

import errno
import logging
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field

from flobc.errors import FlobcError
from flobc.learning.user_code.task_names import is_script
from flobc.ports.sites import Assignment, Runner
from flobc.protocol.versions import is_current_protocol
from flobc.runtime.credentials import KafkaAccess
from flobc.studies.rules.board import Board
from flobc.studies.rules.consent import describe_departures, finish, record_crash, settle
from flobc.studies.rules.disclosure import build_report, meets_threshold
from flobc.studies.rules.policy import SitePolicy
from flobc.studies.rules.recomputing import get_updates_path
from flobc.studies.rules.site_state import Participation, SiteState, list_serving
from flobc.studies.site.directory import RESULTS, SiteDirectory, SiteSecrets
from flobc.studies.site.job_folder import write_job_input
from flobc.studies.site.study_folder import Progress, StudyFolder
from flobc.study_proof.proof import StartedStudy, read_proof
from flobc.study_proof.records import Consent, Status
from flobc_site.jobs import JOB_PREFIX, plan_job

MAX_STARTS = 4
"""A study fails here after this many starts without a new block. One more may be lost to a port that was just taken."""
RESTART_S = 3
DATA_RECHECK_S = 60
"""This often, a study whose data has changed checks whether it is restored. Each check reads all of the data."""
DEPARTURE_GRACE_S = 30
"""After too many sites have left, the ledger has this long to get blocks that were certified before."""
MAX_SILENCE_S = 14 * 24 * 3600
"""A study without a new block gives up its slot after this time, which is twice the longest timeout of a round."""

logger = logging.getLogger(__name__)


@dataclass
class _Run:
    """What this process has seen of a study. Times are in seconds since 1970."""

    study: StartedStudy
    consent: Consent
    folder: StudyFolder
    advanced_s: int
    progress: Progress = field(default_factory=Progress)
    height: int = 0
    starts: int = 0
    started_s: int = 0
    departed_s: int | None = None
    failure: str | None = None
    missed_data: str | None = None
    """The digest of the data set that the supervisor has looked for in vain."""

    def read_progress(self, now_s: int) -> None:
        """Read the supervisor's report. A new block clears the count of starts and the last failure."""
        self.progress = self.folder.read_progress()
        self.failure = self.progress.failure or self.failure

        # A changed data set does not count as a crash, because the study continues once the steward has decided.
        if self.progress.has_other_data:
            self.missed_data = self.folder.read_plan().data
            self.starts = 0
        elif self.progress.height is not None:
            self.missed_data = None

        height = self.progress.height or 0
        if height > self.height:
            self.height = height
            self.advanced_s = now_s
            self.starts = 0
            self.failure = None


class StudyNodes:
    """Compares the studies that must run with those that do.

    Args:
        directory: The site's files, with a folder for each running study.
        keys: The site's keys, from which those of the nodes are derived.
        kafka: How the site reaches Kafka. The nodes get the same access.
        runner: Runs each study's supervisor in a sandbox or a pod.
        store: Makes a new state durable, and raises OSError if it cannot.

    Attributes:
        problems: Sentences about the studies that do not run as they must, from the last call of ``step``.
    """

    def __init__(
        self,
        directory: SiteDirectory,
        keys: SiteSecrets,
        kafka: KafkaAccess,
        runner: Runner,
        store: Callable[[SiteState], None],
    ) -> None:
        self._directory = directory
        self._keys = keys
        self._kafka = kafka
        self._runner = runner
        self._store = store
        self._runs: dict[str, _Run] = {}
        self.problems: list[str] = []

    def create_folders(self, before: SiteState, after: SiteState) -> None:
        """Create the folders of the studies that start with the state ``after``. Call this before it is stored."""
        started = {item.study for item in before.participations if item.proof}
        for item in after.participations:
            if item.proof and item.has_chain and item.study not in started:
                StudyFolder(self._directory.studies / item.name).create()

    def get_progress(self, name: str, study: bytes) -> Progress | None:
        """Return what is known about the nodes of a study that has run in this process, or None."""
        run = self._runs.get(name)
        if run is None or run.study.proposed.id != study:
            return None
        return run.progress.model_copy(update={"failure": run.failure})

    def is_settled(self, item: Participation) -> bool:
        """Return whether a training's nodes have stopped for good, so that its account of updates is final."""
        has_ended = item.proof is not None and item.has_chain and item.end is not None
        return has_ended and bool(item.finished_s or not (self._directory.studies / item.name).exists())

    def has_other_data(self, item: Participation) -> bool:
        """Return whether a running study is stopped here, because its data set has changed."""
        run = self._runs.get(item.name)
        return run is not None and run.study.proposed.id == item.study and run.missed_data == item.data

    def step(self, state: SiteState, policy: SitePolicy, board: Board | None, now_s: int) -> None:
        """Start and stop nodes, and store what has become of each study.

        Args:
            state: What the site has stored.
            policy: The site's present policy, with the paths of its data sets.
            board: The board, or None until the site has read it to its end.
            now_s: The site's clock, in seconds since 1970.

        Raises:
            FlobcError: If the runner fails. An error of a single study only becomes one of the ``problems``.
        """
        started_studies = self._list_started_studies()
        self.problems = [
            f"The study {name} does not run: {stuck_reason}"
            for name, stuck_reason in started_studies.items()
            if stuck_reason
        ]
        serving_studies = [] if board is None else list_serving(state, board, now_s)

        trainings = {
            participation.name: participation
            for participation in state.participations
            if participation.proof is not None and participation.has_chain
        }
        for name in started_studies.keys() - trainings.keys():
            self._runner.stop(name)

        for name, participation in trainings.items():
            is_started = name in started_studies
            is_cleaned_up = participation.end and not is_started and not (self._directory.studies / name).exists()
            if is_cleaned_up:
                continue
            if not is_current_protocol(participation.protocol):
                self._remove_old_version_study(participation, is_started=is_started)
                continue

            run = self._get_or_create_run(participation, now_s)
            busy_slots = {self._runs[other].consent.slot for other in started_studies if other in self._runs}
            can_start = not is_started and run.consent.slot not in busy_slots
            # Without the board, the site cannot tell whether slower sites still need its validator.
            may_be_needed = participation in serving_studies or (participation.finished_s and board is None)

            with self._noting_errors(name):
                if is_started:
                    self._renew_credentials(name, run)

                if participation.end is None:
                    # The study is running: store its end if it has ended, or else make sure that its nodes run.
                    previous_state = state
                    state = self._apply_progress(state, participation, run, policy, board, now_s, is_started=is_started)
                    if state != previous_state:
                        self._store(state)
                    elif can_start:
                        self._start(state, participation, run, policy, now_s)
                elif participation in serving_studies and can_start:
                    # The study has finished here, but slower sites still need this site's validator.
                    self._start(state, participation, run, policy, now_s)
                elif is_started and not may_be_needed:
                    self._runner.stop(name)
                elif not may_be_needed:
                    # The study has ended and stopped. Store how many updates its trainer has published, for the
                    # privacy account, and only then remove the folder that holds this count.
                    state = settle(state, participation.end, self._count_published(run))
                    self._store(state)
                    run.folder.remove(self._directory.logs / name)
                    run.progress = Progress(height=run.progress.height, site_table=run.progress.site_table)

    def _list_started_studies(self) -> dict[str, str | None]:
        """Return the names of the studies that the runner has started, each with why it is stuck, or None."""
        started = self._runner.list_started()
        return {name: stuck_reason for name, stuck_reason in started.items() if not name.startswith(JOB_PREFIX)}

    @contextmanager
    def _noting_errors(self, name: str) -> Iterator[None]:
        """Context manager: an error of one study becomes a problem, and does not hold up the others."""
        try:
            yield
        except (FlobcError, OSError) as error:
            self.problems.append(f"The study {name} does not run: {error}")

    def _renew_credentials(self, name: str, run: _Run) -> None:
        try:
            run.folder.renew_kafka_files(self._kafka)
        except OSError as error:  # this must not keep the site from stopping the study
            self.problems.append(f"The study {name} keeps its old credentials for Kafka: {error}")

    def stop_all(self) -> bool:
        """Ask all studies to stop, and return whether they have."""
        started = self._runner.list_started()
        for name in started:
            self._runner.stop(name)
        return not started

    def _remove_old_version_study(self, item: Participation, *, is_started: bool) -> None:
        """Stop a study of an earlier protocol version, and delete its keys once it has ended (STUDY-16)."""
        if is_started:
            self._runner.stop(item.name)
        elif item.end:
            StudyFolder(self._directory.studies / item.name).remove(self._directory.logs / item.name)

    def _get_or_create_run(self, item: Participation, now_s: int) -> _Run:
        if item.name not in self._runs:
            assert item.proof is not None
            assert item.consent is not None
            folder = StudyFolder(self._directory.studies / item.name)
            self._runs[item.name] = _Run(read_proof(item.proof), item.consent, folder, now_s)
        return self._runs[item.name]

    def _apply_progress(
        self,
        state: SiteState,
        participation: Participation,
        run: _Run,
        policy: SitePolicy,
        board: Board | None,
        now_s: int,
        *,
        is_started: bool,
    ) -> SiteState:
        """Read a running study's progress, and return the state in which it has finished or failed, if it has.

        The reason for a failure is published, so it never quotes a message of the nodes.
        """
        run.read_progress(now_s)
        if run.folder.has_result():
            return self._finish(state, participation, run, policy, now_s)

        if not is_started and run.starts >= MAX_STARTS:
            logger.error("the nodes of the study %s keep failing. %s", participation.name, run.failure or "")
            return record_crash(state, participation.study)

        failure_reason = next(self._list_failures(run, policy, board, now_s), None)
        return (
            state
            if failure_reason is None
            else settle(state, Status(participation.study, "failed", failure_reason), published=None)
        )

    def _finish(
        self, state: SiteState, participation: Participation, run: _Run, policy: SitePolicy, now_s: int
    ) -> SiteState:
        """Verify and keep the supervisor's model, and return the state with the site's report.

        If the model does not verify, the study has failed in the returned state.
        """
        proposed = run.study.proposed
        try:
            model_digest = run.folder.take_result(run.study, self._directory.public / RESULTS / participation.name)
        except FlobcError as error:
            is_disk_full = getattr(error.__cause__, "errno", None) in (errno.ENOSPC, errno.EDQUOT)
            if is_disk_full:  # the next step tries again
                raise
            run.failure = str(error)
            return settle(state, Status(proposed.id, "failed", "its model does not verify"), published=None)

        may_end_early = is_script(run.study.genesis.task)
        height = run.height if may_end_early else proposed.proposal.rounds
        run.progress = run.progress.model_copy(update={"height": height, "problems": ()})

        measurement = run.folder.read_measurement()
        run.failure = f"The site's report has no statistics: {measurement.failure}" if measurement.failure else None
        dataset = policy.datasets.get(participation.dataset)
        if dataset and measurement.figures and not meets_threshold(measurement.figures, dataset):
            run.failure = "The site's report has no statistics, because min_patients was raised during the study."

        must_keep_updates = proposed.proposal.keep_updates and self._keys.name in run.study.validator_addresses
        updates_path = self._directory.root / get_updates_path(proposed.proposal)
        if must_keep_updates and not run.folder.take_updates(updates_path):
            run.failure = f"{run.failure or ''} The site could not keep the updates; see the study's logs.".strip()

        report = build_report(
            proposed,
            dataset,
            model_digest,
            measurement,
            participation.exposure,
            is_exact=participation.is_exact,
            withheld=participation.cohort.withheld,
        )
        return finish(state, report, self._count_published(run), now_s)

    def _list_failures(self, run: _Run, policy: SitePolicy, board: Board | None, now_s: int) -> Iterator[str]:
        """Yield each reason why a running study cannot continue at this site, as a clause that may be published."""
        if run.progress.has_invalid_chain:
            yield "its chain does not verify"
        if not run.folder.work.is_dir():
            yield "the site has lost the study's files"
        if self._find_dataset_paths(run, policy) is None:
            yield f"the site no longer offers the data set {run.study.proposed.proposal.dataset}"
        if now_s > run.advanced_s + MAX_SILENCE_S:
            yield f"there was no new block for {MAX_SILENCE_S // 86400} days"

        departures = None if board is None else describe_departures(run.study, board)
        if departures and run.height < run.study.proposed.proposal.rounds:
            run.departed_s = run.departed_s or now_s
            if now_s >= max(run.departed_s, run.advanced_s) + DEPARTURE_GRACE_S:
                yield departures

    def _count_published(self, run: _Run) -> int | None:
        return run.folder.count_published(run.study, run.consent.trainer)

    def _find_dataset_paths(self, run: _Run, policy: SitePolicy) -> dict[str, str] | None:
        """Return the paths for ``Assignment.datasets``, or None if the policy no longer lets the study use them."""
        name = run.study.proposed.proposal.dataset
        dataset = policy.datasets.get(name)
        # A data set with a privacy budget must not be used by a study without noise.
        if dataset is None or (dataset.epsilon is not None and not run.study.genesis.params.privacy.noise):
            return None

        paths = {f"train/{name}": dataset.path}
        # Even without a validator, separate validation data is needed, because the data set's digest covers it.
        if run.consent.validator is None and dataset.validation is None:
            return paths
        return None if dataset.validation_path is None else paths | {f"validation/{name}": dataset.validation_path}

    def _start(self, state: SiteState, participation: Participation, run: _Run, policy: SitePolicy, now_s: int) -> None:
        """Write a study's input and start its supervisor, unless it was started too recently or too often."""
        proposed = run.study.proposed
        dataset_paths = self._find_dataset_paths(run, policy)
        pause_s = DATA_RECHECK_S if self.has_other_data(participation) else RESTART_S
        if dataset_paths is None or now_s < run.started_s + pause_s or run.starts >= MAX_STARTS:
            return
        for path in dataset_paths.values():
            if path_problem := self._runner.describe_missing(path):
                raise FlobcError(f"{path_problem}.")
        if run.starts:
            logger.warning("starting the study %s again. %s", proposed.proposal.name, run.failure or "")

        run.folder.write_input(
            run.study, state.federation, self._keys, self._kafka, policy.environment, participation.data
        )
        plan = plan_job(policy, state, proposed, participation.exposure)
        plan = plan.model_copy(update={"accepts_other_model": participation.accepts_other_model})
        write_job_input(run.folder.input, proposed.proposal, plan, self._directory.list_models())

        address = run.study.validator_addresses.get(proposed.version.get_card(state.key).name)
        port = None if address is None else int(address.rpartition(":")[2])
        has_code = bool(run.study.genesis.code)
        self._runner.start(
            Assignment(
                participation.name,
                run.folder.root,
                slot=run.consent.slot,
                port=port,
                datasets=dataset_paths,
                has_code=has_code,
            )
        )
        run.starts += 1
        run.started_s = now_s
