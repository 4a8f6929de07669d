"""``flobc site``: create and run one member's site."""

import json
import os
import sys
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from pathlib import Path

import click

from flobc.cli.click_extensions import Group, argument, flag, option
from flobc.cli.output import Console
from flobc.cli.shared_options import ADDRESS, DIR, NAME
from flobc.cli.site_location import SiteLocation, ask_site, read_running, site_options
from flobc.config.value_types import NO_SIZES, choice, digest, expand_path, path, text, whole
from flobc.errors import UsageError
from flobc.studies.site.audit_log import AUDIT_LOG, read_entries
from flobc.studies.site.dataset_sizes import is_far, measure_size
from flobc.studies.site.directory import (
    SECRETS,
    SiteDirectory,
    create_card,
    create_site,
    get_card_path,
    load_document,
    save_card,
)
from flobc.studies.site.public_files import read_overview
from flobc.studies.site.requests import RestoreAccount
from flobc.study_proof.documents import explaining
from flobc.study_proof.federation import Card, validate_card

_CLAIM = "claim:"
"""The beginning of a data set's path on Kubernetes."""
_STANDING = {"without-code": "none", "approved-before": "approved-before"}
"""The ``code`` of the rule for each value of ``--approve``."""
_DATASET = text("a data set as NAME=PATH", metavar="DATASET")
_size_option = option(
    "--size",
    text("a size as NAME=N or NAME=none", metavar="SIZE"),
    "NAME=N or NAME=none: a data set's number of examples on the card; repeatable (default: counted, and rounded)",
    multiple=True,
)


@click.group(cls=Group)
def site() -> None:
    """Create and run one member's site."""


@site.command(example="site init south --dataset patients=patients.csv --address south.example.org:7000")
@argument("name", NAME)
@option("--dataset", _DATASET, "NAME=PATH, or NAME=claim:VOLUME on Kubernetes; repeatable", "datasets", multiple=True)
@_size_option
@option("--address", ADDRESS, "where other sites reach this one; without it, the site only trains")
@option("--slots", whole(1, 1000), "number of studies at once; each uses one port, from that of --address", default=2)
@option("--approve", choice(*_STANDING), "studies to which the site consents by itself; repeatable", multiple=True)
@option("--dir", DIR, "the new directory (default: NAME)", "root")
def init(
    name: str,
    datasets: tuple[str, ...],
    size: tuple[str, ...],
    address: str | None,
    slots: int,
    approve: tuple[str, ...],
    root: Path | None,
    console: Console,
) -> None:
    """Create the directory of the site NAME, with its keys, its policy and its public card."""
    root = root or Path(name)
    paths = dict(map(_read_dataset, datasets))
    if len(paths) < len(datasets):
        raise UsageError("Two data sets have the same name; give each --dataset its own.")

    locations = {dataset: Path(location) for dataset, location in paths.items()}
    sizes = _choose_sizes(locations, previous_sizes={}, size_options=size, console=console)
    standing_consents = [_STANDING[word] for word in approve]
    card = create_site(root, name, address or "", paths, slots, standing_consents, sizes=sizes)

    card_path = get_card_path(root, name)
    _say_sizes(root, sizes, console)
    if approve and paths:
        console.warn(
            "Standing consent covers trainings without noise, which can reveal single patients to other members; to "
            "limit it, see `flobc docs sites`."
        )
    hint = (
        f"Send {card_path} to the federation's founder. Keep {root / SECRETS} secret, and a copy of it in a safe place."
    )
    data = {"directory": str(root), "card": str(card_path), "key": card.key.hex(), "sizes": sizes}
    console.answer(data, str(card_path), hint=hint)


def _choose_sizes(
    paths: Mapping[str, Path], previous_sizes: Mapping[str, int], size_options: Iterable[str], console: Console
) -> dict[str, int]:
    """Return the number of examples that the site's card states for each data set. 0 means that it states none.

    A size from ``--size`` comes first, then the previous size. A data set with neither is counted.

    Args:
        paths: The location of each data set, by name.
        previous_sizes: The sizes to keep unless ``--size`` replaces them.
        size_options: The values of ``--size``, each ``NAME=N`` or ``NAME=none``.
        console: The output for a warning if a stated size is far from the count.
    """
    stated_sizes = dict(previous_sizes)
    for size_option in size_options:
        name, _, value = size_option.partition("=")
        if name not in paths:
            raise UsageError(
                f"--size names {name!r}, which is not a data set of this site; write for example patients=1200."
            )
        stated_sizes[name] = 0 if value == NO_SIZES else whole(1, 10**15).read(f"The size of {name}", value)

    sizes = {}
    for name, location in paths.items():
        counted_size = 0 if stated_sizes.get(name) == 0 else measure_size(location)
        sizes[name] = stated_sizes.get(name, counted_size)
        if is_far(sizes[name], counted_size):
            console.warn(f"{name} has about {counted_size} examples, but the card states {sizes[name]}; check --size.")
    return sizes


def _say_sizes(root: Path, sizes: Mapping[str, int], console: Console) -> None:
    for name, size in sizes.items():
        if size:
            stated = f"tells all members that {name} has about {size} examples"
        else:
            stated = f"has no size for {name}, so studies may give this site too little weight"
        console.say(f"The card {stated}. To change that: flobc site card {root} --size {name}=N")


