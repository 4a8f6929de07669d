"""``flobc study propose``."""

import dataclasses
import tempfile
import time
from pathlib import Path
from typing import Any

from flobc.adapters.filesystem.site_requests import SiteFiles
from flobc.adapters.filesystem.stores import encode_model
from flobc.chain.model_folder import MODEL, is_study_folder
from flobc.cli.click_extensions import argument, bundle, command, flag, option
from flobc.cli.output import Console, print_fields
from flobc.cli.run_options import (
    NOT_FOR_SYSTEMS,
    SERVICE_PARAMETERS,
    OwnData,
    describe_task,
    own_data_options,
    parameter_options,
)
from flobc.cli.shared_options import NAME, SENTENCE
from flobc.cli.site_location import SiteLocation, ask_site, find_study, read_running, site_options
from flobc.config.parameters import OPTIONS, PARAMETERS, Given
from flobc.config.value_types import (
    FROM_DATA,
    NO_COMMON_EXAMPLES,
    NO_SIZES,
    NO_TRAINERS,
    duration,
    expand_path,
    names,
    text,
    whole,
)
from flobc.errors import UsageError
from flobc.learning.data.held_out_shares import parse_split
from flobc.learning.task_api.common_examples import EXAMPLES_PER_CLASS
from flobc.learning.task_api.task import Vector
from flobc.ports.sites import SiteClient
from flobc.studies.rules.board import MAX_OPEN_PROPOSALS
from flobc.studies.rules.masked_sums import list_variations
from flobc.studies.site.audit_log import describe_proposal
from flobc.studies.site.directory import name_given_vector
from flobc.studies.site.earlier_model import Origin, export_last_model, load_origin
from flobc.studies.site.overview import Overview, StudyView
from flobc.studies.site.proposal_disclosure import Sample, find_sample, require_other_data
from flobc.studies.site.proposing import Terms, build_proposal, build_series, preview_figures
from flobc.studies.site.public_files import copy_results, read_study
from flobc.studies.site.report_preview import show_figures
from flobc.studies.site.review import (
    compute_review_digest,
    describe_tolerance,
    describe_views,
    list_sources,
    show_design,
    show_weights,
)
from flobc.studies.site.unusual_sites import advise_on_sites
from flobc.study_proof.documents import explaining, validate_names, validate_text
from flobc.study_proof.records import Proposal
from flobc.text.formatting import show_text

ANSWER_WITHIN_MS = 7 * 24 * 3_600_000
_BY_MEMBERS = "the sites that consent are the members; leave it out, or choose them with --sites"
_REFUSED = {
    **NOT_FOR_SYSTEMS,
    **{
        item.flag: f"{reason}; leave it out"
        for item in OPTIONS.values()
        if (reason := item.declared.refused.get("study"))
    },
    **dict.fromkeys(("--trainers", "--validators", "--admission", "--max-trainers", "--max-joins"), _BY_MEMBERS),
    **dict.fromkeys(("--partition", "--validator-partition"), "each site has its own data; leave it out"),
    "--sync": "only bsp counts the sites of a round; leave it out",
    **dict.fromkeys(("--min-updates", "--min-attendance"), "--min-sites sets it; use that"),
    "--data-dir": "--data names the examples from which the model is described; use that",
    "--task": "the task follows the study's name; write flobc study propose NAME TASK",
    "--accept-sites": "the sites measure the first model before they consent; leave it out until flobc study start",
    "--leave-out": "--sites names the invited sites; use that",
    "--attack": "services contain no attacks; leave it out, or use flobc run",
}
_AMONG_TERMS = ("sizes", "known_to_differ", "common_examples")
_PARAMETERS = [item for item in SERVICE_PARAMETERS if item.flag not in _REFUSED and item.name not in _AMONG_TERMS]
_COMMON = (
    "--dir",
    "--release",
    "--dataset",
    "--purpose",
    "--label",
    "--schema",
    "--rounds",
    "--dp-epsilon",
    "--sites",
    "--hold-out",
    "--leave-one-site-out",
    "--start-from",
    "--where",
    "--dry-run",
)
_TERMS = "the study"
_DATASET = text("a name", metavar="DATASET")


