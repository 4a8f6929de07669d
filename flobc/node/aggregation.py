"""Compute the next model from updates. Validators and verifiers share this code. It does not need the learning task.

**Theory of operation.** The inputs are the parent model, the state of the server optimiser, and updates with their
weights and discounts. The chain's aggregation rule combines the updates and reports the share of each. The server
optimiser then computes a target model from this aggregate. The codec encodes the *step* towards the target, and the
next model is the parent plus this step. The result depends on these inputs alone, so every validator computes the same
digests, and a verifier can repeat the computation years later.

Aggregation decodes the updates chunk by chunk. So the memory that it needs hardly depends on their number.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

import numpy as np

from flobc.errors import LocalProtocolError, PayloadFault
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.model_spec import build_step_coding
from flobc.learning.task_api.task import Vector
from flobc.node.masked_updates import apply_masked_sum, find_masked_coding, validate_masked
from flobc.node.payload_encryption import PayloadReader
from flobc.node.plugin_calls import PluginAggregator, PluginRound
from flobc.node.round_results import (
    WeightedUpdate,
    build_rule_spec,
)
from flobc.numerics.aggregation.rules import RuleResult, apply_rule, is_sum
from flobc.numerics.aggregation.weighted_mean import PartialSums, mean_of_sums
from flobc.numerics.codecs.chunking import EncodedSource, decode_chunks, decode_update
from flobc.numerics.codecs.quantization import compute_norm
from flobc.numerics.flat_vectors import NO_SUM, BaseModel, Entries, UpdateRows, tabulate
from flobc.numerics.masked_vectors import MaskedCoding
from flobc.numerics.numba_support import Float32s, Float64s, checked
from flobc.numerics.server_optimizers import Moments, OptimizerSpec, apply_optimizer
from flobc.numerics.shares import Mixture, RuleSpec, mix_by_norms
from flobc.ports.stores import Payload
from flobc.protocol.blocks import Body, Header
from flobc.protocol.genesis import Genesis
from flobc.protocol.masking import Unmasking
from flobc.protocol.merkle import compute_step_digest
from flobc.protocol.messages import Fault, OptimizerState, RoundResult, Treatment, UpdateHeader
from flobc.protocol.params import PICO, RULES, ChainParams, OptimizerParams
from flobc.protocol.score_by_loss_or_accuracy import find_probe_shift

ReadUpdate = Callable[[bytes, UpdateHeader], Sequence[bytes]]
RecallEntries = Callable[[int, Callable[[], Entries | None]], Entries | None]
"""A cache: it gets the index of a chunk, and a function that decodes its entries if they are not known."""
RecallRows = Callable[[int, int, Callable[[], Sequence[Float32s]]], Sequence[Float32s]]
"""The same for a block of dense updates. It also gets the position of the first one."""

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

    - ``result``: what a ready and a block say about it.
    - ``vectors``: the next model, the moments, the residual and the pages of a plug-in (float32[D] each) by digest.
    - ``step``: the encoded step from the parent to the next model.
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

    ``read`` returns the readable chunks of an update, given its id and header. ``load`` returns a moment or a residual
    (float32[D]), given its digest. ``unmasking`` is the round's, if its updates are masked. With ``partial``, workers
    have added the updates already, and none is read. A plug-in needs ``round``: the body, and the parent's header.
    """

    read: ReadUpdate
    load: Callable[[bytes], Vector]
    unmasking: Unmasking | None = None
    partial: PartialSums | None = None
    round: tuple[Body, Header] | None = None


class Summand(NamedTuple):
    """An update with its weight in 2^-20, and its discount in 2^-16, which includes all clipping."""

    header: UpdateHeader
    weight: int
    discount: int


def build_optimizer(params: OptimizerParams) -> OptimizerSpec:
    """Return the chain's server optimiser. Each number is the float64 that is nearest to its decimal (AGG-40)."""
    numbers = (params.learning_rate, params.momentum, params.beta2, params.tau)
    rate, momentum, beta2, tau = (number / PICO for number in numbers)
    return OptimizerSpec(params.name, rate, momentum, beta2, tau, params.formula)


