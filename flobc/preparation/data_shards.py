"""Load the data of a chain's nodes. Every node divides the same data set in the same way, and keeps its own part."""

import logging
from collections.abc import Mapping, Sequence
from pathlib import Path

import numpy as np
import numpy.typing as npt

from flobc.chain.liar_tolerance import describe_liar_tolerance
from flobc.config.process_names import name_by_number
from flobc.config.run_parameters import ResolvedSettings, describe_site_scores
from flobc.config.shard_assignment import ShardAssignment
from flobc.config.value_types import FROM_DATA, NO_COMMON_EXAMPLES, NO_TRAINERS, expand_path
from flobc.errors import DataError, UsageError
from flobc.learning.data.disclosure import FEWEST_PERSONS
from flobc.learning.data.division import VALIDATION, has_division
from flobc.learning.data.partitioning import (
    BY_SITE,
    IID_SCHEMES,
    ShardScheme,
    assign_in_proportion,
    assign_indices,
    find_classes,
    parse_scheme,
    read_labels,
)
from flobc.learning.data.party_files import read_examples
from flobc.learning.data.task_uri import PREFIX, parse_data_name, resolve
from flobc.learning.data.unusual_sites import advise_known_to_differ, compute_site_statistics, find_unusual_sites
from flobc.learning.learners.port import Learner, Learners, Workload
from flobc.learning.learners.shards import LazyShards, Shards, get_groups
from flobc.learning.task_api.calls import can_read_files
from flobc.learning.task_api.common_examples import CommonExamples, build_common_examples, has_classes
from flobc.learning.task_api.results import require_kind
from flobc.learning.task_api.small_shards import describe_small_shards
from flobc.learning.task_api.task import DataSource, Examples, Indices, Splits, Task
from flobc.learning.task_api.validation_budget import describe_sample, get_sample_size
from flobc.node.seeds import derive_seed
from flobc.preparation.resolve import TASK
from flobc.preparation.site_names import select_sites
from flobc.preparation.small_validators import fill_small_shards
from flobc.protocol.chain_metric import ROC_AUC
from flobc.protocol.genesis import Genesis
from flobc.protocol.params import is_trust_by_evidence

logger = logging.getLogger(__name__)


def warn_of_small_shards(shards: Shards | None, genesis: Genesis) -> None:
    """Warn if the model has BatchNorm, and a trainer or a validator has too few examples for it."""
    if shards is None:
        return

    sizes = {}
    for purpose, node_shards in (("training", shards.trainers), ("validation", shards.validators)):
        if isinstance(node_shards, LazyShards):
            for index, rows in enumerate(node_shards.rows):
                sizes[f"{purpose} shard {index}"] = len(rows)

    if warning := describe_small_shards((tensor.kind for tensor in genesis.model.tensors), sizes):
        logger.warning("%s", warning)


def describe_own_small_shards(genesis: Genesis, learners: Mapping[str, Learner]) -> str | None:
    """Return a warning if a node's own data, given by name, is too small for BatchNorm, or else None."""
    sizes = {name: len(learner.rows) for name, learner in learners.items() if learner.rows is not None}
    return describe_small_shards((tensor.kind for tensor in genesis.model.tensors), sizes)


def list_data_notes(settings: ResolvedSettings, learners: Learners, genesis: Genesis) -> list[str]:
    """Return the sentences about the data that a command prints before it starts a chain.

    Args:
        settings: The chain's settings, which say whether the nodes are sites and how updates are scored.
        learners: The nodes' learners, whose workload may have notes on how it read the data.
        genesis: The chain's genesis, which gives the size of the validators' sample.
    """
    shards = learners.shards
    notes = [*learners.test.workload.list_notes(), *(() if shards is None else _list_shard_notes(shards, genesis))]
    if genesis.metric == ROC_AUC:
        notes.append(
            f"blocks certify the median of the validators' {ROC_AUC.name}, which is not that of all rows together"
        )
    if genesis.params.scoring.mode == "joint":
        has_common = bool(genesis.common_examples)
        is_iid = shards is not None and settings.validator_partition in IID_SCHEMES
        notes.append(
            describe_liar_tolerance(
                genesis.params, len(genesis.validators), has_common_examples=has_common, is_iid=is_iid
            )
        )

    if settings.known_to_differ != NO_TRAINERS:
        notes.append(f"known to differ, so low scores cost no trust: {settings.known_to_differ}")
    if settings.leave_out != NO_TRAINERS:
        notes.append(f"left out, so the model is only tested there: {settings.leave_out}")
    if shards is not None and settings.validator_partition in (BY_SITE, "groups"):
        note = describe_site_scores(settings.params, settings.validators)
        if note:
            notes.append(note)
        if advice := _advise_on_sites(settings, shards):
            notes.append(advice)

    kind, _, options = settings.task.partition(":")
    is_linear = kind == PREFIX and parse_data_name(options).model == "linear"
    if is_linear and settings.preset != "exact" and not settings.params.privacy.noise:
        notes.append("for the coefficients of a fit on the pooled data, use --preset exact (`flobc docs data`)")
    return notes


