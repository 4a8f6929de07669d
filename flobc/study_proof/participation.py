"""Say who took part in a study and what it delivers. Commands, reports, cards and the explorer share these words."""

from __future__ import annotations

from collections.abc import Iterator

from flobc.analysis.delivered_model import choose_height
from flobc.analysis.overfitting import describe_rise, read_losses
from flobc.analysis.site_remarks import list_site_remarks, read_bodies
from flobc.chain.annotations import Annotations
from flobc.chain.readers import ChainReader


def describe_delivered(reader: ChainReader) -> str:
    """Return which model a finished study delivers, and why (STUDY-20).

    Raises:
        FlobcError: The chain's headers cannot be read or verified.
    """
    height = choose_height(reader)
    if not height:
        return "the model from before the first round, because no round lowered the validators' loss"
    why = "no earlier one is better" if height == reader.height else "it is the best one"
    return f"the model of round {height} of {reader.height}, because {why} by the validators' loss"


def list_study_facts(reader: ChainReader, annotations: Annotations) -> Iterator[tuple[str, str]]:
    """Yield names and values for people; nothing for a chain without a study.

    Raises:
        FlobcError: The chain's blocks cannot be read or verified.
    """
    study = annotations.study
    if study is None:
        return

    if reader.height == annotations.rounds:
        yield "delivers", describe_delivered(reader)
    if study.held_out:
        yield "held out, only measuring", ", ".join(study.held_out)

    blocks = read_bodies(reader)
    measured = [losses for losses in map(read_losses, blocks) if losses]
    if measured:
        best = min(measured, key=lambda losses: losses.median)
        rise = describe_rise(measured[0], best, measured[-1])
        if rise:
            yield "rising loss", rise

    remarks = {site.name: list_site_remarks(blocks, site) for site in study.members}
    for name, departure in study.departures.items():
        remarks[name] = (*remarks.get(name, ()), departure)
    for name, clauses in remarks.items():
        if clauses:
            yield f"site {name}", "; ".join(clauses)

    yield "results", study.results
