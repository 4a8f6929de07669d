"""Gives a validator's new chain the last model of the chain that it continues, from the same volume."""

from collections.abc import Sequence
from pathlib import Path

from flobc.adapters.filesystem.stores import FileModels
from flobc.chain.genesis_file import load_genesis_file
from flobc.chain.validator_journal import ValidatorModels
from flobc.learning.task_api.model_digest import compute_model_digest


def copy_first_model(arguments: Sequence[str]) -> None:
    """Take a chain's first model and its computed tensors from the chain that it continues.

    The arguments are GENESIS, FOLDER, and the validator's directory of the old chain.
    """
    genesis = load_genesis_file(Path(arguments[0]))
    models = FileModels(Path(arguments[1]))
    old_directory = Path(arguments[2])
    old_genesis = load_genesis_file(old_directory / "genesis") if (old_directory / "genesis").is_file() else None

    for digest in genesis.first_vectors:
        if models.has(digest):
            continue

        # A large model is on disk only as a checkpoint and the steps since then.
        vector = None if old_genesis is None else ValidatorModels(old_directory, old_genesis).get(digest)
        if vector is not None and compute_model_digest(vector, genesis.model.chunk_size) == digest:
            models.put(digest, vector)
        else:
            print("this volume lacks the last model of the earlier chain, so the validator fetches it from the others")
