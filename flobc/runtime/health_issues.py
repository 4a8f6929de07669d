"""Report why nodes do not take part in the chain: in the log, in a metric and in a file."""

import contextlib
import logging
from pathlib import Path

from flobc.ports.telemetry import Meter

logger = logging.getLogger(__name__)

ISSUES_FILE_NAME = "health-issues"
"""Name of a file in a service's data directory. It lists the nodes that do not take part in the chain, with causes."""
BACKDOORS_FILE_NAME = "backdoors"
"""Name of a file in a validator's data directory. It lists the backdoors that its triggers find in the newest model."""
COMMON_EXAMPLES_WARNING_FILE = "common-examples-unused"
"""Name of a file in a validator's data directory. It says why the validator does not use the common examples."""


class HealthIssues:
    """Records why nodes of this process do not take part in the chain. The methods run on the loop."""

    def __init__(self, meter: Meter, path: Path | None = None) -> None:
        self._meter = meter
        self._path = path
        self._causes: dict[str, str] = {}
        self._publish()

    def report(self, node: str, cause: str) -> None:
        """Report why a node does not take part, unless the same cause is already reported."""
        if self._causes.get(node) != cause:
            self._causes[node] = cause
            logger.error("%s does not take part: %s", node, cause)
            self._publish()

    def clear(self, node: str) -> None:
        """Record that a node takes part again."""
        if self._causes.pop(node, None) is not None:
            logger.info("%s takes part again", node)
            self._publish()

    def update(self, node: str, cause: str | None) -> None:
        """Report a cause, or with None that the node takes part."""
        if cause is None:
            self.clear(node)
        else:
            self.report(node, cause)

    def is_reported(self, node: str) -> bool:
        """Return whether a cause is reported for a node."""
        return node in self._causes

    def _publish(self) -> None:
        self._meter.set("flobc_nodes_hindered", len(self._causes))
        if self._path is None:
            return

        with contextlib.suppress(OSError):  # other parts report a full disk
            if self._causes:
                self._path.write_text("".join(f"{node}: {cause}\n" for node, cause in self._causes.items()))
            else:
                self._path.unlink(missing_ok=True)


def read_health_issues(directory: Path, name: str = ISSUES_FILE_NAME) -> list[str]:
    """Return the lines of a service's file ``name``: by default, the nodes that take no part, with causes."""
    try:
        return (directory / name).read_text().splitlines()
    except OSError:
        return []
