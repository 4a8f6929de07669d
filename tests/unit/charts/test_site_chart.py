"""What the chart of a site renders, and which values it refuses."""

import base64
import json
from dataclasses import replace
from importlib.util import find_spec
from pathlib import Path
from typing import Any

import pytest

from flobc.adapters.kubernetes.study_pods import JOB_LABEL
from flobc.ports.sites import CLOSED_PORT, PROXY_PORT
from flobc.studies.rules.policy import parse_policy
from flobc.studies.site.directory import SiteDirectory, create_site
from flobc.study_proof.documents import encode_document
from flobc.study_proof.federation import Change, build_card, build_next_version
from flobc_site.pod import build_parser
from tests.support.chart import CHART, LOADER, ROOT, Item, find, get_environment, get_pod, helm, list_names, yaml
from tests.support.cluster.policies import list_rules
from tests.support.site_chart import (
    SITE_CHART,
    VALUES,
    get_study_template,
    load_site_chart,
    render_site,
    render_site_files,
)
from tests.support.studies import CARDS, FEDERATION, KEYS

EVERYTHING: Item = {
    "kafka": {"password": "secret"},
    "image": {"registry": "registry.example/team/", "pullSecrets": ["pull"]},
    "service": {"type": "LoadBalancer", "annotations": {"internal": "true"}},
    "nodeSelector": {"gpu": "yes"},
    "tolerations": [{"operator": "Exists"}],
    "site": {"extraEnv": [{"name": "FLOBC_KAFKA_USER", "value": "s"}]},
    "studies": {"runtimeClassName": "gvisor"},
    "podSecurityContext": {"supplementalGroups": [1000000]},
    "networkPolicy": {
        "peers": [{"ipBlock": {"cidr": "10.0.0.0/8"}}],
        "monitoring": [{"namespaceSelector": {}}],
    },
    "podMonitor": {"enabled": True, "labels": {"team": "a"}},
}


def move_south(address: str) -> str:
    """Return the federation file after south has got a card with another address."""
    card = build_card(KEYS["south"], "south", CARDS["south"].certificate, address, ["patients"])
    change = Change(build_next_version(FEDERATION.first, [card], ["south"]), ())
    return encode_document(replace(FEDERATION, changes=(change,))).decode()


def list_ports(items: list[Item]) -> list[tuple[int, str]]:
    return [(port["port"], port["targetPort"]) for port in find(items, "Service", "south-site")["spec"]["ports"]]


@pytest.mark.slow
@pytest.mark.parametrize("values", [{}, EVERYTHING], ids=["default", "everything"])
def test_every_object_is_valid(values: Item) -> None:
    validator = pytest.importorskip("kubernetes_validate", reason="needs kubernetes-validate")
    jsonschema = pytest.importorskip("jsonschema", reason="needs jsonschema")
    assert helm.lint(str(SITE_CHART), VALUES | values, strict=True, kube_version="v1.33.0")["errors"] == []
    items = render_site(**values)
    for item in (*items, get_study_template(items)):
        if item["kind"] == "PodMonitor":
            crd = yaml.load((ROOT / "tests" / "schemas" / "crd-podmonitors.yaml").read_text(), LOADER)
            jsonschema.validate(item, crd["spec"]["versions"][0]["schema"]["openAPIV3Schema"])
        else:
            validator.validate(item, "1.29", strict=True)


def test_the_files_of_a_new_site_are_values_and_reach_its_pod_unchanged(tmp_path: Path) -> None:
    create_site(tmp_path / "south", "south", "south:7000", {"patients": "claim:patients/2024"}, 3)
    before = SiteDirectory(tmp_path / "south")
    items = render_site(**yaml.load(before.policy.read_text(), LOADER), **json.loads(before.secrets.read_text()))
    after = SiteDirectory(tmp_path)
    after.policy.write_text(find(items, "ConfigMap", "south-site")["data"]["site.yaml"])
    after.secrets.write_bytes(base64.b64decode(find(items, "Secret", "south-site")["data"]["secrets.json"]))
    assert after.load_policy() == before.load_policy()
    assert json.loads(after.secrets.read_text()) == json.loads(before.secrets.read_text())


