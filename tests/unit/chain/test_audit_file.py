"""The file with which an auditor reads updates is of no use to anybody else."""

from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.chain.audit_keys import encode_grant, load_grant
from flobc.errors import DataError, FlobcError, UsageError
from tests.support.dialogue import identity

CHAIN = bytes(range(32))
AUDITOR = identity("auditor")
SECRETS = {b"\1" * 32: b"\2" * 32, b"\3" * 32: b"\4" * 32}


def write(path: Path, text: str) -> Path:
    path.write_text(text)
    return path


def test_the_auditor_gets_the_secrets(tmp_path: Path) -> None:
    """PRIV-11"""
    text = encode_grant(CHAIN, AUDITOR.public_key, SECRETS)
    assert not any(secret.hex() in text for secret in SECRETS.values())

    path = write(tmp_path / "secrets", text)
    assert load_grant(path, CHAIN, AUDITOR) == SECRETS

    with pytest.raises(UsageError, match="are for auditor"):
        load_grant(path, CHAIN, identity("another"))
    with pytest.raises(UsageError, match="are for chain"):
        load_grant(path, bytes(32), AUDITOR)
    with pytest.raises(DataError, match="no secrets"):
        load_grant(tmp_path / "missing", CHAIN, AUDITOR)


@given(st.data())
def test_invalid_files_are_refused_or_give_less(tmp_path_factory: pytest.TempPathFactory, data: st.DataObject) -> None:
    text = encode_grant(CHAIN, AUDITOR.public_key, SECRETS)
    place = data.draw(st.integers(0, len(text) - 1))
    damaged = text[:place] + data.draw(st.sampled_from('0x"{ ')) + text[place + 1 :]
    path = write(tmp_path_factory.getbasetemp() / "damaged", damaged)
    with suppress(FlobcError):
        assert len(load_grant(path, CHAIN, AUDITOR)) <= len(SECRETS)
