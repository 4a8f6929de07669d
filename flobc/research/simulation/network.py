"""Compute when messages arrive, from latency, bandwidth, loss, reordering and partitions.

Nodes never send to each other directly: every message passes through the servers (Kafka, ledgers). ``send`` is for
messages from a node to the servers, ``receive`` for messages from the servers to a node.

Like Kafka's clients, nodes resend lost messages and keep the order of records with the same key. So no message is lost
for good, and a delayed message also delays later ones with its key.
"""

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from flobc.protocol.parameter_fields import PPM
from flobc.research.simulation.distributions import draw, draw_share, is_drawn
from flobc.research.simulation.scenario import LinkScenario, NetworkScenario

Span = tuple[int, int]
_MAX_TRIES = 1_000


@dataclass(frozen=True)
class Node:
    """A node: its role and its number. The role selects the link in the scenario."""

    role: str
    index: int

    def __str__(self) -> str:
        return f"{self.role} {self.index}"


@dataclass
class _Channel:
    """One direction of a link.

    ``busy_until_ms``: when the link is free again. ``last_ms``: last arrival for each key.
    """

    latency_ms: int
    bytes_per_s: int
    busy_until_ms: int = 0
    last_ms: dict[object, int] = field(default_factory=dict)


class Network:
    """The links between all nodes and the servers.

    Args:
        scenario: Latency, bandwidth, and the rates of faults.
        seed: With a message's labels, it determines all that happens to the message.
        cuts: For each node, the time spans in which it cannot reach the servers, the earliest first.
    """

    def __init__(self, scenario: NetworkScenario, seed: int, cuts: Mapping[Node, tuple[Span, ...]]) -> None:
        self._scenario = scenario
        self._seed = seed
        self._cuts = cuts
        self._channels: dict[tuple[Node, str], _Channel] = {}
        self.bytes: defaultdict[str, int] = defaultdict(int)
        """Bytes sent and received by role, without retransmissions."""

    def send(self, node: Node, now_ms: int, size_bytes: int, key: object, *labels: object) -> int:
        """Return when a message that a node sends reaches the servers, in milliseconds.

        Args:
            node: The sender.
            now_ms: When it sends the message.
            size_bytes: The message's size, for which it occupies the link.
            key: Messages with the same key arrive in the order in which they were sent.
            *labels: Identify the message in the random draws.
        """
        return self._transmit(node, "up", now_ms, size_bytes, key, labels)

    def receive(self, node: Node, now_ms: int, size_bytes: int, key: object, *labels: object) -> int:
        """Return when a message that the servers send reaches ``node``. The arguments are those of ``send``."""
        return self._transmit(node, "down", now_ms, size_bytes, key, labels)

    def is_doubled(self, *labels: object) -> bool:
        """Return whether this message is duplicated, so that its topic contains it twice."""
        return is_drawn(self._scenario.duplication, self._seed, "doubled", *labels)

    def forget(self, node: Node) -> None:
        """Close the connection of ``node``, so that messages on its link no longer delay later messages."""
        for direction in ("up", "down"):
            self._channels.pop((node, direction), None)

    def _transmit(
        self, node: Node, direction: str, now_ms: int, size_bytes: int, key: object, labels: tuple[object, ...]
    ) -> int:
        """Occupy a node's link with a message, and return the time at which the message arrives.

        The message waits until the link is free and the node is not cut off. It then takes size / bandwidth plus a
        random delay, and never overtakes an earlier message with the same ``key``.
        """
        channel = self._get_channel(node, direction)
        self.bytes[f"{node.role} {direction}"] += size_bytes

        start_ms = self._skip_partitions(node, max(now_ms, channel.busy_until_ms))
        channel.busy_until_ms = start_ms + size_bytes * 1_000 // channel.bytes_per_s

        due_ms = channel.busy_until_ms + self._draw_delay(node, direction, channel.latency_ms, labels)
        due_ms = max(self._skip_partitions(node, due_ms), channel.last_ms.get(key, 0))
        channel.last_ms[key] = due_ms
        return due_ms

    def _draw_delay(self, node: Node, direction: str, latency_ms: int, labels: tuple[object, ...]) -> int:
        """Return a message's delay in milliseconds: the latency with jitter, plus time for reordering and resending."""
        scenario = self._scenario
        seed = self._seed
        message_labels = (node.role, node.index, direction, *labels)

        delay_ms = latency_ms
        jitter_ppm = self._get_link(node).jitter
        if jitter_ppm:
            delay_ms += round(latency_ms * jitter_ppm * (2 * draw_share(seed, "jitter", *message_labels) - 1) / PPM)

        if is_drawn(scenario.reordering, seed, "held back", *message_labels):
            delay_ms += round(scenario.held_back * draw_share(seed, "how long", *message_labels))

        for attempt in range(_MAX_TRIES):
            if not is_drawn(scenario.loss, seed, "lost", attempt, *message_labels):
                break
            delay_ms += scenario.retry
        return delay_ms

    def _skip_partitions(self, node: Node, time_ms: int) -> int:
        """Return ``time_ms``, or the end of the partition if the node is cut off at that time."""
        for start_ms, end_ms in self._cuts.get(node, ()):
            if start_ms <= time_ms < end_ms:
                time_ms = end_ms
        return time_ms

    def _get_channel(self, node: Node, direction: str) -> _Channel:
        """Return one direction of a node's link. Its latency and bandwidth are drawn when it is first used."""
        if (node, direction) not in self._channels:
            link = self._get_link(node)
            bandwidth = link.up if direction == "up" else link.down
            latency_ms = draw(link.latency, self._seed, "latency", node.role, node.index)
            bytes_per_s = draw(bandwidth, self._seed, "bandwidth", node.role, node.index, direction)
            self._channels[node, direction] = _Channel(max(0, latency_ms), max(1, bytes_per_s))
        return self._channels[node, direction]

    def _get_link(self, node: Node) -> LinkScenario:
        return self._scenario.trainers if node.role == "trainer" else self._scenario.validators
