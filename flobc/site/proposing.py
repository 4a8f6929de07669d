"""Turns a researcher's options into a proposal. This runs the task's code, so only the researcher's command does it."""

from __future__ import annotations

import json
import logging
import secrets
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import chdir, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from flobc.config.parameters import Given
from flobc.data.loader import DataOptions, load_own, read_schema
from flobc.data.task_uri import TaskUri, is_pretrained
from flobc.errors import UsageError
from flobc.preparation.genesis_builder import FEWEST_HIDING, build_genesis, warn_of_single_step
from flobc.preparation.resolve import resolve
from flobc.protocol.encoding import compute_digest
from flobc.studies.federation import Card, FederationVersion
from flobc.studies.policy import FEWEST_VALIDATORS
from flobc.studies.proposals import SCHEMA
from flobc.studies.records import Proposal
from flobc.tasks.registry import split_flower_name
from flobc.tasks.task_code import find_task_code
from flobc.text.did_you_mean import suggest

logger = logging.getLogger(__name__)


@dataclass(frozen=True)
class Terms:
    """What a proposal says beside its task and settings. ``Proposal`` has the meanings.

    Without ``sites``, all members with the data set are invited. The minima default to those of standing consent.
    """

    name: str
    purpose: str
    dataset: str
    deadline_s: int
    sites: tuple[str, ...] = ()
    min_sites: int | None = None
    min_validators: int | None = None
    sizes: Mapping[str, int] = field(default_factory=dict)


@dataclass(frozen=True)
class Sample:
    """The proposer's own data, from which the task describes its model. ``schema`` is the file of ``--schema``."""

    path: Path | None
    schema: Path | None = None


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
        schema = _find_schema(
            task, sample, is_private=bool(given.get("dp_epsilon") or given.get("dp_noise_multiplier"))
        )
        name = str(replace(task, path=terms.dataset, schema=SCHEMA if schema else ""))
        folder = Path.cwd()
    else:
        name, folder = _enter_code(task)
    with _arrange_data(terms.dataset, sample.path, schema) as data, chdir(folder):
        fixed = {
            "task": name,
            "data_dir": data if isinstance(task, TaskUri) else data / terms.dataset,
            "trainers": len(invited),
            "sync": "bsp",
            "min_updates": min_sites,
        }
        settings, loaded = resolve({**given, **fixed}, purpose="system")
        genesis, _ = build_genesis(settings, loaded, (), ())
        warn_of_single_step(settings.training, settings.params)
        code = find_task_code(name)
        files = {} if code is None else code.read_files()
    return Proposal(
        version=compute_digest(version),
        name=terms.name,
        purpose=terms.purpose,
        sites=tuple(card.name for card in invited),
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
        sizes=dict(terms.sizes),
    )


def _choose_sites(version: FederationVersion, terms: Terms) -> list[Card]:
    cards = {card.name: card for card in version.cards if terms.dataset in card.datasets}
    if not cards:
        known = sorted({name for card in version.cards for name in card.datasets})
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


def _find_schema(task: TaskUri, sample: Sample, *, is_private: bool) -> bytes:
    """Return the schema with which all sites encode a table, or no bytes for other data."""
    if sample.schema is not None:
        return _format(read_schema(sample.schema).to_json())
    if sample.path is None:
        raise UsageError("The site's data set cannot be read from here; give a --schema, or examples with --data.")
    if is_private:  # such a schema would reveal the data without noise, so the task asks for another one
        return b""
    text = task.text if is_pretrained(task.model) else None
    options = DataOptions(task.label, group_by=task.group_by, split_by=task.split_by, drop=task.drop, text=text)
    loaded = load_own(sample.path, options)
    if loaded.training is None:
        return b""
    logger.warning(
        "All members see the schema, with the categories, means and ranges of the columns in %s. To share other "
        "figures, give a --schema from flobc data describe or flobc data merge.",
        sample.path.name,
    )
    return _format(loaded.encoding)


def _format(encoding: Mapping[str, object]) -> bytes:
    return json.dumps(encoding, indent=1, ensure_ascii=False).encode() + b"\n"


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
