"""Who can read an encrypted update, and what a trainer can do with wrong keys."""

import hashlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from flobc.protocol.encoding import decode, encode
from flobc.protocol.encryption import (
    Boxes,
    encode_keys,
    encrypt_chunk,
    is_secret_of,
    unwrap_secret,
)
from flobc.protocol.identity import Identity
from flobc.protocol.parameter_fields import count_keys_bytes

VALIDATORS = [Identity.from_seed(bytes([number]) * 32) for number in range(1, 5)]
KEYS = sorted(validator.public_key for validator in VALIDATORS)
CONTEXT = b"chain, trainer, base and k"
SECRET = hashlib.sha256(b"an update's secret").digest()


def open_all(keys: bytes) -> list[bytes | None]:
    return [unwrap_secret(keys, CONTEXT, KEYS, validator) for validator in VALIDATORS]


def test_every_validator_finds_the_secret() -> None:
    """PRIV-2"""
    keys = encode_keys(SECRET, CONTEXT, KEYS)
    assert open_all(keys) == [SECRET] * 4
    assert 2 * 32 + len(keys) == count_keys_bytes(4)
    assert SECRET not in keys


@given(st.integers(0, len(encode_keys(SECRET, CONTEXT, KEYS)) - 1), st.integers(1, 255))
def test_invalid_keys_are_found_by_every_validator(place: int, change: int) -> None:
    """PRIV-3: also by those whose own box was left alone."""
    keys = bytearray(encode_keys(SECRET, CONTEXT, KEYS))
    keys[place] ^= change
    assert open_all(bytes(keys)) == [None] * 4


def test_invalid_boxes_for_some_validators() -> None:
    """PRIV-3: a trainer that gives two validators another secret fools neither side."""
    ours, theirs = (decode(Boxes, encode_keys(secret, CONTEXT, KEYS)) for secret in (SECRET, bytes(32)))
    for point in (ours.point, theirs.point):
        mixed = encode(Boxes(point, ours.boxes[:2] + theirs.boxes[2:]))
        assert open_all(mixed) == [None] * 4


def test_invalid_single_box() -> None:
    """PRIV-3: every validator finds it, also the one whose box it is."""
    good = decode(Boxes, encode_keys(SECRET, CONTEXT, KEYS))
    for place in range(len(KEYS)):
        boxes = (*good.boxes[:place], bytes(32), *good.boxes[place + 1 :])
        assert open_all(encode(Boxes(good.point, boxes))) == [None] * 4


def test_invalid_keys_of_another_update() -> None:
    """PRIV-2: a trainer that copies them cannot make a validator reveal the secret as that trainer's."""
    assert open_all(encode_keys(SECRET, b"another update", KEYS)) == [None] * 4


@pytest.mark.parametrize("point", [bytes(32), b"\x01" + bytes(31)], ids=["zero", "one"])
def test_invalid_points_of_small_order(point: bytes) -> None:
    """PRIV-3: the shared value would be public."""
    boxes = decode(Boxes, encode_keys(SECRET, CONTEXT, KEYS)).boxes
    assert open_all(encode(Boxes(point, boxes))) == [None] * 4


def test_an_auditor_can_check_a_revealed_secret() -> None:
    keys = encode_keys(SECRET, CONTEXT, KEYS)
    assert is_secret_of(keys, CONTEXT, KEYS, SECRET)
    assert not is_secret_of(keys, CONTEXT, KEYS, bytes(32))


@given(st.binary(max_size=200), st.integers(0, 2**32 - 1))
def test_chunks_are_decrypted_by_encrypting_them_again(data: bytes, index: int) -> None:
    """PRIV-4"""
    encrypted = encrypt_chunk(SECRET, b"update", index, data)
    assert encrypt_chunk(SECRET, b"update", index, encrypted) == data


def test_the_same_bytes_are_encrypted_differently_in_another_place() -> None:
    """PRIV-4: neither equal chunks nor equal updates can be recognised, and no trainer can reuse another's update."""
    data = bytes(64)
    actual = {
        encrypt_chunk(secret, context, index, data)
        for secret in (SECRET, bytes(32))
        for context in (b"one", b"two")
        for index in (0, 1)
    }
    assert len(actual) == 8


def test_values_for_other_implementations() -> None:
    """PRIV-2, PRIV-4"""
    assert encode_keys(bytes(range(32)), b"context", KEYS[:1]).hex() == (
        "7ffe00f305c2eaaa49196d4190ea884b4f5cb2ca6e1c0a5b0941756080a95e5a"
        "00000001"
        "636ac8fb1642ba8db6486c0cbc0166e78f53dd98e38bcbd4addf7a3a69ff7cf2"
    )
    assert encrypt_chunk(bytes(range(32)), b"context", 3, b"FLoBC").hex() == "fb5833e0bd"


def test_a_trainer_repeats_its_secret_and_no_other_key_derives_it() -> None:
    """PRIV-5"""
    one, other = VALIDATORS[:2]
    assert one.derive_secret(b"update") == Identity.from_seed(b"\x01" * 32).derive_secret(b"update")
    assert len({one.derive_secret(b"update"), one.derive_secret(b"next"), other.derive_secret(b"update")}) == 3
