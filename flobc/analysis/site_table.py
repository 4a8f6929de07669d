"""Compute the table of sites: each site's size, its real share of the weight, and how well the model fits its data.

Theory of operation: ``read_block_measurements`` reduces a certified block to a few numbers, and ``SiteTotals`` sums
them over a chain. Blocks name only keys, so a study's proof or a run says which trainer and validator form a site.
Commands, the explorer, the report and the model card all show this table. It has no effect on the chain.

Votes cannot tell a rare site from one with a mistake, so a finding accuses no site. A site's loss is its own
validator's word, so a liar can hide.

"""

import math
import statistics
from collections import defaultdict, deque
from collections.abc import Callable, Container, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Literal

from flobc.analysis.lost_weight import LostWeight, SiteShareHistory, UpdateShare, read_update_shares
from flobc.analysis.recent_rounds import WINDOW, is_repeated
from flobc.analysis.stalled_round import join_names
from flobc.chain.annotations import SiteNodes
from flobc.protocol.blocks import EMPTY_BODY, Block
from flobc.protocol.chain_metric import NO_METRIC, ROC_AUC
from flobc.protocol.genesis import SCORE_ONE, Genesis
from flobc.protocol.joint_scoring import LOSS_UNIT_BITS, compute_progress, read_loss
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.light_client import require_certified
from flobc.protocol.trust import get_agreed_sizes
from flobc.protocol.versions import is_current_protocol

if TYPE_CHECKING:
    from flobc.analysis.site_tests import SiteTests
    from flobc.chain.readers import ChainReader

_LAG = 1 / 2
"""The model does not fit a site that lacks this part of the others' progress. Small sites lack a third by chance."""
_LOSS_RATIO = 2
"""The site's loss must also be this many times the others', because they may have made little progress."""
_VALIDATED = 1 / 4
"""Validation examples per example of a site's size, which blocks do not state. By default, it is a fifth to a third."""
_LONG_UPDATE = 4
"""Times the others' length of a first update. Other classes give up to 3, and inputs ten times too large 6 to 22."""
_TRAINED_PPM = 500_000
"""From this progress on, sites that a model fits have such short updates that any site with new data seems long."""
_LOSS_ONE = 1 << LOSS_UNIT_BITS

Finding = Literal["misfit", "long_first_update", "lost_weight"]
_REMARKS: dict[Finding, str] = {
    "misfit": "the model does not fit this site's data",
    "long_first_update": "its first update was far longer than the others",
    "lost_weight": "it lost weight",
}


@dataclass(frozen=True)
class BlockMeasurements:
    """What one block says about single nodes, by their keys in hexadecimal, so that it can be cached as JSON.

    Attributes:
        claims: The number of examples that each trainer claimed.
        shares: Each trainer's part of the block's step. They sum to 1, and there are none without a step.
        norms: The length of each scored update, as its header states it. There are none if the parent is trained.
        baselines: Each validator's loss of a constant answer, or of the parent's model if the task has none.
        losses: Each validator's loss of the block's model.
        metrics: Each validator's metric of it, if the block takes a step and the validator's data defines it.
    """

    height: int
    claims: Mapping[str, int]
    shares: Mapping[str, float]
    norms: Mapping[str, int]
    baselines: Mapping[str, float]
    losses: Mapping[str, float]
    metrics: Mapping[str, float]


