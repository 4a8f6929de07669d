"""The committed Grafana dashboards, panel by panel."""

import json
from pathlib import Path
from typing import Any

from tests.support.chart import CHART

DASHBOARDS = sorted((CHART / "files" / "dashboards").glob("*.json"))


def load_panels(path: Path) -> list[dict[str, Any]]:
    """Every panel of a dashboard but the rows' headings."""
    return [panel for panel in json.loads(path.read_text())["panels"] if panel["type"] != "row"]
