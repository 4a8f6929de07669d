"""The follower of a trainer service: it takes certified blocks from ledgers, and reads no log."""

import logging
import threading
from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import NamedTuple

from flobc.errors import FlobcError, TransientError
from flobc.node.chain_followers import Follower
from flobc.ports.ledger_client import MAX_KEYS, LedgerPeer, build_light_client
from flobc.ports.scheduler import Scheduler
from flobc.protocol.blocks import Block, Header
from flobc.protocol.consensus.state import ChainState, CoreState, build_initial_state, decode_state
from flobc.protocol.consensus.state_proofs import StateProof, read_state_proof
from flobc.protocol.encoding import decode
from flobc.protocol.genesis import Genesis

RETRY_S = 1.0
STATE_ATTEMPTS = 10
"""A state is requested this often within ``RETRY_S``. One ledger can send a block just before the others store it."""
logger = logging.getLogger(__name__)


class _FetchedState(NamedTuple):
    """A core state or a part of it, and the number of trainers that this part leaves out."""

    core: CoreState
    num_unseen_trainers: int


class LightFollower(Follower):
    """Follows the ledgers on its own thread. ``state`` changes only on the scheduler's loop.

    It starts at the ledgers' newest block and needs no earlier ones, because the block's certificate proves it. After
    an error it does the same again, because the ledgers may have deleted the next block meanwhile. Every header must be
    certified by a quorum of the validators in force, and must prove the part of the state that the follower takes.

    Args:
        genesis: The chain. It is all that the follower trusts.
        ledger: Gives blocks and states. ``stop`` closes it.
        scheduler: The loop on which ``state`` changes.
        keys: The keys whose part of the state to follow. If there are none, it follows the whole state (CHAIN-47).
        on_next_step: Called on any thread with the newest header, and with the digest of the step that a ledger has
            announced for the next block (CHAIN-65).
        on_header: Called on the follower's thread with each certified header, before the loop gets its state.
    """

    def __init__(
        self,
        genesis: Genesis,
        ledger: LedgerPeer,
        scheduler: Scheduler,
        keys: Sequence[bytes] = (),
        on_next_step: Callable[[Header, bytes], None] = lambda _parent, _step: None,
        on_header: Callable[[Header], None] = lambda _: None,
    ) -> None:
        self.state = build_initial_state(genesis)
        self._ledger = ledger
        self._scheduler = scheduler
        self._keys = keys if len(keys) <= MAX_KEYS else ()  # more do not fit into a request
        self._on_next_step = on_next_step
        self._on_header = on_header
        self._client = build_light_client(genesis, ledger)

        self._on_block: Callable[[ChainState], None] = lambda _: None
        self._on_publish: Callable[[bytes], None] = lambda _: None
        self._start_height: int | None = None
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="flobc-follower", daemon=True)

    @property
    def caught_up(self) -> bool:
        """Whether this follower has applied the block that was the ledger's newest when it started.

        Before, ``state`` may be outdated.
        """
        return self._start_height is not None and self.state.height >= self._start_height

    def start(
        self,
        *,
        on_block: Callable[[ChainState], None] = lambda _: None,
        on_publish: Callable[[bytes], None] = lambda _: None,
    ) -> None:
        """Start to follow the ledger.

        Args:
            on_block: Called on the loop with the state after each block.
            on_publish: Sends a record to the updates topic, from which validators relay it. Trainers may not write to
                the log.
        """
        self._on_block = on_block
        self._on_publish = on_publish
        self._thread.start()

    def stop(self, timeout_s: float) -> None:
        """Close the ledger's client, and wait up to ``timeout_s`` for the thread to end."""
        self._stopping.set()
        self._ledger.close()  # otherwise the thread would wait for the next block
        self._thread.join(timeout_s)

    def publish(self, record: bytes) -> bool:
        """Pass a request to ``on_publish``. Return False, because the state changes with a later block."""
        self._on_publish(record)
        return False

    def _run(self) -> None:
        while not self._stopping.is_set():
            try:
                self._follow()
            except FlobcError as error:
                logger.warning("Cannot read blocks from a ledger, retrying: %s", error)
            self._stopping.wait(RETRY_S)

    def _follow(self) -> None:
        """Jump to the ledger's newest block, and take each later one until the stream ends."""
        newest_block = self._ledger.get_head()
        if newest_block is not None and newest_block.height > self._client.head.height:
            self._client.require_certified(newest_block.header, newest_block.certificate)
            self._take(newest_block)
        if self._start_height is None:
            self._start_height = self._client.head.height

        for block, state in self._ledger.follow_as_trainer(self._client.head.height + 1, self._keys, self._announce):
            head_height = self._client.head.height
            self._client.require_link(block.header, block.certificate, self._client.head_digest, head_height + 1)
            self._take(block, state)
            if self._stopping.is_set():
                return

    def _announce(self, height: int, step: bytes) -> None:
        head = self._client.head
        if height == head.height + 1:
            self._on_next_step(head, step)

    def _take(self, block: Block, attached: bytes = b"") -> None:
        """Get the state of a block, and pass it to the loop.

        Args:
            block: A block whose certificate is already checked.
            attached: The encoded state or state proof that came with the block. If it is empty, the state is fetched.

        Raises:
            TransientError: If no ledger has this state.
        """
        for _ in range(STATE_ATTEMPTS):
            fetched = self._fetch_state(block.header, attached)
            if fetched is not None or self._stopping.wait(RETRY_S / STATE_ATTEMPTS):
                break
        if fetched is None:
            raise TransientError(f"no ledger has the state of block {block.height} yet", RETRY_S)

        self._on_header(block.header)  # first, so that an error repeats this block
        self._client.follow(block.header, block.certificate)
        state = replace(self._client.build_state(block, fetched.core), unseen_trainers=fetched.num_unseen_trainers)
        self._scheduler.post(lambda: self._set_state(state))

    def _fetch_state(self, header: Header, attached: bytes) -> _FetchedState | None:
        """Return the state to which a header commits, or None if no ledger has it.

        If the follower has keys, only their part of the state is read, with a proof.
        """
        if not self._keys:
            data = attached or self._ledger.get_state(header.state)
            if data is None:
                return None
            return _FetchedState(decode_state(data, header.state), num_unseen_trainers=0)

        proof = decode(StateProof, attached) if attached else self._ledger.get_state_proof(header, self._keys)
        if proof is None:
            return None
        core = read_state_proof(proof, header, self._keys)
        return _FetchedState(core, num_unseen_trainers=proof.summary.num_trainers - len(core.trainers))

    def _set_state(self, state: ChainState) -> None:
        self.state = state
        self._on_block(state)