class UpdateEngine:
    """Decodes and aggregates the updates of one chain. It has no state except its arguments, so it is thread-safe.

    ``reader`` decrypts payloads. By default, only open payloads can be checked.
    """

    def __init__(self, genesis: Genesis, reader: PayloadReader | None = None) -> None:
        self.genesis = genesis
        self._reader = reader or PayloadReader(genesis)
        self.steps = build_step_coding(genesis)
        self.layout = self.steps.layout
        self._coding = (self.layout, self.steps.codec, genesis.model.chunk_size)
        self._masked = find_masked_coding(genesis)

    def read(self, payload: Payload, recipients: Sequence[bytes] = ()) -> Sequence[bytes]:
        """Return the chunks of a payload as its trainer encoded them; see ``PayloadReader.read``."""
        return self._reader.read(payload, recipients)

    def check(self, header: UpdateHeader, base: Vector | None, read: Callable[[], Sequence[bytes]]) -> CheckedPayload:
        """Return the candidate of an update from the model ``base``, or the update's objective fault (ROUND-8).

        Without ``base``, there is no candidate. ``read`` returns the update's readable chunks, or raises PayloadFault.

        **Shapes**: ``base`` and candidate (D,).
        """
        try:
            if self._masked is not None:
                validate_masked(self._masked, read(), header.trainer)
                return CheckedPayload(None, Fault.NONE)
            if base is None:
                result = CheckedPayload(None, Fault.NONE)
                norm = compute_norm(decode_chunks(read(), *self._coding, NO_SUM))
            else:
                base_model = BaseModel(base, find_probe_shift(self.genesis, header.norm))
                decoded = decode_update(read(), *self._coding, base_model)
                result = CheckedPayload(decoded.update, Fault.NONE)
                norm = decoded.norm
        except PayloadFault as error:
            return CheckedPayload(None, Fault[error.code.upper()])
        return result if norm == header.norm else CheckedPayload(None, Fault.NORM_MISMATCH)

    def multiply(
        self,
        headers: Sequence[UpdateHeader],
        read: ReadUpdate,
        directions: Sequence[Vector],
        recall: RecallEntries,
        recall_rows: RecallRows,
    ) -> Float64s:
        """Return the dot product of each accepted update with each direction. This is not exact; it serves scoring.

        No update is decoded as a whole. **Shapes**: each direction has the trained parameters; the result is (updates,
        directions). **Raises** LocalProtocolError if a payload is faulty.
        """
        directions = [checked(direction, np.float32, self.layout.trained, "direction") for direction in directions]
        products = np.zeros((len(headers), len(directions)))
        size = max(1, _CACHED_NUMBERS // min(self.layout.size, self.genesis.model.chunk_size))
        positions = range(len(headers))
        try:
            source = EncodedSource([read(header.update_id, header) for header in headers], *self._coding, caches=False)
            for index, (start, stop) in enumerate(source.parts):
                entries = recall(index, partial(source.read_entries, index, positions))
                if entries is not None:
                    products += np.column_stack([entries.multiply(direction) for direction in directions])
                    continue
                parts = [direction[start:stop] for direction in directions]
                for first in positions[::size]:
                    rows = recall_rows(index, first, partial(source.read, index, positions[first : first + size]))
                    products[first : first + size] += [[row[: len(part)].dot(part) for part in parts] for row in rows]
        except PayloadFault as fault:
            raise LocalProtocolError("ROUND-8", "an accepted payload without fault", fault.code.upper()) from fault
        return products

    def aggregate(
        self,
        params: ChainParams,
        inputs: Sequence[WeightedUpdate],
        parent: Vector,
        state: OptimizerState | None,
        sources: Sources,
    ) -> Aggregated:
        """Return the result of applying one or more updates to ``parent`` (AGG). No argument is changed.

        The server optimiser continues from ``state``. If that is None, the target is the plain aggregate, and the next
        state is the one before the first step (AGG-45).

        **Shapes**: parent (D,). **Raises** LocalProtocolError if the payload of an update is faulty.
        """
        rule = build_rule_spec(params.aggregation, len(inputs))
        plugin = None
        if rule.name not in RULES and sources.round is not None:
            plugin = PluginAggregator(PluginRound(params, *sources.round, parent, sources.load))
            rule = replace(rule, plugin=plugin)
        if sources.partial is not None:
            plain = RuleResult(mean_of_sums(parent, sources.partial, self.layout), _mix(rule, inputs).get_shares())
        elif self._masked is None:
            plain = self._apply_rule(rule, inputs, parent, sources.read)
        else:
            plain = _add_masked(self._masked, rule, inputs, parent, sources)
        target = plain.model
        # No variable holds an old moment or residual, so that each is freed before the next one is loaded.
        moments = Moments()
        if state is not None:
            optimizer = build_optimizer(params.optimizer)
            moments = apply_optimizer(optimizer, parent, target, _load_moments(state, sources), self.layout)
        step, residual = self.steps.encode(target, parent, _load_residual(state, sources))
        vectors = [self.steps.apply(parent, step, target), *moments.vectors]
        if residual is not None and state is not None:
            vectors.append(residual)
        digests = [self.compute_digest(vector) for vector in vectors]
        pages = [(self.compute_digest(page), page) for page in (() if plugin is None else plugin.pages)]
        count = 1 + len(moments.vectors)
        result = RoundResult(
            digests[0],
            OptimizerState(moments.steps, tuple(digests[1:count]), *digests[count:]),
            plain.shares.rule_used,
            plain.shares.values,
            tuple(Treatment[name.upper()] for name in plain.shares.treatments),
            compute_step_digest(step),
            tuple(digest for digest, _ in pages),
        )
        return Aggregated(result, dict(pages) | dict(zip(digests, vectors, strict=True)), step)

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
        """Context manager: yield one or more accepted updates as rows. **Raises** LocalProtocolError for a fault."""
        headers, weights, discounts = zip(*summands, strict=True)
        with self._reading(headers, read) as source:
            yield tabulate(source, weights, discounts, self.layout)

    @contextmanager
    def _reading(self, headers: Sequence[UpdateHeader], read: ReadUpdate) -> Iterator[EncodedSource]:
        """Context manager: yield accepted updates, and afterwards check their norms. **Raises** LocalProtocolError."""
        is_sound = False
        try:
            source = EncodedSource([read(header.update_id, header) for header in headers], *self._coding)
            with suppress(ValueError):  # a false norm can make a rule's integers overflow
                yield source
                is_sound = all(source.compute_norm(at) == header.norm for at, header in enumerate(headers))
        except PayloadFault as fault:
            raise LocalProtocolError("ROUND-8", "an accepted payload without fault", fault.code.upper()) from fault
        if not is_sound:
            raise LocalProtocolError("ROUND-8", "an accepted payload without fault", Fault.NORM_MISMATCH.name)

    def _apply_rule(
        self, rule: RuleSpec, inputs: Sequence[WeightedUpdate], parent: Vector, read: ReadUpdate
    ) -> RuleResult:
        with self._reading([item.header for item in inputs], read) as source:
            return apply_rule(
                rule,
                parent,
                source,
                weights=[item.weight for item in inputs],
                discounts=[item.discount for item in inputs],
                layout=self.layout,
                keys=[item.update for item in inputs],
                norms=[item.header.norm for item in inputs],
                clips=[item.clip for item in inputs],
            )

    def compute_digest(self, model: Vector) -> bytes:
        """Return the digest that a block header contains for ``model``."""
        return compute_model_digest(model, self.genesis.model.chunk_size)


def _mix(rule: RuleSpec, inputs: Sequence[WeightedUpdate]) -> Mixture:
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
    try:
        model = apply_masked_sum(coding, parent, payloads, unmasking, inputs[0].clip)
    except PayloadFault as fault:
        raise LocalProtocolError("ROUND-8", "an accepted payload without fault", fault.code.upper()) from fault
    return RuleResult(model, _mix(rule, inputs).get_shares())


def _load_moments(state: OptimizerState, sources: Sources) -> Moments:
    return Moments(state.steps, tuple(map(sources.load, state.moments)))


def _load_residual(state: OptimizerState | None, sources: Sources) -> Vector | None:
    return None if state is None or state.residual is None else sources.load(state.residual)
