"""What a platform team needs of both charts: values that reach every pod, and hooks that find what they need."""

import functools
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from flobc.adapters.kubernetes.namespace import KEEP
from tests.support import argo
from tests.support.chart import (
    CHART,
    EXAMPLES,
    LOADER,
    ROOT,
    Item,
    find,
    get_environment,
    get_pod,
    helm,
    list_names,
    list_pods,
    load_values,
    render,
    render_example,
    yaml,
)
from tests.support.site_chart import VALUES, get_study_template, load_site_chart, render_site

ROLE = "app.kubernetes.io/component"
TOLERATION = {"key": "dedicated", "operator": "Exists"}
IN_POOL = {"nodeSelectorTerms": [{"matchExpressions": [{"key": "example.org/pool", "operator": "Exists"}]}]}
NEAR = {"topologyKey": "zone", "labelSelector": {"matchLabels": {"app": "cache"}}}
REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
PLATFORM: Item = {
    "commonLabels": {"example.org/owner": "research"},
    "podLabels": {"example.org/tier": "batch"},
    "podAnnotations": {"example.org/logs": "json"},
    "nodeSelector": {"example.org/pool": "learning"},
    "tolerations": [TOLERATION],
    "affinity": {"nodeAffinity": {REQUIRED: IN_POOL}, "podAffinity": {REQUIRED: [NEAR]}},
    "priorityClassName": "learning",
    "extraObjects": [{"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "more"}}],
}
ALL_ON = {name: {"enabled": True} for name in ("podMonitor", "rules", "dashboards")}
EVERY_ROLE: Item = {
    "scaling": "external",
    "image": {"references": {"ledger": "ledger:1"}},
    "kafka": {"bundled": {"replicas": 3}},
    "archive": {"enabled": True, "to": "archive"},
    "monitoring": {"bundled": {"enabled": True}, **ALL_ON},
    "networkPolicy": {"monitoring": [{"podSelector": {}}]},
}
APPLY_LIMIT_BYTES = 262_144
"""Of the annotation into which a client-side ``kubectl apply`` copies an object."""

both_charts = pytest.mark.parametrize("chart", ["flobc", "flobc-site"])


def render_site_upgrade(values: Item) -> list[Item]:
    """All objects of a site, with the Job of an upgrade and the pod of a study."""
    files = load_site_chart().render(VALUES | values, name="south", namespace="flobc", is_upgrade=True)
    items = [
        item for path, text in files.items() if path.endswith(".yaml") for item in yaml.safe_load_all(text) if item
    ]
    return [*items, get_study_template(items)]


@functools.cache
def render_all(chart: str) -> list[Item]:
    return render(PLATFORM | EVERY_ROLE) if chart == "flobc" else render_site_upgrade(PLATFORM | ALL_ON)


def list_templates(items: list[Item]) -> Iterator[Item]:
    for item in items:
        spec = item.get("spec", {})
        if template := item if item["kind"] == "Pod" else spec.get("jobTemplate", {}).get("spec", spec).get("template"):
            yield template


@pytest.mark.parametrize(("chart", "roles"), [("flobc", 14), ("flobc-site", 3)])
def test_every_pod_gets_the_values_for_all_pods(chart: str, roles: int) -> None:
    templates = list(list_templates(render_all(chart)))
    assert len({template["metadata"]["labels"][ROLE] for template in templates}) == roles
    for template in templates:
        metadata = template["metadata"]
        spec = template["spec"]
        role = metadata["labels"][ROLE]
        assert (PLATFORM["commonLabels"] | PLATFORM["podLabels"]).items() <= metadata["labels"].items(), role
        assert PLATFORM["podAnnotations"].items() <= metadata["annotations"].items(), role
        for key in ("nodeSelector", "tolerations", "priorityClassName"):
            assert spec[key] == PLATFORM[key], role
        assert spec["affinity"]["nodeAffinity"] == {REQUIRED: IN_POOL}, role
        assert spec["affinity"]["podAffinity"][REQUIRED][0] == NEAR, role


def test_the_terms_of_a_chart_apply_together_with_those_of_the_values() -> None:
    study = get_study_template(render_all("flobc-site"))["spec"]["affinity"]["podAffinity"][REQUIRED]
    assert study == [NEAR, *get_study_template(render_site())["spec"]["affinity"]["podAffinity"][REQUIRED]]
    items = render_all("flobc")
    assert "podAntiAffinity" in get_pod(items, "r1-flobc-kafka")["affinity"]
    assert get_pod(items, "r1-flobc-redis")["affinity"] == PLATFORM["affinity"], "no pod's terms reach another"


@both_charts
def test_every_object_has_the_common_labels_and_no_selector_has(chart: str) -> None:
    """Kubernetes refuses to change a selector or a claim template, so a new label would end all upgrades."""
    for item in render_all(chart):
        assert item["metadata"]["labels"]["example.org/owner"] == "research", item["metadata"]["name"]
        fixed = [item.get("spec", {}).get(key) for key in ("selector", "podSelector", "volumeClaimTemplates")]
        assert "example.org" not in json.dumps(fixed), item["metadata"]["name"]


def test_a_role_adds_to_the_values_for_all_pods_and_jobs_with_a_model_follow_the_validators() -> None:
    gpu = {"key": "nvidia.com/gpu", "operator": "Exists"}
    apart = {"podAntiAffinity": {REQUIRED: [NEAR]}}
    own = {"nodeSelector": {"example.org/pool": "gpu"}, "tolerations": [gpu, TOLERATION], "affinity": apart}
    own |= {"priorityClassName": "high", "runtimeClassName": "nvidia"}
    items = render(PLATFORM | {"validators": own, "nodeSelector": {"example.org/pool": "learning", "os": "linux"}})
    for name in ("validator", "genesis", "approve"):
        pod = get_pod(items, f"r1-flobc-{name}")
        assert pod["nodeSelector"] == {"example.org/pool": "gpu", "os": "linux"}
        assert pod["tolerations"] == [TOLERATION, gpu]
        assert (pod["priorityClassName"], pod["runtimeClassName"]) == ("high", "nvidia")
        assert pod["affinity"] == PLATFORM["affinity"] | (apart if name == "validator" else {})
    assert get_pod(items, "r1-flobc-trainer")["tolerations"] == [TOLERATION]


def test_no_job_beside_gpus_lands_where_it_or_the_owner_of_its_volume_cannot_run() -> None:
    items = render_example("gpu")
    validator = get_pod(items, "r1-flobc-validator")
    assert get_pod(items, "r1-flobc-first-model")["nodeSelector"] == validator["nodeSelector"] != {}
    for name, _, pod in list_pods(items):
        has_gpu = "nvidia.com/gpu" in pod["containers"][0]["resources"]["limits"]
        assert ("runtimeClassName" in pod) is has_gpu, name


@both_charts
def test_a_pod_that_ends_gets_no_sidecar_or_one_that_ends_with_it(chart: str) -> None:
    """Istio reads the label before the annotation. A pod outside the mesh could not reach a service that demands it."""
    for template in list_templates(render_all(chart)):
        labels = template["metadata"]["labels"]
        notes = template["metadata"]["annotations"]
        is_outside = (labels.get("sidecar.istio.io/inject"), notes.get("linkerd.io/inject")) == ("false", "disabled")
        native = ("sidecar.istio.io/nativeSidecar", "config.beta.linkerd.io/proxy-enable-native-sidecar")
        is_native = all(notes.get(name) == "true" for name in native)
        assert (is_outside or is_native) is (template["spec"].get("restartPolicy") == "Never"), labels[ROLE]
        assert is_native is (labels[ROLE] in ("reconfiguration", "test")), labels[ROLE]


def test_no_value_puts_a_sidecar_beside_the_code_of_a_study() -> None:
    items = render_site(podLabels={"sidecar.istio.io/inject": "true"}, podAnnotations={"linkerd.io/inject": "enabled"})
    study = get_study_template(items)["metadata"]
    assert (study["labels"]["sidecar.istio.io/inject"], study["annotations"]["linkerd.io/inject"]) == (
        "false",
        "disabled",
    )


def test_the_values_of_jobs_reach_all_pods_that_end_and_no_other() -> None:
    for template in list_templates(render(EVERY_ROLE | {"jobs": {"podLabels": {"mesh": "off"}}})):
        assert ("mesh" in template["metadata"]["labels"]) is (template["spec"].get("restartPolicy") == "Never")


def test_pods_run_under_accounts_of_the_platform() -> None:
    chain = render(
        EVERY_ROLE
        | {"serviceAccount": {"name": "ours"}, "archive": {"serviceAccount": {"name": "s3"}} | EVERY_ROLE["archive"]}
    )
    site = render_site_upgrade(
        {"site": {"serviceAccount": {"name": "ours"}}, "studies": {"serviceAccount": {"name": "s3"}}}
    )
    for items, others in ((chain, {"ledger"}), (site, {"study", "upgrade"})):
        assert not list_names(items, "ServiceAccount")
        for template in list_templates(items):
            wanted = "s3" if template["metadata"]["labels"][ROLE] in others else "ours"
            assert template["spec"]["serviceAccountName"] == wanted
        assert {item["subjects"][0]["name"] for item in items if item["kind"] == "RoleBinding"} == {"ours"}


def test_an_account_gets_the_annotations_of_its_role() -> None:
    archive = EVERY_ROLE["archive"] | {"serviceAccount": {"annotations": {"role-arn": "archive"}}}
    items = render(EVERY_ROLE | {"archive": archive, "serviceAccount": {"annotations": {"role-arn": "reader"}}})
    for item in items:
        if item["kind"] == "ServiceAccount":
            wanted = "archive" if item["metadata"]["name"] == "r1-flobc-ledger" else "reader"
            assert item["metadata"]["annotations"]["role-arn"] == wanted


def test_only_texts_among_the_extra_objects_are_templates() -> None:
    literal = {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": "literal"},
        "data": {"a": "{{ .password }}"},
    }
    one = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: '{{ .Release.Name }}-%s'}\n"
    items = render({"extraObjects": [literal, f"---\n{one % 'first'}---\n{one % 'second'}"]})
    assert find(items, "ConfigMap", "literal")["data"] == literal["data"]
    assert {"r1-first", "r1-second"} <= list_names(items, "ConfigMap")


def test_extra_traffic_is_allowed_to_every_pod_with_the_names_that_it_needs() -> None:
    rule = load_values("platform")["networkPolicy"]["extraEgress"][0]
    proxies = {"from": [{"podSelector": {}}], "ports": [{"port": 4143}]}
    extra = {"extraEgress": [rule], "extraIngress": [proxies]}
    items = render(EVERY_ROLE | {"networkPolicy": EVERY_ROLE["networkPolicy"] | extra})
    for item in items:
        if item["kind"] == "NetworkPolicy":
            assert rule in item["spec"]["egress"], item["metadata"]["name"]
            assert proxies in item["spec"]["ingress"], item["metadata"]["name"]
            assert any({"port": 53, "protocol": "UDP"} in each["ports"] for each in item["spec"]["egress"])


def test_the_update_strategy_of_trainers() -> None:
    def read(items: list[Item]) -> Item:
        strategy: Item = find(items, "StatefulSet", "r1-flobc-trainer")["spec"]["updateStrategy"]
        return strategy

    assert read(render_example("platform")) == {"type": "RollingUpdate", "rollingUpdate": {"maxUnavailable": "25%"}}
    on_delete = render({"trainers": {"updateStrategy": {"type": "OnDelete"}}})
    assert read(on_delete) == {"type": "OnDelete", "rollingUpdate": None}


@both_charts
def test_no_object_comes_near_the_limit_of_a_client_side_apply(chart: str) -> None:
    for item in render_all(chart):
        assert len(json.dumps(item, separators=(",", ":"))) < APPLY_LIMIT_BYTES / 2, item["metadata"]["name"]


def test_dashboards_are_offered_to_another_grafana_only_on_request() -> None:
    items = render({"monitoring": {"bundled": {"enabled": True}}})
    assert "grafana_dashboard" not in find(items, "ConfigMap", "r1-flobc-dashboard-flobc-chain")["metadata"]["labels"]


def read_secret_files(items: list[Item], role: str) -> dict[str, tuple[str, str]]:
    """The Secret and its key behind each variable that names a mounted file."""
    pod = get_pod(items, f"r1-flobc-{role}")
    secrets = {volume["name"]: volume["secret"] for volume in pod["volumes"] if "secret" in volume}
    mounts = {mount["mountPath"]: mount["name"] for mount in pod["containers"][0]["volumeMounts"]}
    files = {}
    for name, value in get_environment(pod).items():
        folder, _, key = (value or "").rpartition("/")
        if folder.startswith("/secrets/"):
            secret = secrets[mounts[folder]]
            assert key in [item["path"] for item in secret.get("items", [{"path": key}])]
            files[name] = (secret["secretName"], key)
    return files


@pytest.mark.parametrize(
    ("role", "secret"),
    [("trainer", "kafka-trainers"), ("approve", "kafka-validators"), ("test-servers", "kafka-ledgers")],
)
def test_strimzi_s_secrets_are_used_as_they_are(role: str, secret: str) -> None:
    """A user's Secret has a ca.crt too, but that is the CA of the clients."""
    files = read_secret_files(render_example("certificates"), role)
    assert files["FLOBC_KAFKA_CA"] == ("federation-cluster-ca-cert", "ca.crt")
    assert (files["FLOBC_KAFKA_CERTIFICATE"], files["FLOBC_KAFKA_KEY"]) == ((secret, "user.crt"), (secret, "user.key"))


def test_only_the_certificate_of_a_ca_is_mounted_from_its_secret() -> None:
    values = load_values("secured")
    values["grpc"]["ca"] = {"existingSecret": "root", "key": "tls.crt"}
    values["redis"]["external"]["ca"] = {"existingSecret": "redis-ca"}
    items = render(values)
    files = read_secret_files(items, "ledger")
    assert (files["FLOBC_GRPC_CA"], files["FLOBC_REDIS_CA"]) == (("root", "tls.crt"), ("redis-ca", "ca.crt"))
    assert read_secret_files(items, "test-chain")["FLOBC_GRPC_CA"] == ("root", "tls.crt")
    (volume,) = [each for each in get_pod(items, "r1-flobc-explorer")["volumes"] if each["name"] == "secret-grpc-ca"]
    assert [item["key"] for item in volume["secret"]["items"]] == ["tls.crt"]


@pytest.mark.parametrize("role", ["trainer", "validator", "ledger", "approve", "test-servers"])
def test_clients_of_a_managed_kafka_have_its_settings_and_reach_its_token_endpoint(role: str) -> None:
    items = render_example("platform")
    environment = get_environment(get_pod(items, f"r1-flobc-{role}"))
    assert environment["FLOBC_KAFKA_TOPIC_PREFIX"] == "research."
    assert environment["FLOBC_KAFKA_TOKEN_URL"] == "https://login.example.org/oauth2/token"
    assert environment["FLOBC_KAFKA_SASL_EXTENSIONS"] == "identityPoolId=pool-1,logicalCluster=lkc-1"
    assert not {"FLOBC_KAFKA_CA", "FLOBC_REDIS_CA"} & environment.keys(), "the system's CAs"
    policy = {"approve": "reconfiguration", "test-servers": "test"}.get(role, role)
    rules = find(items, "NetworkPolicy", f"r1-flobc-{policy}")["spec"]["egress"]
    assert any([port["port"] for port in rule["ports"]] == [9092, 443] for rule in rules if "to" not in rule)


def test_the_token_of_a_service_account_replaces_all_secrets() -> None:
    external = {"address": "kafka:9093", "security": "sasl_ssl", "saslMechanism": "OAUTHBEARER"}
    items = render({"kafka": {"mode": "external", "external": external | {"oauth": {"audience": "kafka"}}}})
    pod = get_pod(items, "r1-flobc-ledger")
    environment = get_environment(pod)
    assert not {"FLOBC_KAFKA_USER", "FLOBC_KAFKA_PASSWORD_FILE", "FLOBC_KAFKA_CA"} & environment.keys()
    (volume,) = [volume for volume in pod["volumes"] if volume["name"].startswith("secret-kafka")]
    (mount,) = [mount for mount in pod["containers"][0]["volumeMounts"] if mount["name"] == volume["name"]]
    token = volume["projected"]["sources"][0]["serviceAccountToken"]
    assert (token["audience"], f"{mount['mountPath']}/{token['path']}") == (
        "kafka",
        environment["FLOBC_KAFKA_TOKEN_FILE"],
    )


def test_the_token_endpoint_may_have_a_ca_of_its_own() -> None:
    values = load_values("platform")
    values["kafka"]["external"]["oauth"]["ca"] = {"existingSecret": "login-ca"}
    assert read_secret_files(render(values), "approve")["FLOBC_KAFKA_TOKEN_CA"] == ("login-ca", "ca.crt")


def test_a_site_mounts_its_own_token_for_kafka_and_never_hands_out_the_one_for_kubernetes() -> None:
    def build_site(path: str) -> Item:
        volume = {
            "name": "token",
            "projected": {"sources": [{"serviceAccountToken": {"audience": "kafka", "path": "token"}}]},
        }
        mounted = {"extraVolumes": [volume], "extraVolumeMounts": [{"name": "token", "mountPath": "/kafka"}]}
        return mounted | {"extraEnv": [{"name": "FLOBC_KAFKA_TOKEN_FILE", "value": path}]}

    site = build_site("/kafka/token")
    pod = get_pod(render_site(site=site), "south-site")
    assert (pod["volumes"][-1:], pod["containers"][0]["volumeMounts"][-1:]) == (
        site["extraVolumes"],
        site["extraVolumeMounts"],
    )
    with pytest.raises(helm.HelmError, match="every study's code would get"):
        render_site(site=build_site("/var/run/secrets/kubernetes.io/serviceaccount/token"))


def test_extra_objects_may_be_hooks_of_argo_cd_and_may_have_any_target() -> None:
    notes = {"argocd.argoproj.io/hook": "PreSync", "argocd.argoproj.io/sync-wave": "-20"}
    early = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "registry", "annotations": notes}}
    other = {"apiVersion": "example.org/v1", "kind": "Probe", "metadata": {"name": "a"}, "spec": {"target": "ledger"}}
    assert find(render({"image": {"pullSecrets": ["registry"]}, "extraObjects": [early, other]}), "Probe", "a")


