"""Scales a Helm release and measures its CPU usage: the ports Scaler and UsageMeter for Kubernetes."""

import json
import re
import shutil
import statistics
import subprocess
import time
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from subprocess import PIPE
from typing import Any

from flobc.adapters.kubernetes.client import COMPONENT, GROUP, INSTANCE, PARTY, TIMEOUT_S, Cluster, translating_errors
from flobc.adapters.kubernetes.release import Release
from flobc.errors import TransientError, UsageError
from flobc.ports.scaler import ScaledRole, Usage
from flobc.protocol.params import MAX_VALIDATORS

ADMISSION_S = 20.0
"""All pods of a StatefulSet are created at once. A quota may refuse one briefly, while a Job or another pod ends."""
_NO_GROUP = "default"
"""The value of the label ``flobc/group`` for trainers outside ``trainers.groups``."""


class KubernetesScaler:
    """Scales a release's trainers through ``/scale``, as ``kubectl scale`` does, unless an autoscaler manages them.

    The chart's labels identify the StatefulSet of each role. Numbers of trainers include those of ``trainers.groups``,
    which keep their size. Every method raises UsageError if the release does not exist or the cluster refuses a
    request, and TransientError if the cluster fails.

    Args:
        cluster: The cluster of the release.
        namespace: The namespace of the release.
        release: The name of the Helm release.
        helm: Upgrades the release. Another number of validators needs this, because it is a change of the chain.
    """

    def __init__(self, cluster: Cluster, namespace: str, release: str, helm: HelmRelease | None = None) -> None:
        self._helm = helm
        self._cluster = cluster
        self._namespace = namespace
        self._release = release
        self._earlier_pods: dict[str, int] = {}
        self._missing_since_s: dict[str, float] = {}

    def get_replicas(self, role: ScaledRole) -> int:
        """Return the desired number of nodes."""
        return self._find(role).nodes

    def count_nodes_per_pod(self, role: ScaledRole) -> int:
        """Return how many nodes each pod runs."""
        return self._find(role).nodes_per_pod

    def validate_replicas(self, role: ScaledRole, replicas: int) -> None:
        """Check that this number of nodes is possible.

        Raises:
            UsageError: If it does not fit the groups, the pods or the chain, or an autoscaler would change it again.
        """
        if replicas < 0:
            raise UsageError(f"The number of {role}s cannot be {replicas}; give 0 or more.")
        stateful_sets = self._find(role)
        if replicas == stateful_sets.nodes:
            return

        name = stateful_sets.scaled.metadata.name
        per_pod = stateful_sets.nodes_per_pod
        if replicas < stateful_sets.group_pods * per_pod:
            raise UsageError(
                f"The groups of release {self._release} have {stateful_sets.group_pods * per_pod} {role}s, so "
                f"{replicas} are not possible; change trainers.groups with helm upgrade."
            )
        if replicas % per_pod:
            raise UsageError(
                f"Each pod of {name} runs {per_pod} {role}s (trainers.perPod), so {replicas} are not possible; give a "
                f"multiple of {per_pod}."
            )

        autoscaler = self._find_autoscaler(name)
        if autoscaler is not None:
            raise UsageError(
                f"The autoscaler {autoscaler} in {self._namespace} manages {name} and would undo this; delete it first "
                f"(kubectl -n {self._namespace} delete hpa {autoscaler}), or change its minReplicas and maxReplicas."
            )

        if role == "validator":
            if not 1 <= replicas <= MAX_VALIDATORS:
                raise UsageError(f"A chain cannot have {replicas} validators; give 1 to {MAX_VALIDATORS}.")
            self._require_helm().require_own_chain()

    def _require_helm(self) -> HelmRelease:
        if self._helm is None:
            raise UsageError(
                f"The validators of release {self._release} change by helm upgrade, which needs the release's chart; "
                "give it with --chart."
            )
        return self._helm

    def set_replicas(self, role: ScaledRole, replicas: int) -> None:
        """Patch the scale of the trainers, or upgrade the release until the chain has these validators.

        Raises:
            UsageError: If ``validate_replicas`` refuses the number, or Helm fails.
        """
        self.validate_replicas(role, replicas)
        stateful_sets = self._find(role)
        if replicas == stateful_sets.nodes:
            return
        if role == "validator":
            self._require_helm().set_counts(self._find("trainer").pods, replicas)
            return

        name = stateful_sets.scaled.metadata.name
        pods = replicas // stateful_sets.nodes_per_pod - stateful_sets.group_pods
        self._earlier_pods[name] = stateful_sets.scaled.spec.replicas
        self._set_pods(name, pods)

    def _set_pods(self, name: str, pods: int) -> None:
        with translating_errors(f"scale {name}"):
            self._cluster.apps.patch_namespaced_stateful_set_scale(
                name, self._namespace, {"spec": {"replicas": pods}}, _request_timeout=TIMEOUT_S
            )

    def set_chain_options(self, options: Sequence[str], validators: int) -> None:
        """Upgrade the release until the chain has these ``chain.options`` and validators.

        Raises:
            UsageError: If the scaler has no chart, or Helm fails.
        """
        trainers = self._find("trainer").pods
        self._require_helm().set_counts(trainers, validators, "--set-json", f"chain.options={json.dumps(options)}")

    def is_ready(self, role: ScaledRole) -> bool:
        """Return whether exactly the desired pods exist and all are ready.

        Raises:
            UsageError: If the cluster refuses to create a pod, such as for a quota. Trainers then get their earlier
                number again.
        """
        stateful_sets = self._find(role)
        self._require_admission(role, stateful_sets.scaled)
        return all(_is_ready(workload) for workload in (stateful_sets.scaled, *stateful_sets.groups))

    def _require_admission(self, role: ScaledRole, workload: Any) -> None:
        """Raise UsageError with the cluster's reason, if pods have been missing for ``ADMISSION_S``."""
        name, pods = workload.metadata.name, workload.status.replicas or 0
        if pods >= workload.spec.replicas:
            self._missing_since_s.pop(name, None)
            return
        if time.monotonic() - self._missing_since_s.setdefault(name, time.monotonic()) < ADMISSION_S:
            return

        try:
            refusal = Release(self._cluster, self._namespace, self._release).find_refusal(name)
        except UsageError:  # this user may not list events
            return
        if refusal:
            del self._missing_since_s[name]
            if name in self._earlier_pods:  # a full quota would also refuse the Jobs of every upgrade
                self._set_pods(name, self._earlier_pods.pop(name))
            raise UsageError(
                f"The cluster admits only {pods} of {workload.spec.replicas} {role} pods ({refusal}); scale to fewer, "
                "or make room."
            )

    def _find(self, role: ScaledRole) -> _StatefulSets:
        """Return a role's StatefulSets: the one that can be scaled, and those of ``trainers.groups``.

        Raises:
            UsageError: If the pods belong to parties, or if there is not exactly one StatefulSet to scale.
        """
        with translating_errors(f"list the StatefulSets of {self._namespace}"):
            stateful_sets = self._cluster.apps.list_namespaced_stateful_set(
                self._namespace,
                label_selector=f"{INSTANCE}={self._release},{COMPONENT}={role}",
                _request_timeout=TIMEOUT_S,
            ).items
        if any(PARTY in stateful_set.metadata.labels for stateful_set in stateful_sets):
            raise UsageError(
                f"Each {role} of release {self._release} has the data of a party, so the number cannot be scaled; "
                "change data.parties with helm upgrade."
            )

        group_sets = [
            stateful_set
            for stateful_set in stateful_sets
            if stateful_set.metadata.labels.get(GROUP, _NO_GROUP) != _NO_GROUP
        ]
        scalable_sets = [stateful_set for stateful_set in stateful_sets if stateful_set not in group_sets]
        if not scalable_sets:
            raise UsageError(
                f"There is no release {self._release} with {role}s in namespace {self._namespace}; see: helm list "
                f"--namespace {self._namespace}"
            )
        if len(scalable_sets) > 1:
            raise UsageError(
                f"Release {self._release} has {len(scalable_sets)} StatefulSets of {role}s in namespace "
                f"{self._namespace}, but needs exactly one; do two installations have the same name?"
            )
        return _StatefulSets(scalable_sets[0], group_sets)

    def _find_autoscaler(self, name: str) -> str | None:
        """Return the name of the autoscaler that manages the StatefulSet ``name``, or None."""
        with translating_errors(f"list the autoscalers of {self._namespace}"):
            autoscalers = self._cluster.autoscaling.list_namespaced_horizontal_pod_autoscaler(
                self._namespace, _request_timeout=TIMEOUT_S
            ).items

        for autoscaler in autoscalers:
            target = autoscaler.spec.scale_target_ref
            if (target.kind, target.name) == ("StatefulSet", name):
                return str(autoscaler.metadata.name)
        return None


