"""Runs the jobs that check studies on a site's data, and remembers what they have found.

Nothing here is stored. A site that is killed checks again, and its state says what for.
"""

import shutil
from collections.abc import Mapping
from dataclasses import dataclass

from flobc.errors import FlobcError
from flobc.ports.sites import Assignment, Runner
from flobc.studies.rules.board import Board
from flobc.studies.rules.checks import Check, build_failure
from flobc.studies.rules.consent import list_to_check
from flobc.studies.rules.differencing import CohortSummary
from flobc.studies.rules.disclosure import Exposure, judge_check
from flobc.studies.rules.policy import DatasetPolicy, SitePolicy
from flobc.studies.rules.site_state import Site, SiteState, find_exposure
from flobc.studies.site.directory import SiteDirectory
from flobc.studies.site.job_folder import JobFolder, JobPlan
from flobc.study_proof.proposals import ProposedStudy

JOB_PREFIX = "0-check-"
"""The beginning of a job's name. No study's name begins with a digit."""
MAX_CHECK_AGE_S = 600
"""A site acts only on a check that is younger, because data changes. A steward's review takes about as long."""
MAX_ATTEMPTS = 2
"""A job may be killed once without a fault of the study, as when its machine is drained."""
JOB_TIMEOUT_S = 12 * 3600
"""A job that measures a large model on a processor may take a night. After that, it makes room for others."""


@dataclass
class _Job:
    """The check of one study. ``since_s`` is the time of its newest start, or of its end."""

    study: ProposedStudy
    plan: JobPlan
    assignment: Assignment
    attempts: int = 0
    since_s: int = 0
    result: Check | None = None
    _judged: Check | None = None
    _judged_cache_key: object = None

    def judge(
        self, result: Check, dataset: DatasetPolicy, earlier: Mapping[str, CohortSummary], *, has_ended: bool
    ) -> Check:
        """Return the result of ``judge_check``, which can take seconds and is therefore cached.

        The cache is renewed only if an input has changed and the study has not ended.
        """
        cache_key = (result, dataset, earlier)
        if self._judged is None or (not has_ended and self._judged_cache_key != cache_key):
            self._judged = judge_check(result, dataset, earlier, trains=self.plan.trains)
            self._judged_cache_key = cache_key
        return self._judged


def plan_job(policy: SitePolicy, state: SiteState, study: ProposedStudy, exposure: Exposure) -> JobPlan:
    """Return what the site tells a study's job or supervisor."""
    dataset = policy.datasets[study.proposal.dataset]
    trains = study.version.get_card(state.key).name in study.proposal.trainers
    return JobPlan(
        trains=trains,
        is_external=exposure.is_external,
        min_patients=dataset.min_patients,
        has_validation=dataset.validation is not None,
        environment=policy.environment,
        variables={"trainer": policy.trainer.list_variables(), "validator": policy.validator.list_variables()},
    )


def _list_other_cohorts(state: SiteState, study: ProposedStudy) -> dict[str, CohortSummary]:
    """Return by name the cohorts of the other studies that have published statistics of this data set, or still may."""
    cohorts = {}
    for participation in state.participations:
        is_other_study_of_dataset = participation.dataset == study.proposal.dataset and participation.study != study.id
        if (
            is_other_study_of_dataset
            and participation.is_exact
            and participation.cohort.patients
            and (participation.report or not participation.end)
        ):
            cohorts[participation.name] = participation.cohort
    return cohorts


