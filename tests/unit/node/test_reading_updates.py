"""What opens an encrypted update: the right reading key, or the secret that its owner stored before deleting it."""

import stat
from dataclasses import replace
from pathlib import Path

import pytest

from flobc.adapters.filesystem import decryption_key_store
from flobc.adapters.filesystem.decryption_key_store import FileReadingKeys, FileSecrets, StoredSecrets
from flobc.adapters.filesystem.key_files import load_key_file
from flobc.errors import DataError, NotFoundError, PayloadFault
from flobc.node.payload_encryption import PayloadReader, build_context, encrypt_chunks
from flobc.ports.stores import Payload, ReadingStores
from flobc.protocol.encryption import split_keys, unwrap_secret
from flobc.protocol.identity import Identity
from tests.support.dialogue import build_genesis, build_params, identities, identity
from tests.support.payloads import build_payload

GENESIS = build_genesis(params=build_params(payloads="encrypted"))
SIGNING = identities("validator", 4)
READING = tuple(identity("reading", index) for index in range(4))
RECIPIENTS = tuple(key.public_key for key in READING)
CHUNKS = (b"ab", b"c")
CHAIN = bytes(32)


def encrypt(recipients: tuple[bytes, ...] = RECIPIENTS, base: int = 3) -> Payload:
    trainer = identity("trainer", 0)
    context = build_context(CHAIN, trainer.public_key, base, 0)
    return build_payload(base_height=base, chunks=encrypt_chunks(CHUNKS, trainer, context, recipients))


class HeldKeys:
    """Reading keys in memory."""

    def __init__(self, *keys: Identity) -> None:
        self.keys = list(keys)

    def create(self, number: int) -> bytes:
        raise AssertionError("reading an update creates no key")

    def load(self) -> list[Identity]:
        return self.keys

    def drop(self, below: int) -> None:
        raise AssertionError("reading an update deletes no key")


def build_reader(validator: int, *keys: Identity) -> PayloadReader:
    return PayloadReader(GENESIS, [SIGNING[validator]], stores=ReadingStores(HeldKeys(*keys)))


def test_the_secret_depends_on_every_byte_and_its_place() -> None:
    """PRIV-5: two updates with one secret would reveal their difference."""
    trainer, contents = identity("trainer", 0), [(b"ab", b"c"), (b"ab", b"d"), (b"a", b"bc"), (b"c", b"ab"), (b"abc",)]
    keys = [encrypt_chunks(chunks, trainer, b"context", RECIPIENTS)[0] for chunks in (*contents, contents[0])]
    assert keys[0] == keys[-1]
    assert len(set(keys)) == len(contents)


def test_each_validator_reads_with_its_reading_key() -> None:
    """PRIV-6"""
    for index, key in enumerate(READING):
        reader = build_reader(index, identity("next reading key"), key)
        assert list(reader.read(encrypt(), RECIPIENTS)) == list(reader.read(encrypt())) == list(CHUNKS)


@pytest.mark.parametrize("wrong", [(0,), (2,), (1, 2, 3), (0, 1, 2, 3)])
def test_invalid_recipients_are_found_by_every_validator(wrong: tuple[int, ...]) -> None:
    """PRIV-3, PRIV-6: a trainer used old keys, or its own, for some validators; also the others see that."""
    given = tuple(identity("old", place).public_key if place in wrong else RECIPIENTS[place] for place in range(4))
    for index, key in enumerate(READING):
        with pytest.raises(PayloadFault, match="the same secret"):
            build_reader(index, key, identity("old", index)).read(encrypt(given), RECIPIENTS)


def test_a_validator_without_its_reading_key_finds_no_fault() -> None:
    """PRIV-7: it lost the key, so it cannot judge; a vote for a fault would cost an honest trainer its trust."""
    with pytest.raises(NotFoundError, match="there is no key for it"):
        build_reader(1, identity("another")).read(encrypt(), RECIPIENTS)


def test_two_validators_with_the_same_reading_key() -> None:
    """PRIV-6: a validator that announces another one's key can read nothing, and the other one still can."""
    copied = (RECIPIENTS[1], *RECIPIENTS[1:])
    assert list(build_reader(1, READING[1]).read(encrypt(copied), copied)) == list(CHUNKS)
    with pytest.raises(NotFoundError):
        build_reader(0, READING[0]).read(encrypt(copied), copied)


