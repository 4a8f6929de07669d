"""What the images are built from: pinned to the common lock file, and present in the builder's context."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.packages import IMAGE_EXTRAS, list_packages

ROOT = Path(__file__).resolve().parents[2]
DOCKERFILE = ROOT / "services" / "Dockerfile"


@pytest.mark.parametrize("image", ["learner", "ledger", "explorer", "site"])
def test_every_package_of_an_image_is_locked(image: str) -> None:
    locks = "".join((ROOT / "requirements" / name).read_text() for name in ("lock.txt", "torch.txt"))
    locked = set(re.findall(r"(?m)^([\w.-]+)==", locks))
    assert list_packages(IMAGE_EXTRAS[image]) <= locked


@pytest.mark.parametrize("image", ["ledger", "explorer"])
def test_an_image_without_torch_has_the_clients_of_servers_and_nothing_for_learning(image: str) -> None:
    packages = list_packages(IMAGE_EXTRAS[image])
    assert packages.isdisjoint({"torch", "triton", "scikit-learn", "scipy"})
    assert {"grpcio", "kafka-python", "redis"} <= packages


def test_the_builder_gets_every_file_that_an_image_copies() -> None:
    ignored = (ROOT / ".dockerignore").read_text().splitlines()
    sources = " ".join(re.findall(r"(?m)^COPY (?!--from)(.+) \S+$", DOCKERFILE.read_text())).split()
    assert sources
    for source in sources:
        assert (ROOT / source).exists(), source
        assert f"!{source.split('/')[0]}" in ignored, source


def test_a_site_s_image_has_the_packages_of_each_program() -> None:
    assert set(IMAGE_EXTRAS["site"]) >= {*IMAGE_EXTRAS["learner"], *IMAGE_EXTRAS["explorer"]}


@pytest.mark.parametrize("image", ["learner", "ledger", "site"])
def test_an_image_in_which_the_charts_run_jobs_has_the_kubernetes_client(image: str) -> None:
    assert "kubernetes" in list_packages(IMAGE_EXTRAS[image])


def test_hadolint_has_nothing_to_say() -> None:
    linter = shutil.which("hadolint", path=str(Path(sys.executable).parent))
    if linter is None:
        pytest.skip("hadolint is not installed; make setup does it")
    run = subprocess.run(
        [linter, str(DOCKERFILE), str(ROOT / "flobc/ops/task_image/Dockerfile")],
        capture_output=True,
        text=True,
        check=False,
    )
    assert (run.returncode, run.stdout) == (0, "")
