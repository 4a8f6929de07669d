"""Traces of the services. They follow each update from its training to the block that records it.

=========  ===========  ========  ===========  ==============================
span       recorded by  for each  parent span  linked traces
=========  ===========  ========  ===========  ==============================
train      trainer      update    none         none
publish    trainer      update    train        none
receive    validator    update    publish      none
score      validator    update    publish      none
vote       validator    update    publish      none
assess     validator    pass      none         accepted updates
aggregate  validator    block     none         accepted updates
ready      validator    block     aggregate    none
seal       validator    block     aggregate    none
record     ledger       block     a seal       votes for the accepted updates
=========  ===========  ========  ===========  ==============================

Other nodes learn a span's trace from headers of the records in Kafka. These headers affect only traces. A gRPC call is
a child of the span during which it is made.
"""

import os
import socket
from collections import OrderedDict
from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from flobc.adapters.opentelemetry import open_tracer
from flobc.ports.telemetry import MAX_TRACES, Tracer, get_trace_id
from flobc.protocol.blocks import Block, Reason
from flobc.protocol.consensus.state import ClosedRound, ScoringRound
from flobc.runtime.settings import ServiceSettings

MAX_KNOWN = 4_096
"""A service remembers the traces of this many updates and blocks.

The limit bounds the service's memory if other nodes flood it.
"""
VOTES = 1
READY = 3
SEAL = 4
"""First bytes of the records that are traced (WIRE-10)."""


@contextmanager
def open_service_tracer(program: str, settings: ServiceSettings) -> Iterator[Tracer]:
    """Yield the tracer of this process, and close it afterwards.

    Raises:
        UsageError: If an environment variable for tracing is wrong.
    """
    tracer = open_tracer(program, f"{socket.gethostname()}:{os.getpid()}", settings.traces_file)
    try:
        yield tracer
    finally:
        tracer.close()


def list_trace_ids(traces: Iterable[str]) -> list[str]:
    """Return the ids of traces, as they appear in the log."""
    return [get_trace_id(trace) for trace in traces]


class KnownTraces:
    """Stores one trace for each update or block. A key keeps its first trace. The oldest entries are evicted."""

    def __init__(self) -> None:
        self._traces: OrderedDict[bytes | int, str] = OrderedDict()

    def note(self, key: bytes | int, trace: str) -> None:
        """Remember the trace of a key, unless the trace is empty or the key already has one."""
        if trace and key not in self._traces:
            self._traces[key] = trace
            if len(self._traces) > MAX_KNOWN:
                self._traces.popitem(last=False)

    def get(self, key: bytes | int) -> str:
        """Return the trace of a key, or ""."""
        return self._traces.get(key, "")

    def list_accepted(self, block: Block | ClosedRound | ScoringRound) -> list[str]:
        """Return the known traces of the updates that a block accepted."""
        accepted = (item.update for item in block.body.decisions if item.reason is Reason.ACCEPTED)
        return [trace for trace in map(self.get, accepted) if trace][:MAX_TRACES]
