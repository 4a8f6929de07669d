"""The results page says what the statistics give, marks its gaps, and withstands a hostile site."""

import base64
import csv
import json
import re
from contextlib import suppress
from dataclasses import replace
from xml.etree import ElementTree

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from flobc import Outcomes, extras
from flobc.errors import DataError
from flobc.studies.page.results_page import FILES, PAGE, check_results, render_results, summarise_results
from flobc.studies.results.cohort import describe_numbers
from flobc.studies.results.disclosure import release, suppress_cells
from flobc.studies.results.figures import LARGEST, Cell, Characteristic, Flow, SiteFigures, parse_figures
from flobc.studies.results.performance import measure_outcomes
from flobc.studies.results.pooling import Interval
from flobc.studies.results.results import Results, SiteResult
from flobc.studies.results.summary import PerformanceSummary, show_interval
from flobc.studies.results.tables import build_tables
from tests.support.simulated_patients import KINDS, draw_figures, draw_outcomes


def gather(*sites, kind="training"):
    named = (each if isinstance(each, SiteResult) else SiteResult(f"s{n}", each) for n, each in enumerate(sites))
    return Results("risk", "To predict", kind, tuple(named))


def read_table(results, name):
    return list(
        csv.DictReader(build_tables(PerformanceSummary(results))[name].encode_csv().decode("utf-8-sig").splitlines())
    )


@pytest.mark.parametrize("kind", KINDS)
def test_the_first_sentence_says_whether_anything_was_learnt(kind):
    """RESULTS-12. With the strength 0, outcomes are coin tosses."""
    good, tossed, inverse = (
        summarise_results(gather(*(draw_figures(kind, 300, strength, seed) for seed in (1, 2))))[0][1]
        for strength in (2, 0, -1)
    )
    assert good.endswith(
        "600 test patients at 2 sites that trained the model, which is better than the constant answer. "
        "Over 2 sites, it is better than what each site has trained alone."
    )
    assert "nothing was learnt" in tossed
    assert "which is worse than the constant answer" in inverse


def test_a_good_pooled_result_does_not_hide_a_site_where_the_model_fails():
    lines = dict(summarise_results(gather(draw_figures("binary", 600, 2), draw_figures("binary", 100, -2))))
    assert "is better than" in lines["result"]
    assert "At s1, the model does worse than the constant answer." in lines["caution"]


def test_a_good_order_does_not_hide_bad_risks():
    """RESULTS-12."""
    model, _, persons = draw_outcomes("binary", 300, 1, np.random.default_rng(0))
    shifted = measure_outcomes(Outcomes("classes", model.predicted + np.array([0, 3]), model.observed), persons, 5)
    lines = dict(summarise_results(gather(draw_figures("binary", 300).model_copy(update={"performance": shifted}))))
    assert "but its predicted risks are worse than the constant answer" in lines["result"]
    assert "miscalibrated" in lines["caution"]


def test_only_sites_that_count_are_pooled():
    """RESULTS-10, RESULTS-11."""
    small, large, other = (draw_figures("binary", size) for size in (100, 300, 200))
    results = gather(
        small,
        large,
        SiteResult("gone", None, "withdrew"),
        draw_figures("number", 100),
        SiteResult("far", other, is_external=True),
        SiteResult("again", other, is_external=True, may_have_trained=True),
    )
    rows = {row["Site"]: row for row in read_table(results, "performance")}
    assert list(rows) == ["s0", "s1", "gone", "s3", "Pooled, 2 sites", "far", "again"]
    mean = np.average([each.performance.metrics["auc"].model.value for each in (small, large)], weights=[1, 3])
    assert (rows["Pooled, 2 sites"]["Patients"], rows["Pooled, 2 sites"]["AUC"]) == ("400", f"{mean:.2f}")
    assert (rows["gone"]["Gap"], rows["gone"]["AUC"]) == ("withdrew", "")
    assert read_table(results, "flow")[-1]["Site"] == "Total, 5 of 6 sites"
    lines = dict(summarise_results(results))
    assert "200 test patients at 1 site that did not train" in lines["external"]
    assert re.search(r"gone \(withdrew\), s3 \(measured another kind.* again may have trained", lines["caution"])


def test_only_an_end_of_zero_reads_as_zero():
    assert show_interval(Interval(0.005, (0.0002, 0.01))) == "0.005 (0.0002 to 0.010)"
    assert show_interval(Interval(-0.005, (-0.01, -0.0002))) == "-0.005 (-0.010 to -0.0002)"
    assert show_interval(Interval(0.005, (0, 0.01))) == "0.005 (0.000 to 0.010)"


def test_a_prediction_interval_has_numeric_columns():
    rows = read_table(gather(*(draw_figures("number", 100, 1, seed) for seed in range(3))), "heterogeneity")
    row = next(row for row in rows if row["Metric"] == "Mean error")
    assert float(row["Prediction interval lower"]) < 0 < float(row["Prediction interval upper"])


