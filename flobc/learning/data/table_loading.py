"""Load a table: find its persons, divide them, and encode their rows by a schema that is given or guessed."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import numpy as np

from flobc.errors import DataError
from flobc.learning.data.cells import Cells
from flobc.learning.data.column_encoding import GROUPED, HOURS, IDENTIFIER, Column, guess_codes, recognise_kind
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.data_files import find_part
from flobc.learning.data.disclosure import (
    FEWEST_PERSONS,
    Persons,
    count_persons,
    describe_rare,
    is_protected_fit,
    list_rare_classes,
    protect_columns,
    require_frequent_classes,
)
from flobc.learning.data.division import Names
from flobc.learning.data.eligibility import guess_compared_columns, select_eligible
from flobc.learning.data.guess_checks import describe_possible_dates, list_questions, require_no_questions
from flobc.learning.data.linked_ids import link_persons
from flobc.learning.data.loaded_data import DataOptions, LoadedData, TableRows, build_splits
from flobc.learning.data.repeated_ids import names_persons, recognise_id
from flobc.learning.data.schema_checks import (
    compare_files,
    compare_with_schema,
    describe_suspected_codes,
    require_same_spelling,
    require_trained_classes,
)
from flobc.learning.data.schema_files import find_schema
from flobc.learning.data.table_cohort import Cohort, select_cohort
from flobc.learning.data.table_description import describe_table
from flobc.learning.data.table_division import (
    TablePersons,
    divide_table,
    find_persons,
    number_rows,
    record_parts,
    require_distinct_sites,
)
from flobc.learning.data.table_encoding import (
    Label,
    TableEncoding,
    choose_event,
    choose_text_column,
    fit_encoding,
    guess_label,
    is_fitted_to,
    recognise_columns,
    refit_encoding,
)
from flobc.learning.data.table_files import read_files
from flobc.learning.data.time_order import describe_periods, describe_time_order, find_series_time, read_times
from flobc.learning.task_api.task import Indices
from flobc.text.did_you_mean import suggest


def load_table_files(path: Path, files: Sequence[Path], data_options: DataOptions) -> LoadedData:
    """Load one table, or a folder of tables. These are sites, unless their names say which part each is."""
    dropped = [name.strip() for item in data_options.drop for name in (item, *item.split(","))]
    table = read_files(path.name, files, find_schema(path.name, data_options), data_options.list_columns(), dropped)
    if path.is_file():
        return load_table(table, data_options)

    parts = {name: find_part(Path(name)) for name in table.files.values}
    are_named_as_parts = "train" in parts.values() and "" not in parts.values()
    if not are_named_as_parts:
        return load_table(table, data_options, by_file=True)
    return load_table(table, data_options, given_parts=table.files.map(parts.get).astype(str))


class _Division(NamedTuple):
    """The ``rows`` for training, validation and test, ``notes`` on how they were chosen, and ``warnings``."""

    rows: list[Indices]
    notes: list[str]
    warnings: list[str]


def load_table(
    whole: Table, data_options: DataOptions, *, by_file: bool = False, given_parts: Names | None = None
) -> LoadedData:
    """Choose the usable rows of a table, divide them into training, validation and test, and encode them.

    Args:
        whole: All rows, as they were read.
        data_options: What the user says about the data.
        by_file: Whether each file is a site, unless ``--partition-by`` names a column of sites.
        given_parts: The part that the files prescribe for each row, or None if the rows may be divided freely.
    """
    if data_options.size:
        raise DataError(f"{whole.name} is a table, so it has no images; leave out --image-size.")

    # Which rows are usable depends on the label and the criteria. Without a schema, only their columns are guessed now.
    given_schema = find_schema(whole.name, data_options)
    outcome_schema = given_schema or _guess_outcome(whole, data_options)
    cohort, excluded_columns = select_cohort(
        whole, data_options, outcome_schema, given_schema, by_file=by_file, given_parts=given_parts
    )

    options, grouping_warnings = _complete_options(cohort.table, data_options, outcome_schema, given_schema)
    if given_schema is None:
        columns = _guess_columns(cohort.table, outcome_schema, options, excluded_columns)
    else:
        columns = list(given_schema.columns)

    # The persons are found even if a chain divides rows, because its test results then depend on whom it tests.
    persons = _find_persons(cohort, columns, options, given_schema)
    divided_persons = number_rows(cohort.table, options.group_by) if options.division.divides_rows else persons
    if given_schema is None and not options.division.divides_rows:
        columns = _mark_id(columns, persons.column)
    if by_file and not options.division.divides_rows:
        require_distinct_sites(cohort.table, _list_contents(cohort.table, columns, options))

    if given_schema is None and not options.division.divides_rows and _has_random_test(cohort, options):
        series_time = find_series_time(
            cohort.table, _list_inputs(cohort.table, options), cohort.labels, persons.numbers, cohort.groups
        )
        options = replace(options, split_by=series_time)
    division = _divide_table(cohort, divided_persons, options, given_schema)
    training = cohort.table.select(division.rows[0])

    if given_schema is None:
        exact_schema, schema_warnings = _guess_schema(cohort, division, training, outcome_schema, options, columns)
    else:
        exact_schema, schema_warnings = _apply_schema(cohort, training, given_schema, options)
    schema = exact_schema
    if not options.is_exact and (given_schema is None or options.is_draft):
        schema = _protect_schema(exact_schema, given_schema, persons, training, division.rows[0])

    contents = _list_contents(cohort.table, schema.columns, options)
    known_parts = {} if options.is_draft else record_parts(persons, contents, division.rows)  # a draft trains nothing
    if options.division.divides_rows:
        division = _omit_trained_persons(division, persons.numbers)
    encoded_rows = [rows[:0] for rows in division.rows] if options.is_draft else division.rows
    parts = [schema.encode_examples(cohort.table.select(rows)) for rows in encoded_rows]
    if options.is_draft and schema.time is not None:
        schema.encode_outcomes(cohort.table)  # refuses negative times

    notes = _list_table_notes(cohort, exact_schema, schema, division, options.where)
    site_warnings = _describe_emptied_groups(cohort.all_groups, cohort.groups, options.label)
    if not options.is_exact and not options.division.divides_rows:
        cohort = _rename_small_groups(cohort, persons.numbers)

    return LoadedData(
        splits=build_splits(parts, encoded_rows, cohort.groups),
        encoding=schema.to_json(),
        notes=tuple(notes),
        warnings=(*whole.warnings, *grouping_warnings, *division.warnings, *schema_warnings, *site_warnings),
        training=training,
        rows=TableRows(
            whole=whole,
            eligible=cohort.eligible_rows,
            parts=tuple(cohort.included_rows[rows] for rows in division.rows),
            groups=cohort.all_groups,
            where=options.where,
            split_by=options.split_by,
        ),
        persons=tuple(persons.numbers[rows] for rows in division.rows),
        parts=known_parts,
    )


def _list_contents(table: Table, columns: Sequence[Column], options: DataOptions) -> list[str]:
    """Return the names of the columns that the model reads, and then of those that it predicts."""
    return [
        *(column.name for column in columns if column.kind != "unused" and column.name in table.columns),
        options.label,
    ]


def _find_persons(
    cohort: Cohort, columns: Sequence[Column], options: DataOptions, given_schema: TableEncoding | None
) -> TablePersons:
    """Return the cohort's persons, by the user's or the schema's column, or else by an id that is recognised."""
    table = cohort.table
    column_by_name = {name: Column(name, "unused") for name in table.columns} | {each.name: each for each in columns}

    def may_be_id(name: str) -> bool:
        if name in (options.label, options.time, options.split_by):
            return False
        if name == options.partition_by:  # in federated learning, a client is a site
            return names_persons(name) and "client" not in name.lower()
        # A schema that learns from the numbers of wards or products says that they are no ids.
        return given_schema is None or name not in given_schema.inputs or names_persons(name)

    # A split by time asks how well the model predicts the future of the same shops or devices.
    candidates = [column_by_name[name] for name in table.columns if may_be_id(name)]
    column = options.group_by or recognise_id(table, candidates, cohort.labels, only_persons=bool(options.split_by))

    others = [each for each in columns if each.name != column]
    is_named = bool(options.group_by) and column_by_name[column].why != IDENTIFIER
    persons = find_persons(table, column, _list_contents(table, others, options), is_named=is_named)
    if is_named or options.split_by:  # the user has said what belongs together
        return persons

    keys = _list_inputs(table, options)
    numbers, linked_by = link_persons(table, keys, cohort.labels, persons.numbers)
    return replace(persons, numbers=numbers, linked_by=linked_by)


