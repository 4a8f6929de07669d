"""Write the model card of an exported model: its chain, the chain's rules, privacy, results and contributions."""

import json
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from flobc.analysis.absences import read_attendance, read_trainer_rounds
from flobc.analysis.contribution_statement import build_card_section
from flobc.analysis.problem_notices import list_site_warnings
from flobc.analysis.site_table import (
    SiteTable,
    describe_cells,
    describe_unmeasured,
    has_body,
    list_cells,
    read_site_table,
)
from flobc.chain.annotations import Annotations, SiteNodes, StudySummary
from flobc.chain.first_model import starts_from_model
from flobc.chain.privacy_spent import describe_uncounted, read_spending
from flobc.chain.readers import ChainReader
from flobc.chain.summary import read_header_metrics
from flobc.chain.trainer_rounds import describe_others
from flobc.chain.update_readers import describe_readers
from flobc.chain.validator_changes import describe_departed, name_validators
from flobc.config.run_parameters import describe_site_scores
from flobc.errors import FlobcError, OldVersionError
from flobc.learning.data.task_uri import has_time
from flobc.learning.tasks.thresholds import Threshold
from flobc.preparation.resolve import describe_params
from flobc.protocol.genesis import Genesis
from flobc.protocol.params import PICO
from flobc.protocol.roles.light_client import require_body
from flobc.protocol.versions import is_current_protocol
from flobc.study_proof.participation import list_study_facts
from flobc.study_proof.stored_study import read_annotations
from flobc.text.formatting import build_table, escape_markdown

NO_TEST_SET = "it had no test set"
_METADATA = re.compile(r"---\n.*?\n---\n", re.DOTALL)
_THRESHOLD = re.compile(r"\n## Threshold\n.*?(?=\n## |\Z)", re.DOTALL)
_HOW_TO_CHECK = (
    "To check the consents, get the federation's id from a member and run `flobc verify FOLDER --federation ID`."
)
_MAX_TRAINERS = 50
"""Of more trainers, the card lists those that were in the fewest rounds."""
_RULES = ("sync", "scoring", "aggregator", "weight_by", "trust", "server_optimizer", "codec")


def build_card(
    reader: ChainReader,
    manifest: Mapping[str, Any],
    results: Sequence[Mapping[str, Any]] | str,
    library_card: str,
    sites: Sequence[SiteNodes],
) -> str:
    """Return the model card in Markdown.

    Args:
        reader: The model's chain.
        manifest: The model's manifest, which says which block it belongs to.
        results: Rows with ``site``, ``examples`` and metrics, or the reason why there are none.
        library_card: The card that the model's library has written, or an empty text. It is kept in the new one.
        sites: The sites of a run. A study names its own.

    Raises:
        FlobcError: The blocks from which contributions are computed are damaged or invalid.
    """
    height = manifest["height"]
    annotations = read_annotations(reader)
    study = annotations.study

    # Front matter is only recognised at the top of a file.
    front_matter = _METADATA.match(library_card)
    text_start = front_matter.end() if front_matter else 0
    all_sites = annotations.sites or sites
    table = read_site_table(reader, all_sites, height)
    neglected = "" if table is None else escape_markdown(table.describe_neglected())
    sections = [
        library_card[:text_start],
        f"# Model of height {height}",
        neglected and f"**{neglected}**",
        "This model was trained with FLoBC on the chain "
        f"`{manifest['chain']}`, whose task is `{manifest['task']}`. The file `flobc.json` contains its certificate. "
        "Check this folder with `flobc verify`.",
    ]

    if study is not None:
        sections.append(_describe_study(study))
    if table is not None:
        sections.append(_describe_sites(reader, table, all_sites, height))
    if sites and study is None:
        sections.append("The chain does not certify the names of the sites.")

    sections.append(library_card[text_start:])
    sections.append(_describe_outputs(manifest.get("encoding", {})))
    if study is None:
        sections.append(_describe_results(results, reader.genesis))
    else:
        sections.append(_describe_study_results(reader, annotations))

    sections += [
        _describe_validation(reader, height, replace(annotations, sites=tuple(all_sites))),
        _describe_rules(reader, manifest),
        _describe_privacy(reader),
        _describe_trainers(reader, height, annotations),
        _describe_rounds(reader, height, annotations),
        build_card_section(reader, height, _label_nodes(annotations)),
    ]
    return "\n\n".join(section.strip() for section in sections if section.strip()) + "\n"


