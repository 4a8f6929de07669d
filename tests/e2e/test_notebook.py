"""The notebook's code runs, and shows what its text says."""

import json
from pathlib import Path
from typing import Any

import matplotlib
import pytest

NOTEBOOK = Path(__file__).parents[2] / "examples" / "notebook.ipynb"


@pytest.mark.slow
def test_the_notebook() -> None:
    cells = [cell for cell in json.loads(NOTEBOOK.read_text())["cells"] if cell["cell_type"] == "code"]
    figures = [output for cell in cells for output in cell["outputs"] if "image/png" in output.get("data", {})]
    assert len(figures) == 3  # GitHub shows the stored output
    matplotlib.use("agg")
    actual: dict[str, Any] = {}
    for cell in cells:
        exec("".join(cell["source"]), actual)
    assert actual["attacked"].test_accuracy > 0.9 > 0.5 > actual["plain"].test_accuracy
    assert actual["report"].complete
    assert (actual["answers"].numpy() == actual["test"].labels).mean() == pytest.approx(
        actual["attacked"].test_accuracy
    )