def _omit_trained_persons(division: _Division, persons: Indices) -> _Division:
    """Return a division of single rows without the test rows whose person also has a training row."""
    train, validation, test = division.rows
    untrained = test[~np.isin(persons[test], persons[train])]
    if len(untrained) == len(test):
        return division
    note = f"left out: {len(test) - len(untrained)} test rows of persons who are also in the training data"
    return division._replace(rows=[train, validation, untrained], notes=[*division.notes, note])


def _mark_id(columns: Sequence[Column], name: str) -> list[Column]:
    """Return the columns with ``name`` as the id, from which the model does not learn."""
    return [each.to_unused(IDENTIFIER) if each.name == name and each.why != GROUPED else each for each in columns]


def _protect_schema(
    exact: TableEncoding, edited: TableEncoding | None, persons: TablePersons, training: Table, train: Indices
) -> TableEncoding:
    """Return a fitted schema without what too few persons share, because models and proposals publish it.

    Args:
        exact: The schema with all values of the training rows, and their exact means.
        edited: The user's draft, if the schema was fitted again. The values that the user has listed stay.
        persons: The cohort's persons.
        training: The rows for training.
        train: Their indices in the cohort.
    """
    table = persons.table
    rare_classes = list_rare_classes(exact, Persons(table, exact, numbers=persons.numbers))
    require_frequent_classes(table.name, rare_classes, column=exact.label.name)
    protected = protect_columns(exact, Persons(training, exact, numbers=persons.numbers[train]))

    listed = {column.name for column in edited.columns if column.kind == "category" and column.values} if edited else ()
    pairs = zip(exact.columns, protected.columns, strict=True)
    return replace(protected, columns=tuple(old if old.name in listed else new for old, new in pairs))


