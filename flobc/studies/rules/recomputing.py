"""Decide whether a study's models are recomputed from their updates, and say who has done so (STUDY-23)."""

from flobc.learning.task_api.model_spec import count_encoded_bytes
from flobc.studies.rules.reports import Outcome
from flobc.study_proof.records import Proposal
from flobc.text.formatting import show_count, show_size

MAX_UPDATE_BYTES = 10**9
"""A validator stores this much without its steward's approval. It is a tenth of a site's default volume."""
UPDATES = "updates"
"""The private folder in a site's directory with the chains whose updates an auditor can read."""


def count_update_bytes(proposal: Proposal) -> int:
    """Return the size of all updates, without their headers, if each invited site trains in each round."""
    return proposal.rounds * len(proposal.trainers) * count_encoded_bytes(proposal.genesis)


def is_recomputed(proposal: Proposal) -> bool:
    """Return whether validators store all updates until the study ends, and then recompute its models."""
    return proposal.keep_updates or count_update_bytes(proposal) <= MAX_UPDATE_BYTES


def get_updates_path(proposal: Proposal) -> str:
    """Return the auditor's file of a study with ``keep_updates``, relative to a site's directory."""
    return f"{UPDATES}/{proposal.name}.flobc.zip"


def describe_recomputed(outcome: Outcome) -> str:
    """Return how many models the sites of a training state that they have recomputed."""
    proposal = outcome.study.proposed.proposal
    if not is_recomputed(proposal):
        return f"none, because the updates exceed {show_size(MAX_UPDATE_BYTES)} and the study has no --keep-updates"

    counts = [
        f"{report.recomputed} of {show_count(proposal.rounds, 'model')} by {name}"
        for name, report in sorted(outcome.reports.items())
        if name in outcome.study.validator_addresses
    ]
    return ", ".join(counts) or "unknown, because no validator's site has reported"


def advise_recomputing(proposal: Proposal) -> str:
    """Return a clause that tells an auditor without the updates what to do."""
    if proposal.keep_updates:
        return f"ask a validator's site for its file DIR/{get_updates_path(proposal)}, and verify that with --full"
    return "only a study with --keep-updates keeps them, so verify its folder without --full to see who recomputed"
