"""The only way from the proposer's data into a proposal, which all members read before any steward decides (STUDY-14).

Data can reach a proposal in its schema, and in its genesis: the model's shapes, and the digests of its first weights
and of its encoding. A digest hides nothing that can be guessed. So:

- The model of a table follows from its schema alone, and the schema obeys :mod:`~flobc.learning.data.disclosure`.
- The image model follows from their classes, which must all be frequent, and from their format.
- A task's code may put anything into its model, so it does not get the site's data.
- Nothing is derived from a data set with a privacy budget, because the account could not charge it.
- Common examples are whole rows, so they never come from the site's data (:mod:`~flobc.studies.site.common_examples`).
"""

import filecmp
import json
import logging
import os
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path

from flobc.errors import DataError, UsageError, describe_origin
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.data_files import read_tables
from flobc.learning.data.disclosure import (
    FEWEST_PERSONS,
    is_derived_from,
    is_protected_fit,
    protect_encoding,
    require_frequent_classes,
    require_frequent_codes,
)
from flobc.learning.data.eligibility import select_eligible
from flobc.learning.data.loaded_data import DataOptions, LoadedData, build_data_options
from flobc.learning.data.loader import load_own
from flobc.learning.data.schema_files import read_schema, require_same_outcome
from flobc.learning.data.table_encoding import TableEncoding, drop_unlabelled, read_encoding
from flobc.learning.data.task_uri import TaskUri, require_private_encoding
from flobc.studies.site.overview import DatasetView

logger = logging.getLogger(__name__)

_PUBLIC_SCHEMA_ADVICE = (
    "a --schema from public or made-up rows (flobc data describe PUBLIC.csv --label COLUMN --out FILE)"
)
_PUBLIC_EXAMPLES_ADVICE = "public or made-up examples with --data"
_BUDGET_MESSAGE = "The data set has a privacy budget, so a proposal must not describe it without noise"


@dataclass(frozen=True)
class Sample:
    """What the proposer has to describe a model.

    Attributes:
        own: The site's data, if the proposer can read it.
        examples: The path of ``--data``, unless that is the site's data too.
        schema: The path of ``--schema``.
        has_budget: Whether the site's data has a privacy budget.
        is_schema_public: Whether the proposer states that the schema describes no private data.
        min_patients: The threshold of the site's data.
    """

    own: Path | None = None
    examples: Path | None = None
    schema: Path | None = None
    has_budget: bool = False
    is_schema_public: bool = False
    min_patients: int = FEWEST_PERSONS

    @property
    def path(self) -> Path | None:
        """The data that describes a no-code task."""
        return self.examples or self.own


def find_sample(
    root: Path | None, datasets: Mapping[str, DatasetView], name: str, data: Path | None, schema: Path | None
) -> Sample:
    """Return what the proposer has to describe a study's model.

    Args:
        root: The site's directory, or None if it is on another machine.
        datasets: All data sets of the site, by name.
        name: The study's data set.
        data: The path of ``--data``. If this is one of the site's data sets, its budget and threshold apply too.
        schema: The path of ``--schema``.
    """
    paths = {dataset: root / Path(view.path).expanduser() for dataset, view in datasets.items()} if root else {}
    readable_paths = {dataset: path for dataset, path in paths.items() if os.access(path, os.R_OK)}
    datasets_in_option = [dataset for dataset, path in readable_paths.items() if data and _is_same_data(data, path)]

    applicable_datasets = [
        view for dataset, view in datasets.items() if dataset == name or dataset in datasets_in_option
    ]
    return Sample(
        own=data if datasets_in_option else readable_paths.get(name),
        examples=None if datasets_in_option else data,
        schema=schema,
        has_budget=any(view.budget is not None for view in applicable_datasets),
        min_patients=max((view.min_patients for view in applicable_datasets), default=FEWEST_PERSONS),
    )


def require_other_data(root: Path | None, datasets: Mapping[str, DatasetView], common_examples: Path) -> None:
    """Check that the path of ``--common-examples`` exists, and is not one of the site's data sets.

    Args:
        root: The site's directory, or None if it is on another machine.
        datasets: All data sets of the site, by name.
        common_examples: The path to check.

    Raises:
        UsageError: If the path is missing, or has the site's own data.
    """
    if not common_examples.exists():
        raise UsageError(f"There is no file or folder {common_examples}; check the path.")

    sample = find_sample(root, datasets, name="", data=common_examples, schema=None)
    is_own_data = sample.examples is None
    if is_own_data:
        raise UsageError(
            f"{common_examples.name} has the site's own data, and all members would read its rows in the proposal; "
            "give --common-examples public ones."
        )


