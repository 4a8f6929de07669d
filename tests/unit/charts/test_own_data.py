"""Data in volumes: every pod that needs it has it, and a party's data reaches no other party's pod."""

import json

import pytest

from tests.support.chart import (
    Item,
    find,
    get_environment,
    list_pods,
    list_validator_addresses,
    load_values,
    refuse,
    render,
    render_example,
)

TASK = "data:patients.csv?label=outcome"
PARTIES = ("north", "south", "east", "west")


def test_a_table_in_a_claim_reaches_genesis_trainers_and_validators() -> None:
    items = render({"chain": {"task": TASK}, "data": {"existingClaim": "patients", "partition": "groups"}})
    settings = {"genesis": "FLOBC_DATA_DIR", "trainer": "FLOBC_DATA_SETS", "validator": "FLOBC_DATA_SETS"}
    for role, setting in settings.items():
        pod = next(pod for name, _, pod in list_pods(items) if name.endswith(role))
        claims = [volume["persistentVolumeClaim"] for volume in pod["volumes"] if "persistentVolumeClaim" in volume]
        assert claims == [{"claimName": "patients", "readOnly": True}]
        mount = {"name": "data-sets", "mountPath": "/data-sets", "readOnly": True}
        assert mount in pod["containers"][0]["volumeMounts"]
        assert get_environment(pod)[setting] == "/data-sets"


def list_claims(pod: Item) -> list[Item]:
    return [volume["persistentVolumeClaim"] for volume in pod["volumes"] if "persistentVolumeClaim" in volume]


def test_a_party_s_volume_reaches_only_its_own_pods() -> None:
    mounted = {name: list_claims(pod) for name, _, pod in list_pods(render_example("parties")) if "volumes" in pod}
    expected = {f"r1-flobc-{role}-{party}": party for role in ("trainer", "validator") for party in PARTIES}
    expected |= {"r1-flobc-genesis": "north", "r1-flobc-first-model": "north"}
    assert mounted["r1-flobc-first-model"].pop(0) == {"claimName": "data-r1-flobc-validator-north-0"}
    assert mounted.pop("r1-flobc-ledger") == [{"claimName": "r1-flobc-archive"}]
    assert {name: claims for name, claims in mounted.items() if claims} == {
        name: [{"claimName": f"{party}-data", "readOnly": True}] for name, party in expected.items()
    }


def test_parties_have_distinct_numbers_and_use_all_their_data() -> None:
    items = render_example("parties")
    addresses = []
    for index, party in enumerate(PARTIES):
        for role, setting, value in (("trainer", "SHARDS", "1"), ("validator", "VALIDATOR_PARTITION", "shared")):
            spec = find(items, "StatefulSet", f"r1-flobc-{role}-{party}")["spec"]
            assert (spec["replicas"], spec.get("ordinals", {"start": 0})["start"]) == (1, index)
            assert spec["selector"]["matchLabels"]["flobc/party"] == party
            assert get_environment(spec["template"]["spec"])[f"FLOBC_{setting}"] == value
            assert spec["template"]["spec"].get("nodeSelector") == (None if index else {"example.org/site": "north"})
        addresses.append(f"r1-flobc-validator-{party}-{index}.r1-flobc-validator.prod.svc:7000")
    assert list_validator_addresses(items) == addresses


def test_with_fewer_validators_the_first_parties_validate() -> None:
    items = render(load_values("parties") | {"validators": {"replicas": 2}})
    replicas = {item["metadata"]["name"]: item["spec"]["replicas"] for item in items if item["kind"] == "StatefulSet"}
    validators = {f"r1-flobc-validator-{party}": int(party in ("north", "south")) for party in PARTIES}
    assert validators.items() <= replicas.items()
    assert [replicas[f"r1-flobc-trainer-{party}"] for party in PARTIES] == [1] * len(PARTIES)
    (job,) = (pod for name, _, pod in list_pods(items) if name == "r1-flobc-approve")
    assert json.loads(get_environment(job)["SCALE_DOWN"]) == validators


NORTH = {"name": "north", "volume": {"persistentVolumeClaim": {"claimName": "a"}}}
SOUTH = {"name": "south", "volume": {"nfs": {"server": "files", "path": "/south"}}}


@pytest.mark.parametrize(
    ("data", "others", "words"),
    [
        ({"parties": [NORTH, SOUTH | {"name": "north"}]}, {}, "contains north twice"),
        ({"parties": [NORTH, NORTH | {"name": "south"}]}, {}, "gives south the volume of another party"),
        ({"parties": [NORTH | {"name": "n" * 34}]}, {}, "leaves 33 characters"),
        ({"parties": [{"name": "north"}]}, {}, "volume"),
        ({"parties": [NORTH | {"volume": {"claimName": "a"}}]}, {}, "claimName"),
        ({"parties": [NORTH], "existingClaim": "all"}, {}, "data.existingClaim and data.parties"),
        ({"parties": [NORTH], "partition": "label:2"}, {}, "omit data.partition"),
        ({"parties": [NORTH, SOUTH]}, {"trainers": {"replicas": 3}}, "has data for 2"),
        ({"parties": [NORTH, SOUTH]}, {"nodes": 5, "ratio": "2:3"}, "validators.replicas"),
        ({"parties": [NORTH]}, {"trainers": {"perPod": 2}}, "trainers.perPod"),
        ({"parties": [NORTH]}, {"scaling": "external"}, "set scaling to helm"),
    ],
)
def test_invalid_parties(data: Item, others: Item, words: str) -> None:
    assert words in refuse({"data": data, **others})
