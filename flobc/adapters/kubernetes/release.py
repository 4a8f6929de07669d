"""A Helm release of a chain or of a site, as commands find it by the labels of its objects."""

import base64
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from kubernetes.client.exceptions import NotFoundException
from kubernetes.stream import stream

from flobc.adapters.kubernetes.client import (
    COMPONENT,
    INSTANCE,
    PARTY,
    RELEASE_RIGHTS,
    RETRY_S,
    TIMEOUT_S,
    Cluster,
    PodForward,
    PodProxy,
    is_ready,
    translating_errors,
)
from flobc.adapters.kubernetes.pod_problems import describe_problem
from flobc.errors import TransientError, UsageError

LEDGER_PORT = 7000
KAFKA_PORT = 9092
METRICS_PORT = 9100
"""The ports in the chart."""
_CHART = "app.kubernetes.io/name"
_EXPERIMENT = "flobc/experiment"
_SITE_CHART = "flobc-site"


@dataclass(frozen=True)
class Workload:
    """A StatefulSet or Deployment.

    Attributes:
        name: Its name in the namespace.
        role: Its component label, such as "trainer".
        wanted: The desired number of pods.
        ready: The number of ready pods.
        environment: The literal variables of its main container.
        config_maps: The ConfigMap of each volume that is one, by the volume's name.
        secrets: The Secret of each volume that is one, by the volume's name.
        claims: The names of the volumes of which each pod has its own.
        party: The party whose data its pods have, if the release has ``data.parties``.
        experiment: What its trainers do on purpose, if they are a group with an attack or a slowdown.
    """

    name: str
    role: str
    wanted: int
    ready: int
    environment: Mapping[str, str]
    config_maps: Mapping[str, str] = field(default_factory=dict)
    secrets: Mapping[str, str] = field(default_factory=dict)
    claims: tuple[str, ...] = ()
    party: str | None = None
    experiment: str | None = None


@dataclass(frozen=True)
class Pod:
    """A pod. ``problem`` is a clause that says why it does not run."""

    name: str
    role: str
    is_running: bool
    is_ready: bool
    problem: str | None

    @property
    def index(self) -> int:
        """The number of a pod of a StatefulSet."""
        return int(self.name.rpartition("-")[2])


@dataclass(frozen=True)
class ConfigMap:
    """The text entries and the annotations of a ConfigMap."""

    data: Mapping[str, str]
    annotations: Mapping[str, str]


@dataclass(frozen=True)
class Output:
    """What a command in a pod has printed, and its exit code."""

    stdout: str
    stderr: str
    exit_code: int