def _rename_small_groups(cohort: Cohort, persons: Indices) -> Cohort:
    """Return the cohort with numbers as the names of sites that have too few persons. Chains and cards name sites."""
    if cohort.groups is None or cohort.all_groups is None:
        return cohort

    sizes = count_persons(Cells.from_texts(cohort.groups.tolist()), persons)
    small_sites = sorted(site for site, size in sizes.items() if size < FEWEST_PERSONS)
    if not small_sites:
        return cohort
    names = {site: f"other-{number}" for number, site in enumerate(small_sites, 1)}
    all_groups = np.array([names.get(site, site) for site in cohort.all_groups.tolist()])
    return replace(cohort, all_groups=all_groups, groups=all_groups[cohort.included_rows])


def _complete_options(
    table: Table, options: DataOptions, outcome_schema: TableEncoding, given_schema: TableEncoding | None
) -> tuple[DataOptions, list[str]]:
    """Fill in the label, time, grouping and split that the schemas imply. Also return warnings about the grouping."""
    group_by, warnings = _choose_grouping(table, options.group_by, given_schema)
    completed_options = replace(
        options,
        label=outcome_schema.label.name,
        group_by=group_by,
        split_by=options.split_by or (given_schema.split_by if given_schema else ""),
        time=outcome_schema.time.name if outcome_schema.time else "",
    )
    return completed_options, warnings


def _list_table_notes(
    cohort: Cohort, exact_schema: TableEncoding, schema: TableEncoding, division: _Division, where: Sequence[str]
) -> list[str]:
    """Return sentences on how a table was read, encoded and divided, and on what the model does not get."""
    notes = [
        *describe_table(cohort.eligible_table, cohort.table, exact_schema, cohort.labels),
        *cohort.whole.notes,
        *schema.describe_changes(cohort.table),
        *division.notes,
    ]
    if rare := describe_rare(exact_schema, schema):
        notes.append(f"shared by too few persons to be in a model: {rare}")
    if where:
        num_ineligible = len(cohort.whole) - len(cohort.eligible_table)
        notes.append(f"left out: {num_ineligible} rows that do not have {' and '.join(where)}")
    return notes


