"""Computes or copies a chain's first model in a validator's pod, because a model is too large for a ConfigMap."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from flobc.adapters.filesystem.stores import FileModels
from flobc.chain.genesis_file import load_genesis_file
from flobc.chain.validator_journal import ValidatorModels
from flobc.config.directories import get_data_directory
from flobc.errors import UsageError
from flobc.learning.task_api.capabilities import DataDependentTask, has_capability
from flobc.learning.task_api.model_digest import compute_model_digest
from flobc.learning.task_api.task import Vector
from flobc.learning.tasks.registry import get_agreed_task
from flobc.preparation.data_shards import find_source
from flobc.preparation.genesis_builder import compute_first_model
from flobc.protocol.genesis import Genesis


def build_first_model(arguments: Sequence[str]) -> None:
    """Compute a chain's first model again, as its creator did. The arguments are GENESIS, FOLDER and SEED.

    Raises:
        UsageError: If this machine computes another model.
    """
    genesis = load_genesis_file(Path(arguments[0]))
    models = FileModels(Path(arguments[1]))
    if models.get(genesis.initial_model) is not None:
        return

    seed = int(arguments[2])
    task = get_agreed_task(genesis.task, genesis.code)
    if has_capability(task, DataDependentTask):
        task.describe_with(find_source(get_data_directory(), seed))
    first_model = compute_first_model(task, genesis.model, seed)

    if not _is_first_model(genesis, first_model):
        raise UsageError(
            f"With the seed {seed}, this machine computes another first model than the chain's; correct "
            "chain.seed, or run validators on machines with the processor type on which the chain was created."
        )
    models.put(genesis.initial_model, first_model)


def copy_first_model(arguments: Sequence[str]) -> None:
    """Take a chain's first model from the chain that it continues.

    The arguments are GENESIS, FOLDER, and the validator's directory of the old chain.
    """
    genesis = load_genesis_file(Path(arguments[0]))
    models = FileModels(Path(arguments[1]))
    if models.has(genesis.initial_model):
        return

    # A large model is on disk only as a checkpoint and the steps since then.
    old_directory = Path(arguments[2])
    model = None
    if (old_directory / "genesis").is_file():
        old_genesis = load_genesis_file(old_directory / "genesis")
        model = ValidatorModels(old_directory, old_genesis).get(genesis.initial_model)

    if model is not None and _is_first_model(genesis, model):
        models.put(genesis.initial_model, model)
    else:
        print("this volume lacks the last model of the earlier chain, so the validator fetches it from the others")


def _is_first_model(genesis: Genesis, model: Vector) -> bool:
    return compute_model_digest(model, genesis.model.chunk_size) == genesis.initial_model
