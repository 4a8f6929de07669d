"""Find the best model of a stored or running chain (CHAIN-35)."""

from collections.abc import Callable, Iterator, Mapping
from itertools import pairwise

from flobc.chain.readers import ChainReader
from flobc.chain.round_observers import TestReport
from flobc.chain.validator_changes import name_validators
from flobc.errors import DataError, UsageError
from flobc.protocol.best_model import BestModel, choose_best, get_monitored, have_same_validators
from flobc.protocol.blocks import CertifiedHeader, compute_header_digest
from flobc.protocol.chain_metric import ROC_AUC, ChainMetric
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.genesis import SCORE_ONE
from flobc.text.formatting import show_count

_HEADERS_PER_PAGE = 1000
"""Headers per request. A ledger may answer with fewer."""


def find_best(reader: ChainReader, metric: str = "loss") -> BestModel:
    """Return the best model among the stored blocks and the one that a ledger has kept.

    Raises:
        DataError: No model was measured.
        VerificationError: The result's metrics are not certified.
    """
    return list_best(reader, metric)[-1]


def list_best(reader: ChainReader, metric: str = "loss") -> list[BestModel]:
    """Like ``find_best``, but return the best model of each period with the same validators, oldest first."""
    monitored = get_monitored(reader.genesis, metric)
    former = []
    best = read_pruned_best(reader)
    for parent, child in pairwise(_read_headers(reader)):
        previous, best = best, choose_best(best, parent, child, monitored)
        if previous is not None and best is not None and not have_same_validators(previous, best):
            former.append(previous)

    if best is None:
        raise DataError(f"No block in {reader.name} has the validators' {metric}, so no model is best; give a height.")
    return [_require_certified(reader, each) for each in (*former, best)]


def find_only_best(reader: ChainReader, metric: str, get_name: Callable[[bytes], str]) -> BestModel:
    """Like ``find_best``, for a user who asks for the best model of the whole chain.

    Raises:
        UsageError: The validators have changed, so that no model is. The message names that of each period.
    """
    *former, best = list_best(reader, metric)
    if not former:
        return best

    choices = (
        f"{_describe_value(each, metric)}, on the data of {name_validators(each.child.header.validators, get_name)}"
        for each in (*former, best)
    )
    raise UsageError(
        "The validators have changed, and their data with them, so no model is the best of the whole chain; give "
        f"the height of one period's best: {'; or '.join(choices)}."
    )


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
    caveat = f"; only a further block would measure model {newest}" if best.height + 1 == newest else ""
    return _describe_value(best, metric) + caveat


def describe_patience(monitor: str, patience: int) -> str:
    """Return why ``--patience`` has ended a training, as a clause."""
    return f"the validators' {_name_median(monitor)} has not improved for {show_count(patience, 'round')}"


def _describe_value(best: BestModel, metric: str) -> str:
    value = getattr(best.child.header, "loss" if metric == "loss" else "metric") / SCORE_ONE
    return f"height {best.height}, validators' {_name_median(metric)} {value:.4f}"


def _name_median(metric: str) -> str:
    """Return a metric's name for people, who could take an AUC for that of all validation data together."""
    return f"median {metric}" if metric == ROC_AUC.name else metric
