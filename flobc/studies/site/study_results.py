"""Turn what the sites have signed, and the study's chain, into the content of its results page (STUDY-21)."""

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from pathlib import Path

from flobc.analysis.absences import read_trainer_rounds
from flobc.analysis.delivered_model import choose_height
from flobc.chain.readers.export import ExportReader
from flobc.chain.trainer_rounds import TrainerRounds
from flobc.errors import DataError
from flobc.learning.data.table_encoding import read_encoding
from flobc.protocol.genesis import get_chain_id
from flobc.studies.results.figures import parse_figures
from flobc.studies.results.methods import (
    describe_inputs,
    describe_last_settings,
    describe_settings,
    describe_split,
    describe_task,
    describe_training,
)
from flobc.studies.results.results import Results, SiteResult
from flobc.studies.rules.recomputing import describe_recomputed
from flobc.studies.rules.reports import IgnoredReport, Outcome
from flobc.study_proof.chain_study import build_annotations
from flobc.study_proof.documents import require
from flobc.study_proof.proposals import ProposedStudy
from flobc.study_proof.record_files import describe_end
from flobc.study_proof.records import Gap, Proposal

_GAP_DESCRIPTIONS: dict[Gap, str] = {
    "": "",
    "privacy": "publishes no figures, because they would have no differential privacy",
    "task": "has no figures, because the task shows no test examples",
    "failure": "could not measure the model",
}
_SCALING_SENTENCE = (
    "All sites used the means and standard deviations of the proposal's schema. Unless the proposer supplied others, "
    "these are rounded figures of all its included rows, also those for validation and test."
)
_EARLIER_SCALING_SENTENCE = (
    "All sites used the earlier model's means and standard deviations, from the proposal's schema."
)


@dataclass(frozen=True)
class Delivery:
    """A study's ``outcome`` without the reports of other models, and what its chain says about its ``model``.

    ``training`` has sentences for the methods. ``settings`` are those of them that a series shows too.
    ``trainers`` says in how many of the chain's ``num_rounds`` rounds each site was.
    """

    outcome: Outcome
    model: bytes | None
    training: tuple[str, ...]
    settings: tuple[str, ...]
    remarks: Mapping[str, tuple[str, ...]] = field(default_factory=dict)
    has_chain: bool = False
    height: int | None = None
    trainers: tuple[TrainerRounds, ...] = ()
    num_rounds: int = 0
    warnings: tuple[str, ...] = ()


def read_delivery(outcome: Outcome, chain: Path | None) -> Delivery:
    """Return what a study has delivered. ``chain`` is its verified export, if there is one.

    Raises:
        FlobcError: If the export cannot be read.
    """
    study = outcome.study
    proposal = study.proposed.proposal
    if chain is None:
        model_digest = outcome.reported_model if proposal.rounds else proposal.start_digest
        settings_sentences = tuple(describe_settings(study.genesis)) if proposal.rounds else ()

        # Too few reports name no model of the study. If they agree, they are still shown, each under its site's name.
        named_models = {report.model for report in outcome.reports.values()}
        shown_model = named_models.pop() if len(named_models) == 1 else model_digest
        return Delivery(
            _ignore_other_models(outcome, shown_model), model_digest, settings_sentences, settings_sentences
        )

    with closing(ExportReader(chain)) as reader:
        height = choose_height(reader)
        model_digest = reader.require_block(height).header.model if height else study.genesis.initial_model
        settings_sentences = tuple(describe_last_settings(reader))
        training_sentences, remarks, warnings = describe_training(reader, build_annotations(study).sites, height)
        trainers, num_rounds = read_trainer_rounds(reader, reader.height, build_annotations(study).get_name)
        if reader.height < proposal.rounds:
            training_sentences += (
                f"{proposal.rounds} rounds were planned, but too few sites' scripts had steps left.",
            )
    return Delivery(
        _ignore_other_models(outcome, model_digest),
        model_digest,
        training_sentences,
        settings_sentences,
        remarks,
        has_chain=True,
        height=height,
        trainers=trainers,
        num_rounds=num_rounds,
        warnings=warnings,
    )


def _ignore_other_models(outcome: Outcome, model: bytes | None) -> Outcome:
    """Return the outcome with only the reports of ``model``. The reports of other models are listed as ignored.

    The outcome's previous list of ignored reports is dropped: no site has signed it, so no page may show it.
    """
    reports = {name: report for name, report in outcome.reports.items() if report.model == model}
    ignored_reports = {IgnoredReport(name, "of another model") for name in outcome.reports if name not in reports}
    return replace(outcome, reports=reports, ignored=tuple(sorted(ignored_reports)))


