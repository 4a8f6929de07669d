"""Show a steward all that a study would do with the site's data. Nothing here runs the study's code.

Every text comes from another organisation, so each line is printed without control characters.
"""

import difflib
import json
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from hashlib import sha256
from typing import Any

import numpy as np

from flobc.adapters.filesystem.site_requests import PUBLIC
from flobc.analysis.problem_notices import describe_site_table, list_site_warnings
from flobc.chain.liar_tolerance import describe_liar_tolerance
from flobc.chain.update_readers import describe_collusion
from flobc.config.run_parameters import describe_site_scores
from flobc.config.value_types import ValueType
from flobc.errors import DataError, UsageError
from flobc.learning.data.table_encoding import read_encoding
from flobc.learning.data.task_uri import PREFIX, parse_data_name
from flobc.learning.learners.site_fit import describe_unserved
from flobc.learning.task_api.train_settings import OWN_OPTIMIZER, decode_train_settings
from flobc.learning.user_code.importing import REQUIREMENTS
from flobc.learning.user_code.task_names import is_script
from flobc.ports.sites import SiteClient
from flobc.preparation.genesis_builder import FEWEST_HIDING
from flobc.preparation.resolve import describe_params, describe_training
from flobc.protocol.genesis import has_scores
from flobc.protocol.params import PICO, ChainParams, set_known_to_differ
from flobc.protocol.quorum import get_fault_tolerance
from flobc.protocol.update_protection import ENCRYPTED, MASKED, get_protection
from flobc.protocol.versions import is_current_protocol, name_source
from flobc.studies.rules.first_fits import STEP_PERCENT
from flobc.studies.rules.masked_sums import list_variations
from flobc.studies.rules.policy import FEWEST_EXAMPLES, MEAN, has_unusual_codes
from flobc.studies.rules.privacy_account import compute_trainer_budget
from flobc.studies.rules.recomputing import count_update_bytes
from flobc.studies.rules.standing_consent import MAX_MEASURED_MODELS
from flobc.studies.site.common_examples import read_common_examples
from flobc.studies.site.dataset_sizes import compare_with_claims, show_shares
from flobc.studies.site.overview import DatasetView, Overview, StudyView, name_common_examples
from flobc.studies.site.public_files import read_study
from flobc.studies.site.unusual_sites import advise_on_sites
from flobc.study_proof.federation import FederationVersion
from flobc.study_proof.proposals import SCHEMA, ProposedStudy, find_options
from flobc.study_proof.records import Proposal
from flobc.text.formatting import show_count, show_size, show_text

SHORT_DIGITS = 32
"""People give at least this many digits of a digest. With fewer, a proposer could find two studies that share them."""
_LAST_DEADLINE_S = 253_402_300_799
"""The end of the year 9999, where Python's dates end."""
_SHOWN_CLASSES = 20
_KIND_DESCRIPTIONS = {
    "description": "a description of the sites' patients; nothing is trained",
    "training": "a training; each site then measures the best model",
    "validation": "a validation of an earlier model; nothing is trained",
}


def _parse_digest(text: str) -> str:
    if not re.fullmatch(f"[0-9a-f]{{{SHORT_DIGITS},64}}", text):
        raise ValueError(text)
    return text


SHORT_DIGEST = ValueType("DIGEST", f"the first {SHORT_DIGITS} or more hex digits of a digest", _parse_digest)


@dataclass(frozen=True)
class Review:
    """A study at one site.

    Attributes:
        before: The newest other study that a steward has approved there, if any.
        advice: Before the start, a clause that proposes ``--known-to-differ``, if a site is unusual.
    """

    overview: Overview
    view: StudyView
    study: ProposedStudy
    before: ProposedStudy | None
    advice: str | None

    @property
    def dataset(self) -> DatasetView | None:
        """The site's data set for the study, or None if it has none of this name."""
        return self.overview.datasets.get(self.study.proposal.dataset)


def compute_review_digest(views: Sequence[StudyView]) -> bytes:
    """Return the digest that a steward approves: that of a study, or one over all studies of a series.

    It also covers their conflicts with other studies, so that no steward accepts one that the review did not show.
    """
    parts = [part for view in views for part in (view.digest, *map(str.encode, view.conflicts))]
    return parts[0] if len(parts) == 1 else sha256(b"".join(parts)).digest()


