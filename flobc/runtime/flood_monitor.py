"""Notices a flood of a topic, and says who signed it: in the log, in a metric and in a file for ``flobc doctor``.

Theory of operation: a node passes each record that was of no use to ``FloodMonitor.note``. The monitor adds up their
bytes for a minute, by topic and cause. A sum above its limit is a flood, which ends after a minute below the limit.

Records do not say which Kafka user wrote them, and any client can copy a signed record or put a member's key into a
forged one. So the messages state only what the bytes prove, and leave it to Kafka's metrics to find the user.
"""

import logging
from collections import Counter, defaultdict
from collections.abc import Callable
from typing import Literal, NamedTuple, get_args

from flobc.errors import AuthenticationError, RemoteProtocolError
from flobc.ports.scheduler import Scheduler
from flobc.ports.telemetry import Meter
from flobc.ports.topics import FRAME_BYTES
from flobc.protocol.consensus.authentication import SENDING_RULES, TopicName
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.consensus.voting import count_payload_bytes
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Join, UpdateChunk, find_kind, get_sender
from flobc.runtime.problems import ProblemFile
from flobc.text.formatting import show_count

WINDOW_MS = 60_000
DISHONEST_LIMIT_BYTES = 100_000
"""For records that honest nodes send only by mistake, such as a few from a member that was just removed."""
HONEST_LIMIT_BYTES = 1_000_000
"""For records that honest nodes send too: late ones, repeated requests, and those that several validators relay."""
MEMBER_BYTES = 512
"""Each member adds this much to ``HONEST_LIMIT_BYTES`` in each round: about a late ready and a late seal."""

QUOTA_WINDOW_S = 10
"""Kafka measures a rate over about this time. So it lets a burst of this many seconds of a quota through."""
MIN_QUOTA_BYTES_PER_S = 100_000
"""With this rate, the longest record of the log passes as a burst, and a flood takes a small part of a core."""

Cause = Literal["strangers", "forged", "signed", "unsigned"]

_DESCRIPTIONS: dict[Cause, str] = {
    "strangers": "records that no member may send there, such as those of unknown keys",
    "forged": "records in the name of {sender} with false signatures, which any client can write",
    "signed": "needless records that {sender} has signed; it sends them, or another client copies them",
    "unsigned": "needless joins, chunks or proofs, which any client can write",
}

logger = logging.getLogger(__name__)


