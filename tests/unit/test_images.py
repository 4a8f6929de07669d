"""What the images are built from: pinned to the common lock file, and present in the builder's context."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
DOCKERFILE = ROOT / "services" / "Dockerfile"
ROLES = ("trainer", "validator", "ledger", "explorer")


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


def read_stages() -> dict[str, tuple[str, str]]:
    """The base and the instructions of each stage of the Dockerfile, by its name."""
    text = re.sub(r"(?m)^#.*\n", "", DOCKERFILE.read_text())
    _, *parts = re.split(r"(?m)^FROM (\S+) AS (\S+)\n", text)
    return {name: (base, body) for base, name, body in zip(parts[::3], parts[1::3], parts[2::3], strict=True)}


def collect_instructions(stage: str) -> str:
    """The instructions of a stage, and of all stages that it starts from or copies from."""
    if stage == "${BASE}":
        return ""
    base, body = read_stages()[stage]
    return "".join(map(collect_instructions, [base, *re.findall(r"--from=(\S+)", body)])) + body


@pytest.mark.parametrize("role", ROLES)
def test_an_image_keeps_the_rules(role: str) -> None:
    assert re.search(r"(?m)^ARG BASE=python:3\.11-slim$", DOCKERFILE.read_text())
    text = collect_instructions(role)
    assert re.findall(r"(?m)^USER (.*)$", text) == ["10001:10001"]
    assert f'ENTRYPOINT ["python", "-m", "flobc_{role}"]' in text
    assert re.findall(r"COPY services/(\w+)", text) == [role], "an image holds only its own program"
    assert "HEALTHCHECK" not in text
    assert ("torch" in text) is (role in ("trainer", "validator"))
    assert "--require-hashes" in text
    ignored = (ROOT / ".dockerignore").read_text().splitlines()
    for line in re.findall(r"(?m)^COPY (?!--from)(.*) \S+$", text):
        for source in line.split():
            assert (ROOT / source).exists(), source
            assert f"!{source.split('/')[0]}" in ignored, source


def test_a_site_s_image_has_every_program_and_the_packages_of_each() -> None:
    text = collect_instructions("site")
    assert sorted(re.findall(r"COPY services/(\w+)", text)) == sorted(ROLES)
    assert re.findall(r"(?m)^USER (.*)$", text) == ["10001:10001"]
    assert read_pins("site").keys() >= read_pins("learner").keys() | read_pins("explorer").keys()
    assert any(first.startswith("kubernetes==") for first in read_pins("site"))


def test_a_trainer_and_a_validator_share_every_layer_but_their_own_files() -> None:
    stages = read_stages()
    for role in ("trainer", "validator"):
        base, own = stages[role]
        assert base == "learner"
        assert re.findall(r"(?m)^(?:RUN|COPY) \S+", own) == [f"COPY services/{role}/flobc_{role}"]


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