@dataclass(frozen=True)
class Release:
    """A Helm release in a namespace.

    Every request raises UsageError if the cluster refuses it, and TransientError if the cluster fails.

    Attributes:
        cluster: The connection to the API.
        namespace: The namespace of the release's objects.
        name: The release's name, which its objects have as their instance label.
    """

    cluster: Cluster
    namespace: str
    name: str

    def __str__(self) -> str:
        return f"release {self.name} in namespace {self.namespace}"

    @cached_property
    def is_site(self) -> bool:
        """Whether it is a release of the site chart.

        Raises:
            UsageError: If the release does not exist.
        """
        objects = self._list("pods", self.cluster.core.list_namespaced_pod)
        if not objects:  # a quota may keep all pods out
            with suppress(UsageError):  # a site's stewards may list only pods
                objects = self._list_workloads()
        if not objects:
            raise UsageError(f"There is no {self}; see: helm list --all-namespaces")
        return bool(objects[0].metadata.labels.get(_CHART) == _SITE_CHART)

    def list_workloads(self) -> list[Workload]:
        """Return the StatefulSets and Deployments."""
        return [_read_workload(each) for each in self._list_workloads()]

    def describe_experiment(self) -> dict[str, str]:
        """Return the attack or slowdown of each pod that has one, by the pod's name."""
        experiment_by_set = {
            workload.name: workload.experiment for workload in self.list_workloads() if workload.experiment
        }
        if not experiment_by_set:
            return {}

        experiment_by_pod = {}
        for pod in self.list_pods():
            stateful_set = pod.name.rpartition("-")[0]
            if stateful_set in experiment_by_set:
                experiment_by_pod[pod.name] = experiment_by_set[stateful_set]
        return experiment_by_pod

    def read_config_map(self, name: str) -> ConfigMap:
        """Return a ConfigMap of the release's namespace."""
        with translating_errors(f"read the ConfigMap {name}", RELEASE_RIGHTS):
            config_map = self.cluster.core.read_namespaced_config_map(name, self.namespace, _request_timeout=TIMEOUT_S)
        return ConfigMap(config_map.data or {}, config_map.metadata.annotations or {})

    def read_secret(self, name: str) -> dict[str, str]:
        """Return the entries of a Secret of the release's namespace that holds texts."""
        with translating_errors(f"read the Secret {name}", RELEASE_RIGHTS):
            secret = self.cluster.core.read_namespaced_secret(name, self.namespace, _request_timeout=TIMEOUT_S)
        return {key: base64.b64decode(value).decode() for key, value in (secret.data or {}).items()}

    def copy_config_map(
        self, name: str, new_name: str, entries: Mapping[str, bytes], annotations: Mapping[str, str]
    ) -> None:
        """Store an immutable copy of a ConfigMap, unless that was done before.

        Args:
            name: The name of the original, whose labels and entries the copy gets.
            new_name: The name of the copy.
            entries: Binary entries that the copy gets instead of the original's entries with the same names.
            annotations: All annotations of the copy.

        Raises:
            UsageError: If ``new_name`` exists with other entries.
        """
        core = self.cluster.core
        with translating_errors(f"copy the ConfigMap {name} to {new_name}"):
            original = core.read_namespaced_config_map(name, self.namespace, _request_timeout=TIMEOUT_S)
            encoded_entries = {key: base64.b64encode(value).decode() for key, value in entries.items()}
            binary_data = (original.binary_data or {}) | encoded_entries

            try:
                existing = core.read_namespaced_config_map(new_name, self.namespace, _request_timeout=TIMEOUT_S)
            except NotFoundException:
                metadata = {"name": new_name, "labels": original.metadata.labels, "annotations": dict(annotations)}
                body = {"metadata": metadata, "immutable": True, "data": original.data, "binaryData": binary_data}
                core.create_namespaced_config_map(self.namespace, body, _request_timeout=TIMEOUT_S)
                return

        if existing.binary_data != binary_data:
            raise UsageError(
                f"The ConfigMap {new_name} exists already with other contents; if no pod has used it, delete it."
            )

    def list_pods(self) -> list[Pod]:
        """Return the pods, also those of Jobs and tests."""
        return [_read_pod(pod) for pod in self._list("pods", self.cluster.core.list_namespaced_pod)]

    def find_refusal(self, workload_name: str) -> str | None:
        """Return why Kubernetes last refused to create a pod of this workload, such as for a quota, or None."""
        with translating_errors(f"list the events of {self.namespace}", RELEASE_RIGHTS):
            events = self.cluster.core.list_namespaced_event(
                self.namespace, field_selector="reason=FailedCreate", _request_timeout=TIMEOUT_S
            ).items

        workload_events = []
        for event in events:
            subject = event.involved_object.name
            # A Deployment's events are those of its ReplicaSets, whose names have one more part.
            if workload_name in (subject, subject.rpartition("-")[0]):
                workload_events.append(event)

        newest_event = max(
            workload_events, key=lambda event: event.last_timestamp or event.metadata.creation_timestamp, default=None
        )
        return None if newest_event is None else " ".join(newest_event.message.split())

    @cached_property
    def ledgers(self) -> Workload:
        """The Deployment of the ledgers.

        Raises:
            UsageError: If the release has none.
        """
        for workload in self.list_workloads():
            if workload.role == "ledger":
                return workload
        raise UsageError(f"The {self} has no ledgers; give the address of another party's ledger as HOST:PORT.")

    def get_host(self, workload: Workload) -> str:
        """Return the name of a workload's Service, which is also the name in its certificate."""
        return f"{workload.name}.{self.namespace}.svc"

    def forward_ledgers(self) -> PodForward:
        """Return a context manager that forwards a local port to any ready ledger."""
        return PodForward(self.cluster, self.namespace, self.name, self.ledgers.role, LEDGER_PORT)

    def forward_metrics(self, role: str, index: int) -> PodForward:
        """Return a context manager that forwards a local port to the metrics of one pod of a StatefulSet."""
        return PodForward(self.cluster, self.namespace, self.name, role, METRICS_PORT, index)

    def forward_kafka(self) -> PodProxy:
        """Return a context manager with a local HTTP proxy to the bundled brokers, which have their pods' names."""
        return PodProxy(self.cluster, self.namespace, self.name, "kafka", KAFKA_PORT)

    def run(self, pod: Pod, command: Sequence[str], timeout_s: float) -> Output:
        """Run a command in a pod's main container, as ``kubectl exec`` does. Thread-safe.

        Args:
            pod: A running pod of this release.
            command: The program and its arguments. No shell reads them.
            timeout_s: How long the command may take.

        Raises:
            TransientError: If the command does not start, or does not end in time.
        """
        with translating_errors(f"run a command in the pod {pod.name}", RELEASE_RIGHTS):
            session = stream(
                self.cluster.copy_core().connect_get_namespaced_pod_exec,
                pod.name,
                self.namespace,
                container=pod.role,
                command=list(command),
                stdout=True,
                stderr=True,
                _preload_content=False,
            )

            try:
                session.run_forever(timeout_s)
                if session.is_open():
                    raise TransientError(f"The pod {pod.name} has not answered in {timeout_s:.0f} s.", RETRY_S)
                return Output(session.read_stdout(0), session.read_stderr(0), session.returncode)
            except (TypeError, KeyError, ValueError) as error:  # the library's errors if the status has no exit code
                raise TransientError(f"The command has not run in the pod {pod.name}; try again.", RETRY_S) from error
            finally:
                session.close()

    def _list_workloads(self) -> list[Any]:
        apps = self.cluster.apps
        sets = self._list("StatefulSets", apps.list_namespaced_stateful_set)
        return sets + self._list("Deployments", apps.list_namespaced_deployment)

    def _list(self, kind: str, request: Any) -> list[Any]:
        with translating_errors(f"list the {kind} of {self.namespace}", RELEASE_RIGHTS):
            response = request(self.namespace, label_selector=f"{INSTANCE}={self.name}", _request_timeout=TIMEOUT_S)
        return [
            resource for resource in response.items if resource.metadata.labels.get(_CHART) in ("flobc", _SITE_CHART)
        ]


