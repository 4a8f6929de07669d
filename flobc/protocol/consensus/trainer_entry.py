"""What the chain's state contains about one trainer."""

from __future__ import annotations

import dataclasses

from flobc.protocol.encoding import I64, U32, U64
from flobc.protocol.messages import Status


@dataclasses.dataclass(frozen=True)
class TrainerEntry:
    """The chain's data about one admitted trainer.

    ``last_used_base`` is the base height of the trainer's newest update that was used in a model. It is -1 if there is
    no such update. ``updates`` is how many updates the trainer has published (PRIV-16). ``num_examples`` is its last
    claim, or 0. ``last_scored_height`` is the last block in which joint scoring judged one of its updates.
    ``last_norm`` is the norm of its last scored update, in 2^-24. ``missed`` counts the rounds in a row for which it
    was drawn and which it missed, up to ``liveness_rounds`` (SYNC-18).

    These fields say whether it takes part (SYNC-21 to SYNC-25):

    - ``absent_height``: the last closed round when it left, or the base of the round whose deadline it missed.
    - ``presence_number``: the number of its last Presence. ``presence_height``: the lowest height of its next one.
    - ``returns``: how often it has returned since its last scored update.
    - ``last_decided_height``: the last round in which one of its updates was decided.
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
