"""Records at the limits that the spec states, on both sides of each, and what their rejection says."""

from dataclasses import replace

import pytest

from flobc.errors import AuthenticationError, RemoteProtocolError
from flobc.protocol.consensus.authentication import authenticate, has_allowance, identify
from flobc.protocol.consensus.ballots import compute_list_digest, pack_votes
from flobc.protocol.consensus.joins_and_equivocation import apply_evidence, is_equivocation
from flobc.protocol.consensus.state import build_identity_key, compute_state_digest, decode_state
from flobc.protocol.consensus.voting import count_payload_bytes, count_payload_chunks, is_well_formed
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import SCORE_ONE, Genesis, ModelSpec, TensorSpec
from flobc.protocol.messages import (
    SHORTEST_SIGNED_BYTES,
    Approve,
    Ballot,
    BaseReport,
    Fault,
    Forget,
    Forgotten,
    Grant,
    MaskingKey,
    Presence,
    Ready,
    ScoringTimeout,
    Seal,
    Status,
    Timeout,
    UpdateHeader,
    Verdict,
    Vote,
    VoteBatch,
    decode_record,
    encode_record,
    get_record_type,
    sign,
)
from flobc.protocol.update_protection import get_protection
from tests.support.dialogue import (
    HEIGHT,
    WRONG_DIGESTS,
    Chain,
    build_batch,
    build_genesis,
    build_params,
    build_result,
    digest,
    identity,
)
from tests.support.masked_chain import MaskedChain

MODEL = digest("model")


def start(scheme="ssp", **changes) -> Chain:
    return Chain(params=build_params(scheme, min_attendance_ppm=0, **changes)).skip_to(HEIGHT)


@pytest.mark.parametrize(
    ("changes", "trained_bytes"),
    [
        ({"codec": "float32"}, 4000),
        ({"codec": "sign"}, 500),
        ({"codec": "sparse", "density_shift": 3}, 250),
        ({"codec": "sparse", "density_shift": 5}, 62),
        ({"codec": "int16", "payloads": "encrypted"}, 4000),
    ],
)
def test_the_size_of_a_payload_is_limited_by_its_codec(changes, trained_bytes):
    """ROUND-2: 1,000 trained coordinates and 29 others, in five chunks."""
    tensors = (TensorSpec("w", (1000,), "float32", "train"), TensorSpec("mean", (29,), "float32", "buffer"))
    genesis = replace(build_genesis(params=build_params(**changes)), model=ModelSpec(tensors, 1029, chunk_size=250))
    genesis = decode(Genesis, encode(genesis))
    box_bytes = get_protection(genesis.params).max_box_bytes
    assert count_payload_bytes(genesis) == trained_bytes + 4 * 29 + 8 * 5 + box_bytes
    assert count_payload_chunks(genesis) == (6 if "payloads" in changes else 5)


@pytest.mark.parametrize(
    ("changes", "is_valid"),
    [
        ({"size_bytes": 24, "num_examples": 1}, True),
        ({"size_bytes": 25}, False),
        ({"num_examples": 0}, False),
        ({"num_chunks": 0}, False),
        ({"num_chunks": 2}, False),
        ({"codec": "sign"}, False),
        *(({"chain": other}, False) for other in WRONG_DIGESTS),
    ],
)
def test_the_form_of_a_header(changes, is_valid):
    """ROUND-1, ROUND-2."""
    chain = start()
    assert is_well_formed(chain.state, chain.update(0, **changes)) == is_valid


def test_an_identity_has_the_trainer_the_base_and_k():
    """ROUND-2, CHAIN-47: the bytes sort like these three."""
    header = start().update(0, base=0x0102, k=0x0304)
    assert build_identity_key(header) == header.trainer + bytes(6) + b"\x01\x02\x03\x04"


@pytest.mark.parametrize(
    ("score", "fault", "counts"),
    [
        (SCORE_ONE, Fault.NONE, True),
        (-SCORE_ONE, Fault.NONE, True),
        (SCORE_ONE + 1000, Fault.NONE, False),
        (1001, Fault.NONE, False),
        (-SCORE_ONE, Fault.BAD_LENGTH, True),
        (-SCORE_ONE - 1000, Fault.BAD_LENGTH, False),
        (-SCORE_ONE + 1000, Fault.BAD_KEYS, False),
    ],
)
def test_a_vote_counts_only_as_a_rounded_score_or_a_fault_with_the_lowest_one(score, fault, counts):
    """ROUND-4, ROUND-6: a skipped item does not end the batch."""
    chain = start()
    first, second = chain.update(0), chain.update(1)
    votes = [Vote(first.update_id, score, fault, 1), Vote(second.update_id, 0, Fault.NONE, 1)]
    chain.say(build_batch(chain.state, chain.validators[0].public_key, (first, second), votes), chain.validators[0])
    assert list(chain.state.core.pending) == [first.update_id] * counts + [second.update_id]


