"""What a user says about their data, and what loading it gives. Every format shares these."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from flobc.learning.data.chats import Chat
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.division import Division, KnownParts, Names, select
from flobc.learning.data.held_out_shares import DEFAULT_SHARES, HeldOutShares
from flobc.learning.data.task_uri import TaskUri, is_pretrained, parse_criterion, resolve
from flobc.learning.task_api.task import Examples, Indices, Splits

ARRAYS = "flobc-arrays-1"
"""Format of the encoding of images and other arrays. It has the fields shape, mean and scale, and may have classes."""


@dataclass(frozen=True)
class DataOptions:
    """What a user says about the data.

    Attributes:
        label: The column to predict.
        partition_by: The column that says whose data a row is.
        schema: A file with the encoding.
        size: The size of images in pixels; 0 means a size that fits them.
        group_by: Rows with the same value in this column stay in one part.
        drop: The columns not to learn from. An item may be several names with commas between them.
        text: The column that a pretrained model reads. If it is empty, the column is found. None for other models.
        is_partial: Whether the table only contributes to a common schema, so that it may have a single class.
        encoding: An existing model's encoding, which the data gets.
        encode_picture: Converts an RGB Pillow image to a pretrained model's input.
        split_by: A time column. The newest rows are tested.
        where: Eligibility criteria. Only rows that meet all of them are used.
        event: The class of the label that is the event.
        time: The column with the time to the event.
        is_draft: Whether the result is the draft of a schema, which the user will read. Doubtful guesses are then
            warnings instead of errors, and a given ``schema`` is fitted again. A draft has no examples.
        is_exact: Whether the encoding keeps exact means and rare values. The caller must then protect it itself.
        shares: How much of the data is for validation and test.
        division: The earlier division that the data continues.
    """

    label: str = ""
    partition_by: str = ""
    schema: Path | None = None
    size: int = 0
    group_by: str = ""
    drop: tuple[str, ...] = ()
    text: str | None = None
    is_partial: bool = False
    encoding: Mapping[str, Any] | None = None
    encode_picture: Callable[[Any], npt.NDArray[np.float32]] | None = None
    split_by: str = ""
    where: tuple[str, ...] = ()
    event: str = ""
    time: str = ""
    is_draft: bool = False
    is_exact: bool = False
    shares: HeldOutShares = DEFAULT_SHARES
    division: Division = field(default_factory=Division)

    def list_columns(self) -> list[str]:
        """Return the names of the columns that a table needs for these options."""
        compared = [parse_criterion(criterion)[0] for criterion in self.where]
        names = [self.label, self.partition_by, self.group_by, self.split_by, self.time, self.text or "", *compared]
        return [name for name in names if name]


def build_data_options(task: TaskUri, directory: Path | None) -> DataOptions:
    """Return what a task's name says about its data. ``directory`` is the data directory."""
    return DataOptions(
        label=task.label,
        partition_by=task.partition_by,
        schema=resolve(task.schema, directory) if task.schema else None,
        size=int(task.size or 0),
        group_by=task.group_by,
        drop=task.drop,
        text=task.text if is_pretrained(task.model) else None,
        split_by=task.split_by,
        where=task.where,
        event=task.event,
        time=task.time,
        shares=task.shares,
    )


@dataclass(frozen=True, eq=False)
class TableRows:
    """What became of each row of a table.

    Attributes:
        whole: All rows, as they were read.
        eligible: The indices of the rows that meet the criteria.
        parts: The indices of the rows for training, validation and test.
        groups: The site of each row, if there are sites.
        where: The criteria of eligibility.
        split_by: The column that orders the parts, or an empty text.
    """

    whole: Table
    eligible: Indices
    parts: tuple[Indices, ...]
    groups: Names | None
    where: tuple[str, ...]
    split_by: str


@dataclass(frozen=True)
class LoadedData:
    """Data that is ready to learn from.

    Attributes:
        splits: The encoded examples for training, validation and test.
        encoding: How they were encoded, as JSON data.
        notes: Sentences that say how the data was read.
        warnings: Sentences that say why results on it may mislead.
        training: The rows for training, if the data is a table.
        rows: What became of each row, if the data is a table.
        chats: The chats, if the data is chats. The examples' features are indices into them.
        persons: The number of the person of each row or chat, for training, validation and test.
        parts: The part of each person by its key, with which a later division can keep it.
    """

    splits: Splits
    encoding: dict[str, Any]
    notes: tuple[str, ...]
    warnings: tuple[str, ...] = ()
    training: Table | None = None
    rows: TableRows | None = None
    chats: Sequence[Chat] = ()
    persons: tuple[Indices, ...] = ()
    parts: KnownParts = field(default_factory=dict)


def show_first(names: Sequence[str], limit: int) -> str:
    """Return the first names with commas between them, and an ellipsis if there are more."""
    return ", ".join(names[:limit]) + (", ..." if len(names) > limit else "")


def build_splits(parts: Sequence[Examples], rows: Sequence[Indices], groups: Names | None) -> Splits:
    """Return training, validation and test data with the site of each example.

    Args:
        parts: The examples of the three parts.
        rows: The indices of each part's examples in ``groups``.
        groups: The sites of all examples, or None if there are no sites.
    """
    train, validation, test = (select(groups, part) for part in rows)
    return Splits(*parts, groups=train, validation_groups=validation, test_groups=test)