def build_results(delivery: Delivery) -> Results:
    """Return the results of one study. Each invited site has its statistics, or a gap with the reason."""
    proposal = delivery.outcome.study.proposed.proposal
    return Results(
        title=proposal.name,
        purpose=proposal.purpose,
        kind=proposal.kind,
        sites=tuple(_describe_site(delivery, name) for name in proposal.sites),
        methods=(*_describe_proposal(proposal), *delivery.training, *_describe_design(delivery)),
        notes=tuple(_list_notes(delivery)),
        provenance=(_name_federation(delivery), *_list_provenance(delivery)),
        warnings=delivery.warnings,
    )


def build_series_results(folds: Sequence[Delivery]) -> Results:
    """Return each held-out site's results of the model that the others have trained.

    Raises:
        DataError: If the studies do not belong to one series, or two of them hold out the same site.
    """
    studies = [fold.outcome.study.proposed for fold in folds]
    distinct_terms = set(map(_get_series_terms, studies))
    require(len(distinct_terms) == 1 and studies[0].proposal.series, "the studies are not of one series")
    proposal = studies[0].proposal
    folds_by_held_out_site = {study.proposal.held_out[0]: fold for study, fold in zip(studies, folds, strict=True)}
    require(len(folds_by_held_out_site) == len(folds), "two studies of the series hold out the same site")

    sites = []
    for name in proposal.sites:
        if name in folds_by_held_out_site:
            sites.append(_describe_site(folds_by_held_out_site[name], name))
        else:
            sites.append(SiteResult(name, None, "these results lack the study without it", is_external=True))

    design = (
        f"Each site was held out in turn. The others trained a model for {proposal.rounds} rounds, and chose the best "
        "round on their own validation patients. The held-out site then measured this model."
    )
    recomputation_rows = (
        (f"recomputed without {name}", describe_recomputed(fold.outcome))
        for name, fold in folds_by_held_out_site.items()
    )
    trainer_sentences = (
        f"Without {name}: {', '.join(fold.outcome.study.trainers)}." for name, fold in folds_by_held_out_site.items()
    )
    notes = (note for fold in folds for note in (*_list_notes(fold), *_list_departures(fold)))

    return Results(
        title=proposal.series,
        purpose=proposal.purpose,
        kind="leave-one-site-out",
        sites=tuple(sites),
        methods=(
            *_describe_proposal(proposal),
            design,
            *_merge_settings(folds_by_held_out_site),
            f"These sites trained. {' '.join(trainer_sentences)}",
        ),
        notes=tuple(dict.fromkeys(notes)),
        provenance=(
            _name_federation(folds[0]),
            *((f"study {each.proposal.name}", each.id.hex()) for each in studies),
            *recomputation_rows,
        ),
        warnings=tuple(
            f"Without {name}: {warning}" for name, fold in folds_by_held_out_site.items() for warning in fold.warnings
        ),
    )


def _get_series_terms(study: ProposedStudy) -> tuple[object, ...]:
    """Return all that the studies of one series have in common."""
    proposal = study.proposal
    design = (proposal.series, proposal.sites, proposal.rounds, proposal.schema, proposal.genesis)
    return study.record.federation, study.proposer, design


def describe_absence(outcome: Outcome, name: str) -> str:
    """Return why an invited site has no report."""
    status = outcome.statuses.get(name)
    has_left = status is not None and status.state != "finished"
    if not has_left and IgnoredReport(name, "of another model") in outcome.ignored:
        return "reported on another model"
    if status is None:
        return "has no report in these results" if name in outcome.study.consents else "took no part"
    return describe_end(status) if has_left else "finished, but these results lack its report"


def _describe_site(delivery: Delivery, name: str) -> SiteResult:
    """Return one site's entry in the results: its reported statistics, or the reason why there are none."""
    outcome = delivery.outcome
    proposed = outcome.study.proposed
    remarks = delivery.remarks.get(name, ())
    report = outcome.reports.get(name)
    if report is None:
        is_external = name not in proposed.proposal.trainers
        return SiteResult(name, None, describe_absence(outcome, name), is_external=is_external, remarks=remarks)

    status = outcome.statuses.get(name)
    if status is not None and status.state != "finished":
        remarks += (describe_end(status),)
    if report.has_changed_data:
        remarks += ("its data was changed during the study",)

    return SiteResult(
        name=name,
        figures=parse_figures(report.figures) if report.figures else None,
        gap=_GAP_DESCRIPTIONS[report.gap],
        is_external=report.is_external,
        may_have_trained=report.may_have_trained,
        remarks=remarks,
        signer=next(card.key.hex() for card in proposed.version.cards if card.name == name),
    )


