"""What commands ask of a site. They hold no key, so the site checks each request, and signs what follows from it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from flobc.errors import DataError, RemoteProtocolError
from flobc.ports.sites import Queue
from flobc.protocol.encoding import Digest, decode, encode
from flobc.studies.federation import FederationVersion
from flobc.studies.records import Proposal


@dataclass(frozen=True)
class Cancel:
    """Take back a proposal of this site before the study starts."""

    study: Digest
    reason: str


@dataclass(frozen=True)
class Approve:
    """Consent to the study with this digest."""

    study: Digest


@dataclass(frozen=True)
class Decline:
    """Decline a study, or leave it."""

    study: Digest
    reason: str


@dataclass(frozen=True)
class RestoreAccount:
    """Charge all consents that the site has forgotten, so that it can consent again."""

    site: str


Request = Proposal | Cancel | Approve | Decline | RestoreAccount | FederationVersion
"""A ``FederationVersion`` asks the site to approve it as the next one."""

_KINDS: dict[Queue, tuple[type[Any], ...]] = {
    "proposals": (Proposal, Cancel),
    "decisions": (Approve, Decline, RestoreAccount, FederationVersion),
}


def get_queue(request: Request) -> Queue:
    """Return the only queue from which a site takes this request."""
    return next(queue for queue, kinds in _KINDS.items() if isinstance(request, kinds))


def encode_request(request: Request) -> bytes:
    """Return a request as the name of its kind, a line break, and its canonical encoding."""
    return f"{type(request).__name__}\n".encode() + encode(request)


def decode_request(queue: Queue, data: bytes) -> Request:
    """Return a request from a queue. **Raises** DataError if it is malformed, or belongs into the other queue."""
    name, _, body = data.partition(b"\n")
    kind = next((kind for kind in _KINDS[queue] if kind.__name__.encode() == name), None)
    if kind is None:
        raise DataError(f"the queue {queue} takes no such request")
    try:
        request: Request = decode(kind, body)
    except RemoteProtocolError as error:
        raise DataError(f"the request is malformed ({error})") from error
    return request