def _read_terms(
    name: str,
    sites: str | None,
    sizes: str | None,
    known_to_differ: str | None,
    common_examples: str | None,
    hold_out: str | None,
    answer_within: int,
    **terms: Any,
) -> Terms:
    """Return a study's terms from the command's options. ``answer_within`` is in milliseconds."""
    with explaining("The study cannot be proposed"):
        validate_names(name)
        validate_text("its purpose", terms["purpose"])
    if common_examples is not None and common_examples not in (FROM_DATA, NO_COMMON_EXAMPLES):
        common_examples = str(expand_path(common_examples).absolute())  # a task's code runs in its own folder

    return Terms(
        name=name,
        deadline_s=int(time.time()) + answer_within // 1000,
        sites=tuple(sites.split(",")) if sites else (),
        known_to_differ=() if known_to_differ in (None, NO_TRAINERS) else tuple(str(known_to_differ).split(",")),
        held_out=tuple(sorted(set(hold_out.split(",")))) if hold_out else (),
        sizes=_read_sizes(sizes),
        common_examples=common_examples,
        **terms,
    )


def _read_sizes(sizes_option: str | None) -> dict[str, int] | None:
    """Return the numbers of ``--sizes`` by site, or None for ``--sizes none``."""
    if sizes_option == NO_SIZES:
        return None
    if not sizes_option:
        return {}
    pairs = (item.partition("=") for item in sizes_option.split(","))
    return {site: whole(1, 10**15).read(f"The size of {site}", size) for site, _, size in pairs}


_terms_options = bundle(
    "terms",
    _read_terms,
    (
        "name",
        "dataset",
        "purpose",
        "sites",
        "hold_out",
        "min_sites",
        "min_validators",
        "sizes",
        "known_to_differ",
        "common_examples",
        "compare_alone",
        "keep_updates",
        "answer_within",
    ),
    argument("name", NAME),
    option("--dataset", _DATASET, "the name of the sites' data set", required=True, section=_TERMS),
    option("--purpose", SENTENCE, "what the study is for, in a sentence for stewards", required=True, section=_TERMS),
    option(
        "--sites", text("names", metavar="NAMES"), "the invited sites (default: all with the data set)", section=_TERMS
    ),
    option(
        "--hold-out",
        text("names", metavar="NAMES"),
        "sites that do not train, and only measure the model",
        section=_TERMS,
    ),
    option(
        "--min-sites",
        whole(1, 256),
        "fewest sites of the study, and of each step (default: two thirds, at least 3; with secure aggregation: all; "
        "without training: 1)",
        section=_TERMS,
    ),
    option("--min-validators", whole(1, 256), "fewest sites that also validate (default: 2)", section=_TERMS),
    option(
        "--sizes",
        text("sizes", metavar="SIZES"),
        "other numbers of examples than the approved ones, as SITE=N,SITE=N, or none; this needs every steward",
        section=_TERMS,
    ),
    option(
        "--known-to-differ",
        names("sites' names"),
        "sites whose low scores cost no trust, because their data is known to differ; this needs every steward",
        section=_TERMS,
    ),
    option(
        "--common-examples",
        PARAMETERS["common_examples"].kind,
        f"publish {EXAMPLES_PER_CLASS} examples of each class for all validators: from a public file or folder; "
        "from-data: from --data, if that is public; or none (default); this needs every steward",
        section=_TERMS,
    ),
    flag("--compare-alone", "let each site also train alone (default: only for a small model)", section=_TERMS),
    flag("--keep-updates", "let validators keep the updates for an auditor; this needs every steward", section=_TERMS),
    option(
        "--answer-within",
        duration(1000),
        "time for answers (default: a week)",
        default=ANSWER_WITHIN_MS,
        show_default=False,
        section=_TERMS,
    ),
)