def _describe_proposal(proposal: Proposal) -> Iterator[str]:
    """Yield the sentences of the methods section about a study's task, its inputs and its division of the data."""
    has_model = proposal.kind != "description"
    try:
        schema = read_encoding(json.loads(proposal.schema), "The schema") if proposal.schema else None
    except DataError, ValueError, AttributeError, RecursionError:
        yield from describe_task(proposal.genesis, None, has_model=has_model)
        yield "The proposal's schema cannot be read."
        return

    yield from describe_task(proposal.genesis, schema, has_model=has_model)
    if not has_model:
        return
    yield from describe_inputs(schema, _SCALING_SENTENCE if proposal.start is None else _EARLIER_SCALING_SENTENCE)
    if proposal.rounds:
        yield from describe_split(proposal.genesis, schema)


def _merge_settings(folds: Mapping[str, Delivery]) -> Iterator[str]:
    for sentence in dict.fromkeys(each for fold in folds.values() for each in fold.settings):
        names = [name for name, fold in folds.items() if sentence in fold.settings]
        yield sentence if len(names) == len(folds) else f"Without {' or '.join(names)}: {sentence}"


def _describe_design(delivery: Delivery) -> Iterator[str]:
    proposal = delivery.outcome.study.proposed.proposal
    if proposal.start is not None:
        origin = f"the model of the study {proposal.start.study}" if proposal.start.study else "a given model"
        yield f"Training began with {origin}." if proposal.rounds else f"The sites measured {origin}, unchanged."
    if proposal.held_out:
        yield f"Held out from training and from the choice of the model: {', '.join(proposal.held_out)}."


def _list_notes(delivery: Delivery) -> Iterator[str]:
    """Yield the caveats that a reader of a study's results must know, such as an early stop or a missing chain."""
    outcome = delivery.outcome
    proposal = outcome.study.proposed.proposal

    if outcome.stop is not None:
        yield f"{outcome.study.proposed.proposer} stopped the study {proposal.name}: {outcome.stop.reason}"
        if outcome.reports and any(status.state == "withdrawn" for status in outcome.statuses.values()):
            yield "It may have seen the first results before it stopped the other sites, so these may be selected."

    if proposal.start is not None and not proposal.start.study:
        yield (
            "No study of this federation delivered the earlier model, so the sites cannot tell whether their patients "
            "trained it. If they did, the results are too good."
        )
    if delivery.height == 0:
        first_model = "an untrained model" if proposal.start is None else "the earlier model unchanged"
        yield f"No round of {proposal.name} lowered the validators' loss, so the study delivers {first_model}."

    if proposal.rounds and not delivery.has_chain:
        yield (
            f"This page was made without the chain of {proposal.name}, so it does not say who missed a round. A site "
            "that finished the study has the chain and the model."
        )
    if proposal.rounds and outcome.reports and delivery.model is None:
        yield "Too few sites have reported to show that the measured model is the one that the study delivers."
    if proposal.genesis.params.privacy.noise and any(report.figures for report in outcome.reports.values()):
        yield "The training had differential privacy, but the figures on this page have no noise."
    yield from map(str, outcome.ignored)


def _list_departures(delivery: Delivery) -> Iterator[str]:
    outcome = delivery.outcome
    for name in outcome.study.trainers:
        clauses = list(delivery.remarks.get(name, ()))
        if name not in outcome.reports:
            clauses.append(describe_absence(outcome, name))
        if clauses:
            yield f"In {outcome.study.proposed.proposal.name}, {name}: {'; '.join(clauses)}."


def _name_federation(delivery: Delivery) -> tuple[str, str]:
    proposed = delivery.outcome.study.proposed
    return "federation", f"{proposed.version.name}, {proposed.record.federation.hex()}"


def _list_provenance(delivery: Delivery) -> Iterator[tuple[str, str]]:
    study = delivery.outcome.study
    yield "study", f"{study.proposed.id.hex()}, proposed by {study.proposed.proposer}"
    if study.proposed.proposal.rounds:
        yield "chain", get_chain_id(study.genesis).hex()
        yield "recomputed from the updates", describe_recomputed(delivery.outcome)
    if delivery.model is not None:
        yield "model", delivery.model.hex()
    if releases := sorted({report.release for report in delivery.outcome.reports.values()}):
        yield "measured with", f"FLoBC {', '.join(releases)}"
