"""STUDY-12: a study's trainers and validators do only what the sites consented to, whatever a quorum decides."""

import logging
from dataclasses import replace

import pytest

from flobc.adapters.filesystem.key_files import create_key_file
from flobc.errors import UsageError
from flobc.protocol.configuration import Plan, get_first_configuration
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.messages import Approve, UpdateHeader, encode_record, read_record, sign
from flobc.runtime.event_loop import EventLoop
from flobc.runtime.settings import ExplorerSettings, LedgerSettings, TrainerSettings, ValidatorSettings
from flobc.runtime.study_guard import ServiceChain
from flobc_explorer.service import run_explorer
from flobc_ledger.service import run_ledger
from flobc_trainer.service import run_trainer
from flobc_validator.service import run_validator
from tests.support.dialogue import build_joint_params
from tests.support.reconfiguration import NEWCOMERS, change_params
from tests.support.services import ENDLESS_MS, TASK, ServiceSimulation
from tests.support.settings import make_settings
from tests.support.study_chain import ROUNDS, start_study
from tests.support.waiting import wait_until

STRANGER = NEWCOMERS[0].public_key
SERVICES = {
    "trainer": (run_trainer, TrainerSettings),
    "validator": (run_validator, ValidatorSettings),
    "ledger": (run_ledger, LedgerSettings),
    "explorer": (run_explorer, ExplorerSettings),
}


@pytest.fixture
def simulation(tmp_path):
    params = change_params(build_joint_params("bsp", round_timeout_ms=ENDLESS_MS, payloads="encrypted"), min_updates=3)
    settings = make_settings(task=TASK, trainers=3, validators=3, params=params, chunk_size=4)
    made = ServiceSimulation(settings, tmp_path, is_study=True)
    yield made
    made.stop()


def build_plan(genesis, change):
    first = get_first_configuration(genesis)
    configuration = {
        "settings": replace(first, params=change_params(first.params, min_updates=1)),
        "validator was added": replace(first, validators=tuple(sorted((*first.validators, STRANGER)))),
        "too many validators": replace(first, validators=first.validators[:1]),
        "trainer was added": first,
        "allowed": replace(first, validators=first.validators[:2]),
    }[change]
    return Plan(get_chain_id(genesis), 0, configuration, (STRANGER,) if change == "trainer was added" else ())


def approve(simulation, plan):
    log = simulation.open_topics().log
    for validator in simulation.prepared.validators:
        log.append(b"", encode_record(sign(Approve(plan.chain, validator.public_key, 1, plan), validator))).result()


def list_bases(simulation):
    entries = simulation.open_topics().updates.read(0)
    return [record.base_height for entry in entries if isinstance(record := read_record(entry.value), UpdateHeader)]


def require_left(service, words):
    wait_until(lambda: service.error is not None, "the node's end")
    error = service.error
    service.error = None
    assert isinstance(error, UsageError)
    assert "leaves the study relapse" in str(error)
    assert words in str(error)


@pytest.mark.parametrize("rounds", [0, ROUNDS + 5])
def test_work_ends_with_the_consented_rounds(simulation, caplog, rounds):
    caplog.set_level(logging.INFO)
    simulation.rounds = rounds
    approve(simulation, build_plan(simulation.genesis, "allowed"))
    simulation.start()
    wait_until(lambda: caplog.text.count(f"has the {ROUNDS} planned blocks") == 3 + 3, "the end of all work")
    simulation.require_no_error()
    assert max(list_bases(simulation)) == ROUNDS - 1
    assert simulation.chain.limit_rounds(1) == 1


@pytest.mark.parametrize("change", ["settings", "validator was added", "too many validators", "trainer was added"])
def test_invalid_plan_ends_a_validator(simulation, change):
    simulation.start_validator(0)
    approve(simulation, build_plan(simulation.genesis, change))
    require_left(simulation.validators[0][0], change)


@pytest.mark.parametrize("change", ["settings", "validator was added", "trainer was added"])
def test_invalid_plan_ends_a_trainer_before_it_trains(simulation, change):
    """The validators are dishonest: they run without the study. A validator's plan stays scheduled, unconfirmed."""
    honest = simulation.chain
    simulation.chain = ServiceChain(simulation.genesis)
    approve(simulation, build_plan(simulation.genesis, change))
    for index in range(3):
        simulation.start_validator(index)
    simulation.start_ledger()
    simulation.chain = honest
    for index in range(3):
        simulation.start_trainer(index)
    for trainer in simulation.trainers.values():
        require_left(trainer, change)
    assert set(list_bases(simulation)) == {0}


def test_a_chain_without_a_study_has_no_limits(simulation):
    chain = ServiceChain(simulation.genesis)
    assert chain.limit_rounds(0) == 0
    assert chain.allows_work(build_initial_state(simulation.genesis), pytest.fail)


def run(role, simulation, proof):
    folder = simulation.directory
    (folder / "genesis").write_bytes(encode(simulation.genesis))
    if proof is not None:
        (folder / "study.json").write_bytes(proof)
    create_key_file(folder / "key")
    start, kind = SERVICES[role]
    addresses = dict.fromkeys(("kafka", "redis", "ledgers", "validators"), "127.0.0.1:1")
    files = {"genesis": folder / "genesis", "study": folder / "study.json", "key": folder / "key", "data": folder}
    loop = EventLoop()
    loop.stop()
    start(kind(index=0, shards=1, **addresses, **files), loop)


@pytest.mark.parametrize("role", SERVICES)
@pytest.mark.parametrize("problem", ["another chain", "damaged", "Cannot read"])
def test_invalid_proof(simulation, role, problem):
    other = start_study(simulation.prepared, purpose="Another purpose")[1].proof
    with pytest.raises(UsageError, match=problem):
        run(role, simulation, {"another chain": other, "damaged": b"{"}.get(problem))


@pytest.mark.parametrize("role", ["trainer", "validator"])
def test_invalid_key(simulation, role, monkeypatch):
    monkeypatch.setattr("flobc_validator.service.validate_same_code", lambda *_: None)
    with pytest.raises(UsageError, match=f"No consent to the study relapse names the {role}"):
        run(role, simulation, simulation.chain.proof)
