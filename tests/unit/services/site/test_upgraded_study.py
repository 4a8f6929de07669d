"""A study that FLoBC 3.0 has begun states no clean test result if the site now divides its rows otherwise."""

from unittest.mock import Mock

import pytest

from flobc_site.supervisor import Supervisor


@pytest.mark.parametrize(
    ("is_new", "groups_rows", "has_changed"), [(False, True, True), (False, False, False), (True, True, False)]
)
def test_another_division_counts_as_changed_data(tmp_path, is_new, groups_rows, has_changed):
    (tmp_path / "used-data").mkdir()
    (tmp_path / "used-data" / "digest").touch()
    if is_new:
        (tmp_path / "divides-persons").touch()
    job = Mock(**{"measure.return_value": None, "groups_rows.return_value": groups_rows})

    measurement = Supervisor._measure(Mock(_work=tmp_path, _job=job), None)
    assert (measurement.has_changed_data, bool(measurement.failure)) == (has_changed, False)
