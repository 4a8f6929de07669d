"""Join a running chain: invitation files, requests to join, and reasons why a chain refuses them (CHAIN-9).

An invitation file holds an invitation that the operator signed, and the invitation's secret key. Anyone who has the
file may join.
"""

import dataclasses
import json
import secrets
from dataclasses import dataclass
from pathlib import Path

from flobc.adapters.filesystem.atomic_files import read_regular
from flobc.adapters.filesystem.key_files import create_private_file
from flobc.errors import DataError, ProtocolError, UsageError
from flobc.protocol.consensus.state import ChainState
from flobc.protocol.encoding import decode, encode
from flobc.protocol.genesis import Genesis, get_chain_id
from flobc.protocol.identity import SEED_BYTES, Identity, short_id
from flobc.protocol.messages import (
    Invitation,
    Join,
    countersigning_bytes,
    sign,
    verify_message,
)

FORMAT = "flobc-invitation"
VERSION = 1
_MAX_BYTES = 1 << 16


@dataclass(frozen=True)
class Invited:
    """An invitation, with the secret key that countersigns requests to join."""

    invitation: Invitation
    secret: Identity


def create_invitation(
    path: Path, state: ChainState, operator: Identity, max_joins: int, expires_height: int
) -> Invitation:
    """Create a key pair, sign an invitation for it, and write the invitation and the secret key to a file.

    Args:
        path: The file to create. Only its owner can read it.
        state: The chain's newest certified state.
        operator: The key pair of the chain's operator.
        max_joins: How many trainers may join with this invitation.
        expires_height: The height from which on it is no longer valid.

    Returns:
        The signed invitation, without the secret key.

    Raises:
        UsageError: The chain does not use invitations, ``operator`` is not its operator, or ``path`` exists.
    """
    admission = state.params.admission
    if admission.mode != "invite":
        raise UsageError(
            f"This chain's admission is {admission.mode!r}, so it accepts no invitations; its validators can "
            "change that (flobc ops reconfigure --help)."
        )
    if admission.operator != operator.public_key:
        expected = "nobody" if admission.operator is None else short_id(admission.operator)
        raise UsageError(
            f"The operator of this chain is {expected}, not {short_id(operator.public_key)}; give the operator's key."
        )

    seed = secrets.token_bytes(SEED_BYTES)
    invite_key = Identity.from_seed(seed).public_key
    unsigned = Invitation(state.chain, operator.public_key, invite_key, max_joins, expires_height)
    invitation = sign(unsigned, operator)

    data = {"format": FORMAT, "version": VERSION, "invitation": encode(invitation).hex(), "secret": seed.hex()}
    create_private_file(path, "invitation", json.dumps(data, indent=2) + "\n")
    return invitation


def load_invitation(path: Path, genesis: Genesis) -> Invited:
    """Load an invitation from a file. Error messages never quote the file, because its contents are secret.

    Raises:
        DataError: The file is missing or damaged.
        UsageError: The invitation is for another chain.
    """
    try:
        text = read_regular(path, _MAX_BYTES)
    except OSError as error:
        raise DataError(f"Cannot read the invitation {path}: {error.strerror}; check its permissions.") from error
    if text is None:
        raise DataError(f"There is no invitation {path}; the chain's operator makes one with: flobc ops member invite")

    try:
        invited = _read_invited(text)
    except ValueError, KeyError, TypeError, AttributeError, RecursionError, ProtocolError:
        raise DataError(
            f"The file {path} is not an invitation, or is damaged; ask the operator for a new copy."
        ) from None

    invitation = invited.invitation
    if invitation.chain != get_chain_id(genesis):
        raise UsageError(
            f"The invitation {path} is for chain {invitation.chain.hex()[:12]}, not for "
            f"{get_chain_id(genesis).hex()[:12]}; give an invitation for this chain."
        )
    return invited


def _read_invited(text: bytes) -> Invited:
    """Parse an invitation file. Raise ValueError if its format, its secret key or its signature is wrong."""
    data = json.loads(text)
    if (data["format"], data["version"]) != (FORMAT, VERSION):
        raise ValueError

    invitation = decode(Invitation, bytes.fromhex(data["invitation"]))
    secret = Identity.from_seed(bytes.fromhex(data["secret"]))
    if secret.public_key != invitation.invite_key or not verify_message(invitation):
        raise ValueError
    return Invited(invitation, secret)


def build_join(genesis: Genesis, trainer: Identity, name: str, invited: Invited | None) -> Join:
    """Return a trainer's signed request to join.

    Args:
        genesis: The genesis of the chain to join.
        trainer: The key pair that signs the request.
        name: The name that the trainer asks for.
        invited: An invitation, whose key countersigns the request, or None.
    """
    chain = get_chain_id(genesis)
    join = Join(chain, trainer.public_key, name, None if invited is None else invited.invitation)
    if invited is not None:
        message = countersigning_bytes(chain, trainer.public_key, invited.invitation.invite_key, name)
        join = dataclasses.replace(join, countersignature=invited.secret.sign(message))
    return sign(join, trainer)


def find_join(genesis: Genesis, trainer: Identity, name: str, invitation: Path | None) -> Join | None:
    """Return a trainer's request to join, or None if the genesis already contains the trainer.

    Only the chain's state tells whether the request will be granted (``find_join_refusal``).

    Args:
        genesis: The genesis of the chain to join.
        trainer: The key pair that signs the request.
        name: The name that the trainer asks for.
        invitation: The file of an invitation, if the trainer has one.

    Raises:
        DataError: That file is missing or damaged.
        UsageError: The invitation is for another chain.
    """
    if trainer.public_key in genesis.trainers:
        return None
    return build_join(genesis, trainer, name, None if invitation is None else load_invitation(invitation, genesis))


def find_join_refusal(state: ChainState, join: Join) -> str | None:
    """Return why the chain will not grant this request unless a plan changes it, or None (CHAIN-9).

    A full block is not such a reason, because the next block may have room.
    """
    core = state.core
    invitation = join.invitation
    admission = state.params.admission
    short_key = short_id(join.trainer)

    if join.trainer in state.validators:
        return f"the key {short_key} is a validator of this chain; a trainer needs its own key."
    if join.trainer in core.removed:
        return (
            f"the validators have removed the key {short_key}; only they can admit it again "
            "(flobc ops reconfigure --help)."
        )
    if admission.mode == "allowlist":
        return (
            f"the key {short_key} is not on its allowlist; use the key of one of the chain's trainers, or ask the "
            "validators to add this one (flobc ops reconfigure --help)."
        )

    num_trainers = len(core.trainers) + state.unseen_trainers
    if num_trainers >= admission.max_trainers:
        return f"the chain has {num_trainers} trainers, which is its maximum."
    if admission.mode == "open":
        return None

    if invitation is None or invitation.operator != admission.operator:
        return (
            f"the key {short_key} needs an invitation of the chain's operator (flobc ops member invite); give its file."
        )
    if core.height >= invitation.expires_height:
        return f"the invitation expired at height {invitation.expires_height}; ask the operator for a new one."
    if core.invitations.get(invitation.invite_key, 0) >= invitation.max_joins:
        return f"the invitation's {invitation.max_joins} joins are used up; ask the operator for a new one."
    return None
