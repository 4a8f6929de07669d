"""Turn a report in Markdown and its pictures into one web page that needs no other file.

The page follows the browser's light or dark colours. So do the pictures: they are part of the page as SVG, and their
text and background use the page's colours.
"""

import re
from collections.abc import Mapping
from html import escape

from markdown_it import MarkdownIt

from flobc.report.plots import BACKGROUND, INK

_STYLE = """
:root { color-scheme: light dark;
  --back: #ffffff; --panel: #f3f5f8; --text: #18202b; --line: #d5dbe3; --link: #1d4f91; }
@media (prefers-color-scheme: dark) {
  :root { --back: #11161d; --panel: #1b222c; --text: #e6eaf0; --line: #35404e; --link: #8ab8f5; }
}
body { margin: 0 auto; max-width: 60rem; padding: 1rem; background: var(--back); color: var(--text);
  font: 16px/1.5 system-ui, sans-serif; overflow-wrap: anywhere; }
a { color: var(--link); }
h1 { font-size: 1.5rem; } h2 { font-size: 1.125rem; margin-top: 2rem; }
table { border-collapse: collapse; display: block; max-width: 100%; overflow-x: auto;
  font-variant-numeric: tabular-nums; }
th, td { border-bottom: 1px solid var(--line); padding: 4px 10px; text-align: left; white-space: nowrap; }
th { background: var(--panel); }
figure { margin: 0; } figure svg { height: auto; max-width: 44rem; width: 100%; }
"""
_PICTURE = re.compile(r'<p><img src="([^"]+)\.png" alt="([^"]*)" ?/?></p>')
_LINK_TO_SVG = re.compile(r"^\[as SVG\]\(.*\)$\n?", re.MULTILINE)


def build_html(title: str, markdown: str, pictures: Mapping[str, str]) -> str:
    """Return a report as one web page.

    Args:
        title: The title of the browser's tab.
        markdown: The report. HTML in it is shown as text, because names in a chain can come from attackers.
        pictures: The SVG of each picture, by its file name without suffix.
    """
    body = MarkdownIt("commonmark", {"html": False}).enable("table").render(_LINK_TO_SVG.sub("", markdown))

    def insert(match: re.Match[str]) -> str:
        return f'<figure role="img" aria-label="{match[2]}">{_adapt(pictures[match[1]])}</figure>'

    return (
        '<!doctype html>\n<html lang="en">\n<head>\n<meta charset="utf-8">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f"<title>{escape(title)}</title>\n<style>{_STYLE}</style>\n</head>\n<body>\n"
        f"{_PICTURE.sub(insert, body)}</body>\n</html>\n"
    )


def _adapt(svg: str) -> str:
    """Return the SVG element with the colours of the page around it."""
    return svg[svg.index("<svg") :].replace(INK, "currentColor").replace(BACKGROUND, "var(--back)")
