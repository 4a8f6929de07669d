"""What the images are built from: pinned to the common lock file, and present in the builder's context."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
DOCKERFILE = ROOT / "services" / "Dockerfile"


def read_pins(name: str) -> dict[str, str]:
    """Each requirement with its hashes, by the line it begins with."""
    text = (ROOT / "requirements" / f"{name}.txt").read_text()
    blocks = re.split(r"(?m)^(?=[a-z])", text)[1:]
    return {block.splitlines()[0]: block for block in blocks}


@pytest.mark.parametrize("part", ["learner", "ledger", "explorer", "site"])
def test_an_image_s_lock_file_is_a_part_of_the_whole(part: str) -> None:
    whole, pins = read_pins("lock"), read_pins(part)
    assert pins
    assert all(whole[first] == block for first, block in pins.items())


@pytest.mark.parametrize("part", ["ledger", "explorer"])
def test_an_image_without_torch_has_the_clients_of_servers_and_nothing_for_learning(part: str) -> None:
    names = {first.partition("==")[0] for first in read_pins(part)}
    assert names.isdisjoint({"torch", "triton", "scikit-learn", "scipy"})
    assert {"grpcio", "kafka-python", "redis"} <= names


def test_the_builder_gets_every_file_that_an_image_copies() -> None:
    ignored = (ROOT / ".dockerignore").read_text().splitlines()
    sources = re.findall(r"(?m)^COPY (?!--from)(\S+)", DOCKERFILE.read_text())
    assert sources
    for source in sources:
        assert (ROOT / source).exists(), source
        assert f"!{source.split('/')[0]}" in ignored, source


def test_a_site_s_image_has_the_packages_of_each_program() -> None:
    assert read_pins("site").keys() >= read_pins("learner").keys() | read_pins("explorer").keys()
    assert any(first.startswith("kubernetes==") for first in read_pins("site"))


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
