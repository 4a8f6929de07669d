"""``flobc ops rebuild-ledger``: what it is told, before anything is reached or written."""

from pathlib import Path

import pytest

from flobc.cli.main import main
from flobc.ops.local.free_ports import find_free_port
from flobc.protocol.encoding import encode
from tests.support.dialogue import build_genesis
from tests.support.small_chain import build_chain


@pytest.fixture(scope="module")
def place(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A finished run beside the genesis of another chain."""
    root = tmp_path_factory.mktemp("ledger")
    build_chain(root / "run", rounds=1)
    (root / "genesis").write_bytes(encode(build_genesis()))
    (root / "letter").write_text("mine")
    return root


@pytest.mark.parametrize(
    ("options", "sentence"),
    [
        ("", "needs one source"),
        ("run --kafka x:1", "needs one source"),
        ("--kafka x:1", "--genesis PATH is missing"),
        ("x:1", "--genesis PATH is missing"),
        ("x:1,y:2", "--genesis PATH is missing"),
        ("--kafka x:1 --genesis genesis", "--validator-addresses is missing; Kafka stores no models"),
        ("--kafka x:1 --genesis nowhere", "no usable genesis"),
        ("nowhere", "There is no "),
        ("letter", "is not an export of a chain"),
        ("run --genesis genesis", "not the chain of --genesis"),
        ("--kafak x:1", "did you mean '--kafka'?"),
    ],
)
def test_invalid_sources_are_named(
    place: Path, options: str, sentence: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(place)
    assert main(["ops", "rebuild-ledger", *options.split(), "--redis", "127.0.0.1:1"]) == 2
    error = capsys.readouterr().err
    assert sentence in error
    assert error.count("\n") == 1


def test_an_unreachable_redis_is_no_usage_error(place: Path, capsys: pytest.CaptureFixture[str]) -> None:
    address = f"127.0.0.1:{find_free_port()}"
    assert main(["ops", "rebuild-ledger", str(place / "run"), "--redis", address]) == 4
    assert f"Redis at {address} cannot be used now" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["ops genesis", "ops member invite", "doctor"])
def test_help_has_an_example(command: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main([*command.split(), "--help"]) == 0
    assert f"Example: flobc {command} " in " ".join(capsys.readouterr().out.split())
    assert main(["ops", "rebuild-ledger", "--help"]) == 0
    assert "Example: flobc ops rebuild-ledger ledger" in " ".join(capsys.readouterr().out.split())
