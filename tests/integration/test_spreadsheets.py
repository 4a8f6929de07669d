"""A real spreadsheet program reads our CSV files as they are meant."""

import shutil
import subprocess
from xml.etree import ElementTree

import pytest

from flobc.text.spreadsheets import build_sheet

pytestmark = [pytest.mark.slow, pytest.mark.skipif(not shutil.which("soffice"), reason="LibreOffice is not installed")]

OFFICE = "{urn:oasis:names:tc:opendocument:xmlns:office:1.0}"
TABLE = "{urn:oasis:names:tc:opendocument:xmlns:table:1.0}"
NAMES = ("Zürich τ", "=1+1", "+41 44", "-see above", "@home", 'a, "b"')


def test_names_stay_text_and_numbers_stay_numbers(tmp_path):
    sheet = build_sheet(("name", "change"), ({"name": name, "change": -1.5} for name in NAMES))
    (tmp_path / "sites.csv").write_bytes(sheet.encode())

    profile = f"-env:UserInstallation={(tmp_path / 'profile').as_uri()}"
    dialog = "--infilter=CSV:44,34,76"  # without a window, nobody confirms commas, quotes and UTF-8
    subprocess.run(
        ["soffice", profile, dialog, "--headless", "--convert-to", "fods", "sites.csv"], cwd=tmp_path, check=True
    )

    header, *rows = (list(row) for row in ElementTree.parse(tmp_path / "sites.fods").iter(f"{TABLE}table-row"))
    assert "".join(header[0].itertext()).strip() == "name"
    assert ["".join(row[0].itertext()).strip().removeprefix("'") for row in rows] == list(NAMES)
    assert {(row[0].get(f"{OFFICE}value-type"), row[0].get(f"{TABLE}formula")) for row in rows} == {("string", None)}
    assert {row[1].get(f"{OFFICE}value") for row in rows} == {"-1.5"}
