"""The examples of a task, as FLoBC or the task itself has divided them among a chain's nodes."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from weakref import WeakValueDictionary

import numpy as np
import numpy.typing as npt

from flobc.learning.data.partitioning import BY_LABELS, IID_SCHEMES, ShardScheme
from flobc.learning.data.party_files import find_nonfinite_value
from flobc.learning.task_api.common_examples import CommonExamples
from flobc.learning.task_api.task import DataSource, Examples, Indices, Splits, Task, Vector

_SHOWN_GROUPS = 20


class LazyShards(Sequence[Examples]):
    """Training or validation data, divided into shards. To save memory, a shard is copied only when it is accessed.

    Callers that use a shard at the same time get the same copy.

    Args:
        examples: All examples.
        scheme: The scheme by which they were divided.
        rows: For each shard, the indices of its examples.
        groups: The group of each example, of shape (N,), or None.

    Attributes:
        groups: The names of the groups in each shard. It is empty unless the scheme divides by groups.
        filled: The numbers of the shards that ``fill`` has given examples of others.
    """

    def __init__(
        self, examples: Examples, scheme: ShardScheme, rows: list[Indices], groups: npt.NDArray[np.str_] | None
    ) -> None:
        self.examples = examples
        self.scheme = scheme
        self.rows = rows
        self._copies: WeakValueDictionary[int, Examples] = WeakValueDictionary()

        self.groups: list[list[str]] = []
        if groups is not None and scheme.name == "groups":
            self.groups = [np.unique(groups[shard_rows]).tolist() for shard_rows in rows]
        self.filled: Collection[int] = ()

    def fill(self, filled_rows: Mapping[int, Indices]) -> None:
        """Give the shards with these numbers other rows, because they have too few persons."""
        self.rows = [filled_rows.get(index, shard_rows) for index, shard_rows in enumerate(self.rows)]
        self.filled = filled_rows.keys()

    def __len__(self) -> int:
        return len(self.rows)

    def __iter__(self) -> Iterator[Examples]:
        # The inherited method waits for an IndexError, which shared data never raises.
        return (self[index] for index in range(len(self)))

    def __getitem__(self, index: int) -> Examples:  # type: ignore[override]
        if self.scheme.name == "shared":
            return self.examples

        shard = self._copies.get(index)
        if shard is None:
            shard = self.examples[self.rows[index]]
            self._copies[index] = shard
        return shard

    def find_nonfinite_value(self, index: int) -> str | None:
        """Return the place of a value in a shard that is not finite, or None. Rows are counted in the whole data."""
        return find_nonfinite_value(self.examples, self.rows[index])


@dataclass(frozen=True)
class Shards:
    """The examples of a task, divided among the trainers and the validators.

    Attributes:
        task: The task that has loaded them.
        splits: The whole data set.
        trainers: Each trainer's shard, in the order of their numbers.
        validators: Each validator's shard, likewise.
        common_examples: The examples that all validators know, or None.
    """

    task: Task
    splits: Splits
    trainers: Sequence[Examples] = ()
    validators: Sequence[Examples] = ()
    common_examples: CommonExamples | None = None

    @property
    def test(self) -> Examples:
        """The test set, which no node on the chain sees."""
        return self.splits.test

    @property
    def test_groups(self) -> npt.NDArray[np.str_] | None:
        """The group of each test example, of shape (N,), if the data has groups."""
        return self.splits.test_groups

    def count_examples(self) -> list[int]:
        """Return the number of examples in each trainer's shard, without copying any."""
        return list(map(len, self.trainers.rows if isinstance(self.trainers, LazyShards) else self.trainers))

    def describe(self) -> list[str]:
        """Return a sentence that says which node has which groups of the data, if it is divided by groups."""
        groups = _describe_groups("trainer", self.trainers) + _describe_groups("validator", self.validators)
        return [f"whole groups: {'; '.join(groups)}. {self._describe_coverage()}"] if groups else []

    def _describe_coverage(self) -> str:
        """Return a sentence that says whether the test and validation data have examples of the trainers' groups."""
        test_groups = self.test_groups
        if test_groups is not None and not all(
            np.isin(names, test_groups).all() for names in get_groups(self.trainers)
        ):
            return "The test set lacks some of these groups"

        is_iid = isinstance(self.validators, LazyShards) and self.validators.scheme.name in IID_SCHEMES
        subject = "Validators and test have" if is_iid else "The test set has"
        return f"{subject} a part of every group"

    def measure_sites(self, vector: Vector) -> list[float] | None:
        """Return a model's accuracy on test data that is distributed like each trainer's shard.

        With whole groups, these are the test examples of the trainer's groups. If the scheme divides by labels, the
        accuracy of each class is weighted by the class's frequency in the shard. With all other schemes, every shard is
        a sample of the same data, so it is the whole test set.

        Args:
            vector: The model, of shape (D,).

        Returns:
            For each trainer, an accuracy from 0 to 1. It is NaN if the task reports none, or if the test set has none
            of the trainer's groups. None if the task divides its data itself, or the test set has no groups or lacks
            classes.
        """
        if not isinstance(self.trainers, LazyShards):
            return None
        if self.trainers.scheme.name == "groups":
            return self._measure_by_group(vector)
        if self.trainers.scheme.name in BY_LABELS:
            return self._measure_by_class(vector)
        return [self.task.evaluate(vector, self.test).accuracy] * len(self.trainers)

    def _measure_by_group(self, vector: Vector) -> list[float] | None:
        if self.test_groups is None:
            return None

        accuracies = []
        for names in get_groups(self.trainers):
            rows = np.flatnonzero(np.isin(self.test_groups, names))
            accuracies.append(self.task.evaluate(vector, self.test[rows]).accuracy if len(rows) else np.nan)
        return accuracies

    def _measure_by_class(self, vector: Vector) -> list[float] | None:
        """Return, for each trainer, the mean of the test accuracies per class, weighted by its shard's class counts.

        Returns None if the labels are not classes, or if a shard has none of the test set's classes.
        """
        test = self.test
        if test.labels.ndim != 1 or test.labels.dtype.kind not in "iub":  # integer, unsigned or boolean
            return None

        classes = np.unique(test.labels)
        # How often each class occurs in each shard, of shape (trainers, classes).
        class_counts = np.array([(shard.labels[:, None] == classes).sum(axis=0) for shard in self.trainers])
        if not class_counts.sum(axis=1).all():
            return None

        class_accuracies = [
            self.task.evaluate(vector, test[np.flatnonzero(test.labels == label)]).accuracy for label in classes
        ]
        return [float(np.average(class_accuracies, weights=shard_counts)) for shard_counts in class_counts]


def keep_whole(task: Task, source: DataSource) -> Shards:
    """Load a task's data for a single site, which has one trainer and one validator."""
    splits = task.load(source)
    return Shards(task, splits, [splits.train], [splits.validation])


def get_groups(shards: Sequence[Examples]) -> list[list[str]]:
    """Return the names of the groups in each shard, or nothing if the data is not divided by groups."""
    return shards.groups if isinstance(shards, LazyShards) else []


def _describe_groups(role: str, shards: Sequence[Examples]) -> list[str]:
    groups = get_groups(shards)
    descriptions = [f"{role} {index} {', '.join(names)}" for index, names in enumerate(groups[:_SHOWN_GROUPS])]
    return [*descriptions, "..."] if len(groups) > _SHOWN_GROUPS else descriptions
