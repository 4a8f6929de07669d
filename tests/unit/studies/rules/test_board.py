"""STUDY-1..STUDY-7: members, and the records that the board accepts."""

import json
from dataclasses import replace

import pytest

from flobc.errors import DataError, UsageError
from flobc.protocol.encoding import encode
from flobc.protocol.params import AdmissionParams, AggregationParams
from flobc.protocol.sync_schemes import SyncParams
from flobc.studies.rules.board import MAX_OPEN_PROPOSALS, apply_record, build_board, conclude_proposal
from flobc.studies.rules.privacy_account import compute_spent
from flobc.study_proof.documents import decode_document, encode_document
from flobc.study_proof.federation import (
    Change,
    FederationFile,
    approve_version,
    build_card,
    build_federation_file,
    build_next_version,
    validate_federation,
)
from flobc.study_proof.records import MAX_RECORD_BYTES, Report, Status, Stop, sign_record
from tests.support.studies import (
    CARDS,
    CODE,
    DEADLINE_S,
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

PRIVATE = build_proposal(noise=1_000_000).genesis


def require_ignored(board, data, defect, words=""):
    after = apply_record(board, data)
    assert words in after.last_problem
    assert replace(after, refusals=board.refusals, last_problem=None) == replace(board, ignored={defect: 1})


def with_params(**changes):
    return {"genesis": replace(GENESIS, params=replace(PARAMS, **changes))}


def test_invalid_cards():
    twin = build_card(KEYS["north"], "twin", build_certificate(), "", ())
    for card, words in (
        (replace(CARDS["west"], address="other:1"), "changed"),
        (CARDS["north"], "twice"),
        (twin, "distinct"),
    ):
        with pytest.raises(UsageError, match=words):
            build_federation_file("oncology", "kafka:1", [CARDS["north"], card])
    authority = build_certificate(is_authority=True)
    for certificate in (authority, build_certificate() + authority, ""):
        with pytest.raises(DataError, match="one certificate"):
            build_card(KEYS["west"], "west", certificate, "", ())


def test_members_change_with_more_than_two_thirds():
    sites = Sites()
    sites.propose(build_proposal())
    version = build_next_version(FEDERATION.first, remove=["west"])
    for name in NAMES[:3]:
        assert sites.board.federation == FEDERATION
        sites.publish(sign(name, approve_version(KEYS[name], version)))
    changed = decode_document(FederationFile, encode_document(sites.board.federation), "oncology.json")
    validate_federation(changed, FEDERATION.id)
    assert changed.newest == version
    assert not sites.board.find_study("relapse").is_open
    require_ignored(sites.board, encode(sign("west", build_proposal("late"))), "invalid", "earlier version")
    assert apply_record(build_board(changed), encode(sign("east", changed.changes[0]))).federation == changed

    third = build_next_version(version, add=[CARDS["stranger"]])
    for more, words in (
        ((), "two thirds"),
        (("east",), "twice"),
        (("west",), "no member"),
        (("stranger",), "no member"),
    ):
        approvals = tuple(approve_version(KEYS[name], third).approvals[0] for name in ("east", "north", *more))
        with pytest.raises(DataError, match=words):
            validate_federation(replace(changed, changes=(*changed.changes, Change(third, approvals))), FEDERATION.id)


def test_invalid_records_are_counted():
    sites = Sites()
    record = sites.propose(build_proposal()).proposed.record
    require_ignored(sites.board, encode(record), "replayed")
    require_ignored(sites.board, encode(record)[:-1], "malformed")
    require_ignored(sites.board, bytes(MAX_RECORD_BYTES + 1), "oversized")
    elsewhere = sign_record(KEYS["north"], bytes(32), build_proposal("b"))
    for forged in (replace(record, site=CARDS["west"].key), sign("stranger", build_proposal("b")), elsewhere):
        require_ignored(sites.board, encode(forged), "forged")
    require_ignored(sites.board, encode(sign("west", build_proposal())), "invalid", "already a study")
    for index in range(1, MAX_OPEN_PROPOSALS):
        sites.publish(sign("north", build_proposal(f"study-{index}")))
    require_ignored(sites.board, encode(sign("north", build_proposal("more"))), "invalid", "open proposals")


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        ({"name": "../a"}, "not a name"),
        ({"purpose": "\x1b[2J"}, "control characters"),
        ({"dataset": "other"}, "not a member with"),
        ({"min_sites": 4}, "min_updates"),
        ({"files": {**CODE, "../a.py": b""}}, "not a Python file"),
        ({"files": {**CODE, "flobc/a.py": b""}}, "part of FLoBC"),
        ({"files": CODE, "requirements": ("numpy",)}, "not that of its genesis"),
        ({"files": CODE, "requirements": ("-r /secret",)}, "not a package"),
        ({"genesis": replace(GENESIS, task="installed:task")}, "lacks the code"),
        ({"genesis": replace(GENESIS, task="data:../b.csv")}, "outside their data"),
        ({"genesis": replace(GENESIS, task="data:b.csv?schema=s.json")}, "schema"),
        ({"genesis": replace(GENESIS, task="data:genomes")}, "other data than patients"),
        ({"genesis": replace(GENESIS, task="data:patients?test_share=0.21")}, "neither the shares"),
        ({"genesis": replace(GENESIS, task="data:patients?metric=roc_auc")}, "nor its metric"),
        (with_params(publish_loss=True), "training losses"),
        ({"files": {"task.py": b"# coding: latin-1\n"}}, "not in UTF-8"),
        ({"genesis": replace(PRIVATE, training='{"epochs":null,"steps":100}')}, "takes one step"),
        ({"genesis": replace(PRIVATE, task="data:patients")}, "needs a schema"),
        ({"genesis": replace(PRIVATE, task="data:patients?model=a/b&class_weight=balanced")}, "balanced weights"),
        ({"sizes": {"stranger": 5}}, "only invited sites"),
        ({"genesis": replace(GENESIS, training=json.dumps({"learning_rate": 10**400}))}, "settings are invalid"),
        (with_params(admission=AdmissionParams("open")), "only sites that consent"),
        (with_params(sync=SyncParams("ssp", min_updates=3)), "bsp"),
        (with_params(aggregation=AggregationParams(f"own:rule#{'0' * 64}")), "plug-in"),
    ],
)
def test_invalid_proposal(changes, words):
    require_ignored(build_board(FEDERATION), encode(sign("north", build_proposal(**changes))), "invalid", words)


