"""Let a new chain begin only once its user has decided about each site that its first model does not serve."""

from collections.abc import Sequence

import numpy as np

from flobc.config.value_types import NO_TRAINERS
from flobc.errors import Choice, DecisionError
from flobc.learning.data.task_uri import PREFIX, is_pretrained, parse_data_name
from flobc.learning.learners.port import Learner, Learners
from flobc.learning.learners.shards import Shards, get_groups
from flobc.learning.learners.site_fit import (
    ACCEPT,
    LEAVE_OUT,
    PROTECT,
    Fit,
    choose_examples,
    describe_unserved,
    find_unserved,
    measure_fit,
)
from flobc.learning.task_api.model_spec import build_layout
from flobc.preparation.genesis_builder import PreparedChain
from flobc.preparation.run_sites import name_sites
from flobc.preparation.site_names import select_sites
from flobc.protocol.params import is_trust_by_evidence


def require_decisions(prepared: PreparedChain, learners: Learners, *, can_leave_out: bool) -> None:
    """Measure the first model at each site of the data. Shards that a scheme has drawn at random are no sites.

    Args:
        prepared: The new chain.
        learners: Its nodes' learners.
        can_leave_out: Whether the command has ``--leave-out``.

    Raises:
        DecisionError: If a site is served far worse than the others, and is neither known to differ nor accepted.
        ParameterError: If ``--accept-sites`` names no site.
    """
    settings = prepared.settings
    params = prepared.genesis.params
    shards = learners.shards
    if shards is None:
        return

    trainer_groups = get_groups(shards.trainers)
    all_groups = [group for groups in trainer_groups for group in groups]
    accepted_groups = set(select_sites("accept_sites", settings.accept_sites, all_groups))
    if not (trainer_groups and is_trust_by_evidence(params)) or not (names := name_sites(settings, shards)):
        return

    kind, _, data_name = prepared.genesis.task.partition(":")
    if kind == PREFIX and settings.start_from is None and not is_pretrained(parse_data_name(data_name).model):
        return  # its weights are random, and with few inputs they can fit some sites by chance

    fits = _measure_sites(prepared, learners.test, shards, names)
    decided = {
        name
        for name, groups, trainer in zip(names, trainer_groups, prepared.trainers, strict=True)
        if trainer.public_key in params.scoring.known_to_differ or not accepted_groups.isdisjoint(groups)
    }
    undecided = [name for name in find_unserved(fits) if name not in decided]
    if not undecided:
        return

    def add_sites(earlier_value: str) -> str:
        return ",".join(undecided if earlier_value == NO_TRAINERS else [earlier_value, *undecided])

    choices = [
        Choice(PROTECT, {"--known-to-differ": add_sites(settings.known_to_differ)}),
        Choice(ACCEPT, {"--accept-sites": add_sites(settings.accept_sites)}),
    ]
    if can_leave_out:
        options = {"--leave-out": add_sites(settings.leave_out), "--trainers": str(settings.trainers - len(undecided))}
        choices.append(Choice(LEAVE_OUT, options))
    raise DecisionError(describe_unserved(fits, undecided), choices)


def _measure_sites(prepared: PreparedChain, learner: Learner, shards: Shards, names: Sequence[str]) -> dict[str, Fit]:
    """Return the first model's fit to each trainer's site by its name, where it can be measured."""
    splits = shards.splits
    assert splits is not None
    num_trained = build_layout(prepared.genesis.model).trained

    fits = {}
    for name, groups, train in zip(names, get_groups(shards.trainers), shards.trainers, strict=True):
        validation = train
        if splits.validation_groups is not None:
            validation = splits.validation[np.flatnonzero(np.isin(splits.validation_groups, groups))]
        site = learner.with_examples(choose_examples(train, validation))
        if fit := measure_fit(site, prepared.initial_model, num_trained):
            fits[name] = fit
    return fits
