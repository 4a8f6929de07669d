"""``flobc chain``: show a chain's blocks and contributions, and write it to a report, an export or an archive."""

import dataclasses
import json
import shlex
import sys
from collections.abc import Iterator
from contextlib import closing, nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from flobc.adapters.filesystem.directory_locks import lock_directory
from flobc.analysis.contribution_statement import (
    TITLES,
    describe_intervals,
    describe_range,
    describe_statement,
    list_cells,
    read_statement,
)
from flobc.chain.annotations import Annotations
from flobc.chain.archive import BUCKET, ArchiveReport, archive_chain, open_object_store
from flobc.chain.archived_chain import join_archive
from flobc.chain.block_checks import read_certified_block
from flobc.chain.export import export_chain
from flobc.chain.genesis_file import require_chain_id
from flobc.chain.node_names import read_names
from flobc.chain.offchain_metadata import find_last_height
from flobc.chain.readers.decryption_keys import attach_decryption_keys
from flobc.chain.summary import describe_block
from flobc.chain.verification import describe_span
from flobc.cli.chain_location import (
    ChainLocation,
    chain_argument,
    read_genesis,
    reader_options,
    require_height,
    require_range,
)
from flobc.cli.click_extensions import Group, flag, option
from flobc.cli.commands.status import describe_run
from flobc.cli.output import (
    BLOCK_LEGEND,
    Console,
    describe_fields,
    describe_row,
    describe_test,
    is_plain,
    list_block_titles,
    print_fields,
    print_table,
    show_share,
    show_steps,
)
from flobc.cli.run_directories import check_parent_folder
from flobc.cli.shared_options import (
    ANY_PATH,
    DIR,
    FILE,
    HEIGHT,
    chain_id_option,
    force_option,
    genesis_option,
    kafka_option,
    range_options,
)
from flobc.errors import NotFoundError, UsageError
from flobc.extras import require_extras
from flobc.protocol.blocks import Block
from flobc.protocol.genesis import Genesis
from flobc.study_proof.participation import list_study_facts
from flobc.study_proof.stored_study import find_study, read_annotations
from flobc.text.formatting import show_text

if TYPE_CHECKING:
    from flobc.chain.readers import ChainReader

LAST_BLOCKS = 5
"""Number of existing blocks that ``flobc chain watch`` prints before new ones, if it does not use a live display."""
_COLUMN_WIDTHS = (6, 9, 8, 8, 9, 8, 5, 16, 16)
_DECISION_TITLES = ("update", "trainer", "base", "k", "score", "reason", "staleness", "weight", "explanation")
_OUTCOMES = ("accepted", "rejected", "unused")
EXIT_LATE = 1


@click.group(cls=Group)
def chain() -> None:
    """Show a chain's blocks, and write the chain to files."""


@chain.command(example="chain blocks --height 3")
@chain_argument
@range_options
@option("--height", HEIGHT, "one block, with every decision", "single_height")
def blocks(
    location: ChainLocation, first: int | None, last: int | None, single_height: int | None, console: Console
) -> None:
    """Show a chain's blocks: as a table, or with --json as one object per line.

    PATH is a run, a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT (default: the newest run).
    """
    if single_height is not None and (first, last) != (None, None):
        raise UsageError("--height shows one block, --from and --to show several; give one or the other.")

    reader = location.open_for_command()
    if single_height is not None:
        first = last = require_height(single_height, "--height", reader.height)
    if first is None and reader.first > 1 and (last is None or last >= reader.first):
        first = reader.first
        console.warn(f"Blocks before {first} are not stored here.")
    first, last = require_range(first, last, reader.height)

    annotations = read_annotations(reader)
    certified_blocks = (read_certified_block(reader, height) for height in range(first, last + 1))
    descriptions = (describe_with_names(reader.genesis, block, annotations) for block in certified_blocks)
    if console.json:
        for block in descriptions:
            print(json.dumps(block), flush=True)
        return

    if single_height is not None:
        print_block(next(descriptions))
    else:
        print_table(list_block_titles(reader.genesis.metric_name), map(describe_row, descriptions))
    console.say(BLOCK_LEGEND)


def describe_with_names(genesis: Genesis, block: Block, annotations: Annotations) -> dict[str, Any]:
    """Return a block as JSON data. Each decision on a trainer with a name also has ``trainer_name``."""
    described: dict[str, Any] = describe_block(genesis, block)
    for decision in _list_decisions(described):
        if name := annotations.names.get(bytes.fromhex(decision["trainer"])):
            decision["trainer_name"] = name
    return described


