"""A chain's updates are public, encrypted for validators, or masked (secure aggregation). This says what differs.

Callers ask ``get_protection`` for the fact that they need. A masked chain also has two things that are None on others:

- A *cohort* in its state: the members of a round with their masking keys (``masking.py``). With one, nodes announce
  keys (``roles/masking_duties.py``), a round ends by unmasking a sum (``consensus/unmasking.py``), and the backstop has
  another rule (``consensus/masked_steps.py``).
- A *masked coding*, with which nodes encode and add updates (``node/masked_updates.py``).

``validate_protection`` lists the params that masks require, and ``preparation/presets.py`` makes them the defaults.
"""

from collections.abc import Iterator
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
    """Check that a plan does not weaken the masks.

    Args:
        before: The params in force.
        after: The plan's params.
        validators: The plan's number of validators.

    Raises:
        UsageError: The plan lowers ``min_updates`` under secure aggregation, removes the last plug-in of a chain
            that publishes losses, or fails ``validate_protection``.
    """
    if after.secure_aggregation and after.sync.min_updates < before.sync.min_updates:
        raise UsageError("Trainers rely on the number of updates in each sum, so no plan can lower --min-updates.")
    validate_protection(after, validators)
    if list_plugin_rules(before):
        validate_loss_reader(after)


def validate_loss_reader(params: ChainParams) -> None:
    """Check that a plug-in rule can read the losses that the params publish (PRIV-20).

    Raises:
        UsageError: There is none.
    """
    if params.publish_loss and not list_plugin_rules(params):
        raise UsageError("Only a plug-in rule reads the trainers' losses here; leave out publish_loss.")


def validate_protection(params: ChainParams, validators: int | None = None) -> None:
    """Check that nothing weakens a chain's masks or noise, or needs the updates that they hide (MASK-1, PRIV-20).

    Args:
        params: The params of a genesis or a plan.
        validators: The number of validators, if it is known.

    Raises:
        UsageError: A param does not work with secure aggregation, or losses are published beside noise.
    """
    if params.publish_loss and params.privacy.noise:
        raise UsageError("No noise protects a training loss; leave out publish_loss, or differential privacy.")

    if params.secure_aggregation:
        for holds, needed, reason in _list_masking_requirements(params, validators):
            if not holds:
                raise UsageError(f"Secure aggregation needs {needed}, because {reason}.")


def _list_masking_requirements(params: ChainParams, validators: int | None) -> Iterator[tuple[bool, str, str]]:
    """Yield each requirement of secure aggregation: whether it holds, how a user meets it, and its reason."""
    updates_are_hidden = "nobody can read a single update"
    yield params.scoring.mode == "none", "--scoring none", updates_are_hidden
    yield params.trust.policy == "none", "--trust none", updates_are_hidden
    yield params.aggregation.rule == "weighted_mean", "--aggregator weighted_mean", updates_are_hidden
    yield not params.aggregation.norm_factor_ppm, "--norm-factor 0%", updates_are_hidden

    yield params.codec == "int16", "--codec int16", "masks need 16 bits for every weight"
    yield params.payloads == "open", "--no-encryption", "auditors must add up the masked updates"
    yield params.weights.max_weight_ppm == PPM, "--max-weight 100%", "trainers apply their weights themselves"

    sync = params.sync
    one_base = "masks cancel only among all updates from one model"
    changing_samples = "sums of changing samples reveal updates"
    yield sync.scheme == "bsp", "--sync bsp", one_base
    yield not sync.late_at_full_weight, "--no-late-at-full-weight", one_base
    yield sync.participation_ppm == PPM, "--participation 100%", changing_samples
    yield sync.selection == "uniform", "--selection uniform", changing_samples

    yield params.admission.mode != "open", "an --admission other than open", "one party could fill a sum"
    yield (
        sync.min_updates >= MIN_MASKED_UPDATES,
        f"--min-updates of at least {MIN_MASKED_UPDATES}",
        "a sum of two shows each trainer the other's update",
    )
    yield (
        params.admission.max_trainers <= MAX_MASKING_TRAINERS,
        f"at most {MAX_MASKING_TRAINERS} trainers (--trainers, --max-trainers)",
        "each has a mask with every other one",
    )

    if validators is not None:
        yield validators >= 2, "at least 2 validators", "a single one could remove all masks"
        yield (
            validators <= MAX_MASKING_VALIDATORS,
            f"at most {MAX_MASKING_VALIDATORS} validators",
            "each gets a share of every mask",
        )
