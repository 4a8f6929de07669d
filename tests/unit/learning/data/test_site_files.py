"""Each site's file is read in its own form, and gives the result of a clean one."""

import csv
import io
import json
import unicodedata
import zipfile
from datetime import date, timedelta
from xml.sax.saxutils import escape

import numpy as np
import pytest

from flobc.errors import DataError
from flobc.learning.data.column_encoding import Column, has_usual_codes, read_numbers
from flobc.learning.data.column_statistics import compute_statistics, merge_statistics
from flobc.learning.data.data_files import read_tables
from flobc.learning.data.loaded_data import DataOptions
from flobc.learning.data.loader import load_own
from flobc.learning.data.table_encoding import read_encoding

HEADER = ["town", "admitted", "weight", "income", "relapse"]


def draw_rows(seed):
    rng = np.random.default_rng(seed)
    return [
        [
            str(rng.choice(["Köln", "Genève", "A Coruña"])),
            date(2023, 1, 1) + timedelta(int(rng.integers(700))),
            round(float(rng.normal(75, 12)), 1),
            int(rng.integers(300, 9000)) + (0.5 if row % 3 == 0 else 0),
            str(rng.choice(["yes", "no"])),
        ]
        for row in range(60)
    ]


NORTH, SOUTH = draw_rows(0), draw_rows(1)
TOTAL = ["Total", "", round(sum(row[2] for row in SOUTH), 1), sum(row[3] for row in SOUTH), ""]


def write_text(path, rows, delimiter=",", *, dates="%Y-%m-%d", signs=".", encoding="utf-8", above="", below=""):
    """Write a table. ``signs`` are the decimal sign, and perhaps the separator of thousands."""

    def show(value):
        if isinstance(value, date):
            return value.strftime(dates) if dates else str((value - date(1899, 12, 30)).days)
        if isinstance(value, str):
            return value
        return f"{value:,}".translate({ord("."): signs[0], ord(","): signs[1:]})

    text = io.StringIO()
    csv.writer(text, delimiter=delimiter).writerows([show(value) for value in row] for row in rows)
    path.write_bytes(f"{above}{text.getvalue()}{below}".encode(encoding))
    return path


def write_workbook(path, **sheets):
    def show(value):
        if isinstance(value, date):
            return f'<c s="1"><v>{(value - date(1899, 12, 30)).days}</v></c>'
        if isinstance(value, str):
            return f'<c t="inlineStr"><is><t>{escape(value)}</t></is></c>' if value else "<c/>"
        return f"<c><v>{value}</v></c>"

    space = "http://schemas.openxmlformats.org/officeDocument/2006/relationships"
    listed = "".join(f'<sheet name="{name}" sheetId="{number}" r:id="{name}"/>' for number, name in enumerate(sheets))
    links = "".join(
        f'<Relationship Id="{name}" Type="{space}/worksheet" Target="worksheets/{name}.xml"/>' for name in sheets
    )
    root = f'<Relationship Id="book" Type="{space}/officeDocument" Target="xl/workbook.xml"/>'
    with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
        archive.writestr("_rels/.rels", f"<Relationships>{root}</Relationships>")
        archive.writestr("xl/workbook.xml", f'<workbook xmlns:r="{space}"><sheets>{listed}</sheets></workbook>')
        archive.writestr("xl/_rels/workbook.xml.rels", f"<Relationships>{links}</Relationships>")
        archive.writestr(
            "xl/styles.xml", '<styleSheet><cellXfs><xf numFmtId="0"/><xf numFmtId="14"/></cellXfs></styleSheet>'
        )
        for name, rows in sheets.items():
            data = "".join(f"<row>{''.join(map(show, row))}</row>" for row in rows)
            archive.writestr(f"xl/worksheets/{name}.xml", f"<worksheet><sheetData>{data}</sheetData></worksheet>")
    return path


@pytest.fixture
def sites(tmp_path):
    """A folder with the clean file of the first site."""
    (tmp_path / "sites").mkdir()
    write_text(tmp_path / "sites" / "north.csv", [HEADER, *NORTH])
    return tmp_path / "sites"


@pytest.fixture(scope="module")
def clean(tmp_path_factory):
    folder = tmp_path_factory.mktemp("clean")
    write_text(folder / "north.csv", [HEADER, *NORTH])
    write_text(folder / "south.csv", [HEADER, *SOUTH])
    return load_own(folder, DataOptions("relapse"))