def test_stored_secrets_open_what_no_key_opens(tmp_path: Path) -> None:
    """PRIV-8: even after a power failure in the middle of a line; the secrets of another chain are of no use."""
    payload, later = encrypt(), encrypt(base=4)
    stores = ReadingStores(HeldKeys(READING[0]), FileSecrets(tmp_path, CHAIN))
    reader = PayloadReader(GENESIS, [SIGNING[0]], stores=stores)
    reader.read(payload, RECIPIENTS)
    (path,) = tmp_path.glob("*.secrets")
    with path.open("ab") as file:
        file.write(path.read_bytes()[:100])
    reader.read(later, RECIPIENTS)
    stored = StoredSecrets([tmp_path, tmp_path / "missing"], CHAIN)
    assert set(stored) == {payload.header.update_id, later.header.update_id}
    auditor = PayloadReader(GENESIS, secrets=stored)
    assert list(auditor.read(payload)) == list(auditor.read(later)) == list(CHUNKS)
    wrong = dict.fromkeys(stored, bytes(32))
    for secrets in (wrong, StoredSecrets([tmp_path], b"\1" * 32)):
        with pytest.raises(NotFoundError):
            PayloadReader(GENESIS, secrets=secrets).read(payload)
    assert stat.S_IMODE(path.stat().st_mode) == 0o600


def test_a_key_that_is_deleted_while_others_are_read(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """PRIV-7: scoring processes read the keys while the validator deletes old ones."""
    keys = FileReadingKeys(tmp_path, CHAIN)
    keys.create(1)
    second = keys.create(2)

    def load(path: Path) -> Identity:
        keys.drop(2)
        return load_key_file(path)

    monkeypatch.setattr(decryption_key_store, "load_key_file", load)
    assert [key.public_key for key in keys.load()] == [second]
    next(tmp_path.iterdir()).write_text("damaged")
    with pytest.raises(DataError, match="is not a key file"):
        keys.load()


def test_reading_keys_on_disk(tmp_path: Path) -> None:
    """PRIV-7: a key is made once; what is dropped is gone."""
    keys = FileReadingKeys(tmp_path, CHAIN)
    first, second = keys.create(1), keys.create(10)
    assert keys.create(1) == first
    assert [key.public_key for key in keys.load()] == [second, first]
    assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.iterdir()} == {0o600}
    keys.drop(10)
    assert [key.public_key for key in keys.load()] == [second]
    assert len(list(tmp_path.iterdir())) == 1, "a deleted key leaves no file"


def test_a_session_is_opened_once_and_forgotten_with_its_reading_key() -> None:
    """PRIV-2, PRIV-7."""
    keys = HeldKeys(READING[0])
    reader = PayloadReader(GENESIS, stores=ReadingStores(keys))
    first = reader.find_secret(encrypt(base=3), RECIPIENTS)
    keys.keys = []
    assert reader.find_secret(encrypt(base=4), RECIPIENTS) != first
    reader.drop_old_sessions()
    with pytest.raises(NotFoundError):
        reader.find_secret(encrypt(base=4), RECIPIENTS)


def test_a_validator_that_has_left_knows_nothing_of_the_next_session() -> None:
    """PRIV-5."""
    owner = CHAIN + identity("trainer", 0).public_key
    before, after = (
        unwrap_secret(split_keys(encrypt(recipients).chunks[0]).boxes, owner, recipients, READING[0])
        for recipients in (RECIPIENTS, RECIPIENTS[:3])
    )
    assert None is not before != after is not None


@pytest.mark.parametrize("knows_session", [False, True])
def test_invalid_keys_are_found_with_and_without_a_known_session(knows_session: bool) -> None:
    """PRIV-3: a restarted validator must find the same fault as the others."""
    reader = build_reader(0, READING[0])
    good = encrypt(RECIPIENTS[:3])
    if knows_session:
        reader.read(good, RECIPIENTS[:3])
    keys, *chunks = good.chunks
    changed = [keys[:at] + bytes([keys[at] ^ 1]) + keys[at + 1 :] for at in range(0, len(keys), 16)]
    for forged in (*changed, keys[:40], b"", encrypt(RECIPIENTS[:3], base=4).chunks[0]):
        with pytest.raises(PayloadFault):
            reader.read(replace(good, chunks=(forged, *chunks)), RECIPIENTS[:3])
    with pytest.raises(NotFoundError):  # an export skips it
        reader.find_secret(replace(good, chunks=(changed[0], *chunks)))
    with pytest.raises(PayloadFault):
        reader.read(good, RECIPIENTS)
