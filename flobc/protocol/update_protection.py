"""A chain's updates are public, encrypted for validators, or masked (secure aggregation). This says what differs.

Callers ask ``get_protection`` for the fact that they need. A masked chain also has two things that are None on others:

- A *cohort* in its state: the members of a round with their masking keys (``masking.py``). With one, nodes announce
  keys (``roles/masking_duties.py``), a round ends by unmasking a sum (``consensus/unmasking.py``), and the backstop has
  another rule (``consensus/masked_steps.py``).
- A *masked coding*, with which nodes encode and add updates (``node/masked_updates.py``).

``validate_protection`` lists the params that masks require, and ``preparation/presets.py`` makes them the defaults.
"""

from __future__ import annotations

from dataclasses import dataclass

from flobc.errors import UsageError
from flobc.protocol.parameter_fields import PPM, count_keys_bytes
from flobc.protocol.params import (
    MAX_MASKING_TRAINERS,
    MAX_MASKING_VALIDATORS,
    MAX_VALIDATORS,
    MIN_MASKED_UPDATES,
    ChainParams,
    list_plugin_rules,
)
from flobc.protocol.secret_sharing import SCALAR_BYTES


@dataclass(frozen=True)
class UpdateProtection:
    """What follows from the way in which a chain protects its updates."""

    is_confidential: bool
    """Whether an update is hidden from those who can read its topic."""
    validators_read_updates: bool
    """If not, no update is checked, limited or scored, and the scores in votes and decisions are placeholders."""
    max_box_bytes: int
    """The largest size of a payload's chunk with the validators' boxes, or 0 if it has none."""
    first_training_round: int = 1


PUBLIC = UpdateProtection(is_confidential=False, validators_read_updates=True, max_box_bytes=0)
ENCRYPTED = UpdateProtection(
    is_confidential=True,
    validators_read_updates=True,
    max_box_bytes=count_keys_bytes(2 * MAX_VALIDATORS),  # for old and new validators, while a plan replaces all
)
MASKED = UpdateProtection(
    is_confidential=True,
    validators_read_updates=False,
    max_box_bytes=SCALAR_BYTES * MAX_MASKING_TRAINERS * MAX_MASKING_VALIDATORS,
    first_training_round=2,  # round 1 only records the masking keys (MASK-4)
)


def get_protection(params: ChainParams) -> UpdateProtection:
    """Return how a chain protects its updates. No plan can change this."""
    if params.secure_aggregation:
        return MASKED
    return ENCRYPTED if params.payloads == "encrypted" else PUBLIC


def validate_protection_change(before: ChainParams, after: ChainParams, validators: int) -> None:
    """Check that a plan's params and number of validators do not weaken the masks. **Raises** UsageError."""
    if after.secure_aggregation and after.sync.min_updates < before.sync.min_updates:
        raise UsageError("Trainers rely on the number of updates in each sum, so no plan can lower --min-updates.")
    validate_protection(after, validators)


def validate_protection(params: ChainParams, validators: int | None = None) -> None:
    """Check that nothing weakens a chain's masks or noise, or needs the updates that they hide (MASK-1, PRIV-20).

    ``validators`` is their number, if it is known. **Raises** UsageError.
    """
    if params.publish_loss and params.privacy.noise:
        raise UsageError("No noise protects a training loss; leave out publish_loss, or differential privacy.")
    if params.publish_loss and not list_plugin_rules(params):
        raise UsageError("Only a plug-in rule reads the trainers' losses; leave out publish_loss.")
    if not params.secure_aggregation:
        return
    sync = params.sync
    unread = "because nobody can read a single update"
    one_base = "because masks cancel only among all updates from one model"
    requirements = (
        (params.scoring.mode == "none", "--scoring none", unread),
        (params.trust.policy == "none", "--trust none", unread),
        (params.aggregation.rule == "weighted_mean", "--aggregator weighted_mean", unread),
        (not params.aggregation.norm_factor_ppm, "--norm-factor 0%", unread),
        (params.codec == "int16", "--codec int16", "because masks need 16 bits for every weight"),
        (params.payloads == "open", "--no-encryption", "because auditors must add up the masked updates"),
        (params.weights.max_weight_ppm == PPM, "--max-weight 100%", "because trainers apply their weights themselves"),
        (sync.scheme == "bsp", "--sync bsp", one_base),
        (not sync.late_at_full_weight, "--no-late-at-full-weight", one_base),
        (sync.participation_ppm == PPM, "--participation 100%", "because sums of changing samples reveal updates"),
        (sync.selection == "uniform", "--selection uniform", "because sums of changing samples reveal updates"),
        (params.admission.mode != "open", "an --admission other than open", "because one party could fill a sum"),
        (
            sync.min_updates >= MIN_MASKED_UPDATES,
            f"--min-updates of at least {MIN_MASKED_UPDATES}",
            "because a sum of two shows each trainer the other's update",
        ),
        (
            params.admission.max_trainers <= MAX_MASKING_TRAINERS,
            f"at most {MAX_MASKING_TRAINERS} trainers (--trainers, --max-trainers)",
            "because each has a mask with every other one",
        ),
        (validators is None or validators >= 2, "at least 2 validators", "because a single one could remove all masks"),
        (
            validators is None or validators <= MAX_MASKING_VALIDATORS,
            f"at most {MAX_MASKING_VALIDATORS} validators",
            "because each gets a share of every mask",
        ),
    )
    for holds, needed, reason in requirements:
        if not holds:
            raise UsageError(f"Secure aggregation needs {needed}, {reason}.")
