"""Real nodes under the default rules, whose broker and last f validators belong to an adversary.

Validators and trainers are the product's nodes, with its recovery and its monitor of the log. Only the learning is
replaced: a measurement is a function of what it measures, so a test can tell if it is counted for anything else.
Nothing happens between two calls, and time passes only in ``Network.run``.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import Future
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np

from examples.numpy_task import task as numpy_task
from flobc.adapters.memory_stores import MemorySeals
from flobc.learning.task_api.train_settings import TrainSettings, encode_train_settings
from flobc.node.chain_followers import Environment, Follower, LiveFollower
from flobc.node.local_update import TrainedUpdate, make_update
from flobc.node.log_monitor import LogMonitor
from flobc.node.seeds import Durations
from flobc.node.trainer import TrainerContext, TrainerNode, TrainerSpec
from flobc.node.validator import ValidatorNode
from flobc.ports.stores import Payload
from flobc.ports.topics import Entry
from flobc.protocol.blocks import Block, Body, Header, compute_header_digest
from flobc.protocol.configuration import Plan
from flobc.protocol.consensus.state import ChainState, ClosedRound, CoreState, build_initial_state
from flobc.protocol.consensus.state_machine import Step, take_record
from flobc.protocol.genesis import SCORE_ONE
from flobc.protocol.identity import Identity
from flobc.protocol.joint_scoring import encode_loss
from flobc.protocol.messages import (
    Approve,
    Assessment,
    BaseReport,
    Fault,
    Measurement,
    Ready,
    Record,
    RoundResult,
    ScoringTimeout,
    Seal,
    Signed,
    Status,
    Timeout,
    UpdateHeader,
    Vote,
    VoteBatch,
    decode_record,
    encode_record,
    sign,
)
from flobc.protocol.params import ChainParams
from flobc.protocol.roles.duty_types import Assess, BaseEvaluation, EvaluateBase, ScoreUpdate
from flobc.protocol.roles.log_divergence import Reading, advance_reading
from flobc.protocol.sync_schemes import is_k_allowed
from flobc_validator.log_recovery import LogRecovery
from tests.support.dialogue import build_batch, build_genesis, build_result, digest, identities, identity
from tests.support.hand_scheduler import HandScheduler
from tests.support.learners import bind, build_training_engine
from tests.support.masked_chain import MODEL

NUM_TRAINERS = 6
MAX_HONEST = 6
"""Five of seven validators, and one that a plan may appoint in place of the first."""
HONEST_LOSSES = range(100, 100 + MAX_HONEST)
HONEST_METRICS = range(900, 900 + MAX_HONEST)
SHORT_WAITS_MS = (100, 200, 6_000)
"""When nothing happens, these times pass before a whole round timeout: for held votes, and for a pass's last timer."""

Log = list[bytes]


def compute_scores(body: Body) -> tuple[int, ...]:
    """Return the scores that honest validators find. Each update has its own, and a sixth of the trainers do harm."""
    attacker = identities("trainer", NUM_TRAINERS)[0].public_key
    scored = [body.decisions[index] for index in body.scored]
    return tuple((-1 if item.trainer == attacker else 1) * (100_000 + item.update[0]) for item in scored)


def compute_loss(updates: Sequence[bytes], weights: Sequence[int]) -> int:
    """Return the encoded loss that honest validators find for the model from these updates. It is below 1."""
    fraction = int.from_bytes(digest(tuple(updates), tuple(weights))[:2]) / 2**20
    return encode_loss(0.5 + fraction)


def compute_result(closed: ClosedRound) -> RoundResult:
    """Return the result that honest validators compute."""
    return build_result(closed, digest("model of", closed.template))


@dataclass
class HonestScorer:
    """A validator's computations, with digests in place of models."""

    index: int
    payloads: dict[bytes, Payload]
    max_jobs = 1
    batch_size = 16

    def evaluate(self, duty: EvaluateBase) -> BaseEvaluation:
        report = BaseReport(duty.height, HONEST_LOSSES[self.index], HONEST_METRICS[self.index])
        return BaseEvaluation(duty.model, report)

    def score(self, duties: Sequence[ScoreUpdate], elapsed_ms: int) -> list[Vote | None]:
        return [Vote(duty.update, 0, Fault.NONE, elapsed_ms) for duty in duties]

    def assess(self, duty: Assess) -> Measurement:
        body = duty.scoring.body
        loss = compute_loss([decision.update for decision in body.decisions], duty.scoring.current.weights)
        return Measurement(encode_loss(1.0), loss, compute_scores(body), constant=encode_loss(1.0))

    def read_boxes(self, headers: Sequence[UpdateHeader]) -> list[bytes]:
        return [self.payloads[header.update_id].chunks[0] for header in headers]

    def aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        return compute_result(closed)


