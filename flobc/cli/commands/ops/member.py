"""``flobc ops member``: a member's key, invitations, and requests to forget updates or to grant an audit."""

from contextlib import closing
from pathlib import Path

import click

from flobc.adapters.filesystem.decryption_key_store import StoredSecrets
from flobc.adapters.filesystem.key_files import create_key_file, create_private_file, is_private, load_key_file
from flobc.adapters.grpc.ledger_client import LedgerClient
from flobc.chain.audit_keys import encode_grant
from flobc.chain.block_checks import read_certified_block, read_certified_state
from flobc.chain.invitations import create_invitation
from flobc.chain.readers import open_chain
from flobc.chain.readers.remote_ledgers import LedgerReader
from flobc.cli.chain_location import read_genesis
from flobc.cli.click_extensions import Group, argument, option
from flobc.cli.output import Console
from flobc.cli.running_chain import RunningChain, load_members, request_options
from flobc.cli.shared_options import (
    FILE,
    HEIGHT,
    PATH,
    genesis_option,
    ledger_option,
)
from flobc.config.value_types import ValueType, digest, whole
from flobc.errors import UsageError
from flobc.node.retention import compute_updates_window_s
from flobc.protocol.consensus.access_grants import count_approvals
from flobc.protocol.consensus.erasure import get_forgotten_before
from flobc.protocol.consensus.state import ChainState, build_initial_state
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.identity import Identity, short_id
from flobc.protocol.messages import Forget, Grant, Request, sign
from flobc.protocol.update_protection import MASKED, PUBLIC, get_protection
from flobc.runtime.settings import find_tls, split_addresses
from flobc.text.formatting import show_count


@click.group(cls=Group)
def member() -> None:
    """Create a member's key, and send its requests to a running chain."""


@member.command(example="ops member keygen trainer.key > trainer.pub")
@argument("file", FILE)
def keygen(file: Path, console: Console) -> None:
    """Write a new secret key to FILE, and print its public key."""
    hint = f"The secret key is in {file}; keep a copy of it in a safe place."
    _print_key(create_key_file(file), file, console, hint)


@member.command("public-key")
@argument("file", FILE)
def public_key(file: Path, console: Console) -> None:
    """Print the public key of the secret key in FILE."""
    identity = load_key_file(file)
    hint = "" if is_private(file) else f"warning: other users may read the secret key; run: chmod 600 {file}"
    _print_key(identity, file, console, hint)


def _print_key(identity: Identity, file: Path, console: Console, hint: str) -> None:
    key = identity.public_key.hex()
    console.answer({"public_key": key, "file": str(file)}, key, hint=hint)


@member.command(example="ops member invite --genesis chain --key operator --until-height 500 --out for-clinic.json")
@genesis_option(required=True)
@option("--key", FILE, "the operator's secret key", "key_file", required=True)
@option("--until-height", whole(1, 2**63 - 1, "H"), "the invitation is valid below this height", "until", required=True)
@option("--max-uses", whole(1, 2**32 - 1), "number of trainers that may join with the invitation", "joins", default=1)
@option("--out", FILE, "file to write the invitation to; it contains a secret", required=True)
@ledger_option()
def invite(
    genesis_path: Path, key_file: Path, until: int, joins: int, out: Path, ledger: str | None, console: Console
) -> None:
    """Sign an invitation for new trainers. Give --ledger if a plan has changed the chain's admission."""
    operator = load_key_file(key_file)
    invitation = create_invitation(out, _read_state(read_genesis(genesis_path), ledger), operator, joins, until)

    data = {
        "invitation": str(out),
        "chain": invitation.chain.hex(),
        "invite_key": invitation.invite_key.hex(),
        "max_joins": joins,
        "until_height": until,
    }
    hint = (
        f"{show_count(joins, 'trainer')} may join with {out} below height {until}; "
        "send the file over a private channel."
    )
    console.answer(data, str(out), hint=hint)


