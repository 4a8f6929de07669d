"""Targets of a load test: a new system on this machine, a running system, or a release on Kubernetes.

Measurements of targets with different names are never combined. ``validate`` runs before the first step and checks that
all steps are possible. ``open`` connects to the system. ``usual_s`` says how long its nodes usually take to change.
"""

import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from flobc.adapters.grpc import TlsSettings
from flobc.adapters.kafka import KafkaSettings
from flobc.adapters.kubernetes import HelmRelease, KubernetesScaler, PodMeter, Release
from flobc.chain.local_system_directory import is_system_directory, load_plan
from flobc.config.parameters import read_values
from flobc.errors import FlobcError
from flobc.ops.load_test.backstop import BackstopSwitch, LocalBackstop, ReleaseBackstop, has_backstop
from flobc.ops.load_test.keeping_awake import keeping_awake
from flobc.ops.load_test.local_scaler import LocalScaler, ProcessMeter, find_metrics
from flobc.ops.load_test.node_metrics import OpenMetrics
from flobc.ops.load_test.phases import WritePhase, write_local_phase, write_release_phase
from flobc.ops.load_test.plan import LoadPlan, LoadStep
from flobc.ops.load_test.timetable import USUAL_LOCAL_S, USUAL_RELEASE_S
from flobc.ops.local.system import Say, create_system, start_system, stop_servers, stop_system
from flobc.ops.polling import wait_until
from flobc.ops.release_kafka import reaching_kafka
from flobc.ops.release_secrets import copying_certificate, read_kafka_password
from flobc.ports.scaler import SCALED_ROLES, ScaledRole, Scaler, UsageMeter
from flobc.preparation.resolve import resolve
from flobc.runtime.settings import find_kafka, find_tls
from flobc.text.formatting import show_count

CLIENT_ID = "load"


@dataclass(frozen=True)
class LoadTarget:
    """A running system to measure.

    Attributes:
        scaler: Changes its numbers of nodes.
        meter: Reads its CPU usage.
        open_metrics: Yields the addresses of its nodes' metrics.
        write_phase: Tells its first validator the phase of the load test.
        ledgers: The addresses of its ledgers.
        tls: The files for mutual TLS with them, if any.
        kafka: How to reach its Kafka, or None. Without it, lost updates cannot be detected.
        is_new: Whether the load test started the chain.
        backstop: Turns its chain's backstop off and on.
    """

    scaler: Scaler
    meter: UsageMeter
    open_metrics: OpenMetrics
    write_phase: WritePhase
    ledgers: tuple[str, ...]
    tls: TlsSettings | None
    kafka: KafkaSettings | None
    is_new: bool
    backstop: BackstopSwitch


def read_step(scaler: Scaler) -> LoadStep:
    """Return the present numbers of nodes. Unlike a plan's step, it may have no trainer."""
    trainers = scaler.get_replicas("trainer")
    return LoadStep.model_construct(trainers=trainers, validators=scaler.get_replicas("validator"))


@contextmanager
def restoring(
    scaler: Scaler, say: Say, timeout_s: float, roles: Sequence[ScaledRole] = SCALED_ROLES, *, waits: bool = True
) -> Iterator[None]:
    """Restore the original numbers of these nodes on exit, with retries. If it ``waits``, they are ready then."""
    original_counts: Mapping[ScaledRole, int] = {role: scaler.get_replicas(role) for role in roles}
    try:
        yield
    finally:
        changed_roles: set[ScaledRole] = set()

        def set_back() -> bool:
            """Restore each number that differs, and return whether all restored nodes are ready."""
            for role, replicas in original_counts.items():
                if scaler.get_replicas(role) != replicas:
                    say(f"Restoring {show_count(replicas, role)} ...")
                    changed_roles.add(role)
                    scaler.set_replicas(role, replicas)
            return not waits or all(scaler.is_ready(role) for role in changed_roles)

        wait_until(set_back, "the original numbers of nodes to be restored", timeout_s)


class OwnSystem:
    """Starts a new system in ``root``, and measures all steps on its one chain.

    Its genesis has the plan's largest numbers of trainers and validators, so each node keeps its own shard. It has no
    backstop, unless the plan asks for one.

    Args:
        root: The directory for the new system.
        plan: The load plan, which has the system's settings.
        say: A function that shows a message to the user.
        keep: Whether to keep the directory after the test, as ``--keep`` asks. After a FlobcError, it is always kept.
    """

    name = "a system of its own on this machine"
    usual_s = USUAL_LOCAL_S

    def __init__(self, root: Path, plan: LoadPlan, say: Say, *, keep: bool) -> None:
        self._root = root
        self._plan = plan
        self._say = say
        self._keeps_directory = keep

    def validate(self, steps: Sequence[LoadStep]) -> None:
        """Check that the plan's settings work with every step.

        Raises:
            UsageError: If they do not.
        """
        for step in steps:
            resolve({**self._plan.given, **step.model_dump()}, purpose="system")

    @contextmanager
    def open(self) -> Iterator[LoadTarget]:
        """Context manager: create and start the system, and yield it. On exit, stop it and delete its directory.

        The directory stays if the user asked for that, or after a FlobcError, so that the logs can be read.
        """
        root = self._root
        plan = self._plan
        trainers = max(step.trainers for step in plan.steps)
        validators = max(step.validators for step in plan.steps)
        parameters = {**plan.given, "trainers": trainers, "validators": validators}
        # The backstop would make rounds differ in their work, so it is off unless the plan sets it.
        if "max_regression" not in parameters and has_backstop(resolve(parameters, purpose="system").settings.params):
            parameters |= read_values({"max_regression": "0%"})
        settings, task = resolve(parameters, purpose="system")
        create_system(root, settings, task, plan.ledgers)

        keeps_directory = self._keeps_directory
        try:
            start_system(root, plan.ledgers, self._say)
            yield build_local_target(root, self._say, plan.ready_timeout_s, is_new=True)
        except FlobcError:
            self._say(f"The logs of this system's services are in {root / 'nodes'}.")
            keeps_directory = True
            raise
        finally:
            self._stop(root)
            if not keeps_directory:
                shutil.rmtree(root, ignore_errors=True)

    def _stop(self, root: Path) -> None:
        """Stop all processes, even if the start of the system was interrupted."""
        if is_system_directory(root):
            stop_system(root, self._say)
        stop_servers(root)


