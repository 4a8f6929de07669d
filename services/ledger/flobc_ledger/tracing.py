"""The spans that a ledger records. :mod:`flobc.runtime.tracing` lists the spans of all services."""

from collections.abc import Iterable

from flobc.ports.telemetry import Span, Tracer
from flobc.ports.topics import Entry
from flobc.protocol.blocks import Block
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.messages import (
    Ready,
    Seal,
    VoteBatch,
    read_signed,
)
from flobc.runtime.tracing import KnownTraces


class LedgerTraces:
    """A ledger's spans, and the traces that it reads from the log. The methods run on the loop."""

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer
        self.updates = KnownTraces()
        self.readys = KnownTraces()
        self._seals = KnownTraces()

    def take(self, state: ChainState, entries: Iterable[Entry]) -> None:
        """Remember the traces of the records that the validators of ``state`` have signed.

        The records may be invalid, because the chain validates them later.
        """
        for entry in entries:
            if not entry.traces:
                continue

            if batch := read_signed(entry.value, VoteBatch, state.chain, state.validators):
                for header, trace in zip(batch.headers, entry.traces, strict=False):
                    self.updates.note(header.update_id, trace)
            elif ready := read_signed(entry.value, Ready, state.chain, state.validators):
                self.readys.note(ready.height, entry.traces[0])
            elif seal := read_signed(entry.value, Seal, state.chain, state.validators):
                self._seals.note(seal.height, entry.traces[0])

    def start_record(self, block: Block) -> Span:
        """Start the span of a block that will be recorded."""
        parent = self._seals.get(block.height)
        return self._tracer.start("record", parent, links=self.updates.list_accepted(block), height=block.height)
