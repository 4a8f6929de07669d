"""Notice that a task was edited since its run began, if it is an object and the genesis has no digest of its code.

The code of an object cannot be delimited: it reads closures, globals and files. So the fingerprint records what the
task computes from the first model. This costs as much as a validator's work in one round, and one test.
"""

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
from flobc.learning.learners.port import Learners
from flobc.learning.task_api.calls import has_encoding
from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.node.joint_score_measurement import train_briefly
from flobc.numerics.handles import read_vector
from flobc.preparation.genesis_builder import PreparedChain

logger = logging.getLogger(__name__)

_FINGERPRINT_FILE = "task.json"
_TOLERANCE = 1e-6
"""The relative difference that counts as equal: a few roundings of float32."""

Fingerprint = dict[str, float]


def record_fingerprint(root: Path, prepared: PreparedChain, learners: Learners) -> None:
    """Store the task's fingerprint in the directory of a run that has no blocks yet.

    Nothing is stored for a script, or for a task with a stored encoding, which has digests of its data instead.
    """
    if not prepared.workload.is_repeatable:  # a trial training would use up steps of the first trainer's script
        return
    if load_height(root) or has_encoding(prepared.workload.row_task):
        return

    file_content = {"machine": _describe_machine(prepared), "fingerprint": _compute_fingerprint(prepared, learners)}
    write_atomically(root / _FINGERPRINT_FILE, [json.dumps(file_content, indent=1).encode(), b"\n"])


def validate_same_task(root: Path, prepared: PreparedChain, learners: Learners) -> None:
    """Check that the task computes what it did when the run began. Warn if a difference may have another cause.

    Raises:
        UsageError: If the task repeatably computes something else on the same machine.
        DataError: If the stored fingerprint is damaged.
    """
    file_content = load_json(root / _FINGERPRINT_FILE, _parse_fingerprint_file, "restore it, or delete it")
    if file_content is None or not load_height(root):
        return
    old_machine, old_fingerprint = file_content
    new_fingerprint = _compute_fingerprint(prepared, learners)

    unmatched_names = sorted(old_fingerprint.keys() ^ new_fingerprint.keys())
    if unmatched_names:
        logger.warning(
            "The task %s has changed since the run in %s began: %s was measured only then or only now. Earlier rounds "
            "keep their metrics, and blocks their metric; for new ones, choose another directory.",
            prepared.workload.name,
            root,
            unmatched_names[0],
        )

    name = _find_difference(old_fingerprint, new_fingerprint)
    if name is None:
        return

    difference_text = (
        f"The task {prepared.workload.name} differs from the one with which the run in {root} began: {name} is "
        f"{new_fingerprint[name]:.7g}, but was {old_fingerprint[name]:.7g}"
    )
    # Refuse only if neither the machine nor chance explains the difference. A second computation shows chance.
    if old_machine != _describe_machine(prepared):
        logger.warning(
            "%s. The run continues, because another machine or other packages may be the cause.", difference_text
        )
    elif _find_difference({name: new_fingerprint[name]}, _compute_fingerprint(prepared, learners)):
        logger.warning("%s. The run continues, because the task's results vary from call to call.", difference_text)
    else:
        raise UsageError(
            f"{difference_text}; undo the edit of its model, loss, metrics, loop or data, or choose another directory."
        )


def _compute_fingerprint(prepared: PreparedChain, learners: Learners) -> Fingerprint:
    """Return the task's fingerprint: numbers from evaluating, testing and briefly training the first model.

    The keys are phrases, because messages quote them.
    """
    workload = prepared.workload
    model = prepared.initial_model

    # With differential privacy, the stored numbers must not depend on training examples, because they have no noise.
    if prepared.genesis.params.privacy.noise:
        learner = learners.validators[0]
        settings = workload.default_settings
    else:
        learner = learners.trainers[0]
        settings = decode_train_settings(prepared.genesis.training)

    with limited_threads(), np.errstate(all="ignore"):
        trial_update = read_vector(train_briefly(learner, model, replace(settings, round=1), seed=0)) - model
        test_metrics = learners.test.measure(model) if learners.test.size else {}
        return {
            "the number of examples in the first shard": learner.size,
            "the first model's loss": float(learners.validators[0].evaluate(model).loss),
            "the norm of a trial update": float(np.linalg.norm(trial_update)),
            "the model's own learning rate": workload.model_info().learning_rate or 0.0,
            **{f"the first model's {name} on the test set": float(value) for name, value in test_metrics.items()},
        }


def _find_difference(before: Fingerprint, now: Fingerprint) -> str | None:
    """Return the name of the first number that both fingerprints have and that differs, or None."""
    for name, value in before.items():
        if name in now and not np.isclose(now[name], value, rtol=_TOLERANCE, atol=0, equal_nan=True):
            return name
    return None


def _describe_machine(prepared: PreparedChain) -> str:
    return f"{describe_machine()}; device {prepared.settings.device}"


def _parse_fingerprint_file(stored: Any) -> tuple[str, Fingerprint]:
    return stored["machine"], {name: float(value) for name, value in dict(stored["fingerprint"]).items()}
