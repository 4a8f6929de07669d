"""Turns a researcher's options into a proposal. This runs the task's code, so only the researcher's command does it."""

import secrets
import shlex
import sys
import tempfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import chdir, contextmanager, nullcontext, redirect_stdout
from dataclasses import dataclass, field, replace
from pathlib import Path

from flobc.adapters.filesystem.stores import encode_model
from flobc.config.parameters import Given
from flobc.config.value_types import NO_COMMON_EXAMPLES
from flobc.errors import UsageError
from flobc.learning.data.task_uri import TaskUri
from flobc.learning.frameworks.script.common_values import require_public
from flobc.learning.task_api.common_examples import encode_common_examples
from flobc.learning.task_api.computed_tensors import compute_sketch
from flobc.learning.task_api.task import Vector
from flobc.learning.user_code.task_code import COMMON_SUFFIX, find_task_code
from flobc.learning.user_code.task_names import SCRIPT, split_flower_name, split_script_name
from flobc.preparation.genesis_builder import (
    FEWEST_HIDING,
    build_genesis,
    has_default_auc,
    list_first_vectors,
    warn_of_single_step,
)
from flobc.preparation.resolve import explain_masking_minimum, resolve
from flobc.protocol.chain_metric import ACCURACY
from flobc.protocol.encoding import compute_digest
from flobc.protocol.params import MIN_MASKED_UPDATES
from flobc.protocol.sync_schemes import SyncParams, count_needed
from flobc.studies.results.disclosure import release
from flobc.studies.results.figures import SiteFigures
from flobc.studies.results.measuring import describe_site, is_cheap_alone
from flobc.studies.rules.board import MAX_OPEN_PROPOSALS
from flobc.studies.rules.policy import FEWEST_VALIDATORS
from flobc.studies.site.common_examples import choose_common_examples
from flobc.studies.site.earlier_model import Origin, continue_task, has_room, start_from
from flobc.studies.site.proposal_disclosure import Sample, describe_data, describe_model, reading_public_examples
from flobc.study_proof.federation import Card, FederationVersion
from flobc.study_proof.proposals import SCHEMA, find_options, name_fold
from flobc.study_proof.records import Proposal
from flobc.text.did_you_mean import suggest

_SERIES_DEADLINE_GAP_S = 24 * 3600
"""The time between the deadlines in a series. After the default week, standing consent still covers the eighth."""

OnTooLarge = Callable[[bytes, Vector], None]


@dataclass(frozen=True)
class Terms:
    """What a proposal says beside its task and settings. ``Proposal`` explains the fields that are not listed here.

    Attributes:
        sites: The invited sites. By default, all members with the data set are invited; to a validation, only those
            that did not train the model, if there are any.
        min_sites: The fewest sites with which the study starts. The default suits standing consent.
        min_validators: The fewest validators with which it starts. The default suits standing consent.
        sizes: These replace the approved sizes of the sites that they name. With None, the study has no agreed sizes.
        is_training: Whether the study has rounds.
        compare_alone: Whether each site also trains alone. It always does so for a small model.
        common_examples: ``none``, ``from-data``, or the absolute path of examples that all members may see.
    """

    name: str
    purpose: str
    dataset: str
    deadline_s: int
    sites: tuple[str, ...] = ()
    min_sites: int | None = None
    min_validators: int | None = None
    sizes: Mapping[str, int] | None = field(default_factory=dict)
    known_to_differ: tuple[str, ...] = ()
    is_training: bool = True
    held_out: tuple[str, ...] = ()
    compare_alone: bool = False
    keep_updates: bool = False
    common_examples: str | None = None


