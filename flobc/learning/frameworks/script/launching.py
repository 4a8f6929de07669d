"""Start a script's process for one node, with the node's placeholders, variables and launcher."""

import logging
import os
import re
import shlex
import sys
import threading
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from flobc.errors import UsageError
from flobc.learning.frameworks.hub_kernels import disable_hub_kernels
from flobc.learning.frameworks.pytorch.device import list_device_variables
from flobc.learning.frameworks.script.entry import Seeding
from flobc.learning.frameworks.script.fork_server import ForkServer
from flobc.learning.frameworks.script.messages import Description, Reply
from flobc.learning.frameworks.script.process import ScriptEndedError, ScriptProcess
from flobc.learning.learners.port import DataPlan
from flobc.learning.user_code.importing import collect
from flobc.learning.user_code.task_code import COMMON_SUFFIX

logger = logging.getLogger(__name__)

_PLACEHOLDER = re.compile(r"\{(data|index|count|role|seed)\}")
_NEEDS_RANKS = re.compile(r"\b(RANK|LOCAL_RANK|WORLD_SIZE|MASTER_ADDR|MASTER_PORT)\b|process group has not been init")
_ONE_RANK = {"RANK": "0", "LOCAL_RANK": "0", "WORLD_SIZE": "1", "MASTER_ADDR": "localhost", "MASTER_PORT": "0"}
"""With these, a script that has failed for lack of torchrun runs without it, for example to export a model."""


class Script:
    """A script that calls ``flobc.federate``.

    Attributes:
        name: What messages call it.
        path: Its file.
        arguments: Its command line, which may contain ``{data}``, ``{index}``, ``{count}``, ``{role}`` and ``{seed}``.
        common_file: The file with its common values, which may not exist.
        code: Its source, with that of the modules that it imports from its folder.

    Raises:
        UsageError: The file is missing, or its code does not call ``federate``.
    """

    def __init__(self, path: Path, arguments: Sequence[str]) -> None:
        if not path.is_file():
            raise UsageError(f"There is no script {path.absolute()}; check the path.")
        self.name = path.name
        self.path = path.absolute()
        self.arguments = arguments
        self.common_file = self.path.with_suffix(COMMON_SUFFIX)
        self.code = b"\n".join(collect(self.path.parent, [self.path]).read_files().values())
        if not re.search(rb"\bfederate\b", self.code):  # it would train to its end before FLoBC noticed
            raise UsageError(f"{path} does not call flobc.federate; add this before its loop (`flobc docs scripts`).")


@dataclass(eq=False)
class Run:
    """A trainer or validator, and its run of the script.

    Attributes:
        role: ``trainer`` or ``validator``.
        index: The number of its shard, which the script gets as ``{index}``.
        name: What messages call it. A workload knows only the node's shard, not its name on the chain.
        lock: Held while a thread uses the script.
        process: Its newest process, which may have ended.
        description: The first message of that process, once it was accepted.
        examples: The number of training examples that the script states.
        newest_round: The newest round in which it was asked to train.
        steps: How many steps its newest process has taken.
        rate: Its last trained round, and the learning rate in it.
        is_finished: Whether the script has no steps left, and must not start again.
        problem: Why the script stopped, until it answers again.
        evaluated: The digest of the last evaluated model, and the reply.
    """

    role: str
    index: int
    name: str
    lock: threading.RLock = field(default_factory=threading.RLock)
    process: ScriptProcess | None = None
    description: Description | None = None
    examples: int = 0
    newest_round: int = 0
    steps: int = 0
    rate: tuple[int, float] | None = None
    is_finished: bool = False
    problem: str = ""
    evaluated: tuple[bytes, Reply] | None = None


class Launcher:
    """Starts ``script`` for the nodes of ``plan``.

    Attributes:
        command: What starts the script instead of plain Python, or an empty text.
    """

    def __init__(self, script: Script, plan: DataPlan) -> None:
        self.command = os.environ.get("FLOBC_LAUNCHER", "") if plan.node is None else plan.node.launcher
        self._script = script
        self._plan = plan
        self._server: ForkServer | None = None
        self._server_lock = threading.Lock()
        self._needs_ranks = False

    def close(self) -> None:
        """Stop the server that has forked the scripts."""
        if self._server is not None:
            self._server.close()
            self._server = None

    def start(self, run: Run, seeding: Seeding) -> tuple[ScriptProcess, Description]:
        """Launch a node's script, wait until its loop begins, and return its process and its description.

        A script that fails because it expects torchrun is launched once more, with the variables of a single rank.
        """
        process = self._launch(run, seeding)
        run.process = process
        try:
            return process, process.wait_for(Description)
        except ScriptEndedError as error:
            if self.command or self._needs_ranks or not _NEEDS_RANKS.search(str(error)):
                raise
            logger.warning("%s It starts again with RANK=0 and WORLD_SIZE=1; for more, set FLOBC_LAUNCHER.", error)

        self._needs_ranks = True
        return self.start(run, seeding)

    def _launch(self, run: Run, seeding: Seeding) -> ScriptProcess:
        """Start a process for a node's script, with the placeholders in its arguments filled in. Do not wait for it."""
        placeholders = {
            "data": str((self._plan.source.directory or Path()).absolute()),
            "index": str(run.index),
            "count": str(self._plan.partitions),
            "role": run.role,
            "seed": str(self._plan.source.seed % 2**31),  # every library accepts this many bits
        }
        try:
            launcher = _fill_placeholders(shlex.split(self.command), placeholders)
        except ValueError as error:
            raise UsageError(f"The launcher {self.command!r} is not a command ({error}); correct it.") from error
        environment = _build_environment(placeholders, needs_ranks=self._needs_ranks)

        # A fork server pays off only if this process runs all nodes; a service has a single script. It is limited to
        # Linux, because the system libraries of macOS do not survive a fork.
        with self._server_lock:
            if self._server is None and self._plan.runs_all_nodes and not launcher and sys.platform == "linux":
                self._server = ForkServer(environment)

        return ScriptProcess(
            run.name,
            launcher=launcher or [sys.executable],
            script=[str(self._script.path), *_fill_placeholders(self._script.arguments, placeholders)],
            environment=environment,
            seeding=seeding,
            server=self._server,
        )


def _fill_placeholders(words: Sequence[str], placeholders: Mapping[str, str]) -> list[str]:
    return [_PLACEHOLDER.sub(lambda match: placeholders[match[1]], word) for word in words]


def _build_environment(placeholders: Mapping[str, str], *, needs_ranks: bool) -> dict[str, str]:
    """Return a script's variables. Those of the user replace the defaults."""
    disable_hub_kernels()  # a command that only describes or exports the model has chosen no device

    defaults = {
        "OMP_NUM_THREADS": "1",  # as under torchrun, because nodes share the cores
        "PYTHONHASHSEED": "0",  # or a split of set(ids) would differ between a site's trainer and validator
    }
    if needs_ranks:
        defaults |= _ONE_RANK

    # A node's own variables hold passwords, and trackers of experiments upload all variables.
    inherited = {name: value for name, value in os.environ.items() if not name.startswith("FLOBC_")}
    return {
        **defaults,
        **inherited,
        **{f"FLOBC_SCRIPT_{name.upper()}": value for name, value in placeholders.items()},
        **list_device_variables(),
        "PATH": os.pathsep.join([str(Path(sys.executable).parent), *os.get_exec_path()]),
        "PYTHONUNBUFFERED": "1",
    }
