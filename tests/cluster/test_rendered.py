"""``helm template | kubectl apply``, which ignores hooks, with one ratio after another."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.cluster.test_reconfiguration import SMALL, read_head
from tests.support.chart import CHART, get_pod
from tests.support.cluster.cluster import Cluster
from tests.support.cluster.release import Release

pytestmark = pytest.mark.cluster


@pytest.fixture
def release(cluster: Cluster) -> Iterator[Release]:
    rendered = Release(cluster, "flobc-rendered", "rendered")
    cluster.kubectl("create", "namespace", rendered.namespace)
    yield rendered
    policies = "validatingadmissionpolicies,validatingadmissionpolicybindings"
    cluster.kubectl("delete", policies, "--selector", f"app.kubernetes.io/instance={rendered.release}")
    cluster.delete_namespace(rendered.namespace)


def test_under_helm_the_job_with_the_first_volume_asks_for_all_that_its_validator_does(release: Release) -> None:
    """Helm asks the cluster here, so the chart knows that it is not only rendered."""
    values = ("--values", str(CHART / "ci" / "gpu-values.yaml"), "--namespace", release.namespace)
    text = release.cluster.helm("template", release.release, str(CHART), *values, "--dry-run=server")
    items = [item for item in yaml.safe_load_all(text) if item]
    job, validator = (get_pod(items, f"{release.name}-{name}") for name in ("first-model", "validator"))
    assert job["containers"][0]["resources"] == validator["containers"][0]["resources"]
    for key in ("runtimeClassName", "nodeSelector", "tolerations"):
        assert job[key] == validator[key]
    assert "runtimeClassName" not in get_pod(items, f"{release.name}-approve")


def apply(release: Release, folder: Path, ratio: str, *options: str, seed: int = 0) -> None:
    """Apply in the opposite of Helm's order, but with the Jobs last, so that none can finish before the pods change."""
    values = SMALL | {"ratio": ratio, "chain": SMALL["chain"] | {"seed": seed}}
    items = [item for item in yaml.safe_load_all(release.render(folder, values)) if item]
    items.reverse()
    path = folder / "rendered.yaml"
    path.write_text(yaml.safe_dump_all(sorted(items, key=lambda item: item["kind"] == "Job")))
    release.kubectl("apply", "--filename", str(path), *options)


def wait_for_ratio(release: Release, trainers: int, validators: int) -> None:
    release.wait_until("the Jobs", lambda: all(job["status"].get("succeeded") for job in release.list_objects("jobs")))
    release.kubectl("delete", "jobs", "--all")  # Kubernetes would do this a minute later
    release.wait_for_pods("trainer", trainers)
    release.wait_for_pods("validator", validators)
    release.wait_for_blocks()
    assert len(read_head(release).validators) == validators


def test_render_and_apply_three_times(release: Release, tmp_path: Path) -> None:
    apply(release, tmp_path, "3:2")
    wait_for_ratio(release, 3, 2)
    with pytest.raises(RuntimeError, match="fixed for the life of a chain"):
        apply(release, tmp_path, "3:2", "--dry-run=server", seed=1)
    apply(release, tmp_path, "2:5")
    wait_for_ratio(release, 2, 5)
    with pytest.raises(RuntimeError, match="Validators must leave the chain"):
        apply(release, tmp_path, "4:2")  # two of five are no quorum
    wait_for_ratio(release, 4, 2)
    apply(release, tmp_path, "4:2")
    release.wait_for_blocks()
    assert len(release.verify()["reconfigurations"]) == 2
