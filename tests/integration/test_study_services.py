"""STUDY-12 with the real programs, Kafka and Redis: FLOBC_STUDY is all that they know about the study."""

import json
import os
import subprocess
import uuid
from contextlib import ExitStack

import httpx
import pytest

from flobc.adapters.filesystem.key_files import create_private_file, encode_key
from flobc.adapters.filesystem.stores import FileModels
from flobc.cli.main import main
from flobc.learning.task_api.common_examples import FILE_NAME
from flobc.learning.tasks.registry import get_workload
from flobc.ops.local.free_ports import find_free_port
from flobc.preparation.genesis_builder import prepare_chain
from flobc.preparation.resolve import resolve
from flobc.protocol.encoding import encode
from flobc.studies.rules.site_state import derive_node_seed
from tests.support.costs import count_system
from tests.support.studies import FEDERATION, KEYS
from tests.support.study_chain import CONSENTED, ROUNDS, start_study
from tests.support.waiting import PATIENCE_S, wait_until
from tests.support.warm_launcher import warm_services

pytestmark = [pytest.mark.integration, pytest.mark.slow]

HOST = "127.0.0.1"


def write_study(folder):
    request = {"trainers": 3, "validators": 3, "min_updates": 3, "sync": "bsp"}
    seeded = prepare_chain(*resolve(request, get_workload("synthetic")))
    _, chain = start_study(seeded, files=None, purpose=f"Test {uuid.uuid4()}")
    (folder / "genesis").write_bytes(encode(chain.genesis))
    (folder / "study.json").write_bytes(chain.proof)
    (folder / FILE_NAME).write_bytes(chain.study.proposed.proposal.common_examples)
    (folder / "initial").mkdir()
    FileModels(folder / "initial").put(chain.genesis.initial_model, seeded.initial_model)
    for name in CONSENTED:
        for role in ("trainer", "validator"):
            seed = derive_node_seed(KEYS[name], chain.study.proposed.id, role)
            create_private_file(folder / f"{role}-{name}.key", "key", encode_key(seed))


def test_services_run_a_study(tmp_path, kafka_address, redis_address, capsys):
    count_system()
    write_study(tmp_path)
    ledger, explorer, *validators = (f"{HOST}:{find_free_port(HOST)}" for _ in range(5))
    common = {"genesis": "genesis", "study": "study.json", "kafka": kafka_address, "redis": redis_address}
    common |= {"validators": ",".join(validators), "ledgers": ledger, "initial_model": "initial", "shards": 3}
    with ExitStack() as running:

        def start(role, name, **own):
            node = f"{role}-{name}"
            settings = {**common, "data": node, "key": f"{node}.key", "rounds": ROUNDS + 5, **own}
            variables = os.environ | {f"FLOBC_{key.upper()}": str(value) for key, value in settings.items()}
            log = running.enter_context((tmp_path / f"{node}.log").open("wb"))
            process = subprocess.Popen([*warm_services(), f"flobc_{role}"], cwd=tmp_path, env=variables, stderr=log)
            running.callback(process.wait, PATIENCE_S)
            running.callback(process.terminate)

        start("ledger", "east", listen=ledger)
        start("explorer", "east", listen=explorer)
        for index, name in enumerate(CONSENTED):
            start("validator", name, index=index, listen=validators[index])
            start("trainer", name, index=index)

        for role, name in ((role, name) for role in ("trainer", "validator") for name in CONSENTED):
            log = tmp_path / f"{role}-{name}.log"
            wait_until(lambda log=log: f"has the {ROUNDS} planned blocks" in log.read_text(), f"The end of {log.stem}")
            assert f"this is {role} {name} of the study relapse" in log.read_text()
        wait_until(lambda: "Finished" in httpx.get(f"http://{explorer}").text, "The explorer's last block")
        assert main(["model", "export", ledger, "--out", str(tmp_path / "model")]) == 0

    capsys.readouterr()
    assert main(["verify", str(tmp_path / "model"), "--federation", FEDERATION.id.hex(), "--json"]) == 0
    trainers = json.loads(capsys.readouterr().out)["trainers"]
    assert {item["name"]: item["rounds"] for item in trainers} == dict.fromkeys(CONSENTED, ROUNDS)