def assert_same(actual, expected):
    assert actual.encoding == expected.encoding
    for part in ("train", "validation", "test"):
        assert getattr(actual.splits, part).digest() == getattr(expected.splits, part).digest()


def read_column(tmp_path, cells, delimiter=";", **entries):
    path = write_text(tmp_path / "own.csv", [["x", "y"], *([cell, "a"] for cell in cells)], delimiter)
    column = {"name": "x", "kind": "number", **entries}
    schema = read_encoding(
        {"format": "flobc-table-1", "label": {"name": "y", "classes": ["a"]}, "columns": [column]}, ""
    )
    return read_numbers(schema.columns[0], read_tables(path, schema)).tolist()


@pytest.mark.parametrize(
    "form",
    [
        *({"delimiter": delimiter} for delimiter in ";\t|"),
        *({"delimiter": ";", "signs": signs} for signs in (",", ",.", ", ", ",\u202f", ".'", ".,")),
        *({"delimiter": delimiter, "signs": signs} for delimiter in ",\t" for signs in (",.", ".,")),
        *({"encoding": encoding} for encoding in ("cp1252", "utf-8-sig", "utf-16", "utf-16-be")),
        *({"dates": dates} for dates in ("%d.%m.%Y", "%d/%m/%Y", "%m/%d/%Y", "%d-%m-%Y", "%Y/%m/%d", "%d %b %Y", "")),
        {"dates": "%B %d, %Y %I:%M %p"},
        {"delimiter": ";", "signs": ",", "above": "Ward 3, May\r\n\r\n"},
        {"delimiter": ";", "above": "sep=;\r\n"},
        {"above": "Patients,,,,\r\nExported by,Ada,,,\r\n", "below": " \r\n,,,,\r\n,,,,\r\n"},
    ],
    ids=str,
)
def test_a_file_in_another_form_gives_the_clean_result(sites, clean, form):
    write_text(sites / "south.csv", [HEADER, *SOUTH], **form)
    actual = load_own(sites, DataOptions("relapse"))
    assert_same(actual, clean)
    assert actual.warnings == clean.warnings


@pytest.mark.parametrize(
    ("rows", "warning"),
    [
        ([[name.upper() for name in HEADER], *SOUTH], ""),
        ([row[::-1] for row in [HEADER, *SOUTH]], ""),
        ([[*row, ""] for row in [HEADER, *SOUTH]], ""),
        ([HEADER, *([unicodedata.normalize("NFD", row[0]), *row[1:]] for row in SOUTH)], ""),
        ([[*HEADER, "remark"], *([*row, "seen"] for row in SOUTH)], "the column 'remark' of south"),
        ([HEADER, *SOUTH, TOTAL], "line 62, with totals"),
        ([HEADER, ["", "", *TOTAL[2:4], "yes"], *SOUTH], "line 2, with totals"),
        ([HEADER, *SOUTH, TOTAL, ["Average", "", 75, 4000, "no"]], "lines 62, 63, with totals"),
        ([HEADER, *SOUTH[:9], ["Subtotal", "", "", sum(row[3] for row in SOUTH[:9]), "no"], *SOUTH[9:]], "line 11, "),
    ],
)
@pytest.mark.parametrize("ending", ["csv", "xlsx"])
def test_a_table_with_another_layout_gives_the_clean_result(sites, clean, rows, warning, ending):
    if ending == "csv":
        write_text(sites / "south.csv", rows)
    else:
        write_workbook(sites / "south.xlsx", data=rows)
    actual = load_own(sites, DataOptions("relapse"))
    assert_same(actual, clean)
    assert len(actual.warnings) == len(clean.warnings) + bool(warning)
    assert warning in " ".join(actual.warnings)


def test_a_value_called_total_is_no_row_of_totals(tmp_path):
    rows = [["Total" if row % 4 == 3 else "Partial", 2**row, ""] for row in range(20)]
    assert len(read_tables(write_text(tmp_path / "knees.csv", [["kind", "x", "note"], *rows]))) == 20


def test_a_rare_count_that_adds_up_by_chance_is_no_total(tmp_path):
    rows = [[count, 20 + row, row % 2] for row, count in enumerate([1] * 5 + [0] * 20 + [5])]
    assert len(read_tables(write_text(tmp_path / "own.csv", [["falls", "age", "y"], *rows]))) == 26