def describe_views(views: Sequence[StudyView]) -> dict[str, Any]:
    """Return a study, or the studies of a series, as JSON data."""
    described = [view.model_dump(mode="json") for view in views]
    return described[0] if len(views) == 1 else {"digest": compute_review_digest(views).hex(), "studies": described}


def describe_review(review: Review) -> dict[str, Any]:
    """Return a study as JSON data."""
    proposal = review.study.proposal
    genesis = proposal.genesis
    return {
        **review.view.model_dump(mode="json"),
        "digest": compute_review_digest([review.view]).hex(),
        "site_table": describe_site_table(review.view.site_table),
        "purpose": proposal.purpose,
        "min_sites": proposal.min_sites,
        "min_validators": proposal.min_validators,
        "deadline_s": proposal.deadline_s,
        "sizes": proposal.sizes,
        "approved_sizes": review.study.approved_sizes,
        "known_to_differ": list(proposal.known_to_differ),
        "advice": review.advice,
        "common_examples": _locate_common_examples(review),
        "liar_tolerance": _describe_own_tolerance(review) if _trains_by_todays_rules(proposal) else None,
        "held_out": list(proposal.held_out),
        "task": genesis.task,
        "code": genesis.code.hex() or None,
        "sources": list_sources(proposal),
        "settings": _list_settings(proposal),
        "epsilon": compute_trainer_budget(review.study),
        "compared_with": review.before and review.before.proposal.name,
    }


def show_terms(review: Review) -> Iterator[tuple[str, str]]:
    """Yield what a study is, and what it would read and reveal, as names and values."""
    view = review.view
    proposal = review.study.proposal

    yield "study", f"{proposal.name}, proposed by {view.proposer}"
    yield "purpose", proposal.purpose
    yield "digest", compute_review_digest([view]).hex()

    yield from _show_stage(review)

    location = f", here {review.dataset.path}" if review.dataset else ""
    yield "data set", proposal.dataset + location
    yield from show_design(proposal)
    if path := _locate_common_examples(review):
        yield "to see them", f"open {path} in the site's directory with numpy.load; they are the model's inputs"
    if _trains_by_todays_rules(proposal):
        yield "a lying site", _describe_own_tolerance(review)
    if proposal.rounds:
        yield from show_weights(review.study)
        yield "privacy", _show_privacy(review)
        yield from _show_readers(review)
    if view.publishes_fit:
        here = f"; here {view.check.fit} %" if view.check and view.check.fit is not None else ""
        yield "with the consent", f"members learn how well the first model fits, to {STEP_PERCENT} points{here}"
    yield "report", _show_report(review)

    for clause in view.conflicts:
        yield "conflict", clause
    for sentence in (*_list_cautions(review), *compare_with_claims(view.site_table)):
        yield "caution", sentence
    if review.advice:
        yield "advice to the proposer", review.advice
    note = describe_site_scores(proposal.genesis.params, len(_list_validators(review)))
    if note and _trains_by_todays_rules(proposal):
        yield "note", note


def _show_stage(review: Review) -> Iterator[tuple[str, str]]:
    """Yield how far a study is, what each site has answered, and for whom it waits."""
    view = review.view
    reason = f", because {view.reason}" if view.reason else ""
    yield "stage", view.describe_stage() + reason
    if not is_current_protocol(view.protocol):
        yield "protocol", f"the old version {view.protocol}; only {name_source(view.protocol)} can run the study"
    if view.stage == "proposed":
        deadline = datetime.fromtimestamp(min(review.study.proposal.deadline_s, _LAST_DEADLINE_S), UTC)
        yield "answers until", f"{deadline:%Y-%m-%d %H:%M} UTC; no answer means no"
    for name in view.sites:
        yield f"site {name}", review.overview.describe_answer(view, name)
    if view.wait_reason:
        yield "waits here", f"because {view.wait_reason}"
    if offline := review.overview.describe_offline(view):
        yield "offline", offline
    if view.undecided:
        yield "to decide", describe_unserved(view.fits, view.undecided)


def _trains_by_todays_rules(proposal: Proposal) -> bool:
    """Return whether a study trains, and this release can say what its rules protect."""
    return bool(proposal.rounds) and is_current_protocol(proposal.genesis.version)


