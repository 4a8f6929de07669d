"""What the chart's pods run beside the services: the programs of its Jobs and the script that enrols a node."""

import base64
import dataclasses
import json
import os
import signal
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from flobc.adapters.filesystem.key_files import claim_unused, create_key_file, load_key_file
from flobc.adapters.filesystem.stores import FileModels
from flobc.chain.genesis_file import load_genesis_file
from flobc.chain.invitations import find_join, load_invitation
from flobc.learning.task_api.common_examples import FILE_NAME, decode_common_examples
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.tasks import get_task
from flobc.ops import release_data
from flobc.ops.k8s_jobs import data_division
from flobc.ops.k8s_jobs.release_values import parse_release_values
from flobc.ops.release_data import Division
from flobc.preparation.data_shards import build_shards
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import Genesis
from flobc.protocol.params import get_sizes
from tests.support.chart import find, get_pod, render
from tests.support.chart_scripts import (
    Api,
    build_capacity,
    build_job_values,
    enrol,
    mount,
    run_genesis_job,
    run_job,
    serve_api,
    store,
)
from tests.support.settings import resolve_keywords

pytestmark = pytest.mark.slow

TASK = "synthetic:parameters=1000"
"""It needs no torch, whose import would take most of each Job's time. But it cannot train privately."""
ARGUMENTS = ["--task", TASK, "--validators", "4", "--admission", "invite"]
VALUES = {"ratio": "1:4", "chain": {"task": TASK}}
NAMES = {
    "CHAIN": "r1-flobc-chain",
    "TRAINER_KEYS": "r1-flobc-trainer-keys",
    "VALIDATOR_KEYS": "r1-flobc-validator-keys",
    "OPERATOR_KEY": "r1-flobc-operator-key",
    "INVITATION": "r1-flobc-invitation",
}
LIMITS = {"MAX_JOINS": "20", "UNTIL_HEIGHT": "1000"}


@pytest.fixture
def api() -> Iterator[Api]:
    with serve_api() as served:
        yield served


@pytest.fixture(scope="module")
def published() -> Iterator[Api]:
    """An API to which one Job published a part of a chain before it failed, and a second Job the rest."""
    with serve_api() as served:
        served.refuses = {NAMES["CHAIN"]}
        broken = publish(served)
        assert broken.returncode == 1
        assert "tries again" in broken.stderr
        served.after_failure = dict(served.objects)

        served.refuses = set()
        done = publish(served)
        assert done.returncode == 0, done.stderr
        served.output = "".join((broken.stdout, broken.stderr, done.stdout, done.stderr))
        yield served


