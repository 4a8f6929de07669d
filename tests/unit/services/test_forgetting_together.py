"""Validators forget updates on request; the chain continues, still verifies, and says what can no longer be checked."""

from collections.abc import Sequence

import pytest

from flobc.adapters.filesystem.decryption_key_store import StoredSecrets
from flobc.chain.readers.remote_ledgers import KafkaLogReader
from flobc.chain.verification import VerifyReport, verify_chain
from flobc.errors import NotFoundError
from flobc.node.payload_encryption import PayloadReader
from flobc.ports.stores import Payload
from flobc.protocol.consensus.state import ChainState, build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Forget, encode_record, sign
from tests.support.services import ServiceSimulation
from tests.support.waiting import wait_until


class SimulationReader(KafkaLogReader):
    """What auditors have who may use the stores of all validators."""

    def __init__(self, simulation: ServiceSimulation) -> None:
        records = simulation.read_log()
        super().__init__("simulation", simulation.genesis, lambda: iter(records), simulation.fetch_model)
        self._payloads = simulation.validator_payloads
        folders = [simulation.directory / f"validator-{index}" for index in range(4)]
        self.secrets = StoredSecrets(folders, build_initial_state(simulation.genesis).chain)

    def payload(self, update: bytes) -> Payload | None:
        return next((actual for store in self._payloads if (actual := store.get(update)) is not None), None)


def read_state(simulation: ServiceSimulation) -> ChainState:
    state = build_initial_state(simulation.genesis)
    for step in fold_log(state, simulation.read_log()):
        state = step.after
    return state


def verify(simulation: ServiceSimulation) -> VerifyReport:
    return verify_chain(SimulationReader(simulation), full=True)


def forget(simulation: ServiceSimulation, before: int, members: Sequence[Identity]) -> None:
    """Members send their requests as commands do, until every validator has carried them out."""
    topic, chain = simulation.open_topics().updates, build_initial_state(simulation.genesis).chain
    keys = {member.public_key for member in members}

    def is_done() -> bool:
        core = read_state(simulation).core
        for member in members:
            if member.public_key not in core.forgets:
                topic.append(b"", encode_record(sign(Forget(chain, member.public_key, before), member)))
        newest = max((core.forgets[key].number for key in keys & core.forgets.keys()), default=0)
        return keys <= core.forgets.keys() and [*core.forgotten.values()] == [newest] * 4

    wait_until(is_done, "that all validators have forgotten")


@pytest.mark.slow
def test_a_trainer_has_its_updates_forgotten(simulation: ServiceSimulation) -> None:
    """PRIV-9, PRIV-10: nothing that any validator still has opens them, and all others can be opened."""
    copies = simulation.open_topics()
    simulation.start()
    simulation.wait_for_height(4)
    assert verify(simulation).forgotten == ()

    trainer = simulation.prepared.trainers[0]
    kept = {header.update_id: header for header in simulation.validator_payloads[0].list_headers()}
    taken = [simulation.validator_payloads[0].get(update) for update in kept]
    forget(simulation, 3, [trainer])
    simulation.wait_for_height(read_state(simulation).height + 1)

    reader = SimulationReader(simulation)
    payload_reader = PayloadReader(simulation.genesis, secrets=reader.secrets)
    for payload in filter(None, taken):
        header = payload.header
        if header.trainer == trainer.public_key and header.base_height < 3:
            assert reader.payload(header.update_id) is None
            with pytest.raises(NotFoundError):
                payload_reader.read(payload)
        else:
            assert payload_reader.read(payload)

    report = verify(simulation)
    assert report.forgotten[0] == 1
    assert report.complete
    assert "were asked to forget updates" in " ".join(report.warnings)
    copies.updates.close(0)


@pytest.mark.slow
def test_a_quorum_of_validators_has_all_updates_forgotten(simulation: ServiceSimulation) -> None:
    """PRIV-9: one validator alone cannot; its request waits for others."""
    simulation.start()
    simulation.wait_for_height(3)
    forget(simulation, 2, simulation.prepared.validators[:1])
    assert all(store.list_headers()[0].base_height == 0 for store in simulation.validator_payloads)
    forget(simulation, 2, simulation.prepared.validators[:3])
    assert all(store.list_headers()[0].base_height == 2 for store in simulation.validator_payloads)
