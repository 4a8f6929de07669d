"""Check that no file names the host of a package registry, or an absolute path that exists only on one machine.

Registries are forbidden because users may have their own mirrors.

Usage: python tools/check_text.py
"""

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
# joined from parts, because this file would otherwise contain the forbidden words
REGISTRY_HOSTS = [
    ".".join(parts)
    for parts in (
        ("pypi", "org"),
        ("pypi", "python", "org"),
        ("files", "pythonhosted", "org"),
        ("registry", "npmjs", "org"),
        ("npmjs", "com"),
        ("registry", "yarnpkg", "com"),
        ("crates", "io"),
        ("proxy", "golang", "org"),
        ("sum", "golang", "org"),
        ("maven", "org"),
        ("repo", "maven", "apache", "org"),
        ("deb", "debian", "org"),
    )
]
MACHINE_FOLDERS = ["root", "home", "work", "Users"]
FORBIDDEN = re.compile(
    "|".join(
        [rf"(?<![\w-]){re.escape(host)}(?!\w)" for host in REGISTRY_HOSTS]
        + [rf"(?<![\w.)}}/-])/(?:{'|'.join(MACHINE_FOLDERS)})/"]
    )
)


def list_files() -> list[Path]:
    """Return every file that git tracks, or would track."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "-z"]
    listed = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout
    paths = [ROOT / name for name in sorted(set(listed.split("\0"))) if name]
    return [path for path in paths if path.is_file()]


def find_words(text: str) -> Iterator[tuple[int, str]]:
    """Yield line and description of each forbidden word."""
    for number, line in enumerate(text.splitlines(), start=1):
        for match in FORBIDDEN.finditer(line):
            yield number, f"'{match.group()}' names a registry host or a folder of one machine; remove it"


def check_file(path: Path) -> list[str]:
    """Return a file's findings, each as `path:line: what`; binary files have none."""
    try:
        text = path.read_text(encoding="utf-8")
    except UnicodeDecodeError:
        return []
    name = path.relative_to(ROOT)
    return [f"{name}:{line}: {what}" for line, what in find_words(text)]


def main() -> int:
    """Print the findings and return 1 if there are any."""
    files = list_files()
    findings = [finding for path in files for finding in check_file(path)]
    print("\n".join(findings) or f"{len(files)} files name no registry host and no folder of one machine")
    return 1 if findings else 0


if __name__ == "__main__":
    raise SystemExit(main())
