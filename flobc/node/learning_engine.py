"""Everything that a node computes with tensors: train, encode, decode, score and aggregate.

**Theory of operation.** Every result is a pure function of its inputs, and the digests of the inputs identify it. So
results can be cached, and all nodes of a process can share one engine. A result that several validators need is then
computed only once. Scores are not shared, because each validator evaluates on its own shard. The caches are bounded in
bytes and evict the least recently used entries. Evicted results are computed again when needed.
"""

from __future__ import annotations

import hashlib
import math
import threading
from collections import OrderedDict
from collections.abc import Callable, Collection, Sequence
from concurrent.futures import Future
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial
from typing import Generic, TypeAlias, TypeVar

import numpy as np

from flobc.errors import NotFoundError
from flobc.learning.task_api.calls import judge_many
from flobc.learning.task_api.task import Evaluation, Examples, Task, Vector
from flobc.node.aggregation import Aggregated, CheckedPayload, Sources, Summand, UpdateEngine
from flobc.node.local_update import TrainedUpdate, Training, UpdateCoding, train_updates
from flobc.node.mapped_vectors import move_to_file, release
from flobc.node.payload_encryption import PayloadReader
from flobc.node.plugin_calls import PluginRound, score_by_plugin
from flobc.node.round_results import WeightedUpdate, build_unchanged_result, get_inputs, get_optimizer_state
from flobc.numerics.aggregation.weighted_mean import PartialSums, compute_partial_sum, compute_peaks
from flobc.numerics.flat_vectors import NORM_BITS, Entries
from flobc.numerics.numba_support import Float64s
from flobc.numerics.thread_pool import spread
from flobc.ports.stores import ModelStore, Payload, StepStore
from flobc.protocol.blocks import FACTOR_ONE, Body, Header, compute_header_digest
from flobc.protocol.chain_metric import NO_METRIC
from flobc.protocol.consensus.state import ClosedRound
from flobc.protocol.genesis import SCORE_ONE, Genesis
from flobc.protocol.messages import Fault, RoundResult, UpdateHeader
from flobc.protocol.params import ChainParams
from flobc.protocol.score_by_loss_or_accuracy import LOSS_LIMIT

V = TypeVar("V")


class _Known(Generic[V]):
    """A finished result. The cache stores this instead of a ``Future``, whose lock and condition take more memory."""

    __slots__ = ("_value",)

    def __init__(self, value: V) -> None:
        self._value = value

    def result(self) -> V:
        return self._value


class ByteBoundedMemo(Generic[V]):
    """LRU cache for the results of a pure function, bounded to about ``limit_bytes``.

    ``measure`` returns the size of a result in bytes. The cache always keeps at least ``minimum`` entries, even if they
    exceed the limit, so that it also works for very large models. If several threads need the same result, one thread
    computes it and the others wait.
    """

    def __init__(self, limit_bytes: int, measure: Callable[[V], int], minimum: int = 2) -> None:
        self._limit_bytes = limit_bytes
        self._measure = measure
        self._minimum = minimum
        self._lock = threading.Lock()
        self._entries: OrderedDict[bytes, Future[V] | _Known[V]] = OrderedDict()
        self._sizes: dict[bytes, int] = {}
        self._held_bytes = 0

    def get(self, key: bytes, compute: Callable[[], V]) -> V:
        """Return the cached result for ``key``. If there is none, call ``compute`` and cache its result.

        If ``compute`` raises an exception, all threads that wait for this result get the exception.
        """
        with self._lock:
            entry = self._entries.get(key)
            if entry is None:
                future = self._entries[key] = Future[V]()
            self._entries.move_to_end(key)
        if entry is not None:
            return entry.result()
        try:
            value = compute()
        except BaseException as error:
            with self._lock:
                self._entries.pop(key, None)
            future.set_exception(error)
            raise
        future.set_result(value)
        with self._lock:
            self._hold(key, value)
        return value

    def __contains__(self, key: bytes) -> bool:
        return key in self._entries

    def put(self, key: bytes, value: V) -> None:
        """Add a result that the caller already knows. If the cache has a result for ``key``, keep that one."""
        with self._lock:
            if key not in self._entries:
                self._entries[key] = _Known(value)
                self._hold(key, value)

    def drop(self, is_obsolete: Callable[[bytes], bool]) -> None:
        """Evict the finished results for which ``is_obsolete`` returns True."""
        with self._lock:
            for key in [key for key in self._sizes if is_obsolete(key)]:
                self._forget(key)

    def _hold(self, key: bytes, value: V) -> None:
        size = self._measure(value)
        self._held_bytes += size
        self._sizes[key] = size
        while self._held_bytes > self._limit_bytes and len(self._sizes) > self._minimum:
            self._forget(next(key for key in self._entries if key in self._sizes))

    def _forget(self, key: bytes) -> None:
        del self._entries[key]
        self._held_bytes -= self._sizes.pop(key)


