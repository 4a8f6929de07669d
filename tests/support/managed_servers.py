"""A real Kafka and a real Redis, restricted as managed services restrict them, and an OAuth server for that Kafka.

The topic policy (``TopicPolicy.java``) follows Confluent Cloud's published limits. Redis is set up like ElastiCache.
Neither service itself has been tried.
"""

import base64
import json
import secrets
import ssl
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qs, unquote_plus

import redis
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from cryptography.hazmat.primitives.hashes import SHA256
from kafka.admin import KafkaAdminClient
from kafka.protocol.admin.client_quotas import AlterClientQuotasRequest
from kafka.protocol.parser import KafkaProtocol

from flobc.adapters.detached_processes import DetachedProcess, is_port_open
from flobc.adapters.grpc import TlsSettings
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.local.kafka import fetch_jars
from flobc.ports.tls_diagnosis import connect_directly
from tests.support.certificates import build_tls
from tests.support.programs import find_program, require_kafka

CLIENT_ID = "flobc"
SCOPE = "kafka"
TOPIC_PREFIX = "team-a."
_ISSUER = "test-issuer"
_AUDIENCE = "test-kafka"
_LOOPBACK = "127.0.0.1"
_START_S = 180
_JAVA = ("java", "-Xms256m", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1")
_OAUTH = "org.apache.kafka.common.security.oauthbearer"
_PROPERTIES = """\
process.roles=broker,controller
node.id=1
controller.quorum.bootstrap.servers={controller}
listeners=CLIENTS://{address},OPERATOR://{operator},CONTROLLER://{controller}
controller.listener.names=CONTROLLER
inter.broker.listener.name=OPERATOR
listener.security.protocol.map=CLIENTS:{security},OPERATOR:PLAINTEXT,CONTROLLER:PLAINTEXT
log.dirs={folder}/data
auto.create.topics.enable=false
create.topic.policy.class.name=TopicPolicy
alter.config.policy.class.name=TopicPolicy
topic.policy.prefix={prefix}
connections.max.reauth.ms=3600000
listener.name.clients.sasl.enabled.mechanisms=OAUTHBEARER
listener.name.clients.oauthbearer.sasl.jaas.config={oauth}.OAuthBearerLoginModule required;
listener.name.clients.oauthbearer.sasl.server.callback.handler.class={oauth}.OAuthBearerValidatorCallbackHandler
sasl.oauthbearer.jwt.validator.class={oauth}.BrokerJwtValidator
sasl.oauthbearer.jwks.endpoint.url={keys}
sasl.oauthbearer.expected.issuer={issuer}
sasl.oauthbearer.expected.audience={audience}
sasl.oauthbearer.clock.skew.seconds=0
"""


class TokenServer(ThreadingHTTPServer):
    """An OAuth server with one client. It grants client credentials (RFC 6749), and signs its tokens with RS256.

    Attributes:
        issued: How many tokens it has issued.
        is_down: If set, it answers every request with 503.
        fixed_answer: If set, it answers every request with this status and body.
    """

    def __init__(self, host: str, lifetime_s: int, tls: TlsSettings | None = None) -> None:
        super().__init__((host, 0), _TokenHandler)
        self.url = f"{'https' if tls else 'http'}://{host}:{self.server_port}/oauth2/token"
        self.secret = f"{secrets.token_hex(12)}+/ :%"  # with characters that a client must encode
        self.lifetime_s = lifetime_s
        self.issued = 0
        self.is_down = False
        self.fixed_answer: tuple[int, dict[str, object]] | None = None
        self._key = rsa.generate_private_key(65537, 2048)
        if tls is not None:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(tls.certificate, tls.key)
            self.socket = context.wrap_socket(self.socket, server_side=True)

    def sign_token(self, subject: str = CLIENT_ID, lifetime_s: int | None = None) -> str:
        """A JSON Web Token that the broker accepts as this user."""
        now_s = int(time.time())
        claims = {"iss": _ISSUER, "aud": _AUDIENCE, "sub": subject, "scope": SCOPE, "iat": now_s}
        claims["exp"] = now_s + 1 + (lifetime_s or self.lifetime_s)  # 1, because now_s is rounded down
        signed = ".".join(_encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
        return f"{signed}.{_encode(self._key.sign(signed.encode(), padding.PKCS1v15(), SHA256()))}"

    def encode_keys(self) -> str:
        """The public key, as a JSON Web Key Set."""
        numbers = self._key.public_key().public_numbers()
        key = {"n": _encode(numbers.n.to_bytes(256)), "e": _encode(numbers.e.to_bytes(3))}
        return json.dumps({"keys": [{"kty": "RSA", "kid": "1", "use": "sig", "alg": "RS256", **key}]})


class _TokenHandler(BaseHTTPRequestHandler):
    server: TokenServer

    def do_POST(self) -> None:
        status, answer = self._answer(parse_qs(self.rfile.read(int(self.headers["Content-Length"])).decode()))
        body = json.dumps(answer).encode()
        self.send_response(status)
        self.send_header("Location", self.server.url)  # counts only in a redirect
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def _answer(self, form: dict[str, list[str]]) -> tuple[int, dict[str, object]]:
        server = self.server
        login = base64.b64decode(self.headers.get("Authorization", "").removeprefix("Basic ")).decode()
        if server.fixed_answer is not None:
            return server.fixed_answer
        if server.is_down or self.path != "/oauth2/token":
            return 503 if server.is_down else 404, {}
        if list(map(unquote_plus, login.split(":"))) != [CLIENT_ID, server.secret]:
            return 401, {"error": "invalid_client"}
        if form.get("grant_type") != ["client_credentials"]:
            return 400, {"error": "unsupported_grant_type"}
        if form.get("scope", [SCOPE]) != [SCOPE]:
            return 400, {"error": "invalid_scope"}
        server.issued += 1
        return 200, {"access_token": server.sign_token(), "token_type": "Bearer", "expires_in": server.lifetime_s}

    def log_message(self, *_: object) -> None:
        pass


def _encode(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


@contextmanager
def serving_tokens(host: str, lifetime_s: int, tls: TlsSettings | None = None) -> Iterator[TokenServer]:
    """Run an OAuth server for the length of the block."""
    with TokenServer(host, lifetime_s, tls) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@dataclass(frozen=True)
class ManagedServers:
    """The addresses and credentials of the servers. ``operator`` is Kafka's listener without a login, on loopback."""

    kafka: str
    operator: str
    ca: Path | None
    tokens: TokenServer
    redis: str
    redis_replica: str
    redis_password: str
    topic_prefix: str = TOPIC_PREFIX
    client_id: str = CLIENT_ID

    @property
    def token_url(self) -> str:
        return self.tokens.url

    @property
    def client_secret(self) -> str:
        return self.tokens.secret

    @property
    def kafka_security(self) -> str:
        return "sasl_ssl" if self.ca else "sasl_plaintext"

    @property
    def environment(self) -> dict[str, str]:
        """The variables with which services and commands log in."""
        return {
            "FLOBC_KAFKA_SECURITY": self.kafka_security,
            "FLOBC_KAFKA_SASL_MECHANISM": "OAUTHBEARER",
            "FLOBC_KAFKA_TOKEN_URL": self.token_url,
            "FLOBC_KAFKA_USER": self.client_id,
            "FLOBC_KAFKA_PASSWORD": self.client_secret,
            "FLOBC_KAFKA_CA": str(self.ca or ""),
            "FLOBC_KAFKA_TOPIC_PREFIX": self.topic_prefix,
            "FLOBC_REDIS_PASSWORD": self.redis_password,
        }

    def open_admin(self) -> closing[KafkaAdminClient]:
        return closing(KafkaAdminClient(bootstrap_servers=self.operator))


@contextmanager
def managed_servers(
    folder: Path, host: str = _LOOPBACK, ca: Path | None = None, token_lifetime_s: int = 60
) -> Iterator[ManagedServers]:
    """Run all servers at the IP address ``host`` of this machine, with their files in ``folder``.

    With ``ca`` (of ``build_authority``), Kafka and the token endpoint use TLS. Redis never does.
    """
    require_kafka(in_container=False)
    tls = ca and build_tls(ca, "managed", f"IP:{host}")
    password = secrets.token_hex(12)
    with ExitStack() as stack:
        tokens = stack.enter_context(serving_tokens(host, token_lifetime_s, tls))
        kafka, operator = _start_kafka(stack, folder / "kafka", host, tokens, tls)
        master = _start_redis(stack, folder / "redis", host, password)
        replica = _start_redis(stack, folder / "replica", host, password, master)
        yield ManagedServers(kafka, operator, ca, tokens, master, replica, password)


def _start_kafka(
    stack: ExitStack, folder: Path, host: str, tokens: TokenServer, tls: TlsSettings | None
) -> tuple[str, str]:
    folder.mkdir(parents=True)
    port = find_free_port(host)
    operator, controller = (f"{_LOOPBACK}:{find_free_port()}" for _ in range(2))
    keys = folder / "keys.json"
    keys.write_text(tokens.encode_keys())

    properties = _PROPERTIES.format(
        address=f"{host}:{port}",
        operator=operator,
        controller=controller,
        security="SASL_SSL" if tls else "SASL_PLAINTEXT",
        folder=folder,
        prefix=TOPIC_PREFIX,
        oauth=_OAUTH,
        keys=keys.as_uri(),
        issuer=_ISSUER,
        audience=_AUDIENCE,
    )
    if tls is not None:
        (folder / "broker.pem").write_text(tls.key.read_text() + tls.certificate.read_text())
        properties += f"ssl.keystore.type=PEM\nssl.keystore.location={folder}/broker.pem\n"
    file = folder / "server.properties"
    file.write_text(properties)

    classes = f"{fetch_jars()}/*:{folder}"
    source = Path(__file__).with_name("TopicPolicy.java")
    subprocess.run([find_program("javac"), "-proc:none", "-cp", classes, "-d", folder, source], check=True)

    java = [*_JAVA, f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={keys.as_uri()}", "-cp", classes]
    storage = ["kafka.tools.StorageTool", "format", "--standalone", "-t", "M" * 21 + "A", "-c", str(file)]
    subprocess.run([*java, *storage], check=True, capture_output=True)

    process = _start(stack, folder, [*java, "kafka.Kafka", str(file)])
    process.wait_until(lambda: is_port_open(host, port), _START_S)
    return f"{host}:{port}", operator


def _start_redis(stack: ExitStack, folder: Path, host: str, password: str, master: str = "") -> str:
    folder.mkdir(parents=True)
    port = find_free_port(host)
    lines = [
        f"bind {host}",
        f"port {port}",
        f"dir {folder}",
        f"requirepass {password}",
        f"masterauth {password}",
        "appendonly no",
        'save ""',
        'rename-command CONFIG ""',
        "maxmemory-policy volatile-lru",
        "repl-diskless-sync-delay 0",
    ]
    if master:
        lines.append(f"replicaof {master.replace(':', ' ')}")
    (folder / "redis.conf").write_text("\n".join([*lines, ""]))

    process = _start(stack, folder, [find_program("redis-server"), str(folder / "redis.conf")])
    process.wait_until(lambda: is_port_open(host, port), _START_S)
    if master:
        with redis.Redis(host, port, password=password) as client:
            process.wait_until(lambda: client.info()["master_link_status"] == "up", _START_S)
    return f"{host}:{port}"


def _start(stack: ExitStack, folder: Path, command: list[str]) -> DetachedProcess:
    process = DetachedProcess(folder.name, folder / "pid", folder / "log")
    process.start(command)
    stack.callback(process.kill)
    return process


def limit_client(address: str, client_id: str, **rates: float) -> None:
    """Give a client quotas at a broker without logins, such as ``consumer_byte_rate``."""
    entity = [AlterClientQuotasRequest.EntryData.EntityData(entity_type="client-id", entity_name=client_id)]
    changes = [
        AlterClientQuotasRequest.EntryData.OpData(key=key, value=rate, remove=False) for key, rate in rates.items()
    ]
    entries = [AlterClientQuotasRequest.EntryData(entity=entity, ops=changes)]
    protocol = KafkaProtocol()  # the library's admin client has no method for quotas
    protocol.send_request(AlterClientQuotasRequest(version=0, entries=entries, validate_only=False))
    with connect_directly(address) as connection:
        connection.settimeout(_START_S)
        connection.sendall(protocol.send_bytes())
        while not (answers := protocol.receive_bytes(data := connection.recv(4096))):
            assert data, "the broker has closed the connection"
    assert answers[0][1].entries[0].error_code == 0, answers
