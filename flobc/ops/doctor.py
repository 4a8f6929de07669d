"""Diagnoses a chain and its servers for ``flobc doctor``: what is wrong and how to fix it. It changes nothing.

Each ``check_`` function yields findings and does not stop at the first problem. ``examine`` runs the checks for
everything that the user named: a directory, Kafka, Redis or ledgers.
"""

import dataclasses
import platform
import shlex
import ssl
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path
from typing import Literal

from flobc.adapters.filesystem.key_files import is_private, load_key_file
from flobc.adapters.grpc import Timeouts, is_serving
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import (
    COPIES,
    KafkaSettings,
    Replication,
    TokenEndpoint,
    check_topic,
    describe_replication,
    get_version,
    get_wanted_in_sync,
    list_brokers,
    list_risks,
    list_volumes,
    read_newest,
    read_socket_buffers,
)
from flobc.adapters.redis.client import RedisClient, check_server
from flobc.adapters.redis.settings import RedisSettings, show_address
from flobc.adapters.redis.stores import get_prefix
from flobc.analysis.absences import compute_attendance, read_attendance
from flobc.analysis.convergence import ChainCommands, describe_convergence
from flobc.analysis.data_coverage import DataCoverage
from flobc.analysis.directory_commands import find_commands
from flobc.analysis.health import Health, compute_stall_s, judge_health, read_health
from flobc.analysis.problem_notices import Notice, NoticeWatch, list_sentences, read_watch
from flobc.analysis.recent_rounds import WINDOW
from flobc.analysis.stalled_round import find_stalled_round
from flobc.chain.annotations import NO_ANNOTATIONS, Annotations
from flobc.chain.block_checks import read_certified_state
from flobc.chain.local_system_directory import is_system_directory, list_processes, load_plan, shares_disk_with_kafka
from flobc.chain.offchain_metadata import find_annotations
from flobc.chain.readers import open_chain
from flobc.chain.reconfiguration import describe_progress
from flobc.chain.run_directory import is_run_directory, load_genesis
from flobc.errors import FlobcError, UsageError
from flobc.node.log_monitor import describe_split_seals
from flobc.node.retention import compute_updates_window_s
from flobc.ops.local.data_coverage import find_system_coverage
from flobc.ops.open_round import read_open_round
from flobc.ports.http_proxy import HttpProxy
from flobc.ports.ledger_client import LedgerPeer, build_light_client
from flobc.ports.stores import Usage
from flobc.ports.tls_diagnosis import ask_for_expiry, connect_directly
from flobc.ports.topics import get_topic_names
from flobc.protocol.blocks import Backstop, Block, compute_header_digest
from flobc.protocol.certificates import get_configured_at
from flobc.protocol.consensus.due_trainers import list_due_trainers
from flobc.protocol.consensus.node_names import get_names
from flobc.protocol.consensus.reconfiguration import list_unconfirmed
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.genesis import Genesis
from flobc.protocol.messages import Seal, read_signed
from flobc.protocol.roles.light_client import LightClient
from flobc.protocol.roles.log_divergence import SplitSeals, judge_seals
from flobc.protocol.sync_schemes import count_needed
from flobc.protocol.versions import PROTOCOL_VERSION
from flobc.runtime import connection_monitor, flood_monitor, log_mismatch
from flobc.runtime.connection_monitor import describe_expiry, describe_throttling, is_expiring, read_expiries
from flobc.runtime.disk_usage import SOON_DAYS, UsageRecord, find_records, measure_disk, measure_redis, show_record
from flobc.runtime.health_issues import BACKDOORS_FILE_NAME, COMMON_EXAMPLES_WARNING_FILE, read_health_issues
from flobc.runtime.participation_monitor import compute_quiet_span
from flobc.runtime.settings import find_kafka, find_redis, find_tls
from flobc.study_proof.chain_study import build_annotations, read_study
from flobc.study_proof.proof import StartedStudy
from flobc.study_proof.stored_study import read_annotations
from flobc.text.formatting import show_count
from flobc.version import __version__

MIN_BUFFER_BYTES = 1_000_000
"""A connection carries one buffer per round trip. With this size, that is 10 MB/s at 100 ms."""
NEWEST_RECORDS = 500
"""How many records of the log are searched for the last seal."""
SKEW_S = 2.0
"""Smallest clock difference that is reported. TLS certificates and timestamps in logs depend on clocks."""
WARNING_FILES = (
    connection_monitor.FILE_NAME,
    flood_monitor.FILE_NAME,
    log_mismatch.FILE_NAME,
    COMMON_EXAMPLES_WARNING_FILE,
)
"""The files in a service's data directory whose lines are warnings."""
LAG = 3
"""How many blocks a ledger may lag behind another while the chain grows."""
VOTE_BLOCKS = 20
"""How many blocks are searched for votes. A round can close before the slowest validator votes."""
MAX_NAMED = 5
CONVERGENCE = "convergence"
"""The name of the check that says that the model has converged."""
HEALTH = "health"
"""The name of the check that says whether the chain trains, or for whom it waits."""
ATTENDANCE = "attendance"
"""The name of the check that says whether rounds get the updates of enough trainers."""
_LOG_TAIL_BYTES = 4_096
_TIMEOUTS = Timeouts(call_s=5.0, stream_s=10.0, retry_s=1.0)

Level = Literal["ok", "warning", "problem"]


@dataclass(frozen=True)
class CheckResult:
    """The result of one check.

    Attributes:
        level: Only a ``problem`` changes the command's exit code.
        check: What was checked, in a few words.
        message: What was found, and what to do about it.
        fix: A command that solves the problem, if there is one.
    """

    level: Level
    check: str
    message: str
    fix: str | None = None


def check_versions() -> Iterator[CheckResult]:
    """Yield the installed versions."""
    yield CheckResult("ok", "python", platform.python_version())
    yield CheckResult("ok", "flobc", f"{__version__}, protocol version {PROTOCOL_VERSION}")
    try:
        yield CheckResult("ok", "torch", version("torch"))
    except PackageNotFoundError:
        yield CheckResult("warning", "torch", "not installed: trainers and validators need it, ledgers do not.")


def check_store(usage: Usage, root: Path | None) -> CheckResult:
    """Return whether a store has room, and for how many days. ``root`` has earlier measurements of a local system."""
    earlier_records = {} if root is None else find_records(root)
    record = earlier_records.get(usage.store, UsageRecord(usage)).take(usage)
    days_left = record.days_left
    check = f"space of {usage.store}"
    if not usage.is_full and (days_left is None or days_left > SOON_DAYS):
        return CheckResult("ok", check, show_record(record))

    fixes = {"disk": f"du -sh {root}/*", "redis": f"redis-cli CONFIG SET maxmemory {2 * usage.limit_bytes}"}
    message = f"{show_record(record)}; delete files there or give it more space."
    return CheckResult("problem" if usage.is_full else "warning", check, message, fixes.get(usage.store))


def check_keys(root: Path) -> Iterator[CheckResult]:
    """Yield which keys of a system's nodes are damaged or readable by other users.

    Services report themselves if their key is not a member's (``check_health_issues``).
    """
    paths = sorted((root / "nodes").glob("*/key"))
    num_sound_keys = 0
    for path in paths:
        check = f"key of {path.parent.name}"
        try:
            load_key_file(path)
        except UsageError as error:
            yield CheckResult("problem", check, str(error))
            continue

        if not is_private(path):
            yield CheckResult("problem", check, f"other users can read the secret key {path}.", f"chmod 600 {path}")
        else:
            num_sound_keys += 1

    if num_sound_keys:
        yield CheckResult("ok", "keys", f"{num_sound_keys} of {len(paths)} usable and private")


def check_processes(root: Path) -> Iterator[CheckResult]:
    """Yield which processes of a local system run."""
    processes = list_processes(root)
    for name, pid in processes.items():
        if pid is None:
            reason = read_exit_reason(root / "nodes" / name / "log")
            message = f"does not run; it ended with: {reason}." if reason else "does not run."
            yield CheckResult("problem", name, message, f"flobc up --dir {root}")

    num_running = sum(pid is not None for pid in processes.values())
    if num_running:
        yield CheckResult("ok", "processes", f"{num_running} of {len(processes)} run")


def check_coverage(coverage: DataCoverage | None, advice: str) -> Iterator[CheckResult]:
    """Yield how much of the training data has no trainer, with ``advice`` if any has none; nothing if it is unknown."""
    if coverage is None:
        return
    if coverage.unused:
        yield CheckResult("warning", "training data", f"{coverage.describe()}; {advice}.")
    else:
        yield CheckResult("ok", "training data", coverage.describe())


def read_exit_reason(log: Path) -> str:
    """Return the error with which a service ended, or an empty string when its log does not end with an error."""
    try:
        with log.open("rb") as file:
            file.seek(max(0, log.stat().st_size - _LOG_TAIL_BYTES))
            lines = file.read().decode(errors="replace").splitlines()
    except OSError:
        return ""
    if not lines:
        return ""

    program, _, sentence = lines[-1].partition(": ")
    return sentence.rstrip(".") if program.startswith("flobc-") else ""


def check_kafka(
    address: str,
    genesis: Genesis | None,
    root: Path | None = None,
    rounds: int | None = None,
    client: LightClient | None = None,
) -> Iterator[CheckResult]:
    """Yield whether Kafka answers and has room, whether the chain's topics are sound, and whether the chain grows.

    Args:
        address: Kafka's address. Credentials and certificates come from the environment, as for services.
        genesis: The chain's genesis. Without it, topics and progress are not checked.
        root: The directory of a local system, whose earlier measurements show how fast the disk fills.
        rounds: The height at which training ends, if it does.
        client: A light client that knows the chain's reconfigurations. By default, it knows only the genesis.
    """
    pauses_s: list[float] = []
    try:
        settings = dataclasses.replace(
            find_kafka(address, "doctor"), connect_timeout_s=5, request_timeout_s=5, on_throttle=pauses_s.append
        )
        yield from check_own_certificates("KAFKA", settings.tls_ca_file, settings.tls_certificate_file)
        yield CheckResult("ok", "Kafka", f"answers at {address}, version {get_version(settings)} or newer")
    except FlobcError as error:
        yield CheckResult("problem", "Kafka", str(error))
        return

    try:
        yield from _check_kafka_certificates(settings)
        yield from check_socket_buffers(read_socket_buffers(settings))
        if root is None or not shares_disk_with_kafka(root):
            yield from (check_store(usage, root) for usage in list_volumes(settings))
    except FlobcError as error:  # the other brokers may serve the chain
        yield CheckResult("warning", "Kafka's brokers", f"one of them does not answer: {error}")

    if genesis is None:
        yield CheckResult(
            "warning", "topics and progress", "not checked, because the genesis is missing; give --genesis."
        )
    else:
        yield from _check_topics(settings, client or LightClient(genesis), genesis, rounds)

    if pauses_s:
        yield CheckResult("warning", "Kafka's quota", describe_throttling(f"this command for {sum(pauses_s):.1f} s"))


def _check_kafka_certificates(settings: KafkaSettings) -> Iterator[CheckResult]:
    if settings.security_protocol.endswith("SSL"):
        files = (settings.tls_ca_file, settings.tls_certificate_file, settings.tls_key_file)
        yield from check_server_certificates("Kafka", list_brokers(settings), _build_context(*files), settings.proxy)
    endpoint = settings.token_source
    if isinstance(endpoint, TokenEndpoint) and endpoint.has_tls:
        yield from check_server_certificates(
            "token endpoint", [endpoint.address], endpoint.build_context(), endpoint.proxy
        )


def check_own_certificates(prefix: str, ca: Path | None, certificate: Path | None) -> Iterator[CheckResult]:
    """Yield when the files of the variables ``FLOBC_<prefix>_CA`` and ``FLOBC_<prefix>_CERTIFICATE`` expire."""
    files = {f"FLOBC_{prefix}_{kind}": path for kind, path in (("CA", ca), ("CERTIFICATE", certificate)) if path}
    for name, expiry_s in read_expiries(files).items():
        yield check_expiry(f"certificate in {name}", expiry_s, time.time())


def check_server_certificates(
    role: str,
    addresses: Iterable[str],
    context: ssl.SSLContext,
    proxy: HttpProxy | None = None,
    server_name: str | None = None,
) -> Iterator[CheckResult]:
    """Yield when the servers' certificates expire. Other checks report a server that makes no TLS connection."""
    connect = connect_directly if proxy is None else proxy.connect
    for address in addresses:
        expiry_s = ask_for_expiry(address, context, connect, server_name)
        if expiry_s is not None:
            yield check_expiry(f"certificate of {role} {address}", expiry_s, time.time())


def check_expiry(check: str, expiry_s: float, now_s: float) -> CheckResult:
    """Return whether a certificate is valid for long enough."""
    level: Level = "ok"
    if expiry_s <= now_s:
        level = "problem"
    elif is_expiring(expiry_s, now_s):
        level = "warning"
    return CheckResult(level, check, describe_expiry(expiry_s, now_s))


def _build_context(ca: Path | None, certificate: Path | None, key: Path | None) -> ssl.SSLContext:
    """Return a client's TLS context from these files. Without ``ca``, it trusts the system's authorities."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with suppress(OSError):  # other checks report a file that cannot be used
        if ca is None:
            context.load_default_certs()
        else:
            context.load_verify_locations(ca)
        if certificate is not None:
            context.load_cert_chain(certificate, key, "")
    return context


def _check_topics(
    settings: KafkaSettings, client: LightClient, genesis: Genesis, rounds: int | None
) -> Iterator[CheckResult]:
    """Yield whether the chain's two topics have sound settings and enough copies, and whether the log still grows."""
    log_topic, updates_topic = get_topic_names(genesis)
    newest_configuration = client.get_configuration(get_configured_at(client.reconfigurations) + 1)
    window_s = compute_updates_window_s(newest_configuration.params.sync)

    # The log needs exactly one partition and unlimited retention. The updates need a retention of ``window_s``.
    for name, partitions, retention_s in ((log_topic, 1, None), (updates_topic, None, window_s)):
        check = f"topic {settings.get_topic(name)}"
        try:
            if not check_topic(settings, name, partitions, retention_s):
                yield CheckResult("warning", check, "does not exist yet; the first validator that starts creates it.")
                continue

            risks = [CheckResult("warning", check, risk) for risk in list_risks(settings, name, retention_s)]
            yield from risks or [CheckResult("ok", check, "settings are correct")]

            copies_result = check_copies(settings.get_topic(name), describe_replication(settings, name))
            yield copies_result
            if name == log_topic and copies_result.level != "problem":
                records = read_newest(settings, log_topic, NEWEST_RECORDS)
                yield check_progress(client, records, time.time(), rounds)
        except FlobcError as error:
            yield CheckResult("problem", check, str(error))


def check_socket_buffers(buffers: Mapping[str, int]) -> Iterator[CheckResult]:
    """Yield whether a broker's socket buffers limit nodes that are far away. Yield nothing if they are unknown."""
    small_buffers = {name: size for name, size in buffers.items() if 0 < size < MIN_BUFFER_BYTES}
    if small_buffers:
        # One buffer per round trip of 0.1 s gives size / 0.1 bytes per second, which is size / 1e5 MB/s.
        megabytes_per_s = min(small_buffers.values()) / 1e5
        yield CheckResult(
            "warning",
            "Kafka's socket buffers",
            f"they limit a connection with a round trip of 100 ms to about {megabytes_per_s:.1f} MB/s; set "
            f"{' and '.join(small_buffers)} to -1 in each broker's properties, and restart the brokers one by one.",
        )
    elif buffers:
        yield CheckResult("ok", "Kafka's socket buffers", "large enough for nodes that are far away")


def check_copies(name: str, replication: Replication) -> CheckResult:
    """Return whether a topic can be written, and whether it would survive the loss of a broker."""
    check = f"copies of {name}"
    copies = replication.copies
    min_in_sync = min(replication.min_in_sync or 1, copies)
    leaderless_partitions = [number for number, count in sorted(replication.in_sync.items()) if not count]
    in_sync = min(replication.in_sync.values(), default=0)

    if leaderless_partitions:
        numbers = ", ".join(map(str, leaderless_partitions))
        return CheckResult("problem", check, f"no broker leads the partitions {numbers}; start the missing brokers.")
    if in_sync < min_in_sync:
        message = f"only {in_sync} of {copies} are in sync, but a write needs {min_in_sync}; start the missing brokers."
        return CheckResult("problem", check, message)
    if in_sync < copies:
        return CheckResult("warning", check, f"only {in_sync} of {copies} are in sync; start the missing brokers.")

    if copies < min(COPIES, replication.brokers):
        message = (
            f"{copies}, although Kafka has {replication.brokers} brokers, so fewer failures lose the topic; add copies."
        )
        return CheckResult("warning", check, message, "kafka-reassign-partitions.sh --help")
    if replication.min_in_sync is None:
        return CheckResult("ok", check, f"{copies}, all in sync")
    if min_in_sync < get_wanted_in_sync(copies):
        message = f"{copies}, but a record counts when only one has it, so the loss of that broker can lose it."
        alter = f"--alter --entity-type topics --entity-name {name} --add-config min.insync.replicas=2"
        return CheckResult("warning", check, message, f"kafka-configs.sh --bootstrap-server ADDRESS {alter}")

    if copies == 1:
        return CheckResult("ok", check, "1, on the only broker; if its disk is lost, so is the topic")
    return CheckResult("ok", check, f"{copies}, all in sync; a write needs {min_in_sync}")


def check_progress(
    client: LightClient, records: Sequence[tuple[float, bytes]], now_s: float, rounds: int | None
) -> CheckResult:
    """Return whether the chain still grows, by the same time limit as the alert ChainStalled.

    Blocks have no time, so the age of the newest block is that of the seal that completed its certificate.

    Args:
        client: The light client that knows the validators and params of each height.
        records: The newest records of the log, each with the broker's time in seconds.
        now_s: The current time in seconds.
        rounds: The height at which training ends, if it does. A chain that has reached it may stand still.
    """
    if not records:
        return CheckResult("warning", "progress", "the log is empty, so no validator has begun to work yet.")

    certified_at_s = _list_certified(client, records)
    height = max(certified_at_s, default=0)
    if rounds and height >= rounds:
        return CheckResult("ok", "progress", f"training is finished at block {height}")

    split = _find_split_seals(client, records, above=height)
    if split is not None:
        fix = "flobc ops continue-chain --help"
        return CheckResult("problem", "progress", describe_split_seals(split), fix)

    oldest_record_s, _ = records[0]
    since_s = certified_at_s.get(height, oldest_record_s)
    age_s = max(0.0, now_s - since_s)
    limit_s = compute_stall_s(client.get_configuration(height + 1).params)
    if height > 0:
        age = f"block {height} was sealed {age_s:.0f} s ago"
    else:
        age = f"no block was sealed for at least {age_s:.0f} s"
    if age_s <= limit_s and not height and len(records) >= NEWEST_RECORDS:  # they would hide a stall of any length
        message = (
            f"not checked, because the log's newest {len(records)} records have no block and cover only {age_s:.0f} s. "
            "If this repeats, see `flobc docs TopicFlooded`."
        )
        return CheckResult("warning", "progress", message)
    if age_s <= limit_s:
        return CheckResult("ok", "progress", age)

    advice = (
        "see `flobc docs ChainStalled`. If training is finished, name its last height with --rounds. If its "
        "validators have changed, give --ledger too."
    )
    return CheckResult("problem", "progress", f"{age}, so the chain stands still; {advice}")


def _read_seals(client: LightClient, records: Sequence[tuple[float, bytes]]) -> Iterator[tuple[float, Seal]]:
    """Yield the time and the seal of each record that is a seal of a validator in force at the seal's height."""
    # Each configuration comes into force at one of these heights.
    first_heights = [1, *(reconfiguration.header.height + 1 for reconfiguration in client.reconfigurations)]
    all_validators = {key for height in first_heights for key in client.get_configuration(height).validators}

    for time_s, value in records:
        seal = read_signed(value, Seal, client.head.chain, all_validators)
        if seal is not None and seal.validator in client.get_configuration(seal.height).validators:
            yield time_s, seal


def _find_split_seals(client: LightClient, records: Sequence[tuple[float, bytes]], above: int) -> SplitSeals | None:
    """Return split seals that end the chain for good, or None. Only heights greater than ``above`` are examined."""
    seals_by_height: dict[int, dict[bytes, bytes]] = {}
    for _, seal in _read_seals(client, records):
        if seal.height > above:
            header_by_validator = seals_by_height.setdefault(seal.height, {})
            header_by_validator.setdefault(seal.validator, seal.header)  # a validator's first seal counts

    for height, header_by_validator in seals_by_height.items():
        split = judge_seals(client.get_configuration(height), height, header_by_validator)
        if split is not None:
            return split
    return None


def _list_certified(client: LightClient, records: Sequence[tuple[float, bytes]]) -> dict[int, float]:
    """Return the heights that a quorum has sealed within these records, each with the time when the quorum was there.

    Single seals prove nothing: a faulty validator can sign any height, and any client can repeat a seal.
    """
    signers: dict[tuple[int, bytes], set[bytes]] = {}
    certified_at_s: dict[int, float] = {}
    for time_s, seal in _read_seals(client, records):
        header_signers = signers.setdefault((seal.height, seal.header), set())
        header_signers.add(seal.validator)
        if len(header_signers) >= client.get_configuration(seal.height).quorum:
            certified_at_s.setdefault(seal.height, time_s)
    return certified_at_s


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
        context = _build_context(settings.tls_ca, settings.tls_certificate, settings.tls_key)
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


def check_grpc_certificates(ledgers: Sequence[str], validators: Sequence[str]) -> Iterator[CheckResult]:
    """Yield when the certificates for mutual TLS expire.

    Raises:
        UsageError: If the TLS settings are wrong.
    """
    if (tls := find_tls()) is None:
        return
    yield from check_own_certificates("GRPC", tls.ca, tls.certificate)
    context = _build_context(tls.ca, tls.certificate, tls.key)
    context.set_alpn_protocols(["h2"])  # gRPC's server accepts nothing else
    for role, addresses in (("ledger", ledgers), ("validator", validators)):
        yield from check_server_certificates(role, addresses, context, tls.proxy, tls.server_name)


def check_serving(role: str, addresses: tuple[str, ...]) -> Iterator[CheckResult]:
    """Yield which services are not serving.

    Raises:
        UsageError: If the TLS files cannot be read.
    """
    tls = find_tls()
    serving = [address for address in addresses if is_serving(address, tls)]
    for address in addresses:
        if address not in serving:
            yield CheckResult(
                "problem",
                f"{role} {address}",
                "is not serving: it has stopped, or still replays the chain; see its log.",
            )
    if serving:
        yield CheckResult("ok", f"{role}s", f"{len(serving)} of {len(addresses)} serving")


def check_heads(addresses: tuple[str, ...], genesis: Genesis | None) -> Iterator[CheckResult]:
    """Yield whether all ledgers serve the same chain with a valid certificate, and up to which block.

    Raises:
        UsageError: If the TLS files cannot be read.
    """
    tls = find_tls()
    with ExitStack() as stack:
        clients = {
            address: stack.enter_context(closing(LedgerClient((address,), tls, _TIMEOUTS))) for address in addresses
        }
        heads: dict[str, Block | None] = {}
        for address, client in clients.items():
            try:
                heads[address] = client.get_head()
                _require_certified(heads[address], genesis, client)
            except FlobcError as error:
                heads.pop(address, None)
                yield CheckResult("problem", f"ledger {address}", str(error))

        if heads:
            yield from compare_heads(heads, lambda address, height: clients[address].get_block(height))


def compare_heads(
    heads: dict[str, Block | None], get_block: Callable[[str, int], Block | None]
) -> Iterator[CheckResult]:
    """Yield whether all ledgers have the same block at the highest height that all of them have reached.

    Args:
        heads: The newest block of each ledger by its address, or None if it has none.
        get_block: Returns the block of a height from the ledger at an address.
    """
    heights = {address: 0 if block is None else block.height for address, block in heads.items()}
    common_height = min(heights.values())
    newest_height = max(heights.values())

    digests = {}
    if common_height > 0:
        for address in heads:
            try:
                block = get_block(address, common_height)
            except FlobcError as error:
                yield CheckResult("problem", f"ledger {address}", str(error))
            else:
                digests[address] = b"" if block is None else compute_header_digest(block.header)

    if len(set(digests.values())) > 1:
        answers = ", ".join(f"{address} has {digest.hex()[:12] or 'none'}" for address, digest in digests.items())
        message = f"the ledgers disagree on block {common_height}: {answers}; find the wrong store and rebuild it."
        yield CheckResult("problem", "heads", message, "flobc ops rebuild-ledger --help")
        return

    for address, height in heights.items():
        if newest_height - height > LAG:
            message = f"is at block {height}, but another ledger is at {newest_height}."
            yield CheckResult("warning", f"ledger {address}", message)
    if len(digests) == len(heads) or common_height == 0:
        yield CheckResult("ok", "heads", f"all ledgers agree on block {common_height}")


def _require_certified(head: Block | None, genesis: Genesis | None, ledger: LedgerPeer) -> None:
    if head is not None and genesis is not None:
        build_light_client(genesis, ledger).require_certified(head.header, head.certificate)


def check_health_issues(root: Path) -> Iterator[CheckResult]:
    """Yield what the nodes of a local system have reported: why they take no part, backdoors, and warnings."""
    for directory in sorted((root / "nodes").glob("*")):
        yield from map(describe_health_issue, read_health_issues(directory))
        for line in read_health_issues(directory, BACKDOORS_FILE_NAME):
            yield describe_backdoor(directory.name, line)
        for file in WARNING_FILES:
            yield from (CheckResult("warning", directory.name, line) for line in read_health_issues(directory, file))


def describe_health_issue(line: str) -> CheckResult:
    """Return the finding for a line of a service's file of health issues."""
    node, _, cause = line.partition(": ")
    return CheckResult("problem", node, f"does not take part: {cause}")


def describe_backdoor(validator: str, line: str) -> CheckResult:
    """Return the finding for a line of a validator's file of backdoors."""
    return CheckResult("problem", validator, line)


def check_participation(
    addresses: tuple[str, ...], genesis: Genesis, root: Path | None = None, rounds: int | None = None
) -> Iterator[CheckResult]:
    """Yield the chain's health, which members have not contributed to recent blocks, and the chain's notices.

    Raises:
        UsageError: If the TLS files cannot be read.
    """
    with closing(LedgerClient(addresses, find_tls(), _TIMEOUTS)) as client:
        try:
            state = read_certified_state(genesis, client)
            annotations = NO_ANNOTATIONS if root is None else find_annotations(root)
            annotations = replace(annotations, names=get_names(genesis, state.core))
            if (study := fetch_study(client, genesis)) is not None:
                annotations = build_annotations(study)
                consents = f"{study.proposed.proposal.name}: {', '.join(study.consents)} consented"
                yield CheckResult("ok", "study", consents)

            yield from compare_members(state, client)
            yield from check_plans(state)

            watch = read_watch(build_light_client(genesis, client), client.get_block, state.height, annotations.sites)
            notices = watch.list_notices() + compute_attendance(state.params, state.core).list_notices()
            yield from check_notices(notices, state.height, annotations)
            yield from check_convergence(watch, root, annotations)

            last_height = rounds or annotations.rounds
            is_converged = bool(watch.find_convergence())
            yield check_health(
                judge_health(client.get_pulse(), state.params, state.height, last_height, is_converged=is_converged)
            )
        except FlobcError as error:
            yield CheckResult("problem", "participation", str(error))


def fetch_study(ledger: LedgerPeer, genesis: Genesis) -> StartedStudy | None:
    """Return the chain's study, or None. Of several ledgers, one that makes up a study is skipped (CHAIN-58).

    Raises:
        DataError: If all ledgers have an invalid proof.
        TransientError: If none answers.
    """
    read = partial(read_study, genesis=genesis, source="the ledgers")
    ledger.pin_genesis(genesis)
    proof = ledger.get_study(read)
    return None if proof is None else read(proof)


def check_plans(state: ChainState) -> Iterator[CheckResult]:
    """Yield what a change of the chain waits for, if validators have approved one."""
    scheduled_plan = state.core.scheduled
    num_approvals = sum(entry.plan is not None for entry in state.core.approvals.values())
    fix = "flobc ops reconfigure status --help"
    if scheduled_plan is not None:
        level: Level = "warning" if list_unconfirmed(state) else "ok"
        yield CheckResult(
            level, "plan", f"a quorum approves a plan, and {describe_progress(state, scheduled_plan.plan)}."
        )
    elif num_approvals:
        yield CheckResult(
            "warning", "plan", f"{num_approvals} validators approve a plan, but {state.quorum} must agree.", fix
        )


def learn_reconfigurations(addresses: tuple[str, ...], genesis: Genesis) -> LightClient:
    """Return a light client that knows the ledgers' reconfigurations. Other checks report ledgers that fail."""
    client = LightClient(genesis)
    if addresses:
        with closing(LedgerClient(addresses, find_tls(), _TIMEOUTS)) as ledger, suppress(FlobcError):
            client.learn(read_certified_state(genesis, ledger).reconfigurations)
    return client


def check_run(root: Path) -> Iterator[CheckResult]:
    """Yield the notices and the health of a run or a stopped system."""
    try:
        with closing(open_chain(root)) as reader:
            annotations = read_annotations(reader, root)
            watch = read_watch(reader.light_client, reader.block, reader.height, annotations.sites)
            notices = watch.list_notices()
            try:
                notices += read_attendance(reader, reader.height).list_notices()
            except UsageError as error:  # the log needs a plug-in rule that is not allowed here
                yield CheckResult("warning", "learning", f"Absent trainers are not shown: {error}")
            yield from check_notices(notices, reader.height, annotations)
            yield from check_convergence(watch, root, annotations)
            yield check_health(read_health(reader, annotations.rounds, is_converged=bool(watch.find_convergence())))
    except FlobcError as error:
        yield CheckResult("problem", "learning", str(error))


def check_health(health: Health) -> CheckResult:
    """Return a chain's health as ``flobc status`` and the pages give it. Only a long wait is a problem."""
    if health.is_stalled:
        return CheckResult("problem", HEALTH, f"{health} See `flobc docs ChainStalled`.")
    return CheckResult("ok", HEALTH, str(health))


def check_notices(notices: Sequence[Notice], height: int, annotations: Annotations) -> Iterator[CheckResult]:
    """Yield the notices that hold after the block at ``height`` as warnings, or that there are none."""
    sentences = list_sentences(notices, annotations)
    yield from (CheckResult("warning", "learning", sentence) for sentence in sentences)
    if height and not sentences:
        yield CheckResult("ok", "learning", f"the last {min(height, WINDOW)} blocks give no notice")


def check_convergence(watch: NoticeWatch, root: Path | None, annotations: Annotations) -> Iterator[CheckResult]:
    """Yield that the model has converged, if it has. ``root`` is the directory of a run or a system, if known."""
    if not watch.find_convergence():
        return
    coverage = find_system_coverage(root) if root is not None and is_system_directory(root) else None
    yield build_convergence_result(watch.height, find_commands(root), annotations, coverage)


def build_convergence_result(
    height: int, commands: ChainCommands, annotations: Annotations, coverage: DataCoverage | None
) -> CheckResult:
    """Return the finding for a converged model. It is a warning only if part of the data has no trainer."""
    level: Level = "warning" if coverage is not None and coverage.unused else "ok"
    return CheckResult(level, CONVERGENCE, describe_convergence(height, commands, annotations, coverage))


def compare_members(state: ChainState, ledger: LedgerPeer) -> Iterator[CheckResult]:
    """Yield how many trainers recently had an update in a block, and how many validators voted."""
    heights = range(max(1, state.height - VOTE_BLOCKS + 1), state.height + 1)
    blocks = [block for block in map(ledger.get_block, heights) if block is not None]
    yield from _check_trainers(state, blocks)
    yield _check_validators(state, blocks)
    yield from _check_assessments(state, blocks)


def _check_trainers(state: ChainState, blocks: Sequence[Block]) -> Iterator[CheckResult]:
    """Yield how many trainers recently had an update in a block, and how many of these blocks took no step.

    A trainer whose updates are rejected takes part too. The notice for lost weight reports it, with the cause.
    """
    span = compute_quiet_span(state.params.sync)
    window_start = state.height - span
    recent_blocks = [block for block in blocks if block.height > window_start]
    cancelled_blocks = [block for block in recent_blocks if block.header.backstop is Backstop.NO_STEP]

    num_active = 0
    inactive_names = []
    for key, entry in state.core.trainers.items():
        if entry.last_decided_height is not None and entry.last_decided_height > window_start:
            num_active += 1
        elif entry.admitted_height <= window_start:  # a trainer that was admitted recently is not missed yet
            inactive_names.append(state.get_name(key))
    what = f"had an update in the last {span} blocks"
    yield _describe_activity("trainers", num_active, len(state.core.trainers), what, inactive_names)

    if cancelled_blocks:
        cause = "the backstop cancelled it, because the accepted updates together raised the validators' loss"
        blocks_text = show_count(len(recent_blocks), "block")
        yield CheckResult("ok", "steps", f"{len(cancelled_blocks)} of the last {blocks_text} took no step: {cause}")


def _check_validators(state: ChainState, blocks: Sequence[Block]) -> CheckResult:
    """Return how many validators have a vote or a seal in these blocks."""
    active_keys: set[bytes] = set()
    for block in blocks:
        active_keys.update(vote.validator for votes in block.body.votes for vote in votes.votes)
        active_keys.update(seal.validator for seal in block.certificate)

    count = len(state.validators)
    silent_names = [state.get_name(key) for key in state.validators if key not in active_keys]
    # Before the first block, nobody is expected to have voted.
    names_to_report = silent_names if state.height > 0 else []
    what = f"voted in the last {VOTE_BLOCKS} blocks"
    return _describe_activity("validators", count - len(silent_names), count, what, names_to_report)


