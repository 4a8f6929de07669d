"""``run``, ``simulate`` and ``verify``: what the commands of these names do, for Python programs.

The functions print nothing, and change neither the allocator nor the garbage collector of the calling program.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import closing
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flobc.chain.locations import open_segments
from flobc.chain.round_observers import Observer
from flobc.chain.verification import VerifyReport, require_chain_id, require_complete
from flobc.chain.verify_segments import verify_segments
from flobc.config.parameters import read_values, spell
from flobc.config.run_settings import RunSettings
from flobc.config.value_types import digest, expand_path
from flobc.errors import UsageError
from flobc.extras import explaining_missing_extras
from flobc.learning.task_api.task import Task
from flobc.learning.user_code import plugins
from flobc.model_export.folder import is_model_folder, is_study_folder
from flobc.preparation.resolve import resolve
from flobc.research.simulation.run_result import Callback, RunResult
from flobc.research.simulation.runner import run_chain
from flobc.research.simulation.scenario_loader import load_simulation, read_simulation
from flobc.research.simulation.simulate import SimulationResult, run_simulation

if TYPE_CHECKING:
    from flobc.adapters.grpc import TlsSettings

_TASK = "a task's name, or an object with all members of flobc.Task"


@explaining_missing_extras()
def run(
    settings: RunSettings | None = None,
    *,
    task: Task | str | None = None,
    directory: Path | str | None = None,
    callbacks: Callback | Sequence[Callback] = (),
    observer: Observer | None = None,
    **parameters: Any,
) -> RunResult:
    """Train a model on a chain, with all trainers and validators in this process.

    The function prints nothing, and the same arguments give the same chain.

    Args:
        settings: Parameters as an object. ``task`` and ``parameters`` replace its values.
        task: A name as for ``get_task``, or an object with the members of ``Task``. Default: the preset's task.
        directory: Where the run is stored. A run that is there is resumed with its own settings. Default: only in
            memory.
        callbacks: Functions that get the new row of ``result.history`` after each round. If one returns True, the run
            ends.
        observer: An object that is also told what happens within a round.
        **parameters: The options of ``flobc run`` with underscores, such as ``trainers=10`` or
            ``partition="dirichlet:0.5"`` (`flobc docs parameters`). A share is ``0.6`` or ``"60%"``, and
            a time is ``20`` (seconds) or ``"20s"``.

    Returns:
        The history, the decision on each update, and the trained model.

    **Raises** UsageError if a name or value is invalid, would have no effect, or contradicts the run in ``directory``;
    DataError if data is missing or malformed.

    Examples:
        >>> from flobc import run
        >>> result = run(task="digits:softmax", trainers=5, rounds=3, attack="sign_flip:factor=3@0.2")
        >>> [row["height"] for row in result.history]
        [1, 2, 3]
        >>> [round(row["weight"], 2) for row in result.updates if row["attack"]]
        [0.13, 0.08, 0.04]
        >>> result.verify().complete
        True
    """
    _require_type("settings", settings, RunSettings, 'RunSettings; to name a task, write run(task="digits")')
    _require_type("task", task, (str, Task), _TASK)
    _require_type("observer", observer, Observer, "an Observer")
    if not callable(callbacks) and not (isinstance(callbacks, Sequence) and all(map(callable, callbacks))):
        raise UsageError(f"callbacks must be a function or a list of functions, not {callbacks!r}.")
    given = {**(settings.given if settings else {}), **read_values(parameters, ("directory", "callbacks"))}
    if isinstance(task, str):
        given["task"] = task
        task = None
    root = _to_path(directory)
    return run_chain(
        *resolve(given, task, root), is_named=task is None, directory=root, callbacks=callbacks, observer=observer
    )


@explaining_missing_extras()
def simulate(
    scenario: Path | str | Mapping[str, Any],
    *,
    task: Task | str | None = None,
    seed: int | None = None,
    rounds: int | None = None,
    directory: Path | str | None = None,
    out: Path | str | None = None,
    workers: int = 0,
) -> SimulationResult:
    """Simulate a federation with a network, faults and attackers on a virtual clock, and verify its chain.

    Args:
        scenario: The path of a scenario file, or a dictionary with the same keys
            (`flobc docs simulation`). Times and shares have their unit, as in ``"200ms"`` and ``"30%"``.
        task: A name or an object, as for ``run``. It replaces the task that the scenario names.
        seed: Replaces the scenario's seed. The same scenario and seed give the same chain.
        rounds: Replaces the scenario's number of rounds.
        directory: A new directory for the chain and the results. Default: the chain is only in memory.
        out: A directory for only the results: results.json, results.csv and trainers.csv.
        workers: The number of cores to use; 0 means all.

    Returns:
        A row for each round and each trainer, and the chain's last state.

    **Raises** UsageError if a key or value of the scenario is invalid. The message names it. It raises DataError if the
    scenario's file or data is missing; FlobcError if the chain stopped before its last round, for example for want of a
    quorum.

    Examples:
        >>> from flobc import simulate
        >>> rules = {"sync": "bap", "majority_ratio": "75%"}
        >>> speeds = {"training": "2s", "stragglers": [{"share": "25%", "factor": 20}]}
        >>> result = simulate({"run": {"task": "digits:softmax", "trainers": 8, **rules}, "speeds": speeds}, rounds=3)
        >>> [row["accepted"] for row in result.history]  # no round waits for the two stragglers
        [6, 6, 6]
    """
    _require_type("task", task, (str, Task), _TASK)
    given = dict(read_values({"seed": seed, "rounds": rounds, "workers": workers}))
    workers = given.pop("workers", 0)
    if isinstance(task, str):
        given["task"] = task
        task = None
    if isinstance(scenario, Mapping):
        # JSON is YAML, so a dictionary gets the same checks and messages as a file.
        text = json.dumps(dict(scenario), indent=1, default=spell)
        simulation = read_simulation("scenario", text, given, task=task)
    else:
        simulation = load_simulation(expand_path(str(scenario)), given, task=task)
    return run_simulation(simulation, task=task, directory=_to_path(directory), out=_to_path(out), workers=workers)


@explaining_missing_extras()
def verify(
    *locations: Path | str,
    full: bool = False,
    chain_id: bytes | str | None = None,
    head: bytes | str | None = None,
    key: Path | str | None = None,
    secrets: Path | str | None = None,
    allow_rules: str | Sequence[str] = (),
) -> VerifyReport:
    """Verify a chain from its genesis to its head. This needs neither the task nor torch.

    If the function returns, every check that was asked for was made and passed. The only exceptions are blocks and
    updates that were deleted on purpose, which the report's ``warnings`` name. Its ``files.unchecked`` names
    every file that is not proven.

    Args:
        *locations: The directory of a run or system, an exported chain, an archive, or ledgers as
            ``"HOST:PORT,HOST:PORT"``. Several parts of one chain are verified as one. Ledgers have no log, so there
            only certificates and bodies are checked.
        full: Also recompute every model from its updates.
        chain_id: The expected chain id, as 32 bytes or 64 hex digits. Without it, you trust the genesis that you found.
        head: The digest of a recent header, in the same form. The chain must have this block. Without it, you may have
            an old copy, or a history that former validators made.
        key: The key file of a validator or auditor, to read encrypted updates.
        secrets: The secrets of encrypted updates: a validator's directory of them, or an auditor's file.
        allow_rules: Plug-in rules, as ``"module:object"``, that may be imported if the chain has them with the same
            digest. Nothing else is imported. They stay allowed in this process, as do the rules of its own runs.

    Returns:
        What was checked.

    **Raises** VerificationError if the chain is invalid, or data for a check is missing. ``height`` and ``rule`` say
    where. It raises DataError if there is no chain at a location; UsageError if an argument is invalid, or a check
    needs a rule that is not allowed.

    Examples:
        >>> from flobc import run, verify
        >>> result = run(task="digits:softmax", rounds=2, directory="chain")
        >>> verify("chain", full=True, chain_id=result.state.chain).recomputed
        (1, 2)
        >>> verify("chain", chain_id=bytes(32))  # doctest: +ELLIPSIS
        Traceback (most recent call last):
        flobc.errors.VerificationError: ... not the expected 0000...
    """
    if not locations:
        raise UsageError("Say which chain to verify: a directory, an exported chain, an archive or ledgers.")
    for location in locations:
        _require_type("A location", location, (str, PathLike), "a path or an address; give several as verify(*paths)")
        if is_model_folder(path := expand_path(str(location))) or is_study_folder(path):
            raise UsageError(f"{path} has files of a model or a study; check it with the command: flobc verify")
    pinned = None if head is None else digest().read("head", spell(head))
    expected = None if chain_id is None else digest().read("chain_id", spell(chain_id))
    plugins.allow_rules([allow_rules] if isinstance(allow_rules, str) else allow_rules)
    texts = [str(location) for location in locations]
    reader, segments = open_segments(texts, _find_tls, _to_path(key), _to_path(secrets))
    with closing(reader):
        require_chain_id(reader.genesis, expected)
        report = verify_segments(segments, full=full, head=pinned)
    require_complete(report)
    return report


def _require_type(name: str, value: object, kind: type | tuple[type, ...], expected: str) -> None:
    if value is not None and not isinstance(value, kind):
        raise UsageError(f"{name} cannot be of the type {type(value).__name__}. It must be {expected}.")


def _to_path(given: Path | str | None) -> Path | None:
    return None if given is None else expand_path(str(given))


def _find_tls() -> TlsSettings | None:
    """Return the files for mutual TLS that the environment names, as for a service."""
    from flobc.runtime.settings import find_tls  # noqa: PLC0415 - loads the clients of servers

    return find_tls()
