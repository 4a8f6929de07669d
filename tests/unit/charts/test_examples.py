"""The examples in ``k8s/examples`` fit the chart: what creates Secrets creates those that the values name."""

from pathlib import PurePath
from typing import Any

from tests.support.chart import (
    LOADER,
    ROOT,
    Item,
    find,
    get_environment,
    get_pod,
    list_validator_addresses,
    load_values,
    render,
    yaml,
)

SECRETS = ROOT / "k8s" / "examples" / "external-secrets.yaml"
CERTIFICATES = ROOT / "k8s" / "examples" / "certificates.yaml"


def load(path: PurePath) -> list[Item]:
    return list(yaml.load_all((ROOT / path).read_text(), LOADER))


def list_named(values: Any) -> set[str]:
    """Every Secret that values name."""
    if not isinstance(values, dict):
        return set()
    own = {value for key, value in values.items() if key in ("existingSecret", "existingKeysSecret")}
    own |= set(values["tls"].values()) if isinstance(values.get("tls"), dict) else set()
    return own.union(*(list_named(value) for value in values.values()))


def test_the_examples_create_every_secret_that_the_values_name() -> None:
    made = {item["metadata"]["name"] for item in load(SECRETS)}
    made |= {item["spec"]["secretName"] for item in load(CERTIFICATES) if item["kind"] == "Certificate"}
    assert made - {"flobc-ca"} == list_named(load_values("provided"))


def test_the_job_creates_none_of_them() -> None:
    items = render(load_values("provided"), "flobc")
    environment = get_environment(get_pod(items, "flobc-genesis"))
    assert set(environment["PROVIDED"].split()) == {"flobc-trainers", "flobc-validators", "flobc-operator"}
    keys = {"trainers": {"existingKeysSecret": "a"}, "validators": {"existingKeysSecret": "b"}}
    for values, kinds in (
        (keys | {"genesis": {"admission": "open"}}, ["configmaps", "persistentvolumeclaims"]),
        (keys, ["configmaps", "persistentvolumeclaims", "secrets"]),  # an invitation to a new chain has to be signed
    ):
        rules = find(render(values), "Role", "r1-flobc-genesis")["rules"]
        assert [rule["resources"] for rule in rules if rule["verbs"] == ["create"]] == [kinds]


def test_certificates_contain_the_host_names_that_clients_use() -> None:
    spec = {item["metadata"]["name"]: item["spec"] for item in load(CERTIFICATES)}
    items = render(load_values("provided") | {"ratio": "6:4"}, "flobc")
    validators = [address.replace(".prod.", ".flobc.") for address in list_validator_addresses(items, "flobc")]
    assert len(validators) == 4
    for address in validators:
        _, _, domain = address.removesuffix(":7000").partition(".")
        assert spec["flobc-validator"]["dnsNames"] == [f"*.{domain}"]
    ledger = get_environment(get_pod(items, "flobc-trainer"))["FLOBC_LEDGERS"].replace(".prod.", ".flobc.")
    assert spec["flobc-ledger"]["dnsNames"] == [ledger.removesuffix(":7000")]


def test_renewed_files_reach_the_pods() -> None:
    """Kubernetes never updates a file that is mounted by itself (``subPath``)."""
    items = render(load_values("provided"))
    for role in ("trainer", "validator", "ledger", "explorer"):
        (container,) = get_pod(items, f"r1-flobc-{role}")["containers"]
        mounts = [mount for mount in container["volumeMounts"] if mount["name"].startswith("secret-")]
        assert mounts
        assert not any("subPath" in mount for mount in mounts)
