"""An update arrives over a link on which it needs far longer than any timeout, also if the link is cut."""

from __future__ import annotations

import socket
import threading
import time
from contextlib import closing, suppress
from pathlib import Path

import pytest

from flobc.adapters.kafka import KafkaSettings, KafkaTopic, ensure_topic
from flobc.errors import UsageError
from flobc.node.update_sender import UpdateSender, Upload
from flobc.ops.local.kafka import start_kafka
from tests.support.hand_scheduler import HandScheduler
from tests.support.topics import keep_trying, read_entries

pytestmark = pytest.mark.slow
RECORD_BYTES = 260_000
"""About one chunk of an update."""


class SlowLink:
    """Forwards connections to a broker, at ``rate`` bytes per second towards it. They break at the bytes ``cuts``."""

    def __init__(self) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 32_768)
        self.port = self.listener.getsockname()[1]
        self.rate = 1e9
        self.cuts: list[int] = []
        self.sent_bytes = 0

    def serve(self, port: int) -> None:
        with suppress(OSError):
            while True:
                near, _ = self.listener.accept()
                far = socket.create_connection(("127.0.0.1", port))
                for ends in ((near, far, True), (far, near, False)):
                    threading.Thread(target=self._carry, args=ends, daemon=True).start()

    def _carry(self, source: socket.socket, target: socket.socket, is_limited: bool) -> None:
        with suppress(OSError):
            while data := source.recv(16_384):
                if is_limited:
                    self.sent_bytes += len(data)
                    if self.cuts and self.sent_bytes > self.cuts[0]:
                        self.cuts.pop(0)
                        break
                    time.sleep(len(data) / self.rate)  # this is the link's speed, not a wait for something
                target.sendall(data)
        for end in (source, target):
            with suppress(OSError):
                end.shutdown(socket.SHUT_RDWR)


@pytest.mark.parametrize(
    ("count", "rate", "timeout_s"),
    [(24, 300_000, 6.0), (2, 100_000, 1.0)],
    ids=["the update outlasts all timeouts", "even one record does"],
)
def test_a_slow_upload_arrives(count: int, rate: int, timeout_s: float, tmp_path: Path) -> None:
    link = SlowLink()
    advertised = f"PLAINTEXT://127.0.0.1:{link.port},CONTROLLER://{{host}}:{{controller_port}}"
    try:
        kafka = start_kafka(tmp_path, more={"advertised.listeners": advertised})
    except UsageError as error:
        pytest.skip(str(error))
    threading.Thread(target=link.serve, args=(int(kafka.address.rpartition(":")[2]),), daemon=True).start()
    try:
        keep_trying(lambda: ensure_topic(KafkaSettings(kafka.address), "updates", 1, None))
        settings = KafkaSettings(kafka.address, request_timeout_s=timeout_s, delivery_timeout_s=1.5 * timeout_s)
        topic = keep_trying(lambda: KafkaTopic(settings, "updates"))
        records = [bytes([number]) * RECORD_BYTES for number in range(1, count + 1)]
        total_bytes = count * RECORD_BYTES
        link.rate, link.cuts = rate, [total_bytes // 3, 2 * total_bytes // 3]
        with closing(link.listener):
            upload_all(topic, Upload(b"trainer", records))
            assert not link.cuts
            if count > 2:
                assert link.sent_bytes < 1.8 * total_bytes, "it did not begin again"
            arrived: list[bytes] = []
            while records[-1] not in arrived:
                entries = read_entries(topic, 1)
                assert entries
                arrived += [entry.value for entry in entries]
            assert list(dict.fromkeys(arrived)) == records
            topic.close(1)
    finally:
        kafka.stop(0)


def upload_all(topic: KafkaTopic, upload: Upload) -> None:
    """Send an upload again until it is done, as the trainer does."""
    scheduler, told = HandScheduler(), list[bool]()
    sender = UpdateSender(topic, scheduler)
    sender.start()

    def done(is_sent: bool) -> None:
        told.append(is_sent)
        if not is_sent:
            sender.send(upload, done)

    sender.send(upload, done)
    until_s = time.monotonic() + 120
    while not scheduler.run_until(lambda: True in told):
        assert time.monotonic() < until_s, told
    sender.stop(1)
