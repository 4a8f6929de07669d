"""Everything that a node computes with tensors: train, encode, decode, score and aggregate.

Theory of operation: every result is a pure function of its inputs, and the digests of the inputs identify it. So
results can be cached, and all nodes of a process can share one engine. A result that several validators need is then
computed only once. Scores are not shared, because each validator evaluates on its own shard. The caches are bounded in
bytes and evict the least recently used entries. Evicted results are computed again when needed.
"""

import hashlib
import math
import threading
from collections.abc import Callable, Collection, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial
from typing import NamedTuple

import numpy as np

from flobc.errors import NotFoundError
from flobc.learning.task_api.calls import judge_many
from flobc.learning.task_api.task import Evaluation, Examples, Task, Vector
from flobc.node.aggregation import Aggregated, CheckedPayload, Sources, UpdateEngine
from flobc.node.local_update import TrainedUpdate, Training, UpdateCoding, train_updates
from flobc.node.mapped_vectors import move_to_file, release
from flobc.node.memo import ByteBoundedMemo
from flobc.node.payload_encryption import PayloadReader
from flobc.node.plugin_calls import PluginRound, score_by_plugin
from flobc.node.round_results import Summand, WeightedUpdate, build_unchanged_result, get_inputs, get_optimizer_state
from flobc.node.step_computation import StateMemory
from flobc.numerics.aggregation.weighted_mean import PartialSums, compute_partial_sum, compute_peaks
from flobc.numerics.codecs.chunking import EncodedSource
from flobc.numerics.directions import Direction, Reference
from flobc.numerics.flat_vectors import NORM_BITS
from flobc.numerics.numba_support import Float64s
from flobc.numerics.thread_pool import inline, spread
from flobc.ports.stores import ModelStore, Payload, StepStore
from flobc.protocol.blocks import FACTOR_ONE, Body, Header, compute_header_digest
from flobc.protocol.chain_metric import NO_METRIC
from flobc.protocol.consensus.state import ClosedRound
from flobc.protocol.genesis import SCORE_ONE, Genesis
from flobc.protocol.messages import Fault, RoundResult, UpdateHeader
from flobc.protocol.params import ChainParams
from flobc.protocol.score_by_loss_or_accuracy import LOSS_LIMIT

CACHE_BYTES = 512 * 1024 * 1024
"""Default size of the cache for candidates. The other caches are smaller."""
READABLE_BYTES = 128 * 1024 * 1024
"""At most this much of decrypted updates stays in memory. Each is read to check, to add and to score it."""
COMMON_DIRECTIONS_BYTES = 2 * 1024 * 1024
"""Validators in one process share their training on the common examples, unless its result is larger than this."""
KNOWN_FAULTS = 1 << 16
"""The faults of this many updates are remembered, which is more than a round can have."""


def to_micros(evaluation: Evaluation) -> tuple[int, int]:
    """Return (loss, accuracy) in 1e-6 units.

    A loss that is not finite counts as the largest possible loss (ROUND-6).
    """
    scaled = evaluation.loss * SCORE_ONE
    is_in_range = math.isfinite(scaled) and scaled < LOSS_LIMIT
    loss = max(-LOSS_LIMIT, round(scaled)) if is_in_range else LOSS_LIMIT
    return loss, encode_metric(evaluation.accuracy)


def encode_metric(value: float) -> int:
    """Return a metric in 1e-6 units, or ``NO_METRIC`` if it is not finite or too large for a report (ROUND-18)."""
    scaled = value * SCORE_ONE
    if not abs(scaled) < LOSS_LIMIT:
        return NO_METRIC
    return 0 if round(scaled) == NO_METRIC else round(scaled)  # a real value must not look like a missing one


class _Readable(NamedTuple):
    """An update's chunks as its trainer encoded them."""

    size_bytes: int
    chunks: Sequence[bytes]