@pytest.mark.parametrize(
    ("before", "stated", "after"), [(5, 1, 6), (5, 9, 9), (2**32 - 2, 1, 2**32 - 1), (2**32 - 1, 1, 2**32 - 1)]
)
def test_a_trainers_count_of_updates_rises_with_each_one_up_to_its_limit(before, stated, after):
    """PRIV-16."""
    chain = start().change_trainer(0, updates=before)
    chain.vote(0, chain.update(0, updates=stated))
    assert chain.entry(0).updates == after


def test_a_report_counts_only_for_the_open_round():
    """ROUND-5."""
    chain = start()
    for height in (HEIGHT - 1, HEIGHT + 1):
        with chain.refuses("ROUND-5"):
            chain.report(0, loss=1, height=height)
    chain.report(0, loss=1)
    assert list(chain.state.core.reports.values()) == [BaseReport(HEIGHT, 1, 0)]


@pytest.mark.parametrize(
    ("losses", "median"), [((7, 1, 3), 3), ((8, 1, 3, 100), 5), ((9, 2, 40, 4, 1), 4), ((0, -9, -4, 1, -7, -1), -3)]
)
def test_a_headers_loss_is_the_median_of_the_reports_rounded_down(losses, median):
    """ROUND-18."""
    chain = Chain(validators=len(losses))
    for validator, loss in enumerate(losses):
        chain.report(validator, loss)
    assert chain.play_round().header.loss == median


def test_a_batch_may_have_255_headers_257_ballots_and_255_verdicts():
    """ROUND-5, ROUND-28."""
    chain = start()
    signer = chain.validators[0]
    header = chain.update(0)

    def send(headers=255, ballots=257, verdicts=255):
        listed = (header,) * headers
        ballot = Ballot(compute_list_digest(listed), (Verdict(0, Fault.NONE, 1),) * verdicts, choices=b"\x01")
        empty = Ballot(digest("list"), (), b"")
        chain.say(
            VoteBatch(chain.state.chain, signer.public_key, None, listed, (ballot, *[empty] * (ballots - 1))), signer
        )

    with chain.refuses("ROUND-5", "at most 255 headers"):
        send(headers=256)
    for excess in ({"ballots": 258}, {"verdicts": 256}):
        with chain.refuses("ROUND-28", "at most 257 ballots, each with at most 255 verdicts"):
            send(**excess)
    send()
    assert list(chain.state.core.pending) == [header.update_id]


def test_a_ballot_has_one_byte_for_each_place_up_to_its_last_vote():
    """ROUND-20."""
    chain = start()
    headers = [chain.update(0, k=k) for k in range(6)]
    votes = [Vote(headers[place].update_id, score, Fault.NONE, 1) for place, score in ((0, 7), (2, 8), (3, 7))]
    (ballot,) = pack_votes({}, headers, votes)
    assert (ballot.choices, [verdict.score for verdict in ballot.verdicts]) == (bytes([1, 0, 2, 1]), [7, 8])


def test_invalid_timeout_of_another_round_or_step():
    """ROUND-17."""
    chain = start()
    chain.expire()
    for height, step in ((HEIGHT, 1), (HEIGHT + 2, 1), (HEIGHT + 1, 0), (HEIGHT + 1, 2), (HEIGHT + 1, 2**32 - 2)):
        with chain.refuses("ROUND-17", f"the open round (height {HEIGHT + 1}, step 1)"):
            chain.timeout(0, height, step)
    chain.close_round()
    with chain.refuses("ROUND-17", "none open"):
        chain.timeout(0)


def test_a_quorum_of_timeouts_for_the_open_round_ends_the_grace_period():
    """SYNC-25."""
    chain = start().change_trainer(0, status=Status.OVERDUE)
    for height in (HEIGHT, HEIGHT + 2):
        with chain.refuses("SYNC-25"):
            chain.timeout(0, height, step=2**32 - 1)
    for validator in range(3):
        assert chain.entry(0).status is Status.OVERDUE
        chain.timeout(validator, step=2**32 - 1)
    assert chain.entry(0).status is Status.MISSING


