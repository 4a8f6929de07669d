"""How a service authenticates to Kafka, Redis and other services: users, passwords and TLS files."""

import re
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Literal
from urllib.parse import urlsplit

from pydantic import BaseModel, BeforeValidator, Field, SecretStr

from flobc.adapters.grpc import TlsSettings
from flobc.adapters.kafka import KafkaSettings, TokenEndpoint
from flobc.adapters.redis.settings import RedisSettings
from flobc.errors import UsageError
from flobc.ports.http_proxy import HttpProxy

DEFAULT_MECHANISM = "SCRAM-SHA-512"
OAUTH = "OAUTHBEARER"
_TOPIC_PREFIX = re.compile(r"[A-Za-z0-9._-]{0,200}")
"""Kafka allows these characters, and 249 of them. Our longest name has 43."""
_EXTENSION = re.compile(r"(?!auth=)([A-Za-z]+)=([ -~]+)")
"""A SASL extension (RFC 7628, section 3.1)."""
_LOGIN = ("kafka_user", "kafka_password", "kafka_password_file")
_TOKEN = ("kafka_token_url", "kafka_token_scope", "kafka_token_ca", "kafka_token_file", "kafka_sasl_extensions")


def _none_if_empty(value: object) -> object:
    """Treat an empty variable as unset, because templates leave variables empty."""
    return None if value == "" else value


File = Annotated[Path | None, BeforeValidator(_none_if_empty)]
Name = Annotated[str | None, BeforeValidator(_none_if_empty)]
Secret = Annotated[SecretStr | None, BeforeValidator(_none_if_empty)]
Security = Annotated[Literal["plaintext", "ssl", "sasl_plaintext", "sasl_ssl"], BeforeValidator(str.lower)]
Mechanism = Annotated[
    Literal["PLAIN", "SCRAM-SHA-256", "SCRAM-SHA-512", "OAUTHBEARER"] | None,
    BeforeValidator(lambda value: value.upper() if value else None),
]


class ProxyAccess(BaseModel):
    """The HTTP proxy of a service that may not connect to Kafka and to other services directly."""

    http_proxy: Secret = Field(
        default=None, description="HTTP proxy for Kafka and gRPC, http://[USER:PASSWORD@]HOST:PORT; requires mutual TLS"
    )

    def build_proxy(self) -> HttpProxy | None:
        """Return the proxy, or None.

        Raises:
            UsageError: If its address is wrong.
        """
        return None if self.http_proxy is None else HttpProxy.from_url(self.http_proxy.get_secret_value())