@command(
    common=_COMMON,
    refused=_REFUSED,
    example='study propose relapse --dataset patients --label relapse --purpose "Predict a relapse" --dir north',
)
@_terms_options
@argument("task", text("a task", metavar="TASK"), required=False)
@option(
    "--rounds",
    whole(0, 2**32 - 1),
    "number of rounds; 0: only describe and measure (default: as for flobc run)",
    section=_TERMS,
)
@flag("--leave-one-site-out", "propose one study for each site, in which it is held out", section=_TERMS)
@flag("--dry-run", "show what would be published, and publish nothing", section=_TERMS)
@flag("--schema-is-public", "state that --schema reveals no person, so that all members may see it", section=_TERMS)
@site_options
@parameter_options(_PARAMETERS)
@own_data_options
def propose(
    terms: Terms,
    task: str | None,
    rounds: int | None,
    leave_one_site_out: bool,
    dry_run: bool,
    schema_is_public: bool,
    location: SiteLocation,
    given: Given,
    own_data: OwnData,
    console: Console,
) -> None:
    """Propose the study NAME to the sites with its data set. It starts when they have answered.

    TASK is your own task, such as task.py. Without it, the study learns from a table, chats or images, and has no code.
    All members read the proposal. It describes this site's data set, or --data, without what only a few persons have.
    A TASK, and a data set with a privacy budget, are described only by a public --schema or public --data.

    With --rounds 0, the sites only describe their patients. With --start-from STUDY too, they validate its model.
    """
    if schema_is_public and own_data.schema is None and own_data.start_from is None:
        raise UsageError("--schema-is-public has no effect without --schema; leave it out.")
    terms = dataclasses.replace(terms, is_training=rounds != 0)
    _validate_design(terms, given, is_series=leave_one_site_out)
    _validate_task(task, own_data)
    if rounds:
        given = {**given, "rounds": rounds}

    with location.open() as client:
        overview = read_running(client)
        sample = find_sample(location.root, overview.datasets, terms.dataset, own_data.data, own_data.schema)
        sample = dataclasses.replace(sample, is_schema_public=schema_is_public)
        if terms.common_examples and terms.common_examples not in (FROM_DATA, NO_COMMON_EXAMPLES):
            require_other_data(location.root, overview.datasets, Path(terms.common_examples))

        # The sample shows which kind of data the task reads. With --start-from, the earlier model decides that.
        sample_path = None if own_data.start_from else sample.path
        study_task = task or describe_task(own_data, terms.dataset, own_data.model or "", sample_path)
        origin = None
        if own_data.start_from is not None:
            origin = _find_origin(client, overview, own_data.start_from, location.root)
        if origin is not None and not origin.is_delivered:
            console.warn("No study has delivered the earlier model, so every steward must decide about this one.")

        version = overview.federation.newest
        large: dict[bytes, Vector] = {}
        arguments = (version, terms, study_task, given, sample, origin)
        if leave_one_site_out:
            proposals = build_series(*arguments, on_too_large=large.__setitem__)
        else:
            proposals = [build_proposal(*arguments, on_too_large=large.__setitem__)]
        _require_room(overview, terms.name, proposals)

        if dry_run:
            _print_advice(client, overview, terms, proposals[0], console)
            _print_dry_run(overview, proposals, sample, console)
            return
        _give_vectors(location, overview, proposals, large, console)
        views = _publish(client, proposals, console)
        _print_advice(client, overview, terms, proposals[0], console)

    for clause in (*list_variations(proposals[0]), *views[0].conflicts):
        console.warn(f"Stewards must decide about this study, because {clause}.")
    hint = (
        f"Proposed to {', '.join(proposals[0].sites)}. Each steward reviews it with: flobc study approve {terms.name}"
        f"   Follow it with: flobc study show {terms.name} {location.describe_options()}"
    )
    console.answer(describe_views(views), compute_review_digest(views).hex(), hint=hint)


