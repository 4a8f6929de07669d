"""Starts a Redis server on this machine for development and tests. It listens on 127.0.0.1 only."""

import os
import shutil
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from flobc.adapters.detached_processes import LocalServer, ask, require_free_port
from flobc.adapters.redis.client import RedisClient
from flobc.adapters.redis.settings import RedisSettings
from flobc.errors import TransientError, UsageError
from flobc.ops.generated_secrets import write_private_file
from flobc.ops.local.free_ports import find_free_port

DOCKER_IMAGE = "redis"
_HOST = "127.0.0.1"
_PASSWORD = "password.conf"
_START_TIMEOUT_S = 30.0
_PORT_TIMEOUT_S = 5.0
_SETTINGS = {
    "appendonly": "yes",
    "appendfsync": "everysec",
    "maxmemory-policy": "noeviction",
    "save": "",
    "rdbcompression": "no",  # models and digests do not get smaller
    "aof-use-rdb-preamble": "no",  # ``StoredKeys`` reads plain commands of any later server, but not its snapshots
}
"""Data is stored only in the append-only file. With snapshots too, everything would be written twice."""
_OPTIONS = [word for name, value in _SETTINGS.items() for word in (f"--{name}", value)]
_MISSING = (
    "There is no Redis here: no redis-server or valkey-server on the PATH, and no Docker with the image redis; "
    "install one (Debian, Ubuntu: sudo apt install redis-server)."
)


def start_redis(directory: Path, port: int | None = None, password: str | None = None) -> LocalServer:
    """Start a server, and return when it answers.

    This uses ``redis-server`` or ``valkey-server`` on the PATH, or else Docker with the image ``redis``.

    Args:
        directory: The directory for the server's data. Existing data is loaded.
        port: The server's port; by default a free one.
        password: Letters and digits that clients must give, if any.

    Raises:
        UsageError: If no Redis is available, or a server already runs in this directory.
        FlobcError: If it does not start. The message has the end of its log.
    """
    program = shutil.which("redis-server") or shutil.which("valkey-server")
    if program is None and not ask("docker", "image", "inspect", DOCKER_IMAGE):
        raise UsageError(_MISSING)

    directory = directory.absolute()
    directory.mkdir(parents=True, exist_ok=True)
    port = port or find_free_port(_HOST)
    container = f"flobc-redis-{port}" if program is None else None
    server = LocalServer("Redis", directory / "pid", directory / "redis.log", f"{_HOST}:{port}", container)
    if server.pid is None:
        require_free_port("Redis", _HOST, port, _PORT_TIMEOUT_S)

    command = _build_docker_command(directory, port) if program is None else _build_command(program, directory, port)
    if password is not None:  # in a file, because other users can read a command line
        write_private_file(directory / _PASSWORD, f"requirepass {password}\n")
        command += ["--include", f"{'/data' if program is None else directory}/{_PASSWORD}"]

    server.start(command)
    settings = replace(RedisSettings.from_url(server.address, "flobc"), password=password)
    with closing(RedisClient(settings)) as client:
        server.wait_until(lambda: _is_ready(client, server), _START_TIMEOUT_S)
    return server


def _build_command(program: str, directory: Path, port: int) -> list[str]:
    return [program, "--bind", _HOST, "--port", str(port), "--dir", str(directory), *_OPTIONS]


def _build_docker_command(directory: Path, port: int) -> list[str]:
    command = ["docker", "run", "--rm", "--pull", "never", "--name", f"flobc-redis-{port}"]
    command += ["--user", f"{os.getuid()}:{os.getgid()}"]  # so that the current user owns the data
    command += ["--publish", f"{_HOST}:{port}:6379", "--volume", f"{directory}:/data"]
    return [*command, DOCKER_IMAGE, "redis-server", *_OPTIONS]


def _is_ready(client: RedisClient, server: LocalServer) -> bool:
    """Return whether ``server`` has loaded its data.

    The process id shows whether the answer comes from this server, and not from another one on the same port.
    """
    try:
        info = client.get_info()
    except TransientError:
        return False
    return info.get("loading") == 0 and (server.container is not None or info.get("process_id") == server.pid)
