"""A report as one web page: complete, and safe from scripts in the chain's names."""

from flobc.report.html import build_html
from flobc.report.plots import BACKGROUND, INK

SVG = f'<?xml version="1.0"?>\n<svg><path style="fill: {BACKGROUND}; stroke: {INK}"/></svg>'


def test_pictures_are_inside_and_take_the_page_s_colours() -> None:
    page = build_html("A <b>", "# A\n\n![Trust](trust.png)\n\n[as SVG](trust.svg)\n", {"trust": SVG})
    assert '<figure role="img" aria-label="Trust"><svg><path style="fill: var(--back); stroke: currentColor"/>' in page
    assert "trust.svg" not in page
    assert "<title>A &lt;b&gt;</title>" in page


def test_html_in_names_is_shown_as_text() -> None:
    page = build_html("t", "| a |\n| --- |\n| <script>alert(1)</script> |\n", {})
    assert "<td>&lt;script&gt;" in page
    assert "<script" not in page
