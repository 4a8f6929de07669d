"""What a site decides, as pure functions of its stored state (STUDY-8..STUDY-10).

**Theory of operation.** A site has one *participation* for each study that it has answered. It holds the slot, the
reserved privacy and the one chain for which the consent was used. The caller stores each new state durably, and only
then acts: it publishes ``list_unpublished``, and runs nodes for ``list_running``. Keys and records follow from the
state, so a site that is killed at any point repeats the same bytes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from hashlib import sha256
from itertools import count
from math import fsum, inf, sqrt
from typing import Literal

from flobc.errors import DataError
from flobc.privacy.accountant import compute_epsilon, count_affordable, get_epsilon
from flobc.protocol.encoding import U32, U64, Digest, Key, tagged
from flobc.protocol.identity import Identity
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.quorum import get_quorum
from flobc.studies.board import Board, BoardStudy
from flobc.studies.documents import validate_text
from flobc.studies.federation import FederationFile
from flobc.studies.policy import SitePolicy
from flobc.studies.proof import StartedStudy, StudyProof, build_proof, read_proof
from flobc.studies.proposals import ProposedStudy
from flobc.studies.records import (
    BoardRecord,
    Consent,
    OtherVersion,
    Status,
    decode_body,
    find_other_version,
    sign_record,
)

START_WITHIN_S = 24 * 3600
"""An unused consent expires so long after the deadline. This outlasts a night in which a site is offline."""
MAX_STANDING_S = 14 * 24 * 3600
"""A steward decides about a later deadline, because a consent holds a slot until then."""
SERVE_S = 24 * 3600
"""So long after it has the model, a site still serves it to the others. This too outlasts a night."""


@dataclass(frozen=True)
class Participation:
    """A site's answer to one study, and what came of it.

    Attributes:
        noise: The study's noise multiplier in units of 1e-6, or 0.
        updates: The updates that are charged to the data set: all rounds, until ``settle`` knows better.
        expires_s: When the consent expires if it is still unused, in seconds since 1970.
        consent: None if the site declined.
        is_scored_on: Whether the site's validator reads the data set itself.
        approved_code: The digests of code and schema, and the task's name, if a steward approved the study.
        proof: The Start for which the consent was used.
        end: The site's final status.
        has_crashed: Whether the study failed here because its nodes did.
        finished_s: When the site got the study's model, in seconds since 1970, or 0.
    """

    study: Digest
    name: str
    dataset: str
    noise: U64
    updates: U32
    expires_s: U64
    consent: Consent | None = None
    is_scored_on: bool = False
    approved_code: str = ""
    proof: StudyProof | None = None
    end: Status | None = None
    has_crashed: bool = False
    finished_s: U64 = 0

    @property
    def other_version(self) -> OtherVersion | None:
        """None unless the study has started here under another protocol version, so that ``proof`` is unreadable."""
        return None if self.proof is None else find_other_version(self.proof.proposal)


@dataclass(frozen=True)
class SiteState:
    """All that a site must not forget. ``key`` is its public key."""

    key: Key
    federation: FederationFile
    participations: tuple[Participation, ...] = ()

    def find(self, study: bytes) -> Participation | None:
        """Return the site's answer to a study, or None."""
        return next((item for item in self.participations if item.study == study), None)


@dataclass(frozen=True)
class Site:
    """A site's signing key and policy. ``runs_code``: it has a sandbox, or its operator does without one."""

    identity: Identity
    policy: SitePolicy
    runs_code: bool = True


def derive_node_seed(identity: Identity, study: bytes, role: Literal["trainer", "validator"]) -> bytes:
    """Return the secret seed of a node's key. It reveals neither the site's key nor that of another study."""
    return identity.derive_secret(tagged(f"study/{role}", study))


def compute_spent(participations: Iterable[Participation], dataset: str, delta: float) -> float:
    """Return the epsilon that is spent or reserved on a data set; infinity after any use without noise (STUDY-10).

    **Source**: Dong, Roth and Su 2022, corollary 2: the squares of the privacy losses add up.
    """
    charged = [item for item in participations if item.dataset == dataset and (item.updates or item.is_scored_on)]
    if any(item.is_scored_on or not item.noise for item in charged):
        return inf
    loss = sqrt(fsum(item.updates * (PPM / item.noise) ** 2 for item in charged))
    return compute_epsilon(1, 1 / loss, delta) if loss else 0.0


