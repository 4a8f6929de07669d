"""A site's own file: its slots, its data sets with their budgets, and its rules of standing consent (STUDY-9)."""

import functools
import json
from os.path import normpath
from pathlib import PurePath
from typing import Annotated, Literal, Self

from pydantic import Field, model_validator

from flobc.config.file_validation import FileModel, parsed, read_model
from flobc.config.value_types import choice, device, number, switch, text, whole
from flobc.config.yaml_loader import parse_document
from flobc.errors import DataError
from flobc.learning.data.column_encoding import has_usual_codes
from flobc.learning.data.disclosure import FEWEST_PERSONS
from flobc.learning.data.table_encoding import read_encoding
from flobc.learning.privacy.accountant import get_epsilon
from flobc.learning.task_api.train_settings import decode_train_settings
from flobc.protocol.params import PICO, PrivacyParams
from flobc.protocol.update_protection import get_protection
from flobc.studies.rules.allowed_hosts import ALLOWED_HOST
from flobc.studies.rules.board import MAX_OPEN_PROPOSALS
from flobc.studies.rules.masked_sums import list_variations
from flobc.study_proof.proposals import ProposedStudy

FEWEST_EXAMPLES = 256
"""An update from few examples reveals them (`flobc docs leakage`). The default training takes just as many."""
MEAN = "weighted_mean"
"""The only aggregation rule that uses all updates. Others may make a step from a single site's."""
FEWEST_VALIDATORS = 2
"""The default minimum, because a single validator decides alone."""


_DEVICE = device()


class Rule(FileModel):
    """Conditions under which a site consents without its steward. Without ``from``, any member may propose."""

    proposers: tuple[Annotated[str, parsed(text("a member's name"))], ...] = Field((), validation_alias="from")
    code: Annotated[Literal["none", "approved-before"], parsed(choice("none", "approved-before"))] = "none"
    # Of two sites, each can compute the other's updates from the models.
    min_sites: Annotated[int, parsed(whole(1))] = 3
    min_validators: Annotated[int, parsed(whole(1))] = FEWEST_VALIDATORS
    min_examples: Annotated[int, parsed(whole(0))] = FEWEST_EXAMPLES
    # Each round reveals more, and a study holds its slot until the last one. With 0, the site only measures.
    max_rounds: Annotated[int, parsed(whole(0))] = 200
    max_epsilon: Annotated[float | None, parsed(number(above=True))] = None

    def matches(self, study: ProposedStudy, site: str, delta: float, *, is_reviewed: bool) -> bool:
        """Return whether all conditions on the proposal hold at this site.

        Args:
            study: The proposal, with its proposer.
            site: This site's name. Further conditions apply if the study lists it as a trainer.
            delta: The data set's delta, at which ``max_epsilon`` holds.
            is_reviewed: Whether a steward has approved this code, task, schema and common examples for this data set.
        """
        proposal = study.proposal
        is_proposer_allowed = "proposers" not in self.model_fields_set or study.proposer in self.proposers
        is_code_allowed = is_reviewed if self.code == "approved-before" else not study.has_foreign_code
        if not (is_proposer_allowed and is_code_allowed):
            return False

        # Eligibility criteria need a steward, because the cohorts of two sets of criteria can differ by one patient.
        if study.options and study.options.where:
            return False
        # Unusual codes can select patients too: a schema can declare any value missing, such as one patient's number.
        if not is_reviewed and has_unusual_codes(proposal.schema):
            return False
        # If too few sites train, they can choose the model's weights, and chosen weights can probe the data.
        if proposal.rounds and proposal.min_sites < self.min_sites:
            return False

        if site in proposal.trainers:
            # Common examples steer the scores, and their shares decide how much a single patient counts in these.
            return (is_reviewed or not proposal.common_examples) and self._matches_training(study, delta)
        # This site would only measure. Its report has no noise, so a rule that limits epsilon cannot cover it.
        return self.max_epsilon is None

    def _matches_training(self, study: ProposedStudy, delta: float) -> bool:
        """Return whether a training is cautious enough for this site to take part without its steward.

        Updates must be confidential and not kept, and be averaged with the approved sizes. The rule's limits on
        validators, examples, rounds and epsilon must hold.
        """
        proposal = study.proposal
        params = proposal.genesis.params

        # Epsilon is computed at the site's delta, because the proposer could choose a delta that makes it look small.
        epsilon = get_epsilon(PrivacyParams(params.privacy.noise, delta=round(delta * PICO)), proposal.rounds)
        training = decode_train_settings(proposal.genesis.training)
        uses_all_examples = bool(params.privacy.noise or training.epochs)

        return (
            get_protection(params).is_confidential
            and not list_variations(proposal)
            and not proposal.keep_updates
            and params.aggregation.rule == MEAN
            # With one huge size, a site would control the model, and the public models would reveal its updates.
            and proposal.sizes == study.approved_sizes
            and params.weights.weight_by != "claims"
            and not proposal.known_to_differ
            and proposal.min_validators >= self.min_validators
            and (uses_all_examples or training.fewest_examples >= self.min_examples)
            and proposal.rounds <= self.max_rounds
            and (self.max_epsilon is None or (epsilon is not None and epsilon <= self.max_epsilon))
        )