def _list_shard_notes(shards: Shards, genesis: Genesis) -> list[str]:
    notes = shards.describe()
    assert isinstance(shards.validators, LazyShards)

    sample_size = get_sample_size(genesis)
    if sample_size and max(map(len, shards.validators.rows)) > sample_size:
        notes.append(describe_sample(sample_size))
    if filled := shards.validators.filled:
        notes.append(
            f"validators with fewer than {FEWEST_PERSONS} persons, which also score on those of others, because blocks "
            f"publish their losses: {', '.join(map(str, filled))}"
        )
    if shards.common_examples is not None:
        notes.append(f"common examples, which every validator gets: {shards.common_examples.describe()}")
    return notes


def _advise_on_sites(settings: ResolvedSettings, shards: Shards) -> str | None:
    """Return a clause that proposes ``--known-to-differ``, if each trainer is one site and some site is unusual."""
    groups = get_groups(shards.trainers)
    is_each_trainer_a_site = bool(groups) and all(len(names) == 1 for names in groups)
    if not is_trust_by_evidence(settings.params) or not is_each_trainer_a_site:
        return None

    assert isinstance(shards.trainers, LazyShards)
    rows_by_site = {name: rows for (name,), rows in zip(groups, shards.trainers.rows, strict=True)}
    clauses = find_unusual_sites(compute_site_statistics(shards.trainers.examples, rows_by_site))

    trainer_names = (name_by_number("trainer", index) for index in range(len(groups)))
    named_sites = select_sites("known_to_differ", settings.known_to_differ, rows_by_site, trainer_names)
    return advise_known_to_differ(clauses, named_sites)


def require_rows(workload: Workload, purpose: str) -> Task:
    """Return the task whose examples FLoBC divides.

    Raises:
        UsageError: If the workload divides its data itself. ``purpose`` names what is then impossible.
    """
    if workload.row_task is None:
        raise UsageError(f"{workload.name} divides its data itself, so FLoBC has no examples for {purpose}.")
    return workload.row_task


def build_training_shards(task: Task, assignment: ShardAssignment) -> Shards:
    """Load the data set and divide its training data, as a run in one process does. The result has no validators.

    Raises:
        UsageError: If the data is missing, or does not fit the partition.
    """
    splits = _load_splits(task, assignment.data_directory, assignment.seed)
    return Shards(task, splits, _deal_training(splits, assignment.shards, assignment.partition, assignment.seed))


def build_validation_shards(task: Task, assignment: ShardAssignment) -> Shards:
    """Load the data set and divide its validation data, likewise. The result has no trainers."""
    splits = _load_splits(task, assignment.data_directory, assignment.seed)
    validators = _deal_validation(
        splits, assignment.shards, assignment.partition, assignment.validator_partition, assignment.seed
    )
    _protect_validated(validators, task, splits)
    return Shards(task, splits, validators=validators)


def build_shards(settings: ResolvedSettings, task: Task) -> Shards:
    """Load the data set and divide its training and validation data by their partition schemes.

    Raises:
        UsageError: If the data is missing, is too small for this number of nodes, or does not fit a scheme.
    """
    splits = _load_splits(task, settings.data_directory, settings.seed)
    left_out = list_left_out(settings, splits)
    used = _leave_out(splits, left_out)
    trainers = _deal_training(used, settings.trainers, settings.partition, settings.seed)
    validators = _deal_validation(
        used, settings.validators, settings.partition, settings.validator_partition, settings.seed
    )
    _protect_validated(validators, task, splits, left_out)
    common_examples = find_common_examples(settings, task, used)
    return Shards(task, splits, trainers, validators, common_examples)


