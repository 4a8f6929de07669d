"""Check that a proposal says all that would run, without running any of it (STUDY-4)."""

import io
import json
import re
import tokenize
import zlib
from dataclasses import dataclass, replace

from flobc.errors import PACKAGES
from flobc.learning.data.task_uri import BALANCED, PREFIX, TaskUri, is_pretrained, parse_data_name, validate_paths
from flobc.learning.task_api.train_settings import BUDGET_NAME, decode_train_settings
from flobc.learning.user_code.importing import compute_listing_digest
from flobc.learning.user_code.task_code import PROJECT
from flobc.learning.user_code.task_names import SCRIPT, shipped_names, split_flower_name, split_script_name
from flobc.protocol.genesis import validate_genesis
from flobc.protocol.identity import Identity
from flobc.protocol.params import is_trust_by_evidence, list_plugin_rules, omit_agreements, set_sizes
from flobc.protocol.update_protection import MASKED, get_protection, validate_protection
from flobc.protocol.versions import is_current_protocol
from flobc.study_proof.documents import require, validate_names, validate_text
from flobc.study_proof.federation import FederationFile, FederationVersion
from flobc.study_proof.records import BoardRecord, Proposal, decode_body, verify_record

SCHEMA = "schema.json"
"""The name under which a study's task finds its schema."""
_SOURCE = re.compile(r"([\w-]{1,100}/){0,8}[\w-]{1,100}\.(py|common\.json)", re.ASCII)
_ANY_VALIDATORS = tuple(sorted(Identity.from_seed(bytes([index]) * 32).public_key for index in range(2)))
_MAX_TASK_CHARACTERS = 4096
"""Enough for a name with hundreds of dropped columns. The limit bounds the time to parse it."""


@dataclass(frozen=True)
class ProposedStudy:
    """A valid proposal with its record, and the version of the federation that it names."""

    record: BoardRecord
    proposal: Proposal
    version: FederationVersion

    @property
    def id(self) -> bytes:
        """The digest to which sites consent. It also covers the federation and the proposer."""
        return self.record.digest

    @property
    def proposer(self) -> str:
        """The name of the site that proposed the study."""
        return self.version.get_card(self.record.site).name

    @property
    def approved_sizes(self) -> dict[str, int]:
        """The sizes that the members have approved, by site that trains. The proposal may have others."""
        return self.version.get_sizes(self.proposal.dataset, self.proposal.trainers)

    @property
    def options(self) -> TaskUri | None:
        """The options of a no-code task that reads the data set, or None for any other task."""
        return find_options(self.proposal)

    @property
    def pretrained(self) -> str | None:
        """The name of the model that a no-code task downloads, if any. Its author can be anyone."""
        options = self.options
        return options.model if options and is_pretrained(options.model) else None

    @property
    def has_foreign_code(self) -> bool:
        """Whether anything but FLoBC's own code would run."""
        return bool(self.proposal.files or self.pretrained)


def find_options(proposal: Proposal) -> TaskUri | None:
    """Return the options of a no-code task, or None for any other task.

    Raises:
        UsageError: The task's name has invalid options.
    """
    kind, _, rest = proposal.genesis.task.partition(":")
    return parse_data_name(rest) if kind == PREFIX else None


def read_proposal(federation: FederationFile, record: BoardRecord) -> ProposedStudy:
    """Return the study that a member of a valid federation has proposed.

    Raises:
        UsageError: No member has signed the record, or the proposal breaks a rule of STUDY-4.
    """
    require(verify_record(record, federation.id), "the proposal, with its code and settings, is not the signed one")
    proposal = decode_body(Proposal, record)
    version = federation.get_version(proposal.version)
    require(version.find_card(record.site), "the proposer is no member")

    validate_names(proposal.name, proposal.dataset, *proposal.sites)
    validate_text("the purpose", proposal.purpose)
    _validate_sites(proposal, version)
    _validate_files(proposal)
    _validate_readable(proposal)
    if is_current_protocol(proposal.genesis.version):  # the sites have judged an older one by its own rules
        _validate_agreements(proposal)
        _validate_rules(proposal, version)
        _validate_training(proposal)
        _validate_task(proposal)
    _validate_design(proposal)
    return ProposedStudy(record, proposal, version)


def _validate_readable(proposal: Proposal) -> None:
    genesis = proposal.genesis
    validate_text("the genesis", genesis.name + genesis.task + genesis.training)
    limit = _MAX_TASK_CHARACTERS
    require(len(genesis.task) <= limit, f"the task's name has more than {limit} characters")

    # Both raise an error if the text cannot be parsed.
    find_options(proposal)
    decode_train_settings(genesis.training)


