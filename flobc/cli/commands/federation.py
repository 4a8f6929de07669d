"""``flobc federation``: found a federation, and change its members."""

import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from flobc.adapters.filesystem.atomic_files import write_atomically
from flobc.chain.export import writing
from flobc.cli.click_extensions import Group, argument, option
from flobc.cli.output import Console, Table
from flobc.cli.release_location import ReleaseLocation
from flobc.cli.shared_options import FILE, NAME
from flobc.cli.site_location import SiteLocation, ask_site, read_running, site_options
from flobc.config.value_types import text
from flobc.errors import DataError, UsageError
from flobc.protocol.encoding import compute_digest
from flobc.protocol.quorum import get_quorum
from flobc.studies.rules.presence import MemberPresence
from flobc.studies.site.dataset_sizes import show_shares
from flobc.studies.site.directory import load_document
from flobc.studies.site.overview import Overview, PendingChange
from flobc.studies.site.public_files import read_overview
from flobc.studies.site.review import SHORT_DIGEST, SHORT_DIGITS
from flobc.study_proof.documents import encode_document, explaining
from flobc.study_proof.federation import (
    Card,
    FederationFile,
    FederationVersion,
    build_federation_file,
    build_next_version,
    validate_federation,
)

_KAFKA = text("an address such as sasl_ssl://HOST:PORT", metavar="ADDRESS")


@click.group(cls=Group)
def federation() -> None:
    """Found a federation, and change its members."""


@federation.command(example="federation new oncology */*.card --kafka sasl_ssl://kafka.example.org:9094")
@argument("name", NAME)
@argument("cards", FILE, nargs=-1, required=True)
@option("--kafka", _KAFKA, "HOST:PORT, ssl://HOST:PORT, or sasl_ssl://HOST:PORT with a user per site", required=True)
@option("--kafka-ca", FILE, "PEM file of Kafka's certificate authority, if systems do not trust it anyway")
@option("--out", FILE, "the file to write (default: NAME.json)")
def new(
    name: str, cards: tuple[Path, ...], kafka: str, kafka_ca: Path | None, out: Path | None, console: Console
) -> None:
    """Write the file of the federation NAME, whose members have sent their cards as FILE, and print its id.

    The founder has no more rights than any other member.
    """
    out = out or Path(f"{name}.json")
    members = [load_document(Card, path) for path in cards]
    with explaining("The federation cannot be founded"):
        authority = "" if kafka_ca is None else _read_authority(kafka_ca)
        federation_file = build_federation_file(name, kafka, members, authority)

    if out.exists():
        raise UsageError(f"{out} exists already, and a federation is never overwritten; choose another --out.")
    with writing(out):
        write_atomically(out, [encode_document(federation_file)], overwrite=False)

    names = [card.name for card in federation_file.first.cards]
    if get_quorum(len(names)) == len(names):
        console.warn(
            "With fewer than four members, each change needs all of them. If one key is lost or stolen, no card can "
            "be replaced again. Back up each site's directory, or add members; a member needs no data set."
        )

    size_sentences = "".join(f"The {title}: {shown}. " for title, shown in _show_sizes(federation_file.first))
    hint = (
        f"{size_sentences}Send {out} to {', '.join(names)}. Tell them this id over another channel, such as the "
        f"phone. Each checks the members and their sizes with: flobc federation show {out.name}   It approves them "
        f"with: flobc site run DIR --federation {out.name} --id ID"
    )
    data = {
        "file": str(out),
        "id": federation_file.id.hex(),
        "members": names,
        "sizes": _list_sizes(federation_file.first),
    }
    console.answer(data, federation_file.id.hex(), hint=hint)


def _read_authority(path: Path) -> str:
    """Return the PEM text of a certificate authority. Refuse a secret key, because all members get this text."""
    try:
        pem = path.read_text(encoding="ascii")
    except (OSError, ValueError) as error:
        raise DataError(f"{path} cannot be read as PEM ({error})") from error
    if "BEGIN CERTIFICATE" not in pem or "PRIVATE KEY" in pem:
        raise DataError(f"{path} must hold certificates, and no secret key")
    return pem


@federation.command(example="federation show --dir south")
@argument("file", FILE, required=False)
@site_options
def show(file: Path | None, location: SiteLocation, console: Console) -> None:
    """Show the members, who is online, the sizes of their data sets, and the changes that wait for approvals.

    With FILE, show a federation's file. Check its sizes before you run a site with its id, which approves them.
    """
    if file is not None:
        if location != SiteLocation(None, ReleaseLocation()):
            raise UsageError("A federation's file needs no site; give either the file, or --dir or --release.")
        federation_file = load_document(FederationFile, file)
        with explaining(f"{file.name} cannot be used", "ask the founder for a copy"):
            validate_federation(federation_file, federation_file.id)
        _print_federation(federation_file, pending=(), members={}, console=console)
        return

    with location.open() as client:
        overview = read_overview(client)
    if not overview.is_running(int(time.time())):
        console.warn(f"The site {overview.name} does not run, so this may be out of date.")
    _print_members(overview, console)


