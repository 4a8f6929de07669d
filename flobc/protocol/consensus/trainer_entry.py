"""What the chain's state contains about one trainer."""

import dataclasses

from flobc.protocol.encoding import I64, U32, U64
from flobc.protocol.messages import Status


@dataclasses.dataclass(frozen=True)
class TrainerEntry:
    """The chain's data about one admitted trainer. The fields from ``status`` on follow SYNC-21 to SYNC-32.

    Attributes:
        admitted_height: The last closed round when it was admitted.
        by_genesis: Whether the genesis names it.
        last_accepted_height: The last block that accepted one of its updates.
        last_used_base: The base height of its newest update that was used in a model, or -1.
        num_examples: The number of examples that its last accepted update claimed, or 0.
        updates: How many updates it has published (PRIV-16).
        last_scored_height: The last block in which joint scoring judged one of its updates.
        last_norm: The norm of its last scored update, in 2^-24.
        missed: How many rounds in a row it was drawn for and missed, up to ``liveness_rounds`` (SYNC-18).
        status: Whether it takes part, or why it does not.
        absent_height: The last closed round when it left, or the base of the round whose deadline it missed.
        presence_number: The number of its last Presence.
        presence_height: The lowest height of its next Presence.
        returns: How often it has returned since its last scored update.
        last_decided_height: The last round in which one of its updates was decided.
        rounds_attended: In how many rounds one of its updates was decided (SYNC-32).
        rounds_absent: From how many rounds it was absent (SYNC-32).
    """

    admitted_height: U64
    by_genesis: bool
    last_accepted_height: U64 | None = None
    last_used_base: I64 = -1
    num_examples: U64 = 0
    updates: U32 = 0
    last_scored_height: U64 | None = None
    last_norm: U64 | None = None
    missed: U32 = 0
    status: Status = Status.PRESENT
    absent_height: U64 = 0
    presence_number: U64 = 0
    presence_height: U64 = 0
    returns: U32 = 0
    last_decided_height: U64 | None = None
    rounds_attended: U64 = 0
    rounds_absent: U64 = 0
