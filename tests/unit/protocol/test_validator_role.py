"""A validator's duties, and the inputs that must not mislead it."""

from dataclasses import replace
from itertools import count

import pytest

from flobc.errors import UsageError
from flobc.protocol.consensus.ballots import MAX_LIST_LENGTH
from flobc.protocol.messages import (
    NO_SIGNATURE,
    Evidence,
    Ready,
    Seal,
    VoteBatch,
    compute_update_id,
    decode_record,
    encode_record,
)
from flobc.protocol.roles import validator as rules
from flobc.protocol.roles.duty_types import Publish, ScoreUpdate
from tests.support.dialogue import Chain, build_params, digest, identity, read_votes
from tests.support.replica import Replica, compute_model, get_duties, run


def build_simulation(chain: Chain, silent: int = 0) -> list[Replica]:
    log: list[bytes] = []
    honest = list(enumerate(chain.validators))[: len(chain.validators) - silent]
    return [Replica(i, signer, chain.genesis, log, lambda index, header: 100_000) for i, signer in honest]


def deliver(replicas: list[Replica], *headers) -> None:
    for replica in replicas:
        for header in headers:
            replica.deliver(header)


def test_junk_on_the_updates_topic_stalls_no_round():
    """ROUND-4: more unsigned headers in a member's name than fit in a batch; none is scored, all votes come through."""
    chain = Chain(params=build_params("bsp"))
    replicas = build_simulation(chain)
    junk = [replace(chain.update(0, norm=norm), signature=NO_SIGNATURE) for norm in range(1, MAX_LIST_LENGTH + 9)]
    deliver(replicas, *junk, *(chain.update(trainer) for trainer in range(3)))
    assert run(replicas, lambda state: state.height == 1)
    assert len(replicas[0].state.head.accepted) == 3
    assert not any(replica.role.updates.headers for replica in replicas)


@pytest.mark.parametrize(
    "changes",
    [
        {"chain": b"c" * 32},
        {"k": 9},
        {"codec": "float32"},
        {"num_chunks": 2},
        {"num_examples": 0},
        {"size_bytes": 25},
        {"base": 10**9},
        {"trainer": identity("stranger")},
    ],
    ids=lambda changes: next(iter(changes)),
)
def test_headers_that_can_never_be_voted_on_are_not_kept(changes):
    """ROUND-4: whatever the topic carries, memory holds admissible updates only."""
    chain = Chain()
    (replica,) = build_simulation(chain, silent=3)
    replica.deliver(chain.update(**{"trainer": 0, **changes}))
    assert replica.role.updates.headers == {}


def test_an_update_from_a_block_not_yet_read_is_kept_and_scored_later():
    """ROUND-4: the updates topic may run ahead of the log."""
    chain = Chain()
    chain.play_round()
    early = chain.update(0)
    (replica,) = build_simulation(chain, silent=3)
    replica.deliver(early)
    duties = get_duties(replica.role, replica.state)
    assert not any(isinstance(duty, ScoreUpdate) for duty in duties)
    replica.log += chain.log
    replica.step()
    duties = get_duties(replica.role, replica.state)
    assert [duty.header for duty in duties if isinstance(duty, ScoreUpdate)] == [early]


@pytest.mark.parametrize(("scheme", "wanted"), [("bap", True), ("ssp", True), ("bsp", False)])
def test_a_late_update_is_scored_against_its_own_base(scheme, wanted):
    """ROUND-4: also when no other update from that base was open when the block came."""
    chain = Chain(params=build_params(scheme))
    replicas = build_simulation(chain)
    late = chain.update(2)
    deliver(replicas, chain.update(0), chain.update(1))
    assert run(replicas, lambda state: state.height == 1)
    deliver(replicas, late, chain.update(0, base=1), chain.update(1, base=1))
    assert run(replicas, lambda state: state.height == 2)
    decided = {decision.update for decision in replicas[0].state.head.body.decisions}
    assert (compute_update_id(late) in decided) == wanted


