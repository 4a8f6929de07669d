"""Write the chain of compose.yaml from public keys, so that each secret key stays on its node's volume.

Usage: python genesis.py TASK OPERATOR PUBLIC OUT

OPERATOR is the file with the operator's public key. PUBLIC is the folder in which the nodes publish theirs.
"""

import sys
from pathlib import Path

from flobc.adapters.filesystem.stores import FileModels
from flobc.chain.run_directory import save_genesis_and_settings
from flobc.errors import FlobcError
from flobc.preparation.genesis_builder import build_genesis
from flobc.preparation.resolve import fit_to_model, resolve, set_members
from flobc.protocol.genesis import validate_genesis

VALIDATORS = 4


def write_chain(name: str, operator: Path, public: Path, out: Path) -> None:
    """Write genesis, first model and settings. The first trainer is a founder; all others join by invitation."""
    validators = [read_key(public / f"validator-{index}") for index in range(VALIDATORS)]
    settings, task = resolve({"task": name, "admission": "invite"}, purpose="system")
    settings = set_members(settings, trainers=1, validators=VALIDATORS, operator=read_key(operator))
    genesis, initial = build_genesis(settings, task, [read_key(public / "trainer-0")], validators)
    validate_genesis(genesis)
    (out / "initial").mkdir(parents=True)
    FileModels(out / "initial").put(genesis.initial_model, initial)
    save_genesis_and_settings(out, fit_to_model(settings, task, genesis.model), genesis)


def read_key(path: Path) -> bytes:
    """Return the public key in a file."""
    return bytes.fromhex(path.read_text())


if __name__ == "__main__":
    try:
        write_chain(sys.argv[1], *map(Path, sys.argv[2:]))
    except FlobcError as error:
        raise SystemExit(f"flobc: {error}") from None