def _list_decisions(block: dict[str, Any]) -> list[dict[str, Any]]:
    return [decision for outcome in _OUTCOMES for decision in block[outcome]]


def print_block(block: dict[str, Any]) -> None:
    """Print one block with its decisions."""
    print_fields(describe_fields({name: value for name, value in block.items() if name not in _OUTCOMES}))
    print()
    print_table(_DECISION_TITLES, map(_list_decision_cells, _list_decisions(block)))


def _list_decision_cells(decision: dict[str, Any]) -> tuple[str, ...]:
    return (
        decision["update"][:16],
        decision.get("trainer_name", decision["trainer"][:8]),
        str(decision["base_height"]),
        str(decision["k"]),
        show_share(decision["score"]),
        decision["reason"],
        str(decision["staleness"]),
        show_share(decision["weight"]),
        decision["explanation"],
    )


@chain.command()
@chain_argument
@option("--until", HEIGHT, "stop after the block of this height")
def watch(location: ChainLocation, until: int | None, console: Console) -> None:
    """Follow a chain: show each new block, until Ctrl-C or the end of the training.

    PATH is a run, a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT (default: the newest run).
    """
    with closing(location.open()) as reader:
        show_new_blocks(reader, location.path, until, console)


def show_new_blocks(reader: ChainReader, path: Path | None, until: int | None, console: Console) -> None:
    """Show the newest blocks and then each new one, up to the height ``until`` or the end of the training."""
    height = reader.height
    annotations = read_annotations(reader)
    until = find_end(until, path, height, annotations.rounds)
    has_to_wait = until is None or height < until
    if path is not None and has_to_wait and not describe_run(path, reader.genesis)["running"]:
        console.say(f"Nothing is running in {path}; waiting for new blocks. Ctrl-C stops this.")

    def follow(earlier_blocks: int) -> Iterator[dict[str, Any]]:
        return _follow_with_names(reader, max(reader.first, height - earlier_blocks + 1), until, annotations)

    if console.json:
        for block in follow(LAST_BLOCKS):
            print(json.dumps(block), flush=True)
        return

    console.say("A block's loss and metric are those of the previous block's model, on the validators' data.")
    if is_plain(sys.stdout):
        titles = list_block_titles(show_text(reader.genesis.metric_name))
        print_row(titles, titles)
        for block in follow(LAST_BLOCKS):
            print_row(describe_row(block), titles)
        return

    from flobc.cli.progress import WINDOW, LiveWatch  # noqa: PLC0415 - loads rich, which only a terminal needs

    with LiveWatch() as live:
        for block in follow(WINDOW):
            live.show(block, is_new=block["height"] > height, tests=reader.read_tests())


def _follow_with_names(
    reader: ChainReader, first: int, until: int | None, annotations: Annotations
) -> Iterator[dict[str, Any]]:
    """Yield the blocks from height ``first`` to ``until`` as JSON data with trainers' names; wait for new blocks."""
    looked_up_trainers: set[bytes] = set()
    for block in reader.follow_blocks(first):
        # The name of a trainer that joined later is only in a newer state. Each trainer is looked up at most once.
        unnamed_trainers = (
            {decision.trainer for decision in block.body.decisions} - annotations.names.keys() - looked_up_trainers
        )
        if unnamed_trainers:
            looked_up_trainers |= unnamed_trainers
            with closing(reader.reopen()) as newest_reader:
                annotations = dataclasses.replace(annotations, names=read_names(newest_reader))

        yield describe_with_names(reader.genesis, block, annotations)
        if (until is not None and block.height >= until) or _has_ended_with(reader, block.height):
            return


def _has_ended_with(reader: ChainReader, height: int) -> bool:
    """Return whether the ledgers say that the training has ended before its last round, with this block."""
    return reader.is_served and reader.read_pulse().is_over and reader.read_height() <= height


def find_end(until: int | None, path: Path | None, height: int, rounds: int | None) -> int | None:
    """Return the height after which ``flobc chain watch`` stops, or None if it runs until Ctrl-C.

    Args:
        until: The value of ``--until``, if the user gave it.
        path: The chain's directory or export, or None if ledgers serve the chain.
        height: The chain's current height. An export ends there.
        rounds: The number of rounds of the chain's study, if it has one.
    """
    stored_end = None
    if path is not None:
        stored_end = height if path.is_file() else find_last_height(path)
    return min(filter(None, (until, stored_end, rounds)), default=None)


