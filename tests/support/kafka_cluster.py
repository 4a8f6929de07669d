"""Several brokers with Kafka's default settings, and a controller of their own, so that a test may stop any of them."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from flobc.adapters.detached_processes import DetachedProcess, is_port_open
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.local.kafka import find_runner
from tests.support.programs import require_kafka

_HOST = "127.0.0.1"
_CLUSTER_ID = "Fthree-brokers-for-teA"
_START_S = 120


class KafkaCluster:
    """Node 0 is the controller, and the nodes from 1 on are brokers."""

    def __init__(self, folder: Path, brokers: int) -> None:
        self.ports = [find_free_port(_HOST) for _ in range(brokers + 1)]
        require_kafka(in_container=False)
        self._runner = find_runner(folder, self.ports[0])
        self._folder = folder
        self.nodes = [
            DetachedProcess(f"Kafka {node}", folder / f"{node}.pid", folder / f"{node}.log")
            for node in range(brokers + 1)
        ]
        self.address = ",".join(f"{_HOST}:{port}" for port in self.ports[1:])

    def start(self, *nodes: int) -> None:
        """Start these nodes, and wait until they listen."""
        for node in nodes:
            self.nodes[node].start(self._runner.build_command("kafka.Kafka", str(self._prepare(node))))
        for node in nodes:
            self.nodes[node].wait_until(lambda node=node: is_port_open(_HOST, self.ports[node]), _START_S)

    def _prepare(self, node: int) -> Path:
        path = self._folder / f"{node}.properties"
        if not path.exists():
            path.write_text(
                f"process.roles={'broker' if node else 'controller'}\nnode.id={node}\nlog.dirs={self._folder}/{node}\n"
                f"controller.quorum.voters=0@{_HOST}:{self.ports[0]}\ncontroller.listener.names=CONTROLLER\n"
                f"listeners={'PLAINTEXT' if node else 'CONTROLLER'}://{_HOST}:{self.ports[node]}\n"
                "listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\n"
            )
            command = self._runner.build_command(
                "kafka.tools.StorageTool", "format", "-t", _CLUSTER_ID, "-c", str(path)
            )
            subprocess.run(command, check=True, capture_output=True)
        return path


@contextmanager
def running_cluster(folder: Path, brokers: int = 3) -> Iterator[KafkaCluster]:
    cluster = KafkaCluster(folder, brokers)
    try:
        cluster.start(*range(brokers + 1))
        yield cluster
    finally:
        for node in reversed(cluster.nodes):
            node.stop(0)
