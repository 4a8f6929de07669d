"""Name the metrics that experiment trackers get of a round. Runs and services send the same."""

import math
import statistics
from collections.abc import Mapping
from dataclasses import dataclass, field

from flobc.analysis.site_table import read_block_measurements
from flobc.chain.annotations import Annotations
from flobc.chain.summary import read_header_metrics
from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.learning.user_code.task_names import FRAMEWORKS
from flobc.protocol.blocks import Block, Reconfigurations
from flobc.protocol.certificates import find_configuration
from flobc.protocol.genesis import SCORE_ONE, Genesis

MAX_TRACKED_NODES = 50
"""Trackers get the metrics of at most this many trainers, and of as many validators."""


@dataclass(frozen=True)
class TrackedRound:
    """A certified block, and what else its reader knows about its round.

    Attributes:
        block: The block with its body.
        reconfigurations: The chain's reconfigurations up to this block, or more.
        trust: Each trainer's share of all trust after the block, by public key.
        training_losses: The mean training losses that the block does not state, by the update's id.
        results: Further metrics by their final names, such as those on the test set.
    """

    block: Block
    reconfigurations: Reconfigurations
    trust: Mapping[bytes, float] = field(default_factory=dict)
    training_losses: Mapping[bytes, float] = field(default_factory=dict)
    results: Mapping[str, float] = field(default_factory=dict)


def name_site_metric(site: str, metric: str) -> str:
    """Return the name of one site's metric. Trackers group metrics by the parts between slashes.

    >>> name_site_metric("north/east", "loss")
    'sites/north_east/loss'
    """
    return f"sites/{site.replace('/', '_')}/{metric}"


def list_parent_metrics(genesis: Genesis, block: Block) -> dict[str, float]:
    """Return the validators' medians that a block states. They describe the previous block's model."""
    return {f"validation/{name}": value for name, value in read_header_metrics(genesis, block.header).items()}


def list_round_metrics(genesis: Genesis, annotations: Annotations, tracked: TrackedRound) -> dict[str, float]:
    """Return the metrics of a round and of its model, by name."""
    block = tracked.block
    site_names = {key: site.name for site in annotations.sites for key in (site.trainer, site.validator)}

    def get_name(key: bytes) -> str:
        return site_names.get(key) or annotations.get_name(key)

    metrics: dict[str, float] = {"accepted": len(block.accepted), "rejected": len(block.rejected), **tracked.results}
    if genesis.task.partition(":")[0] not in FRAMEWORKS:  # these choose their rate themselves
        _, configuration = find_configuration(genesis, tracked.reconfigurations, block.height)
        settings = decode_train_settings(configuration.training).at_round(block.height - 1)
        metrics["train/learning_rate"] = settings.learning_rate

    losses = _list_training_losses(tracked)
    shares = {decision.trainer: decision.share for decision in block.accepted if decision.trainer in losses}
    if any(shares.values()):  # an update that was not used must not distort the mean
        metrics["train/loss"] = statistics.fmean([losses[trainer] for trainer in shares], list(shares.values()))

    measured = read_block_measurements(block)
    by_node = {
        "train_loss": losses,
        "validation_loss": {bytes.fromhex(key): value for key, value in measured.losses.items()},
        f"validation_{genesis.metric_name}": {bytes.fromhex(key): value for key, value in measured.metrics.items()},
    }
    for metric, values in by_node.items():
        for key in annotations.sort_by_name(values)[:MAX_TRACKED_NODES]:
            metrics[name_site_metric(get_name(key), metric)] = values[key]

    for key in annotations.sort_by_name(tracked.trust)[:MAX_TRACKED_NODES]:
        metrics[f"trust/{get_name(key).replace('/', '_')}"] = tracked.trust[key]
    return metrics


def _list_training_losses(tracked: TrackedRound) -> dict[bytes, float]:
    """Return the finite training loss of each trainer's newest update in the block."""
    losses = {}
    for header in tracked.block.body.headers:
        stated = math.nan if header.loss is None else header.loss / SCORE_ONE
        loss = tracked.training_losses.get(header.update_id, stated)
        if math.isfinite(loss):
            losses[header.trainer] = loss
    return losses