def print_row(cells: tuple[str, ...], titles: tuple[str, ...]) -> None:
    """Print a table row with fixed column widths, and flush it so that a pipe gets it at once."""
    widths = [max(width, len(title)) for width, title in zip(_COLUMN_WIDTHS, titles, strict=True)]
    print("  ".join(cell.ljust(width) for cell, width in zip(cells, widths, strict=True)).rstrip(), flush=True)


@chain.command(example="chain contribution --from 11 --to 20")
@chain_argument
@range_options
@chain_id_option
def contribution(
    location: ChainLocation, first: int | None, last: int | None, chain_id: bytes | None, console: Console
) -> None:
    """State what each trainer contributed, from certified blocks and without a key.

    PATH is a run, a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT (default: the newest run).
    """
    with closing(location.open()) as reader, show_steps("reading", console) as progress:
        require_chain_id(reader.genesis, chain_id)
        first, last = require_range(first, last, reader.height)
        statement = read_statement(reader, first, last, progress)
        annotations = read_annotations(reader, location.path)

    if (statement.missing or statement.unmeasured) and console.json:
        console.warn(describe_range(statement))
    rows = [list_cells(entry, annotations.get_name(entry.trainer)) for entry in statement.contributions]
    heading = f"Chain {statement.chain.hex()}\n{describe_range(statement)}"
    hint = (
        f"{describe_intervals(statement)} "
        "Contributions are parts of the fall of the validators' loss; `flobc docs contribution` explains their limits."
    )
    names = {key.hex(): name for key, name in annotations.names.items()}
    data = describe_statement(statement) | {"names": names}
    console.answer(data, heading, (TITLES, rows), hint)


@chain.command(example="chain report --out page")
@chain_argument
@option("--out", DIR, "directory for the report (default: report/ in a run, or else NAME-report)")
@flag("--reveal-persons", "also show the test images that a segmentation's run has stored, with their masks")
def report(location: ChainLocation, out: Path | None, reveal_persons: bool, console: Console) -> None:
    """Write a page about a chain: its metric, trust, rejections, bytes.

    PATH is a run, a system or an exported chain (default: the newest run).
    """
    require_extras("operator")
    from flobc.report.chain_report import read_summary, write_chain_report  # noqa: PLC0415 - loads matplotlib

    root = location.path
    if root is None and location.bundled_kafka is None:
        raise UsageError(
            "A report needs the chain's log, which ledgers do not have; use flobc explorer, or an archive."
        )

    # The report shows the command that wrote it, so collect the arguments that name the chain.
    if root is None or location.release.name:
        name = str(location.release.name)
        chain_arguments = [location.path_argument, "--release", name] if location.path_argument else ["--release", name]
        out = out or Path(f"{location.path_argument or name}-report")
    else:
        chain_arguments = [root.name]
        out = out or (root / "report" if root.is_dir() else root.with_name(f"{root.stem}-report"))
    if out.exists() and not out.is_dir():
        raise UsageError(f"{out} is a file, not a directory; choose another --out.")

    with lock_directory(out):
        with closing(location.open_with_log()) as reader, show_steps("reading", console) as progress:
            facts = tuple(list_study_facts(reader, location.read_annotations(reader)))
            summary = dataclasses.replace(read_summary(reader, root, progress), study_facts=facts)
        if summary.masks is not None and reveal_persons:
            chain_arguments.append("--reveal-persons")
        elif summary.masks is not None:
            summary = dataclasses.replace(summary, masks=None)
            console.say("The report shows no test image; to see some with their masks, add --reveal-persons.")
        write_chain_report(summary, out, shlex.join(["flobc", "chain", "report", *chain_arguments]))

    last_test = next((row.test for row in reversed(summary.blocks) if row.test), {})
    data = {
        "page": str(out / "report.html"),
        "report": str(out / "report.md"),
        "height": len(summary.blocks),
        "head": summary.head,
    }
    console.answer(data | describe_test(last_test))


