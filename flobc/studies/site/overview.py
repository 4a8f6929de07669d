"""The file in which a site tells its commands, and ``flobc doctor``, what it knows. It holds no secret."""

from collections import Counter
from collections.abc import Container, Iterable, Mapping
from math import isfinite
from typing import Literal

from pydantic import BaseModel, ConfigDict, Field

from flobc.analysis.site_table import SiteTable
from flobc.learning.data.disclosure import FEWEST_PERSONS
from flobc.learning.learners.site_fit import Fit
from flobc.ports.sites import Queue
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.versions import PROTOCOL_VERSION, is_current_protocol
from flobc.studies.results.figures import SiteFigures, parse_figures
from flobc.studies.rules.board import Board, BoardStudy
from flobc.studies.rules.checks import Finding, SiteMeasurement
from flobc.studies.rules.consent import Wait
from flobc.studies.rules.differencing import describe_cohort
from flobc.studies.rules.disclosure import Exposure, build_report
from flobc.studies.rules.first_fits import asks_for_fit, release_fit
from flobc.studies.rules.presence import MemberPresence
from flobc.studies.rules.privacy_account import compute_spent, compute_spent_with, find_conflicts
from flobc.studies.rules.reports import Outcome
from flobc.studies.rules.site_state import Participation, Site, SiteState, list_trainings
from flobc.studies.rules.standing_consent import list_pauses
from flobc.studies.site.study_folder import Progress
from flobc.study_proof.federation import FederationFile, FederationVersion
from flobc.study_proof.proof import read_proof
from flobc.study_proof.proposals import ProposedStudy
from flobc.study_proof.records import Kind, OtherVersion
from flobc.version import __version__

OVERVIEW = "overview.json"
PROPOSALS = "proposals"
"""The folder with each proposal's signed record, by its digest."""
OUTCOMES = "outcomes"
"""The folder with each started study's ``OutcomeProof``, by its digest."""
_STALE_S = 120
"""A running site writes its overview much more often, but may take this long to verify a large model."""

Stage = Literal["proposed", "cancelled", "running", "finished", "stopped", "failed"]


class _Model(BaseModel):
    model_config = ConfigDict(frozen=True, ser_json_bytes="hex", val_json_bytes="hex")


class Answer(_Model):
    """What a site has said about a study: ``waiting``, ``consented``, ``left out``, or the state of its Status."""

    state: str
    reason: str = ""

    def __str__(self) -> str:
        return f"{self.state}: {self.reason}" if self.reason else self.state


_NOT_INVITED = Answer(state="not invited")
_COMMITTED_STATES = ("consented", "running", "finished")


class CheckView(_Model):
    """A check's findings, and the number of ``patients`` in the study, which is 0 if an error came first.

    While the study waits, ``figures`` has those that would leave the site, as far as they are known before it, and
    ``fit`` has the percentage that would leave with its consent.
    """

    findings: tuple[Finding, ...]
    patients: int
    trained: int
    figures: SiteFigures | None = None
    fit: int | None = None

    @property
    def error(self) -> Finding | None:
        """The first finding that rules out consent."""
        return next((item for item in self.findings if item.level == "error"), None)


