"""``flobc ops kafka``: run one Kafka broker on this machine."""

import time
from pathlib import Path

from flobc.adapters.filesystem.directory_locks import lock_directory
from flobc.cli.click_extensions import command, option
from flobc.cli.output import Console
from flobc.config.value_types import path, whole
from flobc.errors import FlobcError
from flobc.ops.local.kafka import start_kafka

_POLL_S = 1.0


@command(example="ops kafka --dir broker --port 9092")
@option("--dir", path("DIR"), "directory for Kafka's data; topics survive a restart", "root", required=True)
@option("--port", whole(1, 65535, "PORT"), "port to listen on (default: the previous one, or any free port)")
def kafka(root: Path, port: int | None, console: Console) -> None:
    """Run a Kafka broker without passwords on this machine, until Ctrl-C. Use it to try a federation."""
    with lock_directory(root):
        broker = start_kafka(root, port)
        try:
            console.answer({"address": broker.address}, broker.address, hint="Kafka is ready; press Ctrl-C to stop it.")
            while broker.pid is not None:
                time.sleep(_POLL_S)
            raise FlobcError(f"Kafka ended by itself: {broker.read_last_lines()}")
        finally:
            broker.stop()
