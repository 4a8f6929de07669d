"""``flobc study``: propose a study, review it, answer it, and get its results."""

import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import click

from flobc.chain.model_folder import FOLDS, MODEL
from flobc.cli.click_extensions import Group, argument, flag, option
from flobc.cli.model_report import print_site_table
from flobc.cli.output import Console, print_fields
from flobc.cli.shared_options import DIR, NAME, SENTENCE
from flobc.cli.site_location import (
    SiteLocation,
    ask_site,
    await_site,
    find_studies,
    leave_request,
    read_running,
    site_options,
)
from flobc.cli.study_proposal import propose
from flobc.cli.study_start import list_decisions, start
from flobc.errors import DataError, UsageError
from flobc.learning.data.party_files import new_directory, require_new
from flobc.ports.sites import SiteClient
from flobc.studies.rules.disclosure import describe_misfit
from flobc.studies.site.dataset_sizes import compare_with_data
from flobc.studies.site.overview import Overview, StudyView
from flobc.studies.site.public_files import copy_results, read_outcome_proof, read_overview
from flobc.studies.site.report_preview import show_figures
from flobc.studies.site.requests import Approve, CheckAgain, Decline
from flobc.studies.site.review import (
    SHORT_DIGEST,
    SHORT_DIGITS,
    Review,
    compute_review_digest,
    describe_review,
    describe_views,
    list_sources,
    read_review,
    show_check,
    show_code,
    show_progress,
    show_terms,
)
from flobc.study_proof.documents import explaining, validate_text
from flobc.study_proof.records import Stop

_ARRIVAL_S = 2.0
"""Ten steps of a site. A mistyped name is reported this much later."""


@click.group(cls=Group)
def study() -> None:
    """Propose a study, review it, answer it, and get its results."""


study.add_command(propose)


@study.command(example="study show relapse --dir south")
@argument("name", NAME, required=False)
@flag("--code", "show all of the code and the schema, and what this site would report about its patients")
@site_options
def show(name: str | None, code: bool, location: SiteLocation, console: Console) -> None:
    """Show what the study NAME does, who has answered, and how far it is. Without NAME, list all studies."""
    with location.open() as client:
        overview = read_overview(client)
        if not overview.is_running(int(time.time())):
            console.warn(f"The site {overview.name} does not run, so this may be out of date.")
        for problem in overview.problems:
            console.warn(problem)

        views = [] if name is None else find_studies(overview, name)
        is_waiting = any(view.waits_for == "steward" for view in views)
        if name is None or is_waiting:
            _warn_of_sizes(location, overview, console)
        if name is None:
            _print_studies(overview, console)
            return
        reviews = [read_review(client, overview, view) for view in views]

    digest = compute_review_digest(views).hex()
    if console.json:
        descriptions = list(map(describe_review, reviews))
        console.answer(descriptions[0] if len(reviews) == 1 else {"digest": digest, "studies": descriptions})
        return

    _print_reviews(reviews, is_whole=code)
    if is_waiting:
        site_arguments = location.describe_options()
        if any(view.check and view.check.error for view in views):
            console.say(
                f"The check failed. Fix this before you consent, or run: flobc study decline {name} {site_arguments}"
            )
        console.say(f"Consent with: flobc study approve {name} --digest {digest[:SHORT_DIGITS]} {site_arguments}")
    for view in views:
        if view.undecided and view.proposer == overview.name:
            for sentence in list_decisions(view, location):
                console.say(sentence)


def _warn_of_sizes(location: SiteLocation, overview: Overview, console: Console) -> None:
    for sentence in compare_with_data(location.root, overview):
        console.warn(sentence)


