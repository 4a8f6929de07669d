"""Access tokens for SASL OAUTHBEARER: from an OAuth server (client credentials grant), or from a file.

Kafka's client asks for a token at each login. A broker that limits sessions makes it log in again shortly before the
token expires. A fetched token is replaced after half of its lifetime, so such a login always gets a newer one.
"""

from __future__ import annotations

import base64
import functools
import http.client
import json
import logging
import re
import ssl
import threading
import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import quote_plus, urlencode, urlsplit

from kafka.errors import KafkaConnectionError, SaslAuthenticationFailedError  # type: ignore[import-untyped]
from kafka.net.sasl.oauth import AbstractTokenProvider  # type: ignore[import-untyped]

from flobc.errors import FlobcError, TransientError, UsageError
from flobc.ports.http_proxy import HttpProxy
from flobc.ports.tls_diagnosis import connect_directly

_RETRY_DELAY_S = 1.0
_UNKNOWN_LIFETIME_S = 60.0
"""Assumed if the server states no lifetime. Servers rarely issue tokens for less."""
_MAX_ANSWER_BYTES = 1 << 20
_TOKEN = re.compile(r"[A-Za-z0-9._~+/-]+=*")
"""The form of a bearer token (RFC 6750, section 2.1)."""
_ERROR_CODE = re.compile(r"[a-z_]{1,40}")
"""Of a refusal, messages quote only the code. Its free text could repeat the secret."""
_TRY_AGAIN = (http.client.REQUEST_TIMEOUT, http.client.TOO_MANY_REQUESTS)

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class TokenEndpoint:
    """An OAuth server's token endpoint, and this client's credentials. TLS trusts ``ca_file`` and the system's CAs."""

    url: str
    client_id: str
    client_secret: str = field(repr=False)
    scope: str | None = None
    ca_file: Path | None = None
    proxy: HttpProxy | None = None

    @property
    def address(self) -> str:
        """The server's ``host:port``. **Raises** ValueError if the URL has an invalid port."""
        parts = urlsplit(self.url)
        host = parts.hostname or ""
        return f"{f'[{host}]' if ':' in host else host}:{parts.port or (443 if self.has_tls else 80)}"

    @property
    def has_tls(self) -> bool:
        """Whether the URL uses HTTPS."""
        return urlsplit(self.url).scheme == "https"

    def build_context(self) -> ssl.SSLContext:
        """Return the TLS context for the server. **Raises** UsageError if the CA's file is invalid."""
        context = ssl.create_default_context()
        try:
            if self.ca_file is not None:
                context.load_verify_locations(self.ca_file)
        except OSError as error:
            raise UsageError(
                f"The CA {self.ca_file} cannot be used ({error.strerror or error}); give a readable PEM file."
            ) from error
        return context


class TokenProvider(AbstractTokenProvider):  # type: ignore[misc]
    """Gives Kafka's client a token for each login. Thread-safe."""

    def __init__(
        self,
        source: TokenEndpoint | Path,
        extensions: tuple[tuple[str, str], ...] = (),
        clock: Callable[[], float] = time.time,  # a token also ages while the machine sleeps
    ) -> None:
        self._source = source
        self._extensions = extensions
        self._clock = clock
        self._lock = threading.Lock()
        self._token = ""
        self._renew_s = self._expiry_s = 0.0

    def get_token(self) -> str:
        """Return a token. **Raises** TransientError if the endpoint is down, UsageError if it refuses this client."""
        if isinstance(self._source, Path):
            return read_token(self._source)
        with self._lock:
            if self._clock() >= self._renew_s:
                self._renew(self._source)
            return self._token

    def _renew(self, endpoint: TokenEndpoint) -> None:
        asked_s = self._clock()
        try:
            self._token, lifetime_s = fetch_token(endpoint)
        except FlobcError as error:  # a proxy in front of a failed server may answer like a refusal
            left_s = self._expiry_s - self._clock()
            if left_s < _RETRY_DELAY_S:  # it would expire during the login, which the broker reports as a refusal
                raise
            logger.warning("%s The last token is valid for another %.0f s.", error, left_s)
            self._renew_s = self._clock() + left_s / 2
        else:
            self._renew_s = asked_s + lifetime_s / 2
            self._expiry_s = asked_s + lifetime_s

    def token(self) -> str:
        """Return a token. The library calls this in its own thread, and understands only its own errors."""
        try:
            return self.get_token()
        except TransientError as error:
            logger.warning("%s", error)  # the library only reports that Kafka does not answer
            raise KafkaConnectionError(str(error)) from error
        except FlobcError as error:
            raise SaslAuthenticationFailedError(str(error)) from error

    def extensions(self) -> dict[str, str]:
        """Return the SASL extensions that accompany the token."""
        return dict(self._extensions)