def _validate_sites(proposal: Proposal, version: FederationVersion) -> None:
    """Check that the invited sites are members with the data set, and can meet the minimums of sites and validators."""
    sites = proposal.sites
    require(list(sites) == sorted(set(sites)), "the invited sites must be distinct and sorted")
    cards = {card.name: card for card in version.cards if proposal.dataset in card.sizes}
    for name in sites:
        require(name in cards, f"{name} is not a member with the data set {proposal.dataset}")

    held_out = proposal.held_out
    require(list(held_out) == sorted(set(held_out) & set(sites)), "held-out sites must be invited, distinct and sorted")
    num_counted_sites = len(sites) - len(held_out)
    require(
        1 <= proposal.min_sites <= num_counted_sites,
        f"the minimum of sites must be from 1 to the {num_counted_sites} invited",
    )

    fewest_validators = 1 if proposal.rounds else 0
    num_with_address = sum(bool(cards[name].address) for name in proposal.trainers)
    require(
        fewest_validators <= proposal.min_validators <= num_with_address,
        f"the minimum of validators must be from 1 to the {num_with_address} with an address",
    )


def _validate_design(proposal: Proposal) -> None:
    """Check that the study's rounds, its series of held-out sites and its earlier model fit its other terms."""
    genesis = proposal.genesis
    needs_rounds = proposal.held_out or proposal.compare_alone or proposal.keep_updates or genesis.params.privacy.noise
    require(proposal.rounds or not needs_rounds, "the study has terms of a training, but no rounds")

    has_common_examples = bool(proposal.common_examples)
    require(
        has_common_examples == bool(genesis.common_examples), "the proposal must have its genesis's common examples"
    )
    is_scored_jointly = proposal.rounds and genesis.params.scoring.mode == "joint"
    require(is_scored_jointly or not has_common_examples, "common examples need rounds and --scoring joint")

    if proposal.series:
        is_fold = len(proposal.held_out) == 1 and proposal.name == name_fold(proposal.series, proposal.held_out[0])
        require(is_fold, "a study of a series holds out one site, and has the name of both")

    require(len(proposal.first_model) in (0, 4 * genesis.model.size), "the first model has another size than stated")
    earlier_model = proposal.start
    if earlier_model is not None:
        if earlier_model.study:
            validate_names(earlier_model.study)
        # The vector is float32, or empty if the model does not fit into a record.
        model_bytes = 4 * genesis.model.size
        require(len(earlier_model.vector) in (0, model_bytes), "the earlier model has another size than the study's")


def name_fold(series: str, held_out: str) -> str:
    """Return the name of the study of a series that holds out this site. A checksum replaces what is too long.

    >>> name_fold("relapse", "south"), name_fold("relapse", "university-hospital-of-the-west")
    ('relapse-south', 'relapse-university-hosp-6b46f32e')
    """
    name = f"{series}-{held_out}"
    return name if len(name) <= 32 else f"{name[:23]}-{zlib.crc32(name.encode()):08x}"


def _validate_agreements(proposal: Proposal) -> None:
    """Check the agreed sizes and the sites that are known to differ: both must train, and the params must use them."""
    params = proposal.genesis.params
    require(proposal.sizes.keys() <= set(proposal.trainers), "only invited sites that train can have an agreed size")
    require(all(proposal.sizes.values()), "an agreed size cannot be 0")
    require(not proposal.sizes or params.weights.weight_by == "examples", "agreed sizes need --weight-by examples")

    differing_sites = proposal.known_to_differ
    require(set(differing_sites) <= set(proposal.trainers), "only invited sites that train can be known to differ")
    require(
        list(differing_sites) == sorted(set(differing_sites)),
        "the sites that are known to differ must be distinct and sorted",
    )
    require(
        not differing_sites or is_trust_by_evidence(params),
        "sites can be known to differ only with --scoring joint and --trust penalty",
    )


def _validate_rules(proposal: Proposal, version: FederationVersion) -> None:
    """Check that the proposal's genesis admits only sites that consent, and gives a valid chain once they have."""
    genesis = proposal.genesis
    params = genesis.params

    has_keys = genesis.trainers or genesis.validators or params != omit_agreements(params) or params.admission.operator
    is_closed = not has_keys and not genesis.names and params.admission.mode == "allowlist"
    require(is_closed, "only sites that consent may be members of a study")
    counts_sites = params.sync.scheme == "bsp" and params.sync.min_updates == proposal.min_sites
    require(counts_sites, "a study needs the scheme bsp, with its minimum of sites as min_updates")
    require(not list_plugin_rules(params), "a study cannot have plug-in rules, because stewards would not see them")
    require(not params.publish_loss, "a study cannot publish the sites' training losses")

    # The nodes' keys are not known yet, so the genesis is checked with stand-ins.
    invited_keys = {card.name: card.key for card in version.cards if card.name in proposal.sites}
    sized_params = set_sizes(params, {invited_keys[name]: size for name, size in proposal.sizes.items()})
    trainers = tuple(sorted(invited_keys.values()))
    validate_genesis(replace(genesis, params=sized_params, trainers=trainers, validators=_ANY_VALIDATORS))

    require(proposal.rounds or get_protection(params) is not MASKED, "the study has secure aggregation, but no rounds")
    # Any number of validators between these two may start the study.
    for num_validators in (proposal.min_validators, len(proposal.trainers)):
        validate_protection(params, num_validators)