def build_proposal(
    version: FederationVersion,
    terms: Terms,
    task: str | TaskUri,
    given: Given,
    sample: Sample,
    origin: Origin | None = None,
    *,
    on_too_large: OnTooLarge = lambda _digest, _vector: None,
) -> Proposal:
    """Build the proposal of one study.

    Args:
        version: The federation's present members.
        terms: The study's name, purpose, data set and sites.
        task: The name of a task, or a no-code task.
        given: The researcher's parameters for the chain and the training.
        sample: The data from which the model may be described.
        origin: The earlier model from which the study starts, if any.
        on_too_large: Gets each first vector for which the proposal has no room, so that the caller can send it.

    Returns:
        The unsigned proposal. Its genesis has a fresh salt, and no members yet.

    Raises:
        UsageError: If no chain can run with these values, or the proposal would reveal a person.
    """
    invited_cards = _choose_sites(version, terms, origin)
    training_cards = [card for card in invited_cards if card.name not in terms.held_out]
    if not training_cards:
        raise UsageError("--hold-out leaves no site to train; to measure a model, use --start-from with --rounds 0.")

    is_masked = bool(given.get("secure_aggregation"))
    min_sites = _choose_min_sites(terms, training_cards, is_masked=is_masked)
    if is_masked and _lacks_sizes(terms, training_cards):  # otherwise one site's claim could move the others' weights
        given = {"weight_by": "equal", **given}
    if terms.common_examples not in (None, NO_COMMON_EXAMPLES):  # so that it is refused if nothing would read it
        given = {**given, "common_examples": terms.common_examples}

    schema = b""
    if isinstance(task, TaskUri):
        task = task if origin is None else continue_task(origin, task)
        schema = _derive_schema(task, given, sample, origin)

    with _entering_task(task, terms.dataset, schema, sample) as (task_name, data_directory):
        fixed_settings = {
            "task": task_name,
            "data_dir": data_directory,
            "trainers": len(training_cards),
            "sync": "bsp",
            "min_updates": min_sites,
            "min_attendance": 0,  # no plan could lower it, so only the minimum to which the sites consent may stop them
        }
        settings, workload = resolve({**_inherit_settings(origin), **given, **fixed_settings}, purpose="study")
        can_compare = workload.row_task is not None
        if terms.compare_alone and not can_compare:
            raise UsageError(f"{workload.name} shows no test examples to compare on; leave --compare-alone out.")

        common = None
        if terms.is_training:
            common = choose_common_examples(terms.common_examples, sample.examples, settings, workload)

        # The genesis has no validators and trainers yet, because their keys come with the sites' consents.
        genesis, first_model = build_genesis(settings, workload, (), (), common_examples=common)
        if has_default_auc(genesis.metric, workload):  # blocks would show it for sites with too few events
            genesis = replace(genesis, metric=ACCURACY)
        vectors = list_first_vectors(workload, genesis, first_model)
        warn_of_single_step(settings.training, settings.params)
        code = find_task_code(task_name)
        files = {} if code is None else code.read_files()

    trainers = [card.name for card in training_cards] if terms.is_training else []
    approved_sizes = (
        version.get_sizes(terms.dataset, trainers) if genesis.params.weights.weight_by == "examples" else {}
    )
    proposal = Proposal(
        version=compute_digest(version),
        name=terms.name,
        purpose=terms.purpose,
        sites=tuple(card.name for card in invited_cards),
        dataset=terms.dataset,
        rounds=settings.rounds if terms.is_training else 0,
        min_sites=min_sites,
        min_validators=_choose_min_validators(terms, training_cards),
        deadline_s=terms.deadline_s,
        seed=settings.seed,
        genesis=replace(genesis, salt=secrets.token_bytes(len(genesis.salt))),
        files=files,
        requirements=() if code is None else code.requirements,
        schema=schema,
        sizes={} if terms.sizes is None else {**approved_sizes, **terms.sizes},
        known_to_differ=terms.known_to_differ,
        held_out=terms.held_out,
        compare_alone=terms.is_training and can_compare and (terms.compare_alone or is_cheap_alone(genesis.model)),
        keep_updates=terms.keep_updates,
        common_examples=b"" if common is None else encode_common_examples(common),
    )
    if origin is not None:
        proposal = start_from(proposal, origin)
    return _add_first_vectors(proposal, vectors, on_too_large) if terms.is_training else proposal


def _add_first_vectors(proposal: Proposal, vectors: Mapping[bytes, Vector], on_too_large: OnTooLarge) -> Proposal:
    """Return the proposal with those of the task's first vectors that fit into its record (STUDY-34).

    ``on_too_large`` gets the digest and the values of each other one. Of a first model that does not fit, the proposal
    gets a sketch.
    """
    genesis = proposal.genesis
    if proposal.start is None:
        first_model = vectors[genesis.initial_model]
        if has_room(proposal, first_model.nbytes):
            proposal = replace(proposal, first_model=bytes(encode_model(first_model)))
        else:
            proposal = replace(proposal, first_model_sketch=compute_sketch(first_model))
            on_too_large(genesis.initial_model, first_model)

    computed = vectors.get(genesis.computed_tensors)
    if computed is not None:
        if has_room(proposal, computed.nbytes):
            proposal = replace(proposal, computed_tensors=bytes(encode_model(computed)))
        else:
            on_too_large(genesis.computed_tensors, computed)
    return proposal


