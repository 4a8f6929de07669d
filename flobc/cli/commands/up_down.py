"""``flobc up`` and ``flobc down``: run a whole system on this machine."""

from contextlib import closing
from dataclasses import asdict
from pathlib import Path

from flobc.adapters.experiment_trackers import require_installed
from flobc.adapters.filesystem.directory_locks import lock_directory
from flobc.chain.local_system_directory import (
    SystemPlan,
    find_sealed_height,
    is_system_directory,
    list_processes,
    load_plan,
)
from flobc.chain.named_code import allow_stored_code, mark_own
from flobc.chain.readers import open_chain
from flobc.chain.run_directory import is_run_directory, load_genesis, load_settings
from flobc.cli.click_extensions import command, flag, option
from flobc.cli.output import Console
from flobc.cli.run_options import (
    NOT_FOR_SYSTEMS,
    SERVICE_PARAMETERS,
    OwnData,
    add_own_data,
    own_data_options,
    parameter_options,
    refuse_budget_variable,
)
from flobc.cli.shared_options import system_option
from flobc.config.parameters import PARAMETERS, Given
from flobc.config.run_parameters import RESTART_PARAMETERS, ResolvedSettings
from flobc.config.value_types import text, whole
from flobc.errors import DataError, TransientError, UsageError
from flobc.explorer.login import build_link
from flobc.extras import has_extra
from flobc.ops.local.system import change_system, create_system, start_system, stop_system
from flobc.ops.local.system_secrets import ensure_explorer_password
from flobc.preparation.resolve import describe_codec, resolve
from flobc.protocol.configuration import Configuration
from flobc.protocol.genesis import get_chain_id
from flobc.report.traffic import compute_traffic
from flobc.text.formatting import show_count

COMMON_OPTIONS = (
    "--dir",
    "--task",
    "--data",
    "--label",
    "--trainers",
    "--validators",
    "--ledgers",
    "--rounds",
    "--partition",
    "--preset",
    "--traces",
)
"""What ``flobc up --help`` shows."""
_SERVICES = "services"
_REFUSED = {flag: reason for flag, reason in NOT_FOR_SYSTEMS.items() if flag != "--attack"}


@command(common=COMMON_OPTIONS, refused=_REFUSED, example="up --dir chain --trainers 6 --validators 4")
@system_option(required=True, section=_SERVICES)
@option(
    "--rounds",
    whole(0),
    "height at which training ends; 0: it does not end (default: as before, or 0)",
    section=_SERVICES,
)
@option("--ledgers", whole(1), "number of ledgers (default: 1)", section=_SERVICES)
@option("--trainers-per-process", whole(1), "number of trainers per process (default: 1)", section=_SERVICES)
@flag(
    "--explorer/--no-explorer",
    "whether the explorer shows the chain as web pages (default: as before, or yes)",
    default=None,
    section=_SERVICES,
)
@flag("--traces", "write traces to DIR/traces; services that already run are not affected", section=_SERVICES)
@option("--keep-blocks", whole(1), "move older blocks than this many to DIR/archive", section=_SERVICES)
@flag("--forget-updates", "let Kafka delete old updates; old models can then not be recomputed", section=_SERVICES)
@option(
    "--slowdown",
    text("a slowdown such as 4@0.25", metavar="SPEC"),
    "let a share of the trainers take FACTOR times as long, FACTOR@SHARE, such as 4@0.25 or 4@[0,3]; repeatable",
    "slowdowns",
    multiple=True,
    section="attacks",
)
@parameter_options((*SERVICE_PARAMETERS, *(PARAMETERS[name] for name in ("attack", *RESTART_PARAMETERS))))
@own_data_options
def up(
    root: Path,
    rounds: int | None,
    ledgers: int | None,
    trainers_per_process: int | None,
    explorer: bool | None,
    traces: bool,
    keep_blocks: int | None,
    forget_updates: bool,
    slowdowns: tuple[str, ...],
    given: Given,
    own_data: OwnData,
    console: Console,
) -> None:
    """Start Kafka, Redis and every service of a chain on this machine, and return when all are ready."""
    _refuse_unusable_settings(slowdowns, trainers_per_process)

    given = add_own_data(given, own_data)
    if rounds:  # 0 means no end, and no privacy budget can last for that
        given = {**given, "rounds": rounds}

    with lock_directory(root):
        # An existing system is started again with its stored settings. Otherwise, a new system is created first.
        if is_run_directory(root):
            settings = require_same_settings(
                root,
                given,
                ledgers=ledgers,
                trainers_per_process=trainers_per_process,
                keep_blocks=keep_blocks,
                forget_updates=forget_updates,
                slowdowns=slowdowns,
            )
            _require_trackers(settings)
            change_system(root, settings)
            mark_own(root)  # later commands may run the code that this directory names, without --task
        else:
            settings, task = resolve(given, purpose="system")
            _require_trackers(settings)
            create_system(root, settings, task, ledgers or 1, slowdowns=slowdowns)

        if explorer is None:
            explorer = not is_system_directory(root) or bool(load_plan(root).explorer)
        try:
            plan = start_system(
                root,
                ledgers or 1,
                console.say,
                trainers_per_process=trainers_per_process or 1,
                explorer=explorer and has_extra("explorer"),
                traces=traces,
                keep_updates=not forget_updates,
                keep_blocks=keep_blocks or 0,  # 0 keeps all blocks
                rounds=rounds,
                slowdowns=slowdowns,
            )
        except KeyboardInterrupt:
            if is_system_directory(root):
                console.say(
                    "Interrupted; services that were started keep running. Start the others with the same command, "
                    f"or stop all with: flobc down --dir {root}"
                )
            raise
    _print_system(root, plan, console)


