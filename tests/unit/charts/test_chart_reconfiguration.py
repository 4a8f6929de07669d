"""An upgrade that changes the running chain: its Jobs, their rights, and that no pod restarts for it."""

from typing import Any

import pytest

from flobc.ops.k8s_jobs.__main__ import main as run_job
from flobc.protocol.encoding import encode
from tests.support.chart import (
    EXAMPLES,
    LOADER,
    ROOT,
    Item,
    find,
    get_environment,
    get_pod,
    list_names,
    load_values,
    render,
    render_example,
    render_files,
    yaml,
)
from tests.support.dialogue import build_genesis


def list_templates(items: list[Item]) -> dict[str, Any]:
    kinds = ("StatefulSet", "Deployment")
    return {item["metadata"]["name"]: item["spec"]["template"] for item in items if item["kind"] in kinds}


@pytest.mark.parametrize("values", [{"ratio": "3:7"}, {"ratio": "6:4"}, {"chain": {"options": ["--sync", "ssp"]}}])
def test_no_pod_restarts_for_a_change_of_the_chain(values: Item) -> None:
    assert list_templates(render({"ratio": "3:4"} | values)) == list_templates(render({"ratio": "3:4"}))


@pytest.mark.parametrize(("values", "counts"), [({"ratio": "3:7"}, (3, 7)), ({"ratio": "3:2", "nodes": 10}, (6, 4))])
def test_a_ratio_gives_the_numbers_of_pods_and_addresses(values: Item, counts: tuple[int, int]) -> None:
    items = render(values)
    sets = [find(items, "StatefulSet", f"r1-flobc-{role}") for role in ("trainer", "validator")]
    assert tuple(item["spec"]["replicas"] for item in sets) == counts
    assert len(find(items, "ConfigMap", "r1-flobc-addresses")["data"]["validators"].split(",")) == counts[1]


def test_validators_approve_before_pods_change_and_helm_waits_afterwards() -> None:
    items = render({})

    def read_hook(kind: str, name: str) -> tuple[set[str], int]:
        annotations = find(items, kind, f"r1-flobc-{name}")["metadata"]["annotations"]
        return set(annotations["helm.sh/hook"].split(",")), int(annotations["helm.sh/hook-weight"])

    approve, wait = read_hook("Job", "approve"), read_hook("Job", "await")
    assert (approve[0], wait[0]) == ({"pre-upgrade", "pre-rollback"}, {"post-upgrade", "post-rollback"})
    assert read_hook("Job", "genesis")[1] < approve[1], "it refuses another task before anything is approved"
    for kind in ("ServiceAccount", "Role", "RoleBinding"):
        hooks, weight = read_hook(kind, "reconfiguration")
        assert hooks == approve[0] | wait[0]
        assert weight < min(approve[1], wait[1])


def test_the_account_reaches_only_the_chain_and_the_validators() -> None:
    def read_rights(values: Item) -> dict[str, list[str]]:
        rules = find(render(values), "Role", "r1-flobc-reconfiguration")["rules"]
        return {name: rule["verbs"] for rule in rules for name in rule["resourceNames"]}

    always = {"r1-flobc-chain": ["get", "patch"], "r1-flobc-validator": ["get", "patch"]}
    assert read_rights({}) == always | {"r1-flobc-validator-keys": ["get", "patch"]}
    brought = {"validators": {"existingKeysSecret": "committee"}}
    assert read_rights(brought) == always | {"committee": ["get"]}


def test_approvals_are_sent_with_a_validators_access_to_kafka() -> None:
    """Ledgers may not write to the log."""
    items = render_example("secured")
    job, validator = (get_environment(get_pod(items, f"r1-flobc-{name}")) for name in ("approve", "validator"))
    access = [name for name in validator if name.startswith(("FLOBC_KAFKA", "FLOBC_GRPC"))]
    assert "FLOBC_KAFKA_USER" in access
    assert [job[name] for name in access] == [validator[name] for name in access]


def test_a_release_that_did_not_create_its_chain_approves_nothing() -> None:
    genesis = {"create": False, "existingConfigMap": "chain", "invitation": {"existingSecret": "invitation"}}
    items = render({"genesis": genesis, "validators": {"existingKeysSecret": "keys"}, "data": {"shards": 2}})
    assert list_names(items, "Job") == {"r1-flobc-check-0", "r1-flobc-secrets"}
    assert list_names(render_example("invited"), "Job") == {"r1-flobc-check-0"}


