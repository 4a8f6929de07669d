"""What each protocol version has changed in the layouts of stored data.

Undoing the changes of all later versions turns today's layout into that of an earlier one. So a new version adds one
entry, and the older entries stay as they are. Records of the log are not listed, because only rules read them.
"""

import enum
from dataclasses import dataclass
from typing import Annotated, Any, Literal

from flobc.protocol.blocks import NO_DIGEST, Reason
from flobc.protocol.encoding import I32, U16, U32, Codes, Digest, Key
from flobc.protocol.messages import Fault


@dataclass(frozen=True)
class Added:
    """A new field. Older data reads as if it had ``value``."""

    name: str
    value: Any


@dataclass(frozen=True)
class Removed:
    """A field of the type ``hint`` that older data has right after the field ``after``."""

    name: str
    hint: Any
    after: str


@dataclass(frozen=True)
class Retyped:
    """A field that has the type ``hint`` in older data."""

    name: str
    hint: Any


Change = Added | Removed | Retyped


class FormerReason(enum.Enum):
    """A decision about an update that blocks no longer make."""

    DUPLICATE = "identical to another update"


@dataclass(frozen=True)
class VoteEntry:
    """A vote on a pending update in a state of protocol 11."""

    score: I32
    fault: Fault
    elapsed_ms: U32


@dataclass(frozen=True)
class Reference:
    """The scores of one round, as a state of protocol 12 kept them for its trust policy."""

    base_height: int
    median: int
    size: int


_REASONS_OF_12 = (
    Reason.ACCEPTED,
    Reason.LOW_SCORE,
    Reason.FAULT,
    Reason.SUPERSEDED,
    FormerReason.DUPLICATE,
    Reason.LOW_TRUST,
    Reason.BACKSTOP,
    Reason.TOO_FEW,
    Reason.NOT_UNMASKED,
)

CHANGES: dict[int, dict[str, tuple[Change, ...]]] = {
    13: {
        # The genesis
        "Genesis": (Added("names", {}), Added("common_examples", b""), Added("computed_tensors", b"")),
        "ModelSpec": (Added("computed", ()),),
        "SyncParams": (Added("min_attendance_ppm", 0),),
        "ScoringParams": (Removed("lone_validator_ppm", U32, after="mode"),),
        "TrustParams": (
            Removed("rate_ppm", int, after="policy"),
            Removed("decay_ppm", int, after="rate_ppm"),
            Removed("credit_cap", int, after="cap"),
            Removed("fault_penalty_ppm", int, after="credit_cap"),
            Removed("reference_window", int, after="probation_share_ppm"),
        ),
        # Blocks
        "Decision": (Retyped("reason", Annotated[Reason, Codes(_REASONS_OF_12)]),),
        "Measurement": (Added("filled_losses", ()),),
        # The state in a checkpoint
        "CoreState": (
            Removed("decided_at_step", U32, after="step"),
            Added("had_enough_at_step", False),
            Added("noise_level", 0),
            Added("noise_norm", 0),
            Added("names", {}),
        ),
        "KnownHeader": (Removed("payload_root", Digest, after="base_height"),),
        "Plan": (Added("names", {}),),
        "TrainerEntry": (Added("rounds_attended", 0), Added("rounds_absent", 0)),
        "TrustState": (Removed("references", tuple[Reference, ...], after="entries"),),
        # The records of a study
        "Proposal": (
            Added("common_examples", b""),
            Added("first_model", b""),
            Added("first_model_sketch", b""),
            Added("computed_tensors", b""),
        ),
        "Report": (Added("start", None),),
        "Status": (Added("start", None),),
        "Stop": (Added("start", None),),
    },
    12: {
        # The genesis
        "ChainParams": (Removed("max_votes_per_batch", U16, after="secure_aggregation"), Added("publish_loss", False)),
        "ScoringParams": (Retyped("mode", Literal["joint", "alone", "none"]),),
        "SyncParams": (Added("selection", "uniform"),),
        # Blocks
        "Header": (Added("summary", NO_DIGEST), Added("rule_state", ())),
        "UpdateHeader": (Added("loss", None),),
        # The state in a checkpoint
        "CoreState": (Added("base_models", {}), Added("scheme_state", b""), Added("selection_state", b"")),
        "PendingUpdate": (Retyped("votes", dict[Key, VoteEntry]), Added("update_list", NO_DIGEST)),
        "TrustState": (Added("rule_state", b""),),
    },
}
"""By protocol version and by the name of a class, how its fields differ from those of the version before."""
