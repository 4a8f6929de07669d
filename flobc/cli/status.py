"""``flobc status``, ``flobc blocks`` and ``flobc watch``: show a chain's state and its blocks."""

from __future__ import annotations

import json
import sys
from argparse import Namespace
from collections.abc import Mapping
from contextlib import AbstractContextManager, closing, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

from flobc.chain.annotations import find_last_height, find_notes
from flobc.chain.callbacks import describe_block
from flobc.chain.notices import Notice, describe_notice, list_sentences, read_notices
from flobc.chain.privacy_budget import describe_spending, read_spending
from flobc.chain.readers.following import follow_blocks
from flobc.chain.run_directory import find_holder, is_run_directory, load_settings
from flobc.chain.system_directory import is_system_directory, list_processes
from flobc.cli.output import (
    BLOCK_TITLES,
    Talk,
    answer,
    describe_fields,
    describe_row,
    describe_test,
    is_plain,
    print_fields,
    print_table,
    show_share,
)
from flobc.cli.places import choose_path, open_chain, open_growing_chain, read_addresses, require_height, require_range
from flobc.errors import DataError, UsageError, VerificationError
from flobc.protocol.consensus.erasure import count_forgetting
from flobc.protocol.consensus.state import decode_state
from flobc.protocol.genesis import Genesis, get_chain_id, get_quorum
from flobc.protocol.identity import short_id
from flobc.protocol.parameter_fields import PPM
from flobc.runtime.disk_usage import UsageRecord, find_records, show_record
from flobc.runtime.health import read_health_issues

if TYPE_CHECKING:
    from flobc.ports.peers import ChainReader

LAST_BLOCKS = 5
"""Number of existing blocks that ``flobc watch`` prints before new ones, if it does not use a live display."""
MAX_SPENT = 20
"""``flobc status`` prints the spent epsilon of at most this many trainers; ``--json`` prints all."""
_WIDTHS = (6, 9, 8, 8, 9, 8, 5, 16, 16)
_DECISION_TITLES = ("update", "trainer", "base", "k", "score", "reason", "staleness", "weight", "mark", "explanation")


def execute_status(arguments: Namespace) -> int:
    """Print a chain's height, members and parameters."""
    archive = open_chain(arguments)
    path = None if read_addresses(arguments) else choose_path(arguments)
    data = describe_chain(archive, path)
    records = {} if path is None else find_records(path)
    spent = read_spending(archive)
    shown = [*describe_fields(data), *((store, show_record(record)) for store, record in records.items())]
    maximum = sorted(spent.items())[:MAX_SPENT]
    shown += [(f"epsilon spent by {short_id(key)}", f"{epsilon:.4g}") for key, epsilon in maximum]
    notices = find_status_notices(archive)
    names = {} if path is None else find_notes(path).names
    shown += [("notice", sentence) for sentence in list_sentences(notices, names)]
    data["notices"] = [describe_notice(notice, names) for notice in notices]
    return answer(arguments, {**data, **describe_stores(records), **describe_spending(spent)}, shown)


def find_status_notices(archive: ChainReader) -> list[Notice]:
    """Return the chain's notices, or none if its last blocks are damaged. ``flobc verify`` reports such damage."""
    try:
        return read_notices(archive.genesis, archive.block, archive.height)
    except (DataError, VerificationError) as error:
        Talk().warn(f"Notices are not shown, because a recent block is invalid ({error}); run flobc verify.")
        return []


def describe_stores(records: Mapping[str, UsageRecord]) -> dict[str, object]:
    """Return as JSON data how full the stores of a system are; nothing for a run, whose stores nobody measures."""
    stores = {
        name: {
            "used_bytes": record.usage.used_bytes,
            "limit_bytes": record.usage.limit_bytes or None,
            "days_left": record.days_left,
        }
        for name, record in records.items()
    }
    return {"stores": stores} if stores else {}


def describe_chain(archive: ChainReader, path: Path | None) -> dict[str, object]:
    """Return a chain's status as JSON data; ``path`` is None if ledgers serve the chain."""
    tests = archive.tests()
    height = archive.height
    genesis = archive.genesis
    params = archive.genesis.params
    head = read_block(archive, height) if height else None
    rounds = None if path is None else find_last_height(path)
    return {
        "height": height,
        "head": None if head is None else head["header"],
        "chain_id": get_chain_id(genesis).hex(),
        **describe_test(tests[max(tests)] if tests else {}),
        **({} if path is None else describe_run(path, genesis)),
        **({} if rounds is None else {"finished": height >= rounds}),
        "task": genesis.task,
        "parameters": genesis.model.size,
        "trainers": len(genesis.trainers),
        "validators": len(genesis.validators),
        "quorum": get_quorum(len(genesis.validators)),
        "sync": params.sync.scheme,
        "majority_ratio": params.sync.majority_ratio_ppm / PPM,
        "period_s": params.sync.period_ms / 1000,
        "trust": params.trust.policy,
        "aggregator": params.aggregation.rule,
        "codec": params.codec,
        "scoring": params.scoring.mode,
        **({"lone_validator": params.scoring.lone_validator} if params.scoring.mode == "joint" else {}),
        "score_metric": params.scoring.metric,
        **describe_state(archive),
        "path": archive.name if path is None else str(path),
    }


