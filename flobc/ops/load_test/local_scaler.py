"""Scales a local system and measures its CPU usage: the ports Scaler and UsageMeter for processes."""

import dataclasses
import os
import time
from collections import defaultdict
from collections.abc import Iterable, Mapping
from contextlib import closing
from pathlib import Path

import psutil

from flobc.adapters.filesystem.key_files import ensure_unused_key
from flobc.adapters.grpc import is_serving
from flobc.adapters.prometheus.scraping import read_metric
from flobc.chain.local_system_directory import (
    SystemPlan,
    get_process,
    get_server,
    list_processes,
    load_plan,
    require_more_blocks,
    save_plan,
)
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import load_genesis, load_settings
from flobc.errors import FlobcError, TransientError, UsageError
from flobc.ops.local.launcher import stop_processes
from flobc.ops.local.reconfiguration import set_validators
from flobc.ops.local.system import INVITATION, Say, start_node
from flobc.ops.polling import wait_until
from flobc.ports.scaler import SCALED_ROLES, ScaledRole, Scaler, Usage
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.params import MAX_VALIDATORS
from flobc.runtime.run_file import find_run_file
from flobc.text.formatting import show_count

READY_S = 300.0


class LocalScaler:
    """A ``Scaler`` for a system that ``flobc up`` started.

    Trainers of the genesis can stop and restart at any time. Additional trainers get a new key, reuse a member's shard
    and ask to join. Another number of validators is a change of the chain.

    Args:
        root: The system's directory.
        say: A function that tells the user which process starts or stops.
        timeout_s: The longest wait for the block that changes the validators.
    """

    def __init__(self, root: Path, say: Say = lambda _: None, timeout_s: float = READY_S) -> None:
        self._timeout_s = timeout_s
        self._root = root
        self._say = say
        self._started: set[int] = set()  # trainer processes
        self._genesis = load_genesis(root)
        self._settings = load_settings(root, self._genesis.params)

    def get_replicas(self, role: ScaledRole) -> int:
        """Return the desired number of trainers, or the number of running validators."""
        plan = load_plan(self._root)
        if role == "trainer":
            return plan.trainers
        return sum(get_process(self._root, role, index).pid is not None for index in range(len(plan.validators)))

    def validate_replicas(self, role: ScaledRole, replicas: int) -> None:
        """Check that this number of nodes is possible.

        Raises:
            UsageError: If it is not. The message says what would allow it.
        """
        if role == "trainer":
            self._validate_trainers(load_plan(self._root), replicas)
        elif not 1 <= replicas <= MAX_VALIDATORS:
            raise UsageError(f"A chain cannot have {replicas} validators; give 1 to {MAX_VALIDATORS}.")
        elif replicas != len(load_plan(self._root).validators):
            require_more_blocks(self._root, get_chain_id(self._genesis))

    def set_replicas(self, role: ScaledRole, replicas: int) -> None:
        """Start or stop processes.

        Raises:
            UsageError: If the number is not possible, or the validators' keys here are no quorum.
            FlobcError: If a new validator does not start.
            TransientError: If no block changes the validators in time.
        """
        self.validate_replicas(role, replicas)
        if role == "trainer":
            self._set_trainers(replicas)
        else:
            set_validators(self._root, replicas, self._timeout_s, self._say)

    def is_ready(self, role: ScaledRole) -> bool:
        """Return whether all nodes of a role work.

        Raises:
            FlobcError: If a trainer has ended.
        """
        plan = load_plan(self._root)
        if role == "validator":
            running_addresses = [
                address
                for index, address in enumerate(plan.validators)
                if get_process(self._root, role, index).pid is not None
            ]
            return all(map(is_serving, running_addresses))

        for index in _list_trainers(plan):
            process = get_process(self._root, role, index)
            if process.pid is None:
                raise FlobcError(
                    f"{process.name} ended right after its start; its log {process.log} ends with: "
                    f"{process.read_last_lines()}"
                )
        return all(_is_training(self._root, index) for index in self._started.intersection(_list_trainers(plan)))

    def _validate_trainers(self, plan: SystemPlan, replicas: int) -> None:
        """Check that this number of trainers fills whole processes, and that the chain would admit any new ones."""
        num_founders = len(self._genesis.trainers)
        if replicas < 0:
            raise UsageError(f"The number of trainers cannot be {replicas}; give 0 or more.")

        per_process = plan.trainers_per_process
        if replicas % per_process and replicas != num_founders:
            raise UsageError(
                f"Each trainer process in {self._root} runs {per_process} trainers, so {replicas} are not possible; "
                f"give a multiple of {per_process}, or all {num_founders}, or start a system without "
                "--trainers-per-process."
            )
        if replicas <= num_founders:
            return

        if num_founders % per_process:
            raise UsageError(
                f"Each trainer process in {self._root} runs {per_process} trainers, and the last one is not full, so "
                f"no trainer can be added to the {num_founders} of its genesis; start a system with a multiple of "
                f"{per_process}."
            )
        self._validate_admission(replicas)

    def _validate_admission(self, replicas: int) -> None:
        """Check that the chain would admit the trainers beyond those of its genesis."""
        num_founders = len(self._genesis.trainers)
        admission = load_genesis(self._root).params.admission
        if get_server(self._root, "kafka").pid is not None:  # a plan may have changed it
            with closing(open_chain(self._root)) as reader:
                admission = reader.find_configuration().params.admission

        if admission.mode == "allowlist":
            raise UsageError(
                f"The chain in {self._root} admits only the {show_count(num_founders, 'trainer')} of its genesis, not "
                f"{replicas}; start a chain with more (flobc up --dir DIR --trainers {replicas}) and scale it down, or "
                "one that trainers may join (flobc up --dir DIR --admission open)."
            )
        if admission.max_trainers < replicas:
            raise UsageError(
                f"The chain in {self._root} admits at most {show_count(admission.max_trainers, 'trainer')}, not "
                f"{replicas}; raise --max-trainers with flobc ops reconfigure."
            )

        invitation = self._root / INVITATION
        if admission.mode == "invite" and not invitation.is_file():
            raise UsageError(
                f"The chain in {self._root} has {show_count(num_founders, 'trainer')} in its genesis, and more need an "
                f"invitation; create it with: flobc ops member invite --genesis {self._root} --key OPERATOR --max-uses "
                f"{replicas - num_founders} --until-height H --out {invitation}"
            )

    def _set_trainers(self, replicas: int) -> None:
        """Stop or start trainer processes until ``replicas`` trainers run, and store that number in the plan."""
        plan = load_plan(self._root)
        scaled_plan = dataclasses.replace(plan, trainers=replicas)
        wanted_processes = set(_list_trainers(scaled_plan))

        # Save the larger plan first: after an interruption `flobc down` still finds every running process.
        save_plan(self._root, plan if replicas < plan.trainers else scaled_plan)
        self._stop("trainer", [index for index in _list_trainers(plan) if index not in wanted_processes])
        save_plan(self._root, scaled_plan)

        for index in range(len(self._genesis.trainers), replicas):
            ensure_unused_key(self._root / "nodes" / f"trainer-{index}" / "key")
        for index in sorted(wanted_processes):
            self._start(scaled_plan, "trainer", index)

    def _stop(self, role: ScaledRole, indexes: Iterable[int]) -> None:
        processes = [get_process(self._root, role, index) for index in indexes]
        running = [process for process in processes if process.pid is not None]
        for process in running:
            self._say(f"{process.name} stops")
        stop_processes(running)

    def _start(self, plan: SystemPlan, role: ScaledRole, index: int) -> None:
        if get_process(self._root, role, index).pid is None:
            self._say(f"{role}-{index} starts")
            start_node(self._root, self._settings, plan, role, index)
            self._started.add(index)


