"""``flobc verify``: verify a chain from its genesis; with ``--full``, recompute its models.

The modules of studies load pydantic and X.509, so they are imported only for a study or a model's folder.
"""

import dataclasses
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from flobc.analysis.problem_notices import describe_site_table
from flobc.analysis.site_table import SiteTotals
from flobc.chain.annotations import SiteNodes
from flobc.chain.genesis_file import require_chain_id
from flobc.chain.locations import open_segments
from flobc.chain.model_folder import is_model_folder, is_study_folder
from flobc.chain.offchain_metadata import load_sites
from flobc.chain.privacy_spent import describe_uncounted
from flobc.chain.readers import ChainReader
from flobc.chain.readers.base import STUDY
from flobc.chain.run_directory import SITE_NODES
from flobc.chain.trainer_rounds import describe_trainer_rounds
from flobc.chain.verdict import judge_error
from flobc.chain.verification import VerifyReport, count_blocks, describe_old_rules, require_complete, require_head
from flobc.chain.verify_segments import Segment
from flobc.cli.chain_location import ChainLocation, chain_argument, reader_options
from flobc.cli.click_extensions import argument, bundle, command, flag, option
from flobc.cli.inventory_report import describe_files, show_verdict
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
from flobc.protocol.genesis import Genesis
from flobc.protocol.versions import is_current_protocol
from flobc.study_proof.verifier import find_proven_study, verify_with_study

if TYPE_CHECKING:
    from flobc.adapters.grpc import TlsSettings
    from flobc.study_proof.proof import StartedStudy


@dataclasses.dataclass(frozen=True)
class Pins:
    """The digests that an auditor has from a trusted source, as far as they were given."""

    chain_id: bytes | None
    head: bytes | None
    federation: bytes | None
    federation_version: bytes | None

    def require_version(self, study: StartedStudy | None) -> None:
        """Check ``--federation-version``.

        Raises:
            VerificationError: If it was given, and there is no study or the study has another version.
        """
        if self.federation_version is None:
            return
        if study is None:
            raise VerificationError(0, "STUDY-26", "there is no study.json, so nothing ties this to a federation.")
        from flobc.study_proof.stored_study import require_version  # noqa: PLC0415

        require_version(study, self.federation_version)

    def list_warnings(self, study: StartedStudy | None) -> list[str]:
        """Return a warning if nothing was pinned."""
        if any(dataclasses.astuple(self)):
            return []
        what, flag_name = ("chain", "--chain-id") if study is None else ("federation", "--federation")
        return [f"Anyone can make a {what}; get its id from a member, and give it with {flag_name}."]

    def list_limits(self, study: StartedStudy | None, *, has_blocks: bool) -> list[str]:
        """Return what an id alone does not prove, and the option that proves it (CHAIN-42, STUDY-26)."""
        limits = []
        if has_blocks and self.head is None:
            limits.append("an id alone also fits an old copy, or blocks by former validators; pin a recent --head")
        if study is not None and self.federation_version is None:
            limits.append("a federation's id also fits a study by former members; pin the --federation-version")
        return limits


@command(example="verify chain --full")
@chain_argument
@argument("more", ANY_PATH, nargs=-1)
@flag("--full", "also recompute each model from its updates")
@reader_options
@bundle(
    "pins",
    Pins,
    ("chain_id", "head", "federation", "federation_version"),
    chain_id_option,
    option("--head", digest(), "a recent block that the chain must have; flobc status at a member shows its digest"),
    option("--federation", digest("FEDERATION"), "the id of a study's expected federation; get it from a member"),
    option("--federation-version", digest(), "the version that the study must have; see flobc federation show"),
)
def verify(
    location: ChainLocation,
    more: tuple[str, ...],
    full: bool,
    key_file: Path | None,
    secrets: Path | None,
    pins: Pins,
    console: Console,
) -> None:
    """Verify a chain from its genesis to its head, an exported model, or a study's results.

    PATH is a run, a system, an exported chain, an archive, the folder of a model or of a study, or ledgers as
    HOST:PORT,HOST:PORT (default: the newest run). Several parts of one chain are verified as one.
    """
    locations = location.list_parts(more)
    tls = _read_tls(locations)
    paths = [part.path for part in locations if part.path is not None]

    if any(map(is_model_folder, paths)):
        _require_alone(locations)
        if full or key_file or secrets:
            raise UsageError("A model's folder has no updates; verify it alone, without --full, --key and --secrets.")
        _verify_model_folder(paths[0], pins, console)
    elif any(map(is_study_folder, paths)):
        _require_alone(locations)
        if key_file or secrets:
            raise UsageError("A study's folder has no updates; verify it alone, without --key and --secrets.")
        _verify_study_folder(paths[0], pins, console, full=full)
    else:
        sources = [_get_source(part) for part in locations]
        reader, segments = open_segments(sources, lambda: tls, key_file, secrets)
        _verify_chain(reader, segments, locations[0].path, pins, console, full=full)


