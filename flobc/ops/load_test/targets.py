"""Targets of a load test: a new system on this machine, a running system, or a release on Kubernetes.

Measurements of targets with different names are never combined. ``validate`` runs before the first step and checks that
all steps are possible. ``open`` connects to a site. ``usual_s`` says how long its nodes usually take to change.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from flobc.adapters.kafka import KafkaSettings
from flobc.adapters.kubernetes import HelmRelease, KubernetesScaler, PodMeter, Release
from flobc.chain.local_system_directory import is_system_directory, load_plan
from flobc.config.parameters import read_values
from flobc.errors import FlobcError
from flobc.ops.load_test.backstop import BackstopSwitch, LocalBackstop, ReleaseBackstop, has_backstop
from flobc.ops.load_test.local_scaler import LocalScaler, ProcessMeter, find_metrics
from flobc.ops.load_test.node_metrics import OpenMetrics
from flobc.ops.load_test.plan import LoadPlan, LoadStep
from flobc.ops.load_test.timetable import USUAL_LOCAL_S, USUAL_RELEASE_S
from flobc.ops.local.system import Say, create_system, start_system, stop_servers, stop_system
from flobc.ops.polling import wait_until
from flobc.ops.release_kafka import reaching_kafka
from flobc.ports.scaler import SCALED_ROLES, ScaledRole, Scaler, UsageMeter
from flobc.preparation.resolve import resolve
from flobc.runtime.settings import find_kafka
from flobc.text.formatting import show_count

CLIENT_ID = "load"


@dataclass(frozen=True)
class LoadTarget:
    """A running system to measure: how to scale it, how to read its CPU usage and metrics, and its addresses.

    ``is_new`` is true when the load test started the chain. Without ``kafka``, lost updates cannot be detected.
    """

    scaler: Scaler
    meter: UsageMeter
    open_metrics: OpenMetrics
    ledgers: tuple[str, ...]
    kafka: KafkaSettings | None
    is_new: bool
    backstop: BackstopSwitch


def read_step(scaler: Scaler) -> LoadStep:
    """Return the present numbers of nodes. Unlike a plan's step, it may have no trainer."""
    trainers = scaler.get_replicas("trainer")
    return LoadStep.model_construct(trainers=trainers, validators=scaler.get_replicas("validator"))


@contextmanager
def restoring(scaler: Scaler, say: Say, timeout_s: float, roles: Sequence[ScaledRole] = SCALED_ROLES) -> Iterator[None]:
    """Restore the original numbers of these nodes on exit, with retries after transient errors."""
    before: Mapping[ScaledRole, int] = {role: scaler.get_replicas(role) for role in roles}
    try:
        yield
    finally:
        changed: set[ScaledRole] = set()

        def set_back() -> bool:
            for role, replicas in before.items():
                if scaler.get_replicas(role) != replicas:
                    say(f"Restoring {show_count(replicas, role)} ...")
                    changed.add(role)
                    scaler.set_replicas(role, replicas)
            return all(scaler.is_ready(role) for role in changed)

        wait_until(set_back, "the original numbers of nodes to be restored", timeout_s)


class OwnSystem:
    """Starts a new system in ``root``, and measures all steps on its one chain.

    Its genesis has the plan's largest numbers of trainers and validators, so each node keeps its own shard. It has no
    backstop, unless the plan asks for one.
    """

    name = "a system of its own on this machine"
    usual_s = USUAL_LOCAL_S

    def __init__(self, root: Path, plan: LoadPlan, say: Say, *, keep: bool) -> None:
        self._root = root
        self._plan = plan
        self._say = say
        self._keep = keep

    def validate(self, steps: Sequence[LoadStep]) -> None:
        """Check that the plan's settings work with every step. **Raises** UsageError."""
        for step in steps:
            resolve({**self._plan.given, **step.model_dump()}, purpose="system")

    @contextmanager
    def open(self) -> Iterator[LoadTarget]:
        """Start the system, and stop it afterwards."""
        root = self._root
        plan = self._plan
        trainers = max(step.trainers for step in plan.steps)
        validators = max(step.validators for step in plan.steps)
        given = {**plan.given, "trainers": trainers, "validators": validators}
        if "max_regression" not in given and has_backstop(resolve(given, purpose="system").settings.params):
            given |= read_values({"max_regression": "0%"})
        create_system(root, *resolve(given, purpose="system"), plan.ledgers)
        keep = self._keep
        try:
            start_system(root, plan.ledgers, self._say)
            yield build_local_site(root, self._say, plan.ready_timeout_s, is_new=True)
        except FlobcError:
            self._say(f"The logs of this system's services are in {root / 'nodes'}.")
            keep = True
            raise
        finally:
            self._stop(root)
            if not keep:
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
        """Check that every step is possible. **Raises** UsageError, TransientError."""
        for step in steps:
            self._scaler.validate_replicas("validator", step.validators)
            self._scaler.validate_replicas("trainer", step.trainers)


