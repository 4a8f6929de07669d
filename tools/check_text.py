"""Check rules that no linter covers: forbidden words, unclear phrases, docstring sections and function lengths.

The forbidden words are hosts of package registries, and absolute paths that exist only on one machine. Registries are
forbidden because users may have their own mirrors. In flobc/, services/ and tools/, functions have at most 60 lines.

Usage: python tools/check_text.py
"""

import ast
import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
MAX_FUNCTION_LINES = 60
SIZED_FOLDERS = ("flobc", "services", "tools")
GENERATED = Path("flobc/adapters/grpc/generated")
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
# Phrases that read as translated, each with the plain form. They begin with literal text, which is fast to search.
UNCLEAR_PHRASES = {
    r"mod(?:el|ule)s? of (?:keras|transformers|peft|timm|torch|lightning)\b(?!')": "a Keras model",
    r"at (?:most|least) so (?:many|much|often)\b": "at most this many",
    r"charts? of a site\b": "the site chart",
    r"tasks? (?:written )?in numpy\b": "a NumPy task",
    r"study without\scode\b": "a no-code study",
    r"tasks? without code\b": "a no-code task",
    r"grafana(?:'s)? boards?\b": "dashboard",
    r" mend(?:s|ed|ing)?[ .,]": "fix",
    r'"""see ``[\w.]+``\."""': "Return the newest block.",
}
UNCHECKED_PROSE = ("tests/", "docs/research/reports/")
"""Tests quote old texts, and reports are the output of earlier runs."""


def list_files() -> list[Path]:
    """Return every file that git tracks, or would track."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard", "-z"]
    listed = subprocess.run(command, cwd=ROOT, check=True, capture_output=True, text=True).stdout
    return [path for name in sorted(set(listed.split("\0"))) if name and (path := ROOT / name).is_file()]


def find_words(text: str) -> Iterator[tuple[int, str]]:
    """Yield line and description of each forbidden word."""
    for number, line in enumerate(text.splitlines(), start=1):
        for match in FORBIDDEN.finditer(line):
            yield number, f"'{match.group()}' names a registry host or a folder of one machine; remove it"


def find_phrases(text: str) -> Iterator[tuple[int, str]]:
    """Yield line and description of each unclear phrase."""
    text = text.lower()
    for pattern, plain in UNCLEAR_PHRASES.items():
        for match in re.finditer(pattern, text):
            yield (
                text.count("\n", 0, match.start()) + 1,
                f"'{match.group().strip()}' is unclear; write it like '{plain}'",
            )


def find_sizes(text: str) -> Iterator[tuple[int, str]]:
    """Yield line and description of each function that is too long."""
    for node in ast.walk(ast.parse(text)):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            length = (node.end_lineno or node.lineno) - node.lineno + 1
            if length > MAX_FUNCTION_LINES:
                yield (
                    node.lineno,
                    f"{node.name} has {length} lines, {MAX_FUNCTION_LINES} at most; extract functions",
                )


def find_sections(text: str) -> Iterator[tuple[int, str]]:
    """Yield line and description of each docstring section that the project writes in bold instead."""
    for number, line in enumerate(text.splitlines(), start=1):
        if match := re.fullmatch(r" *(Raises|Shapes|Units|Source):", line):
            yield number, f"write **{match[1]}** and a sentence, not a section"


def check_file(path: Path) -> list[str]:
    """Return a file's findings, each as `path:line: what`; binary files have none."""
    try:
        text = path.read_text(encoding="utf-8")
    except UnicodeDecodeError:
        return []
    name = path.relative_to(ROOT)
    findings = list(find_words(text))
    if not name.as_posix().startswith(UNCHECKED_PROSE):
        findings += find_phrases(text)
    if path.suffix == ".py" and name.parts[0] in SIZED_FOLDERS and GENERATED not in name.parents:
        findings += [*find_sizes(text), *find_sections(text)]
    return [f"{name}:{line}: {what}" for line, what in findings]


def main() -> int:
    """Print the findings and return 1 if there are any."""
    files = list_files()
    findings = [finding for path in files for finding in check_file(path)]
    print("\n".join(findings) or f"{len(files)} files have no forbidden words and no function that is too long")
    return 1 if findings else 0


if __name__ == "__main__":
    raise SystemExit(main())
