"""A second process checks the signatures of a log. This saves work, and never changes the result."""

import dataclasses
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from flobc.chain import signatures, verification
from flobc.chain.readers.directory import DirectoryReader, open_archive
from flobc.chain.verification import Verification, verify_chain
from flobc.protocol import identity, messages
from flobc.protocol.messages import VoteBatch, decode_record, encode_record, sign
from tests.support import small_chain as chain


@pytest.fixture
def checked(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[bytes]]:
    """The signatures that this process checks itself. It starts with empty caches, and has one helper."""
    actual: list[bytes] = []
    verify = identity._verify
    monkeypatch.setattr(identity, "_verify_cached", lambda *signed: actual.append(signed[2]) or verify(*signed))
    monkeypatch.setattr(identity, "_known_valid", identity._KnownValid())
    monkeypatch.setattr(verification, "count_helpers", lambda _: 1)
    messages.verify_header.cache_clear()
    yield actual
    messages.verify_header.cache_clear()


@pytest.mark.parametrize("batch", [1, 5, 1000])
def test_the_first_process_checks_no_valid_signature(
    small_chain: Path, checked: list[bytes], monkeypatch: pytest.MonkeyPatch, batch: int
) -> None:
    monkeypatch.setattr(signatures, "BATCH", batch)
    alone = verify_chain(open_archive(small_chain), full=False)
    assert len(checked) > 20
    checked.clear()
    messages.verify_header.cache_clear()
    with closing(Verification(open_archive(small_chain), full=False, apart=True)) as apart:
        assert apart.run() == alone
    assert not checked


@pytest.mark.usefixtures("checked")
@pytest.mark.parametrize("helper_reads", ["the same log", "the log without the forgery"])
def test_invalid_signature_is_rejected(
    small_chain: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, helper_reads: str
) -> None:
    """WIRE-9: a signature that is valid for one message does not count for a changed one."""
    root = chain.copy_chain(small_chain, tmp_path / "run")
    records = chain.read_records(root)
    place, batch = next(each for each in enumerate(map(decode_record, records)) if isinstance(each[1], VoteBatch))
    forged = dataclasses.replace(batch, votes=batch.votes[:1])
    chain.write_records(root, [*records[:place], encode_record(forged), *records[place:]])
    if helper_reads != "the same log":
        monkeypatch.setattr(DirectoryReader, "copy", lambda _: open_archive(small_chain))
    with closing(Verification(open_archive(root), full=False, apart=True)) as apart:
        report = apart.run()
    sound = verify_chain(open_archive(small_chain), full=False)
    assert (report.head, report.rejected_records) == (sound.head, sound.rejected_records + 1)


def test_invalid_records_are_not_searched_for_more_signatures(small_chain: Path) -> None:
    batch = next(each for each in map(decode_record, chain.read_records(small_chain)) if isinstance(each, VoteBatch))
    good, bad = batch.headers[0], dataclasses.replace(batch.headers[1], norm=batch.headers[1].norm + 1)
    validator = next(each for each in chain.get_validators() if each.public_key == batch.validator)

    def find(record: VoteBatch, validators: tuple[bytes, ...] = (batch.validator,)) -> list[bytes]:
        return [signature for _, _, signature in signatures._find_valid(encode_record(record), validators)]

    mixed = sign(dataclasses.replace(batch, headers=(good, bad, good)), validator)
    assert find(mixed) == [mixed.signature, good.signature]
    assert not find(batch, validators=())
    assert not find(dataclasses.replace(batch, headers=(good,)))
    assert not find(sign(dataclasses.replace(batch, headers=(good,) * 2000), validator))


def test_verification_continues_alone_if_the_second_process_ends(
    small_chain: Path, checked: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(signatures, "_serve", lambda _archive, connection: connection.send((2, [])))
    with closing(Verification(open_archive(small_chain), full=False, apart=True)) as apart:
        report = apart.run()
    assert len(checked) > 20
    assert report == verify_chain(open_archive(small_chain), full=False)


@pytest.mark.usefixtures("checked")
def test_verification_works_if_no_process_can_be_started(small_chain: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse() -> int:
        raise BlockingIOError("the limit of processes is reached")

    monkeypatch.setattr(os, "fork", refuse)
    with closing(Verification(open_archive(small_chain), full=False, apart=True)) as apart:
        assert apart.run().complete