class KafkaAccess(ProxyAccess):
    """How a service authenticates to Kafka."""

    kafka: str = Field(description="Kafka's bootstrap address, HOST:PORT")
    kafka_topic_prefix: str = Field(default="", description="text before each topic's name, the same for every node")
    kafka_security: Security = Field(default="plaintext", description="plaintext, ssl, sasl_plaintext or sasl_ssl")
    kafka_sasl_mechanism: Mechanism = Field(
        default=None,
        description=f"PLAIN, SCRAM-SHA-256, SCRAM-SHA-512 or OAUTHBEARER; default with sasl: {DEFAULT_MECHANISM}",
    )
    kafka_user: Name = Field(default=None, description="this service's user name with sasl, or its OAuth client id")
    kafka_password: Secret = Field(default=None, description="its password or client secret; a file is safer")
    kafka_password_file: File = Field(default=None, description="file that contains only the password")
    kafka_token_url: Name = Field(default=None, description="for OAUTHBEARER: the OAuth server's token endpoint")
    kafka_token_scope: Name = Field(default=None, description="the scope to request there")
    kafka_token_ca: File = Field(default=None, description="PEM file of its CA, if that is not Kafka's or the system's")
    kafka_token_file: File = Field(default=None, description="or else a file with the token, read for each login")
    kafka_sasl_extensions: Name = Field(default=None, description="for OAUTHBEARER: NAME=VALUE,NAME=VALUE")
    kafka_ca: File = Field(default=None, description="PEM file of the trusted CAs; default: the system's")
    kafka_certificate: File = Field(default=None, description="PEM file of the client certificate")
    kafka_key: File = Field(default=None, description="PEM file of that certificate's key")

    def read_kafka_password(self) -> str | None:
        """Return the password for Kafka, or None.

        Raises:
            UsageError: If its file is unreadable or empty, or the variable is set too.
        """
        return read_secret("KAFKA_PASSWORD", self.kafka_password, self.kafka_password_file)

    def build_kafka(self, client_id: str) -> KafkaSettings:
        """Return the connection settings for Kafka. ``client_id`` names this client in the broker's logs.

        Raises:
            UsageError: If the password cannot be read.
        """
        mechanism = self.kafka_sasl_mechanism or DEFAULT_MECHANISM
        return KafkaSettings(
            self.kafka,
            client_id,
            security_protocol=self.kafka_security.upper(),
            sasl_mechanism=mechanism if self.kafka_security.startswith("sasl") else None,
            sasl_username=self.kafka_user,
            sasl_password=self.read_kafka_password(),
            tls_ca_file=self.kafka_ca,
            tls_certificate_file=self.kafka_certificate,
            tls_key_file=self.kafka_key,
            proxy=self.build_proxy(),
            token_source=self.kafka_token_file or self._build_token_endpoint(),
            sasl_extensions=_parse_extensions(self.kafka_sasl_extensions),
            topic_prefix=self.kafka_topic_prefix,
        )

    def _build_token_endpoint(self) -> TokenEndpoint | None:
        if self.kafka_token_url is None:
            return None

        client_id = self.kafka_user or ""
        secret = self.read_kafka_password() or ""
        ca = self.kafka_token_ca or self.kafka_ca
        return TokenEndpoint(self.kafka_token_url, client_id, secret, self.kafka_token_scope, ca, self.build_proxy())


class RedisAccess(BaseModel):
    """How a service authenticates to Redis."""

    redis: str = Field(
        description="Redis's address: HOST:PORT, rediss://HOST:PORT with TLS, or redis+sentinel://HOST:PORT,.../MASTER",
        repr=False,
    )
    redis_user: Name = Field(default=None, description="this service's user name, unless the address has it")
    redis_password: Secret = Field(default=None, description="the user's password; a file is safer")
    redis_password_file: File = Field(default=None, description="file that contains only the password")
    redis_sentinel_password_file: File = Field(default=None, description="file with the Sentinels' password, if any")
    redis_ca: File = Field(default=None, description="PEM file of the trusted CAs; default: the system's")
    redis_certificate: File = Field(default=None, description="PEM file of the client certificate")
    redis_key: File = Field(default=None, description="PEM file of that certificate's key")

    def read_redis_password(self) -> str | None:
        """Return the password for Redis, or None.

        Raises:
            UsageError: If its file is unreadable or empty, or the variable is set too.
        """
        return read_secret("REDIS_PASSWORD", self.redis_password, self.redis_password_file)

    def build_redis(self, prefix: str) -> RedisSettings:
        """Return the connection settings for Redis, with ``prefix`` before every key.

        Raises:
            UsageError: If the address or a file is wrong.
        """
        redis_settings = replace(
            RedisSettings.from_url(self.redis, prefix),
            tls_ca=self.redis_ca,
            tls_certificate=self.redis_certificate,
            tls_key=self.redis_key,
            sentinel_password=read_secret("REDIS_SENTINEL_PASSWORD", None, self.redis_sentinel_password_file),
        )

        password = self.read_redis_password()
        return redis_settings if password is None else replace(redis_settings, user=self.redis_user, password=password)


class GrpcAccess(ProxyAccess):
    """The TLS files that a service uses for gRPC, both as a server and as a client. Set all three files, or none."""

    grpc_ca: File = Field(default=None, description="PEM file of the CA that signs all services' certificates")
    grpc_certificate: File = Field(default=None, description="PEM file of this service's certificate")
    grpc_key: File = Field(default=None, description="PEM file of that certificate's key")

    def build_tls(self) -> TlsSettings | None:
        """Return the files, or None if mutual TLS is not configured."""
        if self.grpc_ca is None or self.grpc_certificate is None or self.grpc_key is None:
            return None
        return TlsSettings(self.grpc_ca, self.grpc_certificate, self.grpc_key, self.build_proxy())