class StudyView(_Model):
    """A study as this site sees it.

    Attributes:
        reason: Why the study was cancelled or stopped.
        sites: The answer of each invited site. That of this site is from its own state.
        epsilon_after: The data set's epsilon if this site consented, or None without noise or after its answer.
        is_reviewed: Whether a steward of this site has approved the study's code.
        progress: What the study's supervisor reports, or why it failed.
        files: The paths of the results, below the study's folder in ``RESULTS``.
        site_table: The table of sites, from the verified result or else from the supervisor.
        waits_for: What this site's answer waits for. A running study waits too, if its data set has changed.
        wait_reason: Why it waits for that, as a clause. It may depend on the data, so it stays at the site.
        sent: Once a training has ended here, a clause that says how many updates have left the site.
        is_checking: Whether the site is about to try the study on its data, or does so now.
        check: What the site has found then. It may quote the data.
        trainers: The sites that train, or before the start those that may.
        model: The digest of the model that most sites report.
        reported: The sites whose reports this site has.
        awaited: The sites that may still report.
        ignored: Sentences about the reports that have no effect.
        protocol: Its protocol version.
        conflicts: Until this site answers, a clause for each study with which this one can reveal masked updates.
        publishes_fit: Until this site answers, whether its consent would say how well the first model fits its data.
        fits: What the sites with a consent have said about that.
        undecided: The sites that it does not serve, about which the proposer must decide.
    """

    digest: bytes
    name: str
    proposer: str
    dataset: str
    rounds: int
    stage: Stage
    reason: str = ""
    sites: dict[str, Answer]
    chain: bytes | None = None
    validators: tuple[str, ...] = ()
    epsilon_after: float | None = None
    is_reviewed: bool = False
    progress: Progress | None = None
    files: tuple[str, ...] = ()
    site_table: SiteTable | None = None
    kind: Kind = "training"
    series: str = ""
    waits_for: Wait | None = None
    wait_reason: str = ""
    sent: str = ""
    is_checking: bool = False
    check: CheckView | None = None
    trainers: tuple[str, ...] = ()
    model: bytes | None = None
    reported: tuple[str, ...] = ()
    awaited: tuple[str, ...] = ()
    ignored: tuple[str, ...] = ()
    protocol: int = PROTOCOL_VERSION
    conflicts: tuple[str, ...] = ()
    publishes_fit: bool = False
    fits: dict[str, Fit] = Field(default_factory=dict)
    undecided: tuple[str, ...] = ()

    @property
    def has_changed_data(self) -> bool:
        """Whether the study has started, and waits until a steward accepts or restores its data set."""
        return self.waits_for == "steward" and self.stage != "proposed"

    def describe_stage(self) -> str:
        """Return the stage in a few words, with the round if this site knows it."""
        if self.stage == "running" and self.progress is not None and self.progress.height is not None:
            return f"running, {self.progress.height} of {self.rounds} rounds done"
        if self.undecided:
            return f"proposed, until {self.proposer} decides about {', '.join(self.undecided)}"
        return self.stage


class DatasetView(_Model):
    """A data set with its ``budget``. ``spent`` includes what is reserved, and is None after any use without noise.

    ``masked_sums`` has the sites of each study with secure aggregation in which it trains or has trained.
    """

    path: str
    budget: float | None
    delta: float
    spent: float | None
    has_standing_consent: bool
    min_patients: int = FEWEST_PERSONS
    masked_sums: dict[str, tuple[str, ...]] = Field(default_factory=dict)

    def describe_masked_sums(self) -> str:
        """Return the studies with secure aggregation and their sites, or an empty text."""
        return "; ".join(f"{study} ({', '.join(sites)})" for study, sites in self.masked_sums.items())


class PendingChange(_Model):
    """A next version of the federation, and the members that approve it."""

    version: FederationVersion
    approvers: tuple[str, ...]


