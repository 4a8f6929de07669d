"""Whether a chain's *model* tolerates a lying validator, and what would make it so.

A quorum keeps the blocks correct (CHAIN-5). The model needs more: the honest validators must agree on which updates
harm it. Otherwise a liar and one honest validator approve the updates of the liar's accomplices (JOINT-7).
"""

from collections.abc import Sequence

from flobc.protocol.params import ChainParams
from flobc.protocol.quorum import get_fault_tolerance
from flobc.protocol.update_protection import get_protection


def describe_liar_tolerance(
    params: ChainParams,
    validators: int,
    *,
    has_common_examples: bool,
    is_iid: bool = False,
    unused_by: Sequence[str] = (),
) -> str:
    """Return a clause that says whether the model tolerates a lying validator, and what would make it so.

    Args:
        params: The chain's params in force.
        validators: The number of its validators.
        has_common_examples: Whether its genesis names common examples.
        is_iid: Whether the validators' data is known to be IID, because FLoBC has divided it so.
        unused_by: The names of the validators that do not use the common examples.

    Examples:
        >>> describe_liar_tolerance(ChainParams(), 3, has_common_examples=True)
        'the model tolerates no lying validator; that needs at least 4 validators'
    """
    has_alike_data = has_common_examples or is_iid

    needs = _list_rule_needs(params, validators)
    if unused_by and not is_iid:
        needs.append(f"the use of the common examples by {', '.join(unused_by)} (`flobc doctor` says what prevents it)")
    elif needs and not has_alike_data:
        needs.append("IID validators or --common-examples")

    if needs:
        return f"the model tolerates no lying validator; that needs {', and '.join(needs)}"
    if not has_alike_data:
        return (
            "the model tolerates no lying validator unless the validators' data is IID; for a task with classes, "
            "--common-examples makes them alike"
        )

    if is_iid:
        reason = "because the validators' data is IID"
    else:
        reason = "if all validators accept the common examples, and their data differs only in its class shares"
    exception = "; trainers that are known to differ are not checked" if params.scoring.known_to_differ else ""
    return f"the model tolerates 1 lying validator of {validators}, {reason}{exception}"


def _list_rule_needs(params: ChainParams, validators: int) -> list[str]:
    """Return what must change in the params and the number of validators for the model to tolerate a liar."""
    needs = []
    if not get_fault_tolerance(validators):
        needs.append("at least 4 validators")

    if not get_protection(params).validators_read_updates:
        needs.append("updates that validators can score, so no --secure-aggregation")
    elif params.scoring.mode != "joint" or params.trust.policy != "penalty":
        needs.append("--scoring joint and --trust penalty, the only rules for which this was measured")
    return needs


def describe_unused(cause: str) -> str:
    """Return the warning that follows the name of a validator which does not use the chain's common examples."""
    return (
        f"scores without the common examples, because {cause}. The model may now tolerate no lying "
        "validator (`flobc docs defences`)."
    )