def describe_state(archive: ChainReader) -> dict[str, object]:
    """Return what only the newest state tells, as JSON data: the trainers that joined so far, and what was forgotten.

    The result is empty if the archive stores no states.
    """
    block = archive.block(archive.height) if archive.height else None
    state = None if block is None else archive.state(block.header.state)
    if block is None or state is None:
        return {}
    core = decode_state(state, block.header.state)
    requests, done = count_forgetting(core)
    forgetting = {"forget_requests": requests, "forgotten_by_validators": done} if requests else {}
    return {"trainers": len(core.trainers), **forgetting}


def describe_run(path: Path, genesis: Genesis) -> dict[str, object]:
    """Return the part of the status that only a run's or system's directory contains, as JSON data."""
    if not is_run_directory(path):
        return {"running": False}
    settings = load_settings(path, genesis.params)
    description = {"seed": settings.seed, "preset": settings.preset, "sharding": settings.sharding}
    description["attacks"] = list(settings.attacks)
    description["rounds"] = find_last_height(path)
    if not is_system_directory(path):
        return {"running": find_holder(path) is not None, **description}
    processes = list_processes(path)
    stopped = [name for name, number in processes.items() if number is None]
    hindered = [line.partition(":")[0] for name in processes for line in read_health_issues(path / "nodes" / name)]
    counts = {"running": len(stopped) < len(processes), "services": len(processes)}
    return {**counts, "stopped": stopped, "not_taking_part": hindered, **description}


def execute_blocks(arguments: Namespace) -> int:
    """Print blocks as a table, or as one JSON object per line."""
    only = arguments.height
    first = arguments.first
    last = arguments.last
    if only is not None and (first, last) != (None, None):
        raise UsageError("--height shows one block, --from and --to show several; give one or the other.")
    archive = open_chain(arguments)
    if only is not None:
        first = last = require_height(only, "--height", archive.height)
    first, last = require_range(first, last, archive.height)
    blocks = (read_block(archive, height) for height in range(first, last + 1))
    if arguments.json:
        for block in blocks:
            print(json.dumps(block), flush=True)
    elif only is not None:
        print_block(next(blocks))
    else:
        print_table(BLOCK_TITLES, map(describe_row, blocks))
    return 0


def read_block(archive: ChainReader, height: int) -> dict[str, Any]:
    """Return a block as JSON data. **Raises** DataError if it is missing."""
    block = archive.block(height)
    if block is None:
        raise DataError(f"Block {height} is missing although the chain has height {archive.height}; run flobc verify.")
    return describe_block(block)


def print_block(block: dict[str, Any]) -> None:
    """Print one block with its decisions."""
    lists = ("accepted", "rejected", "unused")
    print_fields(describe_fields({name: value for name, value in block.items() if name not in lists}))
    print()
    print_table(
        _DECISION_TITLES,
        (
            (
                item["update"][:16],
                item["trainer"][:8],
                str(item["base_height"]),
                str(item["k"]),
                show_share(item["score"]),
                item["reason"],
                str(item["staleness"]),
                show_share(item["weight"]),
                item["mark"] or "-",
                item["explanation"],
            )
            for name in lists
            for item in block[name]
        ),
    )


def execute_watch(arguments: Namespace) -> int:
    """Print the last blocks, then each new block, until Ctrl-C, ``--until`` or the end of the training.

    On a terminal, use a live display.
    """
    path = None if read_addresses(arguments) else choose_path(arguments)
    with closing(open_chain(arguments)) as archive:
        height = archive.height
        genesis = archive.genesis
    until = find_end(arguments.until, path, height)
    if path is not None and (until is None or height < until) and not describe_run(path, genesis)["running"]:
        Talk(arguments.quiet).say(f"Nothing is running in {path}; waiting for new blocks. Ctrl-C stops this.")
    is_live = not (arguments.json or is_plain(sys.stdout))
    if is_live:
        from flobc.cli.progress import WINDOW, LiveWatch  # noqa: PLC0415 - the ledger's image does not include rich
    elif not arguments.json:
        print_row(BLOCK_TITLES)
    first = max(1, height - (WINDOW if is_live else LAST_BLOCKS) + 1)
    watching: AbstractContextManager[LiveWatch | None] = LiveWatch() if is_live else nullcontext()
    with watching as live:
        source = open_growing_chain(arguments)
        for block in follow_blocks(source, first):
            shown = describe_block(block)
            if live is not None:
                live.show(shown, block.height > height, source.read_tests())
            elif arguments.json:
                print(json.dumps(shown), flush=True)
            else:
                print_row(describe_row(shown))
            if until is not None and block.height >= until:
                break
    return 0


def find_end(until: int | None, path: Path | None, height: int) -> int | None:
    """Return the height after which ``flobc watch`` stops, or None. An export ends at its newest block, ``height``."""
    last = None if path is None else height if path.is_file() else find_last_height(path)
    return min(filter(None, (until, last)), default=None)


def print_row(cells: tuple[str, ...]) -> None:
    """Print a table row with fixed column widths, and flush it so that a pipe gets it at once."""
    print("  ".join(cell.ljust(width) for cell, width in zip(cells, _WIDTHS, strict=True)).rstrip(), flush=True)
