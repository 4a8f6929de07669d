"""PATH may be ledgers' addresses; what does not go with them is one sentence."""

from pathlib import Path

import pytest

from flobc.cli.chain_location import ChainLocation
from flobc.cli.main import EXIT_USAGE, main


@pytest.mark.parametrize(
    ("path", "addresses"),
    [
        ("ledger-0:7000", ("ledger-0:7000",)),
        ("a.example:1,[::1]:2", ("a.example:1", "[::1]:2")),
        ("chain", ()),
        ("chain/a:1", ()),
        ("a:1,", ()),
        ("there:1", ()),
    ],
)
def test_addresses_are_told_from_paths(
    path: str, addresses: tuple[str, ...], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """What lies on the disk under such a name is a path."""
    monkeypatch.chdir(tmp_path)
    (tmp_path / "there:1").mkdir()
    assert ChainLocation(path).addresses == addresses


@pytest.mark.parametrize(
    ("command", "words"),
    [
        (["status", "chain", "--tls-ca", "ca"], "Give a ledger's address"),
        (["chain", "blocks", "ledger:7000", "--tls-ca", "ca", "--tls-key", "key"], "--tls-certificate is missing"),
        (["verify", "ledger:7000", "--tls-ca", "ca", "--tls-certificate", "c", "--tls-key", "k"], "cannot be read"),
        (["status", "ledger:7000", "chain"], "does not expect 'chain'"),
    ],
)
def test_invalid_options_beside_an_address(
    command: list[str], words: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(command) == EXIT_USAGE
    err = capsys.readouterr().err
    assert err.startswith("flobc: ")
    assert err.count("\n") == 1
    assert words in err