def _describe_study(study: StudySummary) -> str:
    purpose = escape_markdown(study.purpose)
    members = ", ".join(f"{site.name} ({site.roles})" for site in study.members)
    paragraphs = [
        "## Study",
        f"This model is from the study {study.name} of the federation {study.federation}. The site {study.proposer} "
        f"proposed it for this purpose: {purpose}",
        f"These sites consented to its code and settings, each with its data set {study.dataset}: {members}.",
    ]
    if study.not_taking_part:
        paragraphs.append(f"Invited, but not taking part: {', '.join(study.not_taking_part)}.")
    paragraphs.append(_HOW_TO_CHECK)

    return "\n\n".join(paragraphs)


def add_ends(card: str, ends: Iterable[tuple[str, str]]) -> str:
    """Return a study's card with how its sites have ended, as ``list_ends`` gives it, right after their consents."""
    items = "\n".join(f"- {name.capitalize()}: {escape_markdown(value)}" for name, value in ends)
    before, found, after = card.partition(f"\n{_HOW_TO_CHECK}")
    return f"{before}\nThe sites have signed how their part ended:\n\n{items}\n{found}{after}"


def _describe_sites(reader: ChainReader, table: SiteTable, sites: Sequence[SiteNodes], height: int) -> str:
    """Return the card's section with the table of sites and its warnings."""
    cells = "\n".join(build_table(*list_cells(table)))
    paragraphs = ["## Sites", describe_cells(table), cells, *list_site_warnings(table)]

    params = reader.light_client.get_configuration(height).params
    note = describe_site_scores(params, sum(site.validator is not None for site in sites))
    if note and is_current_protocol(reader.genesis.version):
        paragraphs.append(f"{note.capitalize()}.")
    return "\n\n".join(paragraphs)


def _describe_outputs(encoding: Mapping[str, Any]) -> str:
    """Return the card's section on what the model's outputs mean, or an empty text if the encoding does not say."""
    label = encoding.get("label", encoding)
    if has_time(encoding):
        return (
            f"## Outputs\n\nThe output is the logarithm of the relative hazard that {label['name']} is "
            f"{label['event']}. Only differences between patients have a meaning; it gives no absolute risk."
        )
    if "classes" in label:
        return f"## Outputs\n\nThe classes are, in this order: {', '.join(label['classes'])}."
    if "name" in label:
        scale = f"Multiply it by {label.get('scale', 1.0)} and add {label.get('mean', 0.0)}"
        return f"## Outputs\n\nThe output is standardised. {scale} to get {label['name']}."
    return ""


def add_threshold(card: str, threshold: Threshold, results: Mapping[str, str]) -> str:
    """Return a card with this threshold in place of an earlier one. ``results`` say what it finds in which data."""
    items = "\n".join(f"- On the {name} data: {text}." for name, text in results.items())
    section = (
        f"\n## Threshold\n\nThe model predicts {escape_markdown(threshold.describe())}. Its owner chose this on "
        f"validation data, and the chain does not certify it.\n\n{items}\n\nNew data may give a lower sensitivity, "
        "above all if the validation data had few events. Accuracies are those of the more probable class.\n"
    )
    before, heading, after = _THRESHOLD.sub("", card).rpartition("\n## Results\n")
    return f"{before}{section}{heading}{after}" if heading else after + section


def _describe_results(results: Sequence[Mapping[str, Any]] | str, genesis: Genesis) -> str:
    """Return the card's section with the test results. If ``results`` is a text, it says why there are none."""
    if isinstance(results, str):
        return (
            f"## Results\n\nThe export measured nothing, because {results}. Measure the model on new data with "
            "`flobc model evaluate`."
        )

    opening = "The export measured this model on the run's test set. The chain does not certify them."
    if starts_from_model(genesis):
        opening += (
            " The run started from an earlier model. If that model was trained on examples of this test set, the "
            "results are too good."
        )

    rows = [[_show(value) for value in row.values()] for row in results]
    table = "\n".join(build_table(list(results[0]), rows))
    return f"## Results\n\n{opening}\n\n{table}"


def _describe_study_results(reader: ChainReader, annotations: Annotations) -> str:
    facts = "\n".join(f"- {name.capitalize()}: {value}." for name, value in list_study_facts(reader, annotations))
    return (
        "## Results\n\nEach site measures the model that the study delivers, and signs its figures. A site that has "
        f"trained uses only its test rows, because its whole table would give results that are too good.\n\n{facts}"
    )


