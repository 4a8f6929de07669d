"""Give a run on several parties' data the results page of a study, from the same code."""

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np

from flobc.analysis.delivered_model import choose_height
from flobc.chain.certified_models import read_model
from flobc.chain.first_model import starts_from_model
from flobc.errors import DataError, UsageError
from flobc.learning.data.disclosure import FEWEST_PERSONS, protect_encoding
from flobc.learning.data.loaded_data import TableRows
from flobc.learning.data.origin import read_origin
from flobc.learning.data.table_encoding import read_encoding
from flobc.preparation.data_shards import list_left_out
from flobc.research.simulation.run_result import RunResult
from flobc.studies.page.results_page import FILES
from flobc.studies.results.disclosure import release
from flobc.studies.results.figures import Rows
from flobc.studies.results.measuring import SiteData
from flobc.studies.results.methods import describe_inputs, describe_split, describe_task, describe_training
from flobc.studies.results.results import Results, SiteResult

MOST_SITES = 50
"""Table 1 has a column for each site. More groups than this are rather persons or devices."""
_UNSIGNED = "One process measured all sites, so no site has signed these figures."


def measure_run(run: RunResult, title: str, *, with_alone: bool) -> Results:
    """Return the results of the model that a study would deliver, as each site would release them.

    Args:
        run: A finished run whose data names the site of each example.
        title: The page's title.
        with_alone: Whether to compare the model with those that the sites have trained alone.

    Raises:
        UsageError: If the data has no sites, or too many.
        NotFoundError: If that model was deleted.
    """
    splits = run.splits
    if run.shards is None or splits is None or splits.groups is None or splits.test_groups is None:
        raise UsageError("The task does not name the site of each training and test example.")
    site_names = np.union1d(splits.groups, splits.test_groups).tolist()
    if len(site_names) > MOST_SITES:
        raise UsageError(f"The data has {len(site_names)} sites, but a page holds at most {MOST_SITES}.")

    task = run.shards.task
    reader = run.open_chain()
    height = choose_height(reader)
    vector = read_model(reader, height)

    encoding, origin = read_origin(task)
    table = origin if isinstance(origin, TableRows) else None
    exact_schema = None if table is None else read_encoding(encoding, "The task")
    training_sentences, remarks, warnings = describe_training(reader, run.site_nodes, height)
    methods = (
        *describe_task(reader.genesis, exact_schema),
        *describe_inputs(exact_schema),
        *describe_split(reader.genesis, exact_schema),
        *training_sentences,
    )

    schema, notes = _derive_schema(encoding, table)
    if starts_from_model(reader.genesis):
        notes.append("If the earlier model was trained on these test patients, the figures are too good.")

    left_out = list_left_out(run.prepared.settings, splits)
    sites = []
    for name in site_names:
        local_model = run.vectors_alone.get(name) if with_alone and name not in left_out else None
        rows: Rows = "all" if name in left_out else "test"
        figures = SiteData(splits, encoding, origin, name).measure(task, vector, rows, FEWEST_PERSONS, local_model)
        released_figures = release(figures, FEWEST_PERSONS, schema)
        is_external = name in left_out or not (figures.flow.train or figures.flow.validation)
        sites.append(SiteResult(name, released_figures, is_external=is_external, remarks=remarks.get(name, ())))
    if table is not None and table.groups is not None:
        sites += [
            SiteResult(name, None, "no eligible patient") for name in np.setdiff1d(table.groups, site_names).tolist()
        ]

    return Results(
        title=title,
        purpose="",
        kind="training",
        sites=tuple(sites),
        methods=methods,
        notes=tuple(notes),
        provenance=(("chain", run.state.chain.hex()), ("model", f"height {height}"), ("signatures", _UNSIGNED)),
        warnings=warnings,
        unit="examples" if table is None else "patients",
    )


def _derive_schema(encoding: Mapping[str, Any], table: TableRows | None) -> tuple[bytes, list[str]]:
    """Return the schema that a study would publish, and a note if it lacks columns.

    The run's own schema cannot be used, because it names rare values. Without a table, the schema is empty.
    """
    if table is None:
        return b"", []

    exact_schema = read_encoding(encoding, "The task")
    try:
        public_schema, _ = protect_encoding(exact_schema, table.whole.select(np.concatenate(table.parts).tolist()))
    except DataError:
        return b"", ["Table 1 names no columns and classes, because too few patients share them."]

    hidden_columns = ", ".join(name for name in exact_schema.inputs if name not in public_schema.inputs)
    notes = (
        [f"Table 1 lacks these columns, in which too few patients differ: {hidden_columns}."] if hidden_columns else []
    )
    return json.dumps(public_schema.to_json()).encode(), notes


def remove_results(root: Path) -> None:
    """Remove the page and the tables of an earlier model from a run's directory."""
    for name in FILES:
        (root / name).unlink(missing_ok=True)
