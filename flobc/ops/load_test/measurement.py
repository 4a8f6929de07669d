"""Measures the steps of a load test, one after the other, on one system.

Each step scales the system, waits until all trainers contribute, warms up, and measures for the planned time. Then it
verifies that the new blocks are intact and no update was lost. Trainers stop only before the last step is verified.
"""

import dataclasses
import functools
import itertools
import json
import math
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import read_regular, write_atomically
from flobc.adapters.filesystem.directory_locks import list_contents
from flobc.adapters.filesystem.text_files import load_json_lines
from flobc.adapters.grpc import TlsSettings
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.adapters.kafka import KafkaTopic
from flobc.adapters.prometheus.metric_definitions import Phase
from flobc.chain.archived_chain import ArchiveParts
from flobc.chain.readers.remote_ledgers import LedgerReader
from flobc.errors import UsageError, VerificationError
from flobc.ops.load_test.backstop import has_backstop
from flobc.ops.load_test.block_verifier import BlockVerifier
from flobc.ops.load_test.delivery_check import AnnouncedBlock, BlockArrivals, DeliveryCheck, DeliveryStatus
from flobc.ops.load_test.local_scaler import scale
from flobc.ops.load_test.node_metrics import (
    BusyReadings,
    compute_busy_share,
    read_busy,
    read_min_interval,
)
from flobc.ops.load_test.phases import Announce, announcing
from flobc.ops.load_test.plan import LoadPlan, LoadStep, Window
from flobc.ops.load_test.targets import LoadTarget, read_step
from flobc.ops.load_test.timetable import Activity, Timetable, find_scaling
from flobc.ops.local.system import Say
from flobc.ops.polling import wait_until
from flobc.ports.scaler import ScaledRole, Usage
from flobc.ports.topics import get_topic_names
from flobc.protocol.blocks import compute_header_digest
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.params import ChainParams
from flobc.protocol.sync_schemes import SyncParams
from flobc.text.formatting import show_count

MEASUREMENTS = "measurements.jsonl"
PLAN = "plan.json"
SOURCE = "plan.yaml"
"""A copy of the plan file, to repeat the load test."""
CAUGHT_UP_BLOCKS = 3
"""Before a step is measured, this many new blocks together must contain updates of exactly the step's trainers."""
MIN_ROUNDS = 2
DELIVERY_CHECK_S = 60.0
EARLIER_BLOCKS = 16
"""Blocks from before the test that are read too. They say which of its first updates were awaited or overtaken."""
_MAX_BYTES = 1 << 28


@dataclass(frozen=True)
class Measurement:
    """The result of measuring a step once.

    Attributes:
        trainers: The step's number of trainers.
        validators: Its number of validators.
        repeat: Which repeat of the step this is, from 1.
        seconds: The time from the block before the measured ones to the last of them.
        decided: The number of updates in the measured blocks.
        accepted: The number of those that were accepted.
        round_s: The seconds from each of these blocks to the next.
        cores: The number of processors that each role used on average.
        machine_share: The share of processors in use on the busiest machine, or None if unknown.
        checks: Descriptions of the invariants that were verified.
        others_share: The share of all machines' processors that processes outside the load test used, or None.
        settings: The task and the main rules of the last measured block, read from the chain.
        deadlines: The number of measured rounds that waited until their deadline.
        busy_share: The share of the time in which the busiest node of a role computed, for roles where it is known.
        passes: The number of passes of joint scoring in the measured blocks.
        shortened: The number of measured rounds in which the backstop shortened or cancelled the step.
        blocks: Which blocks of which chain were measured, and with how many members, read from the chain.
        min_interval_s: The shortest round that the trainers allow, or None if unknown.
        joining_blocks: How many blocks after they were ready all trainers had taken part; None if none was added.
        sync: The chain's synchronisation scheme.
        round_timeout_ms: Its timeout.
    """

    trainers: int
    validators: int
    repeat: int
    seconds: float
    decided: int
    accepted: int
    round_s: tuple[float, ...]
    cores: Mapping[str, float] = field(default_factory=dict)
    machine_share: float | None = None
    checks: Mapping[str, str] = field(default_factory=dict)
    others_share: float | None = None
    settings: str = ""
    deadlines: int = 0
    busy_share: Mapping[str, float] = field(default_factory=dict)
    passes: int = 0
    shortened: int = 0
    blocks: str = ""
    min_interval_s: float | None = None
    joining_blocks: int | None = None
    sync: str = ""
    round_timeout_ms: int = SyncParams.round_timeout_ms

    @property
    def step(self) -> LoadStep:
        """The measured ratio of trainers to validators."""
        return LoadStep(trainers=self.trainers, validators=self.validators)

    @property
    def updates_per_s(self) -> float:
        """Updates decided per second."""
        return self.decided / self.seconds


