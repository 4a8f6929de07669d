"""Which members are online, from their signed heartbeats (STUDY-24).

Each heartbeat has a random nonce, and repeats the nonces that its site has heard. A heartbeat that repeats one of this
site's nonces was signed after this site drew it. So a replay proves nothing new, and no two clocks are compared.
"""

import secrets
from collections import Counter
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Literal, NamedTuple

from flobc.errors import DataError, RemoteProtocolError
from flobc.protocol.encoding import decode, encode
from flobc.protocol.identity import Identity
from flobc.protocol.versions import PROTOCOL_VERSION
from flobc.studies.rules.reports import is_release
from flobc.study_proof.federation import MAX_MEMBERS, FederationFile
from flobc.study_proof.records import BoardRecord, Heartbeat, decode_body, sign_record, verify_record
from flobc.version import __version__

HEARTBEAT_S = 10
"""A repeated nonce is up to two such intervals old, which leaves most of ``OFFLINE_S`` for delays."""
OFFLINE_S = 60
"""A site that is restarted, or waits for another Kafka leader, is back within this time."""
_OWN_HEARTBEAT_TIMEOUT_S = 3 * HEARTBEAT_S
"""If this site has not heard its own heartbeat for this long, the silence of others proves nothing."""
_NONCE_BYTES = 32
MAX_HEARTBEAT_BYTES = 2 * MAX_MEMBERS * _NONCE_BYTES + 1_000
"""A heartbeat repeats two nonces of each member. A longer record is dropped unread."""
_FLOOD_PER_MEMBER = 2 * OFFLINE_S // HEARTBEAT_S
"""In each interval, a site sends at most one heartbeat for each member. Twice as many in ``OFFLINE_S`` are a flood."""
_FLOOD_SHOWN_S = 600
"""Long enough for an operator to follow an alert."""


@dataclass(frozen=True)
class MemberPresence:
    """A member's ``state``, and its release and ``protocol`` version if known. It is offline at least ``since_s``.

    ``is_flooding`` says that far too many of its heartbeats have arrived lately. Anyone may have repeated them.
    """

    state: Literal["online", "offline", "unknown"] = "unknown"
    software: str = ""
    since_s: int | None = None
    protocol: int | None = None
    is_flooding: bool = False

    def __str__(self) -> str:
        if self.since_s is None:
            return self.state
        return f"offline since at least {datetime.fromtimestamp(self.since_s, UTC):%Y-%m-%d %H:%M} UTC"

    def describe_release(self) -> str:
        """Return the member's release and protocol version, or an empty text."""
        return self.software and f"FLoBC {self.software}, protocol version {self.protocol}"


class _ProofOfLife(NamedTuple):
    """A member ran at ``at_s`` or later, because it has repeated a nonce that this site drew then."""

    at_s: int = 0
    software: str = ""
    protocol: int | None = None


