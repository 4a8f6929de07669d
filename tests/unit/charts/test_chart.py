"""The rules that hold for every object and pod of every values file that is tried."""

import functools
import itertools
import json
import re

import pytest
import yaml
from kubernetes.utils import parse_quantity

from flobc.runtime.settings import SETTINGS_BY_ROLE, ExperimentSettings, name_variable
from tests.support.chart import (
    CHART,
    EXAMPLES,
    JOBS,
    LOADER,
    Item,
    find,
    helm,
    list_names,
    list_pods,
    load_values,
    render,
    render_example,
)
from tests.support.selection import slow_except

validator = pytest.importorskip("kubernetes_validate", reason="needs kubernetes-validate")
# it reads megabytes of schemas again for every object
for name in ("schema_contents", "all_versions"):
    setattr(validator.utils, name, functools.cache(getattr(validator.utils, name)))

VERSIONS = ("1.28", "1.33", "1.37")
MONITORING = "monitoring.coreos.com/v1"
ADMISSION = "ValidatingAdmissionPolicy"
KEEP = {"helm.sh/resource-policy": "keep"}
USE_KUBERNETES = {"genesis", "reconfiguration", "scale", "secrets", "prometheus"}

every_example = pytest.mark.parametrize("example", EXAMPLES)


def list_containers(pod: Item) -> list[Item]:
    return [*pod["containers"], *pod.get("initContainers", [])]


@pytest.mark.slow
@every_example
def test_lint_finds_nothing(example: str) -> None:
    actual = helm.lint(str(CHART), load_values(example), strict=True, kube_version="v1.33.0")
    assert actual["errors"] == []


@functools.cache
def list_different_objects() -> list[Item]:
    """Every object once; those of operators' own kinds have schemas elsewhere."""
    items = itertools.chain.from_iterable(map(render_example, EXAMPLES))
    actual = {json.dumps(item, sort_keys=True): item for item in items if item["apiVersion"] != MONITORING}
    return list(actual.values())


@pytest.mark.parametrize("version", slow_except(VERSIONS, VERSIONS[-1]))
def test_every_object_is_valid(version: str) -> None:
    assert len(list_different_objects()) > 100
    for item in list_different_objects():
        is_policy = item["kind"].startswith(ADMISSION)  # Helm never installs these, and other tools need 1.30
        validator.validate(item, max(version, VERSIONS[1]) if is_policy else version, strict=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    "release", ["my.chain", "2024", "1e3", "0x1f", "true", "null", "2024-flobc", "1.2.3", "a" * 53, "9" * 53, "a.flobc"]
)
@pytest.mark.parametrize(
    "example", ["everything", *(pytest.param(name, marks=pytest.mark.slow) for name in ("secured", "explorer"))]
)
def test_any_name_that_helm_takes_gives_objects_that_kubernetes_takes(example: str, release: str) -> None:
    """Many of them are numbers or truth values in YAML, and a Service's name may not begin or look like all of them."""
    items = render(load_values(example), release)
    for item in items:
        name = item["metadata"]["name"]
        suffix = r"\.prod" if item["kind"].startswith(ADMISSION) else ""
        assert re.fullmatch(f"[a-z]([-a-z0-9]*[a-z0-9])?{suffix}", name), name
        assert len(name) <= {"Service": 63, "Job": 63, "CronJob": 52, "StatefulSet": 52}.get(item["kind"], 253), name
        assert item["metadata"]["labels"]["app.kubernetes.io/instance"] == release
        if item["apiVersion"] != MONITORING:
            validator.validate(item, VERSIONS[-1], strict=True)


def test_names_in_the_values_may_look_like_numbers() -> None:
    values = load_values("secured")
    values["image"] = {"pullSecrets": ["2024", "1e3"]}
    values["data"] = {"existingClaim": "2024"}
    for role in ("trainer", "validator", "ledger"):
        values["kafka"]["external"][role]["existingSecret"] = "2024"
        values["grpc"]["tls"][role] = "0123"
    values["trainers"] = {"priorityClassName": "1e3", "existingKeysSecret": "2024", "storageClassName": "7"}
    values["validators"] = {"existingKeysSecret": "2024"}
    for item in render(values):
        validator.validate(item, VERSIONS[-1], strict=True)


@every_example
def test_every_pod_is_restricted(example: str) -> None:
    """The rules of the "restricted" Pod Security standard, and a read-only root file system."""
    for name, _, pod in list_pods(render_example(example)):
        assert pod["securityContext"]["runAsNonRoot"] is True, name
        assert pod["securityContext"]["runAsUser"] > 0, name
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}, name
        assert not {"hostNetwork", "hostPID", "hostIPC"} & pod.keys(), name
        for volume in pod.get("volumes", []):
            kinds = {"configMap", "secret", "emptyDir", "persistentVolumeClaim", "projected"}
            assert len(kinds & volume.keys()) == 1, f"{name}: {volume}"
        for container in list_containers(pod):
            context = container["securityContext"]
            assert context["allowPrivilegeEscalation"] is False, name
            assert context["readOnlyRootFilesystem"] is True, name
            assert context["capabilities"] == {"drop": ["ALL"]}, name
            assert not any("hostPort" in port for port in container.get("ports", [])), name


