"""Say who took part in a study and what it delivers. Commands, reports, cards and the explorer share these words."""

from collections.abc import Iterator

from flobc.analysis.delivered_model import choose_height, is_unmeasured_last
from flobc.analysis.overfitting import describe_rise, read_losses
from flobc.analysis.site_remarks import list_site_remarks, read_bodies
from flobc.chain.annotations import Annotations
from flobc.chain.block_checks import read_certified_block
from flobc.chain.readers import ChainReader


def describe_delivered(reader: ChainReader) -> str:
    """Return which model a finished study delivers, and why (STUDY-20).

    Raises:
        FlobcError: The chain's headers cannot be read or verified.
    """
    height = choose_height(reader)
    if not height:  # height 0 is the model of the genesis
        return "the model from before the first round, because no round lowered the validators' loss"
    if is_unmeasured_last(reader, read_certified_block(reader, reader.height)):
        return f"the model of the last round, {height}, because too few validators reported a loss in it"
    why = "no earlier one is better" if height == reader.height else "it is the best one"
    return f"the model of round {height} of {reader.height}, because {why} by the validators' loss"


def list_study_facts(reader: ChainReader, annotations: Annotations) -> Iterator[tuple[str, str]]:
    """Yield facts about a chain's study as (label, text) for display. A chain without a study yields nothing.

    They say which model it delivers, which sites only measure, whether the loss rose, what is notable about each site,
    and what the results are.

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
    round_losses = [losses for losses in map(read_losses, blocks) if losses]
    if round_losses:
        best = min(round_losses, key=lambda losses: losses.median)
        rise = describe_rise(round_losses[0], best, round_losses[-1])
        if rise:
            yield "rising loss", rise

    remarks = {site.name: list_site_remarks(blocks, site) for site in study.members}
    for name, departure in study.departures.items():
        remarks[name] = (*remarks.get(name, ()), departure)
    for name, clauses in remarks.items():
        if clauses:
            yield f"site {name}", "; ".join(clauses)

    yield "results", study.results