def _select_open(overview: Overview, views: list[StudyView], refusal: str) -> list[StudyView]:
    """Return the studies among ``views`` in which this site takes part, or still can.

    Args:
        overview: The site's overview.
        views: One study, or the studies of a series.
        refusal: The words between the site's and the study's name in the error, such as ``cannot decline``.

    Raises:
        UsageError: If there is no such study.
    """
    open_views = []
    for view in views:
        own_answer = view.sites.get(overview.name)
        if own_answer and own_answer.state in ("waiting", "consented", "running") and view.stage != "cancelled":
            open_views.append(view)
    if open_views:
        return open_views

    view = views[0]
    if view.stage == "cancelled":
        raise UsageError(f"{overview.name} {refusal} {view.name}, which was cancelled: {view.reason}.")
    raise UsageError(f"{overview.name} {refusal} {view.name} ({view.sites.get(overview.name) or 'not invited'}).")


def _print_reviews(reviews: list[Review], *, is_whole: bool) -> None:
    """Print the review of a study. For a series, print the first study in full, and of the others only what differs.

    With ``is_whole``, the code is not shortened.
    """
    first = reviews[0]
    first_fields, _ = _show_review(first, is_whole=is_whole)

    for review in reviews:
        fields, code_lines = _show_review(review, is_whole=is_whole)
        if review is not first:
            fields = [field for field in fields if field not in first_fields]
            has_same_code = list_sources(review.study.proposal) == list_sources(first.study.proposal)
            if has_same_code and review.view.stage == first.view.stage:
                code_lines = []
            print()

        print_fields(fields)
        print_site_table(review.view.site_table)
        if code_lines and code_lines[0]:  # unless the code begins with an empty line of its own
            print()
        for line in code_lines:
            print(line)


def _show_review(review: Review, *, is_whole: bool) -> tuple[list[tuple[str, str]], list[str]]:
    """Return a study's names and values for people, and the lines of its code."""
    fields = [*show_terms(review), *show_check(review.view), *show_progress(review)]
    lines = list(show_code(review, is_whole=is_whole)) if is_whole or review.view.stage == "proposed" else []
    if is_whole and review.view.check and review.view.check.figures:
        fields += ((f"would report {title}", value) for title, value in show_figures(review.view.check.figures))
    return fields, lines


def _print_studies(overview: Overview, console: Console) -> None:
    rows = []
    for view in overview.studies:
        own_answer = view.sites.get(overview.name)
        rows.append(
            (
                view.name,
                view.proposer,
                view.dataset,
                view.describe_stage(),
                own_answer.state if own_answer else "not invited",
            )
        )
    table = (("study", "proposer", "data set", "stage", "this site"), rows) if rows else None

    data = overview.model_dump(mode="json", exclude={"federation", "answers", "changes"})
    console.answer(data, list(_show_site(overview)), table)


def _show_site(overview: Overview) -> Iterator[tuple[str, str]]:
    """Yield a site's data sets, and what may hold up its studies, as names and values for people."""
    yield "site", f"{overview.name}, of {overview.federation.newest.name}"

    for name, dataset in overview.datasets.items():
        spent = "used without differential privacy" if dataset.spent is None else f"epsilon {dataset.spent:.3g} spent"
        budget = "no budget" if dataset.budget is None else f"budget {dataset.budget:g}"
        consent = "standing consent" if dataset.has_standing_consent else "a steward decides"
        yield f"data set {name}", f"{spent}; {budget}; {consent}; hides fewer than {dataset.min_patients} patients"
        if dataset.masked_sums:
            yield f"masked sums of {name}", dataset.describe_masked_sums()

    for name in overview.list_offline(overview.members):
        yield f"member {name}", str(overview.members[name])
    own_protocol = overview.get_presence(overview.name).protocol
    for name, member in overview.members.items():
        if member.state == "online" and member.protocol != own_protocol:
            yield f"member {name}", f"runs {member.describe_release()}; this site has version {own_protocol}"

    if overview.obstacle is not None:
        yield "no consent now", overview.obstacle
    for other in overview.other_versions:
        yield f"study {other.name}", f"gets no answer, because {other}"
    if overview.ignored:
        yield "ignored records", ", ".join(f"{count} {defect}" for defect, count in overview.ignored.items())


