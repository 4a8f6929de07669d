"""Decide whether the code that a stored chain names may run (CHAIN-43).

Theory of operation: a genesis names a task and rules, and a run's settings name attacks. Their digests protect
nobody from the chain's author, who chose them. So such code runs only if the user names it, or named it when creating
or continuing this directory. That fact is stored in the user's home, because a sender can write any file of the
directory itself. It holds for one path with one genesis and these names, so a copy elsewhere is not the user's own.
"""

import hashlib
import json
import logging
import os
import shlex
from collections.abc import Sequence
from pathlib import Path

from flobc.chain.run_directory import is_run_directory, load_genesis, load_settings, load_stored_genesis
from flobc.config.attack_notation import split_share
from flobc.config.directories import get_state_home
from flobc.errors import UsageError
from flobc.learning.user_code.plugins import ATTACK_GROUP, is_plugin, load_own_rules, require_rules
from flobc.learning.user_code.task_names import is_shipped
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.params import list_plugin_rules

logger = logging.getLogger(__name__)

STATES_VARIABLE = "FLOBC_ALLOW_STATES"
_marked: set[Path] = set()
"""The marks of this process, which hold even if the home cannot be written."""


def mark_own(root: Path) -> None:
    """Record in the user's home that this user trusts all code that the run or system in ``root`` names.

    Raises:
        DataError: The directory's genesis or settings are damaged.
    """
    mark = _get_mark(root)
    _marked.add(mark)
    try:
        mark.parent.mkdir(0o700, parents=True, exist_ok=True)
        mark.touch()
    except OSError as error:  # as in a container without a home; the user then names the code in each command
        logger.info("Cannot remember %s as your own directory: %s", root, error)


def is_own(root: Path | None) -> bool:
    """Return whether this user has created or continued the run or system at this path.

    Raises:
        DataError: The directory's genesis or settings are damaged.
    """
    if root is None or not is_run_directory(root):
        return False
    mark = _get_mark(root)
    return mark in _marked or os.access(mark, os.F_OK)


def require_named_task(genesis: Genesis, root: Path | None, named: str | None) -> None:
    """Check that a chain's task may be imported.

    Args:
        genesis: The genesis that names the task.
        root: The chain's directory, if it has one.
        named: The user's ``--task``, if given.

    Raises:
        UsageError: The user named another task, or named none although the task is neither shipped nor the user's own.
    """
    if named not in (None, genesis.task):
        raise UsageError(f"The chain's task is {genesis.task!r}, not {named!r}; correct --task, or leave it out.")
    if not (named or is_shipped(genesis.task) or is_own(root)):
        raise UsageError(_ask_for([("--task", genesis.task)]))


def allow_stored_code(
    root: Path, task: str | None = None, attacks: Sequence[str] = (), *, is_object: bool = False
) -> None:
    """Check that the user allows all code that a stored run or system would import, and load its rules (CHAIN-33).

    The user's own directory is always allowed. For any other, the user must name each task and attack that is not
    part of FLoBC.

    Args:
        root: The directory of the run or system.
        task: The task that the user has named now.
        attacks: The attacks that the user has named now.
        is_object: Whether that task is a Python object.

    Raises:
        UsageError: The directory names code that the user has not named.
        DataError: Its genesis or settings are damaged.
    """
    genesis = load_genesis(root)
    if is_own(root):
        load_own_rules(genesis.params)
        return

    named_options = {("--task", task)} | {("--attack", attack) for attack in attacks}
    unnamed_options = [option for option in _list_code(root, genesis) if option not in named_options]
    if unnamed_options:
        raise UsageError(_ask_for(unnamed_options))

    require_rules(genesis.params)
    if is_object or not is_shipped(genesis.task):
        _require_named_states(root)


def require_startable(root: Path) -> None:
    """Check that the services of a system may start, which import all code that it names.

    Raises:
        UsageError: The system names code, and is not the user's own.
    """
    genesis = load_genesis(root)
    has_code = _list_code(root, genesis) or list_plugin_rules(genesis.params)
    if has_code and not is_own(root):
        raise UsageError(
            f"The system in {root} names code, but {get_state_home()} does not list it as yours; make that folder "
            f"writable if it is not, and start the system with: flobc up --dir {root}"
        )


def _require_named_states(root: Path) -> None:
    """Check that the user trusts the trainers' states, because a task may load them with pickle, which runs code."""
    folders = (root / "local", *root.glob("nodes/*/local"))
    has_states = any(any(folder.glob("*")) for folder in folders)
    allowed_path = os.environ.get(STATES_VARIABLE)
    if has_states and not (allowed_path and Path(allowed_path).resolve() == root.resolve()):
        raise UsageError(
            f"You did not create {root} at this path, and its trainers' states can run code when they are loaded; if "
            f"you trust their author, set {STATES_VARIABLE}={shlex.quote(str(root))}"
        )


def _list_code(root: Path, genesis: Genesis) -> list[tuple[str, str]]:
    """Return the options that name a directory's tasks and attacks, as far as these are not shipped."""
    settings = load_settings(root, genesis.params)
    tasks = [("--task", name) for name in sorted({genesis.task, settings.task}) if not is_shipped(name)]
    attacks = [("--attack", text) for text in settings.attacks if is_plugin(split_share(text).attack, ATTACK_GROUP)]
    return tasks + attacks


def _get_mark(root: Path) -> Path:
    """Return the file in the user's home whose existence says that this directory is the user's own."""
    genesis = load_stored_genesis(root)
    facts = (str(root.resolve()), get_chain_id(genesis).hex(), _list_code(root, genesis))
    return get_state_home() / "own" / hashlib.sha256(json.dumps(facts).encode()).hexdigest()


def _ask_for(options: Sequence[tuple[str, str]]) -> str:
    words = shlex.join(word for option in options for word in option)
    return f"This chain names code, which runs only if you name it too; if you trust its author, add: {words}"
