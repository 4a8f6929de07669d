"""A made chain that a real ledger serves and a real explorer shows; a test makes it grow, lie and fail."""

import dataclasses
import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import httpx
import numpy as np
from numpy.typing import NDArray

from flobc.adapters.grpc import Timeouts
from flobc.adapters.grpc.ledger_server import LedgerServer
from flobc.adapters.memory_stores import MemoryBlocks, MemoryModels
from flobc.chain.readers.remote_ledgers import watch_ledgers
from flobc.errors import DataError
from flobc.explorer.server import WebServer
from flobc.explorer.state import Explorer
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.ports.telemetry import SILENCE, Meter
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.consensus.state_machine import fold_log
from flobc.protocol.encoding import encode
from flobc.protocol.genesis import ModelSpec, TensorSpec
from flobc.protocol.messages import Fault
from flobc.protocol.roles.log_checkpoint import Checkpoint, CheckpointKeeper
from tests.support.dialogue import Chain, digest
from tests.support.memory_stores import MemoryStates
from tests.support.waiting import PATIENCE_S

HOSTILE = "<script>alert(1)</script><img src=x onerror=alert(2)>\"'&{{7*7}}"
CLAIMS = {"num_examples": 2**64 - 1}
"""A trainer can claim any number in its update's header."""
LAST_MODEL = 59
"""From this height on the model stays as it is."""
MODEL = ModelSpec((TensorSpec("w", (4,), "float32", "train"),), size=4, chunk_size=4)


class LyingBlocks(MemoryBlocks):
    """Blocks of which some are served with changes, or not at all."""

    def __init__(self, genesis_header_digest: bytes) -> None:
        super().__init__(genesis_header_digest)
        self.lies: dict[int, Callable[[Block], Block]] = {}
        self.damaged: set[int] = set()

    def get(self, height: int) -> Block | None:
        if height in self.damaged:
            raise DataError(f"Block {height} is damaged (its body is gone).")
        block = super().get(height)
        return self.lies[height](block) if block is not None and height in self.lies else block


class AskedModels(MemoryModels):
    """Records which models are requested, and holds each answer until ``may_answer`` is set."""

    def __init__(self) -> None:
        super().__init__()
        self.asked: list[bytes] = []
        self.may_answer = threading.Event()
        self.may_answer.set()

    def get(self, digest: bytes) -> NDArray[np.float32] | None:
        self.asked.append(digest)
        self.may_answer.wait(PATIENCE_S)
        return super().get(digest)


class ExploredChain:
    """One ledger's stores; round after round the loss falls, one trainer's update is refused, one is faulty."""

    def __init__(self, **changes: Any) -> None:
        self.chain = Chain(trainers=4, **changes)
        initial = np.zeros(4, dtype=np.float32)
        self.chain.genesis = dataclasses.replace(
            self.chain.genesis,
            name=HOSTILE,
            task=HOSTILE,
            model=MODEL,
            initial_model=compute_model_digest(initial, MODEL.chunk_size),
        )
        self.chain.state = build_initial_state(self.chain.genesis)
        self.blocks = LyingBlocks(self.chain.state.head_digest)
        self.states, self.models = MemoryStates(), AskedModels()
        self.models.put(self.chain.genesis.initial_model, initial)
        self.server: LedgerServer | None = None
        self.checkpoint: Checkpoint | None = None
        self.address = "127.0.0.1:0"

    def grow(self, count: int = 1) -> None:
        """Make and store this many blocks."""
        for _ in range(count):
            block, state = self._play_round()
            self.states.put(block.header.state, state)
            assert self.blocks.append(block)
            if self.server is not None:
                self.server.notify(block.height)

    def prune(self) -> int:
        """Delete all blocks before the newest checkpoint, and return its height."""
        keeper = CheckpointKeeper()
        for offset, step in enumerate(fold_log(build_initial_state(self.chain.genesis), self.chain.log), 1):
            keeper.take(step, offset)
        self.checkpoint = keeper.newest
        assert self.checkpoint is not None
        for height in range(self.blocks.first, self.checkpoint.height):
            self.blocks.drop(height)
        return self.checkpoint.height

    def open(self) -> None:
        """Serve, at the same address as before."""
        stores = self.blocks, self.states, self.models
        self.server = LedgerServer(self.chain.genesis, *stores, get_checkpoint=lambda: self.checkpoint)
        self.address = self.server.start(self.address)

    def shut(self) -> None:
        """Stop serving."""
        if self.server is not None:
            self.server.stop(0)
            self.server = None

    def _play_round(self) -> tuple[Block, bytes]:
        chain, height = self.chain, self.chain.state.height + 1
        for validator in range(4):
            chain.report(validator, loss=2_000_000 // height, metric=900_000 - 700_000 // height)

        updates = [chain.update(trainer, **CLAIMS) for trainer in range(4)]
        chain.faults(updates[3], Fault.NON_FINITE, Fault.NON_FINITE, Fault.NON_FINITE)
        chain.votes(updates[2], -300_000, -310_000, -290_000)
        chain.votes(updates[1], 50_000, 60_000, 40_000)
        if chain.state.closed is None:
            chain.votes(updates[0], 100_000, 120_000, 80_000)
        while chain.state.closed is None:
            chain.expire()

        state = encode(chain.state.core)
        model = np.full(4, min(height, LAST_MODEL), dtype=np.float32)
        actual = compute_model_digest(model, MODEL.chunk_size)
        self.models.put(actual, model)
        return chain.commit(actual), state


class Viewer:
    """An explorer on a port of its own, and a client that reads its pages."""

    def __init__(
        self, simulation: ExploredChain, is_trusted: bool = True, meter: Meter = SILENCE, directory: Path | None = None
    ) -> None:
        self.simulation = simulation
        reader = watch_ledgers([simulation.address], None, simulation.chain.genesis, Timeouts(retry_s=0.2))
        self.explorer = Explorer(reader, is_trusted, directory, meter)
        self.server = WebServer(self.explorer)
        self.address = self.server.start("127.0.0.1:0")
        self.client = httpx.Client(base_url=self.address, timeout=PATIENCE_S)

    def get(self, path: str, status: int = 200, **options: Any) -> httpx.Response:
        answer = self.client.get(path, **options)
        assert answer.status_code == status, answer.text
        return answer

    def wait_for(self, condition: Callable[[], bool], what: str) -> None:
        until_s = time.monotonic() + PATIENCE_S
        while not condition():
            assert time.monotonic() < until_s, f"{what} did not happen: {self.explorer.follower.condition}"
            time.sleep(0.005)

    def wait_for_height(self, height: int) -> None:
        self.wait_for(lambda: self.explorer.index.height >= height, f"block {height}")

    def close(self) -> None:
        self.client.close()
        self.server.stop()


def read_state(page: str, line: str) -> str:
    """Return the state of a page's ``verdict`` or ``health``."""
    return re.search(rf'id="{line}"[^>]* data-state="(\w+)"', page)[1]


@contextmanager
def explored(blocks: int, meter: Meter = SILENCE, **changes: Any) -> Iterator[Viewer]:
    """A chain of this many blocks, all of them indexed."""
    simulation = ExploredChain(**changes)
    simulation.grow(blocks)
    simulation.open()
    viewer = Viewer(simulation, meter=meter)
    try:
        viewer.wait_for_height(blocks)
        yield viewer
    finally:
        viewer.close()
        simulation.shut()


NOWHERE = digest("nowhere").hex()