CACHE_BYTES = 512 * 1024 * 1024
"""Default size of the cache for candidates. The other caches are smaller."""
OPTIMIZER_STATE_BYTES = 96 * 1024 * 1024
"""The newest moments and residual stay in memory if they are so small. Larger ones are read in each round."""
ENTRIES_BYTES = 32 * 1024 * 1024
"""This much of a round's sparse updates stays decoded for other validators and passes: 40 million coordinates."""
READABLE_BYTES = 128 * 1024 * 1024
"""At most this much of decrypted updates stays in memory. Each is read to check, to add and to score it."""
KNOWN_FAULTS = 1 << 16
"""The faults of this many updates are remembered, which is more than a round can have."""


def to_micros(evaluation: Evaluation) -> tuple[int, int]:
    """Return (loss, accuracy) in 1e-6 units.

    A loss that is not finite counts as the largest possible loss (ROUND-6).
    """
    loss = evaluation.loss
    scaled = loss * SCORE_ONE
    micros = max(-LOSS_LIMIT, round(scaled)) if math.isfinite(scaled) and scaled < LOSS_LIMIT else LOSS_LIMIT
    return micros, encode_metric(evaluation.accuracy)


def encode_metric(value: float) -> int:
    """Return a metric in 1e-6 units, or ``NO_METRIC`` if it is not finite or too large for a report (ROUND-18)."""
    scaled = value * SCORE_ONE
    if not abs(scaled) < LOSS_LIMIT:
        return NO_METRIC
    return 0 if round(scaled) == NO_METRIC else round(scaled)


_Readable: TypeAlias = tuple[int, Sequence[bytes]]
"""The size in bytes and the readable chunks of an update."""


