"""Which model of a chain is best by the validators' metrics (CHAIN-35), and since when. No block depends on this."""

from dataclasses import dataclass, replace

from flobc.errors import UsageError
from flobc.protocol.blocks import CertifiedHeader, Header
from flobc.protocol.chain_metric import ChainMetric
from flobc.protocol.encoding import I64, U64, Key
from flobc.protocol.genesis import Genesis

LOSS = ChainMetric("loss", higher_is_better=False)


@dataclass(frozen=True)
class BestModel:
    """The ``block`` that made the best model, and its ``child``, which has the validators' metrics of this model."""

    block: CertifiedHeader
    child: CertifiedHeader

    @property
    def height(self) -> int:
        """The model's height."""
        return self.block.header.height


def get_monitored(genesis: Genesis, name: str) -> ChainMetric:
    """Return the loss or the chain's metric by its name.

    Raises:
        UsageError: The chain has no metric of this name, or does not say whether a higher value is better.
    """
    if name == LOSS.name:
        return LOSS

    metric = genesis.metric
    if metric is None or name != metric.name:
        choices = "loss" if metric is None else f"loss or {metric.name}"
        raise UsageError(f"The chain has no {name} that --patience could watch; use --monitor {choices}.")
    if metric.higher_is_better is None:
        raise UsageError(
            f"The chain does not say whether a higher {name} is better; give the metric an attribute "
            "higher_is_better and start a new run, or use --monitor loss."
        )
    return metric


def get_merit(header: Header, metric: ChainMetric) -> int | None:
    """Return a number that is higher for a better parent model, or None if the header has no such metric."""
    value = header.loss if metric == LOSS else header.metric
    return value if value is None or metric.higher_is_better else -value


def have_same_validators(first: BestModel, second: BestModel) -> bool:
    """Return whether the same validators measured both models, so that their metrics can be compared."""
    return first.child.header.validators == second.child.header.validators


def choose_best(
    best: BestModel | None, parent: CertifiedHeader, child: CertifiedHeader, metric: ChainMetric = LOSS
) -> BestModel | None:
    """Return the best model after one more block. Of equally good models, the first stays.

    Args:
        best: The best model so far, or None if no block has stated the metric yet.
        parent: The block whose model is the new candidate.
        child: The next block, which states the validators' metrics of that model.
        metric: What is compared. It must have a direction.
    """
    merit = get_merit(child.header, metric)
    is_already_compared = best is not None and parent.header.height <= best.height
    if merit is None or is_already_compared:
        return best

    # Other validators have other data, so the comparison begins again when they change.
    candidate = BestModel(parent, child)
    if best is None or not have_same_validators(best, candidate):
        return candidate

    best_merit = get_merit(best.child.header, metric)
    return candidate if best_merit is None or merit > best_merit else best


@dataclass(frozen=True)
class Plateau:
    """For how long the validators' median has not improved.

    Attributes:
        metric: The name of the median.
        height: The newest block that was counted.
        validators: The validators that measured ``merit``.
        merit: The best value of ``get_merit``, or None if no block has stated one.
        rounds: How many blocks have stated a value since the best one. An absent value shows no plateau.
    """

    metric: str
    height: U64 = 0
    validators: tuple[Key, ...] = ()
    merit: I64 | None = None
    rounds: U64 = 0

    def exhausts(self, patience: int) -> bool:
        """Return whether a training with this patience ends here. With 0, it never does."""
        return 0 < patience <= self.rounds


def apply_header(plateau: Plateau, header: Header, metric: ChainMetric) -> Plateau:
    """Return the plateau after a later block. After a gap it begins again, because the gap may hide a better model."""
    if header.height != plateau.height + 1:
        plateau = Plateau(metric.name)

    merit = get_merit(header, metric)
    if merit is None:
        return replace(plateau, height=header.height)
    if plateau.merit is None or merit > plateau.merit or header.validators != plateau.validators:
        return Plateau(metric.name, header.height, header.validators, merit)
    return replace(plateau, height=header.height, rounds=plateau.rounds + 1)