def compute_spent_with(state: SiteState, study: ProposedStudy, delta: float) -> float:
    """Return the epsilon of a study's data set if the site consented to this unanswered study too."""
    return compute_spent((*state.participations, _reserve(study)), study.proposal.dataset, delta)


def compute_trainer_budget(study: ProposedStudy) -> float | None:
    """Return the ``FLOBC_DP_EPSILON`` with which a trainer stops after the reserved updates; None without noise."""
    return get_epsilon(study.proposal.genesis.params.privacy, study.proposal.rounds)


def find_refusal(site: Site, state: SiteState, study: ProposedStudy) -> str | None:
    """Return why not even a steward can approve the study, or None. The site publishes this reason."""
    name = study.proposal.dataset
    dataset = site.policy.datasets.get(name)
    if dataset is None:
        return f"the site has no data set {name}"
    if study.proposal.files and not site.runs_code:
        return "the site has no sandbox, so it runs only studies without code"
    if any(item.name == study.proposal.name and (item.proof or not item.end) for item in state.participations):
        return f"the site has already taken part in a study {study.proposal.name}"
    budget = compute_trainer_budget(study)
    if budget is None:
        return None if dataset.epsilon is None else f"{name} has a privacy budget, but the study adds no noise"
    if count_affordable(study.proposal.genesis.params.privacy, budget) != study.proposal.rounds:
        return "with this noise and delta, no epsilon limits a trainer to the study's rounds"
    total = compute_spent_with(state, study, dataset.delta)
    if dataset.epsilon is not None and total > dataset.epsilon:
        return f"the study would raise the epsilon of {name} to {total:.4g}, but its budget is {dataset.epsilon:g}"
    return None


def has_forgotten(state: SiteState, board: Board) -> bool:
    """Return whether the board has a consent of this site that its state lacks, even under a former key."""
    return any(_list_forgotten(state, board))


def find_obstacle(site: Site, state: SiteState, board: Board) -> str | None:
    """Return why the site can consent to nothing at present, or None."""
    if has_forgotten(state, board):
        return "the board has consents of this site that its account lacks, so a steward must restore the account"
    if len(_list_slots(state)) >= site.policy.slots:
        return "the site has no free slot"
    return None


def list_unanswered(state: SiteState, board: Board, now_s: int) -> list[ProposedStudy]:
    """Return the studies that wait for this site. Its stored members count, because a board can omit a change."""
    version = state.federation.newest
    card = version.find_card(state.key)
    current = (item.proposed for item in board.studies.values() if item.is_open and item.proposed.version == version)
    invited = (study for study in current if card is not None and card.name in study.proposal.sites)
    return [study for study in invited if now_s < study.proposal.deadline_s and state.find(study.id) is None]


def apply_board(site: Site, state: SiteState, board: Board, now_s: int) -> SiteState:
    """Return the state after all that the site decides by itself: members, starts, expiry and standing consent."""
    known = state.federation.versions
    if board.federation.versions[: len(known)] == known:
        state = replace(state, federation=board.federation)
    for item in state.participations:
        if item.end is None and (other := item.other_version or board.other_versions.get(item.study)):
            state = _set(state, _end(item, Status(item.study, "failed", str(other))))
        elif item.proof is None and item.end is None:
            state = _set(state, _follow(state, item, board.studies.get(item.study), now_s))
    if has_forgotten(state, board):
        return state
    for study in list_unanswered(state, board, now_s):
        if refusal := find_refusal(site, state, study):
            state = decline(state, study, refusal)
        elif _has_standing_consent(site, state, study, now_s) and not find_obstacle(site, state, board):
            state = _set(state, _build_participation(site, state, study))
    return state


def approve(site: Site, state: SiteState, board: Board, study_id: bytes, now_s: int) -> SiteState:
    """Return the state after a steward's approval. A repeated one changes nothing. **Raises** DataError if refused."""
    if (before := state.find(study_id)) is not None and before.end is None:
        return state
    study = next((item for item in list_unanswered(state, board, now_s) if item.id == study_id), None)
    if study is None:
        raise DataError(f"no study with the digest {study_id.hex()[:12]} waits for this site's answer")
    if problem := find_refusal(site, state, study) or find_obstacle(site, state, board):
        raise DataError(problem)
    return _set(state, replace(_build_participation(site, state, study), approved_code=_name_code(study)))


