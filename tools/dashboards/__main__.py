"""Generate Grafana's dashboards for the charts, or check that the committed ones are up to date.

Usage: python -m tools.dashboards [--check]
"""

import sys

from tools.dashboards import chain, overview, servers, services, site, training
from tools.dashboards.drawing import draw
from tools.generated import ROOT, write_or_check

FOLDER = ROOT / "charts" / "flobc" / "files" / "dashboards"
SITE_FOLDER = ROOT / "charts" / "flobc-site" / "files" / "dashboards"
DASHBOARDS = (overview.DASHBOARD, training.DASHBOARD, chain.DASHBOARD, services.DASHBOARD, servers.DASHBOARD)


def main(arguments: list[str]) -> int:
    """Write the files. With ``--check``, compare them and return 1 if they differ."""
    fresh = {FOLDER / f"{dashboard.uid}.json": draw(dashboard) for dashboard in DASHBOARDS}
    fresh[SITE_FOLDER / f"{site.DASHBOARD.uid}.json"] = draw(site.DASHBOARD)
    return write_or_check(fresh, arguments, "make dashboards", [*FOLDER.glob("*.json"), *SITE_FOLDER.glob("*.json")])


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
