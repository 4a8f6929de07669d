"""STUDY-7, STUDY-8: south is honest. All other members and Kafka's operator work together against it."""

from contextlib import suppress
from dataclasses import replace
from functools import reduce

from hypothesis import event, given
from hypothesis import strategies as st

from flobc.errors import DataError
from flobc.protocol.encoding import encode, tagged
from flobc.studies.rules.board import apply_record, build_board, conclude_proposal
from flobc.studies.rules.consent import apply_board, approve, decline
from flobc.studies.rules.site_state import SiteState, list_running
from flobc.studies.rules.unpublished_records import list_unpublished
from flobc.study_proof.federation import (
    approve_version,
    build_next_version,
)
from flobc.study_proof.records import Consent, Start, Status, decode_body
from tests.support.studies import (
    CARDS,
    CODE,
    FEDERATION,
    GENESIS,
    KEYS,
    NAMES,
    Sites,
    build_proposal,
    build_site,
    restart,
    sign,
)

SOUTH = build_site("south")
PROPOSALS = [build_proposal(), build_proposal(files=CODE)]
"""Both have the same name, so a steward could take one for the other."""
STUDIES = [Sites().propose(proposal, NAMES) for proposal in PROPOSALS]
OTHERS = ("east", "north", "west")


def draw_start(random, study, published):
    """A Start with some accomplices, and with anything that could pass for south's consent."""
    real = study.consents["south"]  # even this signature must not count unless the site remembers giving it
    stolen = sign("west", decode_body(Consent, real))
    chosen = random.choice([real, real, real, None, stolen, replace(stolen, site=real.site), *published])
    consents = [study.consents[name] for name in random.sample(OTHERS, random.choice([1, 2, 2, 3, 3]))]
    consents += [chosen] if chosen else []
    return sign("north", Start(study.proposed.id, tuple(sorted(consents, key=lambda record: record.site))))


@given(st.randoms(use_true_random=True))
def test_no_chain_starts_at_a_site_without_its_consent(random):
    state = SiteState(CARDS["south"].key, FEDERATION)
    approved = {}
    declined = set()
    chains = {}
    published = []
    for _ in range(12):
        study = random.choice(STUDIES)
        proposed = study.proposed
        board = apply_record(build_board(FEDERATION), encode(proposed.record))  # the operator rewrites the past
        action = random.choice(["approve"] * 3 + ["wait"] * 6 + ["decline"])
        if action == "approve":
            approved[proposed.id] = proposed.proposal
            with suppress(DataError):
                state = approve(SOUTH, state, board, proposed.id, 0)
        elif action == "decline":
            declined.add(proposed.id)
            state = decline(state, proposed, "no")
        published += list_unpublished(SOUTH, state, board)
        records = [draw_start(random, study, published), *study.consents.values(), *published]
        shown = random.choices(records, k=random.randrange(3)) + records[:1]
        board = reduce(apply_record, map(encode, shown), board)
        state = restart(apply_board(SOUTH, state, board, 0))

        for running in list_running(state):
            event("a chain runs")
            study_id = running.proposed.id
            genesis = running.genesis
            assert study_id in approved.keys() - declined
            assert (
                replace(genesis, trainers=(), validators=(), names={}, salt=GENESIS.salt) == approved[study_id].genesis
            )
            assert running.genesis.names[state.find(study_id).consent.trainer] == "south"
            assert len(genesis.trainers) >= 3
            assert chains.setdefault(study_id, genesis) == genesis
    consents = [decode_body(Consent, record).study for record in set(published) if record.kind == "Consent"]
    assert len(consents) == len(set(consents))
    assert set(consents) <= approved.keys()


RECORDS = [
    sign("north", build_proposal("other", CODE)),
    STUDIES[0].consents["north"],
    sign("north", conclude_proposal(STUDIES[0], 0)),
    sign("north", Status(STUDIES[0].proposed.id, "declined", "no")),
    sign("north", approve_version(KEYS["north"], build_next_version(FEDERATION.first, remove=["west"]))),
]
BOARD = apply_record(build_board(FEDERATION), encode(STUDIES[0].proposed.record))


def change_byte(random, data):
    changed = bytearray(data)
    changed[random.randrange(len(data))] ^= random.randrange(1, 256)
    return bytes(changed)


@given(st.randoms(use_true_random=True))
def test_a_damaged_record_is_only_counted_even_if_a_member_signs_it(random):
    for record in RECORDS:
        damaged = apply_record(BOARD, change_byte(random, encode(record)))
        assert sum(damaged.ignored.values()) == 1
        assert replace(damaged, ignored={}, last_problem=None) == BOARD
        changed = replace(record, body=change_byte(random, record.body))
        signed = replace(changed, signature=KEYS["north"].sign(tagged("BoardRecord", changed.digest)))
        after = apply_record(BOARD, encode(signed))
        assert signed.digest in after.seen or replace(after, ignored={}, refusals={}, last_problem=None) == BOARD