def _read_dataset(dataset_option: str) -> tuple[str, str]:
    """Return the name and the path in a value of ``--dataset``. A local path must exist, and is expanded."""
    name, _, path = dataset_option.partition("=")
    if not path:
        raise UsageError(
            f"--dataset {dataset_option} lacks the name or the path; write for example patients=patients.csv."
        )
    if path.startswith(_CLAIM):
        return name, path
    if not expand_path(path).exists():
        raise UsageError(f"There is no file or folder {expand_path(path)} for the data set {name}; check the path.")
    return name, str(expand_path(path))


@site.command(example="site run south --federation oncology.json --id ID")
@argument("root", DIR, required=False)
@option("--federation", path("FEDERATION"), "its file, which the founder has sent", "file")
@option("--id", digest("ID"), "the federation's id; get it from the founder by phone", "expected")
@option("--metrics", ADDRESS, "serve the site's metrics for Prometheus here")
def run(root: Path | None, file: Path | None, expected: bytes | None, metrics: str | None, console: Console) -> None:
    """Run the site in DIR until it is stopped. It answers proposals, and runs the studies to which it consents.

    Only its first start needs --federation and --id. DIR is the working directory by default. If Kafka needs a
    password, set FLOBC_KAFKA_PASSWORD or FLOBC_KAFKA_PASSWORD_FILE.
    """
    del console  # the site writes a log
    directory = SiteDirectory(root or Path.cwd())
    directory.load_policy()
    options = [f"--dir={directory.root}", f"--metrics={metrics or ''}"]
    if file is not None and expected is not None:
        options += [f"--federation={file}", f"--id={expected.hex()}"]
    elif file or expected or directory.find_federation() is None:
        raise UsageError("To join its federation, the site needs both --federation and --id; ask the founder for them.")
    os.execv(sys.executable, [sys.executable, "-P", "-m", "flobc_site", *options])


@site.command(example="site card south")
@argument("root", DIR, required=False)
@_size_option
@option("--address", ADDRESS, "another address, or none (default: as before)")
def card(root: Path | None, size: tuple[str, ...], address: str | None, console: Console) -> None:
    """Write a new card for the site in DIR, with the data sets of its policy and a new certificate.

    Without --size, sizes stay as they are. A new data set is counted, unless it has a privacy budget. DIR is the
    working directory by default.
    """
    root = root or Path.cwd()
    directory = SiteDirectory(root)
    keys = directory.load_secrets()
    card_path = get_card_path(root, keys.name)
    datasets = directory.load_policy().datasets

    # A data set with a privacy budget is not counted. The size 0 means that the card states none.
    previous_sizes = {name: 0 for name, dataset in datasets.items() if dataset.epsilon is not None}
    if address is None or card_path.exists():
        previous_card = load_document(Card, card_path)
        with explaining(f"{card_path} cannot be renewed", "delete it, and give --address"):
            validate_card(previous_card)
        address = address or previous_card.address
        previous_sizes |= previous_card.sizes

    paths = {name: root / Path(dataset.path).expanduser() for name, dataset in datasets.items()}
    sizes = _choose_sizes(paths, previous_sizes, size, console)
    save_card(root, create_card(keys, "" if address == "none" else address, sizes))

    _say_sizes(root, sizes, console)
    hint = f"The card counts once the members approve it: flobc federation change --add {card_path}"
    console.answer({"card": str(card_path), "sizes": sizes}, str(card_path), hint=hint)


@site.command("restore-account", example="site restore-account --dir south")
@site_options
def restore_account(location: SiteLocation, console: Console) -> None:
    """Charge all consents that the site has forgotten to its privacy budgets, so that it can consent again.

    This is needed after the site has lost its state. It can count only the consents that the board still has.
    """
    with location.open() as client:
        overview = ask_site(client, RestoreAccount(read_running(client).name))
    spent = {name: dataset.spent for name, dataset in overview.datasets.items()}
    console.answer({"spent": spent}, "The account now has all consents on the board; see: flobc study show")


@site.command(example="site log --study relapse --dir south")
@option("--study", NAME, "only the entries about this study")
@flag("--content", "also show each proposal and report in full")
@site_options
def log(study: str | None, content: bool, location: SiteLocation, console: Console) -> None:
    """Show all that the site has published, and who asked it for what, and when."""
    with location.open() as client:
        overview = read_overview(client)
        entries = list(read_entries(client.read(AUDIT_LOG) or b""))
    if study is not None:
        names = {study} | {view.name for view in overview.list_studies(study)}  # it may name a series
        entries = [entry for entry in entries if entry.study in names]

    data = {"entries": [entry.model_dump() for entry in entries]}
    if not entries:
        console.answer(data, "There is no entry.")
        return

    rows = []
    for entry in entries:
        time = f"{datetime.fromtimestamp(entry.time_s, UTC):%Y-%m-%d %H:%M:%S}"
        rows.append((time, entry.study, entry.event, entry.author, entry.summary))
    console.answer(data, table=(("time (UTC)", "study", "event", "by", "what"), rows))

    if content and not console.json:
        for entry in entries:
            if entry.event != "asked" and entry.content:
                print(f"\n{entry.study}, {entry.summary}:\n{json.dumps(entry.content, indent=1)}")
