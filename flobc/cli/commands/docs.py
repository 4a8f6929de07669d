"""``flobc docs``: show a page of the documentation that is installed with FLoBC.

Messages name pages by this command, because it works without a network and without a copy of the repository.
"""

import os
import re
from pathlib import Path

import click

from flobc.cli.click_extensions import argument, command
from flobc.cli.output import Console
from flobc.config.directories import PACKAGE_DATA
from flobc.config.value_types import text
from flobc.errors import UsageError
from flobc.text.did_you_mean import suggest

CONTENTS = "docs"
# Both patterns match code first, so that nothing in it is taken for a heading or a link.
_HEADING = re.compile(r"^```(?s:.*?)^```$|^(?P<level>#+) (?P<title>.+)", re.MULTILINE)
_LINK = re.compile(r"(`+)(?s:.*?)\1|!?\[(?P<label>[^][]*)\]\((?P<file>[^)\s#:]*)#?(?P<section>[\w-]*)\)")


@command(example="docs first-steps")
@argument("page", text("the name of a page", metavar="PAGE"), required=False)
@argument("section", text("the name of a section", metavar="SECTION"), required=False)
def docs(page: str | None, section: str | None, console: Console) -> None:
    """Show a PAGE of the documentation, or one SECTION of it. Without PAGE, list the pages."""
    shown = read_page(page or CONTENTS, section)
    if console.json:
        console.answer({"text": shown})
    else:
        click.echo_via_pager(shown)


def read_page(name: str, section: str | None = None) -> str:
    """Return a page or a section as Markdown, with commands in place of links.

    Raises:
        UsageError: If there is no such page or section.
    """
    pages = {get_page_name(path): path for path in list_pages()}
    if not pages:
        raise UsageError(f"The documentation is missing from {PACKAGE_DATA}; install FLoBC again.")
    if name not in pages:
        raise UsageError(f"There is no page {name!r}{suggest(name, pages)} `flobc docs` lists the pages.")

    content = pages[name].read_text(encoding="utf-8")
    if section is not None:
        sections = _split_sections(content)
        if section not in sections:
            raise UsageError(f"The page {name} has no section {section!r}; choose one of {', '.join(sections)}.")
        content = sections[section]
    return _LINK.sub(lambda link: _describe_link(pages[name], link), content).rstrip()


def list_pages() -> list[Path]:
    """Return the files of all pages."""
    return [path for folder in ("docs", "spec") for path in (PACKAGE_DATA / folder).rglob("*.md")]


def get_page_name(path: Path) -> str:
    """Return the name by which the command finds a page. It stays the same if the page moves to another folder."""
    return {"README": path.parent.name, "report": f"{path.parent.name}-report"}.get(path.stem, path.stem)


def _split_sections(content: str) -> dict[str, str]:
    """Return the text of each section of a Markdown page, with its subsections, by the anchor that links use for it."""
    headings = [match for match in _HEADING.finditer(content) if match["title"]]
    sections: dict[str, str] = {}
    for index, heading in enumerate(headings):
        # A section ends at the next heading that is not deeper than its own, or else at the end of the page.
        ends = (later.start() for later in headings[index + 1 :] if len(later["level"]) <= len(heading["level"]))
        anchor = re.sub(r"[^\w -]", "", heading["title"].lower()).replace(" ", "-")
        sections.setdefault(anchor, content[heading.start() : next(ends, None)])
    return sections


def _describe_link(page: Path, link: re.Match[str]) -> str:
    """Return a link of a page as its label, followed by the command or the file that shows its target."""
    if link["label"] is None:  # the pattern matched code, which stays as it is
        return link[0]

    target = Path(os.path.normpath(page.parent / (link["file"] or page.name)))  # resolve() would follow symbolic links
    name = target.relative_to(PACKAGE_DATA)
    if target.parent == PACKAGE_DATA or not target.exists():
        return f"{link['label']} (in FLoBC's repository: {name})"
    if target.suffix != ".md" or name.is_relative_to("examples"):
        return f"{link['label']} ({target})"
    words = f"flobc docs {get_page_name(target)} {link['section']}".rstrip()
    return f"{link['label']} (`{words}`)"
