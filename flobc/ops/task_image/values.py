"""Computes the Helm values for a task's image from a measurement of the task.

The measurement covers the task's library, data and activations. The copies of the model that the services hold besides
are added by the formulas of `flobc docs sizing`.
"""

from dataclasses import replace
from typing import Any

from flobc.chain.model_history import choose_interval
from flobc.numerics.codecs.registry import get_codec, get_step_codec
from flobc.ops.capacity import show_quantity
from flobc.ops.sizing import (
    GIB,
    HEADROOM,
    MIB,
    Deployment,
    compute_ledger_memory,
    compute_trainer_memory,
    compute_validator_memory,
)
from flobc.ops.task_image.trial import Measurement
from flobc.preparation.codec_choice import choose_codec
from flobc.protocol.params import ChainParams

_RUNNING_BYTES = 128 * MIB
"""What a running service holds beyond the trial, such as connections and compiled kernels; measured: 90 MiB."""
_STORED_MODELS = 6
"""Redis holds the first model, three snapshots, and with a dense codec the moments of two."""
_BLOCKS_BYTES = 192 * MIB
"""What the chart's 20,000 kept blocks take in Redis with about 14 nodes."""


def build_values(task: str, image: str, measured: Measurement, trainers: int) -> dict[str, Any]:
    """Return the Helm values for a task's image, with the default codec. No volume is smaller than its default.

    Args:
        task: The task's name in the image.
        image: The image's reference.
        measured: What the task needed in its trial.
        trainers: The largest number of trainers, whose updates a validator must hold.
    """
    model_bytes = 4 * measured.parameters  # a parameter is a float32
    params = replace(ChainParams(), codec=measured.codec)
    params = choose_codec(params, measured.parameters).params  # assume the larger updates
    codec = get_codec(params.codec, params.density_shift)
    update_bytes = codec.count_bytes(measured.parameters)
    step_bytes = get_step_codec(codec).count_bytes(measured.parameters)
    steps_bytes = 2 * choose_interval(model_bytes // max(step_bytes, 1)) * step_bytes

    tmp_size = show_quantity(max(2 * measured.tmp_bytes, GIB))
    # The genesis Job's /tmp is memory, and holds the first vectors.
    computed_bytes = measured.computed_bytes
    first_vectors_bytes = model_bytes + computed_bytes
    genesis_tmp_bytes = max(2 * (measured.tmp_bytes + first_vectors_bytes), 256 * MIB)

    # The Job and a validator are two processes each, of which only one loads the task.
    genesis_bytes = measured.services_bytes + measured.genesis_bytes + measured.tmp_bytes + 2 * first_vectors_bytes
    # The trial has measured the processes and the task, so the formulas add only what the model needs.
    chain = Deployment(
        measured.parameters,
        trainers,
        validators=1,
        rounds_per_hour=1,
        chosen_params=params,
        process_bytes=0,
        task_bytes=0,
    )
    # A validator trains too (JOINT-3).
    validator_bytes = measured.services_bytes + measured.training_bytes + compute_validator_memory(chain)
    validator_disk_bytes = 11 * model_bytes + computed_bytes + 3 * trainers * update_bytes
    redis_bytes = max(4 * (_BLOCKS_BYTES + _STORED_MODELS * model_bytes + computed_bytes + steps_bytes), GIB)

    return {
        "image": {"references": {"trainer": image, "validator": image}},
        "chain": {"task": task},
        "genesis": {"resources": _build_resources(genesis_bytes), "tmpSize": show_quantity(genesis_tmp_bytes)},
        "trainers": {
            "resources": _build_resources(measured.training_bytes + _RUNNING_BYTES + compute_trainer_memory(chain)),
            "tmpSize": tmp_size,
            "storage": show_quantity(max(6 * model_bytes + 4 * update_bytes, GIB)),
        },
        "validators": {
            "resources": _build_resources(validator_bytes + _RUNNING_BYTES),
            "tmpSize": tmp_size,
            "storage": show_quantity(max(2 * validator_disk_bytes, 2 * GIB)),
        },
        "ledgers": {"resources": _build_resources(320 * MIB + compute_ledger_memory(chain))},
        "redis": {
            "bundled": {
                "resources": {"limits": {"memory": show_quantity(redis_bytes)}},
                "storage": show_quantity(max(1.5 * redis_bytes, 5 * GIB)),
            }
        },
    }


def _build_resources(needed_bytes: float) -> dict[str, dict[str, str]]:
    return {
        "requests": {"memory": show_quantity(needed_bytes)},
        "limits": {"memory": show_quantity(HEADROOM * needed_bytes)},
    }
