"""Checks of Redis: its settings, its memory and its clock."""

import time
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from flobc.adapters.redis.client import RedisClient, check_server
from flobc.adapters.redis.settings import RedisSettings, show_address
from flobc.adapters.redis.stores import get_prefix
from flobc.errors import FlobcError
from flobc.ops.doctor.certificates import build_context, check_own_certificates, check_server_certificates
from flobc.ops.doctor.findings import CheckResult, check_store
from flobc.protocol.genesis import Genesis
from flobc.runtime.disk_usage import measure_redis
from flobc.runtime.settings import find_redis
from flobc.text.formatting import show_count

SKEW_S = 2.0
"""Smallest clock difference that is reported. TLS certificates and timestamps in logs depend on clocks."""


def check_redis(address: str, genesis: Genesis | None, root: Path | None = None) -> Iterator[CheckResult]:
    """Yield whether Redis answers, persists its data, has free memory, and has the right time."""
    try:
        settings = find_redis(address, "flobc" if genesis is None else get_prefix(genesis))
        yield from _check_redis_certificates(settings)
        with closing(RedisClient(settings)) as client:
            info = client.get_info()
            # Valkey also reports the Redis version that it is compatible with.
            release = f"Valkey {info['valkey_version']}" if "valkey_version" in info else info.get("redis_version")
            yield CheckResult("ok", "Redis", f"answers at {client.address}, version {release}")

            yield from check_redis_settings(client)
            yield check_store(measure_redis(info), root)
            seconds, microseconds = client.call("TIME")
            yield check_clock("Redis's clock", int(seconds) + int(microseconds) / 1e6 - time.time())
    except FlobcError as error:
        yield CheckResult("problem", "Redis", str(error))


def _check_redis_certificates(settings: RedisSettings) -> Iterator[CheckResult]:
    if settings.tls:
        yield from check_own_certificates("REDIS", settings.tls_ca, settings.tls_certificate)
        servers = [show_address(*server) for server in settings.sentinels or ((settings.host, settings.port),)]
        context = build_context(settings.tls_ca, settings.tls_certificate, settings.tls_key)
        yield from check_server_certificates("Sentinel" if settings.sentinels else "Redis", servers, context)


def check_redis_settings(client: RedisClient) -> Iterator[CheckResult]:
    """Yield whether the server's settings prevent data loss.

    Raises:
        TransientError: If the server stops answering.
    """
    check = "Redis's settings"
    try:
        check_server(client)
    except FlobcError as error:
        yield CheckResult("problem", check, str(error))
        return

    info = client.get_info()
    replicas = int(info.get("connected_slaves", 0))
    if info.get("aof_enabled") or replicas:
        durability = "appendonly yes" if info.get("aof_enabled") else f"durable by {show_count(replicas, 'replica')}"
        yield CheckResult("ok", check, f"writable, {durability}, maxmemory-policy {info['maxmemory_policy']}")
    else:
        message = "it has no AOF and has lost its replicas, so a crash would lose certified blocks; add a replica."
        yield CheckResult("warning", check, message)


def check_clock(name: str, ahead_s: float) -> CheckResult:
    """Return whether a server's clock agrees with this machine's clock."""
    if abs(ahead_s) > SKEW_S:
        return CheckResult(
            "warning",
            name,
            f"differs from this machine's clock by {ahead_s:+.1f} s; synchronise both with NTP.",
            "timedatectl set-ntp true",
        )
    return CheckResult("ok", name, f"differs from this machine's clock by {ahead_s:+.1f} s")
