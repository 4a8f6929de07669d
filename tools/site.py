"""Build the documentation as a web site.

Pages link to files all over the repository, so the site keeps the repository's folders. The contents list in
docs/README.md is also the site's navigation. The build fails if a link leads nowhere.

Usage: python -m tools.site
"""

import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path, PurePosixPath
from typing import Any

import yaml

from tools.generated import ROOT

OUT = ROOT / "build" / "site"
CONTENTS = "docs/README.md"
STYLE_FILE = "site.css"
STYLE = """
@media (min-width: 60em) {
  .md-typeset td:first-child code { white-space: nowrap; }  /* names of options and metrics stay in one line */
}
"""
REFERENCE = {
    "paths": [str(ROOT)],
    "options": {
        "docstring_section_style": "list",
        "heading_level": 3,
        "members_order": "source",
        "show_bases": False,
        "show_root_full_path": False,
        "show_root_heading": True,
        "show_source": False,
    },
}
"""How mkdocstrings turns the lines ``::: NAME`` of docs/reference/api.md into the docstrings of these names."""
LINK = re.compile(r"(\]\()([^)\s#]+)")
_LISTED = re.compile(r"^(?:## (?P<part>.+)|- \[(?P<title>[^]]+)\]\((?P<target>[^)]+\.md)\))", re.MULTILINE)
_FENCED = re.compile(r"^```.*?^```$", re.DOTALL | re.MULTILINE)


class BrokenLinkError(Exception):
    """A page links to a file that does not exist, or to a folder without a README.md."""


def resolve_link(page: str, target: str) -> str:
    """Return the path of the file that ``target`` on ``page`` means, relative to the repository.

    A link to a folder means the folder's README.md.

    Raises:
        BrokenLinkError: If there is no such file in the repository.
    """
    parts: list[str] = []
    for part in (PurePosixPath(page).parent / target).parts:
        if part != "..":
            parts.append(part)
        elif parts:
            parts.pop()
        else:
            raise BrokenLinkError(f"{page} links to {target}, which is outside the repository.")

    path = "/".join(parts)
    if (ROOT / path).is_dir():
        path = f"{path}/README.md"
    if not (ROOT / path).is_file():
        raise BrokenLinkError(f"{page} links to {target}, but there is no {path}.")
    return path


def find_links(text: str) -> list[str]:
    """Return the targets of all links to other files, without code blocks and web addresses."""
    return [match[2] for match in LINK.finditer(_FENCED.sub("", text)) if ":" not in match[2]]


def copy_pages(source: Path) -> None:
    """Copy README.md, and every file that it links to directly or through other pages.

    Raises:
        BrokenLinkError: If a link leads nowhere.
    """
    waiting = ["README.md", CONTENTS]
    copied = set[str]()
    while waiting:
        path = waiting.pop()
        if path in copied:
            continue
        copied.add(path)

        (source / path).parent.mkdir(parents=True, exist_ok=True)
        if not path.endswith(".md"):
            shutil.copyfile(ROOT / path, source / path)
            continue

        text = (ROOT / path).read_text()
        for target in find_links(text):
            resolved = resolve_link(path, target)
            waiting.append(resolved)
            if resolved.endswith("/README.md") and not target.endswith("README.md"):
                text = re.sub(rf"(\]\({re.escape(target)})(?=[)#])", rf"]({target.rstrip('/')}/README.md", text)
        (source / path).write_text(text)


def read_navigation() -> list[dict[str, Any]]:
    """Return the parts of the contents list with their pages, in the form that the site generator expects."""
    parts: list[dict[str, Any]] = [{"Home": "README.md"}]
    for match in _LISTED.finditer((ROOT / CONTENTS).read_text()):
        if match["part"]:
            parts.append({match["part"]: []})
        else:
            (pages,) = parts[-1].values()
            pages.append({match["title"]: resolve_link(CONTENTS, match["target"])})
    return parts


def configure() -> dict[str, Any]:
    """Return the configuration of the site generator, which builds the folder ``pages`` into the folder ``site``."""
    to_dark = {"icon": "lucide/moon", "name": "Switch to dark mode"}
    to_light = {"icon": "lucide/sun", "name": "Switch to light mode"}

    return {
        "site_name": "FLoBC",
        "site_description": "Federated learning that anyone can verify",
        "docs_dir": "pages",
        "site_dir": "site",
        "use_directory_urls": False,  # so that the pages also work when opened as files
        "nav": read_navigation(),
        "extra_css": [STYLE_FILE],
        "plugins": ["search", {"mkdocstrings": {"handlers": {"python": REFERENCE}}}],
        "theme": {
            "name": "material",
            "font": False,  # readers' browsers ask no third party for fonts
            "features": ["navigation.tabs", "navigation.top", "content.code.copy", "search.highlight"],
            "palette": [
                {"media": "(prefers-color-scheme: light)", "scheme": "default", "toggle": to_dark},
                {"media": "(prefers-color-scheme: dark)", "scheme": "slate", "toggle": to_light},
            ],
        },
    }


def build() -> int:
    """Build the site in :data:`OUT` and return the generator's exit code.

    Raises:
        BrokenLinkError: If a link leads nowhere.
    """
    with tempfile.TemporaryDirectory() as folder:
        copy_pages(Path(folder) / "pages")
        (Path(folder) / "pages" / STYLE_FILE).write_text(STYLE)
        (Path(folder) / "mkdocs.yml").write_text(yaml.safe_dump(configure(), sort_keys=False))

        command = [sys.executable, "-m", "zensical", "build", "--strict"]
        code = subprocess.run(command, cwd=folder, check=False).returncode
        if code == 0:
            shutil.rmtree(OUT, ignore_errors=True)
            shutil.copytree(Path(folder) / "site", OUT)
        return code


def main() -> int:
    """Build the site; return 1 if a link is broken."""
    try:
        code = build()
    except BrokenLinkError as error:
        print(error, file=sys.stderr)
        return 1

    if code:
        print("The site was not built; the reason is above.", file=sys.stderr)
        return 1
    print(f"Open {OUT / 'index.html'}", file=sys.stderr)
    return 0


if __name__ == "__main__":
    sys.exit(main())
