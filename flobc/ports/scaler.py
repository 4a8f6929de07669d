"""Ports: a ``Scaler`` sets how many nodes of a role run, and a ``UsageMeter`` measures their CPU time."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal, Protocol

ScaledRole = Literal["trainer", "validator"]
SCALED_ROLES: tuple[ScaledRole, ...] = ("trainer", "validator")


class Scaler(Protocol):
    """Sets how many nodes of a role run.

    Every method raises TransientError if the system that runs the nodes is unreachable.
    """

    def get_replicas(self, role: ScaledRole) -> int:
        """Return how many nodes of a role should run."""

    def validate_replicas(self, role: ScaledRole, replicas: int) -> None:
        """Check that ``set_replicas`` would succeed, without changing anything.

        Args:
            role: Whether trainers or validators are meant.
            replicas: How many of them should run.

        Raises:
            UsageError: If that is impossible. The message says what to do.
        """

    def set_replicas(self, role: ScaledRole, replicas: int) -> None:
        """Start or stop nodes. The nodes that run are always those with the lowest numbers.

        Args:
            role: Whether trainers or validators are meant.
            replicas: How many of them should run.

        Raises:
            UsageError: If that is impossible. In this case, no node was started or stopped.
        """

    def is_ready(self, role: ScaledRole) -> bool:
        """Return whether exactly the wanted number of nodes of a role is running."""


@dataclass(frozen=True)
class Usage:
    """CPU seconds used so far.

    The load of a machine is the difference between two readings, divided by the time between them.

    Attributes:
        at_s: The time of the reading. Its zero point is arbitrary, but the same for all readings.
        cpu_s: The CPU seconds of each role, summed over its nodes.
        machine_s: The busy seconds of each machine, summed over its cores.
        cores: The number of cores of each machine.
    """

    at_s: float
    cpu_s: Mapping[str, float]
    machine_s: Mapping[str, float]
    cores: Mapping[str, float]


class UsageMeter(Protocol):
    """Reads how much CPU time a system uses."""

    def read(self) -> Usage:
        """Return the CPU seconds used so far; empty if they are not available.

        Raises:
            TransientError: If the system that runs the nodes is unreachable.
        """
