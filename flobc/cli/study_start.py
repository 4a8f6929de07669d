"""``flobc study start``, which also takes the proposer's decision about sites that the first model does not serve."""

import dataclasses
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress

from flobc.cli.click_extensions import argument, command, option
from flobc.cli.output import Console
from flobc.cli.shared_options import NAME
from flobc.cli.site_location import SiteLocation, ask_site, find_studies, find_study, read_running, site_options
from flobc.cli.study_proposal import ANSWER_WITHIN_MS
from flobc.config.value_types import NO_TRAINERS, names
from flobc.errors import Choice, DecisionError, UsageError
from flobc.learning.learners.site_fit import ACCEPT, LEAVE_OUT, PROTECT, describe_unserved
from flobc.ports.sites import SiteClient
from flobc.protocol.params import is_trust_by_evidence
from flobc.studies.site.directory import SiteDirectory
from flobc.studies.site.overview import Overview, StudyView
from flobc.studies.site.public_files import read_study
from flobc.studies.site.requests import StartNow
from flobc.study_proof.records import Stop

_SITES = names("sites' names")
_MEANINGS = {"--known-to-differ": PROTECT, "--accept-sites": ACCEPT, "--leave-out": LEAVE_OUT}


@command(example="study start relapse --dir north")
@argument("name", NAME)
@option("--known-to-differ", _SITES, "propose the study again, so that low scores cost these sites no trust")
@option("--accept-sites", _SITES, "start with these sites although the first model does not serve them")
@option("--leave-out", _SITES, "start without these sites although they have consented")
@site_options
def start(
    name: str,
    known_to_differ: str | None,
    accept_sites: str | None,
    leave_out: str | None,
    location: SiteLocation,
    console: Console,
) -> None:
    """Start this site's proposal NAME now. Sites that have not consented yet are left out."""
    with location.open() as client:
        overview = read_running(client)
        views = find_studies(overview, name)
        view = next((view for view in views if view.stage == "proposed"), views[0])
        differing, accepted, left_out = (
            _read_sites(view, sites) for sites in (known_to_differ, accept_sites, leave_out)
        )

        if differing:
            if accepted or left_out:
                raise UsageError("--known-to-differ makes a new proposal; decide about other sites at its start.")
            view = _propose_again(client, location, overview, view, differing)
            sentence = f"The study {view.name} is proposed again, with {', '.join(differing)} as known to differ."
            hint = f"Each steward reviews it again with: flobc study approve {view.name}"
            console.answer(view.model_dump(mode="json"), sentence, hint=hint)
            return

        if undecided := [site for site in view.undecided if site not in (*accepted, *left_out)]:
            earlier = {"--accept-sites": accepted, "--leave-out": left_out}
            choices = [
                Choice(meaning, {flag: ",".join([*earlier.get(flag, ()), *undecided])})
                for flag, meaning in _MEANINGS.items()
            ]
            raise DecisionError(describe_unserved(view.fits, undecided), choices)
        view = find_study(ask_site(client, StartNow(view.digest, accepted, left_out)), view.name)

    absent = [site for site, answer in view.sites.items() if answer.state not in ("consented", "running", "finished")]
    without = f", without {', '.join(absent)}" if absent else ""
    console.answer(view.model_dump(mode="json"), f"The study {view.name} has started{without}.")


def list_decisions(view: StudyView, location: SiteLocation) -> Iterator[str]:
    """Yield the three commands by which a proposer can decide about a study's undecided sites, with their meanings."""
    sites = ",".join(view.undecided)
    for flag, meaning in _MEANINGS.items():
        yield f"{meaning}: flobc study start {view.name} {flag} {sites} {location.describe_options()}"


def _read_sites(view: StudyView, value: str | None) -> tuple[str, ...]:
    """Return the sites that an option names. Each must be one that would train."""
    sites = () if value is None or value == NO_TRAINERS else tuple(value.split(","))
    for site in sites:
        if site not in view.trainers:
            raise UsageError(f"{site} does not train in {view.name}; choose from {', '.join(view.trainers) or 'none'}.")
    return sites


def _propose_again(
    client: SiteClient, location: SiteLocation, overview: Overview, view: StudyView, differing: Sequence[str]
) -> StudyView:
    """Replace an open proposal by one that also names these sites. Stewards have not consented to that yet."""
    proposal = read_study(client, overview, view).proposal
    if view.stage != "proposed":
        raise UsageError(f"The study {view.name} is {view.stage}; propose a new one with --known-to-differ.")
    if not is_trust_by_evidence(proposal.genesis.params):
        raise UsageError(f"--known-to-differ has no effect under the rules of {view.name}; leave it out.")
    if set(differing).issubset(proposal.known_to_differ):
        raise UsageError(f"{view.name} already names {', '.join(differing)}; leave --known-to-differ out.")

    if location.root is not None:
        with suppress(OSError):
            SiteDirectory(location.root).keep_given_vectors(proposal.genesis.first_vectors)
    ask_site(client, Stop(view.digest, f"it is proposed again, with {', '.join(differing)} as known to differ"))

    new_proposal = dataclasses.replace(
        proposal,
        known_to_differ=tuple(sorted({*proposal.known_to_differ, *differing})),
        deadline_s=max(proposal.deadline_s, int(time.time()) + ANSWER_WITHIN_MS // 1000),
    )
    return find_study(ask_site(client, new_proposal), view.name)