def _guess_schema(
    cohort: Cohort,
    division: _Division,
    training: Table,
    outcome_schema: TableEncoding,
    options: DataOptions,
    columns: Sequence[Column],
) -> tuple[TableEncoding, list[str]]:
    """Return the encoding that the cells suggest, fitted to the training rows, and warnings.

    Args:
        cohort: The usable rows.
        division: Which of them are for training, validation and test.
        training: The rows for training.
        outcome_schema: The encoding of the label, its time and the criteria's columns, which chose the cohort.
        options: What the user says about the data. Unless this is a draft, a doubtful guess raises DataError.
        columns: What each column but the label holds.
    """
    table = cohort.table
    require_same_spelling(table, outcome_schema.label, cohort.labels)
    if cohort.given_parts is not None:
        train_rows, *other_rows = division.rows
        require_trained_classes(table, outcome_schema.label, cohort.labels, train_rows, other_rows)

    schema = replace(fit_encoding(outcome_schema.label, columns, training), split_by=options.split_by)

    questions = list_questions(cohort.whole, table, schema)
    if not options.is_draft:
        require_no_questions(questions)
    return schema, [*questions, *describe_possible_dates(table, schema), *compare_files(table, schema, cohort.labels)]


def _apply_schema(
    cohort: Cohort, training: Table, schema: TableEncoding, options: DataOptions
) -> tuple[TableEncoding, list[str]]:
    """Return a given encoding, fitted again if it is a draft, and warnings about files that disagree with it."""
    if options.text and options.text != schema.text:
        raise DataError(f"The schema does not have {options.text!r} as its text; leave out --text.")
    if options.is_draft:
        schema = refit_encoding(schema, training)

    origin = "the schema" if options.schema else "the model's first data"
    warnings = compare_with_schema(cohort.table, schema, origin)
    # If the schema was made from these very files, it is no independent reference. So compare them with each other.
    if warnings and (is_fitted_to(schema, training) or is_protected_fit(schema, training)):
        warnings = compare_files(cohort.table, schema, cohort.labels)
    return schema, warnings + describe_suspected_codes(cohort.table, schema, options.where)


def _describe_emptied_groups(all_groups: Names | None, groups: Names | None, label: str) -> list[str]:
    """Return a warning if sites have no row in the cohort."""
    if all_groups is None or groups is None:
        return []

    emptied = np.setdiff1d(all_groups, groups)
    if not len(emptied):
        return []
    return [f"No row of {', '.join(emptied[:10])} is eligible and has a {label}, so no trainer gets any."]


def _guess_outcome(whole: Table, options: DataOptions) -> TableEncoding:
    """Return the part of a schema that decides which rows are included: the label, its time, and what criteria read."""
    label_name = options.label or ("label" if "label" in whole.columns else "")
    columns = {column.name: column for column in guess_compared_columns(whole, options.where)}
    if options.time:
        columns[options.time] = _guess_time_column(whole, label_name, options)
    criteria_schema = TableEncoding(Label(""), tuple(columns.values()))

    eligible_table, _ = select_eligible(whole, options.where, criteria_schema)
    label = guess_label(eligible_table, label_name, is_partial=options.is_partial)
    label = choose_event(label, options.event, has_time=bool(options.time), is_partial=options.is_partial)
    return replace(criteria_schema, label=label)


def _guess_time_column(whole: Table, label: str, options: DataOptions) -> Column:
    """Return the column that ``--time`` names, with its format and its likely codes."""
    if options.time not in whole.columns:
        raise DataError(
            f"{whole.name} has no column {options.time!r}{suggest(options.time, whole.columns)} Correct --time."
        )
    if options.time in (label, options.partition_by) or options.text is not None:
        raise DataError("--time needs a column of its own, and a model that is not pretrained; correct it.")

    guessed_column = recognise_kind(whole, options.time)
    if guessed_column.kind == "date":
        raise DataError(f"The column {options.time!r} has dates; give --time a duration, such as days since entry.")

    time_column = Column(options.time, "time", format=HOURS if guessed_column.format == HOURS else "")
    return guess_codes(time_column, whole)


def _guess_columns(
    table: Table, outcome_schema: TableEncoding, options: DataOptions, excluded: Mapping[str, str]
) -> list[Column]:
    """Guess the kind of each column except the label.

    ``outcome_schema`` has the columns with which the rows were chosen. They keep their missing codes and limits, so
    that the finished schema chooses the same rows again.
    """
    label_name = outcome_schema.label.name
    unused_reasons = {options.partition_by: "says whose data it is", **excluded}
    text = options.text
    guessed_columns = (
        recognise_columns(table, label_name, unused_reasons)
        if text is None
        else choose_text_column(table, label_name, unused_reasons, text)
    )

    columns = {column.name: column for column in guessed_columns}
    for outcome_column in outcome_schema.columns:
        if outcome_column.kind == "time":
            columns[outcome_column.name] = outcome_column
        elif outcome_column.name in columns:
            column = columns[outcome_column.name]
            # Criteria can leave so few different ages that they look like codes.
            base_column = outcome_column if column.kind == "category" and outcome_column.kind == "number" else column
            missing = tuple(dict.fromkeys((*outcome_column.missing, *column.missing)))
            columns[outcome_column.name] = replace(
                base_column, missing=missing, limits=outcome_column.limits or column.limits
            )
    return list(columns.values())


