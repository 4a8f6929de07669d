"""The rules of secure aggregation, record by record. tests/property/test_masking_properties.py attacks them."""

import hashlib
import itertools
from dataclasses import replace
from random import Random

import pytest
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from flobc.adapters.grpc.clients import require_block_layout
from flobc.analysis.problem_notices import NoticeWatch
from flobc.chain.update_readers import describe_readers
from flobc.errors import UsageError
from flobc.preparation.resolve import resolve
from flobc.protocol.blocks import Backstop, Closing, find_body_defect
from flobc.protocol.configuration import Plan
from flobc.protocol.consensus.ballots import MAX_LIST_LENGTH
from flobc.protocol.consensus.reconfiguration import validate_plan
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import MAX_RECORD_BYTES
from flobc.protocol.consensus.unmasking import find_unmasking_defect
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import ModelSpec, TensorSpec
from flobc.protocol.joint_scoring import RECENT_ROUNDS, encode_loss
from flobc.protocol.masking import SEGMENTS_PER_KIND, Seeds, decode_peak, encode_peak, list_segment_ends
from flobc.protocol.messages import (
    Ballot,
    Endorsement,
    Fault,
    MaskedFields,
    MaskingKey,
    SeedShares,
    Status,
    Verdict,
    VoteBatch,
    encode_record,
    sign,
)
from flobc.protocol.params import MAX_MASKING_TRAINERS, MAX_MASKING_VALIDATORS
from flobc.protocol.secret_sharing import combine_shares, derive_scalar, split_secret
from tests.support.dialogue import Chain, build_genesis, build_params, identity
from tests.support.masked_chain import MaskedChain, build_masked_params

ORDER = 2**252 + 27742317777372353535851937790883648493
"""Of Ed25519's group (RFC 8032)."""


@pytest.fixture
def chain():
    return MaskedChain().record_keys()


def fix_list(chain, *trainers):
    chain.fix_updates(*chain.train(*trainers))
    return chain.state.scoring.masked


def finish(chain, **losses):
    """Open the sum, assess it in every pass alike, and certify the block."""
    chain.open_sum()
    while chain.state.scoring is not None:
        chain.assess(**losses)
    return chain.commit()


def test_shares_are_the_values_of_a_polynomial_and_any_three_of_five_give_the_secret():
    """MASK-6."""
    secret, *coefficients = (derive_scalar("Test", bytes([index])) for index in range(3))
    shares = split_secret(secret, coefficients, 5)
    c, a, b = (int.from_bytes(each, "little") for each in (secret, *coefficients))
    assert [int.from_bytes(each, "little") for each in shares] == [(a * x * x + b * x + c) % ORDER for x in range(1, 6)]
    for size in (2, 3, 4):
        for holders in itertools.permutations(range(1, 6), size):
            assert (combine_shares({each: shares[each - 1] for each in holders}) == secret) == (size >= 3)


def test_a_mask_is_the_key_stream_that_the_spec_names():
    """MASK-5."""
    seed = bytes(range(32))
    key = hashlib.sha512(b"\x0cflobc/1/Mask" + seed).digest()[:32]
    stream = Cipher(algorithms.AES(key), modes.CTR(bytes(7) + b"\x02" + bytes(8))).encryptor().update(bytes(40))
    assert list(Seeds((), (seed,)).expand(2, 40)) == [(-1, stream)]


@pytest.mark.parametrize(
    ("changes", "validators", "needed"),
    [
        ({"scoring": "joint"}, 4, "--scoring none"),
        ({"policy": "penalty"}, 4, "--trust none"),
        ({"rule": "median"}, 4, "--aggregator weighted_mean"),
        ({"norm_factor_ppm": 1}, 4, "--norm-factor 0%"),
        ({"codec": "sparse"}, 4, "--codec int16"),
        ({"payloads": "encrypted"}, 4, "--no-encryption"),
        ({"max_weight_ppm": 500_000}, 4, "--max-weight 100%"),
        ({"scheme": "ssp"}, 4, "--sync bsp"),
        ({"late_at_full_weight": True}, 4, "--no-late-at-full-weight"),
        ({"participation_ppm": 900_000}, 4, "--participation 100%"),
        ({"mode": "open"}, 4, "an --admission other than open"),
        ({"min_updates": 2}, 4, "--min-updates of at least 3"),
        ({"max_trainers": 65}, 4, "at most 64 trainers"),
        ({}, 1, "at least 2 validators"),
        ({}, 33, "at most 32 validators"),
    ],
)
def test_invalid_genesis_that_needs_single_updates_or_weakens_the_masks(changes, validators, needed):
    """MASK-1."""
    with pytest.raises(UsageError, match=f"Secure aggregation needs {needed}"):
        build_initial_state(build_genesis(validators, 4, build_masked_params(**changes)))


