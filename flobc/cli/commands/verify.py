"""``flobc verify``: verify a chain from its genesis; with ``--full``, recompute its models.

The modules of studies load pydantic and X.509, so they are imported only for a study or a model's folder.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.analysis.problem_notices import describe_site_table
from flobc.analysis.site_table import SiteTable, SiteTotals
from flobc.chain.annotations import SiteNodes
from flobc.chain.block_checks import damage_breaks
from flobc.chain.locations import open_segments
from flobc.chain.offchain_metadata import load_sites
from flobc.chain.readers import ChainReader
from flobc.chain.verification import VerifyReport, count_blocks, require_chain_id, require_complete
from flobc.chain.verify_segments import verify_segments
from flobc.cli.chain_location import ChainLocation, chain_argument, reader_options
from flobc.cli.click_extensions import argument, command, flag, option
from flobc.cli.model_report import (
    describe_model_report,
    describe_study,
    list_model_warnings,
    print_site_table,
    show_model_report,
    show_study,
)
from flobc.cli.output import Console, Fields, show_steps
from flobc.cli.shared_options import ANY_PATH, chain_id_option
from flobc.config.value_types import digest
from flobc.errors import IncompleteError, UsageError, VerificationError
from flobc.host.process_memory import keep_freed_memory
from flobc.model_export.folder import is_model_folder, is_study_folder

if TYPE_CHECKING:
    from flobc.adapters.grpc import TlsSettings
    from flobc.study_proof.proof import StartedStudy


@command(example="verify chain --full")
@chain_argument
@argument("more", ANY_PATH, nargs=-1)
@flag("--full", "also recompute each model from its updates")
@reader_options
@chain_id_option
@option("--federation", digest("FEDERATION"), "the id of a study's expected federation; get it from a member")
def verify(
    location: ChainLocation,
    more: tuple[str, ...],
    full: bool,
    key_file: Path | None,
    secrets: Path | None,
    chain_id: bytes | None,
    federation: bytes | None,
    console: Console,
) -> None:
    """Verify a chain from its genesis to its head, an exported model, or a study's results.

    PATH is a run, a system, an exported chain, an archive, the folder of a model or of a study, or ledgers as
    HOST:PORT,HOST:PORT (default: the newest run). Several parts of one chain are verified as one.
    """
    locations = location.list_parts(more)
    tls = _read_tls(locations)
    if folders := [each.path for each in locations if each.path is not None and is_model_folder(each.path)]:
        _require_alone(locations)
        if full or key_file or secrets:
            raise UsageError("A model's folder has no updates; verify it alone, without --full, --key and --secrets.")
        _verify_folder(folders[0], chain_id, federation, console)
        return
    if folders := [each.path for each in locations if each.path is not None and is_study_folder(each.path)]:
        _require_alone(locations)
        if key_file or secrets:
            raise UsageError("A study's folder has no updates; verify it alone, without --key and --secrets.")
        _verify_study_folder(folders[0], chain_id, federation, console, full=full)
        return
    reader, segments = open_segments([*map(_get_source, locations)], lambda: tls, key_file, secrets)
    with _answering_failure(console):
        require_chain_id(reader.genesis, chain_id)
        with damage_breaks(0, "STUDY-11"):
            study = _find_study(reader, federation)
        sites = _list_sites(study, locations[0].path)
        totals = SiteTotals()
        table = None

        def check(segment: ChainReader) -> None:
            nonlocal table
            _require_consented(study, segment)
            if sites and segment.height > totals.height:
                totals.catch_up(segment, segment.height)
                params = segment.light_client.get_configuration(segment.height).params
                table = totals.build_table(params, sites, segment.genesis.metric_name)

        keep_freed_memory()  # every block needs arrays of the same sizes
        with show_steps("verifying", console) as progress:
            report = verify_segments(segments, full=full, progress=progress, check=check)
        for warning in report.warnings:
            console.warn(warning)
        _require_complete(report, study)
    if study is not None and chain_id is None and federation is None:
        console.warn(_ask_for_id("federation", "--federation"))
    _print_report(report, study, table, console, full=full)


def _require_alone(locations: Sequence[ChainLocation]) -> None:
    if len(locations) > 1:
        raise UsageError("The folder of a model or study is not part of a chain; verify it alone, without --release.")


def _print_report(
    report: VerifyReport, study: StartedStudy | None, table: SiteTable | None, console: Console, *, full: bool
) -> None:
    data = _describe_report(report)
    shown = list(show_report(report, full=full))
    if study is not None:
        data["study"] = describe_study(study)
        shown += show_study(study)
    console.answer({**data, "site_table": describe_site_table(table)}, shown)
    if not console.json:
        print_site_table(table)


def _read_tls(locations: Sequence[ChainLocation]) -> TlsSettings | None:
    """A release comes first, and has TLS settings of its own. So prefer those for other ledgers."""
    return next((each for each in reversed(locations) if each.addresses), locations[0]).read_tls()


def _get_source(location: ChainLocation) -> str | Callable[[], ChainReader]:
    return location.open_with_log if location.release.name else location.text


def _describe_report(report: VerifyReport) -> dict[str, object]:
    data = dataclasses.asdict(report) | {"chain": report.chain.hex(), "head": report.head.hex()}
    return {"verified": True, **data, "complete": report.complete}


def _require_complete(report: VerifyReport, study: StartedStudy | None) -> None:
    if study is not None and (lacking := report.certificate_only):
        sentence = f"the updates of {count_blocks(lacking)} cannot be read here; {_advise_recomputing(study)}."
        raise IncompleteError(lacking[0], "full verification", sentence)
    require_complete(report)


def _list_sites(study: StartedStudy | None, path: Path | None) -> tuple[SiteNodes, ...]:
    if study is None:
        return load_sites(path)
    from flobc.study_proof.chain_study import build_annotations  # noqa: PLC0415

    return build_annotations(study).sites


def _find_study(reader: ChainReader, federation: bytes | None) -> StartedStudy | None:
    if reader.study_proof is None:
        if federation is not None:
            raise VerificationError(
                0, "STUDY-11", f"{reader.name} has no study.json, so nothing ties this chain to a federation."
            )
        return None
    from flobc.study_proof.stored_study import find_study  # noqa: PLC0415

    return find_study(reader, federation)


def _require_consented(study: StartedStudy | None, reader: ChainReader) -> None:
    if study is not None:
        from flobc.study_proof.stored_study import require_consented  # noqa: PLC0415

        require_consented(study, reader)


def _advise_recomputing(study: StartedStudy) -> str:
    from flobc.studies.rules.recomputing import advise_recomputing  # noqa: PLC0415

    return advise_recomputing(study.proposed.proposal)


def _ask_for_id(what: str, flag_name: str) -> str:
    return f"Anyone can make a {what}; get its id from a member, and give it with {flag_name}."


def _verify_folder(folder: Path, chain_id: bytes | None, federation: bytes | None, console: Console) -> None:
    from flobc.model_export.proof import verify_model  # noqa: PLC0415

    with _answering_failure(console):
        report = verify_model(folder, chain_id, federation)
    warnings = list(list_model_warnings(report))
    if chain_id is None and federation is None:
        what, flag_name = ("chain", "--chain-id") if report.study is None else ("federation", "--federation")
        warnings.append(_ask_for_id(what, flag_name))
    for warning in warnings:
        console.warn(warning)
    console.answer({**describe_model_report(report), "warnings": warnings}, tuple(show_model_report(report)))
    if not console.json:
        print_site_table(report.site_table)


def _verify_study_folder(
    folder: Path, chain_id: bytes | None, federation: bytes | None, console: Console, *, full: bool
) -> None:
    from flobc.cli.export_report import describe_export, list_export_warnings, show_export  # noqa: PLC0415
    from flobc.studies.site.study_export import verify_export  # noqa: PLC0415

    with _answering_failure(console):
        report = verify_export(folder, federation)
        for delivery in report.deliveries:
            require_chain_id(delivery.outcome.study.genesis, chain_id)
        if report.incomplete:
            raise report.incomplete
    study = report.deliveries[0].outcome.study
    if full and study.proposed.proposal.rounds:
        raise UsageError(f"A study's folder has no updates; {_advise_recomputing(study)}.")
    warnings = list(list_export_warnings(report))
    if chain_id is None and federation is None:
        warnings.append(_ask_for_id("federation", "--federation"))
    for warning in warnings:
        console.warn(warning)
    console.answer({**describe_export(report), "warnings": warnings}, tuple(show_export(report)))


@contextmanager
def _answering_failure(console: Console) -> Iterator[None]:
    try:
        yield
    except VerificationError as error:
        if console.json:
            console.answer({"verified": False, "height": error.height, "rule": error.rule, "message": str(error)})
        raise


def describe_rejected(count: int) -> str:
    """Return how many records of the log were rejected, and why this is not a fault."""
    if not count:
        return "none rejected"
    return f"{count} rejected without effect; most came after a quorum had already decided, which is normal"


def show_report(report: VerifyReport, *, full: bool) -> Fields:
    """Return the results of verification as names and values for users."""
    log = ", and the log that led to them"
    if report.log_lost:
        log = f", and the log that led to all but {count_blocks(report.log_lost)}"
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
        *(
            [("reconfigured", f"by block {', '.join(map(str, report.reconfigurations))}")]
            if report.reconfigurations
            else []
        ),
        ("models", models if full else f"{models}; to recompute them, run flobc verify --full"),
        ("records", describe_rejected(report.rejected_records)),
        ("updates", report.readers),
        *([] if report.epsilon is None else [("privacy", f"each trainer spent at most epsilon {report.epsilon:.4g}")]),
    )