@federation.command(example="federation change --add east.card --dir south")
@option("--add", FILE, "the card of a new member, or the new card of a member; repeatable", multiple=True)
@option("--remove", NAME, "the name of a member that leaves; repeatable", multiple=True)
@site_options
def change(add: tuple[Path, ...], remove: tuple[str, ...], location: SiteLocation, console: Console) -> None:
    """Propose other members, and approve this. It holds when more than two thirds of the members approve.

    Running studies keep their sites. Studies that have not started are cancelled.
    """
    if not add and not remove:
        raise UsageError("flobc federation change needs --add or --remove.")

    cards = [load_document(Card, path) for path in add]
    with location.open() as client:
        current_version = read_running(client).federation.newest
        # A new card of an existing member replaces the old card, so the member is removed and added again.
        renewed_names = {card.name for card in cards} & {card.name for card in current_version.cards}
        with explaining("The members cannot be changed"):
            version = build_next_version(current_version, cards, {*remove, *renewed_names})
        if version.cards == current_version.cards:
            raise UsageError(f"{current_version.name} already has these cards, so nothing would change.")
        _print_members(ask_site(client, version), console)


@federation.command(example="federation approve 4f0c1b7a92de63b85e01c7d4a9f2306b --dir south")
@argument("digest", SHORT_DIGEST)
@site_options
def approve(digest: str, location: SiteLocation, console: Console) -> None:
    """Approve the change of members that flobc federation show lists with DIGEST.

    First ask a new member, over a channel that you trust, whether the key in its card begins as shown there.
    Check each new size too, because it sets the weight of its site in all later studies.
    """
    with location.open() as client:
        pending_versions = (change.version for change in read_running(client).changes)
        version = next(
            (candidate for candidate in pending_versions if compute_digest(candidate).hex().startswith(digest)), None
        )
        if version is None:
            raise UsageError(f"No change with the digest {digest} waits for approvals; see: flobc federation show")
        _print_members(ask_site(client, version), console)


def _print_members(overview: Overview, console: Console) -> None:
    _print_federation(overview.federation, overview.changes, overview.members, console)


def _print_federation(
    federation_file: FederationFile,
    pending: Iterable[PendingChange],
    members: Mapping[str, MemberPresence],
    console: Console,
) -> None:
    """Print the newest version of a federation, with its members and the changes that wait for approvals.

    Args:
        federation_file: The federation, with all its versions.
        pending: The proposed changes that lack approvals.
        members: The presence of each member, by name; empty if no site was asked.
        console: The output.
    """
    current = federation_file.newest
    changes = [_describe_change(current, pending_change) for pending_change in pending]
    data = {
        "name": current.name,
        "id": federation_file.id.hex(),
        "version": len(federation_file.versions),
        "version_digest": compute_digest(current).hex(),
        "kafka": current.kafka,
        "members": [
            {"name": card.name, "key": card.key.hex(), "address": card.address or None, "datasets": list(card.sizes)}
            for card in current.cards
        ],
        "sizes": _list_sizes(current),
        "presence": {name: asdict(member) for name, member in members.items()},
        "changes": changes,
    }

    fields = [(name.replace("_", " "), data[name]) for name in ("name", "id", "version", "version_digest", "kafka")]
    fields += _show_sizes(current)
    for name, member in members.items():
        presence = f"{member}, with {member.describe_release()}" if member.software else str(member)
        fields.append((f"site {name}", presence))
    for pending_change in changes:
        approvals = (
            f"approved by {', '.join(pending_change['approved_by'])}; it needs {get_quorum(len(current.cards))} members"
        )
        fields.append(
            (
                f"change {pending_change['digest'][:SHORT_DIGITS]}",
                f"{'; '.join(pending_change['effects'])}; {approvals}",
            )
        )

    hint = "Approve a change with: flobc federation approve DIGEST" if changes else ""
    console.answer(data, fields, _build_table(current), hint)


def _list_sizes(version: FederationVersion) -> dict[str, dict[str, int]]:
    """Return the sizes by data set and site. A site that states none has 0."""
    sizes: dict[str, dict[str, int]] = {}
    for card in version.cards:
        for name, size in card.sizes.items():
            sizes.setdefault(name, {})[card.name] = size
    return sizes


def _show_sizes(version: FederationVersion) -> Iterator[tuple[str, str]]:
    return ((f"sizes of {name}", show_shares(sizes)) for name, sizes in _list_sizes(version).items())


def _build_table(version: FederationVersion) -> Table:
    rows = [
        (card.name, ", ".join(card.sizes) or "-", card.address or "-", card.key.hex()[:SHORT_DIGITS])
        for card in version.cards
    ]
    return ("member", "data sets", "validates at", "key"), rows


def _describe_change(current: FederationVersion, change: PendingChange) -> dict[str, Any]:
    """Return a proposed change of members as JSON data: its digest, its effects in words, and who has approved it.

    Every difference from the ``current`` version is listed, because the proposer may be a dishonest member.
    """
    version = change.version
    old_cards = {card.name: card for card in current.cards}
    new_names = {card.name for card in version.cards}
    effects = [f"removes {name}" for name in old_cards if name not in new_names]

    for card in version.cards:
        old_card = old_cards.get(card.name)
        if old_card == card:
            continue
        if old_card is None:
            verb = "adds"
        elif old_card.key == card.key:
            verb = "renews the card of"
        else:
            verb = "REPLACES THE KEY of"
        details = f"key {card.key.hex()[:SHORT_DIGITS]}, address {card.address or 'none'}"
        effects.append(f"{verb} {card.name} ({details}, data sets {', '.join(card.sizes) or 'none'})")

    old_sizes = _list_sizes(current)
    for name, sizes in _list_sizes(version).items():
        previous_sizes = old_sizes.get(name, {})
        has_sizes = any(sizes.values()) or any(previous_sizes.values())
        if has_sizes and sizes != previous_sizes:
            effects.append(f"the sizes of {name} become {show_shares(sizes)}")

    return {"digest": compute_digest(version).hex(), "effects": effects, "approved_by": list(change.approvers)}
