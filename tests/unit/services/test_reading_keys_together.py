"""Validators change their reading keys while the chain continues; what they have deleted opens nothing any more."""

import shutil
from collections.abc import Sequence

import pytest

from flobc.adapters.filesystem.decryption_key_store import StoredSecrets
from flobc.errors import NotFoundError
from flobc.node import trainer
from flobc.node.payload_encryption import PayloadReader, encrypt_chunks
from flobc.ports.stores import Payload, ReadingStores
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Fault, ReadingKey, read_record
from tests.support.services import ServiceSimulation
from tests.support.waiting import wait_until


def list_announced(simulation: ServiceSimulation) -> list[ReadingKey]:
    return [item for item in map(read_record, simulation.read_log()) if isinstance(item, ReadingKey)]


def start_with_reading_keys(simulation: ServiceSimulation) -> None:
    """Start the trainers only when all validators have announced a key, because a quorum does not wait for the last."""
    for index in range(4):
        simulation.start_validator(index)
    simulation.start_ledger()
    wait_until(lambda: len({item.validator for item in list_announced(simulation)}) == 4, "all reading keys")
    for index in range(3):
        simulation.start_trainer(index)


def list_payloads(simulation: ServiceSimulation, base: int) -> list[Payload]:
    store = simulation.validator_payloads[0]
    actual = [store.get(header.update_id) for header in store.list_headers() if header.base_height == base]
    assert actual
    return [payload for payload in actual if payload is not None]


@pytest.mark.slow
def test_a_stolen_key_does_not_open_old_updates(simulation: ServiceSimulation) -> None:
    """PRIV-7: neither does anything else that the validator has, except the secrets that it keeps for checks."""
    start_with_reading_keys(simulation)
    simulation.wait_for_height(6)
    simulation.stop()
    stores = simulation.open_reading_stores(0)
    assert stores is not None
    stolen = PayloadReader(simulation.genesis, [simulation.prepared.validators[0]], stores=ReadingStores(stores.keys))
    for base in (1, 2, 3):
        for payload in list_payloads(simulation, base):
            with pytest.raises(NotFoundError, match="there is no key for it"):
                stolen.read(payload)
    assert stolen.read(list_payloads(simulation, 0)[0]), "the first updates are encrypted for the signing keys"
    secrets = StoredSecrets([simulation.directory / "validator-0"], build_initial_state(simulation.genesis).chain)
    for payload in list_payloads(simulation, 1):
        assert PayloadReader(simulation.genesis, secrets=secrets).read(payload)
    assert len(stores.keys.load()) <= 3


@pytest.mark.slow
def test_a_trainer_with_old_keys_for_one_validator_is_named(
    simulation: ServiceSimulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    """PRIV-3, PRIV-6: all validators find the fault, also those that can read the update; the others' updates count."""
    liar = simulation.prepared.trainers[0].public_key

    def encrypt(chunks: Sequence[bytes], signer: Identity, context: bytes, recipients: Sequence[bytes]) -> object:
        if signer.public_key == liar:
            recipients = (*recipients[:2], simulation.genesis.validators[2], *recipients[3:])
        return encrypt_chunks(chunks, signer, context, recipients)

    monkeypatch.setattr(trainer, "encrypt_chunks", encrypt)
    start_with_reading_keys(simulation)
    simulation.wait_for_height(5)
    decisions = [item for block in simulation.get_blocks() if block.height > 2 for item in block.body.decisions]
    assert {item.fault for item in decisions if item.trainer == liar} == {Fault.BAD_KEYS}
    assert {item.fault for item in decisions if item.trainer != liar} == {Fault.NONE}


@pytest.mark.slow
@pytest.mark.parametrize("simulation", [4_000], indirect=True)
def test_a_validator_that_has_lost_its_keys_reads_again(
    simulation: ServiceSimulation, caplog: pytest.LogCaptureFixture
) -> None:
    """PRIV-7: three of four continue without it, and it votes on updates from later blocks."""
    start_with_reading_keys(simulation)
    simulation.wait_for_height(2)
    simulation.stop_validator(3)
    shutil.rmtree(simulation.directory / "validator-3")
    before = simulation.blocks.height
    simulation.start_validator(3)
    key = simulation.prepared.validators[3].public_key

    def has_voted() -> bool:
        return any(
            vote.validator == key
            for block in simulation.get_blocks()
            if block.height > before + 2
            for counted in block.body.votes
            for vote in counted.votes
        )

    wait_until(has_voted, "a vote of the validator that lost its keys")
    assert caplog.text.count("is lost, so this validator cannot vote") == 1


@pytest.mark.slow
def test_a_key_that_was_stored_but_not_announced_is_used(simulation: ServiceSimulation) -> None:
    """PRIV-7: a crash between the two steps leaves the key; a second one under its number would be lost at once."""
    stores = simulation.open_reading_stores(0)
    assert stores is not None
    key = stores.keys.create(1)
    start_with_reading_keys(simulation)
    simulation.wait_for_height(2)
    announced = list_announced(simulation)
    own = [item for item in announced if item.validator == simulation.prepared.validators[0].public_key]
    assert own[0].key == key
    assert [item.number for item in own] == sorted({item.number for item in own})