def _await_proposal(client: SiteClient, name: str) -> Overview:
    """Return the site's overview, after waiting up to ``_ARRIVAL_S`` for the study ``name`` to appear in it.

    A script may answer a proposal before the site has read it from the board.
    """
    until_s = time.monotonic() + _ARRIVAL_S
    overview = read_overview(client)
    while not overview.list_studies(name) and time.monotonic() < until_s:
        time.sleep(_ARRIVAL_S / 20)
        overview = read_overview(client)
    return overview


def _await_checks(client: SiteClient, name: str, console: Console) -> Overview:
    """Return the overview once the site has tried the study on its data."""

    def describe_wait(overview: Overview) -> str:
        is_checking = any(view.is_checking for view in find_studies(overview, name))
        return " ".join((f"{overview.name} tries {name} on its data.", *overview.problems)) if is_checking else ""

    return await_site(client, describe_wait, console.say)


def _require_fit(views: list[StudyView]) -> None:
    """Raise DataError if a check after the approval failed, or has a warning that the steward has not seen."""
    for view in views:
        if not view.check:
            continue
        if error := view.check.error:
            raise DataError(
                f"{view.name} does not fit this site ({error.topic}). {error.sentence} Fix this and approve the "
                f"study, or run: flobc study decline {view.series or view.name}"
            )
        if view.waits_for == "steward":
            sentences = [finding.sentence for finding in view.check.findings if finding.level == "warning"]
            sentences += [f"The study {clause}." for clause in view.conflicts]
            warnings = " ".join(sentences)
            raise DataError(f"The check of {view.name} has a new warning. {warnings} To accept it, approve again.")


@study.command(example="study approve relapse --dir south")
@argument("name", NAME)
@option("--digest", SHORT_DIGEST, "the digest of the study that you have reviewed; without it, review it now")
@site_options
def approve(name: str, digest: str | None, location: SiteLocation, console: Console) -> None:
    """Approve the study NAME, with exactly this code and these settings. The site consents if its data fits."""
    with location.open() as client:
        _await_proposal(client, name)
        for view in find_studies(read_running(client), name):
            # Before a review at the terminal, repeat a check with findings. The steward may have fixed the data since.
            if digest is None and view.waits_for and view.check and view.check.findings:
                ask_site(client, CheckAgain(view.digest))
        overview = _await_checks(client, name, console)

        views = find_studies(overview, name)
        open_views = _select_open(overview, views, "cannot consent to")
        _warn_of_sizes(location, overview, console)

        if digest is None:
            _confirm(name, [read_review(client, overview, view) for view in open_views], console)
            digest = compute_review_digest(views).hex()
            views = find_studies(read_running(client), name)  # a conflict may have arisen while the steward read
        if not compute_review_digest(views).hex().startswith(digest):
            cause = ", which covers its conflicts" if any(view.conflicts for view in views) else ""
            raise UsageError(f"The study {name} now has another digest{cause}; review it with: flobc study show {name}")

        # Approve the first study of a series last. It is checked again, and its findings count for the whole series.
        for view in reversed(open_views):
            ask_site(client, Approve(view.digest))
        approved_digests = {view.digest for view in open_views}
        views = [view for view in _await_checks(client, name, console).studies if view.digest in approved_digests]

    _require_fit(views)
    _print_consent(overview.name, name, views, console)


def _print_consent(site_name: str, study_name: str, views: list[StudyView], console: Console) -> None:
    """Print the findings of the site's checks, each once, and say that the site consents and when."""
    findings = [finding for view in views if view.check for finding in view.check.findings]
    for sentence in dict.fromkeys(finding.sentence for finding in findings):
        console.warn(sentence)

    when = ""
    if len(views) > 1:
        when = ", to each study in its turn"
    elif views[0].waits_for:
        when = " once it is free"
    console.answer(describe_views(views), f"{site_name} consents to {study_name}{when}.")


