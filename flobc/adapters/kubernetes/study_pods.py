"""Runs each study of a site in its own pod.

The site's chart renders a template with all that is the same for every study: image, resources, security settings. This
module adds what belongs to one study: its two folders, its data sets and its port. A pod's name follows from its
study's, so the API never admits two pods of one study. The site's pod owns them, so Kubernetes deletes them with it.
"""

import copy
import math
import re
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any

from kubernetes.client.exceptions import NotFoundException

from flobc.adapters.kubernetes.client import COMPONENT, INSTANCE, SITE_RIGHTS, TIMEOUT_S, Cluster, translating_errors
from flobc.adapters.kubernetes.pod_problems import describe_problem
from flobc.errors import UsageError
from flobc.ports.sites import EXIT_NO_PROXY, EXIT_NOT_ISOLATED, PROXY_PORT, Assignment, Proxy

STUDY = "flobc/study"
"""The label with a pod's study."""
JOB_LABEL = "flobc/job"
"""The label of a job's pod, to which the NetworkPolicies let nothing connect."""
CACHE_S = 1.0
"""How long an answer of the API is reused. A site asks several times a second."""
BACKOFF_S = 20.0
"""How long a failed pod stays. This limits the rate of restarts, and leaves time to show the reason."""

_SITE_VOLUME = "site"
_INPUT = "/study/input"
_WORK = "/study/work"
_DATA = "/study/data"
_CLAIM_PATH = re.compile(r"claim:([a-z0-9][a-z0-9.-]*)(?:/(.*))?")
_FILE = re.compile(r".*[^/]\.[A-Za-z][A-Za-z0-9]*")
_NETWORK_PROBLEMS = {
    EXIT_NOT_ISOLATED: "runs no code, because its NetworkPolicy has no effect; use a network plugin that enforces it, "
    "and let no other policy allow egress from this pod",
    EXIT_NO_PROXY: f"cannot reach the site's proxy; allow connections to port {PROXY_PORT} of the site's pod",
}


@dataclass(frozen=True)
class SitePod:
    """The pod in which the site runs. ``root`` is where it mounts the site's claim."""

    namespace: str
    name: str
    uid: str
    ip: str
    root: Path


@dataclass(frozen=True)
class _ClaimPath:
    """A data set in a claim. ``suffix`` is empty for a folder."""

    claim: str
    inside: str
    suffix: str


