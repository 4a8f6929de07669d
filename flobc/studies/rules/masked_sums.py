"""Keep the sums of a study with secure aggregation from being subtracted from other sums (STUDY-27).

Theory of operation: each sum is a linear equation for the sites' updates. Updates from different models are
similar, and a proposer chooses the first model, so all equations count as having the same unknowns. Repeating one
equation isolates no update, but any other equation may. Much changes a site's factor in it: members and their sizes,
but also epochs, batch size and learning rate, or a schema that drops some of its rows. So two trainings *conflict* if
one of them is masked, unless they are equal in all of this.

So and others (AAAI 2023, arXiv 2106.03328) describe the attack on sums with changing members.
"""

from dataclasses import dataclass
from hashlib import sha256

from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.study_proof.records import Proposal


@dataclass(frozen=True)
class SumTerms:
    """What decides each site's part in the sums of a training. The defaults stand for an unknown training.

    Attributes:
        trainers: The names of the sites that may train.
        is_masked: Whether the study has secure aggregation.
        is_fixed: Whether it is masked, and all its sums have the same members and weights.
        settings: A digest of the data set's name, the sizes, the task with code and schema, and the local training.
    """

    trainers: tuple[str, ...] = ()
    is_masked: bool = False
    is_fixed: bool = False
    settings: str = ""


def build_sum_terms(proposal: Proposal) -> SumTerms:
    """Return the terms of a training's sums."""
    genesis = proposal.genesis
    params = genesis.params
    task = (proposal.dataset, genesis.task, genesis.code, proposal.schema)
    training = (genesis.training, params.privacy.noise, params.privacy.clip)
    settings = sha256(repr((task, training, sorted(proposal.sizes.items()))).encode()).hexdigest()

    return SumTerms(
        trainers=proposal.trainers,
        is_masked=params.secure_aggregation,
        is_fixed=params.secure_aggregation and not list_variations(proposal),
        settings=settings,
    )


def list_variations(proposal: Proposal) -> list[str]:
    """Return why two masked sums of one study may differ in members or weights, as clauses; none without masks."""
    params = proposal.genesis.params
    if not params.secure_aggregation:
        return []

    variations = []
    if proposal.min_sites < len(proposal.trainers):
        variations.append("a sum may lack a site, which another site or Kafka's operator can cause (--min-sites)")
    if params.weights.weight_by != "equal" and len(proposal.sizes) < len(proposal.trainers):
        variations.append("a site's claim of examples can change the weights (--sizes, --weight-by)")

    # At a low rate, an update grows with the site's number of steps. At a high rate, it does not.
    training = decode_train_settings(proposal.genesis.training)
    if training.epochs and (training.warmup_rounds or training.schedule != "constant"):
        variations.append("the learning rate changes, and larger sites take more steps (--steps, --schedule)")
    return variations


def describe_conflict(new: SumTerms, old: SumTerms, name: str, *, has_other_data: bool = False) -> str | None:
    """Return a clause about whose updates two trainings reveal together, or None if they do not conflict.

    Args:
        new: The terms of the proposed training.
        old: The terms of an earlier training.
        name: The earlier study's name.
        has_other_data: Whether this site's files differ between the two.

    Examples:
        >>> three, four = (SumTerms(tuple(names), is_masked=True, is_fixed=True) for names in ("abc", "abcd"))
        >>> describe_conflict(three, four, "risk")
        'risk has other sites, so both studies together can reveal updates, above all of d'
    """
    if not (new.is_masked or old.is_masked):
        return None

    if not old.trainers:
        cause = "has terms that this site no longer knows"
    elif new.is_masked != old.is_masked:
        cause = "has masks, and this study has none" if old.is_masked else "has no masks"
    elif not (new.is_fixed and old.is_fixed):
        cause = "may have other sites or weights in a sum"
    elif new.trainers != old.trainers:
        cause = "has other sites"
    elif new.settings != old.settings:
        cause = "has another data set, task, weighting or local training"
    elif has_other_data:
        return f"{name} had other data here, so both studies together can reveal how this site's update has changed"
    else:
        return None

    masked_sites = {site for terms in (new, old) if terms.is_masked for site in terms.trainers}
    # The sites that train in only one of the two studies are the most exposed. The others are exposed too if the
    # weights differ, or together with a third study.
    in_only_one_study = masked_sites & (set(new.trainers) ^ set(old.trainers))
    revealed_updates = (
        f"updates, above all of {_join(in_only_one_study)}"
        if in_only_one_study
        else f"the updates of {_join(masked_sites)}"
    )
    return f"{name} {cause}, so both studies together can reveal {revealed_updates}"


def _join(names: set[str]) -> str:
    return ", ".join(sorted(names))
