"""RESULTS-1: eligibility criteria."""

import pytest

from flobc.errors import DataError, UsageError
from flobc.learning.data.csv_tables import Table
from flobc.learning.data.eligibility import select_eligible
from flobc.learning.data.task_uri import TaskUri, parse_data_name

COLUMNS = {
    "age": ["9", "18.0", "NA", "70"],
    "sex": ["f", "m", "f", ""],
    "seen at": ["2020-12-31 23:00", "2021-01-01", "", "2019-05-05"],
}
TABLE = Table("a.csv", COLUMNS, ["a.csv"] * 4, [2, 3, 4, 5])


@pytest.mark.parametrize(
    ("where", "rows"),
    [
        (["age>=18"], [1, 3]),
        (["age > 9", "age<70"], [1]),
        (["age=18"], [1]),
        (["age!=18"], [0, 3]),
        (["sex=='f'"], [0, 2]),
        (["sex!=f"], [1]),
        (["seen at<=2020-12-31"], [0, 3]),
    ],
)
def test_rows_meet_all_criteria_and_a_missing_value_meets_none(where, rows):
    task = parse_data_name(str(TaskUri("a.csv", where=tuple(where))).removeprefix("data:"))
    assert select_eligible(TABLE, task.where)[1] == rows


@pytest.mark.parametrize(
    ("criterion", "error", "message"),
    [
        ("age", UsageError, "in quotation marks"),
        ("18<age<65", UsageError, "one comparison"),
        ("sex>f", UsageError, "needs a number"),
        ("Age>1", DataError, "no column 'Age'"),
        ("sex>1", DataError, "Line 2 of a.csv"),
        ("sex=F", DataError, "No row"),
    ],
)
def test_invalid_criterion(criterion, error, message):
    with pytest.raises(error, match=message):
        select_eligible(TABLE, [criterion])