def _print_advice(client: SiteClient, overview: Overview, terms: Terms, proposal: Proposal, console: Console) -> None:
    """Say whether a training tolerates a lying site, and which sites it should name as known to differ."""
    if not terms.is_training:
        return

    version = overview.federation.newest
    validators = [card.name for card in version.cards if card.address and card.name in proposal.trainers]
    console.say(f"a lying site: {describe_tolerance(proposal, version, len(validators), is_started=False)}")

    # In a series, every invited site trains in some study.
    whole_study = dataclasses.replace(proposal, held_out=terms.held_out, known_to_differ=terms.known_to_differ)
    if advice := advise_on_sites(client, overview, whole_study, None):
        console.warn(f"The site {advice}.")


def _give_vectors(
    location: SiteLocation,
    overview: Overview,
    proposals: list[Proposal],
    vectors: dict[bytes, Vector],
    console: Console,
) -> None:
    """Hand the site the first vectors that are too large for the proposals, so that its validator can send them.

    Warn if the site cannot do that in every proposed study. ``vectors`` are keyed by their digests.
    """
    if not vectors:
        return

    if location.root is not None:
        for digest, vector in vectors.items():
            SiteFiles(location.root).submit("proposals", name_given_vector(digest), encode_model(vector))

    has_address = any(card.name == overview.name and card.address for card in overview.federation.newest.cards)
    studies_without_site = [proposal.name for proposal in proposals if overview.name not in proposal.trainers]
    if location.root is None or not has_address:
        console.warn(
            "The first model is too large for a proposal, and no validator gets it from here, so a study begins only "
            "if one builds exactly the same bytes. To be sure, propose it with --dir at a site that validates."
        )
    elif studies_without_site:
        console.warn(
            f"The first model is too large for a proposal, and {overview.name} has no validator in "
            f"{', '.join(studies_without_site)} to send it. That study begins only if a validator builds exactly the "
            "same bytes. If none does, stop it, and propose it on its own at a site that validates in it."
        )


def _publish(client: SiteClient, proposals: list[Proposal], console: Console) -> list[StudyView]:
    """Let the site publish the proposals, and return its view of each. For a single study, print the sites' weights."""
    for proposal in proposals:
        overview = ask_site(client, proposal)
    views = [find_study(overview, proposal.name) for proposal in proposals]

    if len(views) == 1:
        for title, value in show_weights(read_study(client, overview, views[0])):
            console.say(f"{title}: {value}")
    return views


def _validate_design(terms: Terms, given: Given, *, is_series: bool) -> None:
    """Refuse options that contradict a series of studies, or that have no effect in a study without training."""
    if is_series and terms.held_out:
        raise UsageError("--leave-one-site-out holds out each site in turn; leave out --hold-out.")

    training_options = {
        "--leave-one-site-out": is_series,
        "--hold-out": terms.held_out,
        "--min-validators": terms.min_validators,
        "--sizes": terms.sizes,
        "--known-to-differ": terms.known_to_differ,
        "--common-examples": terms.common_examples,
        "--compare-alone": terms.compare_alone,
        "--keep-updates": terms.keep_updates,
        **{PARAMETERS[name].flag: True for name in given if name != "seed"},
    }
    for name, is_given in training_options.items():
        if is_given and not terms.is_training:
            raise UsageError(f"{name} has no effect, because nothing is trained with --rounds 0; leave one out.")


def _require_room(overview: Overview, name: str, proposals: list[Proposal]) -> None:
    """Check that the studies' names are free, and that the site stays within its limit of open proposals.

    The board checks the same, but one proposal at a time, so it could accept only a part of a series.
    """
    for study_name in dict.fromkeys((name, *(proposal.name for proposal in proposals))):
        if any(view.stage != "cancelled" for view in overview.list_studies(study_name)):
            raise UsageError(f"There is already a study {study_name}; choose another name.")

    num_open_proposals = sum(view.stage == "proposed" and view.proposer == overview.name for view in overview.studies)
    if num_open_proposals + len(proposals) > MAX_OPEN_PROPOSALS:
        raise UsageError(f"{overview.name} would have more than {MAX_OPEN_PROPOSALS} open proposals; stop some.")