@pytest.mark.parametrize("delimiter", ",;\t")
def test_free_text_does_not_change_the_delimiter(tmp_path, delimiter):
    texts = ["he said, 'no', and left; a|b", 'so, "yes", then'] * 10
    path = write_text(tmp_path / "own.csv", [["text", "y"], *([text, "a"] for text in texts)], delimiter)
    assert read_tables(path).columns["text"] == texts


def test_a_workbook_is_read_from_its_largest_sheet(sites, clean):
    write_workbook(sites / "south.xlsx", cover=[["Read me"]], data=[["Patients"], [], HEADER, *SOUTH])
    write_workbook(sites / "codebook.xlsx", codes=[["variable", "meaning"], ["town", "of birth"]])
    write_workbook(sites / "north.xlsx", data=[HEADER, *NORTH])
    actual = load_own(sites, DataOptions("relapse"))
    assert_same(actual, clean)
    assert "Only the sheet 'data' of south.xlsx is read, and not 'cover'" in actual.warnings[0]
    assert "codebook.xlsx" in actual.warnings[1]
    assert actual.rows.whole.locate(60) == "Line 4 of south.xlsx"


def test_a_sheet_of_libreoffice_is_read(sites, clean):
    def show(value):
        if isinstance(value, str):
            return f'<table:table-cell office:value-type="string"><text:p>{value}</text:p></table:table-cell>'
        kind, key = ("date", "date-value") if isinstance(value, date) else ("float", "value")
        return f'<table:table-cell office:value-type="{kind}" office:{key}="{value}"/>'

    rows = "".join(f"<table:table-row>{''.join(map(show, row))}</table:table-row>" for row in [HEADER, *SOUTH])
    with zipfile.ZipFile(sites / "south.ods", "w") as archive:
        archive.writestr("mimetype", "application/vnd.oasis.opendocument.spreadsheet")
        archive.writestr("META-INF/manifest.xml", "<manifest/>")
        archive.writestr("content.xml", f'<content><table:table table:name="data">{rows}</table:table></content>')
    assert_same(load_own(sites, DataOptions("relapse")), clean)


@pytest.mark.parametrize(
    ("encoding", "words"),
    [
        ("cp1252", ["°C", "mg/m³", "µg/l", "€"]),
        ("cp1252", ["fièvre", "décès"]),
        ("cp1250", ["Łódź", "Wrocław", "Gdańsk"]),
        ("cp1250", ["Plzeň", "Třebíč", "Přerov"]),
        ("cp1254", ["İzmir", "Eskişehir", "Muğla"]),
        ("cp1251", ["да", "нет"]),
        ("cp932", ["男性", "女性"]),
        ("gb18030", ["北京", "上海"]),
    ],
    ids=str,
)
def test_a_few_words_among_many_numbers_show_the_code_page(tmp_path, encoding, words):
    rows = [[words[row % len(words)], row * 1.5] for row in range(3000)]
    path = write_text(tmp_path / "own.csv", [["word", "x"], *rows], encoding=encoding)
    assert list(read_tables(path).columns["word"][: len(words)]) == words


def test_words_that_fit_two_code_pages_are_refused(tmp_path):
    path = write_text(tmp_path / "own.csv", [["town", "x"], ["Bodø", 1], ["Oslo", 2]], encoding="cp1252")
    with pytest.raises(DataError, match="may say 'Bodø' or 'Bodř'; save it as CSV with UTF-8"):
        read_tables(path)


def test_dates_without_a_century_are_not_taken_for_ids(tmp_path):
    rows = [[date(2021, 1, 1) + timedelta(row % 270), row % 7 + 0.5, row % 2] for row in range(300)]
    path = write_text(tmp_path / "own.csv", [["seen", "x", "y"], *rows], dates="%m/%d/%y")
    with pytest.raises(DataError, match=r"'seen'.*01/\d\d/21"):
        load_own(path, DataOptions("y"))


def test_a_workbook_has_numbers_beside_texts(tmp_path):
    path = write_workbook(tmp_path / "own.xlsx", data=[["x"], [1.125], [0.1 + 0.2], ["12 %"], [7]])
    assert read_tables(path).columns["x"].numbers.tolist() == [1.125, 0.3, 12, 7]