def decline(state: SiteState, study: ProposedStudy, reason: str) -> SiteState:
    """Return the state in which the site has declined or left a study. Leaving also revokes the code's approval.

    **Raises** DataError if the reason is not one line.
    """
    item = state.find(study.id) or _reserve(study)
    state = _set(state, _end(item, Status(study.id, "withdrawn" if item.consent else "declined", reason)))
    for other in state.participations if item.consent else ():
        if (other.dataset, other.approved_code) == (item.dataset, _name_code(study)):
            state = _set(state, replace(other, approved_code=""))
    return state


def settle(state: SiteState, end: Status, published: int | None) -> SiteState:
    """Return the state after a study's nodes have stopped for good. An earlier final status stays.

    ``published`` is the number of updates by the trainer's own disk, or None if that is unknown. The chain's number
    will not do, because Kafka's operator can read updates and then drop them.

    **Raises** DataError if the study has not started here, or the status is not final.
    """
    item = state.find(end.study)
    if item is None or item.proof is None or end.state == "running":
        raise DataError("only a study that has started here can be settled, and only with a final status")
    return _set(state, replace(_end(item, end), updates=item.updates if published is None else published))


def finish(state: SiteState, study: bytes, published: int | None, now_s: int) -> SiteState:
    """Return the state after the site has got a running study's model. See ``settle``."""
    state = settle(state, Status(study, "finished"), published)
    return _set(state, replace(next(item for item in state.participations if item.study == study), finished_s=now_s))


def record_crash(state: SiteState, study: bytes) -> SiteState:
    """Return the state in which a running study has failed because its nodes keep ending. See ``find_pause``."""
    state = settle(state, Status(study, "failed", "its nodes keep failing; the site's operator has the details"), None)
    return _set(state, replace(next(item for item in state.participations if item.study == study), has_crashed=True))


def find_pause(state: SiteState, dataset: str) -> str | None:
    """Return the study after whose crash a data set has no standing consent until a steward approves one (STUDY-9).

    A proposer can choose a schema that fits only if no row has a certain value. So each crash tells it something about
    the data, without any noise.
    """
    for item in reversed(state.participations):
        if item.dataset == dataset and (item.has_crashed or item.approved_code):
            return item.name if item.has_crashed else None
    return None


def describe_departures(study: StartedStudy, board: Board) -> str | None:
    """Return why a running study can get no further block, because sites have left it, or None (STUDY-13)."""
    statuses = board.studies[study.proposed.id].statuses if study.proposed.id in board.studies else {}
    states = {name: statuses[name].state for name in study.consents if name in statuses}
    gone = {name for name, state in states.items() if state not in ("running", "finished")}
    validators = study.validator_addresses
    for role, left, needed in (
        ("sites", len(study.consents) - len(gone), study.proposed.proposal.min_sites),
        ("validators", len(validators.keys() - gone), get_quorum(len(validators))),
    ):
        if left < needed:
            return f"without {', '.join(sorted(gone))}, the study has {left} of the {needed} {role} that it needs"
    return None


def list_serving(state: SiteState, board: Board, now_s: int) -> list[Participation]:
    """Return the finished studies whose validator must still serve the model to slower sites (STUDY-13)."""
    serving = {}
    for item in sorted(state.participations, key=lambda item: item.finished_s):  # of one slot, the newest counts
        study = board.studies.get(item.study)
        if item.consent and item.consent.validator and item.finished_s and now_s < item.finished_s + SERVE_S:
            ended = {name for name, status in (study.statuses if study else {}).items() if status.state != "running"}
            if study and study.started and study.started.consents.keys() - ended:
                serving[item.consent.slot] = item
    running = {item.consent.slot for item in state.participations if item.consent and item.proof and not item.end}
    return [item for slot, item in serving.items() if slot not in running]


def restore_account(state: SiteState, board: Board) -> SiteState:
    """Return the state in which all consents that only the board remembers are ended, and charged in full."""
    for study, consent in list(_list_forgotten(state, board)):
        end = Status(study.id, "withdrawn", "the site lost its state")
        state = _set(state, replace(_reserve(study), consent=consent, end=end))
    return state


def list_running(state: SiteState) -> list[StartedStudy]:
    """Return the studies whose nodes must run. No other chain may train or score at the site."""
    proofs = (item.proof for item in state.participations if item.proof is not None and item.end is None)
    return [read_proof(proof, state.federation.id) for proof in proofs]


def list_unpublished(site: Site, state: SiteState, board: Board) -> Iterator[BoardRecord]:
    """Yield the site's consents and statuses that the board lacks."""
    for item in state.participations:
        study = board.studies.get(item.study)
        body = None if study is None else _find_unpublished(item, study, state.key)
        if body is not None:
            yield sign_record(site.identity, state.federation.id, body)