class MeasurementFile:
    """Stores the measurements of one plan in a directory.

    An incomplete last line is ignored, and its step is measured again.

    Args:
        directory: A new or empty directory, or one with earlier measurements of the same plan and target.
        plan: The load plan.
        target: The name of the measured system.

    Raises:
        UsageError: If the directory holds anything else.
    """

    def __init__(self, directory: Path, plan: LoadPlan, target: str) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self._path = directory / MEASUREMENTS
        # Tuples become lists, as in the stored file.
        description = json.loads(json.dumps({"target": target, "plan": plan.describe()}))

        stored_plan = read_regular(directory / PLAN, _MAX_BYTES)
        if stored_plan is None:
            if any(path.name != SOURCE for path in list_contents(directory)):
                raise UsageError(
                    f"The directory {directory} is not empty and does not hold a load test; choose another --out."
                )
            write_atomically(directory / SOURCE, [plan.source.encode()])
            write_atomically(directory / PLAN, [json.dumps(description, indent=2).encode()])
            return

        changed_field = _find_change(stored_plan, description)
        if changed_field is not None:
            raise UsageError(
                f"The directory {directory} holds measurements of a plan with a different {changed_field}, which "
                "cannot be compared; choose another --out, or continue with that plan."
            )

    def load(self) -> list[Measurement]:
        """Return all complete measurements."""
        return load_measurements(self._path.parent)

    def append(self, measurement: Measurement) -> None:
        """Save a measurement."""
        stored = read_regular(self._path, _MAX_BYTES) or b""
        complete_lines, _, _ = stored.rpartition(b"\n")
        line = json.dumps(dataclasses.asdict(measurement), sort_keys=True).encode()
        write_atomically(self._path, [complete_lines + b"\n" if complete_lines else b"", line + b"\n"])


def load_measurements(directory: Path) -> list[Measurement]:
    """Return all complete measurements in the output of a load test."""
    return load_json_lines(
        directory / MEASUREMENTS, lambda data: Measurement(**{**data, "round_s": tuple(map(float, data["round_s"]))})
    )


def _find_change(stored: bytes, described: Mapping[str, Any]) -> str | None:
    """Return the name of the first field in which two plans differ, or None."""
    try:
        stored_description = json.loads(stored)
        current_plan = described["plan"]
        if stored_description["target"] != described["target"]:
            return f"target ({stored_description['target']})"
        return next((name for name in current_plan if stored_description["plan"].get(name) != current_plan[name]), None)
    except ValueError, KeyError, TypeError, AttributeError:
        return "form (its plan.json is damaged)"


def compute_percentile(values: Sequence[float], share: float) -> float:
    """Return a percentile by the nearest-rank method; ``share`` is 0.95 for p95."""
    ordered = sorted(values)
    return ordered[max(0, math.ceil(share * len(ordered)) - 1)]


@contextmanager
def open_step_runner(
    system: LoadTarget, genesis: Genesis, plan: LoadPlan, timetable: Timetable, say: Say
) -> Iterator[StepRunner]:
    """Context manager: connect to a system, follow its chain, and yield the ``StepRunner`` that measures steps.

    Args:
        system: The running system.
        genesis: Its chain's genesis.
        plan: The load plan.
        timetable: The test's timetable, in which the runner records its activities.
        say: A function that shows a message to the user.

    Raises:
        TransientError: If the ledgers or Kafka do not answer.
        DataError: If they do not have this chain.
    """
    tls = system.tls
    with ExitStack() as stack:
        ledger = stack.enter_context(closing(LedgerClient(system.ledgers, tls)))
        reader = LedgerReader(system.ledgers, tls, genesis)
        arrivals = stack.enter_context(BlockArrivals(reader))  # closes the reader on exit

        start_height = 0 if system.is_new else _choose_start_height(reader)
        archive = stack.enter_context(closing(ArchiveParts(ledger.get_archive())))
        verifier = BlockVerifier(genesis, ledger, start_height, lambda: arrivals.height, archive.find_block)
        stack.enter_context(verifier)

        delivery = None
        if system.kafka is not None:
            updates_name = get_topic_names(genesis).updates
            topic = KafkaTopic(system.kafka, updates_name)
            delivery = stack.enter_context(DeliveryCheck(topic, lambda: arrivals.height, from_start=system.is_new))

        set_dashboard_phase = stack.enter_context(announcing(system.write_phase, say))
        yield StepRunner(
            system=system,
            plan=plan,
            say=say,
            announce=set_dashboard_phase,
            timetable=timetable,
            genesis=genesis,
            observers=ChainObservers(arrivals, verifier, delivery),
        )


