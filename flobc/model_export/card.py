"""Write the model card of an exported model: its chain, the chain's rules, privacy, results and contributions."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from flobc.analysis.absences import read_attendance
from flobc.analysis.contribution_statement import build_card_section
from flobc.analysis.problem_notices import list_site_warnings
from flobc.analysis.site_table import describe_cells, list_cells, read_site_table
from flobc.chain.annotations import Annotations, SiteNodes, StudySummary
from flobc.chain.privacy_spent import read_spending
from flobc.chain.readers import ChainReader
from flobc.chain.summary import read_header_metrics
from flobc.chain.update_readers import describe_readers
from flobc.config.run_parameters import describe_site_scores
from flobc.errors import FlobcError
from flobc.learning.data.task_uri import PREFIX, has_time, parse_data_name
from flobc.preparation.resolve import describe_params
from flobc.protocol.params import PICO
from flobc.study_proof.participation import list_study_facts
from flobc.study_proof.stored_study import read_annotations
from flobc.text.formatting import build_table, escape_markdown

NO_TEST_SET = "it had no test set"
_METADATA = re.compile(r"---\n.*?\n---\n", re.DOTALL)
_HOW_TO_CHECK = (
    "To check the consents, get the federation's id from a member and run `flobc verify FOLDER --federation ID`."
)
_RULES = ("sync", "scoring", "aggregator", "weight_by", "trust", "server_optimizer", "codec")


def build_card(
    reader: ChainReader,
    manifest: Mapping[str, Any],
    results: Sequence[Mapping[str, Any]] | str,
    begun: str,
    sites: Sequence[SiteNodes],
) -> str:
    """Return the card in Markdown. ``begun`` is the card that the model's library has written, or empty.

    ``results`` are rows with ``site``, ``examples`` and metrics, or the reason why there are none. ``sites`` are
    those of a run; a study names its own.
    **Raises** like ``build_card_section``.
    """
    annotations = read_annotations(reader)
    metadata = _METADATA.match(begun)
    start = metadata.end() if metadata else 0
    opening = (
        f"# Model of height {manifest['height']}\n\nThis model was trained with FLoBC on the chain "
        f"`{manifest['chain']}`, whose task is `{manifest['task']}`. The file `flobc.json` contains its certificate. "
        "Check this folder with `flobc verify`."
    )
    sections = (
        begun[:start],
        opening,
        "" if annotations.study is None else _describe_study(annotations.study),
        _describe_sites(reader, annotations.sites or sites, manifest["height"]),
        "The chain does not certify the names of the sites." if sites and annotations.study is None else "",
        begun[start:],
        _describe_outputs(manifest.get("encoding", {})),
        _describe_results(results, manifest["task"])
        if annotations.study is None
        else _describe_study_results(reader, annotations),
        _describe_validation(reader, manifest["height"]),
        _describe_rules(reader, manifest),
        _describe_privacy(reader),
        _describe_trainers(reader, manifest["height"], annotations),
        build_card_section(reader, manifest["height"], _label_nodes(annotations)),
    )
    return "\n\n".join(section.strip() for section in sections if section.strip()) + "\n"


def _describe_study(study: StudySummary) -> str:
    purpose = escape_markdown(study.purpose)
    members = ", ".join(f"{item.name} ({item.roles})" for item in study.members)
    paragraphs = [
        "## Study",
        f"This model is from the study {study.name} of the federation {study.federation}. The site {study.proposer} "
        f"proposed it for this purpose: {purpose}",
        f"These sites consented to its code and settings, each with its data set {study.dataset}: {members}.",
        f"Invited, but not taking part: {', '.join(study.not_taking_part)}." if study.not_taking_part else "",
        _HOW_TO_CHECK,
    ]
    return "\n\n".join(filter(None, paragraphs))


def add_ends(card: str, ends: Iterable[tuple[str, str]]) -> str:
    """Return a study's card with how its sites have ended, as ``list_ends`` gives it, right after their consents."""
    items = "\n".join(f"- {name.capitalize()}: {escape_markdown(value)}" for name, value in ends)
    before, found, after = card.partition(f"\n{_HOW_TO_CHECK}")
    return f"{before}\nThe sites have signed how their part ended:\n\n{items}\n{found}{after}"


def _describe_sites(reader: ChainReader, sites: Sequence[SiteNodes], height: int) -> str:
    table = read_site_table(reader, sites, height)
    if table is None:
        return ""
    cells = "\n".join(build_table(*list_cells(table)))
    params = reader.light_client.get_configuration(height).params
    note = describe_site_scores(params, sum(site.validator is not None for site in sites))
    notes = [f"{note.capitalize()}."] if note else []
    return "\n\n".join(["## Sites", describe_cells(table), cells, *list_site_warnings(table), *notes])