class PodRunner:
    """The port ``Runner`` on Kubernetes.

    Args:
        cluster: The cluster in which the site runs.
        site: The site's own pod, which owns the studies' pods.
        template: A Pod whose first container runs the supervisor.
        proxy: The site's proxy, at which each study gets its own login.
        clock: Returns seconds, for the age of cached answers and of a pod's phase.
    """

    def __init__(
        self,
        cluster: Cluster,
        site: SitePod,
        template: Mapping[str, Any],
        proxy: Proxy,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self._cluster = cluster
        self._core = cluster.core
        self._site = site
        self._template = template
        self._proxy = proxy
        self._clock = clock

        self._logins: dict[str, Mapping[str, str]] = {}  # by study: the variables that lead to the proxy
        self._started: dict[str, str | None] = {}
        self._listed_s = -math.inf
        self._stopping: set[str] = set()
        self._phases: dict[str, tuple[str, float]] = {}  # by a pod's uid: its phase, and since when it is known
        self._claims: dict[str, tuple[bool, float]] = {}  # by name: whether it exists, and when that was asked

    def is_isolating(self) -> bool:
        """Return True: a study's pod mounts only its own folders and data sets."""
        return True

    def describe_missing(self, path: str) -> str | None:
        """Return why the data set with this path cannot be used, or None. Only a study's pod sees the files."""
        try:
            claim = self._parse(path).claim
        except UsageError as error:
            return str(error)

        exists, asked_s = self._claims.get(claim, (False, -math.inf))
        if self._clock() - asked_s >= CACHE_S:
            exists = self._has_claim(claim)
            self._claims[claim] = (exists, self._clock())
        return None if exists else f"the PersistentVolumeClaim {claim} does not exist"

    def list_started(self) -> Mapping[str, str | None]:
        """Return the studies that have a pod, and why one is stuck. Delete pods that have ended."""
        if self._clock() - self._listed_s >= CACHE_S:
            self._refresh()
        return dict(self._started)

    def start(self, assignment: Assignment) -> None:
        """Create the study's pod, and give it a login at the site's proxy through its environment."""
        pod = self._build_pod(assignment)
        if assignment.name not in self._logins:  # a failed attempt may yet create a pod with the earlier login
            host = f"[{self._site.ip}]" if ":" in self._site.ip else self._site.ip
            self._logins[assignment.name] = self._proxy.admit(assignment, f"{host}:{PROXY_PORT}")
        variables = self._logins[assignment.name].items()
        pod["spec"]["containers"][0]["env"] += [{"name": name, "value": value} for name, value in variables]

        self._stopping.discard(assignment.name)
        # Expire the cached list of pods before the request, because the pod may be created even if the request fails.
        self._listed_s = -math.inf
        with translating_errors(f"create the pod {pod['metadata']['name']}", SITE_RIGHTS):
            self._core.create_namespaced_pod(self._site.namespace, pod, _request_timeout=TIMEOUT_S)

    def stop(self, name: str) -> None:
        """Delete the study's pod. It stays listed until its containers have ended."""
        if name in self._stopping:
            return

        pod = self._get_pod_name(name)
        with translating_errors(f"delete the pod {pod}", SITE_RIGHTS), suppress(NotFoundException):
            self._core.delete_namespaced_pod(pod, self._site.namespace, _request_timeout=TIMEOUT_S)
        self._stopping.add(name)

    def list_refusals(self) -> Sequence[str]:
        """Return what the proxy has refused. Only the network plugin sees a connection that avoids the proxy."""
        return self._proxy.list_refusals()

    def _refresh(self) -> None:
        """List the studies' pods again, and update what is known about each study.

        A study whose pod is gone loses its login at the proxy. Pods that have ended, and pods of an earlier site
        process, are deleted.
        """
        # Select by these two labels only. An upgrade may change the other labels while the earlier pods still run.
        selector = ",".join(f"{key}={self._template['metadata']['labels'][key]}" for key in (INSTANCE, COMPONENT))
        pods = self._cluster.list_pods(self._site.namespace, selector, SITE_RIGHTS)

        now_s = self._clock()
        pod_by_study = {pod.metadata.labels[STUDY]: pod for pod in pods if STUDY in pod.metadata.labels}
        self._stopping = {name for name, pod in pod_by_study.items() if pod.metadata.deletion_timestamp is not None}
        self._phases = {pod.metadata.uid: self._get_phase(pod, now_s) for pod in pod_by_study.values()}

        for name in self._started.keys() - pod_by_study.keys():
            self._logins.pop(name, None)
            self._proxy.dismiss(name)

        self._started = {}
        for name, pod in pod_by_study.items():
            phase, since_s = self._phases[pod.metadata.uid]
            self._started[name] = describe_problem(pod, now_s - since_s, _NETWORK_PROBLEMS)

            # A pod of an earlier site has that site's template, and the garbage collector may take long to delete it.
            # A pod from before this container's restart has a login that the proxy no longer knows.
            is_owned = any(owner.uid == self._site.uid for owner in pod.metadata.owner_references or ())
            is_ours = is_owned and name in self._logins
            is_over = phase == "Succeeded" or (phase == "Failed" and now_s - since_s >= BACKOFF_S)
            if is_over or not is_ours:
                self.stop(name)
        self._listed_s = now_s

    def _get_phase(self, pod: Any, now_s: float) -> tuple[str, float]:
        """Return a pod's phase, and the time at which this phase was first seen."""
        last_seen = self._phases.get(pod.metadata.uid)
        return last_seen if last_seen is not None and last_seen[0] == pod.status.phase else (pod.status.phase, now_s)

    def _has_claim(self, name: str) -> bool:
        with translating_errors(f"read the PersistentVolumeClaim {name}", SITE_RIGHTS), suppress(NotFoundException):
            self._core.read_namespaced_persistent_volume_claim(name, self._site.namespace, _request_timeout=TIMEOUT_S)
            return True
        return False

    def _get_pod_name(self, study: str) -> str:
        return f"{self._template['metadata']['name']}-{study}"

    def _parse(self, path: str) -> _ClaimPath:
        """Return the parts of a data set's path.

        Raises:
            UsageError: If it names no claim, leaves its claim, or names the site's own.
        """
        match = _CLAIM_PATH.fullmatch(path)
        inner_text = (match[2] or "") if match else ""
        inner_path = PurePosixPath(inner_text)
        if match is None or inner_path.is_absolute() or ".." in inner_path.parts:
            raise UsageError(f"the path {path} is not claim:NAME or claim:NAME/PATH")

        claim = match[1]
        (site_volume,) = (volume for volume in self._template["spec"]["volumes"] if volume["name"] == _SITE_VOLUME)
        if claim == site_volume["persistentVolumeClaim"]["claimName"]:
            raise UsageError(f"the claim {claim} holds the site's own files, which no study may read")

        suffix = inner_path.suffix if _FILE.fullmatch(inner_text) else ""
        return _ClaimPath(claim, "/".join(inner_path.parts), suffix)

    def _build_pod(self, assignment: Assignment) -> dict[str, Any]:
        """Return the manifest of a study's pod: the template with the study's command, folders, data sets and port."""
        pod = copy.deepcopy(dict(self._template))
        # Without a controller, `kubectl drain` would refuse to evict the pod.
        owner = {"apiVersion": "v1", "kind": "Pod", "name": self._site.name, "uid": self._site.uid, "controller": True}
        pod["metadata"] |= {"name": self._get_pod_name(assignment.name), "ownerReferences": [owner]}
        pod["metadata"]["labels"][STUDY] = assignment.name

        spec = pod["spec"]
        supervisor = spec["containers"][0]
        command = ["python", "-P", "-m", assignment.program, _INPUT, _WORK, _DATA]
        # The template's command waits until the NetworkPolicy is in effect. Only a study that brings its own code needs
        # this isolation.
        if assignment.has_code and "command" in supervisor:
            command = [*supervisor["command"], self._site.ip, *command]
        supervisor["command"] = command

        if assignment.is_job:
            # The grace period is 1 s, because with 0 s the API forgets a pod before its processes have ended.
            spec |= {"initContainers": [], "terminationGracePeriodSeconds": 1}
            supervisor |= {"env": [], "ports": []}
            pod["metadata"]["labels"][JOB_LABEL] = "true"

        folder = assignment.folder.relative_to(self._site.root)
        # Never mount a path below `work`: a study could replace it with a link to the site's own files.
        for container in (supervisor, *spec["initContainers"]):
            container["volumeMounts"].append({"name": _SITE_VOLUME, "mountPath": _WORK, "subPath": f"{folder}/work"})
        supervisor["volumeMounts"].append(_mount_read_only(_SITE_VOLUME, f"{folder}/input", _INPUT))
        _add_datasets(spec, {name: self._parse(path) for name, path in assignment.datasets.items()})

        if assignment.is_job or assignment.port is None:  # Prometheus would report a missing validator as down
            supervisor["ports"] = [port for port in supervisor["ports"] if port["name"] != "validator"]
        else:
            supervisor["ports"].append({"name": f"slot-{assignment.slot}", "containerPort": assignment.port})
        return pod


def _add_datasets(spec: dict[str, Any], datasets: Mapping[str, _ClaimPath]) -> None:
    """Add the data sets to a pod's ``spec``, each mounted read-only under its name in the first container."""
    # One volume for each claim, because a pod that names a claim twice never starts.
    claims = sorted({path.claim for path in datasets.values()})
    for number, claim in enumerate(claims):
        source = {"claimName": claim, "readOnly": True}
        spec["volumes"].append({"name": f"data-{number}", "persistentVolumeClaim": source})

    for name, path in datasets.items():
        target = f"{_DATA}/{name}"
        if path.suffix:
            target += f"/{PurePosixPath(name).name}{path.suffix}"
        mount = _mount_read_only(f"data-{claims.index(path.claim)}", path.inside, target)
        spec["containers"][0]["volumeMounts"].append(mount)


def _mount_read_only(volume: str, inside: str, target: str) -> dict[str, Any]:
    return {"name": volume, "mountPath": target, "subPath": inside, "readOnly": True}
