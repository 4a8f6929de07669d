"""One exported model of a table that has every kind of column."""

import json
from contextlib import chdir

import pytest

from flobc.cli.main import main
from tests.support.ward_table import build_rows, write_rows


@pytest.fixture(scope="session")
def ward(tmp_path_factory):
    """A folder with ``ward.csv``, its ``run``, and the exported ``model``. Tests must not change it."""
    folder = tmp_path_factory.mktemp("ward")
    with chdir(folder):
        write_rows(folder / "ward.csv", build_rows(600))
        assert main(["data", "describe", "ward.csv", "--label", "died", "--out", "schema.json", "--quiet"]) == 0
        schema = json.loads((folder / "schema.json").read_text())
        columns = {column["name"]: column for column in schema["columns"]}
        columns["sex"] |= {"codes": {"w": "f"}, "aliases": ["gender"]}
        columns["dose"] |= {"decimal": ","}
        (folder / "schema.json").write_text(json.dumps(schema))

        run = "run --data ward.csv --label died --schema schema.json --trainers 2 --validators 1 --rounds 4 --dir run"
        assert main([*run.split(), "--quiet"]) == 0
        assert main(["model", "export", "run", "--out", "model", "--quiet"]) == 0
    return folder
