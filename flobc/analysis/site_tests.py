"""Store a run's results at each site, for the report and the explorer. The chain does not certify them."""

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.text_files import load_json

SITES = "sites.json"
Rows = Sequence[Mapping[str, Any]]


@dataclass(frozen=True)
class SiteResult:
    """The results of a model on a site's test examples. ``model`` is ``together`` or ``alone``."""

    site: str
    model: str
    examples: int
    values: dict[str, float]


@dataclass(frozen=True)
class SiteTests:
    """Each site's results for the model of ``height``, each followed by those of the site alone if they are known."""

    height: int
    results: tuple[SiteResult, ...]

    @property
    def metrics(self) -> list[str]:
        """The names of the loss and the metrics."""
        return list(dict.fromkeys(name for result in self.results for name in result.values))


def build_site_tests(height: int, together: Rows, alone: Rows = ()) -> SiteTests:
    """Return a run's results at each site, sorted by site.

    Args:
        height: The height of the tested model.
        together: The rows of ``RunResult.site_tests``.
        alone: The rows of ``RunResult.sites_alone``, if the sites also trained alone.
    """
    results = []
    for model, rows in (("together", together), ("alone", alone)):
        results += [SiteResult(row["site"], model, row["examples"], _list_values(row)) for row in rows]
    return SiteTests(height, tuple(sorted(results, key=lambda result: result.site)))


def _list_values(row: Mapping[str, Any]) -> dict[str, float]:
    return {name: value for name, value in row.items() if name not in ("site", "examples") and math.isfinite(value)}


def save_site_tests(root: Path, table: SiteTests) -> None:
    """Write the table into a run's directory. A table of the same height with more results is kept."""
    stored = load_site_tests(root)
    if stored is None or stored.height != table.height or len(stored.results) <= len(table.results):
        write_atomically(root / SITES, [json.dumps(asdict(table), indent=1).encode(), b"\n"])


def load_site_tests(root: Path | None) -> SiteTests | None:
    """Return the table in a run's directory, or None.

    Raises:
        DataError: If the file is damaged.
    """
    return None if root is None else load_json(root / SITES, _read_table, "delete it")


def _read_table(stored: Mapping[str, Any]) -> SiteTests:
    return SiteTests(int(stored["height"]), tuple(map(_read_result, stored["results"])))


def _read_result(stored: Mapping[str, Any]) -> SiteResult:
    values = {name: float(value) for name, value in stored["values"].items()}
    return SiteResult(str(stored["site"]), str(stored["model"]), int(stored["examples"]), _list_values(values))