def build_series(
    version: FederationVersion,
    terms: Terms,
    task: str | TaskUri,
    given: Given,
    sample: Sample,
    origin: Origin | None,
    *,
    on_too_large: OnTooLarge = lambda _digest, _vector: None,
) -> list[Proposal]:
    """Return the same proposal once for each invited site, with this site held out.

    The arguments are those of ``build_proposal``.

    Raises:
        UsageError: If the study has secure aggregation, or the sites are too few or too many.
    """
    if given.get("secure_aggregation"):
        raise UsageError(
            "--leave-one-site-out would undo --secure-aggregation, because the sums of its studies together reveal "
            "each site's update; use --hold-out for one site."
        )

    invited_cards = _choose_sites(version, terms, origin)
    if not 2 <= len(invited_cards) <= MAX_OPEN_PROPOSALS:
        raise UsageError(f"--leave-one-site-out needs 2 to {MAX_OPEN_PROPOSALS} sites; choose them with --sites.")

    first_proposal = build_proposal(
        version,
        replace(terms, held_out=(invited_cards[0].name,)),
        task,
        given,
        sample,
        origin,
        on_too_large=on_too_large,
    )
    uses_sizes = terms.sizes is not None and first_proposal.genesis.params.weights.weight_by == "examples"
    approved_sizes = version.get_sizes(terms.dataset, first_proposal.sites) if uses_sizes else {}
    sizes = approved_sizes | first_proposal.sizes

    return [
        replace(
            first_proposal,
            name=name_fold(terms.name, held_out_site),
            series=terms.name,
            held_out=(held_out_site,),
            deadline_s=first_proposal.deadline_s + index * _SERIES_DEADLINE_GAP_S,
            min_validators=_choose_min_validators(
                terms, [card for card in invited_cards if card.name != held_out_site]
            ),
            sizes={name: size for name, size in sizes.items() if name != held_out_site},
            known_to_differ=tuple(name for name in first_proposal.known_to_differ if name != held_out_site),
            compare_alone=terms.compare_alone,
        )
        for index, held_out_site in enumerate(first_proposal.sites)
    ]


def preview_figures(proposal: Proposal, sample: Sample) -> SiteFigures | None:
    """Return what the proposer's site would report about its patients, or None if only the site can tell.

    Raises:
        DataError: If the site's data does not fit the proposal.
    """
    options = find_options(proposal)
    if options is None or sample.own is None or sample.has_budget:
        return None
    with _arrange_data(proposal.dataset, sample.own, proposal.schema) as data:
        return release(describe_site(options, data, sample.min_patients), sample.min_patients, proposal.schema)


def _choose_min_sites(terms: Terms, training_cards: list[Card], *, is_masked: bool) -> int:
    """Return the fewest sites with which the study may start: the researcher's number, or else a default.

    >>> terms = Terms("risk", "Risk", "patients", 0)
    >>> [_choose_min_sites(terms, [None] * num_sites, is_masked=False) for num_sites in (2, 4, 5, 10)]
    [2, 3, 4, 7]
    """
    if not terms.is_training:
        default = 1
    elif is_masked:
        # If a masked sum needs every site, an attacker gains no second sum by keeping one out (STUDY-27).
        default = len(training_cards)
    else:
        # With fewer than the usual attendance, Kafka's operator could make a few dishonest sites the majority.
        default = max(min(FEWEST_HIDING, len(training_cards)), count_needed(SyncParams(), len(training_cards)))

    min_sites = terms.min_sites or default
    if min_sites > len(training_cards):
        raise UsageError(f"--min-sites is {min_sites}, but only {len(training_cards)} sites are invited; lower it.")
    if is_masked and min_sites < MIN_MASKED_UPDATES:
        raise UsageError(f"{explain_masking_minimum('site')}; invite more sites, or raise --min-sites.")
    return min_sites


def _lacks_sizes(terms: Terms, trainers: list[Card]) -> bool:
    """Return whether the researcher has given no size, and the study has no approved one for some site."""
    return not terms.sizes and (terms.sizes is None or not all(card.sizes[terms.dataset] for card in trainers))


