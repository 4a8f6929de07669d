"""Targets of a load test: new systems on this machine, a running system, or a release on Kubernetes.

Measurements of targets with different names are never combined. ``validate`` runs before the first step and checks that
all steps are possible. ``open`` connects to a site, and restores its numbers of nodes afterwards.
"""

from __future__ import annotations

import shutil
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.kubernetes import Cluster, HelmRelease, KubernetesScaler, PodForward, PodMeter
from flobc.chain.local_system_directory import is_system_directory, load_plan
from flobc.config.parameters import Given
from flobc.errors import FlobcError
from flobc.federation.settings import resolve
from flobc.ops.load_test.local_scaler import LocalScaler, ProcessMeter
from flobc.ops.load_test.plan import LoadPlan, LoadStep
from flobc.ops.local.system import Say, create_system, start_system, stop_servers, stop_system
from flobc.ops.polling import wait_until
from flobc.ports.scaler import SCALED_ROLES, ScaledRole, Scaler, UsageMeter
from flobc.text_formatting import show_count


@dataclass(frozen=True)
class LoadTarget:
    """A running system to measure: how to scale it, how to read its CPU usage, and its addresses.

    ``is_new`` is true when the load test started the chain. Without ``kafka``, lost updates cannot be detected.
    """

    scaler: Scaler
    meter: UsageMeter
    ledgers: tuple[str, ...]
    kafka: str | None
    is_new: bool


@contextmanager
def restoring(scaler: Scaler, say: Say, timeout_s: float) -> Iterator[None]:
    """Restore the original numbers of nodes on exit, with retries after transient errors."""
    before: Mapping[ScaledRole, int] = {role: scaler.get_replicas(role) for role in SCALED_ROLES}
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


class OwnSystems:
    """Starts a new system in ``folder`` for each measurement.

    Each system starts with all trainers of its step, so a step does not depend on earlier steps. All systems use
    ``settings``, except for the numbers of trainers and validators.
    """

    name = "systems of its own on this machine"  # also identifies stored measurements, so do not change it

    def __init__(self, folder: Path, given: Given, ledgers: int, say: Say, *, keep: bool) -> None:
        self._folder = folder
        self._given = given
        self._ledgers = ledgers
        self._say = say
        self._keep = keep
        self._started = 0

    def validate(self, steps: Sequence[LoadStep]) -> None:
        """Accept every step, because each gets its own system."""

    @contextmanager
    def open(self, step: LoadStep) -> Iterator[LoadTarget]:
        """Start a system with the step's numbers of nodes, and stop it afterwards."""
        self._started += 1
        root = self._folder / f"system-{self._started}"
        given = {**self._given, "trainers": step.trainers, "validators": step.validators}
        create_system(root, *resolve(given, purpose="system"), self._ledgers)
        keep = self._keep
        try:
            start_system(root, self._ledgers, self._say)
            yield build_local_site(root, self._say, is_new=True)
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

    def __init__(self, root: Path, plan: LoadPlan, say: Say) -> None:
        self.name = f"the system in {root}"
        load_plan(root)  # a run is no system
        self._scaler = LocalScaler(root)
        self._root = root
        self._plan = plan
        self._say = say

    @contextmanager
    def open(self, step: LoadStep) -> Iterator[LoadTarget]:
        """Open the system, and restore its numbers of nodes afterwards."""
        site = build_local_site(self._root, self._say, is_new=False)
        with restoring(site.scaler, self._say, self._plan.ready_timeout_s):
            yield site


def build_local_site(root: Path, say: Say, *, is_new: bool) -> LoadTarget:
    """Return the site for a local system."""
    plan = load_plan(root)
    return LoadTarget(LocalScaler(root, say), ProcessMeter(root), plan.ledgers, plan.kafka, is_new)


LEDGER_PORT = 7000
"""The port of ledgers in the chart."""


class Release(_ExistingSystem):
    """A Helm release. The load test scales its trainers and validators, and restores their original numbers afterwards.

    All steps are measured on its one chain. Steps with another number of validators need ``helm``. ``ledger`` and
    ``kafka`` are addresses that are reachable without port forwarding.
    """

    def __init__(
        self,
        cluster: Cluster,
        namespace: str,
        release: str,
        plan: LoadPlan,
        say: Say,
        ledger: str | None = None,
        kafka: str | None = None,
        helm: HelmRelease | None = None,
    ) -> None:
        self.name = f"release {release} in namespace {namespace}"
        self._cluster = cluster
        self._namespace = namespace
        self._release = release
        self._plan = plan
        self._say = say
        self._ledger = ledger
        self._kafka = kafka
        self._scaler = KubernetesScaler(cluster, namespace, release, helm)

    @contextmanager
    def open(self, step: LoadStep) -> Iterator[LoadTarget]:
        """Connect to a ledger of the release, and restore the numbers of nodes afterwards."""
        with ExitStack() as closing:
            ledger = self._ledger
            if ledger is None:
                forward = PodForward(self._cluster, self._namespace, self._release, "ledger", LEDGER_PORT)
                ledger = closing.enter_context(forward).address
            closing.enter_context(restoring(self._scaler, self._say, self._plan.ready_timeout_s))
            meter = PodMeter(self._cluster, self._namespace, self._release)
            yield LoadTarget(self._scaler, meter, tuple(ledger.split(",")), self._kafka, is_new=False)


Target = OwnSystems | RunningSystem | Release
