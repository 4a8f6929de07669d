"""``flobc study``: propose a study, review it, answer it, and get its model."""

from __future__ import annotations

import dataclasses
import sys
import time
from pathlib import Path
from typing import Any

import click

from flobc.cli.click_extensions import Group, argument, bundle, flag, option
from flobc.cli.model_report import print_site_table
from flobc.cli.output import Console, print_fields
from flobc.cli.run_options import (
    NOT_FOR_SYSTEMS,
    SERVICE_PARAMETERS,
    OwnData,
    describe_task,
    own_data_options,
    parameter_options,
)
from flobc.cli.shared_options import DIR, NAME
from flobc.cli.site_location import (
    SiteLocation,
    ask_site,
    find_study,
    leave_request,
    read_overview,
    read_running,
    read_study,
    site_options,
)
from flobc.cli.study_review import (
    SHORT_DIGEST,
    SHORT_DIGITS,
    Review,
    describe_review,
    show_code,
    show_progress,
    show_terms,
    show_weights,
)
from flobc.config.parameters import PARAMETERS, Given
from flobc.config.value_types import NO_SIZES, NO_TRAINERS, duration, names, text, whole
from flobc.data.party_files import new_directory, require_new
from flobc.data.task_uri import TaskUri, is_inside
from flobc.errors import DataError, UsageError
from flobc.ports.sites import SiteClient
from flobc.site.dataset_sizes import compare_with_data
from flobc.site.overview import RESULTS, Overview, StudyView
from flobc.site.proposal_disclosure import find_sample
from flobc.site.proposing import Terms, build_proposal
from flobc.site.requests import Approve, Cancel, Decline
from flobc.site.study_folder import MODEL
from flobc.studies.documents import explaining, validate_names, validate_text
from flobc.studies.proposals import ProposedStudy

_SENTENCE = text("one line of text")
_WEEK_MS = 7 * 24 * 3_600_000
_WAIT_S = 0.5
_BY_MEMBERS = "the sites that consent are the members; leave it out, or choose them with --sites"
_REFUSED = {
    **NOT_FOR_SYSTEMS,
    **dict.fromkeys(("--trainers", "--validators", "--admission", "--max-trainers", "--max-joins"), _BY_MEMBERS),
    **dict.fromkeys(("--partition", "--validator-partition"), "each site has its own data; leave it out"),
    "--sync": "only bsp counts the sites of a round; leave it out",
    "--min-updates": "--min-sites sets it; use that",
    "--data-dir": "--data names the examples from which the model is described; use that",
    "--task": "the task follows the study's name; write flobc study propose NAME TASK",
    "--attack": "services contain no attacks; leave it out, or use flobc run",
}
_PARAMETERS = [
    item for item in SERVICE_PARAMETERS if item.flag not in _REFUSED and item.name not in ("sizes", "known_to_differ")
]
_COMMON = ("--dir", "--release", "--dataset", "--purpose", "--label", "--schema", "--rounds", "--dp-epsilon")
_TERMS = "the study"
_DATASET = text("a name", metavar="DATASET")


@click.group(cls=Group)
def study() -> None:
    """Propose a study, review it, answer it, and get its model."""


def _read_terms(
    name: str, sites: str | None, sizes: str | None, known_to_differ: str | None, answer_within: int, **terms: Any
) -> Terms:
    with explaining("The study cannot be proposed"):
        validate_names(name)
        validate_text("its purpose", terms["purpose"])
    pairs = [item.partition("=") for item in sizes.split(",")] if sizes else []
    return Terms(
        name=name,
        deadline_s=int(time.time()) + answer_within // 1000,
        sites=tuple(sites.split(",")) if sites else (),
        known_to_differ=() if known_to_differ in (None, NO_TRAINERS) else tuple(str(known_to_differ).split(",")),
        sizes=None
        if sizes == NO_SIZES
        else {site: whole(1, 10**15).read(f"The size of {site}", size) for site, _, size in pairs},
        **terms,
    )


