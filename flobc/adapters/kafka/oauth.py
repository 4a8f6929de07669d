"""Fetches an access token with authlib, by the client credentials grant (RFC 6749, sections 2.3.1, 4.4 and 5).

authlib builds the request and reads the answer. The connection is ours, so that the request takes the same route as
connections to Kafka. The transport of ``requests`` would trust other CAs than the system's, send plain HTTP to a proxy
without a tunnel, and read an answer of any size.
"""

import http.client
import io
import json
import re
import ssl
from contextlib import closing
from http import HTTPStatus
from typing import Any
from urllib.parse import urlsplit

import requests
from authlib.integrations.requests_client import OAuth2Session, OAuthError
from requests.adapters import BaseAdapter

from flobc.adapters.kafka.token_endpoint import BEARER_TOKEN, RETRY_DELAY_S, TokenEndpoint
from flobc.errors import TransientError, UsageError
from flobc.ports.tls_diagnosis import connect_directly

_UNKNOWN_LIFETIME_S = 60.0
"""Assumed if the server states no lifetime. Servers rarely issue tokens for less."""
_MAX_ANSWER_BYTES = 1 << 20
_SECONDS = re.compile(r"[0-9]{1,10}(\.[0-9]+)?")
_ERROR_CODE = re.compile(r"[a-z_]{1,40}")
_TRY_AGAIN = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS)


def fetch_token(endpoint: TokenEndpoint) -> tuple[str, float]:
    """Return a new token and its lifetime in seconds.

    Raises:
        TransientError: If the server does not answer, fails, or limits requests.
        UsageError: If it refuses this client, is not trusted, or is no token endpoint.
    """
    transport = _Transport(endpoint)

    # The causes are dropped, because their free text comes from the server and could repeat the secret.
    try:
        with _open_session(endpoint, transport) as session:
            answer = session.fetch_token(endpoint.url, grant_type="client_credentials")
    except OAuthError as error:
        raise _explain_answer(endpoint, transport.status, str(error.error)) from None
    except requests.RequestException, ValueError:  # no JSON object
        raise _explain_answer(endpoint, transport.status) from None

    token = answer.get("access_token")
    if not isinstance(token, str) or not BEARER_TOKEN.fullmatch(token):
        raise _explain_answer(endpoint, transport.status)
    return token, float(answer["expires_in"])


def _open_session(endpoint: TokenEndpoint, transport: _Transport) -> OAuth2Session:
    session = OAuth2Session(
        endpoint.client_id,
        endpoint.client_secret,
        token_endpoint_auth_method="client_secret_basic",
        scope=endpoint.scope,
        headers={"Accept-Encoding": "identity"},  # the transport does not decompress
        trust_env=False,
    )
    for scheme in ("http://", "https://"):
        session.mount(scheme, transport)
    session.register_compliance_hook("access_token_response", _normalise_answer)
    return session


def _normalise_answer(response: requests.Response) -> requests.Response:
    """Keep only the fields that we read. authlib would refuse ``"error": null``, and a lifetime such as "3600.0"."""
    answer = response.json()
    if not isinstance(answer, dict):
        return response

    lifetime = str(answer.get("expires_in"))  # some servers send the number as text
    lifetime_s = float(lifetime) if _SECONDS.fullmatch(lifetime) else _UNKNOWN_LIFETIME_S
    fields = {"access_token": answer.get("access_token"), "expires_in": lifetime_s}
    if answer.get("error"):
        fields["error"] = answer["error"]
    return _build_response(response.status_code, json.dumps(fields).encode())


def _build_response(status: int, body: bytes) -> requests.Response:
    response = requests.Response()
    response.status_code = status
    response.raw = io.BytesIO(body)
    return response


def _explain_answer(endpoint: TokenEndpoint, status: int, code: str = "") -> UsageError:
    """Return the error for an answer without a token. Of the answer, it quotes only a well-formed error code."""
    server = f"The token endpoint {endpoint.url}"
    has_code = _ERROR_CODE.fullmatch(code) is not None
    if not has_code and status != HTTPStatus.UNAUTHORIZED:
        return UsageError(f"{server} answers without an access token (HTTP {status}); correct FLOBC_KAFKA_TOKEN_URL.")

    reason = code if has_code else f"HTTP {status}"
    return UsageError(
        f"{server} refuses the client {endpoint.client_id} ({reason}); correct FLOBC_KAFKA_USER, its password or "
        "FLOBC_KAFKA_TOKEN_SCOPE."
    )


class _Transport(BaseAdapter):
    """Sends a session's requests through the endpoint's proxy and with its CAs, and bounds the answers.

    Attributes:
        status: The HTTP status of the last answer, which authlib's errors lack.
    """

    def __init__(self, endpoint: TokenEndpoint) -> None:
        super().__init__()
        self._endpoint = endpoint
        self.status = 0

    def send(self, request: requests.PreparedRequest, *arguments: Any, **options: Any) -> requests.Response:
        """Return the answer without its headers, so that the session cannot follow a redirect with the secret."""
        endpoint = self._endpoint
        server = f"The token endpoint {endpoint.url}"
        try:
            self.status, body = self._post(request)
        except ssl.SSLCertVerificationError as error:
            raise UsageError(
                f"{server} has a certificate that is not trusted ({error.verify_message}); set FLOBC_KAFKA_TOKEN_CA."
            ) from error
        except (OSError, http.client.HTTPException) as error:
            if endpoint.proxy is not None:
                endpoint.proxy.raise_refusal(endpoint.address, str(error))
            raise TransientError(f"{server} does not answer ({error}); trying again.", RETRY_DELAY_S) from error

        if self.status >= HTTPStatus.INTERNAL_SERVER_ERROR or self.status in _TRY_AGAIN:
            raise TransientError(f"{server} fails (HTTP {self.status}); trying again.", RETRY_DELAY_S)
        return _build_response(self.status, body)

    def close(self) -> None:
        """Do nothing, because each request closes its connection."""

    def _post(self, request: Any) -> tuple[int, bytes]:
        endpoint = self._endpoint
        url = urlsplit(endpoint.url)
        connect = connect_directly if endpoint.proxy is None else endpoint.proxy.connect

        with closing(http.client.HTTPConnection(endpoint.address)) as connection:
            connection.sock = connect(endpoint.address)
            if endpoint.has_tls:
                connection.sock = endpoint.build_context().wrap_socket(connection.sock, server_hostname=url.hostname)

            connection.request("POST", request.path_url, request.body, {**request.headers, "Host": url.netloc})
            with connection.getresponse() as response:
                return response.status, response.read(_MAX_ANSWER_BYTES)
