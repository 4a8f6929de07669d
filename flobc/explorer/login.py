"""The login of web pages: one password, which a link carries, as in Jupyter.

A request with ``?token=PASSWORD`` gets a cookie for the following ones. Programs, and viewers without the link, give
the password by HTTP's basic authentication, with any user name.
"""

import base64
import hashlib
import hmac
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any
from urllib.parse import parse_qs, urlencode

Site = Callable[..., Awaitable[None]]
"""An ASGI application."""

_PROBES = ("/healthz", "/readyz")
"""Kubernetes asks these without a password. They say nothing of the chain's contents."""
_REFUSAL = b"These pages need a password. Open the whole link that FLoBC has printed, or see: flobc docs security\n"
_CHALLENGE = [(b"www-authenticate", b'Basic realm="FLoBC"'), (b"content-type", b"text/plain; charset=utf-8")]


def build_link(url: str, password: str) -> str:
    """Return the link that opens the first page at ``url`` and logs its viewer in."""
    return f"{url}/?{urlencode({'token': password})}"


def require_login(site: Site, password: str) -> Site:
    """Return an application that passes on only the requests that have the password, and answers others with 401."""
    secret = password.encode()
    session = hashlib.sha256(b"flobc session " + secret).hexdigest().encode()

    async def answer(scope: Any, receive: Any, send: Any) -> None:
        if scope["type"] != "http" or scope["path"] in _PROBES:
            await site(scope, receive, send)
            return

        headers = dict(scope["headers"])
        # Browsers share cookies among the ports of a host, so the explorers of one machine need different names.
        port = headers.get(b"host", b"").rpartition(b":")[2]
        cookie = b"flobc-%s=%s" % (port if port.isdigit() else b"", session)

        async def send_with_cookie(message: Any) -> None:
            if message["type"] == "http.response.start":
                flags = b"; Path=/; HttpOnly; SameSite=Lax" + (b"; Secure" if scope["scheme"] == "https" else b"")
                message = {**message, "headers": [*message.get("headers", ()), (b"set-cookie", cookie + flags)]}
            await send(message)

        if any(hmac.compare_digest(each.strip(), cookie) for each in headers.get(b"cookie", b"").split(b";")):
            await site(scope, receive, send)
        elif any(hmac.compare_digest(each, secret) for each in _list_passwords(scope["query_string"], headers)):
            await site(scope, receive, send_with_cookie)
        else:
            await send({"type": "http.response.start", "status": 401, "headers": _CHALLENGE})
            await send({"type": "http.response.body", "body": _REFUSAL})

    return answer


def _list_passwords(query: bytes, headers: dict[bytes, bytes]) -> list[bytes]:
    """Return the passwords that a request offers."""
    passwords = [token.encode() for token in parse_qs(query.decode("latin-1")).get("token", ())]
    scheme, _, credentials = headers.get(b"authorization", b"").partition(b" ")
    if scheme.lower() == b"basic":
        with suppress(ValueError):  # not base64
            passwords.append(base64.b64decode(credentials).partition(b":")[2])
    return passwords
