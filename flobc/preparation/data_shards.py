"""Load the data of a chain's nodes. Every node divides the same data set in the same way, and keeps its own part."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from weakref import WeakValueDictionary

import numpy as np
import numpy.typing as npt

from flobc.config.run_parameters import ResolvedSettings, describe_site_scores
from flobc.config.shard_assignment import ShardAssignment
from flobc.config.value_types import NO_TRAINERS
from flobc.errors import UsageError
from flobc.learning.data.partitioning import (
    BY_LABELS,
    BY_SITE,
    ShardScheme,
    assign_in_proportion,
    assign_indices,
    find_classes,
    parse_scheme,
    read_labels,
)
from flobc.learning.data.party_files import find_nonfinite_value
from flobc.learning.data.task_uri import PREFIX, parse_data_name
from flobc.learning.task_api.capabilities import NotingTask, PartitionedTask, has_capability
from flobc.learning.task_api.task import DataSource, Examples, Indices, Splits, Task, Vector
from flobc.learning.task_api.validation_budget import describe_sample, get_sample_size
from flobc.node.seeds import derive_seed
from flobc.protocol.genesis import Genesis

_SHOWN_GROUPS = 20


class LazyShards(Sequence[Examples]):
    """Training or validation data, divided into shards. To save memory, a shard is copied only when it is accessed.

    All who use a shard at the same time get the same copy.

    ``groups`` lists the groups in each shard. It is empty for schemes that do not divide the data by groups.
    """

    def __init__(
        self, examples: Examples, scheme: ShardScheme, rows: list[Indices], groups: npt.NDArray[np.str_] | None
    ) -> None:
        self._examples = examples
        self.scheme = scheme
        self.rows = rows
        self._copies: WeakValueDictionary[int, Examples] = WeakValueDictionary()
        by_group = groups is not None and scheme.name == "groups"
        self.groups = [np.unique(groups[own]).tolist() for own in rows] if by_group and groups is not None else []

    def __len__(self) -> int:
        return len(self.rows)

    def __iter__(self) -> Iterator[Examples]:
        # The inherited method waits for an IndexError, which shared data never raises.
        return (self[index] for index in range(len(self)))

    def __getitem__(self, index: int) -> Examples:  # type: ignore[override]
        if self.scheme.name == "shared":
            return self._examples
        shard = self._copies.get(index)
        if shard is None:
            shard = self._copies[index] = self._examples[self.rows[index]]
        return shard

    def find_nonfinite_value(self, index: int) -> str | None:
        """Return the place of a value in a shard that is not finite, or None. Rows are counted in the whole data."""
        return find_nonfinite_value(self._examples, self.rows[index])


@dataclass(frozen=True)
class Shards:
    """The data of each trainer and validator. No node on the chain sees ``test``.

    ``splits`` is the whole data set, unless the task divides its data itself.
    """

    trainers: Sequence[Examples]
    validators: Sequence[Examples]
    test: Examples
    test_groups: npt.NDArray[np.str_] | None = None
    splits: Splits | None = None

    def count_examples(self) -> list[int] | None:
        """Return the number of examples in each trainer's shard, or None if the task divides its data itself."""
        return [len(rows) for rows in self.trainers.rows] if isinstance(self.trainers, LazyShards) else None

    def get_training_shards(self, first: int, count: int) -> list[Examples]:
        """Return the shards of ``count`` consecutive trainers. After the last shard, the first one is used again."""
        return [self.trainers[index % len(self.trainers)] for index in range(first, first + count)]

    def describe(self, task: Task) -> list[str]:
        """Return sentences about the data: how the task read it, and which trainer has which groups of it."""
        notes = list(task.notes) if has_capability(task, NotingTask) else []
        groups = _describe_groups("trainer", self.trainers) + _describe_groups("validator", self.validators)
        if groups:
            is_alike = isinstance(self.validators, LazyShards) and self.validators.scheme.name in ("iid", "shared")
            rest = "Validators and test have" if is_alike else "The test set has"
            trained = self.trainers.groups if isinstance(self.trainers, LazyShards) else []
            tested = self.test_groups
            is_everywhere = tested is None or all(np.isin(names, tested).all() for names in trained)
            parts = f"{rest} a part of every group" if is_everywhere else "The test set lacks some of these groups"
            notes.append(f"whole groups: {'; '.join(groups)}. {parts}")
        return notes

    def measure_sites(self, task: Task, vector: Vector) -> list[float] | None:
        """Return a model's accuracy, from 0 to 1, on test data that is distributed like each trainer's shard.

        With whole groups, these are the test examples of the trainer's groups. If the scheme divides by labels, the
        accuracy of each class is weighted by the class's frequency in the shard. With all other schemes, every shard is
        a sample of the same data, so it is the whole test set. The result is None if the task divides its data itself,
        or if the test set has no groups or lacks classes. An accuracy is NaN if the task reports none, or if the test
        set has none of the trainer's groups.
        """
        trainers = self.trainers
        test = self.test
        if not isinstance(trainers, LazyShards):
            return None
        if trainers.scheme.name == "groups":
            if self.test_groups is None:
                return None
            rows = [np.flatnonzero(np.isin(self.test_groups, names)) for names in trainers.groups]
            return [task.evaluate(vector, test[each]).accuracy if len(each) else np.nan for each in rows]
        if trainers.scheme.name not in BY_LABELS:
            return [task.evaluate(vector, test).accuracy] * len(trainers)
        if test.labels.ndim != 1 or test.labels.dtype.kind not in "iub":
            return None
        classes = np.unique(test.labels)
        counts = np.array([(shard.labels[:, None] == classes).sum(axis=0) for shard in trainers])  # (trainers, classes)
        if not counts.sum(axis=1).all():
            return None
        by_class = [task.evaluate(vector, test[np.flatnonzero(test.labels == label)]).accuracy for label in classes]
        return [float(np.average(by_class, weights=row)) for row in counts]