def list_needs(job: Item) -> set[tuple[str, str]]:
    """What must exist before the pod of a Job can start and connect, as kind and name."""
    pod = job["spec"]["template"]["spec"]
    account = pod["serviceAccountName"]
    kinds = ["ServiceAccount", "NetworkPolicy"]
    if pod["automountServiceAccountToken"]:
        kinds += ["Role", "RoleBinding"]
    needs = {(kind, account) for kind in kinds}
    for volume in pod["volumes"]:
        if "secret" in volume and not volume["secret"].get("optional"):
            needs.add(("Secret", volume["secret"]["secretName"]))
        if "configMap" in volume and not volume["configMap"].get("optional"):
            needs.add(("ConfigMap", volume["configMap"]["name"]))
    return needs


@pytest.mark.parametrize("example", EXAMPLES)
def test_in_argo_cd_s_first_sync_every_job_finds_what_it_needs(example: str) -> None:
    """No Secret counts as there, because cert-manager or a store may create it from an object of the same sync."""
    there: set[tuple[str, str]] = set()
    for wave in argo.list_waves(render_example(example)):
        for job in (item for item in wave.items if item["kind"] == "Job"):
            assert list_needs(job) <= there, job["metadata"]["name"]
        there |= {(item["kind"], item["metadata"]["name"]) for item in wave.items}
        there |= {
            ("ConfigMap", name.replace("-first-model", "-chain"))
            for kind, name in there
            if kind == "Job" and name.endswith("-first-model")
        }


