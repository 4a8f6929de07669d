"""What a client without any secret can do at the servers of a test's own system.

Usage, also in a pod with a ledger's image: python without_secret.py KIND=HOST:PORT...    (prints JSON)

It uses the libraries directly, because FLoBC's clients would find the secrets of their user's systems.
"""

import json
import socket
import struct
import sys
from collections.abc import Callable, Mapping
from contextlib import closing
from http.client import HTTPConnection

import grpc
import redis
from grpc_health.v1 import health_pb2, health_pb2_grpc
from kafka import KafkaProducer
from kafka.admin import KafkaAdminClient, NewTopic
from kafka.errors import KafkaError

_ANSWER_S = 30
_DESCRIBE_CLUSTER = struct.pack(">hhihB?B", 60, 0, 1, -1, 0, False, 0)
"""A request that brokers and controllers answer. Before a login, they close the connection instead."""


def _split(address: str) -> tuple[str, int]:
    host, _, port = address.rpartition(":")
    return host, int(port)


def read_kafka(address: str) -> bool:
    with socket.create_connection(_split(address), _ANSWER_S) as connection:
        connection.sendall(struct.pack(">i", len(_DESCRIBE_CLUSTER)) + _DESCRIBE_CLUSTER)
        try:
            return bool(connection.recv(4))
        except ConnectionResetError:
            return False


def write_kafka(address: str) -> bool:
    try:
        with closing(KafkaAdminClient(bootstrap_servers=address, bootstrap_timeout_ms=10_000)) as admin:
            admin.create_topics([NewTopic("without-secret", 1, 1)])
            with closing(KafkaProducer(bootstrap_servers=address)) as producer:
                producer.send("without-secret", b"1").get(_ANSWER_S)
            admin.delete_topics(["without-secret"])
    except KafkaError:
        return False
    return True


def _ask_redis(address: str, *command: str) -> bool:
    try:
        with redis.Redis(*_split(address), protocol=2, retry=None) as client:
            client.execute_command(*command)
    except redis.AuthenticationError:
        return False
    return True


def ask_grpc(address: str) -> bool:
    socket.create_connection(_split(address), _ANSWER_S).close()  # a closed port would prove nothing
    with grpc.insecure_channel(address) as channel:
        try:
            health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=_ANSWER_S)
        except grpc.RpcError:
            return False
    return True


def _request(address: str, method: str, path: str) -> tuple[int, bytes]:
    with closing(HTTPConnection(address, timeout=_ANSWER_S)) as connection:
        connection.request(method, path)
        answer = connection.getresponse()
        return answer.status, answer.read()


def mark_phase(address: str) -> bool:
    _request(address, "PUT", "/load-test/9:9/measure")
    return b'ratio="9:9"' in _request(address, "GET", "/metrics")[1]


ATTEMPTS: dict[str, Callable[[str], bool]] = {
    "read-kafka": read_kafka,
    "write-kafka": write_kafka,
    "controller": read_kafka,
    "read-redis": lambda address: _ask_redis(address, "SCAN", "0"),
    "write-redis": lambda address: _ask_redis(address, "SET", "without-secret", "1", "EX", "1"),
    "ledger": ask_grpc,
    "validator": ask_grpc,
    "explorer": lambda address: _request(address, "GET", "/genesis")[0] != 401,
    "phase": mark_phase,
}


def list_open(addresses: Mapping[str, str]) -> list[str]:
    """Return which of the ``ATTEMPTS`` succeed at their addresses. A server that is down raises an error."""
    return [kind for kind, address in addresses.items() if ATTEMPTS[kind](address)]


if __name__ == "__main__":
    print(json.dumps(list_open(dict(argument.split("=") for argument in sys.argv[1:]))))