def compute_write_quota(genesis: Genesis) -> int:
    """Return the advised ``producer_byte_rate`` for a Kafka user that runs one node of each role of a chain."""
    return max(MIN_QUOTA_BYTES_PER_S, count_payload_bytes(genesis) // QUOTA_WINDOW_S)


class _Source(NamedTuple):
    topic: TopicName
    cause: Cause


class _Flood(NamedTuple):
    """The name of the member that most of a flood's bytes name, or "" without one, and the sentence about it."""

    sender: str
    sentence: str


def _classify(record: bytes, error: RemoteProtocolError | None) -> tuple[Cause, bytes]:
    """Return why a record was of no use, and the public key of the member that it names, or no bytes."""
    kind = find_kind(record)
    if kind is Join:  # honest newcomers repeat theirs while the chain has no place for them
        return "unsigned", b""

    if isinstance(error, AuthenticationError):
        if error.claimed_sender is None:
            return "strangers", b""
        return "forged", error.claimed_sender

    is_signed_kind = kind is not None and SENDING_RULES[kind].senders is not None
    if is_signed_kind:
        return "signed", get_sender(record)
    return "unsigned", b""


class FloodMonitor:
    """Finds floods among the records that a node could not use. Its methods run on the loop.

    Args:
        meter: Receives the metric ``flobc_flood``.
        scheduler: Runs the timer that ends each minute.
        get_state: Returns the chain's newest state, which has the members and their names.
        problems: Receives the floods while they last.
    """

    def __init__(
        self, meter: Meter, scheduler: Scheduler, get_state: Callable[[], ChainState], problems: ProblemFile
    ) -> None:
        self._meter = meter
        self._scheduler = scheduler
        self._get_state = get_state
        self._problems = problems

        self._is_watching = False
        self._first_height = 0  # when this minute began
        self._bytes: Counter[_Source] = Counter()
        self._bytes_by_member: dict[_Source, Counter[bytes]] = defaultdict(Counter)
        self._floods: dict[_Source, _Flood] = {}
        self._publish()

    def start(self) -> None:
        """Begin to count. Call this once the node has caught up, because it reads old records faster than they came."""
        self._is_watching = True
        self._begin_window()

    def note(self, topic: TopicName, record: bytes, error: RemoteProtocolError | None) -> None:
        """Count a record that was of no use. ``error`` is why it was rejected, if it was."""
        if not self._is_watching:
            return

        cause, member = _classify(record, error)
        source = _Source(topic, cause)

        # A chunk counts with a small fixed size: it costs only a lookup, and a late honest update can be large.
        is_chunk = cause == "unsigned" and find_kind(record) is UpdateChunk
        size_bytes = MEMBER_BYTES if is_chunk else len(record) + FRAME_BYTES

        self._bytes[source] += size_bytes
        if member:
            self._bytes_by_member[source][member] += size_bytes

        if source not in self._floods and self._is_flooded(source):
            self._floods[source] = self._describe(source)
            logger.warning("%s", self._floods[source].sentence)
            self._publish()

    def _is_flooded(self, source: _Source) -> bool:
        """Return whether the bytes of a topic and cause exceed their limit in the current minute."""
        if source.cause in ("strangers", "forged"):
            return self._bytes[source] > DISHONEST_LIMIT_BYTES

        state = self._get_state()
        num_rounds = max(0, state.height - self._first_height) + 1
        num_members = len(state.validators) + len(state.core.trainers)
        return self._bytes[source] > HONEST_LIMIT_BYTES + num_rounds * num_members * MEMBER_BYTES

    def _describe(self, source: _Source) -> _Flood:
        """Return a flood's description, which names the member with the most bytes, if its records name members."""
        state = self._get_state()
        ranking = self._bytes_by_member[source].most_common()

        name = ""
        num_others = 0
        if ranking:
            top_member, top_bytes = ranking[0]
            name = state.get_name(top_member)
            # Other members are counted if they have at least a tenth as many bytes.
            num_others = sum(10 * size_bytes >= top_bytes for _, size_bytes in ranking[1:])

        sender = f"{name} (or {show_count(num_others, 'other member')})" if num_others else name
        records = _DESCRIPTIONS[source.cause].format(sender=sender)
        sentence = (
            f"The topic {source.topic} is flooded with {records}. Find the Kafka user (`flobc docs TopicFlooded`), and "
            f"limit it to {compute_write_quota(state.genesis):,} bytes per second."
        )
        return _Flood(name, sentence)

    def _begin_window(self) -> None:
        self._first_height = self._get_state().height
        self._bytes.clear()
        self._bytes_by_member.clear()
        self._scheduler.call_later(WINDOW_MS, self._end_window)

    def _end_window(self) -> None:
        """End the floods that stayed below their limit for this minute, and describe the others anew."""
        earlier_floods = self._floods
        self._floods = {source: self._describe(source) for source in earlier_floods if self._is_flooded(source)}
        for source, earlier in earlier_floods.items():
            if source not in self._floods:
                logger.info("a flood of the topic %s has ended", source.topic)
            elif self._floods[source].sender != earlier.sender:
                logger.warning("%s", self._floods[source].sentence)

        if self._floods != earlier_floods:
            self._publish()
        self._begin_window()

    def _publish(self) -> None:
        """Update the metric ``flobc_flood`` for each topic and cause, and the service's problems."""
        self._meter.clear("flobc_flood")
        for topic in get_args(TopicName):
            for cause in get_args(Cause):
                flood = self._floods.get(_Source(topic, cause))
                sender = "" if flood is None else flood.sender
                self._meter.set("flobc_flood", flood is not None, topic=topic, cause=cause, sender=sender)

        self._problems.report("floods", [flood.sentence for flood in self._floods.values()])
