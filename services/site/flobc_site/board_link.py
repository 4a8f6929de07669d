"""Reads and writes the federation's board in Kafka, in its own thread.

So a site that cannot reach Kafka still carries out a steward's withdrawal, and says what is wrong.
"""

import os
import threading
import time
from collections import deque
from collections.abc import Callable
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.kafka import KafkaSettings, KafkaTopic, ensure_topic
from flobc.errors import FlobcError
from flobc.ports.topics import Topic
from flobc.protocol.encoding import encode
from flobc.runtime.credentials import KafkaAccess
from flobc.runtime.settings import KafkaCommand, read_settings
from flobc.studies.rules.board import Board, apply_record, build_board
from flobc.study_proof.federation import FederationFile, split_kafka
from flobc.study_proof.records import BoardRecord

_READ_S = 0.1
"""The longest time for which a record waits until it is sent."""
_RETRY_S = 2.0
_RESEND_S = 30.0
"""A record that the board still lacks after this time is sent again. Kafka's client has given up on it by then."""


def get_board_name(federation_id: bytes) -> str:
    """Return the name of a federation's topic, without the prefix."""
    return f"flobc.{federation_id.hex()[:16]}.board"


def find_kafka_access(federation: FederationFile, name: str, root: Path) -> KafkaAccess:
    """Return how a site reaches Kafka. A variable ``FLOBC_KAFKA...`` replaces what the federation says.

    Args:
        federation: Its newest version has Kafka's address, and perhaps its CA.
        name: The site's name, which is also its default user in Kafka.
        root: The site's directory. The CA is written to a file there.

    Raises:
        UsageError: If the password is missing.
    """
    version = federation.newest
    security, address = split_kafka(version.kafka)

    defaults: dict[str, object] = {"kafka": address, "kafka_security": security}
    if security.startswith("sasl") and not os.environ.get("FLOBC_KAFKA_TOKEN_FILE"):
        defaults["kafka_user"] = name
    if version.kafka_ca:
        ca_path = root / "kafka-ca.pem"
        write_atomically(ca_path, [version.kafka_ca.encode()])
        defaults["kafka_ca"] = ca_path

    defaults_not_overridden = {
        key: value for key, value in defaults.items() if f"FLOBC_{key.upper()}" not in os.environ
    }
    return read_settings(KafkaCommand, **defaults_not_overridden)


def open_board(settings: KafkaSettings, federation_id: bytes) -> Topic:
    """Return the board's topic, and create it if it does not exist.

    Raises:
        TransientError: If Kafka cannot be reached.
        UsageError: If Kafka refuses the site.
    """
    name = get_board_name(federation_id)
    ensure_topic(settings, name, 1, None)  # one partition, whose records never expire
    return KafkaTopic(settings, name)


class BoardLink:
    """Follows the board. Any thread may read the attributes and call ``publish``.

    Attributes:
        board: The state after the newest record. It is None until all records from before the start are read.
        position: The offset of the first record that ``board`` lacks.
        problem: Why the board cannot be read or written at present, or None.
        news: Set whenever the board accepts a record. Ignored ones do not set it, so a flood wakes nobody.
    """

    def __init__(self, open_topic: Callable[[], Topic], federation: FederationFile) -> None:
        self.board: Board | None = None
        self.position = 0
        self.problem: str | None = None
        self.news = threading.Event()

        self._open_topic = open_topic
        self._federation = federation
        self._outbox: deque[BoardRecord] = deque()
        self._sent_s: dict[bytes, float] = {}
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="flobc-board", daemon=True)

    def start(self) -> None:
        """Start to follow the board."""
        self._thread.start()

    def stop(self) -> None:
        """Stop following it."""
        self._stopping.set()
        self._thread.join(_RETRY_S)

    @property
    def is_alive(self) -> bool:
        """Whether the thread runs. Only a bug ends it before ``stop``."""
        return self._thread.is_alive()

    @property
    def is_idle(self) -> bool:
        """Whether all published records have been handed to Kafka's client."""
        return not self._outbox

    def publish(self, record: BoardRecord) -> None:
        """Send a record, unless it was just sent. The caller repeats this until the board has the record."""
        now_s = time.monotonic()
        self._sent_s = {digest: at_s for digest, at_s in self._sent_s.items() if now_s < at_s + _RESEND_S}
        if self.problem is None and record.digest not in self._sent_s:
            self._sent_s[record.digest] = now_s
            self._outbox.append(record)

    def _run(self) -> None:
        """Follow the topic until ``stop``. After an error, record it as the ``problem``, wait, and reopen the topic."""
        while not self._stopping.is_set():
            try:
                topic = self._open_topic()
                try:
                    self._follow(topic)
                finally:
                    topic.close(_RETRY_S)
            except FlobcError as error:
                self.problem = str(error)
                self._sent_s = {}
                self._stopping.wait(_RETRY_S)

    def _follow(self, topic: Topic) -> None:
        """Apply the topic's records to the board and send the outbox, until ``stop`` or an error.

        Reading begins at the first record, because the topic may have been replaced since the last error.
        """
        board = build_board(self._federation)
        position = topic.starts()[0]  # the topic has only one partition
        initial_end = topic.ends()[0]
        pending_sends = []

        while not self._stopping.is_set():
            # Show the board only once all records that existed at the start have been applied.
            if position >= initial_end:
                self.problem = None
                has_news = self.board is None or board.seen is not self.board.seen
                self.board = board
                if has_news:
                    self.news.set()
                self.position = position

            # A record leaves the outbox only after Kafka's client has it, which is what ``is_idle`` promises.
            while self._outbox:
                record = self._outbox[0]
                pending_sends.append(topic.append(record.site, encode(record)))
                self._outbox.popleft()
            for future in [future for future in pending_sends if future.done()]:
                pending_sends.remove(future)
                future.result()  # raises if Kafka did not take the record

            for entry in topic.read(_READ_S):
                board = apply_record(board, entry.value)
                position = entry.offset + 1