def _is_same_data(first: Path, second: Path) -> bool:
    shorter, longer = sorted((first.resolve(), second.resolve()))
    return longer.is_relative_to(shorter) or filecmp.cmp(first, second, shallow=False)


@contextmanager
def reading_public_examples(sample: Sample) -> Iterator[Path | None]:
    """Context manager: yield the path of the examples that a task's code may read, or None.

    Raises:
        UsageError: If there are no public examples, and the task fails without data.
    """
    if sample.examples is not None:
        logger.warning(
            "All members see whatever the task puts into its model from %s, so these examples must be public.",
            sample.examples.name,
        )
        yield sample.examples
        return

    try:
        yield None
    except (DataError, FileNotFoundError) as error:
        reason = str(error) if isinstance(error, DataError) else f"The task failed ({describe_origin(error)})."
        raise UsageError(
            f"{reason} A task's code gets none of the site's data before a steward approves it; "
            f"give {_PUBLIC_EXAMPLES_ADVICE}."
        ) from error


def describe_data(task: TaskUri, sample: Sample, *, is_private: bool) -> bytes:
    """Return the schema of a table, or no bytes for other data.

    Args:
        task: The researcher's no-code task.
        sample: The data or the given schema from which the result is derived.
        is_private: Whether the study has differential privacy.

    Raises:
        UsageError: If there is nothing to derive a schema from, or the proposal would reveal a person.
    """
    if task.has_chats:
        unit = f"each {task.group_by!r}" if task.group_by else "a chat"
        logger.warning("In the statistics of each site, %s counts as one person.", unit)
        return b""
    if sample.schema is not None:
        return _encode_schema(_read_schema_option(sample.schema, task, sample, is_private=is_private))

    if sample.path is None:
        raise UsageError("The site's data set cannot be read from here; give a --schema, or examples with --data.")
    loaded_data = load_own(sample.path, replace(build_data_options(replace(task, schema=""), None), is_exact=True))
    if loaded_data.training is None:  # the data is not a table
        _validate_images(sample.path.name, loaded_data, sample)
        return b""

    if sample.has_budget:  # also with --data, which may be an extract of the data set
        raise UsageError(f"{_BUDGET_MESSAGE}; give {_PUBLIC_SCHEMA_ADVICE}.")
    if is_private:
        require_private_encoding(task)
    exact_encoding = read_encoding(loaded_data.encoding, sample.path.name)
    return _encode_schema(_protect(exact_encoding, sample.path, task, sample))


def describe_model(encoding: TableEncoding, sample: Sample) -> bytes:
    """Return the schema of a model from outside the federation. It cannot be changed, because the weights need it.

    Raises:
        UsageError: If it has the site's own statistics, or anything that is rare at the site.
    """
    if _has_site_statistics(encoding, sample):
        raise UsageError(
            "The earlier model has statistics of the site's data, which all members would see; train it in a study."
        )

    if not sample.is_schema_public:
        protected_encoding = None
        if sample.own is not None and not sample.has_budget:
            with suppress(DataError):
                table = _read_rows(sample.own, encoding, sample.min_patients)
                protected_encoding, _ = protect_encoding(encoding, table, sample.min_patients)
        if protected_encoding is None or _list_values(protected_encoding) != _list_values(encoding):
            raise UsageError(
                "All members would see the earlier model's columns and values, and those of private rows can reveal "
                "single persons; add --schema-is-public if they reveal no person."
            )

    logger.warning("All members see the earlier model's columns and values, and the exact means of its training data.")
    return _encode_schema(encoding)


def _list_values(encoding: TableEncoding) -> list[tuple[object, ...]]:
    columns = (encoding.label.column, *encoding.columns)
    return [(column.name, column.values, column.limits) for column in columns if column.width or column.limits]


def _has_site_statistics(encoding: TableEncoding, sample: Sample) -> bool:
    """Return whether an encoding has statistics of the site's own data, exact or rounded."""
    if sample.own is None:
        return False
    training = load_own(sample.own, DataOptions(encoding=encoding.to_json())).training
    if training is None:
        return False
    return is_derived_from(encoding, training) or is_protected_fit(encoding, training)


