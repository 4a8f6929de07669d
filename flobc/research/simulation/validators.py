"""A simulated validator: the same code as in the service, but with a simulated network instead of Kafka."""

import heapq
import itertools
from dataclasses import dataclass

from flobc.node.chain_followers import LiveFollower
from flobc.node.validator import ValidatorNode
from flobc.node.validator_jobs import LocalScorer
from flobc.ports.scheduler import Scheduler
from flobc.ports.topics import Entry
from flobc.protocol.messages import Announcement, UpdateHeader
from flobc.research.simulation.clock_skew import NodeClock


class BatchScorer(LocalScorer):
    """Scores updates in batches, one batch at a time. Updates that arrive in the meantime form the next batch."""

    max_jobs = 1
    batch_size = 64


@dataclass
class VirtualValidator:
    """One validator from its start to its stop. After a crash, a new object with the same key replaces it.

    The validator polls for new messages every ``poll_ms`` on the clock ``simulation``.
    """

    node: ValidatorNode
    follower: LiveFollower
    clock: NodeClock
    simulation: Scheduler
    poll_ms: int

    def __post_init__(self) -> None:
        self._inbox: list[tuple[int, int, UpdateHeader | Announcement | Entry]] = []
        self._order = itertools.count()
        self._planned_polls_ms: set[int] = set()
        self.simulation.call_later(0, self._poll)

    @property
    def height(self) -> int:
        """The height of the newest block that this validator knows."""
        return self.follower.state.height

    @property
    def offset(self) -> int:
        """The offset up to which this validator has read the log."""
        return self.follower.offset

    def take_record(self, at_ms: int, offset: int, record: bytes) -> None:
        """Deliver a record of the log at ``at_ms``; records arrive in order."""
        self._deliver(at_ms, Entry(0, offset, record))

    def take_payload(self, at_ms: int, header: UpdateHeader) -> None:
        """Deliver an update's whole payload at ``at_ms``."""
        self._deliver(at_ms, header)

    def take_announcement(self, at_ms: int, record: Announcement) -> None:
        """Deliver a trainer's announcement at ``at_ms``."""
        self._deliver(at_ms, record)

    def stop(self) -> None:
        """Stop this validator at once. The results of its running jobs are dropped."""
        self.clock.stop()
        self._inbox.clear()

    def _deliver(self, at_ms: int, item: UpdateHeader | Announcement | Entry) -> None:
        """Put an item into the inbox, and schedule the first poll after its arrival."""
        heapq.heappush(self._inbox, (at_ms, next(self._order), item))

        tick_ms = -(-at_ms // self.poll_ms) * self.poll_ms  # rounded up to a multiple of ``poll_ms``
        if tick_ms not in self._planned_polls_ms:
            self._planned_polls_ms.add(tick_ms)
            self.simulation.call_later(tick_ms - self.simulation.now_ms, self._poll)

    def _poll(self) -> None:
        """Pass all messages that have arrived to the node, in their order, and let the node act on them."""
        now_ms = self.simulation.now_ms
        self._planned_polls_ms.discard(now_ms)
        offset_before = self.follower.offset

        # Payloads that arrive one after the other are passed on together.
        headers: list[UpdateHeader] = []
        while self._inbox and self._inbox[0][0] <= now_ms:
            _, _, message = heapq.heappop(self._inbox)
            if isinstance(message, UpdateHeader):
                headers.append(message)
                continue
            self._take_payloads(headers)
            if isinstance(message, Announcement):
                self.node.on_announcement(message)
            else:
                self.follower.take([message])
        self._take_payloads(headers)

        # If the scorer is busy, new payloads alone need no step: they form the scorer's next batch.
        is_waiting = self.follower.offset == offset_before and self.clock.jobs["score"] > 0
        if self.clock.is_running and not is_waiting:
            self.node.step()

    def _take_payloads(self, headers: list[UpdateHeader]) -> None:
        if headers:
            self.node.on_payloads(headers)
            headers.clear()
