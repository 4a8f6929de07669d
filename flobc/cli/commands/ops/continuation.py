"""``flobc ops continue-chain``: a new chain from the last certified model of one that has ended."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from flobc.chain.local_system_directory import is_system_directory, load_plan
from flobc.chain.named_code import require_startable
from flobc.cli.chain_location import ChainLocation, chain_argument
from flobc.cli.click_extensions import command, flag, option
from flobc.cli.output import Console
from flobc.cli.shared_options import DIR
from flobc.errors import UsageError
from flobc.ops.continuation import build_continuation, copy_system, write_continuation
from flobc.ops.local.system import start_system, stop_system
from flobc.protocol.genesis import get_chain_id
from flobc.text.formatting import show_count


@command("continue-chain", example="ops continue-chain chain --out chain-2")
@chain_argument
@option("--out", DIR, "the new chain's directory", required=True)
@flag("--new-privacy-budget", "accept that differential privacy counts from 0 again, on top of what is spent")
def continue_chain(location: ChainLocation, out: Path, new_privacy_budget: bool, console: Console) -> None:
    """Continue a chain that has ended as a new one, with its last certified model, members, task and settings.

    If PATH is a system of flobc up, it is stopped, and the new one is started. For ledgers or a release, the command
    writes the new genesis and its first model. Trust, the server optimiser and the schedule begin again.
    """
    if out.exists() and (not out.is_dir() or any(out.iterdir())):
        raise UsageError(f"{out} exists and is not an empty directory; choose another --out.")
    system = location.path if location.path is not None and is_system_directory(location.path) else None
    if system is not None:
        require_startable(system)

    with closing(location.open()) as reader:
        if reader.genesis.params.privacy.noise and not new_privacy_budget:
            raise UsageError(
                "A new chain counts each trainer's epsilon from 0, so its model would have spent more than it states; "
                "note the spent epsilon that flobc verify prints, and accept this with --new-privacy-budget."
            )
        continuation = build_continuation(reader)

    write_continuation(out, continuation)
    if continuation.num_left:
        console.warn(f"{show_count(continuation.num_left, 'trainer')} had left, but the new chain waits for all")

    hint = f"The new chain begins with the model of block {continuation.height}. "
    if system is None:
        hint += f"Start its services with the same keys, empty data directories, and the files in {out}."
    else:
        copy_system(system, out, continuation.height)
        stop_system(system, console.say)  # the new system takes its addresses
        start_system(out, len(load_plan(out).ledgers), console.say)
        hint += f"It runs in {out}, and the system in {system} is stopped."

    chain_id = get_chain_id(continuation.genesis).hex()
    data = {"directory": str(out), "chain": chain_id, "from_height": continuation.height, "started": system is not None}
    console.answer(data, chain_id, hint=hint)
