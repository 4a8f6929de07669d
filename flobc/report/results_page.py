"""Render a study's results as one page with its tables, and check such files."""

from __future__ import annotations

import html
from collections.abc import Sequence
from pathlib import Path

from flobc.chain.offchain_metadata import SiteNodes
from flobc.chain.readers import ChainReader
from flobc.errors import DataError
from flobc.protocol.genesis import Genesis
from flobc.results.results import Results, SiteResult

__all__ = ["Results", "SiteResult"]
PAGE = "results.html"


def render_results(results: Results) -> dict[str, bytes]:
    """Return the files by their paths."""
    return {PAGE: f"<!doctype html><pre>{html.escape(repr(results))}</pre>".encode()}


def summarise_results(results: Results) -> list[tuple[str, str]]:
    """Return a few lines for the terminal."""
    return [(site.name, site.gap or "reported") for site in results.sites]


def check_results(results: Results, folder: Path) -> list[str]:
    """Check the files in a folder. **Raises** DataError."""
    for name, content in render_results(results).items():
        if not (folder / name).is_file() or (folder / name).read_bytes() != content:
            raise DataError(f"{name} differs from what the sites' figures give.")
    return []


def describe_task(genesis: Genesis) -> tuple[str, ...]:
    """Return sentences about the task."""
    return (f"The task was {genesis.task}.",)


def describe_training(
    reader: ChainReader, sites: Sequence[SiteNodes], height: int
) -> tuple[tuple[str, ...], dict[str, tuple[str, ...]]]:
    """Return sentences of methods, and remarks by site."""
    return (*describe_task(reader.genesis), f"The model is that of round {height}."), {site.name: () for site in sites}