def _read_schema_option(path: Path, task: TaskUri, sample: Sample, *, is_private: bool) -> TableEncoding:
    """Return the schema of ``--schema`` in a form that all members may see, or raise UsageError if there is none.

    The schema stays unchanged only if the proposer states that it is public, and it has no statistics of the
    site's data. ``is_private`` says whether the study has differential privacy.
    """
    schema = read_schema(path)
    require_same_outcome(schema, task.event, task.time)
    if task.drop:
        raise UsageError(f"{path.name} decides which columns are read; give --drop to flobc data describe instead.")

    has_site_statistics = _has_site_statistics(schema, sample)
    if sample.is_schema_public and not has_site_statistics:
        return schema

    # The schema may describe an earlier version of the site's table, which the comparison above cannot detect. So
    # it is protected as if it came from the site's data.
    if sample.own is not None and not (sample.has_budget or is_private):
        logger.warning("%s gives the columns. Its values and means stay only with --schema-is-public.", path.name)
        return _protect(schema, sample.own, task, sample)

    if has_site_statistics:
        raise UsageError(
            f"{path.name} has statistics of the site's data, which no privacy budget covers; "
            f"give {_PUBLIC_SCHEMA_ADVICE}."
        )
    raise UsageError(
        f"All members would see {path.name} as it is, and a schema of private rows can reveal single persons; add "
        "--schema-is-public if it reveals no person."
    )


def _read_rows(path: Path, encoding: TableEncoding, min_patients: int, where: Sequence[str] = ()) -> Table:
    """Return the included rows, or raise DataError if the encoding's codes would reveal a person."""
    whole = read_tables(path, encoding, DataOptions(where=tuple(where)).list_columns())
    eligible, _ = select_eligible(whole, where, encoding)
    included, _ = drop_unlabelled(eligible, encoding.label, encoding.time)
    require_frequent_codes(encoding, whole, included, min_patients)
    return included


def _protect(encoding: TableEncoding, path: Path, task: TaskUri, sample: Sample) -> TableEncoding:
    """Return the encoding without what is rare in the table at ``path``, and warn of what it still shows."""
    table = _read_rows(path, encoding, sample.min_patients, task.where)
    try:
        protected, sentences = protect_encoding(encoding, table, sample.min_patients)
    except DataError as error:
        raise UsageError(f"{error} You can give {_PUBLIC_SCHEMA_ADVICE} instead.") from error

    logger.warning(
        "All members see the schema of %s: its columns, the values that at least %d persons have, and rounded means "
        "and scales without outliers. %s",
        path.name,
        sample.min_patients,
        " ".join(sentences),
    )
    if protected.describe_codes():
        logger.warning("All members also see its missing codes and limits.")
    if len(protected.label.classes) == 2 and not protected.label.event:
        logger.warning("The study predicts %s; if that is the wrong class, give --event.", protected.describe_outcome())
    return protected


def _validate_images(name: str, loaded_data: LoadedData, sample: Sample) -> None:
    """Check that data other than a table may describe a model: it must be images, without a rare class.

    Also warns that all members can find out the classes. ``name`` is the data's name in messages.
    """
    if not loaded_data.encoding.get("pictures"):
        raise UsageError(
            f"{name} holds arrays, whose exact means would be part of the model; save them as a table, or write a TASK."
        )
    if sample.has_budget and sample.examples is None:
        raise UsageError(f"{_BUDGET_MESSAGE}; give {_PUBLIC_EXAMPLES_ADVICE}, in a folder for each class.")

    parts = (loaded_data.splits.train, loaded_data.splits.validation, loaded_data.splits.test)
    class_counts = Counter(loaded_data.encoding["classes"][label] for part in parts for label in part.labels)
    rare_classes = sorted(class_name for class_name, count in class_counts.items() if count < sample.min_patients)
    require_frequent_classes(name, rare_classes, sample.min_patients)
    logger.warning("All members can find out the classes and the format of %s. Each image counts as one person.", name)


def _encode_schema(encoding: TableEncoding) -> bytes:
    return json.dumps(encoding.to_json(), indent=1, ensure_ascii=False).encode() + b"\n"