def publish(api: Api, *arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    variables = NAMES | LIMITS | {"VALUES": build_job_values(VALUES), "CAPACITY": build_capacity(VALUES)} | variables
    is_new = f"/api/v1/namespaces/prod/configmaps/{variables['CHAIN']}" not in api.objects
    return run_job(api, "publish-genesis" if is_new else "prepare-genesis", *(arguments or ARGUMENTS), **variables)


def test_an_interrupted_job_continues_with_the_same_keys(published: Api) -> None:
    secrets = {kind: published.get_entries("secrets", NAMES[kind]) for kind in NAMES if kind != "CHAIN"}
    assert sorted(secrets["VALIDATOR_KEYS"]) == [f"validator-{index}" for index in range(4)]
    assert sorted(secrets["TRAINER_KEYS"]) == ["trainer-0"]
    assert len(published.after_failure) == len(NAMES) - 1
    assert {path: published.objects[path] for path in published.after_failure} == published.after_failure


def test_stored_keys_outlive_the_release_and_are_never_printed(published: Api) -> None:
    mutable = [item["metadata"]["name"] for item in published.objects.values() if not item["immutable"]]
    assert mutable == [NAMES["VALIDATOR_KEYS"]], "an upgrade adds keys"
    assert {item["metadata"]["labels"]["example.org/owner"] for item in published.objects.values()} == {"research"}
    kept = [item["metadata"]["annotations"]["helm.sh/resource-policy"] for item in published.objects.values()]
    assert kept == ["keep"] * len(NAMES)
    for kind in ("VALIDATOR_KEYS", "TRAINER_KEYS", "OPERATOR_KEY"):
        for key in published.get_entries("secrets", NAMES[kind]).values():
            assert key.decode().strip().rpartition(":")[2] not in published.output


def test_invalid_a_model_that_the_release_cannot_hold_leaves_nothing_behind(api: Api) -> None:
    refused = run_genesis_job(api, {"chain": {"task": "synthetic:parameters=124000000"}}, "genesis")
    assert refused.returncode == 2
    (message,) = refused.stderr.splitlines()
    assert "cannot hold a model of 124,000,000 weights" in message
    assert "--set validators.resources.limits.memory=" in message
    assert api.objects == {}


def test_invalid_an_upgrade_whose_limits_cannot_hold_the_chain(published: Api) -> None:
    capacity = json.loads(build_capacity(VALUES))
    for limit in capacity["limits"]:
        limit["bytes"] = 1

    refused = publish(published, CAPACITY=json.dumps(capacity))
    assert refused.returncode == 2
    assert "--set kafka.bundled.storage=" in refused.stderr


def test_an_existing_chain_is_left_unchanged(published: Api) -> None:
    before = dict(published.objects)
    assert publish(published).returncode == 0
    more = ["7" if item == "4" else item for item in ARGUMENTS]
    assert publish(published, *more, "--sync", "ssp").returncode == 0, "the next Job changes the running chain"
    assert run_genesis_job(published, VALUES | {"ratio": "5:4"}).returncode == 0, "scaling keeps the shards"
    other = run_genesis_job(published, VALUES | {"genesis": {"admission": "open"}})
    assert other.returncode == 2
    assert 'genesis.admission is "open", but the chain in ConfigMap r1-flobc-chain has "invite"' in other.stderr

    claim = published.objects.pop("/api/v1/namespaces/prod/persistentvolumeclaims/data-r1-flobc-validator-0", None)
    assert claim is not None, "after a restore without volumes, the Job first-model would wait forever"
    assert published.objects == before


def test_invalid_a_version_that_cannot_continue_the_chain_changes_nothing(published: Api, tmp_path: Path) -> None:
    genesis = dataclasses.replace(load_chain(published, tmp_path), version=99)
    store(published, "configmaps", "r1-flobc-chain-3", {"genesis": encode(genesis)})
    refused = publish(published, CHAIN="r1-flobc-chain-3")
    del published.objects["/api/v1/namespaces/prod/configmaps/r1-flobc-chain-3"]
    assert refused.returncode == 2, "so Helm stops before it replaces a pod"
    assert "cannot continue the chain in ConfigMap r1-flobc-chain-3" in refused.stderr
    assert "protocol version 99" in refused.stderr


def test_every_node_can_enrol(published: Api, tmp_path: Path) -> None:
    """Validators and the founder with the stored keys; a trainer beyond it with its own, by invitation."""
    mount(tmp_path / "chain", published.get_entries("configmaps", NAMES["CHAIN"]))
    mount(tmp_path / "invitation", published.get_entries("secrets", NAMES["INVITATION"]))
    for role, index in (("validator", 2), ("trainer", 0), ("trainer", 7)):
        place = tmp_path / f"{role}-{index}"
        (place / "data").mkdir(parents=True)
        (place / "chain").symlink_to(tmp_path / "chain")
        (place / "invitation").symlink_to(tmp_path / "invitation")
        mount(place / "keys", published.get_entries("secrets", NAMES[f"{role.upper()}_KEYS"]))
        enrolled = enrol(place, role, index)
        assert enrolled.returncode == 0, enrolled.stderr
        before = (place / "data" / "keys" / f"{role}-{index}").read_bytes()
        assert enrol(place, role, index).returncode == 0, "a restart does it again"
        assert (place / "data" / "keys" / f"{role}-{index}").read_bytes() == before

        data = place / "data"
        genesis = load_genesis_file(data / "genesis")
        identity = load_key_file(data / "keys" / f"{role}-{index}")
        assert (data / "keys" / f"{role}-{index}").stat().st_mode & 0o077 == 0
        if role == "validator":
            assert identity.public_key in genesis.validators
        else:
            assert (find_join(genesis, identity, "joiner", data / "invitation") is None) is (index == 0)


def test_the_next_generation_has_the_same_keys_and_the_last_model(published: Api, api: Api, tmp_path: Path) -> None:
    """The trainer has made its own key. Both nodes keep their old data, so that a rollback finds it."""
    values = {**VALUES, "genesis": {"generation": 2}}
    api.objects = dict(published.objects)
    refused = run_genesis_job(api, values)
    assert (refused.returncode, "continue-chain" in refused.stderr) == (2, True)

    old_genesis = load_chain(api, tmp_path)
    model = np.full(old_genesis.model.size, 0.5, np.float32)
    genesis = replace(old_genesis, initial_model=compute_model_digest(model, old_genesis.model.chunk_size))
    path = f"/api/v1/namespaces/prod/configmaps/{NAMES['CHAIN']}"
    entries = {"genesis": base64.b64encode(encode(genesis)).decode()}
    api.objects[f"{path}-2"] = api.objects[path] | {"binaryData": entries}
    done = run_genesis_job(api, values)
    assert done.returncode == 0, done.stderr

    for role, index in (("validator", 2), ("trainer", 7)):
        place = tmp_path / role
        key = Path("keys", f"{role}-{index}")
        for folder in ("models", "keys"):
            (place / "data" / folder).mkdir(parents=True)
        FileModels(place / "data" / "models").put(genesis.initial_model, model)
        (place / "data" / "genesis").write_bytes(encode(old_genesis))
        own_key = create_key_file(place / "data" / key).public_key

        mount(place / "chain", api.get_entries("configmaps", f"{NAMES['CHAIN']}-2"))
        mount(place / "invitation", api.get_entries("secrets", f"{NAMES['INVITATION']}-2"))
        mount(place / "keys", api.get_entries("secrets", NAMES[f"{role.upper()}_KEYS"]))
        pod = get_pod(render(values), f"r1-flobc-{role}")
        variables = {item["name"]: item.get("value") for item in pod["initContainers"][0]["env"]}
        enrolled = enrol(place, role, index, GENERATION=variables["GENERATION"])
        assert enrolled.returncode == 0, enrolled.stderr

        volume = next(item for item in pod["containers"][0]["volumeMounts"] if item["name"] == "data")
        data = place / "data" / volume["subPath"]
        assert load_genesis_file(data / "genesis") == genesis
        assert load_genesis_file(place / "data" / "genesis") == old_genesis
        if role == "validator":
            assert load_key_file(data / key).public_key in genesis.validators
            assert np.array_equal(FileModels(data / "models").get(genesis.initial_model), model)
        else:
            assert load_key_file(data / key).public_key == own_key
            assert load_invitation(data / "invitation", genesis)


def test_a_validator_gets_the_common_examples_beside_its_genesis(api: Api, tmp_path: Path) -> None:
    """JOINT-3."""
    done = run_genesis_job(api, {"chain": {"task": TASK, "options": ["--common-examples", "from-data"]}})
    assert done.returncode == 0, done.stderr
    mount(tmp_path / "chain", api.get_entries("configmaps", NAMES["CHAIN"]))
    mount(tmp_path / "keys", api.get_entries("secrets", NAMES["VALIDATOR_KEYS"]))
    (tmp_path / "data").mkdir()
    assert enrol(tmp_path, "validator", 0).returncode == 0

    common = decode_common_examples((tmp_path / "data" / FILE_NAME).read_bytes())
    assert common.digest == load_genesis_file(tmp_path / "data" / "genesis").common_examples


def test_the_first_model_waits_on_the_claim_that_the_first_validator_will_mount(api: Api, tmp_path: Path) -> None:
    values = {"chain": {"task": "synthetic:parameters=600000"}, "validators": {"storage": "7Gi"}}
    for job in ("genesis", "first-model"):
        assert not any("/configmaps/" in path for path in api.objects), "no pod may start before the model is there"
        done = run_genesis_job(api, values, job)
        assert done.returncode == 0, done.stderr
    assert api.get_entries("configmaps", NAMES["CHAIN"]).keys() == {"genesis"}

    first = FileModels(Path(api.volume.name, "models")).get(load_chain(api, tmp_path).initial_model)
    assert first is not None
    assert len(first) == 600_000

    (template,) = find(render(values), "StatefulSet", "r1-flobc-validator")["spec"]["volumeClaimTemplates"]
    claim = api.objects["/api/v1/namespaces/prod/persistentvolumeclaims/data-r1-flobc-validator-0"]
    assert (claim["spec"], claim["metadata"]["labels"]) == (template["spec"], template["metadata"]["labels"])
    volumes = get_pod(render(values), "r1-flobc-first-model")["volumes"]
    assert {"name": "validator", "persistentVolumeClaim": {"claimName": claim["metadata"]["name"]}} in volumes


def test_invalid_new_chain_on_the_volume_of_another(api: Api) -> None:
    Path(api.volume.name, "genesis").write_bytes(b"an earlier chain")
    refused = publish(api)
    assert refused.returncode == 2
    assert "volume belongs to another chain" in refused.stderr
    assert not any("/configmaps/" in path for path in api.objects)
    assert not Path(api.volume.name, "models").exists()


def test_a_pod_of_several_trainers_has_a_key_for_each(tmp_path: Path) -> None:
    mount(tmp_path / "chain", {"genesis": b"a chain"})
    mount(tmp_path / "keys", {"trainer-6": b"a founder"})
    (tmp_path / "data").mkdir()
    enrolled = enrol(tmp_path, "trainer", 2, per_pod=3)
    assert enrolled.returncode == 0, enrolled.stderr
    keys = {path.name: path.read_bytes() for path in (tmp_path / "data" / "keys").glob("trainer-*")}
    assert sorted(keys) == ["trainer-6", "trainer-7", "trainer-8"]
    made = tmp_path / "data" / "keys" / "trainer-7"
    assert len(list(made.parent.glob("*.unused"))) == 2, "a key from a Secret may have signed elsewhere"
    assert claim_unused(made, load_key_file(made).public_key)
    assert enrol(tmp_path, "trainer", 2, per_pod=3).returncode == 0
    assert made.read_bytes() == keys["trainer-7"]
    assert not claim_unused(made, load_key_file(made).public_key), "ROUND-2: after a restart, it may have signed"
    assert keys["trainer-6"] == b"a founder"
    assert keys["trainer-7"] != keys["trainer-8"]


def test_the_chain_uses_the_keys_that_an_operator_provides(api: Api, tmp_path: Path) -> None:
    keys = {}
    for index in range(4):
        create_key_file(tmp_path / str(index))
        keys[f"validator-{index}"] = (tmp_path / str(index)).read_bytes()
    store(api, "secrets", "committee", dict(list(keys.items())[:3]))
    lacking = publish(api, VALIDATOR_KEYS="committee")
    assert lacking.returncode == 2
    assert "committee lacks validator-3" in lacking.stderr
    store(api, "secrets", "committee", keys)
    done = publish(api, VALIDATOR_KEYS="committee")
    assert done.returncode == 0, done.stderr
    genesis = load_chain(api, tmp_path)
    assert {load_key_file(tmp_path / str(index)).public_key for index in range(4)} == set(genesis.validators)


def test_secrets_that_the_values_name_are_awaited_and_never_made(api: Api) -> None:
    """A store such as Vault may deliver them later, and two sets of keys under one name would cost the chain."""
    waiting = publish(api, OPERATOR_KEY="vault-operator", PROVIDED="vault-operator")
    assert waiting.returncode == 1, "so Kubernetes tries again"
    assert "do not exist yet: vault-operator" in waiting.stderr
    early = publish(api, INVITATION="ours", PROVIDED="ours")
    assert early.returncode == 2
    assert "Omit genesis.invitation.existingSecret" in early.stderr
    assert not api.objects


def load_chain(api: Api, folder: Path) -> Genesis:
    (folder / "genesis").write_bytes(api.get_entries("configmaps", NAMES["CHAIN"])["genesis"])
    return load_genesis_file(folder / "genesis")


def read_division(api: Api) -> tuple[dict[str, str], Division | None]:
    """The settings that pods read from the chain's ConfigMap, and the Job's record."""
    chain = api.objects[f"/api/v1/namespaces/prod/configmaps/{NAMES['CHAIN']}"]
    return chain["data"], release_data.read_division(chain["metadata"]["annotations"])


def test_the_trainers_of_an_install_are_founders_and_divide_all_data(
    api: Api, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    groups = [{"name": "noisy", "replicas": 1, "attack": "gaussian:std=0.1"}]
    values = {"ratio": "3:1", "chain": {"task": TASK}, "trainers": {"groups": groups}}
    values["data"] = {"partition": "dirichlet:0.5"}
    done = run_genesis_job(api, values)
    assert done.returncode == 0, done.stderr

    settings, division = read_division(api)
    of_run = resolve_keywords(task=TASK, trainers=3, partition="dirichlet:0.5")
    assert settings == {"shards": "3", "partition": "dirichlet:0.5", "validator-partition": "iid"}
    assert division.sizes == [len(shard) for shard in build_shards(of_run, get_task(TASK)).trainers]
    pods = ["trainer-noisy-0", "trainer-1", "trainer-2", "validator-0"]
    assert set(load_chain(api, tmp_path).names.values()) == {f"r1-flobc-{pod}" for pod in pods}

    # A group's pod gets its own key. A pod outside the group does not get it with the same number.
    mount(tmp_path / "chain", api.get_entries("configmaps", NAMES["CHAIN"]))
    keys = api.get_entries("secrets", NAMES["TRAINER_KEYS"])
    mount(tmp_path / "keys", keys)
    for group in ("noisy", ""):
        assert enrol(tmp_path, "trainer", 0, GROUP=group, DATA=str(tmp_path / f"data-{group}")).returncode == 0
    assert (tmp_path / "data-noisy" / "keys" / "trainer-0").read_bytes() == keys["trainer-noisy-0"]
    assert (tmp_path / "data-" / "keys" / "trainer-0").read_bytes() not in keys.values()

    # The same attack is not checked again, so the Job does not even load the task.
    with monkeypatch.context() as patch:
        patch.setattr(data_division, "get_agreed_workload", None)
        release = parse_release_values(build_job_values(values))
        stored = api.objects[f"/api/v1/namespaces/prod/configmaps/{NAMES['CHAIN']}"]["metadata"]["annotations"]
        checked = json.loads(stored["flobc/checked-attacks"])
        assert data_division.divide_data(load_chain(api, tmp_path), release, settings, division, checked) is division

    values["data"]["shards"] = 2
    assert run_genesis_job(api, values).returncode == 0
    again = read_division(api)[1]
    assert (len(again.sizes), sum(again.sizes)) == (2, sum(division.sizes))


def test_pods_get_the_partitions_that_the_task_chooses(api: Api, tmp_path: Path) -> None:
    done = run_genesis_job(api, {"ratio": "4:4", "chain": {"task": "digits:sites=4"}})
    assert done.returncode == 0, done.stderr
    settings, division = read_division(api)
    assert settings == {"shards": "4", "partition": "groups", "validator-partition": "sites"}
    assert sorted(get_sizes(load_chain(api, tmp_path).params).values()) == sorted(division.sizes)


@pytest.mark.parametrize(
    ("values", "words"),
    [
        ({"data": {"partition": "label:2"}}, "With label:2, the 3 parties have room for 6 of the 10 labels"),
        ({"trainers": {"groups": [{"name": "a", "replicas": 1, "attack": "gaussian:std=much"}]}}, "std"),
    ],
)
def test_invalid_division_or_attack_stores_no_chain_and_no_node_s_key(api: Api, values: dict, words: str) -> None:
    refused = run_genesis_job(api, {"ratio": "3:1", "chain": {"task": f"{TASK},classes=10"}, **values})
    assert refused.returncode == 2
    (sentence,) = refused.stderr.splitlines()
    assert words in sentence
    assert not any(name in path for path in api.objects for name in ("chain", "trainer", "validator"))


def test_invalid_upgrade_that_moves_private_examples_or_adds_a_stranger(api: Api) -> None:
    """PRIV-15."""
    chain = {"task": "synthetic", "options": ["--dp-noise-multiplier", "2"]}
    values = {"ratio": "2:1", "chain": chain, "genesis": {"admission": "allowlist"}}
    assert run_genesis_job(api, values).returncode == 0
    before = dict(api.objects)

    for change, words in (
        ({"data": {"shards": 3}}, "whose privacy account does not cover their earlier use"),
        ({"ratio": "3:1"}, "r1-flobc-trainer-2 is not in the genesis"),
    ):
        refused = run_genesis_job(api, values | change)
        assert (refused.returncode, words in refused.stderr) == (2, True), refused.stderr
    assert api.objects == before


def test_private_parties_keep_their_places_and_their_keys(api: Api) -> None:
    """PRIV-15: a party's pod with another number would have a new volume, and so a new privacy account."""

    def upgrade(*names: str) -> int:
        parties = [{"name": name, "volume": {"configMap": {"name": name}}} for name in names]
        chain = {"task": "synthetic", "options": ["--dp-noise-multiplier", "2"]}
        values = {"chain": chain, "data": {"parties": parties}, "validators": {"replicas": 1}}
        return run_genesis_job(api, values).returncode

    assert upgrade("a", "b") == 0
    assert api.get_entries("secrets", NAMES["TRAINER_KEYS"]).keys() == {"trainer-a-0", "trainer-b-1"}
    assert [upgrade(*names) for names in ("abc", "a", "ac")] == [0, 0, 2]


def test_only_numbers_that_changed_in_the_values_are_set(api: Api) -> None:
    def scale(ratio: str) -> dict[str, int]:
        api.patches.clear()
        done = run_job(api, "set-scale", f"statefulsets/trainer={ratio}", "deployments/ledger=0", APPLIED="applied")
        assert done.returncode == 0, done.stderr
        assert all(kind == "application/merge-patch+json" for kind, _ in api.patches.values())
        return {path: body["spec"]["replicas"] for path, (_, body) in api.patches.items() if "spec" in body}

    store(api, "configmaps", "applied", {})
    trainers = "/apis/apps/v1/namespaces/prod/statefulsets/trainer/scale"
    assert scale("3:4") == {trainers: 3, "/apis/apps/v1/namespaces/prod/deployments/ledger/scale": 0}
    assert scale("3:4") == {}
    assert scale("3:7") == {trainers: 3}


def test_invalid_options_store_no_chain(api: Api) -> None:
    refused = publish(api, *ARGUMENTS, "--sync", "sometimes")
    assert refused.returncode == 2
    assert "--sync" in refused.stderr
    assert not any("chain" in path for path in api.objects)


def test_a_validator_without_a_key_waits_and_says_so(tmp_path: Path) -> None:
    mount(tmp_path / "chain", {"genesis": b"a chain"})
    mount(tmp_path / "keys", {"validator-0": b"a key"})
    (tmp_path / "data").mkdir()
    mount(tmp_path / "bin", {"sleep": b"#!/bin/sh\nkill $PPID\n"})  # ends the script when it begins to wait
    (tmp_path / "bin" / "sleep").chmod(0o755)
    waiting = enrol(tmp_path, "validator", 6, PATH=f"{tmp_path / 'bin'}:{os.environ['PATH']}")
    assert waiting.returncode == -signal.SIGTERM
    assert "There is no key validator-6, so this pod waits" in waiting.stderr
    assert list((tmp_path / "data").iterdir()) == []


def test_invalid_a_volume_of_another_chain_is_left_as_it_is(tmp_path: Path) -> None:
    mount(tmp_path / "chain", {"genesis": b"a chain"})
    mount(tmp_path / "keys", {"trainer-0": b"a key"})
    (tmp_path / "data").mkdir()
    (tmp_path / "data" / "genesis").write_bytes(b"another chain")
    refused = enrol(tmp_path, "trainer", 0)
    assert refused.returncode == 1
    assert "belongs to another chain" in refused.stderr
    assert [path.name for path in (tmp_path / "data").iterdir()] == ["genesis"]


def test_invalid_common_examples_that_fit_no_config_map(api: Api, tmp_path: Path) -> None:
    features = np.random.default_rng(0).random((10, 40_000), np.float32)
    np.savez(tmp_path / "large.npz", features=features, labels=np.arange(10) % 2)
    options = ["--common-examples", str(tmp_path / "large.npz")]
    done = run_genesis_job(api, {"chain": {"task": TASK, "options": options}})

    assert done.returncode == 2
    assert "a ConfigMap holds only 1 MiB" in done.stderr
