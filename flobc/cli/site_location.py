"""The options with which a command reaches a site, in its directory or as a Helm release, and asks it for something."""

import secrets
import shlex
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.filesystem.site_requests import SiteFiles
from flobc.chain.model_folder import CHAIN
from flobc.cli.click_extensions import bundle, option, stack
from flobc.cli.release_location import ReleaseLocation, declare_release_options
from flobc.cli.shared_options import DIR
from flobc.errors import TransientError, UsageError
from flobc.ports.sites import SiteClient
from flobc.protocol.versions import require_current_protocol
from flobc.studies.site.directory import POLICY, RESULTS
from flobc.studies.site.overview import OVERVIEW, Overview, StudyView
from flobc.studies.site.public_files import read_overview
from flobc.studies.site.requests import Request, encode_request, get_queue
from flobc.text.did_you_mean import suggest

_ANSWER_S = 90.0
"""How long a command waits for its site. This allows for a record that the site has to send three times."""
_POLL_S = 0.1
_STARTING_S = 15.0
"""A site that was just started has this long to write its first overview. Five on two cores need a third of it."""
_START = "start it with: flobc site run"


@dataclass(frozen=True)
class SiteLocation:
    """Where the user says that a site is. By default, it is in the working directory."""

    directory: Path | None
    release: ReleaseLocation

    @property
    def root(self) -> Path | None:
        """The site's directory, or None if it is on Kubernetes."""
        if self.release.name:
            return None
        return self.directory or Path.cwd()

    def describe_options(self) -> str:
        """Return the options that name this site in another command, quoted for a shell."""
        options = {
            "--dir": self.root and self.root.absolute(),
            "--release": self.release.name,
            "--namespace": self.release.namespace,
            "--kubeconfig": self.release.kubeconfig,
            "--context": self.release.context,
        }
        return shlex.join(word for name, value in options.items() if value for word in (name, str(value)))

    @contextmanager
    def open(self) -> Iterator[SiteClient]:
        """Context manager: yield the site's client.

        Raises:
            UsageError: If both a directory and a release are named, or the release is not a site's.
            TransientError: If the site's pod cannot be reached.
        """
        if self.release.name is None:
            yield _await_first_start(self.directory or Path.cwd())
            return

        if self.directory is not None:
            raise UsageError("--dir and --release both name a site; give one of them.")
        release = self.release.deployed
        if not release.is_site:
            status = f"flobc status {self.describe_options()}"
            raise UsageError(f"The {release} runs a chain, and is not a site; see it with: {status}")
        from flobc.adapters.kubernetes.sites import open_site_client  # noqa: PLC0415 - optional package

        with open_site_client(release.cluster, release.namespace, release.name) as client:
            yield client


def _await_first_start(root: Path) -> SiteFiles:
    """Return a site's files. If the site has never run, first give it time to write its overview."""
    files = SiteFiles(root)
    until_s = time.monotonic() + _STARTING_S
    while files.read(OVERVIEW) is None and (root / POLICY).exists() and time.monotonic() < until_s:
        time.sleep(_POLL_S)
    return files


site_options = stack(
    declare_release_options("the Helm release of a site, in place of --dir"),
    bundle(
        "location",
        SiteLocation,
        ("directory", "release"),
        option("--dir", DIR, "the site's directory (default: the working directory)", "directory"),
    ),
)
"""Gives a command ``location: SiteLocation``."""


def read_running(client: SiteClient) -> Overview:
    """Return the overview of a running site, once it has read the board.

    Raises:
        UsageError: If the site does not run, or has not read the board in time.
    """
    until_s = time.monotonic() + _ANSWER_S
    while True:
        overview = read_overview(client)
        if not overview.is_running(int(time.time())):
            raise UsageError(f"The site {overview.name} does not run; {_START}")
        if overview.has_board:
            return overview
        if overview.problems or time.monotonic() > until_s:
            raise UsageError(" ".join((f"The site {overview.name} has not read the board yet.", *overview.problems)))
        time.sleep(_POLL_S)


def find_study(overview: Overview, name: str) -> StudyView:
    """Return the study with this name.

    Raises:
        UsageError: If the site knows none, or only one of another protocol version.
    """
    study = overview.find_study(name)
    if study is None:
        for other in overview.other_versions:
            if other.name == name:
                require_current_protocol(other.version, f"The study {name}")
        names = [study.name for study in overview.studies]
        raise UsageError(f"{overview.name} knows no study {name!r}{suggest(name, names)} See: flobc study show")
    return study


def find_studies(overview: Overview, name: str) -> list[StudyView]:
    """Return the study with this name, or the studies of this series.

    Raises:
        UsageError: As for ``find_study``.
    """
    return overview.list_studies(name) or [find_study(overview, name)]


def copy_chain(client: SiteClient, name: str | None, folder: Path) -> Path:
    """Copy the chain of a study into a folder, and return its file. Without a name, take the newest study with one.

    Raises:
        UsageError: If the site has no such chain.
    """
    overview = read_overview(client)
    studies = overview.studies if name is None else (find_study(overview, name),)
    for study in reversed(studies):
        if CHAIN in study.files:
            file = folder / f"{study.name}.flobc.zip"
            client.copy(f"{RESULTS}/{study.name}/{CHAIN}", file)
            return file

    lacking = "any study" if name is None else f"{name}, which is {studies[0].describe_stage()}"
    raise UsageError(
        f"{overview.name} has no chain of {lacking}; a site has one after it has finished a training. See: flobc study "
        "show"
    )


def await_site(client: SiteClient, describe_wait: Callable[[Overview], str], say: Callable[[str], None]) -> Overview:
    """Return the overview once there is nothing to wait for.

    Args:
        client: The site's client.
        describe_wait: A function that returns the reason to keep waiting, or an empty text to stop.
        say: A function that prints a reason. It is called once for each different reason.

    Raises:
        UsageError: If the site stops running meanwhile.
    """
    overview = read_overview(client)
    reported_reasons = set()
    while reason := describe_wait(overview):
        if reason not in reported_reasons and overview.is_running(int(time.time())):
            reported_reasons.add(reason)
            say(reason)
        time.sleep(_POLL_S)
        overview = read_running(client)
    return overview


def leave_request(client: SiteClient, request: Request) -> str:
    """Leave a request, and return its name. Names grow with time, so the site takes requests in their order."""
    name = f"{time.time_ns():x}{secrets.token_hex(4)}"
    client.submit(get_queue(request), name, encode_request(request, client.get_user()))
    return name


def ask_site(client: SiteClient, request: Request) -> Overview:
    """Let the site carry out a request, and return its overview afterwards.

    Raises:
        UsageError: If the site refuses, or ends before it answers.
        TransientError: If it does not answer in time.
    """
    queue = get_queue(request)
    name = leave_request(client, request)

    until_s = time.monotonic() + _ANSWER_S
    try:
        overview = read_overview(client)
        while name not in overview.answers[queue]:
            if client.has_ended():
                raise UsageError(f"The site {overview.name} has ended before it answered; {_START}")
            if time.monotonic() > until_s:
                raise TransientError(
                    "The site does not answer; check it with flobc doctor and flobc study show.", delay_s=0.0
                )
            time.sleep(_POLL_S)
            overview = read_overview(client)
    except BaseException:
        client.retract(queue, name)  # a request that stays in the queue could take effect days later
        raise

    refusal = overview.answers[queue][name]  # empty if the site has carried out the request
    if refusal:
        raise UsageError(f"{overview.name} refuses this, because {refusal.removesuffix('.')}.")
    return overview
