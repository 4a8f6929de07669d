"""Notice that a task was edited since its run began, if it is an object and the genesis has no digest of its code.

The code of an object cannot be delimited: it reads closures, globals and files. So the fingerprint records what the
task computes from the first model. This costs as much as a validator's work in one round, and one test.
"""

from __future__ import annotations

import json
import logging
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.adapters.filesystem.text_files import load_json
from flobc.chain.machine_info import describe_machine
from flobc.chain.run_directory import load_height
from flobc.errors import UsageError
from flobc.learning.frameworks.thread_limits import limited_threads
from flobc.learning.task_api.calls import measure
from flobc.learning.task_api.capabilities import ExplainedTask, ProcessTask, has_capability
from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.node.joint_score_measurement import train_briefly
from flobc.preparation.data_shards import Shards
from flobc.preparation.genesis_builder import PreparedChain

logger = logging.getLogger(__name__)

_FILE = "task.json"
_TOLERANCE = 1e-6
"""The relative difference that counts as equal: a few roundings of float32."""

Fingerprint = dict[str, float]


def record_fingerprint(root: Path, prepared: PreparedChain, shards: Shards) -> None:
    """Store the fingerprint in a run without blocks. A task with an encoding has digests of its data instead."""
    if has_capability(prepared.task, ProcessTask):  # a trial would use up steps of its first trainer
        return
    if load_height(root) or has_capability(prepared.task, ExplainedTask):
        return

    stored = {"machine": _describe_machine(prepared), "fingerprint": _compute(prepared, shards)}
    write_atomically(root / _FILE, [json.dumps(stored, indent=1).encode(), b"\n"])


def validate_same_task(root: Path, prepared: PreparedChain, shards: Shards) -> None:
    """Check that the task computes what it did when the run began. Warn if a difference may have another cause.

    Raises:
        UsageError: If the task repeatably computes something else on the same machine.
        DataError: If the stored fingerprint is damaged.
    """
    stored = load_json(root / _FILE, _read, "restore it, or delete it")
    if stored is None or not load_height(root):
        return
    machine, before = stored
    now = _compute(prepared, shards)

    unmatched = sorted(before.keys() ^ now.keys())
    if unmatched:
        logger.warning(
            "The task %s has changed since the run in %s began: %s was measured only then or only now. Earlier rounds "
            "keep their metrics, and blocks their metric; for new ones, choose another directory.",
            prepared.task.name,
            root,
            unmatched[0],
        )

    name = _find_difference(before, now)
    if name is None:
        return

    found = (
        f"The task {prepared.task.name} differs from the one with which the run in {root} began: {name} is "
        f"{now[name]:.7g}, but was {before[name]:.7g}"
    )
    if machine != _describe_machine(prepared):
        logger.warning("%s. The run continues, because another machine or other packages may be the cause.", found)
    elif _find_difference({name: now[name]}, _compute(prepared, shards)):
        logger.warning("%s. The run continues, because the task's results vary from call to call.", found)
    else:
        raise UsageError(
            f"{found}; undo the edit of its model, loss, metrics, loop or data, or choose another directory."
        )


def _compute(prepared: PreparedChain, shards: Shards) -> Fingerprint:
    task = prepared.task
    model = prepared.initial_model

    if prepared.genesis.params.privacy.noise:  # nothing is computed from training examples without noise
        shard = shards.validators[0]
        settings = task.default_settings
    else:
        shard = shards.trainers[0]
        settings = decode_train_settings(prepared.genesis.training)

    with limited_threads(), np.errstate(all="ignore"):
        change = train_briefly(task, model, shard, replace(settings, round=1), seed=0)
        tested = measure(task, model, shards.test) if len(shards.test) else {}
        return {
            "the number of examples in the first shard": len(shard),
            "the first model's loss": float(task.evaluate(model, shards.validators[0]).loss),
            "the norm of a trial update": float(np.linalg.norm(change)),
            "the model's own learning rate": task.model_info().learning_rate or 0.0,
            **{f"the first model's {name} on the test set": float(value) for name, value in tested.items()},
        }


def _find_difference(before: Fingerprint, now: Fingerprint) -> str | None:
    """Return the name of the first number that both fingerprints have and that differs, or None."""
    for name, value in before.items():
        if name in now and not np.isclose(now[name], value, rtol=_TOLERANCE, atol=0, equal_nan=True):
            return name
    return None


def _describe_machine(prepared: PreparedChain) -> str:
    return f"{describe_machine()}; device {prepared.settings.device}"


def _read(stored: Any) -> tuple[str, Fingerprint]:
    return stored["machine"], {name: float(value) for name, value in dict(stored["fingerprint"]).items()}