def _verify_chain(
    reader: ChainReader, segments: Sequence[Segment], path: Path | None, pins: Pins, console: Console, *, full: bool
) -> None:
    """Verify a chain, and its study's consents if it has a study, and print what was proven.

    Args:
        reader: The reader that provides the genesis and the study's proof.
        segments: The parts of the chain, which are verified as one.
        path: The directory or file of the first part, or None if ledgers serve it.
        pins: The digests that the chain must have.
        console: The output.
        full: Whether to recompute each model from its updates too.
    """
    with _answering_failure(console):
        require_chain_id(reader.genesis, pins.chain_id)
        study = find_proven_study(reader, pins.federation)
        pins.require_version(study)

        sites = _list_sites(study, path)
        totals = SiteTotals()
        table = None

        def add_to_table(segment: ChainReader) -> None:
            nonlocal table
            if sites and segment.height > totals.height:
                totals.catch_up(segment, segment.height)
                params = segment.light_client.get_configuration(segment.height).params
                table = totals.build_table(params, sites, segment.genesis.metric_name)

        keep_freed_memory()  # every block needs arrays of the same sizes
        with show_steps("verifying", console) as progress:
            report = verify_with_study(
                segments, study, full=full, head=pins.head, progress=progress, on_segment=add_to_table
            )
        for warning in report.warnings:
            console.warn(warning)
        _require_complete(report, study)

    data = _describe_report(report) | {"site_table": describe_site_table(table)}
    path_prefix = ""
    if path is not None:
        path_prefix = f"{path if path.is_dir() else path.parent}/"
    shown = [
        *show_verdict(
            report.judge(path_prefix), "a chain, not an exported model or results", report.files, path_prefix
        ),
        *show_report(report, reader.genesis, full=full),
    ]
    if study is not None:
        data["study"] = describe_study(study, {})
        shown += show_study(study, {})
        for warning in pins.list_warnings(study):
            console.warn(warning)
    elif table is not None:
        shown.append(("names of sites", f"from {SITE_NODES}, which is not signed"))

    _print_verified(console, data, shown, pins.list_limits(study, has_blocks=True))
    if not console.json:
        print_site_table(table)


def _print_verified(console: Console, data: Mapping[str, object], shown: Fields, limits: Sequence[str]) -> None:
    console.answer({**data, "not_pinned": limits}, [*shown, *(("not pinned", limit) for limit in limits)])


def _require_alone(locations: Sequence[ChainLocation]) -> None:
    if len(locations) > 1:
        raise UsageError("The folder of a model or study is not part of a chain; verify it alone, without --release.")


def _read_tls(locations: Sequence[ChainLocation]) -> TlsSettings | None:
    """Return the TLS settings of the last location that names ledgers, or else those of the first location.

    A release is always the first location and has TLS settings of its own, so other ledgers take precedence.
    """
    return next((each for each in reversed(locations) if each.addresses), locations[0]).read_tls()


def _get_source(location: ChainLocation) -> str | Callable[[], ChainReader]:
    return location.open_with_log if location.release.name else location.text


def _describe_report(report: VerifyReport) -> dict[str, object]:
    data = dataclasses.asdict(report) | {"chain": report.chain.hex(), "head": report.head.hex()}
    data["files"] = describe_files(report.files)
    return {"verified": True, "verdict": report.verdict.state, "kind": "chain", **data, "complete": report.complete}


def _require_complete(report: VerifyReport, study: StartedStudy | None) -> None:
    unreadable_heights = report.certificate_only
    if study is not None and unreadable_heights and is_current_protocol(report.protocol):
        sentence = (
            f"the updates of {count_blocks(unreadable_heights)} cannot be read here; {_advise_recomputing(study)}."
        )
        raise IncompleteError(unreadable_heights[0], "full verification", sentence)
    require_complete(report)


def _list_sites(study: StartedStudy | None, path: Path | None) -> tuple[SiteNodes, ...]:
    if study is None:
        return load_sites(path)
    from flobc.study_proof.chain_study import build_annotations  # noqa: PLC0415

    return build_annotations(study).sites


def _advise_recomputing(study: StartedStudy) -> str:
    from flobc.studies.rules.recomputing import advise_recomputing  # noqa: PLC0415

    return advise_recomputing(study.proposed.proposal)


