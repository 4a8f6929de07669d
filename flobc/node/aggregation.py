"""Compute the next model from updates. Validators and verifiers share this code. It does not need the learning task.

Theory of operation: the inputs are the parent model, the state of the server optimiser, and updates with their
weights and discounts. The chain's aggregation rule combines the updates and reports the share of each. The server
optimiser then computes a target model from this aggregate. The codec encodes the *step* towards the target, and the
next model is the parent plus this step. The result depends on these inputs alone, so every validator computes the same
digests, and a verifier can repeat the computation years later.

Aggregation takes two passes over the coordinates. The first decodes the updates chunk by chunk and combines them, so
the memory that it needs hardly depends on their number. The second does all the rest (``step_computation.py``).
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from typing import NamedTuple

import numpy as np

from flobc.errors import LocalProtocolError, PayloadFault
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.model_spec import build_step_coding, get_update_codec
from flobc.learning.task_api.task import Vector
from flobc.node.masked_updates import apply_masked_sum, find_masked_coding, validate_masked
from flobc.node.payload_encryption import PayloadReader
from flobc.node.plugin_calls import PluginAggregator, PluginRound
from flobc.node.round_results import Summand, WeightedUpdate, build_rule_spec
from flobc.node.step_computation import LoadedOptimizer, StateMemory, compute_step
from flobc.numerics.aggregation.rules import RuleResult, apply_rule, is_sum
from flobc.numerics.aggregation.weighted_mean import PartialSums, mean_of_sums
from flobc.numerics.codecs.chunking import EncodedSource, decode_chunks, decode_update
from flobc.numerics.codecs.quantization import compute_norm
from flobc.numerics.directions import Reference
from flobc.numerics.flat_vectors import NO_SUM, BaseModel, UpdateRows, tabulate
from flobc.numerics.masked_vectors import MaskedCoding
from flobc.numerics.numba_support import Float64s
from flobc.numerics.server_optimizers import Moments, OptimizerSpec
from flobc.numerics.shares import Mixture, RuleSpec, mix_by_norms
from flobc.numerics.thread_pool import for_each
from flobc.ports.stores import Payload
from flobc.protocol.blocks import Body, Header
from flobc.protocol.genesis import Genesis
from flobc.protocol.masking import Unmasking
from flobc.protocol.merkle import compute_step_digest
from flobc.protocol.messages import Fault, OptimizerState, RoundResult, Treatment, UpdateHeader
from flobc.protocol.params import PICO, RULES, ChainParams, OptimizerParams
from flobc.protocol.score_by_loss_or_accuracy import find_probe_shift

ReadUpdate = Callable[[bytes, UpdateHeader], Sequence[bytes]]

_CACHED_NUMBERS = 1 << 19
"""This many numbers of updates are decoded at a time for dot products. They then stay in the processor's cache."""


@dataclass(frozen=True)
class CheckedPayload:
    """The result of decoding a payload: its fault, and the ``candidate`` if updates are scored alone (ROUND-6)."""

    candidate: Vector | None
    fault: Fault


@dataclass(frozen=True)
class Aggregated:
    """What a round's updates make from the parent model.

    Attributes:
        result: What a ready and a block say about it.
        vectors: The next model, the moments, the residual and the pages of a plug-in (float32[D] each), by digest.
            The moments and the residual are missing if only their digests were asked for.
        step: The encoded step from the parent to the next model.
    """

    result: RoundResult
    vectors: dict[bytes, Vector]
    step: bytes

    @property
    def model(self) -> Vector:
        """The next model."""
        return self.vectors[self.result.model]


class Sources(NamedTuple):
    """Where aggregation gets its large inputs, each only when it is needed.

    Attributes:
        read: Returns the readable chunks of an update, given its id and header.
        load: Returns a moment or a residual (float32[D]), given its digest.
        unmasking: The round's seeds and ranges, if its updates are masked.
        partial: The sums of workers that have added the updates already. No update is read then.
        round: The round's body and the parent's header, which only a plug-in needs.
    """

    read: ReadUpdate
    load: Callable[[bytes], Vector]
    unmasking: Unmasking | None = None
    partial: PartialSums | None = None
    round: tuple[Body, Header] | None = None


