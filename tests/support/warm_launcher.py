"""FLoBC's launcher as a fork of a process that has already loaded the services and their usual kernels."""

import os
import pickle
import subprocess
import sys
from collections.abc import Sequence
from dataclasses import replace

from flobc.ops.local.launcher import Launch, become, fork_services
from flobc.protocol.genesis import Genesis
from tests.support.instruction_sets import OTHER_INSTRUCTION_SET
from tests.support.warm_python import lasting_python


def warm_services() -> tuple[str, ...]:
    """Return the words of a command that behaves like ``python -P -m``, and is quick for services."""
    services = (f"flobc_{role}.service" for role in ("ledger", "trainer", "validator"))
    return (*lasting_python(*services, "flobc_validator.scoring_worker", "tests.support.warm_kernels"), "-P", "-m")


def _vary_processor(launch: Launch) -> Launch:
    """Give the first validator another instruction set than the chain's maker and the other nodes have."""
    if launch.process.name != "validator-0":
        return launch
    return replace(launch, environment={**launch.environment, **OTHER_INSTRUCTION_SET})


def start_together(launches: Sequence[Launch], genesis: Genesis) -> None:
    """Replaces the launcher's function of this name, which spends three seconds on a new interpreter."""
    if stopped := [_vary_processor(launch) for launch in launches if launch.process.pid is None]:
        subprocess.run([*warm_services(), __name__], input=pickle.dumps((stopped, genesis)), check=True)


if __name__ == "__main__":
    os.fsync = os.fstat  # as in the tests' own process; only a power cut would notice
    if own := fork_services(os.getppid(), *pickle.load(sys.stdin.buffer)):
        become(own)