class Validator:
    """An honest validator, put together as its service does. Only its seal and its last round survive a start."""

    def __init__(self, network: Network, index: int, key: Identity, log: Log) -> None:
        self.key = key
        self.misses: type | None = None
        self._network = network
        self._scorer = HonestScorer(index, network.payloads)
        self._seals = MemorySeals()
        self._round_path = network.directory / f"round-{index}"
        self._num_starts = 0
        self.start(log)

    def start(self, log: Log) -> None:
        """Start a new process that reads this log from its beginning, and writes to it."""
        self.log = log
        self.clock = HandScheduler()
        self.follower = LiveFollower(self, self._network.initial_state, self.clock, fold=self._network.fold)
        self.follower.expect({0: len(log)})
        self._offset = 0
        self._received: set[bytes] = set()
        self._must_restart = False
        self._num_starts += 1

        loop: Any = SimpleNamespace(scheduler=self.clock)
        self._recovery = LogRecovery(self._round_path, self._seals, self.key, self.follower, self, loop)
        self.follower.subscribe(on_record=self._recovery.on_record)
        entropy = digest("process", self._num_starts)
        environment = Environment(self.follower, self.clock, Durations(0), entropy)
        self._node = ValidatorNode(environment, self.key, self._scorer, self._recovery)
        self._monitor = LogMonitor(self.follower, self.clock, self._read_again, on_mismatch=self._on_mismatch)

    def append(self, key: bytes, value: bytes) -> Future[None]:
        """Give a record to the broker, which acknowledges it whatever it does with it."""
        self._network.receive(self.log, value)
        answer = Future[None]()
        answer.set_result(None)
        return answer

    def work(self, requests: Sequence[bytes]) -> None:
        """Read the log, take these records of the updates topic, and do all that is due."""
        if self._must_restart:
            self.start(self.log)
        self._read_log()
        if not self.follower.caught_up or not self._recovery.restore_log():
            return

        self._recovery.store_newest()
        for record in requests:
            self._take_request(record)
        for _ in range(3):  # evaluate, score, vote
            self._node.step()
            self.clock.run()

    def _read_log(self) -> None:
        for offset in range(self._offset, len(self.log)):
            record = self.log[offset]
            is_missed = self.misses is not None and self.follower.caught_up and is_of_kind(record, self.misses)
            if is_missed:
                self.misses = None
            else:
                self._monitor.take([Entry(0, offset, record)])
        self._offset = len(self.log)

    def _take_request(self, record: bytes) -> None:
        """Pass an update or an announcement to the node, once. Those from a later block wait, as in the service."""
        message = self._network.decode(record)
        height = message.base_height if isinstance(message, UpdateHeader) else message.height
        if record in self._received or height > self.follower.state.height:
            return

        self._received.add(record)
        if isinstance(message, UpdateHeader):
            self._node.on_payloads([message])
        else:
            self._node.on_announcement(message)

    def _read_again(self, reading: Reading, end: int, done: Callable[[Reading], None]) -> None:
        for offset in range(reading.offset, end):
            reading = advance_reading(reading, offset, self.log[offset])
        self.clock.post(lambda: done(reading))

    def _on_mismatch(self, _error: Exception) -> None:
        self._must_restart = True


class Trainer(Follower):
    """An honest trainer that sees each certified block. ``sent`` is what it has written to the updates topic."""

    def __init__(self, network: Network, index: int, key: Identity) -> None:
        self.key = key
        self.state = network.initial_state
        self.sent: list[bytes] = []
        self.has_left = False
        self._network = network
        self._random = np.random.default_rng(index)

        environment = Environment(self, HandScheduler(), Durations(0), digest("process"))
        spec = TrainerSpec(index, key, bind(numpy_task, range(100)))
        context = TrainerContext(network.engine, 0)
        self._node = TrainerNode(environment, context, spec, self._send_update, add_training=self._train)

    def publish(self, record: bytes) -> bool:
        self.sent.append(record)
        return False

    def work(self) -> None:
        if not self.has_left:
            self.state = self._network.newest_state
            self._node.step()

    def leave(self) -> None:
        self._node.announce(Status.STOPPED)
        self.has_left = True

    def _train(self, training: Any, finish: Any, done: Any) -> None:
        base = np.zeros(MODEL.size, np.float32)
        vector = self._random.uniform(0.4, 0.5, MODEL.size).astype(np.float32)
        update = make_update(self._network.engine.coding, base, vector, base, None, candidate=None)
        done(finish(base, TrainedUpdate(None, update, examples=training.learner.size, steps=2)))

    def _send_update(self, payload: Payload) -> None:
        self._network.payloads[payload.header.update_id] = payload
        self.sent.append(encode_record(payload.header))