def show_design(proposal: Proposal) -> Iterator[tuple[str, str]]:
    """Yield what a proposal asks of any site, as names and values."""
    yield "kind", _KIND_DESCRIPTIONS[proposal.kind]
    validators = f", and {proposal.min_validators} of them as validators" if proposal.rounds else ""
    yield "needs", show_count(proposal.min_sites, "site") + validators
    if proposal.held_out:
        yield "only measures", ", ".join(proposal.held_out)

    yield from _show_task(proposal)
    if (start := proposal.start) is not None:
        origin = f"the study {start.study}" if start.study else "outside the federation"
        weights = "its weights are in the proposal" if start.vector else "each site needs a copy"
        yield "earlier model", f"{proposal.genesis.initial_model.hex()[:12]}, from {origin}; {weights}"

    if proposal.rounds:
        alone = "; then each site also trains alone" if proposal.compare_alone else ""
        yield "rounds", f"{proposal.rounds}{alone}"
        yield "training", _join(_list_training(proposal))

        defaults = describe_params(ChainParams())
        params = describe_params(proposal.genesis.params)
        changed_params = {name: value for name, value in params.items() if value != defaults.get(name)}
        if not _trains_by_todays_rules(proposal):  # its release had other defaults
            changed_params = params
        yield "rules", f"FLoBC's own, with {_join(changed_params)}" if changed_params else "FLoBC's own"
    if proposal.common_examples:
        yield "common examples", _show_common_examples(proposal)


def _show_common_examples(proposal: Proposal) -> str:
    """Return how many common examples each class has, with its agreed share, and what they are for."""
    try:
        common = read_common_examples(proposal)
    except DataError:
        return "damaged, or not those of the genesis; no validator will use them"

    class_names: dict[float, str] = {}
    with suppress(ValueError, RecursionError, UsageError):  # there is no schema, or the review calls it damaged
        encoding = read_encoding(json.loads(proposal.schema), "The schema")
        class_names = dict(enumerate(encoding.label.classes))

    labels, counts = np.unique(common.examples.labels, return_counts=True)
    classes = []
    for label, count, share in zip(labels.tolist(), counts.tolist(), common.shares, strict=True):
        name = class_names.get(label, f"class {label}")
        classes.append(f"{count} of {name} ({100 * share:.3g} %)")

    more = f", and {len(classes) - _SHOWN_CLASSES} more classes" if len(classes) > _SHOWN_CLASSES else ""
    return (
        f"{', '.join(classes[:_SHOWN_CLASSES])}{more}. All members can read them. Each validator scores with these "
        "shares, and with the examples of classes that it lacks, unless they are unlike its own. Results never count "
        "them."
    )


def _locate_common_examples(review: Review) -> str | None:
    """Return the path of a study's common examples below the site's directory, or None if it has none."""
    return f"{PUBLIC}/{name_common_examples(review.study)}" if review.study.proposal.common_examples else None


def describe_tolerance(proposal: Proposal, version: FederationVersion, validators: int, *, is_started: bool) -> str:
    """Return whether a training's model tolerates a site that lies as a validator, and what would make it so.

    Args:
        proposal: The study.
        version: The federation's version that it names.
        validators: The number of sites that validate, or before the start of those that may.
        is_started: Whether the study has started.
    """
    differing_keys = [card.key for card in version.cards if card.name in proposal.known_to_differ]
    params = set_known_to_differ(proposal.genesis.params, differing_keys)
    clause = describe_liar_tolerance(params, validators, has_common_examples=_has_valid_common_examples(proposal))

    if not is_started and get_fault_tolerance(validators) and not get_fault_tolerance(proposal.min_validators):
        clause += "; without --min-validators 4, the study may start with too few validators to tolerate any"
    return clause


def _has_valid_common_examples(proposal: Proposal) -> bool:
    try:
        read_common_examples(proposal)
    except DataError:
        return False
    return True


def _describe_own_tolerance(review: Review) -> str:
    study = review.study
    is_started = review.view.chain is not None
    return describe_tolerance(study.proposal, study.version, len(_list_validators(review)), is_started=is_started)