def _list_trainers(plan: SystemPlan) -> list[int]:
    """Return the index of each trainer process in a system's plan."""
    return [index for role, index in plan.list_nodes() if role == "trainer"]


def find_metrics(root: Path, role: str, index: int) -> str | None:
    """Return the address at which a process serves its metrics, or None if it serves none yet."""
    file = find_run_file(get_process(root, role, index).pid_file.parent)
    return None if file is None else file.metrics


def _is_training(root: Path, index: int) -> bool:
    """Return whether a trainer process that was started from here is ready. Without metrics, it only has to run."""
    address = find_metrics(root, "trainer", index)
    if address is None:
        return os.environ.get("FLOBC_METRICS") == ""
    try:
        return read_metric(address, "flobc_ready") == 1
    except TransientError:
        return False


_NOT_BUSY = ("idle", "iowait", "guest", "guest_nice")
"""Kinds of CPU time that do not count as usage. User time already includes the time of guests."""
MACHINE = "this machine"
LOAD = "load"
"""The role of this process, which runs the load test."""


class ProcessMeter:
    """Reads the CPU seconds of a system's services, including their child processes, and of the machine."""

    def __init__(self, root: Path) -> None:
        self._root = root
        self._cores = psutil.cpu_count() or 1

    def read(self) -> Usage:
        """Return the CPU seconds used so far. Processes that have ended are not included."""
        used_s, children = _read_processes()
        by_role: dict[str, float] = defaultdict(float)
        for name, pid in list_processes(self._root).items():
            if pid is not None:
                by_role[name.partition("-")[0]] += sum(used_s.get(each, 0.0) for each in _list_family(pid, children))
        by_role[LOAD] = used_s.get(os.getpid(), 0.0)

        # Read together with the clock: on a busy machine, listing the processes takes long enough to distort a share.
        times = psutil.cpu_times()._asdict().items()
        machine_s = sum(seconds for name, seconds in times if name not in _NOT_BUSY)
        return Usage(time.monotonic(), dict(by_role), {MACHINE: machine_s}, {MACHINE: self._cores})


