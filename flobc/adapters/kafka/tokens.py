"""Access tokens for SASL OAUTHBEARER: from an OAuth server (client credentials grant), or from a file.

Kafka's client asks for a token at each login. A broker that limits sessions makes it log in again shortly before the
token expires. A fetched token is replaced after half of its lifetime, so such a login always gets a newer one.
"""

import functools
import logging
import threading
import time
from collections.abc import Callable
from pathlib import Path

from kafka.errors import KafkaConnectionError, SaslAuthenticationFailedError  # type: ignore[import-untyped]
from kafka.net.sasl.oauth import AbstractTokenProvider  # type: ignore[import-untyped]

from flobc.adapters.kafka.token_endpoint import BEARER_TOKEN, RETRY_DELAY_S, TokenEndpoint
from flobc.errors import FlobcError, TransientError, UsageError

logger = logging.getLogger(__name__)


class TokenProvider(AbstractTokenProvider):  # type: ignore[misc]
    """Gives Kafka's client a token for each login. Thread-safe.

    Args:
        source: The endpoint that issues tokens, or a file that is read for each login.
        extensions: The SASL extensions, as names with values.
        clock: Returns seconds. The default is the wall clock, because a token also ages while the machine sleeps.
    """

    def __init__(
        self,
        source: TokenEndpoint | Path,
        extensions: tuple[tuple[str, str], ...] = (),
        clock: Callable[[], float] = time.time,
    ) -> None:
        self._source = source
        self._extensions = extensions
        self._clock = clock

        self._lock = threading.Lock()
        self._token = ""
        self._renew_s = 0.0
        self._expiry_s = 0.0

    def get_token(self) -> str:
        """Return a valid token.

        Raises:
            TransientError: If the endpoint is down, and the last token has expired.
            UsageError: If the endpoint refuses this client, or the file holds no token.
        """
        if isinstance(self._source, Path):
            return read_token(self._source)

        with self._lock:
            if self._clock() >= self._renew_s:
                self._renew(self._source)
            return self._token

    def _renew(self, endpoint: TokenEndpoint) -> None:
        """Fetch a new token, and plan the next renewal for half of its lifetime.

        If the endpoint fails while the last token is still valid, keep that token, and try again after half of its
        remaining time.
        """
        from flobc.adapters.kafka.oauth import fetch_token  # noqa: PLC0415 - only an endpoint needs authlib

        requested_at_s = self._clock()
        try:
            self._token, lifetime_s = fetch_token(endpoint)
        except FlobcError as error:  # a proxy in front of a failed server may answer like a refusal
            remaining_s = self._expiry_s - self._clock()
            if remaining_s < RETRY_DELAY_S:  # it would expire during the login, which the broker reports as a refusal
                raise
            logger.warning("%s The last token is valid for another %.0f s.", error, remaining_s)
            self._renew_s = self._clock() + remaining_s / 2
        else:
            self._renew_s = requested_at_s + lifetime_s / 2
            self._expiry_s = requested_at_s + lifetime_s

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
    """Return the token in a file.

    Raises:
        UsageError: If the file cannot be read, or holds anything else.
    """
    try:
        token = path.read_text(errors="replace").strip()
    except OSError as error:
        raise UsageError(
            f"The token file {path} cannot be read ({error.strerror}); correct path or permissions."
        ) from error

    if not BEARER_TOKEN.fullmatch(token):
        raise UsageError(f"The token file {path} holds no bearer token; write only the token into it.")
    return token
