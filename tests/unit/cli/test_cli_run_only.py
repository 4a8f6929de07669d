"""Options that separate services cannot heed are refused by the commands that make them, with the reason."""

from pathlib import Path

import pytest

from flobc.cli.main import main

COMMANDS = (("up",), ("ops", "genesis"))


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize(
    ("option", "why"),
    [
        (("--clock=wall",), "real time"),
        (("--workers", "2"), "its machine"),
        (("--device", "cpu"), "its machine"),
    ],
)
def test_invalid_option_for_services(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], command: tuple[str, ...], option: tuple[str, ...], why: str
) -> None:
    assert main([*command, "--dir", str(tmp_path / "chain"), *option]) == 2
    err = capsys.readouterr().err
    assert f"takes no {option[0].partition('=')[0]}, because" in err
    assert why in err
    assert not (tmp_path / "chain").exists()


def test_invalid_attack_in_a_genesis(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Only flobc up starts attackers, so other services would ignore it."""
    assert main(["ops", "genesis", "--dir", str(tmp_path / "chain"), "--attack", "nan@0.5"]) == 2
    assert "takes no --attack, because services contain no attacks" in capsys.readouterr().err
    assert not (tmp_path / "chain").exists()


def test_invalid_end_of_the_training_in_a_genesis(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """It is no rule of the chain; services that have another plan would heed theirs."""
    assert main(["ops", "genesis", "--dir", str(tmp_path / "chain"), "--rounds", "3"]) == 2
    assert "because flobc up sets when" in capsys.readouterr().err
