"""Say in words how a trainer's updates fare."""

from collections.abc import Sequence
from typing import NamedTuple

from flobc.analysis.absences import Absence
from flobc.chain.annotations import SiteNodes
from flobc.protocol.consensus.state import CoreState
from flobc.text.formatting import show_count

_ABSENCE_SENTENCES = {
    "stopped": "It was stopped.",
    "failed": "It reported an error.",
    "budget_spent": "Its privacy budget is spent.",
    "finished": "Its script has finished its loop.",
    "deadline": "It missed a deadline.",
    "unknown": "It gave no reason.",
}


class MemberStanding(NamedTuple):
    """A site's standing in a few ``words``, and their ``reason``. ``tone`` is good, soft or bad."""

    tone: str
    words: str
    reason: str


def describe_standing(
    outcomes: Sequence[str], probation: int, *, has_small_share: bool = False, is_training: bool = True
) -> str:
    """Return the standing of a trainer whose newest updates had these outcomes, with ``probation`` updates to go."""
    remark = f"; on probation for {show_count(probation, 'more update')}" if probation else ""
    if not outcomes:
        return f"no update yet{remark}"
    num_used = outcomes.count("accepted")
    _, words = _rate_contribution(num_used, len(outcomes), has_small_share, is_training)
    return f"{words}: {num_used} of {show_count(len(outcomes), 'recent update')} used{remark}"


def describe_member(
    member: SiteNodes,
    core: CoreState | None,
    absence: Absence | None,
    outcomes: Sequence[str],
    *,
    has_small_share: bool = False,
    missed: tuple[int, int] = (0, 0),
    is_training: bool = True,
    departure: str = "",
) -> MemberStanding:
    """Return the standing of a study's site, for readers who know nothing about the chain's rules.

    Args:
        member: The site, with its trainer's key.
        core: The newest core state, which shows whether the trainer was removed.
        absence: Why the trainer is absent, or None if it takes part.
        outcomes: The outcomes of its newest updates.
        has_small_share: Whether its updates keep getting far less weight than its examples would.
        missed: The number of rounds that it has missed, and the number of all rounds.
        is_training: Whether blocks arrive. Otherwise the standing is that of the past.
        departure: A clause which says that the site withdrew or failed, and why.
    """
    num_missed, num_rounds = missed
    missed_sentence = f" It missed {num_missed} of {show_count(num_rounds, 'round')}." if num_missed else ""

    if departure:
        return MemberStanding("bad", "Left the study", f"It {departure.removesuffix('.')}.{missed_sentence}")
    if core is not None and member.trainer not in core.trainers:
        return MemberStanding("bad", "Removed", "The validators have removed it from the training.")
    if absence is not None:
        last_update_clause = (
            "It has sent no update"
            if absence.last_height is None
            else f"Its last update was in round {absence.last_height}"
        )
        return MemberStanding(
            "bad", "Absent", f"{last_update_clause}. {_ABSENCE_SENTENCES[absence.cause]}{missed_sentence}"
        )
    if not outcomes:
        return MemberStanding("soft", "No update yet", "No round has had an update from it.")

    num_used = outcomes.count("accepted")
    weight_clause = ", with a small weight" if has_small_share else ""
    recent_updates = show_count(len(outcomes), "update")
    reason = f"{num_used} of its last {recent_updates} went into the model{weight_clause}.{missed_sentence}"
    if 2 * num_missed > num_rounds:
        return MemberStanding("bad", "Mostly absent", reason)

    tone, words = _rate_contribution(num_used, len(outcomes), has_small_share, is_training)
    return MemberStanding(tone, words.capitalize(), reason)


def _rate_contribution(num_used: int, num_updates: int, has_small_share: bool, is_training: bool) -> tuple[str, str]:
    """Return the tone and the words of a standing. Without new blocks, nobody contributes now."""
    if not num_used:
        return "bad", "not contributing" if is_training else "did not contribute"
    verb = "contributing" if is_training else "contributed"
    if 2 * num_used < num_updates:
        return "bad", f"rarely {verb}"
    return ("bad", f"{verb} little") if has_small_share else ("good", verb)
