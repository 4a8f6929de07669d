"""How much of the training data has a trainer, and the words that say so."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass

from flobc.text.formatting import show_count


@dataclass(frozen=True)
class DataCoverage:
    """Which shards of the training data have a running trainer.

    Attributes:
        shards: The number of shards.
        trainers: The number of running trainers.
        unused: The number of shards without a running trainer.
        unused_share: Their share of all training examples, from 0 to 1, or None if the shards' sizes are unknown.
    """

    shards: int
    trainers: int
    unused: int
    unused_share: float | None

    def describe(self) -> str:
        """Return a clause for people.

        >>> compute_coverage(4, [0, 1, 4], [10, 20, 30, 40]).describe()
        '2 of 4 shards, with 70 % of the training examples, have no trainer'
        >>> compute_coverage(2, [0, 1, 2]).describe()
        'every shard has a trainer; 3 trainers share 2 shards'
        """
        if self.unused:
            size = ""
            if self.unused_share is not None:
                size = f", with {100 * self.unused_share:.3g} % of the training examples,"
            verb = "has" if self.unused == 1 else "have"
            return f"{self.unused} of {show_count(self.shards, 'shard')}{size} {verb} no trainer"
        if self.trainers > self.shards:
            return f"every shard has a trainer; {self.trainers} trainers share {show_count(self.shards, 'shard')}"
        return "every shard has a trainer"


def compute_coverage(shards: int, trainers: Collection[int], sizes: Sequence[int] | None = None) -> DataCoverage:
    """Return how much of the data has a trainer.

    Args:
        shards: The number of shards. Trainer N has shard N modulo this number.
        trainers: The numbers of the running trainers.
        sizes: The number of examples in each shard, or None if only the task knows them.
    """
    unused = set(range(shards)) - {trainer % shards for trainer in trainers}
    share = None if sizes is None else sum(sizes[shard] for shard in unused) / sum(sizes)
    return DataCoverage(shards, len(trainers), len(unused), share)