def _validate_training(proposal: Proposal) -> None:
    genesis = proposal.genesis
    if genesis.params.privacy.noise:
        training = decode_train_settings(genesis.training)
        is_one_step = training.optimizer == "sgd" and training.steps == 1
        require(is_one_step, "a study with differential privacy takes one step of sgd a round")
    require(BUDGET_NAME not in json.loads(genesis.training), "a study states no budget, because its rounds give it")


def _validate_files(proposal: Proposal) -> None:
    """Check that the proposal's code is plain source files and requirements, and has the digest in its genesis."""
    files = proposal.files
    for name, content in files.items():
        require(name == PROJECT or _SOURCE.fullmatch(name), f"{name[:80]!r} is not a Python file in the study's folder")
        require(name.partition("/")[0].removesuffix(".py") not in PACKAGES, f"{name} would replace a part of FLoBC")
        require(b"\r" not in content, f"{name} has carriage returns, which can hide code on a screen")
        require(_is_utf8(content), f"{name} is not in UTF-8, so Python would read other code than a steward sees")
    require(len({name.lower() for name in files}) == len(files), "the names of two files differ only in case")

    for line in proposal.requirements:
        # With two spaces, a requirement could pass for a file in the digest's listing.
        is_plain = line.isprintable() and line[:1].isalnum() and "  " not in line
        require(files and is_plain, f"{line[:80]!r} is not a package that the code requires")

    digest = compute_listing_digest(files, proposal.requirements) if files else b""
    require(digest == proposal.genesis.code, "the proposal's code is not that of its genesis")


def _is_utf8(source: bytes) -> bool:
    try:
        source.decode()
        return tokenize.detect_encoding(io.BytesIO(source).readline)[0] in ("utf-8", "utf-8-sig")
    except UnicodeDecodeError, SyntaxError:
        return False


def _validate_task(proposal: Proposal) -> None:
    """Check that the task reads only the study's data set, and that the proposal has the schema and code it needs."""
    task = proposal.genesis.task
    validate_paths(task)

    options = find_options(proposal)
    require(options is None or not options.start_from, "a task names no earlier model, because the proposal does")
    # With other shares, two reports could differ by a few patients. A block's AUC would ignore the minimum of events.
    has_choices = options is not None and (options.validation_share or options.test_share or options.metric)
    require(not has_choices, "the task of a study chooses neither the shares of its parts nor its metric")
    expected_schema = SCHEMA if proposal.schema else ""
    require(
        (options.schema if options else "") == expected_schema,
        f"a proposal has a schema exactly if its task names {SCHEMA}",
    )
    require(options is None or options.path == proposal.dataset, f"the task reads other data than {proposal.dataset}")

    if options is not None and proposal.genesis.params.privacy.noise:
        # Otherwise one example would change the gradients of all others, and the stated epsilon would be false.
        require(options.class_weight != BALANCED, f"a study with differential privacy cannot have {BALANCED} weights")
        require(options.schema or is_pretrained(options.model), "a table with differential privacy needs a schema")

    kind, _, rest = task.partition(":")
    if kind == PREFIX or kind in shipped_names():
        require(not proposal.files, f"the task {kind} takes no code")
    else:
        require(_list_entries(kind, rest) & proposal.files.keys(), f"the proposal lacks the code of the task {task}")


def _list_entries(kind: str, rest: str) -> set[str]:
    """Return the files in the study's folder that could be the entry point of the task ``kind:rest``.

    The result is empty if the task's name points outside of that folder.
    """
    if kind == "flower":
        return {PROJECT} if split_flower_name(rest)[0] == "." else set()
    if kind == SCRIPT:
        kind = split_script_name(rest)[0]
    if "/" in kind:
        return set()
    if kind.endswith(".py"):
        return {kind}

    # What remains is the dotted name of a module or a package.
    path = kind.replace(".", "/")
    return {f"{path}.py", f"{path}/__init__.py"}
