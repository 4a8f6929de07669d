"""Say who could read a chain's updates. Reviews, model cards, ``status`` and ``verify`` all use these words."""

from collections.abc import Iterable

from flobc.chain.salts import has_seeded_keys, has_seeded_noise
from flobc.protocol.blocks import Reconfigurations
from flobc.protocol.genesis import Genesis
from flobc.protocol.params import ChainParams
from flobc.protocol.quorum import get_fault_tolerance, get_quorum
from flobc.protocol.trust import get_agreed_sizes
from flobc.protocol.update_protection import get_protection


def describe_readers(genesis: Genesis, reconfigurations: Reconfigurations = ()) -> str:
    """Return who could read the updates of a chain at any time in its life."""
    protection = get_protection(genesis.params)
    if has_seeded_noise(genesis.salt):
        return "simulated; keys and noise follow from a scenario's seed, so the stated epsilon protects no data"
    if not protection.is_confidential:
        return "public"

    is_seeded = has_seeded_keys(genesis.salt)
    if protection.validators_read_updates:
        if is_seeded:
            return "encrypted; but the keys follow from a run's seed, so anyone with the log can read each one"
        return "encrypted; each validator could read each one"
    if is_seeded:
        return "masked, and not scored; but the masks follow from a run's seed, so anyone can remove them"

    validator_counts = [len(genesis.validators)]
    for reconfiguration in reconfigurations:
        if reconfiguration.header.next_configuration is not None:
            validator_counts.append(len(reconfiguration.header.next_configuration.validators))

    collusion = describe_collusion(genesis.params, validator_counts)
    differences = _describe_differences(genesis, min(validator_counts), has_plans=bool(reconfigurations))
    return f"masked, and not scored; {collusion}; {differences}"


def _describe_differences(genesis: Genesis, validators: int, *, has_plans: bool) -> str:
    """Return in words how the difference of two masked sums could reveal one update, and who can cause such sums.

    Args:
        genesis: The chain's genesis.
        validators: The smallest number of validators that the chain has had.
        has_plans: Whether the chain was ever reconfigured.
    """
    params = genesis.params
    can_members_change = has_plans or params.admission.mode != "allowlist"
    can_sum_lack_trainer = params.sync.min_updates < len(genesis.trainers)
    if can_members_change or can_sum_lack_trainer:
        censor = "Kafka's operator" if get_fault_tolerance(validators) else "Kafka's operator or one validator"
        return f"{censor} may keep an update out, and sums with and without a trainer can reveal its update"

    has_fixed_weights = params.weights.weight_by == "equal" or set(genesis.trainers).issubset(
        get_agreed_sizes(params.weights)
    )
    if not has_fixed_weights:
        return "each sum has all trainers, but claims can change their weights, and two such sums can reveal an update"
    return "each sum has all trainers with fixed weights, but another training on the same data can reveal an update"


def describe_collusion(params: ChainParams, validators: Iterable[int]) -> str:
    """Return what secure aggregation reveals, with the weakest of these numbers of validators (spec/MASK.md)."""
    # Two quorums q among n validators have at least 2q - n validators in common.
    colluders = min(2 * get_quorum(count) - count for count in validators)
    minimum = params.sync.min_updates
    invited = ", which the owner of the invitations can create" if params.admission.mode == "invite" else ""
    return (
        f"only sums of at least {minimum} are readable, unless {colluders} validators collude, or {minimum - 1} "
        f"trainers{invited}"
    )
