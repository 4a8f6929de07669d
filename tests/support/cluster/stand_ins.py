"""Stand-ins for the images of ``tests/support/images.yaml``, on a machine that reaches no registry.

A file in ``images/`` installs the software. Everything that a pod sees of the image is written from the table: users,
folders, volumes, entry point, shell and programs. docs/development/test-cluster.md lists what still differs.
"""

import json
import shutil
import subprocess
import tarfile
from pathlib import Path

from flobc.ops.local.kafka import fetch_jars
from tests.support.cluster.binaries import get_cache, install_package, install_prometheus
from tests.support.images import IMAGES, Image

RECIPES = Path(__file__).with_name("images")
DEBIAN = "localhost/flobc-test/debian:trixie"
STAND_INS = tuple(name for name in IMAGES if (RECIPES / f"{name}.Dockerfile").exists())
LABEL = "flobc.test.stand-in"
_PYTHON_VERSION = "3.14.8"
_CERTIFICATES = Path("/etc/ssl/certs/ca-certificates.crt")


def prepare_debian() -> Path:
    """Return the build context of the Debian with which all stand-ins begin."""
    folder = get_cache() / "stand-ins" / "debian"
    root = folder / "root"
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    subprocess.run(["debootstrap", "--variant=minbase", "trixie", str(root)], check=True, capture_output=True)
    with tarfile.open(folder / "rootfs.tar", "w") as archive:
        archive.add(root, ".")
    shutil.rmtree(root)
    shutil.copy(RECIPES / "base.Dockerfile", folder / "Dockerfile")
    return folder


def prepare_stand_in(name: str) -> Path:
    """Return the build context of a stand-in, with its Dockerfile."""
    folder = get_cache() / "stand-ins" / name
    shutil.rmtree(folder, ignore_errors=True)
    folder.mkdir(parents=True)
    if name == "python":
        shutil.copy(_CERTIFICATES, folder)
        prefix = install_package("python", _PYTHON_VERSION, "*_cp314")
        shutil.copy(prefix / "bin" / "python3.14", folder)
        # The original has no bytecode and no tests either.
        unwanted = shutil.ignore_patterns("__pycache__", "test", "tests", "idle_test", "site-packages")
        shutil.copytree(prefix / "lib" / "python3.14", folder / "library", ignore=unwanted)
        shutil.copytree(prefix / "include" / "python3.14", folder / "headers")
    if name == "prometheus":
        shutil.copytree(install_prometheus(), folder, dirs_exist_ok=True)
    if name == "kafka":
        shutil.copytree(fetch_jars(), folder / "libs")
    software = (RECIPES / f"{name}.Dockerfile").read_text()
    (folder / "Dockerfile").write_text(software + "".join(f"{line}\n" for line in _list_instructions(IMAGES[name])))
    return folder


def _list_instructions(image: Image) -> list[str]:
    lines = [f"ENV PATH={folder}:$PATH" for folder in image.path]
    for name, ids in image.users.items():
        user, group = ids.split(":")
        lines.append(f"RUN sed -i '/^{name}:/d' /etc/passwd && echo {name}:x:{user}:{group}::/:/bin/sh >>/etc/passwd")
    for path, rights in image.folders.items():
        owner, mode = rights.split()
        lines.append(f"RUN mkdir -p {path} && chown {owner} {path} && chmod {mode} {path}")

    # This comes after all other commands, which need the programs that it removes.
    if image.shell == "busybox":
        lines.append(_keep_only_listed_programs(image))

    settings = {
        "WORKDIR": image.workdir,
        "USER": image.user,
        "VOLUME": image.volumes,
        "ENTRYPOINT": image.entrypoint,
        "CMD": image.command,
    }
    for instruction, value in settings.items():
        if value:
            argument = value if isinstance(value, str) else json.dumps(value)
            lines.append(f"{instruction} {argument}")
    return [*lines, f"LABEL {LABEL}=true"]


def _keep_only_listed_programs(image: Image) -> str:
    """The instruction that removes Debian's programs, and links those that the original takes from BusyBox."""
    kept = " ".join(f"! -name {name}" for name in ("busybox", *image.programs))
    steps = [f"busybox find /usr/bin /usr/sbin ! -type d {kept} -exec busybox rm {{}} +"]
    steps += [f"busybox ln -s busybox /usr/bin/{name}" for name in ("sh", *image.busybox)]
    return f"RUN {json.dumps(['busybox', 'sh', '-c', ' && '.join(steps)])}"
