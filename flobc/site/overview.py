"""The file in which a site tells its commands, and ``flobc doctor``, what it knows. It holds no secret."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from math import isfinite
from typing import Literal

from pydantic import BaseModel, ConfigDict

from flobc.analysis.site_table import SiteTable
from flobc.ports.sites import Queue
from flobc.protocol.genesis import get_chain_id
from flobc.site.study_folder import Progress
from flobc.studies.board import Board, BoardStudy
from flobc.studies.consent import Participation, Site, SiteState, compute_spent, compute_spent_with, find_pause
from flobc.studies.federation import FederationFile, FederationVersion
from flobc.studies.proof import read_proof
from flobc.studies.proposals import ProposedStudy
from flobc.studies.records import OtherVersion

OVERVIEW = "overview.json"
PROPOSALS = "proposals"
"""The folder with each proposal's signed record, by its digest."""
RESULTS = "results"
"""The folder with the model and the chain of each finished study, by its name."""
_STALE_S = 120
"""A running site writes its overview much more often, but may take this long to verify a large model."""

Stage = Literal["proposed", "cancelled", "running", "finished", "failed"]


class _Model(BaseModel):
    model_config = ConfigDict(frozen=True, ser_json_bytes="hex", val_json_bytes="hex")


class Answer(_Model):
    """What a site has said about a study: ``waiting``, ``consented``, ``left out``, or the state of its Status."""

    state: str
    reason: str = ""

    def __str__(self) -> str:
        return f"{self.state}: {self.reason}" if self.reason else self.state


_NONE = Answer(state="not invited")
_BOUND = ("consented", "running", "finished")


class StudyView(_Model):
    """A study as this site sees it.

    Attributes:
        reason: Why the study was cancelled.
        sites: The answer of each invited site. That of this site is from its own state.
        epsilon_after: The data set's epsilon if this site consented, or None without noise or after its answer.
        is_reviewed: Whether a steward of this site has approved the study's code.
        progress: What the study's supervisor reports, or why it failed.
        files: The paths of the results, below the study's folder in ``RESULTS``.
        site_table: The table of sites, from the verified result or else from the supervisor.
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

    def describe_stage(self) -> str:
        """Return the stage in a few words, with the round if this site knows it."""
        if self.stage == "running" and self.progress is not None and self.progress.height is not None:
            return f"running, {self.progress.height} of {self.rounds} rounds done"
        return self.stage


class DatasetView(_Model):
    """A data set with its ``budget``. ``spent`` includes what is reserved, and is None after any use without noise."""

    path: str
    budget: float | None
    delta: float
    spent: float | None
    has_standing_consent: bool


class PendingChange(_Model):
    """A next version of the federation, and the members that approve it."""

    version: FederationVersion
    approvers: tuple[str, ...]


class Overview(_Model):
    """What a site knows.

    Attributes:
        time_s: When the site wrote this, in seconds since 1970, or 0 after it has stopped.
        has_board: Whether the site has read the board to its end.
        obstacle: Why the site can consent to nothing at present.
        other_versions: The studies that this release cannot read.
        ignored: How many records of the board had each defect.
        answers: For each queue's newest requests by name, why each was refused, or an empty text.
        problems: Sentences about all that the site's operator must fix.
    """

    name: str
    key: bytes
    time_s: int
    federation: FederationFile
    has_board: bool
    slots: int
    obstacle: str | None
    datasets: dict[str, DatasetView]
    studies: tuple[StudyView, ...]
    other_versions: tuple[OtherVersion, ...] = ()
    changes: tuple[PendingChange, ...]
    ignored: dict[str, int]
    answers: dict[Queue, dict[str, str]]
    problems: tuple[str, ...]

    def is_running(self, now_s: int) -> bool:
        """Return whether the site has written this recently, and has not stopped since."""
        return now_s < self.time_s + _STALE_S

    def find_study(self, name: str) -> StudyView | None:
        """Return the study with this name to which the site is bound, or else the newest one, or None."""
        named = [study for study in self.studies if study.name == name]
        bound = [study for study in named if study.sites.get(self.name, _NONE).state in _BOUND]
        return (bound or named)[-1] if named else None


def describe_datasets(site: Site, state: SiteState) -> dict[str, DatasetView]:
    """Return the site's data sets by name."""
    views = {}
    for name, dataset in site.policy.datasets.items():
        spent = compute_spent(state.participations, name, dataset.delta)
        views[name] = DatasetView(
            path=dataset.path,
            budget=dataset.epsilon,
            delta=dataset.delta,
            spent=spent if isfinite(spent) else None,
            has_standing_consent=bool(dataset.approve) and find_pause(state, name) is None,
        )
    return views