def show_check(view: StudyView) -> Iterator[tuple[str, str]]:
    """Yield what the site has found when it tried a study on its data, as names and values."""
    check = view.check
    if view.is_checking:
        yield "check", "the site is trying the study on its data"
    elif check is not None:
        verdict = "has findings" if check.findings else "passed"
        yield "check", "failed" if check.error else f"{verdict}, with {show_count(check.patients, 'patient')}"
        for finding in check.findings:
            yield f"{finding.level} ({finding.topic})", finding.sentence
    elif view.waits_for:
        yield "check", "follows the approval, before the site consents"


def show_weights(study: ProposedStudy) -> Iterator[tuple[str, str]]:
    """Yield what decides each site's weight, as names and values."""
    proposal = study.proposal
    if not proposal.rounds:
        return

    weight_by = proposal.genesis.params.weights.weight_by
    if weight_by == "examples":
        yield from _show_sizes(study)
    elif weight_by == "claims":
        yield "sizes", "not used; each site's own claim counts in full, so one false claim can control the model"
    else:
        yield "sizes", "not used; all sites weigh the same"

    if proposal.known_to_differ:
        meaning = (
            "such a site keeps its weight however low its scores are, so scores do not protect the model from its "
            "mistakes or attacks"
        )
        yield "known to differ", f"{', '.join(proposal.known_to_differ)}; {meaning}"


def _show_sizes(study: ProposedStudy) -> Iterator[tuple[str, str]]:
    """Yield the agreed sizes of the training sites, with cautions about sizes that are changed or missing.

    A size is the number of examples by which a site's update is weighted. Without one, the site's own claim counts.
    """
    proposal = study.proposal
    sizes = {name: proposal.sizes.get(name, 0) for name in proposal.trainers}
    if proposal.sizes:
        meaning = "; these are the shares of the weight if all take part at equal trust" if all(sizes.values()) else ""
        yield "agreed sizes", show_shares(sizes) + meaning

    approved_sizes = study.approved_sizes
    changed_sizes = {
        name: approved_sizes.get(name, "none") for name in sizes if sizes[name] != approved_sizes.get(name, 0)
    }
    if changed_sizes:
        yield "caution", f"the proposer has changed sizes; the members approved {_join(changed_sizes)}"

    sites_without_size = [name for name in sizes if not sizes[name]]
    if sites_without_size:
        limit = "the median, and as the smallest agreed size" if proposal.sizes else "the median"
        meaning = f"a claim counts at most as {limit}, so a large site weighs too little"
        yield "no agreed size", f"{', '.join(sites_without_size)}; {meaning}"
    if set(sites_without_size) - approved_sizes.keys():
        yield (
            "to approve sizes",
            "a site states its size on a new card, and the members approve it (`flobc docs sites sizes`)",
        )


def show_progress(review: Review) -> Iterator[tuple[str, str]]:
    """Yield what this site knows about a study that has started, as names and values."""
    view = review.view
    progress = view.progress
    if view.chain is not None:
        yield "chain", view.chain.hex()
    if view.sent:
        yield "has left this site", view.sent
    if progress is not None and progress.explorer and not view.files:
        yield "explorer", f"http://{progress.explorer}, on the site's machine"

    if progress is not None:
        for problem in progress.list_problems():
            if problem not in list_site_warnings(view.site_table):  # these follow the table
                yield "problem", problem
        for warning in progress.warnings:
            yield "warning", warning
    for sentence in view.ignored:
        yield "problem", sentence

    if view.reported:
        yield (
            "results",
            f"from {', '.join(view.reported)}; get them with: flobc study export {view.name} --out {view.name}",
        )


def show_code(review: Review, *, is_whole: bool) -> Iterator[str]:
    """Yield the lines of a study's code, and what differs from the study that was approved before.

    Without ``is_whole``, files that a steward has approved appear only as their differences.
    """
    proposal = review.study.proposal
    approved_proposal = None if review.before is None else review.before.proposal
    approved_sources = {} if approved_proposal is None else list_sources(approved_proposal)
    sources = list_sources(proposal)

    if approved_proposal is not None:
        yield f"Compared with {approved_proposal.name}, which a steward has approved here:"
        yield from _show_changed_settings(approved_proposal, proposal)
        yield from (f"  {name} is removed" for name in approved_sources if name not in sources)
    for name, source in sources.items():
        if source == approved_sources.get(name) and not is_whole:
            yield f"  {name} is unchanged"

    for name, source in sources.items():
        if is_whole or (name not in approved_sources and name != SCHEMA):
            yield from ("", f"{name}:")
            for number, line in enumerate(_split_lines(source), 1):
                yield f"{number:>5}  {_show_line(line)}"
        elif name in approved_sources and source != approved_sources[name]:
            yield from ("", f"{name} has changed:")
            differences = difflib.unified_diff(
                _split_lines(approved_sources[name]), _split_lines(source), lineterm="", n=3
            )
            for line in list(differences)[2:]:  # without the header lines, which would name the two files
                yield f"  {_show_line(line)}"


