"""Compute the next model from updates. Validators and verifiers share this code. It does not need the learning task.

**Theory of operation.** The inputs are the parent model, the moments of the server optimiser, and updates with their
weights and discounts. The chain's aggregation rule combines the updates and reports the share of each. The server
optimiser then computes the next model from this aggregate. The result depends on these inputs alone, so every validator
computes the same digests, and a verifier can repeat the computation years later.

Aggregation decodes the updates chunk by chunk. So the memory that it needs hardly depends on their number.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple, cast

from flobc.errors import LocalProtocolError, PayloadFault
from flobc.learning.model_digest import compute_model_digest
from flobc.learning.model_spec import build_layout
from flobc.learning.task import Vector
from flobc.node.payload_encryption import PayloadReader
from flobc.numerics.aggregation_rules import (
    RuleResult,
    RuleSpec,
    Shares,
    TreatmentName,
    apply_rule,
    are_shares_possible,
)
from flobc.numerics.codecs.chunking import EncodedSource, decode_update
from flobc.numerics.flat_vectors import BaseModel
from flobc.numerics.replay_detection import take_sketch
from flobc.numerics.server_optimizers import MOMENTS, Moments, OptimizerSpec, apply_optimizer
from flobc.ports.stores import Payload
from flobc.protocol.blocks import FACTOR_ONE, Block, Body, Decision, Header
from flobc.protocol.genesis import Genesis
from flobc.protocol.individual_scoring import find_probe_shift
from flobc.protocol.merkle import payload_root
from flobc.protocol.messages import Fault, OptimizerState, RoundResult, Treatment, UpdateHeader, verify_header
from flobc.protocol.parameter_fields import PPM
from flobc.protocol.params import PICO, AggregationParams, ChainParams, OptimizerParams


@dataclass(frozen=True)
class CheckedPayload:
    """The result of decoding a payload: what validators need to score the update, or its fault.

    If updates are scored alone, validators evaluate the ``candidate`` (ROUND-6). Otherwise they keep only a ``sketch``
    of the update, to compare it with others (JOINT-10).
    """

    candidate: Vector | None
    fault: Fault
    sketch: Vector | None = None


class WeightedUpdate(NamedTuple):
    """An update as the aggregation rule gets it. ``weight`` is in units of 2^-20, the two factors in 2^-16."""

    update: bytes
    header: UpdateHeader
    weight: int
    discount: int
    clip: int = FACTOR_ONE


@dataclass(frozen=True)
class Aggregated:
    """The next model (float32[D]), the next state of the server optimiser, and the share of each update."""

    model: Vector
    moments: Moments
    shares: Shares

    @property
    def vectors(self) -> tuple[Vector, ...]:
        """The model and the moments, in the order of ``Header.vectors``."""
        return self.model, *self.moments.vectors


ReadUpdate = Callable[[bytes, UpdateHeader], Sequence[bytes]]
"""Returns the readable chunks of an update, given its id and header."""


def build_optimizer(params: OptimizerParams) -> OptimizerSpec:
    """Return the chain's server optimiser. Each number is the float64 that is nearest to its decimal (AGG-40)."""
    numbers = (params.learning_rate, params.momentum, params.beta2, params.tau)
    rate, momentum, beta2, tau = (number / PICO for number in numbers)
    return OptimizerSpec(params.name, rate, momentum, beta2, tau, params.formula)


def build_rule(params: AggregationParams, num_updates: int) -> RuleSpec:
    """Return the aggregation rule for a round that uses ``num_updates`` updates."""
    byzantine = params.byzantine_ppm * num_updates // PPM
    return RuleSpec(params.rule, trim_ppm=params.trim_ppm, byzantine=byzantine, selected=params.krum_m)


def get_used(body: Body) -> list[tuple[Decision, UpdateHeader]]:
    """Return the decisions and headers of the updates that the aggregation rule gets, in log order."""
    return [
        (decision, header)
        for decision, header in zip(body.decisions, body.headers, strict=True)
        if decision.is_aggregated
    ]


def get_inputs(body: Body) -> list[WeightedUpdate]:
    """Return what the aggregation rule gets from a round's decisions, in log order."""
    return [
        WeightedUpdate(item.update, header, item.weight, item.discount, item.clip) for item, header in get_used(body)
    ]


def get_optimizer_state(params: ChainParams, parent: Header) -> OptimizerState:
    """Return the state from which the server optimiser continues after ``parent`` (AGG-44).

    It starts from zero if a plan has replaced it by one with another number of moments.
    """
    return parent.optimizer if len(parent.optimizer.moments) == MOMENTS[params.optimizer.name] else OptimizerState()