def test_a_release_that_did_not_create_its_chain_checks_it_before_an_upgrade(tmp_path, capsys) -> None:
    """CHAIN-31."""
    items = render_example("invited")  # Argo CD renders each upgrade as an install
    account = find(items, "ServiceAccount", "r1-flobc-check")
    job = find(items, "Job", "r1-flobc-check-0")
    assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-upgrade,pre-rollback"
    pod = job["spec"]["template"]["spec"]
    assert pod["serviceAccountName"] == account["metadata"]["name"]
    (container,) = pod["containers"]
    arguments = [container["command"][-1], str(tmp_path / "genesis"), *container["args"][1:]]
    genesis = encode(build_genesis(1, 1))
    for data, code in ((genesis, 0), ((1).to_bytes(2) + genesis[2:], 2)):
        (tmp_path / "genesis").write_bytes(data)
        assert run_job(arguments) == code
    assert "nothing was changed. The chain in ConfigMap" in capsys.readouterr().err


def test_an_upgrade_also_checks_the_images_beside_that_of_a_task() -> None:
    """CHAIN-31: a task's image keeps its version when the chart's changes."""
    values = {"image": {"tag": "9.0.0", "references": {"trainer": "task:1", "validator": "task:1"}}}
    _, job = yaml.safe_load_all(render_files(values)["upgrade-check.yaml"])
    assert [each["image"] for each in job["spec"]["template"]["spec"]["containers"]] == ["flobc-ledger:9.0.0"]


def test_a_job_that_refuses_is_not_tried_again() -> None:
    """It ends with 2, and says what has to change."""
    jobs = [item for item in render({}) if item["kind"] == "Job"]
    assert len(jobs) == 5
    for job in jobs:
        (rule,) = job["spec"]["podFailurePolicy"]["rules"]
        pod = job["spec"]["template"]["spec"]
        assert rule["action"] == "FailJob"
        assert rule["onExitCodes"]["containerName"] == pod["containers"][0]["name"]
        assert (rule["onExitCodes"]["operator"], rule["onExitCodes"]["values"]) == ("In", [2])
        assert pod["restartPolicy"] == "Never", "Kubernetes takes such a policy with no other"


def test_the_names_of_the_jobs_fit_with_the_longest_prefix() -> None:
    assert max(map(len, list_names(render({"fullnameOverride": "a" * 40}), "Job"))) <= 63


@pytest.mark.parametrize("example", sorted(EXAMPLES.keys() - {"explorer"}))
@pytest.mark.slow
def test_a_ratio_applies_on_top_of_every_values_file(example: str) -> None:
    """An explorer's release has no keys, and so neither role. That of invited trainers has none for validators."""
    validators = 0 if example == "invited" else 1
    items = render(load_values(example) | {"ratio": f"2:{validators}", "scaling": "helm"})
    sets = [item for item in items if item["kind"] == "StatefulSet"]
    for role, count in (("trainer", 2), ("validator", validators)):
        assert sum(item["spec"]["replicas"] for item in sets if role in item["metadata"]["name"]) == count


def test_a_ratio_reaches_externally_scaled_trainers_with_an_upgrade() -> None:
    items = render(load_values("kind") | {"scaling": "external", "ratio": "3:7"})
    assert "post-upgrade" in find(items, "Job", "r1-flobc-scale")["metadata"]["annotations"]["helm.sh/hook"]
    applied = find(items, "ConfigMap", get_environment(get_pod(items, "r1-flobc-scale"))["APPLIED"])
    assert "annotations" not in applied["metadata"], "Helm would delete a hook, and with it the Job's record"


def test_the_notes_give_a_ratio_that_replaces_other_numbers() -> None:
    notes = render_files({"trainers": {"replicas": 2}})["NOTES.txt"]
    assert "--set ratio=3:2,trainers.replicas=null\n" in notes


@pytest.mark.parametrize("example", ["everything", "parties", "secured"])
def test_the_same_values_render_the_same_bytes(example: str) -> None:
    assert render_files(load_values(example)) == render_files(load_values(example))


def test_without_helm_only_the_job_removes_validators_and_jobs_can_run_again() -> None:
    items = render({"scaling": "external"})
    binding = find(items, "ValidatingAdmissionPolicyBinding", "r1-flobc-validator.prod")["spec"]
    policy = find(items, "ValidatingAdmissionPolicy", binding["policyName"])["spec"]
    (rule,) = policy["matchConstraints"]["resourceRules"]
    assert rule["resources"] == ["statefulsets"]
    labels = find(items, "StatefulSet", "r1-flobc-validator")["metadata"]["labels"]
    assert policy["matchConstraints"]["objectSelector"]["matchLabels"].items() <= labels.items()
    assert get_environment(get_pod(items, "r1-flobc-approve"))["SCALE_DOWN"] == '{"r1-flobc-validator":2}'
    assert [item["spec"]["ttlSecondsAfterFinished"] for item in items if item["kind"] == "Job"] == [60] * 6


def test_kustomize_needs_no_file_outside_its_folder() -> None:
    folder = ROOT / "k8s" / "rendered"
    resources = yaml.load((folder / "kustomization.yaml").read_text(), LOADER)["resources"]
    assert {(folder / name).resolve().parent for name in resources} == {folder}