def _confirm(name: str, reviews: list[Review], console: Console) -> None:
    """Show the reviews at the terminal and ask the steward for consent. Raise UsageError unless the answer is yes."""
    if console.json or not sys.stdin.isatty():
        raise UsageError(f"Without a terminal, review the study with flobc study show {name}, and give its --digest.")
    _print_reviews(reviews, is_whole=False)
    try:
        answer = input(f"\nConsent to {name} for {reviews[0].overview.name}? Type yes or no: ")
    except EOFError:
        answer = ""
    if answer.strip().lower() != "yes":
        raise UsageError(f"The site has not answered; to tell the others no, run: flobc study decline {name}")


@study.command(example='study decline relapse --reason "Our patients did not agree to this" --dir south')
@argument("name", NAME)
@option("--reason", SENTENCE, "a sentence that all members see (default: a word on a failed check, or a question)")
@site_options
def decline(name: str, reason: str | None, location: SiteLocation, console: Console) -> None:
    """Decline the study NAME, or withdraw from it. Updates that the site has published stay in the model.

    This also revokes the approval of the study's code, even after the study has ended.
    """
    with location.open() as client:
        overview = _await_proposal(client, name)
        views = find_studies(overview, name)
        is_reviewed = any(view.is_reviewed for view in views)
        if not is_reviewed:  # a reviewed study can always be declined, which revokes the approval of its code
            views = _select_open(overview, views, "cannot decline")
        reason = _choose_reason(reason, views, console)
        requests = [Decline(view.digest, reason) for view in views]

        if not overview.is_running(int(time.time())):
            for request in requests:
                leave_request(client, request)
            console.answer(
                {"name": name, "is_queued": True}, "The site does not run. It declines first when it starts."
            )
            return

        # Decline a series from its end, because ending one of its studies would let the next one begin.
        for request in reversed(requests):
            overview = ask_site(client, request)

    revoked = " Its steward's approval is revoked." if is_reviewed else ""
    console.answer(
        describe_views(find_studies(overview, name)), f"{overview.name} takes no further part in {name}.{revoked}"
    )


def _choose_reason(user_reason: str | None, views: list[StudyView], console: Console) -> str:
    """Return the reason for declining: the user's own, or else one from the last finding of the check."""
    findings = [finding for view in views if view.check for finding in view.check.findings if finding.level != "note"]
    if user_reason is None and findings:
        return describe_misfit(findings[-1])
    return _require_reason(user_reason, "the site declines", console)


def _require_reason(given: str | None, event: str, console: Console) -> str:
    """Return the given reason, or ask for one at the terminal. It is signed, and stays on the board for good."""
    if given is None and not console.json and sys.stdin.isatty():
        with suppress(EOFError):
            given = input(f"All members will read why {event}. Type one sentence: ").strip()
    if not given or given in ("WHY", "TEXT"):  # the placeholders of the help and the manual
        raise UsageError(f"The other members need to know why {event}; give a --reason in your own words.")
    with explaining("The reason cannot be published"):
        validate_text("it", given)
    return given


study.add_command(start)


@study.command(example='study stop relapse --reason "The learning rate is too high" --dir north')
@argument("name", NAME)
@option("--reason", SENTENCE, "a sentence that all members see (default: the command asks)")
@site_options
def stop(name: str, reason: str | None, location: SiteLocation, console: Console) -> None:
    """End this site's study NAME at all sites, without a model. Before its start, this frees the name."""
    with location.open() as client:
        overview = read_running(client)
        views = find_studies(overview, name)
        reason = _require_reason(reason, "the study stops", console)
        unfinished = [view for view in views if view.stage in ("proposed", "running")]
        for view in reversed(unfinished or views):
            overview = ask_site(client, Stop(view.digest, reason))

    views = find_studies(overview, name)
    console.answer(describe_views(views), "\n".join(f"The study {view.name} is {view.stage}." for view in views))


