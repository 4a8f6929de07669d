"""Turns a researcher's options into a proposal. This runs the task's code, so only the researcher's command does it."""

from __future__ import annotations

import secrets
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import chdir, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path

from flobc.config.parameters import Given
from flobc.data.task_uri import TaskUri
from flobc.errors import UsageError
from flobc.preparation.genesis_builder import FEWEST_HIDING, build_genesis, warn_of_single_step
from flobc.preparation.resolve import resolve
from flobc.protocol.encoding import compute_digest
from flobc.site.proposal_disclosure import Sample, describe_data, reading_public_examples
from flobc.studies.federation import Card, FederationVersion
from flobc.studies.policy import FEWEST_VALIDATORS
from flobc.studies.proposals import SCHEMA
from flobc.studies.records import Proposal
from flobc.tasks.registry import split_flower_name
from flobc.tasks.task_code import find_task_code
from flobc.text.did_you_mean import suggest


@dataclass(frozen=True)
class Terms:
    """What a proposal says beside its task and settings. ``Proposal`` has the meanings.

    Without ``sites``, all members with the data set are invited. The minima default to those of standing consent.
    ``sizes`` replace the approved sizes of the sites that they name. With None, the study has no agreed sizes.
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


def build_proposal(
    version: FederationVersion, terms: Terms, task: str | TaskUri, given: Given, sample: Sample
) -> Proposal:
    """Return the proposal of a task's name, or of a task without code. ``given`` are the researcher's parameters.

    **Raises** UsageError if no chain can run with these values.
    """
    invited = _choose_sites(version, terms)
    min_sites = terms.min_sites or min(FEWEST_HIDING, len(invited))
    able = sum(bool(card.address) for card in invited)
    if min_sites > len(invited):
        raise UsageError(f"--min-sites is {min_sites}, but only {len(invited)} sites are invited; lower it.")
    schema = b""
    if isinstance(task, TaskUri):
        is_private = bool(given.get("dp_epsilon") or given.get("dp_noise_multiplier"))
        schema = describe_data(task, sample, is_private=is_private)
        name = str(replace(task, path=terms.dataset, schema=SCHEMA if schema else ""))
        folder = Path.cwd()
    else:
        name, folder = _enter_code(task)
    has_code = isinstance(task, str) and find_task_code(task) is not None
    reading = reading_public_examples(sample) if has_code else nullcontext(sample.path)
    with reading as examples, _arrange_data(terms.dataset, examples, schema) as data, chdir(folder):
        fixed = {
            "task": name,
            "data_dir": data if isinstance(task, TaskUri) else data / terms.dataset,
            "trainers": len(invited),
            "sync": "bsp",
            "min_updates": min_sites,
        }
        settings, loaded = resolve({**given, **fixed}, purpose="study")
        genesis, _ = build_genesis(settings, loaded, (), ())
        warn_of_single_step(settings.training, settings.params)
        code = find_task_code(name)
        files = {} if code is None else code.read_files()
    sites = tuple(card.name for card in invited)
    approved = version.get_sizes(terms.dataset, sites) if genesis.params.weights.weight_by == "examples" else {}
    return Proposal(
        version=compute_digest(version),
        name=terms.name,
        purpose=terms.purpose,
        sites=sites,
        dataset=terms.dataset,
        rounds=settings.rounds,
        min_sites=min_sites,
        min_validators=terms.min_validators or max(1, min(FEWEST_VALIDATORS, able)),
        deadline_s=terms.deadline_s,
        seed=settings.seed,
        genesis=replace(genesis, salt=secrets.token_bytes(len(genesis.salt))),
        files=files,
        requirements=() if code is None else code.requirements,
        schema=schema,
        sizes={} if terms.sizes is None else {**approved, **terms.sizes},
        known_to_differ=terms.known_to_differ,
    )


def _choose_sites(version: FederationVersion, terms: Terms) -> list[Card]:
    cards = {card.name: card for card in version.cards if terms.dataset in card.sizes}
    if not cards:
        known = sorted({name for card in version.cards for name in card.sizes})
        raise UsageError(
            f"No member has a data set {terms.dataset!r}{suggest(terms.dataset, known)} See: flobc federation show"
        )
    for name in terms.sites:
        if name not in cards:
            raise UsageError(f"{name} is no member with the data set {terms.dataset}; choose among {', '.join(cards)}.")
    return [card for name, card in cards.items() if name in terms.sites or not terms.sites]


def _enter_code(task: str) -> tuple[str, Path]:
    """Return the folder of a task's code, and the name that the task has in this folder."""
    code = find_task_code(task)
    if code is None:
        return task, Path.cwd()
    kind, colon, rest = task.partition(":")
    if kind == "flower":
        return f"flower:. {split_flower_name(rest)[1]}".rstrip(), code.folder
    return f"{Path(kind).name}{colon}{rest}", code.folder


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
