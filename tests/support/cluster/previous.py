"""The previous release on the test node, for tests that upgrade it."""

import subprocess
import tarfile
from io import BytesIO
from pathlib import Path

from tests.support.cluster.cluster import load_images
from tests.support.cluster.engine import ROOT, build_services, find_engine
from tests.support.cluster.node import Node
from tests.support.cluster.node_files import API_PORT
from tests.support.images import IMAGES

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
    # The node has another port than that release expects, and only today's Redis.
    text = values.read_text().replace("[443, 6443]", f"[443, {API_PORT}]")
    values.write_text(text.replace("redis:8.2.2", IMAGES["redis"].image))

    engine = find_engine()
    assert engine is not None
    try:
        load_images(engine, node, build_services(engine, source, PREVIOUS_TAG, ROLES))
    finally:
        engine.stop()
    return chart
