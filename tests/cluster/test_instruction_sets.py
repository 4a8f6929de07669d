"""The Jobs that create a chain run on another kind of processor than its nodes."""

from pathlib import Path

from tests.support.cluster.cluster import Cluster
from tests.support.cluster.release import Release
from tests.support.instruction_sets import OTHER_INSTRUCTION_SET

NAMESPACE = "flobc-processors"


def test_a_release_starts_from_the_first_model_of_another_instruction_set(cluster: Cluster, tmp_path: Path) -> None:
    """Without AVX2, torch draws other first weights for digits. Both validators are needed, and only one gets them."""
    release = Release(cluster, NAMESPACE, "mixed")
    variables = [{"name": name, "value": value} for name, value in OTHER_INSTRUCTION_SET.items()]
    # The chart has no value for the Jobs' variables, so all nodes get the other instruction set instead.
    learners = {"replicas": 2, "extraEnv": variables}
    try:
        release.install(tmp_path, {"trainers": learners, "validators": learners})
        release.wait_until("the third block", lambda: release.read_height() >= 3)

        assert release.verify()["height"] >= 3
        assert release.count_restarts() == 0
        build = "import torch; print(torch.backends.cpu.get_cpu_capability())"
        validator = (f"{release.name}-validator-1", "--container", "validator")
        assert release.kubectl("exec", *validator, "--", "python", "-c", build).strip() == "DEFAULT"
    finally:
        cluster.delete_namespace(NAMESPACE)
