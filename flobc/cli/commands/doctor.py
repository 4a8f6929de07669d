"""``flobc doctor``: find faults of a chain's servers."""

import dataclasses
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import click

from flobc.cli.chain_location import read_genesis
from flobc.cli.click_extensions import command, option
from flobc.cli.output import Console
from flobc.cli.release_location import ReleaseLocation, declare_release_options
from flobc.cli.shared_options import DIR, genesis_option, kafka_option, ledger_option, redis_option
from flobc.cli.site_location import SiteLocation
from flobc.config.value_types import whole
from flobc.errors import UsageError
from flobc.ops.doctor.examination import examine
from flobc.ops.doctor.findings import CheckResult
from flobc.ops.doctor.target import DoctorTarget, find_target
from flobc.runtime.settings import split_addresses
from flobc.studies.site.directory import SECRETS
from flobc.studies.site.doctor_checks import examine_site
from flobc.studies.site.public_files import read_overview
from flobc.text.formatting import show_text

EXIT_PROBLEM = 1


@command(example="doctor --kafka kafka:9092 --redis redis:6379 --genesis chain")
@option("--dir", DIR, "a system of flobc up, or a site (default: a site in the working directory)", "root")
@kafka_option()
@redis_option()
@ledger_option()
@genesis_option()
@option("--rounds", whole(1), "number of rounds that the chain trains; after them, it may stand still")
@declare_release_options("the Helm release of a chain or of a site")
def doctor(
    root: Path | None,
    release: ReleaseLocation,
    kafka: str | None,
    redis: str | None,
    ledger: str | None,
    genesis_path: Path | None,
    rounds: int | None,
    console: Console,
) -> None:
    """Find faults of a site or a chain, and say how to fix them.

    --dir and --release check all of a system or of a site. For single servers, add --genesis to check the chain's
    topics and validators too. The exit code is 1 if there is a problem.
    """
    has_target = bool(root or release.name or kafka or redis or ledger)
    if not has_target and Path(SECRETS).exists():
        root = Path.cwd()  # the working directory is a site, which the other commands also use by default

    results: Iterable[CheckResult]
    if release.name:
        if root or kafka or redis or ledger or genesis_path:
            raise UsageError("A release knows its servers; give only --release.")
        results = _examine_release(release, rounds)
    elif root is not None and (root / SECRETS).exists():
        if kafka or redis or ledger or genesis_path:
            raise UsageError("A site knows its servers; give only --dir.")
        results = _examine_site(SiteLocation(root, release), rounds)
    else:
        target = read_target(root, kafka, redis, ledger, genesis_path)
        results = examine(dataclasses.replace(target, rounds=rounds or target.rounds))

    _print_findings(results, console)


def _print_findings(results: Iterable[CheckResult], console: Console) -> None:
    """Print the results of the checks, and end the command with ``EXIT_PROBLEM`` if any of them is a problem."""
    # Each finding is printed at once, because a server that does not answer delays the next finding.
    findings = []
    for finding in results:
        findings.append(finding)
        is_suppressed = console.quiet and finding.level == "ok"
        if not console.json and not is_suppressed:
            print(describe(finding), flush=True)

    num_problems = sum(finding.level == "problem" for finding in findings)
    if console.json:
        console.answer({"problems": num_problems, "findings": [dataclasses.asdict(finding) for finding in findings]})
    if num_problems:
        raise click.exceptions.Exit(EXIT_PROBLEM)


def _examine_release(release: ReleaseLocation, rounds: int | None) -> Iterable[CheckResult]:
    from flobc.ops.doctor.release import check_site_pod, examine_release  # noqa: PLC0415 - optional package

    if not release.is_site:
        return examine_release(release.deployed, rounds)
    return list(check_site_pod(release.deployed)) or _examine_site(SiteLocation(None, release), rounds)


def _examine_site(location: SiteLocation, rounds: int | None) -> list[CheckResult]:
    if rounds:
        raise UsageError("A site knows the rounds of its studies; leave --rounds out.")
    with location.open() as client:
        return list(examine_site(read_overview(client), int(time.time()), location.directory))


def read_target(
    root: Path | None, kafka: str | None, redis: str | None, ledger: str | None, genesis_path: Path | None
) -> DoctorTarget:
    """Return the servers to examine.

    Raises:
        UsageError: If none is named.
    """
    overrides: dict[str, Any] = {
        "kafka": kafka,
        "redis": redis,
        "ledgers": None if ledger is None else split_addresses(ledger),
        "genesis": None if genesis_path is None else read_genesis(genesis_path),
    }
    if root is None and all(overrides[name] is None for name in ("kafka", "redis", "ledgers")):
        raise UsageError("flobc doctor needs something to check: --dir, --release, --kafka, --redis or --ledger.")

    target = DoctorTarget() if root is None else find_target(root)
    return dataclasses.replace(target, **{name: value for name, value in overrides.items() if value is not None})


def describe(finding: CheckResult) -> str:
    """Return a finding as one line."""
    fix = "" if finding.fix is None else f" Run: {finding.fix}"
    return show_text(f"{finding.level:<7}  {finding.check}: {finding.message}{fix}")
