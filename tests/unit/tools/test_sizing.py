"""The formulas of docs/operate/sizing.md give what a chain really needs."""

from dataclasses import replace

import pytest

from flobc.ops.sizing import RECORD_BYTES, Deployment
from flobc.protocol.consensus.state_proofs import StateTree
from flobc.protocol.encoding import encode
from flobc.protocol.messages import Fault, Vote
from tests.support.dialogue import Chain, build_batch, build_joint_params
from tools import sizing

ROUNDS = 7


@pytest.mark.slow
@pytest.mark.parametrize("scheme", ["bsp", "bap"])
@pytest.mark.parametrize(("trainers", "validators"), [(2, 1), (2, 4), (7, 3), (12, 4), (6, 10)])
def test_blocks_states_and_log_have_the_predicted_size(trainers: int, validators: int, scheme: str) -> None:
    params = build_joint_params(scheme, majority_ratio_ppm=1_000_000)
    chain = Chain(validators, trainers, params)
    for _ in range(ROUNDS):
        length = len(chain.log)
        headers = [chain.update(trainer) for trainer in range(trainers)]
        votes = [Vote(header.update_id, 0, Fault.NONE, 1) for header in headers]
        for turn, validator in enumerate(chain.validators):
            chain.say(build_batch(chain.state, validator.public_key, () if turn else tuple(headers), votes), validator)
        chain.assess()
        block = chain.commit()

    deployment = Deployment(1, trainers, validators, 1, sync=params.sync, lists=1)
    assert sizing.compute_block_bytes(deployment) == pytest.approx(len(encode(block)), rel=0.15)
    assert sizing.compute_state_bytes(deployment) == pytest.approx(len(encode(chain.state.core)), rel=0.15)
    proof = encode(block.certified_header) + encode(StateTree(chain.state.core).prove([headers[0].trainer]))
    assert sizing.compute_proof_bytes(deployment) == pytest.approx(len(proof), rel=0.3)
    records = chain.log[length:]
    actual = sum(map(len, records)) + RECORD_BYTES * len(records)
    assert sizing.compute_log_bytes(deployment) == pytest.approx(actual, rel=0.3)


def test_more_of_anything_needs_more_room() -> None:
    minimum = Deployment(1_000, 2, 1, 10, 100)
    for change in ({"parameters": 10**7}, {"trainers": 20}, {"validators": 10}, {"kept_blocks": 10**6}):
        more = replace(minimum, **change)
        assert sizing.compute_kafka_disk(more) >= sizing.compute_kafka_disk(minimum)
        assert sizing.compute_redis_memory(more) >= sizing.compute_redis_memory(minimum)
        assert sizing.compute_validator_disk(more) >= sizing.compute_validator_disk(minimum)
