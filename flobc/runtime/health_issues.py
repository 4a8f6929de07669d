"""Report why nodes do not take part in the chain: in the log, in a metric and among the service's problems."""

import logging

from flobc.ports.telemetry import Meter
from flobc.runtime.problems import Problem, ProblemFile

logger = logging.getLogger(__name__)


class HealthIssues:
    """Records why nodes of this process do not take part in the chain. The methods run on the loop."""

    def __init__(self, meter: Meter, problems: ProblemFile | None = None) -> None:
        self._meter = meter
        self._problems = problems or ProblemFile()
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

    def _publish(self) -> None:
        self._meter.set("flobc_nodes_hindered", len(self._causes))
        problems = [
            Problem("not-taking-part", " ".join(cause.splitlines()), node) for node, cause in self._causes.items()
        ]
        self._problems.replace("not-taking-part", problems)