def _protect_validated(validators: LazyShards, task: Task, splits: Splits, left_out: Sequence[str] = ()) -> None:
    """Fill the validators' shards of a no-code task, so that no block states the loss of a few persons."""
    if not has_division(task):
        return
    persons_by_part = task.get_division().persons
    persons = persons_by_part[VALIDATION] if persons_by_part else np.arange(len(splits.validation))
    if left_out and splits.validation_groups is not None:
        persons = persons[~np.isin(splits.validation_groups, left_out)]
    validators.fill(fill_small_shards(validators.rows, persons))


def list_left_out(settings: ResolvedSettings, splits: Splits) -> list[str]:
    """Return the sites of ``--leave-out``.

    Raises:
        ParameterError: If the data has no such site.
    """
    if settings.leave_out == NO_TRAINERS:
        return []
    return select_sites("leave_out", settings.leave_out, () if splits.groups is None else np.unique(splits.groups))


def _leave_out(splits: Splits, sites: Sequence[str]) -> Splits:
    """Return the data without the training and validation examples of these sites."""
    if not sites:
        return splits

    def keep_others(examples: Examples, groups: npt.NDArray[np.str_] | None) -> tuple[Examples, npt.ArrayLike | None]:
        if groups is None:
            raise UsageError(
                "--leave-out needs the group of each validation example; pass validation_groups to Splits."
            )
        rows = np.flatnonzero(~np.isin(groups, sites))
        if not len(rows):
            raise UsageError("--leave-out leaves no site to train and validate; name fewer sites.")
        return examples[rows], groups[rows]

    train, groups = keep_others(splits.train, splits.groups)
    validation, validation_groups = keep_others(splits.validation, splits.validation_groups)
    return Splits(train, validation, splits.test, groups=groups, validation_groups=validation_groups)


def find_common_examples(
    settings: ResolvedSettings, task: Task | None, splits: Splits | None = None, *, override: str | None = None
) -> CommonExamples | None:
    """Return the common examples that ``--common-examples`` names (JOINT-3).

    Return None if the chain has none: they are turned off, scoring is not joint, or the task only suggests them and
    its data is missing or has no classes.

    Args:
        settings: The settings of a new chain.
        task: The task, which reads the examples, or None for a workload that divides its data itself.
        splits: Its data, if that is loaded.
        override: A value of ``--common-examples`` that the user gave outside the settings, as for a study.

    Raises:
        UsageError: If the examples cannot be read, lack a class of ``splits``, or have no classes although the user
            asked for them.
    """
    # If only the task suggests common examples, and not the user, the chain may do without them.
    is_set_by_task = settings.sources.get("common_examples") == TASK
    is_suggested = is_set_by_task and override is None

    origin = override or settings.common_examples
    if task is None or origin == NO_COMMON_EXAMPLES or settings.params.scoring.mode != "joint":
        return None

    try:
        pool = _load_pool(origin, settings, task, splits)
    except DataError as error:
        if not is_suggested:
            raise DataError(f"--common-examples {origin}: {error}") from error
        # A genesis may be created on a machine without the data.
        logger.warning("A chain that is created here has no common examples, because its data is missing: %s", error)
        return None

    if is_suggested and not has_classes(pool):
        return None  # the task's options may leave too few examples

    common = build_common_examples(pool, derive_seed(settings.seed, "common examples"))
    if splits is not None and has_classes(splits.train):
        missing_classes = np.setdiff1d(splits.train.labels, common.classes)
        if len(missing_classes):
            raise UsageError(
                f"--common-examples {origin} lacks {len(missing_classes)} of the data's classes, such as class "
                f"{missing_classes[0]}; give examples of every class."
            )
    return common


def _load_pool(origin: str, settings: ResolvedSettings, task: Task, splits: Splits | None) -> Examples:
    """Return the examples from which the common ones are chosen."""
    source = find_source(settings.data_directory, settings.seed)
    if origin == FROM_DATA:
        # Common examples are public, so they must not come from the validation data, with which validators measure.
        return (splits or task.load(source)).train

    # The working directory comes first, because the user has typed this path there.
    path = expand_path(origin)
    if not path.exists():
        path = resolve(origin, settings.data_directory)
    return task.read_examples(source, path) if can_read_files(task) else read_examples(path)