def list_data_notes(settings: ResolvedSettings, task: Task, shards: Shards, genesis: Genesis) -> list[str]:
    """Return the sentences of ``Shards.describe``, and what it means for scores that the nodes are sites."""
    notes = shards.describe(task)
    size = get_sample_size(genesis)
    if size and isinstance(shards.validators, LazyShards) and max(map(len, shards.validators.rows)) > size:
        notes.append(describe_sample(size))
    if settings.known_to_differ != NO_TRAINERS:
        notes.append(f"known to differ, so low scores cost no trust: {settings.known_to_differ}")
    are_sites = settings.validator_partition in (BY_SITE, "groups")
    if are_sites and (note := describe_site_scores(settings.params, settings.validators)):
        notes.append(note)
    kind, _, options = settings.task.partition(":")
    is_linear = kind == PREFIX and parse_data_name(options).model == "linear"
    if is_linear and settings.preset != "exact" and not settings.params.privacy.noise:
        notes.append("for the coefficients of a fit on the pooled data, use --preset exact (`flobc docs data`)")
    return notes


def _describe_groups(role: str, shards: Sequence[Examples]) -> list[str]:
    groups = shards.groups if isinstance(shards, LazyShards) else []
    shown = [f"{role} {index} {', '.join(names)}" for index, names in enumerate(groups[:_SHOWN_GROUPS])]
    return [*shown, "..."] if len(groups) > _SHOWN_GROUPS else shown


def build_training_shards(task: Task, assignment: ShardAssignment) -> Shards:
    """Load the data set and divide its training data, as a run in one process does. The result has no validators.

    Raises:
        UsageError: If the data is missing, or does not fit the partition.
    """
    if has_capability(task, PartitionedTask):
        splits = _load_partitions(task, assignment)
        return Shards([_get_partition(splits.train, index) for index in range(len(splits.train))], (), splits.test)

    splits = _load_splits(task, assignment.data_directory, assignment.seed)
    trainers = _deal_training(splits, assignment.shards, assignment.partition, assignment.seed)
    return Shards(trainers, (), splits.test, splits.test_groups, splits)


def load_training_shards(task: Task, assignment: ShardAssignment, count: int) -> list[Examples]:
    """Return the shards of ``count`` consecutive trainers, starting with the shard ``assignment``."""
    return build_training_shards(task, assignment).get_training_shards(assignment.index, count)


def find_nonfinite_training_value(task: Task, assignment: ShardAssignment, ahead: int) -> str | None:
    """Return the place of a value in a trainer's data that is not finite, or None if all values are finite.

    The trainer's shard is the one ``ahead`` positions after ``assignment``. The data is loaded again for this check.
    """
    if has_capability(task, PartitionedTask):
        return None  # only the task can read its data

    shards = build_training_shards(task, assignment).trainers
    assert isinstance(shards, LazyShards)
    gap = shards.find_nonfinite_value((assignment.index + ahead) % assignment.shards)
    return None if gap is None else f"the training data's {gap}"


def find_nonfinite_validation_value(task: Task, assignment: ShardAssignment, trainers: int) -> str | None:
    """Return where a validator's shard contains an infinite or missing value, or None if it contains none.

    This loads the data again.
    """
    gap = find_nonfinite_value(load_validation_shard(task, assignment, trainers))
    return None if gap is None else f"its shard's {gap}"


def load_validation_shard(task: Task, assignment: ShardAssignment, trainers: int) -> Examples:
    """Return a validator's shard. The validator also gets this shard in a run in one process.

    ``trainers`` is the number of trainers in the genesis.
    """
    if has_capability(task, PartitionedTask):
        partitions = dataclasses.replace(assignment, shards=max(trainers, 1))
        if assignment.validator_partition == "shared":  # the data is one party's own, so it is a single partition
            partitions = dataclasses.replace(assignment, shards=1, validator_partition="iid")
        return _get_partition(_load_partitions(task, partitions).validation, assignment.index)
    splits = _load_splits(task, assignment.data_directory, assignment.seed)
    schemes = assignment.partition, assignment.validator_partition
    return _deal_validation(splits, assignment.shards, *schemes, assignment.seed)[assignment.index]