def build_unchanged_result(parent: Header, *, restart: bool) -> RoundResult:
    """Return the result of a round that has no update to aggregate (AGG-45)."""
    return RoundResult(parent.model, OptimizerState() if restart else parent.optimizer)


def find_result_defect(params: ChainParams, parent: Header, block: Block) -> tuple[str, str] | None:
    """Return why no payloads can give this block's result, as (rule id, reason), or None if some can (AGG-33)."""
    inputs = get_inputs(block.body)
    result = block.result
    restart = block.header.restart
    if any(not item.is_aggregated and (item.share or item.treatment) for item in block.body.decisions):
        return "AGG-33", "an update that the aggregation rule did not get has a share"
    if not inputs:
        is_unchanged = result == build_unchanged_result(parent, restart=restart)
        return None if is_unchanged else ("AGG-45", "the block has no update, but changes the model or the optimiser")
    moments = 0 if restart else MOMENTS[params.optimizer.name]
    steps = get_optimizer_state(params, parent).steps + 1 if moments else 0
    if (result.optimizer.steps, len(result.optimizer.moments)) != (steps, moments):
        return "AGG-44", f"the server optimiser must have {moments} moments and {steps} steps after this block"
    treatments = tuple(cast(TreatmentName, item.name.lower()) for item in result.treatments)
    is_possible = are_shares_possible(
        build_rule(params.aggregation, len(inputs)),
        Shares(result.rule, result.shares, treatments),
        weights=[item.weight for item in inputs],
        discounts=[item.discount for item in inputs],
        norms=[item.header.norm for item in inputs],
        clips=[item.clip for item in inputs],
    )
    return None if is_possible else ("AGG-33", "the chain's rule cannot give the rule and the shares in the block")


