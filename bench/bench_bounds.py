"""Measure lower bounds for a round: only the work on the bytes of updates and models.

Each step is one call of a library or a compiled loop per chunk. There is no broker, no Redis, no gRPC, no flush to
disk, no signature and no state machine.

- ``round_cpu_s``: the CPU time of the round of ``bench_services.py``. One thread does each step with warm caches.
- ``round_s``: the duration of the round of ``bench_round.py``, on all cores.
"""

from __future__ import annotations

import argparse
import json
import os
import socket
import statistics
import tempfile
import time
from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np

from bench.bench_services import PARAMETERS, TRAINERS, VALIDATORS
from bench.figures import name_stages
from flobc.host.process_memory import keep_freed_memory
from flobc.numerics.aggregation.rules import apply_rule
from flobc.numerics.codecs.chunking import EncodedSource, EncodedUpdate, decode_update, encode_update
from flobc.numerics.codecs.registry import get_codec
from flobc.numerics.flat_vectors import WEIGHT_ONE, BaseModel, Layout
from flobc.numerics.numba_support import Float32s
from flobc.numerics.shares import DISCOUNT_ONE, RuleSpec
from flobc.numerics.thread_pool import for_each, run_inline, spread
from flobc.protocol.encryption import compute_tag, encrypt_chunk
from flobc.protocol.merkle import chunk_digest, payload_root
from flobc.task_api.model_digest import compute_model_digest

CHUNK_SIZE = 131_072
CODING = (Layout.uniform(PARAMETERS), get_codec("int16"), CHUNK_SIZE)
KEY = bytes(32)
REPEATS = 21


def measure_s(work: Callable[[], object], clock: Callable[[], float] = time.thread_time) -> float:
    """Return the median seconds of ``work``; by default, the CPU seconds of this thread."""
    seconds = []
    for _ in range(REPEATS):
        start_s = clock()
        work()
        seconds.append(clock() - start_s)
    return statistics.median(seconds)


def measure_transfer_s(chunks: Sequence[bytes]) -> float:
    """Return the CPU seconds to send and receive the chunks over a TCP connection on this machine."""
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as sender:
        sender.setblocking(False)
        sender.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        receiver = server.accept()[0]
        memory = bytearray(len(chunks[0]))

        def transfer() -> None:
            for chunk in chunks:
                done = 0
                while done < len(chunk):
                    done += receiver.recv_into(memory, sender.send(memoryview(chunk)[done:]), socket.MSG_WAITALL)

        with receiver:
            return measure_s(transfer)


def aggregate(model: Float32s, updates: Sequence[EncodedUpdate]) -> Float32s:
    source = EncodedSource([update.chunks for update in updates], *CODING)
    rule = RuleSpec("weighted_mean")
    weights = [WEIGHT_ONE // TRAINERS] * TRAINERS
    discounts = [DISCOUNT_ONE] * TRAINERS
    norms = [update.norm for update in updates]
    return apply_rule(rule, model, source, weights=weights, discounts=discounts, norms=norms, layout=CODING[0]).model


def measure_round_s(model: Float32s) -> float:
    """Return the seconds to train trivially, encode, hash and average all updates, and to hash the new model."""

    def train(_: int) -> EncodedUpdate:
        vector = 0.9 * model
        update = encode_update(vector, *CODING, base=model, digest=chunk_digest, base_model=BaseModel(model, 0, vector))
        return replace(update, candidate=None)

    with spread():
        return measure_s(
            lambda: compute_model_digest(aggregate(model, for_each(range(TRAINERS), train)), CHUNK_SIZE), time.monotonic
        )


def measure_steps(model: Float32s) -> dict[str, float]:
    """Return the CPU seconds of each step, for all nodes of a round."""
    update = encode_update(0.9 * model, *CODING, base=model)
    chunks = update.chunks
    holders = TRAINERS * (1 + VALIDATORS)

    with tempfile.TemporaryFile() as file:
        steps: dict[str, tuple[int, Callable[[], object]]] = {
            "hash models": (TRAINERS + VALIDATORS + 1, lambda: compute_model_digest(model, CHUNK_SIZE)),
            "train (trivially), encode": (TRAINERS, lambda: encode_update(0.9 * model, *CODING, base=model)),
            "derive secrets": (TRAINERS, lambda: [compute_tag(KEY, 0, chunk) for chunk in chunks]),
            "encrypt, decrypt": (holders, lambda: [encrypt_chunk(KEY, b"", 0, chunk) for chunk in chunks]),
            "hash updates": (holders, lambda: payload_root(chunks)),
            "write updates to files": (holders + TRAINERS, lambda: os.pwritev(file.fileno(), chunks, 0)),
            "decode candidates": (TRAINERS * VALIDATORS, lambda: decode_update(chunks, *CODING, BaseModel(model, 0))),
            "aggregate": (VALIDATORS, lambda: aggregate(model, [update] * TRAINERS)),
        }
        seconds = {name: count * measure_s(work) for name, (count, work) in steps.items()}
    # A model has the size of two updates. The ledger, Redis and each trainer receive it.
    return seconds | {"send and receive": (holders + 2 * (TRAINERS + 2)) * measure_transfer_s(chunks)}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true", help="accepted for symmetry; the output is JSON")
    parser.parse_args()
    keep_freed_memory()
    run_inline()
    model = np.random.default_rng(0).standard_normal(PARAMETERS, np.float32)
    steps = measure_steps(model)
    report = {"round_cpu_s": sum(steps.values()), **name_stages("round_cpu_s", steps)}
    print(json.dumps(report | {"round_s": measure_round_s(model)}))


if __name__ == "__main__":
    main()