class LearningEngine:
    """All tensor computations of a node, for one chain. Thread-safe.

    ``load_payload`` returns the payload of an update, or None if it is not available. ``reader`` decrypts payloads;
    by default, only open payloads can be read. ``steps`` receives the step of each round, if other nodes need it.
    An engine that ``saves_memory`` keeps waiting vectors in temporary files, and is ``assessing`` for one validator at
    a time. If a round's dense updates fit into ``decoded_bytes``, they stay decoded for the other validators.
    """

    def __init__(
        self,
        task: Task,
        genesis: Genesis,
        models: ModelStore,
        load_payload: Callable[[bytes], Payload | None],
        cache_bytes: int = CACHE_BYTES,
        reader: PayloadReader | None = None,
        steps: StepStore | None = None,
        *,
        saves_memory: bool = False,
        decoded_bytes: int = 0,
    ) -> None:
        self._max_decoded = 0 if saves_memory else decoded_bytes // (4 * genesis.model.size)
        self._saves_memory = saves_memory
        self.assessing: AbstractContextManager[object] = threading.Lock() if saves_memory else nullcontext()
        self._steps = steps
        self.task = task
        self.genesis = genesis
        self.reader = reader or PayloadReader(genesis)
        self._updates = UpdateEngine(genesis, self.reader)
        self.coding = UpdateCoding(genesis)
        self._models = models
        self._load_payload = load_payload
        self._certified: ByteBoundedMemo[Vector] = ByteBoundedMemo(
            cache_bytes // 4, lambda vector: vector.nbytes, minimum=1
        )
        self._optimizer_state: ByteBoundedMemo[Vector] = ByteBoundedMemo(
            min(cache_bytes, OPTIMIZER_STATE_BYTES), lambda vector: vector.nbytes, minimum=0
        )
        self._checked: ByteBoundedMemo[CheckedPayload] = ByteBoundedMemo(
            cache_bytes, lambda item: 0 if item.candidate is None else item.candidate.nbytes, minimum=1
        )
        self._faults: ByteBoundedMemo[Fault] = ByteBoundedMemo(KNOWN_FAULTS, lambda _: 1)
        # Validators in one process are at nearly the same pass, so only the newest one is kept.
        self._built: ByteBoundedMemo[Aggregated] = ByteBoundedMemo(0, lambda _: 1, minimum=1)
        self._last_step: ByteBoundedMemo[Vector] = ByteBoundedMemo(
            min(cache_bytes, OPTIMIZER_STATE_BYTES), lambda vector: vector.nbytes, minimum=0
        )
        self._entries: ByteBoundedMemo[Entries | None] = ByteBoundedMemo(
            min(cache_bytes, ENTRIES_BYTES), lambda entries: sum(each.nbytes for each in entries or ()), minimum=0
        )
        self._rows: ByteBoundedMemo[Sequence[Vector]] = ByteBoundedMemo(
            decoded_bytes, lambda rows: len(rows) * rows[0].nbytes, minimum=0
        )
        self._readable: ByteBoundedMemo[_Readable] = ByteBoundedMemo(
            min(cache_bytes // 2, READABLE_BYTES), lambda item: item[0], minimum=0
        )
        self._results: ByteBoundedMemo[RoundResult] = ByteBoundedMemo(4096, lambda item: 32 + len(item.shares))

    def hold(self, vector: Vector) -> Vector:
        """Return a vector in the form in which it waits for a later use. ``release`` it after each use."""
        return move_to_file(vector.astype(np.float32, copy=False)) if self._saves_memory else vector

    def get_model(self, digest: bytes) -> Vector:
        """Return a certified model. **Raises** NotFoundError if it is not stored. **Shapes**: (D,)."""
        return self._certified.get(digest, lambda: self._load_model(digest))

    def _load_model(self, digest: bytes) -> Vector:
        model = self._models.get(digest)
        if model is None:
            raise NotFoundError(f"Model {digest.hex()[:12]} is not stored here; nodes keep only the newest models.")
        return model

    def _load_optimizer_vector(self, digest: bytes) -> Vector:
        return self._optimizer_state.get(digest, lambda: self._load_model(digest))

    def train_updates(self, model: bytes, trainings: Sequence[Training]) -> tuple[Vector, list[TrainedUpdate]]:
        """Return the certified model with the digest ``model``, and the results of ``trainings`` that start from it.

        All trainings must have the same settings.

        **Raises** NotFoundError if the model is not stored.
        """
        base = self.get_model(model)
        return base, train_updates(self.task, self.coding, base, trainings)

    def evaluate_vectors(self, vectors: Sequence[Vector], examples: Examples) -> list[tuple[int, int]]:
        """Return (loss, accuracy) of each model on ``examples``, in 1e-6 units. **Shapes**: each vector is (D,)."""
        return [to_micros(evaluation) for evaluation in judge_many(self.task, vectors, examples)]

    def remember_own(self, update: bytes, chunks: Sequence[bytes], candidate: Vector | None) -> None:
        """Cache the readable chunks of an update that this process encoded itself, and its candidate if given."""
        self._readable.put(update, (sum(map(len, chunks)), chunks))
        if candidate is not None:
            self._checked.put(update, CheckedPayload(candidate, Fault.NONE))

    def remember_faultless(self, update: bytes) -> None:
        """Note that an honest trainer in this process made an update, so that ``find_fault`` need not decode it."""
        self._faults.put(update, Fault.NONE)

    def check(
        self, base: bytes, update: bytes, header: UpdateHeader, recipients: Sequence[bytes] = ()
    ) -> CheckedPayload:
        """Return the candidate of an update from the model ``base``, or the update's objective fault (ROUND-8).

        To judge an encrypted update, give its ``recipients`` (PRIV-6).

        **Raises** NotFoundError if base or payload are not stored.
        """

        def compute() -> CheckedPayload:
            return self._updates.check(
                header, self.get_model(base), lambda: self._read_update(update, header, recipients)
            )

        return self._checked.get(update, compute)

    def find_fault(self, update: bytes, header: UpdateHeader, recipients: Sequence[bytes] = ()) -> Fault:
        """Return an update's objective fault, without building a candidate; otherwise like ``check`` (ROUND-8)."""
        read = partial(self._read_update, update, header, recipients)
        return self._faults.get(update, lambda: self._updates.check(header, None, read).fault)

    def get_step(self, before: bytes, after: bytes) -> Vector:
        """Return how the trained parameters of two certified models differ. **Raises** like ``get_model``."""
        trained = self.coding.layout.trained

        def compute() -> Vector:
            newer = self.get_model(after)
            with np.errstate(over="ignore"):
                return newer[:trained] - self._load_model(before)[:trained]

        return self._last_step.get(before + after, compute)

    def compute_cosines(self, headers: Sequence[UpdateHeader], directions: Sequence[Vector]) -> Float64s:
        """Return the cosine of each accepted update with each direction, or 0 if one of the two has no length.

        **Shapes**: each direction has one number for each trained parameter; the result is (updates, directions).
        **Raises** NotFoundError if a payload is not stored, and LocalProtocolError if it is faulty.
        """
        updates = hashlib.sha256(b"".join(header.update_id for header in headers)).digest()
        self._entries.drop(lambda key: not key.startswith(updates))
        self._rows.drop(lambda key: not key.startswith(updates))

        def recall(index: int, decode: Callable[[], Entries | None]) -> Entries | None:
            return self._entries.get(updates + index.to_bytes(8), decode)

        def recall_rows(index: int, first: int, decode: Callable[[], Sequence[Vector]]) -> Sequence[Vector]:
            if len(headers) > self._max_decoded:
                return decode()
            return self._rows.get(updates + index.to_bytes(8) + first.to_bytes(8), decode)

        products = self._updates.multiply(headers, self._read_update, directions, recall, recall_rows)
        norms = np.array([header.norm for header in headers], np.float64) / 2**NORM_BITS
        lengths = np.outer(norms, [np.linalg.norm(direction) for direction in directions])
        return np.divide(products, lengths, out=np.zeros_like(products), where=lengths > 0)

    def score_by_plugin(self, params: ChainParams, body: Body, parent: Header, **own: object) -> tuple[int, ...]:
        """Return the score in 1e-6 that the chain's plug-in gives each scored update of a round (JOINT-11).

        Args:
            params: The round's params, which name the plug-in.
            body: The round's updates and decisions.
            parent: The header of the block before the round.
            **own: The part of the plug-in's context that comes from the validator's data.

        Raises:
            NotFoundError: If a payload, the parent model or a page of the rule's state is not stored.
            LocalProtocolError: If a payload is faulty.
            UsageError: If the plug-in fails or returns no valid scores.
        """
        summands = []
        for index in body.scored:
            decision = body.decisions[index]
            discount = decision.discount * decision.clip // FACTOR_ONE
            summands.append(Summand(body.headers[index], weight=1, discount=discount))

        plugin_round = PluginRound(params, body, parent, self.get_model(parent.model), self._load_optimizer_vector)
        with self._updates.reading_rows(summands, self._read_update) as rows:
            return score_by_plugin(plugin_round, rows, **own)

    def read_boxes(self, header: UpdateHeader) -> bytes:
        """Return the chunk of a masked update that has the validators' boxes (MASK-7). **Raises** NotFoundError."""
        return bytes(self._read_update(header.update_id, header)[0])

    def _read_update(self, update: bytes, header: UpdateHeader, recipients: Sequence[bytes] = ()) -> Sequence[bytes]:
        """Return the readable chunks of an update. **Raises** PayloadFault, NotFoundError.

        Only updates that a quorum has accepted are read without ``recipients``. So a cached result is right for both.
        """

        def load() -> _Readable:
            payload = self._load_payload(update)
            if payload is None:
                raise NotFoundError(
                    f"The payload of update {update.hex()[:12]} is not stored here; fetch it from a validator."
                )
            return header.size_bytes, self._updates.read(Payload(header, payload.chunks), recipients)

        return self._readable.get(update, load)[1]

    def aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Compute and store the step and the vectors of a closed round, and return the round's result (AGG).

        **Raises** like ``build_round``. The validator must then not publish a result.
        """
        return self._results.get(compute_header_digest(closed.template), lambda: self._aggregate(closed, parent))

    def _aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        restart = closed.template.restart
        self._last_step.drop(lambda _: True)
        self._entries.drop(lambda _: True)
        self._rows.drop(lambda _: True)
        if not get_inputs(closed.body):
            self._built.drop(lambda _: True)
            return build_unchanged_result(parent, restart=restart)
        aggregated = self.build_round(closed.params, closed.body, parent, restart=restart)
        self._built.drop(lambda _: True)
        result = aggregated.result
        if self._steps is not None and result.model_step is not None:
            self._steps.put(result.model_step, aggregated.step)
        for digest, vector in aggregated.vectors.items():
            self._models.put(digest, vector)
            release(vector)
        self._certified.put(result.model, aggregated.model)
        self._optimizer_state.drop(lambda _: True)
        for digest in result.optimizer.vectors:
            self._optimizer_state.put(digest, aggregated.vectors[digest])
        return result

    def list_summands(self, params: ChainParams, body: Body, parent: Header, *, restart: bool) -> list[Summand]:
        """Return what workers can add for ``build_round``. That is nothing if it knows its result already."""
        inputs = get_inputs(body)
        return (
            [] if _name_round(inputs, parent, restart) in self._built else self._updates.list_summands(params, inputs)
        )

    def compute_peaks(self, summands: Sequence[Summand]) -> Vector:
        """Return each coordinate's largest magnitude in some of a round's updates. **Raises** like ``build_round``."""
        with self._updates.reading_rows(summands, self._read_update) as rows:
            return compute_peaks(rows)

    def compute_partial_sum(self, summands: Sequence[Summand], peaks: Sequence[Vector]) -> Float64s:
        """Return the exact sum of these updates, given the peaks of all workers. **Raises** like ``build_round``."""
        with self._updates.reading_rows(summands, self._read_update) as rows:
            return compute_partial_sum(rows, peaks)

    def build_round(
        self, params: ChainParams, body: Body, parent: Header, *, restart: bool, sums: PartialSums | None = None
    ) -> Aggregated:
        """Return the model that a round's updates make from the block ``parent``, and store nothing.

        The last pass of joint scoring has the same inputs as the block, so the block's model is computed only once.

        **Raises** NotFoundError if a payload, the model or a moment is not stored, and LocalProtocolError if a payload
        is faulty.
        """
        inputs = get_inputs(body)

        def compute() -> Aggregated:
            self._built.drop(lambda _: True)  # first, so that the models of two passes are not in memory together
            model = self.get_model(parent.model)
            if not inputs:
                return Aggregated(build_unchanged_result(parent, restart=restart), {parent.model: model}, b"")
            state = get_optimizer_state(params, parent, restart=restart)
            sources = Sources(self._read_update, self._load_optimizer_vector, body.unmasking, sums, (body, parent))
            with spread():
                built = self._updates.aggregate(params, inputs, model, state, sources)
            waiting = {name: self.hold(each) for name, each in built.vectors.items() if name != built.result.model}
            return replace(built, vectors=built.vectors | waiting)

        return self._built.get(_name_round(inputs, parent, restart), compute)

    def keep_models(self, digests: frozenset[bytes]) -> None:
        """Delete all models and steps except these."""
        self._models.keep_only(digests)
        if self._steps is not None:
            self._steps.keep_only(digests)
        self._certified.drop(lambda key: key not in digests)

    def drop_updates(self, updates: Collection[bytes]) -> None:
        """Evict these updates."""
        self._checked.drop(lambda key: key in updates)
        self._faults.drop(lambda key: key in updates)
        self._readable.drop(lambda key: key in updates)


def _name_round(inputs: Sequence[WeightedUpdate], parent: Header, restart: bool) -> bytes:
    described = repr((restart, [(item.update, item.weight, item.discount, item.clip) for item in inputs]))
    return hashlib.sha256(compute_header_digest(parent) + described.encode()).digest()