_terms_options = bundle(
    "terms",
    _read_terms,
    ("name", "dataset", "purpose", "sites", "min_sites", "min_validators", "sizes", "known_to_differ", "answer_within"),
    argument("name", NAME),
    option("--dataset", _DATASET, "the name of the sites' data set", required=True, section=_TERMS),
    option("--purpose", _SENTENCE, "what the study is for, in a sentence for stewards", required=True, section=_TERMS),
    option(
        "--sites", text("names", metavar="NAMES"), "the invited sites (default: all with the data set)", section=_TERMS
    ),
    option("--min-sites", whole(1, 256), "fewest sites of the study, and of each round (default: 3)", section=_TERMS),
    option("--min-validators", whole(1, 256), "fewest sites that also validate (default: 2)", section=_TERMS),
    option(
        "--sizes",
        text("sizes", metavar="SIZES"),
        "other numbers of examples than the approved ones, as SITE=N,SITE=N, or none; this needs every steward",
        section=_TERMS,
    ),
    option(
        "--known-to-differ",
        names("sites' names"),
        "sites whose low scores cost no trust, because their data is known to differ; this needs every steward",
        section=_TERMS,
    ),
    option(
        "--answer-within",
        duration(1000),
        "time for answers (default: a week)",
        default=_WEEK_MS,
        show_default=False,
        section=_TERMS,
    ),
)


@study.command(
    common=(*_COMMON, "--sites", "--min-sites"),
    refused=_REFUSED,
    example='study propose relapse --dataset patients --label relapse --purpose "Predict a relapse" --dir north',
)
@_terms_options
@argument("task", text("a task", metavar="TASK"), required=False)
@option("--rounds", PARAMETERS["rounds"].kind, "number of rounds (default: as for flobc run)", section=_TERMS)
@flag("--schema-is-public", "state that --schema reveals no person, so that all members may see it", section=_TERMS)
@site_options
@parameter_options(_PARAMETERS)
@own_data_options
def propose(
    terms: Terms,
    task: str | None,
    rounds: int | None,
    schema_is_public: bool,
    location: SiteLocation,
    given: Given,
    own: OwnData,
    console: Console,
) -> None:
    """Propose the study NAME to the sites with its data set. It starts when they have answered.

    TASK is your own task, such as task.py. Without it, the study learns from a table or from images, and has no code.
    All members read the proposal. It describes this site's data set, or --data, without what only a few persons have.
    A TASK, and a data set with a privacy budget, are described only by a public --schema or public --data.
    """
    if schema_is_public and own.schema is None:
        raise UsageError("--schema-is-public has no effect without --schema; leave it out.")
    chosen = _name_task(task, own, terms.dataset)
    with location.open() as client:
        overview = read_running(client)
        sample = find_sample(location.root, overview.datasets, terms.dataset, own.data, own.schema)
        sample = dataclasses.replace(sample, is_schema_public=schema_is_public)
        asked = given if rounds is None else {**given, "rounds": rounds}
        proposal = build_proposal(overview.federation.newest, terms, chosen, asked, sample)
        overview = ask_site(client, proposal)
        view = find_study(overview, terms.name)
        for title, value in show_weights(read_study(client, overview, view)):
            console.say(f"{title}: {value}")
    hint = (
        f"Proposed to {', '.join(proposal.sites)}. Each steward reviews it with: flobc study approve {view.name}   "
        f"Follow it with: flobc study show {view.name}"
    )
    console.answer(view.model_dump(mode="json"), view.digest.hex(), hint=hint)


def _name_task(task: str | None, own: OwnData, dataset: str) -> str | TaskUri:
    """Return the name of a task, or the options of one without code. **Raises** UsageError if they do not fit."""
    if own.data is not None and not own.data.exists():
        raise UsageError(f"There is no file or folder {own.data}; check the path.")
    if own.partition_by:
        raise UsageError("--partition-by has no effect, because each site has its own data; leave it out.")
    if own.start_from or (own.model and "/" in own.model and Path(own.model).expanduser().is_dir()):
        raise UsageError("A proposal carries no weights; name a model of the hub, or load your own in a TASK.")
    if task is None:
        return describe_task(own, dataset, own.model or "")
    for name, value in dataclasses.asdict(own).items():
        if name != "data" and value not in (None, ()):
            raise UsageError(f"--{name.replace('_', '-')} has no effect on the task {task}; leave out one of the two.")
    return task


