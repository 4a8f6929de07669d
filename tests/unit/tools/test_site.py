"""The documentation as a web site: its navigation, and links that lead somewhere."""

import subprocess

import pytest

from tools.generated import ROOT
from tools.site import CONTENTS, BrokenLinkError, find_links, read_navigation, resolve_link


def test_a_link_to_a_folder_means_its_readme() -> None:
    assert resolve_link("docs/reference/cli.md", "../../spec") == "spec/README.md"
    assert resolve_link("README.md", "docs/reference/cli.md") == "docs/reference/cli.md"


@pytest.mark.parametrize(
    ("target", "reason"),
    [
        ("gone.md", "there is no docs/reference/gone.md"),
        ("../../../x", "outside"),
        ("../operate/runbooks/gone", "docs/operate/runbooks/gone"),
    ],
)
def test_invalid_links(target: str, reason: str) -> None:
    with pytest.raises(BrokenLinkError, match=reason):
        resolve_link("docs/reference/cli.md", target)


def test_links_in_code_and_web_addresses_are_no_files() -> None:
    text = "[a](b.md#c) [w](https://example.org/x)\n\n```\n[code](no.md)\n```\n"
    assert find_links(text) == ["b.md"]


def test_every_manual_is_in_the_contents() -> None:
    listed = {path for part in read_navigation() for pages in part.values() for page in pages for path in _paths(page)}
    tracked = subprocess.run(["git", "ls-files", "docs/*.md"], cwd=ROOT, check=True, capture_output=True, text=True)
    manuals = {path for path in tracked.stdout.split() if path.count("/") <= 2}
    assert manuals - {CONTENTS} <= listed


def _paths(page: object) -> list[str]:
    return list(page.values()) if isinstance(page, dict) else []
