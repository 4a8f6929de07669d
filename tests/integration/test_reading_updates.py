"""Who can read the updates of a whole system: its directory, an auditor with a quorum's approval, then nobody."""

import json
from pathlib import Path

import pytest

from flobc.adapters.filesystem.key_files import create_key_file, load_key_file
from flobc.cli.main import main
from tests.support.system import whole_system

pytestmark = [pytest.mark.slow, pytest.mark.turn(2)]


def test_an_auditor_reads_two_blocks_until_their_updates_are_forgotten(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], kafka_address: str
) -> None:
    """PRIV-8 to PRIV-11"""
    auditor = create_key_file(tmp_path / "auditor")
    export, secrets = str(tmp_path / "chain.zip"), tmp_path / "secrets"

    def verify_full(*arguments: str) -> tuple[int, dict[str, object]]:
        capsys.readouterr()
        code = main(["verify", "--full", "--json", *arguments])
        return code, json.loads(capsys.readouterr().out)

    with whole_system(tmp_path / "chain", ledgers=1, kafka=kafka_address) as system:
        place = str(system.root)
        system.wait_for_blocks(4)
        grant = [
            "ops",
            "member",
            "grant-audit",
            "--dir",
            place,
            "--auditor",
            auditor.public_key.hex(),
            "--blocks",
            "1-2",
        ]
        with system.moving():
            assert main([*grant, "--out", str(secrets)]) == 0
        assert main(["chain", "export", place, "--out", export, "--quiet"]) == 0
        code, actual = verify_full(export)
        assert (code, actual["verified"]) == (3, False), "strangers read nothing"
        reader = ["--secrets", str(secrets), "--key", str(tmp_path / "auditor")]
        code, actual = verify_full(*reader, export)
        assert code == 3
        assert "from 3 to" in str(actual["message"]), "the auditor reads these blocks, and no others"

        trainer = load_key_file(system.root / "nodes" / "trainer-0" / "key").public_key.hex()
        with system.moving():
            assert main(["ops", "member", "forget", "--dir", place, "--trainer", trainer]) == 0

        def count_forgotten() -> int:
            capsys.readouterr()
            assert main(["status", place, "--json"]) == 0
            return int(json.loads(capsys.readouterr().out).get("forgotten_by_validators", 0))

        while count_forgotten() < 4:
            system.wait_for_blocks(1)
        code, actual = verify_full(place)
        assert (code, actual["verified"], actual["complete"]) == (0, True, True)
        assert actual["forgotten"]