def _describe_outputs(encoding: Mapping[str, Any]) -> str:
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


def _describe_results(results: Sequence[Mapping[str, Any]] | str, task: str) -> str:
    if isinstance(results, str):
        return (
            f"## Results\n\nThe export measured nothing, because {results}. Measure the model on new data with "
            "`flobc model evaluate`."
        )
    opening = "The export measured this model on the run's test set. The chain does not certify them."
    kind, _, options = task.partition(":")
    if kind == PREFIX and parse_data_name(options).start_from:
        opening += (
            " The run started from an earlier model. If that model was trained on examples of this test set, the "
            "results are too good."
        )
    table = "\n".join(build_table(list(results[0]), ([_show(value) for value in row.values()] for row in results)))
    return f"## Results\n\n{opening}\n\n{table}"


def _describe_study_results(reader: ChainReader, annotations: Annotations) -> str:
    facts = "\n".join(f"- {name.capitalize()}: {value}." for name, value in list_study_facts(reader, annotations))
    return (
        "## Results\n\nEach site measures the model that the study delivers, and signs its figures. A site that has "
        f"trained uses only its test rows, because its whole table would give results that are too good.\n\n{facts}"
    )


def _describe_validation(reader: ChainReader, height: int) -> str:
    if height >= reader.height:
        return "The chain has no figures of this model, because only the next block states them."
    try:
        child = reader.require_block(height + 1)
        reader.light_client.require_link(child.header, child.certificate, child.header.parent, height + 1)
    except FlobcError:
        return f"The export could not read block {height + 1}, which has the validators' figures of this model."
    figures = ", ".join(
        f"{name} {_show(value)}" for name, value in read_header_metrics(reader.genesis, child.header).items()
    )
    return f"Block {height + 1} certifies these medians of this model on the validators' data: {figures or 'none'}."


def _show(value: Any) -> str:
    if isinstance(value, float):
        return f"{value:.4f}" if math.isfinite(value) else "-"
    return str(value)


def _describe_rules(reader: ChainReader, manifest: Mapping[str, Any]) -> str:
    configuration = reader.find_configuration()
    read = describe_params(configuration.params)
    rules = [(name, value) for name, value in read.items() if name.partition(".")[0] in _RULES]
    training = json.loads(configuration.training)
    rules.append(("training", ", ".join(f"{name} {value}" for name, value in training.items() if value)))
    table = "\n".join(build_table(("parameter", "value"), rules))
    return (
        f"## Rules\n\nThe block needed the seals of {manifest['quorum']} of {len(manifest['validators'])} validators. "
        f"At its newest block, the chain had these rules:\n\n{table}"
    )


def _label_nodes(annotations: Annotations) -> dict[bytes, str]:
    """Return the names with their keys, since a folder cannot look up later trainers. A study's proof has all keys."""
    if annotations.study is not None:
        return dict(annotations.names)
    return {key: f"{name}, `{key.hex()}`" for key, name in annotations.names.items()}


def _describe_trainers(reader: ChainReader, height: int, annotations: Annotations) -> str:
    labels = _label_nodes(annotations)
    try:
        attendance = read_attendance(reader, height)
    except FlobcError:
        return f"## Trainers\n\nThe export could not read the state of block {height}, which says who took part."
    opening = (
        f"## Trainers\n\nAt block {height}, {attendance.taking_part} of {len(attendance.trainers)} trainers took part."
    )
    if not attendance.absences:
        return opening
    rows = [
        (labels.get(item.trainer, f"`{item.trainer.hex()}`"), item.describe(), item.cause.replace("_", " "))
        for item in attendance.absences
    ]
    table = "\n".join(build_table(("absent trainer", "updates", "cause"), rows))
    return f"{opening} The model may be worse on data like that of the others.\n\n{table}"


def _describe_privacy(reader: ChainReader) -> str:
    spent = read_spending(reader)
    readers = describe_readers(reader.genesis, reader.light_client.reconfigurations)
    opening = f"## Privacy\n\nThe updates were {readers}."
    if not spent:
        return f"{opening} The chain has no differential privacy, so the model may reveal training examples."
    return (
        f"{opening} Up to block {reader.height}, each trainer spent at most epsilon {max(spent.values()):.4g} at "
        f"delta {reader.genesis.params.privacy.delta / PICO:g} for each of its training examples."
    )
