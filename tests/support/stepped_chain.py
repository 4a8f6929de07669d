"""Headers with real steps and models, and nodes that hold them."""

from dataclasses import replace

import numpy as np

from flobc.adapters.memory_stores import MemoryBlocks
from flobc.adapters.redis.stores import LedgerStores
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.model_spec import build_step_coding
from flobc.learning.task_api.task import Vector
from flobc.protocol.blocks import EMPTY_BODY, Block, Header, compute_header_digest
from flobc.protocol.consensus.state import build_initial_state
from flobc.protocol.genesis import Genesis, ModelSpec, TensorSpec
from flobc.protocol.merkle import compute_step_digest
from flobc.protocol.messages import OptimizerState
from tests.support.dialogue import build_genesis, build_params
from tests.support.memory_stores import LedgerModels, MemoryCheckpoints, MemoryModelIndex, MemoryStates, MemorySteps

SIZE = 4_096


def build_ledger_stores(genesis: Genesis) -> LedgerStores:
    blocks = MemoryBlocks(build_initial_state(genesis).head_digest)
    return LedgerStores(blocks, MemoryStates(), LedgerModels(), MemoryCheckpoints(), MemorySteps(), MemoryModelIndex())


class SteppedChain:
    """Linked headers without certificates. It is also a ``ModelSource`` that has everything, and counts requests."""

    def __init__(self, codec: str = "sparse", size: int = SIZE, **params: int) -> None:
        self._rng = np.random.default_rng(0)
        first = self._rng.standard_normal(size, dtype=np.float32)
        spec = ModelSpec((TensorSpec("w", (size,), "float32", "train"),), size, SIZE)
        genesis = build_genesis(params=build_params(codec=codec, **params))
        self.genesis = replace(genesis, model=spec, initial_model=compute_model_digest(first, SIZE))
        self.coding = build_step_coding(self.genesis)

        self.headers = [build_initial_state(self.genesis).head.header]
        self.vectors = {self.genesis.initial_model: first}
        self.steps: dict[bytes, bytes] = {}
        self.sent: list[str] = []

    def grow(self, *, is_empty: bool = False) -> Header:
        parent = self.headers[-1]
        header = replace(parent, height=parent.height + 1, parent=compute_header_digest(parent), model_step=None)

        if not is_empty:
            old = self.vectors[parent.model]
            step, residual = self.coding.encode(old + self._rng.standard_normal(len(old), dtype=np.float32), old, None)
            self.steps[compute_step_digest(step)] = step
            state = OptimizerState(residual=None if residual is None else self._store(residual))
            model = self._store(self.coding.apply(old, step))
            header = replace(header, model=model, model_step=compute_step_digest(step), optimizer=state)

        self.headers.append(header)
        return header

    def _store(self, vector: Vector) -> bytes:
        digest = compute_model_digest(vector, SIZE)
        self.vectors[digest] = vector
        return digest

    def get_model(self, digest: bytes) -> Vector | None:
        if digest in self.vectors:
            self.sent.append("model")
        return self.vectors.get(digest)

    def get_step(self, digest: bytes, size_bytes: int, on_piece: object = None) -> bytes | None:
        if digest in self.steps:
            self.sent.append("step")
        return self.steps.get(digest)

    def get(self, height: int) -> Block | None:
        """The chain as a store of blocks."""
        return Block(self.headers[height], (), EMPTY_BODY) if 1 <= height <= self.height else None

    @property
    def height(self) -> int:
        return len(self.headers) - 1