def _read_workload(workload: Any) -> Workload:
    pod = workload.spec.template.spec
    claims = getattr(workload.spec, "volume_claim_templates", None) or ()  # a Deployment has none
    return Workload(
        name=workload.metadata.name,
        role=workload.metadata.labels[COMPONENT],
        wanted=workload.spec.replicas,
        ready=workload.status.ready_replicas or 0,
        environment={item.name: item.value for item in pod.containers[0].env or () if item.value},
        config_maps={volume.name: volume.config_map.name for volume in pod.volumes or () if volume.config_map},
        secrets={volume.name: volume.secret.secret_name for volume in pod.volumes or () if volume.secret},
        claims=tuple(claim.metadata.name for claim in claims),
        party=workload.metadata.labels.get(PARTY),
        experiment=(workload.metadata.annotations or {}).get(_EXPERIMENT),
    )


def _read_pod(pod: Any) -> Pod:
    created = pod.metadata.creation_timestamp
    containers = pod.status.container_statuses or ()
    return Pod(
        name=pod.metadata.name,
        role=pod.metadata.labels.get(COMPONENT, ""),
        is_running=any(container.state.running is not None for container in containers),
        is_ready=is_ready(pod),
        problem=describe_problem(pod, time.time() - created.timestamp()),
    )
