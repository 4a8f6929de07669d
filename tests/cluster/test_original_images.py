"""The table of images agrees with the real images, or with their stand-ins where no registry can be reached."""

import json
from collections.abc import Iterator

import pytest

from tests.support.cluster.engine import Engine, find_engine, provide_image
from tests.support.cluster.stand_ins import LABEL
from tests.support.images import IMAGES


@pytest.fixture(scope="module")
def engine() -> Iterator[Engine]:
    found = find_engine()
    if found is None:
        pytest.skip("There is no Docker engine.")
    yield found
    found.stop()


@pytest.mark.parametrize("name", IMAGES)
def test_an_image_is_as_the_table_says(engine: Engine, name: str) -> None:
    facts = IMAGES[name]
    provide_image(engine, name)
    if not engine.get_image_id(facts.image):
        pytest.skip(f"{facts.image} cannot be downloaded, and it has no stand-in.")

    def run(script: str) -> str:
        return engine.run("run", "--rm", "--network=none", "--entrypoint=sh", facts.image, "-c", script).stdout.strip()

    config = json.loads(engine.run("image", "inspect", "--format", "{{json .Config}}", facts.image).stdout)
    assert (config.get("User") or "") == facts.user
    assert (config.get("WorkingDir") or "/") == (facts.workdir or "/")
    assert tuple(config.get("Entrypoint") or ()) == facts.entrypoint
    assert tuple(config.get("Cmd") or ()) == facts.command
    assert set(config.get("Volumes") or ()) == set(facts.volumes)
    assert {path: run(f"stat -c '%u:%g %a' {path}") for path in facts.folders} == facts.folders
    assert run(f"for name in {' '.join(facts.programs)}; do command -v $name >/dev/null || echo $name; done") == ""
    assert facts.shell in run("readlink -f /bin/sh; sh --help 2>&1; true").lower()
    for program in facts.busybox:
        assert "BusyBox" in run(f"{program} --help 2>&1; true"), program
    if LABEL not in (config.get("Labels") or {}):  # every stand-in has glibc
        assert bool(run("ls /lib/ld-musl-* 2>/dev/null; true")) == (facts.libc == "musl")