ACCESS_FIELDS = frozenset(
    name for kind in (KafkaAccess, RedisAccess, GrpcAccess) for name in kind.model_fields if "_" in name
) - {"kafka_topic_prefix"}
"""Names of all settings for authentication. The help text lists these settings in a separate section."""


def validate_access(settings: BaseModel) -> None:
    """Check that the settings for authentication are consistent.

    Raises:
        UsageError: If one is missing, unused or contradicts another. The message names the variables.
    """
    if isinstance(settings, KafkaAccess):
        _validate_kafka(settings)
    if isinstance(settings, RedisAccess):
        _validate_redis(settings, settings.redis)
    if isinstance(settings, GrpcAccess):
        _require_together(settings, "grpc_ca", "grpc_certificate", "grpc_key")
        if settings.build_proxy() is not None and settings.grpc_ca is None:
            raise UsageError(
                "FLOBC_HTTP_PROXY is set without mutual TLS, so the proxy could read every model; also set "
                "FLOBC_GRPC_CA, FLOBC_GRPC_CERTIFICATE and FLOBC_GRPC_KEY."
            )


def _validate_kafka(settings: KafkaAccess) -> None:
    """Refuse Kafka settings that the chosen security and mechanism do not use, and require those that they need."""
    security = settings.kafka_security
    unused_reason = (
        f"is set, but FLOBC_KAFKA_SECURITY={security} does not use it; remove it, or use FLOBC_KAFKA_SECURITY=sasl_ssl."
    )
    if not security.endswith("ssl"):
        _refuse(settings, ("kafka_ca", "kafka_certificate", "kafka_key"), unused_reason)

    if not security.startswith("sasl"):
        _refuse(settings, ("kafka_sasl_mechanism", *_LOGIN, *_TOKEN), unused_reason)
    elif settings.kafka_sasl_mechanism == OAUTH:
        _validate_oauth(settings)
    else:
        _refuse(
            settings, _TOKEN, f"is set, but only FLOBC_KAFKA_SASL_MECHANISM={OAUTH} uses it; set that, or remove it."
        )
        _require_login(settings, f"FLOBC_KAFKA_SECURITY={security}")

    _require_together(settings, "kafka_certificate", "kafka_key")
    if not _TOPIC_PREFIX.fullmatch(settings.kafka_topic_prefix):
        raise UsageError(
            f"FLOBC_KAFKA_TOPIC_PREFIX {settings.kafka_topic_prefix!r} cannot begin a topic's name; use at most 200 "
            "letters, digits, dots, underscores and hyphens."
        )


def _validate_oauth(settings: KafkaAccess) -> None:
    """Require exactly one source of OAuth tokens: a file, or a token endpoint with a client id and a secret."""
    _parse_extensions(settings.kafka_sasl_extensions)
    if settings.kafka_token_file is not None:
        why = "is set, but the token comes from FLOBC_KAFKA_TOKEN_FILE; remove one of the two."
        _refuse(settings, ("kafka_token_url", "kafka_token_scope", "kafka_token_ca", *_LOGIN), why)
    elif settings.kafka_token_url is None:
        raise UsageError(
            f"FLOBC_KAFKA_SASL_MECHANISM={OAUTH} requires FLOBC_KAFKA_TOKEN_URL or FLOBC_KAFKA_TOKEN_FILE; set one."
        )
    elif not _is_web_address(settings.kafka_token_url):  # not quoted, because it may contain a password
        raise UsageError("FLOBC_KAFKA_TOKEN_URL is not of the form https://HOST[:PORT]/PATH; correct it.")
    else:
        _require_login(settings, "FLOBC_KAFKA_TOKEN_URL")