def test_invalid_workbooks(tmp_path):
    with pytest.raises(DataError, match=r"unpacks to 17,\d+,\d+ bytes, but the limit is 16,777,216"):
        read_tables(write_workbook(tmp_path / "own.xlsx", data=[["x" * 17_000_000]]))
    (tmp_path / "own.xlsx").write_text("x,y\n1,2\n")
    with pytest.raises(DataError, match="as a workbook"):
        read_tables(tmp_path / "own.xlsx")


@pytest.mark.parametrize(
    ("cells", "delimiter", "entries", "expected"),
    [
        (["950", "1.250", "4.380,50"], ";", {}, [950, 1250, 4380.5]),
        (["1.250", "1.250.000"], ";", {}, [1250, 1_250_000]),
        (["1.250", "0.125"], ";", {}, [1.25, 0.125]),
        (["1,250", "2.5"], ";", {}, [1250, 2.5]),
        (["1,250", "950"], ";", {}, [1.25, 950]),
        (["1,250", "1.250"], ",", {}, [1250, 1.25]),
        (["<1.000", "2.500,5", "\u22123,5"], ";", {}, [500, 2500.5, -3.5]),
        (["1.250"], ";", {"decimal": "."}, [1.25]),
        (["1.250"], ";", {"decimal": ","}, [1250]),
        (["1.250", "2,5"], ",", {"decimal": ","}, [1250, 2.5]),
        (["1.250"], ";", {"mean": 2.1, "scale": 0.8}, [1.25]),
        (["1.250"], ";", {"mean": 4600, "scale": 2500}, [1250]),
        (["02.01.1970 12:00"], ";", {"kind": "date", "format": "iso"}, [1.5]),
        (["02/01/1970"], ";", {"kind": "date", "format": "%d/%m/%Y"}, [1]),
        (["02/01/1970", "01/13/1970"], ";", {"kind": "date", "format": "%d/%m/%Y"}, [31, 12]),
        (["02.01.70"], ";", {"kind": "date", "format": "%d.%m.%y"}, [1]),
    ],
)
def test_the_file_or_the_schema_settles_what_a_cell_means(tmp_path, cells, delimiter, entries, expected):
    assert read_column(tmp_path, cells, delimiter, **entries) == expected


@pytest.mark.parametrize(
    ("cells", "entries", "message"),
    [
        (["950", "1.250"], {}, "Line 3 of own.csv has '1.250' in column 'x'.*\"decimal\""),
        (["2,5", "1.25,0"], {}, "'1.25,0' in column 'x', not a number"),
        (["02/01/1970"], {"kind": "date", "format": "iso"}, "'x' of own.csv.*day and month.*\"format\""),
        (["13/01/1970", "01/14/1970", "15/01/1970"], {"kind": "date", "format": "iso"}, "'01/14/1970'.*not a date"),
        (["2024-02-01", "2024-03-01", "13/01/2024"], {"kind": "date", "format": "iso"}, "'13/01/2024'.*not a date"),
        (["31.12.24"], {"kind": "date", "format": "iso"}, "not a date"),
        (["7"], {"codes": {"7": "1e9"}}, "only a category"),
        (["7"], {"aliases": ["y"]}, "'y' is listed twice"),
    ],
)
def test_invalid_or_unclear_cells_are_named(tmp_path, cells, entries, message):
    with pytest.raises(DataError, match=message):
        read_column(tmp_path, cells, **entries)


