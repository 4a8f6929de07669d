"""A sync of Argo CD, carried out with kubectl in the order of ``tests/support/argo.py``. Argo CD itself is not run.

It tracks objects by their label and prunes, which is the setting that deletes most.
"""

import json
from pathlib import Path

import pytest
import yaml

from tests.support import argo
from tests.support.argo import Item
from tests.support.cluster.release import Release

_TRACKED = ("configmaps", "secrets", "services", "serviceaccounts", "roles", "rolebindings", "networkpolicies")
_WORKLOADS = ("Deployment", "StatefulSet")


def sync(release: Release, folder: Path, values: Item) -> list[str]:
    """Apply the values. Return the names of the objects that keep the application out of sync."""
    items = [item for item in yaml.safe_load_all(release.render(folder, values)) if item]
    waves = argo.list_waves(items)
    for wave in waves:
        file = _write(folder, wave.items)
        if wave.phase == "Sync":
            _delete(release, folder, list(filter(argo.is_pruned, _list_extraneous(release, items))))
        else:
            _delete(release, folder, wave.items)  # before-hook-creation, which is also the default
        release.kubectl("apply", "--filename", str(file))
        for item in wave.items:
            release.wait_until(f"a healthy {item['metadata']['name']}", lambda item=item: _is_healthy(release, item))
    _delete(release, folder, [item for wave in waves for item in wave.items if argo.is_deleted_after_success(item)])
    return [item["metadata"]["name"] for item in _list_extraneous(release, items) if argo.is_out_of_sync(item)]


def _list_extraneous(release: Release, items: list[Item]) -> list[Item]:
    wanted = {(item["kind"], item["metadata"]["name"]) for item in items}
    live = release.list_objects(*_TRACKED, *_WORKLOADS)
    return [item for item in live if (item["kind"], item["metadata"]["name"]) not in wanted]


def _is_healthy(release: Release, item: Item) -> bool:
    if item["kind"] not in ("Job", *_WORKLOADS):
        return True
    live = json.loads(release.kubectl("get", item["kind"], item["metadata"]["name"], "--output", "json"))
    status = live["status"]
    if item["kind"] == "Job":
        ends = {condition["type"] for condition in status.get("conditions", ()) if condition["status"] == "True"}
        if "Failed" in ends:
            pytest.fail(f"the hook {item['metadata']['name']} failed\n{release.describe()}")
        return "Complete" in ends
    counts = {status.get(name, 0) for name in ("replicas", "readyReplicas", "updatedReplicas")}
    return status.get("observedGeneration") == live["metadata"]["generation"] and counts == {live["spec"]["replicas"]}


def _delete(release: Release, folder: Path, items: list[Item]) -> None:
    if items:
        file = _write(folder, items, "deleted")
        release.kubectl("delete", "--filename", str(file), "--ignore-not-found", "--cascade=foreground")


def _write(folder: Path, items: list[Item], name: str = "wave") -> Path:
    file = folder / f"{name}.json"
    file.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    return file