def test_no_pod_names_a_user_if_the_platform_assigns_one() -> None:
    values = load_values("kind") | yaml.load((CHART / "values-openshift.yaml").read_text(), LOADER)
    for name, _, pod in list_pods(render(values)):
        contexts = [pod["securityContext"], *(container["securityContext"] for container in list_containers(pod))]
        assert not {"runAsUser", "runAsGroup", "fsGroup"} & {key for context in contexts for key in context}, name
        assert pod["securityContext"]["runAsNonRoot"] is True, name


def test_values_can_give_every_container_the_limit_that_a_quota_asks_for() -> None:
    limited = {"resources": {"limits": {"cpu": 2}}}
    values = load_values("everything") | {"development": True, "scaling": "external"}
    values |= dict.fromkeys(("trainers", "validators", "ledgers", "explorer", "genesis"), limited)
    values["tracker"] = values["tracker"] | limited
    values |= {name: {"bundled": limited} for name in ("kafka", "redis")}
    values["monitoring"] = {"bundled": {"enabled": True, "prometheus": limited, "grafana": limited}}
    for name, _, pod in list_pods(render(values)):
        assert all(container["resources"]["limits"]["cpu"] == 2 for container in list_containers(pod)), name


@every_example
def test_every_pod_declares_its_resources(example: str) -> None:
    for name, _, pod in list_pods(render_example(example)):
        for container in list_containers(pod):
            resources = container["resources"]
            assert {"cpu", "memory"} <= resources["requests"].keys(), name
            assert "memory" in resources["limits"], name
            image = container["image"].rpartition("/")[2]
            assert ":" in image, name
            assert not image.endswith(":latest"), name


@every_example
def test_an_account_s_token_is_mounted_only_where_kubernetes_is_asked(example: str) -> None:
    items = render_example(example)
    accounts = list_names(items, "ServiceAccount")
    for name, labels, pod in list_pods(items):
        role = labels["app.kubernetes.io/component"]
        assert pod["enableServiceLinks"] is False, name
        assert pod["serviceAccountName"] in accounts, name
        assert pod["automountServiceAccountToken"] is (role in USE_KUBERNETES), name
    for item in items:
        if item["kind"] == "ServiceAccount":
            assert item["automountServiceAccountToken"] is False
    bound = {subject["name"] for item in items if item["kind"] == "RoleBinding" for subject in item["subjects"]}
    assert {name.rpartition("-")[2] for name in bound} <= USE_KUBERNETES


@every_example
def test_every_service_is_probed_and_has_time_to_end(example: str) -> None:
    for name, labels, pod in list_pods(render_example(example)):
        role = labels["app.kubernetes.io/component"]
        if role in JOBS:
            continue
        (container,) = pod["containers"]
        assert {"livenessProbe", "readinessProbe"} <= container.keys(), name
        assert role == "redis" or "startupProbe" in container, name
        min_s = 15 if role == "explorer" else 30  # the services end within 10 seconds, and 3 before
        assert pod["terminationGracePeriodSeconds"] >= min_s, name


def test_what_serves_grpc_is_probed_without_a_certificate() -> None:
    for example in ("default", "secured"):
        for name, labels, pod in list_pods(render_example(example)):
            if labels["app.kubernetes.io/component"] in ("validator", "ledger"):
                probes = [pod["containers"][0][f"{kind}Probe"] for kind in ("startup", "liveness", "readiness")]
                assert not any("grpc" in probe for probe in probes), name
                assert probes[-1]["httpGet"] == {"port": "metrics", "path": "/ready"}, name


@every_example
def test_an_explorer_has_minutes_to_start_and_is_ready_when_it_has_the_chain(example: str) -> None:
    for name, labels, pod in list_pods(render_example(example)):
        if labels["app.kubernetes.io/component"] == "explorer":
            (container,) = pod["containers"]
            probes = {kind: container[f"{kind}Probe"] for kind in ("startup", "liveness", "readiness")}
            paths = {kind: probe["httpGet"]["path"] for kind, probe in probes.items()}
            assert paths == {"startup": "/healthz", "liveness": "/healthz", "readiness": "/readyz"}, name
            ports = {port["name"]: port["containerPort"] for port in container["ports"]}
            assert {ports[probe["httpGet"]["port"]] for probe in probes.values()} == {8080}, name
            assert probes["startup"]["periodSeconds"] * probes["startup"]["failureThreshold"] >= 300, name


