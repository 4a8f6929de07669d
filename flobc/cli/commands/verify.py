"""``flobc verify``: verify a chain from its genesis; with ``--full``, recompute its models."""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from flobc.chain.archive import is_archive, list_parts, open_object_store
from flobc.chain.model_replay import verify_reconfiguration
from flobc.chain.readers import ChainReader
from flobc.chain.verification import VerifyReport
from flobc.chain.verify_segments import Segment, verify_segments
from flobc.cli.chain_location import ChainLocation, chain_argument, let_read, reader_options, require_chain_id
from flobc.cli.framework import argument, command, flag, option
from flobc.cli.options import ANY_PATH, PATH, chain_id_option
from flobc.cli.output import Console, Fields, show_steps
from flobc.errors import IncompleteError, UsageError, VerificationError
from flobc.memory import keep_freed_memory


@command(example="verify chain --full")
@chain_argument
@argument("more", ANY_PATH, nargs=-1)
@flag("--full", "also recompute each model from its updates")
@reader_options
@chain_id_option
@option("--parent", PATH, "the parent chain or its genesis, to verify the reconfiguration", "parent_path")
def verify(
    location: ChainLocation,
    more: tuple[str, ...],
    full: bool,
    key_file: Path | None,
    secrets: Path | None,
    chain_id: bytes | None,
    parent_path: Path | None,
    console: Console,
) -> None:
    """Verify a chain from its genesis to its head.

    PATH is a run, a system, an exported chain, an archive, or ledgers as HOST:PORT,HOST:PORT (default: the newest
    run). Several parts of one chain are verified as one.
    """
    locations = [location, *(dataclasses.replace(location, given=given) for given in more)]
    reader, segments = open_segments(locations, key_file, secrets)
    try:
        require_chain_id(reader.genesis, chain_id)
        keep_freed_memory()  # every block needs arrays of the same sizes
        with show_steps("verifying", console) as progress:
            report = verify_segments(segments, full=full, progress=progress)
        for warning in report.warnings:
            console.warn(warning)
        has_ledgers = any(each.addresses for each in locations)
        require_complete(report, has_log=not has_ledgers)
        check_parent(reader, parent_path, console)
    except VerificationError as error:
        if console.json:
            console.answer({"verified": False, "height": error.height, "rule": error.rule, "message": str(error)})
        raise
    parent = describe_parent(reader, parent_path)
    data = dataclasses.asdict(report) | {"chain": report.chain.hex(), "head": report.head.hex()}
    data = {"verified": True, **data, "complete": report.complete, **parent}
    console.answer(data, (*show_report(report, full=full), *parent.items()))


def open_segments(
    locations: Sequence[ChainLocation], key_file: Path | None, secrets: Path | None
) -> tuple[ChainReader, list[Segment]]:
    """Return a reader whose genesis is the chain's, and all segments to verify. **Raises** like ``ChainLocation.open``.

    All segments belong to one chain, so keys and secrets that are stored beside one of them read the updates of all.
    """
    segments: list[Segment] = []
    beside: ChainReader | None = None
    for location in locations:
        if location.given is None or not is_archive(location.given):
            segment, probed = probe(location, is_alone=len(locations) == 1)
            segments.append(segment)
            beside = beside if beside is not None and beside.keys else probed
            continue
        parts = list_parts(open_object_store(location.given))
        if not parts:
            raise UsageError(f"There is no archive in {location.given} yet; write one with: flobc chain archive")
        segments += parts

    def open_readable(open_segment: Callable[[], ChainReader]) -> ChainReader:
        reader = let_read(open_segment(), key_file, secrets)
        if beside is not None and not reader.keys and secrets is None:
            reader.keys = beside.keys
            reader.secrets = reader.secrets or beside.secrets
        return reader

    segments = [dataclasses.replace(segment, open=partial(open_readable, segment.open)) for segment in segments]
    return segments[0].open(), segments


