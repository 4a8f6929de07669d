"""Measure a system whose nodes are far from each other.

Every connection to Kafka, to a validator and to the ledger crosses a delayed link. Only Redis is next to its ledger.
"""

import statistics
import tempfile
from contextlib import ExitStack, closing
from dataclasses import replace
from pathlib import Path

from bench.pause.system import Setup, System, running_services
from bench.support.delayed_link import DelayedLink, Distance
from flobc.ops.local.free_ports import find_free_port
from flobc.ops.local.kafka import start_kafka
from flobc.ops.local.launcher import HOST


def measure_distant_rounds(system: System, distance: Distance, setup: Setup) -> dict[str, float]:
    """Run a system over delayed links, and return two medians over its trainers and rounds.

    The system's training must take no time, so that the whole round is a pause.

    Returns:
        ``upload_s``, the time from signing an update to its acknowledgement, and ``pause_s``, the time from signing
        one update to signing the next.
    """
    first_height = system.warm_up_rounds + 1
    heights = range(first_height, first_height + (setup.rounds or system.rounds))
    trainers = [f"trainer-{index}" for index in range(system.trainers)]

    with ExitStack() as cleanup:
        folder = Path(cleanup.enter_context(tempfile.TemporaryDirectory(dir=setup.folder)))
        port = find_free_port(HOST)
        link = cleanup.enter_context(closing(DelayedLink(f"{HOST}:{port}", distance)))

        # The system has a broker of its own, which advertises the link's address, so that its clients stay on the link.
        listeners = f"PLAINTEXT://{link.address},CONTROLLER://{{host}}:{{controller_port}}"
        kafka = start_kafka(folder, port, {"advertised.listeners": listeners})
        cleanup.callback(kafka.stop, 0)

        distant_setup = replace(setup, kafka=replace(kafka, address=link.address))
        services = cleanup.enter_context(running_services(system, distant_setup, distance))
        services.wait_until(lambda: all(heights[-1] in services.list_marks_s(name, "published") for name in trainers))

        uploads_s = []
        pauses_s = []
        for name in trainers:
            signed_s = services.list_marks_s(name, "signed")
            published_s = services.list_marks_s(name, "published")
            uploads_s += [published_s[height] - signed_s[height] for height in heights]
            pauses_s += [signed_s[height] - signed_s[height - 1] for height in heights]

    return {"upload_s": statistics.median(uploads_s), "pause_s": statistics.median(pauses_s)}