def _read_processes() -> tuple[dict[int, float], dict[int, list[int]]]:
    """Return CPU seconds and children of every process by its id, in a single pass."""
    used_s: dict[int, float] = {}
    children: dict[int, list[int]] = defaultdict(list)
    for process in psutil.process_iter(["ppid", "cpu_times"]):
        times = process.info["cpu_times"]
        used_s[process.pid] = 0.0 if times is None else times.user + times.system  # None where access is denied
        children[process.info["ppid"]].append(process.pid)
    return used_s, children


def _list_family(pid: int, children: dict[int, list[int]]) -> list[int]:
    """Return a process and all its descendants."""
    return [pid, *(item for child in children[pid] for item in _list_family(child, children))]


def scale(scaler: Scaler, wanted: Mapping[ScaledRole, int], timeout_s: float = READY_S) -> None:
    """Set the number of nodes for each given role, and return when all nodes are ready.

    Args:
        scaler: The scaler of a local system or of a release.
        wanted: The number of nodes by role. Other roles stay as they are.
        timeout_s: The longest wait until all are ready.

    Raises:
        UsageError: If a number is not possible. Then nothing has changed.
        TransientError: If nodes are not ready in time. They may still become ready later.
    """
    for role, replicas in wanted.items():
        scaler.validate_replicas(role, replicas)

    # Scale trainers first. Changing the validators takes a block, and without trainers, blocks come only at deadlines.
    roles = [role for role in SCALED_ROLES if role in wanted]
    for role in roles:
        scaler.set_replicas(role, wanted[role])

    nodes = " and ".join(show_count(wanted[role], role) for role in roles)
    wait_until(lambda: all(scaler.is_ready(role) for role in roles), f"{nodes} to come up", timeout_s)