def _choose_start_height(reader: LedgerReader) -> int:
    """Return the height after which an existing chain is verified: ``EARLIER_BLOCKS`` before its head, if possible."""
    # Verification starts from the genesis, at height 0, or from a stored block. Ledgers may have deleted old blocks.
    has_all_blocks = reader.first == 1
    lowest_start = 0 if has_all_blocks else reader.first
    return max(lowest_start, reader.height - EARLIER_BLOCKS)


@dataclass(frozen=True)
class ChainObservers:
    """What follows the chain during a load test. ``delivery`` is None if Kafka cannot be reached."""

    arrivals: BlockArrivals
    verifier: BlockVerifier
    delivery: DeliveryCheck | None


@dataclass(frozen=True)
class _Readings:
    """The counters of the nodes and of the machines at one time."""

    busy: Mapping[ScaledRole, BusyReadings]
    usage: Usage


class StepRunner:
    """Measures steps on one system.

    Args:
        system: The running system, which this scales.
        plan: The load plan, with the lengths of the phases and the timeouts.
        say: A function that shows a message to the user.
        announce: A function that tells the dashboards the current step and phase.
        timetable: The test's timetable, in which each activity is recorded.
        genesis: The chain's genesis.
        observers: The running threads that follow the chain's blocks and updates.
    """

    def __init__(
        self,
        system: LoadTarget,
        plan: LoadPlan,
        say: Say,
        announce: Announce,
        timetable: Timetable,
        genesis: Genesis,
        observers: ChainObservers,
    ) -> None:
        self._system = system
        self._plan = plan
        self._say = say
        self._announce = announce
        self._timetable = timetable
        self._genesis = genesis
        self._arrivals = observers.arrivals
        self._verifier = observers.verifier
        self._delivery_check = observers.delivery
        self._decisions = observers.verifier.decisions
        self._silence_s = plan.ready_timeout_s + genesis.params.sync.round_timeout_ms / 1000

    def measure(self, step: LoadStep, repeat: int, *, drain: bool) -> Measurement:
        """Measure one step.

        Args:
            step: The numbers of nodes.
            repeat: Which repeat of the step this is, from 1.
            drain: Whether to stop the trainers before the checks, so that these cover the last updates.

        Raises:
            VerificationError: If an invariant is violated.
            TransientError: If the chain stalls.
        """
        counts: dict[ScaledRole, int] = {"trainer": step.trainers, "validator": step.validators}
        joining_blocks = self._scale(step, counts)

        with ExitStack() as stack:
            metrics_addresses = {
                role: stack.enter_context(self._system.open_metrics(role, count)) for role, count in counts.items()
            }
            self._begin(step, "warm-up", Activity.WARM_UP, "warming up")
            self._await_window(self._plan.warm_up)

            # The counters are read just after a block, both before and after measuring, so they cover whole rounds.
            self._timetable.begin(Activity.READ_METRICS)
            stack.enter_context(self._verifier.pausing())
            start_readings = self._read_counters(metrics_addresses)
            self._begin(step, "measure", Activity.MEASURE, "measuring")
            blocks = self._await_window(self._plan.measure)
            self._timetable.begin(Activity.READ_METRICS)
            end_readings = self._read_counters(metrics_addresses)
            min_interval_s = read_min_interval(metrics_addresses["trainer"])

            if drain:
                self._drain(step)
            self._begin(step, "check", Activity.CHECK, "checking blocks and updates")
            checks = self._check()

        measurement = self._summarise(step, repeat, blocks, start_readings, end_readings)
        return dataclasses.replace(
            measurement, checks=checks, min_interval_s=min_interval_s, joining_blocks=joining_blocks
        )

    def _begin(self, step: LoadStep, phase: Phase, activity: Activity, description: str) -> None:
        self._announce(step, phase)
        self._timetable.begin(activity, f"{step.name}: {description}")

    def _read_counters(self, nodes: Mapping[ScaledRole, Sequence[str]]) -> _Readings:
        busy = {role: read_busy(addresses, self._say) for role, addresses in nodes.items()}
        return _Readings(busy, self._system.meter.read())

    def _scale(self, step: LoadStep, counts: Mapping[ScaledRole, int]) -> int | None:
        """Set the numbers of nodes, and wait until all trainers take part.

        Returns:
            How many blocks it took until all trainers took part once they were ready, or None if none was added.
        """
        present_step = read_step(self._system.scaler)
        first_height = self._arrivals.height + 1
        if (scaling := find_scaling(present_step, step)) is not None:
            self._begin(step, "scale", scaling, f"scaling from {present_step.name}")
        scale(self._system.scaler, counts, self._plan.ready_timeout_s)

        ready_height = self._arrivals.height
        self._begin(step, "scale", Activity.AWAIT_UPDATES, "waiting for all trainers to take part")
        self._await_trainers(step)
        adds_trainers = present_step.trainers < step.trainers
        return (
            self._decisions.count_joining_blocks(first_height, ready_height, step.trainers) if adds_trainers else None
        )

    def _await_trainers(self, step: LoadStep) -> None:
        """Wait until the newest blocks contain updates of all trainers."""

        def is_done(blocks: Sequence[AnnouncedBlock]) -> bool:
            if not blocks:
                return False
            last = blocks[-1].height
            self._verifier.catch_up(last)
            # After the backstop is turned off, steps need a few rounds to grow to their full length (JOINT-9).
            is_shortened = self._decisions.count_shortened(last, last) > 0
            if is_shortened and not has_backstop(self._verifier.get_configuration(last).params):
                return False
            return len(self._decisions.list_trainers(last - CAUGHT_UP_BLOCKS + 1, last)) == step.trainers

        what = f"updates of exactly {show_count(step.trainers, 'trainer')}"
        self._arrivals.wait(is_done, what, self._silence_s, self._plan.ready_timeout_s)

    def _drain(self, step: LoadStep) -> None:
        self._begin(step, "drain", Activity.REMOVE_TRAINERS, "stopping the trainers")
        scale(self._system.scaler, {"trainer": 0}, self._plan.ready_timeout_s)
        self._begin(step, "drain", Activity.DRAIN, "draining")
        self._arrivals.wait_for_silence(self._plan.drain.quiet_s, self._plan.drain.timeout_s)

    def _await_window(self, window: Window) -> tuple[AnnouncedBlock, ...]:
        """Wait until a phase of a step is over, and return its blocks. A phase starts and ends with a block."""
        first = self._arrivals.height  # the last block of the phase before
        rounds = max(MIN_ROUNDS, window.rounds or 0)

        def is_done(_: Sequence[AnnouncedBlock]) -> bool:
            blocks = self._arrivals.list_blocks(first)
            has_rounds = len(blocks) > rounds
            return has_rounds and blocks[-1].at_s - blocks[0].at_s >= (window.seconds or 0)

        self._arrivals.wait(is_done, "the rounds of a step", self._silence_s)
        return self._arrivals.list_blocks(first)

    def _check(self) -> dict[str, str]:
        """Verify all invariants after a step, and return what was verified, in words."""
        updates = self._check_updates()
        verified = f"blocks {self._verifier.start + 1} to {self._decisions.height} verified by certificates and bodies"
        return {
            "chain": verified + (", and the newest model by its digest" if self._verifier.check_model() else ""),
            "heights": self._check_heads(self._decisions.height),
            "updates": updates,
        }

    def _check_heads(self, height: int) -> str:
        """Check that all ledgers reached the same head."""
        digests_by_height = {block.height: block.digest for block in self._arrivals.list_blocks(0)}
        for address in self._system.ledgers:
            wait_until(
                functools.partial(_is_at, address, self._system.tls, height, digests_by_height),
                f"{address} to be at height {height}",
                DELIVERY_CHECK_S,
            )
        return f"no gap up to {height}, same head at {show_count(len(self._system.ledgers), 'ledger')}"

    def _check_updates(self) -> str:
        """Verify the new blocks and that no update was lost, and return what was verified, in words."""
        delivery = self._delivery_check
        if delivery is not None:
            delivery.catch_up(DELIVERY_CHECK_S)
        self._verifier.catch_up(self._arrivals.height)
        if delivery is None:
            return "none decided twice; lost updates not checked, because the Kafka address is unknown (--kafka)"

        statuses = delivery.count_statuses(self._decisions, self._verifier.find_name)
        if statuses[DeliveryStatus.LOST]:
            raise VerificationError(
                self._decisions.height,
                "ROUND-12",
                f"{statuses[DeliveryStatus.LOST]} updates were published completely and in time, but no block "
                "decides them",
            )
        words = ", ".join(f"{statuses[status]} {status.value}" for status in DeliveryStatus)
        return f"{sum(statuses.values())} published: {words}; none decided twice"

    def _summarise(
        self, step: LoadStep, repeat: int, blocks: Sequence[AnnouncedBlock], before: _Readings, after: _Readings
    ) -> Measurement:
        """Return the measurement for these blocks. The first one only marks the start, and is not measured."""
        first = blocks[1].height
        last = blocks[-1].height
        configuration = self._verifier.get_configuration(last)
        shares = {role: compute_busy_share(before.busy[role], after.busy[role]) for role in before.busy}

        chain = get_chain_id(self._genesis).hex()[:8]
        trainers = show_count(len(self._decisions.list_trainers(first, last)), "trainer")
        validators = show_count(len(configuration.validators), "validator")

        return Measurement(
            trainers=step.trainers,
            validators=step.validators,
            repeat=repeat,
            seconds=blocks[-1].at_s - blocks[0].at_s,
            decided=sum(block.decided for block in blocks[1:]),
            accepted=self._decisions.count_accepted(first, last),
            round_s=tuple(later.at_s - earlier.at_s for earlier, later in itertools.pairwise(blocks)),
            cores=compute_cores(before.usage, after.usage),
            machine_share=compute_machine_share(before.usage, after.usage),
            others_share=compute_others_share(before.usage, after.usage),
            settings=_describe_settings(self._genesis.task, configuration.params),
            sync=configuration.params.sync.scheme,
            round_timeout_ms=configuration.params.sync.round_timeout_ms,
            busy_share={role: share for role, share in shares.items() if share is not None},
            passes=self._decisions.count_passes(first, last),
            shortened=self._decisions.count_shortened(first, last),
            blocks=f"blocks {first} to {last} of chain {chain}, with {trainers} and {validators}",
            deadlines=self._decisions.count_deadlines(first, last),
        )