def test_under_helm_what_a_job_needs_is_a_hook_of_all_its_events() -> None:
    """So it is there even if the same upgrade brings or changes it."""
    items = render_all("flobc")

    def read_hook(item: Item) -> tuple[set[str], int]:
        notes = item["metadata"]["annotations"]
        return set(notes["helm.sh/hook"].split(",")), int(notes["helm.sh/hook-weight"])

    for job in (item for item in items if item["kind"] == "Job"):
        events, weight = read_hook(job)
        for kind, name in list_needs(job) - {("ConfigMap", "r1-flobc-chain")}:
            needed_events, needed_weight = read_hook(find(items, kind, name))
            assert events <= needed_events, name
            assert needed_weight < weight, name


def test_the_example_of_a_secret_store_delivers_the_keys_before_the_genesis_job() -> None:
    objects = list(yaml.load_all((ROOT / "k8s" / "examples" / "external-secrets.yaml").read_text(), LOADER))
    items = render(load_values("provided") | {"extraObjects": objects}, "flobc")
    first = argo.list_waves(items)[0]
    provided = get_environment(get_pod(items, "flobc-genesis"))["PROVIDED"].split()
    assert (first.phase, list_names(first.items, "ExternalSecret")) == ("PreSync", set(provided))


def test_argo_cd_neither_prunes_nor_misses_what_jobs_store() -> None:
    labels = get_environment(get_pod(render_all("flobc"), "r1-flobc-genesis"))["COMMON_LABELS"]
    assert json.loads(labels) == PLATFORM["commonLabels"]
    stored = {"metadata": {"annotations": KEEP}}
    assert (argo.is_pruned(stored), argo.is_out_of_sync(stored)) == (False, False)
    assert not argo.is_pruned(find(render_site(), "PersistentVolumeClaim", "south-site"))


