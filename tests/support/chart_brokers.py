"""The chart's brokers without Kubernetes: real Kafka processes that run the chart's start script and settings."""

import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path

import pytest

from flobc.adapters.detached_processes import DetachedProcess, is_port_open
from flobc.adapters.kafka import KafkaSettings, describe_replication
from flobc.errors import TransientError
from flobc.host.own_servers import register_server
from flobc.host.process_ids import write_pid
from flobc.ops.generated_secrets import PASSWORD, ensure_password
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.local.kafka import fetch_jars, read_java_version
from flobc.ops.polling import wait_until
from tests.support.chart import find, get_environment, get_pod, render
from tests.support.programs import describe_missing, share_kafka_classes

PATIENCE_S = 180
_NETWORK = "127.0.1.1"
"""Followed by a pod's index, this is its address. Like pods, all brokers use the same ports."""
_POD_NAME = re.compile(r"r1-flobc-kafka-(\d|\$FLOBC_INDEX)\.r1-flobc-kafka\.prod\.svc")


class ChartBrokers:
    """The brokers of ``kafka.bundled.replicas``. Each of them is a controller too.

    Only host names, ports and paths differ from the chart. ``address`` is what the chart tells the services.
    """

    def __init__(self, folder: Path, replicas: int) -> None:
        if read_java_version() < 17:
            pytest.skip(describe_missing("Java 25 with Maven"))
        share_kafka_classes()
        self._folder = folder
        self._port = find_free_port()
        self._controller_port = find_free_port()
        items = render({"kafka": {"bundled": {"replicas": replicas}}})
        self._files: dict[str, str] = find(items, "ConfigMap", "r1-flobc-kafka")["data"]
        self.address = self._translate(get_environment(get_pod(items, "r1-flobc-trainer"))["FLOBC_KAFKA"], 0)
        # As with ``flobc up``, this user's clients find the password by the address, here as long as the test runs.
        ensure_password(folder)
        write_pid(folder / "test.pid", os.getpid())
        register_server("kafka", self.address, folder / PASSWORD, [folder / "test.pid"])
        self.nodes = [
            DetachedProcess(f"Kafka {index}", folder / f"{index}.pid", folder / f"{index}.log")
            for index in range(replicas)
        ]

    def start(self, *indices: int) -> None:
        """Start these brokers, or all, and wait until they listen."""
        indices = indices or tuple(range(len(self.nodes)))
        for index in indices:
            pod = self._folder / str(index)
            for name in ("config", "tmp", "kafka"):
                (pod / name).mkdir(parents=True, exist_ok=True)
            for name, text in self._files.items():
                (pod / "config" / name).write_text(self._translate(text, index))
            # The first compiler tier is enough for a process that lives for minutes, and starts it in half the time.
            options = f"{os.environ.get('JAVA_TOOL_OPTIONS', '')} -XX:TieredStopAtLevel=1"
            environment = {"FLOBC_INDEX": str(index), "JAVA_TOOL_OPTIONS": options}
            self.nodes[index].start(["sh", str(pod / "config" / "start.sh")], environment)
        for index in indices:
            self.nodes[index].wait_until(partial(is_port_open, f"{_NETWORK}{index}", self._port), PATIENCE_S)

    def kill_all(self) -> None:
        for node in self.nodes:
            node.kill()

    def delete_data(self) -> None:
        """Kill all brokers and delete their volumes. ``start`` then begins an empty Kafka at the same address."""
        self.kill_all()
        for index in range(len(self.nodes)):
            shutil.rmtree(self._folder / str(index))

    def wait_until_in_sync(self, *topics: str) -> None:
        """Wait until every broker has all records of these topics."""

        def is_in_sync(topic: str) -> bool:
            with suppress(TransientError):
                replication = describe_replication(KafkaSettings(self.address), topic)
                return set(replication.in_sync.values()) == {len(self.nodes)}
            return False

        wait_until(lambda: all(map(is_in_sync, topics)), "all copies to be in sync", PATIENCE_S)

    def _translate(self, text: str, index: int) -> str:
        pod = self._folder / str(index)
        local = {
            "/opt/kafka/libs": str(fetch_jars()),
            "/secrets/kafka/password": str(self._folder / PASSWORD),
            ":9092": f":{self._port}",
            ":9093": f":{self._controller_port}",
            **{path: f"{pod}{path}" for path in ("/config/", "/tmp/", "/kafka/")},
        }
        text = text.replace("://:", f"://{_NETWORK}{index}:")  # each broker listens on its own address
        text = re.sub("|".join(map(re.escape, local)), lambda match: local[match[0]], text)
        return _POD_NAME.sub(rf"{_NETWORK}\1", text)


@contextmanager
def chart_brokers(folder: Path, replicas: int = 3) -> Iterator[ChartBrokers]:
    brokers = ChartBrokers(folder, replicas)
    try:
        brokers.start()
        yield brokers
    finally:
        brokers.kill_all()
