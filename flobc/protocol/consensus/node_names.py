"""Which names the state has given, and how a plan adds to them (CHAIN-51, CHAIN-52)."""

from flobc.protocol.configuration import Plan
from flobc.protocol.consensus.state import CoreState
from flobc.protocol.genesis import Genesis
from flobc.protocol.names import choose_name


def get_names(genesis: Genesis, core: CoreState) -> dict[bytes, str]:
    """Return the name of each node that is or was a member, by public key."""
    return genesis.names | core.names


def name_added_nodes(genesis: Genesis, core: CoreState, plan: Plan) -> dict[bytes, str]:
    """Return the names that a plan would give now. A node that was a member before keeps its name (CHAIN-51).

    A name must be unique only among the trainers, or among the validators. So a trainer cannot take the name of a later
    validator by joining first.
    """
    names = get_names(genesis, core)
    trainers = {*core.trainers, *core.removed, *plan.admitted}

    added_names: dict[bytes, str] = {}
    for key, requested_name in sorted(plan.names.items()):
        if key in names:
            continue
        is_trainer = key in trainers
        taken_names = [name for other, name in (names | added_names).items() if (other in trainers) == is_trainer]
        added_names[key] = choose_name(requested_name, taken_names, is_vouched=True)
    return added_names
