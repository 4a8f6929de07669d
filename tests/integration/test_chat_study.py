"""Three real sites tune a language model on their own chats, without code, and each gets the same adapter."""

import faulthandler
import json

import pytest
import yaml

from tests.support.chats import write_chat_model, write_chats
from tests.support.running_sites import find_free_ports, require_programs, running_sites

pytestmark = [pytest.mark.slow, pytest.mark.soak]
CHATS = {"north": 300, "south": 150, "west": 90}
MODEL = "flobc-tests/tiny-chat"
REVISION = "0" * 40


def test_a_study_tunes_a_chat_model_from_the_sites_caches(kafka_address, tmp_path, monkeypatch):
    require_programs()
    faulthandler.cancel_dump_traceback_later()

    cache = tmp_path / "hub"
    repository = cache / f"models--{MODEL.replace('/', '--')}"
    write_chat_model(repository / "snapshots" / REVISION)
    (repository / "refs").mkdir()
    (repository / "refs" / "main").write_text(REVISION)
    offline = {"HF_HUB_CACHE": str(cache), "HF_HUB_OFFLINE": "1"}
    for variable, value in offline.items():
        monkeypatch.setenv(variable, value)

    port = find_free_ports(2 * len(CHATS))
    with running_sites(tmp_path) as sites:
        for number, (name, count) in enumerate(CHATS.items()):
            write_chats(tmp_path / f"{name}.jsonl", count)
            sites.run(f"flobc site init {name} --dataset chats={name}.jsonl --address 127.0.0.1:{port + 2 * number}")
            policy = tmp_path / name / "site.yaml"
            changes = {"readable": [str(cache)], "environment": offline}
            policy.write_text(yaml.safe_dump(yaml.safe_load(policy.read_text()) | changes))

        identifier = sites.ask(f"flobc federation new trial */*.card --kafka {kafka_address}")["id"]
        for name in CHATS:
            sites.start(name, f"flobc site run {name} --federation trial.json --id {identifier}")

        terms = "--dataset chats --rounds 4 --steps 8 --learning-rate 0.01 --purpose Answer --dir north"
        digest = sites.ask(f"flobc study propose answers --model {MODEL} {terms}")["digest"]
        for name in CHATS:
            sites.wait_for(name, "answers")
            sites.run(f"flobc study approve answers --digest {digest} --dir {name}")

        for name in ("north", "west"):
            sites.wait_for(name, "answers", lambda view: view.files)
            sites.run(f"flobc study export answers --out of-{name} --wait --dir {name}")
        sites.run(f"flobc verify of-west --federation {identifier}")
        blocks = sites.run("flobc chain blocks of-west --json").splitlines()

    adapters = {(tmp_path / f"of-{name}/model/adapter_model.safetensors").read_bytes() for name in ("north", "west")}
    assert len(adapters) == 1
    assert json.loads((tmp_path / "of-west/model/adapter_config.json").read_text())["base_model_name_or_path"] == MODEL
    first, *_, last = map(json.loads, blocks)
    assert len(first["accepted"]) == len(CHATS)
    assert last["loss"] < first["loss"]
