"""The findings of ``flobc doctor`` about a site. They come from its overview, so they need none of its secrets."""

from collections.abc import Iterator
from pathlib import Path

from flobc.node.log_monitor import ENDED
from flobc.ops.continuation import describe_study_continuation
from flobc.ops.doctor.findings import CheckResult
from flobc.studies.rules.board import MAX_REFUSALS
from flobc.studies.rules.presence import MemberPresence
from flobc.studies.site.dataset_sizes import compare_with_data
from flobc.studies.site.overview import Overview, StudyView
from flobc.studies.site.study_folder import Progress


def examine_site(overview: Overview, now_s: int, root: Path | None = None) -> Iterator[CheckResult]:
    """Yield what is wrong with a site and its studies, and what waits for its steward.

    Args:
        overview: What the site last reported.
        now_s: The time in seconds since 1970, which shows whether the overview is stale.
        root: The site's directory, if it is on this machine. Only then are the approved sizes compared with the data.
    """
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
        yield CheckResult("warning", "board", f"records without effect: {counts}.{_describe_signers(overview)}")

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


def _describe_signers(overview: Overview) -> str:
    """Return sentences about the origin of the ignored records. Each begins with a space, and there may be none."""
    signers = []
    for name, count in overview.ignored_by.items():
        is_capped = count >= MAX_REFUSALS
        signers.append(f"{name} ({count} or more)" if is_capped else f"{name} ({count})")
    sentences = f" Without copies, they are signed by {', '.join(signers)}." if signers else ""

    # The board cannot attribute the other records, such as copies and forgeries, to any member.
    num_unattributed = sum(overview.ignored.values()) - sum(overview.ignored_by.values())
    if num_unattributed >= MAX_REFUSALS:
        sentences += " Kafka's operator sees in its quota metrics which user writes so many."
    return sentences


def _examine_members(overview: Overview) -> Iterator[CheckResult]:
    """Yield a warning for each member that is offline or runs another release, and then who is online."""
    own_presence = overview.get_presence(overview.name)
    for name, member in overview.members.items():
        if member.is_flooding:
            sentence = f"heartbeats that {name} has signed flood their topic; Kafka's operator sees who writes them."
            yield CheckResult("warning", "members", sentence)
        if member.state == "offline":
            yield CheckResult("warning", "members", f"{name} is {member}; tell its operator.")
        elif member.state == "online" and (member.software, member.protocol) != (
            own_presence.software,
            own_presence.protocol,
        ):
            yield CheckResult("warning", "members", _compare_releases(name, member, own_presence))

    online_names = [name for name, member in overview.members.items() if member.state == "online"]
    if online_names:
        yield CheckResult(
            "ok", "members", f"{len(online_names)} of {len(overview.members)} online: {', '.join(online_names)}"
        )


def _compare_releases(name: str, member: MemberPresence, own: MemberPresence) -> str:
    sentence = f"{name} runs FLoBC {member.software}, and this site {own.software}."
    if member.protocol == own.protocol:
        return sentence
    return (
        f"{sentence} They share no new study until both have one protocol version ({member.protocol} and "
        f"{own.protocol} now); see `flobc docs sites upgrade`."
    )


def _examine_study(overview: Overview, study: StudyView) -> Iterator[CheckResult]:
    """Yield the findings of a study's data check, its ignored reports, and how the study stands at this site."""
    subject = f"study {study.name}"
    own_answer = study.sites.get(overview.name)
    own_state = None if own_answer is None else own_answer.state
    failure = study.progress.failure if study.progress else None

    if study.check and own_state not in (None, "finished"):
        for finding in study.check.findings:
            yield CheckResult("warning", subject, f"{finding.topic}: {finding.sentence}")
    for sentence in study.ignored:
        yield CheckResult("warning", subject, sentence)

    if own_state == "finished" and failure:
        yield CheckResult("warning", subject, failure)
    elif study.waits_for == "check":
        yield CheckResult("ok", subject, "the site tries it on its data")
    elif own_state == "waiting":
        obstacle = f" At present, {overview.obstacle}." if overview.obstacle else ""
        remedy = f"flobc study show {study.name}"
        yield CheckResult("warning", subject, f"waits for this site's answer.{obstacle}", remedy)
    elif own_answer is not None and own_state == "failed":
        details = f" {failure}" if failure else ""
        yield CheckResult("warning", subject, f"has failed here, because {own_answer.reason}.{details}")
    elif own_state == "running" and study.progress is not None:
        yield from _examine_running(subject, study, study.progress)


def _examine_running(subject: str, study: StudyView, progress: Progress) -> Iterator[CheckResult]:
    """Yield the problems of a running study's nodes, and the sites that have not started or have left."""
    problems = progress.list_problems()
    for problem in problems:
        if ENDED in problem:
            command = describe_study_continuation(study.name, study.dataset, study.rounds, progress.height or 0)
            yield CheckResult("problem", subject, problem, command)
        else:
            yield CheckResult("problem", subject, problem)
    for warning in progress.warnings:
        yield CheckResult("warning", subject, warning)

    for name, answer in study.sites.items():
        if answer.state == "consented":
            yield CheckResult("warning", subject, f"{name} has not started its nodes")
        elif answer.state in ("withdrawn", "failed"):
            yield CheckResult("warning", subject, f"{name} has left: {answer.reason}")

    if not problems:
        yield CheckResult("ok", subject, study.describe_stage())
