"""The command line can be learnt from one screen: few words, few common options, one meaning for each option."""

import re
import shlex
import shutil
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

import click
import pytest

from flobc.cli.click_extensions import Command
from flobc.cli.commands.ops import ops
from flobc.cli.commands.registry import program
from flobc.cli.main import main
from flobc.cli.run_options import RUN_PARAMETERS
from flobc.errors import UsageError
from tests.support.command_line import list_commands, parse

ROOT = Path(__file__).parents[3]
COMMANDS = dict(list_commands())


def read_help(capsys: pytest.CaptureFixture[str], *words: str) -> str:
    assert main(list(words)) == 0
    out, err = capsys.readouterr()
    assert err == ""
    return out


def test_the_top_level_names_every_command(capsys: pytest.CaptureFixture[str]) -> None:
    text = read_help(capsys, "--help")
    assert all(f"\n{heading}:\n" in text for heading in program.sections)
    words = program.words | {f"ops {word}": item for word, item in ops.words.items()}
    for word, item in words.items():
        inner = [name.removeprefix(word).split()[0] for name in COMMANDS if name.startswith(f"{word} ")]
        assert not inner or item.summary == " | ".join(dict.fromkeys(inner))


@pytest.mark.parametrize("name", COMMANDS)
def test_every_command_explains_itself(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    command = COMMANDS[name]
    assert isinstance(command, Command)
    text = read_help(capsys, *name.split(), "--help-all" if command.common else "--help")
    assert text.startswith(f"Usage: flobc {name} ")
    assert all(item.opts[0] in text and item.help for item in command.params if isinstance(item, click.Option))
    assert "--json" in text
    assert "--quiet" in text


def test_the_help_of_run_shows_fifteen_options_and_where_the_rest_is(capsys: pytest.CaptureFixture[str]) -> None:
    text = read_help(capsys, "run", "--help")
    assert len(re.findall(r"(?m)^  --\w", text)) == 15
    assert "flobc run --help-all" in text
    everything = read_help(capsys, "run", "--help-all")
    assert all(f"  {item.flag}" in everything for item in RUN_PARAMETERS)


def test_an_option_takes_the_same_kind_of_value_in_every_command() -> None:
    """A number here and an address there was how one name got two meanings."""
    paths = {"DIR", "FILE", "PATH"}
    kinds = defaultdict(set)
    for command in COMMANDS.values():
        for item in command.params:
            if isinstance(item, click.Option):
                kinds[item.opts[0]].add("path" if item.type.name in paths else item.type.name)
    assert {name: kind for name, kind in kinds.items() if len(kind) > 1} == {}
    assert "--output" not in kinds


def list_documented() -> list[str]:
    """Every command line in a manual, a template or a script that is not about the past."""
    names = subprocess.run(["git", "ls-files", "*.md"], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    pages = [ROOT / name for name in names.split() if not name.startswith("CHANGELOG")]
    text = "\n".join(page.read_text() for page in pages if page.exists()).replace("\\\n", " ")
    spans = re.findall(r"`(flobc [^`]+)`|^ *(?:\$ )?(?:\.venv/bin/)?(flobc .+)$", text, re.MULTILINE)
    examples = [f"flobc {item.example}" for item in COMMANDS.values() if isinstance(item, Command) and item.example]
    lines = [*(inline or line for inline, line in spans), *examples]
    return sorted({" ".join(re.split(r" [#|>]| &&|;", line)[0].split()) for line in lines})


def test_every_documented_command_and_option_exists() -> None:
    """Manuals use placeholders and leave out what is required, so only unknown words are mistakes here."""
    lines = list_documented()
    assert len(lines) > 150
    mistakes = {}
    for line in lines:
        words = shlex.split(line)[1:]
        if words[0].isupper() or {"--help", "--help-all", "--version", "--completion"} & set(words):
            continue
        try:
            parse(words)
        except UsageError as error:
            if re.match(r"There is no (command|option)|flobc .* (does not expect|takes no)", str(error)):
                mistakes[line] = str(error)
    assert mistakes == {}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("flobc fe", ["federation"]),
        ("flobc ops rec", ["reconfigure"]),
        ("flobc chain e", ["export"]),
        ("flobc run --aggr", ["--aggregator"]),
        ("flobc run --trainers many --aggregator me", ["median"]),
    ],
)
def test_bash_completes(line: str, expected: list[str], tmp_path: Path) -> None:
    if shutil.which("bash") is None:
        pytest.skip("bash is not installed")
    launcher = tmp_path / "flobc"
    launcher.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} -m flobc.cli.main "$@"\n')
    launcher.chmod(0o755)
    script = f"""
        PATH={shlex.quote(str(tmp_path))}:$PATH
        eval "$(flobc --completion bash)"
        COMP_WORDS=({line}); COMP_CWORD={len(line.split()) - 1}
        $(complete -p flobc | sed 's/.*-F \\([^ ]*\\).*/\\1/') flobc
        printf '%s\\n' "${{COMPREPLY[@]}}"
    """
    done = subprocess.run(["bash", "-c", script], cwd=ROOT, capture_output=True, text=True, check=True)
    assert (done.stdout.split(), done.stderr) == (expected, "")
