"""The programs that tests start. Only a program that is not installed skips a test; one that does not work fails it."""

import fcntl
import functools
import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from flobc.adapters.detached_processes import DetachedProcess, ask, is_port_open
from flobc.ops.local.kafka import fetch_jars, read_java_version, start_kafka
from tests.support.cluster.binaries import get_prometheus_folder

DEBIAN_PACKAGES = {
    "Fashion-MNIST": "dataset-fashion-mnist",
    "Java 25 with Maven": "openjdk-25-jdk-headless maven",
    "bwrap": "bubblewrap",
    "cc": "gcc",
    "chromium-headless-shell": "chromium-headless-shell",
    "haproxy": "haproxy",
    "javac": "openjdk-25-jdk-headless",
    "openssl": "openssl",
    "prometheus": "prometheus",
    "promtool": "prometheus",
    "redis-server": "redis-server",
    "tinyproxy": "tinyproxy-bin",
}
SUBSTITUTES = {
    # The headless shell is the same engine without the browser's own windows, which cost more than most pages.
    "chromium-headless-shell": ("chromium", "chromium-browser", "google-chrome"),
    "redis-server": ("valkey-server",),
}
_START_S = 30
_ARCHIVE_S = 120


def find_program(name: str) -> str:
    """Return the path of a program or of its substitute. Skip the test if neither is installed."""
    # After `make cluster-tools`, tests get the Prometheus that the chart ships.
    path = os.pathsep.join((str(get_prometheus_folder()), os.environ.get("PATH", ""), "/usr/sbin"))
    for candidate in (name, *SUBSTITUTES.get(name, ())):
        if program := shutil.which(candidate, path=path):
            return program
    pytest.skip(describe_missing(name))


def describe_missing(name: str) -> str:
    """Return the reason for a skip. It is the same for all tests, so that the run's summary has it once."""
    return f"{name} is not installed (Debian, Ubuntu: sudo apt install {DEBIAN_PACKAGES[name]})"


def require_redis() -> None:
    """Skip the test on a machine without Redis."""
    find_program("redis-server")


def require_kafka(*, in_container: bool = True) -> None:
    """Skip the test on a machine that cannot run Kafka, or that runs it in a container although the test cannot."""
    if _has_docker():
        if not in_container:
            pytest.skip("Kafka runs in Docker here, and this test needs its process or several of its ports.")
    elif _has_java_and_maven():
        share_kafka_classes()
    else:
        pytest.skip(describe_missing("Java 25 with Maven") + "; a running Docker engine can replace it")


@functools.cache
def share_kafka_classes() -> None:
    """Let Java map Kafka's classes from an archive (class data sharing), which halves the CPU time of a start.

    The first call on a machine starts a broker, which writes the archive. Java ignores one that it cannot use.
    """
    archive = fetch_jars().with_name("classes.jsa")
    options = os.environ.get("JAVA_TOOL_OPTIONS", "")
    with locked(archive.parent):
        if not archive.exists():
            with tempfile.TemporaryDirectory(dir=archive.parent) as folder, pytest.MonkeyPatch.context() as patch:
                written = Path(folder, archive.name)
                patch.setenv("JAVA_TOOL_OPTIONS", f"{options} '-XX:ArchiveClassesAtExit={written}'")
                if start_kafka(Path(folder)).stop(_ARCHIVE_S) and written.exists():
                    written.rename(archive)
    os.environ["JAVA_TOOL_OPTIONS"] = f"{options} '-XX:SharedArchiveFile={archive}'"


@functools.cache
def _has_docker() -> bool:
    return bool(ask("docker", "info", "--format", "{{.ServerVersion}}").strip())


@functools.cache
def _has_java_and_maven() -> bool:
    return read_java_version() >= 17 and shutil.which("mvn") is not None


@contextmanager
def serving(folder: Path, port: int, *command: object) -> Iterator[DetachedProcess]:
    """Run a server for the length of the block, which begins when it listens at ``port``."""
    process = DetachedProcess(str(command[0]), folder / f"{port}.pid", folder / f"{port}.log")
    process.start([str(word) for word in command])
    try:
        process.wait_until(lambda: is_port_open("127.0.0.1", port), _START_S)
        yield process
    finally:
        process.kill()


@contextmanager
def locked(folder: Path) -> Iterator[None]:
    """Keep the other test processes out of this folder for the length of the block."""
    with (folder / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield
