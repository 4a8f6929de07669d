"""Measure how much longer rounds take while a client floods a topic at the advised quota.

``flobc up`` starts four trainers, four validators and a ledger, with real Kafka and Redis. Each kind of record is then
written to each topic for a few seconds: signed by a stranger, signed by a member, and forged in a member's name. All
records differ, so no cache helps. The table has the median time of a round beside that without a flood. The command
fails if a flood makes rounds more than twice as long. The machine must be idle.
"""

import argparse
import contextlib
import itertools
import os
import socket
import statistics
import struct
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import NamedTuple, get_args

from kafka.record.default_records import DefaultRecordBatchBuilder

from flobc.adapters.filesystem.key_files import load_key_file
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import KafkaSettings, KafkaTopic
from flobc.adapters.kafka.connection import BUNDLED_USER
from flobc.chain.local_system_directory import load_plan
from flobc.chain.machine_info import describe_machine
from flobc.chain.run_directory import load_genesis
from flobc.cli.main import main as flobc
from flobc.errors import FlobcError
from flobc.ops.generated_secrets import ensure_password
from flobc.ports.topics import FRAME_BYTES, get_topic_names
from flobc.protocol import messages
from flobc.protocol.configuration import Plan, get_first_configuration
from flobc.protocol.consensus.authentication import SENDING_RULES, TopicName
from flobc.protocol.consensus.ballots import MAX_LIST_LENGTH, pack_votes
from flobc.protocol.consensus.joins_and_equivocation import build_evidence
from flobc.protocol.consensus.voting import count_payload_chunks
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Record, Signed, encode_record, sign
from flobc.runtime.flood_monitor import compute_write_quota

MAX_RATIO = 2
WARM_UP_ROUNDS = 30
"""Kafka becomes faster during the first rounds."""
REQUESTS_PER_S = 20
FLOODS_PER_BASELINE = 12
"""The time without a flood is measured again after this many floods, because a machine's speed drifts."""
LARGE_BYTES = 50_000
"""The size of long records. Several of them fit into one flood."""
NEAR_HEIGHTS = 20
"""Records about the next rounds are spread over this many heights, from the chain's present one on."""
FAR_HEIGHT = 10**9
"""Seals name heights from here on. At a real height, they would convict the validator whose key signs them."""
WAIT_LIMIT_S = 120
STRANGER = Identity.from_seed(bytes(range(32)))
ZEROS = bytes(32)


class Flood(NamedTuple):
    """A row of the table. ``build`` returns a record for a number, given the chain's present height."""

    topic: TopicName
    records: str
    sender: str
    build: Callable[[int, int], bytes]

    @property
    def label(self) -> str:
        """The text in which ``--only`` searches."""
        return f"{self.topic} {self.records} {self.sender}"