@functools.lru_cache(MAX_OPEN_PROPOSALS)  # a site applies its rules five times a second
def has_unusual_codes(schema: bytes) -> bool:
    """Return whether a proposal's schema has missing codes or limits that can select patients (STUDY-9).

    This reads no data, so that a site reveals nothing by waiting for its steward.
    """
    try:
        encoding = read_encoding(json.loads(schema), "The schema")
    except DataError, ValueError, RecursionError:  # there is none, or the site's check refuses it
        return False
    return not all(map(has_usual_codes, (encoding.label.column, *encoding.columns)))


class DatasetPolicy(FileModel):
    """A data set that the site offers to studies.

    Attributes:
        path: Its file or folder. A relative path starts at the site's directory.
        validation: Other data on which the site's validator scores.
        epsilon: The privacy budget of all studies together, or None for no budget.
        delta: The delta at which ``epsilon`` holds.
        min_patients: No count or statistic in a report describes fewer persons (STUDY-17).
        require_secure_aggregation: Whether it trains only in studies that mask its updates (STUDY-10).
        approve: The rules of standing consent. A study that matches one of them needs no steward.
    """

    path: Annotated[str, parsed(text("a path"))]
    validation: Annotated[str | None, parsed(text("a path"))] = None
    epsilon: Annotated[float | None, parsed(number(above=True))] = None
    delta: Annotated[float, parsed(number(1 / PICO, 0.1))] = PrivacyParams().delta / PICO
    min_patients: Annotated[int, parsed(whole(1))] = FEWEST_PERSONS
    require_secure_aggregation: Annotated[bool, parsed(switch(True, False))] = False
    approve: tuple[Rule, ...] = ()

    @model_validator(mode="after")
    def _check_threshold(self) -> Self:
        if self.min_patients == 2:
            raise ValueError("has min_patients 2, but a hidden count could then only be 1; use at least 3.")
        return self

    @property
    def validation_path(self) -> str | None:
        """What a validator may read. Its losses have no noise, so this is never data with a budget."""
        return self.validation or (self.path if self.epsilon is None else None)


class NodePolicy(FileModel):
    """Where a site's trainer or validator computes: its ``device``, and the ``launcher`` that starts a script."""

    device: Annotated[str | None, parsed(_DEVICE)] = None
    launcher: Annotated[str | None, parsed(text("a command"))] = None

    def list_variables(self) -> dict[str, str]:
        """Return the settings of the node's service."""
        return {f"FLOBC_{name.upper()}": value for name, value in self if value}


class SitePolicy(FileModel):
    """What a site's operator decides.

    Attributes:
        slots: How many studies run at once.
        datasets: The data sets by name.
        environment: Variables for the nodes of every study, which inherit almost none from the site.
        trainer: The device and launcher of every study's trainer, and of its checks and exports.
        validator: Those of its validator.
        readable: Further paths that every study may read, such as a cache of pretrained models.
        hosts: Further servers to which every study and job may connect, such as a model hub.
        sandbox: With ``none``, a machine runs approved code with all rights of the site.
    """

    slots: Annotated[int, parsed(whole(1, 1000))] = 1
    datasets: dict[str, DatasetPolicy] = Field(default_factory=dict)
    environment: dict[str, Annotated[str, parsed(text("a value"))]] = Field(default_factory=dict)
    trainer: NodePolicy = NodePolicy()
    validator: NodePolicy = NodePolicy()
    readable: tuple[Annotated[str, parsed(text("a path"))], ...] = ()
    hosts: tuple[Annotated[str, parsed(ALLOWED_HOST)], ...] = ()
    sandbox: Annotated[Literal["bubblewrap", "none"], parsed(choice("bubblewrap", "none"))] = "bubblewrap"

    @model_validator(mode="after")
    def _check_budgets(self) -> Self:
        paths = [path for item in self.datasets.values() for path in (item.path, item.validation) if path]
        for name, item in self.datasets.items():
            if item.epsilon is not None and sum(_overlap(item.path, path) for path in paths) > 1:
                raise ValueError(f"has a second path to the data of {name}, which would evade its budget; remove it.")
        return self

    @model_validator(mode="after")
    def _check_environment(self) -> Self:
        for name in self.environment:
            if name.upper() in ("FLOBC_HTTP_PROXY", "HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"):
                raise ValueError(f"sets {name} for studies, which connect through the site; set it for the site.")
        return self


def _overlap(first: str, second: str) -> bool:
    shorter, longer = sorted(PurePath(normpath(path)) for path in (first, second))
    return longer.is_relative_to(shorter)


@functools.lru_cache  # a site reads its policy five times a second
def parse_policy(name: str, content: str) -> SitePolicy:
    """Return the policy in the YAML text of the file ``name``.

    Raises:
        UsageError: If the text is no valid policy. The message names the line.
    """
    return read_model(SitePolicy, *parse_document(name, content, "site's policy", "`flobc docs sites`"))