def _find_origin(client: SiteClient, overview: Overview, start_from: Path, root: Path | None) -> Origin:
    """Return the model that ``--start-from`` names: the one at this path, or else that of the study with this name.

    If the study's chain is stalled, its last certified model is exported. This needs the site's directory ``root``.
    """
    federation_id = overview.federation.id
    if start_from.exists():
        model_path = start_from / MODEL if is_study_folder(start_from) else start_from
        origin = load_origin(model_path, federation_id)

        source_study = overview.find_study(origin.study.proposal.name) if origin.study else None
        is_delivered = origin.is_delivered and (source_study is None or source_study.model == origin.digest)
        return dataclasses.replace(origin, is_delivered=is_delivered)

    view = find_study(overview, start_from.name)
    is_stalled = view.stage == "running" and view.progress is not None and view.progress.is_stalled
    if is_stalled and not view.files:
        if root is None:
            raise UsageError(f"A site's release cannot export the last model of {view.name}; use a site with --dir.")
        origin = load_origin(export_last_model(root, view), federation_id)
        return dataclasses.replace(origin, is_delivered=False)

    if not view.files:
        raise UsageError(f"{overview.name} has no model of {view.name}; propose this at a site that has finished it.")
    with tempfile.TemporaryDirectory() as folder:
        copy_results(client, view, Path(folder))
        return load_origin(Path(folder, MODEL), federation_id)


def _print_dry_run(overview: Overview, proposals: list[Proposal], sample: Sample, console: Console) -> None:
    """Print what the first proposal would publish, and what this site would report about its patients."""
    proposal = proposals[0]
    content = describe_proposal(proposal)
    figures = preview_figures(proposal, sample) if overview.name in proposal.sites else None

    data = {"names": [each.name for each in proposals], "sites": proposal.sites, **content}
    fields = [
        ("study", ", ".join(data["names"])),
        ("purpose", proposal.purpose),
        ("invites", ", ".join(proposal.sites)),
    ]
    data["figures"] = None if figures is None else figures.model_dump(mode="json")
    console.answer(data, (*fields, *show_design(proposal)))

    if not console.json:
        for name, source in list_sources(proposal).items():
            print(f"\n{name}:")
            for line in source.splitlines():
                print(f"  {show_text(line.expandtabs())}")
        if figures is not None:
            print(f"\nIf {overview.name} consents, its report says about its patients:")
            print_fields(tuple(show_figures(figures)))
    console.say("Nothing was published. Without --dry-run, all members and Kafka's operator can read the proposal.")


def _validate_task(task: str | None, own_data: OwnData) -> None:
    """Check that the options for the user's data fit a study and its task."""
    if own_data.data is not None and not own_data.data.exists():
        raise UsageError(f"There is no file or folder {own_data.data}; check the path.")
    if own_data.partition_by:
        raise UsageError("--partition-by has no effect, because each site has its own data; leave it out.")
    split = parse_split(own_data.split_by or "")
    if split["validation_share"] or split["test_share"]:
        raise UsageError(
            "Studies of one table hold out the same patients, or the difference of their results could reveal a few; "
            "give --split-by no shares."
        )
    if own_data.model and "/" in own_data.model and Path(own_data.model).expanduser().is_dir():
        raise UsageError("A proposal carries no pretrained model; name one of the hub, or load your own in a TASK.")
    if own_data.start_from and own_data.schema:
        raise UsageError("The earlier model decides --schema; leave it out.")

    if task is None:
        return
    for name, value in dataclasses.asdict(own_data).items():
        if name not in ("data", "start_from") and value not in (None, ()):
            raise UsageError(f"--{name.replace('_', '-')} has no effect on the task {task}; leave out one of the two.")