@dataclass(frozen=True)
class _StatefulSets:
    """The StatefulSets of a role, as Kubernetes lists them: the one that is scaled, and those of groups."""

    scaled: Any
    groups: list[Any]

    @property
    def nodes_per_pod(self) -> int:
        settings = {item.name: item.value for item in self.scaled.spec.template.spec.containers[0].env or ()}
        return int(settings.get("FLOBC_TRAINERS_PER_PROCESS", 1))

    @property
    def group_pods(self) -> int:
        return sum(int(group.spec.replicas) for group in self.groups)

    @property
    def pods(self) -> int:
        return int(self.scaled.spec.replicas) + self.group_pods

    @property
    def nodes(self) -> int:
        return self.pods * self.nodes_per_pod


def _is_ready(workload: Any) -> bool:
    status = workload.status
    wanted_pods = workload.spec.replicas
    is_status_current = (status.observed_generation or 0) >= (workload.metadata.generation or 0)
    return bool(
        is_status_current and (status.replicas or 0) == wanted_pods and (status.ready_replicas or 0) == wanted_pods
    )


_NANO = 1e-9
_NODE_LIMIT = re.compile(r'(?m)^container_spec_cpu_(quota|period)\{[^}]*\bid="/"[^}]*\} (\S+)')
"""The kubelet's two metrics with the limit of the root cgroup, which holds the whole node."""


