"""``flobc explorer``: what does not go together is one sentence, and a run's directory is shown."""

import importlib.util
import re
import socket
import subprocess
import sys
import urllib.error
import urllib.request
from pathlib import Path

import pytest

from flobc.chain.run_directory import load_genesis
from flobc.cli.main import EXIT_USAGE, main
from flobc.protocol.genesis import get_chain_id
from tests.support.small_chain import build_chain
from tests.support.waiting import PATIENCE_S


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["a:1", "chain"], "does not expect 'chain'"),
        (["a:1", "--port", "web"], "--port"),
        (["a:1", "--port", "70000"], "--port"),
        (["chain", "--genesis", "chain"], "only for chains that ledgers serve"),
        (["chain"], "There is no"),
        (["a:1", "--genesis", "chain"], "no usable genesis"),
    ],
)
def test_a_mistake_is_one_sentence(
    arguments: list[str],
    words: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["explorer", *arguments]) == EXIT_USAGE
    err = capsys.readouterr().err
    assert err.startswith("flobc: ")
    assert err.count("\n") == 1
    assert words in err


def test_missing_libraries_are_named(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    actual = importlib.util.find_spec
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None if name == "starlette" else actual(name))
    assert main(["explorer", "a:1"]) == EXIT_USAGE
    assert "extra 'explorer'" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "words"),
    [
        (["--web-port", "8080"], "requires --web"),
        (["--web", "--web-port", "web"], "--web-port"),
        (["--web", "--web-port", "{taken}"], "choose another HOST:PORT"),
    ],
)
def test_a_mistake_about_a_run_s_pages_leaves_nothing_behind(
    options: list[str], words: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    root = tmp_path / "run"
    with socket.create_server(("127.0.0.1", 0)) as taken:
        given = [option.format(taken=taken.getsockname()[1]) for option in options]
        assert main(["run", "--task", "synthetic", "--dir", str(root), *given]) == EXIT_USAGE
    err = capsys.readouterr().err
    assert err.count("\n") == 1
    assert words in err
    assert not root.exists()


def test_a_run_s_pages_need_the_libraries(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    actual = importlib.util.find_spec
    monkeypatch.setattr(importlib.util, "find_spec", lambda name: None if name == "starlette" else actual(name))
    assert main(["run", "--task", "synthetic", "--web"]) == EXIT_USAGE
    assert "extra 'explorer'" in capsys.readouterr().err


@pytest.mark.slow
def test_a_run_s_directory_is_shown_until_the_signal(tmp_path: Path) -> None:
    """Its log has the states that ledgers would have, so trust is there too."""
    root = build_chain(tmp_path / "run")
    command = [sys.executable, "-m", "flobc.cli.main", "explorer", str(root), "--port", "0"]
    process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    try:
        assert process.stdout is not None
        address, query = re.findall(r"(http://[\d.]+:\d+)/(\?token=\w+)", process.stdout.readline())[0]
        with pytest.raises(urllib.error.HTTPError, match="401") as refusal:
            urllib.request.urlopen(f"{address}/trainers")
        refusal.value.close()
        with urllib.request.urlopen(f"{address}/events{query}") as stream:
            while b'"/blocks/3' not in (line := stream.readline()) and b"/blocks/3" not in line:
                assert line
        with urllib.request.urlopen(f"{address}/trainers{query}") as page:
            text = page.read().decode()
        assert text.count("recent update") == 3
        assert get_chain_id(load_genesis(root)).hex() in text
    finally:
        process.terminate()
        _, err = process.communicate(timeout=PATIENCE_S)
    assert process.returncode == 143
    assert "Traceback" not in err
