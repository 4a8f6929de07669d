"""Compute the next model from updates. Validators and verifiers share this code. It does not need the learning task.

**Theory of operation.** The inputs are the parent model, a closed round's decisions and the payloads of its accepted
updates. The chain's aggregation rule combines the updates, using the weights and discounts in the decisions. The result
depends on these inputs alone, so every validator computes the same digest, and a verifier can repeat the computation
years later.

Aggregation decodes the updates chunk by chunk. So the memory that it needs hardly depends on their number.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass

from flobc.errors import LocalProtocolError, PayloadFault
from flobc.learning.layout import build_layout
from flobc.learning.model_digest import compute_model_digest
from flobc.learning.task import Vector
from flobc.node.encryption import PayloadReader
from flobc.numerics.codecs.transfer import EncodedSource, decode_update
from flobc.numerics.rules import RuleSpec, apply_rule
from flobc.numerics.vectors import Onto
from flobc.ports.stores import Payload
from flobc.protocol.blocks import Body, Decision, Reason
from flobc.protocol.bounds import PPM
from flobc.protocol.chain_params import AggregationParams
from flobc.protocol.merkle import payload_root
from flobc.protocol.messages import Fault, UpdateHeader, verify_header
from flobc.protocol.params import Genesis
from flobc.protocol.scoring import find_probe_shift


@dataclass(frozen=True)
class CheckedPayload:
    """The result of decoding a payload: either the update's candidate, or the fault for which validators reject it.

    The candidate is the model that validators evaluate to score the update (ROUND-6).
    """

    candidate: Vector | None
    fault: Fault


def build_rule(params: AggregationParams, num_updates: int) -> RuleSpec:
    """Return the aggregation rule for a round that uses ``num_updates`` updates."""
    byzantine = params.byzantine_ppm * num_updates // PPM
    return RuleSpec(params.rule, trim_ppm=params.trim_ppm, byzantine=byzantine, selected=params.selected)


def get_used(body: Body) -> list[tuple[Decision, UpdateHeader]]:
    """Return the decisions and headers of the updates that enter the model, in log order."""
    return [
        (decision, header)
        for decision, header in zip(body.decisions, body.headers, strict=True)
        if decision.reason is Reason.ACCEPTED and decision.weight > 0
    ]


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

    def check(self, header: UpdateHeader, base: Vector, read: Callable[[], Sequence[bytes]]) -> CheckedPayload:
        """Return the candidate of an update from the model ``base``, or the update's objective fault (ROUND-8).

        ``read`` returns the update's readable chunks. It may raise PayloadFault.

        **Shapes**: ``base`` and candidate (D,).
        """
        onto = Onto(base, find_probe_shift(self.genesis, header.norm))
        try:
            decoded = decode_update(read(), *self._coding, onto)
        except PayloadFault as error:
            return CheckedPayload(None, Fault[error.code.upper()])
        if decoded.norm != header.norm:
            return CheckedPayload(None, Fault.NORM_MISMATCH)
        return CheckedPayload(decoded.update, Fault.NONE)

    def aggregate(self, body: Body, parent: Vector, read: Callable[[bytes, UpdateHeader], Sequence[bytes]]) -> Vector:
        """Return the model that results from applying the updates of ``body`` to ``parent`` (AGG).

        ``read`` returns the readable chunks of an update, given its id and header.

        **Shapes**: parent and result (D,). **Raises** LocalProtocolError if the payload of an accepted update is
        faulty.
        """
        used = get_used(body)
        if not used:
            return parent
        norms, model = [header.norm for _, header in used], None
        try:
            source = EncodedSource([read(decision.update, header) for decision, header in used], *self._coding)
            with suppress(ValueError):  # a false norm can make a rule's integers overflow; it is reported below
                model = apply_rule(
                    build_rule(self.genesis.params.aggregation, len(used)),
                    parent,
                    source,
                    weights=[decision.weight for decision, _ in used],
                    discounts=[decision.discount for decision, _ in used],
                    layout=self.layout,
                    keys=[decision.update for decision, _ in used],
                    norms=norms,
                ).model
            found = [source.compute_norm(position) for position in range(len(used))]
        except PayloadFault as fault:
            raise LocalProtocolError("ROUND-8", "an accepted payload without fault", fault.code.upper()) from fault
        if model is None or found != norms:
            raise LocalProtocolError("ROUND-8", "an accepted payload without fault", Fault.NORM_MISMATCH.name)
        return model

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
