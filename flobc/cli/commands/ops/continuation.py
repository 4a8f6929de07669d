"""``flobc ops continue-chain``: a new chain from the last certified model of one that has ended."""

from contextlib import ExitStack, closing
from pathlib import Path
from time import sleep

from flobc.adapters.filesystem.directory_locks import list_contents, lock_directory
from flobc.chain.local_system_directory import is_system_directory, load_plan
from flobc.chain.named_code import require_startable
from flobc.cli.chain_location import ChainLocation, chain_argument
from flobc.cli.click_extensions import command, flag, option
from flobc.cli.output import Console
from flobc.cli.release_location import ReleaseLocation
from flobc.cli.shared_options import DIR
from flobc.config.value_types import text
from flobc.errors import UsageError
from flobc.ops.continuation import Continuation, build_continuation, copy_system, write_continuation
from flobc.ops.local.system import start_system, stop_system
from flobc.protocol.genesis import get_chain_id
from flobc.text.formatting import show_count

_WATCH_S = 10.0
"""How long a release's chain must stand still. A slower chain makes few blocks before its pods have restarted."""
_UPGRADE_S = 600.0
"""The upgrade waits only for the chart's Jobs, which may have to pull an image."""


@command("continue-chain", example="ops continue-chain chain --out chain-2")
@chain_argument
@option("--out", DIR, "the new chain's directory; optional with --release")
@option("--chart", text("a chart", metavar="CHART"), "the release's chart, to upgrade it to the new chain")
@flag("--new-privacy-budget", "accept that differential privacy counts from 0 again, on top of what is spent")
def continue_chain(
    location: ChainLocation, out: Path | None, chart: str | None, new_privacy_budget: bool, console: Console
) -> None:
    """Continue a chain that has ended as a new one, with its last certified model, members, task and settings.

    A system of flobc up is stopped, and the new one is started in --out. A release gets the new chain, and with --chart
    is upgraded to it. For ledgers, --out gets the new genesis and its first model. Trust, the server optimiser and the
    schedule begin again.
    """
    _validate_options(location, out, chart)
    system = location.path if location.path is not None and is_system_directory(location.path) else None
    if system is not None:
        require_startable(system)

    with ExitStack() as locks:
        if system is not None:
            locks.enter_context(lock_directory(system))
        if out is not None:
            locks.enter_context(lock_directory(out))
            _require_empty(out)  # again, because another command may have written it before the lock was taken

        with closing(location.open()) as reader:
            continuation = build_continuation(reader)
        _check_continuation(location, continuation, new_privacy_budget, console)

        if out is not None:
            write_continuation(out, continuation)
        if location.release.name is not None:
            next_step = _continue_release(location.release, continuation, chart)
        elif system is not None and out is not None:
            next_step = _continue_system(system, out, continuation, console)
        else:
            next_step = f"Start its services with the same keys, empty data directories, and the files in {out}."

    chain_id = get_chain_id(continuation.genesis).hex()
    data = {
        "directory": None if out is None else str(out),
        "chain": chain_id,
        "from_height": continuation.height,
        "started": system is not None or chart is not None,
    }
    hint = f"The new chain begins with the model of block {continuation.height}. {next_step}"
    console.answer(data, chain_id, hint=hint)


def _validate_options(location: ChainLocation, out: Path | None, chart: str | None) -> None:
    """Raise UsageError if ``--out`` or ``--chart`` does not suit this kind of chain, or ``--out`` is in use."""
    if location.release.name is None and chart is not None:
        raise UsageError("--chart is only for a release on Kubernetes; leave it out, or give --release NAME.")
    if location.release.name is None and out is None:
        raise UsageError("The new chain needs a directory; give --out DIR.")
    if out is not None:
        _require_empty(out)


def _require_empty(out: Path) -> None:
    if out.is_file() or list_contents(out):
        raise UsageError(f"{out} exists and is not an empty directory; choose another --out.")


def _check_continuation(
    location: ChainLocation, continuation: Continuation, new_privacy_budget: bool, console: Console
) -> None:
    """Raise UsageError if the chain must not be continued like this, and warn if some of its trainers have left."""
    if continuation.genesis.params.privacy.noise and not new_privacy_budget:
        raise UsageError(
            "A new chain counts each trainer's epsilon from 0, so its model would have spent more than it states; "
            "note the spent epsilon that flobc verify prints, and accept this with --new-privacy-budget."
        )

    if location.release.name is not None:
        _require_standstill(location, continuation.height)

    if continuation.num_left:
        console.warn(f"{show_count(continuation.num_left, 'trainer')} had left, but the new chain waits for all")


def _require_standstill(location: ChainLocation, height: int) -> None:
    """Refuse a chain that grows beyond ``height``, because its validators would delete the model of that block."""
    sleep(_WATCH_S)
    with closing(location.open()) as reader:
        if reader.height > height:
            raise UsageError(
                f"The chain has not ended: it grew from block {height} to {reader.height} just now. "
                "To continue it as a new chain anyway, first end it with the Helm value rounds."
            )


def _continue_system(system: Path, out: Path, continuation: Continuation, console: Console) -> str:
    """Replace a system of ``flobc up`` by one of the new chain in ``out``, and return a sentence that says so."""
    copy_system(system, out, continuation.height)
    stop_system(system, console.say)  # the new system takes its addresses
    start_system(out, len(load_plan(out).ledgers), console.say)
    return f"It runs in {out}, and the system in {system} is stopped."


def _continue_release(location: ReleaseLocation, continuation: Continuation, chart: str | None) -> str:
    """Store the new chain in a release's namespace, upgrade the release if there is a chart, and say what remains."""
    from flobc.ops.release_continuation import store_next_generation  # noqa: PLC0415 - optional package

    values = store_next_generation(location.deployed, continuation)
    if chart is None:
        return f"To start it, upgrade the release with --set {values}, or repeat this command with --chart."

    location.build_helm(chart, _UPGRADE_S).upgrade("--set", values)
    return f"The release's pods restart with it now. Keep these values in later upgrades: {values}"