def test_invalid_scoring_timeout_of_another_pass():
    """JOINT-5."""
    chain = start(scoring="joint")
    signer = chain.validators[0]
    with chain.refuses("JOINT-5", "the current pass (none)"):
        chain.say(ScoringTimeout(chain.state.chain, signer.public_key, HEIGHT + 1, MODEL), signer)

    chain.fix_updates()
    chain.assess(by=range(3))
    subject = chain.state.scoring.subject
    for named in ((HEIGHT, subject), (HEIGHT + 2, subject), *((HEIGHT + 1, other) for other in WRONG_DIGESTS)):
        with chain.refuses("JOINT-5", f"the current pass ({subject.hex()[:12]} at height {HEIGHT + 1})"):
            chain.say(ScoringTimeout(chain.state.chain, signer.public_key, *named), signer)


def test_invalid_ready_or_seal_of_another_height_or_header():
    """ROUND-13, ROUND-15."""
    chain = start()
    signer = chain.validators[3]
    with chain.refuses("ROUND-13", "no closed round"):
        chain.say(Seal(chain.state.chain, signer.public_key, HEIGHT + 1, MODEL), signer)

    chain.close_round()
    seal = chain.build_seal(3, MODEL)
    ready = Ready(seal.chain, seal.validator, seal.height, seal.header, build_result(chain.state.closed, MODEL))
    for header in (*WRONG_DIGESTS, MODEL):
        with chain.refuses("ROUND-13", "the header that the log and this result determine"):
            chain.say(replace(ready, header=header), signer)

    for validator in range(3):
        chain.ready(validator, MODEL)
    for height in (HEIGHT, HEIGHT + 2):
        with chain.refuses("ROUND-13", f"waits for seals (height {HEIGHT + 1})"):
            chain.say(replace(seal, height=height), signer)
    for header in (*WRONG_DIGESTS, MODEL):
        with chain.refuses("ROUND-15", "the locked header"):
            chain.say(replace(seal, header=header), signer)


@pytest.mark.parametrize(("shares", "treatments"), [(2, 2), (4, 4), (3, 2), (3, 4), (2, 3), (4, 3)])
def test_invalid_result_without_one_share_and_one_treatment_for_each_update(shares, treatments):
    """ROUND-13."""
    chain = start()
    chain.close_round()
    result = build_result(chain.state.closed, MODEL)
    result = replace(result, shares=result.shares[:1] * shares, treatments=result.treatments[:1] * treatments)
    with pytest.raises(RemoteProtocolError, match=f"{shares} shares and {treatments} treatments"):
        chain.state.closed.build_proposal(result)


def test_only_two_versions_of_one_update_or_seal_of_one_chain_conflict():
    """CHAIN-12: in either order."""
    chain = start()

    def seal(validator=1, **changes):
        signer = chain.validators[validator]
        return sign(replace(Seal(chain.state.chain, signer.public_key, HEIGHT, digest("other")), **changes), signer)

    header = chain.update(1)
    sealed = decode_record(encode_record(seal(header=MODEL)))
    pairs = [
        (header, chain.update(1, norm=7), True),
        (header, chain.update(1), False),
        (header, chain.update(1, k=1), False),
        (header, chain.update(2), False),
        (header, chain.update(1, chain=MODEL), False),
        (header, replace(header, norm=7), False),
        (header, sealed, False),
        (sealed, seal(), True),
        (sealed, seal(header=digest("model")), False),
        (sealed, seal(height=HEIGHT + 1), False),
        (sealed, seal(validator=2), False),
        (sealed, seal(chain=MODEL), False),
    ]
    for first, second, is_conflict in pairs:
        assert is_equivocation(first, second) == is_equivocation(second, first) == is_conflict

    for other in WRONG_DIGESTS:
        with pytest.raises(RemoteProtocolError, match="CHAIN-12"):
            apply_evidence(chain.state, chain.evidence(seal(chain=other), seal(chain=other, header=MODEL)))


def test_a_conviction_removes_only_the_conflicting_update():
    """CHAIN-12."""
    chain = start()
    updates = [chain.update(trainer) for trainer in range(3)]
    for update in updates:
        chain.vote(0, update)
    chain.send(chain.evidence(updates[1], chain.update(1, norm=7)))
    assert list(chain.state.core.pending) == [updates[0].update_id, updates[2].update_id]


