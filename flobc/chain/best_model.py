"""Find the best model of a stored or running chain (CHAIN-35)."""

from collections.abc import Iterator, Mapping
from itertools import pairwise

from flobc.chain.readers import ChainReader
from flobc.chain.round_observers import TestReport
from flobc.errors import DataError
from flobc.protocol.best_model import BestModel, choose_best, get_monitored
from flobc.protocol.blocks import CertifiedHeader, compute_header_digest
from flobc.protocol.chain_metric import ChainMetric
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.genesis import SCORE_ONE

_HEADERS_PER_PAGE = 1000
"""Headers per request. A ledger may answer with fewer."""


def find_best(reader: ChainReader, metric: str = "loss") -> BestModel:
    """Return the best model among the stored blocks and the one that a ledger has kept.

    Raises:
        DataError: No model was measured.
        VerificationError: The result's metrics are not certified.
    """
    monitored = get_monitored(reader.genesis, metric)
    best = read_pruned_best(reader)
    for parent, child in pairwise(_read_headers(reader)):
        best = choose_best(best, parent, child, monitored)

    if best is None:
        raise DataError(f"No block in {reader.name} has the validators' {metric}, so no model is best; give a height.")
    return _require_certified(reader, best)


def read_pruned_best(reader: ChainReader) -> BestModel | None:
    """Return the best model that a ledger has recorded, if the model's block was deleted. Otherwise return None.

    If the block is still stored, the caller can find the best model without trusting the ledger's choice.

    Raises:
        VerificationError: The model's metrics are not certified.
    """
    best = reader.read_kept_best() if reader.first > 1 else None
    if best is None or best.height >= reader.first:
        return None
    return _require_certified(reader, best)


def _require_certified(reader: ChainReader, best: BestModel) -> BestModel:
    digest = compute_header_digest(best.block.header)
    reader.light_client.require_link(best.child.header, best.child.certificate, digest, best.height + 1)
    return best


def _read_headers(reader: ChainReader) -> Iterator[CertifiedHeader]:
    """Yield the headers of all stored blocks, oldest first. A complete chain begins with the header of block 0."""
    height = reader.first
    if height == 1:
        yield build_initial_state(reader.genesis).head.certified_header

    while height <= reader.height:
        page = reader.read_headers(height, min(_HEADERS_PER_PAGE, reader.height + 1 - height))
        if not page:
            page = [reader.require_block(height)]
        yield from (block.certified_header for block in page)
        height += len(page)


def list_better_tested(tests: Mapping[int, TestReport], best: BestModel, metric: ChainMetric) -> list[int]:
    """Return the heights of the models whose test result is better than that of the validators' best model.

    ``tests`` has a run's test reports by height. If the best model was not tested, no model counts as better.
    """
    results = {height: test.values[metric.name] for height, test in tests.items() if metric.name in test.values}
    if best.height not in results:
        return []

    sign = 1 if metric.higher_is_better else -1
    return [height for height, result in results.items() if sign * result > sign * results[best.height]]


def describe_best(best: BestModel, metric: str, newest: int) -> str:
    """Return the height and the metric of the best model, in words.

    Args:
        best: The result of ``find_best``.
        metric: The name of the metric by which it was chosen.
        newest: The chain's height. If the model is the last one that was measured, the text says so.
    """
    value = getattr(best.child.header, "loss" if metric == "loss" else "metric") / SCORE_ONE
    caveat = f"; only a further block would measure model {newest}" if best.height + 1 == newest else ""
    return f"height {best.height}, validators' {metric} {value:.4f}{caveat}"