@every_example
def test_no_service_sees_another_node_s_key(example: str) -> None:
    for name, labels, pod in list_pods(render_example(example)):
        keys = {
            volume["name"]
            for volume in pod.get("volumes", [])
            if "secret" in volume and not volume["name"].startswith("secret-")
        }
        assert not keys or labels["app.kubernetes.io/component"] in ("trainer", "validator"), name
        for container in pod["containers"]:
            assert keys.isdisjoint(mount["name"] for mount in container.get("volumeMounts", [])), name


@every_example
def test_every_mount_has_its_volume(example: str) -> None:
    items = render_example(example)
    claims = {
        item["metadata"]["name"]: {claim["metadata"]["name"] for claim in item["spec"].get("volumeClaimTemplates", [])}
        for item in items
        if item["kind"] == "StatefulSet"
    }
    for name, _, pod in list_pods(items):
        volumes = {volume["name"] for volume in pod.get("volumes", [])} | claims.get(name, set())
        for container in list_containers(pod):
            mounts = {mount["name"] for mount in container.get("volumeMounts", [])}
            assert mounts <= volumes, f"{name}: {mounts - volumes}"
            variables = [entry["name"] for entry in container.get("env", [])]
            assert len(variables) == len(set(variables)), name


@every_example
def test_every_config_map_that_is_mounted_is_there_or_was_asked_for(example: str) -> None:
    items = render_example(example)
    genesis = load_values(example).get("genesis", {})
    there = list_names(items, "ConfigMap") | {genesis.get("existingConfigMap"), "r1-flobc-chain", "lab-chain"}
    for name, _, pod in list_pods(items):
        for volume in pod.get("volumes", []):
            assert "configMap" not in volume or volume["configMap"]["name"] in there, f"{name}: {volume}"


def matches(selector: dict[str, str], labels: dict[str, str]) -> bool:
    return selector.items() <= labels.items()


@every_example
def test_every_selector_finds_the_pods_of_one_role(example: str) -> None:
    items = render_example(example)
    pods = list(list_pods(items))
    for item in items:
        spec = item.get("spec", {})
        selector = spec.get("selector") if item["kind"] == "Service" else spec.get("selector", {}).get("matchLabels")
        if item["kind"] in ("Service", "PodDisruptionBudget", "Deployment", "StatefulSet"):
            assert item["metadata"]["labels"]["app.kubernetes.io/instance"] == "r1"
            actual = {labels["app.kubernetes.io/component"] for _, labels, _ in pods if matches(selector, labels)}
            assert actual == {item["metadata"]["labels"]["app.kubernetes.io/component"]}
    for name, labels, _ in pods:
        assert "helm.sh/chart" not in labels, f"{name} would restart with every version of the chart"
        assert labels["app.kubernetes.io/name"] == "flobc", name


@every_example
def test_what_outlives_the_release_says_so(example: str) -> None:
    for item in render_example(example):
        for claim in item.get("spec", {}).get("volumeClaimTemplates", []):
            assert claim["metadata"]["annotations"] == KEEP
            assert claim["metadata"]["labels"]["app.kubernetes.io/instance"] == "r1"
        if item["kind"] == "StatefulSet":
            retention = item["spec"]["persistentVolumeClaimRetentionPolicy"]
            assert retention == {"whenDeleted": "Retain", "whenScaled": "Retain"}
        hook = item["metadata"].get("annotations", {})
        if "helm.sh/hook" in hook:
            goes = "hook-succeeded" in hook["helm.sh/hook-delete-policy"]
            assert "before-hook-creation" in hook["helm.sh/hook-delete-policy"], item["metadata"]["name"]
            assert goes is (hook["helm.sh/hook"] != "test"), "helm test --logs reads the logs of pods that are there"


@every_example
def test_equal_pods_go_to_different_nodes(example: str) -> None:
    for name, labels, pod in list_pods(render_example(example)):
        if "flobc/archive" in labels:  # ledgers with a volume that only one node can mount
            (term,) = pod["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"][-1:]
            assert matches(term["labelSelector"]["matchLabels"], labels), name
        elif labels["app.kubernetes.io/component"] in ("trainer", "validator", "ledger", "explorer"):
            (constraint,) = pod["topologySpreadConstraints"]
            assert matches(constraint["labelSelector"]["matchLabels"], labels), name


def test_the_patience_reaches_every_node_and_the_tracker_gets_no_key() -> None:
    pods = {labels["app.kubernetes.io/component"]: pod for _, labels, pod in list_pods(render_example("everything"))}
    variables = {
        role: {entry["name"]: entry.get("value") for entry in pods[role]["containers"][0]["env"]}
        for role in ("trainer", "validator", "ledger", "tracker")
    }
    for role in ("trainer", "validator", "ledger"):
        assert variables[role].items() >= {("FLOBC_PATIENCE", "5"), ("FLOBC_MONITOR", "accuracy")}

    assert variables["tracker"]["FLOBC_TRACK"] == '["mlflow","tensorboard"]'
    secrets = [volume["secret"]["secretName"] for volume in pods["tracker"]["volumes"] if "secret" in volume]
    assert secrets == ["r1-flobc-grpc-certificate"]


