"""Commands and pages take the names from the chain, wherever it is stored (CHAIN-52)."""

import json
import logging
from contextlib import closing
from pathlib import Path

import pytest

from flobc import run
from flobc.chain.annotations import Annotations
from flobc.chain.invitations import build_join
from flobc.chain.node_names import read_names
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import load_genesis
from flobc.errors import UsageError
from flobc.explorer.state import Explorer
from flobc.ops.local.system import ensure_key
from flobc.ports.telemetry import SILENCE
from flobc.protocol.messages import encode_record
from flobc.runtime.health_issues import HealthIssues
from flobc.runtime.participation_monitor import ParticipationMonitor
from flobc.runtime.settings import ExplorerSettings, TrainerSettings, read_settings
from tests.releases.checks import flobc
from tests.support.dialogue import Chain, build_params, identity
from tests.support.waiting import wait_until
from tests.unit.explorer.test_explorer_annotations import viewing

TASK = "synthetic:examples=400,features=2,classes=2"
ROUNDS = 3
JOINER = "trainer-2#1"
"""It joins an open chain, so its name is only its own claim."""


@pytest.fixture(scope="module")
def joined(tmp_path_factory) -> Path:
    root = tmp_path_factory.mktemp("joined") / "run"
    scenario = {
        "run": {"task": TASK, "trainers": 3, "validators": 1, "rounds": ROUNDS, "admission": "open"},
        "churn": {"events": [{"at": "1ms", "what": "join", "trainers": [2]}]},
    }
    run(scenario=scenario, directory=root, workers=1)
    return root


def test_a_run_and_its_export_name_a_joiner_alike(joined, tmp_path):
    flobc("chain", "export", joined, "--out", tmp_path / "chain.zip")
    for place in (joined, tmp_path / "chain.zip"):
        status = json.loads(flobc("status", place, "--json", "--quiet"))
        assert list(status["names"].values()) == ["trainer-0", "trainer-1", JOINER, "validator-0"]
        assert JOINER in flobc("chain", "contribution", place)
        assert JOINER in flobc("chain", "blocks", place, "--json")
        assert JOINER in flobc("chain", "watch", place, "--json")


def test_a_damaged_state_gives_keys_and_a_warning(joined, caplog):
    with closing(open_chain(joined)) as reader, caplog.at_level(logging.WARNING):
        reader.state = lambda _: b"forged names"
        assert read_names(reader) == reader.genesis.names
    assert "shown by their keys" in caplog.text


def test_a_log_that_no_block_certifies_gives_no_name(joined, caplog):
    with closing(open_chain(joined)) as reader, caplog.at_level(logging.WARNING):
        squatter = build_join(reader.genesis, identity("squatter"), "trainer-2", None)
        records = [encode_record(squatter), *reader.records()]
        reader.records = lambda: iter(records)
        assert read_names(reader) == reader.genesis.names
    assert "shown by their keys" in caplog.text


def test_the_explorer_knows_a_joiner_also_after_a_restart(joined, tmp_path):
    for _ in range(2):  # the second one finds all blocks in its index
        explorer = Explorer(open_chain(joined), is_trusted=True, directory=tmp_path)
        explorer.start()
        try:
            wait_until(lambda follower=explorer.follower: follower.condition.word == "live")
            assert JOINER in explorer.annotations.names.values()
        finally:
            explorer.close()


def test_the_explorer_shows_no_claim_as_signed(joined):
    with viewing(joined, Annotations()) as client:
        assert "only that trainer's claim" in client.get("/trainers").text
        for name, words in (("trainer-2", "only a claim"), ("trainer-0", "from the genesis")):
            assert words in client.get("/search", params={"q": name}, follow_redirects=True).text


def test_the_genesis_has_the_given_names_in_the_order_of_the_keys(tmp_path):
    options = ("--task", TASK, "--trainers", 2, "--validators", 2, "--trainer-names", "zeta,alpha")
    flobc("ops", "genesis", "--dir", tmp_path, *options)
    names = load_genesis(tmp_path).names
    nodes = [(role, number) for role in ("trainer", "validator") for number in range(2)]
    actual = [names[ensure_key(tmp_path, *node).public_key] for node in nodes]
    assert actual == ["zeta", "alpha", "validator-0", "validator-1"]


@pytest.mark.parametrize(
    ("names", "words"), [("a", "so 2 and not 1"), ("a,a", "to 2 nodes"), ("a,B", "cannot be"), ("a,", "cannot be")]
)
def test_invalid_names_are_refused_before_anything_is_written(tmp_path, names, words):
    options = ("--task", TASK, "--validators", 2, "--validator-names", names)
    assert words in flobc("ops", "genesis", "--dir", tmp_path / "chain", *options, code=2)
    assert not (tmp_path / "chain").exists()


def test_a_process_names_its_trainers():
    needed = {"genesis": "g", "data": "d", "key": "k", "kafka": "k:1", "ledgers": "l:1", "index": 1, "shards": 9}
    assert read_settings(TrainerSettings, **needed).name_node("trainer", 5, 3) == "trainer-5"
    assert read_settings(TrainerSettings, **needed, name="pod-1").name_node("trainer", 5, 3) == "pod-1.5"
    with pytest.raises(UsageError, match="FLOBC_NAME: 'Pod' cannot be"):
        read_settings(TrainerSettings, **needed, name="Pod").name_node("trainer", 1)


def test_an_experiment_marks_all_trainers_of_a_process(monkeypatch):
    needed = {"genesis": "g", "ledgers": "l:1"}
    assert read_settings(ExplorerSettings, **needed).experiment == {}

    monkeypatch.setenv("FLOBC_EXPERIMENT", '{"slow-1": "20 times slower"}')
    names = {name.encode(): name for name in ("slow-1", "slow-1.3", "slow-1#2", "slow-10", "slow-2.1")}
    annotations = Annotations(names, experiment=read_settings(ExplorerSettings, **needed).experiment)
    assert [name for key, name in names.items() if annotations.find_behaviour(key)] == [
        "slow-1",
        "slow-1.3",
        "slow-1#2",
    ]

    for text in ("slow", '["slow"]', '{"slow": 1}'):
        monkeypatch.setenv("FLOBC_EXPERIMENT", text)
        with pytest.raises(UsageError, match="FLOBC_EXPERIMENT"):
            read_settings(ExplorerSettings, **needed)


def test_a_trainer_that_has_lost_its_key_says_once_what_it_is_called(caplog):
    """CHAIN-51."""
    chain = Chain(params=build_params(mode="invite"))
    secret = identity("invitation")
    monitors = []
    for trainer in (identity("first volume"), identity("second volume")):
        chain.join(trainer, chain.invite(secret, max_joins=2), secret, "pod-3")
        monitors.append(ParticipationMonitor("pod-3", trainer.public_key, HealthIssues(SILENCE), scheduler=None))

    for monitor in monitors * 2:
        monitor.on_block(chain.state)
    (message,) = caplog.messages
    assert message.startswith("asked for the name pod-3, but the chain calls this trainer pod-3#2, because another key")
