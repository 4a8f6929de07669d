"""Validators approve that an auditor reads updates (PRIV-11)."""

from flobc.protocol.consensus.access_grants import count_approvals
from flobc.protocol.messages import Grant
from tests.support.dialogue import Chain, identity
from tests.support.secretive_chain import SecretiveChain

AUDITOR = identity("auditor").public_key


def test_only_equal_approvals_count_together():
    """PRIV-11"""
    chain = SecretiveChain()
    for _ in range(3):
        chain.play_round()
    for validator, last in enumerate((2, 2, 3, 2)):
        chain.grant(validator, 1, last=last)
    assert count_approvals(chain.state, AUDITOR, 1, 2) == 3
    assert count_approvals(chain.state, AUDITOR, 1, 3) == 1
    chain.grant(1, 2, last=2, to="another auditor")
    assert count_approvals(chain.state, AUDITOR, 1, 2) == 2
    assert count_approvals(chain.state, identity("another auditor").public_key, 1, 2) == 1


def test_invalid_approvals():
    """PRIV-11: old ones again, blocks that do not exist, an invalid key, and updates that are not encrypted."""
    chain = SecretiveChain()
    with chain.refuses("PRIV-11"):
        chain.grant(0, 1)
    chain.play_round()
    first = chain.grant(0, 1)
    chain.grant(0, 2, to="another auditor")
    with chain.refuses("PRIV-11"):
        chain.send(first)
    for heights in ((0, 1), (1, 2), (1, 0)):
        with chain.refuses("PRIV-11"):
            chain.grant(0, 3, *heights)
    validator = chain.validators[0]
    with chain.refuses("WIRE-13"):
        chain.say(Grant(chain.state.chain, validator.public_key, 3, bytes(32), 1, 1), validator)
    open_chain = Chain()
    open_chain.play_round()
    with open_chain.refuses("PRIV-11"):
        open_chain.say(Grant(open_chain.state.chain, validator.public_key, 1, AUDITOR, 1, 1), validator)
