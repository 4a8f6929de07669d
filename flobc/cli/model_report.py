"""Tell an auditor what an exported model's folder proves, and what it does not."""

import json
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, replace
from functools import partial
from typing import TYPE_CHECKING, Any

from flobc.analysis.problem_notices import describe_site_table, list_site_warnings
from flobc.analysis.site_table import SiteTable, describe_cells, list_cells
from flobc.chain.privacy_spent import describe_uncounted
from flobc.chain.trainer_rounds import describe_trainer_rounds, list_trainer_rounds
from flobc.chain.update_readers import describe_readers
from flobc.chain.verification import describe_span
from flobc.cli.inventory_report import describe_files, show_verdict
from flobc.cli.output import print_table
from flobc.protocol.genesis import get_chain_id
from flobc.protocol.identity import short_id
from flobc.protocol.params import PICO
from flobc.text.formatting import show_count, show_text

if TYPE_CHECKING:
    from flobc.model_export.proof import ModelReport
    from flobc.study_proof.proof import StartedStudy
    from flobc.study_proof.records import Status

_MAX_LISTED = 12
"""Longer lists are cut, so that the answer fits on a screen. With --json, they are complete."""


def describe_model_report(report: ModelReport) -> dict[str, Any]:
    """Return the report as JSON data."""
    history = report.history
    trainers = [
        {"key": key.hex(), "name": _get_trainer_name(report, key), "rounds": rounds}
        for key, rounds in sorted(history.trained.items())
    ]

    return {
        "verified": True,
        "verdict": report.verdict.state,
        "kind": "model",
        "files": describe_files(report.files),
        "head": None if report.head is None else report.head.hex(),
        "chain": get_chain_id(report.genesis).hex(),
        "height": report.height,
        "protocol": report.genesis.version,
        "release": report.release,
        "study": None if report.study is None else describe_study(report.study, report.statuses),
        "task": report.genesis.task,
        "code": report.genesis.code.hex() or None,
        "tensors": asdict(report.tensors),
        "blocks_checked": len(history.heights),
        "reconfigurations": [item.header.height for item in report.reconfigurations],
        "trainers": trainers,
        "site_table": describe_site_table(report.site_table),
        "readers": describe_readers(report.genesis, report.reconfigurations),
        "epsilon": history.epsilon,
        "uncertified_threshold": None if report.threshold is None else asdict(report.threshold),
        "uncertified_files": list(report.uncertified),
    }


def show_model_report(report: ModelReport) -> Iterator[tuple[str, str]]:
    """Yield the report as names and values for people."""
    genesis = report.genesis
    yield from show_verdict(report.verdict, "a model", report.files)
    yield "chain", get_chain_id(genesis).hex()
    if report.head is not None:
        yield "head", report.head.hex()
    yield "model", f"height {report.height}; {show_count(report.tensors.checked, 'tensor')} with the chain's values"
    if report.threshold is not None:
        yield "threshold", f"{report.threshold.describe()}; the owner's choice, which the chain does not certify"

    if report.study is not None:
        yield from show_study(report.study, report.statuses)
    yield "task", _escape(genesis.task)
    yield "code", genesis.code.hex() or "the genesis names none"
    if report.reconfigurations:
        heights = _join([str(item.header.height) for item in report.reconfigurations])
        yield "reconfigured", f"validators changed members or settings in block {heights}"

    trainers = list_trainer_rounds(report.history.trained, partial(_get_trainer_name, report))
    yield "trainers", describe_trainer_rounds(trainers, len(report.history.heights))
    yield "updates", describe_readers(report.genesis, report.reconfigurations)
    yield "privacy", _show_privacy(report)
    yield "written by", show_writer(report.release, genesis.version)
    yield "not proved", "which code, data and noise each trainer really used"


def show_writer(release: str | None, protocol: int) -> str:
    """Return which release wrote a folder. Only the protocol version is certified."""
    writer = f"FLoBC {release}, as the folder says" if release else "an unnamed release"
    return f"{writer}; protocol version {protocol}"