def _split_lines(source: str) -> list[str]:
    # Not splitlines(), which also breaks at characters at which Python does not.
    return source.removesuffix("\n").split("\n")


def _show_line(line: str) -> str:
    return show_text(line.expandtabs())


def list_sources(proposal: Proposal) -> dict[str, str]:
    """Return the texts of a proposal's code, requirements and schema by name."""
    files = {**proposal.files, REQUIREMENTS: "\n".join(proposal.requirements).encode(), SCHEMA: proposal.schema}
    return {name: files[name].decode(errors="replace") for name in files if files[name] or name in proposal.files}


def _list_training(proposal: Proposal) -> dict[str, str]:
    return describe_training(proposal.genesis.params, decode_train_settings(proposal.genesis.training))


def _list_settings(proposal: Proposal) -> dict[str, object]:
    """Return by name the settings of a proposal that a review compares with those of an approved study."""
    settings: dict[str, object] = {
        "task": proposal.genesis.task,
        "dataset": proposal.dataset,
        "sites": ", ".join(proposal.sites),
        "min_validators": proposal.min_validators,
        "rounds": proposal.rounds,
        "sizes": _join(proposal.sizes) or "none",
        "known_to_differ": ", ".join(proposal.known_to_differ) or "none",
        "held_out": ", ".join(proposal.held_out) or "none",
        "common_examples": proposal.genesis.common_examples.hex()[:SHORT_DIGITS] or "none",
    }
    if proposal.rounds:
        settings.update(_list_training(proposal))
        settings.update(describe_params(proposal.genesis.params))
    return settings


def _show_changed_settings(before: Proposal, after: Proposal) -> Iterator[str]:
    old = _list_settings(before)
    new = _list_settings(after)
    for name in {**old, **new}:
        if old.get(name) != new.get(name):
            yield show_text(f"  {name} is {new.get(name, 'not used')}, and was {old.get(name, 'not used')}")


def _join(values: Mapping[str, object]) -> str:
    return ", ".join(f"{name} {value}" for name, value in values.items())


def _show_task(proposal: Proposal) -> Iterator[tuple[str, str]]:
    """Yield a study's task, the data that it reads, its model's size and its code, as names and values."""
    genesis = proposal.genesis
    yield "task", genesis.task

    if proposal.schema:
        try:
            encoding = read_encoding(json.loads(proposal.schema), "The schema")
            yield "outcome", encoding.describe_outcome()
            yield "reads", ", ".join(encoding.inputs)
            if codes := encoding.describe_codes():
                yield "codes", codes
            if has_unusual_codes(proposal.schema):
                yield "unusual codes", "check that none is a real value, because it could then single out patients"
        except ValueError, RecursionError, UsageError:
            yield "reads", "unknown, because the schema is damaged; the study cannot run"
    elif genesis.task.startswith(f"{PREFIX}:"):
        yield "outcome", parse_data_name(genesis.task.removeprefix(f"{PREFIX}:")).label or "the label or class"
        yield "reads", "the whole data set"

    if (options := find_options(proposal)) and options.where:
        yield "eligible", " and ".join(options.where)
    if proposal.kind != "description":
        yield "model", f"{genesis.model.size:,} numbers"

    if not proposal.files:
        yield "code", "none; only FLoBC's own code runs"
        return
    yield "code", f"{', '.join(proposal.files)}, with the digest {genesis.code.hex()}"
    if proposal.requirements:
        yield "requirements", f"{', '.join(proposal.requirements)}; the site installs nothing"
    else:
        yield "requirements", "none"


