"""A release without a single server: three brokers, Strimzi, and Redis with Sentinels."""

from typing import Any

import jsonschema
import pytest

from flobc.adapters.redis.settings import RedisSettings
from tests.support.chart import (
    LOADER,
    ROOT,
    find,
    get_environment,
    get_pod,
    list_names,
    list_pods,
    render,
    render_example,
    yaml,
)

EXAMPLES = ROOT / "k8s" / "examples"
STRIMZI = {item["kind"]: item for item in yaml.load_all((EXAMPLES / "strimzi.yaml").read_text(), LOADER)}
BUFFERS = ("socket.send.buffer.bytes", "socket.receive.buffer.bytes")


def test_three_brokers_start_together_on_different_nodes_and_leave_one_at_a_time() -> None:
    items = render_example("replicated")
    brokers = find(items, "StatefulSet", "r1-flobc-kafka")["spec"]
    assert (brokers["replicas"], brokers["podManagementPolicy"]) == (3, "Parallel")
    apart = brokers["template"]["spec"]["affinity"]["podAntiAffinity"]
    (rule,) = apart["preferredDuringSchedulingIgnoredDuringExecution"]
    assert rule["podAffinityTerm"] == {"topologyKey": "kubernetes.io/hostname", "labelSelector": brokers["selector"]}
    budget = find(items, "PodDisruptionBudget", "r1-flobc-kafka")["spec"]
    assert budget == {"maxUnavailable": 1, "selector": brokers["selector"]}


def test_a_single_broker_does_not_block_a_drain() -> None:
    assert "r1-flobc-kafka" not in list_names(render_example("default"), "PodDisruptionBudget")


def test_brokers_stay_apart_with_an_affinity_of_the_values() -> None:
    terms = [{"matchExpressions": [{"key": "disk", "operator": "Exists"}]}]
    own = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": terms}}}
    items = render({"kafka": {"bundled": {"replicas": 3, "affinity": own}}})
    assert (
        get_pod(items, "r1-flobc-kafka")["affinity"]
        == own | get_pod(render_example("replicated"), "r1-flobc-kafka")["affinity"]
    )


def test_every_shipped_broker_lets_the_system_choose_its_socket_buffers() -> None:
    """Kafka's default buffers carry only 1 MB/s over a round trip of 100 ms."""
    maps = [find(render_example(name), "ConfigMap", "r1-flobc-kafka") for name in ("default", "replicated")]
    texts = [each["data"]["server.properties"] for each in maps]
    for name in BUFFERS:
        assert all(f"{name}=-1" in text.splitlines() for text in texts)
        assert STRIMZI["Kafka"]["spec"]["kafka"]["config"][name] == -1


def test_ledgers_get_an_address_with_all_sentinels() -> None:
    environment = get_environment(get_pod(render_example("replicated"), "r1-flobc-ledger"))
    settings = RedisSettings.from_url(environment["FLOBC_REDIS"], "chain")
    assert settings.sentinels == tuple((f"sentinel-{index}.redis", 26379) for index in range(3))
    assert settings.master == "flobc"
    assert environment["FLOBC_REDIS_SENTINEL_PASSWORD_FILE"] == "/secrets/redis/sentinel-password"


def forbid_unknown_keys(schema: Any) -> Any:
    """Return a strict schema. Kubernetes drops keys that a CRD does not know, so a typing error would go unnoticed."""
    if not isinstance(schema, dict):
        return schema
    strict = dict(schema)
    if "items" in schema:
        strict["items"] = forbid_unknown_keys(schema["items"])
    if "properties" in schema:
        strict["properties"] = {name: forbid_unknown_keys(each) for name, each in schema["properties"].items()}
        strict.setdefault("additionalProperties", schema.get("x-kubernetes-preserve-unknown-fields", False))
    return strict


@pytest.mark.parametrize("kind", ["Kafka", "KafkaNodePool"])
def test_the_strimzi_example_is_valid(kind: str) -> None:
    text = (ROOT / "tests" / "schemas" / f"crd-{kind.lower()}s.yaml").read_text()
    crd = yaml.load(text, getattr(yaml, "CSafeLoader", yaml.SafeLoader))["spec"]
    (version,) = crd["versions"]
    item = STRIMZI[kind]
    assert item["apiVersion"] == f"{crd['group']}/{version['name']}"
    validator = jsonschema.Draft4Validator(forbid_unknown_keys(version["schema"]["openAPIV3Schema"]))
    validator.validate(item)
    assert not validator.is_valid(item | {"spec": item["spec"] | {"replica": 3}})


def test_the_strimzi_values_lead_to_its_listener_which_admits_the_pods() -> None:
    items = render(yaml.load((EXAMPLES / "strimzi-values.yaml").read_text(), LOADER))
    name = STRIMZI["Kafka"]["metadata"]["name"]
    assert STRIMZI["KafkaNodePool"]["metadata"]["labels"]["strimzi.io/cluster"] == name
    (listener,) = STRIMZI["Kafka"]["spec"]["kafka"]["listeners"]
    environment = get_environment(get_pod(items, "r1-flobc-validator"))
    assert environment["FLOBC_KAFKA"] == f"{name}-kafka-bootstrap:{listener['port']}"
    (peer,) = listener["networkPolicyPeers"]
    assert all(peer["podSelector"]["matchLabels"].items() <= labels.items() for _, labels, _ in list_pods(items))