def _refuse_unusable_settings(slowdowns: tuple[str, ...], trainers_per_process: int | None) -> None:
    """Raise UsageError for a variable or a combination of options that would not do what the user expects."""
    refuse_budget_variable()
    if slowdowns and (trainers_per_process or 1) > 1:
        raise UsageError(
            "The trainers of a process share its workers, so --slowdown would also delay others; leave "
            "--trainers-per-process out."
        )


def _require_trackers(settings: ResolvedSettings) -> None:
    for name in settings.track:
        require_installed(name)


def _describe_tracking(root: Path, settings: ResolvedSettings) -> str:
    """Return where the rounds go, and who can read the training loss."""
    trackers = [
        f"{name} ({root / 'nodes/tracker-0' / name})" if name == "tensorboard" else name for name in settings.track
    ]
    if settings.params.publish_loss:
        loss = "For its training loss, each update states its own, to all who can read the blocks"
    else:
        loss = "It gets no training loss, because the chain does not have --publish-loss"
    return f"Tracking: {', '.join(trackers)}. {loss}."


def _print_system(root: Path, plan: SystemPlan, console: Console) -> None:
    """Print the addresses of a running system, and what to do next."""
    explorer = build_link(f"http://{plan.explorer}", ensure_explorer_password(root)) if plan.explorer else None
    genesis = load_genesis(root)
    settings = load_settings(root, genesis.params)
    traffic = compute_traffic(genesis, len(genesis.validators))
    data = {"directory": str(root), "processes": list_processes(root), "explorer": explorer, "traffic": asdict(traffic)}

    lines = [
        f"The system in {root} is running: Kafka {plan.kafka}, Redis {plan.redis}, ledger {plan.ledgers[0]}.",
        f"Codec: {describe_codec(settings)}.",
        f"Traffic: {traffic}.",
    ]
    if settings.track:
        lines.append(_describe_tracking(root, settings))
    if explorer:
        lines.append(f"Open it in a browser: {explorer}")
    lines.append(f"Show its state with: flobc status {root}   Stop it with: flobc down --dir {root}")
    console.answer(data, "\n".join(lines))