class PodMeter:
    """Reads CPU seconds from the kubelets' summaries. These are counters, so differences are exact.

    No metrics server is needed. The user needs the right to read ``nodes/proxy``; without this right, readings are
    empty. Kubelets update the counters only every few seconds. So a reading's ``at_s`` is the average time of these
    updates.

    Args:
        cluster: The cluster of the release.
        namespace: The namespace of the release.
        release: The name of the Helm release whose pods are measured.
    """

    def __init__(self, cluster: Cluster, namespace: str, release: str) -> None:
        self._cluster = cluster
        self._namespace = namespace
        self._release = release
        self._cores: dict[str, float] = {}

    def read(self) -> Usage:
        """Return the CPU seconds that pods and nodes have used so far.

        Raises:
            TransientError: If the cluster or a kubelet fails.
        """
        role_by_pod, nodes = self._list_pods()

        cpu_s_by_role: dict[str, float] = defaultdict(float)
        machine_s: dict[str, float] = {}
        cores: dict[str, float] = {}
        update_times_s = []

        for node in sorted(nodes):
            try:
                summary = self._read_summary(node)
                cores[node] = self._read_cores(node)
            except UsageError:  # this user may not read nodes
                return Usage(0.0, {}, {}, {})  # an empty reading

            machine_s[node] = _get_seconds(summary["node"])
            update_times_s.append(datetime.fromisoformat(summary["node"]["cpu"]["time"]).timestamp())
            for pod in summary.get("pods", ()):
                reference = pod["podRef"]
                if reference["namespace"] == self._namespace and reference["name"] in role_by_pod:
                    cpu_s_by_role[role_by_pod[reference["name"]]] += _get_seconds(pod)

        at_s = statistics.fmean(update_times_s) if update_times_s else 0.0
        return Usage(at_s, dict(cpu_s_by_role), machine_s, cores)

    def _list_pods(self) -> tuple[dict[str, str], set[str]]:
        """Return the role of each pod of the release, by the pod's name, and the nodes on which these pods run."""
        pods = self._cluster.list_pods(self._namespace, f"{INSTANCE}={self._release}")
        scheduled_pods = [pod for pod in pods if pod.spec.node_name]
        roles = {pod.metadata.name: pod.metadata.labels.get(COMPONENT, "other") for pod in scheduled_pods}
        nodes = {pod.spec.node_name for pod in scheduled_pods}
        return roles, nodes

    def _read_summary(self, node: str) -> dict[str, Any]:
        with translating_errors(f"read the usage of node {node}"):
            answer = self._cluster.core.connect_get_node_proxy_with_path(
                node, "stats/summary", _preload_content=False, _request_timeout=TIMEOUT_S
            )

        try:
            summary = json.loads(answer.data)
        except ValueError as error:
            raise TransientError(f"The kubelet of {node} returned an invalid usage summary.", delay_s=1.0) from error
        return dict(summary)

    def _read_cores(self, node: str) -> float:
        """Return the processors that a node may use. One in a container, as minikube's, states those of its host."""
        if node not in self._cores:
            with translating_errors(f"look at node {node}"):
                capacity = int(self._cluster.core.read_node(node, _request_timeout=TIMEOUT_S).status.capacity["cpu"])
                metrics = self._cluster.core.connect_get_node_proxy_with_path(
                    node, "metrics/cadvisor", _preload_content=False, _request_timeout=TIMEOUT_S
                ).data
            limit = {name: float(value) for name, value in _NODE_LIMIT.findall(metrics.decode())}
            self._cores[node] = min(capacity, limit["quota"] / limit["period"]) if limit.get("quota") else capacity
        return self._cores[node]


