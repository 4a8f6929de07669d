"""Load chats as examples, or write them into one file for each party."""

from collections.abc import Sequence
from pathlib import Path

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.chats import CHATS, ChatLine, read_chats, read_field
from flobc.learning.data.data_files import find_part
from flobc.learning.data.division import divide_examples, join_persons, require_no_copied_file
from flobc.learning.data.loaded_data import DataOptions, LoadedData, build_splits
from flobc.learning.data.partitioning import ShardScheme, assign_indices
from flobc.learning.data.party_files import Manifest, require_new, write_parties
from flobc.learning.data.repeated_ids import list_rows
from flobc.learning.data.task_uri import CHAT_FILE
from flobc.learning.task_api.copies import number_copies
from flobc.learning.task_api.task import Examples, Indices


def load_chats(path: Path, files: Sequence[Path], data_options: DataOptions) -> LoadedData:
    """Load chats. The features are indices into ``chats``, and all labels are 0."""
    lines = read_chats(files)

    # The files are either the parts of the data, or its sites.
    part_by_file = {file.stem: find_part(file) for file in files}
    is_divided = "train" in part_by_file.values() and all(part_by_file.values())
    given_parts = np.array([part_by_file[line.file] for line in lines]) if is_divided else None
    groups = np.array([line.file for line in lines]) if path.is_dir() and not is_divided else None
    if data_options.partition_by:
        groups = np.array(read_field(lines, data_options.partition_by))

    labels = np.zeros(len(lines), np.int64)
    first_chats, persons = _group_chats(lines, data_options.group_by)
    if given_parts is not None and (given_parts != given_parts[first_chats][persons]).any():
        raise DataError(f"{path.name} has a {data_options.group_by} in several parts; keep each in one file.")
    contents = [repr((line.chat.messages, line.chat.options)) for line in lines]
    if not data_options.division.divides_rows:
        copies = number_copies(contents)
        if given_parts is None:
            require_no_copied_file((line.file for line in lines), copies)
        persons = join_persons(persons, copies)
    rows, parts = divide_examples(
        contents, persons, labels, groups, given_parts, data_options.division.known_parts, data_options.shares
    )

    notes = [f"{path.name}: {len(lines)} chats; loss and accuracy are those of the answers' tokens"]
    num_plain = sum(line.chat.is_plain for line in lines)
    if num_plain:
        notes.append(f"{num_plain} prompts and completions are plain texts, which get no chat template")

    examples = Examples(np.arange(len(lines)), labels)
    return LoadedData(
        splits=build_splits([examples[part] for part in rows], rows, groups),
        encoding={"format": CHATS},
        notes=tuple(notes),
        chats=[line.chat for line in lines],
        persons=tuple(persons[part] for part in rows),
        parts=parts,
    )


def _group_chats(lines: Sequence[ChatLine], group_by: str) -> tuple[Indices, Indices]:
    """Return the first chat of each value of the field ``group_by``, and the number of each chat's value."""
    values = np.array(read_field(lines, group_by)) if group_by else np.arange(len(lines))
    _, firsts, persons = np.unique(values, return_index=True, return_inverse=True)
    return firsts, persons


def split_chats(
    source: Path, data_options: DataOptions, out: Path, parties: int, scheme: ShardScheme, seed: int
) -> Manifest:
    """Write ``party-1.jsonl`` and so on, and a manifest. The lines keep their texts.

    Args:
        source: The file of chats.
        data_options: Names the field of the sites, and the field whose chats go to one party.
        out: The new directory. If anything fails, it is not created.
        parties: The number of files.
        scheme: How to divide the chats.
        seed: Determines all random draws.

    Returns:
        The manifest that was written.

    Raises:
        UsageError: ``out`` exists and is not empty, or the chats cannot be read or divided by ``scheme``.
    """
    require_new(out)
    lines = read_chats([source])

    first_chats, persons = _group_chats(lines, data_options.group_by)
    groups = np.array(read_field(lines, data_options.partition_by))[first_chats] if data_options.partition_by else None
    shards = list_rows(persons, assign_indices(np.zeros(len(first_chats), np.int64), parties, scheme, seed, groups))

    def write(rows: Indices, path: Path) -> None:
        path.write_bytes("".join(f"{lines[row].text}\n" for row in rows).encode())

    return write_parties(source, out, shards, write, suffix=CHAT_FILE, scheme=scheme, seed=seed)