def test_a_run_asks_about_unclear_numbers(tmp_path):
    rows = [[row[3] // 1, row[4]] for row in SOUTH]
    path = write_text(tmp_path / "own.csv", [["income", "y"], *([int(x), y] for x, y in rows)], ";", signs=",.")
    with pytest.raises(DataError, match=r"column 'income', and the file does not show its decimal sign"):
        load_own(path, DataOptions("y"))
    assert load_own(path, DataOptions("y", is_draft=True)).encoding["columns"][0]["mean"] > 1000


@pytest.mark.parametrize("dates", ["%d.%m.%Y", "%m/%d/%Y %H:%M", "%Y/%m/%d %H:%M:%S", "%d%b%Y", "%d-%b-%Y"])
def test_an_encoding_names_the_format_that_all_dates_share(tmp_path, dates):
    """The digests of stored encodings depend on it."""
    path = write_text(tmp_path / "own.csv", [HEADER, *SOUTH], dates=dates)
    assert load_own(path, DataOptions("relapse")).encoding["columns"][1]["format"] == dates


def test_a_schema_renames_columns_maps_codes_and_ignores_others(sites, clean, tmp_path):
    rows = [[row[0].replace("Köln", "K"), *row[1:4], {"yes": "1.0", "no": "0"}[row[4]], "seen"] for row in SOUTH]
    write_text(sites / "south.csv", [["Ort", *HEADER[1:4], "Rückfall", "remark"], *rows])
    with pytest.raises(DataError, match=r"south.csv has no column 'town'.*called 'Ort'.*aliases"):
        load_own(sites, DataOptions("relapse"))

    schema = json.loads(json.dumps(clean.encoding))
    schema["label"] |= {"aliases": ["Rückfall"], "codes": {"1": "yes", "0": "no"}}
    schema["columns"][0] |= {"aliases": ["ort"], "codes": {"K": "Köln"}}
    (tmp_path / "schema.json").write_text(json.dumps(schema), encoding="utf-8-sig")
    actual = load_own(sites, DataOptions(schema=tmp_path / "schema.json"))
    assert actual.splits.train.digest() == clean.splits.train.digest()
    assert actual.warnings == ()
    assert load_own(sites, DataOptions(schema=tmp_path / "schema.json", is_draft=True)).encoding == schema


def test_a_dropped_column_may_be_missing_but_no_id_of_persons(sites):
    write_text(sites / "south.csv", [row[1:] for row in [HEADER, *SOUTH]])
    assert load_own(sites, DataOptions("relapse", drop=("Town",))).encoding["columns"][0]["kind"] == "unused"
    write_text(sites / "south.csv", [[*HEADER, "patient_id"], *([*row, "P1"] for row in SOUTH)])
    with pytest.raises(DataError, match=r"north\.csv has no column 'patient_id'"):
        load_own(sites, DataOptions("relapse"))


def test_other_names_and_codes_need_a_stewards_approval():
    """STUDY-9."""
    assert not has_usual_codes(Column("age", "number", aliases=("record number",)))
    assert not has_usual_codes(Column("sex", "category", codes=(("4711", "f"),)))


def test_statistics_of_files_in_different_forms_are_merged(sites):
    write_text(sites / "south.csv", [[name.title() for name in HEADER], *SOUTH], ";", dates="%d.%m.%Y", signs=",")
    for name, label in (("north", "relapse"), ("south", "Relapse")):
        data = load_own(sites / f"{name}.csv", DataOptions(label, is_exact=True))
        statistics = compute_statistics(data.training, read_encoding(data.encoding, name))
        (sites / f"{name}.json").write_text(json.dumps(statistics))
    schema, warnings = merge_statistics([sites / "north.json", sites / "south.json"])
    assert (schema.label.name, schema.inputs, warnings) == ("relapse", sorted(HEADER[:4]), [])
    assert len(load_own(sites, DataOptions(encoding=schema.to_json())).splits.train) == 72


@pytest.mark.parametrize(
    ("dates", "stray", "warning"),
    [("", [], "may be a spreadsheet's dates"), ("%d %b %Y", [["Köln", "soon", 70, 900, "no"]], "dates of one form")],
)
def test_dates_that_are_not_read_as_such_get_a_warning(tmp_path, dates, stray, warning):
    path = write_text(tmp_path / "own.csv", [HEADER, *SOUTH, *stray], dates=dates)
    (actual,) = load_own(path, DataOptions("relapse")).warnings
    assert "'admitted'" in actual
    assert warning in actual


def test_midnight_on_a_clock_of_twelve_hours_is_no_noon(tmp_path):
    plain = load_own(write_text(tmp_path / "plain.csv", [HEADER, *SOUTH]), DataOptions("relapse"))
    path = write_text(tmp_path / "own.csv", [HEADER, *SOUTH], dates="%m/%d/%Y %I:%M %p")
    assert_same(load_own(path, DataOptions("relapse")), plain)


def test_many_fractions_with_commas_are_numbers_in_any_file_but_few_are_lists(tmp_path):
    assert read_column(tmp_path, [f"{age},5" for age in range(30)], ",") == [age + 0.5 for age in range(30)]
    path = write_text(tmp_path / "own.csv", [["answers", "y"], *[["1,2", "a"], ["1,3", "b"], ["2", "b"]] * 20])
    assert load_own(path, DataOptions("y")).encoding["columns"][0]["values"] == ["1,2", "1,3", "2"]
