"""A whole system on real servers that tests may hurt: kill, freeze, wipe, and see what becomes of the chain."""

import os
import re
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest

from flobc.adapters.detached_processes import DetachedProcess, LocalServer
from flobc.adapters.filesystem.key_files import load_key_file
from flobc.adapters.filesystem.stores import FilePayloads
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import KafkaSettings, KafkaTopic
from flobc.adapters.redis.client import RedisClient
from flobc.adapters.redis.settings import RedisSettings
from flobc.chain.local_system_directory import SystemPlan, get_process, get_server, list_processes, load_plan
from flobc.chain.readers import open_chain
from flobc.chain.readers.remote_ledgers import SystemReader
from flobc.chain.run_directory import load_genesis
from flobc.chain.verification import VerifyReport, verify_chain
from flobc.cli.main import main
from flobc.errors import TransientError
from flobc.explorer.login import build_link
from flobc.ops.local import system as local_system
from flobc.ops.local.kafka import find_runner
from flobc.ops.local.system_secrets import ensure_explorer_password
from flobc.ports.topics import get_topic_names
from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.consensus.state import ChainState, build_identity_key, build_round_view, is_decided
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.consensus.voting import is_base_open
from flobc.protocol.identity import Identity
from flobc.protocol.sync_schemes import has_enough
from tests.support import warm_launcher
from tests.support.costs import count_system
from tests.support.freezing import frozen
from tests.support.programs import require_kafka, require_redis
from tests.support.round_gate import RoundGate

PATIENCE_S = 120.0
"""For what must happen; a busy machine is not a failing test."""
POLL_S = 0.2
"""Most conditions open a connection. Asked four times as often, they take a fifth of a core."""
RECEIVING_S = 1.0
"""Time for validators to read an update from Kafka. Until they have stored it, tests cannot see it."""
TASK = "tests.support.paced_task:task"
TRAINERS = 2
VALIDATORS = 4
LEDGERS = 2
MIN_ATTENDANCE_PPM = 500_000
"""The chain continues with one of its two trainers, so that tests of a trainer's faults need no third process."""
ROUND_TIMEOUT_S = 2
OPTIONS = (
    "--task",
    TASK,
    "--trainers",
    str(TRAINERS),
    "--validators",
    str(VALIDATORS),
    "--round-timeout",
    f"{ROUND_TIMEOUT_S}s",
    "--min-attendance",
    f"{MIN_ATTENDANCE_PPM / 10_000:g}%",
)
SERVERS = ("kafka", "redis")
_HEIGHT = re.compile(r'"height": (\d+)|caught up at height (\d+)|an update from base (\d+)')
_LAST_BYTES = 8_192


