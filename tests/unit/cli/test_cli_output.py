"""stdout is data, stderr is messages, and ``--json`` is one object a line."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from flobc.cli.main import complain, main
from flobc.cli.output import Console, print_fields, print_table
from flobc.cli.run_directories import get_runs_directory, list_runs, make_slug
from flobc.config.directories import get_data_directory
from flobc.config.parameters import PARAMETERS
from flobc.version import __version__
from tests.support.command_line import list_commands
from tests.support.small_chain import build_chain


def test_untrusted_text_moves_no_cursor(capsys: pytest.CaptureFixture[str]) -> None:
    """The name of a task in a genesis, or of a column, may hold the bytes that clear a screen."""
    evil = "digits\x1b[2J\x1b]0;title\x07\r\n\u202e\x9b"
    print_fields([("task", evil)])
    print_table(("task",), [(evil,)])
    Console().say(evil)
    complain(evil, 2)
    out, err = capsys.readouterr()
    assert all(line.isprintable() for line in (*out.splitlines(), *err.splitlines()))
    assert (out.count("\n"), err.count("\n")) == (3, 2)
    assert "digits\\x1b[2J" in out


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "needed"),
    [
        ("--help", set()),
        ("run --help", {"numpy", "nacl"}),
        ("verify chain", {"nacl", "flobc.chain"}),
    ],
)
def test_a_command_loads_only_what_it_needs(command: str, needed: set[str], tmp_path: Path) -> None:
    """Imports are most of these commands' time."""
    costly = {"torch", "sklearn", "numba", "numpy", "pydantic", "rich", "yaml", "grpc", "psutil", "packaging", "nacl"}
    costly |= {"cryptography.x509", "flobc.chain", "flobc.research.simulation", "flobc.studies"}
    if "chain" in command:
        build_chain(tmp_path / "chain")
    code = "import sys; from flobc.cli.main import main; assert main() == 0; print(*sys.modules)"
    arguments = [sys.executable, "-c", code, *command.split()]
    done = subprocess.run(arguments, cwd=tmp_path, capture_output=True, text=True, check=True)
    assert costly & set(done.stdout.splitlines()[-1].split()) <= needed


@pytest.mark.slow
def test_the_commands_of_a_site_load_no_client_of_a_server() -> None:
    """They only exchange files with the site."""
    code = "import sys, flobc.cli.commands.site, flobc.cli.commands.study; print({'grpc', 'kafka'} & set(sys.modules))"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "set()\n"


@pytest.mark.slow
def test_the_help_of_no_command_loads_torch() -> None:
    """Loading it takes seconds, and the ledger's image does not have it."""
    code = "import sys, tests.support.command_line as line; list(line.list_commands()); print('torch' in sys.modules)"
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert done.stdout == "False\n"


def test_version(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--version"]) == 0
    assert capsys.readouterr().out == f"flobc {__version__}\n"


def test_presets_as_json(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["list", "presets", "--json"]) == 0
    presets = json.loads(capsys.readouterr().out)["presets"]
    assert presets["paper"]["--trainers"] == "7"
    assert presets["prototype"]["--max-staleness"] == "unbounded"
    assert list(presets["default"]) == [item.flag for item in PARAMETERS.values() if item.name != "preset"]


def test_tasks_as_json(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["list", "tasks", "--json"]) == 0
    tasks = {task["name"]: task for task in json.loads(capsys.readouterr().out)["tasks"]}
    assert tasks["mnist"]["parameters"] == 608_338


def test_data_list_shows_which_data_sets_are_present(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "mnist").mkdir()
    monkeypatch.setattr("flobc.learning.data.mnist_files.SYSTEM_DATA_SETS", tmp_path / "system")
    monkeypatch.setenv("FLOBC_DATA_DIR", str(tmp_path))
    assert main(["data", "list", "--json"]) == 0
    listed = json.loads(capsys.readouterr().out)
    assert listed["directory"] == str(tmp_path)
    assert {item["name"]: item["present"] for item in listed["data_sets"]} == {"mnist": True, "fashion-mnist": False}


def test_data_split_writes_parties_and_says_so(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    table = tmp_path / "table.csv"
    table.write_text("a,label\n" + "".join(f"{number},{number % 3}\n" for number in range(30)))
    out = tmp_path / "shards"
    assert main(["data", "split", str(table), "--parties", "3", "--out", str(out), "--json"]) == 0
    written = json.loads(capsys.readouterr().out)
    assert sum(party["examples"] for party in written["parties"]) == 30
    assert all((out / party["file"]).is_file() for party in written["parties"])


def test_directories_follow_the_environment(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("FLOBC_DATA_DIR", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_DATA_HOME", "relative/is/ignored")
    assert get_runs_directory() == tmp_path / ".local" / "share" / "flobc" / "runs"
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "share"))
    assert get_data_directory() == tmp_path / "share" / "flobc" / "data"


def test_runs_are_ordered_by_number_and_told_apart_by_task(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    for name in ("digits-2", "digits-10", "digits-mlp-3", "digits-x", "digits-1.old-1"):
        (get_runs_directory() / name).mkdir(parents=True)
    assert [number for number, _ in list_runs("digits")] == [2, 10]
    assert make_slug("digits:mlp") == "digits-mlp"
    assert make_slug("::") == "run"


def test_the_manual_names_every_command() -> None:
    manual = (Path(__file__).parents[3] / "docs" / "reference" / "cli.md").read_text()
    table = manual[manual.index("## Commands") : manual.index("## Output")]
    rows = [row for row in table.splitlines() if row.startswith("| `flobc ")]
    for command in dict(list_commands()):
        *group, word = command.split()
        named = {f"`flobc {command}`", f"`{word}`"}
        start = " ".join(["| `flobc", *group]) if group else ""
        assert any(row.startswith(start) and any(name in row for name in named) for row in rows), command


def test_the_last_table_of_a_run_names_its_trainers(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    options = ["--trainers", "2", "--validators", "1", "--rounds", "1", "--workers", "1"]
    assert main(["run", "examples.numpy_task:task", *options, "--dir", str(tmp_path / "run"), "--quiet"]) == 0

    table = capsys.readouterr().out.splitlines()[-3:]
    assert [row.split()[0] for row in table] == ["trainer", "trainer-0", "trainer-1"]