def describe_changes(board: Board) -> tuple[PendingChange, ...]:
    """Return the versions that wait for more approvals."""
    approvers: dict[FederationVersion, list[str]] = {}
    for key, change in board.approvals.items():
        approvers.setdefault(change.version, []).append(board.federation.newest.get_card(key).name)
    return tuple(PendingChange(version=version, approvers=tuple(sorted(names))) for version, names in approvers.items())


def describe_studies(site: Site, state: SiteState, board: Board, own: Iterable[ProposedStudy]) -> list[StudyView]:
    """Return the board's studies, and ``own``, to which the site has consented.

    What the site has stored counts more than the board. Otherwise Kafka's operator could hide a study from a steward.
    """
    studies = {study.id: BoardStudy(study) for study in own if study.id not in board.studies} | dict(board.studies)
    for item in state.participations:
        is_hidden = item.study not in studies or studies[item.study].started is None
        if item.proof is not None and is_hidden and not item.other_version:
            started = read_proof(item.proof)
            studies[item.study] = BoardStudy(started.proposed, started=started)
    return [_describe_study(site, state, study) for study in studies.values()]


def list_other_versions(state: SiteState, board: Board) -> tuple[OtherVersion, ...]:
    """Return the studies of other protocol versions that the site or the board knows (STUDY-16)."""
    own = {item.study: other for item in state.participations if (other := item.other_version)}
    return tuple({**own, **board.other_versions}.values())


def _describe_study(site: Site, state: SiteState, study: BoardStudy) -> StudyView:
    proposed = study.proposed
    proposal = proposed.proposal
    sites = {name: _find_answer(study, name) for name in proposal.sites}
    own = state.find(proposed.id)
    if own is not None and (card := proposed.version.find_card(state.key)):  # a former key may have consented
        sites[card.name] = _describe_own(own)
    dataset = site.policy.datasets.get(proposal.dataset)
    after = compute_spent_with(state, proposed, dataset.delta) if dataset and not own and study.is_open else None
    return StudyView(
        digest=proposed.id,
        name=proposal.name,
        proposer=proposed.proposer,
        dataset=proposal.dataset,
        rounds=proposal.rounds,
        stage=_find_stage(study, sites, own),
        reason=study.cancellation or "",
        sites=sites,
        chain=None if study.started is None else get_chain_id(study.started.genesis),
        validators=tuple(study.started.validator_addresses if study.started else ()),
        epsilon_after=after if after is not None and isfinite(after) else None,
        is_reviewed=bool(own and own.approved_code),
    )


def _find_answer(study: BoardStudy, name: str) -> Answer:
    if (status := study.statuses.get(name)) is not None:
        return Answer(state=status.state, reason=status.reason)
    if name in (study.started.consents if study.started else study.consents):
        return Answer(state="consented")
    return Answer(state="waiting" if study.is_open else "left out" if name in study.consents else "no answer")


def _describe_own(item: Participation) -> Answer:
    if item.end is not None:
        return Answer(state=item.end.state, reason=item.end.reason)
    return Answer(state="consented" if item.proof is None else "running")


def _find_stage(study: BoardStudy, sites: Mapping[str, Answer], own: Participation | None) -> Stage:
    if study.started is None:
        return "proposed" if study.is_open else "cancelled"
    if own is not None and own.proof is not None and (own.end is None or own.finished_s):
        return "finished" if own.finished_s else "running"
    # This site has only the others' word, so one of them is not enough.
    states = Counter(sites[name].state for name in study.started.consents)
    if states["finished"] > states["running"] + states["consented"]:
        return "finished"
    return "running" if states["running"] or states["consented"] else "failed"