def _choose_min_validators(terms: Terms, trainers: list[Card]) -> int:
    if not terms.is_training:
        return 0
    with_address = sum(bool(card.address) for card in trainers)
    return terms.min_validators or max(1, min(FEWEST_VALIDATORS, with_address))


def _inherit_settings(origin: Origin | None) -> Given:
    """Return the settings on which the earlier model's digest depends, and the division of the sites' examples."""
    if origin is None:
        return {}

    inherited = {"chunk_size": origin.genesis.model.chunk_size}
    if origin.study is not None:
        inherited["seed"] = origin.study.proposal.seed
    return inherited


def _derive_schema(task: TaskUri, given: Given, sample: Sample, origin: Origin | None) -> bytes:
    if origin is None or origin.encoding is None:
        is_private = bool(given.get("dp_epsilon") or given.get("dp_noise_multiplier"))
        return describe_data(task, sample, is_private=is_private)
    if origin.study is None:
        return describe_model(origin.encoding, sample)
    return origin.study.proposal.schema


def _choose_sites(version: FederationVersion, terms: Terms, origin: Origin | None) -> list[Card]:
    """Return the cards of the sites to invite: those that the researcher has named, or else all with the data set.

    By default, a validation leaves out the sites that have trained the earlier model, unless no other site remains.
    """
    cards = {card.name: card for card in version.cards if terms.dataset in card.sizes}
    if not cards:
        all_datasets = sorted({name for card in version.cards for name in card.sizes})
        raise UsageError(
            f"No member has a data set {terms.dataset!r}{suggest(terms.dataset, all_datasets)} "
            "See: flobc federation show"
        )

    requested_names = (*terms.sites, *terms.held_out)
    for name in requested_names:
        if name not in cards:
            raise UsageError(
                f"{name} is not a member with the data set {terms.dataset}; choose among {', '.join(cards)}."
            )

    if terms.sites:
        return [card for name, card in cards.items() if name in requested_names]
    earlier_trainers = origin.trainers if origin and not terms.is_training else ()
    return [card for name, card in cards.items() if name not in earlier_trainers] or list(cards.values())


@contextmanager
def _entering_task(task: str | TaskUri, dataset: str, schema: bytes, sample: Sample) -> Iterator[tuple[str, Path]]:
    """Context manager: set up the folders in which the proposer can load a task just as a site will.

    A task with code is loaded from its own folder, which becomes the working directory.

    Yields:
        The name that the task has at a site, and the directory with its data.
    """
    if isinstance(task, TaskUri):
        with _arrange_data(dataset, sample.path, schema) as data_directory:
            # The schema says which columns are unused, so other sites need not have them.
            yield str(replace(task, path=dataset, schema=SCHEMA if schema else "", drop=())), data_directory
        return

    task_name, folder = _locate_code(task)
    examples_context = nullcontext(sample.path) if find_task_code(task) is None else reading_public_examples(sample)
    with (
        examples_context as examples,
        _arrange_data(dataset, examples, schema) as data_directory,
        chdir(folder),
        redirect_stdout(sys.stderr),  # the task's code may print, and stdout is for results
    ):
        yield task_name, data_directory / dataset


def _locate_code(task: str) -> tuple[str, Path]:
    """Return the name that a task has inside the folder of its code, and this folder."""
    code = find_task_code(task)
    if code is None:
        return task, Path.cwd()

    for path in code.files:
        if path.name.endswith(COMMON_SUFFIX):
            require_public(path)

    prefix, colon, rest = task.partition(":")
    if prefix == SCRIPT:
        file, arguments = split_script_name(rest)
        return f"{SCRIPT}:{shlex.join([Path(file).name, *arguments])}", code.folder
    if prefix == "flower":
        return f"flower:. {split_flower_name(rest)[1]}".rstrip(), code.folder
    return f"{Path(prefix).name}{colon}{rest}", code.folder


@contextmanager
def _arrange_data(dataset: str, source: Path | None, schema: bytes) -> Iterator[Path]:
    """Context manager: yield a directory in which the task finds the proposer's data as it will find a site's."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name, dataset)
        if source is not None and source.is_dir():
            folder.symlink_to(source)
        else:
            folder.mkdir()
            if source is not None:
                (folder / f"{dataset}{source.suffix}").symlink_to(source)
        Path(name, SCHEMA).write_bytes(schema)
        yield Path(name)
