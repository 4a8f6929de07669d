"""Write the results of a scenario: results.json, results.csv and trainers.csv."""

from dataclasses import asdict, replace
from pathlib import Path
from typing import Any

from flobc.chain.run_directory import settings_to_json
from flobc.protocol.params import get_sizes
from flobc.report.writer import build_json, build_rows_csv, write_files
from flobc.research.simulation.run_result import Row, RunResult
from flobc.version import __version__


def list_rounds(result: RunResult) -> list[Row]:
    """Return the rows of results.csv. Unlike ``history``, they have all of a block's summary, and no real time."""
    tests = {height: test.values for height, test in result.tests.items()}

    rows = []
    for height, report in result.reports.items():
        row: Row = {"height": height, "virtual_ms": report.virtual_ms, "awake": report.awake, "late": report.late}
        tested_block = replace(report.block, test=tests.get(height, {}))
        rows.append(row | tested_block.to_row())
    return rows


def save_results(directory: Path, result: RunResult) -> None:
    """Write results.json, results.csv and trainers.csv.

    They contain nothing about the machine, so the same scenario always gives the same files.

    Raises:
        OSError: If a file cannot be written.
    """
    rounds = list_rounds(result)
    data = {
        "version": __version__,
        "scenario": result.scenario,
        "settings": _describe_settings(result),
        "head": result.state.head_digest.hex(),
        "height": result.state.height,
        "virtual_ms": result.virtual_ms,
        "rounds": rounds,
        "trainers": result.trainers,
        "undecided": result.undecided,
        "deviations": result.deviations,
        "network_bytes": result.network_bytes,
    }

    tables = {"results.csv": build_rows_csv(rounds), "trainers.csv": build_rows_csv(result.trainers)}
    write_files(directory, {"results.json": build_json(data), **tables})


def _describe_settings(result: RunResult) -> dict[str, Any]:
    """Return the settings and the genesis's parameters for results.json, without those specific to the machine."""
    settings = settings_to_json(result.prepared.settings)
    for name in ("data_directory", "workers", "device"):  # specific to the machine
        del settings[name]

    # JSON has no bytes, so write the keys in hex.
    genesis_params = result.state.genesis.params
    params = asdict(genesis_params)
    if genesis_params.admission.operator:
        params["admission"]["operator"] = genesis_params.admission.operator.hex()
    params["weights"]["sizes"] = {key.hex(): size for key, size in get_sizes(genesis_params).items()}
    params["scoring"]["known_to_differ"] = [key.hex() for key in genesis_params.scoring.known_to_differ]
    return settings | {"params": params}
