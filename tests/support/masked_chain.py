"""A chain with secure aggregation, whose real trainers and validators see only the states that a test shows them."""

import copy
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from examples.numpy_task import task as numpy_task
from flobc.adapters.memory_stores import MemorySeals
from flobc.errors import RemoteProtocolError
from flobc.learning.task_api.train_settings import TrainSettings, encode_train_settings
from flobc.node.chain_followers import Environment, Follower
from flobc.node.local_update import TrainedUpdate, make_update
from flobc.node.seeds import Durations
from flobc.node.trainer import TrainerContext, TrainerNode, TrainerSpec
from flobc.node.validator import ValidatorNode
from flobc.ports.stores import Payload
from flobc.protocol.consensus.state import ChainState, build_initial_state
from flobc.protocol.genesis import ModelSpec, TensorSpec
from flobc.protocol.identity import Identity
from flobc.protocol.masking import derive_masking_key
from flobc.protocol.messages import (
    Endorsement,
    Fault,
    MaskingKey,
    Record,
    SeedShares,
    UpdateHeader,
    decode_record,
    sign,
)
from flobc.protocol.params import ChainParams
from tests.support.dialogue import Chain, build_params
from tests.support.learners import bind, build_training_engine

MODEL = ModelSpec(
    (
        TensorSpec("weight", (4,), "float32", "train"),
        TensorSpec("bias", (1,), "float32", "train"),
        TensorSpec("mean", (2,), "float32", "buffer"),
    ),
    size=7,
    chunk_size=3,
)
"""Its second chunk has two segments of trained numbers, and a running statistic."""


def build_masked_params(**changes: Any) -> ChainParams:
    needed = {"scoring": "none", "policy": "none", "norm_factor_ppm": 0, "max_weight_ppm": 10**6, "max_trainers": 64}
    defaults = {"scheme": "bsp", "weight_by": "claims", "min_updates": 3, "secure_aggregation": True}
    return build_params(**needed | defaults | changes)


class Process(Follower):
    """One start of a node, with an empty disk. ``sent`` has all records that it has published."""

    def __init__(self, chain: MaskedChain, identity: Identity) -> None:
        self.state = chain.state
        self.identity = identity
        self.sent: list[Record] = []
        self.clipped: list[int] = []
        self.environment = Environment(self, self, Durations(0))
        self.masking = derive_masking_key(identity, self.environment.entropy)
        self.node: Any = None

    def publish(self, record: bytes) -> bool:
        self.sent.append(decode_record(record))
        return False

    def show(self, state: ChainState) -> list[Record]:
        """Let the node act on this state, and return what it publishes."""
        self.state = state
        before = len(self.sent)
        self.node.step()
        self.node.step()  # for what follows from the first step's jobs
        return list(dict.fromkeys(self.sent[before:]))

    # As a scheduler, it runs no timer and no job but the one that opens boxes.
    now_ms = 0

    def call_later(self, delay_ms: int, callback: Any) -> None:
        pass

    def submit(self, kind: str, work: Any, duration_ms: int, done: Any) -> None:
        if kind == "open":
            done(work())


class MaskedChain(Chain):
    """``payloads`` has every update that a trainer has published, by id, and ``plain`` its numbers before masking."""

    max_jobs = batch_size = 1  # as the validators' scorer

    def __init__(self, validators: int = 4, trainers: int = 4, **changes: Any) -> None:
        super().__init__(validators, trainers, build_masked_params(**changes))
        self.genesis = replace(self.genesis, model=MODEL, training=encode_train_settings(TrainSettings()))
        self.state = build_initial_state(self.genesis)
        self.payloads: dict[bytes, Payload] = {}
        self.plain: dict[bytes, np.ndarray] = {}
        self.scale = 0.5
        self._engine = build_training_engine(self.genesis)
        self._random = np.random.default_rng(0)
        self.trainer_processes = [self._start_trainer(index) for index in range(trainers)]
        self.validator_processes = [self._start_validator(index) for index in range(validators)]

    def read_boxes(self, headers: Sequence[UpdateHeader]) -> list[bytes]:
        return [self.payloads[header.update_id].chunks[0] for header in headers]

    def _start_trainer(self, index: int) -> Process:
        process = Process(self, self.trainers[index])
        coding = self._engine.coding
        base = np.zeros(MODEL.size, np.float32)

        def train(training: Any, finish: Any, done: Any) -> None:
            # Multiples of 2^-10, which the codec does not round.
            vector = (self._random.integers(-512, 513, MODEL.size) / 512 * self.scale).astype(np.float32)
            update = make_update(coding, base, vector, base, None, candidate=None)
            result = finish(base, TrainedUpdate(None, update, examples=training.learner.size))
            self.plain[result.payload.header.update_id] = vector
            done(result)

        def publish(payload: Payload) -> None:
            self.payloads[payload.header.update_id] = payload
            process.sent.append(payload.header)

        process.node = TrainerNode(
            process.environment,
            TrainerContext(self._engine, 0),
            TrainerSpec(index, process.identity, bind(numpy_task, range(100 * (index + 1)))),
            publish,
            add_training=train,
            on_clipped=process.clipped.append,
        )
        return process

    def _start_validator(self, index: int) -> Process:
        process = Process(self, self.validators[index])
        process.node = ValidatorNode(process.environment, process.identity, self, MemorySeals())
        return process

    def restart_trainer(self, index: int) -> Process:
        self.trainer_processes[index] = self._start_trainer(index)
        return self.trainer_processes[index]

    def restart_validator(self, index: int) -> Process:
        self.validator_processes[index] = self._start_validator(index)
        return self.validator_processes[index]

    def fork(self) -> MaskedChain:
        """Return a second log with the same records so far, and the same nodes."""
        other = copy.copy(self)
        other.log = list(self.log)
        other.blocks = list(self.blocks)
        return other

    def hear(self, kind: type, *processes: Process) -> None:
        """Show each process this log, and append its records of one kind as far as they are valid."""
        for process in processes:
            for record in process.show(self.state):
                if isinstance(record, kind):
                    self.offer(record)

    def offer(self, record: Record) -> None:
        try:
            self.send(record)
        except RemoteProtocolError:
            return

    def record_keys(self) -> MaskedChain:
        """Make the first block."""
        self.hear(MaskingKey, *self.validator_processes, *self.trainer_processes)
        self.commit(self.genesis.initial_model)
        return self

    def train(self, *indices: int) -> list[UpdateHeader]:
        """Return the updates that these trainers (default: all) publish when they see the newest block."""
        processes = [self.trainer_processes[index] for index in indices or range(len(self.trainers))]
        return [record for each in processes for record in each.show(self.state) if isinstance(record, UpdateHeader)]

    def spoil_masks(self, update: UpdateHeader) -> UpdateHeader:
        """Return the update as its trainer would sign it with a mask that nothing cancels."""
        peaks = (*update.masking.peaks[:-1], update.masking.peaks[-1] ^ 1)
        trainer = next(each for each in self.trainers if each.public_key == update.trainer)
        spoiled = sign(replace(update, masking=replace(update.masking, peaks=peaks)), trainer)
        self.payloads[spoiled.update_id] = self.payloads[update.update_id]
        return spoiled

    def decide(self, *updates: UpdateHeader, fault: Fault = Fault.NONE) -> None:
        for update in updates:
            self.faults(update, *[fault] * self.state.quorum)

    def open_sum(self) -> None:
        """Let all validators endorse the list, and then give their shares."""
        self.hear(Endorsement, *self.validator_processes)
        self.hear(SeedShares, *self.validator_processes)