def build_optimizer(params: OptimizerParams) -> OptimizerSpec:
    """Return the chain's server optimiser. Each number is the float64 that is nearest to its decimal (AGG-40)."""
    return OptimizerSpec(
        params.name,
        params.learning_rate / PICO,
        params.momentum / PICO,
        params.beta2 / PICO,
        params.tau / PICO,
        params.formula,
    )


class UpdateEngine:
    """Decodes and aggregates the updates of one chain. It has no state except its arguments, so it is thread-safe.

    Args:
        genesis: The chain, which fixes the model's layout, the codec and the size of chunks.
        reader: Decrypts payloads. By default, only open payloads can be checked.
    """

    def __init__(self, genesis: Genesis, reader: PayloadReader | None = None) -> None:
        self.genesis = genesis
        self._reader = reader or PayloadReader(genesis)
        self.steps = build_step_coding(genesis)
        self.layout = self.steps.layout
        self.codec = get_update_codec(genesis)
        self._coding = (self.layout, self.codec, genesis.model.chunk_size)
        self._masked = find_masked_coding(genesis)

    def read(self, payload: Payload, recipients: Sequence[bytes] = ()) -> Sequence[bytes]:
        """Return the chunks of a payload as its trainer encoded them; see ``PayloadReader.read``."""
        return self._reader.read(payload, recipients)

    def check(self, header: UpdateHeader, base: Vector | None, read: Callable[[], Sequence[bytes]]) -> CheckedPayload:
        """Decode an update, and return its candidate or its objective fault (ROUND-8).

        Args:
            header: The update's signed header, whose norm must be that of the payload.
            base: The model from which the update starts, of shape (D,). Without it, there is no candidate.
            read: Returns the update's readable chunks, or raises PayloadFault.
        """
        try:
            if self._masked is not None:
                validate_masked(self._masked, read())
                return CheckedPayload(None, Fault.NONE)

            if base is None:
                candidate = None
                norm = compute_norm(decode_chunks(read(), *self._coding, NO_SUM))
            else:
                base_model = BaseModel(base, find_probe_shift(self.genesis, header.norm))
                decoded = decode_update(read(), *self._coding, base_model)
                candidate = decoded.update
                norm = decoded.norm
        except PayloadFault as error:
            return CheckedPayload(None, Fault[error.code.upper()])

        if norm != header.norm:
            return CheckedPayload(None, Fault.NORM_MISMATCH)
        return CheckedPayload(candidate, Fault.NONE)

    def open_updates(self, headers: Sequence[UpdateHeader], read: ReadUpdate, cached_bytes: int = 0) -> EncodedSource:
        """Return accepted updates for ``multiply``. If they fit into ``cached_bytes``, they are decoded only once.

        Raises:
            LocalProtocolError: If a payload is faulty.
        """
        with _requiring_no_fault():
            payloads = [read(header.update_id, header) for header in headers]
            return EncodedSource(payloads, *self._coding, cached_bytes=cached_bytes)

    def multiply(self, source: EncodedSource, reference: Reference) -> Float64s:
        """Return the dot products of accepted updates with a reference. This is not exact; it serves scoring.

        Neither an update nor the reference is decoded as a whole.

        Args:
            source: The updates, from ``open_updates``.
            reference: Gives one or two vectors.

        Returns:
            The products, of shape (updates, vectors).

        Raises:
            LocalProtocolError: If a payload is faulty.
        """
        positions = range(len(source))
        block_size = max(1, _CACHED_NUMBERS // min(self.layout.size, self.genesis.model.chunk_size))

        def multiply_chunk(index: int) -> Float64s:
            """Return the products within one chunk, of shape (updates, vectors)."""
            start, stop = source.parts[index]
            vectors = reference.read(start, stop)

            sparse_entries = source.read_entries(index, positions)
            if sparse_entries is not None:
                return np.column_stack([sparse_entries.multiply(vector, start) for vector in vectors])

            # A dense chunk is decoded for a few updates at a time, so that they stay in the processor's cache.
            chunk_products = []
            with np.errstate(all="ignore"):
                for first in positions[::block_size]:
                    for update in source.read(index, positions[first : first + block_size]):
                        chunk_products.append([update.dot(vector) for vector in vectors])
                return np.array(chunk_products, np.float64)

        with _requiring_no_fault():
            products: Float64s = np.sum(for_each(range(len(source.parts)), multiply_chunk), axis=0)
        return products

    def aggregate(
        self,
        params: ChainParams,
        inputs: Sequence[WeightedUpdate],
        parent: Vector,
        state: OptimizerState | None,
        sources: Sources,
        *,
        state_memory: StateMemory = StateMemory.NEW,
    ) -> Aggregated:
        """Apply a round's updates to its parent model (AGG).

        Args:
            params: The round's params, which name the aggregation rule and the server optimiser.
            inputs: One or more updates with their weights, in the order of the log.
            parent: The model of the block before the round, of shape (D,).
            state: The state from which the server optimiser continues. If it is None, the target is the plain
                aggregate, and the next state is the one before the first step (AGG-45).
            sources: Where to read the updates, the moments and the residual.
            state_memory: Where the new moments and the new residual go. By default, no argument is changed.

        Returns:
            The round's result, with the vectors and the step whose digests it has.

        Raises:
            LocalProtocolError: If the payload of an update is faulty.
        """
        rule = build_rule_spec(params.aggregation, len(inputs))
        plugin = None
        if rule.name not in RULES and sources.round is not None:
            body, parent_header = sources.round
            plugin = PluginAggregator(PluginRound(params, body, parent_header, parent, sources.load))
            rule = replace(rule, plugin=plugin)

        plain_aggregate = self._combine(rule, inputs, parent, sources)
        start = None if state is None else _load_state(params, state, sources)
        step = compute_step(self.steps, parent, plain_aggregate.model, start, state_memory)
        pages = [] if plugin is None else [(self.compute_digest(page), page) for page in plugin.pages]

        result = RoundResult(
            model=step.model,
            optimizer=step.state,
            rule=plain_aggregate.shares.rule_used,
            shares=plain_aggregate.shares.values,
            treatments=tuple(Treatment[name.upper()] for name in plain_aggregate.shares.treatments),
            model_step=compute_step_digest(step.encoded),
            rule_state=tuple(digest for digest, _ in pages),
        )
        return Aggregated(result, dict(pages) | step.vectors, step.encoded)

    def _combine(
        self, rule: RuleSpec, inputs: Sequence[WeightedUpdate], parent: Vector, sources: Sources
    ) -> RuleResult:
        """Return the plain aggregate: the model that the rule makes before the server optimiser."""
        if sources.partial is not None:
            return RuleResult(mean_of_sums(parent, sources.partial, self.layout), _mix(rule, inputs).get_shares())
        if self._masked is not None:
            return _add_masked(self._masked, rule, inputs, parent, sources)
        return self._apply_rule(rule, inputs, parent, sources.read)

    def list_summands(self, params: ChainParams, inputs: Sequence[WeightedUpdate]) -> list[Summand]:
        """Return the terms of a round's aggregate, or none if it is not a sum that workers can divide among them."""
        if not inputs or self._masked is not None:
            return []

        rule = build_rule_spec(params.aggregation, len(inputs))
        mixture = _mix(rule, inputs)
        if not is_sum(rule, mixture, self.layout):
            return []

        terms = zip(inputs, mixture.weights, mixture.discounts, strict=True)
        return [Summand(item.header, weight, discount) for item, weight, discount in terms]

    @contextmanager
    def reading_rows(self, summands: Sequence[Summand], read: ReadUpdate) -> Iterator[UpdateRows]:
        """Yield one or more accepted updates as rows.

        Raises:
            LocalProtocolError: If a payload is faulty, or its norm is not that in its header.
        """
        headers, weights, discounts = zip(*summands, strict=True)
        with self._reading(headers, read) as source:
            yield tabulate(source, weights, discounts, self.layout)

    @contextmanager
    def _reading(self, headers: Sequence[UpdateHeader], read: ReadUpdate) -> Iterator[EncodedSource]:
        """Yield a source that decodes accepted updates, and afterwards check that each has the norm in its header.

        Raises:
            LocalProtocolError: If a payload is faulty or has another norm, although a quorum has accepted it.
        """
        do_norms_match = False
        with _requiring_no_fault():
            source = EncodedSource([read(header.update_id, header) for header in headers], *self._coding)
            with suppress(ValueError):  # a false norm can make a rule's integers overflow
                yield source
                do_norms_match = all(
                    source.compute_norm(position) == header.norm for position, header in enumerate(headers)
                )

        if not do_norms_match:
            raise LocalProtocolError("ROUND-8", "an accepted payload without fault", Fault.NORM_MISMATCH.name)

    def _apply_rule(
        self, rule: RuleSpec, inputs: Sequence[WeightedUpdate], parent: Vector, read: ReadUpdate
    ) -> RuleResult:
        """Decode the updates, and return the model that the aggregation rule makes from them and ``parent``."""
        with self._reading([weighted.header for weighted in inputs], read) as source:
            return apply_rule(
                rule,
                parent,
                source,
                weights=[weighted.weight for weighted in inputs],
                discounts=[weighted.discount for weighted in inputs],
                layout=self.layout,
                keys=[weighted.update for weighted in inputs],
                norms=[weighted.header.norm for weighted in inputs],
                clips=[weighted.clip for weighted in inputs],
            )

    def compute_digest(self, model: Vector) -> bytes:
        """Return the digest that a block header contains for ``model``."""
        return compute_model_digest(model, self.genesis.model.chunk_size)


@contextmanager
def _requiring_no_fault() -> Iterator[None]:
    """Turn a payload's fault into an error of this node, because a quorum has accepted the payload."""
    try:
        yield
    except PayloadFault as fault:
        raise LocalProtocolError("ROUND-8", "an accepted payload without fault", fault.code.upper()) from fault


def _mix(rule: RuleSpec, inputs: Sequence[WeightedUpdate]) -> Mixture:
    """Return the factors with which the rule mixes the updates. Their headers are enough for that."""
    _, headers, weights, discounts, clips = zip(*inputs, strict=True)
    return mix_by_norms(rule, weights, discounts, [header.norm for header in headers], clips)


def _add_masked(
    coding: MaskedCoding, rule: RuleSpec, inputs: Sequence[WeightedUpdate], parent: Vector, sources: Sources
) -> RuleResult:
    """Return what the weighted mean makes from masked updates, whose trainers have applied the weights (MASK-13)."""
    unmasking = sources.unmasking
    if unmasking is None or not unmasking.divisor or len(unmasking.exponents) != len(coding.ends):
        raise LocalProtocolError("MASK-11", "the seeds and ranges that open the sum", "none that fit the model")

    payloads = [sources.read(item.update, item.header) for item in inputs]
    with _requiring_no_fault():
        model = apply_masked_sum(coding, parent, payloads, unmasking, inputs[0].clip)
    return RuleResult(model, _mix(rule, inputs).get_shares())


def _load_state(params: ChainParams, state: OptimizerState, sources: Sources) -> LoadedOptimizer:
    moments = Moments(state.steps, tuple(map(sources.load, state.moments)))
    residual = None if state.residual is None else sources.load(state.residual)
    return LoadedOptimizer(build_optimizer(params.optimizer), moments, residual)
