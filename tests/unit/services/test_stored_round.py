"""CHAIN-22: the round on a validator's disk is the one that it has sealed."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from flobc.adapters.memory_stores import MemorySeals
from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.consensus.log_recovery import LockedRound
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import decode, encode
from flobc.protocol.messages import Seal
from flobc_validator.log_recovery import LogRecovery
from tests.support.reconfiguration import ChangingChain


def test_a_seal_replaces_an_abandoned_round_of_its_height(tmp_path: Path) -> None:
    chain, path = ChangingChain(), tmp_path / "round"
    chain.close_round(0, 1)
    abandoned = chain.lock()
    path.write_bytes(encode(abandoned))
    chain.lose_log()
    chain.close_round(1, 2)
    locked = chain.lock()
    assert (abandoned.progress, abandoned.header != locked.header) == (locked.progress, True)

    validator = chain.validators[0]
    follower = SimpleNamespace(state=build_initial_state(chain.genesis))
    recovery = LogRecovery(path, MemorySeals(), validator, follower, None, None)  # type: ignore[arg-type]
    for step in fold_log(follower.state, chain.log):
        recovery.on_record(step)
    recovery.store_newest()
    assert decode(LockedRound, path.read_bytes()) == abandoned  # which it may have sealed
    recovery.save(Seal(chain.state.chain, validator.public_key, 1, compute_header_digest(locked.header)))
    assert decode(LockedRound, path.read_bytes()) == locked


def test_no_seal_is_stored_if_its_round_cannot_be(tmp_path: Path) -> None:
    chain, path, seals = ChangingChain(), tmp_path / "round", MemorySeals()
    chain.close_round(0, 1)
    locked, validator = chain.lock(), chain.validators[0]
    follower = SimpleNamespace(state=build_initial_state(chain.genesis))
    recovery = LogRecovery(path, seals, validator, follower, None, None)  # type: ignore[arg-type]
    for step in fold_log(follower.state, chain.log):
        recovery.on_record(step)
    path.mkdir()
    with pytest.raises(IsADirectoryError):
        recovery.save(Seal(chain.state.chain, validator.public_key, 1, compute_header_digest(locked.header)))
    assert seals.load(validator.public_key) is None
