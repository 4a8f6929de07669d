"""A release's ledgers delete blocks only if they have an archive that lasts, and a default release rests."""

import pytest

from tests.support.chart import Item, find, get_environment, get_pod, list_names, render, render_example

LEDGER = "r1-flobc-ledger"
SEVERAL: Item = {"ledgers": {"replicas": 2}}


def list_claims(pod: Item) -> list[str]:
    return [
        volume["persistentVolumeClaim"]["claimName"] for volume in pod["volumes"] if "persistentVolumeClaim" in volume
    ]


def test_by_default_ledgers_archive_on_a_claim_that_outlasts_the_release() -> None:
    items = render({})
    pod = get_pod(items, LEDGER)
    assert get_environment(pod)["FLOBC_ARCHIVE"] == "/archive/r1-flobc-chain"
    assert {"name": "archive", "mountPath": "/archive"} in pod["containers"][0]["volumeMounts"]
    assert list_claims(pod) == ["r1-flobc-archive"]
    claim = find(items, "PersistentVolumeClaim", "r1-flobc-archive")
    assert claim["metadata"]["annotations"]["helm.sh/resource-policy"] == "keep"


def test_the_values_of_an_archive_with_a_schedule_name_the_same_folder() -> None:
    archive = {"enabled": True, "to": "mine", "schedule": "17 * * * *", "resources": {"limits": {"memory": "2Gi"}}}
    items = render({"archive": archive})
    assert list_claims(get_pod(items, LEDGER)) == ["mine"]
    assert get_environment(get_pod(items, LEDGER))["FLOBC_ARCHIVE"] == "/archive/r1-flobc-chain"
    assert "r1-flobc-archive" not in list_names(items, "PersistentVolumeClaim")


def test_a_bucket_is_named_as_every_aws_tool_reads_it() -> None:
    pod = get_pod(render_example("archive"), LEDGER)
    environment = get_environment(pod)
    assert environment["FLOBC_ARCHIVE"] == "s3://archives/chain/r1-flobc-chain"
    assert (environment["AWS_ENDPOINT_URL"], environment["FLOBC_ARCHIVE_PAYLOADS"]) == (
        "http://minio.storage:9000",
        "true",
    )
    assert pod["containers"][0]["envFrom"] == [{"secretRef": {"name": "minio"}}]
    assert not list_claims(pod)


def test_without_an_archive_ledgers_keep_all_blocks() -> None:
    environment = get_environment(get_pod(render({"archive": {"enabled": False}}), LEDGER))
    assert environment["FLOBC_KEEP_BLOCKS"] == "0"
    assert "FLOBC_ARCHIVE" not in environment


@pytest.mark.parametrize(
    ("archive", "shares_node"),
    [({}, True), ({"accessMode": "ReadWriteMany"}, False), ({"to": "s3://archives"}, False)],
)
def test_ledgers_share_a_node_only_for_a_volume_that_demands_it(archive: Item, shares_node: bool) -> None:
    items = render(SEVERAL | {"archive": archive})
    pod = get_pod(items, LEDGER)
    assert ("podAffinity" in pod.get("affinity", {})) is shares_node
    assert ("topologySpreadConstraints" in pod) is not shares_node
    assert (LEDGER in list_names(items, "PodDisruptionBudget")) is not shares_node


@pytest.mark.parametrize(
    ("values", "rests"),
    [
        ({}, "true"),
        ({"rest": False}, "false"),
        ({"rounds": 500}, "false"),
    ],
)
def test_a_release_without_planned_rounds_rests(values: Item, rests: str) -> None:
    assert get_environment(get_pod(render(values), "r1-flobc-validator"))["FLOBC_REST"] == rests
