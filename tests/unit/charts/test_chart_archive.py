"""The CronJob that archives blocks: its command works, and a schedule that would lose blocks is refused."""

import pytest

from tests.support.chart import Item, find, get_environment, get_pod, helm, render, render_example
from tests.support.command_line import parse


def test_the_command_is_one_that_flobc_takes() -> None:
    for example, place in (("archive", "s3://archives/chain/r1-flobc-chain"), ("host", "/archive/r1-flobc-chain")):
        container = get_pod(render_example(example), "r1-flobc-archive")["containers"][0]
        assert container["command"][:3] == ["python", "-m", "flobc.cli.main"]
        parsed = parse([*container["command"][3:], *container["args"]])
        assert (parsed["path_argument"], parsed["out"]) == ("r1-flobc-ledger.prod.svc:7000", place)
        assert parsed["payloads"] is (example == "archive")


def test_the_store_is_named_as_every_aws_tool_reads_it() -> None:
    pod = get_pod(render_example("archive"), "r1-flobc-archive")
    assert get_environment(pod)["AWS_ENDPOINT_URL"] == "http://minio.storage:9000"
    assert pod["containers"][0]["envFrom"] == [{"secretRef": {"name": "minio"}}]


def test_it_has_no_access_to_redis() -> None:
    pod = get_pod(render({**ARCHIVE, **REDIS}), "r1-flobc-archive")
    assert not any("redis" in volume["name"] for volume in pod["volumes"])


ARCHIVE: Item = {"archive": {"enabled": True, "to": "claim"}}
REDIS: Item = {"redis": {"mode": "external", "external": {"address": "redis:6379", "existingSecret": "redis"}}}


def build_values(schedule: str, keep_blocks: int, *options: str) -> Item:
    archive = {"enabled": True, "to": "claim", "schedule": schedule}
    return {"archive": archive, "ledgers": {"keepBlocks": keep_blocks}, "chain": {"options": list(options)}}


@pytest.mark.parametrize(
    ("schedule", "keep_blocks", "options"),
    [
        ("@daily", 2_879, ()),
        ("30 3 * * *", 2_879, ()),
        ("@weekly", 10_000, ()),
        ("0 */6 * * *", 719, ()),
        ("*/10 * * * *", 1_000, ("--round-timeout", "1s")),
        ("5 * * * *", 2_000, ("--round-timeout=500ms",)),
    ],
)
def test_invalid_a_schedule_that_is_too_rare_is_refused(schedule: str, keep_blocks: int, options: tuple[str]) -> None:
    with pytest.raises(helm.HelmError, match=r"archive\.schedule.*increase ledgers\.keepBlocks"):
        render(build_values(schedule, keep_blocks, *options))


@pytest.mark.parametrize(
    ("schedule", "keep_blocks", "options"),
    [
        ("@daily", 2_880, ()),
        ("@monthly", 0, ()),  # all blocks are kept
        ("0 3 * * 1-5", 10, ()),  # not understood, so not judged
        ("*/10 * * * *", 1_200, ("--round-timeout", "1s")),
        ("17 * * * *", 20_000, ("--round-timeout", "2h")),
    ],
)
def test_other_schedules_are_accepted(schedule: str, keep_blocks: int, options: tuple[str]) -> None:
    job = find(render(build_values(schedule, keep_blocks, *options)), "CronJob", "r1-flobc-archive")
    assert job["spec"]["schedule"] == schedule
