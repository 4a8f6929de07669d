"""Grafana's dashboards: what is committed is what is generated, and every panel says what it needs to say."""

import json
import re
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import pytest
import yaml

from flobc.adapters.prometheus import CATALOGUE
from tests.support.chart import CHART, LOADER, ROOT
from tests.support.dashboards import load_panels
from tests.support.metric_names import find_names, find_unknown_names
from tests.support.prometheus import run_promtool

DASHBOARDS = sorted(ROOT.glob("charts/*/files/dashboards/*.json"))
OVERVIEW = CHART / "files" / "dashboards" / "flobc-overview.json"
ELSEWHERE = {
    "flobc_min_interval_seconds": "a load test reads it",
    "flobc_build_info": "the dashboards' variables ask for it",
    "flobc_trigger_effect_ratio": "it is for one validator's operator, and all members may see the dashboards",
}
"""Metrics that no panel and no rule asks for, and why there are such."""
THRESHOLD = re.compile(r"> (\d+(?:\.\d+)?)$")


def load_rules() -> list[dict[str, Any]]:
    paths = sorted(ROOT.glob("charts/*/files/rules/*.yaml"))
    return [
        rule for path in paths for group in yaml.load(path.read_text(), LOADER)["groups"] for rule in group["rules"]
    ]


every_dashboard = pytest.mark.parametrize("path", DASHBOARDS, ids=lambda path: path.stem)


def test_what_is_committed_is_what_is_generated() -> None:
    pytest.importorskip("grafana_foundation_sdk", reason="needs grafana-foundation-sdk")
    command = [sys.executable, "-m", "tools.dashboards", "--check"]
    run = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, check=False)
    assert run.returncode == 0, run.stdout + run.stderr


def test_the_dashboards_that_the_manual_names_exist() -> None:
    assert {path.stem.removeprefix("flobc-") for path in DASHBOARDS} == {
        "training",
        "chain",
        "services",
        "servers",
        "overview",
        "site",
    }


@every_dashboard
def test_every_panel_says_what_it_shows_and_of_whom(path: Path) -> None:
    recorded = {rule["record"] for rule in load_rules() if "record" in rule}
    titles = [panel["title"] for panel in load_panels(path)]
    assert len(titles) == len(set(titles)) > 5
    for panel in load_panels(path):
        name = panel["title"]
        assert len(panel["description"].split()) > 1, name
        assert panel["fieldConfig"]["defaults"]["unit"], name
        assert panel["fieldConfig"]["defaults"]["noValue"], name
        assert panel["options"].get("textMode") != "name", name  # that mode never shows noValue
        assert panel["targets"], name
        for target in panel["targets"]:
            asked = target["expr"]
            assert panel["datasource"]["uid"] == target["datasource"]["uid"] == "${datasource}", name
            assert asked.count('namespace=~"$namespace", release=~"$release"') == asked.count("{"), name
            assert not find_unknown_names(asked, recorded), name
            assert not re.search(r"\b(?:rate|increase)\([^\[]*\[(?!\$__rate_interval\])", asked), name
            assert target["legendFormat"], name


@every_dashboard
def test_dashboards_let_one_choose_and_lead_to_each_other(path: Path) -> None:
    dashboard = json.loads(path.read_text())
    assert dashboard["uid"] == path.stem
    assert [variable["name"] for variable in dashboard["templating"]["list"]] == ["datasource", "namespace", "release"]
    (link,) = dashboard["links"]
    assert (link["type"], link["tags"], link["includeVars"], link["keepTime"]) == ("dashboards", ["flobc"], True, True)
    assert dashboard["tags"] == ["flobc"]


@every_dashboard
def test_no_panel_lies_on_another(path: Path) -> None:
    taken: set[tuple[int, int]] = set()
    for panel in json.loads(path.read_text())["panels"]:
        place = panel["gridPos"]
        assert place["x"] + place["w"] <= 24, panel["title"]
        cells = {(place["x"] + i, place["y"] + j) for i in range(place["w"]) for j in range(place["h"])}
        assert not cells & taken, panel["title"]
        taken |= cells


@every_dashboard
def test_numbers_are_shown_as_they_are(path: Path) -> None:
    """Grafana's unit "short" makes 3 K of block 3012, and "cps" writes c/s."""
    for panel in load_panels(path):
        assert panel["fieldConfig"]["defaults"]["unit"] not in ("short", "cps"), panel["title"]


def test_a_panel_with_a_line_for_each_service_has_room_for_their_names() -> None:
    """A legend below the lines takes a third of the panel at most, and is cut there."""
    places = {
        panel["options"]["legend"]["placement"]
        for path in DASHBOARDS
        for panel in load_panels(path)
        if panel["type"] == "timeseries" and "{{instance}}" in panel["targets"][0]["legendFormat"]
    }
    assert places == {"right"}