def test_every_key_of_a_policy_keeps_its_meaning() -> None:
    text = """
    slots: 2
    environment: {OMP_NUM_THREADS: 1, FLOBC_DEVICE: auto}
    hosts: [example.org, "*.example.org:8443"]
    datasets:
      patients:
        path: claim:patients
        validation: claim:public/patients.csv
        epsilon: 8
        delta: 1e-7
        require_secure_aggregation: true
        approve:
          - {from: [north], code: approved-before, min_sites: 4, min_validators: 3, min_examples: 5, max_epsilon: 0.5}
          - {from: [], max_rounds: 1000000}
    """

    rendered = find(render_site(**yaml.safe_load(text)), "ConfigMap", "south-site")["data"]["site.yaml"]
    policy = parse_policy("site.yaml", rendered)
    assert policy == parse_policy("site.yaml", text)

    schema = json.loads((SITE_CHART / "values.schema.json").read_text())
    dataset = policy.datasets["patients"]
    described = [(policy, schema), (dataset, schema["definitions"]["dataset"])]
    for model, part in (*described, (dataset.approve[0], schema["definitions"]["rule"])):
        keys = {field.validation_alias or name for name, field in type(model).model_fields.items()}
        assert keys <= part["properties"].keys()


@pytest.mark.parametrize("federation_id", ["1" * 64, "12e" + "0" * 61])
def test_the_program_gets_an_id_that_looks_like_a_number(federation_id: str) -> None:
    (container,) = get_pod(render_site(id=federation_id), "south-site")["containers"]
    given = build_parser().parse_args(container["args"])
    assert (given.id.hex(), given.release, given.namespace) == (federation_id, "south", "flobc")


def test_the_service_has_a_port_for_each_slot_from_the_newest_card() -> None:
    assert list_ports(render_site()) == [(7000, "slot-0"), (7001, "slot-1")]
    assert list_ports(render_site(federation=move_south("[::1]:443"))) == [(443, "slot-0"), (444, "slot-1")]
    assert not list_names(render_site(federation=move_south("")), "Service")


def test_a_later_member_states_its_port() -> None:
    later = {"secrets": VALUES["secrets"] | {"name": "later"}}
    assert "--set service.port=PORT" in render_site_files(**later)["NOTES.txt"]
    assert list_ports(render_site(**later, service={"port": 7100})) == [(7100, "slot-0"), (7101, "slot-1")]


def test_a_study_s_pod_is_restricted_and_has_nothing_of_the_site_but_its_claim() -> None:
    items = render_site(**EVERYTHING)
    study = get_study_template(items)["spec"]
    assert (study["automountServiceAccountToken"], study["enableServiceLinks"]) == (False, False)
    assert {key for volume in study["volumes"] for key in volume} == {"name", "emptyDir", "persistentVolumeClaim"}
    containers = [*study["containers"], *study["initContainers"]]
    assert all(mount["name"] != "site" for container in containers for mount in container["volumeMounts"])
    site = get_pod(items, "south-site")
    assert "patients" not in json.dumps(site["volumes"])
    assert study["securityContext"]["runAsNonRoot"]
    assert site["securityContext"]["runAsNonRoot"]
    restricted = {"allowPrivilegeEscalation": False, "readOnlyRootFilesystem": True, "capabilities": {"drop": ["ALL"]}}
    assert all(container["securityContext"] == restricted for container in (*containers, *site["containers"]))


def test_the_platform_may_assign_the_user() -> None:
    items = render_site(podSecurityContext={"runAsUser": None, "runAsGroup": None, "fsGroup": None})
    assert "10001" not in json.dumps(items)


