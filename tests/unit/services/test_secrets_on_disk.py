"""A validator keeps secrets as long as it or Kafka keeps the updates, and has them on disk before it seals."""

from pathlib import Path

import pytest

from flobc.adapters.filesystem.decryption_key_store import FileReadingKeys, FileSecrets
from flobc.adapters.filesystem.key_files import create_key_file
from flobc.adapters.filesystem.stores import FilePayloads
from flobc.ports.stores import ReadingStores
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.messages import NO_SIGNATURE, Seal
from flobc.runtime.settings import ValidatorSettings
from flobc_validator.service import drop_unused_secrets, open_stores
from tests.support.dialogue import build_genesis, build_params
from tests.support.payloads import build_payload

GENESIS = build_genesis(params=build_params(payloads="encrypted"))


def build_settings(data: Path, **changes: bool) -> ValidatorSettings:
    if not (data / "key").exists():
        create_key_file(data / "key")
    return ValidatorSettings(genesis=data, data=data, kafka="nowhere:1", key=data / "key", index=0, shards=4, **changes)


def list_names(data: Path) -> list[str]:
    return [path.name for path in (data / "secrets").iterdir()]


@pytest.mark.parametrize("options", [{"keep_updates": True}, {"keep_payloads": True}])
def test_secrets_go_when_updates_are_no_longer_kept(tmp_path: Path, options: dict[str, bool]) -> None:
    """PRIV-8"""
    reading = open_stores(build_settings(tmp_path, **options), GENESIS).reading
    assert reading is not None
    assert reading.secrets is not None
    reading.secrets.put(build_payload().header, bytes(32))
    open_stores(build_settings(tmp_path, **options), GENESIS)
    assert len(list_names(tmp_path)) == 1
    reading = open_stores(build_settings(tmp_path), GENESIS).reading
    assert reading is not None
    assert reading.secrets is None
    assert len(list_names(tmp_path)) == 1  # a validator that then refuses the genesis has lost nothing
    drop_unused_secrets(build_settings(tmp_path), GENESIS, reading)
    assert list_names(tmp_path) == []


def test_an_incomplete_secret_is_forgotten_too(tmp_path: Path) -> None:
    """PRIV-10: a power failure cut off its last digits, which are quickly guessed."""
    secrets, header = FileSecrets(tmp_path, bytes(32)), build_payload().header
    secrets.put(header, b"s" * 32)
    (path,) = tmp_path.glob("*.secrets")
    path.write_bytes(path.read_bytes()[:-3])
    secrets.forget(lambda trainer, base: (trainer, base) == (header.trainer, header.base_height))
    assert path.read_bytes().strip() == b""


def test_a_request_reaches_secrets_and_payloads(tmp_path: Path) -> None:
    """PRIV-9: those of the trainer that asks, and no others."""
    payloads, secrets = FilePayloads(tmp_path), FileSecrets(tmp_path, bytes(32))
    published = [build_payload(trainer, base_height=70) for trainer in (0, 1)]
    for payload in published:
        payloads.put(payload.header.update_id, payload)
        secrets.put(payload.header, bytes(32))
    asking, other = (payload.header.trainer for payload in published)
    stores = ReadingStores(FileReadingKeys(tmp_path, bytes(32)), secrets, payloads)
    stores.forget(lambda trainer, base: trainer == asking and base < 71)
    assert [item.trainer for item in secrets.list_all()] == [other]
    assert [header.trainer for header in payloads.list_headers()] == [other]


def test_secrets_are_flushed_before_each_seal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """PRIV-8: what a power failure takes away then belongs to no certified block."""
    _, _, seals, reading, _ = open_stores(build_settings(tmp_path, keep_updates=True), GENESIS)
    assert reading is not None
    assert reading.secrets is not None
    steps: list[str] = []
    monkeypatch.setattr("flobc.adapters.filesystem.decryption_key_store.os.fsync", lambda _: steps.append("flush"))
    monkeypatch.setattr("flobc.adapters.filesystem.stores.write_atomically", lambda *_: steps.append("seal"))
    chain, validator = get_chain_id(GENESIS), GENESIS.validators[0]
    seals.save(Seal(chain, validator, 1, bytes(32), NO_SIGNATURE))
    reading.secrets.put(build_payload().header, bytes(32))
    seals.save(Seal(chain, validator, 2, bytes(32), NO_SIGNATURE))
    assert steps[:2] == ["seal", "flush"]
    assert steps[-1] == "seal"


def test_an_open_chain_needs_no_keys_and_no_secrets(tmp_path: Path) -> None:
    genesis: Genesis = build_genesis()
    assert open_stores(build_settings(tmp_path, keep_updates=True), genesis).reading is None