def read_block_measurements(block: Block) -> BlockMeasurements:
    """Return the sizes, shares and lengths of a certified block's updates, and each validator's losses and metric."""
    body = block.body
    total_share = sum(decision.share for decision in body.decisions)
    has_step = total_share > 0
    measurements = body.passes[-1].measurements if body.passes else {}
    # The parent's model counts as trained if most validators find that it has made much progress.
    is_trained = 2 * sum(compute_progress(measurement) >= _TRAINED_PPM for measurement in measurements.values()) > len(
        measurements
    )

    baselines = {}
    losses = {}
    metrics = {}
    for key, measurement in measurements.items():
        validator = key.hex()
        baselines[validator] = read_loss(measurement.constant or measurement.parent) / _LOSS_ONE
        losses[validator] = read_loss(measurement.model if has_step else measurement.parent) / _LOSS_ONE
        if has_step and measurement.metric != NO_METRIC:
            metrics[validator] = measurement.metric / SCORE_ONE

    scored_headers = [body.headers[index] for index in body.scored]
    return BlockMeasurements(
        height=block.height,
        claims={header.trainer.hex(): header.num_examples for header in body.headers},
        shares={decision.trainer.hex(): decision.share / total_share for decision in body.decisions if decision.share},
        norms={} if is_trained else {header.trainer.hex(): header.norm for header in scored_headers},
        baselines=baselines,
        losses=losses,
        metrics=metrics,
    )


def describe_unmeasured(genesis: Genesis, block: Block, get_name: Callable[[bytes], str]) -> str:
    """Return a clause that names the validators that state no metric in a block, or else an empty text."""
    measured = read_block_measurements(block)
    keys = measured.losses.keys() - measured.metrics.keys()
    # A block without a step has no metrics, and neither has one of an earlier protocol.
    if not (keys and genesis.metric and measured.shares and is_current_protocol(genesis.version)):
        return ""

    cause = "lacks a class" if genesis.metric == ROC_AUC else "does not define it"
    names = join_names(get_name(bytes.fromhex(key)) for key in keys)
    return f"the median {genesis.metric_name} leaves out {names}, whose data {cause}"


@dataclass(frozen=True)
class SiteRow:
    """One site. A number is None if the blocks do not state it.

    Attributes:
        site: Its name.
        trainer: Its trainer's key in hexadecimal.
        size: Its number of examples: the agreed one, or else its newest claim.
        is_size_agreed: Whether the members agreed on this size.
        claimed_size: The number of training examples that its newest update states.
        share: Its mean part of the steps, from 0 to 1. A round without its update counts as 0.
        size_share: Its part of all sizes, from 0 to 1.
        validation_loss: Its own validator's loss of the newest model.
        validation_metric: The same for the chain's metric.
        is_known_to_differ: Whether the members have marked it so.
        finding: What stands out, or None.
    """

    site: str
    trainer: str
    size: int | None
    is_size_agreed: bool
    claimed_size: int | None
    share: float | None
    size_share: float | None
    validation_loss: float | None
    validation_metric: float | None
    is_known_to_differ: bool
    finding: Finding | None

    @property
    def remark(self) -> str:
        """The mark and the finding in words; empty if it has neither."""
        remarks = []
        if self.is_known_to_differ:
            remarks.append("known to differ")
        if self.finding:
            remarks.append(_REMARKS[self.finding])
        return "; ".join(remarks)

    def list_numbers(self) -> list[str]:
        """Return the size, both shares, the loss and the metric as texts."""
        origin = "agreed" if self.is_size_agreed else "claimed"
        return [
            "-" if self.size is None else f"{self.size} {origin}",
            "-" if self.share is None else f"{self.share:.1%}",
            "-" if self.size_share is None else f"{self.size_share:.1%}",
            _show(self.validation_loss),
            _show(self.validation_metric),
        ]


def _show(value: float | None) -> str:
    if value is None:
        return "-"
    # A loss that is not finite arrives as the largest float, with 39 digits.
    return f"{value:.4f}" if abs(value) < 1e6 else f"{value:.3g}"


