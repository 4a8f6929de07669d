"""Write a table into one file for each party, for ``flobc data split``."""

from pathlib import Path

from flobc.learning.data.csv_tables import write_table
from flobc.learning.data.division import select
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.partitioning import ShardScheme, assign_indices
from flobc.learning.data.party_files import Manifest, require_new, write_parties
from flobc.learning.data.repeated_ids import find_representatives, list_rows, number_persons
from flobc.learning.data.table_cohort import find_groups, list_excluded
from flobc.learning.data.table_encoding import Label, TableEncoding, drop_unlabelled, guess_label, recognise_label
from flobc.learning.data.table_files import read_files
from flobc.learning.task_api.task import Indices


def split_table(
    source: Path, data_options: DataOptions, out: Path, parties: int, scheme: ShardScheme, seed: int
) -> Manifest:
    """Write ``party-1.csv``, ``party-2.csv`` and so on, and a manifest. The rows keep their texts and columns.

    Args:
        source: The table.
        data_options: Names the label, the column of the sites, and the column whose rows go to one party.
        out: The new directory. If anything fails, it is not created.
        parties: The number of files.
        scheme: How to divide the rows.
        seed: Determines all random draws.

    Returns:
        The manifest that was written.

    Raises:
        UsageError: ``out`` exists and is not empty, or the table cannot be read or divided by ``scheme``.
    """
    require_new(out)
    whole = read_files(source.name, [source], named=data_options.list_columns())
    label_name = data_options.label or "label"

    # Rows with a word such as "unknown" stay, because a schema may make it a class.
    # To keep them, every text in a column of classes is passed as a class.
    is_number = not guess_label(whole, label_name).classes
    table, _ = drop_unlabelled(whole, Label(label_name, () if is_number else tuple(set(whole.columns[label_name]))))
    labels = TableEncoding(Label(label_name) if is_number else recognise_label(table, label_name), ()).encode_labels(
        table
    )

    groups = find_groups(table, data_options.partition_by)
    if data_options.group_by:
        list_excluded(table, label_name, data_options, schema=None)  # refuses a wrong column
        persons = number_persons(table, data_options.group_by)
        representatives = find_representatives(persons, labels)
        persons_by_party = assign_indices(
            labels[representatives], parties, scheme, seed, select(groups, representatives)
        )
        shards = list_rows(persons, persons_by_party)
    else:
        shards = assign_indices(labels, parties, scheme, seed, groups)

    def write(rows: Indices, path: Path) -> None:
        write_table(table.select(rows.tolist()), path)

    return write_parties(source, out, shards, write, suffix=".csv", scheme=scheme, seed=seed)