def _load_splits(task: Task, directory: Path | None, seed: int) -> Splits:
    return require_kind(task.load(find_source(directory, seed)), Splits, "load")


def find_source(directory: Path | None, seed: int) -> DataSource:
    """Return the data source of a chain with this seed."""
    return DataSource(directory, seed=derive_seed(seed, "data"))


def deal_examples(
    examples: Examples, shards: int, partition: str, seed: int, groups: npt.NDArray[np.str_] | None
) -> LazyShards:
    """Divide examples into shards.

    Args:
        examples: All N examples.
        shards: Into how many parts.
        partition: A scheme such as ``dirichlet:0.5``.
        seed: The same seed gives the same division.
        groups: The group of each example, of shape (N,), which the scheme ``groups`` needs.

    Raises:
        UsageError: If the scheme is invalid, or does not fit the examples.
    """
    scheme = parse_scheme(partition)
    rows = assign_indices(read_labels(examples, scheme), shards, scheme, seed, groups)
    return LazyShards(examples, scheme, rows, groups)


def _deal_training(splits: Splits, shards: int, partition: str, seed: int) -> LazyShards:
    return deal_examples(splits.train, shards, partition, derive_seed(seed, "train shards"), splits.groups)


def _deal_by_site(splits: Splits, trainers: LazyShards, seed: int) -> LazyShards:
    """Divide the validation data so that validator i gets data like that of trainer i.

    Each validator gets the groups, the mix of labels and the share of the data that its trainer has. A stratum is the
    group or class by which the scheme divides an example.
    """
    scheme = trainers.scheme
    if scheme.name == "shared":
        return deal_examples(splits.validation, len(trainers), "shared", seed, None)

    training_strata, validation_strata = np.split(_find_strata(splits, scheme), [len(splits.train)])
    rows = assign_in_proportion(validation_strata, [training_strata[shard_rows] for shard_rows in trainers.rows], seed)

    for site, site_rows in enumerate(rows):
        if not len(site_rows):
            groups = f" ({', '.join(trainers.groups[site])})" if trainers.groups else ""
            raise UsageError(
                f"Each site validates on its own data, but no validation example is left for the site of trainer {site}"
                f"{groups}; give it more data, or use separate validators with --validator-partition iid."
            )
    return LazyShards(splits.validation, scheme, rows, splits.validation_groups)


def _find_strata(splits: Splits, scheme: ShardScheme) -> Indices:
    """Return the number of each example's group or class, whichever the scheme divides by.

    The result lists all training examples first, followed by all validation examples.
    """
    if scheme.name != "groups":
        labels = np.concatenate([read_labels(splits.train, scheme), read_labels(splits.validation, scheme)])
        classes = find_classes(labels)
        if classes is None:
            raise UsageError(f"The validation data has too many different labels for {scheme}; use iid or groups.")
        return classes

    if splits.groups is None or splits.validation_groups is None:
        raise UsageError(
            f"--validator-partition {BY_SITE} needs the group of each validation example; pass validation_groups to "
            "Splits."
        )
    groups = np.concatenate([splits.groups, splits.validation_groups])
    group_numbers: Indices = np.unique(groups, return_inverse=True)[1]
    return group_numbers


def _deal_validation(
    splits: Splits, num_validators: int, trainer_partition: str, partition: str, seed: int
) -> LazyShards:
    """Divide the validation data among ``num_validators`` validators by the scheme ``partition``.

    ``trainer_partition`` is used only if the division is by site, where each validator's data follows its trainer's.
    """
    if partition == BY_SITE:
        trainers = _deal_training(splits, num_validators, trainer_partition, seed)
        return _deal_by_site(splits, trainers, derive_seed(seed, "validation shards"))

    groups = splits.validation_groups
    num_groups = 0 if groups is None else len(np.unique(groups))
    if partition == "groups" and num_groups < num_validators:
        raise UsageError(
            f"With --validator-partition groups, each of the {num_validators} validators needs a group, but the "
            f"validation data has {num_groups}; use fewer validators, --partition-by for a table, or "
            "validation_groups in your own Splits."
        )

    try:
        return deal_examples(
            splits.validation, num_validators, partition, derive_seed(seed, "validation shards"), groups
        )
    except UsageError as error:
        if partition == "iid":
            raise
        raise UsageError(f"--validator-partition {partition} does not fit the validation data: {error}") from error
