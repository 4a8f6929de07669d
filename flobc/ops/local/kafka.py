"""Starts a Kafka broker on this machine for development and tests: one node, no replicas.

It runs in Docker if there is an engine, otherwise in Java with jars that Maven downloads once per user.
"""

import base64
import fcntl
import os
import re
import shutil
import subprocess
import tempfile
import uuid
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from types import MappingProxyType

from flobc.adapters.detached_processes import DetachedProcess, LocalServer, ask, is_port_open, require_free_port
from flobc.adapters.filesystem.atomic_files import make_private
from flobc.adapters.kafka.connection import BUNDLED_USER
from flobc.errors import FlobcError, UsageError
from flobc.host.cache_directory import get_cache
from flobc.ops.generated_secrets import PASSWORD, ensure_password, write_private_file
from flobc.ops.local.free_ports import find_free_port

KAFKA_VERSION = "4.4.0"
_IMAGE = f"apache/kafka:{KAFKA_VERSION}"
_POM = Path(__file__).with_name("pom.xml")
_MIN_JAVA = 25
_FETCH_TIMEOUT_S = 900
# Small and quick to start: the serial collector keeps the broker under 600 MiB and on one core, and the first compiler
# tier is enough for a process that lives for minutes.
_JVM_OPTIONS = ("-Xms256m", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")


@dataclass(frozen=True)
class JavaRunner:
    """How to run Kafka's Java classes on this machine, and the address on which the broker must listen."""

    program: tuple[str, ...]
    listen_host: str
    container: str | None = None

    def build_command(self, main_class: str, *arguments: str) -> list[str]:
        """Return the command line that runs a Java class with these arguments."""
        return [*self.program, main_class, *arguments]


def find_runner(directory: Path, port: int) -> JavaRunner:
    """Return how to run Kafka here, with data in ``directory`` and clients at ``port``.

    The first call may download Kafka.

    Raises:
        UsageError: If this machine has neither a Docker engine nor Java 25 and Maven.
    """
    if _is_docker_ready():
        return _build_docker_runner(directory, port)
    if read_java_version() >= _MIN_JAVA and (_find_jars() or shutil.which("mvn")):
        program = ("java", *_JVM_OPTIONS, "-cp", f"{fetch_jars()}/*")
        return JavaRunner(program, "127.0.0.1")
    raise UsageError(
        f"Kafka cannot run here, because it needs a running Docker engine, or Java {_MIN_JAVA} and Maven. "
        "Install Java and Maven (Debian, Ubuntu: sudo apt install openjdk-25-jre-headless maven) and try again."
    )


def read_java_version() -> int:
    """Return the major Java version on the PATH, or 0 when there is none."""
    match = re.search(r'version "(\d+)', ask("java", "-version"))
    return int(match[1]) if match else 0


def fetch_jars() -> Path:
    """Return the folder with Kafka's jars. The first call downloads them with Maven (45 MB).

    Raises:
        UsageError: If the download fails.
    """
    cache = _get_cache()
    cache.parent.mkdir(parents=True, exist_ok=True)
    with cache.with_suffix(".lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # concurrent callers wait for one download
        jars = _find_jars()
        return jars or _fetch_jars_into(cache)


def _fetch_jars_into(cache: Path) -> Path:
    """Download Kafka's jars with Maven into the new folder ``cache``, and return its subfolder with the jars."""
    # Download beside the cache and rename at the end. The rename is atomic, so an incomplete download is never used.
    with tempfile.TemporaryDirectory(dir=cache.parent, prefix=f"{cache.name}-") as temporary_folder:
        download = Path(temporary_folder, "new")
        command = [
            "mvn",
            "-q",  # print only errors
            "-B",  # never ask for input
            "-f",
            str(_POM),
            f"-Dkafka.version={KAFKA_VERSION}",
            "-DincludeScope=runtime",
            f"-DoutputDirectory={download}/libs",
            "dependency:copy-dependencies",
        ]

        try:
            maven = subprocess.run(command, capture_output=True, text=True, timeout=_FETCH_TIMEOUT_S, check=False)
        except (OSError, subprocess.TimeoutExpired) as error:
            raise UsageError(f"Cannot download Kafka with Maven: {error}; check the network and try again.") from error
        if maven.returncode != 0:
            output_lines = (maven.stdout + maven.stderr).strip().splitlines()
            cause = output_lines[0] if output_lines else f"exit status {maven.returncode}"
            raise UsageError(f"Cannot download Kafka with Maven: {cause}; check the network and try again.")

        download.rename(cache)
    return cache / "libs"


def _find_jars() -> Path | None:
    libs = _get_cache() / "libs"
    return libs if libs.is_dir() else None


def _get_cache() -> Path:
    return get_cache() / f"kafka-{KAFKA_VERSION}"


def _is_docker_ready() -> bool:
    """Return whether a Docker engine answers and has Kafka's image. This pulls the image if it is missing."""
    if not shutil.which("docker") or not ask("docker", "info", "--format", "{{.ServerVersion}}").strip():
        return False
    if ask("docker", "image", "inspect", "--format", "{{.Id}}", _IMAGE).strip():
        return True
    return bool(ask("docker", "pull", "--quiet", _IMAGE, timeout_s=_FETCH_TIMEOUT_S).strip())


def _build_docker_runner(directory: Path, port: int) -> JavaRunner:
    name = f"flobc-kafka-{port}"
    program = ["docker", "run", "--rm", "--name", name, "--user", f"{os.getuid()}:{os.getgid()}"]
    program += ["-v", f"{directory}:{directory}", "-p", f"127.0.0.1:{port}:{port}", "--entrypoint", "java", _IMAGE]
    return JavaRunner((*program, *_JVM_OPTIONS, "-cp", "/opt/kafka/libs/*"), "0.0.0.0", name)


NOTHING_MORE: Mapping[str, str] = MappingProxyType({})
_HOST = "127.0.0.1"
_START_TIMEOUT_S = 90
_FORMAT_TIMEOUT_S = 60
_PORT_TIMEOUT_S = 5
_MIN_FREE_BYTES = 1 << 20
SHARED_PROPERTIES = Path(__file__).with_name("kafka.properties")
_PROPERTIES = """\
node.id=1
controller.quorum.bootstrap.servers={host}:{controller_port}
listeners=PLAINTEXT://{listen_host}:{port},CONTROLLER://{host}:{controller_port}
advertised.listeners=PLAINTEXT://{host}:{port},CONTROLLER://{host}:{controller_port}
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
log.dirs={data}
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
"""
# The listeners keep their names, which the metadata log has stored. The controller needs the password too: it deletes
# topics.
_LOGIN_PROPERTIES = """\
listener.security.protocol.map=PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT
listener.name.plaintext.plain.sasl.jaas.config={login}
listener.name.controller.plain.sasl.jaas.config={login}
"""
_LOGIN = (
    "org.apache.kafka.common.security.plain.PlainLoginModule required "
    'username="{user}" password="{password}" user_{user}="{password}";'
)


def start_kafka(
    directory: Path,
    port: int | None = None,
    more: Mapping[str, str] = NOTHING_MORE,
    format_options: Sequence[str] = (),
    *,
    has_password: bool = False,
) -> LocalServer:
    """Start a broker, and wait until it serves clients at 127.0.0.1.

    The first start on a machine may download Kafka, which takes a minute.

    Args:
        directory: The directory for the broker's data. A directory that was used before keeps its topics.
        port: The broker's port. The default is the last port that was used with this directory, or else a free one.
        more: Broker properties that override all others. They may use the placeholders of ``_PROPERTIES``.
        format_options: Arguments for Kafka's storage tool, which prepares a new directory.
        has_password: Whether clients need the password in the directory, which is generated if there is none. A
            directory that has one always demands it.

    Raises:
        UsageError: If Kafka cannot run here, already runs in this directory, or if the port is taken.
        FlobcError: If Kafka does not start. The message has the end of its log.
    """
    directory = directory.absolute()
    directory.mkdir(parents=True, exist_ok=True)
    properties = directory / "server.properties"
    process = DetachedProcess("Kafka", directory / "pid", directory / "kafka.log")
    if process.pid is not None:
        raise UsageError(f"Kafka is already running on {directory} (process {process.pid}); stop it first.")

    old_port, controller_port = _read_ports(properties)
    port = port or old_port or find_free_port(_HOST)
    # A broker that has just stopped may still hold its old port for a moment.
    require_free_port("Kafka", _HOST, port, _PORT_TIMEOUT_S if port == old_port else 0)
    runner = find_runner(directory, port)

    template = SHARED_PROPERTIES.read_text(encoding="utf-8") + _PROPERTIES
    if has_password or (directory / PASSWORD).exists():
        login = _LOGIN.format(user=BUNDLED_USER, password=ensure_password(directory))
        template += _LOGIN_PROPERTIES.format(login=login)
    template += "".join(f"{name}={value}\n" for name, value in more.items())
    write_private_file(
        properties,
        template.format(
            host=_HOST,
            listen_host=runner.listen_host,
            port=port,
            controller_port=controller_port or find_free_port(_HOST),
            data=directory / "data",
        ),
    )
    make_private(directory / "data")  # it has all updates
    _format_once(runner, directory, properties, format_options)

    server = LocalServer("Kafka", process.pid_file, process.log, f"{_HOST}:{port}", runner.container)
    server.start(runner.build_command("kafka.Kafka", str(properties)))
    try:
        server.wait_until(lambda: is_port_open(_HOST, port), _START_TIMEOUT_S)
    except FlobcError as error:
        if shutil.disk_usage(directory / "data").free < _MIN_FREE_BYTES:
            raise FlobcError(
                f"Kafka cannot start, because the disk of {directory / 'data'} is full; free some space and try again."
            ) from error
        raise
    return server


def _read_ports(properties: Path) -> tuple[int | None, int | None]:
    """Return the ports of the broker and of its controller that were used before with this directory."""
    text = properties.read_text() if properties.exists() else ""
    match = re.search(r"^advertised\.listeners=PLAINTEXT://[^:]+:(\d+),CONTROLLER://[^:]+:(\d+)$", text, re.MULTILINE)
    return (int(match[1]), int(match[2])) if match else (None, None)


def _format_once(runner: JavaRunner, directory: Path, properties: Path, options: Sequence[str]) -> None:
    """Prepare a new data directory with Kafka's storage tool. Do nothing if it was prepared before."""
    if (directory / "data" / "meta.properties").exists():
        return

    # Make a cluster id like `kafka-storage random-uuid` does, but without starting Java. Its first character is
    # replaced by "F", because an id that begins with "-" would be read as an option.
    cluster_id = "F" + base64.urlsafe_b64encode(uuid.uuid4().bytes).decode()[1:22]
    _run_tool(runner, "format", "--standalone", "--ignore-formatted", "-t", cluster_id, "-c", str(properties), *options)


def _run_tool(runner: JavaRunner, *arguments: str) -> str:
    command = runner.build_command("kafka.tools.StorageTool", *arguments)
    try:
        run = subprocess.run(command, capture_output=True, text=True, timeout=_FORMAT_TIMEOUT_S, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        raise FlobcError(f"Cannot run Kafka's storage tool: {error}") from error
    if run.returncode:
        raise FlobcError(f"Kafka's storage tool failed at {arguments[0]}: {(run.stdout + run.stderr).strip()[-500:]}")
    return run.stdout