def _show_privacy(review: Review) -> str:
    """Return a study's epsilon, and how much of the data set's privacy budget is spent with and without the study."""
    privacy = review.study.proposal.genesis.params.privacy
    epsilon = compute_trainer_budget(review.study)
    if epsilon is None:
        return "no differential privacy, so updates, models and losses can reveal single patients"

    study_privacy = f"epsilon {epsilon:.3g} at delta {privacy.delta / PICO:g}"
    dataset = review.dataset
    if dataset is None or dataset.spent is None:
        return study_privacy

    with_study = "" if review.view.epsilon_after is None else f", and {review.view.epsilon_after:.3g} with this study"
    budget = "it has no budget" if dataset.budget is None else f"its budget is {dataset.budget:g}"
    return f"{study_privacy}; the data set is at {dataset.spent:.3g}{with_study}; {budget} (at delta {dataset.delta:g})"


def _list_validators(review: Review) -> list[str]:
    """Return the sites that validate, or before the start those that may."""
    if review.view.chain is not None:
        return list(review.view.validators)

    undeclined = {name for name, answer in review.view.sites.items() if answer.state in ("waiting", "consented")}
    candidates = undeclined.intersection(review.view.trainers)
    return [card.name for card in review.study.version.cards if card.address and card.name in candidates]


def _describe_all_readers(review: Review) -> str:
    version = review.study.version
    return f"every member of {version.name} ({', '.join(card.name for card in version.cards)}) and Kafka's operator"


def _show_report(review: Review) -> str:
    """Return what the site's report will contain, and who can read it."""
    dataset = review.dataset
    # The operator may have added the budget after the site had already reported statistics without noise.
    has_reported = review.overview.name in review.view.reported
    if dataset is not None and dataset.budget is not None and not (has_reported and dataset.spent is None):
        return "has no statistics, because the data set has a privacy budget"

    results_clause = "" if review.view.kind == "description" else ", and how well the model does here"
    threshold_sentence = f" It hides fewer than {dataset.min_patients} patients, and has no noise." if dataset else ""
    return f"counts of patients and table 1{results_clause}, for {_describe_all_readers(review)}.{threshold_sentence}"


def _show_readers(review: Review) -> Iterator[tuple[str, str]]:
    """Yield who can read the site's updates, its scores and the models, as names and values."""
    everyone = _describe_all_readers(review)
    verb = "are" if review.view.chain else "may be"
    validators = f"the validators, which {verb} {', '.join(_list_validators(review)) or 'none'}"
    proposal = review.study.proposal
    params = proposal.genesis.params
    protection = get_protection(params)

    if protection is MASKED:
        num_validators = len(_list_validators(review))
        possible_validator_counts = (
            [num_validators] if review.view.chain else range(proposal.min_validators, len(proposal.trainers) + 1)
        )
        yield "updates go to", f"{everyone}, but masked: {describe_collusion(params, possible_validator_counts)}"
        yield "shares of masks go to", validators
    elif protection is ENCRYPTED:
        yield "updates go to", validators
    else:
        yield "updates go to", f"{everyone}, because they are not encrypted"

    published_values = "scores" if has_scores(proposal.genesis) else "metrics"
    yield (
        f"{published_values} go to",
        f"{everyone}: each site's number of examples, its weight, and its validator's losses",
    )

    if protection is ENCRYPTED:
        yield "models go to", f"the sites that take part; a later study with --start-from shows one to {everyone}"
    else:
        yield "models go to", f"{everyone}, who can add up each round's updates"


def _list_cautions(review: Review) -> Iterator[str]:
    """Yield the risks that a steward should weigh before approving a study, or its changed data, as clauses."""
    proposal = review.study.proposal
    if review.view.has_changed_data and get_protection(proposal.genesis.params) is MASKED:
        yield "the sums before and after a change of the data can reveal how this site's update has changed"
    if review.view.stage != "proposed":
        return

    if proposal.files:
        yield (
            "even in a sandbox, the code can send the data set to Kafka, other sites and the policy's hosts, and can "
            "evade any noise; only your review prevents this"
        )
    if review.study.pretrained:
        yield f"the site downloads {review.study.pretrained} from the hub, where its author can change it"
        yield "the download fails unless site.yaml lists the hub under hosts, or shares a cache (flobc docs sites)"

    if review.study.options and review.study.options.where:
        yield "two studies whose criteria differ by few patients reveal these patients; compare it with earlier ones"
    if proposal.kind != "description" and review.overview.name not in proposal.trainers:
        yield (
            "the metrics of many models together can reveal single patients, so standing consent measures at most "
            f"{MAX_MEASURED_MODELS} until a steward approves another"
        )
    if proposal.start is not None and not proposal.start.study:
        yield "the proposer has chosen the first model's weights, with which it can ask about single patients"

    if proposal.common_examples and review.overview.name in _list_validators(review):
        yield (
            "the proposer chose the classes' shares, so even one patient of a class that is rare here can dominate "
            "this site's scores and losses, which all members read"
        )
    if proposal.rounds:
        yield from _list_training_cautions(review)


