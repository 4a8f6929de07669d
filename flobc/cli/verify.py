"""``flobc verify``: verify a chain from its genesis; with ``--full``, recompute its models."""

from __future__ import annotations

import dataclasses
from argparse import Namespace
from collections.abc import Callable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path

from flobc.chain.archive import is_archive, list_parts, open_object_store
from flobc.chain.model_replay import verify_reconfiguration
from flobc.chain.readers.directory import open_archive
from flobc.chain.verification import VerifyReport, verify_chain
from flobc.chain.verify_segments import Segment, verify_pieces
from flobc.cli.output import Fields, Talk, answer, show_steps
from flobc.cli.places import let_read, open_chain, read_addresses, require_chain_id
from flobc.errors import IncompleteError, UsageError, VerificationError
from flobc.memory import keep_freed_memory
from flobc.ports.peers import ChainReader


def execute_verify(arguments: Namespace) -> int:
    """Verify a chain and print what was checked. **Raises** VerificationError."""
    talk = Talk(arguments.quiet)
    archive, pieces = open_pieces(arguments)
    try:
        require_chain_id(archive.genesis, arguments.chain)
        keep_freed_memory()  # every block needs arrays of the same sizes
        with show_steps("verifying", talk) as progress:
            report = verify_pieces(pieces, full=arguments.full, progress=progress)
        for warning in report.warnings:
            talk.warn(warning)
        has_ledgers = any(read_addresses(each) for each in split_arguments(arguments))
        require_complete(report, has_log=not has_ledgers)
        check_parent(archive, arguments, talk)
    except VerificationError as error:
        if arguments.json:
            answer(arguments, {"verified": False, "height": error.height, "rule": error.rule, "message": str(error)})
        raise
    parent = describe_parent(archive, arguments)
    data = dataclasses.asdict(report) | {"chain": report.chain.hex(), "head": report.head.hex()}
    data = {"verified": True, **data, "complete": report.complete, **parent}
    return answer(arguments, data, (*show_report(report, full=arguments.full), *parent.items()))


def split_arguments(arguments: Namespace) -> list[Namespace]:
    """Return the arguments of one command for each PATH that the user gave."""
    more = [Namespace(**{**vars(arguments), "path": item, "dir": None}) for item in arguments.more]
    return [arguments, *more]


def open_pieces(arguments: Namespace) -> tuple[ChainReader, list[Segment]]:
    """Return one archive, whose genesis is the chain's, and all pieces to verify. **Raises** like ``open_chain``.

    All pieces belong to one chain, so keys and secrets that are stored beside one of them can read the updates of all.
    """
    pieces: list[Segment] = []
    beside = ChainReader()
    for each in split_arguments(arguments):
        if each.path is None or not is_archive(each.path):
            piece, probed = probe(each)
            pieces.append(piece)
            beside = beside if beside.keys else probed
            continue
        parts = list_parts(open_object_store(each.path))
        if not parts:
            raise UsageError(f"There is no archive in {each.path} yet; write one with: flobc archive")
        pieces += parts
    pieces = [dataclasses.replace(piece, open=partial(open_with, beside, piece.open, arguments)) for piece in pieces]
    return pieces[0].open(), pieces


def open_with(beside: ChainReader, open_piece: Callable[[], ChainReader], arguments: Namespace) -> ChainReader:
    """Open a piece, and let its updates be read with the files that the user gave, or else with those ``beside``."""
    archive = let_read(open_piece(), arguments)
    if not archive.keys and arguments.secrets is None:
        archive.keys = beside.keys
        archive.secrets = archive.secrets or beside.secrets
    return archive


def probe(arguments: Namespace) -> tuple[Segment, ChainReader]:
    """Return the piece that ``arguments.path`` names, and its archive, which knows the keys and secrets stored there.

    If there are others, it is opened again when its turn comes, because ledgers may have deleted blocks by then.
    """
    archive = open_chain(arguments)
    if not arguments.more:
        return Segment(archive.first, archive.height, lambda: archive), archive
    with closing(archive):
        return Segment(archive.first, archive.height, partial(open_chain, arguments)), archive


def check_parent(archive: ChainReader, arguments: Namespace, talk: Talk) -> None:
    """Check the link to the parent chain given as ``--parent``. **Raises** VerificationError, DataError."""
    parent = archive.genesis.parent
    if arguments.parent is not None:
        if not verify_reconfiguration(arguments.parent, archive.genesis):
            talk.warn(
                "Only the proof in the genesis was checked, because the parent chain lacks the block that this chain "
                "continues."
            )
    elif parent is not None:
        talk.warn(
            f"This chain claims to succeed chain {parent.header.chain.hex()} from block {parent.header.height}; "
            "check that with --parent PATH."
        )


def describe_parent(archive: ChainReader, arguments: Namespace) -> dict[str, object]:
    """Return the parent that the genesis names, and whether it was verified, as JSON data."""
    parent = archive.genesis.parent
    if parent is None:
        return {}
    return {
        "parent": parent.header.chain.hex(),
        "start": parent.header.height,
        "reconfiguration": "verified" if arguments.parent is not None else "not checked",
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
            "with --secrets, or verify a copy with readable updates (flobc export chain --readable).",
        )


def count_blocks(heights: Sequence[int]) -> str:
    """Return the number of blocks and their heights as text."""
    if len(heights) == 1:
        return f"block {heights[0]}"
    return f"{len(heights)} blocks from {heights[0]} to {heights[-1]}"


def check_chain(root: Path, talk: Talk) -> None:
    """Verify a run's own chain without recomputing its models. **Raises** VerificationError."""
    with show_steps("verifying", talk) as progress:
        require_complete(verify_chain(open_archive(root), full=False, progress=progress))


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