class WholeSystem:
    """What ``flobc up`` started in ``root``; services and servers go by the names of ``flobc status``.

    With a task of ``paced_task.py``, the chain rests after block 1. It moves as far as ``wait_for_height`` asks, and
    freely inside ``moving``. With the address of a shared ``kafka``, it starts no broker of its own.
    """

    def __init__(
        self,
        root: Path,
        options: Sequence[str] = OPTIONS,
        ledgers: int = LEDGERS,
        explorer: bool = False,
        kafka: str = "",
    ) -> None:
        count_system()
        self.root = root
        self._shared_kafka = kafka
        self._explorer = explorer
        self._options = options
        self._ledgers = ledgers
        self._gate = RoundGate(root)
        self._gate.allow(1)
        self._checked = 0

    @property
    def plan(self) -> SystemPlan:
        return load_plan(self.root)

    @property
    def explorer_link(self) -> str:
        """The link that ``flobc up`` prints."""
        return build_link(f"http://{self.plan.explorer}", ensure_explorer_password(self.root))

    @contextmanager
    def starting_cheaply(self) -> Iterator[None]:
        """Let this process start services from the warm launcher, and on the shared Kafka if the system has one."""
        with pytest.MonkeyPatch.context() as patch:
            if not os.environ.get("FLOBC_TEST_COLD"):  # make soak measures memory, and kills during fsync
                patch.setattr(local_system, "start_together", warm_launcher.start_together)
            if self._shared_kafka:
                patch.setattr(local_system, "start_kafka", lambda *_, **__: SimpleNamespace(address=self._shared_kafka))
            yield

    def up(self) -> None:
        with self.starting_cheaply():
            self.up_like_a_user()

    def up_like_a_user(self) -> None:
        options = [*self._options, "--ledgers", str(self._ledgers)]
        if not self._explorer:
            options.append("--no-explorer")
        assert main(["up", "--dir", str(self.root), *options, "--quiet"]) == 0

    def down(self) -> None:
        with self.moving():  # a trainer finishes its training before it ends
            assert main(["down", "--dir", str(self.root), "--quiet"]) == 0

    def list_processes(self) -> dict[str, int | None]:
        return list_processes(self.root)

    def list_names(self, *roles: str) -> list[str]:
        """Names of the processes of these roles."""
        return [f"{role}-{index}" for role, index in self.plan.list_nodes() if role in roles]

    def kill(self, name: str) -> None:
        """End a process with kill -9."""
        process = self.get_process(name)
        if name == "kafka":
            container = find_runner(self.root / name, int(self.plan.kafka.rpartition(":")[2])).container
            process = LocalServer(process.name, process.pid_file, process.log, self.plan.kafka, container)
        process.kill()
        assert self.get_process(name).pid is None

    def begin_rounds(self) -> None:
        """Return while the members work on a block, and have another one ahead."""
        height = self.read_height()
        self._gate.allow(height + 3)
        self.wait_for_height(height + 1)

    def kill_in_a_round(self, *names: str) -> None:
        """End processes with kill -9 while the members work on a block."""
        self.begin_rounds()
        for name in names:
            self.kill(name)

    def restart(self) -> None:
        """Start whatever does not run, and return when it is ready."""
        with self.starting_cheaply():
            local_system.start_system(self.root, self._ledgers, lambda _: None)

    @contextmanager
    def moving(self) -> Iterator[None]:
        """Let the chain move freely, for a command that waits for blocks or a fault that must hit a running round."""
        with ExitStack() as ending:
            if not self._gate.is_open():
                self._gate.open()
                ending.callback(self._gate.close)
            yield

    @contextmanager
    def stepping(self) -> Iterator[None]:
        """Inside ``moving``: let a round be trained only when the test waits for its block."""
        self._gate.close()
        try:
            yield
        finally:
            self._gate.open()

    @contextmanager
    def paused(self, *names: str) -> Iterator[None]:
        """Processes that exist and do nothing, as on a machine that hangs."""
        numbers = [pid for name in names if (pid := self.get_process(name).pid) is not None]
        with frozen(*numbers):
            yield

    def get_process(self, name: str) -> DetachedProcess:
        if name in SERVERS:
            return get_server(self.root, name)
        role, _, index = name.partition("-")
        return get_process(self.root, role, int(index))

    def get_directory(self, name: str) -> Path:
        return self.root / "nodes" / name

    def load_identity(self, name: str) -> Identity:
        return load_key_file(self.get_directory(name) / "key")

    def read_progress(self, name: str) -> int:
        """The newest height that a service's log speaks of; -1 when there is none."""
        with self.get_process(name).log.open("rb") as log:
            log.seek(max(0, log.seek(0, os.SEEK_END) - _LAST_BYTES))
            text = log.read().decode(errors="replace")
        heights = [int(next(filter(None, match.groups()))) for match in _HEIGHT.finditer(text)]
        return heights[-1] if heights else -1

    def read_heads(self) -> list[tuple[int, bytes]]:
        """Height and header digest of the newest block of each ledger.

        Raises:
            TransientError: If a ledger does not answer.
        """
        heads = []
        for address in self.plan.ledgers:
            client = LedgerClient((address,))
            try:
                head = client.get_head()
            finally:
                client.close()
            heads.append((0, b"") if head is None else (head.height, compute_header_digest(head.header)))
        return heads

    def read_height(self) -> int:
        """The height that the ledgers tell, whichever of them answer; -1 while none does."""
        client = LedgerClient(self.plan.ledgers)
        try:
            head = client.get_head()
        except TransientError:
            return -1
        finally:
            client.close()
        return 0 if head is None else head.height

    def wait_until(self, what: str, condition: Callable[[], bool], timeout_s: float = PATIENCE_S) -> float:
        """Wait for a condition and return how long it took in seconds; fails with every process's last words."""
        start_s = time.monotonic()
        while not condition():
            if time.monotonic() - start_s > timeout_s:
                words = "\n".join(
                    f"{name}: {self.get_process(name).read_last_lines()}" for name in self.list_processes()
                )
                pytest.fail(f"After {timeout_s:.0f} s still not: {what}\n{words}")
            time.sleep(POLL_S)
        return time.monotonic() - start_s

    def advance_until(self, what: str, condition: Callable[[], bool], timeout_s: float = PATIENCE_S) -> float:
        """Like ``wait_until``, for a condition that needs more rounds."""
        with self.moving():
            return self.wait_until(what, condition, timeout_s)

    def wait_for_height(self, height: int, timeout_s: float = PATIENCE_S) -> float:
        self._gate.allow(height)
        return self.wait_until(f"block {height}", lambda: self.read_height() >= height, timeout_s)

    def wait_for_progress(self, name: str, height: int) -> float:
        return self.advance_until(f"{name} at height {height}", lambda: self.read_progress(name) >= height)

    def wait_for_blocks(self, count: int) -> float:
        """Wait until the chain has this many more blocks."""
        return self.wait_for_height(max(0, self.read_height()) + count)

    def report_recovery(self, fault: str, seconds: float) -> None:
        print(f"recovery: {fault}: {seconds:.1f} s")

    def check(self) -> VerifyReport:
        """Verify the whole chain, every model recomputed, while the trainers rest; no member may be convicted."""
        with self.paused(*self.list_names("trainer")):
            self.wait_for_agreement()
            reader = open_chain(self.root)
            try:
                report = verify_chain(reader, full=True)
                for height in range(self._checked + 1, reader.height + 1):
                    block = reader.block(height)
                    assert block is not None
                    assert not block.body.evidence, f"block {height} convicts a member"
                self._checked = reader.height
            finally:
                reader.close()  # type: ignore[attr-defined]
        assert report.complete, report.warnings
        return report

    def wait_for_agreement(self) -> list[tuple[int, bytes]]:
        """Wait until all updates are in blocks, and return the head of each ledger. The trainers must be paused."""
        heads: list[tuple[int, bytes]] = []

        def is_at_rest() -> bool:
            time.sleep(RECEIVING_S)
            try:
                state = self.read_state()
                is_idle = state.closed is None and not self._has_open_update(state)
                heads[:] = self.read_heads()
            except TransientError:
                return False
            return is_idle and set(heads) == {(state.height, state.head_digest if state.height else b"")}

        round_timeout_s = load_genesis(self.root).params.sync.round_timeout_ms / 1000
        self.wait_until("agreement of the ledgers", is_at_rest, PATIENCE_S + 2 * round_timeout_s)
        return heads

    def _has_open_update(self, state: ChainState) -> bool:
        """Return whether the stored updates will cause another block, at the latest at the deadline of the round."""
        stored = Counter(
            header
            for folder in self.root.glob("nodes/validator-*/payloads")
            for header in FilePayloads(folder).list_headers()
            if is_base_open(state, header.trainer, header.base_height)
            and (header.update_id in state.core.pending or build_identity_key(header) not in state.core.known)
        )
        decided = {item.header for item in state.core.pending.values() if is_decided(state, item)}
        headers = decided | {header for header, count in stored.items() if count >= state.quorum}
        return has_enough(state.params.sync, build_round_view(state, list(headers)))

    def read_state(self) -> ChainState:
        """Return the state at the end of the log.

        Raises:
            TransientError: If Kafka or the ledgers do not answer.
        """
        with closing(SystemReader(self.root)) as reader:
            state = reader.begin()
            for step in fold_log(reader.begin(), reader.records()):
                state = step.after
        return state

    @contextmanager
    def open_topics(self) -> Iterator[tuple[KafkaTopic, KafkaTopic]]:
        """The chain's topics, log and updates, as a stranger with access has them."""
        settings = KafkaSettings(self.plan.kafka, "stranger")
        topics = [KafkaTopic(settings, name) for name in get_topic_names(load_genesis(self.root))]
        try:
            yield topics[0], topics[1]
        finally:
            for topic in topics:
                topic.close(5)

    @contextmanager
    def open_redis(self) -> Iterator[RedisClient]:
        client = RedisClient(RedisSettings.from_url(self.plan.redis, "flobc"))
        try:
            yield client
        finally:
            client.close()


@contextmanager
def whole_system(
    root: Path, options: Sequence[str] = OPTIONS, ledgers: int = LEDGERS, explorer: bool = False, kafka: str = ""
) -> Iterator[WholeSystem]:
    """A system for tests that is stopped at their end; skips where there is no Kafka or Redis."""
    system = WholeSystem(root, options, ledgers, explorer, kafka)
    with running(system, system.up):
        yield system


@contextmanager
def running(system: WholeSystem, start: Callable[[], None]) -> Iterator[None]:
    """Start a system, and stop it in the end; skips where there is no Kafka or Redis."""
    if os.environ.get("FLOBC_TEST_REDIS"):
        pytest.skip("These tests kill their Redis, and FLOBC_TEST_REDIS names one that is not theirs.")
    require_kafka()
    require_redis()
    try:
        start()
        yield
    finally:
        if (system.root / "system.json").exists():
            system.down()