class _ExistingSystem:
    """A system that runs already. All steps are measured on its one chain."""

    name: str
    _scaler: Scaler

    def validate(self, steps: Sequence[LoadStep]) -> None:
        """Check that every step is possible.

        Raises:
            UsageError: If one is not.
            TransientError: If the system cannot be asked.
        """
        for step in steps:
            self._scaler.validate_replicas("validator", step.validators)
            self._scaler.validate_replicas("trainer", step.trainers)


class RunningSystem(_ExistingSystem):
    """A system that ``flobc up`` started in ``root``."""

    usual_s = USUAL_LOCAL_S

    def __init__(self, root: Path, plan: LoadPlan, say: Say) -> None:
        self.name = f"the system in {root}"
        load_plan(root)  # raises if the directory holds no system, for example only a run
        self._scaler = LocalScaler(root)
        self._root = root
        self._plan = plan
        self._say = say

    @contextmanager
    def open(self) -> Iterator[LoadTarget]:
        """Open the system."""
        yield build_local_target(self._root, self._say, self._plan.ready_timeout_s, is_new=False)


def build_local_target(root: Path, say: Say, timeout_s: float, *, is_new: bool) -> LoadTarget:
    """Return the means to measure the running system in ``root``."""
    plan = load_plan(root)
    return LoadTarget(
        scaler=LocalScaler(root, say, timeout_s),
        meter=ProcessMeter(root),
        open_metrics=partial(open_local_metrics, root),
        write_phase=partial(write_local_phase, root),
        ledgers=plan.ledgers,
        tls=find_tls(),
        kafka=find_kafka(plan.kafka, CLIENT_ID),
        is_new=is_new,
        backstop=LocalBackstop(root, timeout_s),
    )


@contextmanager
def open_local_metrics(root: Path, role: ScaledRole, count: int) -> Iterator[list[str]]:
    """``OpenMetrics`` for the system in ``root``."""
    indexes = [index for node_role, index in load_plan(root).list_nodes() if node_role == role]
    addresses = [find_metrics(root, role, index) for index in indexes[:count]]
    known = [address for address in addresses if address is not None]
    yield known if len(known) == len(addresses) else []


class RunningRelease(_ExistingSystem):
    """A Helm release. The load test scales its trainers and validators, and restores their original numbers afterwards.

    Args:
        release: The release, on whose one chain all steps are measured.
        plan: The load plan.
        say: A function that shows a message to the user.
        ledger: Addresses of its ledgers that are reachable without port forwarding.
        kafka: Such an address of its Kafka.
        helm: The means to upgrade the release. Steps with another number of validators need it.
    """

    usual_s = USUAL_RELEASE_S

    def __init__(
        self,
        release: Release,
        plan: LoadPlan,
        say: Say,
        ledger: str | None = None,
        kafka: str | None = None,
        helm: HelmRelease | None = None,
    ) -> None:
        self.name = str(release)
        self._release = release
        self._plan = plan
        self._say = say
        self._ledger = ledger
        self._kafka = kafka
        self._helm = helm
        self._scaler: KubernetesScaler = KubernetesScaler(release.cluster, release.namespace, release.name, helm)

    @contextmanager
    def open(self) -> Iterator[LoadTarget]:
        """Connect to a ledger and the Kafka of the release, and keep its chain from resting."""
        release = self._release
        with ExitStack() as stack:
            ledger = self._ledger or stack.enter_context(release.forward_ledgers()).address
            kafka = stack.enter_context(self.open_kafka())
            stack.enter_context(keeping_awake(release, self._say))
            yield LoadTarget(
                scaler=self._scaler,
                meter=PodMeter(release.cluster, release.namespace, release.name),
                open_metrics=self.open_metrics,
                write_phase=partial(write_release_phase, release),
                ledgers=tuple(ledger.split(",")),
                tls=find_tls() or stack.enter_context(copying_certificate(release)),
                kafka=kafka,
                is_new=False,
                backstop=ReleaseBackstop(self._scaler, self._helm),
            )

    @contextmanager
    def open_kafka(self) -> Iterator[KafkaSettings | None]:
        """Yield how to reach Kafka: at the given address, or else the release's own through the Kubernetes API."""
        if self._kafka is not None:
            yield find_kafka(self._kafka, CLIENT_ID).with_bundled_login(read_kafka_password(self._release))
            return
        with reaching_kafka(self._release, CLIENT_ID) as kafka:
            if kafka is None:
                self._say("The release has no Kafka of its own, so lost updates are not checked; give --kafka ADDRESS.")
            yield kafka

    @contextmanager
    def open_metrics(self, role: ScaledRole, count: int) -> Iterator[list[str]]:
        """``OpenMetrics`` through the Kubernetes API."""
        pods = count // self._scaler.count_nodes_per_pod(role)
        with ExitStack() as stack:
            yield [stack.enter_context(self._release.forward_metrics(role, index)).address for index in range(pods)]


Target = OwnSystem | RunningSystem | RunningRelease
