"""What values do, which are refused, and that each of them is used, described and shown."""

import json
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from tests.support.chart import (
    CHART,
    EXAMPLES,
    LOADER,
    ROOT,
    SANDBOX,
    Item,
    find,
    get_environment,
    get_pod,
    helm,
    list_genesis_arguments,
    list_names,
    list_validator_addresses,
    load_values,
    refuse,
    render,
    render_example,
    render_files,
    yaml,
)
from tests.support.command_line import parse_parameters
from tests.support.selection import slow_except

HERE = Path(__file__).resolve().parent
FILES = [HERE / "wrong-values.yaml", HERE / "mistakes.yaml"]
WRONG: list[Item] = [item for path in FILES for item in yaml.load(path.read_text(), LOADER)]


def load_schema() -> Item:
    schema: Item = json.loads((CHART / "values.schema.json").read_text())
    return schema


OPEN = {
    "global",
    "affinity",
    "nodeSelector",
    "podLabels",
    "podAnnotations",
    "annotations",
    "labels",
    "tolerations",
    "peers",
}
"""What is handed on to Kubernetes, which knows by itself what may be in it."""


def list_keys(message: str) -> list[str]:
    """Return the keys that Helm's check of the schema names, written as in the README: ``a.b[0].c``."""
    pattern = r"- at '/?([^']*)': (?:(?:additional properties|missing property) '([^']*)')?"
    paths = [f"{path}/{key}".strip("/") for path, key in re.findall(pattern, message)]
    return [re.sub(r"/(\d+)", r"[\1]", path).replace("/", ".") for path in paths]


