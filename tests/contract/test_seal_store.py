"""SealStore: each validator's last seal (ROUND-15)."""

import pytest

from flobc.errors import LocalProtocolError
from flobc.ports.stores import SealStore
from flobc.protocol.messages import Seal, sign
from tests.contract.conftest import Adapter
from tests.support.dialogue import digest, identity


def build_seal(validator: int, height: int) -> Seal:
    key = identity("validator", validator)
    return sign(Seal(bytes(32), key.public_key, height, digest("header", height)), key)


@pytest.fixture
def store(adapter: Adapter) -> SealStore:
    return adapter.seals()


def test_holds_nothing_at_first(store: SealStore) -> None:
    assert store.load(identity("validator", 0).public_key) is None


def test_a_saved_seal_is_found_after_a_crash(adapter: Adapter, store: SealStore) -> None:
    seal = build_seal(0, 1)
    store.save(seal)
    assert store.load(seal.validator) == seal
    assert adapter.seals().load(seal.validator) == seal


def test_the_last_seal_counts(adapter: Adapter, store: SealStore) -> None:
    for height in (1, 2, 9):
        store.save(build_seal(0, height))
    assert adapter.seals().load(build_seal(0, 9).validator) == build_seal(0, 9)


def test_no_second_seal_of_a_height_and_none_of_a_lower_one(adapter: Adapter, store: SealStore) -> None:
    """ROUND-15: not even for a second process that runs on the same directory by mistake."""
    store.save(build_seal(0, 2))
    store.save(build_seal(0, 2))
    rival = sign(Seal(bytes(32), build_seal(0, 2).validator, 2, digest("rival")), identity("validator", 0))
    for seal in (rival, build_seal(0, 1)):
        for one in (store, adapter.seals()):
            with pytest.raises(LocalProtocolError, match="ROUND-15"):
                one.save(seal)
    assert adapter.seals().load(rival.validator) == build_seal(0, 2)
    store.save(sign(Seal(digest("another chain"), rival.validator, 1, digest("rival")), identity("validator", 0)))


def test_validators_do_not_share_a_seal(store: SealStore) -> None:
    first, second = build_seal(0, 1), build_seal(1, 1)
    store.save(first)
    store.save(second)
    assert [store.load(seal.validator) for seal in (first, second)] == [first, second]