@pytest.mark.parametrize(
    ("changes", "problem"),
    [
        ({"min_updates": 3}, "no plan can lower"),
        ({"secure_aggregation": False}, "secure aggregation of a chain cannot change"),
        ({"scoring": "alone"}, "needs --scoring none"),
    ],
)
def test_invalid_plan_that_weakens_secure_aggregation(changes, problem):
    """MASK-1."""
    state = MaskedChain(min_updates=4).state
    configuration = replace(state.configuration, params=build_masked_params(**{"min_updates": 4} | changes))
    with pytest.raises(UsageError, match=problem):
        validate_plan(state, Plan(state.chain, 0, configuration))


def test_invalid_masking_on_another_chain():
    """MASK-1."""
    chain = Chain(params=build_params())
    signer = chain.trainers[0]
    with chain.refuses("MASK-2"):
        chain.say(MaskingKey(chain.state.chain, signer.public_key, 0, identity("key").public_key, 1), signer)
    with chain.refuses("ROUND-5"):
        chain.vote(0, chain.update(0, masking=MaskedFields((), ())))


@pytest.mark.parametrize(
    ("payloads", "statement"), [("open", "public"), ("encrypted", "encrypted; each validator could read each one")]
)
def test_the_statement_of_readers_without_masks(payloads, statement):
    assert describe_readers(build_genesis(params=build_params(payloads=payloads))) == statement


@pytest.mark.parametrize(("mode", "creator"), [("allowlist", ""), ("invite", ", which the owner of the invitations")])
def test_the_statement_of_readers_names_each_way(mode, creator):
    statement = describe_readers(build_genesis(4, 4, build_masked_params(mode=mode)))
    assert (
        f"only sums of at least 3 are readable, unless 2 validators collude, or 2 trainers{creator or ';'}" in statement
    )
    assert statement.endswith("sums with and without a trainer can reveal its update")


@pytest.mark.parametrize(
    ("validators", "changes", "words"),
    [
        (4, {}, "Kafka's operator may keep an update out"),
        (3, {}, "or one validator may keep an update out"),
        (3, {"min_updates": 4}, "claims can change their weights"),
        (3, {"min_updates": 4, "weight_by": "equal"}, "all trainers with fixed weights"),
    ],
)
def test_the_statement_of_readers_names_the_parties_that_can_change_a_sum(validators, changes, words):
    assert words in describe_readers(build_genesis(validators, 4, build_masked_params(mode="allowlist", **changes)))


def test_the_largest_records_fit_into_the_log(chain):
    """MASK-1, WIRE-11."""
    digest = bytes(32)
    items = ((digest,) * MAX_MASKING_TRAINERS,) * MAX_MASKING_TRAINERS
    fields = MaskedFields((digest,) * MAX_MASKING_VALIDATORS, (0,) * (3 * SEGMENTS_PER_KIND + 1))
    headers = (chain.update(0, masking=fields),) * MAX_MASKING_TRAINERS
    votes = (Ballot(digest, (Verdict(0, Fault.NONE, 0),), bytes(MAX_LIST_LENGTH)),) * MAX_MASKING_TRAINERS
    for record in (SeedShares(digest, digest, digest, items), VoteBatch(digest, digest, None, headers, votes)):
        assert len(encode_record(record)) <= MAX_RECORD_BYTES


def test_the_first_block_records_all_keys_and_weighs_by_size():
    """MASK-2, MASK-3, MASK-4."""
    chain = MaskedChain()
    chain.hear(MaskingKey, *chain.validator_processes, *chain.trainer_processes[:3])
    assert chain.state.closed is None, "the last trainer has until the deadline"
    chain.hear(MaskingKey, chain.trainer_processes[3])
    block = chain.commit(chain.genesis.initial_model)
    assert (block.header.closing, block.body.decisions) == (Closing.KEYS, ())
    cohort = chain.state.core.cohort
    assert [own.levels for own in cohort.trainers.values()] == [3270, 6540, 9810, 13081]
    assert list(cohort.validators.values()) == [each.masking.public_key for each in chain.validator_processes]