class UpdateEngine:
    """Decodes and aggregates the updates of one chain. It has no state except its arguments, so it is thread-safe.

    ``reader`` decrypts payloads. By default, only open payloads can be checked.
    """

    def __init__(self, genesis: Genesis, reader: PayloadReader | None = None) -> None:
        self.genesis = genesis
        self._reader = reader or PayloadReader(genesis)
        self.layout = build_layout(genesis.model)
        self._coding = (self.layout, genesis.params.codec, genesis.model.chunk_size)

    def read(self, payload: Payload, recipients: Sequence[bytes] = ()) -> Sequence[bytes]:
        """Return the chunks of a payload as its trainer encoded them; see ``PayloadReader.read``."""
        return self._reader.read(payload, recipients)

    def check(self, header: UpdateHeader, base: Vector | None, read: Callable[[], Sequence[bytes]]) -> CheckedPayload:
        """Return the candidate of an update from the model ``base``, or the update's objective fault (ROUND-8).

        Without ``base``, return the update's sketch instead of a candidate. ``read`` returns the update's readable
        chunks. It may raise PayloadFault.

        **Shapes**: ``base`` and candidate (D,).
        """
        base_model = None if base is None else BaseModel(base, find_probe_shift(self.genesis, header.norm))
        try:
            decoded = decode_update(read(), *self._coding, base_model)
        except PayloadFault as error:
            return CheckedPayload(None, Fault[error.code.upper()])
        if decoded.norm != header.norm:
            return CheckedPayload(None, Fault.NORM_MISMATCH)
        if base is None:
            return CheckedPayload(None, Fault.NONE, take_sketch(decoded.update, self.layout.trained))
        return CheckedPayload(decoded.update, Fault.NONE)

    def add(self, model: Vector, chunks: Sequence[bytes], factor: float) -> Vector:
        """Return ``model`` plus ``factor`` times an update, as a new array. This is not exact, and only for scoring.

        **Shapes**: (D,). **Raises** LocalProtocolError if the payload is faulty.
        """
        try:
            return decode_update(chunks, *self._coding, BaseModel(model, 0, factor=factor)).update
        except PayloadFault as fault:
            raise LocalProtocolError("ROUND-8", "an accepted payload without fault", fault.code.upper()) from fault

    def aggregate(
        self,
        params: ChainParams,
        inputs: Sequence[WeightedUpdate],
        parent: Vector,
        moments: Moments,
        read: ReadUpdate,
        *,
        restart: bool,
    ) -> Aggregated:
        """Return the result of applying the updates ``inputs`` to ``parent`` and ``moments`` (AGG).

        With ``restart``, the model is the plain aggregate, and the optimiser starts again from zero (AGG-45). No
        argument is changed.

        **Shapes**: parent (D,). **Raises** LocalProtocolError if the payload of an update is faulty.
        """
        result = self._apply_own_rule(params, inputs, parent, read)
        return self._optimize(params, result, parent, moments, restart=restart)

    def aggregate_with_mean(
        self,
        params: ChainParams,
        inputs: Sequence[WeightedUpdate],
        parent: Vector,
        moments: Moments,
        read: ReadUpdate,
        *,
        restart: bool,
    ) -> tuple[Aggregated, Vector]:
        """Return the result of ``aggregate``, and ``parent`` plus the weighted mean of the updates (JOINT-3).

        The second is the result's model itself if the two are equal.
        """
        result = self._apply_own_rule(params, inputs, parent, read)
        if result is None:
            mean = parent
        elif params.aggregation.rule != "weighted_mean":
            mean = self._apply_rule(RuleSpec("weighted_mean"), inputs, parent, read).model
        elif restart or params.optimizer.name == "none":
            mean = result.model
        else:
            mean = result.model.copy()  # the optimiser overwrites its input
        return self._optimize(params, result, parent, moments, restart=restart), mean

    def _apply_own_rule(
        self, params: ChainParams, inputs: Sequence[WeightedUpdate], parent: Vector, read: ReadUpdate
    ) -> RuleResult | None:
        """Return the result of the chain's aggregation rule, or None if there is no update."""
        if not inputs:
            return None
        return self._apply_rule(build_rule(params.aggregation, len(inputs)), inputs, parent, read)

    def _optimize(
        self, params: ChainParams, result: RuleResult | None, parent: Vector, moments: Moments, *, restart: bool
    ) -> Aggregated:
        """Take the server optimiser's step. It overwrites the model in ``result``."""
        if restart:
            moments = Moments()
        if result is None:
            return Aggregated(parent, moments, Shares("", (), ()))
        if not restart:
            optimizer = build_optimizer(params.optimizer)
            moments = apply_optimizer(optimizer, parent, result.model, moments, self.layout)
        return Aggregated(result.model, moments, result.shares)

    def _apply_rule(
        self, rule: RuleSpec, inputs: Sequence[WeightedUpdate], parent: Vector, read: ReadUpdate
    ) -> RuleResult:
        norms = [item.header.norm for item in inputs]
        result = None
        try:
            source = EncodedSource([read(item.update, item.header) for item in inputs], *self._coding)
            with suppress(ValueError):  # a false norm can make a rule's integers overflow; it is reported below
                result = apply_rule(
                    rule,
                    parent,
                    source,
                    weights=[item.weight for item in inputs],
                    discounts=[item.discount for item in inputs],
                    layout=self.layout,
                    keys=[item.update for item in inputs],
                    norms=norms,
                    clips=[item.clip for item in inputs],
                )
            measured = [source.compute_norm(position) for position in range(len(inputs))]
        except PayloadFault as fault:
            raise LocalProtocolError("ROUND-8", "an accepted payload without fault", fault.code.upper()) from fault
        if result is None or measured != norms:
            raise LocalProtocolError("ROUND-8", "an accepted payload without fault", Fault.NORM_MISMATCH.name)
        return result

    def compute_result(self, aggregated: Aggregated) -> RoundResult:
        """Return what a ready and a block say about ``aggregated``."""
        model, *moments = map(self.compute_digest, aggregated.vectors)
        shares = aggregated.shares
        optimizer = OptimizerState(aggregated.moments.steps, tuple(moments))
        treatments = tuple(Treatment[name.upper()] for name in shares.treatments)
        return RoundResult(model, optimizer, shares.rule_used, shares.values, treatments)

    def compute_digest(self, model: Vector) -> bytes:
        """Return the digest that a block header contains for ``model``."""
        return compute_model_digest(model, self.genesis.model.chunk_size)


def is_genuine(payload: Payload) -> bool:
    """Return whether the trainer signed the header and the chunks match the header."""
    return verify_header(payload.header) and is_complete(payload)


def is_complete(payload: Payload) -> bool:
    """Return whether all chunks are present and hash to the header's root (ROUND-4).

    Validators do not vote on an incomplete payload. They do not penalise the trainer, because anyone could have sent
    the incomplete payload.
    """
    header = payload.header
    return (
        len(payload.chunks) == header.num_chunks
        and sum(map(len, payload.chunks)) == header.size_bytes
        and payload_root(payload.chunks) == header.payload_root
    )