@pytest.mark.parametrize("wrong", WRONG_DIGESTS)
def test_invalid_invitation_or_record_of_another_chain(wrong):
    """CHAIN-9, WIRE-9."""
    chain = start(mode="invite")
    secret = identity("secret")
    invitation = sign(replace(chain.invite(secret, expires_height=400), chain=wrong), identity("operator"))
    with chain.refuses("CHAIN-9", "signed by this chain's operator"):
        chain.join(identity("newcomer"), invitation, secret)
    with chain.refuses("WIRE-9", f"chain {chain.state.chain.hex()[:12]}"):
        chain.say(Timeout(wrong, chain.validators[0].public_key, HEIGHT + 1, 0), chain.validators[0])


def test_invalid_invitation_of_any_other_operator():
    """CHAIN-9."""
    chain = start(mode="invite")
    secret = identity("secret")
    for operator in (*chain.validators, *chain.trainers):
        with chain.refuses("CHAIN-9", "signed by this chain's operator"):
            chain.join(identity("newcomer"), chain.invite(secret, 1, 400, operator), secret)


@pytest.mark.parametrize("wrong", WRONG_DIGESTS)
def test_invalid_state_with_another_digest(wrong):
    """CHAIN-20."""
    data = encode(Chain().state.core)
    actual = compute_state_digest(data).hex()[:12]
    with pytest.raises(RemoteProtocolError) as caught:
        decode_state(data, wrong)
    assert (caught.value.expected, caught.value.actual) == (f"the state {wrong.hex()[:12]}", actual)


def find_broken_rule(state, kind, num_bytes):
    """Return the rule that a record of this length breaks if it has only zeros: WIRE-9 if the length is allowed."""
    with pytest.raises(AuthenticationError) as caught:
        authenticate(state, kind, bytes([get_record_type(kind)]).ljust(num_bytes, b"\0"))
    return caught.value.rule


@pytest.mark.parametrize(
    ("is_masked", "kind", "longest"),
    [(False, Seal, 512), (False, UpdateHeader, 512), (True, Seal, 512), (True, UpdateHeader, 512 + 32 * 32 + 3 * 8)],
)
def test_the_length_of_a_short_record_is_checked_first(is_masked, kind, longest):
    """WIRE-17, MASK-7: a masked header adds up to 32 digests, and a peak for each of the model's three segments."""
    state = (MaskedChain() if is_masked else Chain()).state
    lengths = (SHORTEST_SIGNED_BYTES - 1, SHORTEST_SIGNED_BYTES, longest, longest + 1)
    assert [find_broken_rule(state, kind, length) for length in lengths] == ["WIRE-3", "WIRE-9", "WIRE-9", "WIRE-11"]


def test_a_record_of_the_log_has_at_most_256_kib():
    """WIRE-11."""
    chain = Chain()
    longest = bytes([get_record_type(VoteBatch)]).ljust(256 * 1024, b"\0")
    with chain.refuses("WIRE-9"):
        chain.send(longest)
    with chain.refuses("WIRE-11"):
        chain.send(longest + b"\0")


@pytest.mark.parametrize(("data", "actual"), [(b"\xfe\x01", "fe"), (b"", "no bytes")])
def test_invalid_type_of_a_record(data, actual):
    """WIRE-10."""
    with pytest.raises(AuthenticationError) as caught:
        identify(data, "log")
    assert caught.value.actual == actual


@pytest.mark.parametrize(
    ("kinds", "allowance"), [((Ready, Forget, Grant, MaskingKey), 4), ((Approve, Presence, Forgotten), 16)]
)
def test_the_allowances_are_those_of_the_spec(kinds, allowance):
    """ROUND-27."""
    state = Chain().state
    for kind in kinds:
        assert has_allowance(replace(state, used_allowances={(kind, MODEL): allowance - 1}), kind, MODEL)
        assert not has_allowance(replace(state, used_allowances={(kind, MODEL): allowance}), kind, MODEL)


def test_an_allowance_lasts_until_a_round_closes():
    """ROUND-27."""
    chain = start()
    chain.announce(0, Status.STOPPED)
    chain.announce(0, Status.PRESENT)
    chain.timeout(0)
    assert chain.state.used_allowances == {(Presence, chain.trainers[0].public_key): 2}
    chain.close_round()
    assert chain.state.used_allowances == {}
