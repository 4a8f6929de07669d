"""Runs of models that would need too much memory: updates are kept in files, and fewer trainers train at once."""

import dataclasses
import functools
import logging
import shutil
import tempfile
import weakref
from pathlib import Path

from flobc.adapters.filesystem.stores import FileModels, FilePayloads
from flobc.chain.run_directory import Stores, open_residual_files
from flobc.host.process_memory import FLOAT32_BYTES, measure_free_bytes
from flobc.learning.frameworks.pytorch.device import uses_gpu
from flobc.numerics.thread_pool import available_cores
from flobc.protocol.genesis import Genesis

HELD_BYTES = 1 << 28
"""The updates of a round stay in memory if they need at most this much."""

DECODED_BYTES = HELD_BYTES // 2
"""If the decoded updates of a round need at most this much, the first validator decodes them for all."""

LARGE_BYTES = 1 << 25
"""With a larger model, memory counts more than time: validators take turns, and keep what waits in files."""

AHEAD_BYTES = 1 << 20
"""Candidates of at least this size are evaluated at once, so that the next training can reuse their memory."""

TRAINING_COPIES = 6
"""A training needs about as much memory as this many copies of the model: for its weights, their gradient, the state of
the optimizer, and intermediate results."""


logger = logging.getLogger(__name__)


def count_model_bytes(genesis: Genesis) -> int:
    """Return the size of one model, or of one uncompressed update, in memory."""
    return FLOAT32_BYTES * genesis.model.size


def count_workers(genesis: Genesis) -> int:
    """Return how many threads can train at once: one per core, or fewer if there is too little memory.

    On a GPU it is one, because each thread has its own model and optimizer there, and kernels take turns anyway.
    """
    if uses_gpu():
        return 1

    cores = available_cores()
    training_bytes = TRAINING_COPIES * count_model_bytes(genesis)
    max_workers_in_memory = max(1, measure_free_bytes() // training_bytes)

    if max_workers_in_memory < cores:
        logger.warning(
            "Only %d of %d cores are used, because each training needs about %.1f GB; change that with --workers.",
            max_workers_in_memory,
            cores,
            training_bytes / 1e9,
        )
    return min(max_workers_in_memory, cores)


def has_room(genesis: Genesis, trainers: int) -> bool:
    """Return whether the updates of one round should stay in memory."""
    return count_model_bytes(genesis) * trainers <= HELD_BYTES


def scores_ahead(genesis: Genesis, *, is_virtual: bool, in_processes: bool, lags: bool) -> bool:
    """Return whether all validators should evaluate an update's candidate model directly after its training.

    A large candidate then need not be kept in memory or decoded again. But the evaluation would be wasted if the round
    did not wait for the update, and a real clock would count it as training time.

    Args:
        genesis: The chain's genesis, with the size of the model and the parameters.
        is_virtual: Whether the run has a virtual clock.
        in_processes: Whether worker processes compute. They always gain from early evaluation: updates arrive one by
            one, so most processes would be idle if validators scored each update only on its arrival.
        lags: Whether the network is simulated. It may lose updates, so nothing is evaluated early.
    """
    if genesis.params.scoring.mode != "alone" or lags:
        return False
    if in_processes:
        return True

    is_awaited = is_virtual and genesis.params.sync.scheme == "bsp"
    return is_awaited and count_model_bytes(genesis) >= AHEAD_BYTES


def move_to_disk(stores: Stores) -> Stores:
    """Return ``stores`` with temporary files for updates, models and residuals. They are deleted after their use."""
    folder = Path(tempfile.mkdtemp(prefix="flobc-"))
    payloads = FilePayloads(folder / "payloads", fsync=False)
    weakref.finalize(payloads, shutil.rmtree, folder, ignore_errors=True)
    return dataclasses.replace(
        stores,
        payloads=payloads,
        models=FileModels(folder / "models"),
        open_residuals=functools.partial(open_residual_files, folder),
    )