@study.command(example="study show relapse --dir south")
@argument("name", NAME, required=False)
@flag("--code", "show all of the code and the schema, and not only what is new to this site")
@site_options
def show(name: str | None, code: bool, location: SiteLocation, console: Console) -> None:
    """Show what the study NAME does, who has answered, and how far it is. Without NAME, list all studies."""
    with location.open() as client:
        overview = read_overview(client)
        if not overview.is_running(int(time.time())):
            console.warn(f"The site {overview.name} does not run, so this may be out of date.")
        for problem in overview.problems:
            console.warn(problem)
        if name is None or _is_waiting(overview, find_study(overview, name)):
            _warn_of_sizes(location, overview, console)
        if name is None:
            _print_studies(overview, console)
            return
        review = _read_review(client, overview, find_study(overview, name))
    if console.json:
        console.answer(describe_review(review))
        return
    _print_review(review, is_whole=code)
    if _is_waiting(overview, review.view):
        console.say(f"Consent with: flobc study approve {name} --digest {review.view.digest.hex()[:SHORT_DIGITS]}")


def _warn_of_sizes(location: SiteLocation, overview: Overview, console: Console) -> None:
    for sentence in compare_with_data(location.root, overview):
        console.warn(sentence)


def _read_review(client: SiteClient, overview: Overview, view: StudyView) -> Review:
    proposed = read_study(client, overview, view)
    earlier = overview.studies[: overview.studies.index(view)]
    approved = [read_study(client, overview, other) for other in earlier if other.is_reviewed]
    # A difference helps only if it is from the same task, and an approval holds only for its data set.
    alike = [other for other in approved if other.proposal.dataset == view.dataset and _is_alike(other, proposed)]
    return Review(overview, view, proposed, alike[-1] if alike else None)


def _is_alike(first: ProposedStudy, second: ProposedStudy) -> bool:
    files = first.proposal.files.keys()
    return bool(files & second.proposal.files.keys()) or not (files or second.proposal.files)


def _is_waiting(overview: Overview, view: StudyView) -> bool:
    return overview.name in view.sites and view.sites[overview.name].state == "waiting"


def _require_part(overview: Overview, view: StudyView, cannot: str) -> None:
    """Check that the site takes part in a study, or still can. **Raises** UsageError with the words ``cannot``."""
    own = view.sites.get(overview.name)
    if view.stage == "cancelled":
        raise UsageError(f"{overview.name} {cannot} {view.name}, which was cancelled: {view.reason}.")
    if own is None or own.state not in ("waiting", "consented", "running"):
        raise UsageError(f"{overview.name} {cannot} {view.name} ({own or 'not invited'}).")


def _print_review(review: Review, *, is_whole: bool) -> None:
    print_fields((*show_terms(review), *show_progress(review)))
    print_site_table(review.view.site_table)
    if is_whole or review.view.stage == "proposed":
        lines = list(show_code(review, is_whole=is_whole))
        print(*([""] if lines and lines[0] else []), *lines, sep="\n", end="\n" if lines else "")


def _print_studies(overview: Overview, console: Console) -> None:
    fields = [("site", f"{overview.name}, of {overview.federation.newest.name}")]
    for name, dataset in overview.datasets.items():
        spent = "used without differential privacy" if dataset.spent is None else f"epsilon {dataset.spent:.3g} spent"
        budget = "no budget" if dataset.budget is None else f"budget {dataset.budget:g}"
        consent = "standing consent" if dataset.has_standing_consent else "a steward decides"
        fields.append((f"data set {name}", f"{spent}; {budget}; {consent}"))
    if overview.obstacle is not None:
        fields.append(("no consent now", overview.obstacle))
    fields += ((f"study {other.name}", f"not shown, because {other}") for other in overview.other_versions)
    if overview.ignored:
        fields.append(("ignored records", ", ".join(f"{count} {defect}" for defect, count in overview.ignored.items())))
    rows = [
        (view.name, view.proposer, view.dataset, view.describe_stage(), own.state if own else "not invited")
        for view in overview.studies
        for own in [view.sites.get(overview.name)]
    ]
    data = overview.model_dump(mode="json", exclude={"federation", "answers", "changes"})
    console.answer(data, fields, (("study", "proposer", "data set", "stage", "this site"), rows) if rows else None)