def test_a_study_s_pod_has_the_site_s_user_but_changes_no_file_s_group() -> None:
    items = render_site(podSecurityContext={"runAsUser": 1000660000, "supplementalGroups": [7]})
    site = get_pod(items, "south-site")["securityContext"]
    assert site["runAsUser"] == 1000660000
    del site["fsGroup"], site["fsGroupChangePolicy"]
    assert get_study_template(items)["spec"]["securityContext"] == site


def test_studies_run_on_the_site_s_node_unless_its_volume_is_shared() -> None:
    assert "podAffinity" in get_study_template(render_site())["spec"]["affinity"]
    assert "affinity" not in get_study_template(render_site(storage={"accessMode": "ReadWriteMany"}))["spec"]


def test_a_researcher_cannot_decide_and_neither_role_reaches_a_study_or_a_secret() -> None:
    items = render_site()
    for role, queue in (("researcher", "proposals"), ("steward", "decisions")):
        rules = find(items, "Role", f"south-site-{role}")["rules"]
        assert {rule["resources"][0]: rule.get("resourceNames") or rule["verbs"] for rule in rules} == {
            "configmaps": [f"south-site-{queue}"],
            "pods": ["list"],
            "pods/portforward": ["south-site-0"],
        }
        assert find(items, "ConfigMap", f"south-site-{queue}").keys().isdisjoint({"data", "binaryData"})


def test_existing_secrets_keep_keys_and_password_out_of_the_release() -> None:
    items = render_site(secrets={"name": "south"}, existingSecret="keys", kafka={"existingSecret": "kafka"})
    assert not list_names(items, "Secret")
    pod = get_pod(items, "south-site")
    (volume,) = (volume for volume in pod["volumes"] if volume["name"] == "secrets")
    assert [source["secret"]["name"] for source in volume["projected"]["sources"]] == ["keys", "kafka"]
    assert get_environment(pod)["FLOBC_KAFKA_PASSWORD_FILE"] == "/secrets/password"


def test_studies_and_jobs_may_connect_only_to_the_proxy_and_nothing_to_a_job() -> None:
    items = render_site()
    study = get_study_template(items)["metadata"]["labels"]
    pods = {
        "site": find(items, "StatefulSet", "south-site")["spec"]["template"]["metadata"]["labels"],
        "study": study,
        "job": study | {JOB_LABEL: "true"},
        "foreign": get_study_template(render_site("north"), "north")["metadata"]["labels"],
    }
    for name, labels in pods.items():
        items.append({"kind": "Pod", "metadata": {"labels": labels}, "status": {"phase": "Running", "podIP": name}})
    for item in items:
        item["metadata"]["namespace"] = "flobc"

    clients = ("study", "job")
    assert set(list(list_rules("Egress", items))[1:]) == {
        *(f"-s {pod} -d site -p tcp --dport {PROXY_PORT}:{PROXY_PORT} -j RETURN" for pod in clients),
        "-s site -d 0.0.0.0/0  -j RETURN",  # also in a namespace that denies all by default
        *(f"-s {pod} -j DROP" for pod in ("site", *clients)),
    }

    ports = (PROXY_PORT, CLOSED_PORT)
    assert set(list(list_rules("Ingress", items))[1:]) == {
        *(f"-d site -s {pod} -p tcp --dport {port}:{port} -j RETURN" for pod in clients for port in ports),
        "-d study -s 0.0.0.0/0 -p tcp --dport 7000:7001 -j RETURN",
        *(f"-d {pod} -j DROP" for pod in ("site", *clients)),
    }


def test_two_releases_share_no_object() -> None:
    south, north = ({(item["kind"], item["metadata"]["name"]) for item in render_site(name)} for name in ("s", "n"))
    assert south.isdisjoint(north)


