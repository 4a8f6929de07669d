"""Time a round of torchft's DiLoCo and a plain all-reduce of gloo, with one process for each worker.

Like the waiting tasks of ``bench/pause``, a training only shrinks the model. Both peers exchange float32, and check
nothing that a worker sends. The output is one JSON object, with the pause and the CPU time of a round for each peer.
"""

import argparse
import json
import statistics
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from multiprocessing import get_context
from typing import NamedTuple

import torch
from torch import distributed, nn
from torchft import Manager, ProcessGroupGloo
from torchft.coordination import LighthouseServer
from torchft.local_sgd import DiLoCo

HOST = "127.0.0.1"
WARM_UP_ROUNDS = 2
ROUNDS = 3
TENSOR_SIZE = 1_000_000
"""DiLoCo works tensor by tensor. Tensors of this size stay in the processor's cache, as those of a real model do."""


@dataclass(frozen=True)
class Worker:
    rank: int
    workers: int
    parameters: int
    lighthouse: str
    rendezvous: str


class Timing(NamedTuple):
    """One worker's median pause, its CPU time in a round, and a number of its last model."""

    pause_s: float
    cpu_s: float
    weight: float


def time_rounds(worker: Worker, tensors: list[torch.Tensor], synchronise: Callable[[], object]) -> Timing:
    """Change the tensors and call ``synchronise`` in each round, and time the rounds after the warm-up."""
    pauses_s = []
    for number in range(WARM_UP_ROUNDS + ROUNDS):
        if number == WARM_UP_ROUNDS:
            cpu_before_s = time.process_time()

        # Each worker has its own factor, so that the models are equal only if they are synchronised.
        with torch.no_grad():
            for tensor in tensors:
                tensor.mul_(0.9 - worker.rank / 100)

        started_s = time.monotonic()
        synchronise()
        pauses_s.append(time.monotonic() - started_s)

    cpu_s = (time.process_time() - cpu_before_s) / ROUNDS
    return Timing(pause_s=statistics.median(pauses_s[WARM_UP_ROUNDS:]), cpu_s=cpu_s, weight=tensors[-1][-1].item())


def run_gloo(worker: Worker) -> Timing:
    """Time one worker's rounds, in which an all-reduce averages the models."""
    distributed.init_process_group("gloo", worker.rendezvous, world_size=worker.workers, rank=worker.rank)
    model = torch.ones(worker.parameters)

    def average() -> None:
        distributed.all_reduce(model)
        model.div_(worker.workers)

    timing = time_rounds(worker, [model], average)
    distributed.destroy_process_group()
    return timing


def run_diloco(worker: Worker) -> Timing:
    """Time one worker's rounds, in which DiLoCo synchronises the models after each inner step."""
    model = nn.ParameterList(part.clone() for part in torch.ones(worker.parameters).split(TENSOR_SIZE))
    inner_optimizer = torch.optim.SGD(model.parameters())
    outer_optimizer = torch.optim.SGD(model.parameters(), lr=0.7, momentum=0.9, nesterov=True)

    store = distributed.TCPStore(HOST, 0, is_master=True, wait_for_workers=False)
    manager = Manager(
        pg=ProcessGroupGloo(),
        load_state_dict=model.load_state_dict,
        state_dict=model.state_dict,
        min_replica_size=worker.workers,
        use_async_quorum=False,
        rank=0,
        world_size=1,
        store_addr=HOST,
        store_port=store.port,
        lighthouse_addr=worker.lighthouse,
        replica_id=str(worker.rank),
        hostname=HOST,
        init_sync=False,
    )

    # Without gradients, a step of the inner optimiser does nothing but call DiLoCo's hook.
    with DiLoCo(manager, [model], inner_optimizer, outer_optimizer, sync_every=1, pin_memory=False):
        timing = time_rounds(worker, list(model), inner_optimizer.step)

    if manager.current_step() != WARM_UP_ROUNDS + ROUNDS:
        raise RuntimeError(f"DiLoCo has committed only {manager.current_step()} rounds.")
    manager.shutdown()
    return timing


def summarise(peer: str, timings: list[Timing]) -> dict[str, float]:
    """Return the workers' median pause and their total CPU time in a round. Exit if their models differ."""
    if len({timing.weight for timing in timings}) > 1:
        raise SystemExit(f"The workers of {peer} ended with different models.")

    return {
        "pause_s": statistics.median(timing.pause_s for timing in timings),
        "cpu_s": sum(timing.cpu_s for timing in timings),
    }


def main() -> None:
    """Time both peers with the same workers, and print the results."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parameters", type=int, required=True)
    parser.add_argument("--workers", type=int, required=True)
    options = parser.parse_args()

    # The workers are forks, which saves their import of torch. So they must exist before the lighthouse's threads.
    results = {}
    with get_context("fork").Pool(options.workers) as pool, tempfile.TemporaryDirectory() as folder:
        lighthouse = LighthouseServer(bind=f"{HOST}:0", min_replicas=options.workers)
        _, _, port = lighthouse.address().rpartition(":")
        address = f"http://{HOST}:{port}"
        workers = [
            Worker(rank, options.workers, options.parameters, address, f"file://{folder}/gloo")
            for rank in range(options.workers)
        ]

        for peer, run in (("torchft", run_diloco), ("gloo", run_gloo)):
            results[peer] = summarise(peer, pool.map(run, workers, chunksize=1))
        lighthouse.shutdown()

    print(json.dumps(results))


if __name__ == "__main__":
    main()
