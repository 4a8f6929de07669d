"""``flobc ops load-test`` against a release: up and down on its one chain, and all as before in the end."""

import itertools
import json
import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from flobc.cli.main import main
from tests.support.cluster.cluster import Cluster
from tests.support.cluster.release import CHART, PATIENCE_S, Release

pytest.importorskip("matplotlib", reason="a report needs matplotlib")

NAMESPACES = (f"flobc-load-{number}" for number in itertools.count())
"""One for each test, because a deleted namespace keeps its release for a while."""
BEFORE = 1
PLAN = f"""\
name: Up and down on a cluster
steps:
  - {{trainers: 1, validators: 1}}
  - {{trainers: 2, validators: 2}}
repeats: 2
warm_up: {{rounds: 1}}
measure: {{rounds: 3}}
drain: {{quiet_s: 2, timeout_s: {PATIENCE_S:.0f}}}
ready_timeout_s: {PATIENCE_S:.0f}
"""
VALUES = {
    "scaling": "external",
    "ratio": f"{BEFORE}:1",
    "trainers": {"minIntervalMs": 0},
    "explorer": {"enabled": False},
    "chain": {
        "task": "synthetic:parameters=1000,training_ms=300,scoring_ms=50",
        "options": ["--sync", "bsp", "--round-timeout", "30s"],
    },
}
NEWCOMERS_PLAN = f"""\
name: From 25 to 100 trainers
steps:
  - {{trainers: 25, validators: 4}}
  - {{trainers: 100, validators: 4}}
repeats: 1
warm_up: {{rounds: 2}}
measure: {{rounds: 5}}
drain: {{quiet_s: 5, timeout_s: {PATIENCE_S:.0f}}}
ready_timeout_s: {PATIENCE_S:.0f}
"""
NEWCOMERS_VALUES = VALUES | {
    "ratio": "1:4",
    "trainers": {"minIntervalMs": 0, "perPod": 25},
    "chain": {"task": "synthetic:parameters=20000", "options": ["--max-regression", "0%"]},
}
JOINING_BLOCKS = 3
"""The first block after a pod is ready may be closed already. The second admits its trainers; the third has them."""


@pytest.fixture
def release(request: pytest.FixtureRequest, cluster: Cluster, tmp_path: Path) -> Iterator[Release]:
    lab = Release(cluster, next(NAMESPACES), "lab")
    lab.install(tmp_path, getattr(request, "param", VALUES))
    lab.wait_until("the first block", lambda: lab.read_height() >= 1)
    yield lab
    cluster.delete_namespace(lab.namespace)


def run_plan(release: Release, text: str, out: Path, *options: str) -> list[dict[str, Any]]:
    """Run a load test, check that it looked for lost updates (ROUND-12), and return its measurements."""
    plan = out.with_suffix(".yaml")
    plan.write_text(text)
    where = ["--release", release.release, "--namespace", release.namespace]
    where += ["--kubeconfig", str(release.cluster.kubeconfig)]
    assert main(["ops", "load-test", str(plan), "--out", str(out), *where, *options]) == 0
    steps = [json.loads(line) for line in (out / "measurements.jsonl").read_text().splitlines()]
    for each in steps:
        counted = re.match(r"\d+ published: (\d+) decided, .* 0 lost;", each["checks"]["updates"])
        assert counted is not None, each["checks"]
        assert int(counted[1]) >= each["decided"]
    return steps


@pytest.mark.parametrize("release", [NEWCOMERS_VALUES], indirect=True, ids=["25 per pod"])
def test_75_newcomers_take_part_within_three_blocks(release: Release, tmp_path: Path) -> None:
    """CHAIN-9."""
    _, grown = run_plan(release, NEWCOMERS_PLAN, tmp_path / "report")
    print(f"\n  all took part after {grown['joining_blocks']} blocks; {grown['checks']}", end="")
    assert grown["joining_blocks"] <= JOINING_BLOCKS
    assert grown["decided"] == 100 * len(grown["round_s"])


def test_a_plan_is_measured_through_the_api_and_the_release_restored(
    release: Release, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "helm").symlink_to(release.cluster.helms[max(release.cluster.helms)])
    monkeypatch.setenv("PATH", f"{programs}:{os.environ['PATH']}")
    chain = release.verify()["chain"]

    out = tmp_path / "report"
    steps = run_plan(release, PLAN, out, "--chart", str(CHART))

    printed = capsys.readouterr()
    assert "may miss phases" not in printed.err
    assert "rules are not those of block" not in printed.err, "the backstop is on again"
    assert "The steps did comparable work" in printed.out

    assert [(each["trainers"], each["validators"]) for each in steps] == [(1, 1), (1, 1), (2, 2), (2, 2)]
    for each in steps:
        assert each["decided"] >= 3
        assert each["deadlines"] == each["shortened"] == 0
        assert each["settings"].endswith("backstop off")
        assert f"and {each['validators']} validator" in each["blocks"]
        assert all(each["busy_share"][role] > 0 for role in ("trainer", "validator"))
        assert "verified" in each["checks"]["chain"]
        print(
            f"\n  {each['trainers']}:{each['validators']}, {each['decided']} updates in {each['seconds']:.0f} s; "
            f"busy {each['busy_share']}; {each['checks']}",
            end="",
        )
    assert (out / "report.md").read_text().splitlines()[-1].startswith("At 2:2, ")
    assert (out / "throughput.png").is_file()

    verified = release.verify()
    assert (verified["chain"], len(verified["reconfigurations"])) == (chain, 3), "backstop, validators, both back"
    assert (release.get_replicas("trainer"), release.get_replicas("validator")) == (BEFORE, 1)
    release.wait_for_pods("trainer", BEFORE)
    release.wait_for_blocks()