def test_a_project_without_cluster_wide_rights_can_install_the_chart() -> None:
    assert not [item for item in render_example("platform") if item["kind"].startswith(("Validating", "Cluster"))]


def test_the_version_that_flux_gives_a_chart_makes_a_valid_label(tmp_path: Path) -> None:
    """Flux appends the revision of its source, or the digest of an OCI artifact."""
    shutil.copytree(CHART, tmp_path / "flobc")
    file = tmp_path / "flobc" / "Chart.yaml"
    file.write_text(yaml.safe_dump(yaml.load(file.read_text(), LOADER) | {"version": "1.2.3+" + "abcdef0123" * 6}))
    with helm.Chart.load(str(file.parent)) as chart:
        text = chart.render({}, name="r1", namespace="prod")["flobc/templates/addresses.yaml"]
    assert yaml.safe_load(text)["metadata"]["labels"]["helm.sh/chart"] == ("flobc-1.2.3_" + "abcdef0123" * 6)[:63]


def test_the_job_with_the_first_validator_s_volume_goes_to_that_pod_s_machine() -> None:
    """Its own label matches too, or Kubernetes would not place it before the validator exists."""
    template = find(render({}), "Job", "r1-flobc-first-model")["spec"]["template"]
    (term,) = template["spec"]["affinity"]["podAffinity"]["requiredDuringSchedulingIgnoredDuringExecution"]
    labels = {"statefulset.kubernetes.io/pod-name": "r1-flobc-validator-0"}
    assert term == {"labelSelector": {"matchLabels": labels}, "topologyKey": "kubernetes.io/hostname"}
    assert labels.items() <= template["metadata"]["labels"].items()


def test_a_release_can_keep_its_chain_without_the_job_on_the_first_validator_s_machine() -> None:
    """These are the values of docs/operate/kubernetes.md."""
    values = {
        "genesis": {
            "create": False,
            "existingConfigMap": "r1-flobc-chain",
            "invitation": {"existingSecret": "r1-flobc-invitation"},
        },
        "validators": {"existingKeysSecret": "r1-flobc-validator-keys"},
        "trainers": {"existingKeysSecret": "r1-flobc-trainer-keys"},
        "data": {"shards": 6},
    }
    before, after = render({}), render(values)
    assert "r1-flobc-first-model" not in [item["metadata"]["name"] for item in after]

    for name in ("r1-flobc-validator", "r1-flobc-trainer"):
        old, new = (find(items, "StatefulSet", name)["spec"] for items in (before, after))
        for immutable in ("selector", "serviceName", "volumeClaimTemplates"):
            assert old[immutable] == new[immutable]
        assert list_needs(find(before, "StatefulSet", name)) == list_needs(find(after, "StatefulSet", name))
