"""The commands that end and export the chain in a directory. Services do not import what reads these directories."""

import shlex
from pathlib import Path

from flobc.analysis.convergence import ANY_CHAIN, END_SYSTEM, ChainCommands
from flobc.chain.local_system_directory import is_system_directory
from flobc.chain.run_directory import is_run_directory


def find_commands(path: Path | None) -> ChainCommands:
    """Return the commands for the system, run or export at ``path``; None stands for a chain at ledgers."""
    if path is None:
        return ANY_CHAIN
    location = shlex.quote(str(path))
    if path.is_dir() and is_system_directory(path):
        return ChainCommands(location, f"End the training with `{END_SYSTEM.format(location)}`.")
    if path.is_dir() and is_run_directory(path):
        return ChainCommands(location, "Ctrl-C ends the run, and --patience ends a new one by itself.")
    return ChainCommands(location)
