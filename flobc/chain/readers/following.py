"""Read the blocks of a chain and wait for new ones. The chain is at ledgers, in a directory or in an export."""

from __future__ import annotations

import functools
import itertools
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.grpc import LedgerClient, Timeouts, TlsSettings
from flobc.chain.readers.directory import open_chain
from flobc.chain.readers.remote import LedgerReader
from flobc.chain.run_directory import load_genesis, require_usable
from flobc.chain.system_directory import is_served, is_system_directory, load_plan
from flobc.errors import DataError, RemoteProtocolError, VerificationError
from flobc.ports.peers import ChainReader
from flobc.protocol.blocks import EMPTY_BODY, Block
from flobc.protocol.consensus.machine import fold_log
from flobc.protocol.consensus.state import ChainState, CoreState, decode_state
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.roles.checkpoint import resume

POLL_S = 0.5
"""Time between two checks of a directory for new blocks."""
REST = 4
MAX_REST_S = 5.0
"""After each read of a directory, wait 4 times as long as the read took, at most 5 s.

Each read starts at the beginning of the log. Without this pause, a long log would keep a CPU core busy.
"""
FETCHERS = 4
AHEAD = 64
"""Existing blocks are fetched by ``FETCHERS`` threads, in batches of ``AHEAD`` blocks."""
FOLLOWING = Timeouts(retry_s=2.0)
"""Report an unreachable ledger after 2 s, so that viewers soon see that no new blocks arrive. The caller retries."""
ASKING = Timeouts(call_s=5.0, stream_s=60.0, retry_s=0.5)
"""These timeouts are short, because a web page waits for the answers."""


@dataclass(frozen=True)
class SeenBlock:
    """A block that a ledger or directory returned. It has not been verified.

    ``core`` is the core state to which the block's header commits, or None if it is not available. ``missing`` says why
    the block's body is not available, or is None if the body is available.
    """

    block: Block
    core: CoreState | None
    missing: str | None = None


class LedgerSource:
    """Reads a growing chain from its ledgers.

    If ``genesis`` is not given, the genesis is read from the ledgers and not verified. Users must then compare the
    chain id with an id that they trust.

    **Raises** TransientError if ``genesis`` is not given and no ledger answers, and DataError if the ledgers have no
    valid genesis.
    """

    def __init__(
        self,
        addresses: Sequence[str],
        tls: TlsSettings | None = None,
        genesis: Genesis | None = None,
        following: Timeouts = FOLLOWING,
    ) -> None:
        self.name = ",".join(addresses)
        self._addresses = tuple(addresses)
        self._tls = tls
        self._ledger = LedgerClient(addresses, tls, following)
        self._pages = LedgerClient(addresses, tls, ASKING)
        try:
            self.genesis = require_usable(genesis or self._ledger.get_genesis(), self.name)
        except BaseException:
            self.close()
            raise

    def read_height(self) -> int:
        """Return the height of the newest block at the ledgers. **Raises** TransientError, DataError."""
        head = self._ledger.get_head()
        return 0 if head is None else head.height

    def read_first(self) -> int:
        """Return the height of the oldest block that the ledgers have.

        **Raises** TransientError, DataError, and VerificationError if a ledger names a block that is not certified.
        """
        checkpoint = self._ledger.get_checkpoint()
        if checkpoint is None:
            return 1
        try:
            resume(self.genesis, checkpoint)
        except VerificationError:
            self._ledger.distrust()
            raise
        return checkpoint.height

    def follow(self, height: int, *, states: bool = True) -> Iterator[SeenBlock]:
        """Yield each block from ``height`` on, and wait for new blocks. **Raises** TransientError, DataError.

        If ``states`` is False, core states are not fetched. Existing blocks are fetched in parallel, because each
        request mostly waits for the network.
        """
        fetch = functools.partial(self._fetch, states=states)
        top = self.read_height()
        with ThreadPoolExecutor(FETCHERS, "flobc-explorer-fetch") as executor:
            for start in range(height, top + 1, AHEAD):
                yield from executor.map(fetch, range(start, min(start + AHEAD, top + 1)))
        for head in self._ledger.follow(max(height, top + 1)):
            yield fetch(head.height)

    def get_block(self, height: int) -> Block | None:
        """Return a block with its body, or None. **Raises** TransientError, DataError."""
        return self._pages.get_block(height)

    def list_certified(self, height: int, limit: int) -> list[Block]:
        """Return up to ``limit`` consecutive blocks, with empty bodies. **Raises** TransientError, DataError."""
        return self._ledger.list_blocks(height, limit)

    def read_tests(self) -> dict[int, dict[str, float]]:
        """Return no test results, because ledgers have no test set."""
        return {}

    def open_chain(self) -> ChainReader:
        """Open an archive of the blocks that the ledgers have now. **Raises** TransientError, DataError."""
        reader = LedgerReader(self._addresses, self._tls)
        if get_chain_id(reader.genesis) != get_chain_id(self.genesis):
            reader.close()
            raise DataError(f"The ledgers at {self.name} serve another chain; check the explorer's FLOBC_LEDGERS.")
        return reader

    def close(self) -> None:
        """Close all connections."""
        self._ledger.close()
        self._pages.close()

    def _fetch(self, height: int, *, states: bool) -> SeenBlock:
        """Return a block, with an empty body if the body is not available. **Raises** TransientError, DataError."""
        missing = "the ledger has lost it"
        try:
            block = self._ledger.get_block(height)
        except DataError as error:
            block = None
            missing = str(error)
        if block is not None:
            return SeenBlock(block, self._read_core(block) if states else None)
        heads = self._ledger.list_blocks(height, 1)
        if not heads:
            raise DataError(f"The ledger at {self.name} has lost block {height}; use another ledger.")
        return SeenBlock(heads[0], None, missing)

    def _read_core(self, block: Block) -> CoreState | None:
        """Return a block's core state, or None if it is missing or damaged. Web pages can do without the state."""
        try:
            data = self._ledger.get_state(block.header.state)
            return None if data is None else decode_state(data, block.header.state)
        except (DataError, RemoteProtocolError):
            return None