def test_the_first_round_needs_enough_keys_even_after_its_deadline():
    """MASK-4."""
    chain = MaskedChain()
    chain.hear(MaskingKey, *chain.validator_processes[:2], *chain.trainer_processes[:2])
    chain.expire()
    chain.hear(MaskingKey, chain.trainer_processes[2])
    assert chain.state.closed is None, "two validators cannot open a sum"
    chain.hear(MaskingKey, chain.validator_processes[2])
    assert chain.state.closed.template.closing is Closing.KEYS


def test_invalid_masking_key_that_is_replayed_early_or_from_a_stranger(chain):
    """MASK-2."""
    trainer = chain.trainers[0]
    record = MaskingKey(chain.state.chain, trainer.public_key, 1, identity("second key").public_key, 1)
    stranger = identity("stranger")
    for changed, signer in (
        (replace(record, height=0), trainer),
        (replace(record, height=2), trainer),
        (replace(record, key=chain.trainer_processes[0].masking.public_key), trainer),
        (replace(record, member=stranger.public_key), stranger),
    ):
        with chain.refuses("MASK-2"):
            chain.say(changed, signer)
    with chain.refuses("WIRE-13"):
        chain.say(replace(record, key=bytes(32)), trainer)
    chain.say(record, trainer)
    with chain.refuses("MASK-2"):
        chain.send(chain.trainer_processes[0].sent[0])


def test_a_restarted_trainer_costs_no_deadline_and_is_back_in_the_next_round(chain):
    """MASK-2, MASK-3, MASK-5."""
    chain.hear(MaskingKey, chain.restart_trainer(3))
    chain.decide(*chain.train())
    block = finish(chain)
    assert (block.header.closing, len(block.accepted)) == (Closing.COMPLETE, 3)
    assert len(chain.train()) == 4


def test_a_round_that_a_restart_leaves_with_too_few_closes_at_once():
    """MASK-4, MASK-8."""
    chain = MaskedChain(trainers=3).record_keys()
    chain.hear(MaskingKey, chain.restart_trainer(2))
    chain.decide(*chain.train())
    block = chain.commit(chain.genesis.initial_model)
    assert (block.header.closing, block.header.unmasking) == (Closing.KEYS, None)
    assert chain.outcomes() == [(0, "TOO_FEW"), (1, "TOO_FEW")]
    assert len(chain.train()) == 3


def test_a_trainer_that_has_left_and_may_not_return_yet_still_ends_a_stall():
    """MASK-4."""
    chain = MaskedChain(trainers=3).record_keys()
    chain.announce(2, Status.STOPPED)
    chain.decide(*chain.train(0, 1))
    chain.expire()
    assert chain.state.closed is None
    chain.hear(MaskingKey, chain.restart_trainer(2))
    assert chain.state.closed.template.closing is Closing.KEYS


def test_a_slow_trainer_that_may_not_return_yet_counts_by_its_update(chain):
    """MASK-4. Without it, the chain would wait for the trainer that has stopped, although three are alive."""
    slow = chain.trainers[3].public_key
    while (status := chain.state.core.trainers[slow].status) is not Status.MISSING:
        if status is Status.OVERDUE:
            chain.announce(3, Status.PRESENT)
        fix_list(chain, 0, 1, 2)
        finish(chain)
    chain.announce(2, Status.STOPPED)
    chain.hear(MaskingKey, chain.restart_trainer(0))
    chain.decide(*chain.train(1, 3))
    assert chain.state.closed.template.closing is Closing.KEYS


def test_a_trainer_that_keeps_starting_again_causes_a_notice_that_blames_no_other(caplog):
    """MASK-4."""
    chain = MaskedChain(trainers=3).record_keys()
    for _ in range(6):
        chain.decide(*chain.train(1, 2))
        (record,) = chain.restart_trainer(0).show(chain.state)
        chain.validator_processes[0].show(chain.state)
        with caplog.at_level("INFO"):
            chain.validator_processes[0].node.on_announcement(record)
        chain.send(record)
        chain.commit(chain.genesis.initial_model)
    (notice,) = NoticeWatch(chain.state.params, chain.blocks).list_notices()
    assert (notice.cause, notice.parties) == ("masking_keys", ())
    assert caplog.text.count(f"{chain.state.get_name(record.member)} has started again") == 6


def test_one_validators_new_key_does_not_end_a_slow_round(chain):
    """MASK-4."""
    chain.hear(MaskingKey, chain.restart_validator(0))
    chain.expire()
    assert chain.state.closed is None
    chain.hear(MaskingKey, chain.restart_validator(1))
    assert chain.state.closed.template.closing is Closing.KEYS