def probe(location: ChainLocation, *, is_alone: bool) -> tuple[Segment, ChainReader]:
    """Return the segment at a location, and its reader, which knows the keys and secrets stored there.

    If there are other segments, it is opened again in its turn, because ledgers may have deleted blocks by then.
    """
    reader = location.open()
    if is_alone:
        return Segment(reader.first, reader.height, lambda: reader), reader
    with closing(reader):
        return Segment(reader.first, reader.height, location.open), reader


def check_parent(reader: ChainReader, parent_path: Path | None, console: Console) -> None:
    """Check the link to the parent chain given as ``--parent``. **Raises** VerificationError, DataError."""
    parent = reader.genesis.parent
    if parent_path is not None:
        if not verify_reconfiguration(parent_path, reader.genesis):
            console.warn(
                "Only the proof in the genesis was checked, because the parent chain lacks the block that this chain "
                "continues."
            )
    elif parent is not None:
        console.warn(
            f"This chain claims to succeed chain {parent.header.chain.hex()} from block {parent.header.height}; "
            "check that with --parent PATH."
        )


def describe_parent(reader: ChainReader, parent_path: Path | None) -> dict[str, object]:
    """Return the parent that the genesis names, and whether it was verified, as JSON data."""
    parent = reader.genesis.parent
    if parent is None:
        return {}
    return {
        "parent": parent.header.chain.hex(),
        "start": parent.header.height,
        "reconfiguration": "verified" if parent_path is not None else "not checked",
    }


def require_complete(report: VerifyReport, *, has_log: bool = True) -> None:
    """Check that no requested check was skipped. **Raises** IncompleteError.

    ``has_log`` is False for ledgers, which need not store the log. Blocks from ledgers are accepted without the log,
    because a quorum of validators signed them.
    """
    if report.unlogged and has_log:
        raise IncompleteError(
            report.unlogged[0],
            "complete verification",
            f"only the certificates of {count_blocks(report.unlogged)} were checked, because the log lacks "
            "their records; verify a copy of the chain with the whole log.",
        )
    if report.certificate_only:
        raise IncompleteError(
            report.certificate_only[0],
            "full verification",
            f"the updates of {count_blocks(report.certificate_only)} are not stored, or cannot be read here, so "
            "their models could not be recomputed; verify without --full, give the secrets that a validator has stored "
            "with --secrets, or verify a copy with readable updates (flobc chain export --readable).",
        )


def count_blocks(heights: Sequence[int]) -> str:
    """Return the number of blocks and their heights as text."""
    if len(heights) == 1:
        return f"block {heights[0]}"
    return f"{len(heights)} blocks from {heights[0]} to {heights[-1]}"


def describe_rejected(count: int) -> str:
    """Return how many records of the log were rejected, and why this is no fault."""
    if not count:
        return "none rejected"
    return f"{count} rejected without effect; most came after a quorum had already decided, which is normal"


def show_report(report: VerifyReport, *, full: bool) -> Fields:
    """Return the results of verification as names and values for users."""
    log = ", and the log that led to them"
    if report.unlogged:
        count = report.blocks_checked - len(report.unlogged)
        log = f", and the log that led to the first {count}" if count else "; there was no log to check"
    models = f"{len(report.recomputed)} recomputed, each with the same digest" if full else "not recomputed"
    if report.forgotten:
        models += f"; not {count_blocks(report.forgotten)}, because updates were forgotten on request"
    return (
        ("verified", "yes"),
        ("chain", report.chain.hex()),
        ("height", report.height),
        ("head", report.head.hex()),
        ("blocks", f"{report.blocks_checked} checked: links, certificates, bodies{log}"),
        ("models", models if full else f"{models}; to recompute them, run flobc verify --full"),
        ("records", describe_rejected(report.rejected_records)),
        *([] if report.epsilon is None else [("privacy", f"each trainer spent at most epsilon {report.epsilon:.4g}")]),
    )