class RunningSystem(_ExistingSystem):
    """A system that ``flobc up`` started in ``root``."""

    usual_s = USUAL_LOCAL_S

    def __init__(self, root: Path, plan: LoadPlan, say: Say) -> None:
        self.name = f"the system in {root}"
        load_plan(root)  # a run is not a system
        self._scaler = LocalScaler(root)
        self._root = root
        self._plan = plan
        self._say = say

    @contextmanager
    def open(self) -> Iterator[LoadTarget]:
        """Open the system."""
        yield build_local_site(self._root, self._say, self._plan.ready_timeout_s, is_new=False)


def build_local_site(root: Path, say: Say, timeout_s: float, *, is_new: bool) -> LoadTarget:
    """Return the site for a local system."""
    plan = load_plan(root)
    scaler = LocalScaler(root, say, timeout_s)
    kafka = find_kafka(plan.kafka, CLIENT_ID)
    open_metrics = partial(open_local_metrics, root)
    backstop = LocalBackstop(root, timeout_s)
    return LoadTarget(scaler, ProcessMeter(root), open_metrics, plan.ledgers, kafka, is_new, backstop)


@contextmanager
def open_local_metrics(root: Path, role: ScaledRole, count: int) -> Iterator[list[str]]:
    """``OpenMetrics`` for the system in ``root``."""
    nodes = [node for node in load_plan(root).list_nodes() if node[0] == role][:count]
    addresses = [address for node in nodes if (address := find_metrics(root, *node)) is not None]
    yield addresses if len(addresses) == len(nodes) else []


class RunningRelease(_ExistingSystem):
    """A Helm release. The load test scales its trainers and validators, and restores their original numbers afterwards.

    All steps are measured on its one chain. Steps with another number of validators need ``helm``. ``ledger`` and
    ``kafka`` are addresses that are reachable without port forwarding.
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
        """Connect to a ledger and the Kafka of the release."""
        release = self._release
        with ExitStack() as closing:
            ledger = self._ledger or closing.enter_context(release.forward_ledgers()).address
            kafka = closing.enter_context(self.open_kafka())
            meter = PodMeter(release.cluster, release.namespace, release.name)
            ledgers = tuple(ledger.split(","))
            backstop = ReleaseBackstop(self._scaler, self._helm)
            yield LoadTarget(self._scaler, meter, self.open_metrics, ledgers, kafka, is_new=False, backstop=backstop)

    @contextmanager
    def open_kafka(self) -> Iterator[KafkaSettings | None]:
        """Yield how to reach Kafka: at the given address, or else the release's own through the Kubernetes API."""
        if self._kafka is not None:
            yield find_kafka(self._kafka, CLIENT_ID)
            return
        with reaching_kafka(self._release, CLIENT_ID) as kafka:
            if kafka is None:
                self._say("The release has no Kafka of its own, so lost updates are not checked; give --kafka ADDRESS.")
            yield kafka

    @contextmanager
    def open_metrics(self, role: ScaledRole, count: int) -> Iterator[list[str]]:
        """``OpenMetrics`` through the Kubernetes API."""
        pods = count // self._scaler.count_nodes_per_pod(role)
        with ExitStack() as closing:
            yield [closing.enter_context(self._release.forward_metrics(role, index)).address for index in range(pods)]


Target = OwnSystem | RunningSystem | RunningRelease