@functools.cache
def get_token_provider(source: TokenEndpoint | Path, extensions: tuple[tuple[str, str], ...]) -> TokenProvider:
    """Return the provider that all of this process's connections share, because OAuth servers limit requests."""
    return TokenProvider(source, extensions)


def read_token(path: Path) -> str:
    """Return the token in a file. **Raises** UsageError."""
    try:
        token = path.read_text(errors="replace").strip()
    except OSError as error:
        raise UsageError(
            f"The token file {path} cannot be read ({error.strerror}); correct path or permissions."
        ) from error
    if not _TOKEN.fullmatch(token):
        raise UsageError(f"The token file {path} holds no bearer token; write only the token into it.")
    return token


def fetch_token(endpoint: TokenEndpoint) -> tuple[str, float]:
    """Return a new token and its lifetime in seconds. **Raises** TransientError, UsageError.

    **Source** RFC 6749, sections 2.3.1, 4.4 and 5.
    """
    server = f"The token endpoint {endpoint.url}"
    try:
        status, body = _post(endpoint)
    except ssl.SSLCertVerificationError as error:
        raise UsageError(
            f"{server} has a certificate that is not trusted ({error.verify_message}); set FLOBC_KAFKA_TOKEN_CA."
        ) from error
    except (OSError, http.client.HTTPException) as error:
        if endpoint.proxy is not None:
            endpoint.proxy.raise_refusal(endpoint.address, str(error))
        raise TransientError(f"{server} does not answer ({error}); trying again.", _RETRY_DELAY_S) from error
    if status >= http.client.INTERNAL_SERVER_ERROR or status in _TRY_AGAIN:
        raise TransientError(f"{server} fails (HTTP {status}); trying again.", _RETRY_DELAY_S)
    answer = _decode_object(body)
    if _ERROR_CODE.fullmatch(code := str(answer.get("error"))) or status == http.client.UNAUTHORIZED:
        reason = code if "error" in answer and _ERROR_CODE.fullmatch(code) else f"HTTP {status}"
        raise UsageError(
            f"{server} refuses the client {endpoint.client_id} ({reason}); correct FLOBC_KAFKA_USER, its password or "
            "FLOBC_KAFKA_TOKEN_SCOPE."
        )
    token = answer.get("access_token")
    if not isinstance(token, str) or not _TOKEN.fullmatch(token):
        raise UsageError(f"{server} answers without an access token (HTTP {status}); correct FLOBC_KAFKA_TOKEN_URL.")
    lifetime = str(answer.get("expires_in"))  # some servers send the number as text
    return token, float(lifetime) if re.fullmatch(r"[0-9]{1,10}(\.[0-9]+)?", lifetime) else _UNKNOWN_LIFETIME_S


def _post(endpoint: TokenEndpoint) -> tuple[int, bytes]:
    """Send the request on the same route as connections to Kafka. A redirect is not followed with the secret."""
    parts = urlsplit(endpoint.url)
    login = f"{quote_plus(endpoint.client_id)}:{quote_plus(endpoint.client_secret)}"
    headers = {
        "Host": parts.netloc,
        "Authorization": f"Basic {base64.b64encode(login.encode()).decode()}",
        "Content-Type": "application/x-www-form-urlencoded",
        "Accept": "application/json",
    }
    form = {"grant_type": "client_credentials"} | ({"scope": endpoint.scope} if endpoint.scope else {})
    with closing(http.client.HTTPConnection(endpoint.address)) as connection:
        connection.sock = (connect_directly if endpoint.proxy is None else endpoint.proxy.connect)(endpoint.address)
        if endpoint.has_tls:
            connection.sock = endpoint.build_context().wrap_socket(connection.sock, server_hostname=parts.hostname)
        connection.request("POST", parts._replace(scheme="", netloc="").geturl() or "/", urlencode(form), headers)
        with connection.getresponse() as response:
            return response.status, response.read(_MAX_ANSWER_BYTES)


def _decode_object(body: bytes) -> dict[str, Any]:
    try:
        answer = json.loads(body)
    except ValueError:
        return {}
    return answer if isinstance(answer, dict) else {}