class Overview(_Model):
    """What a site knows.

    Attributes:
        release: The site's FLoBC release. Commands of another release may be unable to read the rest.
        time_s: When the site wrote this, in seconds since 1970, or 0 after it has stopped.
        has_board: Whether the site has read the board to its end.
        members: Who is online, by name.
        obstacle: Why the site can consent to nothing at present.
        other_versions: The studies of other protocol versions that ``studies`` lacks.
        ignored: How many records of the board had each defect.
        ignored_by: How many different ones of them each member has signed in this version, as far as they are counted.
        answers: For each queue's newest requests by name, why each was refused, or an empty text.
        problems: Sentences about all that the site's operator must fix.
    """

    release: str = __version__
    name: str
    key: bytes
    time_s: int
    federation: FederationFile
    has_board: bool
    members: dict[str, MemberPresence] = Field(default_factory=dict)
    slots: int
    obstacle: str | None
    datasets: dict[str, DatasetView]
    studies: tuple[StudyView, ...]
    other_versions: tuple[OtherVersion, ...] = ()
    changes: tuple[PendingChange, ...]
    ignored: dict[str, int]
    ignored_by: dict[str, int] = Field(default_factory=dict)
    answers: dict[Queue, dict[str, str]]
    problems: tuple[str, ...]

    def is_running(self, now_s: int) -> bool:
        """Return whether the site has written this recently, and has not stopped since."""
        return now_s < self.time_s + _STALE_S

    def get_presence(self, name: str) -> MemberPresence:
        """Return whether a site is online, as far as this one knows."""
        return self.members.get(name, MemberPresence())

    def list_offline(self, names: Iterable[str]) -> list[str]:
        """Return those of these sites that are offline. A former member counts too, as it has no heartbeats."""
        members = {card.name for card in self.federation.newest.cards} | {self.name}
        return [name for name in names if name not in members or self.get_presence(name).state == "offline"]

    def describe_answer(self, study: StudyView, name: str) -> str:
        """Return an invited site's answer, and whether it is online if the study still needs it."""
        answer = study.sites[name]
        is_needed = study.stage == "proposed" or name in study.awaited
        if name == self.name or not is_needed:
            return str(answer)

        presence = self.get_presence(name)
        if presence.state == "unknown":
            return f"{answer} (not known to be online)"
        if presence.state == "online" and presence.protocol not in (None, study.protocol):
            return f"{answer} (it runs {presence.describe_release()}, but the study needs version {study.protocol})"
        return f"{answer} ({presence})"

    def describe_offline(self, study: StudyView) -> str:
        """Return a sentence about the offline sites that a study waits for, with the remedy, or an empty text."""

        def advise(verb: str) -> str:  # only the proposer's site takes this command
            return f" with: flobc study {verb} {study.name}" if study.proposer == self.name else "."

        if study.stage == "proposed":
            if self.list_offline([study.proposer]):
                return f"{study.name} cannot start while its proposer {study.proposer} is offline."
            offline_sites = self.list_offline(name for name, answer in study.sites.items() if answer.state == "waiting")
            remedy = f"Once enough sites consent, {study.proposer} can start it{advise('start')}"
        else:
            offline_sites = self.list_offline(study.awaited if study.stage != "stopped" else ())
            remedy = (
                "Its results mark the gap; export them again later."
                if study.reported
                else f"If it does not continue, {study.proposer} can end it{advise('stop')}"
            )

        if not offline_sites:
            return ""
        verb = "is" if len(offline_sites) == 1 else "are"
        return f"{study.name} lacks {', '.join(offline_sites)}, which {verb} offline. {remedy}"

    def find_study(self, name: str) -> StudyView | None:
        """Return the study with this name to which the site is bound, or else the newest one, or None."""
        same_name = [study for study in self.studies if study.name == name]
        consented = [
            study for study in same_name if study.sites.get(self.name, _NOT_INVITED).state in _COMMITTED_STATES
        ]
        return (consented or same_name)[-1] if same_name else None

    def list_studies(self, name: str) -> list[StudyView]:
        """Return the study with this name, or else the studies of the series with this name."""
        if (study := self.find_study(name)) is not None:
            return [study]
        folds = [study for study in self.studies if study.series == name and self.find_study(study.name) is study]
        return [study for study in folds if study.proposer == folds[0].proposer]


def name_common_examples(study: ProposedStudy) -> str:
    """Return the path of a study's common examples in the site's public folder."""
    return f"{PROPOSALS}/{study.id.hex()}.npz"


