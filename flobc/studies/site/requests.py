"""What commands ask of a site. They hold no key, so the site checks each request, and signs what follows from it."""

from dataclasses import dataclass
from typing import Any

from flobc.errors import MAX_QUOTED, DataError, RemoteProtocolError
from flobc.ports.sites import Queue
from flobc.protocol.encoding import Digest, decode, encode
from flobc.protocol.versions import describe_protocol, is_current_protocol
from flobc.study_proof.federation import FederationVersion
from flobc.study_proof.records import Proposal, Stop, find_protocol


@dataclass(frozen=True)
class StartNow:
    """Start a study of this site with the consents that it has, except those of the sites ``left_out``.

    The ``accepted`` sites take part although the first model does not serve them (STUDY-35).
    """

    study: Digest
    accepted: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()


@dataclass(frozen=True)
class CheckAgain:
    """Try a study on the site's data again."""

    study: Digest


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


Request = Proposal | StartNow | Stop | CheckAgain | Approve | Decline | RestoreAccount | FederationVersion
"""A ``FederationVersion`` asks the site to approve it as the next one."""

_REQUEST_TYPES_BY_QUEUE: dict[Queue, tuple[type[Any], ...]] = {
    "proposals": (Proposal, StartNow, Stop),
    "decisions": (CheckAgain, Approve, Decline, RestoreAccount, FederationVersion),
}
_VERBS = {
    Proposal: "propose",
    StartNow: "start",
    Stop: "stop",
    CheckAgain: "check",
    Approve: "approve",
    Decline: "decline",
    RestoreAccount: "restore the account",
    FederationVersion: "approve other members",
}


def get_queue(request: Request) -> Queue:
    """Return the only queue from which a site takes this request."""
    return next(queue for queue, kinds in _REQUEST_TYPES_BY_QUEUE.items() if isinstance(request, kinds))


def encode_request(request: Request, user: str = "") -> bytes:
    """Return a request as a line with its kind and its ``user``, and its canonical encoding."""
    line = " ".join([type(request).__name__, *user.split()])
    return line.encode() + b"\n" + encode(request)


def describe_author(data: bytes, owner: str | None) -> str:
    """Return who has left a request. The system vouches for its ``owner``, but not for the user that it names.

    >>> describe_author(b"Approve steward", "site")
    'site, who claims to be steward'
    """
    line, _, _ = data.partition(b"\n")
    _, _, user = line.partition(b" ")
    claimed_user = user[:MAX_QUOTED].decode(errors="replace")

    verified_user = owner or "a user of the queue"
    if claimed_user in ("", owner) or not claimed_user.isprintable():
        return verified_user
    return f"{verified_user}, who claims to be {claimed_user}"


def describe_request(request: Request) -> str:
    """Return what a request asks for, in a few words."""
    verb = _VERBS[type(request)]
    if isinstance(request, StartNow):
        decisions = {"accepting": request.accepted, "without": request.left_out}
        return "; ".join([verb, *(f"{word} {', '.join(sites)}" for word, sites in decisions.items() if sites)])
    return f"{verb}: {request.reason}" if isinstance(request, Stop | Decline) else verb


def decode_request(queue: Queue, data: bytes) -> Request:
    """Return a request from a queue.

    Raises:
        DataError: If it is malformed, belongs in the other queue, or proposes a study of another protocol version.
    """
    line, _, body = data.partition(b"\n")
    name = line.partition(b" ")[0]
    kind = next((kind for kind in _REQUEST_TYPES_BY_QUEUE[queue] if kind.__name__.encode() == name), None)
    if kind is None:
        raise DataError(f"the queue {queue} takes no such request")

    version = find_protocol(body) if kind is Proposal else None
    if version is not None and not is_current_protocol(version):
        raise DataError(f"the proposal has {describe_protocol(version)}; propose it with the site's release")

    try:
        request: Request = decode(kind, body)
    except RemoteProtocolError as error:
        raise DataError(f"the request is malformed ({error})") from error
    return request