class LearningEngine:
    """All tensor computations of a node, for one chain. Thread-safe.

    Args:
        task: Trains and evaluates models.
        genesis: The chain, which fixes the model's layout and the codec.
        models: Has the certified models, and receives the vectors that aggregation makes.
        load_payload: Returns the payload of the update with an id, or None if it is not available.
        cache_bytes: The size of the cache for candidates. The other caches are smaller.
        reader: Decrypts payloads. By default, only open payloads can be read.
        steps: Receives the step of each round, if other nodes need it.
        saves_memory: Whether to keep waiting vectors in temporary files, and to assess for one validator at a time.
        decoded_bytes: If a round's dense updates fit into this, they stay decoded for the other validators.
        overwrites_state: Whether a round gives only the digests of the new moments and residual. ``advance`` must then
            follow its certificate, and writes them over the old ones.

    Attributes:
        coding: How the chain's updates are computed and encoded.
        assessing: A validator enters this context manager for each pass of joint scoring.
        common_directions: A cache for how training on the common examples moves the models of a round.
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
        overwrites_state: bool = False,
    ) -> None:
        self.task = task
        self.genesis = genesis
        self.reader = reader or PayloadReader(genesis)
        self.coding = UpdateCoding(genesis)
        self._updates = UpdateEngine(genesis, self.reader)
        self._models = models
        self._steps = steps
        self._load_payload = load_payload

        self._saves_memory = saves_memory
        self._decoded_bytes = 0 if saves_memory else decoded_bytes
        self._state_memory = StateMemory.NEW
        if overwrites_state:
            self._state_memory = StateMemory.NONE
        elif saves_memory:  # the store then has the state in files, so each read gives a copy or a read-only array
            self._state_memory = StateMemory.OLD
        self.assessing: AbstractContextManager[object] = threading.Lock() if saves_memory else nullcontext()

        # Caches of vectors, by digest.
        self._certified = ByteBoundedMemo[Vector](cache_bytes // 4, lambda model: model.nbytes, minimum=1)
        self.common_directions = ByteBoundedMemo[Direction](COMMON_DIRECTIONS_BYTES, len, minimum=0)

        # Caches of single updates, by update id.
        self._readable = ByteBoundedMemo[_Readable](
            min(cache_bytes // 2, READABLE_BYTES), lambda readable: readable.size_bytes, minimum=0
        )
        self._checked = ByteBoundedMemo[CheckedPayload](
            cache_bytes, lambda checked: 0 if checked.candidate is None else checked.candidate.nbytes, minimum=1
        )
        self._faults = ByteBoundedMemo[Fault](KNOWN_FAULTS, lambda _: 1)

        # Caches of whole rounds. Validators in one process are at nearly the same pass, so only the newest one is kept.
        self._built = ByteBoundedMemo[Aggregated](0, lambda _: 1, minimum=1)
        self._opened_updates = ByteBoundedMemo[EncodedSource](0, lambda _: 1, minimum=int(self._decoded_bytes > 0))
        self._results = ByteBoundedMemo[RoundResult](4096, lambda result: 32 + len(result.shares))

    def hold(self, direction: Direction) -> Direction:
        """Return a direction in the form in which it waits for its next use."""
        return replace(direction, mantissas=move_to_file(direction.mantissas)) if self._saves_memory else direction

    def get_model(self, digest: bytes) -> Vector:
        """Return the certified model with this digest, of shape (D,).

        Raises:
            NotFoundError: If it is not stored.
        """
        return self._certified.get(digest, lambda: self.load_model(digest))

    def load_model(self, digest: bytes) -> Vector:
        """Return a stored vector like ``get_model``, but leave the cache to the models that are used again."""
        model = self._models.get(digest)
        if model is None:
            raise NotFoundError(f"Model {digest.hex()[:12]} is not stored here; nodes keep only the newest models.")
        return model

    def train_updates(self, model: bytes, trainings: Sequence[Training]) -> tuple[Vector, list[TrainedUpdate]]:
        """Return the certified model with the digest ``model``, and the results of ``trainings`` that start from it.

        All trainings must have the same settings.

        Raises:
            NotFoundError: If the model is not stored.
        """
        base = self.get_model(model)
        return base, train_updates(self.task, self.coding, base, trainings)

    def evaluate_vectors(self, vectors: Sequence[Vector], examples: Examples) -> list[tuple[int, int]]:
        """Return (loss, accuracy) on ``examples`` of each model of shape (D,), in 1e-6 units."""
        return [to_micros(evaluation) for evaluation in judge_many(self.task, vectors, examples)]

    def remember_own(self, update: bytes, chunks: Sequence[bytes], candidate: Vector | None) -> None:
        """Cache an update that this process encoded itself, so that its validators need not decrypt or decode it.

        Args:
            update: The update's id.
            chunks: Its chunks before encryption.
            candidate: The model (D,) that validators score, or None if it was not computed.
        """
        self._readable.put(update, _Readable(sum(map(len, chunks)), chunks))
        if candidate is not None:
            self._checked.put(update, CheckedPayload(candidate, Fault.NONE))

    def remember_faultless(self, update: bytes) -> None:
        """Note that an honest trainer in this process made an update, so that ``find_fault`` need not decode it."""
        self._faults.put(update, Fault.NONE)

    def check(
        self, base: bytes, update: bytes, header: UpdateHeader, recipients: Sequence[bytes] = ()
    ) -> CheckedPayload:
        """Decode an update, and return its candidate or its objective fault (ROUND-8).

        Args:
            base: The digest of the model from which the update starts.
            update: The update's id.
            header: Its signed header.
            recipients: The reading keys of all validators, which are needed to judge an encrypted update (PRIV-6).

        Raises:
            NotFoundError: If the base or the payload is not stored.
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

    def compute_cosines(self, headers: Sequence[UpdateHeader], reference: Reference) -> Float64s:
        """Return the cosine of each accepted update with a reference, and its novelty if the reference has a new part.

        For an update u, the reference r and its new part n, these are u.r / (|u| |r|) and u.n / (|u| |r|). Both are 0
        if u or r has no length.

        Returns:
            One row for each update, with one or two columns.

        Raises:
            NotFoundError: If a payload is not stored.
            LocalProtocolError: If a payload is faulty.
        """
        cache_key = hashlib.sha256(b"".join(header.update_id for header in headers)).digest()
        open_updates = partial(self._updates.open_updates, headers, self._read_update, self._decoded_bytes)
        with spread():  # over all threads of the pool
            products = self._updates.multiply(self._opened_updates.get(cache_key, open_updates), reference)

        # The reference stays valid. Only its mapped pages leave this process's memory.
        for direction in reference.directions:
            release(direction.mantissas)

        lengths = reference.length * np.array([[header.norm] for header in headers], np.float64) / 2**NORM_BITS
        cosines: Float64s = np.divide(products, lengths, out=np.zeros_like(products), where=lengths > 0)
        return cosines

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

        plugin_round = PluginRound(params, body, parent, self.get_model(parent.model), self.load_model)
        with self._updates.reading_rows(summands, self._read_update) as rows:
            return score_by_plugin(plugin_round, rows, **own)

    def read_boxes(self, header: UpdateHeader) -> bytes:
        """Return the chunk of a masked update that has the validators' boxes (MASK-7).

        Raises:
            NotFoundError: If the payload is not stored.
        """
        return bytes(self._read_update(header.update_id, header)[0])

    def _read_update(self, update: bytes, header: UpdateHeader, recipients: Sequence[bytes] = ()) -> Sequence[bytes]:
        """Return the readable chunks of an update.

        Only updates that a quorum has accepted are read without ``recipients``. So a cached result is right for both.
        """

        def load() -> _Readable:
            payload = self._load_payload(update)
            if payload is None:
                raise NotFoundError(
                    f"The payload of update {update.hex()[:12]} is not stored here; fetch it from a validator."
                )
            return _Readable(header.size_bytes, self._updates.read(Payload(header, payload.chunks), recipients))

        return self._readable.get(update, load).chunks

    def aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Compute and store the step and the vectors of a closed round, and return the round's result (AGG).

        Raises:
            NotFoundError: If a payload, the parent model or a moment is not stored.
            LocalProtocolError: If a payload is faulty. After either error, the validator must not publish a result.
        """
        return self._results.get(compute_header_digest(closed.template), lambda: self._aggregate(closed, parent))

    def _aggregate(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Do the work of ``aggregate``, without its cache."""
        # Scoring is over, so what it has cached is freed first.
        self.common_directions.clear()
        self._opened_updates.clear()

        restart = closed.template.restart
        if not get_inputs(closed.body):
            self._built.clear()
            return build_unchanged_result(parent, restart=restart)

        aggregated = self.build_round(closed.params, closed.body, parent, restart=restart)
        self._built.clear()
        self._store_vectors(aggregated)
        return aggregated.result

    def advance(self, closed: ClosedRound, parent: Header) -> RoundResult:
        """Store all vectors of a certified round, and return its result. The parent's vectors may be overwritten.

        With ``overwrites_state``, ``aggregate`` computes only the digests of the new moments and the new residual. The
        round is then aggregated a second time, which writes these vectors over the parent's.

        Raises:
            NotFoundError: If a payload, the parent model or a moment is not stored.
            LocalProtocolError: If a payload is faulty.
        """
        result = self.aggregate(closed, parent)
        inputs = get_inputs(closed.body)
        state = get_optimizer_state(closed.params, parent, restart=closed.template.restart)
        if self._state_memory is not StateMemory.NONE or not inputs or state is None:
            return result

        # Remove the parent's vectors from the store before they change. Remove the new model too, to reuse its memory.
        vectors = {digest: self.load_model(digest) for digest in parent.vectors}
        self.release_vectors(frozenset())

        load = partial(_load_unshared, vectors.__getitem__, parent)
        sources = Sources(self._read_update, load, closed.body.unmasking, round=(closed.body, parent))
        with inline():  # no node waits for this, so the other cores stay free for the nodes that fetch the step
            aggregated = self._updates.aggregate(
                closed.params, inputs, vectors[parent.model], state, sources, state_memory=StateMemory.OLD
            )
        self._store_vectors(aggregated)
        return aggregated.result

    def _store_vectors(self, aggregated: Aggregated) -> None:
        for digest, vector in aggregated.vectors.items():
            self._models.put(digest, vector)
            release(vector)
        self._certified.put(aggregated.result.model, aggregated.model)  # the next round starts from it

    def list_summands(self, params: ChainParams, body: Body, parent: Header, *, restart: bool) -> list[Summand]:
        """Return the terms of the round's weighted sum, which worker processes can add for ``build_round``.

        The list is empty if the round's model is already cached, or if the aggregation rule is not such a sum.
        """
        inputs = get_inputs(body)
        if _compute_round_key(inputs, parent, restart) in self._built:
            return []
        return self._updates.list_summands(params, inputs)

    def compute_peaks(self, summands: Sequence[Summand]) -> Vector:
        """Return each coordinate's largest magnitude in some of a round's updates.

        Raises:
            NotFoundError: If a payload is not stored.
            LocalProtocolError: If a payload is faulty.
        """
        with self._updates.reading_rows(summands, self._read_update) as rows:
            return compute_peaks(rows)

    def compute_partial_sum(self, summands: Sequence[Summand], peaks: Sequence[Vector]) -> Float64s:
        """Return the exact sum of these updates, given the peaks of all workers.

        Raises:
            NotFoundError: If a payload is not stored.
            LocalProtocolError: If a payload is faulty.
        """
        with self._updates.reading_rows(summands, self._read_update) as rows:
            return compute_partial_sum(rows, peaks)

    def build_round(
        self, params: ChainParams, body: Body, parent: Header, *, restart: bool, sums: PartialSums | None = None
    ) -> Aggregated:
        """Return the model that a round's updates make. Only its step is stored, and the result does not have it.

        The last pass of joint scoring has the same inputs as the block, so the block's model is computed only once.

        Args:
            params: The round's params, which name the aggregation rule and the server optimiser.
            body: The round's updates, with the decision about each.
            parent: The header of the block before the round.
            restart: Whether the server optimiser starts again (AGG-44).
            sums: The peaks and sums of workers that have added the updates already.

        Raises:
            NotFoundError: If a payload, the parent model or a moment is not stored.
            LocalProtocolError: If a payload is faulty.
        """
        inputs = get_inputs(body)

        def compute() -> Aggregated:
            self._built.clear()  # first, so that the models of two passes are not in memory together
            parent_model = self.get_model(parent.model)
            if not inputs:
                return Aggregated(build_unchanged_result(parent, restart=restart), {parent.model: parent_model}, b"")

            state = get_optimizer_state(params, parent, restart=restart)
            sources = Sources(
                read=self._read_update,
                load=partial(_load_unshared, self.load_model, parent),
                unmasking=body.unmasking,
                partial=sums,
                round=(body, parent),
            )
            with spread():
                aggregated = self._updates.aggregate(
                    params, inputs, parent_model, state, sources, state_memory=self._state_memory
                )

            if self._steps is not None and aggregated.result.model_step is not None:
                self._steps.put(aggregated.result.model_step, aggregated.step)
            aggregated = replace(aggregated, step=b"")
            if not self._saves_memory:
                return aggregated

            # Scoring needs only the model. The other vectors, such as the optimiser's moments, wait for the block.
            other_vectors = {
                digest: move_to_file(vector)
                for digest, vector in aggregated.vectors.items()
                if digest != aggregated.result.model
            }
            return replace(aggregated, vectors=aggregated.vectors | other_vectors)

        return self._built.get(_compute_round_key(inputs, parent, restart), compute)

    def keep_models(self, digests: frozenset[bytes]) -> None:
        """Delete all models and steps except these."""
        self._models.keep_only(digests)
        if self._steps is not None:
            self._steps.keep_only(digests)
        self._certified.drop(lambda key: key not in digests)

    def release_vectors(self, kept: frozenset[bytes]) -> None:
        """Delete all vectors except these from the store and the caches, and forget the rounds that made them."""
        self._models.keep_only(kept)
        self._certified.drop(lambda key: key not in kept)
        self._built.clear()
        self._results.clear()

    def drop_updates(self, updates: Collection[bytes]) -> None:
        """Evict these updates."""
        self._checked.drop(lambda key: key in updates)
        self._faults.drop(lambda key: key in updates)
        self._readable.drop(lambda key: key in updates)


def _load_unshared(load: Callable[[bytes], Vector], parent: Header, digest: bytes) -> Vector:
    """Return a vector of a block, as a copy if the block has it twice, such as a moment and a residual of zeros."""
    return load(digest).copy() if parent.vectors.count(digest) > 1 else load(digest)


def _compute_round_key(inputs: Sequence[WeightedUpdate], parent: Header, restart: bool) -> bytes:
    described = repr((restart, [(item.update, item.weight, item.discount, item.clip) for item in inputs]))
    return hashlib.sha256(compute_header_digest(parent) + described.encode()).digest()
