"""Proposals of other protocol versions neither stop a site nor displace a study (STUDY-16)."""

from dataclasses import replace
from functools import reduce

from flobc.protocol.earlier_encodings import describe_layouts
from flobc.protocol.releases import LAYOUTS

from flobc.protocol import versions
from flobc.protocol.encoding import encode
from flobc.protocol.identity import Identity
from flobc.protocol.sync_schemes import SyncParams
from flobc.studies.rules.board import MAX_OPEN_PROPOSALS, Board, apply_record, build_board
from flobc.studies.rules.consent import SiteState, compute_spent, find_unknown_consent, has_forgotten, restore_account
from flobc.studies.site.overview import list_other_versions
from flobc.study_proof.federation import approve_version, build_card, build_next_version
from flobc.study_proof.records import BoardRecord, Consent, Stop
from tests.support.studies import (
    FEDERATION,
    GENESIS,
    KEYS,
    NAMES,
    PARAMS,
    Sites,
    build_certificate,
    build_proposal,
    sign,
)
from tools.version import VERSIONED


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


def test_a_proposal_that_its_release_refused_erases_no_study_after_an_upgrade(monkeypatch) -> None:
    """STUDY-10."""
    invalid = replace(GENESIS, params=replace(PARAMS, sync=SyncParams(min_updates=1)))
    records = [sign("north", build_proposal("relapse", genesis=invalid))]
    assert not read_board(records).studies

    class RecordingSites(Sites):
        def publish(self, record: BoardRecord) -> None:
            records.append(record)
            super().publish(record)

    sites = RecordingSites("epsilon: 10, approve: [{code: none}]")
    sites.propose(build_proposal("relapse", noise=8_000_000, min_validators=1), approving=NAMES)
    records.append(sign("north", build_proposal("relapse", rounds=7)))
    lost = SiteState(KEYS["south"].public_key, FEDERATION)

    def restore() -> tuple[bytes, float]:
        board = read_board(records)
        assert has_forgotten(lost, board)
        spent = compute_spent(
            restore_account(sites.sites["south"].policy, lost, board).participations, "patients", 1e-5
        )
        return board.find_study("relapse").proposed.id, spent

    before = restore()
    monkeypatch.setitem(LAYOUTS, versions.PROTOCOL_VERSION, describe_layouts(*VERSIONED))
    monkeypatch.setattr(versions, "PROTOCOL_VERSION", versions.PROTOCOL_VERSION + 1)
    assert before[1] > 0
    assert restore() == before