def _is_web_address(url: str) -> bool:
    """Return whether this is an HTTP or HTTPS address in ASCII, with a host, a valid port and no login."""
    if not re.fullmatch(r"https?://[!-~]+", url):
        return False

    try:
        parts = urlsplit(url)
        return bool(parts.hostname) and parts.port != 0 and "@" not in parts.netloc
    except ValueError:  # also from ``port``
        return False


def _require_login(settings: KafkaAccess, cause: str) -> None:
    if settings.kafka_user is None or settings.read_kafka_password() is None:
        missing = "KAFKA_USER" if settings.kafka_user is None else "KAFKA_PASSWORD_FILE"
        raise UsageError(f"{cause} requires FLOBC_{missing}; set it and start again.")


def _parse_extensions(text: str | None) -> tuple[tuple[str, str], ...]:
    """Return the names and values in ``NAME=VALUE,NAME=VALUE``, or raise UsageError."""
    if not text:
        return ()

    matches = [_EXTENSION.fullmatch(item.strip()) for item in text.split(",")]
    if not all(matches):
        raise UsageError(
            "FLOBC_KAFKA_SASL_EXTENSIONS is not of the form NAME=VALUE,NAME=VALUE, with only letters in a name, and "
            "without the name auth; correct it."
        )
    return tuple((match[1], match[2]) for match in matches if match)


def _validate_redis(settings: RedisAccess, address: str) -> None:
    """Refuse Redis settings that ``address`` does not use or already contains, and incomplete pairs of settings."""
    if "+sentinel://" not in address:
        why = "is set, but FLOBC_REDIS names no Sentinels; write the address as redis+sentinel://HOST:PORT,.../MASTER."
        _refuse(settings, ("redis_sentinel_password_file",), why)
    if not address.startswith(("rediss://", "rediss+sentinel://")):
        why = "is set, but FLOBC_REDIS does not use TLS; write the address as rediss://HOST:PORT."
        _refuse(settings, ("redis_ca", "redis_certificate", "redis_key"), why)

    password = settings.read_redis_password()
    if settings.redis_user is not None and password is None:
        raise UsageError("FLOBC_REDIS_USER is set without a password; also set FLOBC_REDIS_PASSWORD_FILE.")
    if "@" in address and (settings.redis_user is not None or password is not None):
        raise UsageError(
            "FLOBC_REDIS contains a user or password, but FLOBC_REDIS_USER or FLOBC_REDIS_PASSWORD is set "
            "too; remove one of the two."
        )

    _require_together(settings, "redis_certificate", "redis_key")


def _refuse(settings: BaseModel, names: Sequence[str], why: str) -> None:
    """Raise UsageError for the first of these settings that is set. ``why`` follows its name in the message."""
    for name in names:
        if getattr(settings, name) is not None:
            raise UsageError(f"FLOBC_{name.upper()} {why}")


def _require_together(settings: BaseModel, *names: str) -> None:
    missing_variables = [f"FLOBC_{name.upper()}" for name in names if getattr(settings, name) is None]
    if 0 < len(missing_variables) < len(names):
        all_variables = ", ".join(f"FLOBC_{name.upper()}" for name in names)
        raise UsageError(
            f"{missing_variables[0]} is not set, but others of the same group are; set all of {all_variables}, or none."
        )


def read_secret(name: str, secret: SecretStr | None, path: Path | None) -> str | None:
    """Return a secret from its variable or its file, without the final line break."""
    if path is None:
        return None if secret is None else secret.get_secret_value()
    if secret is not None:
        raise UsageError(f"FLOBC_{name} and FLOBC_{name}_FILE are both set; use only one.")

    try:
        content = path.read_text().rstrip("\r\n")
    except (OSError, UnicodeDecodeError) as error:
        reason = error.strerror if isinstance(error, OSError) else "it is not text"
        raise UsageError(f"FLOBC_{name}_FILE {path} cannot be read ({reason}); correct path or permissions.") from error
    if not content:
        raise UsageError(f"FLOBC_{name}_FILE {path} is empty; write the password into it.")
    return content
