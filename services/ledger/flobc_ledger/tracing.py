"""The spans that a ledger records. :mod:`flobc.runtime.tracing` lists the spans of all services."""

from __future__ import annotations

from collections.abc import Iterable

from flobc.ports.telemetry import Span, Tracer
from flobc.ports.topics import Entry
from flobc.protocol.blocks import Block
from flobc.protocol.messages import (
    Ready,
    Seal,
    VoteBatch,
    read_record,
)
from flobc.runtime.tracing import READY, SEAL, VOTES, KnownTraces


class LedgerTraces:
    """A ledger's spans, and the traces that it reads from the log. The methods run on the loop."""

    def __init__(self, tracer: Tracer) -> None:
        self._tracer = tracer
        self.updates = KnownTraces()
        self.readys = KnownTraces()
        self._seals = KnownTraces()

    def take(self, entries: Iterable[Entry]) -> None:
        """Remember the traces of records from the log.

        The records may be invalid, because the chain validates them later.
        """
        for entry in entries:
            is_traced_type = bool(entry.value) and entry.value[0] in (VOTES, READY, SEAL)
            if not entry.traces or not is_traced_type:
                continue

            message = read_record(entry.value)
            if isinstance(message, VoteBatch):
                for header, trace in zip(message.headers, entry.traces, strict=False):
                    self.updates.note(header.update_id, trace)
            elif isinstance(message, Ready):
                self.readys.note(message.height, entry.traces[0])
            elif isinstance(message, Seal):
                self._seals.note(message.height, entry.traces[0])

    def start_record(self, block: Block) -> Span:
        """Start the span of a block that will be recorded."""
        parent = self._seals.get(block.height)
        return self._tracer.start("record", parent, links=self.updates.list_accepted(block), height=block.height)