class StudyJobs:
    """Compares the checks that a site needs with those that it has.

    Attributes:
        problems: Sentences about the jobs that do not run, from the last call of ``step``.
    """

    def __init__(self, directory: SiteDirectory, runner: Runner) -> None:
        self._directory = directory
        self._runner = runner
        self._jobs: dict[bytes, _Job] = {}
        self.problems: list[str] = []

    def list_checks(self, policy: SitePolicy, state: SiteState) -> Mapping[bytes, Check]:
        """Return the finished checks by study, with the findings about their numbers of patients."""
        checks = {}
        for study_id, job in self._jobs.items():
            dataset = policy.datasets.get(job.study.proposal.dataset)
            if job.result is None or dataset is None or job.plan.min_patients != dataset.min_patients:
                continue

            participation = state.find(study_id)
            other_cohorts = _list_other_cohorts(state, job.study)
            checks[study_id] = job.judge(
                job.result, dataset, other_cohorts, has_ended=bool(participation and participation.end)
            )
        return checks

    def is_checking(self, study: bytes) -> bool:
        """Return whether a study's check runs, or waits for others to end."""
        return study in self._jobs and self._jobs[study].result is None

    def forget(self, study: bytes, before_s: float = float("inf")) -> None:
        """Let a study be checked again, if its check has ended before this time."""
        job = self._jobs.get(study)
        if job is not None and job.result is not None and job.since_s < before_s:
            del self._jobs[study]

    def step(self, site: Site, state: SiteState, board: Board, now_s: int) -> None:
        """Start the checks that the site needs, collect their results, and stop and delete all other jobs.

        Raises:
            FlobcError: If the runner fails.
        """
        started_jobs = {
            name: stuck_reason
            for name, stuck_reason in self._runner.list_started().items()
            if name.startswith(JOB_PREFIX)
        }
        self.problems = [
            f"A check does not run: {stuck_reason}" for stuck_reason in started_jobs.values() if stuck_reason
        ]

        studies_to_check = [
            study for study in list_to_check(site, state, board, now_s) if self._can_read(site.policy, study)
        ]
        wanted_jobs = {
            study.id: self._get_or_create_job(site.policy, state, board, study) for study in studies_to_check
        }
        # A finished check stays, so that a steward can still read why the site has declined.
        self._jobs = {digest: job for digest, job in self._jobs.items() if job.result is not None} | wanted_jobs

        for job in wanted_jobs.values():
            try:
                self._advance(job, started_jobs, site.policy.slots, now_s)
            except (FlobcError, OSError) as error:
                self.problems.append(f"The check of {job.study.proposal.name} does not run: {error}")

        running_names = {job.assignment.name for job in wanted_jobs.values() if job.attempts and job.result is None}
        for name in started_jobs.keys() - running_names:
            self._runner.stop(name)
        for path in self._directory.jobs.glob("*"):
            if path.name not in started_jobs:
                self._remove_log(path.name)
                JobFolder(path).remove()

    def _remove_log(self, name: str) -> None:
        """Remove the log of an ended job, unless its check has failed."""
        if not any(job.assignment.name == name and job.result and job.result.error for job in self._jobs.values()):
            shutil.rmtree(self._directory.logs / name, ignore_errors=True)  # on Kubernetes there is none

    def _can_read(self, policy: SitePolicy, study: ProposedStudy) -> bool:
        dataset = policy.datasets.get(study.proposal.dataset)
        if dataset is None:
            return False
        return not any(self._runner.describe_missing(path) for path in (dataset.path, dataset.validation) if path)

    def _get_or_create_job(self, policy: SitePolicy, state: SiteState, board: Board, study: ProposedStudy) -> _Job:
        """Return a study's existing job, or a new job if there is none or the policy has changed its plan or data."""
        plan = plan_job(policy, state, study, find_exposure(state, board, study))

        dataset_name = study.proposal.dataset
        dataset_paths = {f"train/{dataset_name}": policy.datasets[dataset_name].path}
        if plan.has_validation:
            dataset_paths[f"validation/{dataset_name}"] = str(policy.datasets[dataset_name].validation)
        job_name = f"{JOB_PREFIX}{study.id.hex()[:24]}"  # as long as the longest name of a study
        folder = self._directory.jobs / job_name
        has_code = bool(study.proposal.files)
        assignment = Assignment(
            job_name, folder, slot=0, port=None, datasets=dataset_paths, has_code=has_code, is_job=True
        )

        existing_job = self._jobs.get(study.id)
        if existing_job is not None and existing_job.plan == plan and existing_job.assignment == assignment:
            return existing_job
        return _Job(study, plan, assignment)

    def _advance(self, job: _Job, started: dict[str, str | None], slots: int, now_s: int) -> None:
        """Collect a job's result if it has one, or else start the job if a slot is free.

        Args:
            job: The job, which is updated in place.
            started: The names of the started jobs, each with the reason why it is stuck, or None. A job that this
                method starts is added.
            slots: The largest number of jobs that may run at once.
            now_s: The site's clock, in seconds since 1970.
        """
        if job.result is not None:
            return

        name = job.assignment.name
        folder = JobFolder(job.assignment.folder)
        if started.get(name):  # such as a pod that waits for the GPU of a running study; the check has not begun
            job.since_s = now_s
        if job.attempts:
            job.result = folder.read_check() or self._find_failure(job, now_s, is_started=name in started)

        if job.result is not None:
            job.since_s = now_s
        elif name not in started and len(started) < slots:
            folder.create(job.study.proposal, job.plan, self._directory.list_models())
            self._runner.start(job.assignment)
            started[name] = None
            job.attempts += 1
            job.since_s = now_s

    def _find_failure(self, job: _Job, now_s: int, *, is_started: bool) -> Check | None:
        """Return a failed check if a job has run too long or has ended too often without a result, or else None."""
        log = f"see the log of {job.assignment.name}"
        if is_started and now_s > job.since_s + JOB_TIMEOUT_S:
            return build_failure(f"The check took more than {JOB_TIMEOUT_S // 3600} hours; {log}.")
        if not is_started and job.attempts >= MAX_ATTEMPTS:
            return build_failure(f"The check keeps ending without a result, perhaps for lack of memory; {log}.")
        return None