def _describe_validation(reader: ChainReader, height: int, annotations: Annotations) -> str:
    """Return a sentence with the validators' metrics of the model at ``height``, or why there are none.

    The validators measure a model during the next round, so the header of the next block states its metrics.
    """
    if height >= reader.height:
        return "The chain has no figures of this model, because only the next block states them."

    try:
        child = reader.require_block(height + 1)
        reader.light_client.require_link(child.header, child.certificate, child.header.parent, height + 1)
        if has_body(child):
            require_body(child)
    except FlobcError:
        return f"The export could not read block {height + 1}, which has the validators' figures of this model."

    metrics = read_header_metrics(reader.genesis, child.header)
    medians = ", ".join(f"{name} {_show(value)}" for name, value in metrics.items())
    validators = child.header.validators
    departed = describe_departed(reader.genesis, validators, annotations.get_name)
    unmeasured = describe_unmeasured(
        reader.genesis, child, lambda key: escape_markdown(annotations.name_validator(key))
    )
    return (
        f"Block {height + 1} certifies these medians of this model on the data of "
        f"{name_validators(validators, annotations.get_name)}: {medians or 'none'}."
        + "".join(f" Note that {clause}." for clause in (departed, unmeasured) if clause)
    )


def _show(value: Any) -> str:
    if isinstance(value, float):
        return f"{value:.4f}" if math.isfinite(value) else "-"
    return str(value)


def _describe_rules(reader: ChainReader, manifest: Mapping[str, Any]) -> str:
    configuration = reader.find_configuration()
    params = describe_params(configuration.params)
    rules = [(name, value) for name, value in params.items() if name.partition(".")[0] in _RULES]
    training = json.loads(configuration.training)
    rules.append(("training", ", ".join(f"{name} {value}" for name, value in training.items() if value)))

    table = "\n".join(build_table(("parameter", "value"), rules))
    return (
        f"## Rules\n\nThe block needed the seals of {manifest['quorum']} of {len(manifest['validators'])} validators. "
        f"At its newest block, the chain had these rules:\n\n{table}"
    )


def _label_nodes(annotations: Annotations) -> dict[bytes, str]:
    """Return the label of each node in the card, by public key.

    Outside of a study, a label includes the key, because a model's folder cannot look up trainers that joined later.
    A study's proof has all keys.
    """
    if annotations.study is not None:
        return dict(annotations.names)
    return {key: f"{name}, `{key.hex()}`" for key, name in annotations.names.items()}


def _describe_trainers(reader: ChainReader, height: int, annotations: Annotations) -> str:
    """Return the card's section on how many trainers took part at this height, with a table of the absent ones."""
    labels = _label_nodes(annotations)
    try:
        attendance = read_attendance(reader, height)
    except OldVersionError as error:
        return f"## Trainers\n\n{error}"
    except FlobcError:
        return f"## Trainers\n\nThe export could not read the state of block {height}, which says who took part."

    opening = (
        f"## Trainers\n\nAt block {height}, {attendance.num_present} of {len(attendance.trainers)} trainers took part."
    )
    if not attendance.absences:
        return opening

    rows = [
        (labels.get(absence.trainer, f"`{absence.trainer.hex()}`"), absence.describe(), absence.cause.replace("_", " "))
        for absence in attendance.absences
    ]
    table = "\n".join(build_table(("absent trainer", "updates", "cause"), rows))
    return f"{opening} The model may be worse on data like that of the others.\n\n{table}"


def _describe_rounds(reader: ChainReader, height: int, annotations: Annotations) -> str:
    """Return a Markdown table that counts each trainer's rounds up to this height, or "" if no round is stored."""
    labels = _label_nodes(annotations)
    trainers, num_rounds = read_trainer_rounds(reader, height, lambda key: labels.get(key, f"`{key.hex()}`"))
    if not num_rounds:
        return ""

    rows = [(trainer.name, str(trainer.rounds)) for trainer in trainers[:_MAX_TRAINERS]]
    total = str(num_rounds) if num_rounds == height else f"{num_rounds} stored"
    table = "\n".join(build_table(("trainer", f"rounds with its update, of {total}"), rows))

    unlisted_trainers = trainers[_MAX_TRAINERS:]
    if not unlisted_trainers:
        return table
    return f"{table}\n\nNot listed: {describe_others(unlisted_trainers)} rounds. `flobc verify --json` lists all."


def _describe_privacy(reader: ChainReader) -> str:
    spent = read_spending(reader)
    readers = describe_readers(reader.genesis, reader.light_client.reconfigurations)
    opening = f"## Privacy\n\nThe updates were {readers}."

    if not spent:
        return f"{opening} The chain has no differential privacy, so the model may reveal training examples."
    return (
        f"{opening} Up to block {reader.height}, each trainer spent at most epsilon {max(spent.values()):.4g} at "
        f"delta {reader.genesis.params.privacy.delta / PICO:g} for each of its training examples"
        f"{describe_uncounted(reader.genesis)}."
    )