@every_example
def test_each_service_gets_exactly_the_variables_of_its_settings(example: str) -> None:
    for name, labels, pod in list_pods(render_example(example)):
        kind = SETTINGS_BY_ROLE.get(labels["app.kubernetes.io/component"])
        if kind is not None:
            entries = [entry["name"] for entry in pod["containers"][0]["env"]]
            given = {entry for entry in entries if entry.startswith("FLOBC_")}
            known = {name_variable(kind, field): about.is_required() for field, about in kind.model_fields.items()}
            assert given <= known.keys(), name
            assert {field for field, required in known.items() if required} <= given, name


def test_every_variable_in_the_templates_is_a_setting() -> None:
    """This includes the variables that no example renders."""
    kinds = (*SETTINGS_BY_ROLE.values(), ExperimentSettings)
    known = {name_variable(kind, field) for kind in kinds for field in kind.model_fields}
    text = "".join(path.read_text() for path in CHART.parent.glob("*/templates/*.*"))
    assert set(re.findall(r"name: (FLOBC_\w+)[,\n]", text)) - known == {"FLOBC_DATA_DIR"}  # commands read it


@every_example
def test_a_budget_leaves_a_quorum(example: str) -> None:
    """quorum(n) = floor(2n/3) + 1; below 4 validators there is no budget, for it would stop a drain for ever."""
    items = render_example(example)
    values = load_values(example)
    budgets = {item["metadata"]["name"]: item["spec"] for item in items if item["kind"] == "PodDisruptionBudget"}
    release = values.get("fullnameOverride", "r1-flobc")
    names = [name for name in list_names(items, "StatefulSet") if name.startswith(f"{release}-validator")]
    own = sum(find(items, "StatefulSet", name)["spec"]["replicas"] for name in names)
    if own < 4:
        assert f"{release}-validator" not in budgets
    else:
        assert own - budgets[f"{release}-validator"]["maxUnavailable"] >= 2 * own // 3 + 1
    more_than_one = values.get("ledgers", {}).get("replicas", 1) > 1 or "autoscaling" in values.get("ledgers", {})
    share_node = any("flobc/archive" in labels for _, labels, _ in list_pods(items))
    assert (f"{release}-ledger" in budgets) is (more_than_one and not share_node)
    assert (f"{release}-explorer" in budgets) is (values.get("explorer", {}).get("replicas", 1) > 1)


def test_the_default_fits_minikube_even_with_its_dashboards() -> None:
    """`minikube start` leaves 2,816 MiB and 1.2 CPUs to a release."""
    items = render({"monitoring": {"bundled": {"enabled": True}}})
    requests = [
        container["resources"]["requests"]
        for item in items
        if item["kind"] in ("Deployment", "StatefulSet")
        for container in item["spec"]["template"]["spec"]["containers"] * item["spec"].get("replicas", 1)
    ]
    assert sum(parse_quantity(request["memory"]) for request in requests) <= 2816 << 20
    assert sum(parse_quantity(request["cpu"]) for request in requests) <= 1.2


def test_the_default_is_the_whole_federation() -> None:
    items = render_example("default")
    assert find(items, "StatefulSet", "r1-flobc-validator")["spec"]["replicas"] == 2
    assert find(items, "StatefulSet", "r1-flobc-trainer")["spec"]["replicas"] == 2
    assert find(items, "Deployment", "r1-flobc-ledger")["spec"]["replicas"] == 1
    assert find(items, "Deployment", "r1-flobc-explorer")["spec"]["replicas"] == 1
    assert {"r1-flobc-kafka", "r1-flobc-redis"} <= list_names(items, "StatefulSet")


@every_example
def test_a_founder_never_starts_without_its_key(example: str) -> None:
    """A Secret that is made here is waited for; else the founder would make itself another key."""
    values = load_values(example)
    for name, labels, pod in list_pods(render_example(example)):
        if labels["app.kubernetes.io/component"] in ("trainer", "validator"):
            (keys,) = [volume["secret"] for volume in pod["volumes"] if volume["name"] == "keys"]
            assert keys.get("optional", False) is (example == "invited" and name.endswith("trainer")), name
            invitations = [volume["secret"] for volume in pod["volumes"] if volume["name"] == "invitation"]
            for invitation in invitations:
                is_invited = values.get("genesis", {}).get("admission", "invite") == "invite"
                assert invitation["optional"] is not is_invited, name