def _divide_table(
    cohort: Cohort, persons: TablePersons, options: DataOptions, given_schema: TableEncoding | None
) -> _Division:
    """Divide the persons by time or at random, and warn if the test results may be too good."""
    table = cohort.table
    if options.split_by and options.split_by in (options.label, options.time):
        raise DataError(
            f"The column {options.split_by!r} of {table.name} is the label; give --split-by another column."
        )

    times = read_times(table, options.split_by) if options.split_by else None
    contents = _list_contents(table, given_schema.columns if given_schema else (), options)
    known_parts = options.division.known_parts
    rows = divide_table(
        persons, cohort.labels, cohort.groups, cohort.given_parts, times, known_parts, contents, shares=options.shares
    )

    notes = []
    warnings = []
    if times is not None:
        notes.append(describe_periods(table, options.split_by, times, rows))
        warnings += _describe_late_groups(cohort.groups, rows[0])
    if options.time:
        rows = list(map(shuffle_for_survival, rows))

    if persons.column:
        num_train, num_validation, num_test = (np.count_nonzero(np.bincount(persons.numbers[part])) for part in rows)
        sizes = f"{num_train} in training, {num_validation} in validation, {num_test} in the test"
        notes.append(f"each {persons.column} is in one part: {sizes}")
    if persons.linked_by:
        num_persons = persons.numbers.max() + 1
        notes.append(f"persons that {' and '.join(persons.linked_by)} shows, each in one part: {num_persons}")
    if num_unidentified := persons.find_unidentified().sum():
        notes.append(f"rows without a {persons.column}, which only validate: {num_unidentified}")
    if persons.num_copies:
        notes.append(f"copies of another row, which stay in its part: {persons.num_copies}")

    if _has_random_test(cohort, options):
        has_groups = bool(persons.column) or cohort.groups is not None
        warnings += describe_time_order(table, _list_inputs(table, options), cohort.labels, has_groups=has_groups)
    return _Division(rows, notes, warnings)


def _has_random_test(cohort: Cohort, options: DataOptions) -> bool:
    return not options.split_by and (cohort.given_parts is None or "test" not in cohort.given_parts)


def _list_inputs(table: Table, options: DataOptions) -> list[str]:
    return [name for name in table.columns if name not in (options.label, options.time, options.partition_by)]


def _describe_late_groups(groups: Names | None, train: Indices) -> list[str]:
    """Return a warning if a split by time leaves sites without training rows."""
    if groups is None:
        return []

    late = np.setdiff1d(groups, groups[train])
    if not len(late):
        return []
    return [f"All rows of {', '.join(late[:10])} are too new for training, so no trainer gets them."]


def shuffle_for_survival(rows: Indices) -> Indices:
    """Return the rows in a fixed random order. Cox's loss compares neighbours, and tables are often sorted by time."""
    return np.random.default_rng(0).permutation(rows)


def _choose_grouping(table: Table, user_column: str, schema: TableEncoding | None) -> tuple[str, list[str]]:
    """Return the column whose rows with equal values stay in one part, or an empty text; and a list of warnings.

    The user's ``--group-by`` wins over the schema's column. There is a warning if the two differ, or if the table
    lacks the schema's column.
    """
    schema_column = "" if schema is None else schema.group_by
    if not schema_column or user_column == schema_column:
        return user_column, []

    if schema is not None and any(column.why == IDENTIFIER for column in schema.columns):
        # Another party's table may have other ids, which are recognised in the same way.
        return user_column or (schema_column if schema_column in table.columns else ""), []

    origin = f"The encoding was made with --group-by {schema_column!r}"
    if user_column:
        return user_column, [
            f"{origin}, but the rows are divided by {user_column!r}; leave out --group-by to keep the former."
        ]
    if schema_column not in table.columns:
        return "", [
            f"{origin}, but {table.name} has no such column, so single rows are divided. The test results may be far "
            "better than for new persons; add the column, or name another with --group-by."
        ]
    return schema_column, []