def describe_datasets(site: Site, state: SiteState) -> dict[str, DatasetView]:
    """Return the site's data sets by name."""
    masked_trainings = [item for item in list_trainings(state) if item.sums.is_masked]

    views = {}
    for name, dataset in site.policy.datasets.items():
        spent = compute_spent(state.participations, name, dataset.delta)
        is_paused_for_all = "" in list_pauses(state, name)
        views[name] = DatasetView(
            path=dataset.path,
            budget=dataset.epsilon,
            delta=dataset.delta,
            min_patients=dataset.min_patients,
            spent=spent if isfinite(spent) else None,
            has_standing_consent=bool(dataset.approve) and not is_paused_for_all,
            masked_sums={item.name: item.sums.trainers for item in masked_trainings if item.dataset == name},
        )
    return views


def describe_changes(board: Board) -> tuple[PendingChange, ...]:
    """Return the versions that wait for more approvals."""
    approvers: dict[FederationVersion, list[str]] = {}
    for key, change in board.approvals.items():
        approvers.setdefault(change.version, []).append(board.federation.newest.get_card(key).name)
    return tuple(PendingChange(version=version, approvers=tuple(sorted(names))) for version, names in approvers.items())


def describe_studies(site: Site, state: SiteState, board: Board, own: Iterable[ProposedStudy]) -> list[StudyView]:
    """Return a view of each study on the board, and of each study of this site that the board lacks.

    What the site has stored counts more than the board. Otherwise Kafka's operator could hide a study from a steward.

    Args:
        site: The site's policy and its finished checks.
        state: What the site has stored, with the proofs of the studies that have started here.
        board: The board, or an empty one.
        own: The studies to which the site has consented, but which have not started here.
    """
    studies = {study.id: BoardStudy(study) for study in own if study.id not in board.studies} | dict(board.studies)
    for participation in state.participations:
        board_lacks_start = participation.study not in studies or studies[participation.study].started is None
        if participation.proof is not None and board_lacks_start and participation.has_readable_proof:
            started = read_proof(participation.proof)
            studies[participation.study] = BoardStudy(started.proposed, started=started)

    return [_describe_study(site, state, board, study) for study in studies.values()]


def describe_old_study(site: Site, state: SiteState, board: Board, outcome: Outcome) -> StudyView:
    """Return a view of a started study of an earlier protocol version, from the records that the site has kept.

    The site reads no new records about it, so the study awaits nobody, and has ended here in any case (STUDY-16).
    """
    study = BoardStudy(outcome.study.proposed, statuses=outcome.statuses, started=outcome.study, stop=outcome.stop)
    view = _describe_study(site, state, board, study)

    changes: dict[str, object] = {
        "model": outcome.reported_model,
        "reported": tuple(sorted(outcome.reports)),
        "ignored": tuple(map(str, outcome.ignored)),
    }
    if view.stage == "running":
        changes |= {"stage": "stopped", "reason": f"this site no longer runs protocol version {view.protocol}"}
    return view.model_copy(update=changes)


def list_other_versions(state: SiteState, board: Board, shown: Container[bytes] = ()) -> tuple[OtherVersion, ...]:
    """Return the studies of other protocol versions that the site or the board knows, except ``shown`` (STUDY-16)."""
    unreadable = (item for item in state.participations if not is_current_protocol(item.protocol))
    own = {item.study: OtherVersion(item.name, item.protocol) for item in unreadable}
    return tuple(other for study, other in {**own, **board.list_unanswerable()}.items() if study not in shown)