def _read_state(genesis: Genesis, ledger: str | None) -> ChainState:
    """Return the newest certified state, or that of the genesis if no ledger is given."""
    if ledger is None:
        return build_initial_state(genesis)
    with closing(LedgerClient(split_addresses(ledger), find_tls())) as client:
        return read_certified_state(genesis, client)


@member.command(example="ops member forget --genesis chain --key trainer --kafka kafka:9092 --ledger ledger:7100")
@option("--trainer", digest("KEY"), "with --dir: public key of the trainer whose updates are forgotten")
@option("--before", HEIGHT, "forget only updates that started from a block below height H")
@request_options
def forget(
    trainer: bytes | None,
    before: int | None,
    chain: RunningChain,
    key_files: tuple[Path, ...],
    timeout_s: float,
    console: Console,
) -> None:
    """Make updates unreadable, also in all copies."""
    if trainer is None and before is None and not key_files:
        raise UsageError("Say what to forget: --trainer KEY for one trainer's updates, or --before HEIGHT for all.")
    if get_protection(chain.genesis.params) is MASKED:
        raise UsageError("The updates of this chain are masked, so no validator keeps a key that it could forget.")
    if get_protection(chain.genesis.params) is PUBLIC:
        raise UsageError("The updates of this chain are not encrypted, so copies of them can always be read.")

    state = chain.read_state()
    if compute_updates_window_s(state.params.sync) is None:
        raise UsageError(
            "This chain accepts updates of any age, so validators keep the keys of all of them and can forget none; "
            "change --max-staleness first (flobc ops reconfigure --help)."
        )

    members = load_members(chain, key_files, trainer, state)
    height = state.core.height
    before = height + 1 if before is None else before  # by default, all updates so far are forgotten
    if before > height + 1:
        raise UsageError(f"--before {before} is above the next block, {height + 1}; only existing updates can go.")

    requests = [sign(Forget(get_chain_id(chain.genesis), signer.public_key, before), signer) for signer in members]
    console.say("Waiting for a block that contains the request ...")
    state = chain.send(requests, is_asked, timeout_s)

    is_in_force = all(get_forgotten_before(state, signer.public_key) >= before for signer in members)
    if is_in_force:
        message = f"The validators will forget updates from bases below {before} as soon as no block can use them."
    else:
        names = ", ".join(state.get_name(signer.public_key) for signer in members)
        message = (
            f"Noted for {names}. All updates below {before} will be forgotten when {state.quorum} of "
            f"{show_count(len(state.validators), 'validator')} have asked for it."
        )
    console.answer({"before": before, "in_force": is_in_force, "height": state.height}, message)


def is_asked(state: ChainState, request: Request) -> bool:
    """Return whether the chain has this request to forget updates, or a later one of the same member."""
    request_entry = state.core.forgets.get(request.sender)
    return isinstance(request, Forget) and request_entry is not None and request_entry.before >= request.before


def _read_heights(heights: str) -> tuple[int, int]:
    """Return the first and last height of a range such as ``10-20``. A single number is both."""
    first_text, _, last_text = heights.partition("-")
    first, last = int(first_text), int(last_text or first_text)
    if not 1 <= first <= last:
        raise ValueError
    return first, last


HEIGHTS = ValueType("A-B", "two heights such as 10-20, the lower one first", _read_heights)