@dataclass(frozen=True)
class SiteTable:
    """The sites by name, according to the blocks ``first`` to ``height``.

    ``metric`` names the chain's metric. ``lost_weights`` says which sites have lost weight, and why.
    """

    first: int
    height: int
    rows: tuple[SiteRow, ...]
    metric: str
    lost_weights: tuple[LostWeight, ...] = ()

    def describe_neglected(self) -> str:
        """Return what results must say first if a site has lost weight, or else an empty text.

        >>> row = SiteRow("west", "ab", 500, True, 300, 0.05, 0.25, None, None, False, "lost_weight")
        >>> loss = LostWeight("ab", 1, 10, 0.2, "low_trust", "scores lowered its trust", False, ())
        >>> SiteTable(1, 10, (row,), "accuracy", (loss,)).describe_neglected()
        'The model may not fit west, whose updates lost weight in the training.'
        """
        trainers = {loss.trainer for loss in self.lost_weights}
        names = ", ".join(row.site for row in self.rows if row.trainer in trainers)
        return f"The model may not fit {names}, whose updates lost weight in the training." if names else ""


def describe_cells(table: SiteTable | None, tests: SiteTests | None = None) -> str:
    """Return the sentences that say what the numbers of ``list_cells`` are."""
    sentences = []
    if table is not None:
        sentences.append(
            f"A share is the site's mean part of the weight in the rounds {table.first} to {table.height}."
        )
        if any(row.validation_loss is not None for row in table.rows):
            sentences.append(f"Each site's own validator measured model {table.height}.")
    if tests is not None:
        sentences.append(f"The run tested model {tests.height} at each site; the chain does not certify these results.")
    return " ".join(sentences)


def list_cells(table: SiteTable | None, tests: SiteTests | None = None) -> tuple[list[str], list[list[str]]]:
    """Return the titles and rows of one table for people, with a run's test results. Empty columns are left out.

    >>> row = SiteRow("west", "ab", 500, True, 300, 0.2, 0.25, None, None, False, None)
    >>> list_cells(SiteTable(1, 10, (row,), "accuracy"))
    (['site', 'size', 'share', 'by size'], [['west', '500 agreed', '20.0%', '25.0%']])
    """
    # Each line maps column titles to cells. Its key is the site's name, and whether the site trained the model alone.
    lines: dict[tuple[str, bool], dict[str, str]] = defaultdict(dict)
    columns: list[str] = []
    if table is not None:
        columns += ["size", "share", "by size", "validation loss", f"validation {table.metric}"]
        for row in table.rows:
            lines[row.site, False] = dict(zip(columns, row.list_numbers(), strict=True), remark=row.remark)
    if tests is not None:
        columns += ["test examples", *tests.metrics]
        for result in tests.results:
            values = {name: _show(result.values.get(name)) for name in tests.metrics}
            lines[result.site, result.model == "alone"] |= {"test examples": str(result.examples), **values}
    columns.append("remark")

    titles = [title for title in columns if any(line.get(title, "") not in ("", "-") for line in lines.values())]
    rows = []
    for (site, is_alone), line in sorted(lines.items()):
        name = f"{site} alone" if is_alone else site
        rows.append([name, *(line.get(title, "") for title in titles)])
    return ["site", *titles], rows


