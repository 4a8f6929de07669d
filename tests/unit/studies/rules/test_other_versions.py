"""Proposals of other protocol versions neither stop a site nor displace a study (STUDY-16)."""

from dataclasses import replace
from functools import reduce
from math import inf

import pytest

from flobc.protocol import versions
from flobc.protocol.encoding import encode
from flobc.protocol.identity import Identity
from flobc.studies.rules.board import MAX_OPEN_PROPOSALS, Board, apply_record, build_board
from flobc.studies.rules.consent import apply_board, find_obstacle
from flobc.studies.rules.forgotten_consents import find_unknown_consent, has_forgotten, restore_account
from flobc.studies.rules.privacy_account import compute_spent, find_conflicts
from flobc.studies.rules.site_state import SiteState
from flobc.studies.site.overview import list_other_versions
from flobc.study_proof.federation import approve_version, build_card, build_next_version
from flobc.study_proof.proposals import read_proposal
from flobc.study_proof.records import BoardRecord, Consent, Stop
from tests.support.masked_studies import build_masked_proposal
from tests.support.studies import (
    FEDERATION,
    GENESIS,
    KEYS,
    NAMES,
    Sites,
    build_certificate,
    build_proposal,
    sign,
)


def read_board(records: list[BoardRecord]) -> Board:
    return reduce(apply_record, map(encode, records), build_board(FEDERATION))


def test_a_stolen_key_stops_a_site_only_until_it_is_replaced() -> None:
    proposals = [sign("south", build_proposal(name, genesis=replace(GENESIS, version=255))) for name in ("a", "b")]
    stolen = [proposals[0], sign("south", Consent(proposals[0].digest, bytes(32), None, 0))]
    assert find_unknown_consent(SiteState(KEYS["south"].public_key, FEDERATION), read_board(stolen))

    new = Identity.from_seed(b"n" * 32)
    card = build_card(new, "south", build_certificate(), "south:7000", ["patients"])
    version = build_next_version(FEDERATION.first, [card], ["south"])
    approvals = [sign(name, approve_version(KEYS[name], version)) for name in ("east", "north", "west")]
    board = read_board([*stolen, *approvals, proposals[1]])
    assert find_unknown_consent(SiteState(new.public_key, board.federation), board) is None
    assert [other.name for other in board.other_versions.values()] == ["a"]


def test_a_member_cannot_fill_the_stewards_page_with_later_proposals() -> None:
    later = replace(GENESIS, version=255)
    wanted, stopped = (sign("east", build_proposal(name, genesis=later)) for name in ("wanted", "stopped"))
    flood = [sign("north", build_proposal(f"n{number}", genesis=later)) for number in range(3 * MAX_OPEN_PROPOSALS)]
    consent = sign("south", Consent(stopped.digest, bytes(32), None, 0))
    stops = [sign("north", Stop(wanted.digest, "")), sign("east", Stop(stopped.digest, ""))]
    board = read_board([wanted, stopped, consent, *flood, *stops])
    state = SiteState(KEYS["south"].public_key, FEDERATION)
    names = [other.name for other in list_other_versions(state, board)]
    assert names == ["wanted", *(f"n{number}" for number in range(2 * MAX_OPEN_PROPOSALS, len(flood)))]
    assert "stopped" in find_unknown_consent(state, board)


class RecordingSites(Sites):
    """Sites that remember the board's records, and each state of south."""

    def __init__(self, policy: str) -> None:
        self.records: list[BoardRecord] = []
        self.backups: list[SiteState] = []
        super().__init__(policy)

    def publish(self, record: BoardRecord) -> None:
        self.records.append(record)
        self.backups.append(self.states["south"])
        super().publish(record)


@pytest.fixture
def upgraded(monkeypatch) -> RecordingSites:
    """Sites that have started a private study, and then got a release with the next protocol version."""
    sites = RecordingSites("epsilon: 10, validation: /public, approve: [{code: none}]")
    sites.propose(build_proposal("relapse", noise=8_000_000, min_validators=1), approving=NAMES)
    sites.conclude()
    monkeypatch.setattr(versions, "PROTOCOL_VERSION", versions.PROTOCOL_VERSION + 1)
    return sites


def get_spent(state: SiteState) -> float:
    return compute_spent(state.participations, "patients", 1e-5)


def test_an_old_study_stays_in_the_account_even_of_a_backup(upgraded) -> None:
    """STUDY-10."""
    board = read_board(upgraded.records)
    site = upgraded.sites["south"]
    spent = get_spent(upgraded.states["south"])
    unused = next(state for state in upgraded.backups if state.participations and not state.participations[0].proof)
    assert not board.studies
    for state in (upgraded.states["south"], unused):
        after = apply_board(site, state, board, 0)
        assert 0 < get_spent(after) == spent
        assert not has_forgotten(after, board)


def test_a_forgotten_old_study_stops_the_site_and_then_counts_as_without_noise(upgraded) -> None:
    """STUDY-10."""
    board = read_board(upgraded.records)
    site = upgraded.sites["south"]
    lost = SiteState(KEYS["south"].public_key, FEDERATION)
    assert "lacks its consent to relapse" in find_obstacle(site, lost, board)
    restored = restore_account(site.policy, lost, board)
    assert (get_spent(restored), has_forgotten(restored, board)) == (inf, False)


def test_an_old_study_keeps_its_name_and_conflicts_with_masked_ones(upgraded) -> None:
    """STUDY-27."""
    proposals = {}
    for name in ("relapse", "masked"):
        proposal = build_masked_proposal(name)
        proposals[name] = sign(
            "east", replace(proposal, genesis=replace(proposal.genesis, version=versions.PROTOCOL_VERSION))
        )
    board = read_board([*upgraded.records, *proposals.values()])
    assert list(board.studies) == [proposals["masked"].digest]

    outsider = SiteState(KEYS["south"].public_key, FEDERATION)
    (conflict,) = find_conflicts(
        upgraded.sites["south"], outsider, board, read_proposal(FEDERATION, proposals["masked"])
    ).values()
    assert conflict.startswith("relapse has terms that this site no longer knows")
