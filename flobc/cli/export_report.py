"""Tell an auditor what a study's folder proves, and what it does not."""

from collections.abc import Iterator
from dataclasses import asdict
from typing import Any

from flobc.chain.trainer_rounds import describe_trainer_rounds
from flobc.chain.update_readers import describe_readers
from flobc.cli.inventory_report import describe_files, show_verdict
from flobc.cli.model_report import describe_study, show_study, show_writer
from flobc.studies.rules.recomputing import describe_recomputed
from flobc.studies.site.study_export import ExportReport
from flobc.studies.site.study_results import Delivery, describe_absence


def describe_export(report: ExportReport) -> dict[str, Any]:
    """Return the report as JSON data."""
    return {
        "verified": True,
        "verdict": report.verdict.state,
        "kind": "study",
        "files": describe_files(report.files),
        "release": report.release,
        "studies": list(map(_describe_delivery, report.deliveries)),
    }


def _describe_delivery(delivery: Delivery) -> dict[str, Any]:
    outcome = delivery.outcome
    return {
        **describe_study(outcome.study, outcome.statuses),
        "model": None if delivery.model is None else delivery.model.hex(),
        "protocol": outcome.study.genesis.version,
        "has_chain": delivery.has_chain,
        "height": delivery.height,
        "trainers": list(map(asdict, delivery.trainers)),
        "recomputed": {name: report.recomputed for name, report in outcome.reports.items()},
        "signers": sorted(outcome.reports),
        "without_report": _list_absences(delivery),
        "ignored": list(map(str, outcome.ignored)),
    }


def show_export(report: ExportReport) -> Iterator[tuple[str, str]]:
    """Yield the report as names and values for people."""
    yield from show_verdict(report.verdict, "a study's results", report.files)

    for delivery in report.deliveries:
        outcome = delivery.outcome
        yield from show_study(outcome.study, outcome.statuses)
        if delivery.model is not None:
            best = f"the best one of the verified chain, of round {delivery.height}"
            proof = best if delivery.has_chain else "the folder has no chain of it"
            yield "model", f"{delivery.model.hex()[:12]}; {proof}"
        if delivery.has_chain:
            yield "trainers", describe_trainer_rounds(delivery.trainers, delivery.num_rounds)
        if outcome.study.proposed.proposal.rounds:
            yield "updates", describe_readers(outcome.study.genesis)
            yield "recomputed, as reported", describe_recomputed(outcome)
        yield "reports signed by", ", ".join(sorted(outcome.reports)) or "nobody"
        yield from (("no report", f"{name} {reason}") for name, reason in _list_absences(delivery).items())
        yield from (("ignored", str(item)) for item in outcome.ignored)

    if report.headers:
        yield "head", report.headers[-1].hex()
    yield "page and tables", "not checked" if report.unchecked else "follow from these reports"
    yield "written by", show_writer(report.release, report.deliveries[0].outcome.study.genesis.version)
    yield "not proved", "that a site's statistics are true, and which code, data and noise it really used"


def _list_absences(delivery: Delivery) -> dict[str, str]:
    outcome = delivery.outcome
    sites = outcome.study.proposed.proposal.sites
    return {name: describe_absence(outcome, name) for name in sites if name not in outcome.reports}