def _get_seconds(part: dict[str, Any]) -> float:
    return float(part.get("cpu", {}).get("usageCoreNanoSeconds", 0)) * _NANO


@dataclass(frozen=True)
class HelmRelease:
    """A release that the program ``helm`` reads and upgrades.

    Every method raises UsageError with Helm's own message if Helm fails, or if Helm is not installed.

    Attributes:
        chart: The chart for upgrades, as Helm takes it.
        release: The name of the release.
        namespace: The namespace of the release.
        timeout_s: How long an upgrade may take.
        kubeconfig: The path of a kubeconfig, or None for Helm's default.
        context: A context in it, or None for its current one.
    """

    chart: str
    release: str
    namespace: str
    timeout_s: float
    kubeconfig: str | None = None
    context: str | None = None

    def require_own_chain(self) -> None:
        """Check that an upgrade can change the chain's validators."""
        if not self.read_values()["genesis"]["create"]:
            raise UsageError(
                f"Release {self.release} takes part in a chain of several parties, who must approve other validators; "
                "use flobc ops reconfigure."
            )

    def set_counts(self, trainers: int, validators: int, *arguments: str) -> None:
        """Upgrade the release to these numbers of pods, and return when the chain has these validators.

        The number of trainers is needed because Helm would otherwise restore the one in its values. ``arguments``
        are passed on to Helm.
        """
        values = self.read_values()
        counts = f"ratio={trainers}:{validators},nodes=null"
        # The chart takes either a ratio or replicas, and refuses both together. So set replicas only if the values
        # already have them.
        if any(values[role].get("replicas") is not None for role in ("trainers", "validators")):
            counts = f"trainers.replicas={trainers},validators.replicas={validators}"

        self.upgrade("--set", counts, *arguments)

    def upgrade(self, *arguments: str) -> None:
        """Upgrade the release with its own values and further ``arguments`` for Helm, and wait for its hooks."""
        options = ("--reset-then-reuse-values", "--timeout", f"{self.timeout_s:.0f}s")
        self._run("upgrade", self.release, self.chart, *options, *arguments)

    def read_values(self) -> dict[str, Any]:
        """Return all values of the release, with the chart's defaults."""
        return dict(json.loads(self._run("get", "values", self.release, "--all", "--output", "json")))

    def _run(self, *arguments: str) -> str:
        """Run ``helm`` with these arguments in the release's namespace, and return its output."""
        helm = shutil.which("helm")
        if helm is None:
            raise UsageError("There is no helm on the PATH, but the upgrade needs it; install Helm 3.14 or newer.")

        command = [helm, *arguments, "--namespace", self.namespace]
        if self.kubeconfig is not None:
            command += ["--kubeconfig", self.kubeconfig]
        if self.context is not None:
            command += ["--kube-context", self.context]

        # An interrupted upgrade may stay pending, and Helm then refuses the one that restores the release. So Helm has
        # its own session, which Ctrl-C does not reach, and an interrupted caller waits for its end.
        with subprocess.Popen(command, stdout=PIPE, stderr=PIPE, text=True, start_new_session=True) as process:
            try:
                output, errors = process.communicate()
            except KeyboardInterrupt:
                process.communicate()
                raise

        if process.returncode:
            raise UsageError(f"helm {arguments[0]} failed: {errors.strip() or output.strip()}")
        return output
