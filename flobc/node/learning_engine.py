"""What the validators of a process compute together: the model that a round's updates make.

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

from flobc.learning.task_api.task import Evaluation, Vector
from flobc.node.aggregation import Aggregated, Sources, UpdateEngine
from flobc.node.certified_models import CertifiedModels
from flobc.node.local_update import UpdateCoding
from flobc.node.mapped_vectors import move_to_file, release
from flobc.node.memo import ByteBoundedMemo
from flobc.node.payload_encryption import PayloadReader
from flobc.node.plugin_calls import PluginRound, score_by_plugin
from flobc.node.received_updates import ReceivedUpdates
from flobc.node.round_results import Summand, WeightedUpdate, build_unchanged_result, get_inputs, get_optimizer_state
from flobc.node.step_computation import StateMemory
from flobc.numerics.aggregation.weighted_mean import PartialSums, compute_partial_sum, compute_peaks
from flobc.numerics.directions import Direction
from flobc.numerics.numba_support import Float64s
from flobc.numerics.thread_pool import inline, spread
from flobc.ports.stores import Payload, StepStore
from flobc.protocol.blocks import FACTOR_ONE, Body, Header, compute_header_digest
from flobc.protocol.chain_metric import NO_METRIC
from flobc.protocol.consensus.state import ClosedRound
from flobc.protocol.genesis import SCORE_ONE, Genesis
from flobc.protocol.messages import RoundResult
from flobc.protocol.params import ChainParams
from flobc.protocol.score_by_loss_or_accuracy import LOSS_LIMIT

CACHE_BYTES = 512 * 1024 * 1024
"""Default size of the cache for candidates. The other caches are smaller."""
COMMON_DIRECTIONS_BYTES = 2 * 1024 * 1024
"""Validators in one process share their training on the common examples, unless its result is larger than this."""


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


class LearningEngine:
    """Aggregates the rounds of one chain. Thread-safe.

    Args:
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
        updates: Reads and checks single updates.
        assessing: A validator enters this context manager for each pass of joint scoring.
        common_directions: A cache for how training on the common examples moves the models of a round.
    """

    def __init__(
        self,
        genesis: Genesis,
        models: CertifiedModels,
        load_payload: Callable[[bytes], Payload | None],
        cache_bytes: int = CACHE_BYTES,
        reader: PayloadReader | None = None,
        steps: StepStore | None = None,
        *,
        saves_memory: bool = False,
        decoded_bytes: int = 0,
        overwrites_state: bool = False,
    ) -> None:
        self.genesis = genesis
        self.models = models
        self.coding = UpdateCoding(genesis)
        self.reader = reader or PayloadReader(genesis)
        self._arithmetic = UpdateEngine(genesis, self.reader)
        self.updates = ReceivedUpdates(
            self._arithmetic, models, load_payload, cache_bytes, decoded_bytes=0 if saves_memory else decoded_bytes
        )
        self._steps = steps

        self._saves_memory = saves_memory
        self._state_memory = StateMemory.NEW
        if overwrites_state:
            self._state_memory = StateMemory.NONE
        elif saves_memory:  # the store then has the state in files, so each read gives a copy or a read-only array
            self._state_memory = StateMemory.OLD
        self.assessing: AbstractContextManager[object] = threading.Lock() if saves_memory else nullcontext()

        self.common_directions = ByteBoundedMemo[Direction](COMMON_DIRECTIONS_BYTES, len, minimum=0)

        # Caches of whole rounds. Validators in one process are at nearly the same pass, so only the newest one is kept.
        self._built = ByteBoundedMemo[Aggregated](0, lambda _: 1, minimum=1)
        self._results = ByteBoundedMemo[RoundResult](4096, lambda result: 32 + len(result.shares))

    def hold(self, direction: Direction) -> Direction:
        """Return a direction in the form in which it waits for its next use."""
        return replace(direction, mantissas=move_to_file(direction.mantissas)) if self._saves_memory else direction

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

        plugin_round = PluginRound(params, body, parent, self.models.get(parent.model), self.models.load)
        with self._arithmetic.reading_rows(summands, self.updates.read) as rows:
            return score_by_plugin(plugin_round, rows, **own)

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
        self.updates.end_scoring()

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
        vectors = {digest: self.models.load(digest) for digest in parent.vectors}
        self.release_vectors(frozenset())

        load = partial(_load_unshared, vectors.__getitem__, parent)
        sources = Sources(self.updates.read, load, closed.body.unmasking, round=(closed.body, parent))
        with inline():  # no node waits for this, so the other cores stay free for the nodes that fetch the step
            aggregated = self._arithmetic.aggregate(
                closed.params, inputs, vectors[parent.model], state, sources, state_memory=StateMemory.OLD
            )
        self._store_vectors(aggregated)
        return aggregated.result

    def _store_vectors(self, aggregated: Aggregated) -> None:
        for digest, vector in aggregated.vectors.items():
            self.models.store.put(digest, vector)
            release(vector)
        self.models.remember(aggregated.result.model, aggregated.model)

    def list_summands(self, params: ChainParams, body: Body, parent: Header, *, restart: bool) -> list[Summand]:
        """Return the terms of the round's weighted sum, which worker processes can add for ``build_round``.

        The list is empty if the round's model is already cached, or if the aggregation rule is not such a sum.
        """
        inputs = get_inputs(body)
        if _compute_round_key(inputs, parent, restart) in self._built:
            return []
        return self._arithmetic.list_summands(params, inputs)

    def compute_peaks(self, summands: Sequence[Summand]) -> Vector:
        """Return each coordinate's largest magnitude in some of a round's updates.

        Raises:
            NotFoundError: If a payload is not stored.
            LocalProtocolError: If a payload is faulty.
        """
        with self._arithmetic.reading_rows(summands, self.updates.read) as rows:
            return compute_peaks(rows)

    def compute_partial_sum(self, summands: Sequence[Summand], peaks: Sequence[Vector]) -> Float64s:
        """Return the exact sum of these updates, given the peaks of all workers.

        Raises:
            NotFoundError: If a payload is not stored.
            LocalProtocolError: If a payload is faulty.
        """
        with self._arithmetic.reading_rows(summands, self.updates.read) as rows:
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
            parent_model = self.models.get(parent.model)
            if not inputs:
                return Aggregated(build_unchanged_result(parent, restart=restart), {parent.model: parent_model}, b"")

            state = get_optimizer_state(params, parent, restart=restart)
            sources = Sources(
                read=self.updates.read,
                load=partial(_load_unshared, self.models.load, parent),
                unmasking=body.unmasking,
                partial=sums,
                round=(body, parent),
            )
            with spread():
                aggregated = self._arithmetic.aggregate(
                    params, inputs, parent_model, state, sources, state_memory=self._state_memory
                )

            if self._steps is not None and aggregated.result.model_step is not None:
                self._steps.put(aggregated.result.model_step, aggregated.step)
            self.models.place_by_step(
                self._arithmetic.steps, parent.model, aggregated.step, aggregated.result.model, aggregated.model
            )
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
        self.models.keep_only(digests)
        if self._steps is not None:
            self._steps.keep_only(digests)

    def drop_updates(self, updates: Collection[bytes]) -> None:
        """Evict these updates."""
        self.updates.drop(updates)

    def release_vectors(self, kept: frozenset[bytes]) -> None:
        """Delete all vectors except these from the store and the caches, and forget the rounds that made them."""
        self.models.keep_only(kept)
        self._built.clear()
        self._results.clear()


def _load_unshared(load: Callable[[bytes], Vector], parent: Header, digest: bytes) -> Vector:
    """Return a vector of a block, as a copy if the block has it twice, such as a moment and a residual of zeros."""
    return load(digest).copy() if parent.vectors.count(digest) > 1 else load(digest)


def _compute_round_key(inputs: Sequence[WeightedUpdate], parent: Header, restart: bool) -> bytes:
    described = repr((restart, [(item.update, item.weight, item.discount, item.clip) for item in inputs]))
    return hashlib.sha256(compute_header_digest(parent) + described.encode()).digest()
