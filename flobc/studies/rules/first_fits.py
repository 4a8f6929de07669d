"""What a site says about its fit to a study's first model (STUDY-35)."""

from flobc.learning.learners.site_fit import MOST_EXAMPLES
from flobc.protocol.params import is_trust_by_evidence
from flobc.studies.rules.checks import Check
from flobc.studies.rules.policy import DatasetPolicy
from flobc.study_proof.proposals import ProposedStudy
from flobc.study_proof.records import FirstFit

STEP_PERCENT = 5
"""A fit leaves the site in these steps, which is about its error. A finer one would only say more about patients."""


def asks_for_fit(study: ProposedStudy, dataset: DatasetPolicy) -> bool:
    """Return whether a site that trains on this data set publishes its fit with its consent.

    It does so only if the first model may be trained, scores can cost it weight, and it has promised no privacy that
    a number without noise would break.
    """
    proposal = study.proposal
    params = proposal.genesis.params
    may_be_trained = proposal.start is not None or study.has_foreign_code
    is_private = dataset.epsilon is not None or params.privacy.noise > 0
    return bool(proposal.rounds) and may_be_trained and is_trust_by_evidence(params) and not is_private


def release_fit(study: ProposedStudy, dataset: DatasetPolicy, check: Check) -> FirstFit | None:
    """Return what the site publishes of the fit that its check has measured, or None if it publishes nothing."""
    fit = check.fit
    if fit is None or not asks_for_fit(study, dataset) or min(check.trained, check.validated) < dataset.min_patients:
        return None

    # The study's own code has computed both numbers, so it must not be able to hide more than a few bits in them.
    percent = STEP_PERCENT * round(min(max(fit.percent, 0), 100) / STEP_PERCENT)
    examples = 2 ** (min(max(fit.examples, 1), MOST_EXAMPLES).bit_length() - 1)
    return FirstFit(study.id, percent, examples)