class Copier(Trainer):
    """An attacker that publishes the updates of other trainers as its own, as many from each base as it may."""

    def _send_update(self, payload: Payload) -> None:
        own = payload.header
        if own.k > 0:
            return

        payloads = self._network.payloads.values()
        originals = [item for item in payloads if (item.header.base_height, item.header.k) == (own.base_height, 0)]
        for k, original in enumerate(originals or [payload]):
            if is_k_allowed(self.state.params.sync, k):
                header = sign(replace(original.header, trainer=own.trainer, k=k), self.key)
                super()._send_update(Payload(header, original.chunks))


@dataclass(frozen=True)
class Plot:
    """What the adversary does for a while. The default is to behave.

    Attributes:
        trainers: The trainers whose records of the updates topic it delivers, in this order.
        withheld: The kinds of records that it keeps from the logs.
        reverses: Whether it writes the records that wait in reverse order.
        replays: Whether it writes each earlier record to each log in which it would be valid, before any new one.
        lies: The kinds of records that its validators send.
    """

    trainers: Sequence[int] = range(NUM_TRAINERS)
    withheld: Collection[type] = ()
    reverses: bool = False
    replays: bool = False
    lies: Collection[type] = ()


def is_of_kind(record: bytes, kind: type) -> bool:
    return isinstance(decode_record(record), kind)


@dataclass
class History:
    """All that has happened on any log.

    Attributes:
        records: Each record that a validator has sent, also if no log has it.
        closed: Each round that has closed.
        blocks: Each block that was certified.
        cores: The core state after each closed round, by its digest.
    """

    records: dict[bytes, Record] = field(default_factory=dict)
    closed: list[ClosedRound] = field(default_factory=list)
    blocks: list[Block] = field(default_factory=list)
    cores: dict[bytes, CoreState] = field(default_factory=dict)