def list_model_warnings(report: ModelReport) -> Iterator[str]:
    """Yield a sentence for each limit of this folder's proof."""
    tensors = report.tensors
    if tensors.absent:
        names = _join(tensors.absent)
        if len(tensors.absent) > _MAX_LISTED:
            names = f"{len(tensors.absent)}, so its base model is not checked"
        yield f"The folder lacks frozen tensors of the chain's model: {names}."

    if tensors.by_value:
        yield f"Of tied or renamed tensors, the values are proved but not the names: {_join(tensors.by_value)}."

    if num_missing_blocks := report.height - len(report.history.heights):
        missing_blocks = describe_span(range(1, num_missing_blocks + 1))
        yield f"The folder lacks {missing_blocks}, so it does not prove who trained there."


def _get_trainer_name(report: ModelReport, key: bytes) -> str:
    return report.genesis.names.get(key) or short_id(key)


def describe_study(study: StartedStudy, statuses: Mapping[str, Status]) -> dict[str, Any]:
    """Return who consented to what as JSON data."""
    proposed = study.proposed
    return {
        "federation": proposed.record.federation.hex(),
        "federation_version": proposed.proposal.version.hex(),
        "digest": proposed.id.hex(),
        "name": proposed.proposal.name,
        "purpose": proposed.proposal.purpose,
        "proposer": proposed.proposer,
        "dataset": proposed.proposal.dataset,
        "rounds": proposed.proposal.rounds,
        "training": json.loads(study.genesis.training),
        "consented": list(study.consents),
        "ends": {name: statuses[name].state if name in statuses else None for name in study.consents},
        "validators": list(study.validator_addresses),
    }


def show_study(study: StartedStudy, statuses: Mapping[str, Status]) -> Iterator[tuple[str, str]]:
    """Yield who consented to what, and who left, as names and values for people."""
    from flobc.study_proof.record_files import list_ends  # noqa: PLC0415 - loads pydantic and X.509

    proposed = study.proposed
    proposal = proposed.proposal
    training = ", ".join(f"{name} {value}" for name, value in json.loads(study.genesis.training).items() if value)
    yield "federation", f"{proposed.version.name}, {proposed.record.federation.hex()}"
    yield "its version", proposal.version.hex()
    yield "study", f"{proposal.name}, proposed by {proposed.proposer}: {proposal.purpose}"
    yield "consented", f"{_join(list(study.consents))}, with the data set {proposal.dataset}"
    yield from list_ends(study, statuses)

    if not proposal.rounds:
        return
    if proposal.held_out:
        yield "held out", _join(proposal.held_out)
    yield "validators", _join(list(study.validator_addresses))
    yield "settings", f"{show_count(proposal.rounds, 'round')}; {_escape(training)}"


def print_site_table(table: SiteTable | None) -> None:
    """Print the table of sites, if there is one, and what to check."""
    if table is not None:
        print_site_measurements(table)
        for warning in list_site_warnings(table):
            print(show_text(warning))


def print_site_measurements(table: SiteTable) -> None:
    """Print the table of sites and its meaning. Of many sites, print those first that stand out."""
    shown = sorted(table.rows, key=lambda row: not row.remark)[:_MAX_LISTED]
    print()
    print_table(*list_cells(replace(table, rows=tuple(shown))))
    if len(shown) < len(table.rows):
        print(f"... and {len(table.rows) - len(shown)} more; --json lists all")
    print(f"\n{describe_cells(table)}")


def _show_privacy(report: ModelReport) -> str:
    privacy = report.genesis.params.privacy
    epsilon = report.history.epsilon
    if not privacy.noise:
        return "no differential privacy, so the model may reveal training examples"
    if epsilon is None:
        return "differential privacy, but the folder lacks the blocks that say how much was spent"
    spent = f"each trainer spent at most epsilon {epsilon:.4g} at delta {privacy.delta / PICO:g} on this model"
    return spent + describe_uncounted(report.genesis)


def _join(names: Sequence[str]) -> str:
    rest = f" and {len(names) - _MAX_LISTED} more" if len(names) > _MAX_LISTED else ""
    return ", ".join(map(_escape, names[:_MAX_LISTED])) + rest


def _escape(text: str) -> str:
    """Return a text of the folder's author in a form that cannot forge other lines."""
    return text if text.isprintable() else repr(text)