def test_a_header_states_no_norm_and_a_plain_one_does_not_count(chain):
    """MASK-7."""
    header = chain.train(0)[0]
    assert header.norm == 0
    fields = header.masking
    for changes in ({"norm": 1}, {"masking": None}, {"masking": replace(fields, peaks=fields.peaks[1:])}):
        with chain.refuses("ROUND-5"):
            chain.vote(0, sign(replace(header, **changes), chain.trainers[0]))


def test_weights_follow_the_levels_and_few_updates_make_a_shorter_step():
    """MASK-8."""
    chain = MaskedChain(trainers=6, min_attendance_ppm=0).record_keys()
    fix_list(chain, 0, 1, 2)  # with 600 of 2,100 examples, and so less than half
    shares = [item.share / 2**20 for item in finish(chain).body.decisions]
    assert shares == pytest.approx([100 / 1050, 200 / 1050, 300 / 1050], abs=1e-4)


def test_invalid_steps_before_their_turn(chain):
    """MASK-9, MASK-10, MASK-11."""
    masked = fix_list(chain)
    certified = chain.fork()
    certified.hear(Endorsement, *chain.validator_processes)
    (shares,) = chain.validator_processes[0].show(certified.state)
    signer = chain.validators[0]
    with chain.refuses("MASK-10"):
        chain.send(shares)
    with chain.refuses("MASK-11"):
        chain.assess(by=[0])
    with chain.refuses("MASK-9"):
        chain.say(Endorsement(chain.state.chain, signer.public_key, 2, bytes(32)), signer)
    with chain.refuses("MASK-9"):
        chain.say(Endorsement(chain.state.chain, signer.public_key, 3, masked.digest), signer)
    endorsement = chain.say(Endorsement(chain.state.chain, signer.public_key, 2, masked.digest), signer)
    with chain.refuses("MASK-9"):
        chain.send(endorsement)


def test_invalid_shares_of_a_lying_validator_and_the_others_open_the_sum(chain):
    """MASK-10."""
    fix_list(chain, 0, 1, 2)
    chain.hear(Endorsement, *chain.validator_processes[1:])
    (shares,) = chain.validator_processes[0].show(chain.state)
    first, *others = shares.items
    for items in ([(bytes(32), *first[1:]), *others], [(*first[:3], bytes(32)), *others], others, [()] * 3):
        with chain.refuses("MASK-10"):
            chain.say(replace(shares, items=tuple(items)), chain.validators[0])
    chain.hear(SeedShares, *chain.validator_processes[1:])
    seeds = chain.state.scoring.body.unmasking.seeds
    assert (len(seeds.added), len(seeds.subtracted)) == (6, 0), "three own seeds, and three with the last trainer"


def spoil_boxes(chain, header, validators):
    payload = chain.payloads[header.update_id]
    boxes = bytes(128 * validators) + payload.chunks[0][128 * validators :]
    chain.payloads[header.update_id] = replace(payload, chunks=(boxes, *payload.chunks[1:]))


def test_one_false_box_is_logged_and_does_not_stop_the_round(chain, caplog):
    """MASK-10."""
    header = next(iter(fix_list(chain).headers.values()))
    spoil_boxes(chain, header, 1)
    assert len(finish(chain).accepted) == 4
    assert f"{chain.state.get_name(header.trainer)} gave this validator false shares" in caplog.text


def test_without_enough_shares_the_round_closes_at_a_deadline(chain):
    """MASK-11."""
    spoil_boxes(chain, next(iter(fix_list(chain).headers.values())), 2)
    chain.open_sum()
    assert chain.state.closed is None
    chain.expire()
    assert chain.commit(chain.genesis.initial_model).header.unmasking is None
    assert {reason for _, reason in chain.outcomes()} == {"NOT_UNMASKED"}


def test_a_copy_that_enters_the_log_first_opens_no_sum_without_the_original(chain):
    """MASK-11, ROUND-11: the copy spoils the sum like any other garbage."""
    original, *others = chain.train(0, 1, 2)
    copy = sign(replace(original, trainer=chain.trainers[3].public_key), chain.trainers[3])
    chain.payloads[copy.update_id] = chain.payloads[original.update_id]
    chain.decide(copy, original, *others)
    chain.open_sum()
    chain.expire()

    assert chain.commit(chain.genesis.initial_model).header.unmasking is None
    assert chain.outcomes() == [(index, "NOT_UNMASKED") for index in (3, 0, 1, 2)]