class Network:
    """The nodes of one chain, and the logs of its broker. ``newest_state`` is what an honest ledger shows.

    With ``has_copier``, the first trainer is a ``Copier``.
    """

    def __init__(self, params: ChainParams, directory: Path, num_validators: int, *, has_copier: bool = False) -> None:
        genesis = build_genesis(validators=num_validators, trainers=NUM_TRAINERS, params=params)
        self.genesis = replace(genesis, model=MODEL, training=encode_train_settings(TrainSettings()))
        self.initial_state = self.newest_state = build_initial_state(self.genesis)
        self.engine = build_training_engine(self.genesis)
        self.directory = directory

        self.history = History()
        self.payloads: dict[bytes, Payload] = {}
        self.logs: list[Log] = [[]]
        self._waiting: list[tuple[Log, bytes]] = []
        self._messages: dict[bytes, Any] = {}
        self._steps: dict[tuple[int, bytes], Step] = {}

        keys = identities("validator", num_validators)
        quorum = self.initial_state.quorum
        self.liars = {key.public_key: key for key in keys[quorum:]}
        honest_keys = [*keys[:quorum], identity("appointed validator")]
        self.validators = [Validator(self, index, key, self.logs[0]) for index, key in enumerate(honest_keys)]
        trainer_keys = identities("trainer", NUM_TRAINERS)
        self.trainers = [Trainer(self, index, key) for index, key in enumerate(trainer_keys)]
        if has_copier:
            self.trainers[0] = Copier(self, 0, trainer_keys[0])

    def decode(self, record: bytes) -> Any:
        if record not in self._messages:
            self._messages[record] = decode_record(record)
        return self._messages[record]

    def fold(self, state: ChainState, record: bytes) -> Step:
        """Apply a record as ``take_record`` does, but only once for all nodes, and note its effects."""
        key = (id(state), record)  # the step keeps the state alive, so its id is not used again
        if key not in self._steps:
            self._steps[key] = take_record(state, record)
            self._note(self._steps[key])
        return self._steps[key]

    def _note(self, step: Step) -> None:
        block = step.committed
        if block is not None:
            self.history.blocks.append(block)
            if block.height > self.newest_state.height:
                core = self.history.cores[block.header.state]
                self.newest_state = replace(step.after, core=core, closed=None, scoring=None)

        if step.closed is not None:
            self.history.closed.append(step.closed)
            self.history.cores[step.closed.template.state] = step.after.core

    def get_state(self, log: Log) -> ChainState:
        state = self.initial_state
        for record in log:
            state = self.fold(state, record).after
        return state

    def receive(self, log: Log, record: bytes) -> None:
        self.history.records[record] = self.decode(record)
        self._waiting.append((log, record))

    def approve_plan(self) -> None:
        """Let the honest operators replace their first validator, and remove the last trainer."""
        state = self.initial_state
        retired, appointed = self.validators[0].key.public_key, self.validators[-1].key.public_key
        validators = tuple(sorted({*state.validators, appointed} - {retired}))
        configuration = replace(state.configuration, validators=validators)
        plan = Plan(state.chain, 0, configuration, (), (self.trainers[-1].key.public_key,), {appointed: "appointed"})

        for validator in self.validators[:-1]:
            approval = sign(Approve(state.chain, validator.key.public_key, 1, plan), validator.key)
            self.receive(validator.log, encode_record(approval))

    def run(self, plot: Plot, *, deadlines: int, until: Callable[[], bool]) -> bool:
        """Let all nodes work until the condition holds, or this many round timeouts have passed. Return which."""
        timeout_ms = self.genesis.params.sync.round_timeout_ms
        for wait_ms in (*(*SHORT_WAITS_MS, timeout_ms) * deadlines, *SHORT_WAITS_MS[:2], 0):
            while self._take_turn(plot):
                if until():
                    return True
            for validator in self.validators:
                validator.clock.advance(wait_ms)
        return until()

    def _take_turn(self, plot: Plot) -> bool:
        """Let each node work once, and the adversary. Return whether this has changed the state of a log."""
        logs = list({id(validator.log): validator.log for validator in self.validators}.values())
        states_before = [self.get_state(log) for log in logs]
        for log in logs:
            self._write_if_valid(log, list(self.history.records) if plot.replays else [], plot)
            self._write_if_valid(log, self._sign_lies(self.get_state(log), plot.lies), plot)

        for trainer in reversed(self.trainers):  # a copier needs the updates of the others
            trainer.work()
        requests = [record for index in plot.trainers for record in self.trainers[index].sent]
        for validator in self.validators:
            validator.work(requests)

        waiting, self._waiting = self._waiting, []
        for log, record in reversed(waiting) if plot.reverses else waiting:
            if type(self.decode(record)) not in plot.withheld:
                log.append(record)
        return any(self.get_state(log) is not before for log, before in zip(logs, states_before, strict=True))

    def _write_if_valid(self, log: Log, records: Sequence[bytes], plot: Plot) -> None:
        state = self.get_state(log)
        for record in records:
            if type(self.decode(record)) not in plot.withheld and self.fold(state, record).broken is None:
                log.append(record)
                state = self.fold(state, record).after

    def _sign_lies(self, state: ChainState, kinds: Collection[type]) -> list[bytes]:
        unsigned_lies = [lie for key in self.liars for lie in self._list_lies(state, key) if type(lie) in kinds]
        lies = [sign(lie, self.liars[lie.sender]) for lie in unsigned_lies]
        records = [encode_record(lie) for lie in lies]
        self.history.records.update(zip(records, lies, strict=True))
        return records

    def _list_lies(self, state: ChainState, key: bytes) -> Iterator[Signed]:
        """Yield false numbers, early timeouts, and support for whatever this log has closed."""
        core = state.core
        yield VoteBatch(state.chain, key, BaseReport(core.height, loss=0, metric=SCORE_ONE), (), ())
        yield build_batch(state, key, (), [Vote(update, 0, Fault.NONE, 0) for update in core.pending])
        yield Timeout(state.chain, key, core.height + 1, core.step)

        scoring = state.scoring
        if scoring is not None:
            scores = tuple(-SCORE_ONE if score > 0 else SCORE_ONE for score in compute_scores(scoring.body))
            measurement = Measurement(encode_loss(0.0), encode_loss(9.0), scores)
            yield Assessment(state.chain, key, scoring.height, scoring.subject, measurement)
            yield ScoringTimeout(state.chain, key, scoring.height, scoring.subject)

        if state.closed is not None:
            result = compute_result(state.closed)
            header = compute_header_digest(state.closed.build_proposal(result).header)
            yield Ready(state.chain, key, state.closed.height, header, result)
            yield Seal(state.chain, key, state.closed.height, header)