class Presence:
    """One site's heartbeats, and what it has heard. Times are this site's, in seconds since 1970. Not thread-safe."""

    def __init__(self, identity: Identity) -> None:
        self._identity = identity
        self._nonces: dict[bytes, int] = {}  # this site's own, with the times at which it drew them
        self._listening_since_s = 0
        self._heard_self_s: int | None = None

        # By member: the heartbeat that arrived last, and the one that states the latest time.
        self._last_arrived: dict[bytes, Heartbeat] = {}
        self._newest_by_time: dict[bytes, Heartbeat] = {}
        self._proofs_of_life: dict[bytes, _ProofOfLife] = {}

        self._answered_members: set[bytes] = set()
        self._owes_answer = False

        # By member: how many heartbeats have arrived since ``_counting_since_s``, and when that was last a flood.
        self._num_arrived: Counter[bytes] = Counter()
        self._counting_since_s = 0
        self._flooded_s: dict[bytes, int] = {}

    def build_heartbeat(self, federation: FederationFile, now_s: int, *, is_retry: bool = False) -> bytes | None:
        """Return the encoded heartbeat that is due now, or None.

        A heartbeat with a new nonce is due every ``HEARTBEAT_S`` seconds. In between, one is due if a member has just
        started, or if ``is_retry`` says that the previous one was lost.
        """
        self._nonces = {nonce: at_s for nonce, at_s in self._nonces.items() if _is_within(at_s, now_s, OFFLINE_S)}
        if not any(_is_within(at_s, now_s, HEARTBEAT_S) for at_s in self._nonces.values()):
            self._nonces[secrets.token_bytes(_NONCE_BYTES)] = now_s
            self._answered_members.clear()
        elif not (self._owes_answer or is_retry):
            return None
        self._owes_answer = False

        # Repeat two nonces of each member. That of its heartbeat with the latest time cannot be displaced by a
        # replay. That of its last heartbeat to arrive is needed if the member's clock has been set back.
        heard_nonces = {received.nonce for received in (*self._newest_by_time.values(), *self._last_arrived.values())}
        heartbeat = Heartbeat(next(reversed(self._nonces)), now_s, __version__, tuple(sorted(heard_nonces)))
        return encode(sign_record(self._identity, federation.id, heartbeat))

    def on_record(self, federation: FederationFile, data: bytes, now_s: int) -> None:
        """Take any bytes from the topic. Only a member's valid heartbeat has an effect."""
        if len(data) > MAX_HEARTBEAT_BYTES:
            return
        try:
            record = decode(BoardRecord, data)
            if not (federation.newest.find_card(record.site) and verify_record(record, federation.id)):
                return
            self._count_arrival(record.site, len(federation.newest.cards), now_s)
            heartbeat = decode_body(Heartbeat, record)
        except RemoteProtocolError, DataError:
            return

        if record.site != self._identity.public_key:
            if is_release(heartbeat.software):
                self._on_heartbeat(record.site, heartbeat, now_s)
        elif (drawn_s := self._nonces.get(heartbeat.nonce)) is not None:
            # This site's own heartbeat has come back, which proves that it can both write and read the topic.
            if not self._is_listening(now_s):
                self._listening_since_s = now_s
                self._heard_self_s = drawn_s
            self._heard_self_s = max(drawn_s, self._heard_self_s or 0)

    def describe_members(self, federation: FederationFile, now_s: int) -> dict[str, MemberPresence]:
        """Return the presence of each member by name."""
        flooding_keys = {key for key, at_s in self._flooded_s.items() if _is_within(at_s, now_s, _FLOOD_SHOWN_S)}
        return {
            card.name: replace(self._describe(card.key, now_s), is_flooding=card.key in flooding_keys)
            for card in federation.newest.cards
        }

    def _count_arrival(self, member_key: bytes, num_members: int, now_s: int) -> None:
        """Count a member's heartbeat, and note a flood if too many have arrived within ``OFFLINE_S``.

        The heartbeats of a flood are still used, because otherwise replays could make a member look offline.
        """
        if not _is_within(self._counting_since_s, now_s, OFFLINE_S):
            self._num_arrived.clear()
            self._counting_since_s = now_s

        self._num_arrived[member_key] += 1
        if self._num_arrived[member_key] > _FLOOD_PER_MEMBER * num_members:
            self._flooded_s[member_key] = now_s

    def _on_heartbeat(self, member_key: bytes, heartbeat: Heartbeat, now_s: int) -> None:
        """Remember another member's heartbeat. If it repeats a nonce of this site, it proves that the member runs."""
        self._last_arrived[member_key] = heartbeat
        self._newest_by_time[member_key] = max(
            heartbeat, self._newest_by_time.get(member_key, heartbeat), key=lambda received: received.time_s
        )

        own_nonce_times = [self._nonces[nonce] for nonce in heartbeat.heard if nonce in self._nonces]
        was_online = self._is_online(member_key, now_s)
        if own_nonce_times and (not was_online or max(own_nonce_times) >= self._proofs_of_life[member_key].at_s):
            self._proofs_of_life[member_key] = _ProofOfLife(
                max(own_nonce_times), heartbeat.software, heartbeat.protocol
            )

        # A member that has just started gets an extra heartbeat at once. It gets at most one in each interval, so
        # that replayed heartbeats cannot make this site flood the topic.
        if not (own_nonce_times and was_online) and member_key not in self._answered_members:
            self._answered_members.add(member_key)
            self._owes_answer = True

    def _is_online(self, key: bytes, now_s: int) -> bool:
        return key in self._proofs_of_life and _is_within(self._proofs_of_life[key].at_s, now_s, OFFLINE_S)

    def _is_listening(self, now_s: int) -> bool:
        return self._heard_self_s is not None and _is_within(self._heard_self_s, now_s, _OWN_HEARTBEAT_TIMEOUT_S)

    def _describe(self, member_key: bytes, now_s: int) -> MemberPresence:
        """Return a member's presence. It is offline only after ``OFFLINE_S`` of silence while this site listened."""
        is_listening = self._is_listening(now_s)
        if member_key == self._identity.public_key:
            return MemberPresence("online" if is_listening else "unknown", __version__, protocol=PROTOCOL_VERSION)

        proof = self._proofs_of_life.get(member_key, _ProofOfLife())
        if self._is_online(member_key, now_s):
            return MemberPresence("online", proof.software, protocol=proof.protocol)

        silent_since_s = max(proof.at_s if proof.at_s <= now_s else 0, self._listening_since_s)
        if is_listening and now_s >= silent_since_s + OFFLINE_S:
            return MemberPresence("offline", proof.software, silent_since_s, proof.protocol)
        return MemberPresence("unknown", proof.software, protocol=proof.protocol)


def _is_within(start_s: int, now_s: int, length_s: int) -> bool:
    return start_s <= now_s < start_s + length_s