@member.command(
    "grant-audit", example="ops member grant-audit --auditor KEY --blocks 10-20 --dir chain --out for-auditor"
)
@option("--auditor", digest("KEY"), "the auditor's public key (flobc ops member keygen)", required=True)
@option("--blocks", HEIGHTS, "heights of the first and last block", required=True)
@option("--secrets", PATH, "directory in which the validator stored secrets (default with --dir: all)")
@option("--out", FILE, "write a file that opens these updates for the auditor, once a quorum approves")
@request_options
def grant_audit(
    auditor: bytes,
    blocks: tuple[int, int],
    secrets: Path | None,
    out: Path | None,
    chain: RunningChain,
    key_files: tuple[Path, ...],
    timeout_s: float,
    console: Console,
) -> None:
    """Approve that an auditor reads the updates of some blocks. A quorum of validators must do so."""
    first, last = blocks
    if get_protection(chain.genesis.params) is MASKED:
        raise UsageError("The updates of this chain are masked; an auditor recomputes its models without any key.")
    if get_protection(chain.genesis.params) is PUBLIC:
        raise UsageError("The updates of this chain are not encrypted, so every auditor can read them anyway.")
    if out is not None and chain.root is None and secrets is None:
        raise UsageError("--out needs the secrets of the updates; give FLOBC_DATA/secrets with --secrets.")

    state = chain.read_state()
    validators = load_members(chain, key_files, trainer=None, state=state)
    if last > state.height:
        raise UsageError(f"The chain has only {state.height} blocks; choose --blocks up to there.")

    requests = []
    for validator in validators:
        grant = build_grant(state, validator, auditor, first, last)
        if grant is not None:
            requests.append(sign(grant, validator))
    console.say("Waiting for a block that contains the approval ...")
    state = chain.send(requests, is_approved, timeout_s)

    num_approvals = count_approvals(state, auditor, first, last)
    data = {"approvals": num_approvals, "quorum": state.quorum, "in_force": num_approvals >= state.quorum}
    if num_approvals < state.quorum:
        message = f"{num_approvals} validators approve this, but {state.quorum} must. Run this command again then."
        console.answer(data, message)
        return
    if out is None:
        console.answer(data, f"{num_approvals} validators approve this, so it is in force.")
        return

    update_secrets = read_secrets(chain, secrets, first, last)
    create_private_file(out, "audit", encode_grant(get_chain_id(chain.genesis), auditor, update_secrets))
    message = f"{out} opens {show_count(len(update_secrets), 'update')} for {short_id(auditor)}, and for nobody else."
    console.answer(data | {"out": str(out), "updates": len(update_secrets)}, message)


def build_grant(state: ChainState, validator: Identity, auditor: bytes, first: int, last: int) -> Grant | None:
    """Return a validator's unsigned approval, or None if its newest approval already says the same."""
    previous_grant = state.core.grants.get(validator.public_key)
    if previous_grant is not None and (previous_grant.auditor, previous_grant.first, previous_grant.last) == (
        auditor,
        first,
        last,
    ):
        return None
    number = 1 if previous_grant is None else previous_grant.number + 1
    return Grant(state.chain, validator.public_key, number, auditor, first, last)


def read_secrets(chain: RunningChain, directory: Path | None, first: int, last: int) -> dict[bytes, bytes]:
    """Return the known secrets of the updates in these blocks, by update id.

    Raises:
        UsageError: If none is known.
        VerificationError: If the ledgers give a false block.
    """
    tls = find_tls()
    reader = open_chain(chain.root) if chain.root is not None else LedgerReader(chain.ledgers, tls, chain.genesis)
    with closing(reader):
        secrets = reader.secrets
        if directory is not None:
            secrets = StoredSecrets([directory], get_chain_id(chain.genesis))
        blocks = [read_certified_block(reader, height) for height in range(first, last + 1)]
        updates = [decision.update for block in blocks for decision in block.body.decisions]
        secrets_by_update = {update: secrets[update] for update in updates if update in secrets}

    if not secrets_by_update:
        raise UsageError("No secrets of these updates are stored; validators store them only with FLOBC_KEEP_UPDATES.")
    return secrets_by_update


def is_approved(state: ChainState, request: Request) -> bool:
    """Return whether the chain has this approval of a validator."""
    grant_entry = state.core.grants.get(request.sender)
    return isinstance(request, Grant) and grant_entry is not None and grant_entry.number >= request.number
