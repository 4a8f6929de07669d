"""Ports of a site: where its studies run, and how commands reach it. A machine and Kubernetes implement each."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, Protocol

Queue = Literal["proposals", "decisions"]
"""Researchers write to the first and stewards to the second, so that access rights can separate the two roles."""
QUEUES: tuple[Queue, ...] = ("proposals", "decisions")

SUPERVISOR = "flobc_site.supervisor"
"""The program that runs one study's nodes: ``python -m SUPERVISOR INPUT WORK DATA``.

INPUT is read-only, and WORK must survive restarts. DATA holds the data sets, as ``Assignment.datasets`` names them. It
starts a Redis unless ``FLOBC_REDIS`` is set. With ``FLOBC_METRICS=HOST:PORT``, the ledger, the trainer and the
validator serve metrics on PORT, PORT + 1 and PORT + 2. SIGTERM stops it.
"""
JOB = "flobc_site.job"
"""The program of a job: ``python -m JOB INPUT WORK DATA``. It runs once, writes a file in WORK, and exits with 0."""
METRICS_ROLES = ("ledger", "trainer", "validator")
"""The nodes that serve metrics, in the order of their ports."""
PORTS = "STUDY_PORTS"
"""The variable with the ports of 127.0.0.1 that the site forwards into a sandbox, and that the supervisor must use.

It is a JSON object with keys such as ``ledger``, ``explorer`` and ``trainer metrics``.
"""
PROXY_PORT = 3128
"""The usual port of a proxy. The NetworkPolicies let a study's pod connect only to this port of the site's pod."""
CLOSED_PORT = 3129
"""A port of the site's pod that a study's pod reaches only while its NetworkPolicy has no effect."""
EXIT_NO_PROXY = 69
EXIT_NOT_ISOLATED = 78
"""The exit codes of a pod that cannot reach the first port, and of one that can reach the second (sysexits.h)."""

TRAINER_THREADS = "TRAINER_THREADS"
"""The variable that tells a study's process how many cores its trainer is granted. Its other nodes use one thread."""


@dataclass(frozen=True)
class Assignment:
    """A study's nodes, or a job, that must run at this site.

    Attributes:
        name: The study's name. It is a valid part of a name in Kubernetes.
        folder: The study's folder in the site's directory, with the folders ``input`` and ``work``.
        slot: The number of the site's slot, from 0.
        port: The port on which other sites reach the validator, or None without a validator.
        datasets: The data that the study may read: the site's path for each folder below DATA. If that path is a file,
            the folder holds it under the folder's name, with the file's suffix.
        has_code: Whether the study brings code of its own.
        is_job: Whether to run ``JOB`` instead of ``SUPERVISOR``. A job has a name and its own folder, and no
            Redis, slot, port or metrics. ``Runner.stop`` kills it at once.
    """

    name: str
    folder: Path
    slot: int
    port: int | None
    datasets: Mapping[str, str]
    has_code: bool
    is_job: bool = False

    @property
    def program(self) -> str:
        """The module to run."""
        return JOB if self.is_job else SUPERVISOR


class Runner(Protocol):
    """Starts and stops the supervisors of studies, each isolated from the site and from other studies.

    No supervisor outlives the site for long. All methods return soon, and raise FlobcError if they fail.
    """

    def is_isolating(self) -> bool:
        """Return whether a study's code is kept from the site's key and other data sets."""

    def describe_missing(self, path: str) -> str | None:
        """Return why the data set with this path cannot be used, or None."""

    def list_started(self) -> Mapping[str, str | None]:
        """Return the studies of which a process may still run. The value says why one is stuck, or is None."""

    def start(self, assignment: Assignment) -> None:
        """Start a study that ``list_started`` lacks."""

    def stop(self, name: str) -> None:
        """Ask a study to stop. The caller repeats this until ``list_started`` lacks it."""

    def list_refusals(self) -> Sequence[str]:
        """Return sentences about the connections that studies and jobs were recently refused."""


class Proxy(Protocol):
    """The site's HTTP proxy, which is the only route out of a sandbox or a study's pod."""

    def admit(self, assignment: Assignment, address: str) -> Mapping[str, str]:
        """Create a login for a study or a job.

        Args:
            assignment: What is about to start. A study's input must exist.
            address: The proxy's ``host:port``, as the study's programs reach it.

        Returns:
            The environment variables with which these programs use the login.

        Raises:
            FlobcError: If the study's input or the site's access to Kafka is invalid.
            OSError: If one of their files cannot be read.
        """

    def dismiss(self, name: str) -> None:
        """End the login and the connections of a study or a job, if it has any."""

    def list_refusals(self) -> Sequence[str]:
        """Describe the connections that were recently refused."""


class Inbox(Protocol):
    """The requests that wait for a site. Their names and contents are unchecked.

    All methods raise FlobcError if they fail.
    """

    def read_all(self, queue: Queue) -> Mapping[str, bytes]:
        """Return the requests in a queue by name."""

    def find_owner(self, queue: Queue, name: str) -> str | None:
        """Return the account that has left a request, or None if the system does not record it."""

    def remove(self, queue: Queue, name: str) -> None:
        """Remove a request, if it exists."""


class SiteClient(Protocol):
    """How a command reaches a site. It never gets a secret. All methods raise FlobcError if they fail."""

    def read(self, name: str) -> bytes | None:
        """Return a file of the site's folder ``public``, such as ``overview.json``, or None if it does not exist."""

    def has_ended(self) -> bool:
        """Return whether the site's process is known to be gone, whatever its files say."""

    def copy(self, name: str, out: Path) -> None:
        """Copy a file of that folder, which may be large, to ``out``."""

    def get_user(self) -> str:
        """Return the name of the person who runs the command, or an empty text."""

    def submit(self, queue: Queue, name: str, request: bytes) -> None:
        """Leave a request for the site.

        Args:
            queue: The queue of researchers or that of stewards.
            name: Identifies the request in its queue. It consists of letters and digits.
            request: Its content, of at most a megabyte.
        """

    def retract(self, queue: Queue, name: str) -> None:
        """Remove a request that the site has not taken yet, if it exists."""
