"""The findings of ``flobc doctor`` about a site. They come from its overview, so they need none of its secrets."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from flobc.ops.doctor import CheckResult
from flobc.studies.rules.presence import MemberPresence
from flobc.studies.site.dataset_sizes import compare_with_data
from flobc.studies.site.overview import Overview, StudyView


def examine_site(overview: Overview, now_s: int, root: Path | None = None) -> Iterator[CheckResult]:
    """Yield what is wrong with a site and its studies, and what waits for its steward. ``root`` is its directory."""
    if not overview.is_running(now_s):
        yield CheckResult("problem", "site", f"{overview.name} does not run; start it with flobc site run.")
        return
    for problem in overview.problems:
        yield CheckResult("problem", "site", problem)
    if not overview.has_board:
        yield CheckResult("warning", "board", "the site has not read the board to its end yet.")
    elif not overview.problems:
        yield CheckResult("ok", "site", f"{overview.name} is a member of {overview.federation.newest.name}")
    if overview.ignored:
        counts = ", ".join(f"{count} {defect}" for defect, count in sorted(overview.ignored.items()))
        yield CheckResult("warning", "board", f"records without effect: {counts}.")
    for sentence in compare_with_data(root, overview):
        yield CheckResult("warning", "sizes", sentence)
    for name, dataset in overview.datasets.items():
        if dataset.budget is not None and dataset.spent is None:
            sentence = f"{name} was already used without noise, so with a budget the site declines all its studies."
            yield CheckResult("warning", "budget", sentence)
    if overview.changes:
        yield CheckResult("warning", "members", "a change waits for approvals.", "flobc federation show")
    yield from _examine_members(overview)
    for other in overview.other_versions:
        yield CheckResult("warning", f"study {other.name}", f"gets no answer from this site, because {other}.")
    for study in overview.studies:
        if offline := overview.describe_offline(study):
            yield CheckResult("warning", f"study {study.name}", offline)
        yield from _examine_study(overview, study)


def _examine_members(overview: Overview) -> Iterator[CheckResult]:
    own = overview.get_presence(overview.name)
    for name, member in overview.members.items():
        if member.state == "offline":
            yield CheckResult("warning", "members", f"{name} is {member}; tell its operator.")
        elif member.state == "online" and (member.software, member.protocol) != (own.software, own.protocol):
            yield CheckResult("warning", "members", _compare_releases(name, member, own))
    if online := [name for name, member in overview.members.items() if member.state == "online"]:
        yield CheckResult("ok", "members", f"{len(online)} of {len(overview.members)} online: {', '.join(online)}")


def _compare_releases(name: str, member: MemberPresence, own: MemberPresence) -> str:
    sentence = f"{name} runs FLoBC {member.software}, and this site {own.software}."
    if member.protocol == own.protocol:
        return sentence
    return (
        f"{sentence} They share no new study until both have one protocol version ({member.protocol} and "
        f"{own.protocol} now); see `flobc docs upgrades`."
    )


def _examine_study(overview: Overview, study: StudyView) -> Iterator[CheckResult]:
    check = f"study {study.name}"
    own = study.sites.get(overview.name)
    progress = study.progress
    is_relevant = own is not None and own.state != "finished"
    for finding in study.check.findings if study.check and is_relevant else ():
        yield CheckResult("warning", check, f"{finding.topic}: {finding.sentence}")
    for sentence in study.ignored:
        yield CheckResult("warning", check, sentence)
    if own is not None and own.state == "finished" and progress and progress.failure:
        yield CheckResult("warning", check, progress.failure)
    elif study.waits_for == "check":
        yield CheckResult("ok", check, "the site tries it on its data")
    elif own is not None and own.state == "waiting":
        obstacle = f" At present, {overview.obstacle}." if overview.obstacle else ""
        yield CheckResult(
            "warning", check, f"waits for this site's answer.{obstacle}", f"flobc study show {study.name}"
        )
    elif own is not None and own.state == "failed":
        details = f" {progress.failure}" if progress and progress.failure else ""
        yield CheckResult("warning", check, f"has failed here, because {own.reason}.{details}")
    elif own is not None and own.state == "running" and progress is not None:
        problems = [*filter(None, [progress.failure]), *progress.problems]
        for problem in problems:
            yield CheckResult("problem", check, problem)
        for name, answer in study.sites.items():
            if answer.state in ("withdrawn", "failed", "consented"):
                what = "has not started its nodes" if answer.state == "consented" else f"has left: {answer.reason}"
                yield CheckResult("warning", check, f"{name} {what}")
        if not problems:
            yield CheckResult("ok", check, study.describe_stage())