@chain.command(example="chain export --out chain.flobc.zip")
@chain_argument
@option("--out", FILE, "the file to write", required=True)
@flag(
    "--payloads/--no-payloads", "include the updates, which flobc verify --full needs", default=True, show_default=True
)
@flag("--readable", "let the receiver read encrypted updates, and recompute models from them")
@reader_options
@force_option
def export(
    location: ChainLocation,
    out: Path,
    payloads: bool,
    readable: bool,
    key_file: Path | None,
    secrets: Path | None,
    force: bool,
    console: Console,
) -> None:
    """Write a chain as one file that anyone can verify.

    PATH is a run, a system, an exported chain, or ledgers as HOST:PORT,HOST:PORT (default: the newest run).
    """
    check_parent_folder(out)
    reader = attach_decryption_keys(location.open_for_command(with_log=True), key_file, secrets)
    find_study(reader)  # raises if the study's proof is invalid, so that such a proof is not exported

    with show_steps("exporting", console) as progress:
        try:
            export_chain(reader, out, payloads=payloads, readable=readable, progress=progress, force=force)
        except NotFoundError as error:
            raise UsageError(str(error)) from error

    if location.addresses and not reader.has_log:
        console.warn(
            "Ledgers have neither the log nor the updates, so the file has only blocks and models, and flobc verify "
            "can check only their certificates."
        )

    size = out.stat().st_size
    data = {"out": str(out), "height": reader.height, "bytes": size}
    console.answer(data, (("written", out), ("height", reader.height), ("bytes", size)))


@chain.command("archive", example="chain archive chain --out s3://backups/chain")
@chain_argument
@option("--out", ANY_PATH, "a directory or s3://BUCKET/PREFIX", required=True)
@flag(
    "--payloads/--no-payloads", "include the updates, which flobc verify --full needs", default=False, show_default=True
)
@kafka_option()
@genesis_option()
def append_to_archive(
    location: ChainLocation, out: str, payloads: bool, kafka: str | None, genesis_path: Path | None, console: Console
) -> None:
    """Append a chain's new blocks to an archive, before ledgers delete them.

    PATH is a system, a run, an exported chain, or ledgers as HOST:PORT,HOST:PORT. Ledgers need --kafka too. The exit
    code is 1 if blocks were lost, or will be without a change.
    """
    store = open_object_store(out)
    with (
        nullcontext() if out.startswith(BUCKET) else lock_directory(Path(store.name)),
        closing(open_source(location, kafka, genesis_path)) as source,
        show_steps("archiving", console) as progress,
    ):
        report = archive_chain(source, store, payloads=payloads, progress=progress)

    for warning in describe_losses(report):
        console.warn(warning)
    data = {
        "archive": store.name,
        "chain": report.chain.hex(),
        "height": report.height,
        "blocks": report.blocks,
        "parts": list(report.parts),
        "lost": [report.lost[0], report.lost[-1]] if report.lost else None,
        "late": report.is_late,
    }
    console.answer(data)
    if report.is_late:
        raise click.exceptions.Exit(EXIT_LATE)


def describe_losses(report: ArchiveReport) -> list[str]:
    """Return what the user must know about blocks that were deleted too early, or soon will be."""
    warnings = []
    if report.lost:
        span = describe_span(report.lost)
        is_one = len(report.lost) == 1
        warnings.append(
            f"{span[0].upper()}{span[1:]} {'is' if is_one else 'are'} missing in the archive, because the ledgers "
            f"deleted {'it' if is_one else 'them'} before."
        )
    if report.is_late:
        warnings.append(
            "More than half of the blocks that the ledgers keep were not archived yet. Archive more often, or let the "
            "ledgers keep more blocks (FLOBC_KEEP_BLOCKS), so that none is deleted too early."
        )
    return warnings


def open_source(location: ChainLocation, kafka: str | None, genesis_path: Path | None) -> ChainReader:
    """Open the chain to archive.

    Raises:
        UsageError: If no chain is named, or the options do not fit its kind.
        DataError: If the chain or the genesis cannot be read.
        TransientError: If the ledgers or Kafka do not answer.
    """
    # Other commands default to the newest run. Here, that run could end up in the archive of another chain.
    if location.path_argument is None and location.release.name is None:
        raise UsageError("flobc chain archive needs PATH or --release; see: flobc chain archive --help")
    if not location.addresses:
        if kafka is not None or genesis_path is not None:
            raise UsageError("--kafka and --genesis work only with ledgers; leave them out, or give HOST:PORT as PATH.")
        return location.open()

    from flobc.chain.readers.remote_ledgers import RemoteReader  # noqa: PLC0415 - needs the extra services
    from flobc.runtime.settings import find_kafka  # noqa: PLC0415

    settings = location.bundled_kafka if kafka is None else find_kafka(kafka, "archive")
    if settings is None:
        raise UsageError("--kafka is missing; ledgers store blocks, but the chain's log is in Kafka.")
    genesis = None if genesis_path is None else read_genesis(genesis_path)
    return join_archive(RemoteReader(location.addresses, location.read_tls(), settings, genesis))