def _check_assessments(state: ChainState, blocks: Sequence[Block]) -> Iterator[CheckResult]:
    """Yield a warning for each validator that seals blocks, but has missed the last pass of most of them (JOINT-5).

    Because it writes to the log, such a validator does not stay marked as absent, and each pass waits for it again.
    """
    scored_blocks = [block for block in blocks if block.body.passes and block.header.validators == state.validators]
    sealers = {seal.validator for block in scored_blocks for seal in block.certificate}

    for key in sorted(sealers.difference(state.core.muted)):
        num_missed = sum(key not in block.body.passes[-1].measurements for block in scored_blocks)
        if num_missed > max(1, len(scored_blocks) // 2):  # one is usual for a validator that has just started
            yield CheckResult(
                "warning",
                "assessments",
                f"{state.get_name(key)} has not assessed {num_missed} of the last {len(scored_blocks)} rounds in time. "
                "Its data is not heard, and each pass waits for it; see its log, or give it more CPU.",
            )


def _describe_activity(role: str, active: int, count: int, what: str, missed: Sequence[str]) -> CheckResult:
    """Return how many of ``count`` members did ``what``. It is a warning if there are ``missed`` members to name."""
    message = f"{active} of {count} {what}"
    if not missed:
        return CheckResult("ok", f"active {role}", message)
    return CheckResult("warning", f"active {role}", f"{message}; see the logs of {_show_names(missed)}.")


def _show_names(names: Sequence[str]) -> str:
    return ", ".join(names[:MAX_NAMED]) + (", ..." if len(names) > MAX_NAMED else "")


@dataclass(frozen=True)
class DoctorTarget:
    """What ``examine`` checks. Checks of a field that is not set are skipped.

    Attributes:
        root: The directory of a run or of a local system.
        genesis: The chain's genesis, against which topics and blocks are checked.
        kafka: Kafka's address.
        redis: Redis's address.
        ledgers: The gRPC addresses of the ledgers.
        validators: Those of the validators.
        rounds: The height at which training ends. A chain that has reached it may stand still.
    """

    root: Path | None = None
    genesis: Genesis | None = None
    kafka: str | None = None
    redis: str | None = None
    ledgers: tuple[str, ...] = ()
    validators: tuple[str, ...] = ()
    rounds: int | None = None


def check_open_round(target: DoctorTarget, genesis: Genesis) -> Iterator[CheckResult]:
    """Yield whether rounds get the updates of enough trainers. Other checks report servers that fail."""
    try:
        with closing(LedgerClient(target.ledgers, find_tls(), _TIMEOUTS)) as client:
            state = read_certified_state(genesis, client)
            is_study = fetch_study(client, genesis) is not None
    except FlobcError:
        return

    is_finished = target.rounds is not None and 0 < target.rounds <= state.height  # 0 rounds means no end
    try:
        if target.kafka is not None and not is_finished:
            state = read_open_round(target.kafka, state)
        yield check_attendance(state, target, is_study=is_study)
    except FlobcError as error:
        yield CheckResult("warning", ATTENDANCE, f"not checked: {error}")


def check_attendance(state: ChainState, target: DoctorTarget, *, is_study: bool = False) -> CheckResult:
    """Check whether enough trainers send updates for rounds to close (SYNC-30).

    If the open round is stalled, the result names the trainers for which it waits. Otherwise it says how many trainers
    a round needs.

    Raises:
        UsageError: If the round needs a plug-in that is not allowed here.
    """
    stalled_round = find_stalled_round(state)
    if stalled_round is None:
        return _check_spare_trainers(state)

    message = (
        f"{stalled_round.describe()}. Start those that do not run. If one has published its update, Kafka has "
        "lost or withholds it; see `flobc docs ChainStalled`."
    )
    if stalled_round.option is None or is_study:  # no plan can change a study's params
        return CheckResult("warning", ATTENDANCE, message)

    message += " Continue without them only if they are gone, and you trust most of the others."
    return CheckResult("warning", ATTENDANCE, message, _build_attendance_command(target, state, stalled_round.option))


def _check_spare_trainers(state: ChainState) -> CheckResult:
    """Report how many of the due trainers a round needs. Warn if some are silent, and no further one may fail."""
    due_trainers = list_due_trainers(state.core.trust, state.core.trainers)
    num_needed = count_needed(state.params.sync, len(due_trainers))
    message = f"a round needs updates of {num_needed} of the {show_count(len(due_trainers), 'trainer')} that are due"

    absent_trainers = {absence.trainer for absence in compute_attendance(state.params, state.core).absences}
    silent_names = sorted(map(state.get_name, absent_trainers.intersection(due_trainers)))
    num_spare = len(due_trainers) - len(silent_names) - num_needed
    if not silent_names or not num_needed or num_spare > 0:
        return CheckResult("ok", ATTENDANCE, message)

    names = _show_names(silent_names)
    return CheckResult("warning", ATTENDANCE, f"{message}, so one more silent trainer stalls the chain; start {names}.")


def _build_attendance_command(target: DoctorTarget, state: ChainState, option: str) -> str:
    """Return the command line that proposes and approves a plan with this ``--min-attendance``."""
    plan_name = f"attendance-{state.height}-{option.rstrip('%')}.plan"
    if target.root is not None and is_system_directory(target.root):
        location = shlex.quote(str(target.root))
        plan = shlex.quote(str(target.root / plan_name))
        approval = f"--dir {location}"
    else:
        location = ",".join(target.ledgers)
        plan = plan_name
        approval = f"--genesis GENESIS --kafka {target.kafka} --ledger {location}" + " --key KEY" * state.quorum

    propose = f"flobc ops reconfigure propose {location} --min-attendance {option} --out {plan}"
    return f"{propose} && flobc ops reconfigure approve {plan} {approval} --yes --wait"


def find_target(root: Path) -> DoctorTarget:
    """Return what to examine for a chain's directory.

    Raises:
        DataError: If the directory holds no chain.
    """
    genesis = load_genesis(root)
    if not is_system_directory(root):
        return DoctorTarget(root, genesis)
    plan = load_plan(root)
    return DoctorTarget(
        root=root,
        genesis=genesis,
        kafka=plan.kafka,
        redis=plan.redis,
        ledgers=plan.ledgers,
        validators=plan.validators,
        rounds=plan.rounds,
    )


def find_rounds(target: DoctorTarget) -> int | None:
    """Return the rounds of the study that the ledgers serve, or None. Other checks report ledgers that fail."""
    if target.ledgers and target.genesis is not None:
        with closing(LedgerClient(target.ledgers, find_tls(), _TIMEOUTS)) as ledger, suppress(FlobcError):
            if (study := fetch_study(ledger, target.genesis)) is not None:
                return study.proposed.proposal.rounds
    return None


def examine(target: DoctorTarget) -> Iterator[CheckResult]:
    """Run all checks that apply to a target and yield their findings."""
    yield from check_versions()

    if target.root is not None:
        yield check_store(measure_disk(target.root), target.root)
        yield from check_keys(target.root)
        if is_system_directory(target.root):
            if not any(list_processes(target.root).values()):  # each server would only time out
                yield CheckResult("problem", "processes", "none runs.", f"flobc up --dir {target.root}")
                yield from check_health_issues(target.root)
                yield from check_run(target.root)
                return
            yield from check_processes(target.root)
            yield from check_coverage(find_system_coverage(target.root), "run all trainers of the genesis")
            yield from check_health_issues(target.root)
        elif is_run_directory(target.root):
            yield from check_run(target.root)

    if target.kafka is not None:
        client = None if target.genesis is None else learn_reconfigurations(target.ledgers, target.genesis)
        rounds = target.rounds or find_rounds(target)
        yield from check_kafka(target.kafka, target.genesis, target.root, rounds, client)
    elif target.ledgers and target.genesis is None:
        yield CheckResult("warning", "progress", "not checked, because the genesis is missing; give --genesis.")

    if target.redis is not None:
        yield from check_redis(target.redis, target.genesis, target.root)

    if target.ledgers or target.validators:
        yield from check_grpc_certificates(target.ledgers, target.validators)
    if target.validators:
        yield from check_serving("validator", target.validators)
    if target.ledgers:
        yield from check_serving("ledger", target.ledgers)
        yield from check_heads(target.ledgers, target.genesis)
        if target.genesis is not None:
            yield from check_participation(target.ledgers, target.genesis, target.root, target.rounds)
            yield from check_open_round(target, target.genesis)
