"""The pages that guide a reader through the code name files that exist."""

import re
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
PAGES = ["ARCHITECTURE.md", "CONTRIBUTING.md", "services/README.md", "docs/concepts/how-it-works.md", "spec/JOINT.md"]


@pytest.mark.parametrize("page", PAGES)
def test_every_named_file_and_folder_exists(page: str) -> None:
    """A page may leave out the beginning of a path that it has just named."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    listed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    files = [f"/{name}" for name in listed if (ROOT / name).exists()]
    named = re.findall(r"`([\w./-]+(?:/|\.py|\.md|\.tpl|\.yaml|\.json))`", (ROOT / page).read_text())
    assert named
    assert [name for name in named if not any(f"/{name}" in file for file in files)] == []
