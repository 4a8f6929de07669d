"""Verifies each block that a chain makes during a load test, once, so that the checks cost the same at any height."""

import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from flobc.chain.block_checks import read_certified_state
from flobc.errors import FlobcError, TransientError, VerificationError
from flobc.node.round_results import find_result_defect
from flobc.ops.load_test.delivery_check import DecisionLog
from flobc.ports.ledger_client import LedgerPeer, build_light_client
from flobc.protocol.blocks import Block
from flobc.protocol.configuration import Configuration
from flobc.protocol.consensus.unmasking import find_unmasking_defect
from flobc.protocol.genesis import Genesis
from flobc.protocol.identity import short_id
from flobc.protocol.roles.light_client import require_body

FETCHERS = 8
"""Requests that run at once. Through the Kubernetes API, each one mostly waits."""
BATCH_BLOCKS = 64
POLL_S = 0.5


class BlockVerifier:
    """Verifies the blocks after ``start`` and enters them in ``decisions``; use it as a context manager.

    A thread keeps up with the chain while nodes start and warm up. ``pausing`` stops it, so that it takes no processor
    time from a measurement.

    Args:
        genesis: The chain's genesis.
        ledger: The source of the blocks.
        start: The height of the last block that is not verified in full. Its certificate proves the blocks before it.
        get_height: Returns the height of the chain's newest block.
        find_archived: Returns a block that ledgers have deleted, as during a long measurement, or None.

    Raises:
        VerificationError: If the block at ``start`` is not certified.
        TransientError: If no ledger has it.
    """

    def __init__(
        self,
        genesis: Genesis,
        ledger: LedgerPeer,
        start: int,
        get_height: Callable[[], int],
        find_archived: Callable[[int], Block | None] = lambda _: None,
    ) -> None:
        self.start = start
        self._genesis = genesis
        self._ledger = ledger
        self._get_height = get_height
        self._find_archived = find_archived
        self._client = build_light_client(genesis, ledger)
        if start > 0:
            block = self._fetch(start)
            self._client.jump(block.header, block.certificate)
        self.decisions = DecisionLog(genesis, start, self.get_configuration(start + 1).params.sync)

        self._lock = threading.RLock()
        self._failure: FlobcError | None = None
        self._stopped = threading.Event()
        self._fetchers = ThreadPoolExecutor(FETCHERS, "flobc-blocks")
        self._thread = threading.Thread(target=self._follow, name="flobc-verifier", daemon=True)

    def __enter__(self) -> BlockVerifier:
        self._thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._stopped.set()
        with self._lock:
            self._fetchers.shutdown(cancel_futures=True)

    @contextmanager
    def pausing(self) -> Iterator[None]:
        """Context manager: only the caller's ``catch_up`` reads blocks and changes ``decisions``."""
        with self._lock:
            yield

    def catch_up(self, height: int) -> None:
        """Verify all blocks up to this height.

        Raises:
            VerificationError: If a block is invalid, or decides an update again.
            TransientError: If no ledger has a block.
        """
        with self._lock:
            if self._failure is not None:
                raise self._failure
            while self.decisions.height < height and not self._stopped.is_set():
                batch = range(self.decisions.height + 1, height + 1)[:BATCH_BLOCKS]
                for block in self._fetchers.map(self._fetch, batch):
                    self._verify(block)

    def get_configuration(self, height: int) -> Configuration:
        """Return the configuration of a block whose parent is verified."""
        return self._client.get_configuration(height)

    def find_name(self, key: bytes) -> str:
        """Return a node's name, or the beginning of its key if no ledger has the state that names it."""
        if key in self._genesis.names:
            return self._genesis.names[key]
        try:
            return read_certified_state(self._genesis, self._ledger).get_name(key)
        except TransientError:
            return short_id(key)

    def check_model(self) -> bool:
        """Download the model of the newest verified block, and return whether the ledgers have it.

        Raises:
            DataError: If it does not have the block's digest.
        """
        return self._ledger.get_model(self._client.head.model) is not None

    def _follow(self) -> None:
        """Verify new blocks in the background until stopped. A failure is stored for ``catch_up`` to raise."""
        while not self._stopped.wait(POLL_S):
            with self._lock:
                try:
                    self.catch_up(self._get_height())
                except TransientError:
                    continue  # an upgrade may replace the ledgers; the next check fails if they stay away
                except FlobcError as error:
                    self._failure = error
                    return

    def _fetch(self, height: int) -> Block:
        block = self._ledger.get_block(height) or self._find_archived(height)
        if block is None:
            raise TransientError(f"No ledger has block {height}; see the ledgers' logs.", delay_s=1.0)
        return block

    def _verify(self, block: Block) -> None:
        """Make the checks of ``flobc verify`` that need neither the log nor a model."""
        parent = self._client.head
        self._client.accept(block.header, block.certificate)
        require_body(block)

        params = self.get_configuration(block.height).params
        defect = find_result_defect(params, parent, block) or find_unmasking_defect(params, block.body)
        if defect is not None:
            raise VerificationError(block.height, *defect)
        self.decisions.add(block)
