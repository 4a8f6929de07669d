"""What a member, or the operator of the board, gains by moving, repeating or dropping signed records."""

from dataclasses import replace
from functools import reduce
from itertools import combinations

import pytest

from flobc.errors import DataError
from flobc.protocol.encoding import encode
from flobc.studies.rules import board as board_module
from flobc.studies.rules.board import MAX_REFUSALS, apply_record, build_board, conclude_proposal
from flobc.studies.rules.checks import SiteMeasurement
from flobc.studies.rules.consent import describe_departures, finish
from flobc.studies.rules.disclosure import Exposure, build_report
from flobc.studies.rules.forgotten_consents import has_forgotten
from flobc.studies.rules.reports import IgnoredReport, OutcomeProof, read_outcome
from flobc.studies.rules.site_state import SiteState
from flobc.studies.site.study_results import build_results, read_delivery
from flobc.study_proof.federation import approve_version, build_next_version
from flobc.study_proof.proof import build_proof, read_start
from flobc.study_proof.records import Start, Status, Stop
from tests.support.studies import (
    CARDS,
    DEADLINE_S,
    FEDERATION,
    FIGURES,
    KEYS,
    NAMES,
    Sites,
    build_proposal,
    build_site,
    sign,
)

MODEL = bytes(range(32))
FALSE_MODEL = bytes(32)


def replay(board, *records):
    return reduce(apply_record, map(encode, records), board)


def report(study, model=MODEL):
    dataset = build_site("south").policy.datasets["patients"]
    return build_report(study.proposed, dataset, model, SiteMeasurement(figures=FIGURES), Exposure(), is_exact=True)


class Study:
    """A training that all four sites have finished, with the board before and after its Start."""

    def __init__(self):
        sites = Sites("approve: [{code: none}]")
        self.open = sites.propose(build_proposal())
        self.open_board = sites.board
        self.running = sites.conclude()
        self.running_board = sites.board

        for name in NAMES:
            sites.states[name] = finish(sites.states[name], report(self.running), None, 1)
        sites.step()
        sites.step()
        self.final = {
            (sites.board.get_name(record.site), record.kind): record
            for record in sites.board.find_study("relapse").final
        }

        consents = sorted((self.open.consents[name] for name in NAMES[:3]), key=lambda record: record.site)
        self.start_without_west = sign("north", Start(self.open.proposed.id, tuple(consents)))

    def read(self, *records, started=None):
        return read_outcome(OutcomeProof(build_proof(FEDERATION, started or self.running.started), records, ()))


@pytest.fixture(scope="module")
def study():
    return Study()


@pytest.mark.parametrize(("kind", "words"), [("Report", "without a part"), ("Status", "of another start")])
def test_invalid_folder_whose_second_start_hides_a_site(study, kind, words):
    """STUDY-30. The proposer alone can sign another Start afterwards, by which west would have taken no part."""
    study.read(study.final["south", kind])
    with pytest.raises(DataError, match=words):
        study.read(study.final["south", kind], started=read_start(study.open.proposed, study.start_without_west))


def test_a_site_that_has_used_another_start_has_left_this_one(study):
    """STUDY-30."""
    board = replay(
        study.open_board, study.start_without_west, *(study.final["south", kind] for kind in ("Report", "Status"))
    )
    other = board.find_study("relapse")
    assert (other.reports, other.final) == ({}, ())
    assert other.ignored == {IgnoredReport("south", "from a site without a part")}
    assert "another Start that north signed" in other.statuses["south"].reason
    assert "without south" in describe_departures(other.started, board)


def test_invalid_stop_that_was_a_cancellation(study):
    """STUDY-30. The operator hides all consents, keeps the proposer's answer back, and writes it after the Start."""
    cancellation = sign("north", conclude_proposal(replace(study.open, consents={}), DEADLINE_S))
    assert replay(study.open_board, cancellation).find_study("relapse").cancellation
    assert replay(study.running_board, cancellation).find_study("relapse").stop is None
    with pytest.raises(DataError, match="not of this start"):
        study.read(cancellation)

    stop = Stop(study.open.proposed.id, "Wrong label", study.running.started.start.digest)
    assert replay(study.running_board, sign("north", stop)).find_study("relapse").stop == stop


def test_no_choice_of_records_delivers_a_liars_model(study):
    """STUDY-31."""
    records = [record for (name, _), record in study.final.items() if name != "west"]
    lie = sign("west", report(study.running, FALSE_MODEL))
    models = {
        study.read(lie, *kept).reported_model
        for size in range(len(records) + 1)
        for kept in combinations(records, size)
    }
    assert models == {None, MODEL}

    delivery = read_delivery(study.read(lie), None)
    assert delivery.model is None
    assert any("Too few sites have reported" in note for note in build_results(delivery).notes)


def test_sites_that_have_signed_a_leave_do_not_count(study):
    """STUDY-31."""
    reports = [study.final[name, "Report"] for name in ("east", "north")]
    assert study.read(*reports).reported_model is None
    assert study.read(*reports, sign("west", Status(study.open.proposed.id, "failed"))).reported_model == MODEL


def test_a_proposer_that_stops_its_study_does_not_report_the_model_alone(study):
    """STUDY-31. Honest sites answer a Stop with a withdrawal."""
    withdrawal = Status(study.open.proposed.id, "withdrawn")
    withdrawals = [sign(name, withdrawal) for name in NAMES if name != "north"]
    assert study.read(sign("north", report(study.running, FALSE_MODEL)), *withdrawals).reported_model is None


@pytest.fixture
def decoded(monkeypatch):
    """The records whose bodies the board has read."""
    records = []
    apply_body = board_module._apply_body
    monkeypatch.setattr(
        board_module, "_apply_body", lambda board, record: records.append(record) or apply_body(board, record)
    )
    return records


def build_invalid(seed):
    return sign("west", build_proposal("No name", seed=seed))


def test_a_members_invalid_records_cost_one_quota_in_each_version(decoded):
    """STUDY-32. The change that ends this can need the member's own approval."""
    board = replay(build_board(FEDERATION), *map(build_invalid, range(MAX_REFUSALS + 50)))
    assert len(decoded) == len(board.refusals[KEYS["west"].public_key]) == MAX_REFUSALS
    assert "west has signed too many invalid records" in board.last_problem
    assert replay(board, sign("north", build_proposal())).last_problem is None

    version = build_next_version(FEDERATION.first, add=[CARDS["stranger"]])
    board = replay(board, *(sign(name, approve_version(KEYS[name], version)) for name in ("west", "north", "south")))
    assert not board.is_muted(KEYS["west"].public_key)


def test_copies_are_decoded_once_and_mute_nobody(decoded):
    """STUDY-32. Any writer can repeat a record."""
    board = replay(build_board(FEDERATION), *[build_invalid(0)] * (MAX_REFUSALS + 1))
    assert len(decoded) == len(board.refusals[KEYS["west"].public_key]) == 1


def test_strangers_and_early_records_are_not_decoded_and_early_ones_count_later(study, decoded):
    """STUDY-32."""
    early = (study.running.started.start, study.final["south", "Report"])
    board = replay(build_board(FEDERATION), sign("stranger", build_proposal()), *early)
    assert decoded == []
    assert "south" in replay(board, study.open.proposed.record, *early).find_study("relapse").reports


def test_a_forgotten_consent_is_found_in_the_start_alone(study):
    """STUDY-10, STUDY-33."""
    board = replay(build_board(FEDERATION), study.open.proposed.record, study.running.started.start)
    assert has_forgotten(SiteState(KEYS["south"].public_key, FEDERATION), board)