def describe(ages, *counts):
    cells = suppress_cells([Cell(name=name, count=count) for name, count in zip("abc", counts, strict=True)], 5)
    columns = (describe_numbers("age", ages, 5), Characteristic(name="stage", kind="category", cells=cells))
    flow = Flow(patients=len(ages), train=len(ages), validation=0, test=0)
    return SiteFigures(rows="all", min_patients=5, flow=flow, columns=columns)


def test_a_total_with_a_hidden_cell_is_a_range():
    """RESULTS-11."""
    ages = np.linspace(20, 79.8, 300)
    tiny = release(describe(ages[:3], 1, 1, 1), 5, b"")
    results = gather(describe(ages[:100], 60, 2, 38), describe(ages[100:], 90, 10, 100), tiny, kind="description")
    assert [(row["s0"], row["s2"], row["Total, 2 of 3 sites"]) for row in read_table(results, "table1")] == [
        ("100", "n/a", "300"),
        ("29.9 (5.8)", "n/a", f"{ages.mean():.1f} (17.4)"),  # 17.35, from rounded parts
        ("60 (60.0)", "n/a", "150 (50.0)"),
        ("fewer than 5", "n/a", "11 to 14"),
        ("36 to 39", "n/a", "136 to 139"),
    ]
    assert b"300 eligible patients with an outcome at 2 of 3 sites" in render_results(results)[PAGE]
    assert b"performance is unknown" in render_results(gather(tiny, None))[PAGE]


def save(folder, files):
    (folder / "tables").mkdir(exist_ok=True)
    for name, content in files.items():
        (folder / name).write_bytes(content)


@pytest.mark.parametrize("name", [PAGE, "tables/table1.csv", "tables/more.csv"])
def test_invalid_file_of_results(tmp_path, name):
    """RESULTS-13."""
    results = gather(describe(np.arange(123.0), 41, 41, 41), kind="description")
    with pytest.raises(DataError, match="missing"):
        check_results(results, tmp_path)
    files = render_results(results)
    save(tmp_path, files | {name: files.get(name, b"").replace(b"123", b"124", 1)})
    with pytest.raises(DataError, match=name):
        check_results(results, tmp_path)


def test_invalid_plot_of_another_model(tmp_path):
    """RESULTS-13."""
    results = gather(draw_figures("binary", 100))
    files = render_results(results)
    save(tmp_path, files)
    assert not check_results(results, tmp_path)
    better = render_results(gather(draw_figures("binary", 100, 3)))[PAGE]
    for own, other in zip(*(re.findall(rb"<img [^>]*>", page) for page in (files[PAGE], better)), strict=True):
        save(tmp_path, files | {PAGE: files[PAGE].replace(own, other)})
        with pytest.raises(DataError, match="differs"):
            check_results(results, tmp_path)


def test_a_page_that_cannot_be_checked_is_reported(tmp_path, monkeypatch):
    """RESULTS-13."""
    monkeypatch.setitem(extras.EXTRAS, "results", ("not_installed",))
    assert "were not compared" in " ".join(check_results(gather(draw_figures("binary", 100)), tmp_path))


def read_plots(page):
    return [ElementTree.fromstring(base64.b64decode(plot)) for plot in re.findall(rb'base64,([^"]*)', page)]


def read_axis(plot, anchor, coordinate):
    """Return the function from a position to its value, as a reader gets it from the numbers at the ticks."""
    labels = [each for each in plot.iterfind("{*}text") if re.fullmatch(r"0|1|0\.\d+", each.text)]
    ticks = [(float(each.get(coordinate)), float(each.text)) for each in labels if each.get("text-anchor") == anchor]
    return np.poly1d(np.polyfit(*zip(*ticks, strict=True), 1))


def test_the_plots_show_the_numbers_of_the_tables():
    results = gather(release(draw_figures("binary", 300), 5, b""))
    forest, calibration = read_plots(render_results(results)[PAGE])
    (row,) = read_table(results, "performance")
    (interval,) = forest.iterfind("{*}line[@stroke-width]")
    ends = read_axis(forest, "middle", "x")([float(interval.get(end)) for end in ("x1", "x2")])
    assert [f"{end:.2f}" for end in ends] == [row["AUC lower"], row["AUC upper"]]
    across, up = read_axis(calibration, "middle", "x"), read_axis(calibration, "end", "y")
    baseline = 2.8  # a label stands this far below its tick
    circles = calibration.iterfind("{*}circle")
    drawn = [(across(float(each.get("cx"))), up(float(each.get("cy")) + baseline)) for each in circles]
    rows = [(float(each["Predicted"]), float(each["Observed"])) for each in read_table(results, "calibration")]
    assert np.array(drawn) == pytest.approx(np.array(rows), abs=0.002)