def _verify_model_folder(folder: Path, pins: Pins, console: Console) -> None:
    """Verify an exported model's folder against the pinned digests, and print what the folder proves."""
    from flobc.model_export.proof import verify_model  # noqa: PLC0415

    with _answering_failure(console):
        report = verify_model(folder, pins.chain_id, pins.federation)
        headers = list(report.history.headers)
        if report.head:
            headers.append(report.head)
        require_head(headers, pins.head)
        pins.require_version(report.study)

    warnings = [*list_model_warnings(report), *pins.list_warnings(report.study)]
    for warning in warnings:
        console.warn(warning)
    limits = pins.list_limits(report.study, has_blocks=report.height > 0)
    _print_verified(
        console, {**describe_model_report(report), "warnings": warnings}, tuple(show_model_report(report)), limits
    )
    if not console.json:
        print_site_table(report.site_table)


def _verify_study_folder(folder: Path, pins: Pins, console: Console, *, full: bool) -> None:
    """Verify the exported results of a study or a series against the pinned digests, and print what they prove."""
    from flobc.cli.export_report import describe_export, show_export  # noqa: PLC0415
    from flobc.studies.site.study_export import verify_export  # noqa: PLC0415

    if pins.head is not None and not (folder / STUDY).exists():
        raise UsageError(
            f"--head pins one chain, but {folder} has no {STUDY}; for a series, verify each of its studies."
        )

    with _answering_failure(console):
        report = verify_export(folder, pins.federation)
        for delivery in report.deliveries:
            require_chain_id(delivery.outcome.study.genesis, pins.chain_id)
            pins.require_version(delivery.outcome.study)
        require_head(report.headers, pins.head)
        if report.incomplete:
            raise report.incomplete

    study = report.deliveries[0].outcome.study
    if full and study.proposed.proposal.rounds:
        raise UsageError(f"A study's folder has no updates; {_advise_recomputing(study)}.")

    warnings = [*report.unchecked, *pins.list_warnings(study)]
    if any(delivery.has_chain for delivery in report.deliveries) and not is_current_protocol(study.genesis.version):
        warnings.insert(0, describe_old_rules(study.genesis.version))
    for warning in warnings:
        console.warn(warning)
    limits = pins.list_limits(study, has_blocks=bool(report.headers))
    _print_verified(console, {**describe_export(report), "warnings": warnings}, tuple(show_export(report)), limits)


@contextmanager
def _answering_failure(console: Console) -> Iterator[None]:
    """Context manager: with ``--json``, print a failed verification as data before the error ends the command."""
    try:
        yield
    except VerificationError as error:
        if console.json:
            failure = {"height": error.height, "rule": error.rule, "message": str(error)}
            console.answer({"verified": False, "verdict": judge_error(error).state, **failure})
        raise


def describe_rejected(count: int) -> str:
    """Return how many records of the log were rejected, and why this is not a fault."""
    if not count:
        return "none rejected"
    return f"{count} rejected without effect; a few in each round are normal, because they come after a quorum"


def show_report(report: VerifyReport, genesis: Genesis, *, full: bool) -> Fields:
    """Yield the results of verification as names and values for users."""
    log_clause = ", and the log that led to them"
    if report.log_lost:
        log_clause = f", and the log that led to all but {count_blocks(report.log_lost)}"
    if report.unlogged:
        num_logged = report.blocks_checked - len(report.unlogged)
        log_clause = (
            f", and the log that led to the first {num_logged}" if num_logged else "; there was no log to check"
        )
    is_old = not is_current_protocol(report.protocol)
    if is_old:
        log_clause = ", and the signatures of updates"

    models_text = f"{len(report.recomputed)} recomputed, each with the same digest" if full else "not recomputed"
    if report.forgotten:
        models_text += f"; not {count_blocks(report.forgotten)}, because updates were forgotten on request"
    if is_old:
        models_text = "each stored one has its certified digest; not recomputed"
    elif not full:
        models_text += "; to recompute them, run flobc verify --full"

    yield "chain", report.chain.hex()
    yield "height", report.height
    yield "head", report.head.hex()
    yield "blocks", f"{report.blocks_checked} checked: links, certificates, bodies{log_clause}"
    if report.reconfigurations:
        yield "reconfigured", f"by block {', '.join(map(str, report.reconfigurations))}"
    yield "trainers", describe_trainer_rounds(report.trainers, report.blocks_checked)
    yield "models", models_text
    yield (
        "records",
        f"not replayed; they have protocol version {report.protocol}"
        if is_old
        else describe_rejected(report.rejected_records),
    )
    yield "updates", report.readers
    if report.epsilon is not None:
        yield "privacy", f"each trainer spent at most epsilon {report.epsilon:.4g}{describe_uncounted(genesis)}"