def _list_training_cautions(review: Review) -> Iterator[str]:
    """Yield the risks that follow from a training's aggregation rule, sites, validators and local training."""
    proposal = review.study.proposal
    if (rule := proposal.genesis.params.aggregation.rule) != MEAN:
        yield f"the rule {rule} may make a step from fewer sites than the minimum, so models may reveal single updates"
    has_budget = review.dataset is not None and review.dataset.budget is not None
    if proposal.genesis.params.privacy.noise and not has_budget and review.overview.name in _list_validators(review):
        yield (
            "the losses of this site's validator have no noise, and can reveal single patients; to prevent this, set "
            "validation or epsilon in site.yaml"
        )
    if not has_scores(proposal.genesis):
        yield "no update is scored, so a site with a mistake keeps its weight, and one site can stop all progress"

    for variation in list_variations(proposal):
        yield f"two sums of this study can reveal a site's update, because {variation}"
    if proposal.keep_updates:
        size_bytes = count_update_bytes(proposal)
        kept_updates = "masked updates" if get_protection(proposal.genesis.params) is MASKED else "updates"
        yield f"each validator keeps all {kept_updates} ({show_size(size_bytes)}), and can give them to an auditor"

    if proposal.min_sites < FEWEST_HIDING:
        yield f"with fewer than {FEWEST_HIDING} sites, each can compute the others' updates from the models"
    has_all_sizes = len(proposal.sizes) == len(proposal.trainers) > 1
    for name, size in proposal.sizes.items():
        if has_all_sizes and 2 * size > sum(proposal.sizes.values()):
            yield f"{name} has most of the weight, so it can control the model, and the models resemble its updates"

    if proposal.min_validators == 1:
        yield "a single validator may be left to decide alone"
    num_validators = len(_list_validators(review))
    if num_validators and not get_fault_tolerance(num_validators):
        yield "with fewer than 4 validators, the study stops if one of them fails"

    if is_script(proposal.genesis.task):
        yield "only the script reads the data, so each example that it states counts as a patient"
    training = decode_train_settings(proposal.genesis.training)
    num_examples = training.fewest_examples
    if not proposal.genesis.params.privacy.noise and 0 < num_examples < FEWEST_EXAMPLES:
        unit = "step" if training.optimizer == OWN_OPTIMIZER else "example"
        yield f"an update is learnt from only {show_count(num_examples, unit)}, so validators may reconstruct them"


def read_review(client: SiteClient, overview: Overview, view: StudyView) -> Review:
    """Return a study with the approved one that it resembles.

    Args:
        client: Reads the site's public files.
        overview: What the site last reported.
        view: One of the overview's studies.

    Raises:
        FlobcError: If the site's copy of a proposal cannot be read.
    """
    proposed = read_study(client, overview, view)
    earlier_views = overview.studies[: overview.studies.index(view)]
    approved_studies = [read_study(client, overview, other) for other in earlier_views if other.is_reviewed]

    # Showing only the differences helps only with a similar task, and an approval holds only for its own data set.
    similar_studies = [
        other for other in approved_studies if other.proposal.dataset == view.dataset and _is_alike(other, proposed)
    ]

    advice = advise_on_sites(client, overview, proposed.proposal, view.check) if view.stage == "proposed" else None
    return Review(overview, view, proposed, similar_studies[-1] if similar_studies else None, advice)


def _is_alike(first: ProposedStudy, second: ProposedStudy) -> bool:
    files = first.proposal.files.keys()
    if files or second.proposal.files:
        return bool(files & second.proposal.files.keys())
    return first.proposal.kind == second.proposal.kind
