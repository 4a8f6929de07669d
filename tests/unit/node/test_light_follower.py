"""A trainer trusts only a quorum of the validators in force, and survives any answer of its ledger."""

import dataclasses
from collections.abc import Callable, Iterator

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from numpy.typing import NDArray

from flobc.adapters.memory_stores import MemoryBlocks, MemoryModels
from flobc.errors import DataError, FlobcError, RemoteProtocolError, TransientError, VerificationError
from flobc.node import light_follower
from flobc.node.light_follower import LightFollower
from flobc.protocol.blocks import EMPTY_BODY, Block, Header, compute_header_digest
from flobc.protocol.consensus.state import ChainState, CoreState, build_initial_state, decode_state
from flobc.protocol.encoding import decode, encode
from flobc.protocol.identity import Identity
from flobc.protocol.messages import Seal, encode_record, sign
from flobc.protocol.roles.light_client import LightClient
from flobc.protocol.trust import TrustState
from tests.support.dialogue import Chain, digest, fingerprint, identity
from tests.support.hand_scheduler import HandScheduler
from tests.support.light import verify_headers
from tests.support.memory_peers import MemoryLedgerPeer
from tests.support.memory_stores import MemoryStates

ROUNDS = 3


def play() -> tuple[Chain, list[bytes]]:
    """A chain, and the encoded core state that each block commits to."""
    chain, states = Chain(), []
    for _ in range(ROUNDS):
        chain.close_round()
        states.append(encode(chain.state.core))
        chain.commit()
    return chain, states


CHAIN, STATES = play()
OTHER = Chain(salt="other")
OTHER.play_round()


