"""The previous release on the test node, for tests that upgrade it."""

import subprocess
import tarfile
from io import BytesIO
from pathlib import Path

from tests.support.cluster.cluster import load_images
from tests.support.cluster.engine import ROOT, build_services, find_engine
from tests.support.cluster.node import Node
from tests.support.cluster.node_files import API_PORT

PREVIOUS_COMMIT = "c3d07e7d7"
PREVIOUS_TAG = "previous"
ROLES = ("ledger", "explorer", "validator", "trainer")


def provide_previous_release(node: Node, source: Path) -> Path:
    """Unpack its source into a folder, load its images into the node, and return its chart."""
    files = subprocess.run(["git", "archive", PREVIOUS_COMMIT], cwd=ROOT, capture_output=True, check=True).stdout
    with tarfile.open(fileobj=BytesIO(files)) as archive:
        archive.extractall(source, filter="data")

    chart = source / "charts" / "flobc"
    values = chart / "values.yaml"
    values.write_text(values.read_text().replace("[443, 6443]", f"[443, {API_PORT}]"))  # as its users on minikube must

    engine = find_engine()
    assert engine is not None
    try:
        load_images(engine, node, build_services(engine, source, PREVIOUS_TAG, ROLES))
    finally:
        engine.stop()
    return chart
