"""The only way from the proposer's data into a proposal, which all members read before any steward decides (STUDY-14).

Data can reach a proposal in its schema, and in its genesis: the model's shapes, and the digests of its first weights
and of its encoding. A digest hides nothing that can be guessed. So:

- The model of a table follows from its schema alone, and the schema obeys :mod:`~flobc.data.disclosure`.
- The model of images follows from their classes, which must all be frequent, and from their format.
- A task's code may put anything into its model, so it does not get the site's data.
- Nothing is derived from a data set with a privacy budget, because the account could not charge it.
"""

from __future__ import annotations

import filecmp
import json
import logging
import os
from collections import Counter
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from flobc.data.disclosure import FEWEST_PERSONS, is_derived_from, protect_encoding, require_frequent_classes
from flobc.data.loader import DataOptions, LoadedData, load_own, read_schema, read_tables
from flobc.data.table_encoding import TableEncoding, drop_unlabelled, read_encoding
from flobc.data.task_uri import TaskUri, is_pretrained, require_private_encoding
from flobc.errors import DataError, UsageError, describe_origin
from flobc.site.overview import DatasetView

logger = logging.getLogger(__name__)

_PUBLIC_SCHEMA = "a --schema from public or made-up rows (flobc data describe PUBLIC.csv --label COLUMN --out FILE)"
_PUBLIC_EXAMPLES = "public or made-up examples with --data"
_BUDGET = "The data set has a privacy budget, so a proposal must not describe it without noise"


@dataclass(frozen=True)
class Sample:
    """What the proposer has to describe a model.

    Attributes:
        own: The site's data, if the proposer can read it.
        examples: The path of ``--data``, unless that is the site's data too.
        schema: The path of ``--schema``.
        has_budget: Whether the site's data has a privacy budget.
        is_schema_public: Whether the proposer states that the schema describes no private data.
    """

    own: Path | None = None
    examples: Path | None = None
    schema: Path | None = None
    has_budget: bool = False
    is_schema_public: bool = False

    @property
    def path(self) -> Path | None:
        """The data that describes a task without code."""
        return self.examples or self.own


def find_sample(
    root: Path | None, datasets: Mapping[str, DatasetView], name: str, data: Path | None, schema: Path | None
) -> Sample:
    """Return the sample for a study of the data set ``name``. ``root`` is the site's directory, if it is here."""
    paths = {each: root / Path(view.path).expanduser() for each, view in datasets.items()} if root else {}
    readable = {each: path for each, path in paths.items() if os.access(path, os.R_OK)}
    in_data = [each for each, path in readable.items() if data and _is_same_data(data, path)]
    has_budget = any(view.budget is not None for each, view in datasets.items() if each in (name, *in_data))
    return Sample(data, None, schema, has_budget) if in_data else Sample(readable.get(name), data, schema, has_budget)


def _is_same_data(first: Path, second: Path) -> bool:
    shorter, longer = sorted((first.resolve(), second.resolve()))
    return longer.is_relative_to(shorter) or filecmp.cmp(first, second, shallow=False)


@contextmanager
def reading_public_examples(sample: Sample) -> Iterator[Path | None]:
    """Context manager: yield the data that a task's code may read. **Raises** UsageError if it needs more."""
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
            f"give {_PUBLIC_EXAMPLES}."
        ) from error


def describe_data(task: TaskUri, sample: Sample, *, is_private: bool) -> bytes:
    """Return the schema of a table, or no bytes for images. ``is_private``: the study has differential privacy.

    **Raises** UsageError if the proposal would reveal a person.
    """
    text = task.text if is_pretrained(task.model) else None
    options = DataOptions(task.label, group_by=task.group_by, split_by=task.split_by, drop=task.drop, text=text)
    if sample.schema is not None:
        return _format(_read_given(sample.schema, sample, is_private=is_private))
    if sample.path is None:
        raise UsageError("The site's data set cannot be read from here; give a --schema, or examples with --data.")
    loaded = load_own(sample.path, options)
    if loaded.training is None:
        _validate_images(sample.path.name, loaded, sample)
        return b""
    if sample.has_budget:  # also with --data, which may be an extract of the data set
        raise UsageError(f"{_BUDGET}; give {_PUBLIC_SCHEMA}.")
    if is_private:
        require_private_encoding(task)
    return _format(_protect(read_encoding(loaded.encoding, sample.path.name), sample.path))


def _read_given(path: Path, sample: Sample, *, is_private: bool) -> TableEncoding:
    schema = read_schema(path)
    training = None if sample.own is None else load_own(sample.own, DataOptions(schema=path)).training
    if sample.own is None or training is None or not is_derived_from(schema, training):
        if not sample.is_schema_public:  # it may be of last week's table, which no comparison can show
            raise UsageError(
                f"All members would see {path.name} as it is, and a schema of private rows can reveal single persons; "
                "leave out --schema, or add --schema-is-public if it reveals no person."
            )
        return schema
    if sample.has_budget or is_private:
        raise UsageError(
            f"{path.name} has exact figures of the site's data, which no privacy budget covers; give {_PUBLIC_SCHEMA}."
        )
    return _protect(schema, sample.own)


def _protect(encoding: TableEncoding, path: Path) -> TableEncoding:
    table, _ = drop_unlabelled(read_tables(path), encoding.label.name)
    try:
        protected, sentences = protect_encoding(encoding, table)
    except DataError as error:
        raise UsageError(f"{error} You can give {_PUBLIC_SCHEMA} instead.") from error
    logger.warning(
        "All members see the schema of %s: its columns, the values that at least %d persons have, and rounded means "
        "and scales without outliers. %s",
        path.name,
        FEWEST_PERSONS,
        " ".join(sentences),
    )
    return protected


def _validate_images(name: str, loaded: LoadedData, sample: Sample) -> None:
    if not loaded.encoding.get("pictures"):
        raise UsageError(
            f"{name} holds arrays, whose exact means would be part of the model; save them as a table, or write a TASK."
        )
    if sample.has_budget and sample.examples is None:
        raise UsageError(f"{_BUDGET}; give {_PUBLIC_EXAMPLES}, in a folder for each class.")
    parts = (loaded.splits.train, loaded.splits.validation, loaded.splits.test)
    counts = Counter(loaded.encoding["classes"][label] for part in parts for label in part.labels)
    require_frequent_classes(name, sorted(each for each, count in counts.items() if count < FEWEST_PERSONS))
    logger.warning("All members can find out the classes and the format of %s. Each image counts as one person.", name)


def _format(encoding: TableEncoding) -> bytes:
    return json.dumps(encoding.to_json(), indent=1, ensure_ascii=False).encode() + b"\n"
