"""Which rejected records contradict a node's state, and when seals are split (CHAIN-55, CHAIN-56)."""

import hashlib
from dataclasses import replace

import pytest

from flobc.protocol.consensus.state_machine import take_record
from flobc.protocol.messages import Ready, Seal, Timeout, encode_record, sign
from flobc.protocol.roles.log_divergence import (
    Dissent,
    Reading,
    SplitSeals,
    advance_reading,
    find_split_seals,
    get_check_delay_ms,
    is_contradicted,
    judge_seals,
    note_rejected,
)
from tests.support.dialogue import HEIGHT, WRONG_DIGESTS, Chain, build_params, build_result, digest

MODEL = digest("model")


def reach(phase):
    """Return a chain in this phase of round 302, with a ready and a seal of its last validator for that round."""
    chain = Chain().skip_to(HEIGHT)
    states = {"open": chain.state}
    chain.close_round()
    seal = chain.build_seal(3, MODEL)
    ready = Ready(seal.chain, seal.validator, seal.height, seal.header, build_result(chain.state.closed, MODEL))
    states["closed"] = chain.state
    chain.ready(3, MODEL)
    states["ready"] = chain.state
    for validator in range(2):
        chain.ready(validator, MODEL)
    chain.state = states.get(phase, chain.state)
    return chain, {Ready: ready, Seal: seal}


def reject(chain, dissent, record):
    step = take_record(chain.state, encode_record(sign(record, chain.validators[3])))
    assert step.broken is not None
    return note_rejected(dissent, step)


@pytest.mark.parametrize(
    ("phase", "kind", "changes", "contradicts"),
    [
        ("open", Seal, {"height": HEIGHT - 1}, False),
        ("open", Seal, {"height": HEIGHT}, False),
        ("open", Seal, {}, True),
        ("open", Ready, {}, True),
        ("open", Seal, {"chain": MODEL}, False),
        ("closed", Ready, {"header": MODEL}, True),
        ("ready", Ready, {}, False),
        ("ready", Ready, {"height": HEIGHT + 2}, True),
        ("ready", Seal, {}, True),
        ("locked", Ready, {}, False),
        ("locked", Seal, {"height": HEIGHT + 2}, True),
        *(("locked", kind, {"header": other}, True) for kind in (Ready, Seal) for other in WRONG_DIGESTS),
    ],
)
def test_a_rejected_ready_or_seal_is_dissent_unless_it_is_late_or_a_copy(phase, kind, changes, contradicts):
    """CHAIN-55: only a seal of the next block can split its seals."""
    chain, records = reach(phase)
    record = replace(records[kind], **changes)
    dissent = reject(chain, Dissent(), record)
    assert dissent.validators == (record.validator,) * contradicts
    is_next_seal = contradicts and kind is Seal and record.height == HEIGHT + 1
    assert dissent.seals == ({record.validator: record.header} if is_next_seal else {})
    assert reject(chain, dissent, record) is dissent


def test_other_records_are_no_dissent():
    """CHAIN-55."""
    chain, records = reach("closed")
    assert reject(chain, Dissent(), Timeout(chain.state.chain, records[Seal].validator, HEIGHT + 9, 0)) == Dissent()
    valid = take_record(chain.state, encode_record(sign(records[Ready], chain.validators[3])))
    assert note_rejected(Dissent(), valid) == Dissent()


def test_more_than_f_validators_contradict_a_node():
    """CHAIN-55."""
    state = Chain(validators=7).state
    assert [is_contradicted(state, Dissent(state.validators[:count])) for count in (1, 2, 3, 4)] == [0, 0, 1, 1]


@pytest.mark.parametrize(
    ("sealed", "locked", "counts", "is_final"),
    [
        ("", "a", None, None),
        ("aabb", None, None, None),
        ("aabb", "a", None, None),
        ("abbb", None, None, None),
        ("abbb", "a", (3, 1), False),
        ("abbb", "c", (3, 1), False),
        ("abbb", "b", None, None),
        ("abb", "a", None, None),
        ("abbbbb", "a", None, None),
        ("bbbbbb", "a", None, None),
        ("aaabbb", None, (3, 3), True),
        ("aaabbbb", "b", (4, 3), True),
        ("abcd", "a", (1, 1, 1, 1), True),
        ("abcde", None, (1, 1, 1, 1, 1), True),
    ],
)
def test_seals_are_split_if_the_locked_header_or_every_header_cannot_get_a_quorum(sealed, locked, counts, is_final):
    """CHAIN-56: five of seven are a quorum."""
    state = Chain(validators=7).state
    seals = dict(zip(state.validators, map(digest, sealed), strict=False))
    split = judge_seals(state.configuration, HEIGHT, seals, locked and digest(locked))
    assert split == (counts and SplitSeals(HEIGHT, counts, 5, is_final))


def test_split_seals_are_found_before_and_after_the_lock():
    """CHAIN-56."""
    for phase in ("open", "closed"):
        state = reach(phase)[0].state
        dissent = Dissent(seals=dict(zip(state.validators, WRONG_DIGESTS * 2, strict=True)))
        assert find_split_seals(state, dissent) == SplitSeals(HEIGHT + 1, (2, 2), 3, is_final=True)

    chain, _ = reach("locked")
    dissent = Dissent(seals=dict.fromkeys(chain.state.validators[2:], digest("other")))
    chain.seal(0, MODEL)
    assert find_split_seals(chain.state, dissent) == SplitSeals(HEIGHT + 1, (2, 1), 3, is_final=False)


@pytest.mark.parametrize(
    ("timeout_ms", "delays_ms"),
    [(60_000, [70_000, 140_000, 280_000, 560_000, 600_000]), (700_000, [710_000] * 5)],
)
def test_the_time_between_checks_doubles_up_to_ten_minutes(timeout_ms, delays_ms):
    """CHAIN-55."""
    state = Chain(params=build_params(round_timeout_ms=timeout_ms)).state
    assert [get_check_delay_ms(state, num_checks) for num_checks in range(5)] == delays_ms


def test_a_reading_covers_each_record_with_its_offset():
    """CHAIN-55."""
    record = b"\x01" * 45
    expected = hashlib.sha256(MODEL + (7).to_bytes(8) + record).digest()
    assert advance_reading(Reading(5, MODEL), 7, record) == Reading(8, expected)


@pytest.mark.parametrize("garbage", [b"", b"\x01" * 44, bytes(500)])
def test_garbage_moves_only_the_offset_of_a_reading(garbage: bytes):
    """CHAIN-55, WIRE-17."""
    assert advance_reading(Reading(5, MODEL), 7, garbage) == Reading(8, MODEL)