def _describe_study(site: Site, state: SiteState, board: Board, study: BoardStudy) -> StudyView:
    """Return a study as this site sees it. Its cost in privacy and its conflicts appear only until the site answers."""
    proposed = study.proposed
    proposal = proposed.proposal

    answers = {name: _find_answer(study, name) for name in proposal.sites}
    participation = state.find(proposed.id)
    card = proposed.version.find_card(state.key)
    # The card is missing if the study knows only a former key of the site.
    if participation is not None and card is not None:
        answers[card.name] = _describe_own_answer(participation)

    dataset = site.policy.datasets.get(proposal.dataset)
    is_waiting = not participation and study.is_open and card is not None and card.name in answers
    is_training_here = card is not None and card.name in proposal.trainers
    epsilon_after = None
    if dataset and is_waiting:
        spent = compute_spent_with(state, proposed, dataset.delta)
        epsilon_after = spent if isfinite(spent) else None

    return StudyView(
        digest=proposed.id,
        name=proposal.name,
        proposer=proposed.proposer,
        dataset=proposal.dataset,
        rounds=proposal.rounds,
        stage=_find_stage(study, answers, participation),
        reason=study.stop.reason if study.stop else (study.cancellation or ""),
        sites=answers,
        chain=get_chain_id(study.started.genesis) if study.started and proposal.rounds else None,
        validators=tuple(study.started.validator_addresses if study.started else ()),
        epsilon_after=epsilon_after,
        is_reviewed=bool(participation and participation.approved_code),
        kind=proposal.kind,
        series=proposal.series,
        protocol=proposal.genesis.version,
        check=_describe_check(site, proposed, is_waiting=is_waiting),
        trainers=study.started.trainers if study.started else proposal.trainers,
        conflicts=tuple(find_conflicts(site, state, board, proposed).values()) if is_waiting else (),
        publishes_fit=bool(dataset and is_training_here and is_waiting and asks_for_fit(proposed, dataset)),
        fits=study.get_fits(),
        undecided=tuple(study.list_undecided()),
    )


def _describe_check(site: Site, study: ProposedStudy, *, is_waiting: bool) -> CheckView | None:
    """Return the result of a study's check, or None. While the study waits, it includes a preview of the report."""
    check = site.checks.get(study.id)
    if check is None:
        return None

    dataset = site.policy.datasets[study.proposal.dataset]
    preview = None
    if is_waiting and not check.error:
        measured = SiteMeasurement(figures=check.figures)
        withheld = describe_cohort(check).withheld
        report = build_report(study, dataset, None, measured, Exposure(), is_exact=True, withheld=withheld)
        preview = parse_figures(report.figures) if report.figures else None
    fit = release_fit(study, dataset, check) if is_waiting else None
    return CheckView(
        findings=check.findings,
        patients=check.patients,
        trained=check.trained,
        figures=preview,
        fit=None if fit is None else fit.percent,
    )


def _find_answer(study: BoardStudy, name: str) -> Answer:
    if (status := study.statuses.get(name)) is not None:
        return Answer(state=status.state, reason=status.reason)
    if name in (study.started.consents if study.started else study.consents):
        return Answer(state="consented")
    if study.is_open:
        return Answer(state="waiting")
    return Answer(state="left out" if name in study.consents else "no answer")


def _describe_own_answer(item: Participation) -> Answer:
    if item.end is not None:
        return Answer(state=item.end.state, reason=item.end.reason)
    return Answer(state="consented" if item.proof is None else "running")


def _find_stage(study: BoardStudy, answers: Mapping[str, Answer], participation: Participation | None) -> Stage:
    """Return a study's stage. This site's own participation counts more than the other sites' ``answers``."""
    if study.started is None:
        return "proposed" if study.is_open else "cancelled"
    if study.stop is not None and not (participation and participation.finished_s):
        return "stopped"
    if (
        participation is not None
        and participation.proof is not None
        and (participation.end is None or participation.finished_s)
    ):
        return "finished" if participation.finished_s else "running"

    # This site has no result of its own, and cannot verify the others' statuses. So the study counts as finished
    # only if more sites say so than are still at work.
    state_counts = Counter(answers[name].state for name in study.started.consents)
    if state_counts["finished"] > state_counts["running"] + state_counts["consented"]:
        return "finished"
    return "running" if state_counts["running"] or state_counts["consented"] else "failed"