def _find_unpublished(item: Participation, study: BoardStudy, key: bytes) -> Consent | Status | None:
    card = study.proposed.version.find_card(key)
    if card is None:  # the study knows only the site's former key
        return None
    name = card.name
    if name in study.statuses:
        return item.end if study.statuses[name].state == "running" else None
    if item.proof is not None:
        is_listed = study.started is not None and name in study.started.consents
        return (item.end or Status(item.study, "running")) if is_listed else None
    return item.end or (item.consent if study.is_open and name not in study.consents else None)


def _follow(state: SiteState, item: Participation, study: BoardStudy | None, now_s: int) -> Participation:
    """Return an unused consent after the board's news: used for the Start, given up, or as it was."""
    if now_s >= item.expires_s:
        reason = "the consent has expired"
    elif study is None or study.is_open:
        return item
    elif study.started is None:
        reason = "the study was cancelled"
    elif study.started.consents.get(study.proposed.version.get_card(state.key).name) != item.consent:
        reason = "the study started without this site"
    elif not _has_only_members(study.started, state.federation):
        reason = "a site of the study is no longer a member"
    else:
        return replace(item, proof=build_proof(state.federation, study.started))
    return _end(item, Status(item.study, "withdrawn", reason))


def _has_only_members(study: StartedStudy, federation: FederationFile) -> bool:
    names = {study.proposed.proposer, *study.consents}
    return all(federation.newest.find_card(card.key) for card in study.proposed.version.cards if card.name in names)


def _end(item: Participation, status: Status) -> Participation:
    """Return the ended participation. It costs nothing if no chain has started."""
    validate_text("the reason", status.reason)
    if item.end is not None:
        return item
    return replace(item, end=status) if item.proof else replace(item, end=status, updates=0, is_scored_on=False)


def _reserve(study: ProposedStudy) -> Participation:
    proposal = study.proposal
    noise = proposal.genesis.params.privacy.noise
    expires_s = min(proposal.deadline_s + START_WITHIN_S, 2**64 - 1)
    return Participation(study.id, proposal.name, proposal.dataset, noise, proposal.rounds, expires_s)


def _build_participation(site: Site, state: SiteState, study: ProposedStudy) -> Participation:
    dataset = site.policy.datasets[study.proposal.dataset]
    validates = bool(study.version.get_card(state.key).address and dataset.validation_path)
    trainer = Identity.from_seed(derive_node_seed(site.identity, study.id, "trainer")).public_key
    validator = Identity.from_seed(derive_node_seed(site.identity, study.id, "validator")).public_key
    slot = next(slot for slot in count() if slot not in _list_slots(state))
    consent = Consent(study.id, trainer, validator if validates else None, slot)
    return replace(_reserve(study), consent=consent, is_scored_on=validates and dataset.validation_path == dataset.path)


def _has_standing_consent(site: Site, state: SiteState, study: ProposedStudy, now_s: int) -> bool:
    name = study.proposal.dataset
    dataset = site.policy.datasets[name]
    is_reviewed = any((item.dataset, item.approved_code) == (name, _name_code(study)) for item in state.participations)
    if study.proposal.deadline_s > now_s + MAX_STANDING_S or find_pause(state, name):
        return False
    return any(rule.matches(study, dataset.delta, is_reviewed=is_reviewed) for rule in dataset.approve)


def _name_code(study: ProposedStudy) -> str:
    """The task's name and the schema count too, because they choose what runs and which columns it reads."""
    genesis = study.proposal.genesis
    return f"{genesis.code.hex()} {sha256(study.proposal.schema).hexdigest()} {genesis.task}"


def _list_slots(state: SiteState) -> set[int]:
    return {item.consent.slot for item in state.participations if item.consent is not None and item.end is None}


def _list_forgotten(state: SiteState, board: Board) -> Iterator[tuple[ProposedStudy, Consent]]:
    known = {item.study for item in state.participations if item.consent is not None}
    # A site that loses its disk gets a new key, but keeps its name and its patients.
    names = {card.name for version in board.federation.versions if (card := version.find_card(state.key))}
    for study in board.studies.values():
        for name, record in study.consents.items():
            if name in names and study.proposed.id not in known:
                yield study.proposed, decode_body(Consent, record)


def _set(state: SiteState, item: Participation) -> SiteState:
    by_study = {each.study: each for each in (*state.participations, item)}
    return replace(state, participations=tuple(by_study.values()))
