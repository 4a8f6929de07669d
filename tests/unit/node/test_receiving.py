"""Taking in the updates topic: what is kept, from where it is read again, and how little a flooder can have kept."""

import os
from collections.abc import Iterable
from dataclasses import replace
from functools import partial
from typing import get_args

from flobc.adapters.memory_stores import MemoryPayloads
from flobc.node.payload_transfer import MAX_FINISHED_UPDATES, MAX_VARIANTS, Receiver, build_records
from flobc.ports.stores import Payload
from flobc.ports.topics import Entry
from flobc.protocol.consensus.authentication import SENDING_RULES, authenticate
from flobc.protocol.merkle import payload_root
from flobc.protocol.messages import (
    Presence,
    Record,
    Request,
    Status,
    UpdateHeader,
    compute_update_id,
    encode_record,
    get_record_type,
)
from tests.support.dialogue import Chain, build_params
from tests.support.hand_scheduler import HandScheduler
from tests.support.payloads import build_payload
from tests.support.work import counting_work


def build(number: int, base: int = 0) -> Payload:
    """One of many payloads under one identity."""
    return build_payload(0, base, chunks=(f"chunk {number}".encode(), b"end"))


class Scene:
    """A receiver that wants updates of some bases, and what it hands on."""

    def __init__(self) -> None:
        self.bases = {0, 1}
        self.delivered: list[bytes] = []
        self.scheduler = HandScheduler()
        self.payloads = MemoryPayloads()
        self.receiver = Receiver(
            self.payloads,
            self.scheduler,
            lambda header: header.base_height in self.bases,
            lambda headers: self.delivered.extend(map(compute_update_id, headers)),
            lambda join: None,
        )
        self.offset = 0

    def send(self, *payloads: Payload, chunks: bool = True) -> None:
        for payload in payloads:
            records = list(build_records(payload))
            for record in records if chunks else records[:1]:
                self.receiver.take([Entry(3, self.offset, record)])
                self.offset += 1
        self.scheduler.run()


def test_of_one_identity_two_headers_are_taken_in_and_no_more() -> None:
    """ROUND-2: two convict their trainer; each further one would only take room, on disk too."""
    scene = Scene()
    scene.send(*(build(number) for number in range(20)))
    assert len(scene.delivered) == MAX_VARIANTS
    assert len(scene.payloads.list_headers()) == MAX_VARIANTS
    scene.send(build(0, base=1))
    assert len(scene.delivered) == MAX_VARIANTS + 1, "another identity of the same trainer is none of it"


def test_a_wanted_update_is_read_again_after_a_restart_although_it_is_stored() -> None:
    """A power cut may damage what was not flushed, at all validators at once; Kafka has it."""
    scene = Scene()
    scene.send(build(0))
    scene.send(build(0, base=1))
    assert scene.receiver.get_positions() == {3: 0}
    scene.bases.remove(0)
    scene.receiver.forget_unwanted()
    assert scene.receiver.get_positions() == {3: 3}
    scene.bases.remove(1)
    scene.receiver.forget_unwanted()
    assert scene.receiver.get_positions() == {3: 6}


def test_an_incomplete_update_is_awaited_while_it_is_wanted() -> None:
    scene = Scene()
    scene.send(build(0), chunks=False)
    assert scene.receiver.get_positions() == {3: 0}
    scene.bases.clear()
    scene.receiver.forget_unwanted()
    assert scene.receiver.get_positions() == {3: 1}
    assert scene.delivered == []


def test_a_stored_update_is_not_stored_again_however_many_follow_it() -> None:
    scene = Scene()
    scene.bases = set(range(MAX_FINISHED_UPDATES + 1))
    for _ in range(2):
        scene.send(*(build(0, base) for base in scene.bases))
    assert len(scene.delivered) == len(scene.bases)


class MembersScene:
    """A receiver that knows a chain's members."""

    def __init__(self) -> None:
        self.chain = Chain(params=build_params(mode="allowlist"))
        self.relayed: list[Request] = []
        self.unused: list[bytes] = []
        self.scheduler = HandScheduler()
        self.receiver = Receiver(
            MemoryPayloads(),
            self.scheduler,
            wants=lambda _: True,
            deliver=lambda _: None,
            relay=self.relayed.append,
            authenticate=partial(authenticate, self.chain.state),
            on_unused=lambda record, _: self.unused.append(record),
        )

    def take(self, records: Iterable[bytes]) -> None:
        self.receiver.take([Entry(0, offset, record) for offset, record in enumerate(records)])


def test_nothing_is_decoded_unless_a_member_has_signed_it() -> None:
    """WIRE-12, WIRE-17: only the kinds of this topic cost a signature check, and only in a member's name."""
    scene = MembersScene()
    chain = scene.chain
    genuine_batch = chain.vote(0, chain.update(0))

    for kind in get_args(Record):
        member = (chain.trainers if kind in (Presence, UpdateHeader) else chain.validators)[0].public_key
        prefix = bytes([get_record_type(kind)]) + chain.state.chain
        records = [b"", genuine_batch, prefix + os.urandom(150), prefix + member + os.urandom(120)]
        with counting_work() as work:
            scene.take(records)

        rule = SENDING_RULES[kind]
        is_checked = "updates" in rule.topics and rule.senders is not None and rule.senders.include(chain.state, member)
        assert work == ({"signatures": 1} if is_checked else {}), kind
        assert scene.unused[-len(records) :] == records
    assert not scene.relayed


def test_only_the_newest_presence_waits_for_a_payload_and_only_copies_of_parts_are_unused() -> None:
    scene = MembersScene()
    header = scene.chain.update(0, payload_root=payload_root([b"chunk"]), size_bytes=5)
    parts = list(build_records(Payload(header, (b"chunk",))))
    scene.take(parts)
    assert not scene.unused
    scene.take(parts)
    assert scene.unused == parts

    presences = [scene.chain.build_presence(0, Status.STOPPED, number=number) for number in (1, 3, 2)]
    scene.take(map(encode_record, [*presences, replace(presences[0], number=9)]))
    assert not scene.relayed
    scene.scheduler.run()
    assert scene.relayed == [presences[1]]