@pytest.mark.parametrize(("size", "unit"), [(3e-5, "10⁻⁶"), (3e5, "10³"), (3e7, "10⁶")])
def test_long_numbers_stay_clear_of_each_other_and_of_the_intervals(size, unit):
    data = json.loads(draw_figures("binary", 100).model_dump_json())
    loss = {"model": {"value": size, "error": size / 100, "degrees": 50}}
    data["performance"] |= {"kind": "other", "own_name": "loss", "metrics": {"own": loss}, "groups": []}
    (forest,) = read_plots(render_results(gather(parse_figures(json.dumps(data))))[PAGE])
    *_, estimate = forest.iterfind("{*}text[@text-anchor='end']")
    *labels, title = forest.iterfind("{*}text[@text-anchor='middle']")
    digit = 5  # its width in points
    (interval,) = forest.iterfind("{*}line[@stroke-width]")
    assert float(interval.get("x2")) < float(estimate.get("x")) - digit * len(estimate.text)
    assert title.text == f"Loss (\N{MULTIPLICATION SIGN} {unit})"
    assert all(float(each.text) == pytest.approx(300 if size == 3e5 else 30, rel=0.03) for each in labels)
    assert min(np.diff([float(each.get("x")) for each in labels])) > digit * max(len(each.text) for each in labels)


def test_a_prediction_interval_that_overflows_is_absent():
    """RESULTS-2."""
    honest = draw_figures("number", 100)
    data = json.loads(honest.model_dump_json())
    data["performance"]["metrics"]["mae"]["model"] |= {"value": LARGEST, "error": LARGEST}
    hostile = parse_figures(json.dumps(data))

    rows = read_table(gather(hostile, honest, hostile), "heterogeneity")

    (row,) = (row for row in rows if row["Metric"] == "Mean absolute error")
    assert row["Prediction interval lower"] == row["Prediction interval upper"] == "n/a"
    assert row["Scale of τ"] == "log"


def test_names_stay_text():
    """RESULTS-2."""
    name = '=1;@x<script>"$^{$&医'
    data = json.loads(draw_figures("binary", 100).model_dump_json())
    data["columns"][0]["name"] = name
    data["outcome"]["cells"][0]["name"] = name
    data["performance"] |= {
        "kind": "other",
        "own_name": name,
        "metrics": {"own": data["performance"]["metrics"]["auc"]},
    }
    site = SiteResult(name, parse_figures(json.dumps(data)), remarks=(name,), signer=name)
    files = render_results(replace(gather(site, site), title=name, purpose=name, notes=(name,), methods=(name,)))
    assert set(files) == set(FILES)
    page = files.pop(PAGE)
    assert b"<script" not in page
    for plot in read_plots(page):
        assert name in plot.itertext()
    assert not re.search(rb'(?m)(^|[,;])"?[=@]', b"".join(files.values()))


def list_places(data):
    for key, value in data.items() if isinstance(data, dict) else enumerate(data):
        yield from list_places(value) if isinstance(value, dict | list) else ()
        yield data, key


@pytest.mark.filterwarnings("error")
@settings(max_examples=settings().max_examples // 10, deadline=None)
@given(st.sampled_from(KINDS), st.randoms(use_true_random=True))
def test_no_accepted_statistics_break_the_page(kind, random):
    """RESULTS-2."""
    extremes = [0, 1, -50, 10**10, LARGEST, -LARGEST, 5e-324, 1e-39, 1 - 1e-16, None, True, "", "date", "missing"]
    honest = draw_figures(kind, 100)
    figures = honest
    for _ in range(random.choice([30, 300])):
        data = json.loads(figures.model_dump_json())
        parent, key = random.choice(list(list_places(data)))
        parent[key] = random.choice(extremes)
        with suppress(DataError):
            figures = parse_figures(json.dumps(data))
    files = render_results(gather(figures, honest, release(figures, min(5, figures.min_patients), b"")))
    assert not re.search(rb"\bnan\b", b"".join(files[name] for name in files if name != PAGE))
    assert not re.search(rb"\b(nan|inf)\b", b"".join(map(ElementTree.tostring, read_plots(files[PAGE]))))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ('"value":0.', '"value":7.'),
        ('"test":100', '"test":"100"'),
        ('"patients":200', '"patients":201'),
        ("{", '{"x":1,'),
    ],
)
def test_invalid_figures(old, new):
    """RESULTS-2."""
    with pytest.raises(DataError, match="malformed"):
        parse_figures(draw_figures("binary", 100).model_dump_json().replace(old, new, 1))


def test_a_site_that_alone_decides_the_pooled_result_is_named():
    """RESULTS-21. The liar only has to state many patients."""
    honest = [draw_figures("binary", 300, 0.5, seed) for seed in (1, 2, 3)]
    strong = draw_figures("binary", 300, 3)
    liar = strong.model_copy(update={"performance": strong.performance.model_copy(update={"patients": 10**6})})

    assert not any("depends on" in sentence for sentence in PerformanceSummary(gather(*honest)).list_cautions())
    (caution,) = (text for text in PerformanceSummary(gather(*honest, liar)).list_cautions() if "depends on" in text)
    assert "the report of s3, which states 1,000,000 of the 1,000,900 patients" in caution