class DirectorySource:
    """Reads the chain in a run's directory, which may still grow, in a stopped system's directory or in an export.

    **Raises** DataError if there is no chain.
    """

    def __init__(self, path: Path) -> None:
        self.name = str(path)
        self._path = path
        self._closed = threading.Event()
        with closing(open_chain(path)) as reader:
            self.genesis = reader.genesis

    def read_height(self) -> int:
        """Return the newest stored block's height. **Raises** DataError."""
        with closing(self.open_chain()) as reader:
            return reader.height

    def read_first(self) -> int:
        """Return the height of the oldest stored block. **Raises** DataError."""
        with closing(self.open_chain()) as reader:
            return reader.first

    def follow(self, height: int, *, states: bool = True) -> Iterator[SeenBlock]:
        """Yield each block from ``height`` on, and wait for new blocks. **Raises** DataError.

        If ``states`` is True, core states are computed from the whole log, because a run's directory does not store
        states.
        """
        fold = _Fold()
        while not self._closed.is_set():
            start_s = time.thread_time()
            with closing(self.open_chain()) as reader:
                if states and reader.height >= height:
                    fold.take(reader)
                for number in range(max(height, reader.first), reader.height + 1):
                    block = reader.block(number)
                    if block is None:
                        raise DataError(f"Block {number} is missing in {self.name}; run flobc verify.")
                    yield SeenBlock(block, fold.cores.pop(number, None))
                height = max(height, reader.height + 1)
                fold.cores.clear()
            self._closed.wait(max(POLL_S, min(REST * (time.thread_time() - start_s), MAX_REST_S)))

    def get_block(self, height: int) -> Block | None:
        """Return a block with its body, or None. **Raises** DataError."""
        with closing(self.open_chain()) as reader:
            return reader.block(height)

    def list_certified(self, height: int, limit: int) -> list[Block]:
        """Return up to ``limit`` consecutive blocks, with empty bodies. **Raises** DataError."""
        with closing(self.open_chain()) as reader:
            blocks = (reader.block(number) for number in range(height, min(height + limit, reader.height + 1)))
            whole = itertools.takewhile(lambda block: block is not None, blocks)
            return [Block(block.header, block.certificate, EMPTY_BODY) for block in whole if block is not None]

    def read_tests(self) -> dict[int, dict[str, float]]:
        """Return the test results of the models by height. **Raises** DataError."""
        with closing(self.open_chain()) as reader:
            return reader.tests()

    def open_chain(self) -> ChainReader:
        """Open an archive of the blocks that are stored now. **Raises** DataError."""
        return open_chain(self._path)

    def close(self) -> None:
        """End ``follow``."""
        self._closed.set()


ChainSource = LedgerSource | DirectorySource
"""A chain that may still grow. ``follow`` yields blocks as they arrive. ``open_chain`` reads the existing ones."""


class _Fold:
    """Derives core states from a log. ``cores`` maps the height of each closed round to its core state."""

    def __init__(self) -> None:
        self._state: ChainState | None = None
        self._taken = 0
        self.cores: dict[int, CoreState] = {}

    def take(self, reader: ChainReader) -> None:
        """Apply the records added since the last call. **Raises** DataError if the log is damaged."""
        if self._state is None:
            self._state = reader.begin()
        for step in fold_log(self._state, itertools.islice(reader.records(), self._taken, None)):
            self._taken += 1
            self._state = step.after
            if step.closed is not None:
                self.cores[step.closed.height] = step.after.core


def follow_blocks(source: ChainSource, height: int) -> Iterator[Block]:
    """Yield each complete block from ``height`` on, and wait for new blocks. Close ``source`` at the end.

    **Raises** DataError if a body is missing, TransientError if no ledger answers.
    """
    try:
        for seen in source.follow(height, states=False):
            if seen.missing is not None:
                raise DataError(f"Block {seen.block.height} is missing at {source.name}: {seen.missing}.")
            yield seen.block
    finally:
        source.close()


def open_source(root: Path) -> ChainSource:
    """Open the chain in a run's or system's directory, or in an export.

    **Raises** DataError if there is no chain, TransientError if a system's ledgers do not answer.
    """
    if root.is_dir() and is_system_directory(root) and is_served(root):
        return LedgerSource(load_plan(root).ledgers, None, load_genesis(root))
    return DirectorySource(root)