def build_shards(settings: ResolvedSettings, task: Task) -> Shards:
    """Load the data set and divide its training and validation data by their partition schemes.

    **Raises** DataError if the data is missing or too small for this number of nodes.
    """
    if has_capability(task, PartitionedTask):
        assignment = ShardAssignment(
            0,
            settings.trainers,
            settings.partition,
            settings.seed,
            settings.data_directory,
            settings.validator_partition,
        )
        splits = _load_partitions(task, assignment)
        return Shards(
            [_get_partition(splits.train, index) for index in range(settings.trainers)],
            [_get_partition(splits.validation, index) for index in range(settings.validators)],
            splits.test,
        )
    splits = _load_splits(task, settings.data_directory, settings.seed)
    return Shards(
        _deal_training(splits, settings.trainers, settings.partition, settings.seed),
        _deal_validation(splits, settings.validators, settings.partition, settings.validator_partition, settings.seed),
        splits.test,
        splits.test_groups,
        splits,
    )


def _load_partitions(task: PartitionedTask, assignment: ShardAssignment) -> Splits:
    for partition in (assignment.partition, assignment.validator_partition):
        if partition != "iid":
            raise UsageError(f"This task divides its data itself, so it takes no partition {partition}; leave it out.")
    return task.load_partitions(find_source(assignment.data_directory, assignment.seed), assignment.shards)


def _get_partition(examples: Examples, index: int) -> Examples:
    index %= len(examples)
    return examples[index : index + 1]


def _load_splits(task: Task, directory: Path | None, seed: int) -> Splits:
    return task.load(find_source(directory, seed))


def find_source(directory: Path | None, seed: int) -> DataSource:
    """Return the data source of a chain with this seed."""
    return DataSource(directory, seed=derive_seed(seed, "data"))


def deal_examples(
    examples: Examples, shards: int, partition: str, seed: int, groups: npt.NDArray[np.str_] | None
) -> LazyShards:
    """Divide examples by a scheme such as ``dirichlet:0.5``. **Raises** UsageError if it does not fit them."""
    scheme = parse_scheme(partition)
    rows = assign_indices(read_labels(examples, scheme), shards, scheme, seed, groups)
    return LazyShards(examples, scheme, rows, groups)


def _deal_training(splits: Splits, shards: int, partition: str, seed: int) -> LazyShards:
    return deal_examples(splits.train, shards, partition, derive_seed(seed, "train shards"), splits.groups)


def _deal_by_site(splits: Splits, trainers: LazyShards, seed: int) -> LazyShards:
    """Give each validator the groups, the mix of labels and the share of the data that its trainer has."""
    scheme = trainers.scheme
    if scheme.name == "shared":
        return deal_examples(splits.validation, len(trainers), "shared", seed, None)
    trained, validated = np.split(_find_strata(splits, scheme), [len(splits.train)])
    rows = assign_in_proportion(validated, [trained[own] for own in trainers.rows], seed)
    for site, own in enumerate(rows):
        if not len(own):
            groups = f" ({', '.join(trainers.groups[site])})" if trainers.groups else ""
            raise UsageError(
                f"Each site validates on its own data, but no validation example is left for the site of trainer {site}"
                f"{groups}; give it more data, or use separate validators with --validator-partition iid."
            )
    return LazyShards(splits.validation, scheme, rows, splits.validation_groups)


def _find_strata(splits: Splits, scheme: ShardScheme) -> Indices:
    """Return the group or class by which the scheme divides each training example, and then each validation example."""
    if scheme.name != "groups":
        classes = find_classes(
            np.concatenate([read_labels(part, scheme) for part in (splits.train, splits.validation)])
        )
        if classes is None:
            raise UsageError(f"The validation data has too many different labels for {scheme}; use iid or groups.")
        return classes
    if splits.groups is None or splits.validation_groups is None:
        raise UsageError(
            f"--validator-partition {BY_SITE} needs the group of each validation example; pass validation_groups to "
            "Splits."
        )
    return np.unique(np.concatenate([splits.groups, splits.validation_groups]), return_inverse=True)[1]


def _deal_validation(splits: Splits, shards: int, trainer_partition: str, partition: str, seed: int) -> LazyShards:
    if partition == BY_SITE:
        trainers = _deal_training(splits, shards, trainer_partition, seed)
        return _deal_by_site(splits, trainers, derive_seed(seed, "validation shards"))
    groups = splits.validation_groups
    count = 0 if groups is None else len(np.unique(groups))
    if partition == "groups" and count < shards:
        raise UsageError(
            f"With --validator-partition groups, each of the {shards} validators needs a group, but the validation "
            f"data has {count}; use fewer validators, --partition-by for a table, or validation_groups in your own "
            "Splits."
        )
    try:
        return deal_examples(splits.validation, shards, partition, derive_seed(seed, "validation shards"), groups)
    except UsageError as error:
        if partition == "iid":
            raise
        raise UsageError(f"--validator-partition {partition} does not fit the validation data: {error}") from error