@pytest.mark.parametrize(
    ("best", "newest", "shown"),
    [
        ("0.00003", "0.009", 0.4484),
        ("1", "1.15", 0.6818),
        ("1", "1.3", 1.3636),
        ("0.00003", "0.03", 1.4981),
        ("-2", "-1.9", 0.2381),
        ("-2", "-1", 2.381),
    ],
)
def test_the_loss_crosses_its_line_when_the_alert_fires(tmp_path: Path, best: str, newest: str, shown: float) -> None:
    """A loss of 0.009 is 300 times one of 0.00003, and nothing is wrong."""
    (panel,) = [panel for path in DASHBOARDS for panel in load_panels(path) if "ModelRegressed" in panel["description"]]
    asked = panel["targets"][0]["expr"].replace("$namespace", "n").replace("$release", "r")
    (rule,) = [rule for rule in load_rules() if rule.get("alert") == "ModelRegressed"]
    labels = '{namespace="n", release="r"}'
    fired = [{"labels": labels, "value": 1}] if shown > 1 else []
    case = {
        "interval": "1m",
        "input_series": [{"series": f"flobc_model_loss{labels}", "values": f"{best}x5 {newest}x20"}],
        "promql_expr_test": [
            {
                "expr": f"round({asked}, 0.0001)",
                "eval_time": "20m",
                "exp_samples": [{"labels": labels, "value": shown}],
            },
            {"expr": f"count by (namespace, release) ({rule['expr']})", "eval_time": "20m", "exp_samples": fired},
        ],
    }
    (tmp_path / "case.yaml").write_text(yaml.safe_dump({"tests": [case]}))
    run_promtool("test", "rules", str(tmp_path / "case.yaml"))


def test_a_panel_shows_the_state_of_the_service_with_the_newest_block(tmp_path: Path) -> None:
    chain = 'namespace="n", release="r"'
    series = {f'flobc_height{{{chain}, instance="explorer"}}': 99}
    for name, height, ratio, loss in (("a", 3, "4:3", 7), ("b", 90, "2:5", 2), ("c", 90, "2:5", 2)):
        labels = f'{chain}, instance="{name}"'
        series[f"flobc_height{{{labels}}}"] = height
        series[f"flobc_model_loss{{{labels}}}"] = loss
        series[f'flobc_config_info{{{labels}, ratio="{ratio}"}}'] = 1
    check_overview(tmp_path, series, "Loss", {"labels": f"{{{chain}}}", "value": 2})
    check_overview(tmp_path, series, "Trainers to validators", {"labels": f'{{{chain}, ratio="2:5"}}', "value": 1})


def test_a_shard_with_two_trainers_counts_once(tmp_path: Path) -> None:
    chain = 'namespace="n", release="r"'
    shards = {"a": (0, 0.5), "b": (0, 0.5), "c": (1, 0.25)}
    series = {
        f'flobc_shard_share_ratio{{{chain}, instance="{name}", shard="{shard}"}}': share
        for name, (shard, share) in shards.items()
    }
    check_overview(tmp_path, series, "Data without a trainer", {"labels": f"{{{chain}}}", "value": 0.25})


def check_overview(folder: Path, series: Mapping[str, float], title: str, shown: dict[str, object]) -> None:
    """Check the one sample that a panel of the overview shows for these constant series."""
    (panel,) = [panel for panel in load_panels(OVERVIEW) if panel["title"] == title]
    asked = panel["targets"][0]["expr"].replace("$namespace", "n").replace("$release", "r")
    case = {
        "interval": "1m",
        "input_series": [{"series": name, "values": f"{value}x2"} for name, value in series.items()],
        "promql_expr_test": [{"expr": asked, "eval_time": "1m", "exp_samples": [shown]}],
    }
    (folder / "case.yaml").write_text(yaml.safe_dump({"tests": [case]}))
    run_promtool("test", "rules", str(folder / "case.yaml"))


def test_the_overview_is_grafana_s_home_and_fits_a_screen() -> None:
    """A unit of Grafana's grid is 38 pixels high, and a browser on a screen of 1080 leaves about 850."""
    assert f"HOME_DASHBOARD_PATH, value: /boards/{OVERVIEW.name}" in (CHART / "templates" / "grafana.yaml").read_text()
    assert max(panel["gridPos"]["y"] + panel["gridPos"]["h"] for panel in load_panels(OVERVIEW)) <= 22


def test_every_alert_is_a_threshold_of_some_panel() -> None:
    limits: dict[str, set[float]] = {}
    for path in DASHBOARDS:
        for panel in load_panels(path):
            for alert in re.findall(r"Alert: (\w+) \(`flobc docs \1`\)\.", panel["description"]):
                steps = panel["fieldConfig"]["defaults"]["thresholds"]["steps"]
                assert len(steps) == 2, panel["title"]
                limits.setdefault(alert, set()).add(steps[1]["value"])
    rules = {rule["alert"]: rule["expr"] for rule in load_rules() if "alert" in rule}
    assert limits.keys() == rules.keys()
    for alert, expression in rules.items():
        match = THRESHOLD.search(expression)
        if match and float(match[1]) > 0 and alert != "TrustConcentrated":
            assert limits[alert] == {float(match[1])}, alert


def test_whatever_is_counted_is_shown_or_watched() -> None:
    asked = {rule["expr"] for rule in load_rules()}
    asked |= {target["expr"] for path in DASHBOARDS for panel in load_panels(path) for target in panel["targets"]}
    asked |= {each["expr"] for path in DASHBOARDS for each in json.loads(path.read_text())["annotations"]["list"]}
    used = {re.sub(r"_(?:bucket|sum|count)$", "", name) for expression in asked for name in find_names(expression)}
    assert {metric.name for metric in CATALOGUE} - used == ELSEWHERE.keys()