@pytest.fixture(scope="module")
def unchecked_chart(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A copy of the chart in which only the schema checks the values."""
    chart = tmp_path_factory.mktemp("chart") / "flobc"
    shutil.copytree(CHART, chart)
    (chart / "templates" / "checks.yaml").unlink()
    return chart


@pytest.mark.parametrize("wrong", slow_except(WRONG, *WRONG[::4]), ids=lambda wrong: wrong["names"])
def test_invalid_values_are_refused_by_name(wrong: Item) -> None:
    message = refuse(wrong["values"])
    if keys := list_keys(message):
        assert any(wrong["names"] in key for key in keys), message
        assert not re.search(r"'(not|anyOf|oneOf)' failed|false schema", message), "it says what is allowed"
        advice = message
    else:
        assert "templates/checks.yaml" in message
        assert wrong["names"] in message
        advice = message.partition("; ")[2]
        assert advice, "it says what to do"
    if "use" in wrong:
        assert re.search(rf"(?<![\w.-]){re.escape(wrong['use'])}(?![\w-])", advice), message


@pytest.mark.parametrize(
    ("values", "key"),
    [({"trainers": {"replica": 3}}, "trainers.replica"), ({"trainers": {"replicas": "three"}}, "trainers.replicas")],
    ids=["unknown key", "wrong type"],
)
def test_lint_refuses_by_the_schema_alone(unchecked_chart: Path, values: Item, key: str) -> None:
    report = helm.lint(str(unchecked_chart), values, kube_version="v1.33.0")
    assert set(list_keys("".join(report["errors"]))) == {key}
    assert not helm.lint(str(unchecked_chart), values, kube_version="v1.33.0", skip_schema_validation=True)["errors"]


@pytest.mark.slow
def test_no_template_fails_before_the_checks_can_speak(unchecked_chart: Path) -> None:
    """So the message is the same in whatever order Helm renders the templates."""
    rendered = 0
    with helm.Chart.load(str(unchecked_chart)) as chart:
        for wrong in WRONG:
            with suppress(helm.HelmValuesError):  # refused by the schema, before any template
                chart.render(wrong["values"], name="r1", namespace="prod")
                rendered += 1
    assert rendered > 50


def test_fractions_may_be_text_as_set_gives_them() -> None:
    resources = {"requests": {"cpu": "0.5"}, "limits": {"cpu": 2, "nvidia.com/gpu": "1"}}
    pod = get_pod(
        render({"trainers": {"resources": resources}, "tracing": {"endpoint": "http://a:1", "sampleRatio": "0.25"}}),
        "r1-flobc-trainer",
    )
    assert pod["containers"][0]["resources"]["requests"]["cpu"] == "0.5"
    assert get_environment(pod)["OTEL_TRACES_SAMPLER_ARG"] == "0.25"


def count(items: list[Item], role: str, kind: str = "StatefulSet") -> int:
    replicas: int = find(items, kind, f"r1-flobc-{role}")["spec"]["replicas"]
    return replicas


def test_counts_reach_genesis_shards_and_addresses_alike() -> None:
    for values in ({"trainers": {"replicas": 7}, "validators": {"replicas": 3}}, {"nodes": 10, "ratio": "7:3"}):
        items = render(values)
        assert (count(items, "trainer"), count(items, "validator")) == (7, 3)
        arguments = list_genesis_arguments(values)
        assert arguments[arguments.index("--validators") + 1] == "3"
        assert arguments[arguments.index("--trainers") + 1] == "7", "all start as equals"
        assert "FLOBC_SHARDS" not in get_environment(get_pod(items, "r1-flobc-validator")), "the genesis tells them"
        trainer = get_environment(get_pod(items, "r1-flobc-trainer"))
        assert (trainer["FLOBC_SHARDS"], trainer["FLOBC_REUSE_SHARDS"]) == (None, "true"), "the chain's ConfigMap tells"
        addresses = list_validator_addresses(items)
        assert addresses == [f"r1-flobc-validator-{index}.r1-flobc-validator.prod.svc:7000" for index in range(3)]


def test_a_different_number_of_trainers_changes_nothing_but_the_number() -> None:
    """So no trainer restarts, and no other chain is asked for."""
    rendered = (render({"trainers": {"replicas": number}}) for number in (2, 9))
    few, many = ([item for item in items if item["kind"] != "Job"] for items in rendered)
    assert list_genesis_arguments({"trainers": {"replicas": 2}})[:-1] == list_genesis_arguments({"ratio": "9:2"})[:-1]
    assert [first for first, second in zip(few, many, strict=True) if first != second] == [
        find(few, "StatefulSet", "r1-flobc-trainer")
    ]
    find(few, "StatefulSet", "r1-flobc-trainer")["spec"]["replicas"] = 9
    assert few == many


@pytest.mark.parametrize("role", ["trainer", "ledger", "explorer", "kafka", "redis"])
def test_every_role_may_be_left_out(role: str) -> None:
    values: Item = {
        "trainer": {"trainers": {"replicas": 0}},
        "ledger": {"ledgers": {"replicas": 0, "external": ["north:7000"]}},
        "explorer": {"explorer": {"enabled": False}},
        "kafka": {"kafka": {"mode": "external", "external": {"address": "kafka:9092"}}},
        "redis": {"redis": {"mode": "external", "external": {"address": "redis:6379"}}},
    }[role]
    items = render(values)
    assert f"r1-flobc-{role}" not in {
        name for kind in ("StatefulSet", "Deployment") for name in list_names(items, kind)
    }
    assert f"r1-flobc-{role}" not in list_names(items, "Service")


def test_a_large_seed_is_written_out() -> None:
    items = render({"chain": {"seed": 12_345_678}})
    assert get_environment(get_pod(items, "r1-flobc-trainer"))["FLOBC_SEED"] == "12345678"
    assert "12345678" in get_pod(items, "r1-flobc-genesis")["containers"][0]["args"]


def test_the_genesis_job_s_options_are_those_of_the_command() -> None:

    items = render({"chain": {"options": ["--sync", "ssp"]}})
    arguments = get_pod(items, "r1-flobc-genesis")["containers"][0]["args"]
    given = parse_parameters(["ops", "genesis", "--dir", "chain", *arguments])
    assert set(given) == {"task", "seed", "validators", "sync", "admission"}


def test_under_external_scaling_no_object_holds_a_count_that_is_not_the_chart_s() -> None:
    items = render_example("scaling-external")
    assert "replicas" not in find(items, "StatefulSet", "r1-flobc-trainer")["spec"]
    assert "replicas" not in find(items, "Deployment", "r1-flobc-ledger")["spec"]
    assert count(items, "validator") == 4
    (container,) = get_pod(items, "r1-flobc-scale")["containers"]
    assert container["args"] == ["statefulsets/r1-flobc-trainer=3:4"], "the ledgers are the HPA's"
    both = get_pod(render({"scaling": "external", "nodes": 10, "ratio": "6:4"}), "r1-flobc-scale")["containers"][0]
    assert both["args"] == ["statefulsets/r1-flobc-trainer=6:4", "deployments/r1-flobc-ledger=1"]


def test_a_job_may_scale_what_it_scales_and_nothing_else() -> None:
    items = render({"scaling": "external"})
    rules = find(items, "Role", "r1-flobc-scale")["rules"]
    assert {(rule["resources"][0], *rule["resourceNames"], *rule["verbs"]) for rule in rules} == {
        ("configmaps", "r1-flobc-scale", "get", "patch"),
        ("statefulsets/scale", "r1-flobc-trainer", "patch"),
        ("deployments/scale", "r1-flobc-ledger", "patch"),
    }


def test_invited_trainers_have_their_own_shards_and_ask_the_ledgers_of_the_owner() -> None:
    items = render_example("invited")
    trainers = find(items, "StatefulSet", "r1-flobc-trainer")["spec"]
    assert (trainers["ordinals"]["start"], trainers["replicas"]) == (4, 3)
    assert get_environment(get_pod(items, "r1-flobc-trainer"))["FLOBC_LEDGERS"] == "north-flobc-ledger.north.svc:7000"
    assert not any("genesis" in name for kind in ("Job", "Role", "Secret") for name in list_names(items, kind))


def test_a_party_may_run_an_explorer_and_nothing_else() -> None:
    """Of another party's chain: it asks that one's ledgers, and needs no server and no key."""
    items = render_example("explorer")
    assert list_names(items, "Deployment") == {"r1-flobc-explorer"}
    assert not list_names(items, "StatefulSet") | list_names(items, "Secret")
    assert list_names(items, "Job") == {"r1-flobc-check-0", "r1-flobc-secrets"}
    assert get_pod(items, "r1-flobc-secrets")["containers"][0]["args"] == ["r1-flobc-explorer-password"]
    assert list_names(items, "Pod") == {"r1-flobc-test-chain"}
    environment = get_environment(get_pod(items, "r1-flobc-explorer"))
    assert environment["FLOBC_LEDGERS"].split(",") == load_values("explorer")["ledgers"]["external"]
    (chain,) = [volume for volume in get_pod(items, "r1-flobc-explorer")["volumes"] if volume["name"] == "chain"]
    assert chain["configMap"] == {"name": "shared-chain", "items": [{"key": "genesis", "path": "genesis"}]}


def test_an_explorer_asks_this_release_s_ledgers_and_the_others() -> None:
    items = render({"ledgers": {"external": ["north:7000"]}})
    environment = get_environment(get_pod(items, "r1-flobc-explorer"))
    assert environment["FLOBC_LEDGERS"] == "r1-flobc-ledger.prod.svc:7000,north:7000"


def test_pages_are_asked_for_at_port_80_of_the_service_and_of_the_ingress_s_host() -> None:
    items = render_example("explorer")
    assert find(items, "Service", "r1-flobc-explorer")["spec"]["ports"] == [
        {"name": "http", "port": 80, "targetPort": "http"}
    ]
    spec = find(items, "Ingress", "r1-flobc-explorer")["spec"]
    assert spec["ingressClassName"] == "nginx"
    assert spec["tls"] == [{"secretName": "chain-example-org", "hosts": ["chain.example.org"]}]
    (rule,) = spec["rules"]
    assert rule["host"] == "chain.example.org"
    (path,) = rule["http"]["paths"]
    assert path["backend"]["service"] == {"name": "r1-flobc-explorer", "port": {"name": "http"}}
    notes = render_files(load_values("explorer"))["NOTES.txt"]
    assert "port-forward service/r1-flobc-explorer 8080:80" in notes
    assert "https://chain.example.org/" in notes


def test_an_ingress_without_a_host_answers_for_any() -> None:
    plain: Item = {"explorer": {"ingress": {"enabled": True}}, "networkPolicy": {"enabled": False}}
    spec = find(render(plain), "Ingress", "r1-flobc-explorer")["spec"]
    assert spec.keys() == {"rules"}
    assert "host" not in spec["rules"][0]
    assert not list_names(render({}), "Ingress"), "and there is none unless it is asked for"


def test_an_explorer_keeps_its_index_in_room_of_the_size_that_was_set() -> None:
    volumes = get_pod(render_example("explorer"), "r1-flobc-explorer")["volumes"]
    assert {"name": "tmp", "emptyDir": {"sizeLimit": "4Gi"}} in volumes


def test_two_releases_share_no_name() -> None:
    first, second = ({(item["kind"], item["metadata"]["name"]) for item in render({}, name)} for name in ("a", "b"))
    assert first.isdisjoint(second)
    named = {item["metadata"]["name"] for item in render({"fullnameOverride": "lab"})}
    assert all(name.startswith("lab-") for name in named)


def test_rules_and_dashboards_come_from_files(tmp_path: Path) -> None:
    """What other parts of the project put into ``files/`` becomes objects, with no change of the chart."""
    shutil.copytree(CHART, tmp_path / "flobc")
    (tmp_path / "flobc" / "files" / "rules").mkdir(exist_ok=True)
    (tmp_path / "flobc" / "files" / "rules" / "stalled.yaml").write_text("groups: [{name: stalled, rules: []}]\n")
    (tmp_path / "flobc" / "files" / "dashboards").mkdir(exist_ok=True)
    (tmp_path / "flobc" / "files" / "dashboards" / "round.json").write_text('{"title": "{{round}}"}\n')

    enabled = {"enabled": True}
    values = {"monitoring": {"rules": enabled, "dashboards": enabled, "bundled": enabled}}
    with helm.Chart.load(str(tmp_path / "flobc")) as chart:
        files = chart.render(values, name="r1", namespace="prod")
    texts = [files[f"flobc/templates/{name}.yaml"] for name in ("monitoring", "prometheus", "grafana")]
    items = [item for text in texts for item in yaml.safe_load_all(text) if item]

    assert find(items, "PrometheusRule", "r1-flobc-stalled")["spec"]["groups"][0]["name"] == "stalled"
    dashboard = find(items, "ConfigMap", "r1-flobc-dashboard-round")
    assert json.loads(dashboard["data"]["round.json"]) == {"title": "{{round}}"}
    assert dashboard["metadata"]["labels"]["grafana_dashboard"] == "1"

    (volume,) = [volume for volume in get_pod(items, "r1-flobc-grafana")["volumes"] if volume["name"] == "boards"]
    maps = [find(items, "ConfigMap", source["configMap"]["name"]) for source in volume["projected"]["sources"]]
    mounted = {name for each in maps for name in each["data"]}
    assert mounted == {"round.json", *(path.name for path in (CHART / "files" / "dashboards").iterdir())}

    rules = find(items, "ConfigMap", "r1-flobc-prometheus")["data"]["stalled.rules.yaml"]
    assert yaml.safe_load(rules)["groups"][0]["name"] == "stalled"
    old, new = (find(each, "Deployment", "r1-flobc-prometheus") for each in (render_example("everything"), items))
    sums = {prometheus["spec"]["template"]["metadata"]["annotations"]["checksum/rules"] for prometheus in (old, new)}
    assert len(sums) == 2, "a running Prometheus would keep the old rules"


@pytest.mark.parametrize("example", EXAMPLES)
def test_the_notes_name_what_is_there_and_what_stays(example: str) -> None:
    notes = render_files(load_values(example))["NOTES.txt"]
    items = render_example(example)
    for line in notes.splitlines():
        for word in line.split():
            kind, slash, name = word.partition("/")
            if slash and kind in ("statefulset", "deployment", "service"):
                assert name in list_names(items, {"statefulset": "StatefulSet"}.get(kind, kind.capitalize())), line
    commands = re.findall(r"  flobc (.*) --release r1 -n prod", notes)
    assert ("chain watch" in commands) == any(name.endswith("-ledger") for name in list_names(items, "Deployment"))
    assert "doctor" in commands
    assert "helm uninstall keeps" in notes
    assert "{{" not in notes


def list_schemas(schema: Item, path: str = "") -> Iterator[tuple[str, Item]]:
    for key, below in schema.get("properties", {}).items():
        yield f"{path}/{key}", below
        yield from list_schemas(below, f"{path}/{key}")


def list_defaults(values: Any, path: str = "") -> Iterator[str]:
    if isinstance(values, dict):
        for key, below in values.items():
            yield f"{path}/{key}"
            yield from list_defaults(below, f"{path}/{key}")


def test_an_unknown_key_is_refused_wherever_it_is() -> None:
    schema = load_schema()
    groups = [path for path, description in list_schemas(schema) if "properties" in description]
    for path in ["", *groups]:
        values: Item = {"colour": "red"}
        for key in reversed(path.split("/")[1:]):
            values = {key: values}
        name = ".".join([*path.split("/")[1:], "colour"])
        assert list_keys(refuse(values)) == [name]


def test_the_schema_describes_every_key() -> None:
    schema = load_schema()
    described = dict(list_schemas(schema))
    for path, description in described.items():
        assert description["description"].endswith("."), path
        assert description.get("type") != "object" or "properties" in description or path.split("/")[-1] in OPEN, path
    defaults = set(list_defaults(yaml.load((CHART / "values.yaml").read_text(), LOADER)))
    assert described.keys() - {"/global"} <= defaults


def test_every_key_is_used() -> None:
    """Some template reads each key or maps it to an option, or what holds it is handed on as a whole."""
    templates = "".join(path.read_text() for path in (CHART / "templates").rglob("*.*"))
    schema = load_schema()
    for path, description in list_schemas(schema):
        key = path.rpartition("/")[2]
        if "properties" not in description and key != "global":
            assert any(use in templates for use in (f".{key}", f'"{key}"', f"\n{key}: --")), path


@pytest.mark.slow
def test_what_is_made_from_the_chart_is_what_is_committed() -> None:
    command = [sys.executable, "-m", "tools.charts", "--check"]
    run = subprocess.run(command, capture_output=True, text=True, cwd=ROOT, check=False)
    assert run.returncode == 0, run.stdout + run.stderr


def test_the_files_are_good_yaml() -> None:
    pytest.importorskip("yamllint", reason="needs yamllint")
    from yamllint import linter  # noqa: PLC0415
    from yamllint.config import YamlLintConfig  # noqa: PLC0415

    rules = (
        "extends: default\nrules: {line-length: {max: 140}, document-start: disable, braces: {max-spaces-inside: 0}}"
    )
    files = [CHART / "values.yaml", CHART / "Chart.yaml", *FILES, *EXAMPLES.values(), *SANDBOX]
    files += [*(ROOT / "k8s").glob("*.yaml"), *(ROOT / "k8s" / "examples").glob("*.yaml")]
    for path in files:
        actual = list(linter.run(path.read_text(), YamlLintConfig(rules)))
        assert not actual, f"{path.name}: {actual[0]}"


def test_spans_go_to_the_collector_that_is_named_and_nowhere_else() -> None:
    items = render({"tracing": {"endpoint": "http://collector.monitoring:4317", "sampleRatio": 0.25}})
    for role in ("trainer", "validator", "ledger"):
        environment = get_environment(get_pod(items, f"r1-flobc-{role}"))
        assert environment["OTEL_EXPORTER_OTLP_ENDPOINT"] == "http://collector.monitoring:4317"
        assert (environment["OTEL_TRACES_SAMPLER"], environment["OTEL_TRACES_SAMPLER_ARG"]) == (
            "parentbased_traceidratio",
            "0.25",
        )
        plain = get_environment(get_pod(render({}), f"r1-flobc-{role}"))
        assert not [name for name in plain if name.startswith("OTEL_")]


def test_other_charts_globals_are_ignored() -> None:
    assert render({"global": {"storageClass": "fast"}}) == render({})


def test_a_data_set_may_come_from_a_volume_or_from_an_image() -> None:
    task: Item = {"chain": {"task": "mnist"}}
    mounted: Item = {"extraEnv": [{"name": "FLOBC_DATA_SETS", "value": "/app/sets"}]}
    for given in (
        {"data": {"existingClaim": "sets"}},
        {"trainers": {"dataStorage": "1Gi"}, "validators": {"dataStorage": "1Gi"}, "data": {"shards": 1}},
        {"trainers": mounted, "validators": mounted},
    ):
        assert render(task | given)


def test_the_tasks_of_the_images_need_no_other_image() -> None:
    from flobc.learning.user_code.task_names import shipped_names  # noqa: PLC0415 - only where the chart is rendered

    for task in (*shipped_names(), "digits:mlp", "synthetic:examples=50,seed=1"):
        assert render({"chain": {"task": task}, "data": {"existingClaim": "sets"}})
