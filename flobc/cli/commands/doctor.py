"""``flobc doctor``: find faults of a chain's servers."""

from __future__ import annotations

import dataclasses
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import click

from flobc.cli.chain_location import read_genesis
from flobc.cli.click_extensions import command, option
from flobc.cli.output import Console
from flobc.cli.release_location import ReleaseLocation
from flobc.cli.shared_options import genesis_option, kafka_option, ledger_option, redis_option, system_option
from flobc.cli.site_location import SiteLocation, site_release_options
from flobc.config.value_types import whole
from flobc.errors import UsageError
from flobc.ops.doctor import CheckResult, DoctorTarget, examine, find_target
from flobc.runtime.settings import split_addresses
from flobc.site.directory import SECRETS
from flobc.site.doctor_checks import examine_site
from flobc.site.public_files import read_overview
from flobc.text.formatting import show_text

EXIT_PROBLEM = 1


@command(example="doctor --kafka kafka:9092 --redis redis:6379 --genesis chain")
@system_option()
@kafka_option()
@redis_option()
@ledger_option()
@genesis_option()
@option("--rounds", whole(1), "number of rounds that the chain trains; after them, it may stand still")
@site_release_options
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
    """Find faults of a chain's servers, and say how to fix them.

    --dir checks all servers that a system names. With --genesis, the chain's topics and validators are checked too.
    For a site, give its --dir or its --release. The exit code is 1 if there is a problem.
    """
    findings = []
    if release.name or (root is not None and (root / SECRETS).exists()):
        if kafka or redis or ledger or genesis_path or rounds:
            raise UsageError("A site knows its servers; give only --dir or --release.")
        with SiteLocation(root, release).open() as client:
            results: Iterable[CheckResult] = list(examine_site(read_overview(client), int(time.time()), root))
    else:
        target = read_target(root, kafka, redis, ledger, genesis_path)
        results = examine(dataclasses.replace(target, rounds=rounds or target.rounds))
    for finding in results:
        findings.append(finding)
        if not console.json and not (console.quiet and finding.level == "ok"):
            print(describe(finding), flush=True)
    problems = sum(finding.level == "problem" for finding in findings)
    if console.json:
        console.answer({"problems": problems, "findings": [dataclasses.asdict(finding) for finding in findings]})
    if problems:
        raise click.exceptions.Exit(EXIT_PROBLEM)


def read_target(
    root: Path | None, kafka: str | None, redis: str | None, ledger: str | None, genesis_path: Path | None
) -> DoctorTarget:
    """Return the servers to examine. **Raises** UsageError if none is named."""
    given: dict[str, Any] = {
        "kafka": kafka,
        "redis": redis,
        "ledgers": None if ledger is None else split_addresses(ledger),
        "genesis": None if genesis_path is None else read_genesis(genesis_path),
    }
    if root is None and all(given[name] is None for name in ("kafka", "redis", "ledgers")):
        raise UsageError("flobc doctor needs something to check: --dir DIR, --kafka, --redis or --ledger.")
    target = DoctorTarget() if root is None else find_target(root)
    return dataclasses.replace(target, **{name: value for name, value in given.items() if value is not None})


def describe(finding: CheckResult) -> str:
    """Return a finding as one line."""
    fix = "" if finding.fix is None else f" Run: {finding.fix}"
    return show_text(f"{finding.level:<7}  {finding.check}: {finding.message}{fix}")
