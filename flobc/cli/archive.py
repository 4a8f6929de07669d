"""``flobc archive``: append a chain's new blocks to an archive in a directory or bucket."""

from __future__ import annotations

from argparse import Namespace
from contextlib import closing

from flobc.chain.archive import ArchiveReport, archive_chain, open_object_store
from flobc.chain.readers.directory import open_archive
from flobc.chain.readers.remote import RemoteReader
from flobc.chain.verification import describe_span
from flobc.cli.output import Talk, answer, show_steps
from flobc.cli.places import ADDRESSES, read_genesis
from flobc.config.value_types import expand_path
from flobc.errors import UsageError
from flobc.ports.peers import ChainReader
from flobc.runtime.settings import find_kafka, find_tls, split_addresses

EXIT_LATE = 1


def execute_archive(arguments: Namespace) -> int:
    """Write new parts and print what they hold. Return 1 if blocks were lost, or will be without a change."""
    talk = Talk(arguments.quiet)
    store = open_object_store(arguments.to)
    with closing(open_source(arguments)) as source, show_steps("archiving", talk) as progress:
        report = archive_chain(source, store, payloads=arguments.payloads, progress=progress)
    for warning in describe_losses(report):
        talk.warn(warning)
    data = {
        "archive": store.name,
        "chain": report.chain.hex(),
        "height": report.height,
        "blocks": report.blocks,
        "parts": list(report.parts),
        "lost": [report.lost[0], report.lost[-1]] if report.lost else None,
        "late": report.is_late,
    }
    answer(arguments, data)
    return EXIT_LATE if report.is_late else 0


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


def open_source(arguments: Namespace) -> ChainReader:
    """Open the chain to archive. **Raises** UsageError, DataError, TransientError."""
    given: str = arguments.source
    path = expand_path(given)
    if path.exists() or not ADDRESSES.fullmatch(given):
        if arguments.kafka is not None or arguments.genesis is not None:
            raise UsageError(
                "--kafka and --genesis work only with ledgers; leave them out, or give HOST:PORT as SOURCE."
            )
        return open_archive(path)
    if arguments.kafka is None:
        raise UsageError("--kafka is missing; ledgers store blocks, but the chain's log is in Kafka.")
    genesis = None if arguments.genesis is None else read_genesis(arguments.genesis)
    kafka = find_kafka(arguments.kafka, "archive")
    return RemoteReader(split_addresses(given), find_tls(), kafka, [], genesis)