@pytest.mark.parametrize(("given", "is_opened"), [({}, False), ({"min_updates": 3}, True)])
def test_a_withheld_vote_opens_no_sum_by_default(given, is_opened):
    """MASK-8: one of three validators does not vote on the first update."""
    settings, _ = resolve({"task": "synthetic", "secure_aggregation": True, "trainers": 4, "validators": 3, **given})
    chain = MaskedChain(validators=3, min_updates=settings.params.sync.min_updates).record_keys()
    first, *others = chain.train()
    chain.faults(first, Fault.NONE, Fault.NONE)
    chain.decide(*others)
    chain.expire()
    chain.open_sum()
    assert any(isinstance(each, SeedShares) for each in chain.validator_processes[0].sent) == is_opened


def test_masks_that_do_not_cancel_give_no_step(chain):
    """MASK-11."""
    first, *others = chain.train()
    chain.decide(chain.spoil_masks(first), *others)
    chain.open_sum()
    assert {item.reason.name for item in chain.state.closed.body.decisions} == {"NOT_UNMASKED"}


def test_a_block_commits_to_its_seeds(chain):
    """MASK-11."""
    fix_list(chain, 1, 2, 3)
    block = finish(chain)
    require_block_layout(encode(block))
    assert find_body_defect(block.header, block.body) is None
    for changed in (None, replace(block.body.unmasking, divisor=1)):
        assert find_body_defect(block.header, replace(block.body, unmasking=changed))[0] == "MASK-11"


def test_a_verifier_without_the_log_notices_what_cannot_have_opened_a_sum(chain):
    """MASK-8, MASK-11, MASK-12."""
    fix_list(chain, 1, 2, 3)
    body = finish(chain).body
    params = chain.state.params
    unmasking = body.unmasking
    assert find_unmasking_defect(params, body) is None
    assert find_unmasking_defect(build_masked_params(min_updates=4), body)[0] == "MASK-8"
    for rule, changes in (
        ("MASK-11", {"seeds": replace(unmasking.seeds, added=unmasking.seeds.added[1:])}),
        ("MASK-11", {"peaks": (0,) * len(unmasking.peaks)}),
        ("MASK-12", {"exponents": (61, *unmasking.exponents[1:])}),
    ):
        assert find_unmasking_defect(params, replace(body, unmasking=replace(unmasking, **changes)))[0] == rule


def test_a_sum_of_peaks_tells_only_the_widest_range_that_a_trainer_needs():
    """MASK-7. Whatever the other trainers need, the sums are the same 128 numbers, each as often."""

    def list_sums(*others):
        rest = sum(encode_peak(largest, 1, 0x9E3779B97F4A7C15) for largest in others)
        return sorted((encode_peak(0.03, 1, random) + rest) % 2**64 for random in range(128))

    assert list_sums() == list_sums(0.02, 0.03) == list_sums(0.0, 1e-9) == [at << 57 for at in range(128)]
    needs = {1e-9: -4, 0.03: -4, 0.04: -3, 0.5: 0, 0.51: 1, 8.0: 4, 1e30: 4}
    assert {largest: decode_peak(encode_peak(largest, 1, 1)) for largest in needs} == needs
    assert decode_peak(1) == 4, "a forged peak asks for no more"


@pytest.mark.parametrize(
    ("scale", "loss", "lowest", "highest"),
    [(2.0**8, 0.5, 4, 5), (2.0**8, 9.0, 1, 1), (2.0**-20, 9.0, -3, -3), (0.0, 0.5, 1, 1)],
    ids=["they rise", "but not without a step", "they fall slowly", "zeros say nothing"],
)
def test_ranges_follow_the_updates(monkeypatch, scale, loss, lowest, highest):
    """MASK-12. The masking keys are fixed, because one random sum of peaks in 128 hides its maximum (MASK-7)."""
    monkeypatch.setattr("os.urandom", Random(0).randbytes)
    chain = MaskedChain().record_keys()
    chain.scale = scale
    fix_list(chain)
    finish(chain, model=loss)
    assert lowest <= chain.state.core.cohort.exponents[0] <= highest


def test_clipped_values_are_counted_and_reported_to_their_trainer(chain, caplog):
    """MASK-7."""
    chain.scale = 4.0
    (header,) = chain.train(0)
    clipped = int((abs(chain.plain[header.update_id][:5]) > 2).sum())
    assert chain.trainer_processes[0].clipped == [clipped] != [0]
    assert f"clipped {clipped} of the 7 values in trainer-0's update for round 2" in caplog.text


