"""Sends and reads heartbeats in its own thread, so that a site that verifies a large model stays online."""

import threading
import time
from collections.abc import Callable
from concurrent.futures import Future

from flobc.adapters.kafka import KafkaSettings, KafkaTopic, ensure_topic
from flobc.errors import FlobcError
from flobc.ports.topics import Topic
from flobc.protocol.identity import Identity
from flobc.studies.rules.presence import MemberPresence, Presence
from flobc.study_proof.federation import FederationFile

_RETENTION_S = 600
"""No site reads old heartbeats. Kafka looks for expired records every five minutes, so less would gain little."""
_READ_S = 1.0
"""A heartbeat, and the end of the thread, are at most this late."""
_RETRY_S = 2.0


def open_heartbeats(settings: KafkaSettings, federation_id: bytes) -> Topic:
    """Return the topic of heartbeats, and create it if it does not exist.

    Raises:
        TransientError: If Kafka cannot be reached.
        UsageError: If Kafka refuses the site.
    """
    name = f"flobc.{federation_id.hex()[:16]}.heartbeats"
    ensure_topic(settings, name, 1, _RETENTION_S)  # one partition
    return KafkaTopic(settings, name, is_lossy=True)


class PresenceLink:
    """Connects a site's ``Presence`` with the topic.

    Attributes:
        problem: Why the topic cannot be read or written at present, or None.
    """

    def __init__(
        self,
        open_topic: Callable[[], Topic],
        identity: Identity,
        federation: FederationFile,
        clock: Callable[[], float] = time.time,
    ) -> None:
        self.problem: str | None = None
        self._open_topic = open_topic
        self._key = identity.public_key
        self._federation = federation
        self._clock = clock
        self._presence = Presence(identity)

        self._topic: Topic | None = None
        self._pending_sends: list[Future[None]] = []
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="flobc-heartbeats", daemon=True)

    def start(self) -> None:
        """Call ``exchange`` in a thread, until ``stop``."""
        self._thread.start()

    def stop(self) -> None:
        """End the thread."""
        self._stopping.set()
        self._thread.join(_RETRY_S)

    @property
    def is_alive(self) -> bool:
        """Whether the thread runs. Only a bug ends it before ``stop``."""
        return self._thread.is_alive()

    def set_federation(self, federation: FederationFile) -> None:
        """Accept the heartbeats of these members from now on. Any thread may call this."""
        self._federation = federation

    def describe_members(self) -> dict[str, MemberPresence]:
        """Return the presence of each member by name. Any thread may call this."""
        with self._lock:
            return self._presence.describe_members(self._federation, int(self._clock()))

    def exchange(self, timeout_s: float) -> None:
        """Send the heartbeat that is due, and read those that arrive. An error becomes the ``problem``."""
        try:
            if self._topic is None:
                self._topic = self._open_topic()
                self._topic.seek(self._topic.ends())

            self._send(self._topic)
            for entry in self._topic.read(timeout_s):
                with self._lock:
                    self._presence.on_record(self._federation, entry.value, int(self._clock()))
        except FlobcError as error:
            self.problem = str(error)
            self._close()

    def _send(self, topic: Topic) -> None:
        """Send a heartbeat if one is due. A finished send raises its error, or else clears the ``problem``."""
        with self._lock:
            record = self._presence.build_heartbeat(self._federation, int(self._clock()), is_retry=self._must_retry())
        if record is not None:
            self._pending_sends.append(topic.append(self._key, record))

        while self._pending_sends and self._pending_sends[0].done():
            self._pending_sends.pop(0).result()
            self.problem = None

    def _must_retry(self) -> bool:
        return self.problem is not None and not self._pending_sends

    def _close(self) -> None:
        if self._topic is not None:
            self._topic.close(0)
        self._topic = None
        self._pending_sends = []

    def _run(self) -> None:
        while not self._stopping.is_set():
            self.exchange(_READ_S)
            if self._topic is None:
                self._stopping.wait(_RETRY_S)
        self._close()
