"""What a message or a help text points to is installed with FLoBC. ``make test-base`` checks the wheel's files."""

import ast
import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from flobc.cli import examples
from flobc.cli.commands import docs
from flobc.cli.commands.docs import get_page_name, list_pages, read_page
from flobc.cli.examples import EXAMPLES
from flobc.cli.main import main
from tests.support.command_line import list_commands
from tools.check_text import ROOT, list_files

TARGETS = "|".join(re.findall(r"(?m)^([a-z0-9-]+):", (ROOT / "Makefile").read_text()))
IN_REPOSITORY = re.compile(
    r"(?<![\w/.}-])(?:bench|charts|docs|examples|k8s|proto|requirements|services|spec|tests|tools)/[\w{]"
    r"|(?:--task|-m) (?:bench|examples|tests|tools)\.|\b(?!README|UPGRADING|report)\w+\.md\b"
    rf"|(?:`|with |run:? )make (?:{TARGETS})\b|source folder|path/to/flobc"
)
PAGE = re.compile(r"flobc docs (?!PAGE)([\w-]+)(?: ([\w-]+))?")


@pytest.fixture(scope="module")
def texts() -> dict[str, str]:
    """The text files of the package and the charts, by their paths."""
    files = {str(path.relative_to(ROOT)): path for path in list_files()}
    folders = ("flobc/", "services/", "examples/", "charts/")
    chosen = [name for name in files if name.startswith(folders) and "/vendor/" not in name]
    return {name: files[name].read_text(errors="replace") for name in chosen}


def list_strings(code: str) -> Iterator[str]:
    """Yield all strings but docstrings."""
    nodes = list(ast.walk(ast.parse(code)))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
            yield node.value


def test_no_message_help_or_example_needs_the_repository(texts: dict[str, str]) -> None:
    shown = [(name, command.help or "") for name, command in list_commands()]
    for name, text in texts.items():
        if name.endswith(".html") or (name.startswith("examples/") and not name.endswith(".md")):
            shown.append((name, text))
        elif name.endswith(".py") and IN_REPOSITORY.search(text):
            shown += [(name, string) for string in list_strings(text)]
    assert [(name, line) for name, text in shown for line in text.splitlines() if IN_REPOSITORY.search(line)] == []


def test_every_named_page_section_and_example_exists(texts: dict[str, str]) -> None:
    """This includes the links between pages, because ``read_page`` turns them into commands."""
    names = [get_page_name(path) for path in list_pages()]
    assert sorted(names) == sorted(set(names))
    commands = [example.command for example in EXAMPLES.values()]
    everything = "\n".join([*texts.values(), *map(read_page, names), *commands])
    named = set(PAGE.findall(everything))
    assert len(named) > 100
    for page, section in named:
        read_page(page, section or None)
    assert set(re.findall(r"--example ([a-z][\w-]+)", everything)) <= set(EXAMPLES)


def test_a_section_has_its_subsections_and_commands_for_links(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(docs, "PACKAGE_DATA", tmp_path)
    (tmp_path / "docs").mkdir()
    start = "## It's one\n```\n# comment\nrules[0](x)\n```\n### Inner\n[web](https://example.org) "
    (tmp_path / "docs" / "a.md").write_text(f"# A\n{start}[`b`](#two) [c](../k8s/c.yaml)\n## Two\n")
    assert main(["docs", "a", "its-one"]) == 0
    assert capsys.readouterr().out == f"{start}`b` (`flobc docs a two`) c (in FLoBC's repository: k8s/c.yaml)\n"


def test_the_examples_hold_every_file_and_what_their_commands_name(
    texts: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for name, example in EXAMPLES.items():
        assert main(["init", "--example", name]) == 0
        assert all(Path(name, file).is_file() for file in re.findall(r"\w+\.\w+", example.command))
    written = {path.read_text() for path in tmp_path.rglob("*") if path.is_file()}
    left = [name for name, text in texts.items() if name.startswith("examples/") and text not in written]
    assert left == ["examples/__init__.py"]


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ("docs frist-steps", "did you mean 'first-steps'"),  # codespell:ignore
        ("docs ../README", "There is no page"),
        ("docs first-steps last", "has no section 'last'; choose one of first-steps, "),
        ("init", "needs FOLDER or --example"),
        ('init a"b', "cannot be a project's name"),
        ("init --example scenario", "did you mean 'scenarios'"),
        ("init --example load .", "exists already"),
    ],
)
def test_invalid_names_get_one_line_and_write_nothing(
    line: str, reason: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(line.split()) == 2
    (message,) = capsys.readouterr().err.splitlines()
    assert reason in message
    assert list(tmp_path.iterdir()) == []


def test_programs_get_pages_and_the_list_of_examples_as_json(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["docs", "first-steps", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["text"].startswith("# First steps")
    assert main(["list", "examples", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["examples"] == {name: each.about for name, each in EXAMPLES.items()}


def test_an_installation_without_pages_and_examples_says_so(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(docs, "PACKAGE_DATA", tmp_path)
    monkeypatch.setattr(examples, "FOLDER", tmp_path / "examples")
    assert main(["docs"]) == main(["init", "--example", "load", str(tmp_path / "load")]) == 2
    first, second = capsys.readouterr().err.splitlines()
    assert "documentation is missing" in first
    assert "has no examples" in second
    assert list(tmp_path.iterdir()) == []