class SiteTotals:
    """Sums the numbers of a chain's blocks. ``height`` is that of the newest one."""

    def __init__(self) -> None:
        self.height = 0
        self._first = 0
        self._claims: dict[str, int] = {}
        self._shares: dict[str, float] = defaultdict(float)
        self._losses: Mapping[str, float] = {}
        self._metrics: Mapping[str, float] = {}
        self._baselines: Mapping[str, float] = {}
        self._first_norms: Mapping[str, int] = {}
        self._history = SiteShareHistory()
        self._recent: deque[BlockMeasurements] = deque(maxlen=WINDOW)

    def add_block(self, params: ChainParams, block: Block) -> None:
        """Add the next certified block, with the params that were in force for it."""
        self.add(params, read_block_measurements(block), read_update_shares(params.weights, block))

    def add(self, params: ChainParams, measurements: BlockMeasurements, updates: Mapping[bytes, UpdateShare]) -> None:
        """Add what was read from the next block. After a gap, the sums begin again."""
        if self._first == 0 or measurements.height != self.height + 1:  # the first block, or the first after a gap
            self._first = measurements.height
            self._shares.clear()
            self._history = SiteShareHistory()
            self._losses = {}
            self._metrics = {}

        self.height = measurements.height
        self._claims.update(measurements.claims)
        self._history.add(params, measurements.height, updates)
        for key, share in measurements.shares.items():
            self._shares[key] += share

        if measurements.shares:
            self._losses = measurements.losses
            self._metrics = measurements.metrics
        else:  # the model is unchanged, so earlier measurements still hold
            self._losses = {**self._losses, **measurements.losses}

        self._baselines = {**measurements.baselines, **self._baselines}  # each validator's first one stays
        if measurements.height == 1:
            self._first_norms = measurements.norms
        self._recent.append(measurements)

    def catch_up(self, reader: ChainReader, height: int) -> None:
        """Verify and add a reader's further blocks up to ``height``.

        Raises:
            VerificationError: If a block is not certified.
            TransientError: If the reader's ledgers do not answer.
        """
        for block_height in range(max(self.height + 1, reader.first), height + 1):
            block = reader.block(block_height)
            if block is not None and has_body(block):
                require_certified(reader.light_client, block, block_height)
                self.add_block(reader.light_client.get_configuration(block_height).params, block)

    def build_table(self, params: ChainParams, sites: Sequence[SiteNodes], metric: str) -> SiteTable | None:
        """Return the table of sites, or None if there is no site or no block.

        Args:
            params: The newest params, which say whose size is agreed and which sites are known to differ.
            sites: The nodes that form each site.
            metric: The name of the chain's metric, which titles a column.
        """
        if not sites or not self.height:
            return None

        losses = self._history.find_losses(params)
        rows = sorted(self._list_rows(params, sites, losses), key=lambda row: row.site)
        lost_weights = tuple(losses[key] for row in rows if (key := bytes.fromhex(row.trainer)) in losses)
        return SiteTable(self._first, self.height, tuple(rows), metric, lost_weights)

    def _list_rows(
        self, params: ChainParams, sites: Sequence[SiteNodes], with_lost_weight: Container[bytes]
    ) -> Iterator[SiteRow]:
        """Yield each site's row. A site's size is the agreed one, or else the newest that its trainer claimed."""
        agreed_sizes = get_agreed_sizes(params.weights)
        sizes = [agreed_sizes.get(site.trainer) or self._claims.get(site.trainer.hex()) for site in sites]
        total_size = sum(filter(None, sizes))
        weights = {site.validator.hex(): size or 1 for site, size in zip(sites, sizes, strict=True) if site.validator}
        num_steps = sum(self._shares.values())  # the shares of each step sum to 1

        for site, size in zip(sites, sizes, strict=True):
            trainer = site.trainer.hex()
            share = self._shares.get(trainer, 0) / num_steps if num_steps else None
            size_share = size / total_size if size else None
            yield SiteRow(
                site=site.name,
                trainer=trainer,
                size=size,
                is_size_agreed=site.trainer in agreed_sizes,
                claimed_size=self._claims.get(trainer),
                share=share,
                size_share=size_share,
                validation_loss=None if site.validator is None else self._losses.get(site.validator.hex()),
                validation_metric=None if site.validator is None else self._metrics.get(site.validator.hex()),
                is_known_to_differ=site.trainer in params.scoring.known_to_differ,
                finding=self._diagnose(site, weights, with_lost_weight),
            )

    def _diagnose(
        self, site: SiteNodes, weights: Mapping[str, int], with_lost_weight: Container[bytes]
    ) -> Finding | None:
        """Return the most important finding about a site, or None.

        Args:
            site: The site's trainer and validator.
            weights: The size of each validator's site, by the validator's key in hexadecimal.
            with_lost_weight: The keys of the trainers that have lost weight.
        """
        if site.validator is not None and self._keeps_lagging(site.validator.hex(), weights):
            return "misfit"
        if site.validator is not None and self._starts_long(site.trainer.hex()):
            return "long_first_update"
        return "lost_weight" if site.trainer in with_lost_weight else None

    def _starts_long(self, trainer: str) -> bool:
        """Return whether a trainer's update in block 1 is far longer than the median of the other trainers' updates.

        A long first update reveals inputs in another unit, even if the model later learns to fit them. Later updates
        are no evidence, because they also look long once the other sites have converged. A larger site takes more steps
        in an epoch, so its update may be longer by the ratio of the sizes.
        """
        usual_norm = _find_others_median(self._first_norms, trainer)
        if not usual_norm or trainer not in self._first_norms:
            return False
        size_ratio = self._claims[trainer] / (_find_others_median(self._claims, trainer) or 1)
        return self._first_norms[trainer] > max(_LONG_UPDATE, size_ratio) * usual_norm

    def _keeps_lagging(self, validator: str, weights: Mapping[str, int]) -> bool:
        """Return whether a validator's loss is far above the others' loss, in the newest and in most recent blocks.

        A validator lags in a block if its excess loss passes two limits. The first is ``_LAG`` of the others' progress
        since the start; a ratio of losses alone would not do, because near 0 any ratio occurs by chance. The second
        covers the case that the others have hardly progressed: the loss must also be ``_LOSS_RATIO`` times theirs,
        with a margin of one standard error.

        Args:
            validator: The validator's key in hexadecimal.
            weights: The size of each validator's site, by the validator's key in hexadecimal.
        """
        start_loss = _find_others_median(self._baselines, validator)
        if start_loss is None:
            return False

        # The losses of single examples vary by about as much as their mean, so the relative standard error of the mean
        # over n validation examples is about 1 / sqrt(n).
        relative_error = 1 / math.sqrt(_VALIDATED * weights[validator])
        min_loss_ratio = _LOSS_RATIO * (1 + relative_error)

        lags = []
        for block in self._recent:
            others_loss = _find_others_loss(block.losses, validator, weights)
            if validator in block.losses and others_loss is not None:
                tolerance = max(_LAG * (start_loss - others_loss), (min_loss_ratio - 1) * abs(others_loss))
                lags.append(block.losses[validator] - others_loss > tolerance)
        return is_repeated(sum(lags), len(lags)) and lags[-1]


