"""Which part of a data set belongs to a node."""

from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True)
class ShardAssignment:
    """Says which shard belongs to a node that runs in its own process.

    Every node divides the data set in the same way, and keeps only its own part.

    Attributes:
        index: The node's shard, counted from 0.
        shards: Into how many parts the data is divided.
        partition: The scheme that divides the training data, such as ``dirichlet:0.5``.
        seed: The chain's seed, from which the division follows.
        data_directory: Where this machine has the data sets, or None.
        validator_partition: The scheme that divides the validation data.
    """

    index: int
    shards: int
    partition: str
    seed: int
    data_directory: Path | None
    validator_partition: str = "iid"
