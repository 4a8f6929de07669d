"""``run`` and ``verify``: what the commands of these names do, for Python programs.

The functions print nothing, and change neither the allocator nor the garbage collector of the calling program.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, nullcontext
from os import PathLike
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flobc.adapters.filesystem.directory_locks import lock_directory
from flobc.chain.genesis_file import require_chain_id
from flobc.chain.locations import open_segments
from flobc.chain.model_folder import is_model_folder, is_study_folder
from flobc.chain.round_observers import Observer
from flobc.chain.verification import VerifyReport, require_complete, require_head
from flobc.config.parameters import read_values, spell
from flobc.config.run_settings import RunSettings
from flobc.config.value_types import digest, expand_path
from flobc.errors import UsageError
from flobc.extras import explaining_missing_extras
from flobc.learning.learners.task_adapter import as_workload, is_trainable
from flobc.learning.task_api.task import Task
from flobc.learning.user_code import plugins
from flobc.preparation.resolve import resolve
from flobc.protocol.genesis import get_chain_id
from flobc.research.simulation.run_result import Callback, RunResult
from flobc.research.simulation.runner import run_chain
from flobc.research.simulation.scenario_loader import load_simulation
from flobc.study_proof.verifier import find_proven_study, verify_with_study

if TYPE_CHECKING:
    from flobc.adapters.grpc import TlsSettings

_Rule = str | Callable[..., Any]
_EXPECTED_TASK = "a task's name, or an object with all members of flobc.Task"


@explaining_missing_extras()
def run(
    settings: RunSettings | None = None,
    *,
    task: Task | str | None = None,
    scenario: Path | str | Mapping[str, Any] | None = None,
    directory: Path | str | None = None,
    callbacks: Callback | Sequence[Callback] = (),
    observer: Observer | None = None,
    **parameters: Any,
) -> RunResult:
    """Train a model on a chain, with all trainers and validators in this process.

    The function prints nothing, and the same arguments give the same model, unless it warns otherwise.

    Args:
        settings: Parameters as an object. ``task`` and ``parameters`` replace its values.
        task: A name as for ``get_task``, or an object with the members of ``Task``. Default: the preset's task.
        scenario: A simulated network, speeds, faults and lying validators: a file's path, or a dictionary with the
            same keys (`flobc docs simulation`). The other arguments replace its values. Such a run cannot be resumed.
        directory: Where the run is stored. A run that is there is resumed with its own settings. Default: only in
            memory.
        callbacks: Functions that are called after each round with the new row of ``result.history``. If any of them
            returns True, the run ends.
        observer: An object that is also notified of the events within a round.
        **parameters: The options of ``flobc run`` with underscores, such as ``trainers=10`` or
            ``partition="dirichlet:0.5"`` (`flobc docs parameters`). A share is ``0.6`` or ``"60%"``, and
            a time is ``20`` (seconds) or ``"20s"``.

    Returns:
        The history, the decision on each update, and the trained model.

    Raises:
        UsageError: If a name or value is invalid, would have no effect, or contradicts the run in ``directory``.
        DataError: If data is missing or malformed.
        FlobcError: If the chain stops before its last round.

    Examples:
        >>> from flobc import run
        >>> result = run(task="digits:softmax", trainers=5, rounds=3, attack="sign_flip:factor=3@0.2")
        >>> [row["height"] for row in result.history]
        [1, 2, 3]
        >>> [round(row["weight"], 2) for row in result.updates if row["attack"]]
        [0.0, 0.0, 0.0]
        >>> result.verify().complete
        True
        >>> slow = {"speeds": {"training": "2s", "stragglers": [{"trainers": [0, 1], "factor": 20}]}}
        >>> result = run(task="digits:softmax", scenario=slow, trainers=8, rounds=3, sync="bap", majority_ratio=0.75)
        >>> [row["accepted"] for row in result.trainers]  # no round waits for the two stragglers
        [0, 0, 3, 3, 3, 3, 3, 3]
    """
    _validate_types(settings, task, scenario, callbacks, observer)

    # Merge the values that the caller chose. All other parameters get their defaults when the settings are resolved.
    chosen_values = dict(settings.given) if settings else {}
    chosen_values |= read_values(parameters, ("scenario", "directory", "callbacks"))
    if isinstance(task, str):
        chosen_values["task"] = task
        task = None
    workload = None if task is None else as_workload(task)

    root = _to_path(directory)
    with nullcontext() if root is None else lock_directory(root):
        if scenario is None:
            simulation = None
            resolved_settings, resolved_workload = resolve(chosen_values, workload, root)
        else:
            simulation = load_simulation(scenario, chosen_values, workload=workload)
            resolved_settings = simulation.settings
            resolved_workload = simulation.workload

        return run_chain(
            resolved_settings,
            resolved_workload,
            is_task_named=task is None,
            simulation=simulation,
            directory=root,
            callbacks=callbacks,
            observer=observer,
        )


@explaining_missing_extras()
def verify(
    *locations: Path | str,
    full: bool = False,
    chain_id: bytes | str | None = None,
    head: bytes | str | None = None,
    key: Path | str | None = None,
    secrets: Path | str | None = None,
    allow_rules: _Rule | Sequence[_Rule] = (),
) -> VerifyReport:
    """Verify a chain from its genesis to its head. This needs neither the task nor torch.

    If the function returns, every check that was asked for was made and passed. The only exceptions are blocks and
    updates that were deleted on purpose, which the report's ``warnings`` name. Its ``files.unchecked`` names
    every file that is not proven.

    Args:
        *locations: The directory of a run or system, an exported chain, an archive, the folder of a model or a
            study, or ledgers as ``"HOST:PORT,HOST:PORT"``.
            Several parts of one chain are verified as one. Ledgers have no log, so there
            only certificates and bodies are checked.
        full: Also recompute every model from its updates.
        chain_id: The expected chain id, as 32 bytes or 64 hex digits. Without it, you trust the genesis that you found.
        head: The digest of a recent header, in the same form. The chain must have this block. Without it, you may have
            an old copy, or a history that former validators made.
        key: The key file of a validator or auditor, to read encrypted updates.
        secrets: The secrets of encrypted updates: a validator's directory of them, or an auditor's file.
        allow_rules: Plug-in rules, as ``"module:object"`` or functions, that may run if the chain has the same
            digest. Nothing else is imported. They stay allowed in this process, as do the rules of its own runs.

    Returns:
        What was checked. Its ``verdict`` is the one that ``flobc verify`` and the pages give.

    Raises:
        VerificationError: If the chain is invalid, or data for a check is missing. Its ``height`` and ``rule`` say
            where.
        DataError: If there is no chain at a location.
        UsageError: If an argument is invalid, or a check needs a rule that is not allowed.

    Examples:
        >>> from flobc import run, verify
        >>> result = run(task="digits:softmax", rounds=2, directory="chain")
        >>> verify("chain", full=True, chain_id=result.state.chain).recomputed
        (1, 2)
        >>> verify("chain", chain_id=bytes(32))  # doctest: +ELLIPSIS
        Traceback (most recent call last):
        flobc.errors.VerificationError: ... not the expected 0000...
    """
    _validate_locations(locations)
    expected_head = None if head is None else digest().read("head", spell(head))
    expected_chain_id = None if chain_id is None else digest().read("chain_id", spell(chain_id))
    _allow_rules(allow_rules)

    location_texts = [str(location) for location in locations]
    folders = [path for path in map(expand_path, location_texts) if is_model_folder(path) or is_study_folder(path)]
    if folders:
        if len(locations) > 1 or full or key or secrets:
            raise UsageError(f"{folders[0]} has no updates; verify it alone, without full, key and secrets.")
        return _verify_folder(folders[0], expected_chain_id, expected_head)

    reader, segments = open_segments(location_texts, _find_tls, _to_path(key), _to_path(secrets))
    with closing(reader), plugins.explaining_changed_functions(reader.genesis.params):
        require_chain_id(reader.genesis, expected_chain_id)
        report = verify_with_study(segments, find_proven_study(reader), full=full, head=expected_head)

    require_complete(report)
    return report


def _verify_folder(folder: Path, chain_id: bytes | None, head: bytes | None) -> VerifyReport:
    """Verify the folder of a model or a study, and describe the blocks that it proves. A series has no single chain."""
    from flobc.model_export.proof import verify_model  # noqa: PLC0415 - these load pydantic and X.509
    from flobc.studies.site.study_export import verify_export  # noqa: PLC0415

    if is_model_folder(folder):
        model = verify_model(folder)
        geneses, height, files, warnings = [model.genesis], model.height, model.files, list[str]()
        num_blocks = len(model.history.heights)
        headers = [*model.history.headers, *filter(None, [model.head])]
    else:
        results = verify_export(folder)
        if results.incomplete:
            raise results.incomplete
        geneses = [delivery.outcome.study.genesis for delivery in results.deliveries]
        files, warnings, headers = results.files, list(results.unchecked), list(results.headers)
        height = num_blocks = len(headers)

    for genesis in geneses:
        require_chain_id(genesis, chain_id)
    require_head(headers, head)
    return VerifyReport(
        chain=get_chain_id(geneses[0]) if len(geneses) == 1 else b"",
        height=height,
        head=headers[-1] if headers else b"",
        first=height - num_blocks + 1,
        blocks_checked=num_blocks,
        recomputed=(),
        certificate_only=(),
        unlogged=(),
        rejected_records=0,
        warnings=tuple(warnings),
        has_log=False,
        files=files,
        protocol=geneses[0].version,
    )


def _validate_locations(locations: Sequence[Path | str]) -> None:
    """Raise ``UsageError`` unless there is at least one location, and each is a path or an address."""
    if not locations:
        raise UsageError("Say which chain to verify: a directory, an exported chain, an archive or ledgers.")

    for location in locations:
        _require_type("A location", location, (str, PathLike), "a path or an address; give several as verify(*paths)")


def _allow_rules(rules: _Rule | Sequence[_Rule]) -> None:
    """Allow this process to run the plug-in rules, each given as ``"module:object"`` or as a function."""
    rule_list = [rules] if isinstance(rules, str) or callable(rules) else rules
    plugins.allow_rules(plugins.pin_function(rule) if callable(rule) else rule for rule in rule_list)


def _validate_types(settings: object, task: object, scenario: object, callbacks: object, observer: object) -> None:
    """Raise ``UsageError`` if one of these arguments of ``run`` has the wrong type."""
    _require_type("scenario", scenario, (str, PathLike, Mapping), "a path or a dictionary")
    _require_type("settings", settings, RunSettings, 'RunSettings; to name a task, write run(task="digits")')
    if not is_trainable(task):
        _require_type("task", task, str, _EXPECTED_TASK)
    _require_type("observer", observer, Observer, "an Observer")

    is_list_of_functions = isinstance(callbacks, Sequence) and all(map(callable, callbacks))
    if not callable(callbacks) and not is_list_of_functions:
        raise UsageError(f"callbacks must be a function or a list of functions, not {callbacks!r}.")


def _require_type(name: str, value: object, kind: type | tuple[type, ...], expected: str) -> None:
    if value is not None and not isinstance(value, kind):
        raise UsageError(f"{name} cannot be of the type {type(value).__name__}. It must be {expected}.")


def _to_path(location: Path | str | None) -> Path | None:
    return None if location is None else expand_path(str(location))


def _find_tls() -> TlsSettings | None:
    """Return the files for mutual TLS that the environment names, as for a service."""
    from flobc.runtime.settings import find_tls  # noqa: PLC0415 - loads the clients of servers

    return find_tls()