def test_invalid_start():
    sites = Sites()
    other = sites.propose(build_proposal("other"), NAMES)
    start = conclude_proposal(sites.propose(build_proposal(), NAMES), 0)
    for name, consents, words in (
        ("west", start.consents, "north did not start"),
        ("north", start.consents[:2], "2 of the 3 sites"),
        ("north", start.consents[:1] * 3, "twice"),
        ("north", conclude_proposal(other, 0).consents, "another study"),
    ):
        require_ignored(sites.board, encode(sign(name, replace(start, consents=consents))), "invalid", words)
    sites.publish(sign("west", Status(start.study, "withdrawn")))
    require_ignored(sites.board, encode(sign("north", start)), "invalid", "west has taken back")
    assert tuple(sites.conclude().started.consents) == NAMES[:3]


def test_too_few_consents_end_a_proposal_at_its_deadline():
    sites = Sites()
    assert conclude_proposal(sites.propose(build_proposal(), NAMES[:2]), DEADLINE_S - 1) is None
    assert sites.conclude().cancellation.endswith("lacks south, west")
    assert compute_spent(sites.states["east"].participations, "patients", 1e-5) == 0


@pytest.mark.parametrize("datasets", [["a=0"], ["a=-1"], ["a=1=2"], ["a="], ["a=" + "9" * 17], ["a", "a=1"]])
def test_invalid_size_on_a_card(datasets):
    """STUDY-15."""
    with pytest.raises(DataError, match="card of west"):
        build_card(KEYS["west"], "west", build_certificate(), "", datasets)


@pytest.mark.parametrize("protocol", [GENESIS.version, GENESIS.version + 1])
def test_stopped_proposals_use_up_only_their_own_members_quota_until_the_next_version(protocol):
    sites = Sites()
    for seed in range(10):
        record = sign(
            "north", build_proposal(purpose="x" * 900_000, seed=seed, genesis=replace(GENESIS, version=protocol))
        )
        for each in (record, sign("north", Stop(record.digest, ""))):
            sites.board = apply_record(sites.board, encode(each))
    assert (len({**sites.board.studies, **sites.board.other_versions}), sites.board.ignored["excessive"]) == (8, 2)
    sites.publish(sign("west", build_proposal("other", purpose="x" * 900_000)))
    version = build_next_version(FEDERATION.first, add=[CARDS["stranger"]])
    for name in NAMES[:3]:
        sites.publish(sign(name, approve_version(KEYS[name], version)))
    assert not sites.board.charges


def test_a_former_key_frees_no_quota():
    """STUDY-7. A member that has replaced its card still has its former key."""
    sites = Sites()
    version = build_next_version(FEDERATION.first, remove=["west"])
    for name in NAMES:
        sites.board = apply_record(sites.board, encode(sign(name, approve_version(KEYS[name], version))))
    later = sign("north", build_proposal("later", genesis=replace(GENESIS, version=GENESIS.version + 1)))
    sites.publish(later)

    report = Report(later.digest, None, "", False, False, False, 0, "", "")
    assert apply_record(sites.board, encode(sign("west", report))).charges == sites.board.charges != ()


def test_no_other_record_makes_the_board_grow_without_end():
    sites = Sites()
    study = sites.propose(build_proposal()).proposed.id
    require_ignored(sites.board, encode(sign("west", Status(study, "declined", "x" * 10_000))), "invalid", "too long")
    later = sign("west", build_proposal("later", genesis=replace(GENESIS, version=GENESIS.version + 1)))
    sites.publish(later)
    sites.publish(sign("west", Status(later.digest, "running")))  # only a site's first one is noted
    assert apply_record(sites.board, encode(sign("west", Status(later.digest, "failed")))) == sites.board