def test_both_charts_have_the_same_versions_of_flobc_and_redis() -> None:
    charts = (CHART, SITE_CHART)
    assert len({yaml.load((chart / "Chart.yaml").read_text(), LOADER)["appVersion"] for chart in charts}) == 1
    main, site = (yaml.load((chart / "values.yaml").read_text(), LOADER) for chart in charts)
    assert site["studies"]["redis"]["image"] == main["redis"]["bundled"]["image"]


@pytest.mark.parametrize(
    ("values", "sentence"),
    [
        ({"federation": "oncology.json"}, "--set-file federation=FILE"),
        ({"federation": ""}, "--set-file federation=FILE"),
        ({"id": ""}, "--set id=ID"),
        ({"id": 1.2e61}, "/id"),
        ({"secrets": {}}, "The site's keys are missing"),
        ({"existingSecret": "keys"}, "leave out secrets.json"),
        ({"kafka": {"password": "a", "existingSecret": "b"}}, "use only one"),
        ({"datasets": {"patients": {"path": "/srv/patients"}}}, "write claim:NAME or claim:NAME/PATH"),
        ({"datasets": {"patients": {"path": "claim:a", "validation": "claim:b/../c"}}}, "write claim:NAME"),
        ({"datasets": {"patients": {"path": "claim:south-site/public"}}}, "the site's own files"),
        ({"datasets": {"patients": {"path": "claim:a", "epsilom": 8}}}, "epsilom"),
        ({"sandbox": "none"}, "are for sites on a machine"),
        ({"service": {"port": 7100}}, "remove service.port"),
        ({"federation": move_south("south:9099")}, "cannot use 9100"),
        ({"release": "south.example"}, "The release's name"),
    ],
)
def test_invalid_values_are_refused_with_a_sentence(values: dict[str, Any], sentence: str) -> None:
    with pytest.raises(helm.HelmError) as refused:
        render_site(**values)
    assert sentence in str(refused.value)


def test_the_alerts_and_the_dashboard_arrive_unchanged() -> None:
    items = render_site(rules={"enabled": True}, dashboards={"enabled": True})
    rules = yaml.load((SITE_CHART / "files/rules/site.yaml").read_text(), LOADER)
    assert find(items, "PrometheusRule", "south-site")["spec"] == rules
    dashboard = find(items, "ConfigMap", "south-site-dashboard")
    assert dashboard["data"] == {"flobc-site.json": (SITE_CHART / "files/dashboards/flobc-site.json").read_text()}
    assert dashboard["metadata"]["labels"]["grafana_dashboard"] == "1"


def test_the_smallest_number_of_patients_reaches_the_policy() -> None:
    items = render_site(datasets={"patients": {"path": "claim:patients", "min_patients": 11}})
    policy = parse_policy("site.yaml", find(items, "ConfigMap", "south-site")["data"]["site.yaml"])
    assert policy.datasets["patients"].min_patients == 11


@pytest.mark.slow
def test_an_upgrade_first_checks_the_site_s_state_with_the_new_image() -> None:
    """STUDY-16."""
    assert not list_names(render_site(), "Job"), "a tool that only renders would run it without a claim"
    files = load_site_chart().render(VALUES | {"image": {"tag": "next"}}, name="south", is_upgrade=True)
    account, job = yaml.safe_load_all(files["flobc-site/templates/upgrade-check.yaml"])
    pytest.importorskip("kubernetes_validate", reason="needs kubernetes-validate").validate(job, "1.29", strict=True)
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade,pre-rollback"
    pod = job["spec"]["template"]["spec"]
    assert pod["serviceAccountName"] == account["metadata"]["name"]
    (container,) = pod["containers"]
    assert container["image"] == "flobc-site:next"
    assert find_spec(container["command"][-1])
    assert {"name": "site", "mountPath": "/site", "readOnly": True} in container["volumeMounts"]
    assert {"name": "site", "persistentVolumeClaim": {"claimName": "south-site"}} in pod["volumes"]
