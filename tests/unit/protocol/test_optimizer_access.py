"""PRIV-19: only validators can ask for the optimiser's state if it would reveal encrypted updates."""

from dataclasses import replace

import pytest

from flobc.protocol.roles.optimizer_access import build_credential, is_optimizer_state_private, is_validator_credential
from tests.support.dialogue import Chain, digest

MOMENT = digest("a moment")


@pytest.mark.parametrize("codec", ["float32", "int16", "sign", "sparse"])
@pytest.mark.parametrize("payloads", ["open", "encrypted"])
def test_the_state_is_private_only_if_it_reveals_more_than_the_models(codec: str, payloads: str) -> None:
    params = replace(Chain().state.params, codec=codec, payloads=payloads)
    assert is_optimizer_state_private(params) == (codec in ("sign", "sparse") and payloads == "encrypted")


def test_a_credential_holds_for_one_validator_chain_and_vector() -> None:
    chain = Chain()
    state = chain.state
    validator = chain.validators[0]
    credential = build_credential(validator, state.chain, MOMENT)
    assert is_validator_credential(state, MOMENT, credential)
    for wrong in (
        b"",
        credential[:-1],
        chain.validators[1].public_key + credential[32:],
        build_credential(chain.trainers[0], state.chain, MOMENT),
        build_credential(validator, digest("another chain"), MOMENT),
        build_credential(validator, state.chain, digest("another vector")),
    ):
        assert not is_validator_credential(state, MOMENT, wrong)