def test_old_models_are_kept_only_while_a_trainer_may_use_them():
    """ROUND-4: without a bound on staleness they would never go."""
    chain = Chain(params=build_params("bap", max_staleness=1000))
    replicas = build_simulation(chain)
    for base, trainers in enumerate((3, 2, 2, 3)):
        deliver(replicas, *(chain.update(trainer, base=base) for trainer in range(trainers)))
        assert run(replicas, lambda state, base=base: state.height == base + 1)
        assert list(replicas[0].state.core.base_models) == [[], [1], [1, 2], []][base]


def test_equivocation_costs_a_validator_one_piece_of_evidence_however_often_it_is_repeated():
    """ROUND-4, CHAIN-12: a thousand versions of one update are one conflict, reported once and then forgotten."""
    chain = Chain()
    replicas = build_simulation(chain)
    deliver(replicas, *(chain.update(0, norm=norm) for norm in range(1, 20)), chain.update(1), chain.update(2))
    assert all(len(replica.role.evidence) == 1 for replica in replicas)
    assert run(replicas, lambda state: state.height == 1)
    records = [decode_record(record) for record in replicas[0].log]
    assert sum(isinstance(record, Evidence) for record in records) == 1
    replicas[0].step()
    assert replicas[0].role.evidence == {}
    assert replicas[0].state.core.trust.entries[chain.trainers[0].public_key].probation > 0


def test_trainers_are_scored_in_turn():
    """ROUND-4: a flooder delays only itself."""
    chain = Chain(params=build_params(max_updates_per_round=5))
    (replica,) = build_simulation(chain, silent=3)
    deliver([replica], *(chain.update(0, k=k) for k in range(5)), chain.update(1), chain.update(2))
    role = replica.role
    replica.step()
    duties = get_duties(replace(role, bases=replica.role.bases), replica.state)
    trainers = [duty.header.trainer for duty in duties if isinstance(duty, ScoreUpdate)]
    assert set(trainers[:3]) == {one.public_key for one in chain.trainers}
    assert len(trainers) == 7


def test_an_update_does_not_overtake_by_a_header_that_sorts_first():
    """ROUND-5: its trainer searches for an id below the earlier update's, which takes a few tries."""
    chain = Chain(params=build_params("bsp"))
    replicas = build_simulation(chain)
    earlier = chain.update(1)
    candidates = (chain.update(0, num_examples=n) for n in count(1))
    later = next(item for item in candidates if compute_update_id(item) < compute_update_id(earlier))
    deliver(replicas, earlier, later, chain.update(2))
    assert run(replicas, lambda state: state.height == 1)
    order = [item.update for item in replicas[0].state.head.body.decisions]
    assert order.index(earlier.update_id) < order.index(later.update_id)


def test_a_batch_holds_what_the_log_lacks_and_no_more():
    """ROUND-5: own votes not yet counted, headers not yet known, the report once."""
    chain = Chain(params=build_params("bsp"))
    replicas = build_simulation(chain)
    deliver(replicas, *(chain.update(trainer) for trainer in range(3)))
    assert run(replicas, lambda state: state.height == 1)
    batches = [record for record in map(decode_record, replicas[0].log) if isinstance(record, VoteBatch)]
    assert [len(ballot.choices) for batch in batches for ballot in batch.ballots] == [3] * len(batches)
    headers = [header for batch in batches for header in batch.headers]
    assert len(headers) == len(set(headers)) == 3
    reported = [batch.validator for batch in batches if batch.report is not None]
    assert len(reported) == len(set(reported))


def test_no_duty_is_repeated_after_a_restart():
    """CHAIN-10: duties follow from the log and the saved seal; a second run over the same log has none."""
    chain = Chain(params=build_params("bsp"))
    replicas = build_simulation(chain)
    deliver(replicas, *(chain.update(trainer) for trainer in range(3)))
    assert run(replicas, lambda state: state.height == 1)
    log = list(replicas[0].log)
    for replica in replicas:
        replica.read_from(replica.log)
        while replica.step():
            pass
    assert replicas[0].log == log


