"""The programs of a one-node Kubernetes, Helm and Prometheus, installed once and kept outside the checkout.

Usage: python -m tests.support.cluster.binaries        (prints the folder; requires micromamba and Go)
"""

import fcntl
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from tests.support.images import IMAGES

CACHE_VARIABLE = "FLOBC_CACHE"
"""Names the folder that holds what is made once and used by many checkouts; else it is ~/.cache/flobc."""

KUBERNETES_VERSION = "1.34.3"
KUBERNETES_PROGRAMS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy")
HELM_VERSIONS = {"helm3": "3.19.0", "helm4": "4.2.0"}
PROMETHEUS_VERSION = IMAGES["prometheus"].image.partition(":v")[2]


@dataclass(frozen=True)
class Binaries:
    """Where the programs are; ``missing`` names those that are not installed yet."""

    folder: Path

    @property
    def missing(self) -> list[str]:
        return [name for name in (*KUBERNETES_PROGRAMS, *HELM_VERSIONS) if not (self.folder / name).exists()]

    @property
    def helms(self) -> dict[str, str]:
        """Each Helm that is there, by its major version's name."""
        return {name: str(self.folder / name) for name in HELM_VERSIONS if (self.folder / name).exists()}


def get_cache() -> Path:
    return Path(os.environ.get(CACHE_VARIABLE) or Path.home() / ".cache" / "flobc")


def find_binaries() -> Binaries:
    """The programs as they are, complete or not; nothing is installed."""
    return Binaries(get_cache() / f"kubernetes-{KUBERNETES_VERSION}")


def install_binaries() -> Binaries:
    """Install the missing programs and link them into one folder."""
    binaries = find_binaries()
    binaries.folder.mkdir(parents=True, exist_ok=True)
    for name in binaries.missing:
        if name in HELM_VERSIONS:
            program = install_package("kubernetes-helm", HELM_VERSIONS[name]) / "bin" / "helm"
        else:
            program = install_package("kubernetes-server", KUBERNETES_VERSION) / "bin" / name
        (binaries.folder / name).unlink(missing_ok=True)  # a link whose target was deleted
        (binaries.folder / name).symlink_to(program)
    return binaries


def get_prometheus_folder() -> Path:
    return get_cache() / f"prometheus-{PROMETHEUS_VERSION}"


def install_prometheus() -> Path:
    """Return the folder with the chart's version of Prometheus and promtool. Debian and conda-forge have only 2."""
    folder = get_prometheus_folder()
    if not (folder / "promtool").exists():
        print(f"compiling Prometheus {PROMETHEUS_VERSION}: 12 minutes of CPU time", file=sys.stderr, flush=True)
        module_version = "v0." + PROMETHEUS_VERSION.replace(".", "", 1)  # Go calls the release 3.17.1 v0.317.1
        packages = [
            f"github.com/prometheus/prometheus/cmd/{name}@{module_version}" for name in ("prometheus", "promtool")
        ]
        flags = f"-s -w -X github.com/prometheus/common/version.Version={PROMETHEUS_VERSION}"
        command = ["go", "install", "-tags", "remove_all_sd,enable_kubernetes_sd", "-ldflags", flags, *packages]
        subprocess.run(command, env=os.environ | {"GOBIN": str(folder), "CGO_ENABLED": "0"}, check=True)
    return folder


def install_package(name: str, version: str, build: str = "*") -> Path:
    """Return the prefix of a conda-forge package with its dependencies. Two callers at once install it once."""
    prefix = get_cache() / "conda" / f"{name}-{version}"
    prefix.parent.mkdir(parents=True, exist_ok=True)
    with (prefix.parent / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (prefix / "complete").exists():
            print(f"installing {name} {version}", file=sys.stderr, flush=True)
            shutil.rmtree(prefix, ignore_errors=True)
            options = ["--quiet", "--yes", "--prefix", str(prefix), "--override-channels", "--channel", "conda-forge"]
            subprocess.run(["micromamba", "create", *options, f"{name}={version}={build}"], check=True)
            (prefix / "complete").touch()
    return prefix


if __name__ == "__main__":
    if shutil.which("micromamba") is None:
        sys.exit("There is no micromamba on the PATH; install it to get Kubernetes and Helm from conda-forge.")
    if shutil.which("go") is None:
        sys.exit("There is no go on the PATH; install it to compile Prometheus.")
    install_prometheus()
    print(install_binaries().folder)
