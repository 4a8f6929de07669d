"""Starts many services on one machine, which share their libraries.

Theory of operation: most of a small node's time and memory goes into imports and kernels that all nodes have in
common. A short-lived process loads them once, and forks each service. It runs no task code, reads no key, opens no
connection and starts no thread, so a service inherits nothing but modules. Afterwards the services are independent
processes, as if each had been started alone.
"""

import gc
import importlib
import os
import pickle
import runpy
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.detached_processes import DetachedProcess
from flobc.errors import FlobcError
from flobc.extras import has_extra
from flobc.host.process_memory import collecting_rarely
from flobc.host.process_pool import can_fork
from flobc.learning.frameworks.thread_limits import THREADS_VARIABLE, renew_default_generators
from flobc.learning.user_code.task_code import guess_torch_use
from flobc.node.warm_up import warm_up_trainer, warm_up_validator
from flobc.protocol.genesis import Genesis

HOST = "127.0.0.1"
STOP_S = 15.0
ONE_THREAD = {THREADS_VARIABLE: "1"}
"""Many processes share this machine's cores. Only a trainer's own variables may grant it more."""


@dataclass(frozen=True)
class Launch:
    """A service to start: ``python -m program`` with these additional variables."""

    process: DetachedProcess
    role: str
    program: str
    environment: Mapping[str, str]

    @property
    def command(self) -> list[str]:
        """The command that starts the service alone."""
        return [sys.executable, "-P", "-m", self.program]

    def start_alone(self) -> None:
        """Start the service in a new interpreter.

        Raises:
            UsageError: If it is already running.
        """
        self.process.start(self.command, {**ONE_THREAD, **self.environment})


def start_together(launches: Sequence[Launch], genesis: Genesis) -> None:
    """Start those services of a chain that do not run, in this order. Do not wait until they are ready.

    A helper process, which runs this module, forks the services. Each inherits the imports of the services before it.

    Raises:
        FlobcError: If one cannot be started.
    """
    pending_launches = [launch for launch in launches if launch.process.pid is None]
    if not pending_launches:
        return

    helper = subprocess.run(
        [sys.executable, "-P", "-m", __name__],
        input=pickle.dumps((os.getpid(), pending_launches, genesis)),
        env={**os.environ, **ONE_THREAD},
        capture_output=True,
        start_new_session=True,
        check=False,
    )
    if helper.returncode:
        cause = helper.stderr.decode(errors="replace").strip().rpartition("\n")[2] or f"exit code {helper.returncode}"
        raise FlobcError(f"The services cannot be started ({cause}).")


def stop_processes(processes: Sequence[DetachedProcess]) -> list[str]:
    """Send SIGTERM to all processes, then wait for each; return the names of those that had to be killed."""
    for process in processes:
        process.ask_to_end()
    return [process.name for process in processes if not process.stop(STOP_S)]


@collecting_rarely()
def fork_services(parent: int, launches: Sequence[Launch], genesis: Genesis) -> Launch | None:
    """Load what the services share, and start each as a fork of this process.

    Args:
        parent: The process id of the command. No further service starts once it has ended.
        launches: The services, in order.
        genesis: The chain's genesis, which decides the kernels and libraries that they need.

    Returns:
        In each fork, the service that it must ``become``. In this process, None.
    """
    warm_up_trainer(genesis)
    warm_up_validator(genesis)
    uses_torch = has_extra("torch") and guess_torch_use(genesis.task)

    for launch in launches:
        for module in _list_modules(launch.role, uses_torch=uses_torch):
            importlib.import_module(module)
        gc.freeze()  # a collection in a service would write to every object, and so copy the shared pages

        if os.getppid() != parent:  # the command was killed, and `flobc down` may have run since
            break
        # A fork would keep the single thread with which this process has loaded the libraries.
        has_more_threads = launch.environment.get(THREADS_VARIABLE, "1") != "1"
        if has_more_threads or not can_fork():
            launch.start_alone()
        elif launch.process.fork() == 0:
            return launch
    return None


def _list_modules(role: str, *, uses_torch: bool) -> tuple[str, ...]:
    """Return the modules that a service of this role and its workers will import."""
    modules = [f"flobc_{role}.service", "flobc.runtime.main"]
    if role == "validator":
        modules.append("flobc_validator.scoring_worker")
    if uses_torch and role in ("trainer", "validator"):
        modules.append("flobc.learning.frameworks.pytorch.task")
    return tuple(modules)


def become(launch: Launch) -> None:
    """Run a service in this new fork."""
    os.environ.update(launch.environment)
    sys.orig_argv = launch.command  # a service that has lost its log starts again with this
    with suppress(OSError):
        Path("/proc/self/comm").write_text(launch.process.name)  # for ps and top; all forks have one command line
    renew_default_generators()
    runpy.run_module(launch.program, run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    forked = fork_services(*pickle.load(sys.stdin.buffer))
    if forked is not None:
        become(forked)