class Forger:
    """Builds records of a chain. They are as short as their kind allows, because those cost the most per byte."""

    def __init__(self, genesis: Genesis, validator: Identity, trainer: Identity) -> None:
        self._genesis = genesis
        self._chain = get_chain_id(genesis)
        self._validator = validator
        self._trainer = trainer

    def list_floods(self) -> Iterator[Flood]:
        """Yield each kind of record from each kind of sender, and then the records that are the slowest to read."""
        for topic, kind in itertools.product(get_args(TopicName), get_args(Record)):
            member = self._trainer if kind in (messages.UpdateHeader, messages.Presence) else self._validator
            builders = {
                "stranger": partial(self._build_record, kind, STRANGER.public_key, STRANGER),
                "member": partial(self._build_record, kind, member.public_key, member),
            }
            if topic in SENDING_RULES[kind].topics:  # on the other topic, no node looks at the signature
                builders["forged"] = partial(self._build_record, kind, member.public_key, STRANGER)

            for sender, build in builders.items():
                yield Flood(topic, kind.__name__, sender, build)

        for topic in get_args(TopicName):
            yield Flood(topic, "one byte each", "stranger", lambda _number, _height: b"\x01")
        yield Flood("log", "long readys", "member", self._build_long_ready)
        yield Flood("log", "batches of verdicts", "member", self._build_long_ballots)
        yield Flood("log", "batches of false headers", "member", self._build_false_headers)

    def _build_record(self, kind: type[Record], key: bytes, signer: Identity, number: int, height: int) -> bytes:
        """Return an encoded record that names ``key`` as its sender. If its kind has a signature, ``signer`` signs."""
        if kind is messages.Evidence:  # two seals for different heights, which do not conflict
            first_seal = self._build_record(messages.Seal, key, signer, 2 * number, height)
            second_seal = self._build_record(messages.Seal, key, signer, 2 * number + 1, height)
            return encode_record(build_evidence(first_seal, second_seal))

        message = self._build_message(kind, key, number, height)
        return encode_record(sign(message, signer) if isinstance(message, Signed) else message)

    def _build_message(self, kind: type[Record], key: bytes, number: int, height: int) -> Record:
        """Return an unsigned message that passes as many checks as it can without changing what the rounds do."""
        if kind is messages.UpdateHeader:
            return self._build_header(key, FAR_HEIGHT + number)

        chain = self._chain
        unique = number.to_bytes(32, "big")
        soon = height + number % NEAR_HEIGHTS
        ballot = messages.Ballot(unique, (), b"")

        # The fields of each kind. They are built only on demand, because some are slow to build.
        arguments: dict[type[Record], Callable[[], tuple[object, ...]]] = {
            messages.VoteBatch: lambda: (chain, key, None, (), (ballot,)),
            messages.Timeout: lambda: (chain, key, soon, 1000 + number),
            messages.ScoringTimeout: lambda: (chain, key, soon, unique),
            messages.Ready: lambda: (chain, key, soon, unique, self._build_result(len(self._genesis.trainers))),
            messages.Seal: lambda: (chain, key, FAR_HEIGHT + number, unique),
            messages.Assessment: lambda: (chain, key, soon, unique, messages.Measurement(0, 0)),
            messages.Endorsement: lambda: (chain, key, soon, unique),
            messages.SeedShares: lambda: (chain, key, unique, ()),
            messages.Join: lambda: (chain, key, f"node-{number}", None),
            messages.Presence: lambda: (chain, key, 0, number, messages.Status.PRESENT),
            messages.MaskingKey: lambda: (chain, key, number, key, 1),
            messages.ReadingKey: lambda: (chain, key, FAR_HEIGHT + number, key),
            messages.Forget: lambda: (chain, key, number + 1),
            messages.Forgotten: lambda: (chain, key, number, unique),
            messages.Grant: lambda: (chain, key, number + 1, key, 1, 1),
            messages.Approve: lambda: (chain, key, number + 1, self._build_plan() if number % 2 else None),
            messages.RecoveryPiece: lambda: (chain, key, FAR_HEIGHT + number, 0, 2, b"", unique),
            messages.ReconfigurationProof: lambda: (FAR_HEIGHT + number, b"", self._forge_seals(key, unique)),
            messages.UpdateChunk: lambda: (unique, 0, (), b""),
        }
        return kind(*arguments[kind]())

    def _forge_seals(self, key: bytes, unique: bytes) -> bytes:
        """Return false signatures under ``key`` and further validators' keys, as many as a proof needs."""
        others = [validator for validator in self._genesis.validators if validator != key]
        signers = [key, *others][: get_first_configuration(self._genesis).quorum]
        signature = STRANGER.sign(unique)
        return b"".join(signer + signature for signer in signers)

    def _build_header(self, trainer: bytes, base_height: int) -> messages.UpdateHeader:
        codec = self._genesis.params.codec
        num_chunks = count_payload_chunks(self._genesis)
        return messages.UpdateHeader(self._chain, trainer, base_height, 0, 1, codec, 0, os.urandom(32), num_chunks, 1)

    def _build_plan(self) -> Plan:
        return Plan(self._chain, 0, get_first_configuration(self._genesis), admitted=(STRANGER.public_key,))

    def _build_result(self, num_updates: int) -> messages.RoundResult:
        return messages.RoundResult(
            ZEROS, shares=(0,) * num_updates, treatments=(messages.Treatment.USED,) * num_updates
        )

    def _build_long_ready(self, number: int, height: int) -> bytes:
        result = messages.RoundResult(ZEROS, treatments=(messages.Treatment.USED,) * LARGE_BYTES)
        ready = messages.Ready(self._chain, self._validator.public_key, height + number, ZEROS, result)
        return encode_record(sign(ready, self._validator))

    def _build_long_ballots(self, number: int, _height: int) -> bytes:
        verdicts = (messages.Verdict(0, messages.Fault.NONE, number),) * MAX_LIST_LENGTH
        ballots = (messages.Ballot(ZEROS, verdicts, b""),) * (LARGE_BYTES // (9 * MAX_LIST_LENGTH))
        batch = messages.VoteBatch(self._chain, self._validator.public_key, None, (), ballots)
        return encode_record(sign(batch, self._validator))

    def _build_false_headers(self, _number: int, height: int) -> bytes:
        """Return a validator's batch of votes on as many headers as a list may hold, all with forged signatures."""
        base_heights = (height + index % NEAR_HEIGHTS for index in range(MAX_LIST_LENGTH))
        headers = tuple(sign(self._build_header(self._trainer.public_key, base), STRANGER) for base in base_heights)

        votes = [messages.Vote(header.update_id, 0, messages.Fault.NONE, 0) for header in headers]
        ballots = pack_votes({}, headers, votes)
        batch = messages.VoteBatch(self._chain, self._validator.public_key, None, headers, ballots)
        return encode_record(sign(batch, self._validator))


def build_batches(records: Iterable[bytes], bytes_per_s: int, duration_s: float) -> list[bytes]:
    """Pack records into Kafka's batches for a flood of this rate and duration, one batch for each request.

    They are built in advance, because a client library would use much CPU time during the flood.
    """
    batches = []
    remaining_records = iter(records)
    while sum(map(len, batches)) < bytes_per_s * duration_s:
        builder = DefaultRecordBatchBuilder(
            magic=2,  # the version of the batch format
            compression_type=0,
            is_transactional=False,
            producer_id=-1,
            producer_epoch=-1,
            base_sequence=-1,
            batch_size=1_000_000,
        )
        for offset, record in enumerate(remaining_records):
            builder.append(offset, timestamp=None, key=None, value=record, headers=[])
            if builder.size() + FRAME_BYTES >= bytes_per_s / REQUESTS_PER_S:
                break
        batches.append(bytes(builder.build()))
    return batches


def log_in(connection: socket.socket, password: str) -> None:
    """Log in with SASL PLAIN. After a handshake of version 0, the credentials follow as a plain frame."""
    handshake = struct.pack(">hhihh", 17, 0, 0, -1, len("PLAIN")) + b"PLAIN"  # a header as in ``produce``
    for request in (handshake, f"\0{BUNDLED_USER}\0{password}".encode()):
        _exchange(connection, request)


def _exchange(connection: socket.socket, request: bytes) -> bytes:
    connection.sendall(struct.pack(">i", len(request)) + request)
    (size,) = struct.unpack(">i", connection.recv(4, socket.MSG_WAITALL))
    return connection.recv(size, socket.MSG_WAITALL) if size else b""


def produce(connection: socket.socket, topic: str, batch: bytes) -> None:
    """Append a batch to a topic's partition 0 with a Produce request of version 3, and wait for the answer."""
    name = struct.pack(">h", len(topic)) + topic.encode()
    header = struct.pack(">hhih", 0, 3, 0, -1)  # the request's type and version, its number, and no client id
    options = struct.pack(">hhi", -1, 1, 10_000)  # no transaction, acks=1, and the timeout in ms
    partitions = struct.pack(">iii", 1, 0, len(batch)) + batch  # a list of one partition: its index and its records
    topics = struct.pack(">i", 1) + name + partitions  # a list of one topic
    answer = _exchange(connection, header + options + topics)

    # The error code follows the name and four int32: the request's number, two lengths of lists, and the partition.
    (error,) = struct.unpack_from(">h", answer, len(name) + 4 * 4)
    if error:
        raise SystemExit(f"Kafka refused a batch with the error code {error}.")


class System:
    """A running system: when its blocks arrive, and a connection to its Kafka."""

    def __init__(self, root: Path) -> None:
        self.genesis = load_genesis(root)
        self.height = 0
        self._plan = load_plan(root)
        self._block_times_s: list[float] = []

        host, _, port = self._plan.kafka.rpartition(":")
        self._connection = socket.create_connection((host, int(port)))
        log_in(self._connection, ensure_password(root / "kafka"))
        threading.Thread(target=self._follow, daemon=True).start()

    def _follow(self) -> None:
        with contextlib.suppress(FlobcError):  # the ledger stops at the end
            for block in LedgerClient(self._plan.ledgers).follow(1):
                self._block_times_s.append(time.monotonic())
                self.height = block.height

    def wait_for(self, height: int) -> None:
        """Wait for the block at this height. By then, the nodes have also read all earlier records of the log."""
        deadline_s = time.monotonic() + WAIT_LIMIT_S
        while self.height < height:
            if time.monotonic() > deadline_s:
                raise SystemExit(f"The chain stands still at block {self.height}.")
            time.sleep(0.01)

    def read_records(self, topic: TopicName) -> list[bytes]:
        """Return the first records of a topic."""
        with KafkaTopic(KafkaSettings(self._plan.kafka), self._get_name(topic)) as reader:
            entries = []
            while not entries:
                entries = reader.read(1)
            return [entry.value for entry in entries]

    def _get_name(self, topic: TopicName) -> str:
        names = get_topic_names(self.genesis)
        return names.log if topic == "log" else names.updates

    def time_rounds(self, duration_s: float, topic: TopicName = "log", batches: Iterable[bytes] = ()) -> float:
        """Spread the batches evenly over ``duration_s``, and return the median time of the rounds that begin in it."""
        batches = list(batches)
        self.wait_for(self.height + 1)  # the measurement starts with a new round
        first_index = len(self._block_times_s) - 1
        start_s = time.monotonic()

        for number, batch in enumerate(batches):
            due_s = start_s + duration_s * number / len(batches)
            time.sleep(max(0.0, due_s - time.monotonic()))
            produce(self._connection, self._get_name(topic), batch)
        time.sleep(max(0.0, start_s + duration_s - time.monotonic()))

        self.wait_for(self.height + 1)
        times_s = self._block_times_s[first_index:]
        return statistics.median(later - earlier for earlier, later in itertools.pairwise(times_s))


def copy_record(records: list[bytes], number: int, _height: int) -> bytes:
    """Return the record with this number from an endless repetition of ``records``."""
    return records[number % len(records)]


def list_floods(root: Path, system: System) -> list[Flood]:
    """Return all floods: records that are built for the purpose, and copies of real ones."""
    validator = load_key_file(root / "nodes" / "validator-0" / "key")
    trainer = load_key_file(root / "nodes" / "trainer-0" / "key")
    floods = list(Forger(system.genesis, validator, trainer).list_floods())

    for topic in get_args(TopicName):
        real_records = system.read_records(topic)
        floods.append(Flood(topic, "copies", "stranger", partial(copy_record, real_records)))
    return floods


def measure(root: Path, options: argparse.Namespace) -> float:
    """Print a row for each flood, and return the largest factor by which a flood has lengthened the rounds."""
    system = System(root)
    system.wait_for(WARM_UP_ROUNDS)
    quota = options.quota or compute_write_quota(system.genesis)
    floods = [flood for flood in list_floods(root, system) if options.only in flood.label]

    print(f"Each flood writes {quota:,} bytes per second for {options.seconds} s.\n")
    print(f"{'topic':8} {'records':25} {'sender':9} {'round':>9} {'no flood':>9} {'ratio':>6}")
    ratios = []
    for index, flood in enumerate(floods):
        if index % FLOODS_PER_BASELINE == 0:
            baseline_s = system.time_rounds(options.seconds)

        records = (flood.build(number, system.height) for number in itertools.count())
        round_s = system.time_rounds(options.seconds, flood.topic, build_batches(records, quota, options.seconds))
        ratios.append(round_s / baseline_s)

        row = f"{flood.topic:8} {flood.records:25} {flood.sender:9}"
        print(f"{row} {round_s * 1000:6.0f} ms {baseline_s * 1000:6.0f} ms {ratios[-1]:6.2f}", flush=True)

    print(f"\n{len(ratios)} floods: median ratio {statistics.median(ratios):.2f}, largest {max(ratios):.2f}")
    return max(ratios)


def main() -> None:
    """Start a system, flood it, and stop it."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=2.0, help="the duration of each flood; default: 2")
    parser.add_argument("--parameters", type=int, default=100_000, help="the model's size; default: 100000")
    parser.add_argument("--quota", type=int, help="bytes per second; default: the advised quota for this model")
    parser.add_argument("--only", default="", help="only the rows that contain this text, such as 'log Seal'")
    options = parser.parse_args()

    print(describe_machine())
    with tempfile.TemporaryDirectory(prefix="flobc-bench-") as folder:
        root = Path(folder) / "chain"
        nodes = ["--trainers", "4", "--validators", "4", "--ledgers", "1", "--no-explorer"]
        task = f"synthetic:parameters={options.parameters}"
        try:
            with contextlib.redirect_stdout(sys.stderr):
                if flobc(["up", "--dir", str(root), "--task", task, *nodes, "--quiet"]) != 0:
                    raise SystemExit("The system did not start; the message above says why.")
            largest_ratio = measure(root, options)
        finally:
            if (root / "system.json").exists():
                flobc(["down", "--dir", str(root), "--quiet"])

    if largest_ratio > MAX_RATIO:
        raise SystemExit(f"A flood made rounds more than {MAX_RATIO} times as long.")


if __name__ == "__main__":
    main()
