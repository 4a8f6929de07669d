"""What trainers and validators do for secure aggregation, and what they refuse to do (MASK-2, MASK-5, MASK-9).

Theory of operation: the broker may show a node any log, and a disk may come from a backup. So no rule here relies
on either. A masking key exists only in the memory of one process, and beside it what was done with this key. A process
that starts again has a new key, and takes no part in the rounds of the old one.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from flobc.protocol.consensus.authentication import has_allowance
from flobc.protocol.consensus.cohorts import is_announceable, is_new_key, is_usable
from flobc.protocol.consensus.state import ChainState, MaskedList
from flobc.protocol.consensus.unmasking import is_certified, is_true_item
from flobc.protocol.identity import Identity, is_valid_public_key
from flobc.protocol.masking import Party, open_box
from flobc.protocol.messages import Endorsement, MaskingKey, SeedShares, verify_message
from flobc.protocol.roles.duty_types import Duty, OpenBoxes, Publish


@dataclass(frozen=True)
class MaskingRole:
    """What a validator's process remembers for secure aggregation.

    Attributes:
        masking_key: Its public masking key.
        endorsed: The height and the digest of the last list that it endorsed.
        shares: Its shares for the last certified list.
        announced: Each trainer's newest MaskingKey, which the log may still need.
    """

    masking_key: bytes = b""
    endorsed: tuple[int, bytes] = (0, b"")
    shares: SeedShares | None = None
    announced: dict[bytes, MaskingKey] = field(default_factory=dict)


def find_announcement(state: ChainState, member: bytes, masking_key: bytes, examples: int = 0) -> MaskingKey | None:
    """Return the unsigned record that announces a process's masking key, or None if the chain needs none (MASK-2)."""
    record = MaskingKey(state.chain, member, state.height, masking_key, examples)
    return record if state.core.cohort is not None and is_new_key(state, record) else None


def may_mask(state: ChainState, trainer: bytes, masking_key: bytes) -> bool:
    """Return whether a process with this masking key masks an update from the newest certified block (MASK-5)."""
    cohort = state.core.cohort
    if cohort is None or state.core.height != state.height:  # otherwise no quorum has certified this cohort
        return False
    return cohort.get_masking_key(trainer) == masking_key and is_usable(cohort, state.configuration)


def on_announced(role: MaskingRole, state: ChainState, record: MaskingKey) -> MaskingRole:
    """Return the role after a trainer announced a masking key. Only each trainer's newest valid record is kept."""
    newest = role.announced.get(record.member)
    if record == newest or (newest is not None and record.height < newest.height):
        return role

    is_trainer = record.chain == state.chain and record.member in state.core.trainers
    if not (is_trainer and is_valid_public_key(record.key) and verify_message(record)):
        return role
    return replace(role, announced={**role.announced, record.member: record})


def on_endorsed(role: MaskingRole, record: Endorsement) -> MaskingRole:
    """Return the role after the validator decided to sign an endorsement. Call this before it is sent."""
    endorsed = (record.height, record.list_digest)
    return role if endorsed == role.endorsed else replace(role, endorsed=endorsed)


def may_endorse(role: MaskingRole, height: int, masked: MaskedList) -> bool:
    """Return whether a validator's process has endorsed no other list of this height or a later one (MASK-9)."""
    endorsed_height, _ = role.endorsed
    return height > endorsed_height or (height, masked.digest) == role.endorsed


def holds_key(role: MaskingRole, validator: bytes, masked: MaskedList) -> bool:
    """Return whether this process has the validator's key in a list's cohort. If not, another one may have endorsed."""
    return masked.cohort.get_masking_key(validator) == role.masking_key


def get_masking_duties(role: MaskingRole, state: ChainState, validator: bytes) -> list[Duty]:
    """Return a validator's duties to write masking keys to the log, to endorse a list, and to help open its sum."""
    if state.core.cohort is None:
        return []

    duties: list[Duty] = []
    announcement = _find_due_announcement(role, state, validator)
    if announcement is not None:
        duties.append(Publish(announcement))

    scoring = state.scoring
    if scoring is None or scoring.masked is None or not holds_key(role, validator, scoring.masked):
        return duties

    # Unmasking has three stages: endorse the list of updates, decrypt the shares of their seeds, and publish these.
    masked_list = scoring.masked
    if not is_certified(state, masked_list):
        if validator not in masked_list.endorsers and may_endorse(role, scoring.height, masked_list):
            duties.append(Publish(Endorsement(state.chain, validator, scoring.height, masked_list.digest)))
    elif role.shares is None or role.shares.list_digest != masked_list.digest:
        duties.append(OpenBoxes(state.chain, state.head_digest, masked_list))
    elif validator not in masked_list.shares and any(role.shares.items):
        duties.append(Publish(role.shares))
    return duties


def _find_due_announcement(role: MaskingRole, state: ChainState, validator: bytes) -> MaskingKey | None:
    """Return the next masking key that the log lacks: the validator's own, or else a trainer's."""
    own = find_announcement(state, validator, role.masking_key)
    records = [] if own is None else [own]
    records += [record for record in role.announced.values() if is_announceable(state, record)]
    return next((record for record in records if has_allowance(state, MaskingKey, record.member)), None)


def build_seed_shares(duty: OpenBoxes, validator: bytes, masking: Identity, boxes: Sequence[bytes]) -> SeedShares:
    """Return a validator's unsigned shares for a certified list (MASK-10).

    Args:
        duty: The list to open.
        validator: The validator's public signing key.
        masking: The private masking key of its process.
        boxes: The first chunk of each listed update, in the order of the list.
    """
    masked_list = duty.masked
    party = Party(validator, masking, duty.base, masked_list.cohort)

    items = []
    for header, chunk in zip(masked_list.headers.values(), boxes, strict=True):
        shares = open_box(party, header.trainer, chunk, masked_list.headers)
        # Publish only shares that the trainer signed. A dishonest trainer's box could hold anything, for example what
        # another trainer encrypted.
        items.append(shares if is_true_item(masked_list, validator, header, shares) else ())
    return SeedShares(duty.chain, validator, masked_list.digest, tuple(items))
