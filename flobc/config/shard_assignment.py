"""Which part of a data set belongs to a node."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class ShardAssignment:
    """Says which shard belongs to a node that runs in its own process.

    Every node divides the data set into the same ``shards`` parts, and keeps only part ``index``, counted from 0.
    """

    index: int
    shards: int
    partition: str
    seed: int
    data_directory: Path | None
    validator_partition: str = "iid"