def test_many_tensors_share_segments():
    """MASK-7."""
    tensors = [TensorSpec(f"w{index}", (2,), "float32", "train") for index in range(130)]
    model = ModelSpec((TensorSpec("v", (5,), "float32", "variance"), *tensors), 265, 100)
    assert list_segment_ends(model) == (*range(6, 260, 6), 260, 265)


def assess_each(chain, losses):
    """Let each validator state its losses of the parent and of the model. A constant answer has the loss 9."""
    for validator, (parent, model) in enumerate(losses):
        chain.assess(by=[validator], parent=parent, model=model, constant=9.0)


def run_round(chain, *passes):
    """Return the backstop of a round with these losses in its passes. The last ones are repeated."""
    fix_list(chain)
    chain.open_sum()
    stated = itertools.chain(passes, itertools.repeat(passes[-1]))
    while chain.state.scoring is not None:
        assess_each(chain, next(stated))
    return chain.commit().header.backstop


def settle(chain):
    """Return the chain after the rounds in which running statistics may still raise the loss (JOINT-8)."""
    for _ in range(RECENT_ROUNDS):
        run_round(chain, [(8.0, 8.0), *[(1.0, 1.0)] * 3])
    return chain


@pytest.mark.parametrize(
    ("models", "backstop"),
    [
        ((1.0, 1.0, 1.0, 1.0), Backstop.SHORT_STEP),
        ((0.9, 0.9, 0.9, 1.2), Backstop.SHORT_STEP),
        ((0.9, 0.9, 0.9, 1.4), Backstop.NO_STEP),
        ((0.1, 0.9, 1.001, 1.001), Backstop.NO_STEP),
    ],
    ids=["no change", "one loses less than the others gain", "one loses more", "two lose"],
)
def test_a_short_step_must_lower_the_total_loss_and_raise_that_of_few_validators(chain, models, backstop):
    """MASK-14."""
    assert run_round(chain, [(1.0, 5.0)] * 4, [(1.0, model) for model in models]) is backstop
    assert {own.scores for done in chain.blocks[-1].body.passes for own in done.measurements.values()} == {()}


def test_one_validators_gain_costs_the_others_an_eighth_of_their_progress_in_all(chain):
    """MASK-14. Their progress is 8, so their loss may rise from 1 to 2."""
    settle(chain)
    backstops = [run_round(chain, [(8.0, 1.0), *[(loss, loss + 0.375)] * 3]) for loss in (1.0, 1.375, 1.75)]
    assert backstops == [Backstop.NONE, Backstop.NONE, Backstop.NO_STEP]
    assert chain.state.core.backoff == 1, "the next round begins with a step of full length"


def test_the_lowest_loss_is_a_filled_one_if_the_step_is_judged_by_those(chain):
    """MASK-14, JOINT-8."""
    fix_list(chain)
    chain.open_sum()
    chain.assess(parent=0.1, model=0.1, filled_losses=(2.0, 1.9))
    chain.commit()
    assert set(chain.state.core.lowest_losses.values()) == {encode_loss(2.0)}


def test_one_validators_gain_does_not_count_if_it_is_below_the_others_losses(chain):
    """MASK-14."""
    assert run_round(settle(chain), [(8.0, 7.0), *[(1.0, 1.375)] * 3]) is Backstop.NO_STEP


@pytest.mark.parametrize(("model", "backstop"), [(2.0, Backstop.NONE), (2.001, Backstop.NO_STEP)])
def test_the_ceiling_is_an_eighth_of_the_progress_above_the_lowest_loss(chain, model, backstop):
    """MASK-14: 1 + (9 - 1) / 8. A short step has no ceiling."""
    assert run_round(settle(chain), [(8.0, 1.0), *[(1.0, model)] * 3]) is backstop


@pytest.mark.parametrize(
    ("models", "backstop"),
    [((1.0, 1.0, 1.2, 1.2), Backstop.NO_STEP), ((1.0, 1.0, 1.0, 1e30), Backstop.NONE)],
    ids=["two consent by chance", "one lies"],
)
def test_the_total_loss_must_stay_within_the_limits_as_far_as_several_validators_say(chain, models, backstop):
    """MASK-14."""
    for _ in range(RECENT_ROUNDS):
        run_round(chain, [(1.0, 1.0)] * 4)
    assert run_round(chain, [(1.0, model) for model in models]) is backstop
