"""A site's own file: its slots, its data sets with their budgets, and its rules of standing consent (STUDY-9)."""

import functools
import json
from collections.abc import Iterator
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
"""An update from few examples reveals them (`flobc docs privacy`). The default training takes just as many."""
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

    def find_objection(self, study: ProposedStudy, site: str, delta: float, *, is_reviewed: bool) -> str | None:
        """Return a clause about the first condition on the proposal that does not hold at this site, or None.

        Args:
            study: The proposal, with its proposer.
            site: This site's name. Further conditions apply if the study lists it as a trainer.
            delta: The data set's delta, at which ``max_epsilon`` holds.
            is_reviewed: Whether a steward has approved this code, task, schema and common examples for this data set.
        """
        return next(self._list_objections(study, site, delta, is_reviewed=is_reviewed), None)

    def _list_objections(self, study: ProposedStudy, site: str, delta: float, *, is_reviewed: bool) -> Iterator[str]:
        proposal = study.proposal
        if "proposers" in self.model_fields_set and study.proposer not in self.proposers:
            yield f"the rule is not for {study.proposer}"
        if self.code == "approved-before" and not is_reviewed:
            yield "no steward has approved this code, task and schema"
        if self.code == "none" and study.has_foreign_code:
            yield "the study has code"

        # Eligibility criteria need a steward, because the cohorts of two sets of criteria can differ by one patient.
        if study.options and study.options.where:
            yield "the study has criteria of eligibility"
        # Unusual codes can select patients too: a schema can declare any value missing, such as one patient's number.
        if not is_reviewed and has_unusual_codes(proposal.schema):
            yield "the schema has unusual codes"
        # If too few sites train, they can choose the model's weights, and chosen weights can probe the data.
        if proposal.rounds and proposal.min_sites < self.min_sites:
            yield f"the study may start with {proposal.min_sites} sites, and min_sites is {self.min_sites}"

        if site in proposal.trainers:
            # Common examples steer the scores, and their shares decide how much a single patient counts in these.
            if proposal.common_examples and not is_reviewed:
                yield "the study has common examples"
            yield from self._list_training_objections(study, delta)
        elif self.max_epsilon is not None:
            yield "this site would only report, without the noise that max_epsilon requires"

    def _list_training_objections(self, study: ProposedStudy, delta: float) -> Iterator[str]:
        """Yield why a training is not cautious enough for this site to take part without its steward."""
        proposal = study.proposal
        params = proposal.genesis.params

        if not get_protection(params).is_confidential:
            yield "the updates are not encrypted"
        yield from list_variations(proposal)
        if proposal.keep_updates:
            yield "the validators would keep the updates"
        if params.aggregation.rule != MEAN:
            yield f"the updates are combined by {params.aggregation.rule}"
        # With one huge size, a site would control the model, and the public models would reveal its updates.
        if proposal.sizes != study.approved_sizes or params.weights.weight_by == "claims":
            yield "the weights do not follow the approved sizes"
        if proposal.known_to_differ:
            yield "the study names sites as known to differ"
        if proposal.min_validators < self.min_validators:
            yield f"the study needs only {proposal.min_validators} of the {self.min_validators} min_validators"

        training = decode_train_settings(proposal.genesis.training)
        if not (params.privacy.noise or training.epochs) and training.fewest_examples < self.min_examples:
            yield f"an update learns from {training.fewest_examples} examples, and min_examples is {self.min_examples}"
        if proposal.rounds > self.max_rounds:
            yield f"the study has {proposal.rounds} rounds, and max_rounds is {self.max_rounds}"

        if self.max_epsilon is not None:
            # This is at the site's delta, because the proposer could choose a delta that makes epsilon look small.
            epsilon = get_epsilon(PrivacyParams(params.privacy.noise, delta=round(delta * PICO)), proposal.rounds)
            if epsilon is None or epsilon > self.max_epsilon:
                cost = "adds no noise" if epsilon is None else f"has the epsilon {epsilon:.3g}"
                yield f"the study {cost}, and max_epsilon is {self.max_epsilon:g}"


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
