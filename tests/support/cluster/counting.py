"""A pod beside a release that counts what becomes of its updates, whatever happens to the release meanwhile."""

import json
from pathlib import Path
from typing import Any

from tests.support.cluster.release import Release

NAME = "deliveries"
LABELS = {"flobc-test": NAME}
PEERS = {"networkPolicy": {"peers": [{"podSelector": {"matchLabels": LABELS}}]}}
"""Values by which the pod may ask ledgers and Kafka, where policies are enforced."""
_PROGRAM = Path(__file__).with_name("count_deliveries.py")


class Counting:
    """The pod; no label of the release is on it, so that nobody takes it for one of its own."""

    def __init__(self, release: Release, folder: Path) -> None:
        self._release = release
        release.kubectl("create", "configmap", NAME, f"--from-file={_PROGRAM}")
        host, zone = release.name, f"{release.namespace}.svc"
        command = ["python", f"/program/{_PROGRAM.name}", "/chain/genesis"]
        command += [f"{host}-ledger.{zone}:7000", f"{host}-kafka.{zone}:9092"]
        mounts = [{"name": name, "mountPath": f"/{name}"} for name in ("program", "chain")]
        secrets = {"kafka": f"{host}-kafka-password", "grpc": f"{host}-grpc-certificate"}
        mounts += [{"name": name, "mountPath": f"/secrets/{name}"} for name in secrets]
        image = release.kubectl("get", f"deployment/{host}-ledger", "--output", "jsonpath={..containers[0].image}")
        container = {"name": NAME, "image": image, "command": command, "volumeMounts": mounts}
        maps = {"program": NAME, "chain": f"{release.name}-chain"}
        volumes = [{"name": name, "configMap": {"name": actual}} for name, actual in maps.items()]
        volumes += [{"name": name, "secret": {"secretName": actual}} for name, actual in secrets.items()]
        pod = {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": NAME, "labels": LABELS},
            "spec": {"restartPolicy": "Never", "containers": [container], "volumes": volumes},
        }
        file = folder / "deliveries.json"
        file.write_text(json.dumps(pod))
        release.kubectl("create", "--filename", str(file))

    def check(self, what: str) -> dict[str, Any]:
        """Nothing is lost or decided twice up to a block that is made from now on; printed and returned."""
        height = max(self._release.read_height(), 0) + 1
        self._release.wait_until(
            f"a count of deliveries at block {height}", lambda: self._read().get("height", 0) >= height
        )
        actual = self._read()
        print(f"\n  {what}: {json.dumps(actual)}", end="", flush=True)
        assert actual["updates"] > 0
        assert actual.get("lost", 0) == 0, self._release.describe() + self._release.kubectl("logs", NAME, "--tail=20")
        return actual

    def _read(self) -> dict[str, Any]:
        """The newest count; a pod that ended found something, and says what."""
        printed = self._release.kubectl("logs", NAME, "--tail=20", check=False)
        phase = self._release.kubectl("get", "pod", NAME, "--output", "jsonpath={.status.phase}")
        assert phase in ("Pending", "Running"), printed
        lines = [line for line in printed.splitlines() if line.startswith("{")]
        actual: dict[str, Any] = json.loads(lines[-1]) if lines else {}
        return actual