def require_same_settings(
    root: Path,
    given: Given,
    *,
    ledgers: int | None,
    trainers_per_process: int | None,
    keep_blocks: int | None,
    forget_updates: bool,
    slowdowns: tuple[str, ...],
) -> ResolvedSettings:
    """Check that a stored system has the settings that the user gave. An option that was not given fits any.

    Returns:
        The system's settings, with the user's values of those that may change.

    Raises:
        UsageError: If a setting differs, or the directory holds a run.
    """
    if not (root / "nodes").is_dir():
        raise UsageError(f"The directory {root} holds a run of flobc run, not a system; choose another --dir.")

    # ``resolve`` raises if a parameter differs from the stored one.
    if not is_system_directory(root):  # the chain exists, but its services were never started
        return resolve(given, directory=root, purpose="system").settings

    plan = load_plan(root)
    # Scaling changes the number of trainers, so that number is compared with the system's plan below.
    other_parameters = {name: value for name, value in given.items() if name != "trainers"}
    settings, _ = resolve(other_parameters, directory=root, purpose="system", in_force=read_configuration(root, given))

    if given.get("trainers") not in (None, plan.trainers):
        raise UsageError(
            f"The system in {root} has --trainers {plan.trainers}, but you asked for --trainers {given['trainers']}; "
            "leave --trainers out, and change their number with flobc ops scale."
        )
    if ledgers not in (None, len(plan.ledgers)):
        raise UsageError(f"The system in {root} has {show_count(len(plan.ledgers), 'ledger')}; leave --ledgers out.")
    if trainers_per_process not in (None, plan.trainers_per_process):
        raise UsageError(
            f"The system in {root} has {show_count(plan.trainers_per_process, 'trainer')} in a process; "
            "leave --trainers-per-process out."
        )
    if keep_blocks not in (None, plan.keep_blocks):
        raise UsageError(f"The system in {root} keeps {plan.keep_blocks or 'all'} blocks; leave --keep-blocks out.")
    if forget_updates and plan.keeps_updates:
        raise UsageError(f"The system in {root} keeps its updates; leave --forget-updates out.")
    if slowdowns not in ((), plan.slowdowns):
        stored_slowdowns = " ".join(plan.slowdowns) or "none"
        raise UsageError(
            f"The system in {root} has --slowdown {stored_slowdowns}; leave --slowdown out, or choose another --dir."
        )
    return settings


def read_configuration(root: Path, given: Given) -> Configuration | None:
    """Read the validators and params in force from a system's chain, to compare them with the user's options.

    Return None without reading the chain if it has no blocks, or if the user gave no option that a reconfiguration can
    change. This way, a system whose chain is unreadable can still be started without such options.

    Raises:
        UsageError: If the chain is needed, but cannot be read.
    """
    member_parameters = ("validators", "sizes", "known_to_differ")
    changeable_flags = [
        PARAMETERS[name].flag for name in given if PARAMETERS[name].is_of_chain or name in member_parameters
    ]
    genesis = load_genesis(root)
    if not changeable_flags or not find_sealed_height(root, get_chain_id(genesis)):
        return None

    # After a crash, the newest blocks are computed from the log, which needs the code of its plug-in rules.
    allow_stored_code(root, given.get("task"), given.get("attack", ()))
    try:
        with closing(open_chain(root)) as reader:
            return reader.find_configuration()
    except (DataError, TransientError) as error:
        raise UsageError(
            f"The chain in {root} cannot be read now to check {', '.join(changeable_flags)}, which a plan may have "
            f"changed; start the system as it is with: flobc up --dir {root}"
        ) from error


@command(example="down --dir chain")
@system_option(required=True)
def down(root: Path, console: Console) -> None:
    """Stop a system that flobc up started. Its data stays, and flobc up starts it again."""
    with lock_directory(root):
        is_running = any(pid is not None for pid in list_processes(root).values())
        killed_services = stop_system(root, console.say) if is_running else []

    if not is_running:
        message = f"The system in {root} is not running, so nothing was stopped. Start it with: flobc up --dir {root}"
    elif killed_services:
        message = (
            f"Stopped. These services took too long and were killed: {', '.join(killed_services)}. "
            f"Start the system again with: flobc up --dir {root}"
        )
    else:
        message = f"Stopped. Start it again with: flobc up --dir {root}"
    console.answer({"directory": str(root), "killed": killed_services}, message)