@study.command(example="study export relapse --out relapse --wait --dir south")
@argument("name", NAME)
@option("--out", DIR, "the new folder", required=True)
@flag("--wait", "wait until every site that takes part has reported or is offline")
@site_options
def export(name: str, out: Path, wait: bool, location: SiteLocation, console: Console) -> None:
    """Write the results of the study NAME: a page, its tables, the sites' signed reports, the model and the chain."""
    from flobc.studies.page.results_page import PAGE, summarise_results  # noqa: PLC0415 - slow to import
    from flobc.studies.site.study_export import write_results, write_study_export  # noqa: PLC0415
    from flobc.studies.site.study_results import build_results, build_series_results  # noqa: PLC0415

    require_new(out)
    with location.open() as client:
        overview = await_site(client, lambda seen: _describe_wait(seen, name) if wait else "", console.say)
        views = find_studies(overview, name)
        _require_results(overview, views)

        is_series = views[0].name != name  # the studies of a series have names of their own
        with new_directory(out) as root:
            deliveries = []
            for view in sorted(views, key=lambda view: view.name):
                if (proof := read_outcome_proof(client, view)) is not None:
                    folder = root / FOLDS / view.name if is_series else root
                    copy_results(client, view, folder)
                    deliveries.append(write_study_export(proof, folder))
            results = build_series_results(deliveries) if is_series else build_results(deliveries[0])
            if is_series:
                write_results(results, root)

    for view in views:
        _warn_of_gaps(overview, view, console)

    federation_id = overview.federation.id.hex()
    model = str(out / MODEL) if (out / MODEL).exists() else None
    summary = summarise_results(results)
    data = {"out": str(out), "page": str(out / PAGE), "model": model, "federation": federation_id, "summary": summary}
    fields = [*summary, ("page", str(out / PAGE))]
    if model:
        fields.append(("model", model))
    console.answer(data, fields, hint=f"Anyone can check it with: flobc verify {out} --federation {federation_id}")


def _warn_of_gaps(overview: Overview, view: StudyView, console: Console) -> None:
    """Say which reports the exported results of a study lack."""
    for sentence in view.ignored:  # nobody else can verify these remarks of the site, so they are not exported
        console.warn(sentence)
    if offline := overview.describe_offline(view):
        console.warn(offline)
    if _awaits_online_site(overview, view):
        console.warn(f"The results of {view.name} lack {', '.join(view.awaited)}; export them again later.")


def _awaits_online_site(overview: Overview, view: StudyView) -> bool:
    return len(view.awaited) > len(overview.list_offline(view.awaited))


def _describe_wait(overview: Overview, name: str) -> str:
    """Return a sentence on what the export of the study ``name`` waits for, or an empty text if it need not wait.

    The caller prints each new sentence. So the sentence changes only with problems that need a person, not with rounds.
    """
    for view in find_studies(overview, name):
        is_awaited = view.stage != "stopped" and _awaits_online_site(overview, view)
        if view.stage == "proposed" or is_awaited:
            offline_notice = "" if view.reported else overview.describe_offline(view)
            default_sentence = f"Waiting for the results of {name}; see how far it is with: flobc study show {name}"
            return " ".join(filter(None, (*overview.problems, offline_notice))) or default_sentence
    return ""


def _require_results(overview: Overview, views: list[StudyView]) -> None:
    """Raise UsageError with the reason if no study has results to export."""
    # A study can be exported once it has a report, unless the report of this site is still missing.
    if any(view.reported and overview.name not in view.awaited for view in views):
        return

    view = views[0]
    if not view.reported and (offline := overview.describe_offline(view)):
        raise UsageError(f"There are no results yet, and {offline}")
    if view.stage in ("proposed", "running"):
        raise UsageError(f"The study {view.name} is {view.describe_stage()}; wait for its end with --wait.")
    reasons = view.reason or "; ".join(f"{site} {answer}" for site, answer in view.sites.items())
    raise UsageError(f"The study {view.name} has no results ({view.stage}: {reasons}).")