@study.command(example="study approve relapse --dir south")
@argument("name", NAME)
@option("--digest", SHORT_DIGEST, "the digest of the study that you have reviewed; without it, review it now")
@site_options
def approve(name: str, digest: str | None, location: SiteLocation, console: Console) -> None:
    """Consent to the study NAME for this site. The consent holds only for exactly this code and these settings."""
    with location.open() as client:
        overview = read_running(client)
        view = find_study(overview, name)
        _require_part(overview, view, "cannot consent to")
        _warn_of_sizes(location, overview, console)
        if digest is None:
            _confirm(_read_review(client, overview, view), console)
        elif not view.digest.hex().startswith(digest):
            raise UsageError(f"The study {name} now has another digest; review it with: flobc study show {name}")
        view = find_study(ask_site(client, Approve(view.digest)), name)
    console.answer(view.model_dump(mode="json"), f"{overview.name} consents to {name}.")


def _confirm(review: Review, console: Console) -> None:
    name = review.view.name
    if console.json or not sys.stdin.isatty():
        raise UsageError(f"Without a terminal, review the study with flobc study show {name}, and give its --digest.")
    _print_review(review, is_whole=False)
    try:
        answer = input(f"\nConsent to {name} for {review.overview.name}? Type yes or no: ")
    except EOFError:
        answer = ""
    if answer.strip().lower() != "yes":
        raise UsageError(f"The site has not answered; to tell the others no, run: flobc study decline {name}")


@study.command(example='study decline relapse --reason "Our patients did not agree to this" --dir south')
@argument("name", NAME)
@option("--reason", _SENTENCE, "a sentence that all members see", required=True)
@site_options
def decline(name: str, reason: str, location: SiteLocation, console: Console) -> None:
    """Decline the study NAME, or withdraw from it. Updates that the site has published stay in the model.

    This also revokes the approval of the study's code, even after the study has ended.
    """
    with explaining("The site cannot decline"):
        validate_text("the reason", reason)
    with location.open() as client:
        overview = read_overview(client)
        view = find_study(overview, name)
        if not view.is_reviewed:  # otherwise there is at least the approval of its code to revoke
            _require_part(overview, view, "cannot decline")
        if not overview.is_running(int(time.time())):
            leave_request(client, Decline(view.digest, reason))
            console.answer(
                {"name": name, "is_queued": True}, "The site does not run. It declines first when it starts."
            )
            return
        revoked = " Its steward's approval is revoked." if view.is_reviewed else ""
        view = find_study(ask_site(client, Decline(view.digest, reason)), name)
    console.answer(view.model_dump(mode="json"), f"{overview.name} takes no further part in {name}.{revoked}")


@study.command(example='study cancel relapse --reason "The label is wrong" --dir north')
@argument("name", NAME)
@option("--reason", _SENTENCE, "a sentence that all members see", required=True)
@site_options
def cancel(name: str, reason: str, location: SiteLocation, console: Console) -> None:
    """Take back this site's proposal NAME before the study starts. The name can then be used again."""
    with location.open() as client:
        view = find_study(ask_site(client, Cancel(find_study(read_running(client), name).digest, reason)), name)
    console.answer(view.model_dump(mode="json"), f"The study {name} is cancelled.")


@study.command(example="study export relapse --out relapse --wait --dir south")
@argument("name", NAME)
@option("--out", DIR, "the new folder for the model and the chain", required=True)
@flag("--wait", "wait until the study has finished")
@site_options
def export(name: str, out: Path, wait: bool, location: SiteLocation, console: Console) -> None:
    """Copy the model of the finished study NAME, with its proof, and the study's chain."""
    require_new(out)
    with location.open() as client:
        overview = read_overview(client)
        while not (view := find_study(overview, name)).files:
            _require_part(overview, view, "has no model of")
            if not wait:
                raise UsageError(f"The study {name} is {view.describe_stage()}; wait for its end with --wait.")
            time.sleep(_WAIT_S)
            overview = read_running(client)
        with new_directory(out) as folder:
            for file in view.files:
                if not is_inside(file):
                    raise DataError(f"The site names the file {file!r}, which lies outside the study's results.")
                (folder / file).parent.mkdir(parents=True, exist_ok=True)
                client.copy(f"{RESULTS}/{name}/{file}", folder / file)
    identifier = overview.federation.id.hex()
    hint = f"Anyone can check it with: flobc verify {out / MODEL} --federation {identifier}"
    console.answer({"out": str(out), "model": str(out / MODEL), "federation": identifier}, str(out / MODEL), hint=hint)