def _describe_settings(task: str, params: ChainParams) -> str:
    return (
        f"task {task}, sync {params.sync.scheme}, round timeout {params.sync.round_timeout_ms / 1000:g} s, "
        f"scoring {params.scoring.mode}, trust {params.trust.policy}, aggregator {params.aggregation.rule}, "
        f"codec {params.codec}, backstop {'on' if has_backstop(params) else 'off'}"
    )


def _is_at(address: str, tls: TlsSettings | None, height: int, digests_by_height: dict[int, bytes]) -> bool:
    """Return whether a ledger has reached a height. Raise VerificationError if its head is not one that was seen."""
    with closing(LedgerClient((address,), tls)) as client:
        head = client.get_head()
    if head is None or head.height < height:
        return height == 0
    digest = compute_header_digest(head.header)
    if digests_by_height.get(head.height, digest) != digest:
        raise VerificationError(head.height, "CHAIN-6", f"the ledger {address} has a different head than the others")
    return True


def compute_cores(before: Usage, after: Usage) -> dict[str, float]:
    """Return the average number of processors that each role used between two readings."""
    seconds = after.at_s - before.at_s
    if seconds <= 0:
        return {}
    return {role: max(0.0, (used - before.cpu_s.get(role, 0.0)) / seconds) for role, used in after.cpu_s.items()}


def compute_machine_share(before: Usage, after: Usage) -> float | None:
    """Return the share of processors in use on the busiest machine, or None without readings."""
    seconds = after.at_s - before.at_s
    shares = [
        (after.machine_s[name] - before.machine_s[name]) / (seconds * after.cores[name])
        for name in after.machine_s
        if name in before.machine_s and seconds > 0 and after.cores.get(name)
    ]
    return min(max(shares), 1.0) if shares else None  # a kubelet's counter and its time are not read at once


def compute_others_share(before: Usage, after: Usage) -> float | None:
    """Return the share of all processors that processes outside the load test used, or None without readings."""
    seconds = after.at_s - before.at_s
    cores = sum(after.cores.values())
    if seconds <= 0 or not cores or set(before.machine_s) != set(after.machine_s):
        return None
    busy = sum(after.machine_s.values()) - sum(before.machine_s.values())
    return max(0.0, busy / seconds - sum(compute_cores(before, after).values())) / cores