def _find_others_median(values: Mapping[str, float], node: str) -> float | None:
    """Return the median of the other nodes' values, or None if there are none."""
    others = [value for key, value in values.items() if key != node]
    return statistics.median_high(others) if others else None


def _find_others_loss(losses: Mapping[str, float], validator: str, weights: Mapping[str, int]) -> float | None:
    """Return the other validators' median loss, or their mean by their sites' sizes if that is higher.

    Tiny sites can lower the median by chance, and one liar can lower the mean. Neither may make a site stand out.
    """
    median = _find_others_median(losses, validator)
    if median is None:
        return None
    others = [key for key in losses if key != validator]
    return max(median, statistics.fmean([losses[key] for key in others], [weights.get(key, 1) for key in others]))


def has_body(block: Block) -> bool:
    """Return whether a block's body is not pruned."""
    return block.body != EMPTY_BODY or not block.header.num_decisions


def read_site_table(reader: ChainReader, sites: Sequence[SiteNodes], height: int) -> SiteTable | None:
    """Return the table of sites after a block, or None if there is no site or no block.

    Args:
        reader: The chain. All its stored blocks up to ``height`` are read.
        sites: The nodes that form each site.
        height: The last block that counts.

    Raises:
        VerificationError: If a block is not certified.
        TransientError: If the reader's ledgers do not answer.
    """
    if not sites or not height:
        return None
    totals = SiteTotals()
    totals.catch_up(reader, height)
    return totals.build_table(reader.light_client.get_configuration(height).params, sites, reader.genesis.metric_name)
