"""The order in which Argo CD applies a rendered chart, and what it prunes. Argo CD itself is not run.

It follows Argo CD 3.6: ``gitops-engine/pkg/sync`` (``sync_tasks.go``, ``sync_phase.go``, ``hook/``, ``syncwaves/``),
and ``controller/state.go`` for objects that no manifest contains.
"""

from collections import defaultdict
from dataclasses import dataclass
from typing import Any

Item = dict[str, Any]

PHASES = ("PreSync", "Sync", "PostSync")
_HELM_EVENTS = {
    "pre-install": "PreSync",
    "pre-upgrade": "PreSync",
    "post-install": "PostSync",
    "post-upgrade": "PostSync",
}
"""Argo CD cannot tell an install from an upgrade. It ignores hooks of other events, such as tests."""
_KINDS = (
    "NetworkPolicy",
    "PodDisruptionBudget",
    "ServiceAccount",
    "Secret",
    "ConfigMap",
    "PersistentVolumeClaim",
    "Role",
    "RoleBinding",
    "Service",
    "Pod",
    "Deployment",
    "HorizontalPodAutoscaler",
    "StatefulSet",
    "Job",
    "CronJob",
    "Ingress",
)
"""Those kinds of Argo CD's list that the charts have. Other kinds come last."""


@dataclass(frozen=True)
class Wave:
    """Objects that are applied together. The next wave starts when they are healthy, and their Jobs have succeeded."""

    phase: str
    number: int
    items: list[Item]


def list_waves(items: list[Item]) -> list[Wave]:
    """Return the waves of a sync in their order. A hook of two phases is in both."""
    waves: dict[tuple[int, int], list[Item]] = defaultdict(list)
    for item in sorted(items, key=_get_rank):
        (number,) = _read(item, "argocd.argoproj.io/sync-wave") or _read(item, "helm.sh/hook-weight") or ["0"]
        for phase in _list_phases(item):
            waves[PHASES.index(phase), int(number)].append(item)
    return [Wave(PHASES[phase], number, waves[phase, number]) for phase, number in sorted(waves)]


def is_hook(item: Item) -> bool:
    return bool(_read(item, "argocd.argoproj.io/hook") or _read(item, "helm.sh/hook"))


def is_deleted_after_success(item: Item) -> bool:
    """Whether a hook is deleted when the whole sync has succeeded."""
    policies = _read(item, "argocd.argoproj.io/hook-delete-policy") + _read(item, "helm.sh/hook-delete-policy")
    return bool({"HookSucceeded", "hook-succeeded"} & set(policies))


def is_pruned(live: Item) -> bool:
    """Whether a sync deletes an object that has the application's label, but is in no manifest."""
    return _is_own(live) and "Prune=false" not in _read(live, "argocd.argoproj.io/sync-options")


def is_out_of_sync(live: Item) -> bool:
    """Whether such an object keeps the application from being in sync."""
    return _is_own(live) and "IgnoreExtraneous" not in _read(live, "argocd.argoproj.io/compare-options")


def _is_own(live: Item) -> bool:
    return not live["metadata"].get("ownerReferences") and not is_hook(live)


def _list_phases(item: Item) -> set[str]:
    if not is_hook(item):
        return {"Sync"}
    of_helm = {_HELM_EVENTS[event] for event in _read(item, "helm.sh/hook") if event in _HELM_EVENTS}
    return set(_read(item, "argocd.argoproj.io/hook")) or of_helm


def _get_rank(item: Item) -> tuple[int, str]:
    return _KINDS.index(item["kind"]) if item["kind"] in _KINDS else len(_KINDS), item["metadata"]["name"]


def _read(item: Item, annotation: str) -> list[str]:
    text = (item["metadata"].get("annotations") or {}).get(annotation, "")
    return [word.strip() for word in text.split(",") if word.strip()]
