"""Duties: data objects that say what a node has to do next. The code in ``flobc/node`` performs them.

Duties are never stored. They are derived again from the state whenever it changes. Once the log contains a record, the
duty to publish it disappears. So a restart neither loses nor repeats a duty.
"""

from dataclasses import dataclass

from flobc.protocol.blocks import Header
from flobc.protocol.consensus.state import ClosedRound, MaskedList, ScoringRound
from flobc.protocol.messages import BaseReport, Forgotten, LogRecord, ScoringTimeout, Timeout, UpdateHeader
from flobc.protocol.params import ScoringParams


@dataclass(frozen=True)
class BaseEvaluation:
    """A validator's evaluation of a certified model on its own shard."""

    model: bytes
    report: BaseReport


@dataclass(frozen=True)
class Train:
    """Train from the certified model of ``base_height``. If ``k`` > 0, continue from the trainer's own local model.

    ``updates`` is how many updates the trainer will then have published (PRIV-16).
    """

    base_height: int
    model: bytes
    k: int
    updates: int = 1


@dataclass(frozen=True)
class EvaluateBase:
    """Evaluate the certified model of ``height`` on the validator's own shard."""

    height: int
    model: bytes


@dataclass(frozen=True)
class ScoreUpdate:
    """Check a complete payload. If the chain scores updates alone, evaluate the base model with this update too.

    Attributes:
        update: The update's id.
        header: Its signed header.
        base: The validator's evaluation of the model with which the update is compared.
        scoring: The params in force.
        exceeds_norm_bound: Whether the update's norm is too large (ROUND-7).
        unit_loss: The loss of the untrained model, in 1e-6 units.
        recipients: Each recipient's reading key for this update; empty if updates are not encrypted.
    """

    update: bytes
    header: UpdateHeader
    base: BaseEvaluation
    scoring: ScoringParams
    exceeds_norm_bound: bool
    unit_loss: int
    recipients: tuple[bytes, ...] = ()


@dataclass(frozen=True)
class Assess:
    """Measure the model and the updates of the current pass of joint scoring on the validator's shard (JOINT-3).

    Attributes:
        scoring: The round, with the pass to assess.
        parent: The newest certified header.
        previous_model: The digest of the model before that header's, or None in the first round.
        training: The training settings in force.
    """

    scoring: ScoringRound
    parent: Header
    previous_model: bytes | None
    training: str


@dataclass(frozen=True)
class OpenBoxes:
    """Take this validator's shares from the payloads of a certified list (MASK-10). ``base`` is the head's digest."""

    chain: bytes
    base: bytes
    masked: MaskedList


@dataclass(frozen=True)
class Aggregate:
    """Compute the model of a closed round."""

    closed: ClosedRound


@dataclass(frozen=True)
class RunTimer:
    """Run a timer of ``duration_ms``. When it has expired, the validator publishes ``timeout``."""

    timeout: Timeout | ScoringTimeout
    duration_ms: int


@dataclass(frozen=True)
class ForgetUpdates:
    """Carry out the requests to forget updates that ``confirmation`` names (PRIV-10)."""

    confirmation: Forgotten


@dataclass(frozen=True)
class Publish:
    """Sign this record and append it to the log.

    A ``Seal`` is stored durably before it is sent (ROUND-15). A ``ReadingKey`` has no key yet: a new key is created and
    stored durably first (PRIV-7). What a validator relays already has its trainer's signature (SYNC-26, MASK-2).
    """

    message: LogRecord


Duty = Train | EvaluateBase | ScoreUpdate | Assess | OpenBoxes | Aggregate | RunTimer | ForgetUpdates | Publish