@pytest.fixture(autouse=True)
def short_retries(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(light_follower, "RETRY_S", 0.001)


def build_stores() -> tuple[MemoryBlocks, MemoryStates]:
    blocks, states = MemoryBlocks(build_initial_state(CHAIN.genesis).head_digest), MemoryStates()
    for block, state in zip(CHAIN.blocks, STATES, strict=True):
        blocks.append(block)
        states.put(block.header.state, state)
    return blocks, states


class Ledger(MemoryLedgerPeer):
    """A ledger whose first blocks and states pass through the given functions. Its later answers are honest.

    It has no block yet when it is asked for its newest, so it is followed from the genesis.
    """

    def __init__(self, stories: list[Callable[[Block], Block]], states: list[Callable[[bytes], bytes | None]]) -> None:
        blocks, held = build_stores()
        super().__init__(CHAIN.genesis, blocks, held, MemoryModels())
        self.stories, self.states = stories, states

    def get_head(self) -> Block | None:
        return None

    def follow(self, height: int) -> Iterator[Block]:
        for block in super().follow(height):
            yield self.stories.pop(0)(block) if self.stories else block

    def get_state(self, digest: bytes) -> bytes | None:
        data = super().get_state(digest)
        return self.states.pop(0)(data) if self.states and data is not None else data


class Trainer:
    """A follower of a ledger, and the states that it delivered."""

    def __init__(self, ledger: MemoryLedgerPeer) -> None:
        self.ledger = ledger
        self.scheduler = HandScheduler()
        self.follower = LightFollower(CHAIN.genesis, ledger, self.scheduler, CHAIN.genesis.trainers)
        self.states: list[ChainState] = []
        self.published: list[bytes] = []

    def start(self) -> None:
        self.follower.start(on_block=self.states.append, on_publish=self.published.append)

    def live(self, blocks: int = ROUNDS) -> None:
        """Follow until this many blocks were delivered."""
        self.start()
        try:
            assert self.scheduler.run_until(lambda: len(self.states) >= blocks), "no further block came"
        finally:
            self.ledger.close()
            self.follower.stop(10)
        self.scheduler.run()
        assert not self.follower._thread.is_alive()

    def require_truth(self, since: int = 1) -> None:
        """Every block from this height was delivered once, in order, each with the state that the log makes."""
        assert [state.head for state in self.states] == [
            dataclasses.replace(block, body=EMPTY_BODY) for block in CHAIN.blocks[since - 1 :]
        ]
        for state, data in zip(self.states, STATES[since - 1 :], strict=True):
            core = decode(CoreState, data)
            newest = {key: known for key, known in core.known.items() if known.base_height == core.height - 1}
            assert state.core == dataclasses.replace(
                core, trust=TrustState(), norm_bounds={}, base_models={}, known=newest
            )


def raising(error: Exception) -> Callable[[object], None]:
    def fail(_: object) -> None:
        raise error

    return fail


def seal_with(header: Header, signers: list[Identity]) -> tuple[Seal, ...]:
    value = compute_header_digest(header)
    seals = [sign(Seal(header.chain, key.public_key, header.height, value), key) for key in signers]
    return tuple(sorted(seals, key=lambda seal: seal.validator))


def forge(block: Block, **changes: object) -> Block:
    """Another header under the certificate of this one."""
    return dataclasses.replace(block, header=dataclasses.replace(block.header, **changes))  # type: ignore[arg-type]


def forge_with_strangers(block: Block) -> Block:
    header = dataclasses.replace(block.header, model=digest("forged"))
    return dataclasses.replace(
        block, header=header, certificate=seal_with(header, [identity("stranger", i) for i in range(3)])
    )


def forge_with_too_few(block: Block) -> Block:
    header = dataclasses.replace(block.header, model=digest("forged"))
    return dataclasses.replace(block, header=header, certificate=seal_with(header, list(CHAIN.validators[:2])))


def repeat_a_seal(block: Block) -> Block:
    header = dataclasses.replace(block.header, model=digest("forged"))
    signers = [CHAIN.validators[0], CHAIN.validators[0], CHAIN.validators[1]]
    return dataclasses.replace(block, header=header, certificate=seal_with(header, signers))


def break_a_signature(block: Block) -> Block:
    first, *others = block.certificate
    return dataclasses.replace(
        block, certificate=(dataclasses.replace(first, signature=bytes(len(first.signature))), *others)
    )


FORGERIES: dict[str, Callable[[Block], Block]] = {
    "another model": lambda block: forge(block, model=digest("forged")),
    "another state": lambda block: forge(block, state=digest("forged")),
    "another height": lambda block: forge(block, height=block.height + 1),
    "another parent": lambda block: forge(block, parent=digest("forged")),
    "another chain": lambda _: OTHER.blocks[0],
    "the wrong place": lambda block: CHAIN.blocks[block.height % ROUNDS],
    "no certificate": lambda block: dataclasses.replace(block, certificate=()),
    "one seal less": lambda block: dataclasses.replace(block, certificate=block.certificate[1:]),
    "seals in disorder": lambda block: dataclasses.replace(block, certificate=block.certificate[::-1]),
    "a broken signature": break_a_signature,
    "strangers' seals": forge_with_strangers,
    "two of three seals": forge_with_too_few,
    "one seal twice": repeat_a_seal,
}
LIES: dict[str, Callable[[bytes], bytes | None]] = {
    "none": lambda _: None,
    "empty": lambda _: b"",
    "cut": lambda data: data[:-1],
    "longer": lambda data: data + b"\0",
    "of another block": lambda data: STATES[(STATES.index(data) + 1) % ROUNDS],
    "bent": lambda data: data[:40] + bytes([data[40] ^ 1]) + data[41:],
}
TROUBLE: list[FlobcError] = [
    TransientError("the ledger is away", 0.001),
    DataError("what the ledger holds is damaged; ask another one"),
    RemoteProtocolError("WIRE-1", "a block", "something else"),
    VerificationError(1, "CHAIN-8", "the ledger lies"),
]


def test_follows_from_the_genesis() -> None:
    trainer = Trainer(Ledger([], []))
    assert trainer.follower.state.height == 0
    assert fingerprint(trainer.follower.state) == fingerprint(build_initial_state(CHAIN.genesis))
    trainer.live()
    trainer.require_truth()
    assert trainer.follower.state is trainer.states[-1]


def test_its_state_moves_on_the_loop_alone() -> None:
    trainer = Trainer(Ledger([], []))
    before = trainer.follower.state
    trainer.start()
    assert trainer.scheduler.run_until(lambda: not trainer.scheduler._ready.empty())
    assert trainer.follower.state is before
    assert trainer.scheduler.run_until(lambda: bool(trainer.states))
    trainer.ledger.close()
    trainer.follower.stop(10)


@pytest.mark.slow
@pytest.mark.parametrize("height", range(ROUNDS))
@pytest.mark.parametrize("name", FORGERIES)
def test_a_forged_block_is_never_delivered_and_the_genuine_one_is_taken_later(name: str, height: int) -> None:
    """CHAIN-6, CHAIN-8: whatever of header and certificate is false, the head stays."""
    genuine: list[Callable[[Block], Block]] = [lambda block: block] * height
    ledger = Ledger([*genuine, FORGERIES[name]], [])
    trainer = Trainer(ledger)
    trainer.live()
    assert ledger.stories == []
    trainer.require_truth()


@pytest.mark.parametrize("height", range(ROUNDS))
@pytest.mark.parametrize("name", LIES)
def test_a_false_state_is_never_delivered(name: str, height: int) -> None:
    ledger = Ledger([], [lambda data: data] * height + [LIES[name]])
    trainer = Trainer(ledger)
    trainer.live()
    assert ledger.states == []
    trainer.require_truth()


@pytest.mark.parametrize("error", TROUBLE, ids=lambda error: type(error).__name__)
def test_outlives_every_error_of_its_ledger(error: FlobcError) -> None:
    ledger = Ledger([raising(error), lambda block: block, raising(error)], [raising(error), raising(error)])  # type: ignore[list-item]
    trainer = Trainer(ledger)
    trainer.live()
    assert ledger.stories == ledger.states == []
    trainer.require_truth()


@settings(max_examples=settings().max_examples * 2 // 5)
@given(
    st.lists(st.sampled_from([None, *FORGERIES.values(), *map(raising, TROUBLE)]), max_size=8),
    st.lists(st.sampled_from([None, *LIES.values(), *map(raising, TROUBLE)]), max_size=8),
)
def test_any_story_ends_with_the_true_chain(stories: list, states: list) -> None:
    ledger = Ledger(
        [forgery or (lambda block: block) for forgery in stories], [lie or (lambda data: data) for lie in states]
    )
    trainer = Trainer(ledger)
    trainer.live()
    trainer.require_truth()


class ShortStreams(Ledger):
    """A ledger whose streams end by themselves, which the port forbids and a proxy between may do."""

    def __init__(self) -> None:
        super().__init__([], [])
        self.opened: list[int] = []

    def follow(self, height: int) -> Iterator[Block]:
        self.opened.append(height)
        if len(self.opened) % 2:
            yield next(super().follow(height))


def test_continues_after_a_stream_that_ended() -> None:
    ledger = ShortStreams()
    trainer = Trainer(ledger)
    trainer.live()
    trainer.require_truth()
    assert ledger.opened[:5] == [1, 2, 2, 3, 3]


def test_an_ended_stream_is_not_asked_for_again_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """A ledger that ends every stream must not be asked as fast as this machine can."""
    monkeypatch.setattr(light_follower, "RETRY_S", 60.0)
    ledger = ShortStreams()
    trainer = Trainer(ledger)
    trainer.live(blocks=1)
    assert ledger.opened == [1]


def test_a_stop_does_not_wait_for_the_next_try(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(light_follower, "RETRY_S", 60.0)
    trainer = Trainer(Ledger([lambda block: block, raising(TROUBLE[0])], []))  # type: ignore[list-item]
    trainer.live(blocks=1)
    assert len(trainer.states) == 1


def test_published_records_go_to_the_callback_and_change_no_state() -> None:
    trainer = Trainer(Ledger([], []))
    trainer.live(blocks=1)
    follower = trainer.follower
    seal = CHAIN.blocks[0].certificate[0]
    before = follower.state
    assert not follower.is_waiting(type(seal))
    assert not follower.publish(encode_record(seal))
    assert trainer.published == [encode_record(seal)]
    assert follower.state is before


@given(st.integers(0, ROUNDS - 1), st.data())
def test_a_state_with_any_bit_changed_is_refused(index: int, data: st.DataObject) -> None:
    """CHAIN-8: the digest is checked before anything is read."""
    state, wanted = bytearray(STATES[index]), CHAIN.blocks[index].header.state
    assert encode(decode_state(bytes(state), wanted)) == state
    state[data.draw(st.integers(0, len(state) - 1))] ^= 1 << data.draw(st.integers(0, 7))
    with pytest.raises(RemoteProtocolError) as caught:
        decode_state(bytes(state), wanted)
    assert caught.value.rule == "CHAIN-8"


@pytest.mark.parametrize("name", FORGERIES)
def test_the_client_keeps_its_head_when_it_refuses(name: str) -> None:
    client = LightClient(CHAIN.genesis)
    client.accept(CHAIN.blocks[0].header, CHAIN.blocks[0].certificate)
    forged = FORGERIES[name](CHAIN.blocks[1])
    with pytest.raises(VerificationError) as caught:
        client.accept(forged.header, forged.certificate)
    assert caught.value.height in (2, forged.height)
    assert (client.head, client.head_digest) == (CHAIN.blocks[0].header, CHAIN.blocks[1].header.parent)
    client.accept(CHAIN.blocks[1].header, CHAIN.blocks[1].certificate)
    assert client.head == CHAIN.blocks[1].header


@pytest.mark.parametrize(("height", "name"), [(1, "another chain"), (1, "the wrong place"), (3, "no certificate")])
def test_the_client_jumps_to_no_false_and_to_no_older_block(height: int, name: str) -> None:
    client = LightClient(CHAIN.genesis)
    client.jump(CHAIN.blocks[1].header, CHAIN.blocks[1].certificate)
    before = client.head
    target = CHAIN.blocks[height - 1] if name == "the wrong place" else FORGERIES[name](CHAIN.blocks[height - 1])
    with pytest.raises(VerificationError):
        client.jump(target.header, target.certificate)
    assert client.head == before
    client.accept(CHAIN.blocks[2].header, CHAIN.blocks[2].certificate)
    assert client.head == CHAIN.blocks[2].header


def test_headers_alone_prove_a_chain() -> None:
    assert verify_headers(CHAIN.genesis, CHAIN.blocks) == CHAIN.blocks[-1].header
    with pytest.raises(VerificationError):
        verify_headers(CHAIN.genesis, CHAIN.blocks[1:])
    with pytest.raises(VerificationError):
        verify_headers(OTHER.genesis, CHAIN.blocks)


def test_no_model_comes_with_another_digest() -> None:
    models = MemoryModels()
    model: NDArray[np.float32] = np.arange(4, dtype=np.float32)
    models.put(digest("another"), model)
    with pytest.raises(DataError):
        MemoryLedgerPeer(CHAIN.genesis, *build_stores(), models).get_model(digest("another"))


class Grown(Ledger):
    """A ledger that has blocks already; ``heads`` change its first answers about the newest one."""

    def __init__(self, height: int, heads: list[Callable[[Block], Block]], states: list) -> None:
        super().__init__([], states)
        self.height, self.heads, self.asked = height, heads, list[int]()

    def get_head(self) -> Block | None:
        newest = CHAIN.blocks[self.height - 1]
        return self.heads.pop(0)(newest) if self.heads else newest

    def follow(self, height: int) -> Iterator[Block]:
        self.asked.append(height)
        yield from super().follow(height)


@pytest.mark.parametrize("height", range(1, ROUNDS + 1))
def test_begins_at_the_newest_block_and_asks_for_no_older_one(height: int) -> None:
    """CHAIN-6: without a reconfiguration, a certificate proves its block by itself."""
    ledger = Grown(height, [], [])
    trainer = Trainer(ledger)
    trainer.live(blocks=ROUNDS + 1 - height)
    trainer.require_truth(since=height)
    assert ledger.asked[0] == height + 1
    assert trainer.follower.caught_up


@pytest.mark.parametrize("name", [name for name in FORGERIES if name not in ("the wrong place", "another chain")])
def test_a_forged_newest_block_is_never_delivered(name: str) -> None:
    ledger = Grown(2, [FORGERIES[name]], [])
    trainer = Trainer(ledger)
    trainer.live(blocks=ROUNDS - 1)
    assert ledger.heads == []
    trainer.require_truth(since=2)


@pytest.mark.parametrize("name", LIES)
def test_a_false_state_of_the_newest_block_is_never_delivered(name: str) -> None:
    ledger = Grown(2, [], [LIES[name]])
    trainer = Trainer(ledger)
    trainer.live(blocks=ROUNDS - 1)
    assert ledger.states == []
    trainer.require_truth(since=2)