def test_a_muted_validator_gets_ready_and_seals_but_does_not_vote():
    """CHAIN-12: equivocation takes a key's votes; the chain continues with the others' and with its seals."""
    chain = Chain(params=build_params("bsp"))
    chain.close_round()
    chain.send(chain.evidence(chain.build_seal(3, b"m" * 32), chain.build_seal(3, b"n" * 32)))
    replicas = build_simulation(chain)
    replicas[0].log += chain.log
    assert run(replicas, lambda state: state.height == 1)
    length = len(replicas[0].log)
    deliver(replicas, *(chain.update(trainer, base=1) for trainer in range(3)))
    assert run(replicas, lambda state: state.height == 2)
    records = [decode_record(record) for record in replicas[0].log[length:]]
    muted = chain.validators[3].public_key
    assert {type(record) for record in records if record.sender == muted} <= {Ready, Seal}
    assert {record.validator for record in records if isinstance(record, VoteBatch)} == {
        one.public_key for one in chain.validators[:3]
    }


@pytest.mark.parametrize("counted", [True, False])
def test_a_second_seal_in_the_log_is_reported(counted):
    """CHAIN-12: the chain refuses it; its reader makes it evidence, once, even if neither seal was needed."""
    chain = Chain(params=build_params("bsp"))
    replicas = build_simulation(chain, silent=1)
    chain.close_round()
    model = compute_model(chain.state.closed)
    seals = [encode_record(chain.build_seal(3, one)) for one in (model, digest("lie"), digest("another lie"))]
    if counted:
        for validator in range(3):
            chain.ready(validator, model)
        chain.send(seals[0])
    replicas[0].log += chain.log
    assert run(replicas, lambda state: state.height == 1)
    replicas[0].log += seals
    deliver(replicas, *(chain.update(trainer, base=1) for trainer in range(3)))
    assert run(replicas, lambda state: state.height == 2)
    assert replicas[0].state.core.muted == (chain.validators[3].public_key,)
    assert sum(isinstance(decode_record(record), Evidence) for record in replicas[0].log) == 1


def test_records_that_prove_no_conflict_leave_no_trace():
    """CHAIN-12: copies, junk, forged seals and seals without a second one at their height."""
    chain = Chain(params=build_params("bsp"))
    chain.close_round()
    lie = chain.build_seal(3, digest("lie"))
    early = encode_record(lie)
    chain.commit()
    (replica,) = build_simulation(chain, silent=3)
    forged = replace(chain.blocks[0].certificate[0], header=digest("forged"))
    replica.log += [b"junk", *chain.log, *chain.log, encode_record(forged), early, early]
    replica.catch_up()
    assert replica.state.height == 1
    assert replica.role.evidence == {}


def test_a_store_is_for_one_chain():
    """ROUND-15: it holds one seal, so a seal on another chain would make the validator forget this one."""
    chain = Chain(params=build_params("bsp"))
    seal = chain.play_round().certificate[0]
    assert rules.build_role(chain.genesis, seal.validator, seal).seal == seal
    with pytest.raises(UsageError, match="its last seal is on"):
        rules.build_role(Chain(salt="other").genesis, seal.validator, seal)


def test_a_vote_is_due_until_the_log_has_it():
    """ROUND-5: one that was lost on its way is published again, one that the log has never."""
    chain = Chain()
    (replica,) = build_simulation(chain, silent=3)
    deliver([replica], chain.update(0), chain.update(1))
    replica._perform(next(duty for duty in get_duties(replica.role, replica.state)))
    for duty in [*rules.find_scoring_duties(replica.role, replica.state)]:
        replica._perform(duty)
    role = replica.role
    state = replica.state
    batch = rules.build_vote_batch(role, state)
    assert len(read_votes(state, batch)) == len(role.updates.unlogged) == 2
    assert rules.build_vote_batch(role, state) == batch
    replica._perform(Publish(batch))
    replica.catch_up()
    assert rules.build_vote_batch(role, replica.state) is None
    assert role.updates.unlogged == {}
    assert rules.build_vote_batch(rules.on_recovered(role), state) == batch
